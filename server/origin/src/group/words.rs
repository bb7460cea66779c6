//! A group's invalidation rules in words.

use crate::group::invalidation::Invalidation;
use crate::group::pattern::KeyPattern;
use crate::group::served::Rules;

impl Rules {
    /// One sentence for each rule of `invalidated_by`, derived or written by hand.
    pub fn sentences(&self) -> Vec<String> {
        match self.derived.as_ref().filter(|derived| !derived.sentences.is_empty()) {
            Some(derived) => derived.sentences.clone(),
            None => self.group.invalidated_by.iter().map(|rule| sentence(rule, &self.group.key)).collect(),
        }
    }

    /// The rules by hand that remove every key: the table and the sentence of each.
    pub fn wide_rules(&self) -> impl Iterator<Item = (&crate::TableName, String)> {
        let wide = self.group.invalidated_by.iter().filter(|rule| rule.columns.is_empty());
        wide.map(|rule| (&rule.table, sentence(rule, &self.group.key)))
    }
}

fn sentence(rule: &Invalidation, pattern: &KeyPattern) -> String {
    let column = |index| rule.captures().find(|(at, _)| *at == index).map(|(_, column)| format!("{{{column}}}"));
    let key = pattern.describe(|index| column(index).unwrap_or_else(|| "*".to_owned()));
    let keys = match (rule.columns.is_empty(), rule.open.is_empty()) {
        (true, _) => "every key of the group".to_owned(),
        (false, true) => format!("the key {key}"),
        (false, false) => format!("the keys {key}"),
    };
    let sentence = format!("a change of {} removes {keys}", rule.table);
    if rule.relevant.is_empty() {
        return sentence;
    }
    format!("{sentence}, if it concerns {}", [&rule.columns[..], &rule.relevant].concat().join(" or "))
}
