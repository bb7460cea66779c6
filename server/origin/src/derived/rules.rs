//! Turns the paths of a query into rules for the feeds, and into words.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::keying::Form;
use super::paths::{Path, combinations};
use super::term::Value;
use super::walk::{Use, Walked};
use crate::config::fault::Fault;
use crate::feed::{Lookup, Spelling};
use crate::group::GroupConfig;
use crate::group::invalidation::{Invalidation, Open, TableName};
use crate::sql::quoting::{Name, quoted_name};

/// A database in SQL_ASCII has any bytes, and keys have the same.
const ENCODING_OF_KEYS: &str =
    "CASE pg_catalog.getdatabaseencoding() WHEN 'SQL_ASCII' THEN 'SQL_ASCII' ELSE 'UTF8' END";

/// The rules that follow from a group's query.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Analysis {
    pub(crate) rules: Vec<Invalidation>,
    pub(crate) forms: BTreeSet<(usize, Form)>,
    /// The rules in words.
    pub(crate) sentences: Vec<String>,
    /// The parts of the query whose changes no feed reports.
    pub(crate) blind_spots: BTreeSet<String>,
    /// The tables of which row-level security hides every row.
    pub(crate) hidden: BTreeSet<String>,
    /// The tables and columns by which reverse queries search.
    pub(crate) searched: BTreeSet<(TableName, Vec<String>)>,
}

impl Analysis {
    pub(super) fn of(group: &GroupConfig, walked: &Walked) -> Analysis {
        let mut analysis =
            Analysis { blind_spots: walked.blind_spots.clone(), hidden: walked.hidden.clone(), ..Analysis::default() };
        for path in combinations(walked).iter().flat_map(|edges| edges.paths(walked)) {
            analysis.add(group, &path, &walked.uses);
        }
        let names: Vec<&str> = group.key.names().collect();
        let forms = analysis.forms.iter();
        let forms =
            forms.map(|(index, form)| format!("a key is cached only with {{{}}} {}", names[*index], form.words()));
        let blind =
            analysis.blind_spots.iter().map(|spot| format!("the result also depends on {spot}, which no feed follows"));
        let more: Vec<String> = forms.chain(blind).collect();
        analysis.sentences.extend(more);
        analysis
    }

    fn add(&mut self, group: &GroupConfig, path: &Path, uses: &[Use]) {
        let (usage, captures) = (&uses[path.usage], path.captures());
        let is_spelled = captures.values().all(|(stage, (value, _))| *stage == 0 && value.is_plain());
        let is_open = |index: &usize| !captures.is_empty() && !captures.contains_key(index);
        let open: Open = (0..group.key.names().len()).filter(is_open).collect();
        let (columns, lookup) = if is_spelled {
            (captures.values().map(|(_, (value, _))| value.column.clone()).collect(), None)
        } else {
            let ((columns, sql), pattern) = (reverse_query(path, uses), group.key.clone());
            (columns, Some(Arc::new(Lookup { sql, joins: path.joins(), group: group.name.clone(), pattern, open })))
        };
        let forms = captures.iter().flat_map(|(index, (_, (_, forms)))| forms.iter().map(|form| (*index, *form)));
        self.forms.extend(forms);
        self.note_searches(path, uses);
        for table in &usage.tables {
            let (columns, lookup) = (Vec::clone(&columns), lookup.clone());
            let rule = Invalidation { table: table.full_name(), columns, relevant: relevant(usage), open, lookup };
            let sentence = format!("a change of {} removes {}", rule.table, keys_in_words(group, path, uses));
            if !self.sentences.contains(&sentence) {
                self.sentences.push(sentence);
            }
            if !self.rules.contains(&rule) {
                self.rules.push(rule);
            }
        }
    }

