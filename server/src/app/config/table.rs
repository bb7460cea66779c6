//! The table of settings: every flag, environment variable and file key of Forebay.
//!
//! The command line, its help, the look-up in the environment and in the file, and the table of
//! settings in the documentation all follow from the rows.

use super::parameters::PARAMETERS;
use super::setting::{Setting, Topic};

pub(super) const NO_DATA: &str = "a frontend holds no data";
const NO_LOADS: &str = "a frontend loads nothing: only the nodes that own the keys query the database";
const NO_MEMBER: &str = "a frontend is not a member of its cluster: only clients connect to it";
const NO_POSTGRES: &str = "a frontend has no Postgres port: run `forebay sidecar` for that";
const NO_SLOTS: &str = "a frontend owns no slots: cluster-aware clients connect to the nodes themselves";

/// The path of the configuration file, which cannot be set in the file itself.
pub(super) static CONFIG_FILE: Setting =
    Setting::new(Topic::Running, "config", "FILE", "", "The configuration file, in TOML");

/// All other settings, by topic.
pub(super) fn settings() -> impl Iterator<Item = &'static Setting> {
    SETTINGS.iter().chain(PARAMETERS)
}

static SETTINGS: &[Setting] = &[
    Setting::new(
        Topic::Listeners,
        "bind",
        "ADDRESS",
        "localhost",
        "An IP address of all listeners; 0.0.0.0 for all interfaces, localhost for 127.0.0.1 and ::1",
    ).repeating(),
    Setting::new(Topic::Listeners, "port", "PORT", "6379", "The open port, for any Redis client; 0 takes a free port"),
    Setting::new(
        Topic::Listeners,
        "direct-port",
        "PORT",
        "6380",
        "The cluster port, for clients that support Redis Cluster; `off` for none",
    )
    .of_nodes(NO_SLOTS),
    Setting::new(
        Topic::Listeners,
        "http-port",
        "PORT",
        "9999",
        "HTTP: keys at /api?key=, health at /health and /ready, the console at /; `off` for none",
    ),
    Setting::new(
        Topic::Listeners,
        "metrics-port",
        "PORT",
        "2112",
        "Metrics for Prometheus at /metrics; `off` for none",
    ),
    Setting::new(
        Topic::Listeners,
        "postgres-port",
        "PORT",
        "off",
        "The Postgres port, which relays applications to --origin, and answers their repeated reads; 7432 for a sidecar",
    )
    .of_nodes(NO_POSTGRES),
    Setting::new(Topic::Listeners, "postgres-bind", "ADDRESS", "localhost", "As --bind, for the Postgres port")
        .repeating()
        .of_nodes(NO_POSTGRES),
    Setting::new(
        Topic::Listeners,
        "postgres-socket",
        "DIR",
        "",
        "A directory for a Unix socket of the Postgres port; `off` for none [default: /tmp for a node whose --origin is a Unix socket]",
    )
    .of_nodes(NO_POSTGRES),
    Setting::new(
        Topic::Listeners,
        "port-offset",
        "NUMBER",
        "0",
        "Add this to all ports of the process, for a second node on one machine; with 10, the default data directory \
         is ./forebay-data-10",
    )
    .for_all(),
    Setting::new(
        Topic::Listeners,
        "maxclients",
        "COUNT",
        "10000",
        "The most RESP connections at the same time, and the most at the Postgres port; further ones are refused",
    ),
    Setting::new(
        Topic::Node,
        "data-dir",
        "DIR",
        "./forebay-data",
        "The directory for the node's identity, the cluster's Raft log, pending writes, the snapshot and its log; keep it across restarts",
    )
    .of_nodes(NO_DATA),
    Setting::new(
        Topic::Snapshots,
        "save",
        "TIME",
        "5m",
        "Save a snapshot in the data directory at this interval and at a shutdown, so that keys survive a restart; or off, which is the default with --appendonly",
    )
    .of_nodes(NO_DATA),
    Setting::new(
        Topic::Snapshots,
        "appendonly",
        "BOOL",
        "no",
        "Log each write in the data directory, so that keys survive a crash of all nodes",
    )
    .of_nodes(NO_DATA),
    Setting::new(
        Topic::Snapshots,
        "restore-wait",
        "TIME",
        "5m",
        "How long slots that have lost all their nodes wait for a missing node, which may have the newest snapshot",
    )
    .of_nodes(NO_DATA),
    Setting::new(
        Topic::Node,
        "node-id",
        "HEX",
        "",
        "The node's identity: 40 hexadecimal digits [default: from the ECS task or random, then kept in --data-dir]",
    )
    .of_nodes(NO_MEMBER),
    Setting::new(
        Topic::Node,
        "advertise",
        "HOST",
        "",
        "The host that clients and other nodes connect to [default: --bind, or for 0.0.0.0 the machine's own address]",
    )
    .of_nodes(NO_MEMBER),
    Setting::new(
        Topic::Node,
        "zone",
        "NAME",
        "",
        "The availability zone; replicas are spread over zones, and reads prefer their own [default: that of the ECS task]",
    ),
    Setting::new(Topic::Node, "threads", "COUNT", "", "Threads that take connections in turn [default: one per core, of which a busy node uses as few as its load needs]"),
    Setting::new(
        Topic::Cluster,
        "peer-port",
        "PORT",
        "8001",
        "The port for gRPC between nodes; with `off`, the node is alone, and no other node can join it",
    ),
    Setting::new(
        Topic::Cluster,
        "raft-port",
        "PORT",
        "7000",
        "The port for Raft, by which the nodes agree on members, slots and groups",
    )
    .of_nodes(NO_MEMBER),
    Setting::new(
        Topic::Cluster,
        "join",
        "HOST:PEER_PORT",
        "",
        "Another node of the cluster; without --join and --discover, the node is a cluster of one",
    )
    .repeating(),
    Setting::new(
        Topic::Cluster,
        "discover",
        "SOURCE",
        "",
        "A source that lists the cluster's nodes: dns:NAME, dns:NAME:PEER_PORT or cloudmap:NAMESPACE/SERVICE",
    ),
    Setting::new(
        Topic::Cluster,
        "dns-server",
        "ADDRESS:PORT",
        "",
        "The DNS server for --discover [default: the system's]",
    ),
    Setting::new(
        Topic::Cluster,
        "bootstrap-expect",
        "COUNT",
        "1",
        "On the first start, form the cluster when this many nodes have found each other, and all nodes in --join answer; with 1, a node with --join or --discover only joins",
    )
    .of_nodes(NO_MEMBER),
    Setting::new(Topic::Cluster, "copies", "COUNT", "3", "Copies of each entry, including the owner's; at most 7")
        .of_nodes(NO_DATA),
    Setting::new(
        Topic::Cluster,
        "preset",
        "NAME",
        "none",
        "single-server, for an application that was written for one Redis server, changes these defaults: --placement \
         together, --min-acks 2 and --maxmemory-policy noeviction",
    ),
    Setting::new(
        Topic::Cluster,
        "placement",
        "NAME",
        "spread",
        "For a new cluster: spread (each node owns a share of the keys) or together (one node owns all keys, so any keys can \
         be used in one transaction, as with a single Redis server)",
    )
    .of_nodes(NO_DATA),
    Setting::new(
        Topic::Cluster,
        "on-unsure",
        "ACTION",
        "disconnect",
        "If a failure leaves a command's result unknown: disconnect (reset the client's connection, as clients expect of \
         Redis) or error (reply UNSURE)",
    ),
    Setting::new(
        Topic::Cluster,
        "announce-replicas",
        "",
        "false",
        "With the placement spread, name replicas in CLUSTER SLOTS and CLUSTER SHARDS; some client libraries fail on them",
    )
    .of_nodes(NO_SLOTS),
    Setting::new(
        Topic::Cluster,
        "announce-alone",
        "",
        "false",
        "At the open port, describe this node as the only one: for a node behind a load balancer, or with one published port",
    )
    .of_nodes("a frontend always describes itself as the only node"),
    Setting::new(
        Topic::Cluster,
        "announce-cluster-ports",
        "",
        "false",
        "At the open port, name the nodes' cluster ports, so that cluster clients move there: for programs that send DBSIZE, \
         KEYS or SCAN to every node",
    )
    .of_nodes("a frontend always describes itself as the only node"),
    Setting::new(
        Topic::Cluster,
        "announce-address",
        "HOST:PORT",
        "",
        "At the open port, describe this node or frontend as the only one, at this address: that of a load balancer, or a \
         mapped port",
    ),
    Setting::new(
        Topic::Cluster,
        "node-timeout",
        "TIME",
        "1100ms",
        "How long a node may be silent before its replicas take over; raise it on all nodes if their CPU is throttled",
    )
    .of_nodes(NO_DATA),
    Setting::new(
        Topic::Cluster,
        "last-copy-wait",
        "TIME",
        "1m",
        "How long slots wait for a silent node that has their only copy; with 0s, they start empty at once",
    )
    .of_nodes(NO_DATA),
    Setting::new(
        Topic::Cluster,
        "remove-after",
        "TIME",
        "",
        "Remove a node that has been lost for this long, if other nodes have all its data. Use 0s for nodes without a lasting disk",
    )
    .of_nodes(NO_DATA),
    Setting::new(
        Topic::Cluster,
        "allow-other-origin",
        "",
        "false",
        "Join a cluster whose nodes reach another database, for a planned move of the database",
    )
    .of_nodes(NO_DATA),
    Setting::new(
        Topic::Cluster,
        "min-acks",
        "COUNT",
        "auto",
        "Nodes that must have a write before it is acknowledged, including the owner; with 2, a write survives \
         the loss of a node. auto is 2 with at least three members and copies, and otherwise 1",
    )
    .of_nodes(NO_DATA),
    Setting::new(
        Topic::Cluster,
        "replica-reads",
        "MODE",
        "auto",
        "Whether replicas answer plain reads: auto (in slots that are mostly read), always or off. Their answers \
         are as fresh as the owner's, so a write waits for them",
    ),
    Setting::new(
        Topic::Cluster,
        "weight",
        "NUMBER",
        "1.0",
        "The node's capacity: a node with 2.0 gets twice as many slots as a node with 1.0",
    )
    .of_nodes(NO_DATA),
    Setting::new(
        Topic::Cluster,
        "peer-tls-cert",
        "FILE",
        "",
        "The node's certificate chain in PEM, for TLS between nodes; other nodes must show a certificate, too",
    )
    .for_all(),
    Setting::new(Topic::Cluster, "peer-tls-key", "FILE", "", "The private key of --peer-tls-cert, in PEM").for_all(),
    Setting::new(
        Topic::Cluster,
        "peer-tls-ca",
        "FILE",
        "",
        "The certificate authority that has signed all nodes' certificates, in PEM",
    )
    .for_all(),
    Setting::new(
        Topic::Cluster,
        "peer-tls-name",
        "NAME",
        "",
        "The name that every node's certificate must contain [default: the host at which the node is reached]",
    )
    .for_all(),
    Setting::new(
        Topic::Cluster,
        "node",
        "HOST:PEER_PORT",
        "",
        "The node that a command such as `forebay cluster` connects to: any node of the cluster [default: this \
         machine's node]",
    )
    .of_commands(),
    Setting::new(
        Topic::Memory,
        "maxmemory",
        "SIZE",
        "0",
        "The memory of the node, such as 2gb; clients' keys get 90 % of it less 12 MB, and loaded rows get the rest that is free. With 0, the limit is 80 % of the container or the machine, and only loaded rows are evicted",
    )
    .of_nodes(NO_DATA),
    Setting::new(
        Topic::Memory,
        "maxmemory-policy",
        "NAME",
        "volatile-lrfu",
        "The eviction policy: volatile-lrfu evicts loaded rows, and keys with a ttl; noeviction evicts only loaded rows; allkeys-lrfu and Redis' other policies work, too. Without --maxmemory, the default is reported as noeviction",
    )
    .of_nodes(NO_DATA),
    Setting::new(
        Topic::Memory,
        "notify-keyspace-events",
        "CLASSES",
        "",
        "The keyspace events to publish, in Redis' letters: Ex for expired keys, KEA for nearly all. CONFIG SET overrides it for the whole cluster",
    )
    .of_nodes(NO_DATA),
    Setting::new(
        Topic::Memory,
        "databases",
        "COUNT",
        "16",
        "The number of databases for SELECT; only keys of database 0 are loaded from the origin",
    ),
    Setting::new(
        Topic::Origin,
        "origin",
        "URL",
        "",
        "The database behind the cache: postgres://… or sqlite://FILE; without it, the node is a plain cache",
    )
    .of_nodes(NO_LOADS).secret(),
    Setting::new(Topic::Origin, "origin-file", "FILE", "", "A file with the value of --origin; a new password in it needs no restart").of_nodes(NO_LOADS),
    Setting::new(
        Topic::Origin,
        "origin-replica",
        "URL",
        "",
        "A read replica of the origin; keys are loaded from the fastest healthy one",
    )
    .repeating()
    .of_nodes(NO_LOADS).secret(),
    Setting::new(Topic::Origin, "origin-replica-file", "FILE", "", "A file with values of --origin-replica, one on each line").of_nodes(NO_LOADS),
    Setting::new(
        Topic::Origin,
        "origin-password-file",
        "FILE",
        "",
        "The file with the password for Postgres URLs that have none; it is read again for each connection",
    )
    .of_nodes(NO_LOADS),
    Setting::new(
        Topic::Origin,
        "tables",
        "NAMES",
        "",
        "Load keys such as users:42 from these tables, without a groups file: `all`, or names such as \
         users,shop.*; a `-` leaves out tables or columns, as in all,-auth.*,-users.email. Columns \
         that look like secrets need a `+`, and tables with row-level security their name",
    )
    .repeating()
    .of_nodes(NO_LOADS),
    Setting::new(
        Topic::Origin,
        "tables-reads",
        "MODE",
        "cached",
        "For the keys of --tables: cached, or current (no read misses a commit, but each one waits for the feed)",
    )
    .of_nodes(NO_LOADS),
    Setting::new(
        Topic::Origin,
        "tables-read-only",
        "",
        "",
        "Without it, writes such as SET users:42 are refused, because they would hide a row of --tables; DEL works. \
         With false, they are allowed. With true, keys that no row can have are refused, too",
    )
    .of_nodes(NO_LOADS),
    Setting::new(
        Topic::Origin,
        "queries",
        "",
        "false",
        "Learn and cache the SQL queries of sidecars, and of FOREBAY.QUERY",
    )
    .of_nodes(NO_LOADS),
    Setting::new(
        Topic::Origin,
        "queries-origin",
        "URL",
        "",
        "The origin's direct URL with a login that may only read, for all SQL of learned queries; without it, --origin",
    )
    .of_nodes(NO_LOADS).secret(),
    Setting::new(Topic::Origin, "queries-origin-file", "FILE", "", "A file with the value of --queries-origin").of_nodes(NO_LOADS),
    Setting::new(
        Topic::Origin,
        "queries-exclude",
        "TABLES",
        "",
        "Serve none of these tables and columns, such as sessions,audit.*,users.email: the same as a `-` in --tables",
    )
    .repeating()
    .of_nodes(NO_LOADS),
    Setting::new(
        Topic::Origin,
        "cache",
        "URL",
        "",
        "For a sidecar: nodes with --queries, as redis://USER:PASSWORD@HOST:PORT or rediss://…; the name may resolve to several",
    )
    .repeating()
    .secret()
    .of_sidecars(),
    Setting::new(Topic::Origin, "cache-file", "FILE", "", "A file with the values of --cache").of_sidecars(),
    Setting::new(Topic::Origin, "cache-ca", "FILE", "", "The certificate authority of the nodes at --cache, in PEM").of_sidecars(),
    Setting::new(Topic::Origin, "local-memory", "SIZE", "64mb", "For a sidecar: the memory for local copies of results; 0 asks a node for each hit").of_sidecars(),
    Setting::new(
        Topic::Origin,
        "groups",
        "FILE",
        "",
        "The file that defines how keys are loaded: TOML with [[group]] tables, which may also be in the \
         configuration file",
    )
    .of_nodes(NO_LOADS),
    Setting::new(
        Topic::Origin,
        "origin-pool-size",
        "COUNT",
        "16",
        "The most connections to the origin, and to each of its read replicas, for loads and writes",
    )
    .of_nodes(NO_LOADS),
    Setting::new(
        Topic::Origin,
        "origin-load-timeout",
        "TIME",
        "2s",
        "The time limit for a load from the database, and for a write to it",
    )
    .of_nodes(NO_LOADS),
    Setting::new(
        Topic::Origin,
        "origin-batch-window",
        "TIME",
        "0s",
        "How long a missing key waits for other missing keys, so that one query loads them all. With 0s, it waits \
         only while another query of its group is under way",
    )
    .of_nodes(NO_LOADS),
    Setting::new(Topic::Origin, "origin-batch-max", "COUNT", "512", "The most keys that one query loads")
        .of_nodes(NO_LOADS),
    Setting::new(
        Topic::Origin,
        "origin-max-value",
        "SIZE",
        "",
        "The most bytes that a load may return for one key. By default a sixteenth of the memory limit, and at least 1mb",
    )
    .of_nodes(NO_LOADS),
    Setting::new(
        Topic::Origin,
        "origin-max-waiting",
        "COUNT",
        "100000",
        "The most missing keys that wait for the database at the same time; loads of further ones fail",
    )
    .of_nodes(NO_LOADS),
    Setting::new(
        Topic::Origin,
        "origin-idle-timeout",
        "TIME",
        "5m",
        "Close a connection to the database that has been unused for this long",
    )
    .of_nodes(NO_LOADS),
    Setting::new(
        Topic::Origin,
        "origin-max-lifetime",
        "TIME",
        "30m",
        "Replace a connection to the database at this age",
    )
    .of_nodes(NO_LOADS),
    Setting::new(
        Topic::Origin,
        "feed",
        "FEED",
        "auto",
        "The change feed of --tables, --queries and groups that name none: auto (the best one that Postgres allows) or \
         notify (triggers, also in an SQLite file)",
    )
    .of_nodes(NO_LOADS),
    Setting::new(
        Topic::Origin,
        "feed-origin",
        "URL",
        "",
        "The origin's direct URL for change feeds, if --origin leads to a pooler; without it, feeds use --origin",
    )
    .of_nodes(NO_LOADS).secret(),
    Setting::new(Topic::Origin, "feed-origin-file", "FILE", "", "A file with the value of --feed-origin").of_nodes(NO_LOADS),
    Setting::new(
        Topic::Origin,
        "feed-name",
        "NAME",
        "forebay",
        "The name of Forebay's publication, replication slot and triggers; if several clusters use one database, each \
         needs its own name",
    )
    .of_nodes(NO_LOADS),
    Setting::new(
        Topic::Origin,
        "feed-max-retained",
        "SIZE",
        "4gb",
        "The most write-ahead log that the feed may be behind; beyond it, the replication slot is dropped, and cached \
         rows are loaded again",
    )
    .of_nodes(NO_LOADS),
    Setting::new(
        Topic::Origin,
        "feed-replica-identity",
        "MODE",
        "auto",
        "Whether the feed sets REPLICA IDENTITY FULL on tables whose rules need it: auto or full does, and keep does not",
    )
    .of_nodes(NO_LOADS),
    Setting::new(
        Topic::Origin,
        "feed-down-ttl",
        "TIME",
        "10s",
        "If a change feed fails or lags for this long, entries of its groups expire after this time",
    )
    .of_nodes(NO_LOADS),
    Setting::new(
        Topic::Origin,
        "stale-if-error",
        "TIME",
        "",
        "Serve old rows for this much longer while the database does not answer; a group's stale_if_error overrides it",
    )
    .of_nodes(NO_LOADS),
    Setting::new(Topic::Origin, "feed-required", "", "false", "Refuse to start if a change feed that a group needs cannot run")
        .of_nodes(NO_LOADS),
    Setting::new(
        Topic::Origin,
        "feed-brokers",
        "HOST:PORT",
        "",
        "A broker of the Kafka cluster that has the database's changes, for groups with feed = \"kafka\"",
    )
    .repeating()
    .of_nodes(NO_LOADS),
    Setting::new(
        Topic::Origin,
        "feed-topic",
        "NAME",
        "forebay",
        "A Kafka topic with the database's changes; all its partitions are read",
    )
    .repeating()
    .of_nodes(NO_LOADS),
    Setting::new(
        Topic::Origin,
        "feed-tls",
        "AUTHORITIES",
        "off",
        "TLS to the Kafka brokers: off, on, or a PEM file with certificate authorities besides the well-known ones",
    )
    .of_nodes(NO_LOADS),
    Setting::new(Topic::Origin, "feed-tls-cert", "FILE", "", "A certificate chain in PEM, for Kafka brokers that ask for a client certificate").of_nodes(NO_LOADS),
    Setting::new(Topic::Origin, "feed-tls-key", "FILE", "", "The private key of --feed-tls-cert, in PEM").of_nodes(NO_LOADS),
    Setting::new(Topic::Origin, "feed-user", "NAME", "", "The user name for SASL at the Kafka brokers")
        .of_nodes(NO_LOADS),
    Setting::new(
        Topic::Origin,
        "feed-password",
        "PASSWORD",
        "",
        "The password of --feed-user; set it in the environment, because other users of the machine can see flags",
    )
    .of_nodes(NO_LOADS).secret(),
    Setting::new(Topic::Origin, "feed-password-file", "FILE", "", "A file with the value of --feed-password").of_nodes(NO_LOADS),
    Setting::new(
        Topic::Origin,
        "feed-sasl",
        "MECHANISM",
        "scram-sha-512",
        "The SASL mechanism: plain, scram-sha-256 or scram-sha-512 for a password; a token always uses oauthbearer",
    )
    .of_nodes(NO_LOADS),
    Setting::new(Topic::Origin, "feed-token-command", "COMMAND", "", "A shell command that prints a token for the Kafka brokers, as for Amazon MSK; it runs for each connection").of_nodes(NO_LOADS).secret(),
    Setting::new(Topic::Origin, "feed-token-file", "FILE", "", "A file with a token for the Kafka brokers; it is read for each connection").of_nodes(NO_LOADS),
    Setting::new(
        Topic::Origin,
        "freshness-samples",
        "COUNT",
        "20",
        "How many changes per second are sampled, to check whether a node still serves the old value; 0 for \
         none",
    )
    .of_nodes(NO_LOADS),
    Setting::new(
        Topic::Origin,
        "audit-interval",
        "TIME",
        "10s",
        "How often the node compares a few cached rows with the database, or off",
    )
    .of_nodes(NO_LOADS),
    Setting::new(
        Topic::Origin,
        "write-behind-max",
        "SIZE",
        "64mb",
        "The most bytes of writes that wait for the database, with write = \"behind\"; further writes are refused",
    )
    .of_nodes(NO_LOADS),
    Setting::new(
        Topic::Access,
        "requirepass",
        "PASSWORD",
        "",
        "The password for RESP and HTTP clients; set it in the environment, because other users of the machine can \
         see flags",
    ).secret().for_all(),
    Setting::new(Topic::Access, "requirepass-file", "FILE", "", "A file with the value of --requirepass").for_all(),
    Setting::new(Topic::Access, "other-requirepass", "PASSWORD", "", "A second valid password, while --requirepass is being changed").secret(),
    Setting::new(Topic::Access, "other-requirepass-file", "FILE", "", "A file with the value of --other-requirepass"),
    Setting::new(Topic::Access, "aclfile", "FILE", "", "A file with users, one `user NAME RULE…` a line; the cluster takes them when the file is new to it, and at ACL LOAD"),
    Setting::new(Topic::Access, "cluster-secret", "SECRET", "", "The secret by which nodes, frontends and commands prove that they belong to the cluster; at least 16 characters").secret().for_all(),
    Setting::new(Topic::Access, "cluster-secret-file", "FILE", "", "A file with the value of --cluster-secret").for_all(),
    Setting::new(Topic::Access, "require-cluster-secret", "", "true", "Refuse processes without the secret, if one is set; switch it off only while a running cluster gets its first secret").for_all(),
    Setting::new(Topic::Access, "other-cluster-secret", "SECRET", "", "A second valid secret, while the cluster's secret is being changed").secret().for_all(),
    Setting::new(Topic::Access, "other-cluster-secret-file", "FILE", "", "A file with the value of --other-cluster-secret").for_all(),
    Setting::new(
        Topic::Access,
        "tls-cert",
        "FILE",
        "",
        "The server's certificate chain in PEM; with it, RESP and HTTP clients must use TLS",
    ),
    Setting::new(Topic::Access, "tls-key", "FILE", "", "The private key of --tls-cert, in PEM"),
    Setting::new(
        Topic::Access,
        "tls-ca",
        "FILE",
        "",
        "Certificate authorities in PEM; clients must show a certificate that one of them has signed",
    ),
    Setting::new(Topic::Access, "tls-optional", "", "false", "Let clients without TLS use the same ports, during a migration; they need no certificate either"),
    Setting::new(
        Topic::Access,
        "insecure",
        "",
        "false",
        "Trust the network: clients of other machines need no password or certificate, and without --cluster-secret, any process may act as a node",
    ),
    Setting::new(Topic::Access, "disable-commands", "NAMES", "", "Commands that clients may not call, such as flushall,keys,config|set; `elasticache` stands for those that Amazon ElastiCache restricts").repeating(),
    Setting::new(Topic::Access, "http-host", "NAME", "", "A host name under which the HTTP API and the console answer; other names are refused, except localhost").repeating(),
    Setting::new(
        Topic::Access,
        "enable-debug-command",
        "CLIENTS",
        "no",
        "The clients that may call DEBUG: `no` for none, `local` for those on this machine, `yes` for all",
    )
    .of_nodes(NO_DATA),
    Setting::new(
        Topic::Running,
        "grace",
        "TIME",
        "30s",
        "How long a shutdown waits until other nodes have its keys, and until connections end",
    ),
    Setting::new(
        Topic::Running,
        "log-level",
        "LEVEL",
        "info",
        "The least severe messages that are logged: error, warn, info, debug or trace",
    )
    .for_all(),
    Setting::new(Topic::Running, "log-format", "FORMAT", "text", "The format of the log: text or json").for_all(),
];

impl Setting {
    /// The setting with this name.
    ///
    /// # Panics
    /// When the table has none, which is a mistake in the code that reads the settings.
    pub(super) fn named(name: &str) -> &'static Setting {
        settings().find(|setting| setting.name == name).unwrap_or_else(|| panic!("the table has no setting `{name}`"))
    }

    /// The setting that names a file with the value of this secret.
    pub(super) fn file(&self) -> Option<&'static Setting> {
        SETTINGS.iter().find(|file| self.is_secret && file.name.strip_suffix("-file") == Some(self.name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_two_settings_have_the_same_name() {
        for (at, setting) in settings().enumerate() {
            assert!(settings().take(at).all(|other| other.name != setting.name), "{}", setting.name);
        }
    }
}
