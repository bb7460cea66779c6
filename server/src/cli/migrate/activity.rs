//! A source's counters. They show the changes that have no keyspace events.

use std::collections::{BTreeMap, BTreeSet};

use super::Outcome;
use super::assess::{is_of_operators, spec};
use super::instance::{Instance, ServerInfo};
use crate::call::spec::Flags;

/// Events that no command causes, each with its counter.
pub(super) const UPKEEP: [(&str, &str); 2] = [("expired", "expired_keys"), ("evicted", "evicted_keys")];

/// The group of commands and events that Forebay does not know.
const OTHER: &str = "other";

/// The counters at one moment.
pub(super) struct Activity {
    info: ServerInfo,
    /// Empty if the server has no `INFO commandstats`.
    calls: BTreeMap<String, u64>,
}

impl Activity {
    pub(super) fn of(source: &mut Instance) -> Outcome<Activity> {
        let info = source.section("all")?;
        Ok(Activity { calls: info.calls().map(|(name, calls)| (name.to_ascii_lowercase(), calls)).collect(), info })
    }

    /// The number of times that these commands have run.
    pub(super) fn calls_since(&self, before: &Activity, names: &[&str]) -> u64 {
        let sum = |activity: &Activity| names.iter().filter_map(|name| activity.calls.get(*name)).sum::<u64>();
        sum(self).saturating_sub(sum(before))
    }

    /// The count of changes alone proves no write, because PFCOUNT raises it. Neither do the calls, because a
    /// waiting worker's BRPOP changes nothing.
    pub(super) fn is_written_since(&self, before: &Activity) -> bool {
        let [now, then] = [self, before].map(|it| it.info.number("rdb_changes_since_last_save").unwrap_or(0));
        // A snapshot resets the count.
        now != then && now > 0 && !self.write_groups_since(before).is_empty()
    }

    /// The groups of the commands that have run, and may have written.
    pub(super) fn write_groups_since(&self, before: &Activity) -> BTreeSet<&'static str> {
        let may_write = |name: &str| spec(name).map_or(!is_of_operators(name), |it| it.flags.contains(Flags::WRITE));
        let run = self.calls.iter().filter(|(name, calls)| before.calls.get(*name) != Some(calls) && may_write(name));
        run.map(|(name, _)| group_of(name)).chain(self.calls.is_empty().then_some(OTHER)).collect()
    }

    /// The events of [`UPKEEP`] that were due.
    pub(super) fn upkeep_since(&self, before: &Activity) -> impl Iterator<Item = &'static str> {
        UPKEEP
            .into_iter()
            .filter(|(_, field)| self.info.number(field) > before.info.number(field))
            .map(|(event, _)| event)
    }

    /// True after CONFIG RESETSTAT. Otherwise the INFO of `before` has raised its own count.
    pub(super) fn was_reset_since(&self, before: &Activity) -> bool {
        before.calls.contains_key("info") && self.calls_since(before, &["info"]) == 0
    }

    /// True if the server is a replica, or has been promoted again.
    pub(super) fn was_replica_since(&self, before: &Activity) -> bool {
        let [now, then] = [self, before].map(|it| it.info.get("master_replid2").unwrap_or_default().trim_matches('0'));
        self.info.is_replica() || now != then && !now.is_empty()
    }
}

/// The group of a command, or of an event. Most events have the name of a command.
pub(super) fn group_of(name: &str) -> &'static str {
    let upkeep = UPKEEP.into_iter().find_map(|(event, _)| (event == name).then_some(event));
    upkeep.or_else(|| Some(spec(name.split(['_', '-', '|']).next()?)?.group)).unwrap_or(OTHER)
}
