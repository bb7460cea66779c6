//! Metrics in Prometheus' text format. They are collected from existing counters at each scrape, so
//! requests do no work for them.

mod cluster;
mod families;
mod postgres_port;

use std::sync::atomic::Ordering::Relaxed;

use forebay_feed::{FeedState, FeedStatus};
use forebay_origin::{BATCH_SIZE_BOUNDS, BreakerState, Feed, GroupStatus, OriginStatus, TargetRole, TargetStatus};
use forebay_port::PortCounters;
use prometheus::proto::{Histogram, LabelPair};
use prometheus::{Encoder, TextEncoder};

use crate::base::telemetry::per_worker::{BUCKETS, CommandTotals};
use crate::base::{memory, process};
use crate::cache::freshness::meter::samples::{AGES, Place, Verdict};
use crate::command::table::Table;
use crate::core::key_limit::share_of;
use crate::core::member::LocalMember;
use crate::node::Node;
use families::{Families, histogram, labels_of};

/// The content type of the result of [`render`].
pub const CONTENT_TYPE: &str = prometheus::TEXT_FORMAT;

/// All metrics of a node.
///
/// # Errors
/// When a metric's name or labels are invalid in Prometheus.
pub fn render(node: &Node) -> prometheus::Result<Vec<u8>> {
    let mut families = Families(Vec::new());
    process(node, &mut families);
    connections(node, &mut families);
    commands(node, &mut families);
    store(node, &mut families);
    loads(node, &mut families);
    freshness(node, &mut families);
    writes(node, &mut families);
    snapshots(node, &mut families);
    disk(node, &mut families);
    cluster::collect(node, &mut families);
    if let Some(member) = node.member() {
        replica_reads(node, member, &mut families);
    }
    if let Some(origin) = &node.cache.origin {
        let status = origin.status();
        let help = "Version of the groups that this node uses; 0 for the groups of its configuration.";
        families.gauge("forebay_groups_version", help, origin.groups().version() as f64);
        let help = "Faults that keep this node from using the groups that the cluster has agreed on.";
        families.gauge("forebay_groups_faults", help, node.cache.groups.agreed().diagnostics.len() as f64);
        groups(&status.groups, &mut families);
        targets(&status, &mut families);
    }
    if let Some(counters) = node.telemetry.postgres_port.get() {
        postgres_port::collect(counters, &mut families);
    }
    encoded(&families)
}

/// All metrics of a sidecar.
///
/// # Errors
/// As for [`render`].
pub fn render_sidecar(counters: &PortCounters) -> prometheus::Result<Vec<u8>> {
    let mut families = Families(Vec::new());
    postgres_port::collect(counters, &mut families);
    encoded(&families)
}

fn encoded(families: &Families) -> prometheus::Result<Vec<u8>> {
    let mut text = Vec::new();
    TextEncoder::new().encode(&families.0, &mut text)?;
    Ok(text)
}

fn process(node: &Node, families: &mut Families) {
    let zone = node.identity.zone.as_deref().unwrap_or_default();
    let labels = [("version", env!("CARGO_PKG_VERSION")), ("node", node.identity.node_id.as_str()), ("zone", zone)];
    let help = "Always 1. The labels have the version, the node's id and its zone.";
    families.gauges("forebay_build_info", help, [(labels_of(&labels), 1.0)]);
    let uptime = (node.clock.unix_millis() - node.identity.started_at) as f64 / 1000.0;
    families.gauge("forebay_uptime_seconds", "Seconds since the start.", uptime);
    let cpu = process::cpu_time();
    let help = "Processor time of the process, in user and system mode.";
    families.time_counter("forebay_cpu_seconds_total", help, cpu.user + cpu.system);
    families.counter("forebay_panics_total", "Internal errors of tasks and requests.", forebay_tasks::panics());
    let failed = forebay_tasks::failures().into_iter().filter(|(_, failures)| *failures > 0);
    let failed = failed.map(|(task, failures)| (labels_of(&[("task", task)]), failures));
    families.counters("forebay_task_failures_total", "Panics per task.", failed);
    let draining = f64::from(u8::from(node.gates.is_draining()));
    families.gauge("forebay_draining", "1 while the node shuts down, otherwise 0.", draining);
    let certificates = node.telemetry.certificates.iter().map(|it| (labels_of(&[("of", it.key())]), it.0 as f64));
    let help = "The Unix time at which a certificate of the process expires.";
    families.gauges("forebay_certificate_expiry_timestamp_seconds", help, certificates);
    let help = "Bytes of memory: allocated now, the peak since the start, resident, and the limit (0 for none). `keys` and \
                `key_limit` are those of clients' keys alone.";
    let limit = node.settings.maxmemory.load(Relaxed);
    let kinds =
        [("allocated", memory::used()), ("peak", memory::peak()), ("resident", memory::resident()), ("limit", limit)];
    let kinds = kinds.into_iter().chain([("keys", node.key_bytes()), ("key_limit", share_of(limit))]);
    let kinds = kinds.map(|(kind, bytes)| (labels_of(&[("kind", kind)]), bytes as f64));
    families.gauges("forebay_memory_bytes", help, kinds);
}

