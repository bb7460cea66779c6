//! Facts about the process and its connections.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};

use super::Report;
use crate::base::process;
use crate::command::cluster::Role;
use crate::command::session::EntryPort;
use crate::core::gates::PauseMode;
use crate::core::identity::REDIS_VERSION;

/// The seconds of a day.
const DAY: i64 = 24 * 60 * 60;

/// As in Redis, `lru_clock` has only the lowest 24 bits of the Unix time in seconds.
const LRU_CLOCK_BITS: u32 = 24;

pub(super) fn server(report: &mut Report<'_>) {
    let identity = &report.node.identity;
    let uptime = (report.now - identity.started_at) / 1000;
    report.field("redis_version", REDIS_VERSION);
    report.field("server_name", "forebay");
    report.field("forebay_version", env!("CARGO_PKG_VERSION"));
    report.field("forebay_mode", if report.node.is_frontend() { "frontend" } else { "node" });
    report.fields([
        ("redis_git_sha1", "00000000"),
        ("redis_git_dirty", "0"),
        ("redis_build_id", "0"),
        ("redis_mode", report.session.entry_port.mode()),
    ]);
    report.field("os", operating_system());
    report.field("arch_bits", usize::BITS);
    report.fields([
        ("monotonic_clock", "cycle counter"),
        ("multiplexing_api", "epoll"),
        ("atomicvar_api", "rust"),
        ("gcc_version", "0.0.0"),
    ]);
    report.field("process_id", std::process::id());
    report.field("process_supervised", "no");
    report.field("run_id", &identity.run_id);
    report.field("tcp_port", identity.port);
    report.field("server_time_usec", report.node.clock.unix().as_micros());
    report.field("uptime_in_seconds", uptime);
    report.field("uptime_in_days", uptime / DAY);
    report.fields([("hz", 10), ("configured_hz", 10)]);
    report.field("lru_clock", (report.now / 1000) & ((1 << LRU_CLOCK_BITS) - 1));
    report.field("executable", identity.executable.display());
    report.field("config_file", identity.config_file.as_deref().unwrap_or("".as_ref()).display());
    report.field("io_threads_active", u8::from(identity.worker_threads > 1));
    report.field("availability_zone", identity.zone.as_deref().unwrap_or_default());
    report.record("listener0", &[("name", &"tcp"), ("bind", &identity.bind), ("port", &identity.port)]);
}

pub(super) fn clients(report: &mut Report<'_>) {
    let node = report.node;
    let clients = node.clients.all();
    let most = |bytes: fn(&crate::redis::clients::Client) -> usize| {
        clients.iter().map(|client| bytes(client)).max().unwrap_or(0)
    };
    report.field("connected_clients", clients.len());
    report.field("cluster_connections", 0);
    report.field("maxclients", node.settings.maxclients.load(Relaxed));
    report.field("client_recent_max_input_buffer", most(|client| client.query_bytes.load(Relaxed)));
    report.field("client_recent_max_output_buffer", most(|client| client.unsent.bytes()));
    report.field("blocked_clients", clients.iter().filter(|client| client.blocked.load(Relaxed)).count());
    report.field("tracking_clients", node.tracking.clients());
    report.field("pubsub_clients", clients.iter().filter(|client| client.is_subscribed()).count());
    report.zeros(&["watching_clients", "clients_in_timeout_table", "total_watched_keys"]);
    report.field("total_blocking_keys", node.waiting.keys());
    report.field("total_blocking_keys_on_nokey", 0);
    pause(report);
}

fn pause(report: &mut Report<'_>) {
    let paused = report.node.gates.paused(report.now);
    let (reason, actions) = match paused {
        None => ("none", "none"),
        Some((PauseMode::All, _)) => ("client_pause", "all"),
        Some(_) => ("client_pause", "write"),
    };
    report.fields([("paused_reason", reason), ("paused_actions", actions)]);
    report.field("paused_timeout_milliseconds", paused.map_or(0, |(_, until)| until - report.now));
}

