//! The suggested groups as a file, whose comments say what each is worth.

use std::collections::BTreeMap;
use std::fmt;

use forebay_origin::Diagnostic;
use forebay_origin::internals::{Query, comment};

use super::Statement;
use super::candidate::Candidate;
use super::statistics::{TableUsage, Usage};
use super::words::Words;

const COMMANDS: &str = "\
Check this file:   forebay check --origin URL --groups FILE
Apply its groups:  forebay groups apply FILE --set NAME

A key is the group's name, a colon, and a JSON array with $1, $2 … The value is a JSON array of rows.";

const CONSTANTS: &str = "
Postgres shows each constant as a parameter, and clients choose the parameters. A group whose lines begin with `#? ` is off,
because its query may have a constant such as status = 'published'. Write such values into `load`, and remove the `#? `.

Shares count the application's time since pg_stat_statements was reset, with planning if Postgres tracks it. They are
estimates of what a cache can save.";

/// The beginning of each line of a group that waits for the user's decision.
const UNDECIDED: &str = "#? ";

/// The characters that are shown of a statement that is left out.
const SHOWN: usize = 160;

/// The words that are shown of a statement other than a query, such as `INSERT INTO users`.
const SHOWN_WORDS: usize = 3;

#[derive(Default)]
pub(super) struct Report {
    pub(super) origin: String,
    pub(super) groups: Vec<(Statement, Candidate)>,
    /// By their reasons.
    pub(super) left_out: BTreeMap<String, Vec<Statement>>,
    /// The statements beyond `--top`.
    pub(super) unexamined: Vec<Statement>,
    /// The reasons why the groups use triggers.
    pub(super) against_log: Vec<Diagnostic>,
    /// The reasons why their feed cannot start.
    pub(super) obstacles: Vec<Diagnostic>,
    pub(super) script: String,
}

impl Report {
    pub(super) fn add(&mut self, statement: Statement, candidate: Candidate) {
        let name = &candidate.group.name;
        if self.groups.iter().any(|(_, earlier)| earlier.group.name == *name) {
            self.leave_out(statement, format!("there already is a group {name:?}"));
        } else {
            self.groups.push((statement, candidate));
        }
    }

    pub(super) fn leave_out(&mut self, statement: Statement, reason: String) {
        self.left_out.entry(reason).or_default().push(statement);
    }

    pub(super) fn omissions(&self) -> usize {
        self.left_out.values().map(Vec::len).sum::<usize>() + self.unexamined.len()
    }

    fn head(&self) -> Vec<String> {
        let mut lines = vec![format!("Groups for the queries of {}", self.origin), COMMANDS.to_owned()];
        if self.groups.iter().any(|(statement, _)| statement.usage.is_some()) {
            lines.extend([
                CONSTANTS.to_owned(),
                format!("\n{:>7} {:>11}  {:<16}  group", "share", "calls", "a change removes"),
            ]);
            for (statement, Candidate { group, precision, .. }) in &self.groups {
                lines.push(format!("{}{precision:<16}  {}", cost([statement]), group.name));
            }
            lines.push(format!("{}together", cost(self.groups.iter().map(|(statement, _)| statement))));
        }
        lines.extend(self.against_log.first().map(|it| format!("\nThe groups use triggers, because {}.", it.problem)));
        lines.extend(
            self.obstacles.iter().map(|it| format!("\nwarning: {}. `forebay check` says what to do.", it.problem)),
        );
        if !self.script.is_empty() {
            lines.push(format!("\nThese groups cost the database less after this script:\n{}", self.script.trim_end()));
        }
        lines
    }

    fn tail(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for (reason, statements) in &self.left_out {
            lines.push(format!("Left out: {reason}"));
            lines.extend(statements.iter().map(|it| format!("{}{}", cost([it]), shown(it))));
        }
        if !self.unexamined.is_empty() {
            lines.push("Left out: it takes less time than the groups above; raise --top for more".to_owned());
            lines.push(format!("{}statements: {}", cost(&self.unexamined), self.unexamined.len()));
        }
        lines
    }
}

