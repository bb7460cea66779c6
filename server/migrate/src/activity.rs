//! A source's counters. They show the changes that have no keyspace events.

use std::collections::{BTreeMap, BTreeSet};

use super::assess::is_of_operators;
use super::instance::{Instance, ServerInfo};
use super::{CommandLookup, Outcome};

/// Events that no command causes, each with its counter.
pub(super) const UPKEEP: [(&str, &str); 2] = [("expired", "expired_keys"), ("evicted", "evicted_keys")];

const CHANGES: &str = "rdb_changes_since_last_save";

/// The class of commands and events that Forebay does not know.
const OTHER: &str = "other";

/// The counters at one moment.
pub(super) struct Activity {
    pub(super) commands: CommandLookup,
    info: ServerInfo,
    /// Empty if the server has no `INFO commandstats`.
    calls: BTreeMap<String, u64>,
}

impl Activity {
    pub(super) fn of(source: &mut Instance, commands: CommandLookup) -> Outcome<Activity> {
        let info = source.section("all")?;
        Ok(Activity {
            calls: info.calls().map(|(name, calls)| (name.to_ascii_lowercase(), calls)).collect(),
            info,
            commands,
        })
    }

    /// The number of times that these commands have run.
    pub(super) fn calls_since(&self, before: &Activity, names: &[&str]) -> u64 {
        let sum = |activity: &Activity| names.iter().filter_map(|name| activity.calls.get(*name)).sum::<u64>();
        sum(self).saturating_sub(sum(before))
    }

    /// True if the count of changes has risen, and a command that `counts` may have caused it. The
    /// count alone proves no write, because PFCOUNT and expiring fields raise it.
    fn has_counted(&self, before: &Activity, counts: impl Fn(&str) -> bool) -> bool {
        let [now, then] = [self, before].map(|it| it.info.number(CHANGES).unwrap_or(0));
        // A snapshot resets the count.
        now != then && now > 0 && self.writes_since(before).any(counts)
    }

    /// Leaves out commands such as BRPOP, which idle workers send. Their events show their writes.
    pub(super) fn is_written_since(&self, before: &Activity) -> bool {
        self.has_counted(before, |name| !self.is_blocking(name) || self.is_copied_again(name))
    }

    /// True if a write should have had an event.
    pub(super) fn owes_event_since(&self, before: &Activity) -> bool {
        self.has_counted(before, |name| !self.is_blocking(name) && !self.is_copied_again(name))
    }

    /// The classes of the events that commands may have caused.
    pub(super) fn classes_since(&self, before: &Activity) -> BTreeSet<&'static str> {
        let has_changed = |field: &str| self.info.get(field) != before.info.get(field);
        let may_be_written = self.info.get(CHANGES).is_none()
            || [CHANGES, "rdb_saves", "rdb_last_save_time"].into_iter().any(has_changed);
        // The only event of these commands can be `del` or `expire`.
        let is_also_generic = |name: &str| matches!(name, "getdel" | "getex" | "bitop") || name.ends_with("store");
        let classes = |name| [self.class_of(name)].into_iter().chain(is_also_generic(name).then_some("generic"));
        self.writes_since(before).filter(|_| may_be_written).flat_map(classes).collect()
    }

    /// The commands that have run, and may have written.
    fn writes_since(&self, before: &Activity) -> impl Iterator<Item = &str> {
        let may_write = |name: &str| (self.commands)(name).map_or(!is_of_operators(name), |it| it.writes);
        let run = self.calls.iter().filter(|(name, calls)| before.calls.get(*name) != Some(calls));
        run.map(|(name, _)| &**name).filter(move |name| may_write(name)).chain(self.calls.is_empty().then_some(OTHER))
    }

    /// Before Redis 7, the count of CONFIG includes the import's own CONFIG GET of each check.
    pub(super) fn was_configured_since(&self, before: &Activity) -> bool {
        self.calls_since(before, &["config|set"]) > 0 || self.calls_since(before, &["config"]) > 1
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

    /// The class of an event, or of a command's events. Most events have the name of a command.
    pub(super) fn class_of(&self, name: &str) -> &'static str {
        match (name, name.split(['_', '-', '|']).next().and_then(self.commands).map(|spec| spec.group)) {
            ("expired" | "hexpired", _) => "expired",
            ("evicted", _) => "evicted",
            (_, Some("bitmap" | "hyperloglog")) => "string",
            (_, Some("geo")) => "sorted-set",
            ("sort" | "sortstore", _) => "list",
            (_, Some(group)) => group,
            _ if name.starts_with('z') => "sorted-set",
            _ => OTHER,
        }
    }

    fn is_blocking(&self, name: &str) -> bool {
        (self.commands)(name).is_some_and(|spec| spec.blocks)
    }

    /// True for the commands of streams and functions, some of which have no events.
    fn is_copied_again(&self, name: &str) -> bool {
        name.starts_with('x') || self.class_of(name) == "scripting"
    }
}
