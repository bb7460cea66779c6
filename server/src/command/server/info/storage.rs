//! The sections `# Memory`, `# Persistence` and `# Keyspace`.

use std::sync::atomic::Ordering::Relaxed;

use forebay_store::EvictionScope;

use super::{HumanSize, Report, ratio};
use crate::base::memory;
use crate::core::key_limit::share_of;
use crate::keyspace::snapshot::SaveStatus;
use crate::node::Node;

pub(super) fn memory(report: &mut Report<'_>) {
    let node = report.node;
    let (used, peak, resident) = (memory::used(), memory::peak(), memory::resident());
    let startup = node.telemetry.used_at_start.min(used);
    let clients = node.clients.memory() as u64;
    let overhead = (startup + clients).min(used);
    let dataset = used - overhead;
    let limit = node.settings.maxmemory.load(Relaxed);
    report.bytes("used_memory", used);
    report.bytes("used_memory_rss", resident);
    report.bytes("used_memory_peak", peak);
    report.field("used_memory_peak_perc", format_args!("{:.2}%", 100.0 * ratio(used, peak)));
    report.field("used_memory_overhead", overhead);
    report.field("used_memory_startup", startup);
    report.field("used_memory_dataset", dataset);
    report.field("used_memory_dataset_perc", format_args!("{:.2}%", 100.0 * ratio(dataset, used - startup)));
    report.fields([("allocator_allocated", used), ("allocator_active", used), ("allocator_resident", resident)]);
    report.bytes("total_system_memory", memory::of_machine());
    scripts(report, node);
    report.bytes("maxmemory", limit);
    report.bytes("maxmemory_keys", share_of(limit));
    report.bytes("used_memory_keys", node.key_bytes());
    report.bytes("used_memory_loaded", node.store.bytes(EvictionScope::Loaded));
    let compression = node.store.compression_stats();
    report.field("compressed_entries", compression.entries);
    report.field("compression_dictionaries", compression.dictionaries);
    report.field("mem_compression_dictionaries", compression.dictionary_bytes);
    report.field("maxmemory_policy", node.reported_policy().as_str());
    fragmentation(report, used, resident);
    report.field("mem_not_counted_for_evict", 0);
    replication_buffers(report, node);
    report.field("mem_clients_normal", clients);
    report.field("mem_cluster_links", 0);
    report.field("mem_aof_buffer", report.node.snapshots.active_log().map_or(0, |log| log.status().queued));
    report.field("mem_allocator", if cfg!(feature = "system-allocator") { "libc" } else { "mimalloc" });
    report.field("active_defrag_running", u8::from(node.upkeep.compactions.running()));
    report.field("lazyfree_pending_objects", node.reclaimer.pending());
    report.field("lazyfreed_objects", node.reclaimer.reclaimed());
}

fn replication_buffers(report: &mut Report<'_>, node: &Node) {
    let replication = node.member().map(|member| &member.replication);
    let (backlog, queued) = replication.map_or((0, 0), |it| (it.backlog.bytes(), it.queued_bytes()));
    report.field("mem_replication_backlog", backlog);
    report.field("mem_total_replication_buffers", backlog + queued);
    report.field("mem_clients_slaves", queued);
}

/// Scripts and functions share their interpreters, which count as those of scripts.
fn scripts(report: &mut Report<'_>, node: &Node) {
    let (cache, libraries) = (node.scripts.cache.read(), node.scripts.libraries.load());
    let [heaps, cached, functions] =
        [forebay_script::allocated(), cache.bytes(), libraries.bytes()].map(|bytes| bytes as u64);
    report.fields([("used_memory_lua", heaps), ("used_memory_vm_eval", heaps)]);
    report.field("used_memory_lua_human", HumanSize(heaps));
    report.field("used_memory_scripts_eval", cached);
    report.field("number_of_cached_scripts", cache.count());
    report.field("number_of_functions", libraries.functions());
    report.field("number_of_libraries", libraries.all.len());
    report.field("used_memory_vm_functions", 0);
    report.bytes("used_memory_vm_total", heaps);
    report.field("used_memory_functions", functions);
    report.bytes("used_memory_scripts", cached + functions);
}

fn fragmentation(report: &mut Report<'_>, used: u64, resident: u64) {
    let overhead = resident as i64 - used as i64;
    let times = format!("{:.2}", ratio(resident, used));
    report.field("allocator_frag_ratio", "1.00");
    report.field("allocator_frag_bytes", 0);
    report.field("allocator_rss_ratio", &times);
    report.field("allocator_rss_bytes", overhead);
    report.field("rss_overhead_ratio", "1.00");
    report.field("rss_overhead_bytes", 0);
    report.field("mem_fragmentation_ratio", &times);
    report.field("mem_fragmentation_bytes", overhead);
}

