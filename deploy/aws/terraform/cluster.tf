# The ECS cluster, and the Cloud Map service in which ECS registers the nodes.

data "aws_region" "this" {}

data "aws_partition" "this" {}

locals {
  creates_cluster = var.existing_cluster_arn == null
  cluster_arn     = local.creates_cluster ? aws_ecs_cluster.this[0].arn : var.existing_cluster_arn
  cluster_name    = split("/", local.cluster_arn)[1]
  account         = split(":", local.cluster_arn)[4]
  region          = data.aws_region.this.region
  partition       = data.aws_partition.this.partition
  namespace       = "${var.name}.internal"
}

resource "aws_ecs_cluster" "this" {
  count = local.creates_cluster ? 1 : 0
  name  = var.name

  setting {
    name  = "containerInsights"
    value = "enabled"
  }
}

resource "aws_ecs_cluster_capacity_providers" "this" {
  count              = local.creates_cluster ? 1 : 0
  cluster_name       = aws_ecs_cluster.this[0].name
  capacity_providers = ["FARGATE", "FARGATE_SPOT"]
}

resource "aws_service_discovery_private_dns_namespace" "this" {
  name = local.namespace
  vpc  = local.vpc_id
}

# The service has no health check, because a node becomes healthy only after it has found the others.
resource "aws_service_discovery_service" "nodes" {
  name = "nodes"

  dns_config {
    namespace_id   = aws_service_discovery_private_dns_namespace.this.id
    routing_policy = "MULTIVALUE"

    dns_records {
      type = "A"
      ttl  = 5
    }
  }
}
