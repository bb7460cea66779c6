apiVersion: 1
datasources:
  - name: Prometheus
    type: prometheus
    access: proxy
    url: http://prometheus:9090
    isDefault: true
    jsonData:
      # The scrape interval of deploy/prometheus.yml. Grafana derives the ranges of rates from it.
      timeInterval: 5s
