"""A stand-in for AWS: moto with one ALB and two ECS services, and made-up samples of their metrics.

Run it with a Python that has moto and cbor2: `aws_mock.py PORT`. It prints a line when the samples are ready.
"""

import signal
import sys
from datetime import UTC, datetime, timedelta

import boto3
from aws_server import start_server

# The tag that cloudwatch.yml searches for.
TAG, APPLICATION = "Application", "forebay"

# The samples of one minute, by metric.
Samples = dict[str, list[float]]
BALANCER: Samples = {
    "RequestCount": [60000],
    "HTTPCode_Target_2XX_Count": [58770],
    "HTTPCode_Target_4XX_Count": [1200],
    "HTTPCode_Target_5XX_Count": [30],
    "HTTPCode_ELB_5XX_Count": [6],
    "TargetResponseTime": [0.002] * 18 + [0.012, 0.045],
    "ActiveConnectionCount": [400],
    "ProcessedBytes": [90e6],
    "ConsumedLCUs": [5.4],
}
TARGETS: Samples = {"HealthyHostCount": [2], "UnHealthyHostCount": [0]}
SERVICE: Samples = {"CPUUtilization": [41], "MemoryUtilization": [63]}
TASKS = {"frontend": 2, "node-1": 1}

# Samples begin this long before the start and end this long after it, so that the exporter always finds some.
MINUTES = 10


class Account:
    def __init__(self, endpoint: str) -> None:
        self.ec2, self.elb, self.ecs, self.cloudwatch = (
            boto3.client(service, endpoint_url=endpoint) for service in ("ec2", "elbv2", "ecs", "cloudwatch")
        )

    def add_balancer(self) -> None:
        tags = [{"Key": TAG, "Value": APPLICATION}]
        subnets = self.ec2.describe_subnets()["Subnets"][:2]
        ids = [subnet["SubnetId"] for subnet in subnets]
        balancer = self.elb.create_load_balancer(Name="forebay", Subnets=ids, Tags=tags)["LoadBalancers"][0]
        group = self.elb.create_target_group(
            Name="frontends", Protocol="HTTP", Port=9999, VpcId=subnets[0]["VpcId"], Tags=tags
        )["TargetGroups"][0]
        dimensions = {"LoadBalancer": balancer["LoadBalancerArn"].split(":loadbalancer/")[1]}
        self.publish("AWS/ApplicationELB", dimensions, BALANCER)
        dimensions["TargetGroup"] = group["TargetGroupArn"].split(":")[-1]
        self.publish("AWS/ApplicationELB", dimensions, TARGETS)

    def add_services(self) -> None:
        tags = [{"key": TAG, "value": APPLICATION}]
        self.ecs.create_cluster(clusterName="forebay", tags=tags)
        container = {"name": "forebay", "image": "forebay", "cpu": 1024, "memory": 2048}
        self.ecs.register_task_definition(family="forebay", containerDefinitions=[container])
        for name, count in TASKS.items():
            self.ecs.create_service(
                cluster="forebay", serviceName=name, taskDefinition="forebay", desiredCount=count, tags=tags
            )
            dimensions = {"ClusterName": "forebay", "ServiceName": name}
            insights: Samples = {"RunningTaskCount": [count], "DesiredTaskCount": [count], "PendingTaskCount": [0]}
            insights |= {"CpuReserved": [1024] * count, "MemoryReserved": [2048] * count}
            self.publish("AWS/ECS", dimensions, SERVICE)
            self.publish("ECS/ContainerInsights", dimensions, insights)

    def publish(self, namespace: str, dimensions: dict[str, str], samples: Samples) -> None:
        named = [{"Name": name, "Value": value} for name, value in dimensions.items()]
        now = datetime.now(UTC).replace(second=30, microsecond=0)
        data = [
            {"MetricName": metric, "Dimensions": named, "Timestamp": now + timedelta(minutes=minute), "Value": value}
            for minute in range(-MINUTES, MINUTES)
            for metric, values in samples.items()
            for value in values
        ]
        self.cloudwatch.put_metric_data(Namespace=namespace, MetricData=data)


def main() -> None:
    account = Account(start_server(int(sys.argv[1])))
    account.add_balancer()
    account.add_services()
    print("samples are ready", flush=True)
    signal.pause()


if __name__ == "__main__":
    main()
