# Scrapes the agents and the proxies of one cluster. For ACLs and TLS, see docs/monitoring.md.
global:
  scrape_interval: 10s
  evaluation_interval: 10s

rule_files: [alerts.yml]

scrape_configs:
  - job_name: isthmus-agent
    metrics_path: /v1/agent/metrics
    params: { format: [prometheus] }
    # With ACLs:
    # authorization: { type: Bearer, credentials_file: metrics-token }
    static_configs:
      # Every server, and the client agents that you want to watch.
      - targets: ['127.0.0.1:8500']
        labels: { datacenter: east }

  - job_name: isthmus-proxy
    http_sd_configs:
      # Any agent lists all pods, and the proxies that have envoy_prometheus_bind_addr. Add an entry with ?partition=NAME for each other admin partition.
      - url: http://127.0.0.1:8500/v1/isthmus/scrape-targets
        refresh_interval: 10s
        # With ACLs:
        # authorization: { type: Bearer, credentials_file: metrics-token }
