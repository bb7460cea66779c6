locals {
  secret_arn_pattern = "^arn:[a-z-]+:secretsmanager:[^:]+:\\d{12}:secret:[^:]+$"
  # The settings that only the stack may set.
  stack_settings = "^FOREBAY_(((OTHER_)?REQUIREPASS|ORIGIN|ORIGIN_REPLICA)(_FILE)?|FEED_PASSWORD|BIND|(.*_)?PORT|DATA_DIR|NODE_ID|ADVERTISE|ZONE|JOIN|DISCOVER|BOOTSTRAP_EXPECT|GRACE|LOG_FORMAT)$"
}

# ---- required -------------------------------------------------------------------------------------
# These variables have empty defaults, so that a missing one gets a message that says what to do.

variable "image" {
  description = "The image of deploy/Dockerfile in Amazon ECR, with a tag or a digest."
  type        = string
  default     = ""
  nullable    = false

  validation {
    condition     = can(regex("^\\d{12}\\.dkr\\.ecr\\.[a-z0-9-]+\\.amazonaws\\.com/[a-z0-9._/-]+[:@].+$", var.image))
    error_message = "Build deploy/Dockerfile, push it to Amazon ECR, and set image to ACCOUNT.dkr.ecr.REGION.amazonaws.com/forebay:TAG."
  }
}

variable "certificate_arn" {
  description = "The ACM certificate of both load balancers."
  type        = string
  default     = ""
  nullable    = false

  validation {
    condition     = can(regex("^arn:[a-z-]+:acm:${data.aws_region.this.region}:\\d{12}:certificate/.+$", var.certificate_arn))
    error_message = "Set certificate_arn to an ACM certificate in ${data.aws_region.this.region}. `aws acm list-certificates` lists them."
  }
}

variable "zones" {
  description = "Three availability zones. Node 1 runs in the first, node 2 in the second, node 3 in the third, node 4 in the first, and so on."
  type        = list(string)
  default     = []
  nullable    = false

  validation {
    condition     = length(var.zones) == 3 && length(distinct(var.zones)) == 3
    error_message = "Set zones to three different availability zones, so that the cluster survives the loss of one. `aws ec2 describe-availability-zones` lists them. If the region has fewer, choose another region."
  }

  validation {
    condition     = alltrue([for zone in var.zones : can(regex("^${data.aws_region.this.region}[a-z]$", zone))])
    error_message = "Set zones to zones of ${data.aws_region.this.region}, such as ${data.aws_region.this.region}a, or set AWS_REGION to the region of your zones."
  }
}

# ---- what exists already --------------------------------------------------------------------------

variable "existing_vpc" {
  description = "Your VPC, with a private subnet for each of the zones. Without it, the stack creates a VPC."
  type        = object({ id = string, subnet_ids = map(string) })
  default     = null

  validation {
    condition     = var.existing_vpc == null ? true : alltrue([for zone in var.zones : contains(keys(var.existing_vpc.subnet_ids), zone)])
    error_message = "Give existing_vpc.subnet_ids a private subnet for each of the zones: { \"ZONE\" = \"subnet-…\", … }."
  }
}

variable "existing_database" {
  description = "Your Postgres. Without it, the stack creates one on RDS. password_key is the key in a JSON secret, or \"\" if the secret is the password itself. The login iam needs user_arns instead of a secret."
  type = object({
    host                = string
    port                = optional(number, 5432)
    name                = string
    user                = string
    security_group_id   = string
    password_secret_arn = optional(string)
    password_key        = optional(string, "password")
    kms_key_arn         = optional(string)
    user_arns           = optional(list(string), [])
    replica_hosts       = optional(list(string), [])
  })
  default = null

  validation {
    condition     = var.existing_database == null || var.existing_vpc != null
    error_message = "Set existing_vpc to the VPC of existing_database, because a new VPC has no route to it."
  }

  validation {
    condition = alltrue([
      for arn in var.existing_database[*].password_secret_arn :
      arn == null ? var.database_login == "iam" : can(regex(local.secret_arn_pattern, arn))
    ])
    error_message = "Store the password in Secrets Manager, and set existing_database.password_secret_arn to the full ARN of the secret."
  }

  validation {
    condition     = var.database_login != "secret" || alltrue([for key in var.existing_database[*].password_key : key == "password"])
    error_message = "The login secret reads a JSON secret with username and password. Store such a secret, and remove existing_database.password_key."
  }

  validation {
    condition = var.database_login != "iam" || alltrue([
      for database in var.existing_database[*] :
      length(database.user_arns) > 0 && alltrue([for arn in database.user_arns : can(regex("^arn:[a-z-]+:rds-db:[^:]+:\\d{12}:dbuser:[\\w-]+/[\\w.-]+$", arn))])
    ])
    error_message = "For the login iam, list arn:aws:rds-db:REGION:ACCOUNT:dbuser:RESOURCE_ID/USER in existing_database.user_arns, for the primary and each replica."
  }

  validation {
    condition = var.existing_database == null ? true : alltrue([
      for part in concat([var.existing_database.host, var.existing_database.user, var.existing_database.name], var.existing_database.replica_hosts) :
      can(regex("^[A-Za-z0-9_.-]+$", part))
    ])
    error_message = "Give existing_database plain names as host, replica_hosts, user and name, without a URL, a port or a password."
  }
}

