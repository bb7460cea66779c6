//! The parameters of `CONFIG`: Forebay's own, and parameters that only Redis uses.
//!
//! Clients, dashboards and Redis' own test suite read and set many parameters for features that
//! Forebay does not have:
//!
//! - A parameter that only tunes something is accepted without effect, and `CONFIG GET` returns it
//!   ([`Effect::None`]).
//! - A parameter that Redis accepts only at its start can be read, but not set
//!   ([`Access::Immutable`]).
//! - A parameter that promises something, such as `appendonly`, is accepted only with the value
//!   that is true for Forebay ([`Effect::Always`], [`Effect::Fact`]).
//! - An unknown name is refused.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use forebay_store::EvictionPolicy;

use super::checks;
use super::encodings::ENCODINGS;
use super::kind::{Kind, Value};
use super::parameter::{Access, Effect, Parameter};
use crate::base::memory;
use crate::cache::freshness::meter::samples::MOST_SAMPLES;
use crate::command::session::EntryPort;
use crate::core::identity::DebugCommands;
use crate::core::output_limits::CLASSES;
use crate::keyspace::snapshot;
use crate::node::Node;
use crate::replication::aof::Fsync;
use crate::replication::read_leases::ReplicaReads;

/// The limits of the C types that Redis uses for numbers.
pub(super) const INT: i64 = i32::MAX as i64;
pub(super) const LONG: i64 = i64::MAX;
pub(super) const LONG_SIZE: u64 = i64::MAX as u64;

const SWITCH: Kind = Kind::Switch;
const TEXT: Kind = Kind::Text;
const NO_REPLICAS: &str = "this server does not use Redis' replication";
const NO_TLS: &str = "TLS can only be configured at the start";
const NO_CLIENT_LIMIT: &str = "this server does not disconnect clients because of their memory use";

pub(super) const fn integer(least: i64, most: i64) -> Kind {
    Kind::Integer { least, most }
}

pub(super) const fn size(least: u64, most: u64) -> Kind {
    Kind::Size { least, most }
}

/// A parameter that only tunes something which Forebay does not have.
const fn no_effect(name: &'static str, kind: Kind, default: &'static str) -> Parameter {
    Parameter::new(name, kind, Effect::None(default))
}

/// A parameter that accepts only this value.
const fn fixed(name: &'static str, kind: Kind, value: &'static str, reason: &'static str) -> Parameter {
    Parameter::new(name, kind, Effect::Always { value, reason })
}

/// A setting of Forebay that cannot be changed after the start.
const fn set_at_start(name: &'static str, kind: Kind, read: fn(&Node) -> String) -> Parameter {
    Parameter::new(name, kind, Effect::Fact { read, reason: "it can only be set at the start" })
        .access(Access::Immutable)
}

/// A setting that Redis accepts only at its start, and that Forebay does not have.
const fn redis_only(name: &'static str, kind: Kind, value: &'static str) -> Parameter {
    Parameter::new(name, kind, Effect::Always { value, reason: "this server does not have this feature" })
        .access(Access::Immutable)
}

const CHANNEL_DEFAULTS: [&str; 2] = ["allchannels", "resetchannels"];

const SAVES_AT_SIGNALS: Effect =
    Effect::Always { value: "default", reason: "`save` decides whether a shutdown saves a snapshot" };

/// The values of `maxmemory-policy`: Redis' policies in its order, then Forebay's own.
const POLICIES: &[&str] = &[
    "volatile-lru",
    "volatile-lfu",
    "volatile-random",
    "volatile-ttl",
    "allkeys-lru",
    "allkeys-lfu",
    "allkeys-random",
    "noeviction",
    "allkeys-fifo",
    "allkeys-lrfu",
    "volatile-lrfu",
];

