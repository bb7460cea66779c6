//! Turns a statement of a driver, or of `pg_stat_statements`, into one that Postgres can prepare.

use std::collections::BTreeMap;
use std::ops::Range;

use forebay_origin::internals::{Query, QueryError, is_blank, pieces, place_among};

use super::Statement;

/// Since PostgreSQL 18, `pg_stat_statements` shows this for the rest of a list.
const MORE: &str = "/*, ... */";

/// The types that can precede a constant, as in `interval '1 day'`, but not a parameter.
const TYPES: [&str; 8] = ["date", "interval", "json", "jsonb", "time", "timestamp", "timestamptz", "uuid"];

/// A query with the parameters `$1`, `$2` … without gaps.
pub(super) struct Numbered {
    pub(super) query: Query,
    /// The names of placeholders such as `:id`, by their numbers.
    pub(super) names: BTreeMap<usize, String>,
}

/// Finds a placeholder at the start of the second argument, which follows the piece in the first.
/// Returns its number of pieces, and its name.
type Style = for<'t> fn(&str, &[&'t str]) -> Option<(usize, Option<&'t str>)>;

/// The statements of a file.
pub(super) fn split(text: &str) -> Result<Vec<Statement>, QueryError> {
    let (mut pieces, mut is_of_psql) = (pieces(text)?, false);
    // A command such as `\timing` ends with its line.
    pieces.retain(|piece| {
        is_of_psql = *piece == "\\" || is_of_psql && !piece.contains('\n');
        !is_of_psql
    });
    let statement = |pieces: &[&str]| {
        let (comments, sql) = pieces.split_at(pieces.iter().position(|piece| !is_blank(piece))?);
        let name = comments.iter().rev().find_map(|it| it.strip_prefix("--")?.trim().strip_prefix("name:"));
        let name = name
            .and_then(|words| words.split_whitespace().next())
            .map(|name| name.trim_end_matches(['^', '$']).to_owned());
        Some(Statement { sql: sql.concat(), name, usage: None })
    };
    let statements = Vec::from_iter(pieces.split(|piece| *piece == ";").filter_map(statement));
    if statements.iter().filter_map(|it| it.sql.split_whitespace().next()).any(|word| word.eq_ignore_ascii_case("set"))
    {
        return Err(QueryError::Setting);
    }
    if statements.is_empty() { Err(QueryError::Empty) } else { Ok(statements) }
}

pub(super) fn numbered(statement: &Statement) -> Result<Numbered, QueryError> {
    let (is_normalized, mut names) = (statement.usage.is_some(), BTreeMap::new());
    let is_numbered = is_normalized || Query::parse(&statement.sql)?.highest() > 0;
    let sql = if is_numbered { statement.sql.clone() } else { with_numbers(&pieces(&statement.sql)?, &mut names) };
    let pieces = pieces(&sql)?;
    // Postgres would read `id = @id` as `id = abs(id)`, which filters nothing.
    if !is_normalized && let Some(name) = (1..pieces.len()).find_map(|at| at_sign(pieces[at - 1], &pieces[at..])?.1) {
        return Err(QueryError::MixedPlaceholders(name.to_owned()));
    }
    let query = Query::parse(&with_valid_syntax(&pieces, is_normalized))?;
    let used = query.used();
    Ok(Numbered { query: Query::parse(&query.replace(|number| format!("${}", place_among(&used, number))))?, names })
}

/// Replaces the placeholders of the first style that occurs.
fn with_numbers(pieces: &[&str], names: &mut BTreeMap<usize, String>) -> String {
    let find = |style: Style, at: usize| style(pieces[..at].last().unwrap_or(&""), &pieces[at..]);
    let styles: [(Style, &str); 4] = [(percent, "%"), (colon, ""), (at_sign, ""), (question_mark, "?")];
    let Some((style, doubled)) = styles.into_iter().find(|(it, _)| (0..pieces.len()).any(|at| find(*it, at).is_some()))
    else {
        return pieces.concat();
    };
    let (mut sql, mut count, mut at) = (String::new(), 0, 0);
    while at < pieces.len() {
        if pieces[at..].starts_with(&[doubled; 2]) {
            sql += doubled;
            at += 2;
        } else if doubled == "?" && matches!(pieces[at..], ["?", number, ..] if number.parse::<usize>().is_ok()) {
            sql += if sql.ends_with(char::is_alphanumeric) { " $" } else { "$" };
            at += 1;
        } else if let Some((length, name)) = find(style, at) {
            let known = names.iter().find(|(_, known)| name == Some(known)).map(|(number, _)| *number);
            count += usize::from(known.is_none());
            names.extend(name.map(|name| (known.unwrap_or(count), name.to_owned())));
            sql +=
                &format!("{}${}", if sql.ends_with(char::is_alphanumeric) { " " } else { "" }, known.unwrap_or(count));
            at += length;
        } else {
            // Python's drivers also read the percent signs within strings.
            sql += &if doubled == "%" { pieces[at].replace("%%", "%") } else { pieces[at].to_owned() };
            at += 1;
        }
    }
    sql
}

fn percent<'t>(_: &str, pieces: &[&'t str]) -> Option<(usize, Option<&'t str>)> {
    match pieces {
        ["%", "s", ..] => Some((2, None)),
        ["%", "(", name, ")", "s", ..] => Some((5, Some(name))),
        _ => None,
    }
}

