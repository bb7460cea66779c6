//! Finds the key of each read in a suggested groups file, as the application's developer would: by
//! comparing the read's SQL with the groups' queries.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use regex::Regex;
use serde::Deserialize;
use serde_json::Value;

/// A string, a name, a number or a sign, without its casts.
static TOKEN: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r#"/\*.*?\*/|('[^']*'|"[^"]*"|[$\w]+|\S)(::\w+)*"#).expect("a pattern"));

#[derive(Deserialize)]
pub(super) struct File {
    group: Vec<Group>,
}

#[derive(Deserialize)]
struct Group {
    name: String,
    load: String,
}

/// The key of one read.
pub(super) struct Template {
    group: String,
    /// For each parameter of the group, the read's own placeholder or constant, or a list of them.
    tokens: BTreeMap<usize, Vec<String>>,
}

impl File {
    pub(super) fn template(&self, sql: &str) -> Option<Template> {
        let own = tokens(sql);
        self.group
            .iter()
            .find_map(|it| Some(Template { group: it.name.clone(), tokens: align(&own, &tokens(&it.load))? }))
    }
}

impl Template {
    pub(super) fn key(&self, arguments: &[String]) -> String {
        let value = |token: &String| match number(token) {
            Some(number) => Value::from(&*arguments[number - 1]),
            None if token == "NULL" => Value::Null,
            None => Value::from(token.trim_matches('\'')),
        };
        let values = self.tokens.values().map(|tokens| match &tokens[..] {
            [token] => value(token),
            list => list.iter().map(value).collect(),
        });
        format!("{}:{}", self.group, Value::from_iter(values))
    }
}

fn align(mut own: &[&str], mut load: &[&str]) -> Option<BTreeMap<usize, Vec<String>>> {
    let mut found = BTreeMap::new();
    loop {
        (own, load) = match (own, load) {
            ([], []) => return Some(found),
            // PostgreSQL 18 has one entry for lists of all lengths.
            (["IN", "(", own @ ..], ["=", "ANY", "(", parameter, load @ ..]) => {
                let (list, own) = own.split_at(own.iter().position(|token| *token == ")")?);
                found.insert(number(parameter)?, list.iter().step_by(2).map(ToString::to_string).collect());
                (own, load)
            }
            ([token, own @ ..], [other, load @ ..]) if token == other || number(other).is_some() => {
                found.extend(number(other).map(|number| (number, vec![token.to_string()])));
                (own, load)
            }
            _ => return None,
        };
    }
}

fn tokens(sql: &str) -> Vec<&str> {
    TOKEN.captures_iter(sql).filter_map(|found| Some(found.get(1)?.as_str())).collect()
}

fn number(token: &str) -> Option<usize> {
    token.strip_prefix('$')?.parse().ok()
}
