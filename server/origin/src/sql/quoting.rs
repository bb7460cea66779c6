//! Quotes names and texts for SQL. Keys and values of clients are bound parameters instead.

use std::fmt;

/// Writes a name as in SQL, with double quotes where its characters need them. A keyword gets no
/// quotes, so use [`quoted_name`] where Postgres would read one.
pub struct Name<'n>(pub &'n str);

impl fmt::Display for Name<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let begins = |sign: char| sign.is_ascii_lowercase() || sign == '_';
        let is_plain = self.0.starts_with(begins) && self.0.chars().all(|sign| begins(sign) || sign.is_ascii_digit());
        if is_plain { out.write_str(self.0) } else { out.write_str(&quoted_name(self.0)) }
    }
}

/// A name in double quotes, for Postgres and SQLite.
pub fn quoted_name(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// A text as a literal for Postgres. It is valid with any `standard_conforming_strings`.
pub fn literal(text: &str) -> String {
    let escaped = text.replace('\'', "''");
    if escaped.contains('\\') { format!("E'{}'", escaped.replace('\\', "\\\\")) } else { format!("'{escaped}'") }
}

/// A text as a literal in a command of the replication protocol. These commands have no `E'…'`, and
/// a backslash is an ordinary character in them.
pub fn replication_literal(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_double_their_quotes() {
        assert_eq!(Name("price_2").to_string(), "price_2");
        assert_eq!(Name("Price").to_string(), r#""Price""#);
        assert_eq!(Name(r#"a"b"#).to_string(), r#""a""b""#);
        assert_eq!(quoted_name("order"), r#""order""#);
    }

    #[test]
    fn literals_escape_quotes_and_backslashes() {
        assert_eq!(literal("it's"), "'it''s'");
        assert_eq!(literal(r"it's a\b"), r"E'it''s a\\b'");
        assert_eq!(replication_literal(&quoted_name(r#"a\'"b"#)), r#"'"a\''""b"'"#);
    }
}