/// Parameters with an effect.
static WITH_EFFECT: &[Parameter] = &[
    Parameter::new(
        "active-defrag-ignore-bytes",
        size(1, LONG_SIZE),
        Effect::Unsigned(|s| &s.active_defrag_ignore_bytes),
    ),
    Parameter::new(
        "active-defrag-threshold-lower",
        integer(0, 1000),
        Effect::Unsigned(|s| &s.active_defrag_threshold_lower),
    ),
    Parameter::new("activedefrag", SWITCH, Effect::Switch(|s| &s.active_defrag)),
    Parameter::new(
        "appendfsync",
        Kind::Word(&["everysec", "always", "no"]),
        Effect::Custom { read: |node| node.settings.log.fsync.load().as_str().to_owned(), write: set_appendfsync },
    ),
    Parameter::new("auto-aof-rewrite-min-size", size(0, LONG_SIZE), Effect::Unsigned(|s| &s.log.rewrite_min_size)),
    Parameter::new("auto-aof-rewrite-percentage", integer(0, INT), Effect::Unsigned(|s| &s.log.rewrite_percentage)),
    Parameter::new(
        "client-query-buffer-limit",
        size(1 << 20, LONG_SIZE),
        Effect::Size(|s| &s.client_query_buffer_limit),
    ),
    Parameter::new(
        "client-output-buffer-limit",
        Kind::Checked(checks::output_limits),
        Effect::Custom { read: output_limits, write: set_output_limits },
    ),
    Parameter::new(
        "compress-over",
        size(0, LONG_SIZE),
        Effect::Custom { read: compress_over, write: set_compress_over },
    ),
    Parameter::new("freshness-samples", integer(0, MOST_SAMPLES as i64), Effect::Unsigned(|s| &s.freshness_samples)),
    Parameter::new("latency-monitor-threshold", integer(0, LONG), Effect::Unsigned(|s| &s.latency_monitor_threshold)),
    Parameter::new("stop-writes-on-bgsave-error", SWITCH, Effect::Switch(|s| &s.stops_writes_if_unsaved)),
    Parameter::new("latency-tracking", SWITCH, Effect::Switch(|s| &s.latency_tracking)),
    Parameter::new(
        "latency-tracking-info-percentiles",
        Kind::Checked(checks::percentiles),
        Effect::Custom { read: percentiles, write: set_percentiles },
    ),
    Parameter::new(
        "lfu-decay-time",
        integer(0, INT),
        Effect::Custom {
            read: |node| node.store.settings().lfu_decay_minutes().to_string(),
            write: |node, value| node.store.settings().set_lfu_decay_minutes(value.unsigned() as u32),
        },
    ),
    Parameter::new(
        "lfu-log-factor",
        integer(0, INT),
        Effect::Custom {
            read: |node| node.store.settings().lfu_log_factor().to_string(),
            write: |node, value| node.store.settings().set_lfu_log_factor(value.unsigned() as u32),
        },
    ),
    Parameter::new("maxclients", integer(1, u32::MAX as i64), Effect::Size(|s| &s.maxclients)),
    Parameter::new(
        "maxmemory",
        size(0, u64::MAX),
        Effect::Custom { read: maxmemory, write: |node, value| set_maxmemory(node, value.unsigned()) },
    ),
    Parameter::new("maxmemory-policy", Kind::Word(POLICIES), Effect::Custom { read: policy, write: set_policy }),
    Parameter::new(
        "maxmemory-samples",
        integer(1, INT),
        Effect::Custom {
            read: |node| node.store.settings().maxmemory_samples().to_string(),
            write: |node, value| node.store.settings().set_maxmemory_samples(value.size()),
        },
    ),
    Parameter::new("proto-max-bulk-len", size(1 << 20, LONG_SIZE), Effect::Size(|s| &s.proto_max_bulk_len)),
    Parameter::new(
        "replica-reads",
        Kind::Word(&["auto", "always", "off"]),
        Effect::Custom { read: replica_reads, write: set_replica_reads },
    ),
    Parameter::new("requirepass", TEXT, Effect::Custom { read: password, write: set_password }).access(Access::Secret),
    Parameter::new("acllog-max-len", integer(0, LONG), Effect::Size(|s| &s.acllog_max_len)),
    Parameter::new(
        "acl-pubsub-default",
        Kind::Word(&CHANNEL_DEFAULTS),
        Effect::Custom {
            read: |node| CHANNEL_DEFAULTS[usize::from(!node.settings.grants_all_channels.load(Relaxed))].to_owned(),
            write: |node, value| {
                node.settings.grants_all_channels.store(value.to_string() == CHANNEL_DEFAULTS[0], Relaxed);
            },
        },
    ),
    Parameter::new("busy-reply-threshold", integer(0, LONG), Effect::Unsigned(|s| &s.busy_reply_threshold))
        .alias("lua-time-limit"),
    Parameter::new("lua-unpack-limit", integer(0, INT), Effect::Unsigned(|s| &s.lua_unpack_limit)),
    Parameter::new("slowlog-log-slower-than", integer(-1, LONG), Effect::Integer(|s| &s.slowlog_log_slower_than)),
    Parameter::new(
        "slowlog-max-len",
        integer(0, LONG),
        Effect::Custom { read: slowlog_entries, write: set_slowlog_entries },
    ),
    Parameter::new("notify-keyspace-events", Kind::Checked(checks::event_classes), Effect::EventClasses),
    Parameter::new("tcp-keepalive", integer(0, INT), Effect::Unsigned(|s| &s.tcp_keepalive)),
    Parameter::new("timeout", integer(0, INT), Effect::Unsigned(|s| &s.timeout)),
    Parameter::new("tracking-table-max-keys", integer(0, LONG), Effect::Size(|s| &s.tracking_table_max_keys)),
];