fn connections(node: &Node, families: &mut Families) {
    families.gauge("forebay_connections", "RESP connections.", node.clients.len() as f64);
    let accepted = node.clients.accepted();
    families.counter("forebay_connections_accepted_total", "RESP connections accepted.", accepted);
    let refused = node.clients.refused();
    families.counter("forebay_connections_refused_total", "RESP connections refused because of maxclients.", refused);
    let logins = node.telemetry.logins.counts().map(|(name, count)| (labels_of(&[("listener", name)]), count));
    let help = "Wrong passwords of clients, and connections to the peer port or the Raft port without a valid proof.";
    families.counters("forebay_failed_logins_total", help, logins);
    let channels = &node.pubsub.channels;
    let help = "Published messages that were queued for other nodes and frontends, once for each.";
    families.counter("forebay_messages_forwarded_total", help, channels.forwarded.load(Relaxed));
    let reasons = [("slow", &channels.too_slow), ("gap", &channels.cut_off)];
    let counts = reasons.map(|(reason, count)| (labels_of(&[("reason", reason)]), count.load(Relaxed)));
    let help = "Subscribers that were disconnected, because they read too slowly or may have missed messages.";
    families.counters("forebay_subscribers_disconnected_total", help, counts);
    let traffic = node.telemetry.workers.traffic();
    families.counter("forebay_received_bytes_total", "Bytes received from RESP clients.", traffic.bytes_in);
    families.counter("forebay_sent_bytes_total", "Bytes sent to RESP clients.", traffic.bytes_out);
}

fn commands(node: &Node, families: &mut Families) {
    let table = Table::get();
    let totals: Vec<(&str, CommandTotals)> = (0..table.size())
        .map(|id| (table.name_of(id), node.telemetry.workers.totals(id)))
        .filter(|(_, totals)| totals.calls + totals.rejected > 0)
        .collect();
    let counts = |count: fn(&CommandTotals) -> u64| {
        totals.iter().map(move |(name, totals)| (labels_of(&[("command", name)]), count(totals)))
    };
    families.counters("forebay_requests_total", "Requests that ran, by command.", counts(|totals| totals.calls));
    let help = "Requests that ran and returned an error.";
    families.counters("forebay_requests_failed_total", help, counts(|totals| totals.failed));
    let help = "Requests refused before they ran, for example because of wrong arity or a lack of memory.";
    families.counters("forebay_requests_rejected_total", help, counts(|totals| totals.rejected));
    let durations = totals.iter().map(|(name, totals)| (labels_of(&[("command", name)]), duration_histogram(totals)));
    let help = "Run time of requests on this node, without waits for loads or for the owner of a forwarded key.";
    families.histograms("forebay_request_duration_seconds", help, durations);
    let errors = node.telemetry.errors.all();
    let errors = errors.iter().map(|(code, count)| (labels_of(&[("code", code)]), *count));
    families.counters("forebay_errors_total", "Error replies by their first word.", errors);
}

