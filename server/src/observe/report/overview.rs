//! An overview of a node's state for operators: sections with notes and tables. Clients other than
//! browsers, such as curl, get it as text at `/`.

mod sections;

use std::fmt;
use std::fmt::Write;
use std::time::Duration;

use crate::node::Node;

/// A part of the overview.
pub struct Section {
    pub title: &'static str,
    /// Sentences above the table.
    pub notes: Vec<String>,
    /// The headings of the table. If all are empty, the table has no heading row.
    pub columns: &'static [&'static str],
    pub rows: Vec<Vec<Cell>>,
}

/// One value of a table.
pub enum Cell {
    Text(String),
    Count(u64),
    /// The time since an event. `None` if it has not happened.
    Ago(Option<Duration>),
}

/// All sections.
pub fn all(node: &Node) -> Vec<Section> {
    let mut all = if node.is_frontend() {
        Vec::new()
    } else {
        vec![sections::groups(node), sections::databases(node), sections::feeds(node)]
    };
    all.extend([sections::cluster(node), sections::figures(node)]);
    all
}

/// The sections about the node's dependencies: the databases, the groups whose loads fail, and the
/// change feeds. A frontend has no database, and depends only on the cluster.
pub fn dependencies(node: &Node) -> Vec<Section> {
    if node.is_frontend() {
        vec![sections::cluster(node)]
    } else {
        let failing = sections::failing_groups(node).into_iter();
        std::iter::once(sections::databases(node)).chain(failing).chain([sections::feeds(node)]).collect()
    }
}

/// One line with the version, the state and the id of the node.
pub fn headline(node: &Node) -> String {
    let state = if node.gates.is_draining() { "draining" } else { "serving" };
    let id = node.identity.node_id.as_str();
    format!("Forebay {} {state}, node {id}", env!("CARGO_PKG_VERSION"))
}

impl Section {
    fn new(title: &'static str, columns: &'static [&'static str]) -> Section {
        Section { title, notes: Vec::new(), columns, rows: Vec::new() }
    }

    fn note(&mut self, text: impl Into<String>) {
        self.notes.push(text.into());
    }
}

/// Formats a duration in at most two units, such as `2 h` or `1 d 1 h`.
pub fn in_words(time: Duration) -> String {
    const UNITS: [(u64, &str); 4] = [(86_400, "d"), (3_600, "h"), (60, "min"), (1, "s")];
    let seconds = time.as_secs();
    let Some(largest) = UNITS.iter().position(|(unit, _)| seconds >= *unit) else {
        return format!("{} ms", time.as_millis());
    };
    let (unit, name) = UNITS[largest];
    let smaller = UNITS.get(largest + 1).map(|(smaller, name)| (seconds % unit / smaller, name));
    match smaller.filter(|(count, _)| *count > 0) {
        Some((count, smaller)) => format!("{} {name} {count} {smaller}", seconds / unit),
        None => format!("{} {name}", seconds / unit),
    }
}

impl fmt::Display for Cell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Cell::Text(text) => f.write_str(text),
            Cell::Count(count) => write!(f, "{count}"),
            Cell::Ago(Some(time)) => write!(f, "{} ago", in_words(*time)),
            Cell::Ago(None) => f.write_str("-"),
        }
    }
}

/// Writes the section for a terminal, with aligned columns.
impl fmt::Display for Section {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.title)?;
        for note in &self.notes {
            writeln!(f, "  {}", one_line(note))?;
        }
        let headings = self.columns.iter().map(ToString::to_string).collect();
        let rows = self.rows.iter().map(|row| row.iter().map(|cell| one_line(&cell.to_string())).collect());
        let rows: Vec<Vec<String>> = std::iter::once(headings).filter(|_| !self.rows.is_empty()).chain(rows).collect();
        let widths: Vec<usize> = (0..self.columns.len()).map(|column| width(&rows, column)).collect();
        for row in rows.iter().filter(|row| row.iter().any(|cell| !cell.is_empty())) {
            let mut line = String::new();
            for (cell, width) in row.iter().zip(&widths) {
                write!(line, "  {cell:<width$}")?;
            }
            writeln!(f, "{}", line.trim_end())?;
        }
        Ok(())
    }
}

fn width(rows: &[Vec<String>], column: usize) -> usize {
    rows.iter().filter_map(|row| row.get(column)).map(|cell| cell.chars().count()).max().unwrap_or_default()
}

/// Replaces control characters, so that a name or a message cannot send escape sequences to the
/// terminal.
fn one_line(text: &str) -> String {
    text.chars().map(|character| if character.is_control() { ' ' } else { character }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_has_at_most_two_units() {
        for (millis, words) in [
            (0, "0 ms"),
            (999, "999 ms"),
            (59_000, "59 s"),
            (61_000, "1 min 1 s"),
            (7_200_000, "2 h"),
            (90_061_000, "1 d 1 h"),
        ] {
            assert_eq!(in_words(Duration::from_millis(millis)), words);
        }
    }

    #[test]
    fn a_section_is_aligned_and_has_no_control_characters() {
        let mut section = Section::new("Groups", &["name", "loads", "last error"]);
        section.note("one fails");
        section.rows.push(vec![Cell::Text("a\x1b[2J\nb".to_owned()), Cell::Count(7), Cell::Ago(None)]);
        assert_eq!(section.to_string(), "Groups\n  one fails\n  name     loads  last error\n  a [2J b  7      -\n");
    }
}
