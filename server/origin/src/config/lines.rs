//! Converts byte offsets in a configuration file to the lines and columns that a [`Diagnostic`] shows.

use std::ops::Range;

use crate::config::diagnostic::Diagnostic;

/// A range of a text, in bytes.
pub type Span = Range<usize>;

/// A text and the name of its file. Turns byte offsets into lines and columns.
#[derive(Debug, Clone)]
pub struct Lines<'t> {
    text: &'t str,
    file: &'t str,
    /// The offset of each line, because a groups file asks for the place of every setting.
    starts: Vec<usize>,
}

impl<'t> Lines<'t> {
    /// `file` is the file name that errors show.
    pub fn new(text: &'t str, file: &'t str) -> Self {
        let starts = [0].into_iter().chain(text.match_indices('\n').map(|(newline, _)| newline + 1)).collect();
        Lines { text, file, starts }
    }

    /// The name of the file.
    pub fn file(&self) -> &'t str {
        self.file
    }

    /// Line and column of a byte offset. Both count from 1, and the column counts characters.
    pub fn place_of(&self, offset: usize) -> (u32, u32) {
        let before = self.text.get(..offset).unwrap_or(self.text);
        let line = self.starts.partition_point(|start| *start <= before.len());
        let column = before[self.starts[line - 1]..].chars().count() + 1;
        (line.try_into().unwrap_or(u32::MAX), column.try_into().unwrap_or(u32::MAX))
    }

    /// Returns an error that shows the line and the column at which the range `at` starts. `place`
    /// is the name of the setting, such as `group "product".ttl`.
    pub fn diagnostic(
        &self,
        at: Span,
        place: impl Into<String>,
        problem: impl Into<String>,
        hint: impl Into<String>,
    ) -> Diagnostic {
        let (line, column) = self.place_of(at.start);
        Diagnostic { file: self.file.to_owned(), line, column, ..Diagnostic::unplaced(place, problem, hint) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn positions_start_at_one_and_columns_count_characters() {
        let lines = Lines::new("ab\nü = 1\n", "f.toml");
        assert_eq!(lines.place_of(0), (1, 1));
        assert_eq!(lines.place_of(3), (2, 1));
        assert_eq!(lines.place_of("ab\nü = ".len()), (2, 5));
    }
}