fn store(node: &Node, families: &mut Families) {
    let counters = node.store.counters();
    for (name, help, count) in [
        ("forebay_hits_total", "Reads that found a value.", counters.hits),
        ("forebay_misses_total", "Reads of keys that were not in the cache.", counters.misses),
        ("forebay_absent_hits_total", "Reads of keys known to be absent at the origin.", counters.absent_hits),
        (
            "forebay_stale_served_total",
            "Reads that got a value past its TTL because the origin was down.",
            counters.stale_served,
        ),
        ("forebay_expirations_total", "Entries removed because they had expired.", counters.expired),
        ("forebay_evictions_total", "Entries removed because memory was short.", counters.evicted),
        ("forebay_key_evictions_total", "Evicted keys that clients had written.", counters.evicted_of_clients),
        (
            "forebay_persistent_evictions_total",
            "Evicted keys that had no ttl and cannot be loaded again.",
            counters.evicted_persistent,
        ),
        ("forebay_fills_total", "Loaded values that were stored.", counters.fills),
        (
            "forebay_fenced_fills_total",
            "Loaded values that were not stored because the key had changed since the load began.",
            counters.fenced_fills,
        ),
    ] {
        families.counter(name, help, count);
    }
    let databases = (0..node.identity.databases).filter(|db| *db == 0 || !node.store.is_empty(*db));
    let (all, volatile): (Vec<_>, Vec<_>) = databases
        .map(|db| {
            let labels = labels_of(&[("db", &db.to_string())]);
            ((labels.clone(), node.store.len(db) as f64), (labels, node.store.volatile_len(db) as f64))
        })
        .unzip();
    families.gauges("forebay_keys", "Keys in each Redis database.", all);
    families.gauges("forebay_volatile_keys", "Keys with a TTL in each Redis database.", volatile);
}

fn loads(node: &Node, families: &mut Families) {
    let loads = &node.telemetry.loads;
    for (name, help, count) in [
        ("forebay_loads_total", "Loads from the origin that have begun.", &loads.loads),
        ("forebay_coalesced_requests_total", "Requests that joined a load under way.", &loads.coalesced),
        ("forebay_failed_loads_total", "Loads that failed.", &loads.failed),
        ("forebay_refreshes_total", "Loads that refresh an entry before it expires.", &loads.refreshed),
    ] {
        families.counter(name, help, count.load(Relaxed));
    }
    families.gauge("forebay_waiting_requests", "Requests that wait for loads.", loads.waiting.load(Relaxed) as f64);
}

