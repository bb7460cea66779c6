//! FOREBAY.EXPLAIN, and FOREBAY.PEEK, which adds the value for the console. Neither loads the key, and
//! neither counts as a use.

use std::time::Instant;

use forebay_origin::{Groups, NearMiss, Rules, Xid};
use forebay_store::{Key, Keyspace, Presence, ReadOptions};
use serde_json::{Map, json};

use super::Facts;
use super::preview::Preview;
use crate::base::error::CommandError;
use crate::cache::Cache;
use crate::cache::freshness::recent::KeyHistory;
use crate::cache::groups::warnings;
use crate::command::call::Call;

pub(super) fn explain(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    Facts::of_key(call, keyspace).write(call.reply);
    Ok(())
}

pub(super) fn peek(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let facts = Facts::of_key(call, keyspace).0.into_iter().map(|(name, fact)| (name.to_owned(), json!(fact)));
    let facts: Map<_, _> = facts.collect();
    let value = keyspace.peek(&call.keys[0]).map(|entry| Preview::of(entry.value()));
    let node = call.node.topology.load().number_here();
    call.reply.bulk(json!({ "node": node, "explain": facts, "value": value }).to_string().as_bytes());
    Ok(())
}

impl Facts {
    fn of_key(call: &Call<'_>, keyspace: &mut Keyspace<'_>) -> Facts {
        let key = &call.keys[0];
        keyspace.set_access(ReadOptions { allow_stale: true, ..keyspace.access() });
        let mut facts = Facts::new();
        facts.place(call, key);
        facts.entry(call, keyspace, key);
        facts.history(call, key);
        facts
    }

    /// The nodes of the key's slot, and the group that would load the key.
    fn place(&mut self, call: &Call<'_>, key: &Key<'_>) {
        let topology = call.node.topology.load();
        self.number("slot", i64::from(key.slot()));
        self.text("owner", topology.owner_of(key.slot()).map_or("", |owner| owner.id.as_str()));
        let replicas: Vec<&str> = topology.replicas(key.slot()).map(|node| node.id.as_str()).collect();
        self.text("replicas", replicas.join(" "));
        self.number("epoch", topology.epoch() as i64);
        let Some(origin) = &call.node.cache.origin else {
            return self.no_group("this node has no database", "start it with --origin, and with --tables or --groups");
        };
        if call.session.db != 0 {
            return self.no_group("groups apply only to database 0", "use database 0 in the client's URL");
        }
        let groups = origin.groups();
        match groups.rules_of(key.bytes()) {
            Some(rules) => self.group(&call.node.cache, rules),
            None => match call.node.cache.groups.withheld.reason(key.bytes()) {
                Some(reason) => self.no_group(&reason, "reads of its rows fail until the table is served"),
                None => self.nearest_group(&groups, key),
            },
        }
    }

    fn group(&mut self, cache: &Cache, rules: &Rules) {
        let group = &rules.group;
        self.text("group", group.name.as_str());
        self.text("as", group.as_.as_str());
        self.text("query", group.load.as_str());
        if let Some(many) = &group.load_many {
            self.text("query_for_many", many.as_str());
        }
        for (name, lines) in [("rules", rules.sentences()), ("warnings", warnings(cache, rules))] {
            if !lines.is_empty() {
                self.text(name, lines.iter().map(|line| line.trim_end_matches(';')).collect::<Vec<_>>().join("; "));
            }
        }
    }

    /// For a key without a group: a group with a similar pattern, and the reason why it does not
    /// match.
    fn nearest_group(&mut self, groups: &Groups, key: &Key<'_>) {
        let Some(NearMiss { group, reason, hint, meant }) = NearMiss::find(groups.iter(), key.bytes()) else {
            return self.no_group("only clients can write this key", "FOREBAY.GROUPS lists the key patterns");
        };
        self.text("nearest_group", group.name.as_str());
        if let Some(meant) = meant.and_then(|meant| String::from_utf8(meant).ok()) {
            self.text("nearest_key", meant);
        }
        self.no_group(&format!("`{}` does not match: {reason}", group.key), &hint);
    }

    fn no_group(&mut self, reason: &str, hint: &str) {
        self.text("problem", format!("no group matches; {reason}"));
        self.text("hint", hint);
    }

    /// The stored entry.
    fn entry(&mut self, call: &Call<'_>, keyspace: &mut Keyspace<'_>, key: &Key<'_>) {
        let state = match keyspace.presence(key) {
            Presence::Present => "present",
            Presence::Absent => "absent at the origin",
            Presence::Missing => "missing",
        };
        self.text("state", state);
        let now = call.now;
        let Some(entry) = keyspace.peek(key) else {
            return;
        };
        self.text("type", entry.object_type().as_str());
        self.number("bytes", entry.memory_usage() as i64);
        self.text("written_by", if entry.fill().is_some() { "origin" } else { "client" });
        if let Some(deadline) = entry.deadline() {
            self.number("expires_in_ms", deadline - now);
        }
        if let Some(fill) = entry.fill() {
            self.number("age_ms", now - fill.filled_at);
            self.number("stale_for_ms", i64::from(fill.stale_for_ms));
            if let Some(refresh_at) = fill.refresh_at {
                self.number("refresh_in_ms", refresh_at - now);
            }
        }
    }

    /// The remembered loads and changes of the key.
    fn history(&mut self, call: &Call<'_>, key: &Key<'_>) {
        let KeyHistory { loaded, changed, has_floor } =
            call.node.cache.freshness.recent.history(key.slot(), key.bytes(), Instant::now());
        if let Some(snapshot) = loaded {
            self.text("loaded_by_snapshot", snapshot.to_string());
        }
        if let Some((transactions, ago)) = changed {
            let transactions: Vec<String> = transactions.iter().map(Xid::to_string).collect();
            self.text("changed_by_transactions", transactions.join(" "));
            self.number("changed_ms_ago", ago.as_millis() as i64);
        }
        self.text("older_changes", if has_floor { "forgotten" } else { "known" });
    }
}
