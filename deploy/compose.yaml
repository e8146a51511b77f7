# Three nodes, two workers with a chat, a balancer, Prometheus and Grafana on one machine, to try a cluster. From the root of
# the checkout:
#   for key in FLOTILLA_KEY FLOTILLA_PUSH_KEY FLOTILLA_CLUSTER__SECRET; do echo "$key=$(openssl rand -hex 32)"; done > deploy/.env
#   docker compose --file deploy/compose.yaml up --build
# docs/operations/docker-and-kubernetes.md lists the pages. All ports are open to this machine only.
name: flotilla

x-node: &node
  image: flotilla
  # Only n1 builds the image. Builds that write one tag at the same time fail.
  pull_policy: never
  restart: on-failure
  # More than drain_delay and drain_timeout together.
  stop_grace_period: 45s

x-settings: &settings
  # The chat is written for recovery: a client that reconnects misses no emit.
  FLOTILLA_RECOVERY__MAX_AGE: 2m
  FLOTILLA_RECOVERY__MAX_BYTES: 256 MiB
  FLOTILLA_APPS: gateway
  FLOTILLA_CLUSTER__ADDRESS: 0.0.0.0:5001
  FLOTILLA_CLUSTER__SEEDS: n1:5001,n2:5001,n3:5001
  FLOTILLA_CLUSTER__BOOTSTRAP_EXPECT: 3
  FLOTILLA_CLUSTER__SECRET: ${FLOTILLA_CLUSTER__SECRET:?run echo FLOTILLA_CLUSTER__SECRET=$$(openssl rand -hex 32) >> deploy/.env}
  FLOTILLA_GATEWAY__ADDRESS: 0.0.0.0:6001
  FLOTILLA_GATEWAY__KEYS: &key ${FLOTILLA_KEY:?run echo FLOTILLA_KEY=$$(openssl rand -hex 32) >> deploy/.env}
  FLOTILLA_PUSH__ADDRESS: 0.0.0.0:7001
  FLOTILLA_PUSH__KEYS: ${FLOTILLA_PUSH_KEY:?run echo FLOTILLA_PUSH_KEY=$$(openssl rand -hex 32) >> deploy/.env}
  # Without a value, Compose takes the token from the shell. If it is not set there, the nodes have none.
  FLOTILLA_ADMIN__TOKEN:

services:
  n1:
    <<: *node
    build:
      context: ..
      dockerfile: deploy/Dockerfile
    environment:
      <<: *settings
      FLOTILLA_NODE__NAME: n1
      FLOTILLA_CLUSTER__ADVERTISE: n1:5001
    ports: ["127.0.0.1:3001:3001", "127.0.0.1:4001:4001", "127.0.0.1:7001:7001"]
    volumes: ["n1:/var/lib/flotilla"]

  n2:
    <<: *node
    environment:
      <<: *settings
      FLOTILLA_NODE__NAME: n2
      FLOTILLA_CLUSTER__ADVERTISE: n2:5001
    ports: ["127.0.0.1:3002:3001", "127.0.0.1:4002:4001"]
    volumes: ["n2:/var/lib/flotilla"]

  n3:
    <<: *node
    environment:
      <<: *settings
      FLOTILLA_NODE__NAME: n3
      FLOTILLA_CLUSTER__ADVERTISE: n3:5001
    ports: ["127.0.0.1:3003:3001", "127.0.0.1:4003:4001"]
    volumes: ["n3:/var/lib/flotilla"]

  worker:
    build:
      context: ..
      dockerfile: workers/example/Dockerfile
    restart: on-failure
    deploy:
      replicas: 2
    depends_on: [n1, n2, n3]
    environment:
      FLOTILLA_URL: ws://n1:6001,ws://n2:6001,ws://n3:6001
      FLOTILLA_KEY: *key

  balancer:
    image: nginx:1.30-alpine
    depends_on: [n1, n2, n3]
    ports: ["127.0.0.1:8080:80"]
    volumes:
      - ../workers/example/nginx.conf:/etc/nginx/conf.d/default.conf:ro
      - ../workers/example/index.html:/srv/chat/index.html:ro
      - ../workers/example/page.mjs:/srv/chat/page.mjs:ro

  prometheus:
    image: prom/prometheus:v3.13.4
    ports: ["127.0.0.1:9090:9090"]
    volumes:
      - ./prometheus/prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - ./alerts.yml:/etc/alerts.yml:ro

  grafana:
    image: grafana/grafana:13.3.0
    environment:
      # Everyone may look at the dashboards. To change them, log in as admin, with the password admin.
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /etc/flotilla/overview.json
    ports: ["127.0.0.1:3000:3000"]
    volumes:
      - ./grafana/datasource.yml:/etc/grafana/provisioning/datasources/flotilla.yml:ro
      - ./grafana/provider.yml:/etc/grafana/provisioning/dashboards/flotilla.yml:ro
      - ./grafana:/etc/flotilla:ro

volumes:
  n1:
  n2:
  n3:
