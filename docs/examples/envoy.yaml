# Envoy 1.40 in front of three nodes: see ../operations/load-balancing.md.
static_resources:
  listeners:
    - address: { socket_address: { address: 0.0.0.0, port_value: 80 } }
      filter_chains:
        - filters:
            - name: http
              typed_config:
                "@type": type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager
                stat_prefix: flotilla
                upgrade_configs: [{ upgrade_type: websocket }]
                http_filters:
                  - name: router
                    typed_config: { "@type": type.googleapis.com/envoy.extensions.filters.http.router.v3.Router }
                route_config:
                  virtual_hosts:
                    - name: all
                      domains: ["*"]
                      routes:
                        - match: { prefix: / }
                          route:
                            cluster: flotilla
                            # A poll waits for up to engine.ping_interval. The default of 15 s would end it.
                            timeout: 60s
                            # If a node is down, try the next one, before the health check has noticed.
                            retry_policy: { retry_on: connect-failure, num_retries: 5 }
  clusters:
    - name: flotilla
      # By default, Envoy ignores the health checks when half of the nodes fail them.
      common_lb_config: { healthy_panic_threshold: { value: 0 } }
      health_checks:
        - { http_health_check: { path: /readyz }, interval: 2s, no_traffic_interval: 2s, timeout: 2s, healthy_threshold: 1, unhealthy_threshold: 1 }
      typed_extension_protocol_options:
        envoy.extensions.upstreams.http.v3.HttpProtocolOptions:
          "@type": type.googleapis.com/envoy.extensions.upstreams.http.v3.HttpProtocolOptions
          explicit_http_config: { http_protocol_options: {} }
          # Less than listen.keep_alive.
          common_http_protocol_options: { idle_timeout: 60s }
      load_assignment:
        cluster_name: flotilla
        endpoints:
          - lb_endpoints:
              - endpoint:
                  address: { socket_address: { address: 10.0.0.1, port_value: 3001 } }
                  health_check_config: { port_value: 4001 }
              - endpoint:
                  address: { socket_address: { address: 10.0.0.2, port_value: 3001 } }
                  health_check_config: { port_value: 4001 }
              - endpoint:
                  address: { socket_address: { address: 10.0.0.3, port_value: 3001 } }
                  health_check_config: { port_value: 4001 }
