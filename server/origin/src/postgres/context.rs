//! What the words around a parameter say about its texts.

/// The types that read words such as `today`.
const TIMES: [&str; 8] = ["date", "time", "timetz", "timestamp", "timestamptz", "daterange", "tsrange", "tstzrange"];

/// Types for which such a word is an ordinary value.
const TEXTS: [&str; 11] =
    ["text", "varchar", "char", "character", "bpchar", "citext", "name", "bytea", "json", "jsonb", "tsquery"];

/// Within parentheses, these words show that a cast of the result does not concern the parameter.
const CONDITIONS: [&str; 3] = ["where", "when", "on"];

#[derive(Debug, Clone, Copy)]
pub(super) struct Context {
    /// True if the query only selects it, or compares it by `=`. Elsewhere, a text with the digits
    /// of a number can give another result than the number, as in `document -> $1`.
    pub(super) is_plain: bool,
    /// True if a cast may read its text as a time.
    pub(super) may_be_time: bool,
}

impl Context {
    pub(super) fn of(tokens: &[&str], number: usize) -> Context {
        let placeholder = format!("${number}");
        let places = (0..tokens.len()).filter(|at| tokens[*at] == placeholder);
        let mut uses = places.map(|at| (&tokens[..at], &tokens[at + 1..]));
        Context {
            is_plain: uses.clone().all(|(before, after)| is_plain(before, after)),
            may_be_time: uses.any(|(before, after)| may_be_time(before, after)),
        }
    }
}

/// True if no value is cached for a key in which this parameter is a word such as `today`.
pub fn is_checked_for_time(tokens: &[&str], number: usize) -> bool {
    Context::of(tokens, number).may_be_time
}

fn is_plain(before: &[&str], after: &[&str]) -> bool {
    match (before, after) {
        ([.., "<" | ">"] | [.., "<" | ">", "="], _) => false,
        ([.., "="] | [.., ".", "=", ")"], _) | (_, ["=", ..]) => true,
        ([.., ","], [word, ..]) => is_one_of(word, &["as"]),
        _ => before.last().is_some_and(|word| is_one_of(word, &["select"])),
    }
}

fn may_be_time(mut before: &[&str], mut after: &[&str]) -> bool {
    // The first cast is the parameter's own type. A further one may name a domain.
    if casts(after).skip(1).any(|name| !is_one_of(name, &TEXTS)) {
        return true;
    }
    while let Some((open, close)) = unmatched(before.iter().rev(), ["(", ")"]).zip(unmatched(after.iter(), [")", "("]))
    {
        let ((outside, left), (right, rest)) = (before.split_at(before.len() - open - 1), after.split_at(close));
        if left.iter().any(|word| is_one_of(word, &CONDITIONS)) {
            break;
        }
        let by_cast = right.windows(2).filter(|pair| is_one_of(pair[0], &["as"])).map(|pair| pair[1]);
        (before, after) = (outside, &rest[1..]);
        if before.last().copied().into_iter().chain(by_cast).chain(casts(after)).any(|it| is_one_of(it, &TIMES)) {
            return true;
        }
    }
    false
}

/// The types of the casts by `::` at the start of `tokens`.
fn casts<'t>(tokens: &[&'t str]) -> impl Iterator<Item = &'t str> {
    tokens.chunks(3).map_while(|cast| if let [":", ":", name] = cast { Some(*name) } else { None })
}

/// The position of the first `wanted` parenthesis that no earlier `other` one belongs to.
fn unmatched<'t>(mut tokens: impl Iterator<Item = &'t &'t str>, [wanted, other]: [&str; 2]) -> Option<usize> {
    let mut depth = 0;
    tokens.position(|token| {
        depth += i32::from(*token == other) - i32::from(*token == wanted);
        depth < 0
    })
}

fn is_one_of(word: &str, words: &[&str]) -> bool {
    words.iter().any(|it| word.eq_ignore_ascii_case(it))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sql::placeholder::Query;

    #[test]
    fn only_a_cast_of_the_parameter_makes_it_a_time() {
        let may_be_time = |sql| Context::of(&Query::parse(sql).unwrap().tokens(), 1).may_be_time;
        for sql in ["$1::text::day", "date(trim($1))", "CAST($1::text AS date)", "nullif($1, lower('x'))::timestamp"] {
            assert!(may_be_time(sql), "{sql}");
        }
        for sql in
            ["d AS date, $1", "$1::mood, $2::date", "(SELECT d FROM t WHERE s = lower($1))::date", "$1::text::citext"]
        {
            assert!(!may_be_time(sql), "{sql}");
        }
    }
}
