# Applies the variants to a mock provider. ../../test also reads the state of each run, because a plan
# does not know the ids that connect the resources.

mock_provider "aws" {
  source = "./tests/mocks"
}

variables {
  image           = "111122223333.dkr.ecr.eu-west-1.amazonaws.com/forebay:0.4.0"
  certificate_arn = "arn:aws:acm:eu-west-1:111122223333:certificate/11111111-2222-3333-4444-555555555555"
  zones           = ["eu-west-1a", "eu-west-1b", "eu-west-1c"]
}

override_resource {
  target = aws_secretsmanager_secret.database
  values = { arn = "arn:aws:secretsmanager:eu-west-1:111122223333:secret:database" }
}

override_resource {
  target = aws_secretsmanager_secret.clients_b
  values = { arn = "arn:aws:secretsmanager:eu-west-1:111122223333:secret:clients-b" }
}

override_resource {
  target = aws_secretsmanager_secret.cluster["a"]
  values = { arn = "arn:aws:secretsmanager:eu-west-1:111122223333:secret:cluster-a" }
}

override_resource {
  target = aws_secretsmanager_secret.cluster["b"]
  values = { arn = "arn:aws:secretsmanager:eu-west-1:111122223333:secret:cluster-b" }
}

run "full" {
  state_key = "full"

  variables {
    node_count            = 12
    spot                  = true
    allow_cluster_clients = true
    cluster_secrets       = "b,a"
    passwords             = "b,a"
    resp_name             = "cache.example.com"
    node_start_seconds    = 1800
    balancer_targets      = "both"
    database_login        = "iam"
    kafka = {
      brokers     = "b-1.shop:9096,b-2.shop:9096"
      topics      = ["shop.products", "shop.prices"]
      cidr        = "10.9.0.0/16"
      login       = "scram-sha-512"
      secret_arn  = "arn:aws:secretsmanager:eu-west-1:111122223333:secret:kafka-AbCdEf"
      kms_key_arn = "arn:aws:kms:eu-west-1:111122223333:key/kafka"
    }
  }

  assert {
    condition     = length(aws_subnet.private) == 3 && length(aws_nat_gateway.this) == 3
    error_message = "Each zone needs a private subnet and a NAT gateway."
  }

  assert {
    condition     = output.password_secret_arn == aws_secretsmanager_secret.clients_b.arn
    error_message = "While there are two passwords, clients must be given the new one."
  }

  assert {
    condition     = length(local.origin_urls) == 3 && strcontains(output.database_url, aws_db_instance.primary[0].address)
    error_message = "The origins must be the primary and then two replicas."
  }
}

# Like a running stack, this run sets no variable of the cluster secret, the targets, the login or the
# removal of members.
run "existing" {
  state_key = "existing"

  variables {
    name                 = "shop-cache"
    groups               = "[[group]]\nname = \"$${literal}\""
    node_generations     = { 2 = 5 }
    client_cidrs         = ["10.0.0.0/16"]
    existing_cluster_arn = "arn:aws:ecs:eu-west-1:111122223333:cluster/shop"
    existing_vpc = {
      id         = "vpc-01"
      subnet_ids = { eu-west-1a = "subnet-0a", eu-west-1b = "subnet-0b", eu-west-1c = "subnet-0c" }
    }
    existing_database = {
      host                = "db.shop"
      port                = 6432
      name                = "shop"
      user                = "forebay"
      security_group_id   = "sg-0db"
      password_secret_arn = "arn:aws:secretsmanager:eu-west-1:111122223333:secret:shop-AbCdEf"
      password_key        = ""
      kms_key_arn         = "arn:aws:kms:eu-west-1:111122223333:key/1"
      replica_hosts       = ["replica.shop"]
    }
    existing_password = {
      secret_arn  = "arn:aws:secretsmanager:eu-west-1:111122223333:secret:cache-AbCdEf"
      key         = "password"
      kms_key_arn = "arn:aws:kms:eu-west-1:111122223333:key/cache"
    }
    kafka = {
      brokers           = "b-1.shop:9098"
      topics            = ["shop.products"]
      security_group_id = "sg-0cafe"
      login             = "iam"
      cluster_arn       = "arn:aws:kafka:eu-west-1:111122223333:cluster/shop/1"
      topic_prefix      = "shop."
    }
  }

  assert {
    condition     = length(aws_vpc.this) + length(aws_nat_gateway.this) + length(aws_db_instance.primary) + length(aws_ecs_cluster.this) == 0
    error_message = "The stack must create no VPC, database or cluster beside existing ones."
  }

  assert {
    condition     = output.database_url == "postgres://forebay@db.shop:6432/shop?sslmode=require"
    error_message = "The origin must be the existing database."
  }

  assert {
    condition     = local.database_secrets[0].valueFrom == var.existing_database.password_secret_arn
    error_message = "A secret that is the password itself must be read without a key."
  }
}

run "direct" {
  state_key = "direct"

  variables {
    balancer_targets = "nodes"
    database_login   = "secret"
    remove_after     = "10m"
    existing_vpc = {
      id         = "vpc-01"
      subnet_ids = { eu-west-1a = "subnet-0a", eu-west-1b = "subnet-0b", eu-west-1c = "subnet-0c" }
    }
    existing_database = {
      host                = "db.shop"
      name                = "shop"
      user                = "forebay"
      security_group_id   = "sg-0db"
      password_secret_arn = "arn:aws:secretsmanager:eu-west-1:111122223333:secret:a+b@shop-AbCdEf"
      kms_key_arn         = "arn:aws:kms:eu-west-1:111122223333:key/1"
    }
  }

  assert {
    condition     = local.needed_vcpus == 6.25
    error_message = "Without frontends, only the nodes and the admin task may count towards the quota."
  }

  assert {
    condition     = output.database_url == "postgres://forebay@db.shop:5432/shop?sslmode=require"
    error_message = "The output is for psql, so it must have no parameter of Forebay's."
  }
}