/// Facts about this process.
static FACTS: &[Parameter] = &[
    Parameter::new(
        "bind",
        TEXT,
        Effect::Fact {
            read: |node| node.identity.bind.clone(),
            reason: "listeners can only be configured at the start",
        },
    ),
    Parameter::new(
        "cluster-enabled",
        SWITCH,
        Effect::OfPort { read: cluster_enabled, reason: "it depends on the port that the client uses" },
    )
    .access(Access::Immutable),
    set_at_start("databases", integer(1, INT), |node| node.identity.databases.to_string()),
    Parameter::new("dir", TEXT, Effect::Fact { read: directory, reason: "it can only be set at the start" })
        .access(Access::Protected),
    set_at_start("enable-debug-command", Kind::Word(&["no", "yes", "local"]), debug_commands),
    set_at_start("io-threads", integer(1, 128), |node| node.identity.worker_threads.to_string()),
    Parameter::new(
        "port",
        integer(0, 65535),
        Effect::Fact {
            read: |node| node.identity.port.to_string(),
            reason: "Unable to listen on this port: listeners can only be configured at the start",
        },
    ),
];

/// Parameters that promise something. They accept only the value that is true for Forebay.
static PROMISES: &[Parameter] = &[
    Parameter::new("appendonly", SWITCH, Effect::Fact { read: appendonly, reason: "set it by --appendonly" }),
    redis_only("daemonize", SWITCH, "no"),
    redis_only("enable-module-command", Kind::Word(&["no", "yes", "local"]), "no"),
    redis_only("enable-protected-configs", Kind::Word(&["no", "yes", "local"]), "no"),
    fixed("masterauth", TEXT, "", NO_REPLICAS).access(Access::Secret),
    fixed("masteruser", TEXT, "", NO_REPLICAS).access(Access::Secret),
    fixed("maxmemory-clients", Kind::SizeOrShare, "0", NO_CLIENT_LIMIT),
    fixed("min-replicas-to-write", integer(0, INT), "0", NO_REPLICAS).alias("min-slaves-to-write"),
    fixed(
        "oom-score-adj",
        Kind::Word(&["no", "yes", "relative", "absolute"]),
        "no",
        "this server does not change its OOM score",
    ),
    fixed(
        "protected-mode",
        SWITCH,
        "no",
        "this server listens beyond loopback only with a password, --tls-ca or --insecure",
    ),
    Parameter::new("aclfile", TEXT, Effect::Fact { read: users_file, reason: "set it by --aclfile" })
        .access(Access::Immutable),
    redis_only("replicaof", TEXT, "").alias("slaveof"),
    fixed("tls-auth-clients", Kind::Word(&["no", "yes", "optional"]), "yes", NO_TLS),
    fixed("tls-cluster", SWITCH, "no", NO_TLS),
    fixed("tls-port", integer(0, 65535), "0", NO_TLS),
    fixed("tls-replication", SWITCH, "no", NO_TLS),
];

