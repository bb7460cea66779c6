//! Makes the group of one statement.

use std::collections::{BTreeMap, BTreeSet};

use crc::{CRC_24_OPENPGP, Crc};
use forebay_feed::QueryAnalyzer;
use forebay_origin::internals::{Catalog, PostgresSession, SessionError, TypedQuery};
use forebay_origin::{GroupConfig, KeyPattern, Shape, TableName};

use super::Statement;
use super::constants;
use super::dialect::{Numbered, numbered};
use super::statistics::{self, TableUsage};
use super::words::{self, Words};

/// The text of another role's statement.
const HIDDEN: &str = "<insufficient privilege>";

/// The most columns in the name of a group.
const NAMED_COLUMNS: usize = 2;

pub(super) struct Sessions {
    pub(super) postgres: Box<PostgresSession>,
    pub(super) catalog: Catalog,
    pub(super) analyzer: QueryAnalyzer,
}

/// A group, and the facts for its comment.
pub(super) struct Candidate {
    pub(super) group: GroupConfig,
    pub(super) typed: TypedQuery,
    /// The parameters that may be texts only because the query implies no type.
    pub(super) doubtful: Vec<usize>,
    /// The parameters that may be constants of the application.
    pub(super) undecided: BTreeSet<usize>,
    /// The rules in words.
    pub(super) sentences: Vec<String>,
    pub(super) tables: BTreeMap<TableName, TableUsage>,
    /// The keys that its widest rule removes, in words.
    pub(super) precision: &'static str,
}

impl Sessions {
    pub(super) async fn close(self) {
        tokio::join!(self.postgres.close(), self.catalog.close(), self.analyzer.close());
    }
}

impl Candidate {
    /// # Errors
    /// The reason why the statement is left out, or the error of a connection.
    pub(super) async fn of(statement: &Statement, sessions: &mut Sessions) -> Result<Candidate, SessionError> {
        let (Numbered { query, names }, words) = read(statement)?;
        let subjects = words.subjects();
        let free =
            Vec::from_iter(query.used().into_iter().filter(|it| !subjects.contains_key(it) && !words.casts(*it)));
        let typed = sessions.postgres.add_types(&query, &free).await?;
        let is_clock = |(kind, number): (&String, usize)| kind.starts_with("timestamp") && words.is_bound(number);
        if statement.usage.is_some() && typed.types.iter().zip(1..).any(is_clock) {
            return Err(refusal("it compares a time with a parameter, whose keys do not repeat if it is the clock"));
        }
        let name = statement.name.clone().unwrap_or_else(|| group_name(&words, &subjects, &query.on_one_line()));
        let given = names.into_iter().filter_map(|(number, name)| Some((number, words::name(&name)?)));
        let key = key(&name, typed.types.len(), &subjects.clone().into_iter().chain(given).collect())?;
        // With a line end, the file has the query without escapes.
        let load = format!("{}\n", typed.sql.trim_start());
        let group = GroupConfig { is_auto: true, ..GroupConfig::new(name, key, load, Shape::Rows) };

        let (analysis, of_session) = sessions.analyzer.assess(&group).await?;
        if analysis.rules.is_empty() {
            return Err(refusal("it reads no table that a feed can follow"));
        }
        if let Some(cause) = of_session.first() {
            return Err(refusal(format!("its result depends on the role or the session, because of {cause}")));
        }
        if let Some(spot) = analysis.blind_spots.first() {
            return Err(refusal(format!("it uses {spot}, which no feed follows")));
        }
        let mut tables = BTreeMap::new();
        for table in BTreeSet::from_iter(analysis.rules.iter().map(|rule| &rule.table)) {
            let usage = statistics::table(&mut sessions.catalog, table).await?;
            if usage.has_twin && statement.usage.is_some() && !table.schema.iter().any(|it| words.has_schema(it)) {
                return Err(refusal(format!(
                    "it depends on search_path, because several schemas have `{}`",
                    table.name
                )));
            }
            tables.insert(table.clone(), usage);
        }
        let is_wide = analysis.rules.iter().any(|rule| rule.is_of_whole_group() && !rule.is_void());
        let undecided = statement.usage.map(|_| constants::undecided(&query, &words, &subjects, tables.values()));
        Ok(Candidate {
            undecided: undecided.unwrap_or_default(),
            doubtful: free.into_iter().filter(|number| typed.types[number - 1] == "text").collect(),
            precision: match (is_wide, analysis.is_coarse) {
                (true, _) => "every key",
                (false, true) => "maybe many keys",
                (false, false) => "its own keys",
            },
            sentences: analysis.sentences,
            group,
            typed,
            tables,
        })
    }
}

/// Refuses the statements that need no question to Postgres.
fn read(statement: &Statement) -> Result<(Numbered, Words), SessionError> {
    if statement.sql == HIDDEN {
        return Err(refusal("other roles have run it: connect as the application's role, or GRANT pg_read_all_stats"));
    }
    let numbered = numbered(statement).map_err(refusal)?;
    let words = Words::of(&numbered.query);
    let once = statement.usage.is_some_and(|usage| usage.calls < 2).then_some("it has run only once");
    words.refusal().or(once).map_or(Ok((numbered, words)), |reason| Err(refusal(reason)))
}

/// Such as `users_by_email_5f3a9c`. The checksum keeps a later run from giving the name to another
/// query.
fn group_name(words: &Words, subjects: &BTreeMap<usize, String>, sql: &str) -> String {
    let mut columns =
        Vec::from_iter(subjects.values().map(String::as_str).filter(|it| !["limit", "offset"].contains(it)));
    columns.dedup();
    columns.truncate(NAMED_COLUMNS);
    let by = if columns.is_empty() { String::new() } else { format!("_by_{}", columns.join("_")) };
    let table = words.tables().next().unwrap_or_else(|| "query".to_owned());
    format!("{table}{by}_{:06x}", Crc::<u32>::new(&CRC_24_OPENPGP).checksum(sql.trim().as_bytes()))
}

fn key(group: &str, parameters: usize, names: &BTreeMap<usize, String>) -> Result<KeyPattern, SessionError> {
    if !group.chars().all(|sign| sign.is_alphanumeric() || "_-.:".contains(sign)) {
        return Err(refusal(format!("the name {group:?} has other characters than letters, digits and _-.:")));
    }
    let mut unique: Vec<String> = Vec::new();
    for number in 1..=parameters {
        let mut name = names.get(&number).cloned().unwrap_or_else(|| format!("p{number}"));
        while unique.contains(&name) {
            name = format!("{name}_{number}");
        }
        unique.push(name);
    }
    KeyPattern::parse(&format!("{group}:{{[{}]}}", unique.join(", "))).map_err(refusal)
}

fn refusal(reason: impl ToString) -> SessionError {
    SessionError::unfit(reason.to_string(), "")
}
