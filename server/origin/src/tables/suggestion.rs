//! The groups of tables as a file, for a user who wants to write queries of their own.

use std::fmt::{self, Write};

use super::ServedTables;
use crate::group::text::to_toml;

/// The comment at the top of the file.
const HEAD: &str = "\
Check this file:   forebay check --origin URL --groups FILE
Serve its groups:  forebay --origin URL --groups FILE

key             the keys of the group; the names in braces are $1, $2 … in the query
load            the query: it returns one row for a key, and may contain joins
invalidated_by  with \"auto\", a change of any row that the query reads removes the entry";

impl ServedTables {
    /// The groups as a groups file with comments. `script` has the SQL that they need.
    pub fn suggestion(&self, script: &str) -> String {
        let mut text = String::new();
        comment(&mut text, format_args!("Groups for the tables of {}", self.origin));
        HEAD.lines().for_each(|line| comment(&mut text, format_args!("{line}")));
        text.push_str("#\n");
        self.sentences().iter().for_each(|sentence| comment(&mut text, format_args!("{sentence}")));
        for (place, fault) in self.passed_over.iter().enumerate() {
            text.push_str(if place == 0 { "#\n# Tables without a group:\n" } else { "" });
            comment(&mut text, format_args!("- {}", fault.problem));
        }
        for warning in &self.warnings {
            comment(&mut text, format_args!("\nwarning: {}", warning.problem));
        }
        if !script.is_empty() {
            comment(
                &mut text,
                format_args!("\nThese groups cost the database less after this script:\n{}", script.trim_end()),
            );
        }
        text.push('\n');
        text.push_str(&to_toml(&self.suggested));
        text
    }
}

/// Adds comment lines. The text can have several lines, because names can contain line ends.
fn comment(text: &mut String, words: fmt::Arguments<'_>) {
    let words = words.to_string();
    for line in words.split(['\n', '\r']) {
        let line: String = line.chars().filter(|sign| !sign.is_control()).collect();
        // Writing to a string cannot fail.
        let _written = writeln!(text, "{}", format!("# {line}").trim_end());
    }
}
