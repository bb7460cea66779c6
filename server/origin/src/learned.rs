//! Learned queries: the groups behind the Postgres port and `FOREBAY.QUERY`.
//!
//! A learned query is a group whose key has an array, and whose rules are derived. Unlike a
//! *declared* group, it comes from a client's text. So it has a login of its own, and no list of
//! groups or keys shows it.
//!
//! | module | content |
//! |---|---|
//! | `text`, `tokens` | from a client's text to the group's query; pure |
//! | `effect` | whether a text only reads |
//! | `types` | the types that a client can name |
//! | `digest` | the names of a query and of its keys; pure |
//! | `session`, `profile` | the facts of a client's connection, and those that become a part of its queries |
//! | `inputs` | the role and the custom settings that a query reads; pure |
//! | `clock` | the comparisons with the clock, and the interval in which a result is exact; pure |
//! | `wire_result` | the value of a key of the Postgres port; pure |

pub(crate) mod clock;
pub(crate) mod digest;
pub(crate) mod effect;
pub(crate) mod inputs;
pub(crate) mod profile;
pub(crate) mod session;
pub(crate) mod text;
pub(crate) mod tokens;
pub(crate) mod types;
pub(crate) mod wire_result;

use std::sync::Arc;

use crate::exclusions::Exclusions;
use crate::group::key_types::KeyTypes;
use crate::group::kind::GroupKind;
use crate::group::pattern::KeyPattern;
use crate::group::{Feed, GroupConfig, Shape};
use crate::sql::placeholder::Query;
use digest::{KEY_PREFIX, QueryDigest};
use profile::Profile;

/// The beginning of the names of the learned queries' groups.
pub(crate) const NAME_PREFIX: &str = "__forebay__:";

/// The settings of learned queries.
#[derive(Debug, Clone, Default)]
pub struct QueriesConfig {
    /// The primary's URL with the login for learned queries. `None` for the origin's own.
    pub url: Option<String>,
    /// The tables and columns that no learned query may read: [`crate::OriginConfig::exclusions`].
    pub exclusions: Arc<Exclusions>,
    /// True with `--queries`. Otherwise only the node's own Postgres port reaches the queries.
    pub is_open: bool,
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
        let elements = Query::parse(sql).ok()?.highest() + profile.as_ref().map_or(0, |it| it.input_names().count());
        let names = Vec::from_iter((1..=elements).map(|number| format!("p{number}")));
        let key = format!("{KEY_PREFIX}{}{{[{}]}}", QueryDigest::of(&self.sql), names.join(","));
        Some(GroupConfig {
            kind: GroupKind::Learned,
            is_auto: true,
            feed: Some(self.feed),
            key_types: Some(KeyTypes::default()),
            profile: profile.map(Arc::new),
            ..GroupConfig::new(self.name, KeyPattern::parse(&key).ok()?, sql, Shape::Rows)
        })
    }
}

impl GroupConfig {
    /// The [`LearnedQuery::sql`] of a learned query's group.
    pub fn definition(&self) -> std::borrow::Cow<'_, str> {
        self.profile.as_ref().map_or(self.load.as_str().into(), |profile| profile.definition_of(&self.load).into())
    }
}

/// True for the names that only learned queries get, so that no declared group collides with one. A
/// group that exists has a [`GroupKind`].
pub fn is_reserved_name(group: &str) -> bool {
    group.starts_with(NAME_PREFIX)
}

/// The value of a key of `FOREBAY.QUERY`: one JSON array with the columns and the rows. Only its
/// comma has a line end.
pub(crate) fn join_result(columns: &str, rows: &[u8]) -> Vec<u8> {
    [b"[", columns.as_bytes(), b",\n", rows, b"]"].concat()
}

/// The columns and the rows in the value of a key.
pub fn split_result(value: &[u8]) -> Option<[&[u8]; 2]> {
    let inner = value.strip_prefix(b"[")?.strip_suffix(b"]")?;
    let (columns, rows) = inner.split_at(inner.iter().position(|byte| *byte == b'\n')?);
    Some([columns.strip_suffix(b",")?, &rows[1..]])
}