fn freshness(node: &Node, families: &mut Families) {
    let freshness = &node.cache.freshness;
    let counts = &freshness.counts;
    for (name, help, count) in [
        (
            "forebay_changed_keys_total",
            "Keys of this node that the change feed has reported as changed.",
            &counts.changed,
        ),
        ("forebay_invalidated_entries_total", "Entries removed because of a change in the database.", &counts.dropped),
        (
            "forebay_survived_changes_total",
            "Entries that a change in the database did not remove, because they were loaded after the change.",
            &counts.survived,
        ),
        (
            "forebay_late_fills_total",
            "Loads that were repeated because they may have read a row before it was changed.",
            &counts.late,
        ),
        ("forebay_reverse_lookups_total", "Changes whose keys a reverse query had to find.", &counts.lookups),
        (
            "forebay_reverse_queries_total",
            "Reverse queries. Changes that wait together share one.",
            &counts.reverse_queries,
        ),
        (
            "forebay_reverse_lookups_failed_total",
            "Changes that invalidated a whole group, because their reverse query failed or found too many keys.",
            &counts.failed_lookups,
        ),
    ] {
        families.counter(name, help, count.load(Relaxed));
    }
    let emptied = freshness.emptied.all();
    let emptied =
        emptied.iter().map(|([group, table], it)| (labels_of(&[("group", group), ("table", table)]), it.commits));
    let help = "Commits of a table that invalidated every key of a group.";
    families.counters("forebay_group_emptied_total", help, emptied);
    let kinds = (0..AGES.len()).flat_map(|age| Place::ALL.map(|place| (age, place)));
    let samples = kinds.flat_map(|(age, place)| Verdict::ALL.map(|verdict| (age, place, verdict)));
    let samples = samples.map(|(age, place, verdict)| {
        let labels = [("age", AGES[age].1), ("place", place.as_str()), ("verdict", verdict.as_str())];
        (labels_of(&labels), freshness.meter.own(age, place, verdict))
    });
    let help =
        "Checks for outdated values, by the time since the key changed, made by the node that reads the change feed.";
    families.counters("forebay_freshness_samples_total", help, samples);
    let bounds = (0..LONGEST_BOUND).map(|power| (2u64 << power) as f64 / 1e6);
    let delays = histogram(bounds, &freshness.delays.by_powers(), freshness.delays.sum() as f64 / 1e6);
    let help = "Time from a commit (database's clock) until the key's owner receives the change (owner's clock).";
    families.histograms("forebay_change_delay_seconds", help, [(Vec::new(), delays)]);
    let audited = freshness.audits.by_verdict().map(|(verdict, count)| (labels_of(&[("verdict", verdict)]), count));
    families.counters("forebay_audited_entries_total", "Loaded entries that were compared with the database.", audited);
    let feeds = freshness.feeds();
    let label = |feed: &Feed| labels_of(&[("feed", feed.as_str())]);
    let help = "1 while the feed reports changes, otherwise 0. Only the node that reads the feed has this metric.";
    let following = feeds.iter().map(|(feed, status)| (label(feed), f64::from(status.state == FeedState::Following)));
    families.gauges("forebay_feed_following", help, following);
    let help = "Age of the oldest commit that may not have taken effect. Below 3 s, only changes that the feed has read count.";
    let lags = freshness.lags().map(|(feed, lag)| (label(&feed), lag.as_secs_f64()));
    families.gauges("forebay_feed_lag_seconds", help, lags);
    let help = "Bytes of write-ahead log that the database keeps for the feed.";
    let retained = feeds.iter().map(|(feed, status)| (label(feed), status.retained_bytes as f64));
    let leftover = freshness.leftover_bytes().map(|bytes| (label(&Feed::Wal), bytes as f64));
    families.gauges("forebay_feed_retained_bytes", help, retained.chain(leftover));
    let help = "Groups with a feed that does not report their changes. Their entries expire after --feed-down-ttl.";
    let unfollowed = node.cache.origin.as_ref().map_or(0, |origin| origin.groups().unfollowed().count());
    families.gauge("forebay_unfollowed_groups", help, unfollowed as f64);
    let help = "Messages at Kafka's brokers that the feed has not read yet.";
    let waiting = feeds.iter().map(|(feed, status)| (label(feed), status.lag_messages as f64));
    families.gauges("forebay_feed_lag_messages", help, waiting);
    let counts = |count: fn(&FeedStatus) -> u64| feeds.iter().map(move |(feed, status)| (label(feed), count(status)));
    let help = "Times that the feed may have missed changes. Each time, the affected groups are invalidated.";
    families.counters("forebay_feed_gaps_total", help, counts(|status| status.counts.gaps));
    let help = "Times that the feed stopped and tried again, for example because it lost its connection.";
    families.counters("forebay_feed_interruptions_total", help, counts(|status| status.counts.interruptions));
    let help = "Waits for the database's commits. Concurrent calls of FOREBAY.SYNC and current reads share one.";
    families.counters("forebay_feed_syncs_total", help, counts(|status| status.counts.barriers));
    let help = "Messages that could not be read. Each invalidates all entries of the groups with this feed.";
    families.counters("forebay_feed_unreadable_total", help, counts(|status| status.counts.unreadable));
    let help = "Changes of tables that are in no group's invalidated_by.";
    families.counters("forebay_feed_unmapped_total", help, counts(|status| status.counts.unmapped));
    let help = "Changed rows that have no key, because a column is NULL.";
    families.counters("forebay_feed_null_keys_total", help, counts(|status| status.counts.null_keys));
    let help = "Times that a change lacked the columns of the key, so that a whole group was invalidated.";
    families.counters("forebay_feed_untold_keys_total", help, counts(|status| status.counts.untold_keys));
}

