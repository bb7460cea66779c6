//! The names and the refusals that follow from a query's words.

use std::collections::BTreeMap;

use forebay_origin::internals::Query;

/// The reason for all statements of Forebay. It also applies to most statements of tools.
const OWN: &str = "it is Forebay's own, or reads the system catalog";

/// The first words of statements that manage a session. Forebay's look like the application's.
const OF_SESSIONS: [&str; 9] =
    ["begin", "commit", "deallocate", "release", "reset", "rollback", "savepoint", "set", "show"];

/// The words that can stand between a column and a parameter that it is compared with.
const COMPARISONS: [&str; 12] = ["=", "<", ">", "!", "@", "&", "~", "in", "like", "ilike", "between", "not"];
const WRAPPERS: [&str; 7] = ["(", ")", "any", "all", "upper", "lower", "cast"];

const AGGREGATES: [&str; 5] = ["count", "sum", "avg", "min", "max"];

/// The tokens of a query in lower case.
pub(super) struct Words(Vec<String>);

impl Words {
    pub(super) fn of(query: &Query) -> Words {
        Words(query.tokens().iter().map(|token| token.to_lowercase()).collect())
    }

    /// The reason why the statement can have no group.
    pub(super) fn refusal(&self) -> Option<&'static str> {
        let has = |phrases: &[&[&str]]| phrases.iter().any(|phrase| self.has(phrase));
        if !self.is_read() {
            Some("it writes, or is no query")
        } else if self.is_own() {
            Some(OWN)
        } else if has(&[&["for", "update"], &["for", "share"], &["for", "key"], &["for", "no", "key"]]) {
            Some("it locks rows")
        } else {
            None
        }
    }

    /// True for a query that writes nothing.
    pub(super) fn is_read(&self) -> bool {
        let writes: [&[&str]; 4] = [&["into"], &["delete", "from"], &["(", "update"], &[")", "update"]];
        self.0.first().is_some_and(|first| ["select", "with", "table", "("].contains(&first.as_str()))
            && !writes.iter().any(|phrase| self.has(phrase))
    }

    /// True if the statement is Forebay's own, or concerns only the system catalog or the session.
    pub(super) fn is_own(&self) -> bool {
        let is_own = |word: &String| ["__forebay", "forebay_"].iter().any(|it| word.trim_matches('"').starts_with(it));
        let reads_catalog = |pair: &[String]| (pair[0] == "from" || pair[0] == "join") && pair[1].starts_with("pg_");
        let asks_session = self.tables().next().is_none()
            && ["pg_catalog", "current_setting", "set_config"].iter().any(|word| self.has(&[word]));
        self.0.iter().any(is_own)
            || self.has(&["ordinality", "as", "changed"])
            || self.tables().any(|table| table.starts_with("pg_"))
            || self.0.windows(2).any(reads_catalog)
            || asks_session
            || OF_SESSIONS.contains(&&*self.0[0])
    }

    /// True if this parameter is one end of a range, as in `expires > $1`.
    pub(super) fn is_bound(&self, parameter: usize) -> bool {
        let is_inequality = |word: Option<&String>| word.is_some_and(|word| word == "<" || word == ">");
        let is_operand = |at: usize| {
            is_inequality(self.0[..at].iter().rfind(|word| *word != "=")) || is_inequality(self.0.get(at + 1))
        };
        (0..self.0.len()).any(|at| number(&self.0[at]) == Some(parameter) && is_operand(at))
    }

    /// True if this parameter is the value of a `LIMIT` or an `OFFSET`.
    pub(super) fn is_of_page(&self, parameter: usize) -> bool {
        self.0.windows(2).any(|pair| (pair[0] == "limit" || pair[0] == "offset") && number(&pair[1]) == Some(parameter))
    }

    /// True if the query selects the rows that equal this parameter, as `id = $1` and
    /// `id IN ($1, $2)` do. False for any query with `NOT (…)`, which may turn that around.
    pub(super) fn is_matched(&self, parameter: usize) -> bool {
        let Some(at) = self.0.iter().position(|word| number(word) == Some(parameter)) else { return false };
        let is_of_operand = |word: &&str| WRAPPERS.contains(word) || *word == "," || number(word).is_some();
        let mut before = self.0[..at].iter().rev().map(String::as_str).skip_while(is_of_operand);
        matches!(before.next(), Some("=" | "in"))
            && before.next().is_some_and(|word| !COMPARISONS.contains(&word))
            && !self.has(&["not", "("])
    }

    fn has(&self, phrase: &[&str]) -> bool {
        self.0.windows(phrase.len()).any(|words| words == phrase)
    }

    /// True if the query names a table with its schema.
    pub(super) fn has_schema(&self, schema: &str) -> bool {
        self.0.windows(2).any(|pair| pair[0].trim_matches('"') == schema.to_lowercase() && pair[1] == ".")
    }

    /// The names after FROM, without their schemas. Those in subqueries come last.
    pub(super) fn tables(&self) -> impl Iterator<Item = String> {
        let count = |sign: &str, end: usize| self.0[..end].iter().filter(|word| *word == sign).count();
        let mut places = Vec::from_iter((0..self.0.len()).filter(|at| self.0[*at] == "from"));
        places.sort_by_cached_key(|at| count("(", *at).saturating_sub(count(")", *at)));
        places.into_iter().filter_map(|at| match &self.0[at + 1..] {
            [_, dot, table, ..] if dot == "." => name(table),
            rest => name(rest.first()?),
        })
    }

    /// The column or the clause that each parameter belongs to, as far as the words before it tell.
    pub(super) fn subjects(&self) -> BTreeMap<usize, String> {
        let subject = |at: usize| Some((number(&self.0[at])?, subject(&self.0[..at])?));
        (0..self.0.len()).rev().filter_map(subject).collect()
    }

    /// True if the query casts this parameter.
    pub(super) fn casts(&self, parameter: usize) -> bool {
        self.0.windows(2).any(|pair| number(&pair[0]) == Some(parameter) && pair[1] == ":")
    }
}

/// The number of a placeholder.
pub(super) fn number(word: &str) -> Option<usize> {
    word.strip_prefix('$')?.parse().ok()
}

/// An identifier as the name of a capture.
pub(super) fn name(word: &str) -> Option<String> {
    let plain = word.trim_matches('"').replace(|sign: char| !sign.is_ascii_alphanumeric(), "_");
    plain.starts_with(|sign: char| sign.is_ascii_alphabetic()).then_some(plain)
}

fn subject(mut before: &[String]) -> Option<String> {
    let mut is_compared = false;
    loop {
        before = match before {
            [.., clause] if clause == "limit" || clause == "offset" => return name(clause),
            [rest @ .., _, colon, _type] if colon == ":" => rest,
            [rest @ .., earlier, comma] if number(earlier).is_some() && comma == "," => rest,
            [rest @ .., word] if COMPARISONS.contains(&&**word) => {
                is_compared = true;
                rest
            }
            [rest @ .., word] if WRAPPERS.contains(&&**word) => rest,
            [.., call, open, _] | [.., call, open, _, _, _] if open == "(" && AGGREGATES.contains(&&**call) => {
                return name(call).filter(|_| is_compared);
            }
            _ => return name(before.last()?).filter(|_| is_compared),
        };
    }
}
