//! Checks groups without the databases.

use std::collections::HashSet;

use crate::config::OriginConfig;
use crate::config::diagnostic::Diagnostic;
use crate::group::pattern::PatternIndex;
use crate::group::text::quoted;
use crate::group::{Feed, GroupConfig, MAX_GROUPS, Reads, Shape, WriteStrategy};
use crate::learned::{NAME_PREFIX, is_reserved_name};
use crate::sql::placeholder::Query;

/// Returns the errors that show without a database. [`crate::read_groups`] finds the warnings.
pub(crate) fn diagnostics_of(config: &OriginConfig, groups: &[GroupConfig]) -> Vec<Diagnostic> {
    let mut diagnostics = conflicts_among(groups);
    for group in groups {
        check_group(group, Some(config), &mut diagnostics);
    }
    diagnostics
}

/// Checks one group by itself. `config` is `None` while the origin is unknown, as in a groups file.
pub(crate) fn check_group(group: &GroupConfig, config: Option<&OriginConfig>, diagnostics: &mut Vec<Diagnostic>) {
    check_statements(group, diagnostics);
    check_load_many(group, diagnostics);
    check_array_key(group, diagnostics);
    diagnostics.extend(config.and_then(|config| diagnostic_of_arrays(config, group)));
    check_invalidations(group, diagnostics);
    diagnostics.extend(check_reads(group));
    check_switches(group, diagnostics);
    check_writes(group, diagnostics);
}

/// `load_many` gets arrays, which SQLite does not have.
fn diagnostic_of_arrays(config: &OriginConfig, group: &GroupConfig) -> Option<Diagnostic> {
    let is_sqlite = config.is_sqlite();
    if is_sqlite && group.key.is_array() {
        return Some(group.diagnostic("key", "a key with an array needs Postgres", "write a {…} for each parameter"));
    }
    (is_sqlite && group.load_many.is_some()).then(|| {
        let problem = "its parameters would be arrays, which SQLite does not have";
        let hint = "leave it out; SQLite runs in this process, so a query for each key costs no round trip";
        group.diagnostic("load_many", problem, hint)
    })
}

/// Refuses the settings that rely on one spelling of each key, if the key has an array.
fn check_array_key(group: &GroupConfig, diagnostics: &mut Vec<Diagnostic>) {
    let settings = [
        ("write", group.write != WriteStrategy::None),
        ("preload", group.preload.is_some()),
        ("load_many", group.load_many.is_some()),
    ];
    for (setting, _) in settings.into_iter().filter(|(_, is_set)| *is_set && group.key.is_array()) {
        let problem = "it does not work with a key that has an array";
        diagnostics.push(group.diagnostic(setting, problem, "leave it out, or write a {…} for each parameter"));
    }
    if group.key.is_array() && group.invalidated_by.iter().any(|table| !table.columns.is_empty()) {
        let problem = "columns cannot name a key with an array, because a parameter may be NULL or a list";
        let hint = "write \"auto\", or name the tables without columns";
        diagnostics.push(group.diagnostic("invalidated_by", problem, hint));
    }
}

/// The errors of groups that have the name or the keys of an earlier one.
pub fn conflicts_among(groups: &[GroupConfig]) -> Vec<Diagnostic> {
    let (mut diagnostics, mut names) = (Vec::new(), HashSet::new());
    let patterns = PatternIndex::new(groups.iter().map(|group| &group.key));
    if let Some(group) = groups.get(MAX_GROUPS) {
        let problem = format!("there are more than {MAX_GROUPS} groups");
        diagnostics.push(group.diagnostic("name", problem, "combine some of them"));
    }
    for (index, group) in groups.iter().enumerate() {
        if is_reserved_name(&group.name) {
            let problem = format!("names that begin with {NAME_PREFIX} are reserved");
            diagnostics.push(group.diagnostic("name", problem, "choose another name"));
        }
        if !names.insert(&group.name) {
            let problem = "another group has the same name";
            diagnostics.push(group.diagnostic("name", problem, "give each group its own name"));
        }
        if let Some(other) = patterns.first_covering(&group.key).and_then(|first| groups[..index].get(first)) {
            diagnostics.push(group.diagnostic(
                "key",
                format!(
                    "all keys of `{}` belong to the earlier group \"{}\", whose key is `{}`",
                    group.key, other.name, other.key
                ),
                "write the group with the more specific pattern first, or remove one of them",
            ));
        }
    }
    diagnostics
}