fn writes(node: &Node, families: &mut Families) {
    let counts = &node.writes.counts;
    for (name, help, count) in [
        (
            "forebay_origin_writes_total",
            "Writes that the origin committed before the reply to the client.",
            &counts.written,
        ),
        ("forebay_origin_writes_refused_total", "Writes that the origin has refused.", &counts.refused),
        (
            "forebay_origin_writes_failed_total",
            "Writes that were not made, for example because the origin was unavailable.",
            &counts.failed,
        ),
        ("forebay_origin_writes_unsure_total", "Writes that may or may not be committed.", &counts.unsure),
    ] {
        families.counter(name, help, count.load(Relaxed));
    }
    let behind = &node.writes.behind;
    for (name, help, count) in [
        (
            "forebay_behind_writes_total",
            "Writes that were acknowledged before they reached the origin.",
            &behind.counts.accepted,
        ),
        (
            "forebay_behind_writes_refused_total",
            "Writes that were refused because too much was pending or the journal could not be written.",
            &behind.counts.refused,
        ),
        (
            "forebay_behind_flushed_total",
            "Times that the pending writes of a key reached the origin.",
            &behind.counts.flushed,
        ),
        ("forebay_behind_retries_total", "Failed attempts to write to the origin.", &behind.counts.retried),
        (
            "forebay_behind_dead_letters_total",
            "Pending writes moved to the dead-letter file, for example because the origin refused them.",
            &behind.counts.dead_letters,
        ),
    ] {
        families.counter(name, help, count.load(Relaxed));
    }
    let (keys, bytes, oldest) = behind.pending();
    families.gauge("forebay_behind_pending_keys", "Keys with writes that have not reached the origin.", keys as f64);
    families.gauge("forebay_behind_pending_bytes", "Bytes of writes that have not reached the origin.", bytes as f64);
    let help = "Age of the oldest write that has not reached the origin.";
    families.gauge("forebay_behind_oldest_seconds", help, oldest.as_secs_f64());
    let help = "New tables that are not served, because existing keys could be their rows.";
    families.gauge("forebay_held_tables", help, node.cache.groups.held.lock().len() as f64);
    let help = "Files with damaged content that the data directory had after the start.";
    families.gauge("forebay_damaged_files", help, node.snapshots.damaged_files() as f64);
}

fn snapshots(node: &Node, families: &mut Families) {
    let status = node.snapshots.status();
    families.counter("forebay_snapshots_total", "Snapshots that this node has saved.", status.saves);
    families.counter("forebay_snapshot_failures_total", "Saves that have failed.", status.failures);
    let interval = node.snapshots.interval().unwrap_or_default();
    families.gauge("forebay_snapshot_interval_seconds", "The value of --save. 0 if it is off.", interval.as_secs_f64());
    let age = node.snapshots.interval().map_or(0, |_| node.clock.unix_millis() - status.current_at);
    let help = "Time since the snapshot last had all data of this node. 0 without --save.";
    families.gauge("forebay_snapshot_age_seconds", help, age as f64 / 1000.0);
}

fn disk(node: &Node, families: &mut Families) {
    let space = *node.snapshots.disk_space.lock();
    let help = "Free room on the disk of the data directory. 0 without one.";
    families.gauge("forebay_disk_free_bytes", help, space.map_or(0, |space| space.free) as f64);
    let help = "The size of that disk. 0 without a data directory.";
    families.gauge("forebay_disk_size_bytes", help, space.map_or(0, |space| space.size) as f64);
    let help = "1 while that disk is full, fails or hangs, so that this node cannot store writes.";
    families.gauge("forebay_disk_failing", help, f64::from(node.snapshots.disk_fault.borrow().is_some()));
    let log = node.snapshots.active_log().map(|log| log.status());
    let help = "The size of the append-only log, without its snapshot.";
    families.gauge("forebay_aof_bytes", help, log.as_ref().map_or(0, |log| log.size) as f64);
    let help = "1 while the append-only log cannot be written or hangs, so that writes are refused.";
    families.gauge("forebay_aof_failing", help, f64::from(log.as_ref().is_some_and(|log| log.error.is_some())));
    let help = "Syncs of the append-only log that were so slow that writes had to wait.";
    families.counter("forebay_aof_delayed_syncs_total", help, log.map_or(0, |log| log.late_syncs));
}

fn replica_reads(node: &Node, member: &LocalMember, families: &mut Families) {
    let help = "Reads of a key that a replica of this node has answered in its owner's place.";
    families.counter("forebay_replica_reads_total", help, node.telemetry.workers.replica_reads());
    let help = "Slots for which this node has a read lease. Their writes wait for this node.";
    families.gauge("forebay_replica_read_slots", help, member.replication.readable.leased().count() as f64);
}

