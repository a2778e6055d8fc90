# An example for the cluster of docs/cluster.md#install-with-systemd. Add your Alertmanager to receive notifications.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: [../helm/raftkv/files/alerts.yml]

scrape_configs:
  - job_name: raftkv
    static_configs:
      - targets: ["10.0.0.1:2381", "10.0.0.2:2381", "10.0.0.3:2381"]
