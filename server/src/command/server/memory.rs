//! MEMORY: reports memory usage.

use std::fmt::Write;

use forebay_store::Keyspace;

use super::info::ratio;
use crate::base::error::CommandError;
use crate::base::memory;
use crate::command::call::spec::{Categories, Flags, KeySpec, KeyUse, Spec};
use crate::command::call::{Call, Flow};
use crate::command::table::help;

const TIPS: &[&str] = &["nondeterministic_output", "request_policy:all_shards", "response_policy:special"];

pub(crate) const TABLE: &[Spec] = &[Spec::new("memory", -2, Flags::empty(), Categories::empty())
    .subcommands(&[
        Spec::new("doctor", 2, Flags::empty(), Categories::empty()).on_node(doctor).tips(TIPS).docs(
            "server",
            "4.0.0",
            "O(1)",
            "Reports problems with the memory usage.",
            "",
        ),
        help::row(Categories::empty(), "server", "4.0.0"),
        Spec::new("malloc-stats", 2, Flags::empty(), Categories::empty())
            .on_node(allocator_statistics)
            .tips(TIPS)
            .differs("Not supported: the reply says so.")
            .docs(
                "server",
                "4.0.0",
                "Depends on how much memory is allocated, could be slow",
                "Returns the statistics of the allocator.",
                "",
            ),
        Spec::new("purge", 2, Flags::empty(), Categories::empty())
            .on_node(purge)
            .tips(&["request_policy:all_shards", "response_policy:all_succeeded"])
            .docs(
                "server",
                "4.0.0",
                "Depends on how much memory is allocated, could be slow",
                "Returns unused memory to the system.",
                "",
            ),
        Spec::new("stats", 2, Flags::empty(), Categories::empty()).on_node(statistics).tips(TIPS).docs(
            "server",
            "4.0.0",
            "O(1)",
            "Returns the details of the memory usage.",
            "",
        ),
        Spec::new("usage", -3, Flags::READONLY, Categories::empty())
            .keys(&[KeySpec::range(KeyUse::RO, 2, 0, 1)])
            .on_keys(usage)
            .docs(
                "server",
                "4.0.0",
                "O(N) where N is the number of samples.",
                "Returns the memory that a key uses.",
                "key [SAMPLES count]",
            ),
    ])
    .docs("server", "4.0.0", "Depends on subcommand.", "Reports memory usage.", "")];

fn usage(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    check_samples(call)?;
    call.reply.optional(keyspace.peek(&call.keys[0]), |reply, entry| reply.integer(entry.memory_usage() as i64));
    Ok(())
}

/// `SAMPLES` has no effect, because each value knows its size.
fn check_samples(call: &Call<'_>) -> Result<(), CommandError> {
    for at in (3..call.args.len()).step_by(2) {
        if !call.is(at, "samples") || at + 1 == call.args.len() || call.integer(at + 1)? < 0 {
            return Err(CommandError::Syntax);
        }
    }
    Ok(())
}

fn statistics(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    let node = call.node;
    let figures = Figures::now(call);
    let databases: Vec<u16> = (0..node.identity.databases).filter(|&db| node.store.len(db) > 0).collect();
    let reply = &mut *call.reply;
    let counts = figures.counts();
    let shares = figures.shares();
    reply.map(counts.len() + shares.len() + databases.len());
    for (name, bytes) in counts {
        reply.field(name).integer(bytes);
    }
    for db in databases {
        // Redis reports the memory of its hash tables here. Forebay has one table for keys, values
        // and deadlines, and MEMORY USAGE counts its memory as part of each key.
        reply.bulk_text(format_args!("db.{db}"));
        reply.map(3);
        for name in ["overhead.hashtable.main", "overhead.hashtable.expires", "overhead.hashtable.slot-to-keys"] {
            reply.field(name).integer(0);
        }
    }
    for (name, share) in shares {
        reply.field(name).double(share);
    }
    Ok(Flow::Continue)
}

/// The memory usage at one moment, in bytes.
struct Figures {
    used: u64,
    peak: u64,
    resident: u64,
    startup: u64,
    clients: u64,
    backlog: u64,
    replicas: u64,
    log: u64,
    keys: u64,
}

impl Figures {
    fn now(call: &Call<'_>) -> Figures {
        let node = call.node;
        let (used, replication) = (memory::used(), node.member().map(|member| &member.replication));
        Figures {
            used,
            peak: memory::peak(),
            resident: memory::resident(),
            startup: node.telemetry.used_at_start.min(used),
            clients: node.clients.memory() as u64,
            backlog: replication.map_or(0, |it| it.backlog.bytes() as u64),
            replicas: replication.map_or(0, |it| it.queued_bytes() as u64),
            log: node.snapshots.active_log().map_or(0, |log| log.status().queued as u64),
            keys: node.store.lens().iter().sum::<usize>() as u64,
        }
    }

    /// The bytes that hold no data: those that the process had in use right after its start, and
    /// those of the connections and buffers.
    fn overhead(&self) -> u64 {
        (self.startup + self.clients + self.backlog + self.replicas + self.log).min(self.used)
    }

