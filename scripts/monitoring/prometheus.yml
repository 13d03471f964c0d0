# Prometheus: one job for each cluster, with the admin endpoint of every node as a target.
global:
  scrape_interval: 15s
  evaluation_interval: 15s
rule_files: [alerts.yml]
scrape_configs:
  - job_name: bifro-uring
    static_configs:
      - targets: ["127.0.0.1:9091"]