/// Parameters without an effect.
static WITHOUT_EFFECT: &[Parameter] = &[
    no_effect("active-defrag-cycle-max", integer(1, 99), "25"),
    no_effect("active-defrag-cycle-min", integer(1, 99), "1"),
    no_effect("active-defrag-max-scan-fields", integer(1, LONG), "1000"),
    no_effect("active-defrag-threshold-upper", integer(0, 1000), "100"),
    no_effect("active-expire-effort", integer(1, 10), "1"),
    no_effect("activerehashing", SWITCH, "yes"),
    redis_only("always-show-logo", SWITCH, "no"),
    redis_only("aof_rewrite_cpulist", TEXT, ""),
    no_effect("aof-disable-auto-gc", SWITCH, "no"),
    no_effect("aof-load-truncated", SWITCH, "yes"),
    no_effect("aof-rewrite-incremental-fsync", SWITCH, "yes"),
    no_effect("aof-timestamp-enabled", SWITCH, "no"),
    no_effect("aof-use-rdb-preamble", SWITCH, "yes"),
    redis_only("appenddirname", TEXT, "appendonlydir"),
    redis_only("appendfilename", TEXT, "appendonly.aof"),
    redis_only("bgsave_cpulist", TEXT, ""),
    no_effect("bind-source-addr", TEXT, ""),
    redis_only("bio_cpulist", TEXT, ""),
    no_effect("cluster-allow-pubsubshard-when-down", SWITCH, "yes"),
    no_effect("cluster-allow-reads-when-down", SWITCH, "no"),
    no_effect("cluster-allow-replica-migration", SWITCH, "yes"),
    no_effect("cluster-announce-bus-port", integer(0, 65535), "0"),
    no_effect("cluster-announce-hostname", TEXT, ""),
    no_effect("cluster-announce-human-nodename", TEXT, ""),
    no_effect("cluster-announce-ip", TEXT, ""),
    no_effect("cluster-announce-port", integer(0, 65535), "0"),
    no_effect("cluster-announce-tls-port", integer(0, 65535), "0"),
    redis_only("cluster-config-file", TEXT, "nodes.conf"),
    no_effect("cluster-link-sendbuf-limit", size(0, u64::MAX), "0"),
    no_effect("cluster-migration-barrier", integer(0, INT), "1"),
    no_effect("cluster-node-timeout", integer(0, LONG), "15000"),
    redis_only("cluster-port", integer(0, 65535), "0"),
    no_effect("cluster-preferred-endpoint-type", Kind::Word(&["ip", "hostname", "unknown-endpoint"]), "ip"),
    no_effect("cluster-replica-no-failover", SWITCH, "no").alias("cluster-slave-no-failover"),
    no_effect("cluster-replica-validity-factor", integer(0, INT), "10").alias("cluster-slave-validity-factor"),
    no_effect("cluster-require-full-coverage", SWITCH, "yes"),
    no_effect("crash-log-enabled", SWITCH, "yes"),
    no_effect("crash-memcheck-enabled", SWITCH, "yes"),
    Parameter::new(
        "dbfilename",
        TEXT,
        Effect::Always { value: snapshot::FILE, reason: "the name of the snapshot is fixed" },
    )
    .access(Access::Protected),
    redis_only("disable-thp", SWITCH, "yes"),
    no_effect("dynamic-hz", SWITCH, "yes"),
    no_effect("hz", Kind::Checked(checks::ticks), "10"),
    no_effect("ignore-warnings", TEXT, ""),
    redis_only("io-threads-do-reads", SWITCH, "no"),
    no_effect("jemalloc-bg-thread", SWITCH, "yes"),
    no_effect("key-load-delay", integer(i32::MIN as i64, INT), "0").access(Access::Hidden),
    no_effect("latency-history-length", integer(1, 160), "160").access(Access::Hidden),
    no_effect("lazyfree-lazy-eviction", SWITCH, "no"),
    no_effect("lazyfree-lazy-expire", SWITCH, "no"),
    no_effect("lazyfree-lazy-server-del", SWITCH, "no"),
    no_effect("lazyfree-lazy-user-del", SWITCH, "no"),
    no_effect("lazyfree-lazy-user-flush", SWITCH, "no"),
    no_effect("list-compress-depth", integer(0, INT), "0"),
    no_effect("loading-process-events-interval-bytes", integer(1024, INT), "2097152").access(Access::Hidden),
    no_effect("locale-collate", TEXT, ""),
    redis_only("logfile", TEXT, ""),
    no_effect("loglevel", Kind::Word(&["debug", "verbose", "notice", "warning", "nothing"]), "notice"),
    no_effect("maxmemory-eviction-tenacity", integer(0, 100), "10"),
    no_effect("min-replicas-max-lag", integer(0, INT), "10").alias("min-slaves-max-lag"),
    no_effect("no-appendfsync-on-rewrite", SWITCH, "no"),
    no_effect("oom-score-adj-values", Kind::Checked(checks::oom_scores), "0 200 800"),
    redis_only("pidfile", TEXT, ""),
    no_effect("proc-title-template", Kind::Checked(checks::title_template), "{title} {listen-addr} {server-mode}"),
    no_effect("propagation-error-behavior", Kind::Word(&["ignore", "panic", "panic-on-replicas"]), "ignore"),
    no_effect("rdb-del-sync-files", SWITCH, "no"),
    no_effect("rdb-key-save-delay", integer(i32::MIN as i64, INT), "0").access(Access::Hidden),
    no_effect("rdb-save-incremental-fsync", SWITCH, "yes"),
    redis_only("rdbchecksum", SWITCH, "yes"),
    no_effect("rdbcompression", SWITCH, "yes"),
    no_effect("repl-backlog-size", size(1, LONG_SIZE), "1048576"),
    no_effect("repl-backlog-ttl", integer(0, LONG), "3600"),
    no_effect("repl-disable-tcp-nodelay", SWITCH, "no"),
    no_effect("repl-diskless-load", Kind::Word(&["disabled", "on-empty-db", "swapdb"]), "disabled"),
    no_effect("repl-diskless-sync", SWITCH, "yes"),
    no_effect("repl-diskless-sync-delay", integer(0, INT), "5"),
    no_effect("repl-diskless-sync-max-replicas", integer(0, INT), "0"),
    no_effect("repl-ping-replica-period", integer(1, INT), "10").alias("repl-ping-slave-period"),
    no_effect("repl-timeout", integer(1, INT), "60"),
    no_effect("replica-announce-ip", TEXT, "").alias("slave-announce-ip"),
    no_effect("replica-announce-port", integer(0, 65535), "0").alias("slave-announce-port"),
    no_effect("replica-announced", SWITCH, "yes"),
    no_effect("replica-ignore-disk-write-errors", SWITCH, "no"),
    no_effect("replica-ignore-maxmemory", SWITCH, "yes").alias("slave-ignore-maxmemory"),
    no_effect("replica-lazy-flush", SWITCH, "no").alias("slave-lazy-flush"),
    no_effect("replica-priority", integer(0, INT), "100").alias("slave-priority"),
    no_effect("replica-read-only", SWITCH, "yes").alias("slave-read-only"),
    no_effect("replica-serve-stale-data", SWITCH, "yes").alias("slave-serve-stale-data"),
    no_effect("sanitize-dump-payload", Kind::Word(&["no", "yes", "clients"]), "no"),
    Parameter::new(
        "save",
        Kind::Checked(checks::save_points),
        Effect::Custom { read: save_points, write: set_save_points },
    ),
    redis_only("server_cpulist", TEXT, ""),
    redis_only("set-proc-title", SWITCH, "yes"),
    Parameter::new("shutdown-on-sigint", Kind::Checked(checks::shutdown_words), SAVES_AT_SIGNALS),
    Parameter::new("shutdown-on-sigterm", Kind::Checked(checks::shutdown_words), SAVES_AT_SIGNALS),
    no_effect("shutdown-timeout", integer(0, INT), "10"),
    redis_only("socket-mark-id", integer(0, u32::MAX as i64), "0"),
    redis_only("supervised", Kind::Word(&["upstart", "systemd", "auto", "no"]), "no"),
    redis_only("syslog-enabled", SWITCH, "no"),
    redis_only("syslog-facility", TEXT, "local0"),
    redis_only("syslog-ident", TEXT, "redis"),
    redis_only("tcp-backlog", integer(0, INT), "511"),
    redis_only("unixsocket", TEXT, ""),
    redis_only("unixsocketperm", TEXT, "0"),
    no_effect("use-exit-on-panic", SWITCH, "no").access(Access::Hidden),
    no_effect("watchdog-period", integer(0, INT), "0").access(Access::Hidden),
];

