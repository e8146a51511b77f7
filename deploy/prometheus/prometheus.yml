# Lets Prometheus read the metrics of three nodes, and load the alert rules. Replace the targets by the admin ports of your
# nodes. These are the ones of deploy/compose.yaml.
global:
  scrape_interval: 5s
  evaluation_interval: 5s

rule_files:
  - ../alerts.yml

scrape_configs:
  # The alert rules expect this name.
  - job_name: flotilla
    static_configs:
      - targets: ["n1:4001", "n2:4001", "n3:4001"]
