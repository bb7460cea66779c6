//! Turns the values in a SELECT into parameters, so that texts which differ only in values are one
//! query.
//!
//! **Invariant.** *A lifted text means the same as the client's.*
//!
//! 1. A literal is lifted only where it is an operand: next to a comparison, after a keyword such
//!    as `LIMIT`, or in a list after `IN` or `ARRAY`. So `ORDER BY 1` and `DATE '2025-01-02'` stay.
//! 2. A number gets the type that Postgres gives it. A string gets none, and Postgres resolves a
//!    parameter without a type as it resolves a string. The exception is a cast to an interval with
//!    fields, which changes how a literal is read.
//! 3. Postgres parses the lifted text before it is cached. Where a parameter is no valid
//!    replacement, as in an expression that must match one in `GROUP BY`, Postgres refuses the
//!    query.
//! 4. The port answers only with the columns that Postgres has returned for a text of the client.

use std::ops::Range;

use forebay_origin::{Token, TokenKind};

const INFERRED: u32 = 0;
const INT8: u32 = 20;
const INT4: u32 = 23;
const NUMERIC: u32 = 1700;
const INT4_ARRAY: u32 = 1007;
const TEXT_ARRAY: u32 = 1009;
const INT8_ARRAY: u32 = 1016;

/// The operators that are followed by a value. `->` is not among them, because an index may name
/// its key.
const COMPARISONS: [&str; 19] =
    ["=", "<>", "!=", "<", ">", "<=", ">=", "@>", "<@", "&&", "~", "~*", "!~", "!~*", "?", "?|", "?&", "%", "||"];

/// The functions that ORMs call with a value as the last argument.
const FUNCTIONS_OF_VALUES: &str = "cast lower phraseto_tsquery plainto_tsquery to_tsquery unaccent upper \
    websearch_to_tsquery any all";

/// A text with parameters in place of its values.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Lifted {
    /// Without comments, and with single spaces.
    pub(super) sql: String,
    /// The oid of each parameter, the client's own first.
    pub(super) types: Vec<u32>,
    /// The lifted values in JSON, with commas between them.
    pub(super) values: Vec<u8>,
    /// The tokens of each lifted value.
    pub(super) literals: Vec<Range<usize>>,
}

/// The place of a token, within one pair of parentheses or brackets.
#[derive(Debug, Clone, Copy, Default)]
struct Place {
    clause: Clause,
    /// True if commas separate values here.
    is_list: bool,
    /// True within the call of one of the [`FUNCTIONS_OF_VALUES`].
    is_call: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Clause {
    /// `FROM`, `WHERE` and `LIMIT`.
    Conditions,
    Having,
    /// The columns, `GROUP BY` and `ORDER BY`, whose expressions may have to match each other.
    #[default]
    Columns,
}

struct Lifter<'t> {
    tokens: &'t [Token<'t>],
    /// True with `GROUP BY` or `DISTINCT`.
    matches_columns: bool,
    lifts_strings: bool,
    lifted: Lifted,
}

/// `types` has an oid for each of the client's parameters.
pub(super) fn lift<'t>(tokens: &'t [Token<'t>], types: Vec<u32>) -> Lifted {
    let has_fields = |pair: &[Token<'_>]| {
        pair[0].is("interval") && (pair[1].text == "(" || pair[1].is_among("year month day hour minute second"))
    };
    let mut lifter = Lifter {
        tokens,
        matches_columns: tokens.iter().any(|token| token.is("group") || token.is("distinct")),
        lifts_strings: !tokens.windows(2).any(has_fields),
        lifted: Lifted { sql: String::with_capacity(8 * tokens.len()), types, ..Lifted::default() },
    };
    let (mut places, mut place, mut at, mut follows_value) = (Vec::new(), Place::default(), 0, false);
    while let Some(token) = tokens.get(at) {
        if let Some(length) = lifter.take_value(at, place) {
            (at, follows_value) = (at + length, true);
            continue;
        }
        if at > 0 && token.is_spaced || follows_value && token.is_name() {
            lifter.lifted.sql.push(' ');
        }
        lifter.lifted.sql += token.text;
        let before = at.checked_sub(1).map(|at| &tokens[at]);
        match token.text {
            "(" | "[" => {
                places.push(place);
                place = place.inside(token, before);
            }
            ")" | "]" => place = places.pop().unwrap_or_default(),
            _ if token.kind == TokenKind::Word && before.is_none_or(|it| it.text != "." && !it.is("as")) => {
                place = clause_of(token).map_or(place, |clause| Place { clause, ..Place::default() });
            }
            _ => {}
        }
        (at, follows_value) = (at + 1, false);
    }
    lifter.lifted
}

impl Place {
    /// The place after the parenthesis or bracket `open`.
    fn inside(self, open: &Token<'_>, before: Option<&Token<'_>>) -> Place {
        let is_list = before.is_some_and(|word| word.is(if open.text == "(" { "in" } else { "array" }));
        Place { clause: self.clause, is_list, is_call: before.is_some_and(|name| name.is_among(FUNCTIONS_OF_VALUES)) }
    }
}

