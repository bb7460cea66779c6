//! The results as a Markdown table, with the source of each row.

use std::time::Duration;

use forebay_cluster::SLOT_COUNT;

use super::Size;
use super::cluster::Cost;
use super::idle::{Idle, calls};

/// A result of the product's code.
const MEASURED: &str = "measured";
/// The simulation counts this figure, or a formula gives it.
const COUNTED: &str = "counted";
/// This figure derives from measured times and from assumptions.
const ESTIMATED: &str = "estimated";

struct Table<'s> {
    sizes: &'s [Size],
    lines: Vec<String>,
}

pub(super) fn markdown(sizes: &[Size], idle: &Idle) -> String {
    let mut table = Table { sizes, lines: Vec::new() };
    table.row("Members", "Source", |size| size.members.to_string());
    table.lines.push(format!("|---|---|{}", "--:|".repeat(sizes.len())));
    table.row("state", MEASURED, |size| bytes(size.state_bytes));
    table.row("state while all slots wait for snapshots", COUNTED, |size| bytes(size.restoring_bytes));
    table.row("slots on the fullest member, vs. the mean", MEASURED, |size| format!("{:.2}", size.fullest));
    table.row("leader: calls a second", COUNTED, |size| format!("{:.0}", calls(size.members)));
    table.row("leader: CPU a second for lease decisions", MEASURED, |size| time(size.leases));
    table.row("leader: CPU a second for its calls", ESTIMATED, |size| time(idle.leader_with(size.members)));
    table.row("connections for replication", COUNTED, |size| size.replication_connections.to_string());
    table.row("connections for forwarding, per worker", COUNTED, |size| (2 * (size.members - 1)).to_string());
    table.event("join", |size| &size.join);
    table.event("zone failover", |size| &size.failover);
    table.event("zone repair", |size| &size.repair);
    table.lines.join("\n")
}

impl Table<'_> {
    fn row(&mut self, name: &str, source: &str, cell: impl Fn(&Size) -> String) {
        let cells: Vec<_> = self.sizes.iter().map(cell).collect();
        self.lines.push(format!("| {name} | {source} | {} |", cells.join(" | ")));
    }

    fn event(&mut self, name: &str, cost: fn(&Size) -> &Cost) {
        self.row(&format!("{name}: changes"), COUNTED, |size| cost(size).changes.to_string());
        self.row(&format!("{name}: CPU of each member"), MEASURED, |size| time(cost(size).cpu));
        self.row(&format!("{name}: time"), ESTIMATED, |size| time(cost(size).cpu + cost(size).waiting));
        self.row(&format!("{name}: log sent by the leader"), COUNTED, |size| bytes(cost(size).sent));
        if self.sizes.iter().any(|size| cost(size).copied > 0) {
            let percent = |size: &Size| cost(size).copied as f64 * 100.0 / f64::from(SLOT_COUNT);
            self.row(&format!("{name}: share of all keys copied"), COUNTED, |size| with_unit(percent(size), "%"));
        }
    }
}

fn bytes(bytes: usize) -> String {
    let bytes = bytes as f64;
    if bytes < 1e6 { with_unit(bytes / 1e3, "kB") } else { with_unit(bytes / 1e6, "MB") }
}

fn time(time: Duration) -> String {
    let seconds = time.as_secs_f64();
    if seconds < 1.0 { with_unit(seconds * 1e3, "ms") } else { with_unit(seconds, "s") }
}

/// At least two significant digits, down to 0.1.
fn with_unit(number: f64, unit: &str) -> String {
    let decimals = usize::from(number < 10.0) + usize::from(number < 1.0);
    format!("{number:.decimals$} {unit}")
}
