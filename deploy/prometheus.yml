global:
  scrape_interval: 5s
  evaluation_interval: 15s

rule_files:
  - monitoring/rules/alerts.yml
  - monitoring/rules/cost.yml

scrape_configs:
  - job_name: forebay
    dns_sd_configs:
      - names: [forebay]
        type: A
        port: 2112
        refresh_interval: 5s

  - job_name: experiments
    scrape_interval: 15s
    static_configs:
      - targets: ["experiments:9100"]

  # Found by DNS, so that there is no failing target while the exporter does not run.
  - job_name: cloudwatch
    scrape_interval: 60s
    dns_sd_configs:
      - names: [cloudwatch]
        type: A
        port: 5000
        refresh_interval: 60s
