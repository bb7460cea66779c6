//! INFO: sections of `name:value` lines.
//!
//! The fields have the names of Redis, because clients and monitoring tools read them. A field for
//! a feature that Forebay does not have is 0, or has Redis' value for "none". The section
//! `# Forebay` has fields that Redis lacks.

mod basics;
mod forebay;
mod line;
mod statistics;
mod storage;

use std::fmt::Display;

use crate::base::error::CommandError;
use crate::command::call::spec::{Categories, Flags, Spec};
use crate::command::call::{Call, Flow};
use crate::command::session::Session;
use crate::node::Node;

pub(crate) const TABLE: &[Spec] =
    &[Spec::new("info", -1, Flags::BORROWS_LOCKS.union(Flags::LOADING).union(Flags::STALE), Categories::DANGEROUS)
        .on_node(info)
        .tips(&["nondeterministic_output", "request_policy:all_shards", "response_policy:special"])
        .differs("Has the additional section `forebay`. Fields of features that Forebay does not have are 0.")
        .docs("server", "1.0.0", "O(1)", "Returns facts and statistics about the server.", "[section [section ...]]")];

/// A section of the reply.
struct Section {
    /// The name by which clients ask for it.
    name: &'static str,
    /// The title above its fields.
    title: &'static str,
    /// True if it is returned to a client that asks for no particular section.
    is_default: bool,
    write: fn(&mut Report<'_>),
}

const SECTIONS: &[Section] = &[
    Section { name: "server", title: "Server", is_default: true, write: basics::server },
    Section { name: "clients", title: "Clients", is_default: true, write: basics::clients },
    Section { name: "memory", title: "Memory", is_default: true, write: storage::memory },
    Section { name: "persistence", title: "Persistence", is_default: true, write: storage::persistence },
    Section { name: "stats", title: "Stats", is_default: true, write: statistics::stats },
    Section { name: "replication", title: "Replication", is_default: true, write: basics::replication },
    Section { name: "cpu", title: "CPU", is_default: true, write: basics::cpu },
    Section { name: "modules", title: "Modules", is_default: true, write: |_| {} },
    Section { name: "commandstats", title: "Commandstats", is_default: false, write: statistics::commands },
    Section { name: "errorstats", title: "Errorstats", is_default: true, write: statistics::errors },
    Section { name: "latencystats", title: "Latencystats", is_default: false, write: statistics::latencies },
    Section { name: "cluster", title: "Cluster", is_default: true, write: basics::cluster },
    Section { name: "keyspace", title: "Keyspace", is_default: true, write: storage::keyspace },
    Section { name: "forebay", title: "Forebay", is_default: true, write: forebay::forebay },
];

fn info(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    let mut report = Report { node: call.node, session: call.session, now: call.now, text: String::new() };
    for section in SECTIONS.iter().filter(|section| is_wanted(call, section)) {
        report.section(section);
    }
    call.reply.verbatim("txt", report.text.as_bytes());
    Ok(Flow::Continue)
}

fn is_wanted(call: &Call<'_>, section: &Section) -> bool {
    let asked = |word: &[u8]| {
        let is = |name: &str| word.eq_ignore_ascii_case(name.as_bytes());
        is(section.name) || is("all") || is("everything") || section.is_default && is("default")
    };
    match call.args.len() {
        1 => section.is_default,
        _ => call.args.iter().skip(1).any(asked),
    }
}

/// The reply so far.
struct Report<'n> {
    node: &'n Node,
    session: &'n Session,
    /// Unix time in milliseconds.
    now: i64,
    text: String,
}

impl Report<'_> {
    fn section(&mut self, section: &Section) {
        if !self.text.is_empty() {
            self.text.push_str("\r\n");
        }
        self.text += &format!("# {}\r\n", section.title);
        (section.write)(self);
    }

    fn field(&mut self, name: &str, value: impl Display) {
        line::field(&mut self.text, name, &value);
    }

    /// A field with several named values: `db0:keys=1,expires=0`.
    fn record(&mut self, name: &str, values: &[(&str, &dyn Display)]) {
        line::record(&mut self.text, name, values);
    }

    /// As [`Self::record`], for names that are computed.
    fn record_of(&mut self, name: &str, values: &[(String, impl Display)]) {
        let values: Vec<_> = values.iter().map(|(name, value)| (name.as_str(), value as &dyn Display)).collect();
        self.record(name, &values);
    }

    fn fields<T: Display>(&mut self, fields: impl IntoIterator<Item = (&'static str, T)>) {
        for (name, value) in fields {
            self.field(name, value);
        }
    }

    /// A size in bytes, and again in a readable form.
    fn bytes(&mut self, name: &str, bytes: u64) {
        self.field(name, bytes);
        self.field(&format!("{name}_human"), HumanSize(bytes));
    }

    /// Fields for features that Forebay does not have.
    fn zeros(&mut self, names: &[&str]) {
        for name in names {
            self.field(name, 0);
        }
    }
}

/// A size in a readable form: `1.50M`.
struct HumanSize(u64);

impl Display for HumanSize {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        const UNITS: [char; 5] = ['K', 'M', 'G', 'T', 'P'];
        if self.0 < 1024 {
            return write!(f, "{}B", self.0);
        }
        let mut value = self.0 as f64 / 1024.0;
        let mut unit = 0;
        while value >= 1024.0 && unit + 1 < UNITS.len() {
            value /= 1024.0;
            unit += 1;
        }
        write!(f, "{value:.2}{}", UNITS[unit])
    }
}

/// `part` / `whole`, or 0 if `whole` is 0.
pub(super) fn ratio(part: u64, whole: u64) -> f64 {
    if whole == 0 { 0.0 } else { part as f64 / whole as f64 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_have_a_readable_form() {
        for (bytes, shown) in [(0, "0B"), (1023, "1023B"), (1024, "1.00K"), (1_572_864, "1.50M"), (24 << 30, "24.00G")]
        {
            assert_eq!(HumanSize(bytes).to_string(), shown);
        }
    }
}
