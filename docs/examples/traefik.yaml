# Traefik 3.7, with its `file` provider, in front of three nodes: see ../operations/load-balancing.md.
http:
  routers:
    flotilla:
      rule: PathPrefix(`/socket.io/`)
      service: flotilla
      middlewares: [next-node]
  middlewares:
    # If a node is down, try the next one, before the health check has noticed.
    next-node:
      retry: { attempts: 5 }
  services:
    flotilla:
      loadBalancer:
        servers:
          - url: http://10.0.0.1:3001
          - url: http://10.0.0.2:3001
          - url: http://10.0.0.3:3001
        healthCheck: { path: /readyz, port: 4001, interval: 2s, timeout: 1s }
        serversTransport: flotilla
  serversTransports:
    flotilla:
      forwardingTimeouts: { dialTimeout: 3s, idleConnTimeout: 60s }