/// Neither a cast nor the slice of an array.
fn colon<'t>(before: &str, pieces: &[&'t str]) -> Option<(usize, Option<&'t str>)> {
    let is_operator = before.ends_with(|sign: char| sign.is_alphanumeric() || ":)]\"".contains(sign));
    match pieces {
        [":", name, ..] if !is_operator && name.starts_with(|it: char| it.is_alphabetic() || it == '_') => {
            Some((2, Some(name)))
        }
        _ => None,
    }
}

/// None of the operators `<@`, `@@` and `^@`.
fn at_sign<'t>(before: &str, pieces: &[&'t str]) -> Option<(usize, Option<&'t str>)> {
    let ["@", name, ..] = pieces else { return None };
    let is_name = name.starts_with(|it: char| it.is_alphabetic() || it == '_');
    (is_name && !["<", "@", "^"].contains(&before)).then_some((2, Some(*name)))
}

/// None of the operators `?`, `?|` and `?&` of `jsonb`.
fn question_mark<'t>(_: &str, pieces: &[&'t str]) -> Option<(usize, Option<&'t str>)> {
    let has_operand = || pieces[1..].iter().find(|it| !is_blank(it)).is_some_and(|it| it.starts_with(['\'', '?']));
    match pieces {
        ["?", "|", "|", ..] => Some((1, None)),
        ["?", "|" | "&", ..] => None,
        ["?", ..] if !has_operand() => Some((1, None)),
        _ => None,
    }
}

/// Rewrites the places at which SQL allows a constant or a list, but no parameter.
fn with_valid_syntax(pieces: &[&str], is_normalized: bool) -> String {
    let places = Vec::from_iter((0..pieces.len()).filter(|at| !is_blank(pieces[*at]) || pieces[*at] == MORE));
    let lower = Vec::from_iter(places.iter().map(|at| pieces[*at].to_ascii_lowercase()));
    let words = Vec::from_iter(lower.iter().map(String::as_str));
    let (mut sql, mut copied) = (String::new(), 0);
    for (at, word) in words.iter().enumerate().filter(|(_, word)| super::words::number(word).is_some()) {
        let found = rewritten(&words[..at], word, &words[at + 1..], is_normalized);
        if let Some((range, text)) = found.filter(|(range, _)| places[range.start] >= copied) {
            sql += &(pieces[copied..places[range.start]].concat() + &text);
            copied = places[range.end - 1] + 1;
        }
    }
    sql + &pieces[copied..].concat()
}

