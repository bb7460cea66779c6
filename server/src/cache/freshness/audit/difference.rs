//! Compares a cached value with a loaded one.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};

use forebay_origin::Value;
use serde_json::Value as Json;

/// A sum of floating-point numbers depends on their order beyond this many digits.
const DIGITS: usize = 11;

/// The form in which values are equal if clients cannot tell them apart.
pub(super) fn normalized(value: Value) -> Value {
    match value {
        Value::Hash(fields) => Value::Hash(Vec::from_iter(BTreeMap::from_iter(fields))),
        Value::Set(members) => Value::Set(Vec::from_iter(BTreeSet::from_iter(members))),
        Value::SortedSet(members) => Value::SortedSet(Vec::from_iter(BTreeMap::from_iter(members))),
        Value::String(_) | Value::List(_) => value,
    }
}

/// True if the query could return both values for the same rows, depending on their order.
pub(super) fn may_be_order(query: &str, one: Option<&Value>, other: Option<&Value>) -> bool {
    let query = query.to_ascii_lowercase();
    // Without a separator, an aggregate also joins the words of its texts.
    let hasher = Unordered { keeps_words: !query.contains("''") };
    one.zip(other).is_some_and(|(one, other)| picks_any_rows(&query) || hasher.of_value(one) == hasher.of_value(other))
}

/// Splits a query at its last clause, if that is a LIMIT by a constant or a parameter that skips no
/// row.
pub(super) fn split_limit(query: &str) -> Option<(&str, String)> {
    let lower = query.to_ascii_lowercase();
    let at = lower.rfind("limit").max(lower.rfind("fetch"))?;
    let clause = lower[at..].trim_end().trim_end_matches(';');
    // ORMs append comments for tracing.
    let comment = clause.strip_suffix("*/").and_then(|clause| clause.rsplit_once("/*"));
    match Vec::from_iter(comment.map_or(clause, |(clause, _)| clause).split_whitespace())[..] {
        ["limit", rows] | ["limit", rows, "offset", "0"] | ["fetch", _, rows, _, "only"] => {
            rows.trim_start_matches('$').parse::<u32>().is_ok().then(|| (&query[..at], rows.to_owned()))
        }
        _ => None,
    }
}

/// True if the query keeps only some rows, and may have ties. Only a column `id` is taken for
/// unique.
fn picks_any_rows(query: &str) -> bool {
    let words =
        Vec::from_iter(query.split(|sign: char| !sign.is_alphanumeric() && sign != '_').filter(|it| !it.is_empty()));
    let is_ordered = |clause: &[&str]| clause.iter().skip_while(|word| **word != "order").any(|word| *word == "id");
    let cuts = |word: &&str| ["limit", "offset", "fetch"].contains(word);
    let numbers_rows = words.windows(2).any(|pair| pair == ["distinct", "on"] || pair[1] == "over");
    words.contains(&"any_value")
        || numbers_rows && !is_ordered(&words)
        || words
            .split(|word| *word == "select")
            .any(|it| it.iter().position(cuts).is_some_and(|at| !is_ordered(&it[..at])))
}

/// A hash that ignores the order of elements, and of the words of a text, because aggregates build
/// these.
#[derive(Clone, Copy)]
struct Unordered {
    keeps_words: bool,
}

impl Unordered {
    fn of_value(self, value: &Value) -> u64 {
        match value {
            Value::String(text) => self.of_text(text),
            Value::Hash(fields) => sum(fields.iter().map(|(field, value)| (field, self.of_text(value)))),
            Value::List(elements) | Value::Set(elements) => sum(elements.iter().map(|element| self.of_text(element))),
            Value::SortedSet(members) => {
                sum(members.iter().map(|(member, score)| (self.of_text(member), self.of_json(&Json::from(*score)))))
            }
        }
    }

    fn of_text(self, text: &[u8]) -> u64 {
        serde_json::from_slice(text).map_or_else(|_| self.of_words(text), |json| self.of_json(&json))
    }

    fn of_json(self, json: &Json) -> u64 {
        match json {
            Json::Array(elements) => sum(elements.iter().map(|element| self.of_json(element))),
            Json::Object(fields) => sum(fields.iter().map(|(field, value)| (field, self.of_json(value)))),
            // The shape `rows` has numbers as texts.
            Json::String(text) => match text.parse::<f64>() {
                Ok(number) if text.contains('.') => self.of_json(&Json::from(number)),
                _ => self.of_words(text.as_bytes()),
            },
            Json::Number(number) if number.is_f64() => sum(number.as_f64().map(|number| format!("{number:.DIGITS$e}"))),
            other => sum([other.to_string()]),
        }
    }

    fn of_words(self, text: &[u8]) -> u64 {
        let words = text.split(|byte| byte.is_ascii() && !byte.is_ascii_alphanumeric());
        sum(text) ^ sum(words.filter(|word| self.keeps_words && !word.is_empty()))
    }
}

fn sum(parts: impl IntoIterator<Item: Hash>) -> u64 {
    parts.into_iter().fold(0, |sum: u64, part| {
        let mut hasher = DefaultHasher::new();
        part.hash(&mut hasher);
        sum.wrapping_add(hasher.finish())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_differences_that_an_order_explains_are_excused() {
        for (query, one, other, is_excused) in [
            ("SELECT", r#"{"a":[1,{"b":2}]}"#, r#"{"a":[{"b":2},1]}"#, true),
            ("SELECT", "ann,bob", "bob,ann", true),
            ("SELECT", "0.6000000000000001", "0.6", true),
            ("SELECT", r#"{"a":1,"b":2}"#, r#"{"a":2,"b":1}"#, false),
            ("SELECT string_agg(name, '')", "annbob", "bobann", true),
            ("SELECT", "2026-01-12", "2026-01-21", false),
            ("SELECT", "12", "21", false),
            ("SELECT", "[1,1]", "[1]", false),
            ("SELECT id FROM t LIMIT 1", "1", "2", true),
            ("SELECT id FROM t ORDER BY score LIMIT 1", "1", "2", true),
            ("SELECT DISTINCT ON (a) b FROM t", "1", "2", true),
            ("SELECT a FROM t ORDER BY score, t.id LIMIT 1 OFFSET 1", "1", "2", false),
        ] {
            let [one, other] = [one, other].map(|text| Value::String(text.into()));
            assert_eq!(may_be_order(query, Some(&one), Some(&other)), is_excused, "{query}: {one:?}, {other:?}");
            assert!(!may_be_order(query, Some(&one), None));
        }
    }
}
