//! The metrics of the Postgres port, at a node and at a sidecar.

use std::sync::atomic::Ordering::Relaxed;

use forebay_port::PortCounters;

use super::families::Families;

pub(super) fn collect(counters: &PortCounters, families: &mut Families) {
    let PortCounters {
        connections,
        hits,
        local_hits,
        local_bytes,
        relayed,
        probes,
        barriers,
        late_reads,
        unconfirmed_commits,
        has_cache,
        ..
    } = counters;
    for (name, help, gauge) in [
        ("forebay_port_connections", "Open connections at the Postgres port.", connections),
        ("forebay_port_cache_up", "1 while the Postgres port can use the cache.", has_cache),
        ("forebay_port_local_bytes", "Memory of a sidecar's local copies.", local_bytes),
    ] {
        families.gauge(name, help, gauge.load(Relaxed) as f64);
    }
    for (name, help, counter) in [
        ("forebay_port_hits_total", "Reads that the cache has answered, with or without a load.", hits),
        ("forebay_port_local_hits_total", "Hits that a sidecar has answered from a local copy.", local_hits),
        ("forebay_port_relayed_total", "Statements that were relayed to Postgres.", relayed),
        ("forebay_port_probes_total", "Queries for the role and the settings of a connection.", probes),
        ("forebay_port_barriers_total", "Barriers that reads at the Postgres port have needed.", barriers),
        ("forebay_port_late_reads_total", "Cached reads that were relayed because a barrier was late.", late_reads),
        (
            "forebay_port_unconfirmed_commits_total",
            "Commits that returned without the cluster's answer.",
            unconfirmed_commits,
        ),
    ] {
        families.counter(name, help, counter.load(Relaxed));
    }
}