/// Many zeros, because there is no fork.
pub(super) fn persistence(report: &mut Report<'_>) {
    let snapshots = &report.node.snapshots;
    let (status, requests) = (snapshots.status(), snapshots.requests());
    report.field("loading", u8::from(snapshots.is_loading()));
    report.zeros(&["async_loading", "current_cow_peak", "current_cow_size", "current_cow_size_age"]);
    report.field("current_fork_perc", "0.00");
    report.zeros(&["current_save_keys_processed", "current_save_keys_total"]);
    report.field("rdb_changes_since_last_save", report.node.store.counters().changes.saturating_sub(status.changes));
    report.field("rdb_bgsave_in_progress", u8::from(status.began_at.is_some() || requests > status.served));
    report.field("rdb_last_save_time", status.saved_at / 1000);
    report.field("rdb_last_bgsave_status", if status.error.is_some() { "err" } else { "ok" });
    report.field("rdb_last_bgsave_time_sec", status.took.map_or(-1, |took| took.as_secs() as i64));
    report.field("rdb_current_bgsave_time_sec", status.began_at.map_or(-1, |at| (report.now - at).max(0) / 1000));
    report.fields([
        ("rdb_saves", status.saves),
        ("rdb_last_cow_size", 0),
        ("rdb_last_load_keys_expired", snapshots.expired_keys.load(Relaxed)),
        ("rdb_last_load_keys_loaded", snapshots.loaded_keys.load(Relaxed)),
    ]);
    append_only_log(report, &status, requests);
    let fault = report.node.snapshots.disk_fault.borrow().clone();
    report.field("disk_status", if fault.is_some() { "err" } else { "ok" });
    if let Some(fault) = fault {
        // Clients split a line at these characters.
        report.field("disk_fault", fault.reason.replace(": ", " - ").replace([':', ',', '='], ""));
    }
}

/// Each save is also a rewrite of the log.
fn append_only_log(report: &mut Report<'_>, saves: &SaveStatus, requests: u64) {
    let log = report.node.snapshots.active_log().map(|log| log.status());
    let (rewrites, state) = (log.is_some().then_some(saves), |has_failed| if has_failed { "err" } else { "ok" });
    let began_at = rewrites.and_then(|rewrites| rewrites.began_at);
    let is_scheduled = began_at.is_none() && rewrites.is_some_and(|rewrites| requests > rewrites.served);
    report.field("aof_enabled", u8::from(log.is_some()));
    report.field("aof_rewrite_in_progress", u8::from(began_at.is_some()));
    report.field("aof_rewrite_scheduled", u8::from(is_scheduled));
    report.field("aof_last_rewrite_time_sec", rewrites.and_then(|it| it.took).map_or(-1, |took| took.as_secs() as i64));
    report.field("aof_current_rewrite_time_sec", began_at.map_or(-1, |at| (report.now - at).max(0) / 1000));
    report.field("aof_last_bgrewrite_status", state(rewrites.is_some_and(|rewrites| rewrites.error.is_some())));
    report.field("aof_rewrites", rewrites.map_or(0, |rewrites| rewrites.saves));
    report.field("aof_rewrites_consecutive_failures", rewrites.map_or(0, |rewrites| rewrites.failures_in_a_row));
    report.field("aof_last_write_status", state(log.as_ref().is_some_and(|log| log.error.is_some())));
    report.zeros(&["aof_last_cow_size", "module_fork_in_progress", "module_fork_last_cow_size"]);
    if let Some(log) = log {
        report.fields([
            ("aof_current_size", log.base_size + log.size),
            ("aof_base_size", log.base_size),
            ("aof_pending_rewrite", u64::from(is_scheduled)),
            ("aof_buffer_length", log.queued as u64),
            ("aof_pending_bio_fsync", u64::from(log.is_behind)),
            ("aof_delayed_fsync", log.late_syncs),
        ]);
    }
}

pub(super) fn keyspace(report: &mut Report<'_>) {
    let store = &report.node.store;
    for (db, keys) in (0..).zip(store.lens()) {
        if keys > 0 {
            let (volatile, ttl) = (store.volatile_len(db), store.average_ttl(db, report.now));
            report.record(&format!("db{db}"), &[("keys", &keys), ("expires", &volatile), ("avg_ttl", &ttl)]);
        }
    }
}
