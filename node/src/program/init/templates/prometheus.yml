# Each machine shows the alerts on port 9090. To get notifications, name your Alertmanager:
# alerting: { alertmanagers: [{ static_configs: [{ targets: ["HOST:9093"] }] }] }

global: { scrape_interval: 5s, evaluation_interval: 5s }
rule_files: [/usr/share/flotilla/alerts.yml, /etc/prometheus/flotilla-certificate.yml]
scrape_configs:
  - job_name: flotilla
    static_configs: [{ targets: [@TARGETS@] }]