/// The clause that a keyword begins. All these words are reserved.
fn clause_of(word: &Token<'_>) -> Option<Clause> {
    let is_any = |words: &[&str]| word.text.len() <= "values".len() && words.iter().any(|known| word.is(known));
    if is_any(&["from", "where", "limit", "offset"]) {
        Some(Clause::Conditions)
    } else if is_any(&["select", "group", "order", "window", "values", "with"]) {
        Some(Clause::Columns)
    } else {
        word.is("having").then_some(Clause::Having)
    }
}

impl Lifter<'_> {
    /// Writes a parameter if a value that may be lifted begins at this token. Returns its number of
    /// tokens.
    #[inline]
    fn take_value(&mut self, at: usize, place: Place) -> Option<usize> {
        let rest = &self.tokens[at..];
        let is_literal = matches!(rest[0].kind, TokenKind::Number | TokenKind::String) || rest[0].text == "-";
        if !is_literal && !rest[0].is("array") || place.clause == Clause::Columns && self.matches_columns {
            return None;
        }
        let (length, of, json) = if is_literal { self.scalar(rest)? } else { self.array(rest)? };
        let (before, after) = (&self.tokens[at.checked_sub(1)?], &rest[length..]);
        if !is_operand(before, after, place, matches!(of, INT4 | INT8 | NUMERIC)) {
            return None;
        }
        let Lifted { sql, types, values, literals } = &mut self.lifted;
        literals.push(at..at + length);
        types.push(of);
        sql.extend([" $", itoa::Buffer::new().format(types.len())]);
        values.extend((!values.is_empty()).then_some(b','));
        values.extend_from_slice(&json);
        Some(length)
    }

    /// The number of tokens, the type and the JSON of the literal at the beginning.
    fn scalar(&self, rest: &[Token<'_>]) -> Option<(usize, u32, Vec<u8>)> {
        let is_cast = |at: usize| rest.get(at).is_some_and(|token| token.text == "::");
        let mut json = Vec::new();
        let (length, of) = match rest {
            // Postgres folds the sign into the constant, unless a cast comes first.
            [sign, digits, ..] if sign.text == "-" && digits.kind == TokenKind::Number && !is_cast(2) => {
                (2, write_number(&format!("-{}", digits.text), &mut json))
            }
            [literal, ..] if self.lifts_strings || !literal.is_string() => (1, write_literal(literal, &mut json)?),
            _ => return None,
        };
        Some((length, of, json))
    }

    /// As [`Self::scalar`], for `ARRAY[…]` with only integers, or only strings.
    fn array(&self, rest: &[Token<'_>]) -> Option<(usize, u32, Vec<u8>)> {
        let (mut at, mut json, mut types) = (1, Vec::new(), Vec::new());
        while rest.get(at)?.text == if at == 1 { "[" } else { "," } {
            let (length, of, element) = self.scalar(&rest[at + 1..])?;
            json.push(if at == 1 { b'[' } else { b',' });
            json.extend(element);
            types.push(of);
            at += 1 + length;
        }
        json.push(b']');
        let are_among = |known: &[u32]| !types.is_empty() && types.iter().all(|of| known.contains(of));
        let of = match &rest[at..] {
            [close, ..] if close.text != "]" => return None,
            _ if are_among(&[INT4]) => INT4_ARRAY,
            _ if are_among(&[INT4, INT8]) => INT8_ARRAY,
            _ if !are_among(&[INFERRED]) => return None,
            // The cast of an array applies to its strings.
            [_, colons, _, open, ..] if colons.text == "::" && open.text == "[" => INFERRED,
            [_, next, ..] if next.text == "::" || next.is("as") => return None,
            _ => TEXT_ARRAY,
        };
        Some((at + 1, of, json))
    }
}

/// True if a literal between these tokens is an operand. A number after a comma or a parenthesis
/// may name a column or the length of a type instead.
fn is_operand(before: &Token<'_>, after: &[Token<'_>], place: Place, is_number: bool) -> bool {
    let is_comparison = |token: &Token<'_>| token.kind == TokenKind::Operator && COMPARISONS.contains(&token.text);
    let begins_item = matches!(before.text, "(" | "[" | ",");
    if is_comparison(before) || begins_item && place.is_list || before.is_among("like ilike") {
        return true;
    }
    let ends_call = after.first().is_some_and(|next| matches!(next.text, ")" | "::") || next.is("as"));
    let after_cast = after.get(if after.first().is_some_and(|next| next.text == "::") { 2 } else { 0 });
    place.clause == Clause::Conditions
        && (before.is_among("limit offset between and then else")
            || begins_item && place.is_call && ends_call && !is_number
            || (before.text == "(" || before.is_among("where on or not"))
                && after_cast.is_some_and(|next| is_comparison(next) || next.is("between")))
}