/// Checks a group's statements without the database.
fn check_statements(group: &GroupConfig, diagnostics: &mut Vec<Diagnostic>) {
    let captures = group.key.names().len();
    let statements = [
        ("load", Some(&group.load), captures),
        ("load_many", group.load_many.as_ref(), captures),
        ("save", group.save.as_ref(), captures + 1),
        ("remove", group.remove.as_ref(), captures),
    ];
    for (setting, sql, parameters) in statements {
        let Some(sql) = sql else { continue };
        match Query::parse(sql) {
            Err(error) => {
                diagnostics.push(group.diagnostic(setting, format!("it is not an SQL statement: {error}"), ""))
            }
            Ok(query) if query.highest() > parameters => {
                let problem = format!("it uses ${}, but there {}", query.highest(), are_parameters(parameters));
                let hint = format!("the captures of `{}` are $1, $2 … in order{}", group.key, value_follows(setting));
                diagnostics.push(group.diagnostic(setting, problem, hint));
            }
            Ok(query) if setting == "load" && captures > 0 && query.highest() == 0 => {
                let problem = format!("it uses no capture of `{}`, so every key would have the same value", group.key);
                diagnostics.push(group.diagnostic(setting, problem, "write $1 where the first capture belongs"));
            }
            Ok(_) => {}
        }
    }
}

/// Checks a group's `load_many` without the database.
fn check_load_many(group: &GroupConfig, diagnostics: &mut Vec<Diagnostic>) {
    let Some(many) = &group.load_many else { return };
    if group.as_.has_many_rows() {
        let problem = format!("it has no effect on values of the type `{}`", group.as_.as_str());
        let hint = "leave it out; `load` is used for many keys at once";
        return diagnostics.push(group.diagnostic("load_many", problem, hint));
    }
    if group.key.names().len() == 0 {
        let problem = format!("`{}` is a single key, so there are never several to load", group.key);
        return diagnostics.push(group.diagnostic("load_many", problem, "leave it out"));
    }
    // `check_statements` reports statements that cannot be parsed.
    let (Ok(one), Ok(many)) = (Query::parse(&group.load), Query::parse(many)) else { return };
    let (one, many) = (one.used(), many.used());
    if let Some(left_out) = one.iter().find(|number| !many.contains(number)) {
        let problem = format!("it does not use ${left_out}, which `load` uses");
        let hint = format!("write … = ANY(${left_out}), because ${left_out} is an array here");
        diagnostics.push(group.diagnostic("load_many", problem, hint));
    }
    if let Some(added) = many.iter().find(|number| !one.contains(number)) {
        let problem = format!("it uses ${added}, which `load` does not use");
        let hint = "`load` and `load_many` must return the same value for a key";
        diagnostics.push(group.diagnostic("load_many", problem, hint));
    }
}

/// Checks a group's `invalidated_by` and `feed` without the database.
fn check_invalidations(group: &GroupConfig, diagnostics: &mut Vec<Diagnostic>) {
    let mut refuse =
        |setting, problem: String, hint: String| diagnostics.push(group.diagnostic(setting, problem, hint));
    let captures = group.key.names().len();
    for (place, table) in group.invalidated_by.iter().enumerate() {
        if !table.columns.is_empty() && table.width() != captures {
            let names: Vec<&str> = group.key.names().collect();
            let hint = match captures {
                0 => format!("write {}", quoted(&table.table)),
                _ => format!(
                    "write a column or a * for each of {}; or write {} alone, so that any change invalidates all keys of the group",
                    names.join(", "),
                    quoted(&table.table)
                ),
            };
            refuse(
                "invalidated_by",
                format!(
                    "`{table}` names {}, but `{}` has {}",
                    counted(table.width(), "column"),
                    group.key,
                    counted(captures, "capture")
                ),
                hint,
            );
        }
        let is_known = group.invalidated_by[..place].contains(table);
        if is_known {
            refuse("invalidated_by", format!("it names `{table}` twice"), "remove one of them".to_owned());
        }
    }
    if let Some(feed) = group.feed.filter(|_| !group.has_rules()) {
        let problem = format!("`{}` has no effect with invalidated_by = []", feed.as_str());
        refuse("feed", problem, "leave one of them out".to_owned());
    }
}

