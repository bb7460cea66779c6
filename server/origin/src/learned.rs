//! Learned queries: the groups behind `FOREBAY.QUERY`.
//!
//! A learned query is a group whose key has an array, and whose rules are derived. Unlike a
//! *declared* group, it comes from a client's text. So it has a login of its own, and no list of
//! groups or keys shows it.
//!
//! | module | content |
//! |---|---|
//! | `text`, `tokens` | from a client's text to the group's query; pure |
//! | `effect` | whether a text only reads; pure |
//! | `types` | the types that a client can name |
//! | `digest` | the names of a query and of its keys; pure |
//! | `check` | the query by which an adapter compares its connection with Forebay's |

pub(crate) mod check;
pub(crate) mod digest;
pub(crate) mod effect;
pub(crate) mod profile;
pub(crate) mod text;
mod tokens;
mod types;

use std::sync::Arc;

use crate::group::invalidation::TableName;
use crate::group::key_types::KeyTypes;
use crate::group::pattern::KeyPattern;
use crate::group::{Feed, GroupConfig, Shape};
use crate::sql::placeholder::Query;
use digest::{KEY_PREFIX, QueryDigest};
use profile::Profile;

/// The beginning of the names of the learned queries' groups.
pub(crate) const NAME_PREFIX: &str = "__forebay__:";

/// The settings of `--queries`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct QueriesConfig {
    /// The primary's URL with the login for learned queries. `None` for the origin's own.
    pub url: Option<String>,
    /// The tables that no learned query may read.
    pub excluded: Vec<TableName>,
}

/// A query that the cluster has admitted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LearnedQuery {
    /// The name of its group. Each admission has another one, so that no rule of an earlier one applies.
    pub name: String,
    pub feed: Feed,
    /// A result of [`text::QueryText::parse`], or of [`Profile::definition_of`] for such a text.
    pub sql: String,
}

impl LearnedQuery {
    pub fn new(sql: String, feed: Feed) -> LearnedQuery {
        LearnedQuery { name: format!("{NAME_PREFIX}{:016x}", rand::random::<u64>()), feed, sql }
    }

    /// `None` if the text is no query.
    pub fn into_group(self) -> Option<GroupConfig> {
        let (profile, sql) = Profile::split(&self.sql);
        let names = Vec::from_iter((1..=Query::parse(sql).ok()?.highest()).map(|number| format!("p{number}")));
        let key = format!("{KEY_PREFIX}{}{{[{}]}}", QueryDigest::of(&self.sql), names.join(","));
        Some(GroupConfig {
            is_auto: true,
            feed: Some(self.feed),
            key_types: Some(KeyTypes::default()),
            profile: profile.map(Arc::new),
            ..GroupConfig::new(self.name, KeyPattern::parse(&key).ok()?, sql, Shape::Rows)
        })
    }
}

impl GroupConfig {
    pub fn is_learned(&self) -> bool {
        is_learned_name(&self.name)
    }
}

/// True for the name of a learned query's group.
pub fn is_learned_name(group: &str) -> bool {
    group.starts_with(NAME_PREFIX)
}

/// The value of a key: one JSON array with the columns and the rows. Only its comma has a line end.
pub(crate) fn join_result(columns: &str, rows: &[u8]) -> Vec<u8> {
    [b"[", columns.as_bytes(), b",\n", rows, b"]"].concat()
}

/// The columns and the rows in the value of a key.
pub fn split_result(value: &[u8]) -> Option<[&[u8]; 2]> {
    let inner = value.strip_prefix(b"[")?.strip_suffix(b"]")?;
    let (columns, rows) = inner.split_at(inner.iter().position(|byte| *byte == b'\n')?);
    Some([columns.strip_suffix(b",")?, &rows[1..]])
}
