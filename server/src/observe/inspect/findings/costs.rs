//! The findings about groups that cost the database more than necessary.

use std::collections::BTreeSet;

use forebay_feed::FeedStatus;
use forebay_origin::{Diagnostic, Feed, Origin, Rules, TableName, script_of};

use super::{CHECK, Finding, Findings, Level};
use crate::node::Node;
use crate::observe::inspect::queries::narrowing;

/// A group with fewer recent invalidations, or with fewer reads meanwhile, costs little.
const LEAST_COMMITS: u64 = 20;
const LEAST_READS: u64 = 100;

impl Findings {
    /// Adds one finding for all errors that SQL solves.
    pub(super) fn script(&mut self, diagnostics: &[&Diagnostic]) {
        let Some(first) = diagnostics.first() else { return };
        let groups = diagnostics.iter().map(|diagnostic| &diagnostic.place).collect::<BTreeSet<_>>().len();
        let subject = if groups == 1 { "A group costs".to_owned() } else { format!("{groups} groups cost") };
        let advice = format!(
            "Let the owner of the tables run this script. `forebay check` explains it; for example, {}",
            first.problem
        );
        self.add(Level::Warning, &format!("{subject} the database more than necessary"), &advice);
        if let Some(finding) = self.0.last_mut() {
            finding.script = script_of(diagnostics.iter().copied());
        }
    }

    /// Reports the groups that commits empty so often that most of their reads miss.
    pub(super) fn emptied_groups(&mut self, node: &Node, origin: &Origin, feeds: &[(Feed, FeedStatus)]) {
        let groups = origin.groups();
        for ([name, table], emptied) in node.cache.freshness.emptied.all() {
            let Some((_, before)) = emptied.recent().filter(|(commits, _)| *commits >= LEAST_COMMITS) else { continue };
            let Some((rules, usage)) = groups.rules_named(&name).zip(groups.usage_of(&name)) else {
                continue;
            };
            let now = usage.read();
            let (reads, misses) = (now.reads.saturating_sub(before.reads), now.misses.saturating_sub(before.misses));
            // A feed leader without slots sees no misses.
            if (reads >= LEAST_READS && 2 * misses > reads) || node.roles.serves_none() {
                let query = groups.digest_of(&name);
                let all = match query {
                    Some(query) => format!("every result of the query `{}`", query.short()),
                    None => format!("every key of the group `{name}`"),
                };
                let problem = format!("Changes of `{table}` keep invalidating {all}");
                self.0.push(Finding { query, ..Finding::new(Level::Warning, &problem, &remedy(rules, &table, feeds)) });
            }
        }
    }
}

fn remedy(rules: &Rules, table: &str, feeds: &[(Feed, FeedStatus)]) -> String {
    // The feeds name a table without quotes, and a list may omit its schema.
    let is_table = |named: &TableName| named.name == table.split_once('.').map_or(table, |(_, name)| name);
    let is_about_table = |diagnostic: &&Diagnostic| {
        let subject = diagnostic.subject.as_ref().filter(|subject| subject.name == rules.group.name);
        subject.and_then(|subject| subject.table.as_ref()).is_some_and(is_table)
    };
    if let Some(diagnostic) = feeds.iter().flat_map(|(_, status)| &status.diagnostics).find(is_about_table) {
        return format!("{}; {}", diagnostic.problem, diagnostic.hint);
    }
    let derived = feeds.iter().filter_map(|(_, status)| status.wide_rules.get(&rules.group.name)).flatten();
    let mut wide = rules.wide_rules().chain(derived.map(|(named, sentence)| (named, sentence.clone())));
    match wide.find(|(named, _)| is_table(named)) {
        Some((table, rule)) if !rules.group.kind.is_declared() => format!("{rule}. {}", narrowing(table)),
        Some((_, rule)) => format!("{rule}. Select its rows by a capture, or replace `invalidated_by` by a `ttl`"),
        None => format!("Look for TRUNCATE, large transactions, and failed reverse queries in the log. {CHECK}"),
    }
}