variable "existing_cluster_arn" {
  description = "Your ECS cluster, with the capacity provider FARGATE, and FARGATE_SPOT for spot. Without it, the stack creates a cluster."
  type        = string
  default     = null

  validation {
    condition     = var.existing_cluster_arn == null || can(regex("^arn:[a-z-]+:ecs:[^:]+:\\d{12}:cluster/.+$", var.existing_cluster_arn))
    error_message = "Set existing_cluster_arn to the ARN of the cluster, not to its name. `aws ecs list-clusters` lists the ARNs."
  }
}

variable "existing_password" {
  description = "Your secret with the password of the cache. It takes the place of the stack's password a. key is the key in a JSON secret."
  type        = object({ secret_arn = string, key = optional(string, ""), kms_key_arn = optional(string) })
  default     = null

  validation {
    condition     = alltrue([for arn in var.existing_password[*].secret_arn : can(regex(local.secret_arn_pattern, arn))])
    error_message = "Store the password in Secrets Manager, and set existing_password.secret_arn to the full ARN of the secret."
  }
}

variable "kafka" {
  description = "Your Kafka cluster, for groups with feed = \"kafka\". ../README.md describes the attributes."
  type = object({
    brokers           = string
    topics            = list(string)
    security_group_id = optional(string)
    cidr              = optional(string)
    tls               = optional(string, "on")
    login             = optional(string, "none")
    secret_arn        = optional(string)
    kms_key_arn       = optional(string)
    cluster_arn       = optional(string)
    topic_prefix      = optional(string, "")
  })
  default = null

  validation {
    condition = alltrue([
      for kafka in var.kafka[*] :
      can(regex("^[\\w.-]+:\\d+(,[\\w.-]+:\\d+)*$", kafka.brokers)) && length(distinct(regexall(":\\d+", kafka.brokers))) == 1
    ])
    error_message = "Set kafka.brokers to HOST:PORT,HOST:PORT, with the same port for all brokers."
  }

  validation {
    condition     = alltrue([for kafka in var.kafka[*] : length(kafka.topics) > 0 && alltrue([for topic in kafka.topics : startswith(topic, kafka.topic_prefix)])])
    error_message = "Set kafka.topics to one or more topics. Each must begin with kafka.topic_prefix."
  }

  validation {
    condition     = alltrue([for kafka in var.kafka[*] : (kafka.security_group_id == null) != (kafka.cidr == null)])
    error_message = "Set either kafka.security_group_id or kafka.cidr, so that the nodes may connect to the brokers."
  }

  validation {
    condition     = alltrue([for kafka in var.kafka[*] : kafka.security_group_id == null || var.existing_vpc != null])
    error_message = "Set existing_vpc to the VPC of kafka.security_group_id, because a new VPC has no route to it."
  }

  validation {
    condition = alltrue([for kafka in var.kafka[*] : anytrue([
      kafka.login == "none" && kafka.secret_arn == null && kafka.cluster_arn == null,
      kafka.login == "iam" && can(regex("^arn:[a-z-]+:kafka:[^:]+:\\d{12}:cluster/.+$", kafka.cluster_arn)),
      contains(["plain", "scram-sha-256", "scram-sha-512"], kafka.login) && can(regex(local.secret_arn_pattern, kafka.secret_arn)),
    ])])
    error_message = "Set kafka.login to iam with cluster_arn; to plain, scram-sha-256 or scram-sha-512 with secret_arn; or to none with neither."
  }
}

# ---- the cache ------------------------------------------------------------------------------------

