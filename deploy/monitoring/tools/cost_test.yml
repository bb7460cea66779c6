# The test of rules/cost.yml for `promtool test rules`. It divides each cost by its price, so it passes with any prices.
rule_files: [../rules/cost.yml]
tests:
  - interval: 1m
    input_series:
      - series: aws_ecs_containerinsights_cpu_reserved_sum{dimension_ClusterName="a", dimension_ServiceName="b"}
        values: 2048x20
      - series: aws_ecs_containerinsights_memory_reserved_sum{dimension_ClusterName="a", dimension_ServiceName="b"}
        values: 8192x20
      - series: aws_applicationelb_consumed_lcus_average{dimension_LoadBalancer="app/a"}
        values: 4x20
      # Three million requests in an hour, and then none.
      - series: forebay_requests_total{command="get"}
        values: 0+50000x10 500000x10
    promql_expr_test:
      - expr: sum(forebay:cost:usd_per_hour{item="fargate_cpu"}) / sum(forebay:price:usd_per_hour{unit="fargate_vcpu"})
        eval_time: 10m
        exp_samples: [{ labels: "{}", value: 2 }]
      - expr: sum(forebay:cost:usd_per_hour{item="fargate_memory"}) / sum(forebay:price:usd_per_hour{unit="fargate_gib"})
        eval_time: 10m
        exp_samples: [{ labels: "{}", value: 8 }]
      - expr: sum(forebay:cost:usd_per_hour{item="alb"}) / sum(forebay:price:usd_per_hour{unit="alb"})
        eval_time: 10m
        exp_samples: [{ labels: "{}", value: 1 }]
      - expr: sum(forebay:cost:usd_per_hour{item="alb_capacity"}) / sum(forebay:price:usd_per_hour{unit="alb_capacity_unit"})
        eval_time: 10m
        exp_samples: [{ labels: "{}", value: 4 }]
      - expr: round(1000 * sum(forebay:cost:usd_per_hour) / sum(forebay:cost:usd_per_million_requests))
        eval_time: 10m
        exp_samples: [{ labels: "{}", value: 3000 }]
      - expr: forebay:cost:usd_per_million_requests
        eval_time: 20m
        exp_samples: []
