//! The settings and the kinds of faults that a seed draws.

use std::time::Duration;

use crate::clients::Request;
use crate::faults::Fault;
use crate::system::one_of;

/// The first nodes form the cluster, and others can join later.
pub(crate) const NAMES: [&str; 6] = ["n1", "n2", "n3", "n4", "n5", "n6"];

#[derive(Debug, Default)]
pub(crate) struct Plan {
    pub(crate) nodes: usize,
    pub(crate) copies: usize,
    pub(crate) min_acks: usize,
    pub(crate) is_together: bool,
    pub(crate) saves: bool,
    /// `None` without an append-only log.
    pub(crate) appendfsync: Option<&'static str>,
    /// True if the log is compacted many times.
    pub(crate) compacts: bool,
    /// True if a power loss leaves some bytes of the log that were not synced.
    pub(crate) tears_writes: bool,
    /// True if there are machines for all [`NAMES`]. Otherwise only one node can join.
    pub(crate) has_spares: bool,
    /// True if no slot waits for its last copy.
    pub(crate) gives_up_copies: bool,
    pub(crate) replica_reads: &'static str,
    pub(crate) has_database: bool,
    pub(crate) read_replicas: usize,
    pub(crate) row_ttl: &'static str,
    pub(crate) sidecars: usize,
    /// True if faults spare other nodes once `--min-acks` allows no further failure.
    pub(crate) is_careful: bool,
    pub(crate) faults: Vec<Fault>,
    /// The longest pause between two faults.
    pub(crate) pause: Duration,
    /// True if brief pauses, cuts and delays come on top of the other faults.
    pub(crate) has_glitches: bool,
    pub(crate) requests: Vec<Request>,
    pub(crate) has_large_values: bool,
}

impl Plan {
    /// Each seed has only some kinds of faults and requests, because the others can hide a bug
    /// (Groce et al., "Swarm Testing", 2012).
    pub(crate) fn draw() -> Plan {
        let (copies, min_acks) = one_of(&[(1, 1), (2, 1), (2, 2), (3, 1), (3, 2), (3, 2), (3, 2), (3, 3)]);
        let has_database = rand::random();
        let (mut faults, mut requests) = (some_of(&Fault::PASSING), some_of(&Request::OF_KEYS));
        if rand::random_bool(0.7) {
            faults.extend(some_of(&Fault::DESTRUCTIVE));
        }
        let appendfsync = one_of(&[None, None, None, Some("always"), Some("always"), Some("everysec")]);
        if appendfsync.is_some() {
            faults.extend(some_of(&[Fault::PowerLoss, Fault::PowerLosses, Fault::Blackout]));
            faults.extend(some_of(&[Fault::FullDisk, Fault::HungDisk, Fault::FailingDisk, Fault::ReadError]));
            requests.extend([Request::Ledger, Request::Queue]);
        }
        if has_database {
            faults.extend(some_of(&Fault::OF_DATABASE));
            requests.extend([Request::Row; 2].into_iter().chain(some_of(&Request::OF_ROWS)));
        }
        let sidecars = if has_database { one_of(&[0, 2, 3]) } else { 0 };
        if sidecars > 0 {
            faults.extend(some_of(&Fault::OF_SIDECARS));
            requests.extend([Request::Query; 4]);
        }
        Plan {
            nodes: one_of(&[3, 3, 3, 4, 5]),
            copies,
            min_acks,
            is_together: rand::random(),
            saves: rand::random(),
            appendfsync,
            compacts: rand::random(),
            tears_writes: rand::random(),
            has_spares: false,
            gives_up_copies: false,
            replica_reads: one_of(&["auto", "always", "off"]),
            has_database,
            read_replicas: one_of(&[0, 0, 1, 2, 2]),
            row_ttl: one_of(&["1h", "1h", "100ms"]),
            sidecars,
            is_careful: rand::random(),
            faults,
            pause: Duration::from_millis(one_of(&[500, 1500, 3000])),
            has_glitches: rand::random(),
            requests,
            has_large_values: rand::random_bool(0.25),
        }
    }

    /// As [`Self::draw`], but always with a log and frequent power failures, and without glitches.
    pub(crate) fn draw_with_power_failures() -> Plan {
        let mut plan = Plan::draw();
        if plan.appendfsync.is_none() {
            plan.appendfsync = Some(one_of(&["always", "always", "everysec"]));
            plan.requests.push(Request::Ledger);
        }
        plan.faults.extend([Fault::PowerLoss, Fault::PowerLosses, one_of(&[Fault::FullDisk, Fault::Blackout])]);
        Plan { pause: Duration::from_millis(one_of(&[300, 500, 1500])), has_glitches: false, ..plan }
    }

    /// Three nodes, of which one owns all slots and answers all reads.
    pub(crate) fn plain() -> Plan {
        let (replica_reads, row_ttl) = ("off", "1h");
        Plan { nodes: 3, copies: 3, min_acks: 1, is_together: true, replica_reads, row_ttl, ..Plan::default() }
    }

    pub(crate) fn flags(&self) -> String {
        let Plan { nodes, copies, min_acks, replica_reads, .. } = self;
        let seeds = String::from_iter(NAMES[..*nodes].iter().map(|name| format!("--join {name}:8001 ")));
        let min_acks = if (*copies, *min_acks) == (3, 2) { "auto".to_owned() } else { min_acks.to_string() };
        format!(
            "{seeds}--bootstrap-expect {nodes} --copies {copies} --min-acks {min_acks} --replica-reads {replica_reads} \
             --placement {} {} {} {} {}",
            if self.is_together { "together" } else { "spread" },
            if self.saves { "--save 5s" } else { "--save off" },
            self.appendfsync.map(|fsync| format!("--appendonly yes --appendfsync {fsync}")).unwrap_or_default(),
            if self.compacts { "--auto-aof-rewrite-min-size 16kb" } else { "" },
            if self.gives_up_copies { "--last-copy-wait 0s" } else { "" }
        )
    }
}

/// At least one of the choices.
fn some_of<T: Copy>(choices: &[T]) -> Vec<T> {
    choices.iter().copied().filter(|_| rand::random_bool(0.3)).chain([one_of(choices)]).collect()
}
