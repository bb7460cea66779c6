# The configuration of YACE, which exports CloudWatch's metrics of the ALB and of ECS to Prometheus.
# Set your region and the tag of your resources in the first job. The other jobs take both from there.
# AWS charges for each metric that YACE reads.
apiVersion: v1alpha1
discovery:
  jobs:
    - type: AWS/ApplicationELB
      regions: &regions [us-east-1]
      searchTags: &tags [{ key: Application, value: ^forebay$ }]
      dimensionNameRequirements: [LoadBalancer]
      # The dashboards divide sums by this period. The delay skips the newest minutes, which are still incomplete.
      period: 60
      length: 300
      delay: 120
      metrics:
        - { name: RequestCount, statistics: [Sum], nilToZero: true }
        - { name: HTTPCode_Target_2XX_Count, statistics: [Sum], nilToZero: true }
        - { name: HTTPCode_Target_4XX_Count, statistics: [Sum], nilToZero: true }
        - { name: HTTPCode_Target_5XX_Count, statistics: [Sum], nilToZero: true }
        - { name: HTTPCode_ELB_5XX_Count, statistics: [Sum], nilToZero: true }
        - { name: TargetResponseTime, statistics: [p50, p95, p99] }
        - { name: ActiveConnectionCount, statistics: [Sum], nilToZero: true }
        - { name: ProcessedBytes, statistics: [Sum], nilToZero: true }
        - { name: ConsumedLCUs, statistics: [Average], nilToZero: true }
    - type: AWS/ApplicationELB
      regions: *regions
      searchTags: *tags
      dimensionNameRequirements: [LoadBalancer, TargetGroup]
      period: 60
      length: 300
      delay: 120
      metrics:
        - { name: HealthyHostCount, statistics: [Minimum] }
        - { name: UnHealthyHostCount, statistics: [Maximum] }
    - type: AWS/ECS
      regions: *regions
      searchTags: *tags
      dimensionNameRequirements: [ClusterName, ServiceName]
      period: 60
      length: 300
      delay: 120
      metrics:
        - { name: CPUUtilization, statistics: [Average] }
        - { name: MemoryUtilization, statistics: [Average] }
    # These metrics exist only if the ECS cluster has Container Insights.
    - type: ECS/ContainerInsights
      regions: *regions
      searchTags: *tags
      dimensionNameRequirements: [ClusterName, ServiceName]
      period: 60
      length: 300
      delay: 120
      metrics:
        - { name: RunningTaskCount, statistics: [Average], nilToZero: true }
        - { name: DesiredTaskCount, statistics: [Average], nilToZero: true }
        - { name: PendingTaskCount, statistics: [Average], nilToZero: true }
        - { name: CpuReserved, statistics: [Sum], nilToZero: true }
        - { name: MemoryReserved, statistics: [Sum], nilToZero: true }
