//! The types of keys, and the scattered order in which clients ask for rows.

use std::fmt;

use clap::ValueEnum;

/// The step between two rows, as a share of the table. The golden ratio spreads them most evenly.
const STEP_SHARE: f64 = 0.618_033_988_7;

/// A text key is this prefix and the row's number, which has [`TEXT_DIGITS`] digits.
const TEXT_PREFIX: &str = "product-";
const TEXT_DIGITS: usize = 9;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(super) enum KeyType {
    /// A bigint.
    Integer,
    /// A text of 17 characters.
    Text,
}

impl KeyType {
    pub(super) fn table(self) -> &'static str {
        match self {
            KeyType::Integer => "by_integer",
            KeyType::Text => "by_text",
        }
    }

    /// The SQL expression for the primary key of row `n`.
    pub(super) fn expression(self) -> String {
        match self {
            KeyType::Integer => "n::bigint".to_owned(),
            KeyType::Text => format!("'{TEXT_PREFIX}' || lpad(n::text, {TEXT_DIGITS}, '0')"),
        }
    }

    /// The primary key of a row, as text.
    pub(super) fn id(self, row: usize) -> String {
        match self {
            KeyType::Integer => row.to_string(),
            KeyType::Text => format!("{TEXT_PREFIX}{row:0TEXT_DIGITS$}"),
        }
    }
}

impl fmt::Display for KeyType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            KeyType::Integer => "integer",
            KeyType::Text => "text",
        })
    }
}

/// The numbers `0..rows` in a scattered order, without end. Any `rows` consecutive numbers differ,
/// because the step and `rows` have no common divisor.
pub(super) struct Scattered {
    rows: usize,
    step: usize,
    last: usize,
}

impl Scattered {
    pub(super) fn new(rows: usize) -> Scattered {
        let mut step = (rows as f64 * STEP_SHARE) as usize;
        while greatest_common_divisor(step, rows) != 1 {
            step += 1;
        }
        Scattered { rows, step, last: 0 }
    }
}

impl Iterator for Scattered {
    type Item = usize;

    fn next(&mut self) -> Option<usize> {
        self.last = (self.last + self.step) % self.rows;
        Some(self.last)
    }
}

fn greatest_common_divisor(a: usize, b: usize) -> usize {
    if b == 0 { a } else { greatest_common_divisor(b, a % b) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_row_is_asked_once_before_any_row_is_asked_again() {
        for rows in [10_000, 30_030, 65_536] {
            let mut asked: Vec<usize> = Scattered::new(rows).skip(77).take(rows).collect();
            asked.sort_unstable();
            assert!(asked.into_iter().eq(0..rows), "{rows}");
        }
    }
}