/// Refuses `reads = "current"` beside a setting with which a read could miss a commit.
fn check_reads(group: &GroupConfig) -> Option<Diagnostic> {
    let (problem, hint) = match (group.reads, group.change_feed()) {
        (Reads::Cached, _) => return None,
        (Reads::Current, None) => (
            "`current` does not work with invalidated_by = [], because a read waits for the feed",
            "leave invalidated_by out",
        ),
        (Reads::Current, Some(Feed::Kafka)) => (
            "`current` does not work with Kafka, which cannot tell whether it has all commits",
            "write feed = \"wal\" or \"notify\"",
        ),
        (Reads::Current, _) if group.stale_if_error.is_some_and(|allowed| !allowed.is_zero()) => {
            ("`current` forbids the old values that `stale_if_error` allows", "leave one of them out")
        }
        (Reads::Current, _) => return None,
    };
    Some(group.diagnostic("reads", problem, hint))
}

/// Checks that `read_only` and `compress` fit the group's other settings.
fn check_switches(group: &GroupConfig, diagnostics: &mut Vec<Diagnostic>) {
    if group.read_only == Some(true) && group.write != WriteStrategy::None {
        let problem = "it forbids the writes that `write` sends to the database";
        diagnostics.push(group.diagnostic("read_only", problem, "leave one of them out"));
    }
    if group.compresses && group.as_ != Shape::String && !group.as_.is_json() {
        let problem = format!("a {} cannot be compressed", group.as_.as_str());
        let hint = "leave it out, or use the type string, json, json_array or rows";
        diagnostics.push(group.diagnostic("compress", problem, hint));
    }
}

/// Checks a group's `write`, `save` and `remove` without the database.
fn check_writes(group: &GroupConfig, diagnostics: &mut Vec<Diagnostic>) {
    if group.write != WriteStrategy::None && group.as_.is_array() {
        let hint = "write the rows by a group with as = \"json\", whose key names one row";
        let problem = format!("as = \"{}\" cannot be written", group.as_.as_str());
        return diagnostics.push(group.diagnostic("write", problem, hint));
    }
    if group.write == WriteStrategy::None {
        return;
    }
    let captures = group.key.names().len();
    let value = captures + 1;
    let Some(save) = &group.save else {
        let keys: String = (1..=captures).map(|place| format!("${place} and ")).collect();
        let problem = format!("`{}` needs the statement `save`", group.write.as_str());
        let hint = format!("add save = \"INSERT … ON CONFLICT … DO UPDATE …\" with {keys}the value as ${value}");
        return diagnostics.push(group.diagnostic("write", problem, hint));
    };
    // `check_statements` reports statements that cannot be parsed.
    let Ok(used) = Query::parse(save).map(|query| query.used()) else { return };
    if !used.contains(&value) {
        diagnostics.push(group.diagnostic("save", format!("it does not use the value, which is ${value}"), ""));
    }
    let remove = group.remove.as_ref().and_then(|remove| Query::parse(remove).ok()).map(|query| query.used());
    for (setting, used) in [("save", Some(used)), ("remove", remove)] {
        let lost = used.and_then(|used| (1..=captures).find(|place| !used.contains(place)));
        if let Some(place) = lost {
            let problem = format!("it does not use ${place}, so it would also write rows of other keys");
            let hint = format!("the captures of `{}` are $1, $2 … in order", group.key);
            diagnostics.push(group.diagnostic(setting, problem, hint));
        }
    }
}

fn counted(count: usize, thing: &str) -> String {
    format!(
        "{} {thing}{}",
        if count == 0 { "no".to_owned() } else { count.to_string() },
        if count == 1 { "" } else { "s" }
    )
}

fn are_parameters(count: usize) -> String {
    match count {
        0 => "are no parameters".to_owned(),
        1 => "is only $1".to_owned(),
        _ => format!("are only $1 to ${count}"),
    }
}

fn value_follows(setting: &str) -> &'static str {
    if setting == "save" { ", and the value is the next parameter" } else { "" }
}