    fn dataset(&self) -> u64 {
        self.used - self.overhead()
    }

    /// The names are those of Redis. Values for features that Forebay does not have are 0.
    fn counts(&self) -> Vec<(&'static str, i64)> {
        let resident_more = self.resident as i64 - self.used as i64;
        vec![
            ("peak.allocated", self.peak as i64),
            ("total.allocated", self.used as i64),
            ("startup.allocated", self.startup as i64),
            ("replication.backlog", self.backlog as i64),
            ("clients.slaves", self.replicas as i64),
            ("clients.normal", self.clients as i64),
            ("cluster.links", 0),
            ("aof.buffer", self.log as i64),
            ("lua.caches", 0),
            ("functions.caches", 0),
            ("overhead.total", self.overhead() as i64),
            ("keys.count", self.keys as i64),
            ("keys.bytes-per-key", self.dataset().checked_div(self.keys).unwrap_or(0) as i64),
            ("dataset.bytes", self.dataset() as i64),
            ("allocator.allocated", self.used as i64),
            ("allocator.active", self.used as i64),
            ("allocator.resident", self.resident as i64),
            ("allocator-fragmentation.bytes", 0),
            ("allocator-rss.bytes", resident_more),
            ("rss-overhead.bytes", 0),
            ("fragmentation.bytes", resident_more),
        ]
    }

    fn shares(&self) -> Vec<(&'static str, f64)> {
        let resident_times = ratio(self.resident, self.used);
        vec![
            ("dataset.percentage", 100.0 * ratio(self.dataset(), self.used - self.startup)),
            ("peak.percentage", 100.0 * ratio(self.used, self.peak)),
            ("allocator-fragmentation.ratio", 1.0),
            ("allocator-rss.ratio", resident_times),
            ("rss-overhead.ratio", 1.0),
            ("fragmentation", resident_times),
        ]
    }
}

/// MEMORY DOCTOR makes no diagnosis if fewer bytes than this are allocated, because the ratios
/// would have no meaning.
const TOO_LITTLE: u64 = 5 << 20;

/// MEMORY DOCTOR reports if the resident bytes are more than this many times the allocated bytes.
const MUCH_RESIDENT: f64 = 1.4;

/// MEMORY DOCTOR reports if the peak was more than this many times the present usage.
const HIGH_PEAK: f64 = 1.5;

/// MEMORY DOCTOR reports if clients' keys fill more than this part of their limit.
const NEARLY_FULL: f64 = 0.95;

fn doctor(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    let figures = Figures::now(call);
    let filled = ratio(call.node.key_bytes(), call.node.settings.key_limit.bytes());
    call.reply.verbatim("txt", diagnose(&figures, filled).as_bytes());
    Ok(Flow::Continue)
}

fn diagnose(figures: &Figures, filled: f64) -> String {
    if figures.used < TOO_LITTLE {
        return "Too little memory is in use for a diagnosis.\n".to_owned();
    }
    let mut findings = String::new();
    let mut find = |text: std::fmt::Arguments<'_>| {
        // Writing to a string cannot fail.
        let _written = writeln!(findings, "* {text}");
    };
    if filled > NEARLY_FULL {
        find(format_args!(
            "Keys fill {:.0} % of their share of maxmemory. At the limit, the server evicts keys, or refuses writes.",
            100.0 * filled
        ));
    }
    if ratio(figures.peak, figures.used) > HIGH_PEAK {
        find(format_args!(
            "The peak was {:.1} times the present usage. The system may not have all of that memory back yet.",
            ratio(figures.peak, figures.used)
        ));
    }
    if ratio(figures.resident, figures.used) > MUCH_RESIDENT {
        find(format_args!(
            "The process occupies {:.1} times the allocated memory. MEMORY PURGE may return some of it to the system.",
            ratio(figures.resident, figures.used)
        ));
    }
    if findings.is_empty() { "No problems were found.\n".to_owned() } else { findings }
}

fn allocator_statistics(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    call.reply.bulk(b"Stats not supported for the current allocator");
    Ok(Flow::Continue)
}

/// Starts to return empty memory pages to the system.
fn purge(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    call.node.reclaimer.return_empty_pages();
    call.reply_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn figures(used: u64, peak: u64, resident: u64) -> Figures {
        Figures { used, peak, resident, startup: 0, clients: 0, backlog: 0, replicas: 0, log: 0, keys: 0 }
    }

    #[test]
    fn the_diagnosis_lists_problems_or_says_that_there_are_none() {
        const MIB: u64 = 1 << 20;
        assert!(diagnose(&figures(MIB, MIB, MIB), 0.0).starts_with("Too little"));
        assert!(diagnose(&figures(10 * MIB, 10 * MIB, 11 * MIB), 0.0).starts_with("No problems"));
        let report = diagnose(&figures(10 * MIB, 20 * MIB, 20 * MIB), 1.0);
        assert_eq!(report.lines().count(), 3, "{report}");
    }
}