variable "name" {
  description = "The prefix of all names. Each stack in an account needs its own."
  type        = string
  default     = "forebay"

  validation {
    condition     = can(regex("^[a-z](-?[a-z0-9])+$", var.name)) && length(var.name) <= 24
    error_message = "Set name to 2 to 24 lower-case letters, digits and single hyphens, with a letter first."
  }
}

variable "groups" {
  description = "The text of a groups file, such as file(\"groups.toml\")."
  type        = string
  default     = ""

  validation {
    condition     = length(jsonencode(var.groups)) <= 48000
    error_message = "A task definition has room for 48,000 characters of groups. Copy the file into your image instead, and set FOREBAY_GROUPS there."
  }

  validation {
    condition     = var.groups == "" || strcontains(var.groups, "[[group]]")
    error_message = "Set groups to the text of the file, not to its path: groups = file(\"groups.toml\"), or -var \"groups=$(cat groups.toml)\"."
  }
}

variable "preset" {
  description = "single-server for an application that was written for one Redis server. With none, each node owns a share of the keys."
  type        = string
  default     = "none"

  validation {
    condition     = contains(["none", "single-server"], var.preset)
    error_message = "Set preset to none or single-server."
  }
}

variable "maxmemory_policy" {
  description = "The eviction policy. By default volatile-lrfu, and with the preset noeviction, which evicts only loaded rows."
  type        = string
  default     = ""

  validation {
    condition     = can(regex("^(noeviction|allkeys-(lrfu|lru|lfu|random|fifo)|volatile-(lrfu|lru|lfu|random|ttl))?$", var.maxmemory_policy))
    error_message = "Set maxmemory_policy to a policy of docs/memory.md, such as allkeys-lrfu or noeviction."
  }
}

variable "append_only" {
  description = "When the append-only log on EFS is synced. With everysec, a stop of all nodes loses at most two seconds. With off, there is no log."
  type        = string
  default     = "off"

  validation {
    condition     = contains(["off", "everysec", "always"], var.append_only)
    error_message = "Set append_only to off, everysec or always."
  }
}

variable "settings" {
  description = "More variables of docs/settings.md for the nodes, such as { FOREBAY_COPIES = \"2\" }."
  type        = map(string)
  default     = {}

  validation {
    condition     = alltrue([for name in keys(var.settings) : startswith(name, "FOREBAY_")])
    error_message = "Use the variable names of docs/settings.md as the keys of settings, such as FOREBAY_MIN_ACKS."
  }

  validation {
    condition     = !anytrue([for name in keys(var.settings) : can(regex(local.stack_settings, name))])
    error_message = "Remove passwords, origins, ports, addresses, discovery, the data directory, the grace and the log format from settings. The stack depends on its own values, and settings are not secret."
  }

  validation {
    condition     = !anytrue([for name in keys(var.settings) : strcontains(name, "CLUSTER_SECRET")])
    error_message = "Remove the cluster secret from settings. The stack creates it. Use the variable cluster_secrets."
  }
}

variable "frontend_settings" {
  description = "More variables of docs/settings.md for the frontends, such as { FOREBAY_ON_UNSURE = \"error\" }."
  type        = map(string)
  default     = {}

  validation {
    condition = alltrue([
      for name in keys(var.frontend_settings) :
      startswith(name, "FOREBAY_") && !can(regex(local.stack_settings, name)) && !strcontains(name, "CLUSTER_SECRET")
    ])
    error_message = "Use the variable names of docs/settings.md as the keys of frontend_settings, except for secrets, ports, addresses, discovery, the grace and the log format."
  }
}

variable "cluster_secrets" {
  description = "The valid ones of the stack's two cluster secrets. To change the secret, apply \"b,a\", and then \"b\". For the next change, apply \"a,b\", and then \"a\"."
  type        = string
  default     = "a"
  nullable    = false

  validation {
    condition     = contains(["a", "a,b", "b,a", "b"], var.cluster_secrets)
    error_message = "Set cluster_secrets to \"a\", \"a,b\", \"b,a\" or \"b\". These are names: the stack creates the secrets themselves."
  }
}

variable "passwords" {
  description = "The valid ones of the cache's two passwords. To change the password, apply \"b,a\", give your clients b, and apply \"b\". For the next change, apply \"a,b\", and then \"a\"."
  type        = string
  default     = "a"
  nullable    = false

  validation {
    condition     = contains(["a", "a,b", "b,a", "b"], var.passwords)
    error_message = "Set passwords to \"a\", \"a,b\", \"b,a\" or \"b\". These are names: the stack creates the passwords themselves."
  }
}

