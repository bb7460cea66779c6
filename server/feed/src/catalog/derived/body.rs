//! Reads the names in a text of SQL or PL/pgSQL. Postgres keeps no tree of a function in PL/pgSQL.

use std::collections::BTreeSet;

use forebay_origin::internals::{is_blank, is_relative_time, pieces};

/// The keywords by which a body gets values without a call or a FROM. The grammar has no others.
const SOURCES: &str = "current_catalog current_date current_role current_schema current_time current_timestamp \
    current_user execute fetch localtime localtimestamp move session_user system_user table user";

/// The possible names in a text, as the catalog spells them.
#[derive(Debug, Default)]
pub(super) struct Names {
    /// A parenthesis follows them, or they follow a dot, because `row.total` can call `total(row)`.
    pub(super) functions: BTreeSet<String>,
    /// They come after the first FROM.
    pub(super) tables: BTreeSet<String>,
    /// A dot follows them.
    pub(super) schemas: BTreeSet<String>,
    /// All names, except those that give a literal its type.
    pub(super) types: BTreeSet<String>,
    /// The characters outside of names, strings and comments. They contain the operators.
    pub(super) signs: String,
    /// True if it has one of the [`SOURCES`], an escaped name, or `age` with one argument.
    pub(super) has_other_source: bool,
    /// True if a string has a word such as `today`.
    pub(super) has_relative_time: bool,
}

impl Names {
    /// `None` if a quote or a comment has no end.
    pub(super) fn of(text: &str) -> Option<Names> {
        let tokens = Vec::from_iter(pieces(text).ok()?.into_iter().filter(|piece| !is_blank(piece)));
        let (mut names, mut is_after_from) = (Names::default(), false);
        for (at, token) in tokens.iter().enumerate() {
            let (before, after) = (&tokens[..at], &tokens[at + 1..]);
            if is_string(token) {
                names.has_relative_time |= is_relative_time(token);
                continue;
            }
            let Some(name) = name_of(token) else {
                names.signs += token;
                continue;
            };
            let is_keyword = |keyword: &str| token.eq_ignore_ascii_case(keyword);
            let is_call = after.first() == Some(&"(");
            names.has_other_source |= SOURCES.split(' ').any(is_keyword)
                || is_keyword("u") && after.first() == Some(&"&")
                || name == "age" && is_call && !has_second_argument(after);
            for (list, applies) in [
                (&mut names.functions, is_call || before.last() == Some(&".")),
                (&mut names.tables, is_after_from),
                (&mut names.schemas, after.first() == Some(&".")),
                (&mut names.types, !after.first().is_some_and(|next| is_string(next))),
            ] {
                list.extend(applies.then(|| name.clone()));
            }
            is_after_from |= is_keyword("from");
        }
        Some(names)
    }
}

fn is_string(token: &str) -> bool {
    token.ends_with('\'') || token.len() > 1 && token.starts_with('$') && token.ends_with('$')
}

fn name_of(token: &str) -> Option<String> {
    match token.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')) {
        Some(quoted) => Some(quoted.replace("\"\"", "\"")),
        None => token
            .starts_with(|it: char| it.is_alphabetic() || it == '_' || !it.is_ascii())
            .then(|| token.to_ascii_lowercase()),
    }
}

/// `tokens` begin with the parenthesis of a call.
fn has_second_argument(tokens: &[&str]) -> bool {
    let mut depth = 0;
    let end = tokens.iter().find(|token| {
        depth += i32::from(["(", "["].contains(token)) - i32::from([")", "]"].contains(token));
        depth == 0 || depth == 1 && **token == ","
    });
    end == Some(&",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strings_and_comments_have_no_names() {
        let names =
            Names::of("BEGIN /* user */ RETURN App.\"Slug\"('now() FROM t') || substring(a FROM b); END").unwrap();
        assert_eq!(Vec::from_iter(names.functions), ["Slug", "substring"]);
        assert_eq!(Vec::from_iter(names.tables), ["b", "end"]);
        assert_eq!(Vec::from_iter(names.schemas), ["app"]);
        assert!(names.signs.contains("||") && names.has_relative_time && !names.has_other_source);
    }

    #[test]
    fn age_reads_the_clock_only_with_one_argument() {
        let reads_clock = |text| Names::of(text).unwrap().has_other_source;
        assert_eq!(
            ["age(f(a, b))", "age(a), b", "age(f(a), b)", "age + 1"].map(reads_clock),
            [true, true, false, false]
        );
    }
}
