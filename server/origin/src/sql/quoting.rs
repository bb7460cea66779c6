//! Quotes names and texts for SQL. Keys and values of clients are bound parameters instead.

use std::fmt;

/// The words that `quote_ident` quotes in Postgres 18: those of `pg_get_keywords()` outside of category U.
const KEYWORDS: &str = "\
    all analyse analyze and any array as asc asymmetric authorization between bigint binary bit boolean both case \
    cast char character check coalesce collate collation column concurrently constraint create cross \
    current_catalog current_date current_role current_schema current_time current_timestamp current_user dec \
    decimal default deferrable desc distinct do else end except exists extract false fetch float for foreign \
    freeze from full grant greatest group grouping having ilike in initially inner inout int integer intersect \
    interval into is isnull join json json_array json_arrayagg json_exists json_object json_objectagg json_query \
    json_scalar json_serialize json_table json_value lateral leading least left like limit localtime \
    localtimestamp merge_action national natural nchar none normalize not notnull null nullif numeric offset on \
    only or order out outer overlaps overlay placing position precision primary real references returning right \
    row select session_user setof similar smallint some substring symmetric system_user table tablesample then \
    time timestamp to trailing treat trim true union unique user using values varchar variadic verbose when where \
    window with xmlattributes xmlconcat xmlelement xmlexists xmlforest xmlnamespaces xmlparse xmlpi xmlroot \
    xmlserialize xmltable";

/// Writes a name for any place in SQL, with double quotes if its characters need them, or if it is a keyword.
pub struct Name<'n>(pub &'n str);

/// As [`Name`], but a keyword gets no quotes. It is for the place after a dot in SQL, and for names in
/// Forebay's own settings and rules.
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
        for keyword in ["all", "full", "position", "user", "xmltable"] {
            assert_eq!([Name(keyword).to_string(), Label(keyword).to_string()], [quoted_name(keyword), keyword.into()]);
        }
        assert_eq!(Name("name").to_string(), "name");
    }

    #[test]
    fn literals_escape_quotes_and_backslashes() {
        assert_eq!(literal("it's"), "'it''s'");
        assert_eq!(literal(r"it's a\b"), r"E'it''s a\\b'");
        assert_eq!(replication_literal(&quoted_name(r#"a\'"b"#)), r#"'"a\''""b"'"#);
    }
}
