# The full stack: a new VPC, database and ECS cluster. Six nodes, two of them on Fargate Spot.

image           = "111122223333.dkr.ecr.eu-west-1.amazonaws.com/forebay:0.4.0"
certificate_arn = "arn:aws:acm:eu-west-1:111122223333:certificate/11111111-2222-3333-4444-555555555555"
zones           = ["eu-west-1a", "eu-west-1b", "eu-west-1c"]

# single-server suits an application for one Redis server. With none, each node owns a share of the keys.
preset = "none"

# Queues and sessions survive a stop of all nodes.
append_only = "everysec"

# Lowering node_count, and raising it again, need no command.
remove_after = "10m"

# The image has this file if you saved RDS' bundle as deploy/ca/rds-ca.pem before the build.
database_url_parameters = "sslmode=verify-full&sslrootcert=/etc/forebay/rds-ca.pem"

# The nodes log in as forebay, with IAM tokens. Run ../../role.sql once you have created your tables.
database_login = "iam"

node_count = 6
spot       = true

# This stack exceeds the Fargate quota of a new account.
check_quota = true
