# An estimate of the cost of Fargate and the ALB, from the metrics of cloudwatch.yml.
groups:
  - name: forebay-cost
    rules:
      # Prices in US dollars for one hour: on demand, Linux on x86, us-east-1. Replace them with those of your bill.
      - record: forebay:price:usd_per_hour
        labels: { unit: fargate_vcpu }
        expr: vector(0.04048)
      - record: forebay:price:usd_per_hour
        labels: { unit: fargate_gib }
        expr: vector(0.004445)
      - record: forebay:price:usd_per_hour
        labels: { unit: alb }
        expr: vector(0.0225)
      - record: forebay:price:usd_per_hour
        labels: { unit: alb_capacity_unit }
        expr: vector(0.008)

      # ECS counts processors in 1024ths, and memory in MiB.
      - record: forebay:cost:usd_per_hour
        labels: { item: fargate_cpu }
        expr: |-
          sum by (dimension_ClusterName, dimension_ServiceName) (aws_ecs_containerinsights_cpu_reserved_sum) / 1024
            * scalar(forebay:price:usd_per_hour{unit="fargate_vcpu"})
      - record: forebay:cost:usd_per_hour
        labels: { item: fargate_memory }
        expr: |-
          sum by (dimension_ClusterName, dimension_ServiceName) (aws_ecs_containerinsights_memory_reserved_sum) / 1024
            * scalar(forebay:price:usd_per_hour{unit="fargate_gib"})
      - record: forebay:cost:usd_per_hour
        labels: { item: alb }
        expr: |-
          count by (dimension_LoadBalancer) (aws_applicationelb_consumed_lcus_average)
            * scalar(forebay:price:usd_per_hour{unit="alb"})
      - record: forebay:cost:usd_per_hour
        labels: { item: alb_capacity }
        expr: |-
          sum by (dimension_LoadBalancer) (aws_applicationelb_consumed_lcus_average)
            * scalar(forebay:price:usd_per_hour{unit="alb_capacity_unit"})

      - record: forebay:cost:usd_per_million_requests
        expr: sum(forebay:cost:usd_per_hour) / (sum(rate(forebay_requests_total[5m])) * 3600 / 1e6 > 0)