/// Appends a number or a string as JSON, and returns its type.
#[inline]
pub(super) fn write_literal(literal: &Token<'_>, json: &mut Vec<u8>) -> Option<u32> {
    match literal.kind {
        TokenKind::Number => Some(write_number(literal.text, json)),
        TokenKind::String => serde_json::to_writer(json, &content(literal)?).ok().map(|()| INFERRED),
        _ => None,
    }
}

fn write_number(digits: &str, json: &mut Vec<u8>) -> u32 {
    json.push(b'"');
    json.extend_from_slice(digits.as_bytes());
    json.push(b'"');
    match digits.parse::<i64>() {
        Ok(number) if i32::try_from(number).is_ok() => INT4,
        Ok(_) => INT8,
        Err(_) => NUMERIC,
    }
}

/// The text of a string. `None` if it has an escape other than `\\` and `\'`.
fn content(string: &Token<'_>) -> Option<String> {
    let has_escapes = string.has_escapes();
    let mut signs = string.text[1 + usize::from(has_escapes)..string.text.len() - 1].chars();
    let mut text = String::with_capacity(string.text.len());
    while let Some(sign) = signs.next() {
        let is_escape = sign == '\'' || sign == '\\' && has_escapes;
        text.push(if is_escape { signs.next().filter(|next| matches!(next, '\'' | '\\'))? } else { sign });
    }
    Some(text)
}

#[cfg(test)]
mod tests {
    use forebay_origin::tokens;

    use super::*;

    fn lifted(sql: &str) -> (String, Vec<u32>, String) {
        let Lifted { sql, types, values, .. } = lift(&tokens(sql).unwrap(), Vec::new());
        (sql, types, String::from_utf8(values).unwrap())
    }

    #[test]
    fn operands_become_parameters_of_their_own_type() {
        for (condition, expected, types, values) in [
            ("a=7/* c */AND b<>'it''s'OR c", "a= $1 AND b<> $2 OR c", &[INT4, INFERRED][..], r#""7","it's""#),
            ("a = -2147483648 AND b = 2147483648", "a = $1 AND b = $2", &[INT4, INT8], r#""-2147483648","2147483648""#),
            ("a > 1.50 LIMIT 5 OFFSET 10", "a > $1 LIMIT $2 OFFSET $3", &[NUMERIC, INT4, INT4], r#""1.50","5","10""#),
            (r"a LIKE E'\\%'", "a LIKE $1", &[INFERRED], r#""\\%""#),
            ("a IN ('x'::uuid, 'y'::uuid)", "a IN ( $1::uuid, $2::uuid)", &[INFERRED; 2], r#""x","y""#),
            ("a = ANY(ARRAY[1, -2])", "a = ANY( $1)", &[INT4_ARRAY], r#"["1","-2"]"#),
            ("a && ARRAY['x']::varchar[]", "a && $1::varchar[]", &[INFERRED], r#"["x"]"#),
            ("UPPER(a) = UPPER('x')", "UPPER(a) = UPPER( $1)", &[INFERRED], r#""x""#),
            ("'x' BETWEEN a AND b", "$1 BETWEEN a AND b", &[INFERRED], r#""x""#),
            ("('x'::timestamptz BETWEEN a AND b)", "( $1::timestamptz BETWEEN a AND b)", &[INFERRED], r#""x""#),
            ("NOT 7 < a", "NOT $1 < a", &[INT4], r#""7""#),
            ("7 = ANY(a)", "$1 = ANY(a)", &[INT4], r#""7""#),
            ("a->>'k' = 'v'", "a->>'k' = $1", &[INFERRED], r#""v""#),
        ] {
            let expected = (format!("SELECT a FROM t WHERE {expected}"), types.to_vec(), values.to_owned());
            assert_eq!(lifted(&format!("SELECT a FROM t WHERE {condition}")), expected);
        }
    }

    #[test]
    fn other_literals_stay() {
        for sql in [
            "SELECT 1, 'a', a + 2 FROM t ORDER BY 1, (2), -3",
            "SELECT a FROM t ORDER BY a IS DISTINCT FROM b, 2",
            "SELECT a FROM t WHERE a IN (SELECT a, b FROM u GROUP BY ROLLUP(1, 2) ORDER BY 1, 2)",
            "SELECT a FROM t WHERE a IN ((SELECT a FROM u) UNION (SELECT b FROM u) ORDER BY a, 1)",
            "SELECT DISTINCT ON (1) a = 2 FROM t",
            "SELECT a FROM t WHERE a::numeric(10, 2) = -5::int2 AND b = CAST(c AS varchar(3))",
            "SELECT a FROM t WHERE a = DATE '2025-01-02' OR a = B'1' OR a = U&'a' OR a = $$x$$ OR a = 0x1F",
            r"SELECT a FROM t WHERE a = E'\n' OR a!=-1",
            "SELECT a FROM t WHERE a > '1'::interval hour",
        ] {
            assert_eq!(lifted(sql), (sql.to_owned(), Vec::new(), String::new()));
        }
    }
}