variable "node_count" {
  description = "The number of cache nodes. A multiple of 3 loads the zones evenly."
  type        = number
  default     = 3

  validation {
    condition     = contains(range(3, 13), var.node_count)
    error_message = "Set node_count to a whole number from 3 to 12. For more capacity than 12 nodes have, raise node_size."
  }
}

variable "remove_after" {
  description = "Remove a member that has been lost for this long, such as 10m, so that a change of node_count needs no command."
  type        = string
  default     = ""
  nullable    = false

  validation {
    condition     = can(regex("^([1-9][0-9]*[smhd])?$", var.remove_after))
    error_message = "Set remove_after to a time with its unit, such as 10m."
  }
}

variable "node_size" {
  description = "The CPU units (1024 for one vCPU) and the MiB of each node. The cache uses 80 % of the memory."
  type        = object({ cpu = number, memory = number })
  default     = { cpu = 2048, memory = 8192 }

  validation {
    condition     = contains(lookup(local.fargate_sizes, tostring(var.node_size.cpu), []), var.node_size.memory)
    error_message = "Set node_size to a size of Fargate. ${local.fargate_hint}"
  }
}

variable "node_start_seconds" {
  description = "How long a node's new task may take to get its replicas. A deployment goes on after this time, and ECS replaces no unhealthy task before it."
  type        = number
  default     = 900

  validation {
    condition     = var.node_start_seconds >= 300 && var.node_start_seconds <= 2400 && var.node_start_seconds % 1 == 0
    error_message = "Set node_start_seconds to a whole number from 300 to 2400."
  }
}

# The default is false, because the role that deploys a running stack may lack these rights.
variable "check_quota" {
  description = "Warn if the stack exceeds the Fargate quota. This needs servicequotas:GetServiceQuota and servicequotas:GetAWSDefaultServiceQuota."
  type        = bool
  default     = false
  nullable    = false
}

variable "spot" {
  description = "Run the nodes of the third zone on Fargate Spot. If AWS reclaims them all, the cluster loses no more than one zone."
  type        = bool
  default     = false
}

variable "node_generations" {
  description = "Raise a node's generation to give it an empty data directory and a new identity: { 4 = 2 }. The default is 1."
  type        = map(number)
  default     = {}

  validation {
    condition     = alltrue([for node, generation in var.node_generations : can(regex("^([1-9]|1[0-2])/[1-9][0-9]*$", "${node}/${generation}"))])
    error_message = "Use node numbers from 1 to 12 as the keys of node_generations, and whole numbers from 1 as the values."
  }
}

variable "restart_marker" {
  description = "Change this text to restart the nodes one by one, and then the frontends, for example after a secret has changed."
  type        = string
  default     = "1"
}

variable "architecture" {
  description = "The processor that the image is built for."
  type        = string
  default     = "X86_64"

  validation {
    condition     = contains(["X86_64", "ARM64"], var.architecture)
    error_message = "Set architecture to X86_64 or ARM64."
  }
}

# The default is frontends, so that a running stack keeps them.
variable "balancer_targets" {
  description = "The tasks to which the load balancers send clients. With nodes, the stack runs no frontends. To switch a running stack, apply both first."
  type        = string
  default     = "frontends"
  nullable    = false

  validation {
    condition     = contains(["frontends", "both", "nodes"], var.balancer_targets)
    error_message = "Set balancer_targets to frontends, both or nodes."
  }
}

variable "frontend_count" {
  description = "The limits between which the frontends scale."
  type        = object({ min = optional(number, 2), max = optional(number, 50) })
  default     = {}

  validation {
    condition     = contains(range(2, 51), var.frontend_count.min) && contains(range(2, 51), var.frontend_count.max) && var.frontend_count.min <= var.frontend_count.max
    error_message = "Set frontend_count.min and frontend_count.max to whole numbers from 2 to 50, with min not above max."
  }
}

variable "frontend_max_clients" {
  description = "The most RESP connections of each frontend."
  type        = number
  default     = 65000

  validation {
    condition     = var.frontend_max_clients >= 1 && var.frontend_max_clients <= 65000 && var.frontend_max_clients % 1 == 0
    error_message = "Set frontend_max_clients to a whole number from 1 to 65000. For more connections, raise frontend_count.min."
  }
}

