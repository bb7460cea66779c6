//! The section `# Forebay`: loads, freshness, writes to the origin, replication, groups and
//! databases.

use std::sync::atomic::Ordering::Relaxed;

use forebay_feed::FeedState;
use forebay_origin::{BreakerState, OriginStatus, TargetRole};

use super::Report;
use crate::cache::freshness::Freshness;
use crate::cache::freshness::meter::samples::{AGES, Place, Verdict};

pub(super) fn forebay(report: &mut Report<'_>) {
    let counts = &report.node.telemetry.loads;
    let store = report.node.store.counters();
    let status = report.node.cache.origin.as_ref().map(|origin| origin.status());
    report.fields([
        ("loads", counts.loads.load(Relaxed)),
        ("coalesced", counts.coalesced.load(Relaxed)),
        ("batched", status.as_ref().map_or(0, batched)),
        ("fenced_fills", store.fenced_fills),
        ("absent_hits", store.absent_hits),
        ("stale_served", store.stale_served),
        ("refreshed", counts.refreshed.load(Relaxed)),
        ("failed_loads", counts.failed.load(Relaxed)),
        ("waiting", counts.waiting.load(Relaxed)),
        ("pubsub_queue_bytes", report.node.pubsub.channels.queued_bytes() as u64),
        ("tracking_queue_bytes", report.node.tracking.subscribers.queued_bytes() as u64),
        ("feed_lag_ms", report.node.cache.freshness.lag_ms()),
    ]);
    freshness(report);
    meter(report);
    writes(report);
    safeguards(report);
    if let Some(cluster) = &report.node.cluster {
        report.field("forwarded_requests", cluster.forwarded.load(Relaxed));
    }
    if let Some(member) = report.node.member() {
        let counts = member.replication.counts();
        report.fields([
            ("replica_reads", report.node.telemetry.workers.replica_reads()),
            ("replica_read_slots", member.replication.readable.leased().count() as u64),
            ("effects_recorded", counts.recorded.load(Relaxed)),
            ("effects_carried_out", counts.carried_out.load(Relaxed)),
            ("slots_sent_whole", counts.slots_sent.load(Relaxed)),
            ("slots_caught_up", counts.caught_up.load(Relaxed)),
            ("replication_backlog_bytes", member.replication.backlog.bytes() as u64),
            ("copies_repaired", counts.repaired.load(Relaxed)),
            ("replication_queue_bytes", member.replication.queued_bytes() as u64),
            ("lost_slots", member.health.lost_slots()),
            ("feeds_cut_off", counts.cut_off.load(Relaxed)),
        ]);
    }
    groups(report);
    if let Some(status) = status {
        origin(report, &status);
    }
}

/// The effects of changes in the database, and the state of the change feeds. Only the feed leader,
/// the node that reads these feeds, reports their state.
fn freshness(report: &mut Report<'_>) {
    let Freshness { counts, delays, parts, .. } = &report.node.cache.freshness;
    report.fields([
        ("changed_keys", counts.changed.load(Relaxed)),
        ("invalidated_entries", counts.dropped.load(Relaxed)),
        ("survived_changes", counts.survived.load(Relaxed)),
        ("late_fills", counts.late.load(Relaxed)),
        ("reverse_lookups", counts.lookups.load(Relaxed)),
        ("reverse_lookups_failed", counts.failed_lookups.load(Relaxed)),
        ("reverse_queries", counts.reverse_queries.load(Relaxed)),
        ("keys_indexed_by_part", parts.size() as u64),
        ("fence_bytes", report.node.cache.freshness.recent.bytes() as u64),
        ("change_delay_p50_us", delays.quantile(0.5)),
        ("change_delay_p99_us", delays.quantile(0.99)),
        ("change_delay_max_us", delays.quantile(1.0)),
    ]);
    for (verdict, count) in report.node.cache.freshness.audits.by_verdict() {
        report.field(&format!("audited_{verdict}"), count);
    }
    let unfollowed = report.node.cache.origin.as_ref().map_or(0, |origin| origin.groups().unfollowed().count());
    report.field("unfollowed_groups", unfollowed);
    let groups = report.node.cache.origin.as_ref().map(|origin| origin.groups());
    report.field("suspended_groups", groups.iter().flat_map(|it| it.rules()).filter(|it| it.is_suspended).count());
    if let Some(bytes) = report.node.cache.freshness.leftover_bytes() {
        report.field("feed_wal_retained_bytes", bytes);
    }
    for (feed, status) in report.node.cache.freshness.feeds() {
        let mut write =
            |name: &str, value: &dyn std::fmt::Display| report.field(&format!("feed_{}{name}", feed.as_str()), value);
        write("", &status.state.as_str());
        write("_retained_bytes", &status.retained_bytes);
        write("_transactions", &status.counts.transactions);
        write("_lag_messages", &status.lag_messages);
        write("_gaps", &status.counts.gaps);
        write("_unreadable", &status.counts.unreadable);
        write("_unmapped", &status.counts.unmapped);
        write("_null_keys", &status.counts.null_keys);
        write("_untold_keys", &status.counts.untold_keys);
        write("_interruptions", &status.counts.interruptions);
        write("_syncs", &status.counts.barriers);
        let is_working = status.state == FeedState::Following && status.excluded.is_empty();
        let diagnostic = status
            .diagnostics
            .first()
            .map(|diagnostic| if is_working { diagnostic.as_warning() } else { diagnostic.to_string() });
        write("_fault", &diagnostic.unwrap_or_default());
        write("_last_error", &status.last_error);
    }
}