fn groups(groups: &[GroupStatus], families: &mut Families) {
    let counts = |count: fn(&GroupStatus) -> u64| {
        groups.iter().map(move |group| (labels_of(&[("group", &group.name)]), count(group)))
    };
    let help = "Reads by group. An estimate under load.";
    families.counters("forebay_group_reads_total", help, counts(|group| group.usage.reads));
    families.counters("forebay_group_loads_total", "Loads by group.", counts(|group| group.loads));
    families.counters("forebay_group_errors_total", "Loads that ended in an error.", counts(|group| group.errors));
    let help = "Loads that needed no query, because no row can have the key.";
    families.counters("forebay_group_absent_unasked_total", help, counts(|group| group.absent_unasked));
    let help = "Writes that changed only the cache, and so hid a row.";
    families.counters("forebay_group_hiding_writes_total", help, counts(|group| group.hiding_writes));
    let help = "Writes that were refused, because the group is read-only.";
    families.counters("forebay_group_hiding_writes_refused_total", help, counts(|group| group.refused_hiding_writes));
    let sizes = groups.iter().map(|group| (labels_of(&[("group", &group.name)]), batch_histogram(group)));
    families.histograms("forebay_batch_keys", "Number of keys in a batch of loads, by group.", sizes);
}

fn targets(status: &OriginStatus, families: &mut Families) {
    let help = "Loads that wait for a query to begin or to end.";
    families.gauge("forebay_origin_waiting_loads", help, status.waiting_loads as f64);
    let help = "Loads refused because too many were waiting.";
    families.counter("forebay_origin_refused_loads_total", help, status.refused_loads);
    let targets = &status.targets;
    let connections = targets.iter().flat_map(|target| {
        let kinds = [("in_use", target.in_use), ("idle", target.idle), ("limit", target.max_connections)];
        kinds.map(|(state, count)| (target_labels(target, Some(("state", state))), f64::from(count)))
    });
    families.gauges("forebay_origin_connections", "Connections to a database, and the limit on them.", connections);
    let breakers = targets.iter().flat_map(|target| {
        BREAKER_STATES.map(|(state, name)| {
            let is = f64::from(u8::from(target.breaker == state));
            (target_labels(target, Some(("state", name))), is)
        })
    });
    let help = "1 for the present state of the circuit breaker, 0 for its other states.";
    families.gauges("forebay_origin_breaker_state", help, breakers);
    let latencies =
        targets.iter().filter_map(|target| Some((target_labels(target, None), target.latency?.as_secs_f64())));
    families.gauges("forebay_origin_latency_seconds", "Moving average of the query times.", latencies);
    let counts = |count: fn(&TargetStatus) -> u64| {
        targets.iter().map(move |target| (target_labels(target, None), count(target)))
    };
    let help = "Queries that a database answered.";
    families.counters("forebay_origin_queries_total", help, counts(|target| target.queries));
    let help = "Queries and probes that failed because of the connection or a timeout.";
    families.counters("forebay_origin_failures_total", help, counts(|target| target.failures));
    let help = "Times that the circuit breaker opened.";
    families.counters("forebay_origin_breaker_openings_total", help, counts(|target| target.openings));
}

const BREAKER_STATES: [(BreakerState, &str); 4] = [
    (BreakerState::Closed, "closed"),
    (BreakerState::Open, "open"),
    (BreakerState::HalfOpen, "half_open"),
    (BreakerState::Ramping, "ramping"),
];

fn target_labels(target: &TargetStatus, further: Option<(&str, &str)>) -> Vec<LabelPair> {
    let role = match target.role {
        TargetRole::Primary => "primary",
        TargetRole::Replica => "replica",
    };
    let number = target.id.0.to_string();
    let mut labels = vec![("target", number.as_str()), ("role", role)];
    labels.extend(further);
    labels_of(&labels)
}

/// The number of buckets with an upper bound. The highest bound is 17 seconds for requests, and 34
/// seconds for the delays of changes.
const LONGEST_BOUND: usize = 25;
const _: () = assert!(LONGEST_BOUND < BUCKETS);

/// Converts a command's histogram. The upper bounds of its buckets are powers of two, in
/// microseconds.
fn duration_histogram(totals: &CommandTotals) -> Histogram {
    let bounds = (0..LONGEST_BOUND).map(|bucket| (1u64 << bucket) as f64 / 1e6);
    histogram(bounds, &totals.histogram, totals.nanos as f64 / 1e9)
}

fn batch_histogram(group: &GroupStatus) -> Histogram {
    // The last count includes all larger batches, so it becomes the bucket without an upper bound.
    let bounds = BATCH_SIZE_BOUNDS[..BATCH_SIZE_BOUNDS.len() - 1].iter().map(|bound| *bound as f64);
    histogram(bounds, &group.batch_sizes, group.keys as f64)
}
