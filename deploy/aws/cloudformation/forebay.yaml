# Generated from forebay.yaml.j2 and ../container. To change it, edit those, and run
#   deploy/aws/test --write
AWSTemplateFormatVersion: "2010-09-09"
Description: Forebay on ECS Fargate, with a new or an existing VPC, database and cluster

Metadata:
  cfn-lint:
    config:
      # These check the empty defaults of the parameters Existing* and Kafka*, which the rules and conditions keep from being used.
      # I1004 notes that the template is too large to pass inline, so the README deploys it with --s3-bucket.
      ignore_checks: [I1004, W1030, W1032, W1033]

Parameters:
  Image:
    Type: String
    Description: The image of deploy/Dockerfile in Amazon ECR, with a tag or a digest.
    AllowedPattern: '\d{12}\.dkr\.ecr\.[a-z0-9-]+\.amazonaws\.com/[a-z0-9._/-]+[:@].+'
    ConstraintDescription: Build deploy/Dockerfile, push it to Amazon ECR, and set Image to ACCOUNT.dkr.ecr.REGION.amazonaws.com/forebay:TAG.
  CertificateArn:
    Type: String
    Description: The ACM certificate of both load balancers.
    AllowedPattern: 'arn:[a-z-]+:acm:[a-z0-9-]+:\d{12}:certificate/.+'
    ConstraintDescription: Set CertificateArn to an ACM certificate in this region. `aws acm list-certificates` lists them.
  Zone1:
    Type: AWS::EC2::AvailabilityZone::Name
    Description: The zone of nodes 1, 4, 7, 10.
  Zone2:
    Type: AWS::EC2::AvailabilityZone::Name
    Description: The zone of nodes 2, 5, 8, 11.
  Zone3:
    Type: AWS::EC2::AvailabilityZone::Name
    Description: The zone of nodes 3, 6, 9, 12.
  Name:
    Type: String
    Description: The prefix of all names. Each stack in an account needs its own.
    Default: forebay
    AllowedPattern: "[a-z](-?[a-z0-9])+"
    MaxLength: 24
    ConstraintDescription: Set Name to 2 to 24 lower-case letters, digits and single hyphens, with a letter first.
  Groups:
    Type: String
    Description: The text of a groups file, at most 4,096 bytes. Copy a larger file into the image, and set FOREBAY_GROUPS there.
    Default: ""
    AllowedPattern: '|[\s\S]*\[\[group\]\][\s\S]*'
    ConstraintDescription: Set Groups to the text of the file, not to its path.
  Tables:
    Type: String
    Description: Load keys such as users:42 from these tables, without groups. For example all, or users,orders.
    Default: ""
  Queries:
    Type: String
    Description: Learn and cache the SQL queries of sidecars.
    Default: "false"
    AllowedValues: ["true", "false"]
  Preset:
    Type: String
    Description: Choose single-server for an application that was written for one Redis server. It decides Placement, OnUnsure, MinAcks and MaxmemoryPolicy where these are empty.
    Default: none
    AllowedValues: [none, single-server]
  Placement:
    Type: String
    Description: For a new cluster. With together, one node owns all keys, as a single Redis server does.
    Default: ""
    AllowedValues: ["", spread, together]
  OnUnsure:
    Type: String
    Description: If a failure leaves a command's result unknown. Job queues need disconnect.
    Default: ""
    AllowedValues: ["", error, disconnect]
  MinAcks:
    Type: String
    Description: The replicas that must have a write before it is acknowledged.
    Default: ""
    AllowedValues: ["", "1", "2", "3"]
  MaxmemoryPolicy:
    Type: String
    Description: The eviction policy. For queues, choose noeviction, which evicts only loaded rows.
    Default: ""
    AllowedValues: ["", allkeys-lrfu, volatile-lrfu, noeviction, allkeys-lru, volatile-lru, allkeys-lfu, volatile-lfu, allkeys-random, volatile-random, volatile-ttl, allkeys-fifo]
  SaveInterval:
    Type: String
    Description: The interval of snapshots on EFS, such as 10m, or off. EFS charges for each byte written.
    Default: 1h
    AllowedPattern: ^(off|[1-9][0-9]*[smhd])$
  AppendOnly:
    Type: String
    Description: When the append-only log on EFS is synced. With everysec, a stop of all nodes loses at most two seconds. With off, there is no log.
    Default: "off"
    AllowedValues: ["off", everysec, always]
  NodeCount:
    Type: String
    Description: The number of cache nodes. A multiple of 3 loads the zones evenly.
    Default: "3"
    AllowedValues: ["3", "4", "5", "6", "7", "8", "9", "10", "11", "12"]
    ConstraintDescription: Set NodeCount to a whole number from 3 to 12. For more capacity than 12 nodes have, raise NodeCpu and NodeMemory.
  RemoveAfter:
    Type: String
    Description: Remove a member that has been lost for this long, such as 10m, so that a change of NodeCount needs no command.
    Default: ""
    AllowedPattern: "|[1-9][0-9]*[smhd]"
    ConstraintDescription: Set RemoveAfter to a time with its unit, such as 10m.
  BalancerTargets:
    Type: String
    Description: The tasks to which the load balancers send clients. With nodes, the stack runs no frontends. To switch a running stack, deploy both first.
    Default: frontends
    AllowedValues: [frontends, both, nodes]
  NodeCpu:
    Type: String
    Description: The CPU units of each node, 1024 for one vCPU. The defaults exceed the Fargate quota of a new account, and half of them fits.
    Default: "2048"
    AllowedValues: ["256", "512", "1024", "2048", "4096", "8192", "16384"]
  NodeMemory:
    Type: String
    Description: The MiB of each node.
    Default: "8192"
  FrontendCpu:
    Type: String
    Description: The CPU units of each frontend, 1024 for one vCPU. The defaults exceed the Fargate quota of a new account, and half of them fits.
    Default: "1024"
    AllowedValues: ["256", "512", "1024", "2048", "4096", "8192", "16384"]
  FrontendMemory:
    Type: String
    Description: The MiB of each frontend.
    Default: "2048"
  FrontendMin:
    Type: Number
    Description: The fewest frontends.
    Default: 2
    MinValue: 2
    MaxValue: 50
    ConstraintDescription: Set FrontendMin to a number from 2 to 50.
  FrontendMax:
    Type: Number
    Description: The most frontends.
    Default: 50
    MinValue: 2
    MaxValue: 50
    ConstraintDescription: Set FrontendMax to a number from 2 to 50.
  FrontendMaxClients:
    Type: Number
    Description: The most RESP connections of each frontend.
    Default: 65000
    MinValue: 1
    MaxValue: 65000
    ConstraintDescription: Set FrontendMaxClients to a whole number from 1 to 65000. For more connections, raise FrontendMin.
  NodeStartSeconds:
    Type: Number
    Description: How long a node's new task may take to get its replicas. A deployment goes on after this time, and ECS replaces no unhealthy task before it.
    Default: 900
    MinValue: 300
    MaxValue: 2400
    ConstraintDescription: Set NodeStartSeconds to a whole number from 300 to 2400.
  Spot:
    Type: String
    Description: Run the nodes of Zone3 on Fargate Spot.
    Default: "false"
    AllowedValues: ["true", "false"]
  AllowClusterClients:
    Type: String
    Description: Let the clients' security group reach port 6380 of the nodes. This path has no TLS.
    Default: "false"
    AllowedValues: ["true", "false"]
  DatabaseDeletionProtection:
    Type: String
    Description: Refuse to delete the new database.
    Default: "true"
    AllowedValues: ["true", "false"]
  ClusterSecrets:
    Type: String
    Description: The valid ones of the stack's two cluster secrets. To change the secret, deploy "b,a", and then "b". For the next change, deploy "a,b", and then "a".
    Default: a
    AllowedValues: [a, "a,b", "b,a", b]
    ConstraintDescription: Set ClusterSecrets to "a", "a,b", "b,a" or "b". These are names, and the stack creates the secrets themselves.
  Passwords:
    Type: String
    Description: The valid ones of the cache's two passwords. To change the password, deploy "b,a", give your clients b, and deploy "b". For the next change, deploy "a,b", and then "a".
    Default: a
    AllowedValues: [a, "a,b", "b,a", b]
    ConstraintDescription: Set Passwords to "a", "a,b", "b,a" or "b". These are names, and the stack creates the passwords themselves.
  NodeGenerations:
    Type: CommaDelimitedList
    Description: Twelve numbers, one for each node. Raise one of them to give the node an empty data directory and a new identity.
    Default: 1,1,1,1,1,1,1,1,1,1,1,1
    AllowedPattern: "[1-9][0-9]*"
    ConstraintDescription: Set NodeGenerations to twelve whole numbers from 1, with commas between them.
  RestartMarker:
    Type: String
    Description: Change this text to restart the nodes one by one, and then the frontends.
    Default: "1"
  Architecture:
    Type: String
    Description: The processor that the image is built for.
    Default: X86_64
    AllowedValues: [X86_64, ARM64]
  VpcCidr:
    Type: String
    Description: The addresses of a new VPC.
    Default: 10.42.0.0/16
    AllowedPattern: '(\d{1,3}\.){3}0/16'
    ConstraintDescription: Set VpcCidr to an IPv4 range of size /16, such as 10.42.0.0/16.
  ClientCidr:
    Type: String
    Description: An address range that may reach the load balancers, besides the members of the clients' security group.
    Default: ""
    AllowedPattern: '|(\d{1,3}\.){3}\d{1,3}/([89]|[12]\d|3[0-2])'
    ConstraintDescription: Set ClientCidr to the IPv4 range of your applications, /8 or smaller. The cache must not be open to the world.
  RespName:
    Type: String
    Description: The name of your certificate that points at the NLB. Its targets name it to clients that ask for the topology.
    Default: ""
    AllowedPattern: "[A-Za-z0-9.-]*"
    ConstraintDescription: Set RespName to a host name without a port, such as cache.example.com.
  DatabaseInstanceClass:
    Type: String
    Description: The size of the new database and its replicas.
    Default: db.m7g.large
  DatabaseMajorVersion:
    Type: String
    Description: The version of the new database.
    Default: "17"
    AllowedPattern: '1[3-9]|[2-9]\d'
    ConstraintDescription: Set DatabaseMajorVersion to a whole number from 13, which the change feed needs.
  DatabaseStorageGib:
    Type: Number
    Description: The first size of the new database's disk.
    Default: 100
    MinValue: 20
    MaxValue: 16000
  DatabaseMaxStorageGib:
    Type: Number
    Description: The size up to which RDS enlarges the disk. It must be at least a tenth above DatabaseStorageGib.
    Default: 400
  DatabaseReplicas:
    Type: String
    Description: The read replicas of the new database.
    Default: "2"
    AllowedValues: ["0", "1", "2"]
  DatabaseLogin:
    Type: String
    Description: With password, a task gets the database's password at its start. With secret, a node reads the secret itself, so the password can rotate. With iam, a node signs IAM tokens.
    Default: password
    AllowedValues: [password, secret, iam]
  DatabaseUrlParameters:
    Type: String
    Description: The parameters of the database's URL. sslmode=require encrypts, but does not verify the server.
    Default: sslmode=require
    AllowedPattern: "(?!.*(password|aws_iam|aws_secret))[^ ?]+"
    ConstraintDescription: Set DatabaseUrlParameters to parameters without spaces and without a password. Instead of aws_iam or aws_secret, set DatabaseLogin.
  LogRetentionDays:
    Type: Number
    Description: How long CloudWatch keeps the logs.
    Default: 30
    AllowedValues: [1, 3, 5, 7, 14, 30, 60, 90, 180, 365]
  AlarmTopicArn:
    Type: String
    Description: Empty, or the ARN of your SNS topic for alarms.
    Default: ""
    AllowedPattern: '|arn:.+'
    ConstraintDescription: Leave AlarmTopicArn empty, or set it to the ARN of your SNS topic for alarms.
  ExistingClusterName:
    Type: String
    Description: Empty, or the name of your ECS cluster.
    Default: ""
    AllowedPattern: '|[\w-]+'
    ConstraintDescription: Leave ExistingClusterName empty, or set it to the name of your ECS cluster.
  ExistingVpcId:
    Type: String
    Description: Empty, or the id of your VPC.
    Default: ""
    AllowedPattern: '|vpc-[0-9a-f]+'
    ConstraintDescription: Leave ExistingVpcId empty, or set it to the id of your VPC.
  ExistingSubnet1:
    Type: String
    Description: Empty, or the id of your private subnet in Zone1.
    Default: ""
    AllowedPattern: '|subnet-[0-9a-f]+'
    ConstraintDescription: Leave ExistingSubnet1 empty, or set it to the id of your private subnet in Zone1.
  ExistingSubnet2:
    Type: String
    Description: Empty, or the id of your private subnet in Zone2.
    Default: ""
    AllowedPattern: '|subnet-[0-9a-f]+'
    ConstraintDescription: Leave ExistingSubnet2 empty, or set it to the id of your private subnet in Zone2.
  ExistingSubnet3:
    Type: String
    Description: Empty, or the id of your private subnet in Zone3.
    Default: ""
    AllowedPattern: '|subnet-[0-9a-f]+'
    ConstraintDescription: Leave ExistingSubnet3 empty, or set it to the id of your private subnet in Zone3.
  ExistingDatabaseHost:
    Type: String
    Description: Empty, or the host name of your primary.
    Default: ""
    AllowedPattern: '|[\w.-]+'
    ConstraintDescription: Leave ExistingDatabaseHost empty, or set it to the host name of your primary.
  ExistingDatabaseName:
    Type: String
    Description: Empty, or the name of your database.
    Default: ""
    AllowedPattern: '|[\w.-]+'
    ConstraintDescription: Leave ExistingDatabaseName empty, or set it to the name of your database.
  ExistingDatabaseUser:
    Type: String
    Description: Empty, or the role with which the nodes log in.
    Default: ""
    AllowedPattern: '|[\w.-]+'
    ConstraintDescription: Leave ExistingDatabaseUser empty, or set it to the role with which the nodes log in.
  ExistingDatabaseSecurityGroupId:
    Type: String
    Description: Empty, or the id of your database's security group.
    Default: ""
    AllowedPattern: '|sg-[0-9a-f]+'
    ConstraintDescription: Leave ExistingDatabaseSecurityGroupId empty, or set it to the id of your database's security group.
  ExistingDatabaseSecretArn:
    Type: String
    Description: Empty, or the full ARN of the secret with the role's password.
    Default: ""
    AllowedPattern: '|arn:[a-z-]+:secretsmanager:[^:]+:\d{12}:secret:[^:]+'
    ConstraintDescription: Leave ExistingDatabaseSecretArn empty, or set it to the full ARN of the secret with the role's password.
  ExistingDatabaseKmsKeyArn:
    Type: String
    Description: Empty, or the ARN of the KMS key of that secret, if it is your own key.
    Default: ""
    AllowedPattern: '|arn:.+'
    ConstraintDescription: Leave ExistingDatabaseKmsKeyArn empty, or set it to the ARN of the KMS key of that secret, if it is your own key.
  ExistingDatabaseUserArns:
    Type: String
    Description: Empty, or arn:aws:rds-db:REGION:ACCOUNT:dbuser:RESOURCE_ID/USER for the primary and each replica, with commas between them, for the login iam.
    Default: ""
    AllowedPattern: '|(arn:[a-z-]+:rds-db:[^:]+:\d{12}:dbuser:[\w-]+/[\w.-]+(,(?!$)|$))+'
    ConstraintDescription: Leave ExistingDatabaseUserArns empty, or set it to arn:aws:rds-db:REGION:ACCOUNT:dbuser:RESOURCE_ID/USER for the primary and each replica, with commas between them, for the login iam.
  ExistingReplicaUrls:
    Type: String
    Description: Empty, or the URLs of your replicas, without passwords, with spaces between them. For the logins iam and secret, each needs aws_iam=true or aws_secret=ARN.
    Default: ""
    AllowedPattern: '|(?!.*password)(postgres://[\w.-]+@[^ @]+ ?)+'
    ConstraintDescription: Leave ExistingReplicaUrls empty, or set it to the URLs of your replicas, without passwords, with spaces between them. For the logins iam and secret, each needs aws_iam=true or aws_secret=ARN.
  ExistingPasswordSecretArn:
    Type: String
    Description: Empty, or the full ARN of your secret with the password of the cache.
    Default: ""
    AllowedPattern: '|arn:[a-z-]+:secretsmanager:[^:]+:\d{12}:secret:[^:]+'
    ConstraintDescription: Leave ExistingPasswordSecretArn empty, or set it to the full ARN of your secret with the password of the cache.
  ExistingPasswordKey:
    Type: String
    Description: Empty, or the key of the cache's password in a JSON secret.
    Default: ""
    AllowedPattern: '|[^:]+'
    ConstraintDescription: Leave ExistingPasswordKey empty, or set it to the key of the cache's password in a JSON secret.
  ExistingPasswordKmsKeyArn:
    Type: String
    Description: Empty, or the ARN of your own KMS key for ExistingPasswordSecretArn.
    Default: ""
    AllowedPattern: '|arn:.+'
    ConstraintDescription: Leave ExistingPasswordKmsKeyArn empty, or set it to the ARN of your own KMS key for ExistingPasswordSecretArn.
  KafkaBrokers:
    Type: String
    Description: Empty, or your Kafka brokers as HOST:PORT,HOST:PORT, all with the same port.
    Default: ""
    AllowedPattern: '|[\w.-]+:(\d+)(,[\w.-]+:\1)*'
    ConstraintDescription: Leave KafkaBrokers empty, or set it to your Kafka brokers as HOST:PORT,HOST:PORT, all with the same port.
  KafkaTopics:
    Type: String
    Description: Empty, or the topics with the database's changes, with spaces between them.
    Default: ""
    AllowedPattern: '|[\w. -]+'
    ConstraintDescription: Leave KafkaTopics empty, or set it to the topics with the database's changes, with spaces between them.
  KafkaSecurityGroupId:
    Type: String
    Description: Empty, or the id of the brokers' security group.
    Default: ""
    AllowedPattern: '|sg-[0-9a-f]+'
    ConstraintDescription: Leave KafkaSecurityGroupId empty, or set it to the id of the brokers' security group.
  KafkaCidr:
    Type: String
    Description: Empty, or the address range of brokers outside the VPC.
    Default: ""
    AllowedPattern: '|(\d{1,3}\.){3}\d{1,3}/\d{1,2}'
    ConstraintDescription: Leave KafkaCidr empty, or set it to the address range of brokers outside the VPC.
  KafkaSecretArn:
    Type: String
    Description: Empty, or the full ARN of a JSON secret with the username and password for Kafka.
    Default: ""
    AllowedPattern: '|arn:[a-z-]+:secretsmanager:[^:]+:\d{12}:secret:[^:]+'
    ConstraintDescription: Leave KafkaSecretArn empty, or set it to the full ARN of a JSON secret with the username and password for Kafka.
  KafkaKmsKeyArn:
    Type: String
    Description: Empty, or the ARN of your own KMS key for KafkaSecretArn.
    Default: ""
    AllowedPattern: '|arn:.+'
    ConstraintDescription: Leave KafkaKmsKeyArn empty, or set it to the ARN of your own KMS key for KafkaSecretArn.
  KafkaClusterArn:
    Type: String
    Description: Empty, or the ARN of your MSK cluster, for the login iam.
    Default: ""
    AllowedPattern: '|arn:[a-z-]+:kafka:[^:]+:\d{12}:cluster/.+'
    ConstraintDescription: Leave KafkaClusterArn empty, or set it to the ARN of your MSK cluster, for the login iam.
  KafkaTopicPrefix:
    Type: String
    Description: Empty, or the prefix of the topics that the login iam may read.
    Default: ""
    AllowedPattern: '|[\w.-]+'
    ConstraintDescription: Leave KafkaTopicPrefix empty, or set it to the prefix of the topics that the login iam may read.
  ExistingDatabasePort:
    Type: Number
    Description: The port of your database.
    Default: 5432
  ExistingDatabasePasswordKey:
    Type: String
    Description: The key of the password in a JSON secret. Empty if the secret is the password itself.
    Default: password
  KafkaTls:
    Type: String
    Description: TLS to the brokers. It is on, off, or a PEM file in the image with further certificate authorities.
    Default: "on"
  KafkaLogin:
    Type: String
    Description: The login at the brokers. iam needs KafkaClusterArn and the image of deploy/aws/msk. A password needs KafkaSecretArn.
    Default: none
    AllowedValues: [none, iam, plain, scram-sha-256, scram-sha-512]

Rules:
  ThreeZones:
    Assertions:
      - Assert: !Not [!Or [!Equals [!Ref Zone1, !Ref Zone2], !Equals [!Ref Zone1, !Ref Zone3], !Equals [!Ref Zone2, !Ref Zone3]]]
        AssertDescription: Set Zone1, Zone2 and Zone3 to three different zones. If the region has fewer, choose another region.
  ExistingVpc:
    RuleCondition: !Not [!Equals [!Ref ExistingVpcId, ""]]
    Assertions:
      - Assert: !Not [!Equals [!Ref ExistingSubnet1, ""]]
        AssertDescription: Set ExistingSubnet1, because ExistingVpcId is set.
      - Assert: !Not [!Equals [!Ref ExistingSubnet2, ""]]
        AssertDescription: Set ExistingSubnet2, because ExistingVpcId is set.
      - Assert: !Not [!Equals [!Ref ExistingSubnet3, ""]]
        AssertDescription: Set ExistingSubnet3, because ExistingVpcId is set.
  ExistingDatabase:
    RuleCondition: !Not [!Equals [!Ref ExistingDatabaseHost, ""]]
    Assertions:
      - Assert: !Not [!Equals [!Ref ExistingVpcId, ""]]
        AssertDescription: Set ExistingVpcId, because ExistingDatabaseHost is set.
      - Assert: !Not [!Equals [!Ref ExistingDatabaseName, ""]]
        AssertDescription: Set ExistingDatabaseName, because ExistingDatabaseHost is set.
      - Assert: !Not [!Equals [!Ref ExistingDatabaseUser, ""]]
        AssertDescription: Set ExistingDatabaseUser, because ExistingDatabaseHost is set.
      - Assert: !Not [!Equals [!Ref ExistingDatabaseSecurityGroupId, ""]]
        AssertDescription: Set ExistingDatabaseSecurityGroupId, because ExistingDatabaseHost is set.
  ExistingReplicas:
    RuleCondition: !Not [!Equals [!Ref ExistingReplicaUrls, ""]]
    Assertions:
      - Assert: !Not [!Equals [!Ref ExistingDatabaseHost, ""]]
        AssertDescription: Set ExistingDatabaseHost, because ExistingReplicaUrls is set.
  ExistingPassword:
    RuleCondition: !Not [!Equals [!Ref ExistingPasswordKey, ""]]
    Assertions:
      - Assert: !Not [!Equals [!Ref ExistingPasswordSecretArn, ""]]
        AssertDescription: Set ExistingPasswordSecretArn, because ExistingPasswordKey is set.
  Kafka:
    RuleCondition: !Not [!Equals [!Ref KafkaBrokers, ""]]
    Assertions:
      - Assert: !Not [!Equals [!Ref KafkaTopics, ""]]
        AssertDescription: Set KafkaTopics, because KafkaBrokers is set.
  KafkaInGroup:
    RuleCondition: !Not [!Equals [!Ref KafkaSecurityGroupId, ""]]
    Assertions:
      - Assert: !Not [!Equals [!Ref KafkaBrokers, ""]]
        AssertDescription: Set KafkaBrokers, because KafkaSecurityGroupId is set.
      - Assert: !Not [!Equals [!Ref ExistingVpcId, ""]]
        AssertDescription: Set ExistingVpcId, because KafkaSecurityGroupId is set.
  KafkaInRange:
    RuleCondition: !Not [!Equals [!Ref KafkaCidr, ""]]
    Assertions:
      - Assert: !Not [!Equals [!Ref KafkaBrokers, ""]]
        AssertDescription: Set KafkaBrokers, because KafkaCidr is set.
  ExistingDatabaseLogin:
    RuleCondition: !Not [!Equals [!Ref ExistingDatabaseHost, ""]]
    Assertions:
      - Assert: !Or [!Equals [!Ref DatabaseLogin, iam], !Not [!Equals [!Ref ExistingDatabaseSecretArn, ""]]]
        AssertDescription: Set ExistingDatabaseSecretArn, because ExistingDatabaseHost is set.
      - Assert: !Or [!Not [!Equals [!Ref DatabaseLogin, iam]], !Not [!Equals [!Ref ExistingDatabaseUserArns, ""]]]
        AssertDescription: Set ExistingDatabaseUserArns, because DatabaseLogin is iam.
      - Assert: !Or [!Not [!Equals [!Ref DatabaseLogin, secret]], !Equals [!Ref ExistingDatabasePasswordKey, password]]
        AssertDescription: The login secret reads a JSON secret with username and password. Store such a secret, and set ExistingDatabasePasswordKey to password.
  KafkaAccess:
    RuleCondition: !Not [!Equals [!Ref KafkaBrokers, ""]]
    Assertions:
      - Assert: !Or
          - !And [!Equals [!Ref KafkaCidr, ""], !Not [!Equals [!Ref KafkaSecurityGroupId, ""]]]
          - !And [!Equals [!Ref KafkaSecurityGroupId, ""], !Not [!Equals [!Ref KafkaCidr, ""]]]
        AssertDescription: Set either KafkaSecurityGroupId or KafkaCidr, so that the nodes may connect to the brokers.
      - Assert: !Or
          - !And [!Equals [!Ref KafkaLogin, none], !Equals [!Ref KafkaSecretArn, ""], !Equals [!Ref KafkaClusterArn, ""]]
          - !And [!Equals [!Ref KafkaLogin, iam], !Not [!Equals [!Ref KafkaClusterArn, ""]]]
          - !And [{"Fn::Contains": [[plain, scram-sha-256, scram-sha-512], !Ref KafkaLogin]}, !Not [!Equals [!Ref KafkaSecretArn, ""]]]
        AssertDescription: Set KafkaLogin to iam with KafkaClusterArn, to a SASL mechanism with KafkaSecretArn, or to none with neither.
  NodeSize256:
    RuleCondition: !Equals [!Ref NodeCpu, "256"]
    Assertions:
      - Assert: {"Fn::Contains": [["512", "1024", "2048"], !Ref NodeMemory]}
        AssertDescription: With NodeCpu 256, set NodeMemory to one of 512, 1024 ... 2048.
  NodeSize512:
    RuleCondition: !Equals [!Ref NodeCpu, "512"]
    Assertions:
      - Assert: {"Fn::Contains": [["1024", "2048", "3072", "4096"], !Ref NodeMemory]}
        AssertDescription: With NodeCpu 512, set NodeMemory to one of 1024, 2048 ... 4096.
  NodeSize1024:
    RuleCondition: !Equals [!Ref NodeCpu, "1024"]
    Assertions:
      - Assert: {"Fn::Contains": [["2048", "3072", "4096", "5120", "6144", "7168", "8192"], !Ref NodeMemory]}
        AssertDescription: With NodeCpu 1024, set NodeMemory to one of 2048, 3072 ... 8192.
  NodeSize2048:
    RuleCondition: !Equals [!Ref NodeCpu, "2048"]
    Assertions:
      - Assert: {"Fn::Contains": [["4096", "5120", "6144", "7168", "8192", "9216", "10240", "11264", "12288", "13312", "14336", "15360", "16384"], !Ref NodeMemory]}
        AssertDescription: With NodeCpu 2048, set NodeMemory to one of 4096, 5120 ... 16384.
  NodeSize4096:
    RuleCondition: !Equals [!Ref NodeCpu, "4096"]
    Assertions:
      - Assert: {"Fn::Contains": [["8192", "9216", "10240", "11264", "12288", "13312", "14336", "15360", "16384", "17408", "18432", "19456", "20480", "21504", "22528", "23552", "24576", "25600", "26624", "27648", "28672", "29696", "30720"], !Ref NodeMemory]}
        AssertDescription: With NodeCpu 4096, set NodeMemory to one of 8192, 9216 ... 30720.
  NodeSize8192:
    RuleCondition: !Equals [!Ref NodeCpu, "8192"]
    Assertions:
      - Assert: {"Fn::Contains": [["16384", "20480", "24576", "28672", "32768", "36864", "40960", "45056", "49152", "53248", "57344", "61440"], !Ref NodeMemory]}
        AssertDescription: With NodeCpu 8192, set NodeMemory to one of 16384, 20480 ... 61440.
  NodeSize16384:
    RuleCondition: !Equals [!Ref NodeCpu, "16384"]
    Assertions:
      - Assert: {"Fn::Contains": [["32768", "40960", "49152", "57344", "65536", "73728", "81920", "90112", "98304", "106496", "114688", "122880"], !Ref NodeMemory]}
        AssertDescription: With NodeCpu 16384, set NodeMemory to one of 32768, 40960 ... 122880.
  FrontendSize256:
    RuleCondition: !Equals [!Ref FrontendCpu, "256"]
    Assertions:
      - Assert: {"Fn::Contains": [["512", "1024", "2048"], !Ref FrontendMemory]}
        AssertDescription: With FrontendCpu 256, set FrontendMemory to one of 512, 1024 ... 2048.
  FrontendSize512:
    RuleCondition: !Equals [!Ref FrontendCpu, "512"]
    Assertions:
      - Assert: {"Fn::Contains": [["1024", "2048", "3072", "4096"], !Ref FrontendMemory]}
        AssertDescription: With FrontendCpu 512, set FrontendMemory to one of 1024, 2048 ... 4096.
  FrontendSize1024:
    RuleCondition: !Equals [!Ref FrontendCpu, "1024"]
    Assertions:
      - Assert: {"Fn::Contains": [["2048", "3072", "4096", "5120", "6144", "7168", "8192"], !Ref FrontendMemory]}
        AssertDescription: With FrontendCpu 1024, set FrontendMemory to one of 2048, 3072 ... 8192.
  FrontendSize2048:
    RuleCondition: !Equals [!Ref FrontendCpu, "2048"]
    Assertions:
      - Assert: {"Fn::Contains": [["4096", "5120", "6144", "7168", "8192", "9216", "10240", "11264", "12288", "13312", "14336", "15360", "16384"], !Ref FrontendMemory]}
        AssertDescription: With FrontendCpu 2048, set FrontendMemory to one of 4096, 5120 ... 16384.
  FrontendSize4096:
    RuleCondition: !Equals [!Ref FrontendCpu, "4096"]
    Assertions:
      - Assert: {"Fn::Contains": [["8192", "9216", "10240", "11264", "12288", "13312", "14336", "15360", "16384", "17408", "18432", "19456", "20480", "21504", "22528", "23552", "24576", "25600", "26624", "27648", "28672", "29696", "30720"], !Ref FrontendMemory]}
        AssertDescription: With FrontendCpu 4096, set FrontendMemory to one of 8192, 9216 ... 30720.
  FrontendSize8192:
    RuleCondition: !Equals [!Ref FrontendCpu, "8192"]
    Assertions:
      - Assert: {"Fn::Contains": [["16384", "20480", "24576", "28672", "32768", "36864", "40960", "45056", "49152", "53248", "57344", "61440"], !Ref FrontendMemory]}
        AssertDescription: With FrontendCpu 8192, set FrontendMemory to one of 16384, 20480 ... 61440.
  FrontendSize16384:
    RuleCondition: !Equals [!Ref FrontendCpu, "16384"]
    Assertions:
      - Assert: {"Fn::Contains": [["32768", "40960", "49152", "57344", "65536", "73728", "81920", "90112", "98304", "106496", "114688", "122880"], !Ref FrontendMemory]}
        AssertDescription: With FrontendCpu 16384, set FrontendMemory to one of 32768, 40960 ... 122880.

Conditions:
  CreatesVpc: !Equals [!Ref ExistingVpcId, ""]
  CreatesDatabase: !Equals [!Ref ExistingDatabaseHost, ""]
  CreatesCluster: !Equals [!Ref ExistingClusterName, ""]
  CreatesTopic: !Equals [!Ref AlarmTopicArn, ""]
  HasPasswordKey: !Not [!Equals [!Ref ExistingDatabasePasswordKey, ""]]
  HasKmsKey: !Not [!Equals [!Ref ExistingDatabaseKmsKeyArn, ""]]
  HasDatabaseSecret: !Or [!Condition CreatesDatabase, !Not [!Equals [!Ref ExistingDatabaseSecretArn, ""]]]
  UsesPasswordLogin: !Equals [!Ref DatabaseLogin, password]
  UsesSecretLogin: !Equals [!Ref DatabaseLogin, secret]
  UsesIamLogin: !Equals [!Ref DatabaseLogin, iam]
  NodesUseKmsKey: !And [!Condition UsesSecretLogin, !Condition HasKmsKey]
  HasExistingPassword: !Not [!Equals [!Ref ExistingPasswordSecretArn, ""]]
  HasExistingPasswordKey: !Not [!Equals [!Ref ExistingPasswordKey, ""]]
  HasPasswordKmsKey: !Not [!Equals [!Ref ExistingPasswordKmsKeyArn, ""]]
  HasKafka: !Not [!Equals [!Ref KafkaBrokers, ""]]
  HasKafkaGroup: !Not [!Equals [!Ref KafkaSecurityGroupId, ""]]
  HasKafkaCidr: !Not [!Equals [!Ref KafkaCidr, ""]]
  HasKafkaKmsKey: !Not [!Equals [!Ref KafkaKmsKeyArn, ""]]
  UsesKafkaIam: !And [!Condition HasKafka, !Equals [!Ref KafkaLogin, iam]]
  UsesKafkaPassword: !And [!Condition HasKafka, !Not [!Equals [!Ref KafkaLogin, iam]], !Not [!Equals [!Ref KafkaLogin, none]]]
  HasAdminRole: !Or [!Condition UsesKafkaIam, !Not [!Condition UsesPasswordLogin]]
  HasRemoveAfter: !Not [!Equals [!Ref RemoveAfter, ""]]
  HasFrontends: !Not [!Equals [!Ref BalancerTargets, nodes]]
  HasNoFrontends: !Equals [!Ref BalancerTargets, nodes]
  BalancesNodes: !Not [!Equals [!Ref BalancerTargets, frontends]]
  HasQueries: !Equals [!Ref Queries, "true"]
  HasLog: !Not [!Equals [!Ref AppendOnly, "off"]]
  HasClientCidr: !Not [!Equals [!Ref ClientCidr, ""]]
  HasRespName: !Not [!Equals [!Ref RespName, ""]]
  AllowsClusterClients: !Equals [!Ref AllowClusterClients, "true"]
  UsesSpot: !Equals [!Ref Spot, "true"]
  UsesPasswordA: !Not [!Equals [!Ref Passwords, b]]
  UsesPasswordB: !Not [!Equals [!Ref Passwords, a]]
  UsesBothPasswords: !And [!Condition UsesPasswordA, !Condition UsesPasswordB]
  IsPasswordAFirst: !Or [!Equals [!Ref Passwords, a], !Equals [!Ref Passwords, "a,b"]]
  IsPasswordALast: !Or [!Equals [!Ref Passwords, a], !Equals [!Ref Passwords, "b,a"]]
  UsesSecretA: !Not [!Equals [!Ref ClusterSecrets, b]]
  UsesSecretB: !Not [!Equals [!Ref ClusterSecrets, a]]
  UsesBothSecrets: !And [!Condition UsesSecretA, !Condition UsesSecretB]
  IsSecretAFirst: !Or [!Equals [!Ref ClusterSecrets, a], !Equals [!Ref ClusterSecrets, "a,b"]]
  HasReplica1: !And [!Condition CreatesDatabase, !Not [!Equals [!Ref DatabaseReplicas, "0"]]]
  HasReplica2: !And [!Condition HasReplica1, !Equals [!Ref DatabaseReplicas, "2"]]
  HasNode4: !Not [!Equals [!Ref NodeCount, "3"]]
  HasNode5: !And [!Condition HasNode4, !Not [!Equals [!Ref NodeCount, "4"]]]
  HasNode6: !And [!Condition HasNode5, !Not [!Equals [!Ref NodeCount, "5"]]]
  HasNode7: !And [!Condition HasNode6, !Not [!Equals [!Ref NodeCount, "6"]]]
  HasNode8: !And [!Condition HasNode7, !Not [!Equals [!Ref NodeCount, "7"]]]
  HasNode9: !And [!Condition HasNode8, !Not [!Equals [!Ref NodeCount, "8"]]]
  HasNode10: !And [!Condition HasNode9, !Not [!Equals [!Ref NodeCount, "9"]]]
  HasNode11: !And [!Condition HasNode10, !Not [!Equals [!Ref NodeCount, "10"]]]
  HasNode12: !And [!Condition HasNode11, !Not [!Equals [!Ref NodeCount, "11"]]]

Mappings:
  Scripts:
    Bash:
      Start: |
        set -eu
        if [ -n "${GROUPS_TOML:-}" ]; then
            export FOREBAY_GROUPS=/dev/shm/groups.toml
            printf '%s\n' "$GROUPS_TOML" >"$FOREBAY_GROUPS"
        fi
        export FOREBAY_MAXMEMORY=${FOREBAY_MAXMEMORY:-$((TASK_MEMORY_MIB * 80 / 100))mb}
        printf '%(%s)T\n' -1 >/dev/shm/started
        exec forebay "$@"
      NodeHealth: |
        ask() {
            exec 3<>/dev/tcp/127.0.0.1/9999 || exit 1
            printf 'GET %s HTTP/1.0\r\n\r\n' "$1" >&3
            read -r -d '' answer <&3
            [[ $answer == HTTP/1.?" 200"* ]]
        }
        if [ -e /dev/shm/settled ]; then
            ask /health
            exit
        fi
        printf -v now '%(%s)T' -1
        [ $((now - $(</dev/shm/started))) -gt $(($2 - 60)) ] && path=/ready || path=/settled
        ask "$path" || [[ $1 -le 2 && $answer == *"waiting for "[12]" more node"* ]] || exit 1
        : >/dev/shm/settled
      FrontendHealth: |
        [ -e /dev/shm/ready ] && path=/health || path=/ready
        exec 3<>/dev/tcp/127.0.0.1/9999 || exit 1
        printf 'GET %s HTTP/1.0\r\n\r\n' "$path" >&3
        read -r _ code _ <&3
        [ "$code" = 200 ] || exit 1
        : >/dev/shm/ready

Resources:
  # ---- network ----

  Vpc:
    Type: AWS::EC2::VPC
    Condition: CreatesVpc
    Properties:
      CidrBlock: !Ref VpcCidr
      EnableDnsHostnames: true
      Tags: [{Key: Name, Value: !Ref Name}]
  InternetGateway:
    Type: AWS::EC2::InternetGateway
    Condition: CreatesVpc
  GatewayAttachment:
    Type: AWS::EC2::VPCGatewayAttachment
    Condition: CreatesVpc
    Properties: {VpcId: !Ref Vpc, InternetGatewayId: !Ref InternetGateway}
  PublicRoutes:
    Type: AWS::EC2::RouteTable
    Condition: CreatesVpc
    Properties: {VpcId: !Ref Vpc}
  PublicRoute:
    Type: AWS::EC2::Route
    Condition: CreatesVpc
    DependsOn: GatewayAttachment
    Properties: {RouteTableId: !Ref PublicRoutes, DestinationCidrBlock: 0.0.0.0/0, GatewayId: !Ref InternetGateway}

  PrivateSubnet1:
    Type: AWS::EC2::Subnet
    Condition: CreatesVpc
    Properties:
      VpcId: !Ref Vpc
      AvailabilityZone: !Ref Zone1
      CidrBlock: !Select [0, !Cidr [!Ref VpcCidr, 6, 13]]
      Tags: [{Key: Name, Value: !Sub "${Name}-private-${Zone1}"}]
  PrivateAssociation1:
    Type: AWS::EC2::SubnetRouteTableAssociation
    Condition: CreatesVpc
    Properties: {SubnetId: !Ref PrivateSubnet1, RouteTableId: !Ref PrivateRoutes1}
  PublicSubnet1:
    Type: AWS::EC2::Subnet
    Condition: CreatesVpc
    Properties:
      VpcId: !Ref Vpc
      AvailabilityZone: !Ref Zone1
      CidrBlock: !Select [3, !Cidr [!Ref VpcCidr, 6, 13]]
      Tags: [{Key: Name, Value: !Sub "${Name}-public-${Zone1}"}]
  PublicAssociation1:
    Type: AWS::EC2::SubnetRouteTableAssociation
    Condition: CreatesVpc
    Properties: {SubnetId: !Ref PublicSubnet1, RouteTableId: !Ref PublicRoutes}
  NatAddress1:
    Type: AWS::EC2::EIP
    Condition: CreatesVpc
    DependsOn: GatewayAttachment
    Properties: {Domain: vpc}
  Nat1:
    Type: AWS::EC2::NatGateway
    Condition: CreatesVpc
    DependsOn: [PublicRoute, PublicAssociation1]
    Properties: {SubnetId: !Ref PublicSubnet1, AllocationId: !GetAtt NatAddress1.AllocationId}
  PrivateRoutes1:
    Type: AWS::EC2::RouteTable
    Condition: CreatesVpc
    Properties: {VpcId: !Ref Vpc}
  PrivateRoute1:
    Type: AWS::EC2::Route
    Condition: CreatesVpc
    DependsOn: PrivateAssociation1
    Properties: {RouteTableId: !Ref PrivateRoutes1, DestinationCidrBlock: 0.0.0.0/0, NatGatewayId: !Ref Nat1}

  PrivateSubnet2:
    Type: AWS::EC2::Subnet
    Condition: CreatesVpc
    Properties:
      VpcId: !Ref Vpc
      AvailabilityZone: !Ref Zone2
      CidrBlock: !Select [1, !Cidr [!Ref VpcCidr, 6, 13]]
      Tags: [{Key: Name, Value: !Sub "${Name}-private-${Zone2}"}]
  PrivateAssociation2:
    Type: AWS::EC2::SubnetRouteTableAssociation
    Condition: CreatesVpc
    Properties: {SubnetId: !Ref PrivateSubnet2, RouteTableId: !Ref PrivateRoutes2}
  PublicSubnet2:
    Type: AWS::EC2::Subnet
    Condition: CreatesVpc
    Properties:
      VpcId: !Ref Vpc
      AvailabilityZone: !Ref Zone2
      CidrBlock: !Select [4, !Cidr [!Ref VpcCidr, 6, 13]]
      Tags: [{Key: Name, Value: !Sub "${Name}-public-${Zone2}"}]
  PublicAssociation2:
    Type: AWS::EC2::SubnetRouteTableAssociation
    Condition: CreatesVpc
    Properties: {SubnetId: !Ref PublicSubnet2, RouteTableId: !Ref PublicRoutes}
  NatAddress2:
    Type: AWS::EC2::EIP
    Condition: CreatesVpc
    DependsOn: GatewayAttachment
    Properties: {Domain: vpc}
  Nat2:
    Type: AWS::EC2::NatGateway
    Condition: CreatesVpc
    DependsOn: [PublicRoute, PublicAssociation2]
    Properties: {SubnetId: !Ref PublicSubnet2, AllocationId: !GetAtt NatAddress2.AllocationId}
  PrivateRoutes2:
    Type: AWS::EC2::RouteTable
    Condition: CreatesVpc
    Properties: {VpcId: !Ref Vpc}
  PrivateRoute2:
    Type: AWS::EC2::Route
    Condition: CreatesVpc
    DependsOn: PrivateAssociation2
    Properties: {RouteTableId: !Ref PrivateRoutes2, DestinationCidrBlock: 0.0.0.0/0, NatGatewayId: !Ref Nat2}

  PrivateSubnet3:
    Type: AWS::EC2::Subnet
    Condition: CreatesVpc
    Properties:
      VpcId: !Ref Vpc
      AvailabilityZone: !Ref Zone3
      CidrBlock: !Select [2, !Cidr [!Ref VpcCidr, 6, 13]]
      Tags: [{Key: Name, Value: !Sub "${Name}-private-${Zone3}"}]
  PrivateAssociation3:
    Type: AWS::EC2::SubnetRouteTableAssociation
    Condition: CreatesVpc
    Properties: {SubnetId: !Ref PrivateSubnet3, RouteTableId: !Ref PrivateRoutes3}
  PublicSubnet3:
    Type: AWS::EC2::Subnet
    Condition: CreatesVpc
    Properties:
      VpcId: !Ref Vpc
      AvailabilityZone: !Ref Zone3
      CidrBlock: !Select [5, !Cidr [!Ref VpcCidr, 6, 13]]
      Tags: [{Key: Name, Value: !Sub "${Name}-public-${Zone3}"}]
  PublicAssociation3:
    Type: AWS::EC2::SubnetRouteTableAssociation
    Condition: CreatesVpc
    Properties: {SubnetId: !Ref PublicSubnet3, RouteTableId: !Ref PublicRoutes}
  NatAddress3:
    Type: AWS::EC2::EIP
    Condition: CreatesVpc
    DependsOn: GatewayAttachment
    Properties: {Domain: vpc}
  Nat3:
    Type: AWS::EC2::NatGateway
    Condition: CreatesVpc
    DependsOn: [PublicRoute, PublicAssociation3]
    Properties: {SubnetId: !Ref PublicSubnet3, AllocationId: !GetAtt NatAddress3.AllocationId}
  PrivateRoutes3:
    Type: AWS::EC2::RouteTable
    Condition: CreatesVpc
    Properties: {VpcId: !Ref Vpc}
  PrivateRoute3:
    Type: AWS::EC2::Route
    Condition: CreatesVpc
    DependsOn: PrivateAssociation3
    Properties: {RouteTableId: !Ref PrivateRoutes3, DestinationCidrBlock: 0.0.0.0/0, NatGatewayId: !Ref Nat3}

  # ---- security groups ----

  ClientsGroup:
    Type: AWS::EC2::SecurityGroup
    Properties:
      GroupName: !Sub "${Name}-clients"
      GroupDescription: Attach to applications that use the cache
      VpcId: !If [CreatesVpc, !Ref Vpc, !Ref ExistingVpcId]
  MonitoringGroup:
    Type: AWS::EC2::SecurityGroup
    Properties:
      GroupName: !Sub "${Name}-monitoring"
      GroupDescription: Attach to Prometheus
      VpcId: !If [CreatesVpc, !Ref Vpc, !Ref ExistingVpcId]
  BalancersGroup:
    Type: AWS::EC2::SecurityGroup
    Properties:
      GroupName: !Sub "${Name}-balancers"
      GroupDescription: The load balancers
      VpcId: !If [CreatesVpc, !Ref Vpc, !Ref ExistingVpcId]
  FrontendsGroup:
    Type: AWS::EC2::SecurityGroup
    Properties:
      GroupName: !Sub "${Name}-frontends"
      GroupDescription: The frontends
      VpcId: !If [CreatesVpc, !Ref Vpc, !Ref ExistingVpcId]
  NodesGroup:
    Type: AWS::EC2::SecurityGroup
    Properties:
      GroupName: !Sub "${Name}-nodes"
      GroupDescription: The nodes and the admin task
      VpcId: !If [CreatesVpc, !Ref Vpc, !Ref ExistingVpcId]
  StorageGroup:
    Type: AWS::EC2::SecurityGroup
    Properties:
      GroupName: !Sub "${Name}-storage"
      GroupDescription: The mount targets of EFS
      VpcId: !If [CreatesVpc, !Ref Vpc, !Ref ExistingVpcId]
      SecurityGroupEgress: [{Description: Replaces the default rule that allows everything, CidrIp: 127.0.0.1/32, IpProtocol: "-1"}]
  DatabaseGroup:
    Type: AWS::EC2::SecurityGroup
    Condition: CreatesDatabase
    Properties:
      GroupName: !Sub "${Name}-database"
      GroupDescription: The database and its replicas
      VpcId: !If [CreatesVpc, !Ref Vpc, !Ref ExistingVpcId]
      SecurityGroupEgress: [{Description: Replaces the default rule that allows everything, CidrIp: 127.0.0.1/32, IpProtocol: "-1"}]
  ClientsToBalancers443Ingress:
    Type: AWS::EC2::SecurityGroupIngress
    Properties:
      Description: clients to balancers
      GroupId: !Ref BalancersGroup
      SourceSecurityGroupId: !Ref ClientsGroup
      IpProtocol: tcp
      FromPort: 443
      ToPort: 443
  ClientsToBalancers443Egress:
    Type: AWS::EC2::SecurityGroupEgress
    Properties:
      Description: clients to balancers
      GroupId: !Ref ClientsGroup
      DestinationSecurityGroupId: !Ref BalancersGroup
      IpProtocol: tcp
      FromPort: 443
      ToPort: 443
  ClientsToBalancers6379Ingress:
    Type: AWS::EC2::SecurityGroupIngress
    Properties:
      Description: clients to balancers
      GroupId: !Ref BalancersGroup
      SourceSecurityGroupId: !Ref ClientsGroup
      IpProtocol: tcp
      FromPort: 6379
      ToPort: 6379
  ClientsToBalancers6379Egress:
    Type: AWS::EC2::SecurityGroupEgress
    Properties:
      Description: clients to balancers
      GroupId: !Ref ClientsGroup
      DestinationSecurityGroupId: !Ref BalancersGroup
      IpProtocol: tcp
      FromPort: 6379
      ToPort: 6379
  BalancersToFrontends9999Ingress:
    Type: AWS::EC2::SecurityGroupIngress
    Condition: HasFrontends
    Properties:
      Description: balancers to frontends
      GroupId: !Ref FrontendsGroup
      SourceSecurityGroupId: !Ref BalancersGroup
      IpProtocol: tcp
      FromPort: 9999
      ToPort: 9999
  BalancersToFrontends9999Egress:
    Type: AWS::EC2::SecurityGroupEgress
    Condition: HasFrontends
    Properties:
      Description: balancers to frontends
      GroupId: !Ref BalancersGroup
      DestinationSecurityGroupId: !Ref FrontendsGroup
      IpProtocol: tcp
      FromPort: 9999
      ToPort: 9999
  BalancersToFrontends6379Ingress:
    Type: AWS::EC2::SecurityGroupIngress
    Condition: HasFrontends
    Properties:
      Description: balancers to frontends
      GroupId: !Ref FrontendsGroup
      SourceSecurityGroupId: !Ref BalancersGroup
      IpProtocol: tcp
      FromPort: 6379
      ToPort: 6379
  BalancersToFrontends6379Egress:
    Type: AWS::EC2::SecurityGroupEgress
    Condition: HasFrontends
    Properties:
      Description: balancers to frontends
      GroupId: !Ref BalancersGroup
      DestinationSecurityGroupId: !Ref FrontendsGroup
      IpProtocol: tcp
      FromPort: 6379
      ToPort: 6379
  BalancersToNodes9999Ingress:
    Type: AWS::EC2::SecurityGroupIngress
    Condition: BalancesNodes
    Properties:
      Description: balancers to nodes
      GroupId: !Ref NodesGroup
      SourceSecurityGroupId: !Ref BalancersGroup
      IpProtocol: tcp
      FromPort: 9999
      ToPort: 9999
  BalancersToNodes9999Egress:
    Type: AWS::EC2::SecurityGroupEgress
    Condition: BalancesNodes
    Properties:
      Description: balancers to nodes
      GroupId: !Ref BalancersGroup
      DestinationSecurityGroupId: !Ref NodesGroup
      IpProtocol: tcp
      FromPort: 9999
      ToPort: 9999
  BalancersToNodes6379Ingress:
    Type: AWS::EC2::SecurityGroupIngress
    Condition: BalancesNodes
    Properties:
      Description: balancers to nodes
      GroupId: !Ref NodesGroup
      SourceSecurityGroupId: !Ref BalancersGroup
      IpProtocol: tcp
      FromPort: 6379
      ToPort: 6379
  BalancersToNodes6379Egress:
    Type: AWS::EC2::SecurityGroupEgress
    Condition: BalancesNodes
    Properties:
      Description: balancers to nodes
      GroupId: !Ref BalancersGroup
      DestinationSecurityGroupId: !Ref NodesGroup
      IpProtocol: tcp
      FromPort: 6379
      ToPort: 6379
  FrontendsToNodes8001Ingress:
    Type: AWS::EC2::SecurityGroupIngress
    Properties:
      Description: frontends to nodes
      GroupId: !Ref NodesGroup
      SourceSecurityGroupId: !Ref FrontendsGroup
      IpProtocol: tcp
      FromPort: 8001
      ToPort: 8001
  FrontendsToNodes8001Egress:
    Type: AWS::EC2::SecurityGroupEgress
    Properties:
      Description: frontends to nodes
      GroupId: !Ref FrontendsGroup
      DestinationSecurityGroupId: !Ref NodesGroup
      IpProtocol: tcp
      FromPort: 8001
      ToPort: 8001
  NodesToNodes8001Ingress:
    Type: AWS::EC2::SecurityGroupIngress
    Properties:
      Description: nodes to nodes
      GroupId: !Ref NodesGroup
      SourceSecurityGroupId: !Ref NodesGroup
      IpProtocol: tcp
      FromPort: 8001
      ToPort: 8001
  NodesToNodes8001Egress:
    Type: AWS::EC2::SecurityGroupEgress
    Properties:
      Description: nodes to nodes
      GroupId: !Ref NodesGroup
      DestinationSecurityGroupId: !Ref NodesGroup
      IpProtocol: tcp
      FromPort: 8001
      ToPort: 8001
  NodesToNodes7000Ingress:
    Type: AWS::EC2::SecurityGroupIngress
    Properties:
      Description: nodes to nodes
      GroupId: !Ref NodesGroup
      SourceSecurityGroupId: !Ref NodesGroup
      IpProtocol: tcp
      FromPort: 7000
      ToPort: 7000
  NodesToNodes7000Egress:
    Type: AWS::EC2::SecurityGroupEgress
    Properties:
      Description: nodes to nodes
      GroupId: !Ref NodesGroup
      DestinationSecurityGroupId: !Ref NodesGroup
      IpProtocol: tcp
      FromPort: 7000
      ToPort: 7000
  NodesToNodes6379Ingress:
    Type: AWS::EC2::SecurityGroupIngress
    Properties:
      Description: nodes to nodes
      GroupId: !Ref NodesGroup
      SourceSecurityGroupId: !Ref NodesGroup
      IpProtocol: tcp
      FromPort: 6379
      ToPort: 6379
  NodesToNodes6379Egress:
    Type: AWS::EC2::SecurityGroupEgress
    Properties:
      Description: nodes to nodes
      GroupId: !Ref NodesGroup
      DestinationSecurityGroupId: !Ref NodesGroup
      IpProtocol: tcp
      FromPort: 6379
      ToPort: 6379
  NodesToStorage2049Ingress:
    Type: AWS::EC2::SecurityGroupIngress
    Properties:
      Description: nodes to storage
      GroupId: !Ref StorageGroup
      SourceSecurityGroupId: !Ref NodesGroup
      IpProtocol: tcp
      FromPort: 2049
      ToPort: 2049
  NodesToStorage2049Egress:
    Type: AWS::EC2::SecurityGroupEgress
    Properties:
      Description: nodes to storage
      GroupId: !Ref NodesGroup
      DestinationSecurityGroupId: !Ref StorageGroup
      IpProtocol: tcp
      FromPort: 2049
      ToPort: 2049
  NodesToDatabaseIngress:
    Type: AWS::EC2::SecurityGroupIngress
    Properties:
      Description: nodes to database
      GroupId: !If [CreatesDatabase, !Ref DatabaseGroup, !Ref ExistingDatabaseSecurityGroupId]
      SourceSecurityGroupId: !Ref NodesGroup
      IpProtocol: tcp
      FromPort: !If [CreatesDatabase, 5432, !Ref ExistingDatabasePort]
      ToPort: !If [CreatesDatabase, 5432, !Ref ExistingDatabasePort]
  NodesToDatabaseEgress:
    Type: AWS::EC2::SecurityGroupEgress
    Properties:
      Description: nodes to database
      GroupId: !Ref NodesGroup
      DestinationSecurityGroupId: !If [CreatesDatabase, !Ref DatabaseGroup, !Ref ExistingDatabaseSecurityGroupId]
      IpProtocol: tcp
      FromPort: !If [CreatesDatabase, 5432, !Ref ExistingDatabasePort]
      ToPort: !If [CreatesDatabase, 5432, !Ref ExistingDatabasePort]
  MonitoringToNodes2112Ingress:
    Type: AWS::EC2::SecurityGroupIngress
    Properties:
      Description: monitoring to nodes
      GroupId: !Ref NodesGroup
      SourceSecurityGroupId: !Ref MonitoringGroup
      IpProtocol: tcp
      FromPort: 2112
      ToPort: 2112
  MonitoringToNodes2112Egress:
    Type: AWS::EC2::SecurityGroupEgress
    Properties:
      Description: monitoring to nodes
      GroupId: !Ref MonitoringGroup
      DestinationSecurityGroupId: !Ref NodesGroup
      IpProtocol: tcp
      FromPort: 2112
      ToPort: 2112
  MonitoringToFrontends2112Ingress:
    Type: AWS::EC2::SecurityGroupIngress
    Properties:
      Description: monitoring to frontends
      GroupId: !Ref FrontendsGroup
      SourceSecurityGroupId: !Ref MonitoringGroup
      IpProtocol: tcp
      FromPort: 2112
      ToPort: 2112
  MonitoringToFrontends2112Egress:
    Type: AWS::EC2::SecurityGroupEgress
    Properties:
      Description: monitoring to frontends
      GroupId: !Ref MonitoringGroup
      DestinationSecurityGroupId: !Ref FrontendsGroup
      IpProtocol: tcp
      FromPort: 2112
      ToPort: 2112
  ClientsToDatabase5432Ingress:
    Type: AWS::EC2::SecurityGroupIngress
    Condition: CreatesDatabase
    Properties:
      Description: clients to database
      GroupId: !Ref DatabaseGroup
      SourceSecurityGroupId: !Ref ClientsGroup
      IpProtocol: tcp
      FromPort: 5432
      ToPort: 5432
  ClientsToDatabase5432Egress:
    Type: AWS::EC2::SecurityGroupEgress
    Condition: CreatesDatabase
    Properties:
      Description: clients to database
      GroupId: !Ref ClientsGroup
      DestinationSecurityGroupId: !Ref DatabaseGroup
      IpProtocol: tcp
      FromPort: 5432
      ToPort: 5432
  ClientsToNodes6380Ingress:
    Type: AWS::EC2::SecurityGroupIngress
    Condition: AllowsClusterClients
    Properties:
      Description: clients to nodes
      GroupId: !Ref NodesGroup
      SourceSecurityGroupId: !Ref ClientsGroup
      IpProtocol: tcp
      FromPort: 6380
      ToPort: 6380
  ClientsToNodes6380Egress:
    Type: AWS::EC2::SecurityGroupEgress
    Condition: AllowsClusterClients
    Properties:
      Description: clients to nodes
      GroupId: !Ref ClientsGroup
      DestinationSecurityGroupId: !Ref NodesGroup
      IpProtocol: tcp
      FromPort: 6380
      ToPort: 6380
  ClientRange443:
    Type: AWS::EC2::SecurityGroupIngress
    Condition: HasClientCidr
    Properties:
      Description: client range to balancers
      GroupId: !Ref BalancersGroup
      CidrIp: !Ref ClientCidr
      IpProtocol: tcp
      FromPort: 443
      ToPort: 443
  ClientRange6379:
    Type: AWS::EC2::SecurityGroupIngress
    Condition: HasClientCidr
    Properties:
      Description: client range to balancers
      GroupId: !Ref BalancersGroup
      CidrIp: !Ref ClientCidr
      IpProtocol: tcp
      FromPort: 6379
      ToPort: 6379
  NodesToAws:
    Type: AWS::EC2::SecurityGroupEgress
    Properties:
      Description: ECR, Secrets Manager, CloudWatch Logs and Cloud Map
      GroupId: !Ref NodesGroup
      CidrIp: 0.0.0.0/0
      IpProtocol: tcp
      FromPort: 443
      ToPort: 443
  FrontendsToAws:
    Type: AWS::EC2::SecurityGroupEgress
    Properties:
      Description: ECR, Secrets Manager, CloudWatch Logs and Cloud Map
      GroupId: !Ref FrontendsGroup
      CidrIp: 0.0.0.0/0
      IpProtocol: tcp
      FromPort: 443
      ToPort: 443
  NodesToKafkaIngress:
    Type: AWS::EC2::SecurityGroupIngress
    Condition: HasKafkaGroup
    Properties:
      Description: nodes to Kafka
      GroupId: !Ref KafkaSecurityGroupId
      SourceSecurityGroupId: !Ref NodesGroup
      IpProtocol: tcp
      FromPort: !Select [0, !Split [",", !Select [1, !Split [":", !Sub "${KafkaBrokers}:0"]]]]
      ToPort: !Select [0, !Split [",", !Select [1, !Split [":", !Sub "${KafkaBrokers}:0"]]]]
  NodesToKafkaEgress:
    Type: AWS::EC2::SecurityGroupEgress
    Condition: HasKafkaGroup
    Properties:
      Description: nodes to Kafka
      GroupId: !Ref NodesGroup
      DestinationSecurityGroupId: !Ref KafkaSecurityGroupId
      IpProtocol: tcp
      FromPort: !Select [0, !Split [",", !Select [1, !Split [":", !Sub "${KafkaBrokers}:0"]]]]
      ToPort: !Select [0, !Split [",", !Select [1, !Split [":", !Sub "${KafkaBrokers}:0"]]]]
  NodesToKafkaRange:
    Type: AWS::EC2::SecurityGroupEgress
    Condition: HasKafkaCidr
    Properties:
      Description: nodes to Kafka
      GroupId: !Ref NodesGroup
      CidrIp: !Ref KafkaCidr
      IpProtocol: tcp
      FromPort: !Select [0, !Split [",", !Select [1, !Split [":", !Sub "${KafkaBrokers}:0"]]]]
      ToPort: !Select [0, !Split [",", !Select [1, !Split [":", !Sub "${KafkaBrokers}:0"]]]]

  # ---- secrets and database ----

  ClientSecret:
    Type: AWS::SecretsManager::Secret
    DeletionPolicy: Delete
    UpdateReplacePolicy: Delete
    Properties:
      Description: The password of the cache
      GenerateSecretString: {PasswordLength: !If [UsesPasswordA, 40, 41], ExcludePunctuation: true}
  ClientSecretB:
    Type: AWS::SecretsManager::Secret
    DeletionPolicy: Delete
    UpdateReplacePolicy: Delete
    Properties:
      Description: The password b of the cache
      GenerateSecretString: {PasswordLength: !If [UsesPasswordB, 40, 41], ExcludePunctuation: true}
  ClusterSecretA:
    Type: AWS::SecretsManager::Secret
    DeletionPolicy: Delete
    UpdateReplacePolicy: Delete
    Properties:
      Description: The cluster secret a
      # A changed length gives the secret a new value when ClusterSecrets begins or ceases to name it.
      GenerateSecretString: {PasswordLength: !If [UsesSecretA, 40, 41], ExcludePunctuation: true}
  ClusterSecretB:
    Type: AWS::SecretsManager::Secret
    DeletionPolicy: Delete
    UpdateReplacePolicy: Delete
    Properties:
      Description: The cluster secret b
      # A changed length gives the secret a new value when ClusterSecrets begins or ceases to name it.
      GenerateSecretString: {PasswordLength: !If [UsesSecretB, 40, 41], ExcludePunctuation: true}
  DatabaseSecret:
    Type: AWS::SecretsManager::Secret
    Condition: CreatesDatabase
    DeletionPolicy: RetainExceptOnCreate
    UpdateReplacePolicy: Retain
    Properties:
      Description: The user and the password of the database
      GenerateSecretString:
        SecretStringTemplate: '{"username": "app"}'
        GenerateStringKey: password
        PasswordLength: 40
        ExcludePunctuation: true
  DatabaseSubnets:
    Type: AWS::RDS::DBSubnetGroup
    Condition: CreatesDatabase
    Properties:
      DBSubnetGroupDescription: The private subnets
      SubnetIds: [!If [CreatesVpc, !Ref PrivateSubnet1, !Ref ExistingSubnet1], !If [CreatesVpc, !Ref PrivateSubnet2, !Ref ExistingSubnet2], !If [CreatesVpc, !Ref PrivateSubnet3, !Ref ExistingSubnet3]]
  DatabaseParameters:
    Type: AWS::RDS::DBParameterGroup
    Condition: CreatesDatabase
    Properties:
      Description: Logical replication for the change feed
      Family: !Sub "postgres${DatabaseMajorVersion}"
      Parameters:
        rds.logical_replication: "1"
        rds.force_ssl: "1"
        rds.iam_auth_for_replication: !If [UsesIamLogin, "1", !Ref "AWS::NoValue"]
        max_slot_wal_keep_size: "8192"
  Database:
    Type: AWS::RDS::DBInstance
    Condition: CreatesDatabase
    DeletionPolicy: Snapshot
    UpdateReplacePolicy: Snapshot
    Properties:
      DBInstanceIdentifier: !Ref Name
      Engine: postgres
      EngineVersion: !Ref DatabaseMajorVersion
      DBInstanceClass: !Ref DatabaseInstanceClass
      MultiAZ: true
      DBName: app
      MasterUsername: app
      MasterUserPassword: !Sub "{{resolve:secretsmanager:${DatabaseSecret}:SecretString:password}}"
      StorageType: gp3
      AllocatedStorage: !Ref DatabaseStorageGib
      MaxAllocatedStorage: !Ref DatabaseMaxStorageGib
      StorageEncrypted: true
      PubliclyAccessible: false
      DBSubnetGroupName: !Ref DatabaseSubnets
      DBParameterGroupName: !Ref DatabaseParameters
      VPCSecurityGroups: [!Ref DatabaseGroup]
      BackupRetentionPeriod: 7
      CopyTagsToSnapshot: true
      DeletionProtection: !Ref DatabaseDeletionProtection
      EnableIAMDatabaseAuthentication: !If [UsesIamLogin, true, !Ref "AWS::NoValue"]
  Replica1:
    Type: AWS::RDS::DBInstance
    Condition: HasReplica1
    DeletionPolicy: Delete
    UpdateReplacePolicy: Delete
    Properties:
      DBInstanceIdentifier: !Sub "${Name}-replica-1"
      SourceDBInstanceIdentifier: !Ref Database
      Engine: postgres
      DBInstanceClass: !Ref DatabaseInstanceClass
      AvailabilityZone: !Ref Zone2
      MaxAllocatedStorage: !Ref DatabaseMaxStorageGib
      PubliclyAccessible: false
      VPCSecurityGroups: [!Ref DatabaseGroup]
      EnableIAMDatabaseAuthentication: !If [UsesIamLogin, true, !Ref "AWS::NoValue"]
  Replica2:
    Type: AWS::RDS::DBInstance
    Condition: HasReplica2
    DependsOn: Replica1
    DeletionPolicy: Delete
    UpdateReplacePolicy: Delete
    Properties:
      DBInstanceIdentifier: !Sub "${Name}-replica-2"
      SourceDBInstanceIdentifier: !Ref Database
      Engine: postgres
      DBInstanceClass: !Ref DatabaseInstanceClass
      AvailabilityZone: !Ref Zone3
      MaxAllocatedStorage: !Ref DatabaseMaxStorageGib
      PubliclyAccessible: false
      VPCSecurityGroups: [!Ref DatabaseGroup]
      EnableIAMDatabaseAuthentication: !If [UsesIamLogin, true, !Ref "AWS::NoValue"]

  # ---- cluster, discovery, storage, logs and execution roles ----

  Cluster:
    Type: AWS::ECS::Cluster
    Condition: CreatesCluster
    Properties:
      ClusterName: !Ref Name
      CapacityProviders: [FARGATE, FARGATE_SPOT]
      ClusterSettings: [{Name: containerInsights, Value: enabled}]
  Namespace:
    Type: AWS::ServiceDiscovery::PrivateDnsNamespace
    Properties:
      Name: !Sub "${Name}.internal"
      Vpc: !If [CreatesVpc, !Ref Vpc, !Ref ExistingVpcId]
  FileSystem:
    Type: AWS::EFS::FileSystem
    DeletionPolicy: Delete
    UpdateReplacePolicy: Retain
    Properties:
      Encrypted: true
      ThroughputMode: elastic
      FileSystemTags: [{Key: Name, Value: !Ref Name}]
      FileSystemPolicy:
        Version: "2012-10-17"
        Statement:
          - Effect: Deny
            Principal: {AWS: "*"}
            Action: ["elasticfilesystem:ClientMount", "elasticfilesystem:ClientWrite", "elasticfilesystem:ClientRootAccess"]
            Condition: {Bool: {"aws:SecureTransport": "false"}}
  MountTarget1:
    Type: AWS::EFS::MountTarget
    Properties:
      FileSystemId: !Ref FileSystem
      SubnetId: !If [CreatesVpc, !Ref PrivateSubnet1, !Ref ExistingSubnet1]
      SecurityGroups: [!Ref StorageGroup]
  MountTarget2:
    Type: AWS::EFS::MountTarget
    Properties:
      FileSystemId: !Ref FileSystem
      SubnetId: !If [CreatesVpc, !Ref PrivateSubnet2, !Ref ExistingSubnet2]
      SecurityGroups: [!Ref StorageGroup]
  MountTarget3:
    Type: AWS::EFS::MountTarget
    Properties:
      FileSystemId: !Ref FileSystem
      SubnetId: !If [CreatesVpc, !Ref PrivateSubnet3, !Ref ExistingSubnet3]
      SecurityGroups: [!Ref StorageGroup]
  NodesRegistry:
    Type: AWS::ServiceDiscovery::Service
    Properties:
      Name: nodes
      NamespaceId: !Ref Namespace
      DnsConfig: {RoutingPolicy: MULTIVALUE, DnsRecords: [{Type: A, TTL: 5}]}
  NodesLogs:
    Type: AWS::Logs::LogGroup
    DeletionPolicy: Delete
    UpdateReplacePolicy: Delete
    Properties:
      LogGroupName: !Sub "/${Name}/nodes"
      RetentionInDays: !Ref LogRetentionDays
  NodesExecutionRole:
    Type: AWS::IAM::Role
    Properties:
      AssumeRolePolicyDocument:
        Version: "2012-10-17"
        Statement:
          - Effect: Allow
            Principal: {Service: ecs-tasks.amazonaws.com}
            Action: ["sts:AssumeRole"]
            Condition:
              StringEquals: {"aws:SourceAccount": !Ref "AWS::AccountId"}
              ArnLike: {"aws:SourceArn": !Sub "arn:${AWS::Partition}:ecs:${AWS::Region}:${AWS::AccountId}:*"}
      Policies:
        - PolicyName: start
          PolicyDocument:
            Version: "2012-10-17"
            Statement:
              - {Effect: Allow, Action: ["ecr:GetAuthorizationToken"], Resource: ["*"]}
              - Effect: Allow
                Action: ["ecr:BatchCheckLayerAvailability", "ecr:BatchGetImage", "ecr:GetDownloadUrlForLayer"]
                Resource:
                  - !Sub
                    - "arn:${AWS::Partition}:ecr:${Region}:${Account}:repository/${Repository}"
                    - Account: !Select [0, !Split [., !Ref Image]]
                      Region: !Select [3, !Split [., !Ref Image]]
                      Repository: !Select [0, !Split [":", !Select [0, !Split ["@", !Select [1, !Split [.amazonaws.com/, !Ref Image]]]]]]
              - {Effect: Allow, Action: ["logs:CreateLogStream", "logs:PutLogEvents"], Resource: [!GetAtt NodesLogs.Arn]}
              - Effect: Allow
                Action: ["secretsmanager:GetSecretValue"]
                Resource:
                  - !Ref ClientSecret
                  - !Ref ClientSecretB
                  - !Ref ClusterSecretA
                  - !Ref ClusterSecretB
                  - !If [HasExistingPassword, !Ref ExistingPasswordSecretArn, !Ref "AWS::NoValue"]
                  - !If [HasDatabaseSecret, !If [CreatesDatabase, !Ref DatabaseSecret, !Ref ExistingDatabaseSecretArn], !Ref "AWS::NoValue"]
                  - !If [UsesKafkaPassword, !Ref KafkaSecretArn, !Ref "AWS::NoValue"]
              - !If
                - HasPasswordKmsKey
                - Effect: Allow
                  Action: ["kms:Decrypt"]
                  Resource: [!Ref ExistingPasswordKmsKeyArn]
                  Condition: {StringEquals: {"kms:ViaService": !Sub "secretsmanager.${AWS::Region}.amazonaws.com"}}
                - !Ref AWS::NoValue
              - !If
                - HasKmsKey
                - Effect: Allow
                  Action: ["kms:Decrypt"]
                  Resource: [!Ref ExistingDatabaseKmsKeyArn]
                  Condition: {StringEquals: {"kms:ViaService": !Sub "secretsmanager.${AWS::Region}.amazonaws.com"}}
                - !Ref AWS::NoValue
              - !If
                - HasKafkaKmsKey
                - Effect: Allow
                  Action: ["kms:Decrypt"]
                  Resource: [!Ref KafkaKmsKeyArn]
                  Condition: {StringEquals: {"kms:ViaService": !Sub "secretsmanager.${AWS::Region}.amazonaws.com"}}
                - !Ref AWS::NoValue
  FrontendsRegistry:
    Type: AWS::ServiceDiscovery::Service
    Properties:
      Name: frontends
      NamespaceId: !Ref Namespace
      DnsConfig: {RoutingPolicy: MULTIVALUE, DnsRecords: [{Type: A, TTL: 5}]}
  FrontendsLogs:
    Type: AWS::Logs::LogGroup
    DeletionPolicy: Delete
    UpdateReplacePolicy: Delete
    Properties:
      LogGroupName: !Sub "/${Name}/frontends"
      RetentionInDays: !Ref LogRetentionDays
  FrontendsExecutionRole:
    Type: AWS::IAM::Role
    Condition: HasFrontends
    Properties:
      AssumeRolePolicyDocument:
        Version: "2012-10-17"
        Statement:
          - Effect: Allow
            Principal: {Service: ecs-tasks.amazonaws.com}
            Action: ["sts:AssumeRole"]
            Condition:
              StringEquals: {"aws:SourceAccount": !Ref "AWS::AccountId"}
              ArnLike: {"aws:SourceArn": !Sub "arn:${AWS::Partition}:ecs:${AWS::Region}:${AWS::AccountId}:*"}
      Policies:
        - PolicyName: start
          PolicyDocument:
            Version: "2012-10-17"
            Statement:
              - {Effect: Allow, Action: ["ecr:GetAuthorizationToken"], Resource: ["*"]}
              - Effect: Allow
                Action: ["ecr:BatchCheckLayerAvailability", "ecr:BatchGetImage", "ecr:GetDownloadUrlForLayer"]
                Resource:
                  - !Sub
                    - "arn:${AWS::Partition}:ecr:${Region}:${Account}:repository/${Repository}"
                    - Account: !Select [0, !Split [., !Ref Image]]
                      Region: !Select [3, !Split [., !Ref Image]]
                      Repository: !Select [0, !Split [":", !Select [0, !Split ["@", !Select [1, !Split [.amazonaws.com/, !Ref Image]]]]]]
              - {Effect: Allow, Action: ["logs:CreateLogStream", "logs:PutLogEvents"], Resource: [!GetAtt FrontendsLogs.Arn]}
              - Effect: Allow
                Action: ["secretsmanager:GetSecretValue"]
                Resource:
                  - !Ref ClientSecret
                  - !Ref ClientSecretB
                  - !Ref ClusterSecretA
                  - !Ref ClusterSecretB
                  - !If [HasExistingPassword, !Ref ExistingPasswordSecretArn, !Ref "AWS::NoValue"]
              - !If
                - HasPasswordKmsKey
                - Effect: Allow
                  Action: ["kms:Decrypt"]
                  Resource: [!Ref ExistingPasswordKmsKeyArn]
                  Condition: {StringEquals: {"kms:ViaService": !Sub "secretsmanager.${AWS::Region}.amazonaws.com"}}
                - !Ref AWS::NoValue

  # ---- node 1 ----

  Node1Directory:
    Type: AWS::EFS::AccessPoint
    Properties:
      FileSystemId: !Ref FileSystem
      PosixUser: {Uid: "6379", Gid: "6379"}
      RootDirectory:
        Path: !Join ["", [/node-1-generation-, !Select [0, !Ref NodeGenerations]]]
        CreationInfo: {OwnerUid: "6379", OwnerGid: "6379", Permissions: "700"}
  Node1Role:
    Type: AWS::IAM::Role
    Properties:
      AssumeRolePolicyDocument:
        Version: "2012-10-17"
        Statement:
          - Effect: Allow
            Principal: {Service: ecs-tasks.amazonaws.com}
            Action: ["sts:AssumeRole"]
            Condition:
              StringEquals: {"aws:SourceAccount": !Ref "AWS::AccountId"}
              ArnLike: {"aws:SourceArn": !Sub "arn:${AWS::Partition}:ecs:${AWS::Region}:${AWS::AccountId}:*"}
      Policies:
        - PolicyName: run
          PolicyDocument:
            Version: "2012-10-17"
            Statement:
              - Effect: Allow
                Action: ["servicediscovery:DiscoverInstances"]
                Resource: ["*"]
                Condition:
                  StringEquals: {"servicediscovery:NamespaceName": !Sub "${Name}.internal", "servicediscovery:ServiceName": nodes}
              - !If
                - UsesKafkaIam
                - Effect: Allow
                  Action: ["kafka-cluster:Connect", "kafka-cluster:DescribeTopic", "kafka-cluster:ReadData"]
                  Resource:
                    - !Ref KafkaClusterArn
                    - !Join [":topic/", !Split [":cluster/", !Sub "${KafkaClusterArn}/${KafkaTopicPrefix}*"]]
                - !Ref AWS::NoValue
              - !If
                - UsesIamLogin
                - Effect: Allow
                  Action: ["rds-db:connect"]
                  Resource: !If
                    - CreatesDatabase
                    - - !Sub "arn:${AWS::Partition}:rds-db:${AWS::Region}:${AWS::AccountId}:dbuser:${Database.DbiResourceId}/forebay"
                      - !If [HasReplica1, !Sub "arn:${AWS::Partition}:rds-db:${AWS::Region}:${AWS::AccountId}:dbuser:${Replica1.DbiResourceId}/forebay", !Ref "AWS::NoValue"]
                      - !If [HasReplica2, !Sub "arn:${AWS::Partition}:rds-db:${AWS::Region}:${AWS::AccountId}:dbuser:${Replica2.DbiResourceId}/forebay", !Ref "AWS::NoValue"]
                    - !Split [",", !Ref ExistingDatabaseUserArns]
                - !Ref AWS::NoValue
              - !If
                - UsesSecretLogin
                - Effect: Allow
                  Action: ["secretsmanager:GetSecretValue"]
                  Resource: [!If [CreatesDatabase, !Ref DatabaseSecret, !Ref ExistingDatabaseSecretArn]]
                - !Ref AWS::NoValue
              - !If
                - NodesUseKmsKey
                - Effect: Allow
                  Action: ["kms:Decrypt"]
                  Resource: [!Ref ExistingDatabaseKmsKeyArn]
                  Condition: {StringEquals: {"kms:ViaService": !Sub "secretsmanager.${AWS::Region}.amazonaws.com"}}
                - !Ref AWS::NoValue
              - Effect: Allow
                Action: ["elasticfilesystem:ClientMount", "elasticfilesystem:ClientWrite"]
                Resource: [!GetAtt FileSystem.Arn]
                Condition: {StringEquals: {"elasticfilesystem:AccessPointArn": !GetAtt Node1Directory.Arn}}
  Node1Task:
    Type: AWS::ECS::TaskDefinition
    Properties:
      TaskRoleArn: !GetAtt Node1Role.Arn
      Volumes:
        - Name: data
          EFSVolumeConfiguration:
            FilesystemId: !Ref FileSystem
            TransitEncryption: ENABLED
            AuthorizationConfig: {AccessPointId: !Ref Node1Directory, IAM: ENABLED}
      Family: !Sub "${Name}-node-1"
      RequiresCompatibilities: [FARGATE]
      NetworkMode: awsvpc
      Cpu: !Ref NodeCpu
      Memory: !Ref NodeMemory
      RuntimePlatform: {OperatingSystemFamily: LINUX, CpuArchitecture: !Ref Architecture}
      ExecutionRoleArn: !GetAtt NodesExecutionRole.Arn
      ContainerDefinitions:
        - Name: forebay
          Image: !Ref Image
          Essential: true
          User: "6379:6379"
          ReadonlyRootFilesystem: true
          LinuxParameters: {Capabilities: {Add: [], Drop: [ALL]}}
          StopTimeout: 120
          Ulimits: [{Name: nofile, SoftLimit: 131072, HardLimit: 131072}]
          DockerLabels: {restart: !Ref RestartMarker}
          LogConfiguration:
            LogDriver: awslogs
            Options: {awslogs-group: !Ref NodesLogs, awslogs-region: !Ref "AWS::Region", awslogs-stream-prefix: nodes, mode: non-blocking}
          Secrets:
            - Name: FOREBAY_REQUIREPASS
              ValueFrom: !If
                - IsPasswordALast
                - !If [HasExistingPasswordKey, !Sub "${ExistingPasswordSecretArn}:${ExistingPasswordKey}::", !If [HasExistingPassword, !Ref ExistingPasswordSecretArn, !Ref ClientSecret]]
                - !Ref ClientSecretB
            - !If
              - UsesBothPasswords
              - Name: FOREBAY_OTHER_REQUIREPASS
                ValueFrom: !If
                  - IsPasswordALast
                  - !Ref ClientSecretB
                  - !If [HasExistingPasswordKey, !Sub "${ExistingPasswordSecretArn}:${ExistingPasswordKey}::", !If [HasExistingPassword, !Ref ExistingPasswordSecretArn, !Ref ClientSecret]]
              - !Ref AWS::NoValue
            - {Name: FOREBAY_CLUSTER_SECRET, ValueFrom: !If [IsSecretAFirst, !Ref ClusterSecretA, !Ref ClusterSecretB]}
            - !If
              - UsesBothSecrets
              - {Name: FOREBAY_OTHER_CLUSTER_SECRET, ValueFrom: !If [IsSecretAFirst, !Ref ClusterSecretB, !Ref ClusterSecretA]}
              - !Ref AWS::NoValue
            - !If
              - UsesPasswordLogin
              - Name: PGPASSWORD
                ValueFrom: !If
                  - CreatesDatabase
                  - !Sub "${DatabaseSecret}:password::"
                  - !If [HasPasswordKey, !Sub "${ExistingDatabaseSecretArn}:${ExistingDatabasePasswordKey}::", !Ref ExistingDatabaseSecretArn]
              - !Ref AWS::NoValue
            - !If [UsesKafkaPassword, {Name: FOREBAY_FEED_USER, ValueFrom: !Sub "${KafkaSecretArn}:username::"}, !Ref "AWS::NoValue"]
            - !If [UsesKafkaPassword, {Name: FOREBAY_FEED_PASSWORD, ValueFrom: !Sub "${KafkaSecretArn}:password::"}, !Ref "AWS::NoValue"]
          EntryPoint: [bash, -c, !FindInMap [Scripts, Bash, Start], start]
          Environment:
            - {Name: AWS_REGION, Value: !Ref "AWS::Region"}
            - {Name: FOREBAY_BIND, Value: 0.0.0.0}
            - {Name: FOREBAY_DISCOVER, Value: !Sub "cloudmap:${Name}.internal/nodes"}
            - {Name: FOREBAY_GRACE, Value: 20s}
            - {Name: FOREBAY_LOG_FORMAT, Value: json}
            - {Name: FOREBAY_ON_UNSURE, Value: !Ref OnUnsure}
            - Name: FOREBAY_ORIGIN
              Value: !If
                - CreatesDatabase
                - !If
                  - UsesIamLogin
                  - !Sub "postgres://forebay@${Database.Endpoint.Address}:5432/app?${DatabaseUrlParameters}&aws_iam=true"
                  - !If
                    - UsesSecretLogin
                    - !Sub "postgres://app@${Database.Endpoint.Address}:5432/app?${DatabaseUrlParameters}&aws_secret=${DatabaseSecret}"
                    - !Sub "postgres://app@${Database.Endpoint.Address}:5432/app?${DatabaseUrlParameters}"
                - !Sub
                  - "postgres://${ExistingDatabaseUser}@${ExistingDatabaseHost}:${ExistingDatabasePort}/${ExistingDatabaseName}?${DatabaseUrlParameters}${Login}"
                  - Login: !If
                      - UsesSecretLogin
                      - !Join ["%40", !Split ["@", !Join ["%2B", !Split ["+", !Sub "&aws_secret=${ExistingDatabaseSecretArn}"]]]]
                      - !If [UsesIamLogin, "&aws_iam=true", ""]
            - Name: FOREBAY_ORIGIN_REPLICA
              Value: !Join
                - " "
                - - !If
                    - HasReplica1
                    - !If
                      - UsesIamLogin
                      - !Sub "postgres://forebay@${Replica1.Endpoint.Address}:5432/app?${DatabaseUrlParameters}&aws_iam=true"
                      - !If
                        - UsesSecretLogin
                        - !Sub "postgres://app@${Replica1.Endpoint.Address}:5432/app?${DatabaseUrlParameters}&aws_secret=${DatabaseSecret}"
                        - !Sub "postgres://app@${Replica1.Endpoint.Address}:5432/app?${DatabaseUrlParameters}"
                    - !Ref AWS::NoValue
                  - !If
                    - HasReplica2
                    - !If
                      - UsesIamLogin
                      - !Sub "postgres://forebay@${Replica2.Endpoint.Address}:5432/app?${DatabaseUrlParameters}&aws_iam=true"
                      - !If
                        - UsesSecretLogin
                        - !Sub "postgres://app@${Replica2.Endpoint.Address}:5432/app?${DatabaseUrlParameters}&aws_secret=${DatabaseSecret}"
                        - !Sub "postgres://app@${Replica2.Endpoint.Address}:5432/app?${DatabaseUrlParameters}"
                    - !Ref AWS::NoValue
                  - !Ref ExistingReplicaUrls
            - {Name: FOREBAY_FEED_NAME, Value: !Join [_, !Split ["-", !Ref Name]]}
            - !If [HasKafka, {Name: FOREBAY_FEED_BROKERS, Value: !Ref KafkaBrokers}, !Ref "AWS::NoValue"]
            - !If [HasKafka, {Name: FOREBAY_FEED_TOPIC, Value: !Ref KafkaTopics}, !Ref "AWS::NoValue"]
            - !If [HasKafka, {Name: FOREBAY_FEED_TLS, Value: !Ref KafkaTls}, !Ref "AWS::NoValue"]
            - !If [UsesKafkaPassword, {Name: FOREBAY_FEED_SASL, Value: !Ref KafkaLogin}, !Ref "AWS::NoValue"]
            - !If [UsesKafkaIam, {Name: FOREBAY_FEED_TOKEN_COMMAND, Value: msk-token}, !Ref "AWS::NoValue"]
            - {Name: FOREBAY_TABLES, Value: !Ref Tables}
            - !If [HasQueries, {Name: FOREBAY_QUERIES, Value: "true"}, !Ref "AWS::NoValue"]
            - {Name: FOREBAY_PRESET, Value: !Ref Preset}
            - {Name: FOREBAY_PLACEMENT, Value: !Ref Placement}
            - {Name: FOREBAY_MIN_ACKS, Value: !Ref MinAcks}
            - {Name: FOREBAY_MAXMEMORY_POLICY, Value: !Ref MaxmemoryPolicy}
            - {Name: FOREBAY_SAVE, Value: !Ref SaveInterval}
            - !If [HasLog, {Name: FOREBAY_APPENDONLY, Value: "yes"}, !Ref "AWS::NoValue"]
            - !If [HasLog, {Name: FOREBAY_APPENDFSYNC, Value: !Ref AppendOnly}, !Ref "AWS::NoValue"]
            - !If [HasRemoveAfter, {Name: FOREBAY_REMOVE_AFTER, Value: !Ref RemoveAfter}, !Ref "AWS::NoValue"]
            - {Name: GROUPS_TOML, Value: !Ref Groups}
            - {Name: TASK_MEMORY_MIB, Value: !Ref NodeMemory}
            - {Name: FOREBAY_DATA_DIR, Value: /var/lib/forebay}
            - {Name: FOREBAY_BOOTSTRAP_EXPECT, Value: "3"}
            - !If
              - BalancesNodes
              - !If [HasRespName, {Name: FOREBAY_ANNOUNCE_ADDRESS, Value: !Sub "${RespName}:6379"}, {Name: FOREBAY_ANNOUNCE_ALONE, Value: "true"}]
              - !Ref AWS::NoValue
            - !If [BalancesNodes, {Name: FOREBAY_MAXCLIENTS, Value: "65000"}, !Ref "AWS::NoValue"]
          Command: [node]
          PortMappings:
            - {ContainerPort: 6380}
            - {ContainerPort: 2112}
            - {ContainerPort: 8001}
            - {ContainerPort: 7000}
            - !If [BalancesNodes, {ContainerPort: 9999}, !Ref "AWS::NoValue"]
            - !If [BalancesNodes, {ContainerPort: 6379}, !Ref "AWS::NoValue"]
          MountPoints: [{SourceVolume: data, ContainerPath: /var/lib/forebay}]
          HealthCheck:
            Command: [CMD, bash, -c, !FindInMap [Scripts, Bash, NodeHealth], health, "1", !Ref NodeStartSeconds]
            Interval: 5
            Timeout: 5
            Retries: 3
            StartPeriod: 300
  Node1Service:
    Type: AWS::ECS::Service
    DependsOn:
      - HttpListener
      - RespListener
      - NodesToAws
      - FrontendsToAws
      - FrontendsToNodes8001Ingress
      - FrontendsToNodes8001Egress
      - NodesToNodes8001Ingress
      - NodesToNodes8001Egress
      - NodesToNodes7000Ingress
      - NodesToNodes7000Egress
      - NodesToNodes6379Ingress
      - NodesToNodes6379Egress
      - NodesToStorage2049Ingress
      - NodesToStorage2049Egress
      - NodesToDatabaseIngress
      - NodesToDatabaseEgress
    # DependsOn cannot name a resource that may not exist. A reference has the same effect.
    Metadata:
      After: !If [CreatesVpc, [!Ref PrivateRoute1, !Ref PrivateRoute2, !Ref PrivateRoute3], []]
      AfterRules:
        - !If [HasFrontends, !Ref BalancersToFrontends9999Ingress, ""]
        - !If [HasFrontends, !Ref BalancersToFrontends9999Egress, ""]
        - !If [HasFrontends, !Ref BalancersToFrontends6379Ingress, ""]
        - !If [HasFrontends, !Ref BalancersToFrontends6379Egress, ""]
        - !If [BalancesNodes, !Ref BalancersToNodes9999Ingress, ""]
        - !If [BalancesNodes, !Ref BalancersToNodes9999Egress, ""]
        - !If [BalancesNodes, !Ref BalancersToNodes6379Ingress, ""]
        - !If [BalancesNodes, !Ref BalancersToNodes6379Egress, ""]
      AfterKafka:
        - !If [HasKafkaGroup, !Ref NodesToKafkaIngress, ""]
        - !If [HasKafkaGroup, !Ref NodesToKafkaEgress, ""]
        - !If [HasKafkaCidr, !Ref NodesToKafkaRange, ""]
    Properties:
      ServiceName: !Sub "${Name}-node-1"
      Cluster: !If [CreatesCluster, !Ref Cluster, !Ref ExistingClusterName]
      TaskDefinition: !Ref Node1Task
      DesiredCount: 1
      PropagateTags: SERVICE
      AvailabilityZoneRebalancing: DISABLED
      HealthCheckGracePeriodSeconds: !Ref NodeStartSeconds
      DeploymentConfiguration: {MinimumHealthyPercent: 0, MaximumPercent: 100, DeploymentCircuitBreaker: {Enable: true, Rollback: true}}
      CapacityProviderStrategy: [{CapacityProvider: FARGATE, Weight: 1}]
      NetworkConfiguration:
        AwsvpcConfiguration: {Subnets: [!If [CreatesVpc, !Ref PrivateSubnet1, !Ref ExistingSubnet1]], SecurityGroups: [!Ref NodesGroup], AssignPublicIp: DISABLED}
      # ECS removes a service's load balancers only for an empty list.
      LoadBalancers: !If
        - BalancesNodes
        - [{TargetGroupArn: !Ref HttpTargets, ContainerName: forebay, ContainerPort: 9999}, {TargetGroupArn: !Ref RespTargets, ContainerName: forebay, ContainerPort: 6379}]
        - []
      ServiceRegistries: [{RegistryArn: !GetAtt NodesRegistry.Arn}]

  # ---- node 2 ----

  Node2Directory:
    Type: AWS::EFS::AccessPoint
    Properties:
      FileSystemId: !Ref FileSystem
      PosixUser: {Uid: "6379", Gid: "6379"}
      RootDirectory:
        Path: !Join ["", [/node-2-generation-, !Select [1, !Ref NodeGenerations]]]
        CreationInfo: {OwnerUid: "6379", OwnerGid: "6379", Permissions: "700"}
  Node2Role:
    Type: AWS::IAM::Role
    Properties:
      AssumeRolePolicyDocument:
        Version: "2012-10-17"
        Statement:
          - Effect: Allow
            Principal: {Service: ecs-tasks.amazonaws.com}
            Action: ["sts:AssumeRole"]
            Condition:
              StringEquals: {"aws:SourceAccount": !Ref "AWS::AccountId"}
              ArnLike: {"aws:SourceArn": !Sub "arn:${AWS::Partition}:ecs:${AWS::Region}:${AWS::AccountId}:*"}
      Policies:
        - PolicyName: run
          PolicyDocument:
            Version: "2012-10-17"
            Statement:
              - Effect: Allow
                Action: ["servicediscovery:DiscoverInstances"]
                Resource: ["*"]
                Condition:
                  StringEquals: {"servicediscovery:NamespaceName": !Sub "${Name}.internal", "servicediscovery:ServiceName": nodes}
              - !If
                - UsesKafkaIam
                - Effect: Allow
                  Action: ["kafka-cluster:Connect", "kafka-cluster:DescribeTopic", "kafka-cluster:ReadData"]
                  Resource:
                    - !Ref KafkaClusterArn
                    - !Join [":topic/", !Split [":cluster/", !Sub "${KafkaClusterArn}/${KafkaTopicPrefix}*"]]
                - !Ref AWS::NoValue
              - !If
                - UsesIamLogin
                - Effect: Allow
                  Action: ["rds-db:connect"]
                  Resource: !If
                    - CreatesDatabase
                    - - !Sub "arn:${AWS::Partition}:rds-db:${AWS::Region}:${AWS::AccountId}:dbuser:${Database.DbiResourceId}/forebay"
                      - !If [HasReplica1, !Sub "arn:${AWS::Partition}:rds-db:${AWS::Region}:${AWS::AccountId}:dbuser:${Replica1.DbiResourceId}/forebay", !Ref "AWS::NoValue"]
                      - !If [HasReplica2, !Sub "arn:${AWS::Partition}:rds-db:${AWS::Region}:${AWS::AccountId}:dbuser:${Replica2.DbiResourceId}/forebay", !Ref "AWS::NoValue"]
                    - !Split [",", !Ref ExistingDatabaseUserArns]
                - !Ref AWS::NoValue
              - !If
                - UsesSecretLogin
                - Effect: Allow
                  Action: ["secretsmanager:GetSecretValue"]
                  Resource: [!If [CreatesDatabase, !Ref DatabaseSecret, !Ref ExistingDatabaseSecretArn]]
                - !Ref AWS::NoValue
              - !If
                - NodesUseKmsKey
                - Effect: Allow
                  Action: ["kms:Decrypt"]
                  Resource: [!Ref ExistingDatabaseKmsKeyArn]
                  Condition: {StringEquals: {"kms:ViaService": !Sub "secretsmanager.${AWS::Region}.amazonaws.com"}}
                - !Ref AWS::NoValue
              - Effect: Allow
                Action: ["elasticfilesystem:ClientMount", "elasticfilesystem:ClientWrite"]
                Resource: [!GetAtt FileSystem.Arn]
                Condition: {StringEquals: {"elasticfilesystem:AccessPointArn": !GetAtt Node2Directory.Arn}}
  Node2Task:
    Type: AWS::ECS::TaskDefinition
    Properties:
      TaskRoleArn: !GetAtt Node2Role.Arn
      Volumes:
        - Name: data
          EFSVolumeConfiguration:
            FilesystemId: !Ref FileSystem
            TransitEncryption: ENABLED
            AuthorizationConfig: {AccessPointId: !Ref Node2Directory, IAM: ENABLED}
      Family: !Sub "${Name}-node-2"
      RequiresCompatibilities: [FARGATE]
      NetworkMode: awsvpc
      Cpu: !Ref NodeCpu
      Memory: !Ref NodeMemory
      RuntimePlatform: {OperatingSystemFamily: LINUX, CpuArchitecture: !Ref Architecture}
      ExecutionRoleArn: !GetAtt NodesExecutionRole.Arn
      ContainerDefinitions:
        - Name: forebay
          Image: !Ref Image
          Essential: true
          User: "6379:6379"
          ReadonlyRootFilesystem: true
          LinuxParameters: {Capabilities: {Add: [], Drop: [ALL]}}
          StopTimeout: 120
          Ulimits: [{Name: nofile, SoftLimit: 131072, HardLimit: 131072}]
          DockerLabels: {restart: !Ref RestartMarker}
          LogConfiguration:
            LogDriver: awslogs
            Options: {awslogs-group: !Ref NodesLogs, awslogs-region: !Ref "AWS::Region", awslogs-stream-prefix: nodes, mode: non-blocking}
          Secrets:
            - Name: FOREBAY_REQUIREPASS
              ValueFrom: !If
                - IsPasswordALast
                - !If [HasExistingPasswordKey, !Sub "${ExistingPasswordSecretArn}:${ExistingPasswordKey}::", !If [HasExistingPassword, !Ref ExistingPasswordSecretArn, !Ref ClientSecret]]
                - !Ref ClientSecretB
            - !If
              - UsesBothPasswords
              - Name: FOREBAY_OTHER_REQUIREPASS
                ValueFrom: !If
                  - IsPasswordALast
                  - !Ref ClientSecretB
                  - !If [HasExistingPasswordKey, !Sub "${ExistingPasswordSecretArn}:${ExistingPasswordKey}::", !If [HasExistingPassword, !Ref ExistingPasswordSecretArn, !Ref ClientSecret]]
              - !Ref AWS::NoValue
            - {Name: FOREBAY_CLUSTER_SECRET, ValueFrom: !If [IsSecretAFirst, !Ref ClusterSecretA, !Ref ClusterSecretB]}
            - !If
              - UsesBothSecrets
              - {Name: FOREBAY_OTHER_CLUSTER_SECRET, ValueFrom: !If [IsSecretAFirst, !Ref ClusterSecretB, !Ref ClusterSecretA]}
              - !Ref AWS::NoValue
            - !If
              - UsesPasswordLogin
              - Name: PGPASSWORD
                ValueFrom: !If
                  - CreatesDatabase
                  - !Sub "${DatabaseSecret}:password::"
                  - !If [HasPasswordKey, !Sub "${ExistingDatabaseSecretArn}:${ExistingDatabasePasswordKey}::", !Ref ExistingDatabaseSecretArn]
              - !Ref AWS::NoValue
            - !If [UsesKafkaPassword, {Name: FOREBAY_FEED_USER, ValueFrom: !Sub "${KafkaSecretArn}:username::"}, !Ref "AWS::NoValue"]
            - !If [UsesKafkaPassword, {Name: FOREBAY_FEED_PASSWORD, ValueFrom: !Sub "${KafkaSecretArn}:password::"}, !Ref "AWS::NoValue"]
          EntryPoint: [bash, -c, !FindInMap [Scripts, Bash, Start], start]
          Environment:
            - {Name: AWS_REGION, Value: !Ref "AWS::Region"}
            - {Name: FOREBAY_BIND, Value: 0.0.0.0}
            - {Name: FOREBAY_DISCOVER, Value: !Sub "cloudmap:${Name}.internal/nodes"}
            - {Name: FOREBAY_GRACE, Value: 20s}
            - {Name: FOREBAY_LOG_FORMAT, Value: json}
            - {Name: FOREBAY_ON_UNSURE, Value: !Ref OnUnsure}
            - Name: FOREBAY_ORIGIN
              Value: !If
                - CreatesDatabase
                - !If
                  - UsesIamLogin
                  - !Sub "postgres://forebay@${Database.Endpoint.Address}:5432/app?${DatabaseUrlParameters}&aws_iam=true"
                  - !If
                    - UsesSecretLogin
                    - !Sub "postgres://app@${Database.Endpoint.Address}:5432/app?${DatabaseUrlParameters}&aws_secret=${DatabaseSecret}"
                    - !Sub "postgres://app@${Database.Endpoint.Address}:5432/app?${DatabaseUrlParameters}"
                - !Sub
                  - "postgres://${ExistingDatabaseUser}@${ExistingDatabaseHost}:${ExistingDatabasePort}/${ExistingDatabaseName}?${DatabaseUrlParameters}${Login}"
                  - Login: !If
                      - UsesSecretLogin
                      - !Join ["%40", !Split ["@", !Join ["%2B", !Split ["+", !Sub "&aws_secret=${ExistingDatabaseSecretArn}"]]]]
                      - !If [UsesIamLogin, "&aws_iam=true", ""]
            - Name: FOREBAY_ORIGIN_REPLICA
              Value: !Join
                - " "
                - - !If
                    - HasReplica1
                    - !If
                      - UsesIamLogin
                      - !Sub "postgres://forebay@${Replica1.Endpoint.Address}:5432/app?${DatabaseUrlParameters}&aws_iam=true"
                      - !If
                        - UsesSecretLogin
                        - !Sub "postgres://app@${Replica1.Endpoint.Address}:5432/app?${DatabaseUrlParameters}&aws_secret=${DatabaseSecret}"
                        - !Sub "postgres://app@${Replica1.Endpoint.Address}:5432/app?${DatabaseUrlParameters}"
                    - !Ref AWS::NoValue
                  - !If
                    - HasReplica2
                    - !If
                      - UsesIamLogin
                      - !Sub "postgres://forebay@${Replica2.Endpoint.Address}:5432/app?${DatabaseUrlParameters}&aws_iam=true"
                      - !If
                        - UsesSecretLogin
                        - !Sub "postgres://app@${Replica2.Endpoint.Address}:5432/app?${DatabaseUrlParameters}&aws_secret=${DatabaseSecret}"
                        - !Sub "postgres://app@${Replica2.Endpoint.Address}:5432/app?${DatabaseUrlParameters}"
                    - !Ref AWS::NoValue
                  - !Ref ExistingReplicaUrls
            - {Name: FOREBAY_FEED_NAME, Value: !Join [_, !Split ["-", !Ref Name]]}
            - !If [HasKafka, {Name: FOREBAY_FEED_BROKERS, Value: !Ref KafkaBrokers}, !Ref "AWS::NoValue"]
            - !If [HasKafka, {Name: FOREBAY_FEED_TOPIC, Value: !Ref KafkaTopics}, !Ref "AWS::NoValue"]
            - !If [HasKafka, {Name: FOREBAY_FEED_TLS, Value: !Ref KafkaTls}, !Ref "AWS::NoValue"]
            - !If [UsesKafkaPassword, {Name: FOREBAY_FEED_SASL, Value: !Ref KafkaLogin}, !Ref "AWS::NoValue"]
            - !If [UsesKafkaIam, {Name: FOREBAY_FEED_TOKEN_COMMAND, Value: msk-token}, !Ref "AWS::NoValue"]
            - {Name: FOREBAY_TABLES, Value: !Ref Tables}
            - !If [HasQueries, {Name: FOREBAY_QUERIES, Value: "true"}, !Ref "AWS::NoValue"]
            - {Name: FOREBAY_PRESET, Value: !Ref Preset}
            - {Name: FOREBAY_PLACEMENT, Value: !Ref Placement}
            - {Name: FOREBAY_MIN_ACKS, Value: !Ref MinAcks}
            - {Name: FOREBAY_MAXMEMORY_POLICY, Value: !Ref MaxmemoryPolicy}
            - {Name: FOREBAY_SAVE, Value: !Ref SaveInterval}
            - !If [HasLog, {Name: FOREBAY_APPENDONLY, Value: "yes"}, !Ref "AWS::NoValue"]
            - !If [HasLog, {Name: FOREBAY_APPENDFSYNC, Value: !Ref AppendOnly}, !Ref "AWS::NoValue"]
            - !If [HasRemoveAfter, {Name: FOREBAY_REMOVE_AFTER, Value: !Ref RemoveAfter}, !Ref "AWS::NoValue"]
            - {Name: GROUPS_TOML, Value: !Ref Groups}
            - {Name: TASK_MEMORY_MIB, Value: !Ref NodeMemory}
            - {Name: FOREBAY_DATA_DIR, Value: /var/lib/forebay}
            - {Name: FOREBAY_BOOTSTRAP_EXPECT, Value: "3"}
            - !If
              - BalancesNodes
              - !If [HasRespName, {Name: FOREBAY_ANNOUNCE_ADDRESS, Value: !Sub "${RespName}:6379"}, {Name: FOREBAY_ANNOUNCE_ALONE, Value: "true"}]
              - !Ref AWS::NoValue
            - !If [BalancesNodes, {Name: FOREBAY_MAXCLIENTS, Value: "65000"}, !Ref "AWS::NoValue"]
          Command: [node]
          PortMappings:
            - {ContainerPort: 6380}
            - {ContainerPort: 2112}
            - {ContainerPort: 8001}
            - {ContainerPort: 7000}
            - !If [BalancesNodes, {ContainerPort: 9999}, !Ref "AWS::NoValue"]
            - !If [BalancesNodes, {ContainerPort: 6379}, !Ref "AWS::NoValue"]
          MountPoints: [{SourceVolume: data, ContainerPath: /var/lib/forebay}]
          HealthCheck:
            Command: [CMD, bash, -c, !FindInMap [Scripts, Bash, NodeHealth], health, "2", !Ref NodeStartSeconds]
            Interval: 5
            Timeout: 5
            Retries: 3
            StartPeriod: 300
  Node2Service:
    Type: AWS::ECS::Service
    DependsOn: Node1Service
    Properties:
      ServiceName: !Sub "${Name}-node-2"
      Cluster: !If [CreatesCluster, !Ref Cluster, !Ref ExistingClusterName]
      TaskDefinition: !Ref Node2Task
      DesiredCount: 1
      PropagateTags: SERVICE
      AvailabilityZoneRebalancing: DISABLED
      HealthCheckGracePeriodSeconds: !Ref NodeStartSeconds
      DeploymentConfiguration: {MinimumHealthyPercent: 0, MaximumPercent: 100, DeploymentCircuitBreaker: {Enable: true, Rollback: true}}
      CapacityProviderStrategy: [{CapacityProvider: FARGATE, Weight: 1}]
      NetworkConfiguration:
        AwsvpcConfiguration: {Subnets: [!If [CreatesVpc, !Ref PrivateSubnet2, !Ref ExistingSubnet2]], SecurityGroups: [!Ref NodesGroup], AssignPublicIp: DISABLED}
      # ECS removes a service's load balancers only for an empty list.
      LoadBalancers: !If
        - BalancesNodes
        - [{TargetGroupArn: !Ref HttpTargets, ContainerName: forebay, ContainerPort: 9999}, {TargetGroupArn: !Ref RespTargets, ContainerName: forebay, ContainerPort: 6379}]
        - []
      ServiceRegistries: [{RegistryArn: !GetAtt NodesRegistry.Arn}]

  # ---- node 3 ----

  Node3Directory:
    Type: AWS::EFS::AccessPoint
    Properties:
      FileSystemId: !Ref FileSystem
      PosixUser: {Uid: "6379", Gid: "6379"}
      RootDirectory:
        Path: !Join ["", [/node-3-generation-, !Select [2, !Ref NodeGenerations]]]
        CreationInfo: {OwnerUid: "6379", OwnerGid: "6379", Permissions: "700"}
  Node3Role:
    Type: AWS::IAM::Role
    Properties:
      AssumeRolePolicyDocument:
        Version: "2012-10-17"
        Statement:
          - Effect: Allow
            Principal: {Service: ecs-tasks.amazonaws.com}
            Action: ["sts:AssumeRole"]
            Condition:
              StringEquals: {"aws:SourceAccount": !Ref "AWS::AccountId"}
              ArnLike: {"aws:SourceArn": !Sub "arn:${AWS::Partition}:ecs:${AWS::Region}:${AWS::AccountId}:*"}
      Policies:
        - PolicyName: run
          PolicyDocument:
            Version: "2012-10-17"
            Statement:
              - Effect: Allow
                Action: ["servicediscovery:DiscoverInstances"]
                Resource: ["*"]
                Condition:
                  StringEquals: {"servicediscovery:NamespaceName": !Sub "${Name}.internal", "servicediscovery:ServiceName": nodes}
              - !If
                - UsesKafkaIam
                - Effect: Allow
                  Action: ["kafka-cluster:Connect", "kafka-cluster:DescribeTopic", "kafka-cluster:ReadData"]
                  Resource:
                    - !Ref KafkaClusterArn
                    - !Join [":topic/", !Split [":cluster/", !Sub "${KafkaClusterArn}/${KafkaTopicPrefix}*"]]
                - !Ref AWS::NoValue
              - !If
                - UsesIamLogin
                - Effect: Allow
                  Action: ["rds-db:connect"]
                  Resource: !If
                    - CreatesDatabase
                    - - !Sub "arn:${AWS::Partition}:rds-db:${AWS::Region}:${AWS::AccountId}:dbuser:${Database.DbiResourceId}/forebay"
                      - !If [HasReplica1, !Sub "arn:${AWS::Partition}:rds-db:${AWS::Region}:${AWS::AccountId}:dbuser:${Replica1.DbiResourceId}/forebay", !Ref "AWS::NoValue"]
                      - !If [HasReplica2, !Sub "arn:${AWS::Partition}:rds-db:${AWS::Region}:${AWS::AccountId}:dbuser:${Replica2.DbiResourceId}/forebay", !Ref "AWS::NoValue"]
                    - !Split [",", !Ref ExistingDatabaseUserArns]
                - !Ref AWS::NoValue
              - !If
                - UsesSecretLogin
                - Effect: Allow
                  Action: ["secretsmanager:GetSecretValue"]
                  Resource: [!If [CreatesDatabase, !Ref DatabaseSecret, !Ref ExistingDatabaseSecretArn]]
                - !Ref AWS::NoValue
              - !If
                - NodesUseKmsKey
                - Effect: Allow
                  Action: ["kms:Decrypt"]
                  Resource: [!Ref ExistingDatabaseKmsKeyArn]
                  Condition: {StringEquals: {"kms:ViaService": !Sub "secretsmanager.${AWS::Region}.amazonaws.com"}}
                - !Ref AWS::NoValue
              - Effect: Allow
                Action: ["elasticfilesystem:ClientMount", "elasticfilesystem:ClientWrite"]
                Resource: [!GetAtt FileSystem.Arn]
                Condition: {StringEquals: {"elasticfilesystem:AccessPointArn": !GetAtt Node3Directory.Arn}}
  Node3Task:
    Type: AWS::ECS::TaskDefinition
    Properties:
      TaskRoleArn: !GetAtt Node3Role.Arn
      Volumes:
        - Name: data
          EFSVolumeConfiguration:
            FilesystemId: !Ref FileSystem
            TransitEncryption: ENABLED
            AuthorizationConfig: {AccessPointId: !Ref Node3Directory, IAM: ENABLED}
      Family: !Sub "${Name}-node-3"
      RequiresCompatibilities: [FARGATE]
      NetworkMode: awsvpc
      Cpu: !Ref NodeCpu
      Memory: !Ref NodeMemory
      RuntimePlatform: {OperatingSystemFamily: LINUX, CpuArchitecture: !Ref Architecture}
      ExecutionRoleArn: !GetAtt NodesExecutionRole.Arn
      ContainerDefinitions:
        - Name: forebay
          Image: !Ref Image
          Essential: true
          User: "6379:6379"
          ReadonlyRootFilesystem: true
          LinuxParameters: {Capabilities: {Add: [], Drop: [ALL]}}
          StopTimeout: 120
          Ulimits: [{Name: nofile, SoftLimit: 131072, HardLimit: 131072}]
          DockerLabels: {restart: !Ref RestartMarker}
          LogConfiguration:
            LogDriver: awslogs
            Options: {awslogs-group: !Ref NodesLogs, awslogs-region: !Ref "AWS::Region", awslogs-stream-prefix: nodes, mode: non-blocking}
          Secrets:
            - Name: FOREBAY_REQUIREPASS
              ValueFrom: !If
                - IsPasswordALast
                - !If [HasExistingPasswordKey, !Sub "${ExistingPasswordSecretArn}:${ExistingPasswordKey}::", !If [HasExistingPassword, !Ref ExistingPasswordSecretArn, !Ref ClientSecret]]
                - !Ref ClientSecretB
            - !If
              - UsesBothPasswords
              - Name: FOREBAY_OTHER_REQUIREPASS
                ValueFrom: !If
                  - IsPasswordALast
                  - !Ref ClientSecretB
                  - !If [HasExistingPasswordKey, !Sub "${ExistingPasswordSecretArn}:${ExistingPasswordKey}::", !If [HasExistingPassword, !Ref ExistingPasswordSecretArn, !Ref ClientSecret]]
              - !Ref AWS::NoValue
            - {Name: FOREBAY_CLUSTER_SECRET, ValueFrom: !If [IsSecretAFirst, !Ref ClusterSecretA, !Ref ClusterSecretB]}
            - !If
              - UsesBothSecrets
              - {Name: FOREBAY_OTHER_CLUSTER_SECRET, ValueFrom: !If [IsSecretAFirst, !Ref ClusterSecretB, !Ref ClusterSecretA]}
              - !Ref AWS::NoValue
            - !If
              - UsesPasswordLogin
              - Name: PGPASSWORD
                ValueFrom: !If
                  - CreatesDatabase
                  - !Sub "${DatabaseSecret}:password::"
                  - !If [HasPasswordKey, !Sub "${ExistingDatabaseSecretArn}:${ExistingDatabasePasswordKey}::", !Ref ExistingDatabaseSecretArn]
              - !Ref AWS::NoValue
            - !If [UsesKafkaPassword, {Name: FOREBAY_FEED_USER, ValueFrom: !Sub "${KafkaSecretArn}:username::"}, !Ref "AWS::NoValue"]
            - !If [UsesKafkaPassword, {Name: FOREBAY_FEED_PASSWORD, ValueFrom: !Sub "${KafkaSecretArn}:password::"}, !Ref "AWS::NoValue"]
          EntryPoint: [bash, -c, !FindInMap [Scripts, Bash, Start], start]
          Environment:
            - {Name: AWS_REGION, Value: !Ref "AWS::Region"}
            - {Name: FOREBAY_BIND, Value: 0.0.0.0}
            - {Name: FOREBAY_DISCOVER, Value: !Sub "cloudmap:${Name}.internal/nodes"}
            - {Name: FOREBAY_GRACE, Value: 20s}
            - {Name: FOREBAY_LOG_FORMAT, Value: json}
            - {Name: FOREBAY_ON_UNSURE, Value: !Ref OnUnsure}
            - Name: FOREBAY_ORIGIN
              Value: !If
                - CreatesDatabase
                - !If
                  - UsesIamLogin
                  - !Sub "postgres://forebay@${Database.Endpoint.Address}:5432/app?${DatabaseUrlParameters}&aws_iam=true"
                  - !If
                    - UsesSecretLogin
                    - !Sub "postgres://app@${Database.Endpoint.Address}:5432/app?${DatabaseUrlParameters}&aws_secret=${DatabaseSecret}"
                    - !Sub "postgres://app@${Database.Endpoint.Address}:5432/app?${DatabaseUrlParameters}"
                - !Sub
                  - "postgres://${ExistingDatabaseUser}@${ExistingDatabaseHost}:${ExistingDatabasePort}/${ExistingDatabaseName}?${DatabaseUrlParameters}${Login}"
                  - Login: !If
                      - UsesSecretLogin
                      - !Join ["%40", !Split ["@", !Join ["%2B", !Split ["+", !Sub "&aws_secret=${ExistingDatabaseSecretArn}"]]]]
                      - !If [UsesIamLogin, "&aws_iam=true", ""]
            - Name: FOREBAY_ORIGIN_REPLICA
              Value: !Join
                - " "
                - - !If
                    - HasReplica1
                    - !If
                      - UsesIamLogin
                      - !Sub "postgres://forebay@${Replica1.Endpoint.Address}:5432/app?${DatabaseUrlParameters}&aws_iam=true"
                      - !If
                        - UsesSecretLogin
                        - !Sub "postgres://app@${Replica1.Endpoint.Address}:5432/app?${DatabaseUrlParameters}&aws_secret=${DatabaseSecret}"
                        - !Sub "postgres://app@${Replica1.Endpoint.Address}:5432/app?${DatabaseUrlParameters}"
                    - !Ref AWS::NoValue
                  - !If
                    - HasReplica2
                    - !If
                      - UsesIamLogin
                      - !Sub "postgres://forebay@${Replica2.Endpoint.Address}:5432/app?${DatabaseUrlParameters}&aws_iam=true"
                      - !If
                        - UsesSecretLogin
                        - !Sub "postgres://app@${Replica2.Endpoint.Address}:5432/app?${DatabaseUrlParameters}&aws_secret=${DatabaseSecret}"
                        - !Sub "postgres://app@${Replica2.Endpoint.Address}:5432/app?${DatabaseUrlParameters}"
                    - !Ref AWS::NoValue
                  - !Ref ExistingReplicaUrls
            - {Name: FOREBAY_FEED_NAME, Value: !Join [_, !Split ["-", !Ref Name]]}
            - !If [HasKafka, {Name: FOREBAY_FEED_BROKERS, Value: !Ref KafkaBrokers}, !Ref "AWS::NoValue"]
            - !If [HasKafka, {Name: FOREBAY_FEED_TOPIC, Value: !Ref KafkaTopics}, !Ref "AWS::NoValue"]
            - !If [HasKafka, {Name: FOREBAY_FEED_TLS, Value: !Ref KafkaTls}, !Ref "AWS::NoValue"]
            - !If [UsesKafkaPassword, {Name: FOREBAY_FEED_SASL, Value: !Ref KafkaLogin}, !Ref "AWS::NoValue"]
            - !If [UsesKafkaIam, {Name: FOREBAY_FEED_TOKEN_COMMAND, Value: msk-token}, !Ref "AWS::NoValue"]
            - {Name: FOREBAY_TABLES, Value: !Ref Tables}
            - !If [HasQueries, {Name: FOREBAY_QUERIES, Value: "true"}, !Ref "AWS::NoValue"]
            - {Name: FOREBAY_PRESET, Value: !Ref Preset}
            - {Name: FOREBAY_PLACEMENT, Value: !Ref Placement}
            - {Name: FOREBAY_MIN_ACKS, Value: !Ref MinAcks}
            - {Name: FOREBAY_MAXMEMORY_POLICY, Value: !Ref MaxmemoryPolicy}
            - {Name: FOREBAY_SAVE, Value: !Ref SaveInterval}
            - !If [HasLog, {Name: FOREBAY_APPENDONLY, Value: "yes"}, !Ref "AWS::NoValue"]
            - !If [HasLog, {Name: FOREBAY_APPENDFSYNC, Value: !Ref AppendOnly}, !Ref "AWS::NoValue"]
            - !If [HasRemoveAfter, {Name: FOREBAY_REMOVE_AFTER, Value: !Ref RemoveAfter}, !Ref "AWS::NoValue"]
            - {Name: GROUPS_TOML, Value: !Ref Groups}
            - {Name: TASK_MEMORY_MIB, Value: !Ref NodeMemory}
            - {Name: FOREBAY_DATA_DIR, Value: /var/lib/forebay}
            - {Name: FOREBAY_BOOTSTRAP_EXPECT, Value: "3"}
            - !If
              - BalancesNodes
              - !If [HasRespName, {Name: FOREBAY_ANNOUNCE_ADDRESS, Value: !Sub "${RespName}:6379"}, {Name: FOREBAY_ANNOUNCE_ALONE, Value: "true"}]
              - !Ref AWS::NoValue
            - !If [BalancesNodes, {Name: FOREBAY_MAXCLIENTS, Value: "65000"}, !Ref "AWS::NoValue"]
          Command: [node]
          PortMappings:
            - {ContainerPort: 6380}
            - {ContainerPort: 2112}
            - {ContainerPort: 8001}
            - {ContainerPort: 7000}
            - !If [BalancesNodes, {ContainerPort: 9999}, !Ref "AWS::NoValue"]
            - !If [BalancesNodes, {ContainerPort: 6379}, !Ref "AWS::NoValue"]
          MountPoints: [{SourceVolume: data, ContainerPath: /var/lib/forebay}]
          HealthCheck:
            Command: [CMD, bash, -c, !FindInMap [Scripts, Bash, NodeHealth], health, "3", !Ref NodeStartSeconds]
            Interval: 5
            Timeout: 5
            Retries: 3
            StartPeriod: 300
  Node3Service:
    Type: AWS::ECS::Service
    DependsOn: Node2Service
    Properties:
      ServiceName: !Sub "${Name}-node-3"
      Cluster: !If [CreatesCluster, !Ref Cluster, !Ref ExistingClusterName]
      TaskDefinition: !Ref Node3Task
      DesiredCount: 1
      PropagateTags: SERVICE
      AvailabilityZoneRebalancing: DISABLED
      HealthCheckGracePeriodSeconds: !Ref NodeStartSeconds
      DeploymentConfiguration: {MinimumHealthyPercent: 0, MaximumPercent: 100, DeploymentCircuitBreaker: {Enable: true, Rollback: true}}
      CapacityProviderStrategy: [{CapacityProvider: !If [UsesSpot, FARGATE_SPOT, FARGATE], Weight: 1}]
      NetworkConfiguration:
        AwsvpcConfiguration: {Subnets: [!If [CreatesVpc, !Ref PrivateSubnet3, !Ref ExistingSubnet3]], SecurityGroups: [!Ref NodesGroup], AssignPublicIp: DISABLED}
      # ECS removes a service's load balancers only for an empty list.
      LoadBalancers: !If
        - BalancesNodes
        - [{TargetGroupArn: !Ref HttpTargets, ContainerName: forebay, ContainerPort: 9999}, {TargetGroupArn: !Ref RespTargets, ContainerName: forebay, ContainerPort: 6379}]
        - []
      ServiceRegistries: [{RegistryArn: !GetAtt NodesRegistry.Arn}]

  # ---- node 4 ----

  Node4Directory:
    Type: AWS::EFS::AccessPoint
    Condition: HasNode4
    Properties:
      FileSystemId: !Ref FileSystem
      PosixUser: {Uid: "6379", Gid: "6379"}
      RootDirectory:
        Path: !Join ["", [/node-4-generation-, !Select [3, !Ref NodeGenerations]]]
        CreationInfo: {OwnerUid: "6379", OwnerGid: "6379", Permissions: "700"}
  Node4Role:
    Type: AWS::IAM::Role
    Condition: HasNode4
    Properties:
      AssumeRolePolicyDocument:
        Version: "2012-10-17"
        Statement:
          - Effect: Allow
            Principal: {Service: ecs-tasks.amazonaws.com}
            Action: ["sts:AssumeRole"]
            Condition:
              StringEquals: {"aws:SourceAccount": !Ref "AWS::AccountId"}
              ArnLike: {"aws:SourceArn": !Sub "arn:${AWS::Partition}:ecs:${AWS::Region}:${AWS::AccountId}:*"}
      Policies:
        - PolicyName: run
          PolicyDocument:
            Version: "2012-10-17"
            Statement:
              - Effect: Allow
                Action: ["servicediscovery:DiscoverInstances"]
                Resource: ["*"]
                Condition:
                  StringEquals: {"servicediscovery:NamespaceName": !Sub "${Name}.internal", "servicediscovery:ServiceName": nodes}
              - !If
                - UsesKafkaIam
                - Effect: Allow
                  Action: ["kafka-cluster:Connect", "kafka-cluster:DescribeTopic", "kafka-cluster:ReadData"]
                  Resource:
                    - !Ref KafkaClusterArn
                    - !Join [":topic/", !Split [":cluster/", !Sub "${KafkaClusterArn}/${KafkaTopicPrefix}*"]]
                - !Ref AWS::NoValue
              - !If
                - UsesIamLogin
                - Effect: Allow
                  Action: ["rds-db:connect"]
                  Resource: !If
                    - CreatesDatabase
                    - - !Sub "arn:${AWS::Partition}:rds-db:${AWS::Region}:${AWS::AccountId}:dbuser:${Database.DbiResourceId}/forebay"
                      - !If [HasReplica1, !Sub "arn:${AWS::Partition}:rds-db:${AWS::Region}:${AWS::AccountId}:dbuser:${Replica1.DbiResourceId}/forebay", !Ref "AWS::NoValue"]
                      - !If [HasReplica2, !Sub "arn:${AWS::Partition}:rds-db:${AWS::Region}:${AWS::AccountId}:dbuser:${Replica2.DbiResourceId}/forebay", !Ref "AWS::NoValue"]
                    - !Split [",", !Ref ExistingDatabaseUserArns]
                - !Ref AWS::NoValue
              - !If
                - UsesSecretLogin
                - Effect: Allow
                  Action: ["secretsmanager:GetSecretValue"]
                  Resource: [!If [CreatesDatabase, !Ref DatabaseSecret, !Ref ExistingDatabaseSecretArn]]
                - !Ref AWS::NoValue
              - !If
                - NodesUseKmsKey
                - Effect: Allow
                  Action: ["kms:Decrypt"]
                  Resource: [!Ref ExistingDatabaseKmsKeyArn]
                  Condition: {StringEquals: {"kms:ViaService": !Sub "secretsmanager.${AWS::Region}.amazonaws.com"}}
                - !Ref AWS::NoValue
              - Effect: Allow
                Action: ["elasticfilesystem:ClientMount", "elasticfilesystem:ClientWrite"]
                Resource: [!GetAtt FileSystem.Arn]
                Condition: {StringEquals: {"elasticfilesystem:AccessPointArn": !GetAtt Node4Directory.Arn}}
  Node4Task:
    Type: AWS::ECS::TaskDefinition
    Condition: HasNode4
    Properties:
      TaskRoleArn: !GetAtt Node4Role.Arn
      Volumes:
        - Name: data
          EFSVolumeConfiguration:
            FilesystemId: !Ref FileSystem
            TransitEncryption: ENABLED
            AuthorizationConfig: {AccessPointId: !Ref Node4Directory, IAM: ENABLED}
      Family: !Sub "${Name}-node-4"
      RequiresCompatibilities: [FARGATE]
      NetworkMode: awsvpc
      Cpu: !Ref NodeCpu
      Memory: !Ref NodeMemory
      RuntimePlatform: {OperatingSystemFamily: LINUX, CpuArchitecture: !Ref Architecture}
      ExecutionRoleArn: !GetAtt NodesExecutionRole.Arn
      ContainerDefinitions:
        - Name: forebay
          Image: !Ref Image
          Essential: true
          User: "6379:6379"
          ReadonlyRootFilesystem: true
          LinuxParameters: {Capabilities: {Add: [], Drop: [ALL]}}
          StopTimeout: 120
          Ulimits: [{Name: nofile, SoftLimit: 131072, HardLimit: 131072}]
          DockerLabels: {restart: !Ref RestartMarker}
          LogConfiguration:
            LogDriver: awslogs
            Options: {awslogs-group: !Ref NodesLogs, awslogs-region: !Ref "AWS::Region", awslogs-stream-prefix: nodes, mode: non-blocking}
          Secrets:
            - Name: FOREBAY_REQUIREPASS
              ValueFrom: !If
                - IsPasswordALast
                - !If [HasExistingPasswordKey, !Sub "${ExistingPasswordSecretArn}:${ExistingPasswordKey}::", !If [HasExistingPassword, !Ref ExistingPasswordSecretArn, !Ref ClientSecret]]
                - !Ref ClientSecretB
            - !If
              - UsesBothPasswords
              - Name: FOREBAY_OTHER_REQUIREPASS
                ValueFrom: !If
                  - IsPasswordALast
                  - !Ref ClientSecretB
                  - !If [HasExistingPasswordKey, !Sub "${ExistingPasswordSecretArn}:${ExistingPasswordKey}::", !If [HasExistingPassword, !Ref ExistingPasswordSecretArn, !Ref ClientSecret]]
              - !Ref AWS::NoValue
            - {Name: FOREBAY_CLUSTER_SECRET, ValueFrom: !If [IsSecretAFirst, !Ref ClusterSecretA, !Ref ClusterSecretB]}
            - !If
              - UsesBothSecrets
              - {Name: FOREBAY_OTHER_CLUSTER_SECRET, ValueFrom: !If [IsSecretAFirst, !Ref ClusterSecretB, !Ref ClusterSecretA]}
              - !Ref AWS::NoValue
            - !If
              - UsesPasswordLogin
              - Name: PGPASSWORD
                ValueFrom: !If
                  - CreatesDatabase
                  - !Sub "${DatabaseSecret}:password::"
                  - !If [HasPasswordKey, !Sub "${ExistingDatabaseSecretArn}:${ExistingDatabasePasswordKey}::", !Ref ExistingDatabaseSecretArn]
              - !Ref AWS::NoValue
            - !If [UsesKafkaPassword, {Name: FOREBAY_FEED_USER, ValueFrom: !Sub "${KafkaSecretArn}:username::"}, !Ref "AWS::NoValue"]
            - !If [UsesKafkaPassword, {Name: FOREBAY_FEED_PASSWORD, ValueFrom: !Sub "${KafkaSecretArn}:password::"}, !Ref "AWS::NoValue"]
          EntryPoint: [bash, -c, !FindInMap [Scripts, Bash, Start], start]
          Environment:
            - {Name: AWS_REGION, Value: !Ref "AWS::Region"}
            - {Name: FOREBAY_BIND, Value: 0.0.0.0}
            - {Name: FOREBAY_DISCOVER, Value: !Sub "cloudmap:${Name}.internal/nodes"}
            - {Name: FOREBAY_GRACE, Value: 20s}
            - {Name: FOREBAY_LOG_FORMAT, Value: json}
            - {Name: FOREBAY_ON_UNSURE, Value: !Ref OnUnsure}
            - Name: FOREBAY_ORIGIN
              Value: !If
                - CreatesDatabase
                - !If
                  - UsesIamLogin
                  - !Sub "postgres://forebay@${Database.Endpoint.Address}:5432/app?${DatabaseUrlParameters}&aws_iam=true"
                  - !If
                    - UsesSecretLogin
                    - !Sub "postgres://app@${Database.Endpoint.Address}:5432/app?${DatabaseUrlParameters}&aws_secret=${DatabaseSecret}"
                    - !Sub "postgres://app@${Database.Endpoint.Address}:5432/app?${DatabaseUrlParameters}"
                - !Sub
                  - "postgres://${ExistingDatabaseUser}@${ExistingDatabaseHost}:${ExistingDatabasePort}/${ExistingDatabaseName}?${DatabaseUrlParameters}${Login}"
                  - Login: !If
                      - UsesSecretLogin
                      - !Join ["%40", !Split ["@", !Join ["%2B", !Split ["+", !Sub "&aws_secret=${ExistingDatabaseSecretArn}"]]]]
                      - !If [UsesIamLogin, "&aws_iam=true", ""]
            - Name: FOREBAY_ORIGIN_REPLICA
              Value: !Join
                - " "
                - - !If
                    - HasReplica1
                    - !If
                      - UsesIamLogin
                      - !Sub "postgres://forebay@${Replica1.Endpoint.Address}:5432/app?${DatabaseUrlParameters}&aws_iam=true"
                      - !If
                        - UsesSecretLogin
                        - !Sub "postgres://app@${Replica1.Endpoint.Address}:5432/app?${DatabaseUrlParameters}&aws_secret=${DatabaseSecret}"
                        - !Sub "postgres://app@${Replica1.Endpoint.Address}:5432/app?${DatabaseUrlParameters}"
                    - !Ref AWS::NoValue
                  - !If
                    - HasReplica2
                    - !If
                      - UsesIamLogin
                      - !Sub "postgres://forebay@${Replica2.Endpoint.Address}:5432/app?${DatabaseUrlParameters}&aws_iam=true"
                      - !If
                        - UsesSecretLogin
                        - !Sub "postgres://app@${Replica2.Endpoint.Address}:5432/app?${DatabaseUrlParameters}&aws_secret=${DatabaseSecret}"
                        - !Sub "postgres://app@${Replica2.Endpoint.Address}:5432/app?${DatabaseUrlParameters}"
                    - !Ref AWS::NoValue
                  - !Ref ExistingReplicaUrls
            - {Name: FOREBAY_FEED_NAME, Value: !Join [_, !Split ["-", !Ref Name]]}
            - !If [HasKafka, {Name: FOREBAY_FEED_BROKERS, Value: !Ref KafkaBrokers}, !Ref "AWS::NoValue"]
            - !If [HasKafka, {Name: FOREBAY_FEED_TOPIC, Value: !Ref KafkaTopics}, !Ref "AWS::NoValue"]
            - !If [HasKafka, {Name: FOREBAY_FEED_TLS, Value: !Ref KafkaTls}, !Ref "AWS::NoValue"]
            - !If [UsesKafkaPassword, {Name: FOREBAY_FEED_SASL, Value: !Ref KafkaLogin}, !Ref "AWS::NoValue"]
            - !If [UsesKafkaIam, {Name: FOREBAY_FEED_TOKEN_COMMAND, Value: msk-token}, !Ref "AWS::NoValue"]
            - {Name: FOREBAY_TABLES, Value: !Ref Tables}
            - !If [HasQueries, {Name: FOREBAY_QUERIES, Value: "true"}, !Ref "AWS::NoValue"]
            - {Name: FOREBAY_PRESET, Value: !Ref Preset}
            - {Name: FOREBAY_PLACEMENT, Value: !Ref Placement}
            - {Name: FOREBAY_MIN_ACKS, Value: !Ref MinAcks}
            - {Name: FOREBAY_MAXMEMORY_POLICY, Value: !Ref MaxmemoryPolicy}
            - {Name: FOREBAY_SAVE, Value: !Ref SaveInterval}
            - !If [HasLog, {Name: FOREBAY_APPENDONLY, Value: "yes"}, !Ref "AWS::NoValue"]
            - !If [HasLog, {Name: FOREBAY_APPENDFSYNC, Value: !Ref AppendOnly}, !Ref "AWS::NoValue"]
            - !If [HasRemoveAfter, {Name: FOREBAY_REMOVE_AFTER, Value: !Ref RemoveAfter}, !Ref "AWS::NoValue"]
            - {Name: GROUPS_TOML, Value: !Ref Groups}
            - {Name: TASK_MEMORY_MIB, Value: !Ref NodeMemory}
            - {Name: FOREBAY_DATA_DIR, Value: /var/lib/forebay}
            - {Name: FOREBAY_BOOTSTRAP_EXPECT, Value: "1"}
            - !If
              - BalancesNodes
              - !If [HasRespName, {Name: FOREBAY_ANNOUNCE_ADDRESS, Value: !Sub "${RespName}:6379"}, {Name: FOREBAY_ANNOUNCE_ALONE, Value: "true"}]
              - !Ref AWS::NoValue
            - !If [BalancesNodes, {Name: FOREBAY_MAXCLIENTS, Value: "65000"}, !Ref "AWS::NoValue"]
          Command: [node]
          PortMappings:
            - {ContainerPort: 6380}
            - {ContainerPort: 2112}
            - {ContainerPort: 8001}
            - {ContainerPort: 7000}
            - !If [BalancesNodes, {ContainerPort: 9999}, !Ref "AWS::NoValue"]
            - !If [BalancesNodes, {ContainerPort: 6379}, !Ref "AWS::NoValue"]
          MountPoints: [{SourceVolume: data, ContainerPath: /var/lib/forebay}]
          HealthCheck:
            Command: [CMD, bash, -c, !FindInMap [Scripts, Bash, NodeHealth], health, "4", !Ref NodeStartSeconds]
            Interval: 5
            Timeout: 5
            Retries: 3
            StartPeriod: 300
  Node4Service:
    Type: AWS::ECS::Service
    Condition: HasNode4
    DependsOn: Node3Service
    Properties:
      ServiceName: !Sub "${Name}-node-4"
      Cluster: !If [CreatesCluster, !Ref Cluster, !Ref ExistingClusterName]
      TaskDefinition: !Ref Node4Task
      DesiredCount: 1
      PropagateTags: SERVICE
      AvailabilityZoneRebalancing: DISABLED
      HealthCheckGracePeriodSeconds: !Ref NodeStartSeconds
      DeploymentConfiguration: {MinimumHealthyPercent: 0, MaximumPercent: 100, DeploymentCircuitBreaker: {Enable: true, Rollback: true}}
      CapacityProviderStrategy: [{CapacityProvider: FARGATE, Weight: 1}]
      NetworkConfiguration:
        AwsvpcConfiguration: {Subnets: [!If [CreatesVpc, !Ref PrivateSubnet1, !Ref ExistingSubnet1]], SecurityGroups: [!Ref NodesGroup], AssignPublicIp: DISABLED}
      # ECS removes a service's load balancers only for an empty list.
      LoadBalancers: !If
        - BalancesNodes
        - [{TargetGroupArn: !Ref HttpTargets, ContainerName: forebay, ContainerPort: 9999}, {TargetGroupArn: !Ref RespTargets, ContainerName: forebay, ContainerPort: 6379}]
        - []
      ServiceRegistries: [{RegistryArn: !GetAtt NodesRegistry.Arn}]

  # ---- node 5 ----

  Node5Directory:
    Type: AWS::EFS::AccessPoint
    Condition: HasNode5
    Properties:
      FileSystemId: !Ref FileSystem
      PosixUser: {Uid: "6379", Gid: "6379"}
      RootDirectory:
        Path: !Join ["", [/node-5-generation-, !Select [4, !Ref NodeGenerations]]]
        CreationInfo: {OwnerUid: "6379", OwnerGid: "6379", Permissions: "700"}
  Node5Role:
    Type: AWS::IAM::Role
    Condition: HasNode5
    Properties:
      AssumeRolePolicyDocument:
        Version: "2012-10-17"
        Statement:
          - Effect: Allow
            Principal: {Service: ecs-tasks.amazonaws.com}
            Action: ["sts:AssumeRole"]
            Condition:
              StringEquals: {"aws:SourceAccount": !Ref "AWS::AccountId"}
              ArnLike: {"aws:SourceArn": !Sub "arn:${AWS::Partition}:ecs:${AWS::Region}:${AWS::AccountId}:*"}
      Policies:
        - PolicyName: run
          PolicyDocument:
            Version: "2012-10-17"
            Statement:
              - Effect: Allow
                Action: ["servicediscovery:DiscoverInstances"]
                Resource: ["*"]
                Condition:
                  StringEquals: {"servicediscovery:NamespaceName": !Sub "${Name}.internal", "servicediscovery:ServiceName": nodes}
              - !If
                - UsesKafkaIam
                - Effect: Allow
                  Action: ["kafka-cluster:Connect", "kafka-cluster:DescribeTopic", "kafka-cluster:ReadData"]
                  Resource:
                    - !Ref KafkaClusterArn
                    - !Join [":topic/", !Split [":cluster/", !Sub "${KafkaClusterArn}/${KafkaTopicPrefix}*"]]
                - !Ref AWS::NoValue
              - !If
                - UsesIamLogin
                - Effect: Allow
                  Action: ["rds-db:connect"]
                  Resource: !If
                    - CreatesDatabase
                    - - !Sub "arn:${AWS::Partition}:rds-db:${AWS::Region}:${AWS::AccountId}:dbuser:${Database.DbiResourceId}/forebay"
                      - !If [HasReplica1, !Sub "arn:${AWS::Partition}:rds-db:${AWS::Region}:${AWS::AccountId}:dbuser:${Replica1.DbiResourceId}/forebay", !Ref "AWS::NoValue"]
                      - !If [HasReplica2, !Sub "arn:${AWS::Partition}:rds-db:${AWS::Region}:${AWS::AccountId}:dbuser:${Replica2.DbiResourceId}/forebay", !Ref "AWS::NoValue"]
                    - !Split [",", !Ref ExistingDatabaseUserArns]
                - !Ref AWS::NoValue
              - !If
                - UsesSecretLogin
                - Effect: Allow
                  Action: ["secretsmanager:GetSecretValue"]
                  Resource: [!If [CreatesDatabase, !Ref DatabaseSecret, !Ref ExistingDatabaseSecretArn]]
                - !Ref AWS::NoValue
              - !If
                - NodesUseKmsKey
                - Effect: Allow
                  Action: ["kms:Decrypt"]
                  Resource: [!Ref ExistingDatabaseKmsKeyArn]
                  Condition: {StringEquals: {"kms:ViaService": !Sub "secretsmanager.${AWS::Region}.amazonaws.com"}}
                - !Ref AWS::NoValue
              - Effect: Allow
                Action: ["elasticfilesystem:ClientMount", "elasticfilesystem:ClientWrite"]
                Resource: [!GetAtt FileSystem.Arn]
                Condition: {StringEquals: {"elasticfilesystem:AccessPointArn": !GetAtt Node5Directory.Arn}}
  Node5Task:
    Type: AWS::ECS::TaskDefinition
    Condition: HasNode5
    Properties:
      TaskRoleArn: !GetAtt Node5Role.Arn
      Volumes:
        - Name: data
          EFSVolumeConfiguration:
            FilesystemId: !Ref FileSystem
            TransitEncryption: ENABLED
            AuthorizationConfig: {AccessPointId: !Ref Node5Directory, IAM: ENABLED}
      Family: !Sub "${Name}-node-5"
      RequiresCompatibilities: [FARGATE]
      NetworkMode: awsvpc
      Cpu: !Ref NodeCpu
      Memory: !Ref NodeMemory
      RuntimePlatform: {OperatingSystemFamily: LINUX, CpuArchitecture: !Ref Architecture}
      ExecutionRoleArn: !GetAtt NodesExecutionRole.Arn
      ContainerDefinitions:
        - Name: forebay
          Image: !Ref Image
          Essential: true
          User: "6379:6379"
          ReadonlyRootFilesystem: true
          LinuxParameters: {Capabilities: {Add: [], Drop: [ALL]}}
          StopTimeout: 120
          Ulimits: [{Name: nofile, SoftLimit: 131072, HardLimit: 131072}]
          DockerLabels: {restart: !Ref RestartMarker}
          LogConfiguration:
            LogDriver: awslogs
            Options: {awslogs-group: !Ref NodesLogs, awslogs-region: !Ref "AWS::Region", awslogs-stream-prefix: nodes, mode: non-blocking}
          Secrets:
            - Name: FOREBAY_REQUIREPASS
              ValueFrom: !If
                - IsPasswordALast
                - !If [HasExistingPasswordKey, !Sub "${ExistingPasswordSecretArn}:${ExistingPasswordKey}::", !If [HasExistingPassword, !Ref ExistingPasswordSecretArn, !Ref ClientSecret]]
                - !Ref ClientSecretB
            - !If
              - UsesBothPasswords
              - Name: FOREBAY_OTHER_REQUIREPASS
                ValueFrom: !If
                  - IsPasswordALast
                  - !Ref ClientSecretB
                  - !If [HasExistingPasswordKey, !Sub "${ExistingPasswordSecretArn}:${ExistingPasswordKey}::", !If [HasExistingPassword, !Ref ExistingPasswordSecretArn, !Ref ClientSecret]]
              - !Ref AWS::NoValue
            - {Name: FOREBAY_CLUSTER_SECRET, ValueFrom: !If [IsSecretAFirst, !Ref ClusterSecretA, !Ref ClusterSecretB]}
            - !If
              - UsesBothSecrets
              - {Name: FOREBAY_OTHER_CLUSTER_SECRET, ValueFrom: !If [IsSecretAFirst, !Ref ClusterSecretB, !Ref ClusterSecretA]}
              - !Ref AWS::NoValue
            - !If
              - UsesPasswordLogin
              - Name: PGPASSWORD
                ValueFrom: !If
                  - CreatesDatabase
                  - !Sub "${DatabaseSecret}:password::"
                  - !If [HasPasswordKey, !Sub "${ExistingDatabaseSecretArn}:${ExistingDatabasePasswordKey}::", !Ref ExistingDatabaseSecretArn]
              - !Ref AWS::NoValue
            - !If [UsesKafkaPassword, {Name: FOREBAY_FEED_USER, ValueFrom: !Sub "${KafkaSecretArn}:username::"}, !Ref "AWS::NoValue"]
            - !If [UsesKafkaPassword, {Name: FOREBAY_FEED_PASSWORD, ValueFrom: !Sub "${KafkaSecretArn}:password::"}, !Ref "AWS::NoValue"]
          EntryPoint: [bash, -c, !FindInMap [Scripts, Bash, Start], start]
          Environment:
            - {Name: AWS_REGION, Value: !Ref "AWS::Region"}
            - {Name: FOREBAY_BIND, Value: 0.0.0.0}
            - {Name: FOREBAY_DISCOVER, Value: !Sub "cloudmap:${Name}.internal/nodes"}
            - {Name: FOREBAY_GRACE, Value: 20s}
            - {Name: FOREBAY_LOG_FORMAT, Value: json}
            - {Name: FOREBAY_ON_UNSURE, Value: !Ref OnUnsure}
            - Name: FOREBAY_ORIGIN
              Value: !If
                - CreatesDatabase
                - !If
                  - UsesIamLogin
                  - !Sub "postgres://forebay@${Database.Endpoint.Address}:5432/app?${DatabaseUrlParameters}&aws_iam=true"
                  - !If
                    - UsesSecretLogin
                    - !Sub "postgres://app@${Database.Endpoint.Address}:5432/app?${DatabaseUrlParameters}&aws_secret=${DatabaseSecret}"
                    - !Sub "postgres://app@${Database.Endpoint.Address}:5432/app?${DatabaseUrlParameters}"
                - !Sub
                  - "postgres://${ExistingDatabaseUser}@${ExistingDatabaseHost}:${ExistingDatabasePort}/${ExistingDatabaseName}?${DatabaseUrlParameters}${Login}"
                  - Login: !If
                      - UsesSecretLogin
                      - !Join ["%40", !Split ["@", !Join ["%2B", !Split ["+", !Sub "&aws_secret=${ExistingDatabaseSecretArn}"]]]]
                      - !If [UsesIamLogin, "&aws_iam=true", ""]
            - Name: FOREBAY_ORIGIN_REPLICA
              Value: !Join
                - " "
                - - !If
                    - HasReplica1
                    - !If
                      - UsesIamLogin
                      - !Sub "postgres://forebay@${Replica1.Endpoint.Address}:5432/app?${DatabaseUrlParameters}&aws_iam=true"
                      - !If
                        - UsesSecretLogin
                        - !Sub "postgres://app@${Replica1.Endpoint.Address}:5432/app?${DatabaseUrlParameters}&aws_secret=${DatabaseSecret}"
                        - !Sub "postgres://app@${Replica1.Endpoint.Address}:5432/app?${DatabaseUrlParameters}"
                    - !Ref AWS::NoValue
                  - !If
                    - HasReplica2
                    - !If
                      - UsesIamLogin
                      - !Sub "postgres://forebay@${Replica2.Endpoint.Address}:5432/app?${DatabaseUrlParameters}&aws_iam=true"
                      - !If
                        - UsesSecretLogin
                        - !Sub "postgres://app@${Replica2.Endpoint.Address}:5432/app?${DatabaseUrlParameters}&aws_secret=${DatabaseSecret}"
                        - !Sub "postgres://app@${Replica2.Endpoint.Address}:5432/app?${DatabaseUrlParameters}"
                    - !Ref AWS::NoValue
                  - !Ref ExistingReplicaUrls
            - {Name: FOREBAY_FEED_NAME, Value: !Join [_, !Split ["-", !Ref Name]]}
            - !If [HasKafka, {Name: FOREBAY_FEED_BROKERS, Value: !Ref KafkaBrokers}, !Ref "AWS::NoValue"]
            - !If [HasKafka, {Name: FOREBAY_FEED_TOPIC, Value: !Ref KafkaTopics}, !Ref "AWS::NoValue"]
            - !If [HasKafka, {Name: FOREBAY_FEED_TLS, Value: !Ref KafkaTls}, !Ref "AWS::NoValue"]
            - !If [UsesKafkaPassword, {Name: FOREBAY_FEED_SASL, Value: !Ref KafkaLogin}, !Ref "AWS::NoValue"]
            - !If [UsesKafkaIam, {Name: FOREBAY_FEED_TOKEN_COMMAND, Value: msk-token}, !Ref "AWS::NoValue"]
            - {Name: FOREBAY_TABLES, Value: !Ref Tables}
            - !If [HasQueries, {Name: FOREBAY_QUERIES, Value: "true"}, !Ref "AWS::NoValue"]
            - {Name: FOREBAY_PRESET, Value: !Ref Preset}
            - {Name: FOREBAY_PLACEMENT, Value: !Ref Placement}
            - {Name: FOREBAY_MIN_ACKS, Value: !Ref MinAcks}
            - {Name: FOREBAY_MAXMEMORY_POLICY, Value: !Ref MaxmemoryPolicy}
            - {Name: FOREBAY_SAVE, Value: !Ref SaveInterval}
            - !If [HasLog, {Name: FOREBAY_APPENDONLY, Value: "yes"}, !Ref "AWS::NoValue"]
            - !If [HasLog, {Name: FOREBAY_APPENDFSYNC, Value: !Ref AppendOnly}, !Ref "AWS::NoValue"]
            - !If [HasRemoveAfter, {Name: FOREBAY_REMOVE_AFTER, Value: !Ref RemoveAfter}, !Ref "AWS::NoValue"]
            - {Name: GROUPS_TOML, Value: !Ref Groups}
            - {Name: TASK_MEMORY_MIB, Value: !Ref NodeMemory}
            - {Name: FOREBAY_DATA_DIR, Value: /var/lib/forebay}
            - {Name: FOREBAY_BOOTSTRAP_EXPECT, Value: "1"}
            - !If
              - BalancesNodes
              - !If [HasRespName, {Name: FOREBAY_ANNOUNCE_ADDRESS, Value: !Sub "${RespName}:6379"}, {Name: FOREBAY_ANNOUNCE_ALONE, Value: "true"}]
              - !Ref AWS::NoValue
            - !If [BalancesNodes, {Name: FOREBAY_MAXCLIENTS, Value: "65000"}, !Ref "AWS::NoValue"]
          Command: [node]
          PortMappings:
            - {ContainerPort: 6380}
            - {ContainerPort: 2112}
            - {ContainerPort: 8001}
            - {ContainerPort: 7000}
            - !If [BalancesNodes, {ContainerPort: 9999}, !Ref "AWS::NoValue"]
            - !If [BalancesNodes, {ContainerPort: 6379}, !Ref "AWS::NoValue"]
          MountPoints: [{SourceVolume: data, ContainerPath: /var/lib/forebay}]
          HealthCheck:
            Command: [CMD, bash, -c, !FindInMap [Scripts, Bash, NodeHealth], health, "5", !Ref NodeStartSeconds]
            Interval: 5
            Timeout: 5
            Retries: 3
            StartPeriod: 300
  Node5Service:
    Type: AWS::ECS::Service
    Condition: HasNode5
    DependsOn: Node4Service
    Properties:
      ServiceName: !Sub "${Name}-node-5"
      Cluster: !If [CreatesCluster, !Ref Cluster, !Ref ExistingClusterName]
      TaskDefinition: !Ref Node5Task
      DesiredCount: 1
      PropagateTags: SERVICE
      AvailabilityZoneRebalancing: DISABLED
      HealthCheckGracePeriodSeconds: !Ref NodeStartSeconds
      DeploymentConfiguration: {MinimumHealthyPercent: 0, MaximumPercent: 100, DeploymentCircuitBreaker: {Enable: true, Rollback: true}}
      CapacityProviderStrategy: [{CapacityProvider: FARGATE, Weight: 1}]
      NetworkConfiguration:
        AwsvpcConfiguration: {Subnets: [!If [CreatesVpc, !Ref PrivateSubnet2, !Ref ExistingSubnet2]], SecurityGroups: [!Ref NodesGroup], AssignPublicIp: DISABLED}
      # ECS removes a service's load balancers only for an empty list.
      LoadBalancers: !If
        - BalancesNodes
        - [{TargetGroupArn: !Ref HttpTargets, ContainerName: forebay, ContainerPort: 9999}, {TargetGroupArn: !Ref RespTargets, ContainerName: forebay, ContainerPort: 6379}]
        - []
      ServiceRegistries: [{RegistryArn: !GetAtt NodesRegistry.Arn}]

  # ---- node 6 ----

  Node6Directory:
    Type: AWS::EFS::AccessPoint
    Condition: HasNode6
    Properties:
      FileSystemId: !Ref FileSystem
      PosixUser: {Uid: "6379", Gid: "6379"}
      RootDirectory:
        Path: !Join ["", [/node-6-generation-, !Select [5, !Ref NodeGenerations]]]
        CreationInfo: {OwnerUid: "6379", OwnerGid: "6379", Permissions: "700"}
  Node6Role:
    Type: AWS::IAM::Role
    Condition: HasNode6
    Properties:
      AssumeRolePolicyDocument:
        Version: "2012-10-17"
        Statement:
          - Effect: Allow
            Principal: {Service: ecs-tasks.amazonaws.com}
            Action: ["sts:AssumeRole"]
            Condition:
              StringEquals: {"aws:SourceAccount": !Ref "AWS::AccountId"}
              ArnLike: {"aws:SourceArn": !Sub "arn:${AWS::Partition}:ecs:${AWS::Region}:${AWS::AccountId}:*"}
      Policies:
        - PolicyName: run
          PolicyDocument:
            Version: "2012-10-17"
            Statement:
              - Effect: Allow
                Action: ["servicediscovery:DiscoverInstances"]
                Resource: ["*"]
                Condition:
                  StringEquals: {"servicediscovery:NamespaceName": !Sub "${Name}.internal", "servicediscovery:ServiceName": nodes}
              - !If
                - UsesKafkaIam
                - Effect: Allow
                  Action: ["kafka-cluster:Connect", "kafka-cluster:DescribeTopic", "kafka-cluster:ReadData"]
                  Resource:
                    - !Ref KafkaClusterArn
                    - !Join [":topic/", !Split [":cluster/", !Sub "${KafkaClusterArn}/${KafkaTopicPrefix}*"]]
                - !Ref AWS::NoValue
              - !If
                - UsesIamLogin
                - Effect: Allow
                  Action: ["rds-db:connect"]
                  Resource: !If
                    - CreatesDatabase
                    - - !Sub "arn:${AWS::Partition}:rds-db:${AWS::Region}:${AWS::AccountId}:dbuser:${Database.DbiResourceId}/forebay"
                      - !If [HasReplica1, !Sub "arn:${AWS::Partition}:rds-db:${AWS::Region}:${AWS::AccountId}:dbuser:${Replica1.DbiResourceId}/forebay", !Ref "AWS::NoValue"]
                      - !If [HasReplica2, !Sub "arn:${AWS::Partition}:rds-db:${AWS::Region}:${AWS::AccountId}:dbuser:${Replica2.DbiResourceId}/forebay", !Ref "AWS::NoValue"]
                    - !Split [",", !Ref ExistingDatabaseUserArns]
                - !Ref AWS::NoValue
              - !If
                - UsesSecretLogin
                - Effect: Allow
                  Action: ["secretsmanager:GetSecretValue"]
                  Resource: [!If [CreatesDatabase, !Ref DatabaseSecret, !Ref ExistingDatabaseSecretArn]]
                - !Ref AWS::NoValue
              - !If
                - NodesUseKmsKey
                - Effect: Allow
                  Action: ["kms:Decrypt"]
                  Resource: [!Ref ExistingDatabaseKmsKeyArn]
                  Condition: {StringEquals: {"kms:ViaService": !Sub "secretsmanager.${AWS::Region}.amazonaws.com"}}
                - !Ref AWS::NoValue
              - Effect: Allow
                Action: ["elasticfilesystem:ClientMount", "elasticfilesystem:ClientWrite"]
                Resource: [!GetAtt FileSystem.Arn]
                Condition: {StringEquals: {"elasticfilesystem:AccessPointArn": !GetAtt Node6Directory.Arn}}
  Node6Task:
    Type: AWS::ECS::TaskDefinition
    Condition: HasNode6
    Properties:
      TaskRoleArn: !GetAtt Node6Role.Arn
      Volumes:
        - Name: data
          EFSVolumeConfiguration:
            FilesystemId: !Ref FileSystem
            TransitEncryption: ENABLED
            AuthorizationConfig: {AccessPointId: !Ref Node6Directory, IAM: ENABLED}
      Family: !Sub "${Name}-node-6"
      RequiresCompatibilities: [FARGATE]
      NetworkMode: awsvpc
      Cpu: !Ref NodeCpu
      Memory: !Ref NodeMemory
      RuntimePlatform: {OperatingSystemFamily: LINUX, CpuArchitecture: !Ref Architecture}
      ExecutionRoleArn: !GetAtt NodesExecutionRole.Arn
      ContainerDefinitions:
        - Name: forebay
          Image: !Ref Image
          Essential: true
          User: "6379:6379"
          ReadonlyRootFilesystem: true
          LinuxParameters: {Capabilities: {Add: [], Drop: [ALL]}}
          StopTimeout: 120
          Ulimits: [{Name: nofile, SoftLimit: 131072, HardLimit: 131072}]
          DockerLabels: {restart: !Ref RestartMarker}
          LogConfiguration:
            LogDriver: awslogs
            Options: {awslogs-group: !Ref NodesLogs, awslogs-region: !Ref "AWS::Region", awslogs-stream-prefix: nodes, mode: non-blocking}
          Secrets:
            - Name: FOREBAY_REQUIREPASS
              ValueFrom: !If
                - IsPasswordALast
                - !If [HasExistingPasswordKey, !Sub "${ExistingPasswordSecretArn}:${ExistingPasswordKey}::", !If [HasExistingPassword, !Ref ExistingPasswordSecretArn, !Ref ClientSecret]]
                - !Ref ClientSecretB
            - !If
              - UsesBothPasswords
              - Name: FOREBAY_OTHER_REQUIREPASS
                ValueFrom: !If
                  - IsPasswordALast
                  - !Ref ClientSecretB
                  - !If [HasExistingPasswordKey, !Sub "${ExistingPasswordSecretArn}:${ExistingPasswordKey}::", !If [HasExistingPassword, !Ref ExistingPasswordSecretArn, !Ref ClientSecret]]
              - !Ref AWS::NoValue
            - {Name: FOREBAY_CLUSTER_SECRET, ValueFrom: !If [IsSecretAFirst, !Ref ClusterSecretA, !Ref ClusterSecretB]}
            - !If
              - UsesBothSecrets
              - {Name: FOREBAY_OTHER_CLUSTER_SECRET, ValueFrom: !If [IsSecretAFirst, !Ref ClusterSecretB, !Ref ClusterSecretA]}
              - !Ref AWS::NoValue
            - !If
              - UsesPasswordLogin
              - Name: PGPASSWORD
                ValueFrom: !If
                  - CreatesDatabase
                  - !Sub "${DatabaseSecret}:password::"
                  - !If [HasPasswordKey, !Sub "${ExistingDatabaseSecretArn}:${ExistingDatabasePasswordKey}::", !Ref ExistingDatabaseSecretArn]
              - !Ref AWS::NoValue
            - !If [UsesKafkaPassword, {Name: FOREBAY_FEED_USER, ValueFrom: !Sub "${KafkaSecretArn}:username::"}, !Ref "AWS::NoValue"]
            - !If [UsesKafkaPassword, {Name: FOREBAY_FEED_PASSWORD, ValueFrom: !Sub "${KafkaSecretArn}:password::"}, !Ref "AWS::NoValue"]
          EntryPoint: [bash, -c, !FindInMap [Scripts, Bash, Start], start]
          Environment:
            - {Name: AWS_REGION, Value: !Ref "AWS::Region"}
            - {Name: FOREBAY_BIND, Value: 0.0.0.0}
            - {Name: FOREBAY_DISCOVER, Value: !Sub "cloudmap:${Name}.internal/nodes"}
            - {Name: FOREBAY_GRACE, Value: 20s}
            - {Name: FOREBAY_LOG_FORMAT, Value: json}
            - {Name: FOREBAY_ON_UNSURE, Value: !Ref OnUnsure}
            - Name: FOREBAY_ORIGIN
              Value: !If
                - CreatesDatabase
                - !If
                  - UsesIamLogin
                  - !Sub "postgres://forebay@${Database.Endpoint.Address}:5432/app?${DatabaseUrlParameters}&aws_iam=true"
                  - !If
                    - UsesSecretLogin
                    - !Sub "postgres://app@${Database.Endpoint.Address}:5432/app?${DatabaseUrlParameters}&aws_secret=${DatabaseSecret}"
                    - !Sub "postgres://app@${Database.Endpoint.Address}:5432/app?${DatabaseUrlParameters}"
                - !Sub
                  - "postgres://${ExistingDatabaseUser}@${ExistingDatabaseHost}:${ExistingDatabasePort}/${ExistingDatabaseName}?${DatabaseUrlParameters}${Login}"
                  - Login: !If
                      - UsesSecretLogin
                      - !Join ["%40", !Split ["@", !Join ["%2B", !Split ["+", !Sub "&aws_secret=${ExistingDatabaseSecretArn}"]]]]
                      - !If [UsesIamLogin, "&aws_iam=true", ""]
            - Name: FOREBAY_ORIGIN_REPLICA
              Value: !Join
                - " "
                - - !If
                    - HasReplica1
                    - !If
                      - UsesIamLogin
                      - !Sub "postgres://forebay@${Replica1.Endpoint.Address}:5432/app?${DatabaseUrlParameters}&aws_iam=true"
                      - !If
                        - UsesSecretLogin
                        - !Sub "postgres://app@${Replica1.Endpoint.Address}:5432/app?${DatabaseUrlParameters}&aws_secret=${DatabaseSecret}"
                        - !Sub "postgres://app@${Replica1.Endpoint.Address}:5432/app?${DatabaseUrlParameters}"
                    - !Ref AWS::NoValue
                  - !If
                    - HasReplica2
                    - !If
                      - UsesIamLogin
                      - !Sub "postgres://forebay@${Replica2.Endpoint.Address}:5432/app?${DatabaseUrlParameters}&aws_iam=true"
                      - !If
                        - UsesSecretLogin
                        - !Sub "postgres://app@${Replica2.Endpoint.Address}:5432/app?${DatabaseUrlParameters}&aws_secret=${DatabaseSecret}"
                        - !Sub "postgres://app@${Replica2.Endpoint.Address}:5432/app?${DatabaseUrlParameters}"
                    - !Ref AWS::NoValue
                  - !Ref ExistingReplicaUrls
            - {Name: FOREBAY_FEED_NAME, Value: !Join [_, !Split ["-", !Ref Name]]}
            - !If [HasKafka, {Name: FOREBAY_FEED_BROKERS, Value: !Ref KafkaBrokers}, !Ref "AWS::NoValue"]
            - !If [HasKafka, {Name: FOREBAY_FEED_TOPIC, Value: !Ref KafkaTopics}, !Ref "AWS::NoValue"]
            - !If [HasKafka, {Name: FOREBAY_FEED_TLS, Value: !Ref KafkaTls}, !Ref "AWS::NoValue"]
            - !If [UsesKafkaPassword, {Name: FOREBAY_FEED_SASL, Value: !Ref KafkaLogin}, !Ref "AWS::NoValue"]
            - !If [UsesKafkaIam, {Name: FOREBAY_FEED_TOKEN_COMMAND, Value: msk-token}, !Ref "AWS::NoValue"]
            - {Name: FOREBAY_TABLES, Value: !Ref Tables}
            - !If [HasQueries, {Name: FOREBAY_QUERIES, Value: "true"}, !Ref "AWS::NoValue"]
            - {Name: FOREBAY_PRESET, Value: !Ref Preset}
            - {Name: FOREBAY_PLACEMENT, Value: !Ref Placement}
            - {Name: FOREBAY_MIN_ACKS, Value: !Ref MinAcks}
            - {Name: FOREBAY_MAXMEMORY_POLICY, Value: !Ref MaxmemoryPolicy}
            - {Name: FOREBAY_SAVE, Value: !Ref SaveInterval}
            - !If [HasLog, {Name: FOREBAY_APPENDONLY, Value: "yes"}, !Ref "AWS::NoValue"]
            - !If [HasLog, {Name: FOREBAY_APPENDFSYNC, Value: !Ref AppendOnly}, !Ref "AWS::NoValue"]
            - !If [HasRemoveAfter, {Name: FOREBAY_REMOVE_AFTER, Value: !Ref RemoveAfter}, !Ref "AWS::NoValue"]
            - {Name: GROUPS_TOML, Value: !Ref Groups}
            - {Name: TASK_MEMORY_MIB, Value: !Ref NodeMemory}
            - {Name: FOREBAY_DATA_DIR, Value: /var/lib/forebay}
            - {Name: FOREBAY_BOOTSTRAP_EXPECT, Value: "1"}
            - !If
              - BalancesNodes
              - !If [HasRespName, {Name: FOREBAY_ANNOUNCE_ADDRESS, Value: !Sub "${RespName}:6379"}, {Name: FOREBAY_ANNOUNCE_ALONE, Value: "true"}]
              - !Ref AWS::NoValue
            - !If [BalancesNodes, {Name: FOREBAY_MAXCLIENTS, Value: "65000"}, !Ref "AWS::NoValue"]
          Command: [node]
          PortMappings:
            - {ContainerPort: 6380}
            - {ContainerPort: 2112}
            - {ContainerPort: 8001}
            - {ContainerPort: 7000}
            - !If [BalancesNodes, {ContainerPort: 9999}, !Ref "AWS::NoValue"]
            - !If [BalancesNodes, {ContainerPort: 6379}, !Ref "AWS::NoValue"]
          MountPoints: [{SourceVolume: data, ContainerPath: /var/lib/forebay}]
          HealthCheck:
            Command: [CMD, bash, -c, !FindInMap [Scripts, Bash, NodeHealth], health, "6", !Ref NodeStartSeconds]
            Interval: 5
            Timeout: 5
            Retries: 3
            StartPeriod: 300
  Node6Service:
    Type: AWS::ECS::Service
    Condition: HasNode6
    DependsOn: Node5Service
    Properties:
      ServiceName: !Sub "${Name}-node-6"
      Cluster: !If [CreatesCluster, !Ref Cluster, !Ref ExistingClusterName]
      TaskDefinition: !Ref Node6Task
      DesiredCount: 1
      PropagateTags: SERVICE
      AvailabilityZoneRebalancing: DISABLED
      HealthCheckGracePeriodSeconds: !Ref NodeStartSeconds
      DeploymentConfiguration: {MinimumHealthyPercent: 0, MaximumPercent: 100, DeploymentCircuitBreaker: {Enable: true, Rollback: true}}
      CapacityProviderStrategy: [{CapacityProvider: !If [UsesSpot, FARGATE_SPOT, FARGATE], Weight: 1}]
      NetworkConfiguration:
        AwsvpcConfiguration: {Subnets: [!If [CreatesVpc, !Ref PrivateSubnet3, !Ref ExistingSubnet3]], SecurityGroups: [!Ref NodesGroup], AssignPublicIp: DISABLED}
      # ECS removes a service's load balancers only for an empty list.
      LoadBalancers: !If
        - BalancesNodes
        - [{TargetGroupArn: !Ref HttpTargets, ContainerName: forebay, ContainerPort: 9999}, {TargetGroupArn: !Ref RespTargets, ContainerName: forebay, ContainerPort: 6379}]
        - []
      ServiceRegistries: [{RegistryArn: !GetAtt NodesRegistry.Arn}]

  # ---- node 7 ----

  Node7Directory:
    Type: AWS::EFS::AccessPoint
    Condition: HasNode7
    Properties:
      FileSystemId: !Ref FileSystem
      PosixUser: {Uid: "6379", Gid: "6379"}
      RootDirectory:
        Path: !Join ["", [/node-7-generation-, !Select [6, !Ref NodeGenerations]]]
        CreationInfo: {OwnerUid: "6379", OwnerGid: "6379", Permissions: "700"}
  Node7Role:
    Type: AWS::IAM::Role
    Condition: HasNode7
    Properties:
      AssumeRolePolicyDocument:
        Version: "2012-10-17"
        Statement:
          - Effect: Allow
            Principal: {Service: ecs-tasks.amazonaws.com}
            Action: ["sts:AssumeRole"]
            Condition:
              StringEquals: {"aws:SourceAccount": !Ref "AWS::AccountId"}
              ArnLike: {"aws:SourceArn": !Sub "arn:${AWS::Partition}:ecs:${AWS::Region}:${AWS::AccountId}:*"}
      Policies:
        - PolicyName: run
          PolicyDocument:
            Version: "2012-10-17"
            Statement:
              - Effect: Allow
                Action: ["servicediscovery:DiscoverInstances"]
                Resource: ["*"]
                Condition:
                  StringEquals: {"servicediscovery:NamespaceName": !Sub "${Name}.internal", "servicediscovery:ServiceName": nodes}
              - !If
                - UsesKafkaIam
                - Effect: Allow
                  Action: ["kafka-cluster:Connect", "kafka-cluster:DescribeTopic", "kafka-cluster:ReadData"]
                  Resource:
                    - !Ref KafkaClusterArn
                    - !Join [":topic/", !Split [":cluster/", !Sub "${KafkaClusterArn}/${KafkaTopicPrefix}*"]]
                - !Ref AWS::NoValue
              - !If
                - UsesIamLogin
                - Effect: Allow
                  Action: ["rds-db:connect"]
                  Resource: !If
                    - CreatesDatabase
                    - - !Sub "arn:${AWS::Partition}:rds-db:${AWS::Region}:${AWS::AccountId}:dbuser:${Database.DbiResourceId}/forebay"
                      - !If [HasReplica1, !Sub "arn:${AWS::Partition}:rds-db:${AWS::Region}:${AWS::AccountId}:dbuser:${Replica1.DbiResourceId}/forebay", !Ref "AWS::NoValue"]
                      - !If [HasReplica2, !Sub "arn:${AWS::Partition}:rds-db:${AWS::Region}:${AWS::AccountId}:dbuser:${Replica2.DbiResourceId}/forebay", !Ref "AWS::NoValue"]
                    - !Split [",", !Ref ExistingDatabaseUserArns]
                - !Ref AWS::NoValue
              - !If
                - UsesSecretLogin
                - Effect: Allow
                  Action: ["secretsmanager:GetSecretValue"]
                  Resource: [!If [CreatesDatabase, !Ref DatabaseSecret, !Ref ExistingDatabaseSecretArn]]
                - !Ref AWS::NoValue
              - !If
                - NodesUseKmsKey
                - Effect: Allow
                  Action: ["kms:Decrypt"]
                  Resource: [!Ref ExistingDatabaseKmsKeyArn]
                  Condition: {StringEquals: {"kms:ViaService": !Sub "secretsmanager.${AWS::Region}.amazonaws.com"}}
                - !Ref AWS::NoValue
              - Effect: Allow
                Action: ["elasticfilesystem:ClientMount", "elasticfilesystem:ClientWrite"]
                Resource: [!GetAtt FileSystem.Arn]
                Condition: {StringEquals: {"elasticfilesystem:AccessPointArn": !GetAtt Node7Directory.Arn}}
  Node7Task:
    Type: AWS::ECS::TaskDefinition
    Condition: HasNode7
    Properties:
      TaskRoleArn: !GetAtt Node7Role.Arn
      Volumes:
        - Name: data
          EFSVolumeConfiguration:
            FilesystemId: !Ref FileSystem
            TransitEncryption: ENABLED
            AuthorizationConfig: {AccessPointId: !Ref Node7Directory, IAM: ENABLED}
      Family: !Sub "${Name}-node-7"
      RequiresCompatibilities: [FARGATE]
      NetworkMode: awsvpc
      Cpu: !Ref NodeCpu
      Memory: !Ref NodeMemory
      RuntimePlatform: {OperatingSystemFamily: LINUX, CpuArchitecture: !Ref Architecture}
      ExecutionRoleArn: !GetAtt NodesExecutionRole.Arn
      ContainerDefinitions:
        - Name: forebay
          Image: !Ref Image
          Essential: true
          User: "6379:6379"
          ReadonlyRootFilesystem: true
          LinuxParameters: {Capabilities: {Add: [], Drop: [ALL]}}
          StopTimeout: 120
          Ulimits: [{Name: nofile, SoftLimit: 131072, HardLimit: 131072}]
          DockerLabels: {restart: !Ref RestartMarker}
          LogConfiguration:
            LogDriver: awslogs
            Options: {awslogs-group: !Ref NodesLogs, awslogs-region: !Ref "AWS::Region", awslogs-stream-prefix: nodes, mode: non-blocking}
          Secrets:
            - Name: FOREBAY_REQUIREPASS
              ValueFrom: !If
                - IsPasswordALast
                - !If [HasExistingPasswordKey, !Sub "${ExistingPasswordSecretArn}:${ExistingPasswordKey}::", !If [HasExistingPassword, !Ref ExistingPasswordSecretArn, !Ref ClientSecret]]
                - !Ref ClientSecretB
            - !If
              - UsesBothPasswords
              - Name: FOREBAY_OTHER_REQUIREPASS
                ValueFrom: !If
                  - IsPasswordALast
                  - !Ref ClientSecretB
                  - !If [HasExistingPasswordKey, !Sub "${ExistingPasswordSecretArn}:${ExistingPasswordKey}::", !If [HasExistingPassword, !Ref ExistingPasswordSecretArn, !Ref ClientSecret]]
              - !Ref AWS::NoValue
            - {Name: FOREBAY_CLUSTER_SECRET, ValueFrom: !If [IsSecretAFirst, !Ref ClusterSecretA, !Ref ClusterSecretB]}
            - !If
              - UsesBothSecrets
              - {Name: FOREBAY_OTHER_CLUSTER_SECRET, ValueFrom: !If [IsSecretAFirst, !Ref ClusterSecretB, !Ref ClusterSecretA]}
              - !Ref AWS::NoValue
            - !If
              - UsesPasswordLogin
              - Name: PGPASSWORD
                ValueFrom: !If
                  - CreatesDatabase
                  - !Sub "${DatabaseSecret}:password::"
                  - !If [HasPasswordKey, !Sub "${ExistingDatabaseSecretArn}:${ExistingDatabasePasswordKey}::", !Ref ExistingDatabaseSecretArn]
              - !Ref AWS::NoValue
            - !If [UsesKafkaPassword, {Name: FOREBAY_FEED_USER, ValueFrom: !Sub "${KafkaSecretArn}:username::"}, !Ref "AWS::NoValue"]
            - !If [UsesKafkaPassword, {Name: FOREBAY_FEED_PASSWORD, ValueFrom: !Sub "${KafkaSecretArn}:password::"}, !Ref "AWS::NoValue"]
          EntryPoint: [bash, -c, !FindInMap [Scripts, Bash, Start], start]
          Environment:
            - {Name: AWS_REGION, Value: !Ref "AWS::Region"}
            - {Name: FOREBAY_BIND, Value: 0.0.0.0}
            - {Name: FOREBAY_DISCOVER, Value: !Sub "cloudmap:${Name}.internal/nodes"}
            - {Name: FOREBAY_GRACE, Value: 20s}
            - {Name: FOREBAY_LOG_FORMAT, Value: json}
            - {Name: FOREBAY_ON_UNSURE, Value: !Ref OnUnsure}
            - Name: FOREBAY_ORIGIN
              Value: !If
                - CreatesDatabase
                - !If
                  - UsesIamLogin
                  - !Sub "postgres://forebay@${Database.Endpoint.Address}:5432/app?${DatabaseUrlParameters}&aws_iam=true"
                  - !If
                    - UsesSecretLogin
                    - !Sub "postgres://app@${Database.Endpoint.Address}:5432/app?${DatabaseUrlParameters}&aws_secret=${DatabaseSecret}"
                    - !Sub "postgres://app@${Database.Endpoint.Address}:5432/app?${DatabaseUrlParameters}"
                - !Sub
                  - "postgres://${ExistingDatabaseUser}@${ExistingDatabaseHost}:${ExistingDatabasePort}/${ExistingDatabaseName}?${DatabaseUrlParameters}${Login}"
                  - Login: !If
                      - UsesSecretLogin
                      - !Join ["%40", !Split ["@", !Join ["%2B", !Split ["+", !Sub "&aws_secret=${ExistingDatabaseSecretArn}"]]]]
                      - !If [UsesIamLogin, "&aws_iam=true", ""]
            - Name: FOREBAY_ORIGIN_REPLICA
              Value: !Join
                - " "
                - - !If
                    - HasReplica1
                    - !If
                      - UsesIamLogin
                      - !Sub "postgres://forebay@${Replica1.Endpoint.Address}:5432/app?${DatabaseUrlParameters}&aws_iam=true"
                      - !If
                        - UsesSecretLogin
                        - !Sub "postgres://app@${Replica1.Endpoint.Address}:5432/app?${DatabaseUrlParameters}&aws_secret=${DatabaseSecret}"
                        - !Sub "postgres://app@${Replica1.Endpoint.Address}:5432/app?${DatabaseUrlParameters}"
                    - !Ref AWS::NoValue
                  - !If
                    - HasReplica2
                    - !If
                      - UsesIamLogin
                      - !Sub "postgres://forebay@${Replica2.Endpoint.Address}:5432/app?${DatabaseUrlParameters}&aws_iam=true"
                      - !If
                        - UsesSecretLogin
                        - !Sub "postgres://app@${Replica2.Endpoint.Address}:5432/app?${DatabaseUrlParameters}&aws_secret=${DatabaseSecret}"
                        - !Sub "postgres://app@${Replica2.Endpoint.Address}:5432/app?${DatabaseUrlParameters}"
                    - !Ref AWS::NoValue
                  - !Ref ExistingReplicaUrls
            - {Name: FOREBAY_FEED_NAME, Value: !Join [_, !Split ["-", !Ref Name]]}
            - !If [HasKafka, {Name: FOREBAY_FEED_BROKERS, Value: !Ref KafkaBrokers}, !Ref "AWS::NoValue"]
            - !If [HasKafka, {Name: FOREBAY_FEED_TOPIC, Value: !Ref KafkaTopics}, !Ref "AWS::NoValue"]
            - !If [HasKafka, {Name: FOREBAY_FEED_TLS, Value: !Ref KafkaTls}, !Ref "AWS::NoValue"]
            - !If [UsesKafkaPassword, {Name: FOREBAY_FEED_SASL, Value: !Ref KafkaLogin}, !Ref "AWS::NoValue"]
            - !If [UsesKafkaIam, {Name: FOREBAY_FEED_TOKEN_COMMAND, Value: msk-token}, !Ref "AWS::NoValue"]
            - {Name: FOREBAY_TABLES, Value: !Ref Tables}
            - !If [HasQueries, {Name: FOREBAY_QUERIES, Value: "true"}, !Ref "AWS::NoValue"]
            - {Name: FOREBAY_PRESET, Value: !Ref Preset}
            - {Name: FOREBAY_PLACEMENT, Value: !Ref Placement}
            - {Name: FOREBAY_MIN_ACKS, Value: !Ref MinAcks}
            - {Name: FOREBAY_MAXMEMORY_POLICY, Value: !Ref MaxmemoryPolicy}
            - {Name: FOREBAY_SAVE, Value: !Ref SaveInterval}
            - !If [HasLog, {Name: FOREBAY_APPENDONLY, Value: "yes"}, !Ref "AWS::NoValue"]
            - !If [HasLog, {Name: FOREBAY_APPENDFSYNC, Value: !Ref AppendOnly}, !Ref "AWS::NoValue"]
            - !If [HasRemoveAfter, {Name: FOREBAY_REMOVE_AFTER, Value: !Ref RemoveAfter}, !Ref "AWS::NoValue"]
            - {Name: GROUPS_TOML, Value: !Ref Groups}
            - {Name: TASK_MEMORY_MIB, Value: !Ref NodeMemory}
            - {Name: FOREBAY_DATA_DIR, Value: /var/lib/forebay}
            - {Name: FOREBAY_BOOTSTRAP_EXPECT, Value: "1"}
            - !If
              - BalancesNodes
              - !If [HasRespName, {Name: FOREBAY_ANNOUNCE_ADDRESS, Value: !Sub "${RespName}:6379"}, {Name: FOREBAY_ANNOUNCE_ALONE, Value: "true"}]
              - !Ref AWS::NoValue
            - !If [BalancesNodes, {Name: FOREBAY_MAXCLIENTS, Value: "65000"}, !Ref "AWS::NoValue"]
          Command: [node]
          PortMappings:
            - {ContainerPort: 6380}
            - {ContainerPort: 2112}
            - {ContainerPort: 8001}
            - {ContainerPort: 7000}
            - !If [BalancesNodes, {ContainerPort: 9999}, !Ref "AWS::NoValue"]
            - !If [BalancesNodes, {ContainerPort: 6379}, !Ref "AWS::NoValue"]
          MountPoints: [{SourceVolume: data, ContainerPath: /var/lib/forebay}]
          HealthCheck:
            Command: [CMD, bash, -c, !FindInMap [Scripts, Bash, NodeHealth], health, "7", !Ref NodeStartSeconds]
            Interval: 5
            Timeout: 5
            Retries: 3
            StartPeriod: 300
  Node7Service:
    Type: AWS::ECS::Service
    Condition: HasNode7
    DependsOn: Node6Service
    Properties:
      ServiceName: !Sub "${Name}-node-7"
      Cluster: !If [CreatesCluster, !Ref Cluster, !Ref ExistingClusterName]
      TaskDefinition: !Ref Node7Task
      DesiredCount: 1
      PropagateTags: SERVICE
      AvailabilityZoneRebalancing: DISABLED
      HealthCheckGracePeriodSeconds: !Ref NodeStartSeconds
      DeploymentConfiguration: {MinimumHealthyPercent: 0, MaximumPercent: 100, DeploymentCircuitBreaker: {Enable: true, Rollback: true}}
      CapacityProviderStrategy: [{CapacityProvider: FARGATE, Weight: 1}]
      NetworkConfiguration:
        AwsvpcConfiguration: {Subnets: [!If [CreatesVpc, !Ref PrivateSubnet1, !Ref ExistingSubnet1]], SecurityGroups: [!Ref NodesGroup], AssignPublicIp: DISABLED}
      # ECS removes a service's load balancers only for an empty list.
      LoadBalancers: !If
        - BalancesNodes
        - [{TargetGroupArn: !Ref HttpTargets, ContainerName: forebay, ContainerPort: 9999}, {TargetGroupArn: !Ref RespTargets, ContainerName: forebay, ContainerPort: 6379}]
        - []
      ServiceRegistries: [{RegistryArn: !GetAtt NodesRegistry.Arn}]

  # ---- node 8 ----

  Node8Directory:
    Type: AWS::EFS::AccessPoint
    Condition: HasNode8
    Properties:
      FileSystemId: !Ref FileSystem
      PosixUser: {Uid: "6379", Gid: "6379"}
      RootDirectory:
        Path: !Join ["", [/node-8-generation-, !Select [7, !Ref NodeGenerations]]]
        CreationInfo: {OwnerUid: "6379", OwnerGid: "6379", Permissions: "700"}
  Node8Role:
    Type: AWS::IAM::Role
    Condition: HasNode8
    Properties:
      AssumeRolePolicyDocument:
        Version: "2012-10-17"
        Statement:
          - Effect: Allow
            Principal: {Service: ecs-tasks.amazonaws.com}
            Action: ["sts:AssumeRole"]
            Condition:
              StringEquals: {"aws:SourceAccount": !Ref "AWS::AccountId"}
              ArnLike: {"aws:SourceArn": !Sub "arn:${AWS::Partition}:ecs:${AWS::Region}:${AWS::AccountId}:*"}
      Policies:
        - PolicyName: run
          PolicyDocument:
            Version: "2012-10-17"
            Statement:
              - Effect: Allow
                Action: ["servicediscovery:DiscoverInstances"]
                Resource: ["*"]
                Condition:
                  StringEquals: {"servicediscovery:NamespaceName": !Sub "${Name}.internal", "servicediscovery:ServiceName": nodes}
              - !If
                - UsesKafkaIam
                - Effect: Allow
                  Action: ["kafka-cluster:Connect", "kafka-cluster:DescribeTopic", "kafka-cluster:ReadData"]
                  Resource:
                    - !Ref KafkaClusterArn
                    - !Join [":topic/", !Split [":cluster/", !Sub "${KafkaClusterArn}/${KafkaTopicPrefix}*"]]
                - !Ref AWS::NoValue
              - !If
                - UsesIamLogin
                - Effect: Allow
                  Action: ["rds-db:connect"]
                  Resource: !If
                    - CreatesDatabase
                    - - !Sub "arn:${AWS::Partition}:rds-db:${AWS::Region}:${AWS::AccountId}:dbuser:${Database.DbiResourceId}/forebay"
                      - !If [HasReplica1, !Sub "arn:${AWS::Partition}:rds-db:${AWS::Region}:${AWS::AccountId}:dbuser:${Replica1.DbiResourceId}/forebay", !Ref "AWS::NoValue"]
                      - !If [HasReplica2, !Sub "arn:${AWS::Partition}:rds-db:${AWS::Region}:${AWS::AccountId}:dbuser:${Replica2.DbiResourceId}/forebay", !Ref "AWS::NoValue"]
                    - !Split [",", !Ref ExistingDatabaseUserArns]
                - !Ref AWS::NoValue
              - !If
                - UsesSecretLogin
                - Effect: Allow
                  Action: ["secretsmanager:GetSecretValue"]
                  Resource: [!If [CreatesDatabase, !Ref DatabaseSecret, !Ref ExistingDatabaseSecretArn]]
                - !Ref AWS::NoValue
              - !If
                - NodesUseKmsKey
                - Effect: Allow
                  Action: ["kms:Decrypt"]
                  Resource: [!Ref ExistingDatabaseKmsKeyArn]
                  Condition: {StringEquals: {"kms:ViaService": !Sub "secretsmanager.${AWS::Region}.amazonaws.com"}}
                - !Ref AWS::NoValue
              - Effect: Allow
                Action: ["elasticfilesystem:ClientMount", "elasticfilesystem:ClientWrite"]
                Resource: [!GetAtt FileSystem.Arn]
                Condition: {StringEquals: {"elasticfilesystem:AccessPointArn": !GetAtt Node8Directory.Arn}}
  Node8Task:
    Type: AWS::ECS::TaskDefinition
    Condition: HasNode8
    Properties:
      TaskRoleArn: !GetAtt Node8Role.Arn
      Volumes:
        - Name: data
          EFSVolumeConfiguration:
            FilesystemId: !Ref FileSystem
            TransitEncryption: ENABLED
            AuthorizationConfig: {AccessPointId: !Ref Node8Directory, IAM: ENABLED}
      Family: !Sub "${Name}-node-8"
      RequiresCompatibilities: [FARGATE]
      NetworkMode: awsvpc
      Cpu: !Ref NodeCpu
      Memory: !Ref NodeMemory
      RuntimePlatform: {OperatingSystemFamily: LINUX, CpuArchitecture: !Ref Architecture}
      ExecutionRoleArn: !GetAtt NodesExecutionRole.Arn
      ContainerDefinitions:
        - Name: forebay
          Image: !Ref Image
          Essential: true
          User: "6379:6379"
          ReadonlyRootFilesystem: true
          LinuxParameters: {Capabilities: {Add: [], Drop: [ALL]}}
          StopTimeout: 120
          Ulimits: [{Name: nofile, SoftLimit: 131072, HardLimit: 131072}]
          DockerLabels: {restart: !Ref RestartMarker}
          LogConfiguration:
            LogDriver: awslogs
            Options: {awslogs-group: !Ref NodesLogs, awslogs-region: !Ref "AWS::Region", awslogs-stream-prefix: nodes, mode: non-blocking}
          Secrets:
            - Name: FOREBAY_REQUIREPASS
              ValueFrom: !If
                - IsPasswordALast
                - !If [HasExistingPasswordKey, !Sub "${ExistingPasswordSecretArn}:${ExistingPasswordKey}::", !If [HasExistingPassword, !Ref ExistingPasswordSecretArn, !Ref ClientSecret]]
                - !Ref ClientSecretB
            - !If
              - UsesBothPasswords
              - Name: FOREBAY_OTHER_REQUIREPASS
                ValueFrom: !If
                  - IsPasswordALast
                  - !Ref ClientSecretB
                  - !If [HasExistingPasswordKey, !Sub "${ExistingPasswordSecretArn}:${ExistingPasswordKey}::", !If [HasExistingPassword, !Ref ExistingPasswordSecretArn, !Ref ClientSecret]]
              - !Ref AWS::NoValue
            - {Name: FOREBAY_CLUSTER_SECRET, ValueFrom: !If [IsSecretAFirst, !Ref ClusterSecretA, !Ref ClusterSecretB]}
            - !If
              - UsesBothSecrets
              - {Name: FOREBAY_OTHER_CLUSTER_SECRET, ValueFrom: !If [IsSecretAFirst, !Ref ClusterSecretB, !Ref ClusterSecretA]}
              - !Ref AWS::NoValue
            - !If
              - UsesPasswordLogin
              - Name: PGPASSWORD
                ValueFrom: !If
                  - CreatesDatabase
                  - !Sub "${DatabaseSecret}:password::"
                  - !If [HasPasswordKey, !Sub "${ExistingDatabaseSecretArn}:${ExistingDatabasePasswordKey}::", !Ref ExistingDatabaseSecretArn]
              - !Ref AWS::NoValue
            - !If [UsesKafkaPassword, {Name: FOREBAY_FEED_USER, ValueFrom: !Sub "${KafkaSecretArn}:username::"}, !Ref "AWS::NoValue"]
            - !If [UsesKafkaPassword, {Name: FOREBAY_FEED_PASSWORD, ValueFrom: !Sub "${KafkaSecretArn}:password::"}, !Ref "AWS::NoValue"]
          EntryPoint: [bash, -c, !FindInMap [Scripts, Bash, Start], start]
          Environment:
            - {Name: AWS_REGION, Value: !Ref "AWS::Region"}
            - {Name: FOREBAY_BIND, Value: 0.0.0.0}
            - {Name: FOREBAY_DISCOVER, Value: !Sub "cloudmap:${Name}.internal/nodes"}
            - {Name: FOREBAY_GRACE, Value: 20s}
            - {Name: FOREBAY_LOG_FORMAT, Value: json}
            - {Name: FOREBAY_ON_UNSURE, Value: !Ref OnUnsure}
            - Name: FOREBAY_ORIGIN
              Value: !If
                - CreatesDatabase
                - !If
                  - UsesIamLogin
                  - !Sub "postgres://forebay@${Database.Endpoint.Address}:5432/app?${DatabaseUrlParameters}&aws_iam=true"
                  - !If
                    - UsesSecretLogin
                    - !Sub "postgres://app@${Database.Endpoint.Address}:5432/app?${DatabaseUrlParameters}&aws_secret=${DatabaseSecret}"
                    - !Sub "postgres://app@${Database.Endpoint.Address}:5432/app?${DatabaseUrlParameters}"
                - !Sub
                  - "postgres://${ExistingDatabaseUser}@${ExistingDatabaseHost}:${ExistingDatabasePort}/${ExistingDatabaseName}?${DatabaseUrlParameters}${Login}"
                  - Login: !If
                      - UsesSecretLogin
                      - !Join ["%40", !Split ["@", !Join ["%2B", !Split ["+", !Sub "&aws_secret=${ExistingDatabaseSecretArn}"]]]]
                      - !If [UsesIamLogin, "&aws_iam=true", ""]
            - Name: FOREBAY_ORIGIN_REPLICA
              Value: !Join
                - " "
                - - !If
                    - HasReplica1
                    - !If
                      - UsesIamLogin
                      - !Sub "postgres://forebay@${Replica1.Endpoint.Address}:5432/app?${DatabaseUrlParameters}&aws_iam=true"
                      - !If
                        - UsesSecretLogin
                        - !Sub "postgres://app@${Replica1.Endpoint.Address}:5432/app?${DatabaseUrlParameters}&aws_secret=${DatabaseSecret}"
                        - !Sub "postgres://app@${Replica1.Endpoint.Address}:5432/app?${DatabaseUrlParameters}"
                    - !Ref AWS::NoValue
                  - !If
                    - HasReplica2
                    - !If
                      - UsesIamLogin
                      - !Sub "postgres://forebay@${Replica2.Endpoint.Address}:5432/app?${DatabaseUrlParameters}&aws_iam=true"
                      - !If
                        - UsesSecretLogin
                        - !Sub "postgres://app@${Replica2.Endpoint.Address}:5432/app?${DatabaseUrlParameters}&aws_secret=${DatabaseSecret}"
                        - !Sub "postgres://app@${Replica2.Endpoint.Address}:5432/app?${DatabaseUrlParameters}"
                    - !Ref AWS::NoValue
                  - !Ref ExistingReplicaUrls
            - {Name: FOREBAY_FEED_NAME, Value: !Join [_, !Split ["-", !Ref Name]]}
            - !If [HasKafka, {Name: FOREBAY_FEED_BROKERS, Value: !Ref KafkaBrokers}, !Ref "AWS::NoValue"]
            - !If [HasKafka, {Name: FOREBAY_FEED_TOPIC, Value: !Ref KafkaTopics}, !Ref "AWS::NoValue"]
            - !If [HasKafka, {Name: FOREBAY_FEED_TLS, Value: !Ref KafkaTls}, !Ref "AWS::NoValue"]
            - !If [UsesKafkaPassword, {Name: FOREBAY_FEED_SASL, Value: !Ref KafkaLogin}, !Ref "AWS::NoValue"]
            - !If [UsesKafkaIam, {Name: FOREBAY_FEED_TOKEN_COMMAND, Value: msk-token}, !Ref "AWS::NoValue"]
            - {Name: FOREBAY_TABLES, Value: !Ref Tables}
            - !If [HasQueries, {Name: FOREBAY_QUERIES, Value: "true"}, !Ref "AWS::NoValue"]
            - {Name: FOREBAY_PRESET, Value: !Ref Preset}
            - {Name: FOREBAY_PLACEMENT, Value: !Ref Placement}
            - {Name: FOREBAY_MIN_ACKS, Value: !Ref MinAcks}
            - {Name: FOREBAY_MAXMEMORY_POLICY, Value: !Ref MaxmemoryPolicy}
            - {Name: FOREBAY_SAVE, Value: !Ref SaveInterval}
            - !If [HasLog, {Name: FOREBAY_APPENDONLY, Value: "yes"}, !Ref "AWS::NoValue"]
            - !If [HasLog, {Name: FOREBAY_APPENDFSYNC, Value: !Ref AppendOnly}, !Ref "AWS::NoValue"]
            - !If [HasRemoveAfter, {Name: FOREBAY_REMOVE_AFTER, Value: !Ref RemoveAfter}, !Ref "AWS::NoValue"]
            - {Name: GROUPS_TOML, Value: !Ref Groups}
            - {Name: TASK_MEMORY_MIB, Value: !Ref NodeMemory}
            - {Name: FOREBAY_DATA_DIR, Value: /var/lib/forebay}
            - {Name: FOREBAY_BOOTSTRAP_EXPECT, Value: "1"}
            - !If
              - BalancesNodes
              - !If [HasRespName, {Name: FOREBAY_ANNOUNCE_ADDRESS, Value: !Sub "${RespName}:6379"}, {Name: FOREBAY_ANNOUNCE_ALONE, Value: "true"}]
              - !Ref AWS::NoValue
            - !If [BalancesNodes, {Name: FOREBAY_MAXCLIENTS, Value: "65000"}, !Ref "AWS::NoValue"]
          Command: [node]
          PortMappings:
            - {ContainerPort: 6380}
            - {ContainerPort: 2112}
            - {ContainerPort: 8001}
            - {ContainerPort: 7000}
            - !If [BalancesNodes, {ContainerPort: 9999}, !Ref "AWS::NoValue"]
            - !If [BalancesNodes, {ContainerPort: 6379}, !Ref "AWS::NoValue"]
          MountPoints: [{SourceVolume: data, ContainerPath: /var/lib/forebay}]
          HealthCheck:
            Command: [CMD, bash, -c, !FindInMap [Scripts, Bash, NodeHealth], health, "8", !Ref NodeStartSeconds]
            Interval: 5
            Timeout: 5
            Retries: 3
            StartPeriod: 300
  Node8Service:
    Type: AWS::ECS::Service
    Condition: HasNode8
    DependsOn: Node7Service
    Properties:
      ServiceName: !Sub "${Name}-node-8"
      Cluster: !If [CreatesCluster, !Ref Cluster, !Ref ExistingClusterName]
      TaskDefinition: !Ref Node8Task
      DesiredCount: 1
      PropagateTags: SERVICE
      AvailabilityZoneRebalancing: DISABLED
      HealthCheckGracePeriodSeconds: !Ref NodeStartSeconds
      DeploymentConfiguration: {MinimumHealthyPercent: 0, MaximumPercent: 100, DeploymentCircuitBreaker: {Enable: true, Rollback: true}}
      CapacityProviderStrategy: [{CapacityProvider: FARGATE, Weight: 1}]
      NetworkConfiguration:
        AwsvpcConfiguration: {Subnets: [!If [CreatesVpc, !Ref PrivateSubnet2, !Ref ExistingSubnet2]], SecurityGroups: [!Ref NodesGroup], AssignPublicIp: DISABLED}
      # ECS removes a service's load balancers only for an empty list.
      LoadBalancers: !If
        - BalancesNodes
        - [{TargetGroupArn: !Ref HttpTargets, ContainerName: forebay, ContainerPort: 9999}, {TargetGroupArn: !Ref RespTargets, ContainerName: forebay, ContainerPort: 6379}]
        - []
      ServiceRegistries: [{RegistryArn: !GetAtt NodesRegistry.Arn}]

  # ---- node 9 ----

  Node9Directory:
    Type: AWS::EFS::AccessPoint
    Condition: HasNode9
    Properties:
      FileSystemId: !Ref FileSystem
      PosixUser: {Uid: "6379", Gid: "6379"}
      RootDirectory:
        Path: !Join ["", [/node-9-generation-, !Select [8, !Ref NodeGenerations]]]
        CreationInfo: {OwnerUid: "6379", OwnerGid: "6379", Permissions: "700"}
  Node9Role:
    Type: AWS::IAM::Role
    Condition: HasNode9
    Properties:
      AssumeRolePolicyDocument:
        Version: "2012-10-17"
        Statement:
          - Effect: Allow
            Principal: {Service: ecs-tasks.amazonaws.com}
            Action: ["sts:AssumeRole"]
            Condition:
              StringEquals: {"aws:SourceAccount": !Ref "AWS::AccountId"}
              ArnLike: {"aws:SourceArn": !Sub "arn:${AWS::Partition}:ecs:${AWS::Region}:${AWS::AccountId}:*"}
      Policies:
        - PolicyName: run
          PolicyDocument:
            Version: "2012-10-17"
            Statement:
              - Effect: Allow
                Action: ["servicediscovery:DiscoverInstances"]
                Resource: ["*"]
                Condition:
                  StringEquals: {"servicediscovery:NamespaceName": !Sub "${Name}.internal", "servicediscovery:ServiceName": nodes}
              - !If
                - UsesKafkaIam
                - Effect: Allow
                  Action: ["kafka-cluster:Connect", "kafka-cluster:DescribeTopic", "kafka-cluster:ReadData"]
                  Resource:
                    - !Ref KafkaClusterArn
                    - !Join [":topic/", !Split [":cluster/", !Sub "${KafkaClusterArn}/${KafkaTopicPrefix}*"]]
                - !Ref AWS::NoValue
              - !If
                - UsesIamLogin
                - Effect: Allow
                  Action: ["rds-db:connect"]
                  Resource: !If
                    - CreatesDatabase
                    - - !Sub "arn:${AWS::Partition}:rds-db:${AWS::Region}:${AWS::AccountId}:dbuser:${Database.DbiResourceId}/forebay"
                      - !If [HasReplica1, !Sub "arn:${AWS::Partition}:rds-db:${AWS::Region}:${AWS::AccountId}:dbuser:${Replica1.DbiResourceId}/forebay", !Ref "AWS::NoValue"]
                      - !If [HasReplica2, !Sub "arn:${AWS::Partition}:rds-db:${AWS::Region}:${AWS::AccountId}:dbuser:${Replica2.DbiResourceId}/forebay", !Ref "AWS::NoValue"]
                    - !Split [",", !Ref ExistingDatabaseUserArns]
                - !Ref AWS::NoValue
              - !If
                - UsesSecretLogin
                - Effect: Allow
                  Action: ["secretsmanager:GetSecretValue"]
                  Resource: [!If [CreatesDatabase, !Ref DatabaseSecret, !Ref ExistingDatabaseSecretArn]]
                - !Ref AWS::NoValue
              - !If
                - NodesUseKmsKey
                - Effect: Allow
                  Action: ["kms:Decrypt"]
                  Resource: [!Ref ExistingDatabaseKmsKeyArn]
                  Condition: {StringEquals: {"kms:ViaService": !Sub "secretsmanager.${AWS::Region}.amazonaws.com"}}
                - !Ref AWS::NoValue
              - Effect: Allow
                Action: ["elasticfilesystem:ClientMount", "elasticfilesystem:ClientWrite"]
                Resource: [!GetAtt FileSystem.Arn]
                Condition: {StringEquals: {"elasticfilesystem:AccessPointArn": !GetAtt Node9Directory.Arn}}
  Node9Task:
    Type: AWS::ECS::TaskDefinition
    Condition: HasNode9
    Properties:
      TaskRoleArn: !GetAtt Node9Role.Arn
      Volumes:
        - Name: data
          EFSVolumeConfiguration:
            FilesystemId: !Ref FileSystem
            TransitEncryption: ENABLED
            AuthorizationConfig: {AccessPointId: !Ref Node9Directory, IAM: ENABLED}
      Family: !Sub "${Name}-node-9"
      RequiresCompatibilities: [FARGATE]
      NetworkMode: awsvpc
      Cpu: !Ref NodeCpu
      Memory: !Ref NodeMemory
      RuntimePlatform: {OperatingSystemFamily: LINUX, CpuArchitecture: !Ref Architecture}
      ExecutionRoleArn: !GetAtt NodesExecutionRole.Arn
      ContainerDefinitions:
        - Name: forebay
          Image: !Ref Image
          Essential: true
          User: "6379:6379"
          ReadonlyRootFilesystem: true
          LinuxParameters: {Capabilities: {Add: [], Drop: [ALL]}}
          StopTimeout: 120
          Ulimits: [{Name: nofile, SoftLimit: 131072, HardLimit: 131072}]
          DockerLabels: {restart: !Ref RestartMarker}
          LogConfiguration:
            LogDriver: awslogs
            Options: {awslogs-group: !Ref NodesLogs, awslogs-region: !Ref "AWS::Region", awslogs-stream-prefix: nodes, mode: non-blocking}
          Secrets:
            - Name: FOREBAY_REQUIREPASS
              ValueFrom: !If
                - IsPasswordALast
                - !If [HasExistingPasswordKey, !Sub "${ExistingPasswordSecretArn}:${ExistingPasswordKey}::", !If [HasExistingPassword, !Ref ExistingPasswordSecretArn, !Ref ClientSecret]]
                - !Ref ClientSecretB
            - !If
              - UsesBothPasswords
              - Name: FOREBAY_OTHER_REQUIREPASS
                ValueFrom: !If
                  - IsPasswordALast
                  - !Ref ClientSecretB
                  - !If [HasExistingPasswordKey, !Sub "${ExistingPasswordSecretArn}:${ExistingPasswordKey}::", !If [HasExistingPassword, !Ref ExistingPasswordSecretArn, !Ref ClientSecret]]
              - !Ref AWS::NoValue
            - {Name: FOREBAY_CLUSTER_SECRET, ValueFrom: !If [IsSecretAFirst, !Ref ClusterSecretA, !Ref ClusterSecretB]}
            - !If
              - UsesBothSecrets
              - {Name: FOREBAY_OTHER_CLUSTER_SECRET, ValueFrom: !If [IsSecretAFirst, !Ref ClusterSecretB, !Ref ClusterSecretA]}
              - !Ref AWS::NoValue
            - !If
              - UsesPasswordLogin
              - Name: PGPASSWORD
                ValueFrom: !If
                  - CreatesDatabase
                  - !Sub "${DatabaseSecret}:password::"
                  - !If [HasPasswordKey, !Sub "${ExistingDatabaseSecretArn}:${ExistingDatabasePasswordKey}::", !Ref ExistingDatabaseSecretArn]
              - !Ref AWS::NoValue
            - !If [UsesKafkaPassword, {Name: FOREBAY_FEED_USER, ValueFrom: !Sub "${KafkaSecretArn}:username::"}, !Ref "AWS::NoValue"]
            - !If [UsesKafkaPassword, {Name: FOREBAY_FEED_PASSWORD, ValueFrom: !Sub "${KafkaSecretArn}:password::"}, !Ref "AWS::NoValue"]
          EntryPoint: [bash, -c, !FindInMap [Scripts, Bash, Start], start]
          Environment:
            - {Name: AWS_REGION, Value: !Ref "AWS::Region"}
            - {Name: FOREBAY_BIND, Value: 0.0.0.0}
            - {Name: FOREBAY_DISCOVER, Value: !Sub "cloudmap:${Name}.internal/nodes"}
            - {Name: FOREBAY_GRACE, Value: 20s}
            - {Name: FOREBAY_LOG_FORMAT, Value: json}
            - {Name: FOREBAY_ON_UNSURE, Value: !Ref OnUnsure}
            - Name: FOREBAY_ORIGIN
              Value: !If
                - CreatesDatabase
                - !If
                  - UsesIamLogin
                  - !Sub "postgres://forebay@${Database.Endpoint.Address}:5432/app?${DatabaseUrlParameters}&aws_iam=true"
                  - !If
                    - UsesSecretLogin
                    - !Sub "postgres://app@${Database.Endpoint.Address}:5432/app?${DatabaseUrlParameters}&aws_secret=${DatabaseSecret}"
                    - !Sub "postgres://app@${Database.Endpoint.Address}:5432/app?${DatabaseUrlParameters}"
                - !Sub
                  - "postgres://${ExistingDatabaseUser}@${ExistingDatabaseHost}:${ExistingDatabasePort}/${ExistingDatabaseName}?${DatabaseUrlParameters}${Login}"
                  - Login: !If
                      - UsesSecretLogin
                      - !Join ["%40", !Split ["@", !Join ["%2B", !Split ["+", !Sub "&aws_secret=${ExistingDatabaseSecretArn}"]]]]
                      - !If [UsesIamLogin, "&aws_iam=true", ""]
            - Name: FOREBAY_ORIGIN_REPLICA
              Value: !Join
                - " "
                - - !If
                    - HasReplica1
                    - !If
                      - UsesIamLogin
                      - !Sub "postgres://forebay@${Replica1.Endpoint.Address}:5432/app?${DatabaseUrlParameters}&aws_iam=true"
                      - !If
                        - UsesSecretLogin
                        - !Sub "postgres://app@${Replica1.Endpoint.Address}:5432/app?${DatabaseUrlParameters}&aws_secret=${DatabaseSecret}"
                        - !Sub "postgres://app@${Replica1.Endpoint.Address}:5432/app?${DatabaseUrlParameters}"
                    - !Ref AWS::NoValue
                  - !If
                    - HasReplica2
                    - !If
                      - UsesIamLogin
                      - !Sub "postgres://forebay@${Replica2.Endpoint.Address}:5432/app?${DatabaseUrlParameters}&aws_iam=true"
                      - !If
                        - UsesSecretLogin
                        - !Sub "postgres://app@${Replica2.Endpoint.Address}:5432/app?${DatabaseUrlParameters}&aws_secret=${DatabaseSecret}"
                        - !Sub "postgres://app@${Replica2.Endpoint.Address}:5432/app?${DatabaseUrlParameters}"
                    - !Ref AWS::NoValue
                  - !Ref ExistingReplicaUrls
            - {Name: FOREBAY_FEED_NAME, Value: !Join [_, !Split ["-", !Ref Name]]}
            - !If [HasKafka, {Name: FOREBAY_FEED_BROKERS, Value: !Ref KafkaBrokers}, !Ref "AWS::NoValue"]
            - !If [HasKafka, {Name: FOREBAY_FEED_TOPIC, Value: !Ref KafkaTopics}, !Ref "AWS::NoValue"]
            - !If [HasKafka, {Name: FOREBAY_FEED_TLS, Value: !Ref KafkaTls}, !Ref "AWS::NoValue"]
            - !If [UsesKafkaPassword, {Name: FOREBAY_FEED_SASL, Value: !Ref KafkaLogin}, !Ref "AWS::NoValue"]
            - !If [UsesKafkaIam, {Name: FOREBAY_FEED_TOKEN_COMMAND, Value: msk-token}, !Ref "AWS::NoValue"]
            - {Name: FOREBAY_TABLES, Value: !Ref Tables}
            - !If [HasQueries, {Name: FOREBAY_QUERIES, Value: "true"}, !Ref "AWS::NoValue"]
            - {Name: FOREBAY_PRESET, Value: !Ref Preset}
            - {Name: FOREBAY_PLACEMENT, Value: !Ref Placement}
            - {Name: FOREBAY_MIN_ACKS, Value: !Ref MinAcks}
            - {Name: FOREBAY_MAXMEMORY_POLICY, Value: !Ref MaxmemoryPolicy}
            - {Name: FOREBAY_SAVE, Value: !Ref SaveInterval}
            - !If [HasLog, {Name: FOREBAY_APPENDONLY, Value: "yes"}, !Ref "AWS::NoValue"]
            - !If [HasLog, {Name: FOREBAY_APPENDFSYNC, Value: !Ref AppendOnly}, !Ref "AWS::NoValue"]
            - !If [HasRemoveAfter, {Name: FOREBAY_REMOVE_AFTER, Value: !Ref RemoveAfter}, !Ref "AWS::NoValue"]
            - {Name: GROUPS_TOML, Value: !Ref Groups}
            - {Name: TASK_MEMORY_MIB, Value: !Ref NodeMemory}
            - {Name: FOREBAY_DATA_DIR, Value: /var/lib/forebay}
            - {Name: FOREBAY_BOOTSTRAP_EXPECT, Value: "1"}
            - !If
              - BalancesNodes
              - !If [HasRespName, {Name: FOREBAY_ANNOUNCE_ADDRESS, Value: !Sub "${RespName}:6379"}, {Name: FOREBAY_ANNOUNCE_ALONE, Value: "true"}]
              - !Ref AWS::NoValue
            - !If [BalancesNodes, {Name: FOREBAY_MAXCLIENTS, Value: "65000"}, !Ref "AWS::NoValue"]
          Command: [node]
          PortMappings:
            - {ContainerPort: 6380}
            - {ContainerPort: 2112}
            - {ContainerPort: 8001}
            - {ContainerPort: 7000}
            - !If [BalancesNodes, {ContainerPort: 9999}, !Ref "AWS::NoValue"]
            - !If [BalancesNodes, {ContainerPort: 6379}, !Ref "AWS::NoValue"]
          MountPoints: [{SourceVolume: data, ContainerPath: /var/lib/forebay}]
          HealthCheck:
            Command: [CMD, bash, -c, !FindInMap [Scripts, Bash, NodeHealth], health, "9", !Ref NodeStartSeconds]
            Interval: 5
            Timeout: 5
            Retries: 3
            StartPeriod: 300
  Node9Service:
    Type: AWS::ECS::Service
    Condition: HasNode9
    DependsOn: Node8Service
    Properties:
      ServiceName: !Sub "${Name}-node-9"
      Cluster: !If [CreatesCluster, !Ref Cluster, !Ref ExistingClusterName]
      TaskDefinition: !Ref Node9Task
      DesiredCount: 1
      PropagateTags: SERVICE
      AvailabilityZoneRebalancing: DISABLED
      HealthCheckGracePeriodSeconds: !Ref NodeStartSeconds
      DeploymentConfiguration: {MinimumHealthyPercent: 0, MaximumPercent: 100, DeploymentCircuitBreaker: {Enable: true, Rollback: true}}
      CapacityProviderStrategy: [{CapacityProvider: !If [UsesSpot, FARGATE_SPOT, FARGATE], Weight: 1}]
      NetworkConfiguration:
        AwsvpcConfiguration: {Subnets: [!If [CreatesVpc, !Ref PrivateSubnet3, !Ref ExistingSubnet3]], SecurityGroups: [!Ref NodesGroup], AssignPublicIp: DISABLED}
      # ECS removes a service's load balancers only for an empty list.
      LoadBalancers: !If
        - BalancesNodes
        - [{TargetGroupArn: !Ref HttpTargets, ContainerName: forebay, ContainerPort: 9999}, {TargetGroupArn: !Ref RespTargets, ContainerName: forebay, ContainerPort: 6379}]
        - []
      ServiceRegistries: [{RegistryArn: !GetAtt NodesRegistry.Arn}]

  # ---- node 10 ----

  Node10Directory:
    Type: AWS::EFS::AccessPoint
    Condition: HasNode10
    Properties:
      FileSystemId: !Ref FileSystem
      PosixUser: {Uid: "6379", Gid: "6379"}
      RootDirectory:
        Path: !Join ["", [/node-10-generation-, !Select [9, !Ref NodeGenerations]]]
        CreationInfo: {OwnerUid: "6379", OwnerGid: "6379", Permissions: "700"}
  Node10Role:
    Type: AWS::IAM::Role
    Condition: HasNode10
    Properties:
      AssumeRolePolicyDocument:
        Version: "2012-10-17"
        Statement:
          - Effect: Allow
            Principal: {Service: ecs-tasks.amazonaws.com}
            Action: ["sts:AssumeRole"]
            Condition:
              StringEquals: {"aws:SourceAccount": !Ref "AWS::AccountId"}
              ArnLike: {"aws:SourceArn": !Sub "arn:${AWS::Partition}:ecs:${AWS::Region}:${AWS::AccountId}:*"}
      Policies:
        - PolicyName: run
          PolicyDocument:
            Version: "2012-10-17"
            Statement:
              - Effect: Allow
                Action: ["servicediscovery:DiscoverInstances"]
                Resource: ["*"]
                Condition:
                  StringEquals: {"servicediscovery:NamespaceName": !Sub "${Name}.internal", "servicediscovery:ServiceName": nodes}
              - !If
                - UsesKafkaIam
                - Effect: Allow
                  Action: ["kafka-cluster:Connect", "kafka-cluster:DescribeTopic", "kafka-cluster:ReadData"]
                  Resource:
                    - !Ref KafkaClusterArn
                    - !Join [":topic/", !Split [":cluster/", !Sub "${KafkaClusterArn}/${KafkaTopicPrefix}*"]]
                - !Ref AWS::NoValue
              - !If
                - UsesIamLogin
                - Effect: Allow
                  Action: ["rds-db:connect"]
                  Resource: !If
                    - CreatesDatabase
                    - - !Sub "arn:${AWS::Partition}:rds-db:${AWS::Region}:${AWS::AccountId}:dbuser:${Database.DbiResourceId}/forebay"
                      - !If [HasReplica1, !Sub "arn:${AWS::Partition}:rds-db:${AWS::Region}:${AWS::AccountId}:dbuser:${Replica1.DbiResourceId}/forebay", !Ref "AWS::NoValue"]
                      - !If [HasReplica2, !Sub "arn:${AWS::Partition}:rds-db:${AWS::Region}:${AWS::AccountId}:dbuser:${Replica2.DbiResourceId}/forebay", !Ref "AWS::NoValue"]
                    - !Split [",", !Ref ExistingDatabaseUserArns]
                - !Ref AWS::NoValue
              - !If
                - UsesSecretLogin
                - Effect: Allow
                  Action: ["secretsmanager:GetSecretValue"]
                  Resource: [!If [CreatesDatabase, !Ref DatabaseSecret, !Ref ExistingDatabaseSecretArn]]
                - !Ref AWS::NoValue
              - !If
                - NodesUseKmsKey
                - Effect: Allow
                  Action: ["kms:Decrypt"]
                  Resource: [!Ref ExistingDatabaseKmsKeyArn]
                  Condition: {StringEquals: {"kms:ViaService": !Sub "secretsmanager.${AWS::Region}.amazonaws.com"}}
                - !Ref AWS::NoValue
              - Effect: Allow
                Action: ["elasticfilesystem:ClientMount", "elasticfilesystem:ClientWrite"]
                Resource: [!GetAtt FileSystem.Arn]
                Condition: {StringEquals: {"elasticfilesystem:AccessPointArn": !GetAtt Node10Directory.Arn}}
  Node10Task:
    Type: AWS::ECS::TaskDefinition
    Condition: HasNode10
    Properties:
      TaskRoleArn: !GetAtt Node10Role.Arn
      Volumes:
        - Name: data
          EFSVolumeConfiguration:
            FilesystemId: !Ref FileSystem
            TransitEncryption: ENABLED
            AuthorizationConfig: {AccessPointId: !Ref Node10Directory, IAM: ENABLED}
      Family: !Sub "${Name}-node-10"
      RequiresCompatibilities: [FARGATE]
      NetworkMode: awsvpc
      Cpu: !Ref NodeCpu
      Memory: !Ref NodeMemory
      RuntimePlatform: {OperatingSystemFamily: LINUX, CpuArchitecture: !Ref Architecture}
      ExecutionRoleArn: !GetAtt NodesExecutionRole.Arn
      ContainerDefinitions:
        - Name: forebay
          Image: !Ref Image
          Essential: true
          User: "6379:6379"
          ReadonlyRootFilesystem: true
          LinuxParameters: {Capabilities: {Add: [], Drop: [ALL]}}
          StopTimeout: 120
          Ulimits: [{Name: nofile, SoftLimit: 131072, HardLimit: 131072}]
          DockerLabels: {restart: !Ref RestartMarker}
          LogConfiguration:
            LogDriver: awslogs
            Options: {awslogs-group: !Ref NodesLogs, awslogs-region: !Ref "AWS::Region", awslogs-stream-prefix: nodes, mode: non-blocking}
          Secrets:
            - Name: FOREBAY_REQUIREPASS
              ValueFrom: !If
                - IsPasswordALast
                - !If [HasExistingPasswordKey, !Sub "${ExistingPasswordSecretArn}:${ExistingPasswordKey}::", !If [HasExistingPassword, !Ref ExistingPasswordSecretArn, !Ref ClientSecret]]
                - !Ref ClientSecretB
            - !If
              - UsesBothPasswords
              - Name: FOREBAY_OTHER_REQUIREPASS
                ValueFrom: !If
                  - IsPasswordALast
                  - !Ref ClientSecretB
                  - !If [HasExistingPasswordKey, !Sub "${ExistingPasswordSecretArn}:${ExistingPasswordKey}::", !If [HasExistingPassword, !Ref ExistingPasswordSecretArn, !Ref ClientSecret]]
              - !Ref AWS::NoValue
            - {Name: FOREBAY_CLUSTER_SECRET, ValueFrom: !If [IsSecretAFirst, !Ref ClusterSecretA, !Ref ClusterSecretB]}
            - !If
              - UsesBothSecrets
              - {Name: FOREBAY_OTHER_CLUSTER_SECRET, ValueFrom: !If [IsSecretAFirst, !Ref ClusterSecretB, !Ref ClusterSecretA]}
              - !Ref AWS::NoValue
            - !If
              - UsesPasswordLogin
              - Name: PGPASSWORD
                ValueFrom: !If
                  - CreatesDatabase
                  - !Sub "${DatabaseSecret}:password::"
                  - !If [HasPasswordKey, !Sub "${ExistingDatabaseSecretArn}:${ExistingDatabasePasswordKey}::", !Ref ExistingDatabaseSecretArn]
              - !Ref AWS::NoValue
            - !If [UsesKafkaPassword, {Name: FOREBAY_FEED_USER, ValueFrom: !Sub "${KafkaSecretArn}:username::"}, !Ref "AWS::NoValue"]
            - !If [UsesKafkaPassword, {Name: FOREBAY_FEED_PASSWORD, ValueFrom: !Sub "${KafkaSecretArn}:password::"}, !Ref "AWS::NoValue"]
          EntryPoint: [bash, -c, !FindInMap [Scripts, Bash, Start], start]
          Environment:
            - {Name: AWS_REGION, Value: !Ref "AWS::Region"}
            - {Name: FOREBAY_BIND, Value: 0.0.0.0}
            - {Name: FOREBAY_DISCOVER, Value: !Sub "cloudmap:${Name}.internal/nodes"}
            - {Name: FOREBAY_GRACE, Value: 20s}
            - {Name: FOREBAY_LOG_FORMAT, Value: json}
            - {Name: FOREBAY_ON_UNSURE, Value: !Ref OnUnsure}
            - Name: FOREBAY_ORIGIN
              Value: !If
                - CreatesDatabase
                - !If
                  - UsesIamLogin
                  - !Sub "postgres://forebay@${Database.Endpoint.Address}:5432/app?${DatabaseUrlParameters}&aws_iam=true"
                  - !If
                    - UsesSecretLogin
                    - !Sub "postgres://app@${Database.Endpoint.Address}:5432/app?${DatabaseUrlParameters}&aws_secret=${DatabaseSecret}"
                    - !Sub "postgres://app@${Database.Endpoint.Address}:5432/app?${DatabaseUrlParameters}"
                - !Sub
                  - "postgres://${ExistingDatabaseUser}@${ExistingDatabaseHost}:${ExistingDatabasePort}/${ExistingDatabaseName}?${DatabaseUrlParameters}${Login}"
                  - Login: !If
                      - UsesSecretLogin
                      - !Join ["%40", !Split ["@", !Join ["%2B", !Split ["+", !Sub "&aws_secret=${ExistingDatabaseSecretArn}"]]]]
                      - !If [UsesIamLogin, "&aws_iam=true", ""]
            - Name: FOREBAY_ORIGIN_REPLICA
              Value: !Join
                - " "
                - - !If
                    - HasReplica1
                    - !If
                      - UsesIamLogin
                      - !Sub "postgres://forebay@${Replica1.Endpoint.Address}:5432/app?${DatabaseUrlParameters}&aws_iam=true"
                      - !If
                        - UsesSecretLogin
                        - !Sub "postgres://app@${Replica1.Endpoint.Address}:5432/app?${DatabaseUrlParameters}&aws_secret=${DatabaseSecret}"
                        - !Sub "postgres://app@${Replica1.Endpoint.Address}:5432/app?${DatabaseUrlParameters}"
                    - !Ref AWS::NoValue
                  - !If
                    - HasReplica2
                    - !If
                      - UsesIamLogin
                      - !Sub "postgres://forebay@${Replica2.Endpoint.Address}:5432/app?${DatabaseUrlParameters}&aws_iam=true"
                      - !If
                        - UsesSecretLogin
                        - !Sub "postgres://app@${Replica2.Endpoint.Address}:5432/app?${DatabaseUrlParameters}&aws_secret=${DatabaseSecret}"
                        - !Sub "postgres://app@${Replica2.Endpoint.Address}:5432/app?${DatabaseUrlParameters}"
                    - !Ref AWS::NoValue
                  - !Ref ExistingReplicaUrls
            - {Name: FOREBAY_FEED_NAME, Value: !Join [_, !Split ["-", !Ref Name]]}
            - !If [HasKafka, {Name: FOREBAY_FEED_BROKERS, Value: !Ref KafkaBrokers}, !Ref "AWS::NoValue"]
            - !If [HasKafka, {Name: FOREBAY_FEED_TOPIC, Value: !Ref KafkaTopics}, !Ref "AWS::NoValue"]
            - !If [HasKafka, {Name: FOREBAY_FEED_TLS, Value: !Ref KafkaTls}, !Ref "AWS::NoValue"]
            - !If [UsesKafkaPassword, {Name: FOREBAY_FEED_SASL, Value: !Ref KafkaLogin}, !Ref "AWS::NoValue"]
            - !If [UsesKafkaIam, {Name: FOREBAY_FEED_TOKEN_COMMAND, Value: msk-token}, !Ref "AWS::NoValue"]
            - {Name: FOREBAY_TABLES, Value: !Ref Tables}
            - !If [HasQueries, {Name: FOREBAY_QUERIES, Value: "true"}, !Ref "AWS::NoValue"]
            - {Name: FOREBAY_PRESET, Value: !Ref Preset}
            - {Name: FOREBAY_PLACEMENT, Value: !Ref Placement}
            - {Name: FOREBAY_MIN_ACKS, Value: !Ref MinAcks}
            - {Name: FOREBAY_MAXMEMORY_POLICY, Value: !Ref MaxmemoryPolicy}
            - {Name: FOREBAY_SAVE, Value: !Ref SaveInterval}
            - !If [HasLog, {Name: FOREBAY_APPENDONLY, Value: "yes"}, !Ref "AWS::NoValue"]
            - !If [HasLog, {Name: FOREBAY_APPENDFSYNC, Value: !Ref AppendOnly}, !Ref "AWS::NoValue"]
            - !If [HasRemoveAfter, {Name: FOREBAY_REMOVE_AFTER, Value: !Ref RemoveAfter}, !Ref "AWS::NoValue"]
            - {Name: GROUPS_TOML, Value: !Ref Groups}
            - {Name: TASK_MEMORY_MIB, Value: !Ref NodeMemory}
            - {Name: FOREBAY_DATA_DIR, Value: /var/lib/forebay}
            - {Name: FOREBAY_BOOTSTRAP_EXPECT, Value: "1"}
            - !If
              - BalancesNodes
              - !If [HasRespName, {Name: FOREBAY_ANNOUNCE_ADDRESS, Value: !Sub "${RespName}:6379"}, {Name: FOREBAY_ANNOUNCE_ALONE, Value: "true"}]
              - !Ref AWS::NoValue
            - !If [BalancesNodes, {Name: FOREBAY_MAXCLIENTS, Value: "65000"}, !Ref "AWS::NoValue"]
          Command: [node]
          PortMappings:
            - {ContainerPort: 6380}
            - {ContainerPort: 2112}
            - {ContainerPort: 8001}
            - {ContainerPort: 7000}
            - !If [BalancesNodes, {ContainerPort: 9999}, !Ref "AWS::NoValue"]
            - !If [BalancesNodes, {ContainerPort: 6379}, !Ref "AWS::NoValue"]
          MountPoints: [{SourceVolume: data, ContainerPath: /var/lib/forebay}]
          HealthCheck:
            Command: [CMD, bash, -c, !FindInMap [Scripts, Bash, NodeHealth], health, "10", !Ref NodeStartSeconds]
            Interval: 5
            Timeout: 5
            Retries: 3
            StartPeriod: 300
  Node10Service:
    Type: AWS::ECS::Service
    Condition: HasNode10
    DependsOn: Node9Service
    Properties:
      ServiceName: !Sub "${Name}-node-10"
      Cluster: !If [CreatesCluster, !Ref Cluster, !Ref ExistingClusterName]
      TaskDefinition: !Ref Node10Task
      DesiredCount: 1
      PropagateTags: SERVICE
      AvailabilityZoneRebalancing: DISABLED
      HealthCheckGracePeriodSeconds: !Ref NodeStartSeconds
      DeploymentConfiguration: {MinimumHealthyPercent: 0, MaximumPercent: 100, DeploymentCircuitBreaker: {Enable: true, Rollback: true}}
      CapacityProviderStrategy: [{CapacityProvider: FARGATE, Weight: 1}]
      NetworkConfiguration:
        AwsvpcConfiguration: {Subnets: [!If [CreatesVpc, !Ref PrivateSubnet1, !Ref ExistingSubnet1]], SecurityGroups: [!Ref NodesGroup], AssignPublicIp: DISABLED}
      # ECS removes a service's load balancers only for an empty list.
      LoadBalancers: !If
        - BalancesNodes
        - [{TargetGroupArn: !Ref HttpTargets, ContainerName: forebay, ContainerPort: 9999}, {TargetGroupArn: !Ref RespTargets, ContainerName: forebay, ContainerPort: 6379}]
        - []
      ServiceRegistries: [{RegistryArn: !GetAtt NodesRegistry.Arn}]

  # ---- node 11 ----

  Node11Directory:
    Type: AWS::EFS::AccessPoint
    Condition: HasNode11
    Properties:
      FileSystemId: !Ref FileSystem
      PosixUser: {Uid: "6379", Gid: "6379"}
      RootDirectory:
        Path: !Join ["", [/node-11-generation-, !Select [10, !Ref NodeGenerations]]]
        CreationInfo: {OwnerUid: "6379", OwnerGid: "6379", Permissions: "700"}
  Node11Role:
    Type: AWS::IAM::Role
    Condition: HasNode11
    Properties:
      AssumeRolePolicyDocument:
        Version: "2012-10-17"
        Statement:
          - Effect: Allow
            Principal: {Service: ecs-tasks.amazonaws.com}
            Action: ["sts:AssumeRole"]
            Condition:
              StringEquals: {"aws:SourceAccount": !Ref "AWS::AccountId"}
              ArnLike: {"aws:SourceArn": !Sub "arn:${AWS::Partition}:ecs:${AWS::Region}:${AWS::AccountId}:*"}
      Policies:
        - PolicyName: run
          PolicyDocument:
            Version: "2012-10-17"
            Statement:
              - Effect: Allow
                Action: ["servicediscovery:DiscoverInstances"]
                Resource: ["*"]
                Condition:
                  StringEquals: {"servicediscovery:NamespaceName": !Sub "${Name}.internal", "servicediscovery:ServiceName": nodes}
              - !If
                - UsesKafkaIam
                - Effect: Allow
                  Action: ["kafka-cluster:Connect", "kafka-cluster:DescribeTopic", "kafka-cluster:ReadData"]
                  Resource:
                    - !Ref KafkaClusterArn
                    - !Join [":topic/", !Split [":cluster/", !Sub "${KafkaClusterArn}/${KafkaTopicPrefix}*"]]
                - !Ref AWS::NoValue
              - !If
                - UsesIamLogin
                - Effect: Allow
                  Action: ["rds-db:connect"]
                  Resource: !If
                    - CreatesDatabase
                    - - !Sub "arn:${AWS::Partition}:rds-db:${AWS::Region}:${AWS::AccountId}:dbuser:${Database.DbiResourceId}/forebay"
                      - !If [HasReplica1, !Sub "arn:${AWS::Partition}:rds-db:${AWS::Region}:${AWS::AccountId}:dbuser:${Replica1.DbiResourceId}/forebay", !Ref "AWS::NoValue"]
                      - !If [HasReplica2, !Sub "arn:${AWS::Partition}:rds-db:${AWS::Region}:${AWS::AccountId}:dbuser:${Replica2.DbiResourceId}/forebay", !Ref "AWS::NoValue"]
                    - !Split [",", !Ref ExistingDatabaseUserArns]
                - !Ref AWS::NoValue
              - !If
                - UsesSecretLogin
                - Effect: Allow
                  Action: ["secretsmanager:GetSecretValue"]
                  Resource: [!If [CreatesDatabase, !Ref DatabaseSecret, !Ref ExistingDatabaseSecretArn]]
                - !Ref AWS::NoValue
              - !If
                - NodesUseKmsKey
                - Effect: Allow
                  Action: ["kms:Decrypt"]
                  Resource: [!Ref ExistingDatabaseKmsKeyArn]
                  Condition: {StringEquals: {"kms:ViaService": !Sub "secretsmanager.${AWS::Region}.amazonaws.com"}}
                - !Ref AWS::NoValue
              - Effect: Allow
                Action: ["elasticfilesystem:ClientMount", "elasticfilesystem:ClientWrite"]
                Resource: [!GetAtt FileSystem.Arn]
                Condition: {StringEquals: {"elasticfilesystem:AccessPointArn": !GetAtt Node11Directory.Arn}}
  Node11Task:
    Type: AWS::ECS::TaskDefinition
    Condition: HasNode11
    Properties:
      TaskRoleArn: !GetAtt Node11Role.Arn
      Volumes:
        - Name: data
          EFSVolumeConfiguration:
            FilesystemId: !Ref FileSystem
            TransitEncryption: ENABLED
            AuthorizationConfig: {AccessPointId: !Ref Node11Directory, IAM: ENABLED}
      Family: !Sub "${Name}-node-11"
      RequiresCompatibilities: [FARGATE]
      NetworkMode: awsvpc
      Cpu: !Ref NodeCpu
      Memory: !Ref NodeMemory
      RuntimePlatform: {OperatingSystemFamily: LINUX, CpuArchitecture: !Ref Architecture}
      ExecutionRoleArn: !GetAtt NodesExecutionRole.Arn
      ContainerDefinitions:
        - Name: forebay
          Image: !Ref Image
          Essential: true
          User: "6379:6379"
          ReadonlyRootFilesystem: true
          LinuxParameters: {Capabilities: {Add: [], Drop: [ALL]}}
          StopTimeout: 120
          Ulimits: [{Name: nofile, SoftLimit: 131072, HardLimit: 131072}]
          DockerLabels: {restart: !Ref RestartMarker}
          LogConfiguration:
            LogDriver: awslogs
            Options: {awslogs-group: !Ref NodesLogs, awslogs-region: !Ref "AWS::Region", awslogs-stream-prefix: nodes, mode: non-blocking}
          Secrets:
            - Name: FOREBAY_REQUIREPASS
              ValueFrom: !If
                - IsPasswordALast
                - !If [HasExistingPasswordKey, !Sub "${ExistingPasswordSecretArn}:${ExistingPasswordKey}::", !If [HasExistingPassword, !Ref ExistingPasswordSecretArn, !Ref ClientSecret]]
                - !Ref ClientSecretB
            - !If
              - UsesBothPasswords
              - Name: FOREBAY_OTHER_REQUIREPASS
                ValueFrom: !If
                  - IsPasswordALast
                  - !Ref ClientSecretB
                  - !If [HasExistingPasswordKey, !Sub "${ExistingPasswordSecretArn}:${ExistingPasswordKey}::", !If [HasExistingPassword, !Ref ExistingPasswordSecretArn, !Ref ClientSecret]]
              - !Ref AWS::NoValue
            - {Name: FOREBAY_CLUSTER_SECRET, ValueFrom: !If [IsSecretAFirst, !Ref ClusterSecretA, !Ref ClusterSecretB]}
            - !If
              - UsesBothSecrets
              - {Name: FOREBAY_OTHER_CLUSTER_SECRET, ValueFrom: !If [IsSecretAFirst, !Ref ClusterSecretB, !Ref ClusterSecretA]}
              - !Ref AWS::NoValue
            - !If
              - UsesPasswordLogin
              - Name: PGPASSWORD
                ValueFrom: !If
                  - CreatesDatabase
                  - !Sub "${DatabaseSecret}:password::"
                  - !If [HasPasswordKey, !Sub "${ExistingDatabaseSecretArn}:${ExistingDatabasePasswordKey}::", !Ref ExistingDatabaseSecretArn]
              - !Ref AWS::NoValue
            - !If [UsesKafkaPassword, {Name: FOREBAY_FEED_USER, ValueFrom: !Sub "${KafkaSecretArn}:username::"}, !Ref "AWS::NoValue"]
            - !If [UsesKafkaPassword, {Name: FOREBAY_FEED_PASSWORD, ValueFrom: !Sub "${KafkaSecretArn}:password::"}, !Ref "AWS::NoValue"]
          EntryPoint: [bash, -c, !FindInMap [Scripts, Bash, Start], start]
          Environment:
            - {Name: AWS_REGION, Value: !Ref "AWS::Region"}
            - {Name: FOREBAY_BIND, Value: 0.0.0.0}
            - {Name: FOREBAY_DISCOVER, Value: !Sub "cloudmap:${Name}.internal/nodes"}
            - {Name: FOREBAY_GRACE, Value: 20s}
            - {Name: FOREBAY_LOG_FORMAT, Value: json}
            - {Name: FOREBAY_ON_UNSURE, Value: !Ref OnUnsure}
            - Name: FOREBAY_ORIGIN
              Value: !If
                - CreatesDatabase
                - !If
                  - UsesIamLogin
                  - !Sub "postgres://forebay@${Database.Endpoint.Address}:5432/app?${DatabaseUrlParameters}&aws_iam=true"
                  - !If
                    - UsesSecretLogin
                    - !Sub "postgres://app@${Database.Endpoint.Address}:5432/app?${DatabaseUrlParameters}&aws_secret=${DatabaseSecret}"
                    - !Sub "postgres://app@${Database.Endpoint.Address}:5432/app?${DatabaseUrlParameters}"
                - !Sub
                  - "postgres://${ExistingDatabaseUser}@${ExistingDatabaseHost}:${ExistingDatabasePort}/${ExistingDatabaseName}?${DatabaseUrlParameters}${Login}"
                  - Login: !If
                      - UsesSecretLogin
                      - !Join ["%40", !Split ["@", !Join ["%2B", !Split ["+", !Sub "&aws_secret=${ExistingDatabaseSecretArn}"]]]]
                      - !If [UsesIamLogin, "&aws_iam=true", ""]
            - Name: FOREBAY_ORIGIN_REPLICA
              Value: !Join
                - " "
                - - !If
                    - HasReplica1
                    - !If
                      - UsesIamLogin
                      - !Sub "postgres://forebay@${Replica1.Endpoint.Address}:5432/app?${DatabaseUrlParameters}&aws_iam=true"
                      - !If
                        - UsesSecretLogin
                        - !Sub "postgres://app@${Replica1.Endpoint.Address}:5432/app?${DatabaseUrlParameters}&aws_secret=${DatabaseSecret}"
                        - !Sub "postgres://app@${Replica1.Endpoint.Address}:5432/app?${DatabaseUrlParameters}"
                    - !Ref AWS::NoValue
                  - !If
                    - HasReplica2
                    - !If
                      - UsesIamLogin
                      - !Sub "postgres://forebay@${Replica2.Endpoint.Address}:5432/app?${DatabaseUrlParameters}&aws_iam=true"
                      - !If
                        - UsesSecretLogin
                        - !Sub "postgres://app@${Replica2.Endpoint.Address}:5432/app?${DatabaseUrlParameters}&aws_secret=${DatabaseSecret}"
                        - !Sub "postgres://app@${Replica2.Endpoint.Address}:5432/app?${DatabaseUrlParameters}"
                    - !Ref AWS::NoValue
                  - !Ref ExistingReplicaUrls
            - {Name: FOREBAY_FEED_NAME, Value: !Join [_, !Split ["-", !Ref Name]]}
            - !If [HasKafka, {Name: FOREBAY_FEED_BROKERS, Value: !Ref KafkaBrokers}, !Ref "AWS::NoValue"]
            - !If [HasKafka, {Name: FOREBAY_FEED_TOPIC, Value: !Ref KafkaTopics}, !Ref "AWS::NoValue"]
            - !If [HasKafka, {Name: FOREBAY_FEED_TLS, Value: !Ref KafkaTls}, !Ref "AWS::NoValue"]
            - !If [UsesKafkaPassword, {Name: FOREBAY_FEED_SASL, Value: !Ref KafkaLogin}, !Ref "AWS::NoValue"]
            - !If [UsesKafkaIam, {Name: FOREBAY_FEED_TOKEN_COMMAND, Value: msk-token}, !Ref "AWS::NoValue"]
            - {Name: FOREBAY_TABLES, Value: !Ref Tables}
            - !If [HasQueries, {Name: FOREBAY_QUERIES, Value: "true"}, !Ref "AWS::NoValue"]
            - {Name: FOREBAY_PRESET, Value: !Ref Preset}
            - {Name: FOREBAY_PLACEMENT, Value: !Ref Placement}
            - {Name: FOREBAY_MIN_ACKS, Value: !Ref MinAcks}
            - {Name: FOREBAY_MAXMEMORY_POLICY, Value: !Ref MaxmemoryPolicy}
            - {Name: FOREBAY_SAVE, Value: !Ref SaveInterval}
            - !If [HasLog, {Name: FOREBAY_APPENDONLY, Value: "yes"}, !Ref "AWS::NoValue"]
            - !If [HasLog, {Name: FOREBAY_APPENDFSYNC, Value: !Ref AppendOnly}, !Ref "AWS::NoValue"]
            - !If [HasRemoveAfter, {Name: FOREBAY_REMOVE_AFTER, Value: !Ref RemoveAfter}, !Ref "AWS::NoValue"]
            - {Name: GROUPS_TOML, Value: !Ref Groups}
            - {Name: TASK_MEMORY_MIB, Value: !Ref NodeMemory}
            - {Name: FOREBAY_DATA_DIR, Value: /var/lib/forebay}
            - {Name: FOREBAY_BOOTSTRAP_EXPECT, Value: "1"}
            - !If
              - BalancesNodes
              - !If [HasRespName, {Name: FOREBAY_ANNOUNCE_ADDRESS, Value: !Sub "${RespName}:6379"}, {Name: FOREBAY_ANNOUNCE_ALONE, Value: "true"}]
              - !Ref AWS::NoValue
            - !If [BalancesNodes, {Name: FOREBAY_MAXCLIENTS, Value: "65000"}, !Ref "AWS::NoValue"]
          Command: [node]
          PortMappings:
            - {ContainerPort: 6380}
            - {ContainerPort: 2112}
            - {ContainerPort: 8001}
            - {ContainerPort: 7000}
            - !If [BalancesNodes, {ContainerPort: 9999}, !Ref "AWS::NoValue"]
            - !If [BalancesNodes, {ContainerPort: 6379}, !Ref "AWS::NoValue"]
          MountPoints: [{SourceVolume: data, ContainerPath: /var/lib/forebay}]
          HealthCheck:
            Command: [CMD, bash, -c, !FindInMap [Scripts, Bash, NodeHealth], health, "11", !Ref NodeStartSeconds]
            Interval: 5
            Timeout: 5
            Retries: 3
            StartPeriod: 300
  Node11Service:
    Type: AWS::ECS::Service
    Condition: HasNode11
    DependsOn: Node10Service
    Properties:
      ServiceName: !Sub "${Name}-node-11"
      Cluster: !If [CreatesCluster, !Ref Cluster, !Ref ExistingClusterName]
      TaskDefinition: !Ref Node11Task
      DesiredCount: 1
      PropagateTags: SERVICE
      AvailabilityZoneRebalancing: DISABLED
      HealthCheckGracePeriodSeconds: !Ref NodeStartSeconds
      DeploymentConfiguration: {MinimumHealthyPercent: 0, MaximumPercent: 100, DeploymentCircuitBreaker: {Enable: true, Rollback: true}}
      CapacityProviderStrategy: [{CapacityProvider: FARGATE, Weight: 1}]
      NetworkConfiguration:
        AwsvpcConfiguration: {Subnets: [!If [CreatesVpc, !Ref PrivateSubnet2, !Ref ExistingSubnet2]], SecurityGroups: [!Ref NodesGroup], AssignPublicIp: DISABLED}
      # ECS removes a service's load balancers only for an empty list.
      LoadBalancers: !If
        - BalancesNodes
        - [{TargetGroupArn: !Ref HttpTargets, ContainerName: forebay, ContainerPort: 9999}, {TargetGroupArn: !Ref RespTargets, ContainerName: forebay, ContainerPort: 6379}]
        - []
      ServiceRegistries: [{RegistryArn: !GetAtt NodesRegistry.Arn}]

  # ---- node 12 ----

  Node12Directory:
    Type: AWS::EFS::AccessPoint
    Condition: HasNode12
    Properties:
      FileSystemId: !Ref FileSystem
      PosixUser: {Uid: "6379", Gid: "6379"}
      RootDirectory:
        Path: !Join ["", [/node-12-generation-, !Select [11, !Ref NodeGenerations]]]
        CreationInfo: {OwnerUid: "6379", OwnerGid: "6379", Permissions: "700"}
  Node12Role:
    Type: AWS::IAM::Role
    Condition: HasNode12
    Properties:
      AssumeRolePolicyDocument:
        Version: "2012-10-17"
        Statement:
          - Effect: Allow
            Principal: {Service: ecs-tasks.amazonaws.com}
            Action: ["sts:AssumeRole"]
            Condition:
              StringEquals: {"aws:SourceAccount": !Ref "AWS::AccountId"}
              ArnLike: {"aws:SourceArn": !Sub "arn:${AWS::Partition}:ecs:${AWS::Region}:${AWS::AccountId}:*"}
      Policies:
        - PolicyName: run
          PolicyDocument:
            Version: "2012-10-17"
            Statement:
              - Effect: Allow
                Action: ["servicediscovery:DiscoverInstances"]
                Resource: ["*"]
                Condition:
                  StringEquals: {"servicediscovery:NamespaceName": !Sub "${Name}.internal", "servicediscovery:ServiceName": nodes}
              - !If
                - UsesKafkaIam
                - Effect: Allow
                  Action: ["kafka-cluster:Connect", "kafka-cluster:DescribeTopic", "kafka-cluster:ReadData"]
                  Resource:
                    - !Ref KafkaClusterArn
                    - !Join [":topic/", !Split [":cluster/", !Sub "${KafkaClusterArn}/${KafkaTopicPrefix}*"]]
                - !Ref AWS::NoValue
              - !If
                - UsesIamLogin
                - Effect: Allow
                  Action: ["rds-db:connect"]
                  Resource: !If
                    - CreatesDatabase
                    - - !Sub "arn:${AWS::Partition}:rds-db:${AWS::Region}:${AWS::AccountId}:dbuser:${Database.DbiResourceId}/forebay"
                      - !If [HasReplica1, !Sub "arn:${AWS::Partition}:rds-db:${AWS::Region}:${AWS::AccountId}:dbuser:${Replica1.DbiResourceId}/forebay", !Ref "AWS::NoValue"]
                      - !If [HasReplica2, !Sub "arn:${AWS::Partition}:rds-db:${AWS::Region}:${AWS::AccountId}:dbuser:${Replica2.DbiResourceId}/forebay", !Ref "AWS::NoValue"]
                    - !Split [",", !Ref ExistingDatabaseUserArns]
                - !Ref AWS::NoValue
              - !If
                - UsesSecretLogin
                - Effect: Allow
                  Action: ["secretsmanager:GetSecretValue"]
                  Resource: [!If [CreatesDatabase, !Ref DatabaseSecret, !Ref ExistingDatabaseSecretArn]]
                - !Ref AWS::NoValue
              - !If
                - NodesUseKmsKey
                - Effect: Allow
                  Action: ["kms:Decrypt"]
                  Resource: [!Ref ExistingDatabaseKmsKeyArn]
                  Condition: {StringEquals: {"kms:ViaService": !Sub "secretsmanager.${AWS::Region}.amazonaws.com"}}
                - !Ref AWS::NoValue
              - Effect: Allow
                Action: ["elasticfilesystem:ClientMount", "elasticfilesystem:ClientWrite"]
                Resource: [!GetAtt FileSystem.Arn]
                Condition: {StringEquals: {"elasticfilesystem:AccessPointArn": !GetAtt Node12Directory.Arn}}
  Node12Task:
    Type: AWS::ECS::TaskDefinition
    Condition: HasNode12
    Properties:
      TaskRoleArn: !GetAtt Node12Role.Arn
      Volumes:
        - Name: data
          EFSVolumeConfiguration:
            FilesystemId: !Ref FileSystem
            TransitEncryption: ENABLED
            AuthorizationConfig: {AccessPointId: !Ref Node12Directory, IAM: ENABLED}
      Family: !Sub "${Name}-node-12"
      RequiresCompatibilities: [FARGATE]
      NetworkMode: awsvpc
      Cpu: !Ref NodeCpu
      Memory: !Ref NodeMemory
      RuntimePlatform: {OperatingSystemFamily: LINUX, CpuArchitecture: !Ref Architecture}
      ExecutionRoleArn: !GetAtt NodesExecutionRole.Arn
      ContainerDefinitions:
        - Name: forebay
          Image: !Ref Image
          Essential: true
          User: "6379:6379"
          ReadonlyRootFilesystem: true
          LinuxParameters: {Capabilities: {Add: [], Drop: [ALL]}}
          StopTimeout: 120
          Ulimits: [{Name: nofile, SoftLimit: 131072, HardLimit: 131072}]
          DockerLabels: {restart: !Ref RestartMarker}
          LogConfiguration:
            LogDriver: awslogs
            Options: {awslogs-group: !Ref NodesLogs, awslogs-region: !Ref "AWS::Region", awslogs-stream-prefix: nodes, mode: non-blocking}
          Secrets:
            - Name: FOREBAY_REQUIREPASS
              ValueFrom: !If
                - IsPasswordALast
                - !If [HasExistingPasswordKey, !Sub "${ExistingPasswordSecretArn}:${ExistingPasswordKey}::", !If [HasExistingPassword, !Ref ExistingPasswordSecretArn, !Ref ClientSecret]]
                - !Ref ClientSecretB
            - !If
              - UsesBothPasswords
              - Name: FOREBAY_OTHER_REQUIREPASS
                ValueFrom: !If
                  - IsPasswordALast
                  - !Ref ClientSecretB
                  - !If [HasExistingPasswordKey, !Sub "${ExistingPasswordSecretArn}:${ExistingPasswordKey}::", !If [HasExistingPassword, !Ref ExistingPasswordSecretArn, !Ref ClientSecret]]
              - !Ref AWS::NoValue
            - {Name: FOREBAY_CLUSTER_SECRET, ValueFrom: !If [IsSecretAFirst, !Ref ClusterSecretA, !Ref ClusterSecretB]}
            - !If
              - UsesBothSecrets
              - {Name: FOREBAY_OTHER_CLUSTER_SECRET, ValueFrom: !If [IsSecretAFirst, !Ref ClusterSecretB, !Ref ClusterSecretA]}
              - !Ref AWS::NoValue
            - !If
              - UsesPasswordLogin
              - Name: PGPASSWORD
                ValueFrom: !If
                  - CreatesDatabase
                  - !Sub "${DatabaseSecret}:password::"
                  - !If [HasPasswordKey, !Sub "${ExistingDatabaseSecretArn}:${ExistingDatabasePasswordKey}::", !Ref ExistingDatabaseSecretArn]
              - !Ref AWS::NoValue
            - !If [UsesKafkaPassword, {Name: FOREBAY_FEED_USER, ValueFrom: !Sub "${KafkaSecretArn}:username::"}, !Ref "AWS::NoValue"]
            - !If [UsesKafkaPassword, {Name: FOREBAY_FEED_PASSWORD, ValueFrom: !Sub "${KafkaSecretArn}:password::"}, !Ref "AWS::NoValue"]
          EntryPoint: [bash, -c, !FindInMap [Scripts, Bash, Start], start]
          Environment:
            - {Name: AWS_REGION, Value: !Ref "AWS::Region"}
            - {Name: FOREBAY_BIND, Value: 0.0.0.0}
            - {Name: FOREBAY_DISCOVER, Value: !Sub "cloudmap:${Name}.internal/nodes"}
            - {Name: FOREBAY_GRACE, Value: 20s}
            - {Name: FOREBAY_LOG_FORMAT, Value: json}
            - {Name: FOREBAY_ON_UNSURE, Value: !Ref OnUnsure}
            - Name: FOREBAY_ORIGIN
              Value: !If
                - CreatesDatabase
                - !If
                  - UsesIamLogin
                  - !Sub "postgres://forebay@${Database.Endpoint.Address}:5432/app?${DatabaseUrlParameters}&aws_iam=true"
                  - !If
                    - UsesSecretLogin
                    - !Sub "postgres://app@${Database.Endpoint.Address}:5432/app?${DatabaseUrlParameters}&aws_secret=${DatabaseSecret}"
                    - !Sub "postgres://app@${Database.Endpoint.Address}:5432/app?${DatabaseUrlParameters}"
                - !Sub
                  - "postgres://${ExistingDatabaseUser}@${ExistingDatabaseHost}:${ExistingDatabasePort}/${ExistingDatabaseName}?${DatabaseUrlParameters}${Login}"
                  - Login: !If
                      - UsesSecretLogin
                      - !Join ["%40", !Split ["@", !Join ["%2B", !Split ["+", !Sub "&aws_secret=${ExistingDatabaseSecretArn}"]]]]
                      - !If [UsesIamLogin, "&aws_iam=true", ""]
            - Name: FOREBAY_ORIGIN_REPLICA
              Value: !Join
                - " "
                - - !If
                    - HasReplica1
                    - !If
                      - UsesIamLogin
                      - !Sub "postgres://forebay@${Replica1.Endpoint.Address}:5432/app?${DatabaseUrlParameters}&aws_iam=true"
                      - !If
                        - UsesSecretLogin
                        - !Sub "postgres://app@${Replica1.Endpoint.Address}:5432/app?${DatabaseUrlParameters}&aws_secret=${DatabaseSecret}"
                        - !Sub "postgres://app@${Replica1.Endpoint.Address}:5432/app?${DatabaseUrlParameters}"
                    - !Ref AWS::NoValue
                  - !If
                    - HasReplica2
                    - !If
                      - UsesIamLogin
                      - !Sub "postgres://forebay@${Replica2.Endpoint.Address}:5432/app?${DatabaseUrlParameters}&aws_iam=true"
                      - !If
                        - UsesSecretLogin
                        - !Sub "postgres://app@${Replica2.Endpoint.Address}:5432/app?${DatabaseUrlParameters}&aws_secret=${DatabaseSecret}"
                        - !Sub "postgres://app@${Replica2.Endpoint.Address}:5432/app?${DatabaseUrlParameters}"
                    - !Ref AWS::NoValue
                  - !Ref ExistingReplicaUrls
            - {Name: FOREBAY_FEED_NAME, Value: !Join [_, !Split ["-", !Ref Name]]}
            - !If [HasKafka, {Name: FOREBAY_FEED_BROKERS, Value: !Ref KafkaBrokers}, !Ref "AWS::NoValue"]
            - !If [HasKafka, {Name: FOREBAY_FEED_TOPIC, Value: !Ref KafkaTopics}, !Ref "AWS::NoValue"]
            - !If [HasKafka, {Name: FOREBAY_FEED_TLS, Value: !Ref KafkaTls}, !Ref "AWS::NoValue"]
            - !If [UsesKafkaPassword, {Name: FOREBAY_FEED_SASL, Value: !Ref KafkaLogin}, !Ref "AWS::NoValue"]
            - !If [UsesKafkaIam, {Name: FOREBAY_FEED_TOKEN_COMMAND, Value: msk-token}, !Ref "AWS::NoValue"]
            - {Name: FOREBAY_TABLES, Value: !Ref Tables}
            - !If [HasQueries, {Name: FOREBAY_QUERIES, Value: "true"}, !Ref "AWS::NoValue"]
            - {Name: FOREBAY_PRESET, Value: !Ref Preset}
            - {Name: FOREBAY_PLACEMENT, Value: !Ref Placement}
            - {Name: FOREBAY_MIN_ACKS, Value: !Ref MinAcks}
            - {Name: FOREBAY_MAXMEMORY_POLICY, Value: !Ref MaxmemoryPolicy}
            - {Name: FOREBAY_SAVE, Value: !Ref SaveInterval}
            - !If [HasLog, {Name: FOREBAY_APPENDONLY, Value: "yes"}, !Ref "AWS::NoValue"]
            - !If [HasLog, {Name: FOREBAY_APPENDFSYNC, Value: !Ref AppendOnly}, !Ref "AWS::NoValue"]
            - !If [HasRemoveAfter, {Name: FOREBAY_REMOVE_AFTER, Value: !Ref RemoveAfter}, !Ref "AWS::NoValue"]
            - {Name: GROUPS_TOML, Value: !Ref Groups}
            - {Name: TASK_MEMORY_MIB, Value: !Ref NodeMemory}
            - {Name: FOREBAY_DATA_DIR, Value: /var/lib/forebay}
            - {Name: FOREBAY_BOOTSTRAP_EXPECT, Value: "1"}
            - !If
              - BalancesNodes
              - !If [HasRespName, {Name: FOREBAY_ANNOUNCE_ADDRESS, Value: !Sub "${RespName}:6379"}, {Name: FOREBAY_ANNOUNCE_ALONE, Value: "true"}]
              - !Ref AWS::NoValue
            - !If [BalancesNodes, {Name: FOREBAY_MAXCLIENTS, Value: "65000"}, !Ref "AWS::NoValue"]
          Command: [node]
          PortMappings:
            - {ContainerPort: 6380}
            - {ContainerPort: 2112}
            - {ContainerPort: 8001}
            - {ContainerPort: 7000}
            - !If [BalancesNodes, {ContainerPort: 9999}, !Ref "AWS::NoValue"]
            - !If [BalancesNodes, {ContainerPort: 6379}, !Ref "AWS::NoValue"]
          MountPoints: [{SourceVolume: data, ContainerPath: /var/lib/forebay}]
          HealthCheck:
            Command: [CMD, bash, -c, !FindInMap [Scripts, Bash, NodeHealth], health, "12", !Ref NodeStartSeconds]
            Interval: 5
            Timeout: 5
            Retries: 3
            StartPeriod: 300
  Node12Service:
    Type: AWS::ECS::Service
    Condition: HasNode12
    DependsOn: Node11Service
    Properties:
      ServiceName: !Sub "${Name}-node-12"
      Cluster: !If [CreatesCluster, !Ref Cluster, !Ref ExistingClusterName]
      TaskDefinition: !Ref Node12Task
      DesiredCount: 1
      PropagateTags: SERVICE
      AvailabilityZoneRebalancing: DISABLED
      HealthCheckGracePeriodSeconds: !Ref NodeStartSeconds
      DeploymentConfiguration: {MinimumHealthyPercent: 0, MaximumPercent: 100, DeploymentCircuitBreaker: {Enable: true, Rollback: true}}
      CapacityProviderStrategy: [{CapacityProvider: !If [UsesSpot, FARGATE_SPOT, FARGATE], Weight: 1}]
      NetworkConfiguration:
        AwsvpcConfiguration: {Subnets: [!If [CreatesVpc, !Ref PrivateSubnet3, !Ref ExistingSubnet3]], SecurityGroups: [!Ref NodesGroup], AssignPublicIp: DISABLED}
      # ECS removes a service's load balancers only for an empty list.
      LoadBalancers: !If
        - BalancesNodes
        - [{TargetGroupArn: !Ref HttpTargets, ContainerName: forebay, ContainerPort: 9999}, {TargetGroupArn: !Ref RespTargets, ContainerName: forebay, ContainerPort: 6379}]
        - []
      ServiceRegistries: [{RegistryArn: !GetAtt NodesRegistry.Arn}]

  # ---- admin task ----

  AdminRole:
    Type: AWS::IAM::Role
    Condition: HasAdminRole
    Properties:
      AssumeRolePolicyDocument:
        Version: "2012-10-17"
        Statement:
          - Effect: Allow
            Principal: {Service: ecs-tasks.amazonaws.com}
            Action: ["sts:AssumeRole"]
            Condition:
              StringEquals: {"aws:SourceAccount": !Ref "AWS::AccountId"}
              ArnLike: {"aws:SourceArn": !Sub "arn:${AWS::Partition}:ecs:${AWS::Region}:${AWS::AccountId}:*"}
      Policies:
        - PolicyName: run
          PolicyDocument:
            Version: "2012-10-17"
            Statement:
              - !If
                - UsesKafkaIam
                - Effect: Allow
                  Action: ["kafka-cluster:Connect", "kafka-cluster:DescribeTopic", "kafka-cluster:ReadData"]
                  Resource:
                    - !Ref KafkaClusterArn
                    - !Join [":topic/", !Split [":cluster/", !Sub "${KafkaClusterArn}/${KafkaTopicPrefix}*"]]
                - !Ref AWS::NoValue
              - !If
                - UsesIamLogin
                - Effect: Allow
                  Action: ["rds-db:connect"]
                  Resource: !If
                    - CreatesDatabase
                    - - !Sub "arn:${AWS::Partition}:rds-db:${AWS::Region}:${AWS::AccountId}:dbuser:${Database.DbiResourceId}/forebay"
                      - !If [HasReplica1, !Sub "arn:${AWS::Partition}:rds-db:${AWS::Region}:${AWS::AccountId}:dbuser:${Replica1.DbiResourceId}/forebay", !Ref "AWS::NoValue"]
                      - !If [HasReplica2, !Sub "arn:${AWS::Partition}:rds-db:${AWS::Region}:${AWS::AccountId}:dbuser:${Replica2.DbiResourceId}/forebay", !Ref "AWS::NoValue"]
                    - !Split [",", !Ref ExistingDatabaseUserArns]
                - !Ref AWS::NoValue
              - !If
                - UsesSecretLogin
                - Effect: Allow
                  Action: ["secretsmanager:GetSecretValue"]
                  Resource: [!If [CreatesDatabase, !Ref DatabaseSecret, !Ref ExistingDatabaseSecretArn]]
                - !Ref AWS::NoValue
              - !If
                - NodesUseKmsKey
                - Effect: Allow
                  Action: ["kms:Decrypt"]
                  Resource: [!Ref ExistingDatabaseKmsKeyArn]
                  Condition: {StringEquals: {"kms:ViaService": !Sub "secretsmanager.${AWS::Region}.amazonaws.com"}}
                - !Ref AWS::NoValue
  AdminTask:
    Type: AWS::ECS::TaskDefinition
    Properties:
      TaskRoleArn: !If [HasAdminRole, !GetAtt AdminRole.Arn, !Ref "AWS::NoValue"]
      Family: !Sub "${Name}-admin"
      RequiresCompatibilities: [FARGATE]
      NetworkMode: awsvpc
      Cpu: "256"
      Memory: "512"
      RuntimePlatform: {OperatingSystemFamily: LINUX, CpuArchitecture: !Ref Architecture}
      ExecutionRoleArn: !GetAtt NodesExecutionRole.Arn
      ContainerDefinitions:
        - Name: forebay
          Image: !Ref Image
          Essential: true
          User: "6379:6379"
          ReadonlyRootFilesystem: true
          LinuxParameters: {Capabilities: {Add: [], Drop: [ALL]}}
          StopTimeout: 120
          Ulimits: [{Name: nofile, SoftLimit: 131072, HardLimit: 131072}]
          DockerLabels: {restart: !Ref RestartMarker}
          LogConfiguration:
            LogDriver: awslogs
            Options: {awslogs-group: !Ref NodesLogs, awslogs-region: !Ref "AWS::Region", awslogs-stream-prefix: nodes, mode: non-blocking}
          Secrets:
            - Name: FOREBAY_REQUIREPASS
              ValueFrom: !If
                - IsPasswordALast
                - !If [HasExistingPasswordKey, !Sub "${ExistingPasswordSecretArn}:${ExistingPasswordKey}::", !If [HasExistingPassword, !Ref ExistingPasswordSecretArn, !Ref ClientSecret]]
                - !Ref ClientSecretB
            - !If
              - UsesBothPasswords
              - Name: FOREBAY_OTHER_REQUIREPASS
                ValueFrom: !If
                  - IsPasswordALast
                  - !Ref ClientSecretB
                  - !If [HasExistingPasswordKey, !Sub "${ExistingPasswordSecretArn}:${ExistingPasswordKey}::", !If [HasExistingPassword, !Ref ExistingPasswordSecretArn, !Ref ClientSecret]]
              - !Ref AWS::NoValue
            - {Name: FOREBAY_CLUSTER_SECRET, ValueFrom: !If [IsSecretAFirst, !Ref ClusterSecretA, !Ref ClusterSecretB]}
            - !If
              - UsesBothSecrets
              - {Name: FOREBAY_OTHER_CLUSTER_SECRET, ValueFrom: !If [IsSecretAFirst, !Ref ClusterSecretB, !Ref ClusterSecretA]}
              - !Ref AWS::NoValue
            - !If
              - UsesPasswordLogin
              - Name: PGPASSWORD
                ValueFrom: !If
                  - CreatesDatabase
                  - !Sub "${DatabaseSecret}:password::"
                  - !If [HasPasswordKey, !Sub "${ExistingDatabaseSecretArn}:${ExistingDatabasePasswordKey}::", !Ref ExistingDatabaseSecretArn]
              - !Ref AWS::NoValue
            - !If [UsesKafkaPassword, {Name: FOREBAY_FEED_USER, ValueFrom: !Sub "${KafkaSecretArn}:username::"}, !Ref "AWS::NoValue"]
            - !If [UsesKafkaPassword, {Name: FOREBAY_FEED_PASSWORD, ValueFrom: !Sub "${KafkaSecretArn}:password::"}, !Ref "AWS::NoValue"]
          EntryPoint: [bash, -c, !FindInMap [Scripts, Bash, Start], start]
          Environment:
            - {Name: AWS_REGION, Value: !Ref "AWS::Region"}
            - {Name: FOREBAY_BIND, Value: 0.0.0.0}
            - {Name: FOREBAY_DISCOVER, Value: !Sub "cloudmap:${Name}.internal/nodes"}
            - {Name: FOREBAY_GRACE, Value: 20s}
            - {Name: FOREBAY_LOG_FORMAT, Value: json}
            - {Name: FOREBAY_ON_UNSURE, Value: !Ref OnUnsure}
            - Name: FOREBAY_ORIGIN
              Value: !If
                - CreatesDatabase
                - !If
                  - UsesIamLogin
                  - !Sub "postgres://forebay@${Database.Endpoint.Address}:5432/app?${DatabaseUrlParameters}&aws_iam=true"
                  - !If
                    - UsesSecretLogin
                    - !Sub "postgres://app@${Database.Endpoint.Address}:5432/app?${DatabaseUrlParameters}&aws_secret=${DatabaseSecret}"
                    - !Sub "postgres://app@${Database.Endpoint.Address}:5432/app?${DatabaseUrlParameters}"
                - !Sub
                  - "postgres://${ExistingDatabaseUser}@${ExistingDatabaseHost}:${ExistingDatabasePort}/${ExistingDatabaseName}?${DatabaseUrlParameters}${Login}"
                  - Login: !If
                      - UsesSecretLogin
                      - !Join ["%40", !Split ["@", !Join ["%2B", !Split ["+", !Sub "&aws_secret=${ExistingDatabaseSecretArn}"]]]]
                      - !If [UsesIamLogin, "&aws_iam=true", ""]
            - Name: FOREBAY_ORIGIN_REPLICA
              Value: !Join
                - " "
                - - !If
                    - HasReplica1
                    - !If
                      - UsesIamLogin
                      - !Sub "postgres://forebay@${Replica1.Endpoint.Address}:5432/app?${DatabaseUrlParameters}&aws_iam=true"
                      - !If
                        - UsesSecretLogin
                        - !Sub "postgres://app@${Replica1.Endpoint.Address}:5432/app?${DatabaseUrlParameters}&aws_secret=${DatabaseSecret}"
                        - !Sub "postgres://app@${Replica1.Endpoint.Address}:5432/app?${DatabaseUrlParameters}"
                    - !Ref AWS::NoValue
                  - !If
                    - HasReplica2
                    - !If
                      - UsesIamLogin
                      - !Sub "postgres://forebay@${Replica2.Endpoint.Address}:5432/app?${DatabaseUrlParameters}&aws_iam=true"
                      - !If
                        - UsesSecretLogin
                        - !Sub "postgres://app@${Replica2.Endpoint.Address}:5432/app?${DatabaseUrlParameters}&aws_secret=${DatabaseSecret}"
                        - !Sub "postgres://app@${Replica2.Endpoint.Address}:5432/app?${DatabaseUrlParameters}"
                    - !Ref AWS::NoValue
                  - !Ref ExistingReplicaUrls
            - {Name: FOREBAY_FEED_NAME, Value: !Join [_, !Split ["-", !Ref Name]]}
            - !If [HasKafka, {Name: FOREBAY_FEED_BROKERS, Value: !Ref KafkaBrokers}, !Ref "AWS::NoValue"]
            - !If [HasKafka, {Name: FOREBAY_FEED_TOPIC, Value: !Ref KafkaTopics}, !Ref "AWS::NoValue"]
            - !If [HasKafka, {Name: FOREBAY_FEED_TLS, Value: !Ref KafkaTls}, !Ref "AWS::NoValue"]
            - !If [UsesKafkaPassword, {Name: FOREBAY_FEED_SASL, Value: !Ref KafkaLogin}, !Ref "AWS::NoValue"]
            - !If [UsesKafkaIam, {Name: FOREBAY_FEED_TOKEN_COMMAND, Value: msk-token}, !Ref "AWS::NoValue"]
            - {Name: FOREBAY_TABLES, Value: !Ref Tables}
            - !If [HasQueries, {Name: FOREBAY_QUERIES, Value: "true"}, !Ref "AWS::NoValue"]
            - {Name: FOREBAY_PRESET, Value: !Ref Preset}
            - {Name: FOREBAY_PLACEMENT, Value: !Ref Placement}
            - {Name: FOREBAY_MIN_ACKS, Value: !Ref MinAcks}
            - {Name: FOREBAY_MAXMEMORY_POLICY, Value: !Ref MaxmemoryPolicy}
            - {Name: FOREBAY_SAVE, Value: !Ref SaveInterval}
            - !If [HasLog, {Name: FOREBAY_APPENDONLY, Value: "yes"}, !Ref "AWS::NoValue"]
            - !If [HasLog, {Name: FOREBAY_APPENDFSYNC, Value: !Ref AppendOnly}, !Ref "AWS::NoValue"]
            - !If [HasRemoveAfter, {Name: FOREBAY_REMOVE_AFTER, Value: !Ref RemoveAfter}, !Ref "AWS::NoValue"]
            - {Name: GROUPS_TOML, Value: !Ref Groups}
            - {Name: TASK_MEMORY_MIB, Value: !Ref NodeMemory}
            - {Name: FOREBAY_DATA_DIR, Value: /dev/shm/data}
            - {Name: FOREBAY_NODE, Value: !Sub "nodes.${Name}.internal:8001"}
          Command: [cluster, status]

  # ---- load balancers and frontends ----

  HttpBalancer:
    Type: AWS::ElasticLoadBalancingV2::LoadBalancer
    DependsOn: [MountTarget1, MountTarget2, MountTarget3]
    Properties:
      Name: !Sub "${Name}-http"
      Type: application
      Scheme: internal
      Subnets: [!If [CreatesVpc, !Ref PrivateSubnet1, !Ref ExistingSubnet1], !If [CreatesVpc, !Ref PrivateSubnet2, !Ref ExistingSubnet2], !If [CreatesVpc, !Ref PrivateSubnet3, !Ref ExistingSubnet3]]
      SecurityGroups: [!Ref BalancersGroup]
      LoadBalancerAttributes:
        - {Key: routing.http.drop_invalid_header_fields.enabled, Value: "true"}
        - {Key: idle_timeout.timeout_seconds, Value: "60"}
  HttpTargets:
    Type: AWS::ElasticLoadBalancingV2::TargetGroup
    Properties:
      Name: !Sub "${Name}-http"
      VpcId: !If [CreatesVpc, !Ref Vpc, !Ref ExistingVpcId]
      TargetType: ip
      Port: 9999
      Protocol: HTTP
      TargetGroupAttributes: [{Key: deregistration_delay.timeout_seconds, Value: "30"}]
      HealthCheckProtocol: HTTP
      HealthCheckPort: "9999"
      HealthCheckPath: /health
      Matcher: {HttpCode: "200"}
      HealthCheckIntervalSeconds: 5
      HealthCheckTimeoutSeconds: 3
      HealthyThresholdCount: 2
      UnhealthyThresholdCount: 2
  HttpListener:
    Type: AWS::ElasticLoadBalancingV2::Listener
    Properties:
      LoadBalancerArn: !Ref HttpBalancer
      Port: 443
      Protocol: HTTPS
      Certificates: [{CertificateArn: !Ref CertificateArn}]
      SslPolicy: ELBSecurityPolicy-TLS13-1-2-2021-06
      DefaultActions: [{Type: forward, TargetGroupArn: !Ref HttpTargets}]
  RespBalancer:
    Type: AWS::ElasticLoadBalancingV2::LoadBalancer
    DependsOn: [MountTarget1, MountTarget2, MountTarget3]
    Properties:
      Name: !Sub "${Name}-resp"
      Type: network
      Scheme: internal
      Subnets: [!If [CreatesVpc, !Ref PrivateSubnet1, !Ref ExistingSubnet1], !If [CreatesVpc, !Ref PrivateSubnet2, !Ref ExistingSubnet2], !If [CreatesVpc, !Ref PrivateSubnet3, !Ref ExistingSubnet3]]
      SecurityGroups: [!Ref BalancersGroup]
      LoadBalancerAttributes:
        - {Key: load_balancing.cross_zone.enabled, Value: "true"}
  RespTargets:
    Type: AWS::ElasticLoadBalancingV2::TargetGroup
    Properties:
      Name: !Sub "${Name}-resp"
      VpcId: !If [CreatesVpc, !Ref Vpc, !Ref ExistingVpcId]
      TargetType: ip
      Port: 6379
      Protocol: TCP
      TargetGroupAttributes: [{Key: deregistration_delay.timeout_seconds, Value: "30"}]
      HealthCheckProtocol: HTTP
      HealthCheckPort: "9999"
      HealthCheckPath: /health
      Matcher: {HttpCode: "200"}
      HealthCheckIntervalSeconds: 5
      HealthCheckTimeoutSeconds: 3
      HealthyThresholdCount: 2
      UnhealthyThresholdCount: 2
  RespListener:
    Type: AWS::ElasticLoadBalancingV2::Listener
    Properties:
      LoadBalancerArn: !Ref RespBalancer
      Port: 6379
      Protocol: TLS
      Certificates: [{CertificateArn: !Ref CertificateArn}]
      SslPolicy: ELBSecurityPolicy-TLS13-1-2-2021-06
      DefaultActions: [{Type: forward, TargetGroupArn: !Ref RespTargets}]
  FrontendRole:
    Type: AWS::IAM::Role
    Condition: HasFrontends
    Properties:
      AssumeRolePolicyDocument:
        Version: "2012-10-17"
        Statement:
          - Effect: Allow
            Principal: {Service: ecs-tasks.amazonaws.com}
            Action: ["sts:AssumeRole"]
            Condition:
              StringEquals: {"aws:SourceAccount": !Ref "AWS::AccountId"}
              ArnLike: {"aws:SourceArn": !Sub "arn:${AWS::Partition}:ecs:${AWS::Region}:${AWS::AccountId}:*"}
      Policies:
        - PolicyName: run
          PolicyDocument:
            Version: "2012-10-17"
            Statement:
              - Effect: Allow
                Action: ["servicediscovery:DiscoverInstances"]
                Resource: ["*"]
                Condition:
                  StringEquals: {"servicediscovery:NamespaceName": !Sub "${Name}.internal", "servicediscovery:ServiceName": nodes}
  FrontendTask:
    Type: AWS::ECS::TaskDefinition
    Condition: HasFrontends
    Properties:
      TaskRoleArn: !GetAtt FrontendRole.Arn
      Family: !Sub "${Name}-frontend"
      RequiresCompatibilities: [FARGATE]
      NetworkMode: awsvpc
      Cpu: !Ref FrontendCpu
      Memory: !Ref FrontendMemory
      RuntimePlatform: {OperatingSystemFamily: LINUX, CpuArchitecture: !Ref Architecture}
      ExecutionRoleArn: !GetAtt FrontendsExecutionRole.Arn
      ContainerDefinitions:
        - Name: forebay
          Image: !Ref Image
          Essential: true
          User: "6379:6379"
          ReadonlyRootFilesystem: true
          LinuxParameters: {Capabilities: {Add: [], Drop: [ALL]}}
          StopTimeout: 120
          Ulimits: [{Name: nofile, SoftLimit: 131072, HardLimit: 131072}]
          DockerLabels: {restart: !Ref RestartMarker}
          LogConfiguration:
            LogDriver: awslogs
            Options: {awslogs-group: !Ref FrontendsLogs, awslogs-region: !Ref "AWS::Region", awslogs-stream-prefix: frontends, mode: non-blocking}
          Secrets:
            - Name: FOREBAY_REQUIREPASS
              ValueFrom: !If
                - IsPasswordALast
                - !If [HasExistingPasswordKey, !Sub "${ExistingPasswordSecretArn}:${ExistingPasswordKey}::", !If [HasExistingPassword, !Ref ExistingPasswordSecretArn, !Ref ClientSecret]]
                - !Ref ClientSecretB
            - !If
              - UsesBothPasswords
              - Name: FOREBAY_OTHER_REQUIREPASS
                ValueFrom: !If
                  - IsPasswordALast
                  - !Ref ClientSecretB
                  - !If [HasExistingPasswordKey, !Sub "${ExistingPasswordSecretArn}:${ExistingPasswordKey}::", !If [HasExistingPassword, !Ref ExistingPasswordSecretArn, !Ref ClientSecret]]
              - !Ref AWS::NoValue
            - {Name: FOREBAY_CLUSTER_SECRET, ValueFrom: !If [IsSecretAFirst, !Ref ClusterSecretA, !Ref ClusterSecretB]}
            - !If
              - UsesBothSecrets
              - {Name: FOREBAY_OTHER_CLUSTER_SECRET, ValueFrom: !If [IsSecretAFirst, !Ref ClusterSecretB, !Ref ClusterSecretA]}
              - !Ref AWS::NoValue
          Environment:
            - {Name: AWS_REGION, Value: !Ref "AWS::Region"}
            - {Name: FOREBAY_BIND, Value: 0.0.0.0}
            - {Name: FOREBAY_DISCOVER, Value: !Sub "cloudmap:${Name}.internal/nodes"}
            - {Name: FOREBAY_GRACE, Value: 20s}
            - {Name: FOREBAY_LOG_FORMAT, Value: json}
            - {Name: FOREBAY_ON_UNSURE, Value: !Ref OnUnsure}
            - {Name: FOREBAY_ANNOUNCE_ADDRESS, Value: !If [HasRespName, !Sub "${RespName}:6379", ""]}
            - {Name: FOREBAY_MAXCLIENTS, Value: !Ref FrontendMaxClients}
          Command: [frontend]
          PortMappings: [{ContainerPort: 6379}, {ContainerPort: 9999}, {ContainerPort: 2112}]
          HealthCheck:
            Command: [CMD, bash, -c, !FindInMap [Scripts, Bash, FrontendHealth]]
            Interval: 5
            Timeout: 5
            Retries: 3
            StartPeriod: 60
  # The service has no DesiredCount, so that an update keeps the number that scaling has chosen.
  FrontendService:
    Type: AWS::ECS::Service
    Condition: HasFrontends
    DependsOn: [Node3Service, HttpListener, RespListener]
    Metadata:
      After:
        - !If [HasNode4, !Ref Node4Service, ""]
        - !If [HasNode5, !Ref Node5Service, ""]
        - !If [HasNode6, !Ref Node6Service, ""]
        - !If [HasNode7, !Ref Node7Service, ""]
        - !If [HasNode8, !Ref Node8Service, ""]
        - !If [HasNode9, !Ref Node9Service, ""]
        - !If [HasNode10, !Ref Node10Service, ""]
        - !If [HasNode11, !Ref Node11Service, ""]
        - !If [HasNode12, !Ref Node12Service, ""]
    Properties:
      ServiceName: !Sub "${Name}-frontend"
      Cluster: !If [CreatesCluster, !Ref Cluster, !Ref ExistingClusterName]
      TaskDefinition: !Ref FrontendTask
      LaunchType: FARGATE
      PropagateTags: SERVICE
      AvailabilityZoneRebalancing: ENABLED
      HealthCheckGracePeriodSeconds: 60
      DeploymentConfiguration: {MinimumHealthyPercent: 100, MaximumPercent: 200, DeploymentCircuitBreaker: {Enable: true, Rollback: true}}
      NetworkConfiguration:
        AwsvpcConfiguration:
          Subnets: [!If [CreatesVpc, !Ref PrivateSubnet1, !Ref ExistingSubnet1], !If [CreatesVpc, !Ref PrivateSubnet2, !Ref ExistingSubnet2], !If [CreatesVpc, !Ref PrivateSubnet3, !Ref ExistingSubnet3]]
          SecurityGroups: [!Ref FrontendsGroup]
          AssignPublicIp: DISABLED
      LoadBalancers: [{TargetGroupArn: !Ref HttpTargets, ContainerName: forebay, ContainerPort: 9999}, {TargetGroupArn: !Ref RespTargets, ContainerName: forebay, ContainerPort: 6379}]
      ServiceRegistries: [{RegistryArn: !GetAtt FrontendsRegistry.Arn}]
  FrontendScaling:
    Type: AWS::ApplicationAutoScaling::ScalableTarget
    Condition: HasFrontends
    Properties:
      ServiceNamespace: ecs
      ScalableDimension: ecs:service:DesiredCount
      ResourceId: !Join [/, [service, !If [CreatesCluster, !Ref Cluster, !Ref ExistingClusterName], !GetAtt FrontendService.Name]]
      MinCapacity: !Ref FrontendMin
      MaxCapacity: !Ref FrontendMax
  CpuPolicy:
    Type: AWS::ApplicationAutoScaling::ScalingPolicy
    Condition: HasFrontends
    Properties:
      PolicyName: !Sub "${Name}-cpu"
      PolicyType: TargetTrackingScaling
      ScalingTargetId: !Ref FrontendScaling
      TargetTrackingScalingPolicyConfiguration:
        TargetValue: 70
        ScaleOutCooldown: 60
        ScaleInCooldown: 300
        PredefinedMetricSpecification: {PredefinedMetricType: ECSServiceAverageCPUUtilization}
  LatencyPolicy:
    Type: AWS::ApplicationAutoScaling::ScalingPolicy
    Condition: HasFrontends
    Properties:
      PolicyName: !Sub "${Name}-latency"
      PolicyType: StepScaling
      ScalingTargetId: !Ref FrontendScaling
      StepScalingPolicyConfiguration:
        AdjustmentType: PercentChangeInCapacity
        MinAdjustmentMagnitude: 1
        Cooldown: 180
        StepAdjustments: [{MetricIntervalLowerBound: 0, ScalingAdjustment: 25}]

  # ---- alarms ----

  AlarmTopic:
    Type: AWS::SNS::Topic
    Condition: CreatesTopic
    Properties: {TopicName: !Sub "${Name}-alarms"}
  RetirementRole:
    Type: AWS::IAM::Role
    Properties:
      AssumeRolePolicyDocument:
        Version: "2012-10-17"
        Statement:
          - Effect: Allow
            Principal: {Service: events.amazonaws.com}
            Action: ["sts:AssumeRole"]
            Condition: {StringEquals: {"aws:SourceAccount": !Ref "AWS::AccountId"}}
      Policies:
        - PolicyName: publish
          PolicyDocument:
            Version: "2012-10-17"
            Statement: [{Effect: Allow, Action: ["sns:Publish"], Resource: [!If [CreatesTopic, !Ref AlarmTopic, !Ref AlarmTopicArn]]}]
  RetirementRule:
    Type: AWS::Events::Rule
    Properties:
      Name: !Sub "${Name}-retirement"
      EventPattern: {source: [aws.health], detail: {eventTypeCode: [AWS_ECS_TASK_PATCHING_RETIREMENT]}}
      Targets:
        - Id: alarms
          Arn: !If [CreatesTopic, !Ref AlarmTopic, !Ref AlarmTopicArn]
          RoleArn: !GetAtt RetirementRole.Arn
          InputTransformer:
            InputPathsMap: {deadline: $.detail.startTime, resources: $.resources}
            InputTemplate: !Sub |
              {"action": "Fargate will retire tasks, and can stop all nodes at once. If the resources include nodes of ${Name}, change the restart marker and deploy before the deadline.",
              "deadline": <deadline>, "resources": <resources>}
  ErrorFilter:
    Type: AWS::Logs::MetricFilter
    Properties:
      LogGroupName: !Ref NodesLogs
      FilterPattern: '{ $.level = "ERROR" }'
      MetricTransformations: [{MetricNamespace: !Sub "Forebay/${Name}", MetricName: NodeErrors, MetricValue: "1"}]
  Node1DownAlarm:
    Type: AWS::CloudWatch::Alarm
    DependsOn: Node1Service
    Properties:
      AlarmName: !Sub "${Name}-node-1-down"
      AlarmDescription: The node has no running task. Read the events of its ECS service.
      Namespace: AWS/ECS
      MetricName: CPUUtilization
      Statistic: SampleCount
      Dimensions:
        - {Name: ClusterName, Value: !If [CreatesCluster, !Ref Cluster, !Ref ExistingClusterName]}
        - {Name: ServiceName, Value: !Sub "${Name}-node-1"}
      Period: 60
      EvaluationPeriods: 5
      ComparisonOperator: LessThanThreshold
      Threshold: 1
      TreatMissingData: breaching
      AlarmActions: [!If [CreatesTopic, !Ref AlarmTopic, !Ref AlarmTopicArn]]
      OKActions: [!If [CreatesTopic, !Ref AlarmTopic, !Ref AlarmTopicArn]]
  Node1MemoryAlarm:
    Type: AWS::CloudWatch::Alarm
    DependsOn: Node1Service
    Properties:
      AlarmName: !Sub "${Name}-node-1-memory"
      AlarmDescription: The node is near the memory limit of its task. Lower FOREBAY_MAXMEMORY.
      Namespace: AWS/ECS
      MetricName: MemoryUtilization
      Statistic: Maximum
      Dimensions:
        - {Name: ClusterName, Value: !If [CreatesCluster, !Ref Cluster, !Ref ExistingClusterName]}
        - {Name: ServiceName, Value: !Sub "${Name}-node-1"}
      Period: 60
      EvaluationPeriods: 3
      ComparisonOperator: GreaterThanThreshold
      Threshold: 95
      TreatMissingData: notBreaching
      AlarmActions: [!If [CreatesTopic, !Ref AlarmTopic, !Ref AlarmTopicArn]]
      OKActions: [!If [CreatesTopic, !Ref AlarmTopic, !Ref AlarmTopicArn]]
  Node2DownAlarm:
    Type: AWS::CloudWatch::Alarm
    DependsOn: Node2Service
    Properties:
      AlarmName: !Sub "${Name}-node-2-down"
      AlarmDescription: The node has no running task. Read the events of its ECS service.
      Namespace: AWS/ECS
      MetricName: CPUUtilization
      Statistic: SampleCount
      Dimensions:
        - {Name: ClusterName, Value: !If [CreatesCluster, !Ref Cluster, !Ref ExistingClusterName]}
        - {Name: ServiceName, Value: !Sub "${Name}-node-2"}
      Period: 60
      EvaluationPeriods: 5
      ComparisonOperator: LessThanThreshold
      Threshold: 1
      TreatMissingData: breaching
      AlarmActions: [!If [CreatesTopic, !Ref AlarmTopic, !Ref AlarmTopicArn]]
      OKActions: [!If [CreatesTopic, !Ref AlarmTopic, !Ref AlarmTopicArn]]
  Node2MemoryAlarm:
    Type: AWS::CloudWatch::Alarm
    DependsOn: Node2Service
    Properties:
      AlarmName: !Sub "${Name}-node-2-memory"
      AlarmDescription: The node is near the memory limit of its task. Lower FOREBAY_MAXMEMORY.
      Namespace: AWS/ECS
      MetricName: MemoryUtilization
      Statistic: Maximum
      Dimensions:
        - {Name: ClusterName, Value: !If [CreatesCluster, !Ref Cluster, !Ref ExistingClusterName]}
        - {Name: ServiceName, Value: !Sub "${Name}-node-2"}
      Period: 60
      EvaluationPeriods: 3
      ComparisonOperator: GreaterThanThreshold
      Threshold: 95
      TreatMissingData: notBreaching
      AlarmActions: [!If [CreatesTopic, !Ref AlarmTopic, !Ref AlarmTopicArn]]
      OKActions: [!If [CreatesTopic, !Ref AlarmTopic, !Ref AlarmTopicArn]]
  Node3DownAlarm:
    Type: AWS::CloudWatch::Alarm
    DependsOn: Node3Service
    Properties:
      AlarmName: !Sub "${Name}-node-3-down"
      AlarmDescription: The node has no running task. Read the events of its ECS service.
      Namespace: AWS/ECS
      MetricName: CPUUtilization
      Statistic: SampleCount
      Dimensions:
        - {Name: ClusterName, Value: !If [CreatesCluster, !Ref Cluster, !Ref ExistingClusterName]}
        - {Name: ServiceName, Value: !Sub "${Name}-node-3"}
      Period: 60
      EvaluationPeriods: 5
      ComparisonOperator: LessThanThreshold
      Threshold: 1
      TreatMissingData: breaching
      AlarmActions: [!If [CreatesTopic, !Ref AlarmTopic, !Ref AlarmTopicArn]]
      OKActions: [!If [CreatesTopic, !Ref AlarmTopic, !Ref AlarmTopicArn]]
  Node3MemoryAlarm:
    Type: AWS::CloudWatch::Alarm
    DependsOn: Node3Service
    Properties:
      AlarmName: !Sub "${Name}-node-3-memory"
      AlarmDescription: The node is near the memory limit of its task. Lower FOREBAY_MAXMEMORY.
      Namespace: AWS/ECS
      MetricName: MemoryUtilization
      Statistic: Maximum
      Dimensions:
        - {Name: ClusterName, Value: !If [CreatesCluster, !Ref Cluster, !Ref ExistingClusterName]}
        - {Name: ServiceName, Value: !Sub "${Name}-node-3"}
      Period: 60
      EvaluationPeriods: 3
      ComparisonOperator: GreaterThanThreshold
      Threshold: 95
      TreatMissingData: notBreaching
      AlarmActions: [!If [CreatesTopic, !Ref AlarmTopic, !Ref AlarmTopicArn]]
      OKActions: [!If [CreatesTopic, !Ref AlarmTopic, !Ref AlarmTopicArn]]
  Node4DownAlarm:
    Type: AWS::CloudWatch::Alarm
    Condition: HasNode4
    DependsOn: Node4Service
    Properties:
      AlarmName: !Sub "${Name}-node-4-down"
      AlarmDescription: The node has no running task. Read the events of its ECS service.
      Namespace: AWS/ECS
      MetricName: CPUUtilization
      Statistic: SampleCount
      Dimensions:
        - {Name: ClusterName, Value: !If [CreatesCluster, !Ref Cluster, !Ref ExistingClusterName]}
        - {Name: ServiceName, Value: !Sub "${Name}-node-4"}
      Period: 60
      EvaluationPeriods: 5
      ComparisonOperator: LessThanThreshold
      Threshold: 1
      TreatMissingData: breaching
      AlarmActions: [!If [CreatesTopic, !Ref AlarmTopic, !Ref AlarmTopicArn]]
      OKActions: [!If [CreatesTopic, !Ref AlarmTopic, !Ref AlarmTopicArn]]
  Node4MemoryAlarm:
    Type: AWS::CloudWatch::Alarm
    Condition: HasNode4
    DependsOn: Node4Service
    Properties:
      AlarmName: !Sub "${Name}-node-4-memory"
      AlarmDescription: The node is near the memory limit of its task. Lower FOREBAY_MAXMEMORY.
      Namespace: AWS/ECS
      MetricName: MemoryUtilization
      Statistic: Maximum
      Dimensions:
        - {Name: ClusterName, Value: !If [CreatesCluster, !Ref Cluster, !Ref ExistingClusterName]}
        - {Name: ServiceName, Value: !Sub "${Name}-node-4"}
      Period: 60
      EvaluationPeriods: 3
      ComparisonOperator: GreaterThanThreshold
      Threshold: 95
      TreatMissingData: notBreaching
      AlarmActions: [!If [CreatesTopic, !Ref AlarmTopic, !Ref AlarmTopicArn]]
      OKActions: [!If [CreatesTopic, !Ref AlarmTopic, !Ref AlarmTopicArn]]
  Node5DownAlarm:
    Type: AWS::CloudWatch::Alarm
    Condition: HasNode5
    DependsOn: Node5Service
    Properties:
      AlarmName: !Sub "${Name}-node-5-down"
      AlarmDescription: The node has no running task. Read the events of its ECS service.
      Namespace: AWS/ECS
      MetricName: CPUUtilization
      Statistic: SampleCount
      Dimensions:
        - {Name: ClusterName, Value: !If [CreatesCluster, !Ref Cluster, !Ref ExistingClusterName]}
        - {Name: ServiceName, Value: !Sub "${Name}-node-5"}
      Period: 60
      EvaluationPeriods: 5
      ComparisonOperator: LessThanThreshold
      Threshold: 1
      TreatMissingData: breaching
      AlarmActions: [!If [CreatesTopic, !Ref AlarmTopic, !Ref AlarmTopicArn]]
      OKActions: [!If [CreatesTopic, !Ref AlarmTopic, !Ref AlarmTopicArn]]
  Node5MemoryAlarm:
    Type: AWS::CloudWatch::Alarm
    Condition: HasNode5
    DependsOn: Node5Service
    Properties:
      AlarmName: !Sub "${Name}-node-5-memory"
      AlarmDescription: The node is near the memory limit of its task. Lower FOREBAY_MAXMEMORY.
      Namespace: AWS/ECS
      MetricName: MemoryUtilization
      Statistic: Maximum
      Dimensions:
        - {Name: ClusterName, Value: !If [CreatesCluster, !Ref Cluster, !Ref ExistingClusterName]}
        - {Name: ServiceName, Value: !Sub "${Name}-node-5"}
      Period: 60
      EvaluationPeriods: 3
      ComparisonOperator: GreaterThanThreshold
      Threshold: 95
      TreatMissingData: notBreaching
      AlarmActions: [!If [CreatesTopic, !Ref AlarmTopic, !Ref AlarmTopicArn]]
      OKActions: [!If [CreatesTopic, !Ref AlarmTopic, !Ref AlarmTopicArn]]
  Node6DownAlarm:
    Type: AWS::CloudWatch::Alarm
    Condition: HasNode6
    DependsOn: Node6Service
    Properties:
      AlarmName: !Sub "${Name}-node-6-down"
      AlarmDescription: The node has no running task. Read the events of its ECS service.
      Namespace: AWS/ECS
      MetricName: CPUUtilization
      Statistic: SampleCount
      Dimensions:
        - {Name: ClusterName, Value: !If [CreatesCluster, !Ref Cluster, !Ref ExistingClusterName]}
        - {Name: ServiceName, Value: !Sub "${Name}-node-6"}
      Period: 60
      EvaluationPeriods: 5
      ComparisonOperator: LessThanThreshold
      Threshold: 1
      TreatMissingData: breaching
      AlarmActions: [!If [CreatesTopic, !Ref AlarmTopic, !Ref AlarmTopicArn]]
      OKActions: [!If [CreatesTopic, !Ref AlarmTopic, !Ref AlarmTopicArn]]
  Node6MemoryAlarm:
    Type: AWS::CloudWatch::Alarm
    Condition: HasNode6
    DependsOn: Node6Service
    Properties:
      AlarmName: !Sub "${Name}-node-6-memory"
      AlarmDescription: The node is near the memory limit of its task. Lower FOREBAY_MAXMEMORY.
      Namespace: AWS/ECS
      MetricName: MemoryUtilization
      Statistic: Maximum
      Dimensions:
        - {Name: ClusterName, Value: !If [CreatesCluster, !Ref Cluster, !Ref ExistingClusterName]}
        - {Name: ServiceName, Value: !Sub "${Name}-node-6"}
      Period: 60
      EvaluationPeriods: 3
      ComparisonOperator: GreaterThanThreshold
      Threshold: 95
      TreatMissingData: notBreaching
      AlarmActions: [!If [CreatesTopic, !Ref AlarmTopic, !Ref AlarmTopicArn]]
      OKActions: [!If [CreatesTopic, !Ref AlarmTopic, !Ref AlarmTopicArn]]
  Node7DownAlarm:
    Type: AWS::CloudWatch::Alarm
    Condition: HasNode7
    DependsOn: Node7Service
    Properties:
      AlarmName: !Sub "${Name}-node-7-down"
      AlarmDescription: The node has no running task. Read the events of its ECS service.
      Namespace: AWS/ECS
      MetricName: CPUUtilization
      Statistic: SampleCount
      Dimensions:
        - {Name: ClusterName, Value: !If [CreatesCluster, !Ref Cluster, !Ref ExistingClusterName]}
        - {Name: ServiceName, Value: !Sub "${Name}-node-7"}
      Period: 60
      EvaluationPeriods: 5
      ComparisonOperator: LessThanThreshold
      Threshold: 1
      TreatMissingData: breaching
      AlarmActions: [!If [CreatesTopic, !Ref AlarmTopic, !Ref AlarmTopicArn]]
      OKActions: [!If [CreatesTopic, !Ref AlarmTopic, !Ref AlarmTopicArn]]
  Node7MemoryAlarm:
    Type: AWS::CloudWatch::Alarm
    Condition: HasNode7
    DependsOn: Node7Service
    Properties:
      AlarmName: !Sub "${Name}-node-7-memory"
      AlarmDescription: The node is near the memory limit of its task. Lower FOREBAY_MAXMEMORY.
      Namespace: AWS/ECS
      MetricName: MemoryUtilization
      Statistic: Maximum
      Dimensions:
        - {Name: ClusterName, Value: !If [CreatesCluster, !Ref Cluster, !Ref ExistingClusterName]}
        - {Name: ServiceName, Value: !Sub "${Name}-node-7"}
      Period: 60
      EvaluationPeriods: 3
      ComparisonOperator: GreaterThanThreshold
      Threshold: 95
      TreatMissingData: notBreaching
      AlarmActions: [!If [CreatesTopic, !Ref AlarmTopic, !Ref AlarmTopicArn]]
      OKActions: [!If [CreatesTopic, !Ref AlarmTopic, !Ref AlarmTopicArn]]
  Node8DownAlarm:
    Type: AWS::CloudWatch::Alarm
    Condition: HasNode8
    DependsOn: Node8Service
    Properties:
      AlarmName: !Sub "${Name}-node-8-down"
      AlarmDescription: The node has no running task. Read the events of its ECS service.
      Namespace: AWS/ECS
      MetricName: CPUUtilization
      Statistic: SampleCount
      Dimensions:
        - {Name: ClusterName, Value: !If [CreatesCluster, !Ref Cluster, !Ref ExistingClusterName]}
        - {Name: ServiceName, Value: !Sub "${Name}-node-8"}
      Period: 60
      EvaluationPeriods: 5
      ComparisonOperator: LessThanThreshold
      Threshold: 1
      TreatMissingData: breaching
      AlarmActions: [!If [CreatesTopic, !Ref AlarmTopic, !Ref AlarmTopicArn]]
      OKActions: [!If [CreatesTopic, !Ref AlarmTopic, !Ref AlarmTopicArn]]
  Node8MemoryAlarm:
    Type: AWS::CloudWatch::Alarm
    Condition: HasNode8
    DependsOn: Node8Service
    Properties:
      AlarmName: !Sub "${Name}-node-8-memory"
      AlarmDescription: The node is near the memory limit of its task. Lower FOREBAY_MAXMEMORY.
      Namespace: AWS/ECS
      MetricName: MemoryUtilization
      Statistic: Maximum
      Dimensions:
        - {Name: ClusterName, Value: !If [CreatesCluster, !Ref Cluster, !Ref ExistingClusterName]}
        - {Name: ServiceName, Value: !Sub "${Name}-node-8"}
      Period: 60
      EvaluationPeriods: 3
      ComparisonOperator: GreaterThanThreshold
      Threshold: 95
      TreatMissingData: notBreaching
      AlarmActions: [!If [CreatesTopic, !Ref AlarmTopic, !Ref AlarmTopicArn]]
      OKActions: [!If [CreatesTopic, !Ref AlarmTopic, !Ref AlarmTopicArn]]
  Node9DownAlarm:
    Type: AWS::CloudWatch::Alarm
    Condition: HasNode9
    DependsOn: Node9Service
    Properties:
      AlarmName: !Sub "${Name}-node-9-down"
      AlarmDescription: The node has no running task. Read the events of its ECS service.
      Namespace: AWS/ECS
      MetricName: CPUUtilization
      Statistic: SampleCount
      Dimensions:
        - {Name: ClusterName, Value: !If [CreatesCluster, !Ref Cluster, !Ref ExistingClusterName]}
        - {Name: ServiceName, Value: !Sub "${Name}-node-9"}
      Period: 60
      EvaluationPeriods: 5
      ComparisonOperator: LessThanThreshold
      Threshold: 1
      TreatMissingData: breaching
      AlarmActions: [!If [CreatesTopic, !Ref AlarmTopic, !Ref AlarmTopicArn]]
      OKActions: [!If [CreatesTopic, !Ref AlarmTopic, !Ref AlarmTopicArn]]
  Node9MemoryAlarm:
    Type: AWS::CloudWatch::Alarm
    Condition: HasNode9
    DependsOn: Node9Service
    Properties:
      AlarmName: !Sub "${Name}-node-9-memory"
      AlarmDescription: The node is near the memory limit of its task. Lower FOREBAY_MAXMEMORY.
      Namespace: AWS/ECS
      MetricName: MemoryUtilization
      Statistic: Maximum
      Dimensions:
        - {Name: ClusterName, Value: !If [CreatesCluster, !Ref Cluster, !Ref ExistingClusterName]}
        - {Name: ServiceName, Value: !Sub "${Name}-node-9"}
      Period: 60
      EvaluationPeriods: 3
      ComparisonOperator: GreaterThanThreshold
      Threshold: 95
      TreatMissingData: notBreaching
      AlarmActions: [!If [CreatesTopic, !Ref AlarmTopic, !Ref AlarmTopicArn]]
      OKActions: [!If [CreatesTopic, !Ref AlarmTopic, !Ref AlarmTopicArn]]
  Node10DownAlarm:
    Type: AWS::CloudWatch::Alarm
    Condition: HasNode10
    DependsOn: Node10Service
    Properties:
      AlarmName: !Sub "${Name}-node-10-down"
      AlarmDescription: The node has no running task. Read the events of its ECS service.
      Namespace: AWS/ECS
      MetricName: CPUUtilization
      Statistic: SampleCount
      Dimensions:
        - {Name: ClusterName, Value: !If [CreatesCluster, !Ref Cluster, !Ref ExistingClusterName]}
        - {Name: ServiceName, Value: !Sub "${Name}-node-10"}
      Period: 60
      EvaluationPeriods: 5
      ComparisonOperator: LessThanThreshold
      Threshold: 1
      TreatMissingData: breaching
      AlarmActions: [!If [CreatesTopic, !Ref AlarmTopic, !Ref AlarmTopicArn]]
      OKActions: [!If [CreatesTopic, !Ref AlarmTopic, !Ref AlarmTopicArn]]
  Node10MemoryAlarm:
    Type: AWS::CloudWatch::Alarm
    Condition: HasNode10
    DependsOn: Node10Service
    Properties:
      AlarmName: !Sub "${Name}-node-10-memory"
      AlarmDescription: The node is near the memory limit of its task. Lower FOREBAY_MAXMEMORY.
      Namespace: AWS/ECS
      MetricName: MemoryUtilization
      Statistic: Maximum
      Dimensions:
        - {Name: ClusterName, Value: !If [CreatesCluster, !Ref Cluster, !Ref ExistingClusterName]}
        - {Name: ServiceName, Value: !Sub "${Name}-node-10"}
      Period: 60
      EvaluationPeriods: 3
      ComparisonOperator: GreaterThanThreshold
      Threshold: 95
      TreatMissingData: notBreaching
      AlarmActions: [!If [CreatesTopic, !Ref AlarmTopic, !Ref AlarmTopicArn]]
      OKActions: [!If [CreatesTopic, !Ref AlarmTopic, !Ref AlarmTopicArn]]
  Node11DownAlarm:
    Type: AWS::CloudWatch::Alarm
    Condition: HasNode11
    DependsOn: Node11Service
    Properties:
      AlarmName: !Sub "${Name}-node-11-down"
      AlarmDescription: The node has no running task. Read the events of its ECS service.
      Namespace: AWS/ECS
      MetricName: CPUUtilization
      Statistic: SampleCount
      Dimensions:
        - {Name: ClusterName, Value: !If [CreatesCluster, !Ref Cluster, !Ref ExistingClusterName]}
        - {Name: ServiceName, Value: !Sub "${Name}-node-11"}
      Period: 60
      EvaluationPeriods: 5
      ComparisonOperator: LessThanThreshold
      Threshold: 1
      TreatMissingData: breaching
      AlarmActions: [!If [CreatesTopic, !Ref AlarmTopic, !Ref AlarmTopicArn]]
      OKActions: [!If [CreatesTopic, !Ref AlarmTopic, !Ref AlarmTopicArn]]
  Node11MemoryAlarm:
    Type: AWS::CloudWatch::Alarm
    Condition: HasNode11
    DependsOn: Node11Service
    Properties:
      AlarmName: !Sub "${Name}-node-11-memory"
      AlarmDescription: The node is near the memory limit of its task. Lower FOREBAY_MAXMEMORY.
      Namespace: AWS/ECS
      MetricName: MemoryUtilization
      Statistic: Maximum
      Dimensions:
        - {Name: ClusterName, Value: !If [CreatesCluster, !Ref Cluster, !Ref ExistingClusterName]}
        - {Name: ServiceName, Value: !Sub "${Name}-node-11"}
      Period: 60
      EvaluationPeriods: 3
      ComparisonOperator: GreaterThanThreshold
      Threshold: 95
      TreatMissingData: notBreaching
      AlarmActions: [!If [CreatesTopic, !Ref AlarmTopic, !Ref AlarmTopicArn]]
      OKActions: [!If [CreatesTopic, !Ref AlarmTopic, !Ref AlarmTopicArn]]
  Node12DownAlarm:
    Type: AWS::CloudWatch::Alarm
    Condition: HasNode12
    DependsOn: Node12Service
    Properties:
      AlarmName: !Sub "${Name}-node-12-down"
      AlarmDescription: The node has no running task. Read the events of its ECS service.
      Namespace: AWS/ECS
      MetricName: CPUUtilization
      Statistic: SampleCount
      Dimensions:
        - {Name: ClusterName, Value: !If [CreatesCluster, !Ref Cluster, !Ref ExistingClusterName]}
        - {Name: ServiceName, Value: !Sub "${Name}-node-12"}
      Period: 60
      EvaluationPeriods: 5
      ComparisonOperator: LessThanThreshold
      Threshold: 1
      TreatMissingData: breaching
      AlarmActions: [!If [CreatesTopic, !Ref AlarmTopic, !Ref AlarmTopicArn]]
      OKActions: [!If [CreatesTopic, !Ref AlarmTopic, !Ref AlarmTopicArn]]
  Node12MemoryAlarm:
    Type: AWS::CloudWatch::Alarm
    Condition: HasNode12
    DependsOn: Node12Service
    Properties:
      AlarmName: !Sub "${Name}-node-12-memory"
      AlarmDescription: The node is near the memory limit of its task. Lower FOREBAY_MAXMEMORY.
      Namespace: AWS/ECS
      MetricName: MemoryUtilization
      Statistic: Maximum
      Dimensions:
        - {Name: ClusterName, Value: !If [CreatesCluster, !Ref Cluster, !Ref ExistingClusterName]}
        - {Name: ServiceName, Value: !Sub "${Name}-node-12"}
      Period: 60
      EvaluationPeriods: 3
      ComparisonOperator: GreaterThanThreshold
      Threshold: 95
      TreatMissingData: notBreaching
      AlarmActions: [!If [CreatesTopic, !Ref AlarmTopic, !Ref AlarmTopicArn]]
      OKActions: [!If [CreatesTopic, !Ref AlarmTopic, !Ref AlarmTopicArn]]
  NodeErrorsAlarm:
    Type: AWS::CloudWatch::Alarm
    DependsOn: Node3Service
    Properties:
      AlarmName: !Sub "${Name}-node-errors"
      AlarmDescription: A node has logged an error. Search the log group of the nodes for ERROR.
      Namespace: !Sub "Forebay/${Name}"
      MetricName: NodeErrors
      Statistic: Sum
      Period: 60
      EvaluationPeriods: 1
      ComparisonOperator: GreaterThanThreshold
      Threshold: 0
      TreatMissingData: notBreaching
      AlarmActions: [!If [CreatesTopic, !Ref AlarmTopic, !Ref AlarmTopicArn]]
      OKActions: [!If [CreatesTopic, !Ref AlarmTopic, !Ref AlarmTopicArn]]
  FewFrontendsAlarm:
    Type: AWS::CloudWatch::Alarm
    Condition: HasFrontends
    DependsOn: FrontendService
    Properties:
      AlarmName: !Sub "${Name}-few-frontends"
      AlarmDescription: Fewer than two frontends are healthy. Read the events of their ECS service.
      Namespace: AWS/NetworkELB
      MetricName: HealthyHostCount
      Statistic: Minimum
      Dimensions:
        - {Name: LoadBalancer, Value: !GetAtt RespBalancer.LoadBalancerFullName}
        - {Name: TargetGroup, Value: !GetAtt RespTargets.TargetGroupFullName}
      Period: 60
      EvaluationPeriods: 3
      ComparisonOperator: LessThanThreshold
      Threshold: 2
      TreatMissingData: breaching
      AlarmActions: [!If [CreatesTopic, !Ref AlarmTopic, !Ref AlarmTopicArn]]
      OKActions: [!If [CreatesTopic, !Ref AlarmTopic, !Ref AlarmTopicArn]]
  FewNodesAlarm:
    Type: AWS::CloudWatch::Alarm
    Condition: HasNoFrontends
    DependsOn: Node3Service
    Properties:
      AlarmName: !Sub "${Name}-few-nodes"
      AlarmDescription: Fewer than two nodes are healthy. Read the events of their ECS services.
      Namespace: AWS/NetworkELB
      MetricName: HealthyHostCount
      Statistic: Minimum
      Dimensions:
        - {Name: LoadBalancer, Value: !GetAtt RespBalancer.LoadBalancerFullName}
        - {Name: TargetGroup, Value: !GetAtt RespTargets.TargetGroupFullName}
      Period: 60
      EvaluationPeriods: 3
      ComparisonOperator: LessThanThreshold
      Threshold: 2
      TreatMissingData: breaching
      AlarmActions: [!If [CreatesTopic, !Ref AlarmTopic, !Ref AlarmTopicArn]]
      OKActions: [!If [CreatesTopic, !Ref AlarmTopic, !Ref AlarmTopicArn]]
  HttpErrorsAlarm:
    Type: AWS::CloudWatch::Alarm
    DependsOn: Node3Service
    Properties:
      AlarmName: !Sub "${Name}-http-errors"
      AlarmDescription: HTTP requests fail. Run the admin task with cluster status, and with check.
      Namespace: AWS/ApplicationELB
      MetricName: HTTPCode_Target_5XX_Count
      Statistic: Sum
      Dimensions:
        - {Name: LoadBalancer, Value: !GetAtt HttpBalancer.LoadBalancerFullName}
      Period: 60
      EvaluationPeriods: 3
      ComparisonOperator: GreaterThanThreshold
      Threshold: 10
      TreatMissingData: notBreaching
      AlarmActions: [!If [CreatesTopic, !Ref AlarmTopic, !Ref AlarmTopicArn]]
      OKActions: [!If [CreatesTopic, !Ref AlarmTopic, !Ref AlarmTopicArn]]
  BalancerErrorsAlarm:
    Type: AWS::CloudWatch::Alarm
    DependsOn: Node3Service
    Properties:
      AlarmName: !Sub "${Name}-balancer-errors"
      AlarmDescription: !Sub ["The ALB itself answers 502, 503 or 504. Read the events and the log of the ${Targets}.", Targets: !If [HasFrontends, frontends, nodes]]
      Namespace: AWS/ApplicationELB
      MetricName: HTTPCode_ELB_5XX_Count
      Statistic: Sum
      Dimensions:
        - {Name: LoadBalancer, Value: !GetAtt HttpBalancer.LoadBalancerFullName}
      Period: 60
      EvaluationPeriods: 3
      ComparisonOperator: GreaterThanThreshold
      Threshold: 10
      TreatMissingData: notBreaching
      AlarmActions: [!If [CreatesTopic, !Ref AlarmTopic, !Ref AlarmTopicArn]]
      OKActions: [!If [CreatesTopic, !Ref AlarmTopic, !Ref AlarmTopicArn]]
  SlowAlarm:
    Type: AWS::CloudWatch::Alarm
    DependsOn: Node3Service
    Properties:
      AlarmName: !Sub "${Name}-slow"
      AlarmDescription: !Sub ["The p95 of HTTP requests is above 200 ms${Effect}. If it stays, look at the nodes and the database.", Effect: !If [HasFrontends, ", so frontends are added", ""]]
      Namespace: AWS/ApplicationELB
      MetricName: TargetResponseTime
      ExtendedStatistic: p95
      Dimensions:
        - {Name: LoadBalancer, Value: !GetAtt HttpBalancer.LoadBalancerFullName}
      Period: 60
      EvaluationPeriods: 2
      ComparisonOperator: GreaterThanThreshold
      Threshold: 0.2
      TreatMissingData: notBreaching
      AlarmActions: [!If [CreatesTopic, !Ref AlarmTopic, !Ref AlarmTopicArn], !If [HasFrontends, !Ref LatencyPolicy, !Ref "AWS::NoValue"]]
      OKActions: [!If [CreatesTopic, !Ref AlarmTopic, !Ref AlarmTopicArn]]
  DatabaseCpuAlarm:
    Type: AWS::CloudWatch::Alarm
    Condition: CreatesDatabase
    DependsOn: Node3Service
    Properties:
      AlarmName: !Sub "${Name}-database-cpu"
      AlarmDescription: The database is busy. Look at the misses of the cache, or add a replica.
      Namespace: AWS/RDS
      MetricName: CPUUtilization
      Statistic: Average
      Dimensions:
        - {Name: DBInstanceIdentifier, Value: !Ref Database}
      Period: 60
      EvaluationPeriods: 10
      ComparisonOperator: GreaterThanThreshold
      Threshold: 80
      TreatMissingData: notBreaching
      AlarmActions: [!If [CreatesTopic, !Ref AlarmTopic, !Ref AlarmTopicArn]]
      OKActions: [!If [CreatesTopic, !Ref AlarmTopic, !Ref AlarmTopicArn]]
  DatabaseStorageAlarm:
    Type: AWS::CloudWatch::Alarm
    Condition: CreatesDatabase
    DependsOn: Node3Service
    Properties:
      AlarmName: !Sub "${Name}-database-storage"
      AlarmDescription: The database has less than 5 GiB free. Raise its storage.
      Namespace: AWS/RDS
      MetricName: FreeStorageSpace
      Statistic: Minimum
      Dimensions:
        - {Name: DBInstanceIdentifier, Value: !Ref Database}
      Period: 60
      EvaluationPeriods: 5
      ComparisonOperator: LessThanThreshold
      Threshold: 5368709120
      TreatMissingData: breaching
      AlarmActions: [!If [CreatesTopic, !Ref AlarmTopic, !Ref AlarmTopicArn]]
      OKActions: [!If [CreatesTopic, !Ref AlarmTopic, !Ref AlarmTopicArn]]
  DatabaseSlotAlarm:
    Type: AWS::CloudWatch::Alarm
    Condition: CreatesDatabase
    DependsOn: Node3Service
    Properties:
      AlarmName: !Sub "${Name}-database-slot"
      AlarmDescription: A replication slot is over 1 GiB behind, so cached rows may be stale. Run the admin task with check.
      Namespace: AWS/RDS
      MetricName: OldestReplicationSlotLag
      Statistic: Maximum
      Dimensions:
        - {Name: DBInstanceIdentifier, Value: !Ref Database}
      Period: 60
      EvaluationPeriods: 5
      ComparisonOperator: GreaterThanThreshold
      Threshold: 1073741824
      TreatMissingData: notBreaching
      AlarmActions: [!If [CreatesTopic, !Ref AlarmTopic, !Ref AlarmTopicArn]]
      OKActions: [!If [CreatesTopic, !Ref AlarmTopic, !Ref AlarmTopicArn]]
  Replica1LagAlarm:
    Type: AWS::CloudWatch::Alarm
    Condition: HasReplica1
    DependsOn: Node3Service
    Properties:
      AlarmName: !Sub "${Name}-replica-1-lag"
      AlarmDescription: The replica is behind, so loads are repeated at the primary. Give it a larger instance class.
      Namespace: AWS/RDS
      MetricName: ReplicaLag
      Statistic: Minimum
      Dimensions:
        - {Name: DBInstanceIdentifier, Value: !Ref Replica1}
      Period: 60
      EvaluationPeriods: 10
      ComparisonOperator: GreaterThanThreshold
      Threshold: 60
      TreatMissingData: notBreaching
      AlarmActions: [!If [CreatesTopic, !Ref AlarmTopic, !Ref AlarmTopicArn]]
      OKActions: [!If [CreatesTopic, !Ref AlarmTopic, !Ref AlarmTopicArn]]
  Replica2LagAlarm:
    Type: AWS::CloudWatch::Alarm
    Condition: HasReplica2
    DependsOn: Node3Service
    Properties:
      AlarmName: !Sub "${Name}-replica-2-lag"
      AlarmDescription: The replica is behind, so loads are repeated at the primary. Give it a larger instance class.
      Namespace: AWS/RDS
      MetricName: ReplicaLag
      Statistic: Minimum
      Dimensions:
        - {Name: DBInstanceIdentifier, Value: !Ref Replica2}
      Period: 60
      EvaluationPeriods: 10
      ComparisonOperator: GreaterThanThreshold
      Threshold: 60
      TreatMissingData: notBreaching
      AlarmActions: [!If [CreatesTopic, !Ref AlarmTopic, !Ref AlarmTopicArn]]
      OKActions: [!If [CreatesTopic, !Ref AlarmTopic, !Ref AlarmTopicArn]]

Outputs:
  RespHost:
    Description: The NLB, for RESP with TLS on port 6379. Point a name of your certificate at it.
    Value: !GetAtt RespBalancer.DNSName
  HttpHost:
    Description: The ALB, for HTTPS on port 443. Point a name of your certificate at it.
    Value: !GetAtt HttpBalancer.DNSName
  PasswordSecretArn:
    Description: The secret with the password of the cache. While there are two, it has the new one.
    Value: !If [IsPasswordAFirst, !If [HasExistingPassword, !Ref ExistingPasswordSecretArn, !Ref ClientSecret], !Ref ClientSecretB]
  ClientsSecurityGroupId:
    Description: Attach this security group to applications.
    Value: !Ref ClientsGroup
  MonitoringSecurityGroupId:
    Description: Attach this security group to Prometheus.
    Value: !Ref MonitoringGroup
  NodesSecurityGroupId:
    Description: The security group of the nodes, for rules of your own.
    Value: !Ref NodesGroup
  VpcId:
    Description: The VPC of the stack.
    Value: !If [CreatesVpc, !Ref Vpc, !Ref ExistingVpcId]
  SubnetIds:
    Description: The private subnets, in the order of the zones.
    Value: !Join [",", [!If [CreatesVpc, !Ref PrivateSubnet1, !Ref ExistingSubnet1], !If [CreatesVpc, !Ref PrivateSubnet2, !Ref ExistingSubnet2], !If [CreatesVpc, !Ref PrivateSubnet3, !Ref ExistingSubnet3]]]
  DatabaseUrl:
    Condition: CreatesDatabase
    Description: The primary and its owner, without the password.
    Value: !Sub "postgres://app@${Database.Endpoint.Address}:5432/app?${DatabaseUrlParameters}"
  DatabaseSecretArn:
    Condition: HasDatabaseSecret
    Description: The secret with the password of the database.
    Value: !If [CreatesDatabase, !Ref DatabaseSecret, !Ref ExistingDatabaseSecretArn]
  AlarmTopicArn:
    Description: Subscribe to this topic to receive the alarms.
    Value: !If [CreatesTopic, !Ref AlarmTopic, !Ref AlarmTopicArn]
  AdminCommand:
    Description: Starts the admin task, which runs `forebay cluster status` unless --overrides gives another command.
    Value: !Sub
      - >-
        aws ecs run-task --cluster ${Cluster} --task-definition ${Name}-admin --launch-type FARGATE
        --network-configuration awsvpcConfiguration={subnets=[${Subnet}],securityGroups=[${NodesGroup}]}
      - Cluster: !If [CreatesCluster, !Ref Cluster, !Ref ExistingClusterName]
        Subnet: !If [CreatesVpc, !Ref PrivateSubnet1, !Ref ExistingSubnet1]
