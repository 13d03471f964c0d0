# OpenTelemetry Collector: reads the metrics of a node and sends them to the URL in OTLP_ENDPOINT.
receivers:
  prometheus:
    config:
      scrape_configs:
        - job_name: bifro-uring
          scrape_interval: 15s
          static_configs:
            - targets: ["127.0.0.1:9091"]
exporters:
  otlphttp:
    endpoint: ${env:OTLP_ENDPOINT}
service:
  pipelines:
    metrics:
      receivers: [prometheus]
      exporters: [otlphttp]