    fn note_searches(&mut self, path: &Path, uses: &[Use]) {
        for join in path.stages().filter_map(|path| path.join.as_ref()) {
            let columns = join.on.iter().map(|(_, column)| column.clone()).collect();
            self.searched.insert((uses[join.to.usage].table().full_name(), columns));
        }
    }
}

pub(super) fn hides_all_rows(group: &GroupConfig, table: &str) -> Fault {
    let problem = format!("row-level security hides all rows of {table} from this role");
    group.fault("load", problem, "create a policy for this role, or use a role with BYPASSRLS")
}

/// The columns that the query reads. Empty if it reads all, so that every update counts.
pub(super) fn relevant(usage: &Use) -> Vec<String> {
    usage.read.iter().filter(|read| read.len() < usage.table().columns.len()).flatten().cloned().collect()
}

/// The columns of the changed row that a path needs, and its [`Lookup::sql`].
fn reverse_query(path: &Path, uses: &[Use]) -> (Vec<String>, String) {
    let joined = path.join.iter().flat_map(|join| &join.on).map(|(column, _)| column);
    let columns: BTreeSet<&String> = path.own.values().map(|(value, _)| &value.column).chain(joined).collect();
    let columns: Vec<String> = columns.into_iter().cloned().collect();
    let column = |stage: usize, name: &String| match (stage, uses[path.usage].table().column(name)) {
        (0, Some(own)) => format!("(changed.c{}::{})", columns.partition_point(|other| other < name), own.cast),
        _ => format!("t{stage}.{}", Name(name)),
    };
    let bytes = |(stage, (value, _)): (usize, &(Value, BTreeSet<Form>))| match value.sql(column(stage, &value.column)) {
        sql if value.spelling == Spelling::Bytes => format!("{sql}::bytea"),
        sql => format!("pg_catalog.convert_to({sql}::text, {ENCODING_OF_KEYS})"),
    };
    let outputs: Vec<String> = path.captures().into_values().map(bytes).collect();
    let arrays: Vec<String> = (1..=columns.len()).map(|number| format!("${number}::text[]")).collect();
    let names: String = (0..columns.len()).map(|place| format!("c{place}, ")).collect();
    let mut sql = format!(
        "SELECT DISTINCT changed.n, {} FROM unnest({}) WITH ORDINALITY AS changed({names}n)",
        outputs.join(", "),
        arrays.join(", ")
    );
    for (join, stage) in path.stages().filter_map(|path| path.join.as_ref()).zip(1..) {
        let equal = |(own, other): &(String, String)| format!("{} = {}", column(stage, other), column(stage - 1, own));
        let on: Vec<String> = join.on.iter().map(equal).collect();
        sql += &format!(" JOIN {} t{stage} ON {}", quoted(&uses[join.to.usage].table().full_name()), on.join(" AND "));
    }
    (columns, sql)
}

/// A table's name with quotes, because it may be a keyword.
fn quoted(table: &TableName) -> String {
    let names = table.schema.iter().chain([&table.name]).map(|name| quoted_name(name));
    names.collect::<Vec<_>>().join(".")
}

/// Such as "the keys film:{film_id}, found through public.film_actor".
fn keys_in_words(group: &GroupConfig, path: &Path, uses: &[Use]) -> String {
    let captures = path.captures();
    if captures.is_empty() {
        return "every key of the group".to_owned();
    }
    let key = group.key.describe(|index| match captures.get(&index) {
        Some((_, (value, _))) => {
            format!("{{{}}}", value.sql(Name(&value.column).to_string()).replace("pg_catalog.", ""))
        }
        None => "*".to_owned(),
    });
    let through: Vec<String> =
        path.stages().skip(1).map(|path| uses[path.usage].table().full_name().to_string()).collect();
    match (through.is_empty(), captures.len() == group.key.names().len()) {
        (true, true) => format!("the key {key}"),
        (true, false) => format!("the keys {key}"),
        (false, _) => format!("the keys {key} found through {}", through.join(" and ")),
    }
}