/// Every parameter.
pub(super) fn all() -> impl Iterator<Item = &'static Parameter> {
    WITH_EFFECT.iter().chain(ENCODINGS).chain(FACTS).chain(PROMISES).chain(WITHOUT_EFFECT)
}

/// The parameter with this name or alias, in upper or lower case.
pub(super) fn find(name: &[u8]) -> Option<&'static Parameter> {
    all().find(|parameter| parameter.names().any(|known| known.as_bytes().eq_ignore_ascii_case(name)))
}

fn output_limits(node: &Node) -> String {
    let limits = CLASSES.iter().zip(node.settings.output_limits.all());
    let shown = limits.map(|(class, [hard, soft, seconds])| format!("{class} {hard} {soft} {seconds}"));
    shown.collect::<Vec<_>>().join(" ")
}

/// Classes that are not in `value` keep their limits.
fn set_output_limits(node: &Node, value: &Value) {
    let mut classes = node.settings.output_limits.all();
    for (class, limits) in checks::output_limits_of(&value.to_string()) {
        classes[class] = limits;
    }
    node.settings.output_limits.set(classes);
}

fn appendonly(node: &Node) -> String {
    Value::Switch(node.snapshots.active_log().is_some()).to_string()
}

fn set_appendfsync(node: &Node, value: &Value) {
    let chosen = Fsync::ALL.into_iter().find(|fsync| fsync.as_str() == value.to_string());
    node.settings.log.fsync.store(chosen.unwrap_or(Fsync::EverySecond));
    node.snapshots.active_log().into_iter().for_each(|log| log.request_fsync(log.ticket()));
}

