//! Quotes names and texts for SQL. Keys and values of clients are bound parameters instead.

use std::fmt;

/// The reserved words of Postgres 18: the categories R and T of `pg_get_keywords()`.
const KEYWORDS: &str = "\
    all analyse analyze and any array as asc asymmetric authorization binary both case cast check collate \
    collation column concurrently constraint create cross current_catalog current_date current_role current_schema \
    current_time current_timestamp current_user default deferrable desc distinct do else end except false fetch \
    for foreign freeze from full grant group having ilike in initially inner intersect into is isnull join lateral \
    leading left like limit localtime localtimestamp natural not notnull null offset on only or order outer \
    overlaps placing primary references returning right select session_user similar some symmetric system_user \
    table tablesample then to trailing true union unique user using variadic verbose when where window with";

/// Writes a name in SQL, with double quotes if its characters need them, or if it is reserved.
pub struct Name<'n>(pub &'n str);

/// As [`Name`], but a reserved word gets no quotes. It is for the place after a dot in SQL, and for
/// names in Forebay's own settings and rules.
pub struct Label<'n>(pub &'n str);

impl fmt::Display for Name<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let is_keyword = KEYWORDS.split(' ').any(|keyword| keyword == self.0);
        if is_keyword { out.write_str(&quoted_name(self.0)) } else { Label(self.0).fmt(out) }
    }
}

impl fmt::Display for Label<'_> {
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
    fn a_keyword_needs_quotes_unless_it_is_a_label() {
        for keyword in ["all", "full", "user", "with"] {
            assert_eq!([Name(keyword).to_string(), Label(keyword).to_string()], [quoted_name(keyword), keyword.into()]);
        }
        assert_eq!(Name("time").to_string(), "time");
    }

    #[test]
    fn literals_escape_quotes_and_backslashes() {
        assert_eq!(literal("it's"), "'it''s'");
        assert_eq!(literal(r"it's a\b"), r"E'it''s a\\b'");
        assert_eq!(replication_literal(&quoted_name(r#"a\'"b"#)), r#"'"a\''""b"'"#);
    }
}