variable "frontend_size" {
  description = "The CPU units and the MiB of each frontend."
  type        = object({ cpu = number, memory = number })
  default     = { cpu = 1024, memory = 2048 }

  validation {
    condition     = contains(lookup(local.fargate_sizes, tostring(var.frontend_size.cpu), []), var.frontend_size.memory)
    error_message = "Set frontend_size to a size of Fargate. ${local.fargate_hint}"
  }
}

# ---- network and database -------------------------------------------------------------------------

variable "vpc_cidr" {
  description = "The addresses of a new VPC."
  type        = string
  default     = "10.42.0.0/16"

  validation {
    condition     = can(cidrnetmask(var.vpc_cidr)) && can(regex("/(1[6-9]|20)$", var.vpc_cidr))
    error_message = "Set vpc_cidr to an IPv4 range from /16 to /20, such as 10.42.0.0/16."
  }
}

variable "client_cidrs" {
  description = "Address ranges that may reach the load balancers, besides the members of the clients' security group."
  type        = list(string)
  default     = []

  validation {
    condition     = alltrue([for cidr in var.client_cidrs : can(cidrnetmask(cidr)) && can(regex("/([89]|[1-3][0-9])$", cidr))])
    error_message = "Set client_cidrs to the IPv4 ranges of your applications, /8 or smaller, such as 10.0.0.0/16. The cache must not be open to the world."
  }
}

variable "resp_name" {
  description = "The name of your certificate that points at the NLB. Its targets name it to clients that ask for the topology."
  type        = string
  default     = ""
  nullable    = false

  validation {
    condition     = can(regex("^[A-Za-z0-9.-]*$", var.resp_name))
    error_message = "Set resp_name to a host name without a port, such as cache.example.com."
  }
}

variable "allow_cluster_clients" {
  description = "Let the clients' security group reach port 6380 of the nodes. This path has no frontend and no TLS."
  type        = bool
  default     = false
}

variable "database" {
  description = "The database that the stack creates without existing_database. Raise password_version for a new password."
  type = object({
    instance_class      = optional(string, "db.m7g.large")
    major_version       = optional(number, 17)
    storage_gib         = optional(number, 100)
    replicas            = optional(number, 2)
    deletion_protection = optional(bool, true)
    password_version    = optional(number, 1)
  })
  default = {}

  validation {
    condition     = contains(range(0, 6), var.database.replicas)
    error_message = "Set database.replicas to a whole number from 0 to 5."
  }

  validation {
    condition     = var.database.major_version >= 13 && floor(var.database.major_version) == var.database.major_version
    error_message = "Set database.major_version to a whole number from 13, which the change feed needs."
  }

  validation {
    condition     = var.database.storage_gib >= 20 && var.database.storage_gib <= 16000
    error_message = "Set database.storage_gib to a number from 20 to 16000."
  }
}

variable "database_login" {
  description = "With password, a task gets the database's password at its start. With secret, a node reads the secret itself, so the password can rotate. With iam, a node signs IAM tokens."
  type        = string
  default     = "password"
  nullable    = false

  validation {
    condition     = contains(["password", "secret", "iam"], var.database_login)
    error_message = "Set database_login to password, secret or iam."
  }
}

variable "database_url_parameters" {
  description = "The parameters of the database's URL. sslmode=require encrypts, but does not verify the server."
  type        = string
  default     = "sslmode=require"

  validation {
    condition     = can(regex("^[^ ?]+$", var.database_url_parameters)) && !strcontains(var.database_url_parameters, "password")
    error_message = "Set database_url_parameters to parameters without spaces and without a password, such as sslmode=verify-full&sslrootcert=/etc/forebay/rds-ca.pem."
  }

  validation {
    condition     = !can(regex("aws_(iam|secret)", var.database_url_parameters))
    error_message = "Remove aws_iam and aws_secret from database_url_parameters. Set database_login, which also gives the tasks their rights."
  }
}

# ---- logs and alarms ------------------------------------------------------------------------------

variable "alarm_topic_arn" {
  description = "The SNS topic for alarms. Without it, the stack creates a topic."
  type        = string
  default     = null
}

variable "log_retention_days" {
  description = "How long CloudWatch keeps the logs."
  type        = number
  default     = 30

  validation {
    condition     = contains([1, 3, 5, 7, 14, 30, 60, 90, 180, 365], var.log_retention_days)
    error_message = "Set log_retention_days to 1, 3, 5, 7, 14, 30, 60, 90, 180 or 365."
  }
}
