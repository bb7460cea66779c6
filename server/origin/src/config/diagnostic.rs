//! An error of a configuration: its place, the problem, and how to correct it.

use std::fmt;
use std::sync::Arc;

use crate::group::invalidation::TableName;
use crate::group::kind::GroupKind;
use crate::logging::text::on_one_line;

/// One error of a configuration.
///
/// Functions collect errors instead of returning the first one, so that the user sees all of them
/// at once.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Diagnostic {
    /// The file as the user named it. Empty for an error outside of files, such as in a flag.
    pub file: String,
    /// The line, from 1. 0 without a file.
    pub line: u32,
    /// The column in characters, from 1. 0 without a file.
    pub column: u32,
    /// The setting, such as `group "product".ttl` or `origin`.
    pub place: String,
    pub problem: String,
    /// How to correct it. Empty if the problem already says that.
    pub hint: String,
    /// The statements that solve it, for [`crate::script_of`]. The pointer keeps results small.
    pub fix: Arc<Vec<String>>,
    /// `None` unless the error is about a setting of a group. Code decides by it, never by the texts.
    pub subject: Option<Box<GroupSubject>>,
}

/// The part of a group that a [`Diagnostic`] is about.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupSubject {
    pub name: String,
    pub kind: GroupKind,
    /// The key in a groups file, such as `load`.
    pub setting: String,
    /// The table whose rule is costly or impossible.
    pub table: Option<TableName>,
    pub cause: Option<Cause>,
}

/// The causes of a group's errors that code distinguishes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Cause {
    /// A rule names a table or a column that does not exist.
    MissingName,
    /// The query depends on something whose changes no feed reports.
    BlindSpot,
    /// The database has refused a statement of the group with this error code.
    Refused(String),
    /// The profile of a query lacks these inputs.
    Inputs(crate::SessionInputs),
}

impl GroupSubject {
    pub(crate) fn new(name: &str, kind: GroupKind, setting: &str) -> GroupSubject {
        GroupSubject { name: name.to_owned(), kind, setting: setting.to_owned(), table: None, cause: None }
    }
}

impl Diagnostic {
    /// An error outside of files.
    pub fn unplaced(place: impl Into<String>, problem: impl Into<String>, hint: impl Into<String>) -> Self {
        Diagnostic { place: place.into(), problem: problem.into(), hint: hint.into(), ..Diagnostic::default() }
    }

    pub fn fixed_by(self, fix: Vec<String>) -> Self {
        Diagnostic { fix: fix.into(), ..self }
    }

    pub(crate) fn about(self, subject: GroupSubject) -> Self {
        Diagnostic { subject: Some(Box::new(subject)), ..self }
    }

    /// Names the table of a group's error.
    pub fn of_table(mut self, table: &TableName) -> Self {
        if let Some(subject) = &mut self.subject {
            subject.table = Some(table.clone());
        }
        self
    }

    /// Names the cause of a group's error.
    pub fn caused_by(mut self, cause: impl Into<Option<Cause>>) -> Self {
        if let Some(subject) = &mut self.subject {
            subject.cause = cause.into();
        }
        self
    }

    /// The name of the group, if the error is about one of its settings.
    pub fn group(&self) -> Option<&str> {
        Some(&self.subject.as_ref()?.name)
    }

    pub fn cause(&self) -> Option<&Cause> {
        self.subject.as_ref()?.cause.as_ref()
    }

    /// The text of an error that does not stop the command.
    pub fn as_warning(&self) -> String {
        self.with_level("warning")
    }

    /// The text for the log, on one line. The log adds the level.
    pub fn as_log_line(&self) -> String {
        let hint = if self.hint.is_empty() { String::new() } else { format!(" (hint: {})", self.hint) };
        on_one_line(&format!("{}{}: {}{hint}", self.position(), self.place, self.problem))
    }

    fn position(&self) -> String {
        if self.file.is_empty() { String::new() } else { format!("{}:{}:{}: ", self.file, self.line, self.column) }
    }

    fn with_level(&self, level: &str) -> String {
        let position = self.position();
        let hint = if self.hint.is_empty() { String::new() } else { format!("\n  hint: {}", self.hint) };
        format!("{position}{level}: {}: {}{hint}", self.place, self.problem)
    }
}

impl fmt::Display for Diagnostic {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.with_level("error"))
    }
}

impl std::error::Error for Diagnostic {}

/// The known word that is most similar to `wrong`, if one is similar enough to be meant.
pub fn nearest<'w>(wrong: &str, known: &[&'w str]) -> Option<&'w str> {
    let tolerance = (wrong.chars().count() / 3).max(1);
    known
        .iter()
        .map(|word| (edit_distance(wrong, word), *word))
        .filter(|(distance, _)| *distance <= tolerance)
        .min()
        .map(|(_, word)| word)
}

/// The Levenshtein distance in characters.
fn edit_distance(left: &str, right: &str) -> usize {
    let right: Vec<char> = right.chars().collect();
    let mut row: Vec<usize> = (0..=right.len()).collect();
    for (i, l) in left.chars().enumerate() {
        let mut diagonal = row[0];
        row[0] = i + 1;
        for (j, r) in right.iter().enumerate() {
            let substituted = diagonal + usize::from(l != *r);
            diagonal = row[j + 1];
            row[j + 1] = substituted.min(row[j] + 1).min(diagonal + 1);
        }
    }
    row[right.len()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_similar_word_is_suggested() {
        let known = ["ttl", "ttl_jitter", "absent_ttl", "load"];
        assert_eq!(nearest("tll", &known), Some("ttl"));
        assert_eq!(nearest("absentttl", &known), Some("absent_ttl"));
        assert_eq!(nearest("colour", &known), None);
    }

    #[test]
    fn edit_distance_is_levenshteins() {
        assert_eq!(edit_distance("kitten", "sitting"), 3);
        assert_eq!(edit_distance("", "abc"), 3);
        assert_eq!(edit_distance("same", "same"), 0);
    }

    #[test]
    fn a_diagnostic_is_formatted_like_a_compiler_error() {
        let diagnostic = Diagnostic {
            file: "groups.toml".into(),
            line: 3,
            column: 8,
            place: "group \"product\".ttl".into(),
            problem: "`10 parsecs` is not a length of time".into(),
            hint: "write a number and a unit, such as \"10m\"".into(),
            ..Diagnostic::default()
        };
        assert_eq!(
            diagnostic.to_string(),
            "groups.toml:3:8: error: group \"product\".ttl: `10 parsecs` is not a length of time\n  \
             hint: write a number and a unit, such as \"10m\""
        );
    }
}
