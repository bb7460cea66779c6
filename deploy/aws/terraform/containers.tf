# What the containers of nodes, frontends and the admin task have in common.

locals {
  # The MiB that Fargate offers for each number of CPU units.
  fargate_sizes = {
    256   = tolist([512, 1024, 2048])
    512   = range(1024, 4097, 1024)
    1024  = range(2048, 8193, 1024)
    2048  = range(4096, 16385, 1024)
    4096  = range(8192, 30721, 1024)
    8192  = range(16384, 61441, 4096)
    16384 = range(32768, 122881, 8192)
  }
  fargate_hint = "The memory for each cpu: ${join("; ", [
    for cpu in [256, 512, 1024, 2048, 4096, 8192, 16384] :
    "${cpu}: ${min(local.fargate_sizes[cpu]...)}, ${local.fargate_sizes[cpu][1]} … ${max(local.fargate_sizes[cpu]...)}"
  ])}."

  # Without comments, so that a changed comment restarts no node.
  scripts = {
    for name in ["start", "node-health", "frontend-health"] :
    name => replace(replace(file("${path.module}/../container/${name}.sh"), "\r", ""), "/(?m)^#.*\\n/", "")
  }

  # A node needs up to 20 s more than its grace to end, and then saves its snapshot. Fargate gives a task 120 s at most.
  grace_seconds = 20
  stop_seconds  = 120

  # Room for 65,000 clients, and for the HTTP connections.
  open_files = 131072

  # ECS returns capabilities with `add = []`. Without it here, the provider finds a difference in
  # every plan, and replaces all tasks.
  container = {
    name                   = "forebay"
    image                  = var.image
    essential              = true
    user                   = "6379:6379"
    readonlyRootFilesystem = true
    linuxParameters        = { capabilities = { add = [], drop = ["ALL"] } }
    stopTimeout            = local.stop_seconds
    ulimits                = [{ name = "nofile", softLimit = local.open_files, hardLimit = local.open_files }]
    dockerLabels           = { restart = var.restart_marker }
  }

  environment = {
    AWS_REGION         = local.region
    FOREBAY_BIND       = "0.0.0.0"
    FOREBAY_DISCOVER   = "cloudmap:${local.namespace}/${aws_service_discovery_service.nodes.name}"
    FOREBAY_GRACE      = "${local.grace_seconds}s"
    FOREBAY_LOG_FORMAT = "json"
  }

  # Non-blocking, so that an outage of CloudWatch does not stop the process.
  log_configurations = {
    for party, group in aws_cloudwatch_log_group.this : party => {
      logDriver = "awslogs"
      options   = { awslogs-group = group.name, awslogs-region = local.region, awslogs-stream-prefix = party, mode = "non-blocking" }
    }
  }
}

resource "aws_cloudwatch_log_group" "this" {
  for_each          = toset(["nodes", "frontends"])
  name              = "/${var.name}/${each.key}"
  retention_in_days = var.log_retention_days
}
