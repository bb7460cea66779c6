# Three nodes beside an existing VPC, database and ECS cluster.

image           = "111122223333.dkr.ecr.eu-west-1.amazonaws.com/forebay:0.4.0"
certificate_arn = "arn:aws:acm:eu-west-1:111122223333:certificate/11111111-2222-3333-4444-555555555555"
zones           = ["eu-west-1a", "eu-west-1b", "eu-west-1c"]

# single-server suits an application for one Redis server. With none, each node owns a share of the keys.
preset = "single-server"

# No frontends. A running stack applies "both" first.
balancer_targets = "nodes"

# Queues and sessions survive a stop of all nodes.
append_only = "everysec"

# Lowering node_count, and raising it again, need no command.
remove_after = "10m"

# The image has this file if you saved RDS' bundle as deploy/ca/rds-ca.pem before the build.
database_url_parameters = "sslmode=verify-full&sslrootcert=/etc/forebay/rds-ca.pem"

# The nodes read the secret themselves, so its password can rotate. ../../role.sql creates the user.
database_login = "secret"

existing_vpc = {
  id = "vpc-0123456789abcdef0"
  subnet_ids = {
    "eu-west-1a" = "subnet-0aaaaaaaaaaaaaaaa"
    "eu-west-1b" = "subnet-0bbbbbbbbbbbbbbbb"
    "eu-west-1c" = "subnet-0cccccccccccccccc"
  }
}

existing_database = {
  host                = "shop.abcdefghijkl.eu-west-1.rds.amazonaws.com"
  name                = "shop"
  user                = "forebay"
  security_group_id   = "sg-0123456789abcdef0"
  password_secret_arn = "arn:aws:secretsmanager:eu-west-1:111122223333:secret:shop/forebay-AbCdEf"
}

existing_cluster_arn = "arn:aws:ecs:eu-west-1:111122223333:cluster/shop"

client_cidrs = ["10.0.0.0/16"]

# Half the default CPU, which fits the Fargate quota of a new account.
node_size   = { cpu = 1024, memory = 8192 }
check_quota = true