/// The words to replace around a parameter, and their new text.
fn rewritten(before: &[&str], parameter: &str, after: &[&str], is_normalized: bool) -> Option<(Range<usize>, String)> {
    let (back, ahead, text) = match (before, after) {
        ([.., "not", "in", "("], [MORE, ")", ..]) => (3, 2, format!("<> ALL({parameter})")),
        ([.., "in", "("], [MORE, ")", ..]) => (2, 2, format!("= ANY({parameter})")),
        ([.., "array", "["], [MORE, "]", ..]) => (2, 2, parameter.to_owned()),
        ([.., "position", "(", _, "in"], _) => return None,
        ([.., "not", "in"], _) => (2, 0, format!("<> ALL({parameter})")),
        ([.., "in"], _) if !is_normalized => (1, 0, format!("= ANY({parameter})")),
        ([.., name], _) if TYPES.contains(name) => (1, 0, format!("{parameter}::{name}")),
        ([.., "extract", "("], ["from", ..]) => (2, 1, format!("pg_catalog.extract({parameter},")),
        // An aggregate of nothing but a parameter cannot be joined with a batch of keys.
        ([.., "count", "("], [")", ..]) if is_normalized => (0, 0, "*".to_owned()),
        _ => return None,
    };
    Some((before.len() - back..before.len() + 1 + ahead, text))
}

#[cfg(test)]
mod tests {
    use super::super::Usage;
    use super::*;

    fn converted(sql: &str, usage: Option<Usage>) -> String {
        numbered(&Statement { sql: sql.to_owned(), name: None, usage }).unwrap().query.on_one_line()
    }

    #[test]
    fn the_placeholders_of_drivers_become_numbers() {
        for (pasted, sql) in [
            ("a = %s AND b LIKE '%%x?' AND c %% %s", "a = $1 AND b LIKE '%x?' AND c % $2"),
            ("a = %(x)s::int OR b = %(y)s OR c = %(x)s", "a = $1::int OR b = $2 OR c = $1"),
            ("a = :x::int AND b[i:j] ? ':y' AND c NOT IN :ids", "a = $1::int AND b[i:j] ? ':y' AND c <> ALL($2)"),
            (
                "a ? 'k' AND b ?| c AND d ?? ? AND e = ?||'?' LIMIT?",
                "a ? 'k' AND b ?| c AND d ? $1 AND e = $2||'?' LIMIT $3",
            ),
            ("a=@x AND b <@c AND d @@e AND f = @y OR g = @x", "a=$1 AND b <@c AND d @@e AND f = $2 OR g = $1"),
            ("a = ?2 AND b = ?1 LIMIT?2", "a = $2 AND b = $1 LIMIT $2"),
            ("a = $1 AND b ? c AND d %s", "a = $1 AND b ? c AND d %s"),
        ] {
            assert_eq!(converted(pasted, None), sql);
        }
    }

    #[test]
    fn normalized_constants_become_valid_parameters() {
        for (normalized, sql) in [
            ("a IN ($1 /*, ... */) AND b NOT IN ($2 /*, ... */)", "a = ANY($1) AND b <> ALL($2)"),
            ("count($1), a + INTERVAL $2, a && ARRAY[$3 /*, ... */]", "count(*), a + $1::interval, a && $2"),
            ("EXTRACT($1 FROM a) IN ($2, $3)", "pg_catalog.extract($1, a) IN ($2, $3)"),
        ] {
            assert_eq!(converted(normalized, Some(Usage { calls: 1, share: 1.0 })), sql);
        }
    }

    #[test]
    fn a_text_that_postgres_would_misread_is_refused() {
        let mixed = numbered(&split("SELECT 1 WHERE id = @id AND own = $1").unwrap()[0]);
        assert!(matches!(mixed, Err(QueryError::MixedPlaceholders(_))));
        assert!(matches!(split("set search_path = other; SELECT 1"), Err(QueryError::Setting)));
    }

    #[test]
    fn a_file_is_split_at_semicolons_outside_of_strings_and_comments() {
        let statements =
            split("-- name: one :many\r\nSELECT ';' /* ; */;;\n\\timing on\nSELECT 2; -- the end").unwrap();
        let found = Vec::from_iter(statements.iter().map(|it| (it.name.as_deref(), &*it.sql)));
        assert_eq!(found, [(Some("one"), "SELECT ';' /* ; */"), (None, "SELECT 2")]);
    }
}