/// The role is explained at [`Role::of`].
pub(super) fn replication(report: &mut Report<'_>) {
    let offset = match Role::of(report.node, report.session) {
        Role::Master { offset, replicas } => {
            as_master(report, &replicas, offset);
            offset
        }
        Role::Replica { offset, master, is_in_sync } => {
            as_replica(report, &master, offset, is_in_sync);
            offset
        }
    };
    report.field("master_failover_state", "no-failover");
    report.field("master_replid", &report.node.identity.run_id);
    report.field("master_replid2", "0".repeat(40));
    report.fields([("master_repl_offset", offset), ("second_repl_offset", -1)]);
    let backlog = report.node.member().map(|member| &member.replication.backlog);
    // A node without a cluster has no backlog, and shows Redis' default size.
    let (bytes, limit) = backlog.map_or((0, 1 << 20), |backlog| (backlog.bytes(), backlog.limit()));
    report.field("repl_backlog_active", u8::from(bytes > 0));
    report.fields([
        ("repl_backlog_size", limit),
        ("repl_backlog_first_byte_offset", 0),
        ("repl_backlog_histlen", bytes),
    ]);
}

fn as_master(report: &mut Report<'_>, replicas: &[(String, u16)], offset: i64) {
    report.field("role", "master");
    report.field("connected_slaves", replicas.len());
    for (at, (host, port)) in replicas.iter().enumerate() {
        report.record(
            &format!("slave{at}"),
            &[("ip", host), ("port", port), ("state", &"online"), ("offset", &offset), ("lag", &0)],
        );
    }
}

fn as_replica(report: &mut Report<'_>, (host, port): &(String, u16), offset: i64, is_in_sync: bool) {
    report.field("role", "slave");
    report.field("master_host", host);
    report.field("master_port", port);
    report.field("master_link_status", if is_in_sync { "up" } else { "down" });
    report.field("master_last_io_seconds_ago", if is_in_sync { 0 } else { -1 });
    report.field("master_sync_in_progress", u8::from(!is_in_sync));
    report.fields([("slave_read_repl_offset", offset), ("slave_repl_offset", offset)]);
    report.fields([("slave_priority", 100), ("slave_read_only", 1), ("replica_announced", 1), ("connected_slaves", 0)]);
}

pub(super) fn cpu(report: &mut Report<'_>) {
    let cpu = process::cpu_time();
    let seconds = |time: std::time::Duration| format!("{:.6}", time.as_secs_f64());
    report.fields([
        ("used_cpu_sys", seconds(cpu.system)),
        ("used_cpu_user", seconds(cpu.user)),
        ("used_cpu_sys_children", seconds(cpu.children_system)),
        ("used_cpu_user_children", seconds(cpu.children_user)),
    ]);
}

/// `cluster_enabled` is 1 even for a single node, because every node answers CLUSTER. Only the open
/// port returns 0 while all slots are placed together, because it then refuses CLUSTER.
/// `redis-cli --cluster` requires the field. Client libraries that ask whether they are connected
/// to a cluster read `redis_mode` instead (`EntryPort::mode`).
pub(super) fn cluster(report: &mut Report<'_>) {
    let is_single_server = report.session.entry_port == EntryPort::Open && report.node.is_single_server();
    report.field("cluster_enabled", u8::from(!is_single_server));
    let state = report.node.cluster.as_ref().map(|cluster| Arc::clone(&cluster.state().borrow()));
    let is_settled = state.is_none_or(|state| match report.node.member() {
        Some(member) => member.health.is_settled(&state),
        None => state.is_settled(),
    });
    // 1 if every slot has an owner, and no slot has to be moved or copied.
    report.field("cluster_settled", u8::from(is_settled));
    if let Some(member) = report.node.member() {
        report.field("raft_role", member.membership.role().as_str());
    }
}

/// The name of the operating system, such as `Linux 6.1.0 x86_64`.
fn operating_system() -> &'static str {
    static SYSTEM: OnceLock<String> = OnceLock::new();
    SYSTEM.get_or_init(|| {
        let kernel = rustix::system::uname();
        [kernel.sysname(), kernel.release(), kernel.machine()].map(|part| part.to_string_lossy()).join(" ")
    })
}