fn save_points(node: &Node) -> String {
    let of_flag = || node.snapshots.interval().map(|interval| format!("{} 1", interval.as_secs().max(1)));
    node.settings.remembered("save").or_else(of_flag).unwrap_or_default()
}

/// As with `--save`, the shortest time becomes the interval.
fn set_save_points(node: &Node, points: &Value) {
    let points = points.to_string();
    let shortest = points.split(' ').step_by(2).filter_map(|seconds| seconds.parse().ok()).min();
    node.snapshots.set_interval(shortest.map(Duration::from_secs));
    node.settings.remember("save", points);
}

fn compress_over(node: &Node) -> String {
    node.store.settings().compress_over().unwrap_or(0).to_string()
}

fn replica_reads(node: &Node) -> String {
    node.settings.replica_reads.load().as_str().to_owned()
}

fn set_replica_reads(node: &Node, value: &Value) {
    node.settings.replica_reads.store(ReplicaReads::of(&value.to_string()).unwrap_or_default());
}

fn set_compress_over(node: &Node, value: &Value) {
    node.store.settings().set_compress_over(Some(value.size()).filter(|&bytes| bytes > 0));
}

/// As in Redis, this agrees with the `redis_mode` that `INFO` returns.
fn cluster_enabled(port: EntryPort) -> &'static str {
    match port.mode() {
        "cluster" => "yes",
        _ => "no",
    }
}