impl fmt::Display for Report {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let comments = |lines: Vec<String>| String::from_iter(lines.iter().map(|line| comment(line)));
        out.write_str(&comments(self.head()))?;
        for (statement, candidate) in &self.groups {
            write!(out, "\n{}", comments(remarks(statement, candidate)))?;
            let prefix = if candidate.undecided.is_empty() { "" } else { UNDECIDED };
            for line in candidate.group.to_toml().split_inclusive('\n') {
                write!(out, "{prefix}{line}")?;
            }
        }
        let tail = comments(self.tail());
        if tail.is_empty() { Ok(()) } else { write!(out, "\n{tail}") }
    }
}

fn remarks(
    statement: &Statement,
    Candidate { group, typed, doubtful, undecided, sentences, tables, .. }: &Candidate,
) -> Vec<String> {
    let usage = |Usage { calls, share }| format!("{:.1} % of the database's time, {calls} calls", 100.0 * share);
    let mut lines = Vec::from_iter(statement.usage.map(usage));
    lines.push(format!("Example: GET '{}:[{}]'", group.name, typed.examples.join(",")));
    if !typed.types.is_empty() {
        let types = Vec::from_iter(typed.types.iter().zip(1..).map(|(name, number)| format!("${number} {name}")));
        let casts = if typed.has_new_casts { " (casts were added, because Postgres needs them)" } else { "" };
        lines.push(format!("Types: {}{casts}", types.join(", ")));
    }
    if !doubtful.is_empty() {
        let numbers = Vec::from_iter(doubtful.iter().map(|number| format!("${number}"))).join(", ");
        lines.push(format!("Taken as text: {numbers}. For a number or a boolean, cast the parameter in `load`."));
    }
    let parameters = |are_undecided: bool| {
        let all = group.key.names().zip(1..).filter(|(_, number)| undecided.contains(number) == are_undecided);
        let listed = Vec::from_iter(all.map(|(name, number)| format!("${number} ({name})"))).join(", ");
        Some(listed).filter(|listed| !listed.is_empty() && statement.usage.is_some())
    };
    lines.extend(parameters(false).map(|listed| format!("Clients choose: {listed}")));
    lines.extend(parameters(true).map(|listed| format!("Off, because these may be constants: {listed}")));
    let changes = Vec::from_iter(tables.iter().map(|(table, usage)| format!("{table} {}", rate(usage))));
    lines.push(format!("Changed rows a minute (estimate): {}", changes.join(", ")));
    lines.extend(sentences.iter().map(|sentence| format!("- {sentence}")));
    lines
}

fn rate(TableUsage { changes, seconds, .. }: &TableUsage) -> String {
    let rate = *changes as f64 / (seconds / 60.0).max(1.0);
    format!("{rate:.*}", if rate < 10.0 { 2 } else { 0 })
}

/// The columns with the share and the calls. Pasted statements only get an indent.
fn cost<'s>(statements: impl IntoIterator<Item = &'s Statement>) -> String {
    let usages = statements.into_iter().filter_map(|statement| statement.usage);
    let sum = usages.reduce(|sum, it| Usage { calls: sum.calls + it.calls, share: sum.share + it.share });
    sum.map(|Usage { calls, share }| format!("{:5.1} % {calls:>11}", 100.0 * share)).unwrap_or_default() + "  "
}

/// The beginning and the end of a statement, because ORMs begin with long lists of columns.
/// Only a read is shown in full, because another statement may have a password.
fn shown(statement: &Statement) -> String {
    let query = Query::parse(&statement.sql);
    let is_read = query.as_ref().is_ok_and(|query| Words::of(query).is_read());
    let line = query.map(|query| query.on_one_line());
    let text: Vec<char> = match &line {
        Ok(line) if is_read => line.trim().chars().collect(),
        _ => {
            let words =
                line.as_ref().unwrap_or(&statement.sql).split(['\'', '$', '=']).take(1).flat_map(str::split_whitespace);
            words.take(SHOWN_WORDS).flat_map(|word| word.chars().chain([' '])).chain(['…']).collect()
        }
    };
    let name = statement.name.as_ref().map(|name| format!("{name}: ")).unwrap_or_default();
    match text.len().saturating_sub(SHOWN) {
        0 => name + &String::from_iter(text),
        cut => name + &String::from_iter(text[..SHOWN / 4].iter().chain(&['…']).chain(&text[SHOWN / 4 + cut..])),
    }
}