/// The results of the freshness meter ([`crate::cache::freshness::meter`]) for the whole cluster,
/// since the cluster's start. A new feed leader continues the totals of the one before.
fn meter(report: &mut Report<'_>) {
    let totals = report.node.cache.freshness.meter.totals();
    for (age, (_, name)) in AGES.iter().enumerate() {
        let share = totals.share(age);
        report.field(&format!("fresh_ratio_{name}"), share);
        report.field(&format!("fresh_nines_{name}"), format_args!("{:.2}", share.nines()));
    }
    for verdict in Verdict::ALL {
        report.field(&format!("freshness_samples_{}", verdict.as_str()), totals.sum(verdict));
    }
    for place in Place::ALL {
        let counts = AGES.iter().enumerate().flat_map(|(age, (_, name))| {
            Verdict::ALL.map(|verdict| (format!("{}_{name}", verdict.as_str()), totals.of(age, place, verdict)))
        });
        report.record_of(&format!("freshness_{}", place.as_str()), &counts.collect::<Vec<_>>());
    }
}

/// Panics, and guards that are off.
fn safeguards(report: &mut Report<'_>) {
    let off = report.node.guards.off();
    report.fields([("panics", forebay_tasks::panics()), ("guards_off", off.len() as u64)]);
    if !off.is_empty() {
        report.field("guards_off_names", off.join(" "));
    }
    for (task, failures) in forebay_tasks::failures().into_iter().filter(|(_, failures)| *failures > 0) {
        report.field(&format!("task_{}_failures", task.replace('-', "_")), failures);
    }
}

/// Writes to the origin.
fn writes(report: &mut Report<'_>) {
    let (writes, counts) = (&report.node.writes, &report.node.writes.counts);
    report.fields([
        ("origin_writes", counts.written.load(Relaxed)),
        ("origin_writes_refused", counts.refused.load(Relaxed)),
        ("origin_writes_failed", counts.failed.load(Relaxed)),
        ("origin_writes_unsure", counts.unsure.load(Relaxed)),
        ("origin_writes_waiting", writes.turns.waiting() as u64),
    ]);
    let (counts, (keys, bytes, oldest)) = (&writes.behind.counts, writes.behind.pending());
    report.fields([
        ("behind_writes", counts.accepted.load(Relaxed)),
        ("behind_writes_refused", counts.refused.load(Relaxed)),
        ("behind_flushed", counts.flushed.load(Relaxed)),
        ("behind_retries", counts.retried.load(Relaxed)),
        ("behind_pending_keys", keys as u64),
        ("behind_pending_bytes", bytes),
        ("behind_oldest_ms", oldest.as_millis() as u64),
        ("behind_dead_letters", counts.dead_letters.load(Relaxed)),
        ("damaged_files", report.node.snapshots.damaged_files()),
    ]);
}

/// The groups in use, and the errors of the groups that the cluster has agreed on.
fn groups(report: &mut Report<'_>) {
    let used = report.node.cache.origin.as_ref().map_or(0, |origin| origin.groups().version());
    let agreed = report.node.cache.groups.agreed();
    report.fields([
        ("groups_version", used),
        ("groups_agreed_version", agreed.version),
        ("groups_faults", agreed.diagnostics.len() as u64),
        ("groups_dropped_entries", report.node.cache.groups.dropped()),
    ]);
    if let Some(diagnostic) = agreed.diagnostics.first() {
        report.field("groups_first_fault", diagnostic);
    }
}

/// The number of keys that needed no query of their own, because a query for another key loaded
/// them, too.
fn batched(status: &OriginStatus) -> u64 {
    status.groups.iter().map(|group| group.keys.saturating_sub(group.queries)).sum()
}

fn origin(report: &mut Report<'_>, status: &OriginStatus) {
    report.field("origin_waiting_loads", status.waiting_loads);
    report.field("origin_refused_loads", status.refused_loads);
    report.field("hiding_writes", status.groups.iter().map(|group| group.hiding_writes).sum::<u64>());
    report.field("hiding_writes_refused", status.groups.iter().map(|group| group.refused_hiding_writes).sum::<u64>());
    for (at, target) in status.targets.iter().enumerate() {
        let role = if target.role == TargetRole::Primary { "primary" } else { "replica" };
        report.record(
            &format!("target{at}"),
            &[
                ("url", &target.url),
                ("role", &role),
                ("breaker", &word_of(target.breaker)),
                ("in_use", &target.in_use),
                ("idle", &target.idle),
                ("max_connections", &target.max_connections),
                ("latency_us", &target.latency.map_or(0, |latency| latency.as_micros())),
                ("queries", &target.queries),
                ("failures", &target.failures),
                ("openings", &target.openings),
            ],
        );
    }
    for group in &status.groups {
        report.record(
            &format!("group_{}", group.name),
            &[
                ("loads", &group.loads),
                ("waiting", &group.waiting),
                ("absent_unasked", &group.absent_unasked),
                ("queries", &group.queries),
                ("keys", &group.keys),
                ("errors", &group.errors),
                ("hiding_writes", &group.hiding_writes),
                ("hiding_writes_refused", &group.refused_hiding_writes),
            ],
        );
    }
}

fn word_of(breaker: BreakerState) -> &'static str {
    match breaker {
        BreakerState::Closed => "closed",
        BreakerState::Open => "open",
        BreakerState::HalfOpen => "half-open",
        BreakerState::Ramping => "ramping",
    }
}
