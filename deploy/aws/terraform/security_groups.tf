# The parties, and the connections between them.
#
# Clients reach port 6379 only through the load balancers, whose targets describe themselves as the only
# node. Members of the nodes' group reach it directly, for `forebay backup` and `forebay restore`.

locals {
  parties = merge(
    {
      clients    = "Attach to applications that use the cache"
      monitoring = "Attach to Prometheus"
      balancers  = "The load balancers"
      frontends  = "The frontends"
      nodes      = "The nodes and the admin task"
      storage    = "The mount targets of EFS"
    },
    { for party, text in { database = "The database and its replicas" } : party => text if local.creates_database },
  )

  security_group_ids = merge(
    { for party, group in aws_security_group.this : party => group.id },
    local.creates_database ? {} : { database = var.existing_database.security_group_id },
  )

  connections = {
    for connection in concat(
      [
        { from = "clients", to = "balancers", port = 443 },
        { from = "clients", to = "balancers", port = 6379 },
        { from = "frontends", to = "nodes", port = 8001 },
        { from = "nodes", to = "nodes", port = 8001 },
        { from = "nodes", to = "nodes", port = 7000 },
        { from = "nodes", to = "nodes", port = 6379 },
        { from = "nodes", to = "storage", port = 2049 },
        { from = "nodes", to = "database", port = local.origin.port },
        { from = "monitoring", to = "nodes", port = 2112 },
        { from = "monitoring", to = "frontends", port = 2112 },
      ],
      [for port in [9999, 6379] : { from = "balancers", to = "frontends", port = port } if local.has_frontends],
      [for port in [9999, 6379] : { from = "balancers", to = "nodes", port = port } if local.balances_nodes],
      local.creates_database ? [{ from = "clients", to = "database", port = local.origin.port }] : [],
      var.allow_cluster_clients ? [{ from = "clients", to = "nodes", port = 6380 }] : [],
    ) : "${connection.from} to ${connection.to}:${connection.port}" => connection
  }
}

resource "aws_security_group" "this" {
  for_each    = local.parties
  name        = "${var.name}-${each.key}"
  description = each.value
  vpc_id      = local.vpc_id
}

resource "aws_vpc_security_group_ingress_rule" "connection" {
  for_each                     = local.connections
  description                  = each.key
  security_group_id            = local.security_group_ids[each.value.to]
  referenced_security_group_id = local.security_group_ids[each.value.from]
  ip_protocol                  = "tcp"
  from_port                    = each.value.port
  to_port                      = each.value.port
}

resource "aws_vpc_security_group_egress_rule" "connection" {
  for_each                     = local.connections
  description                  = each.key
  security_group_id            = local.security_group_ids[each.value.from]
  referenced_security_group_id = local.security_group_ids[each.value.to]
  ip_protocol                  = "tcp"
  from_port                    = each.value.port
  to_port                      = each.value.port
}

resource "aws_vpc_security_group_ingress_rule" "client_range" {
  for_each          = { for pair in setproduct(toset(var.client_cidrs), [443, 6379]) : "${pair[0]}:${pair[1]}" => pair }
  description       = "client range to balancers"
  security_group_id = local.security_group_ids.balancers
  cidr_ipv4         = each.value[0]
  ip_protocol       = "tcp"
  from_port         = each.value[1]
  to_port           = each.value[1]
}

resource "aws_vpc_security_group_egress_rule" "aws" {
  for_each          = toset(["nodes", "frontends"])
  description       = "ECR, Secrets Manager, CloudWatch Logs and Cloud Map"
  security_group_id = local.security_group_ids[each.key]
  cidr_ipv4         = "0.0.0.0/0"
  ip_protocol       = "tcp"
  from_port         = 443
  to_port           = 443
}