fn debug_commands(node: &Node) -> String {
    let word = match node.identity.debug_commands {
        DebugCommands::No => "no",
        DebugCommands::Local => "local",
        DebugCommands::Yes => "yes",
    };
    word.to_owned()
}

fn directory(_: &Node) -> String {
    std::env::current_dir().map(|path| path.display().to_string()).unwrap_or_default()
}

fn users_file(node: &Node) -> String {
    node.users.file.as_ref().map(|path| path.display().to_string()).unwrap_or_default()
}

fn password(node: &Node) -> String {
    let password = node.settings.requirepass.get();
    password.as_ref().map(|password| String::from_utf8_lossy(password).into_owned()).unwrap_or_default()
}

fn set_password(node: &Node, value: &Value) {
    let password = value.to_string().into_bytes();
    node.settings.requirepass.set((!password.is_empty()).then_some(password));
}

fn percentiles(node: &Node) -> String {
    let percentiles = node.settings.latency_percentiles.load();
    percentiles.iter().map(f64::to_string).collect::<Vec<_>>().join(" ")
}

fn set_percentiles(node: &Node, value: &Value) {
    let percentiles = value.to_string().split_whitespace().filter_map(|word| word.parse().ok()).collect();
    node.settings.latency_percentiles.store(Arc::new(percentiles));
}

fn policy(node: &Node) -> String {
    node.reported_policy().as_str().to_owned()
}

/// A tool that sets this value again must not turn the automatic limit into one that evicts
/// clients' keys.
fn maxmemory(node: &Node) -> String {
    let is_automatic = node.settings.is_limit_automatic.load(Relaxed);
    if is_automatic { 0 } else { node.settings.maxmemory.load(Relaxed) }.to_string()
}

fn set_maxmemory(node: &Node, chosen: u64) {
    let limit = if node.is_frontend() { 0 } else { memory::limit_for(chosen) };
    node.settings.is_limit_automatic.store(chosen == 0, Relaxed);
    if node.settings.maxmemory.load(Relaxed) != limit {
        node.settings.set_maxmemory(limit);
    }
    if let Some(origin) = &node.cache.origin {
        origin.set_maxmemory(limit);
    }
    if limit > 0 && (memory::used() > limit || node.key_bytes() > node.settings.key_limit.bytes()) {
        node.settings.lowering.begin(node.key_bytes(), node.clock.unix_millis());
    }
}

fn set_policy(node: &Node, value: &Value) {
    if let Ok(policy) = value.to_string().parse::<EvictionPolicy>() {
        node.store.settings().set_policy(policy);
        node.settings.is_policy_chosen.store(true, Relaxed);
    }
}

fn slowlog_entries(node: &Node) -> String {
    node.settings.slowlog_max_len.load(Relaxed).to_string()
}

fn set_slowlog_entries(node: &Node, value: &Value) {
    node.settings.slowlog_max_len.store(value.size(), Relaxed);
    node.telemetry.slowlog.truncate(value.size());
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn names_are_unique_and_in_lower_case() {
        let mut seen = HashSet::new();
        for name in all().flat_map(Parameter::names) {
            assert!(seen.insert(name), "{name}");
            assert_eq!(name, name.to_ascii_lowercase());
        }
    }

    #[test]
    fn parameters_that_are_listed_as_effective_have_an_effect() {
        for parameter in WITH_EFFECT {
            assert!(!matches!(parameter.effect, Effect::None(_)), "{}", parameter.name);
        }
    }

    #[test]
    fn defaults_are_valid_and_in_normal_form() {
        for parameter in all() {
            if let Effect::None(default) | Effect::Always { value: default, .. } = parameter.effect {
                let value = parameter.kind.parse(default).unwrap_or_else(|error| panic!("{}: {error}", parameter.name));
                assert_eq!(value.to_string(), default, "{}", parameter.name);
            }
        }
    }

    #[test]
    fn every_policy_of_the_store_can_be_set() {
        let names: HashSet<_> = EvictionPolicy::ALL.iter().map(|policy| policy.as_str()).collect();
        assert_eq!(POLICIES.iter().copied().collect::<HashSet<_>>(), names);
    }
}
