//! The statements that a session keeps prepared if no pooler shares it. This saves the database the
//! work of parsing and planning them each time.

use std::hash::{BuildHasher, Hash, RandomState};
use std::sync::LazyLock;
use std::time::Instant;

use foldhash::HashMap;

/// The most prepared statements of a session, because each takes memory of the server. A group has
/// up to eight. Further statements are unnamed.
const MOST_STATEMENTS: usize = 1024;

/// The format codes of parameters and columns.
pub(super) const TEXT: i16 = 0;
pub(super) const BINARY: i16 = 1;

/// Makes names that no other process uses, in case a pooler shares the session unnoticed.
static NAMES: LazyLock<RandomState> = LazyLock::new(RandomState::new);

/// SQL with parameters, and its name in every session.
#[derive(Debug)]
pub(crate) struct Statement {
    pub(super) sql: String,
    pub(super) name: String,
    pub(super) id: u64,
    /// The format code of each parameter, or one for all.
    pub(super) formats: Vec<i16>,
    /// The format code of each column. Empty for text.
    pub(super) result_formats: Vec<i16>,
}

/// The statements that a session has prepared, by their ids.
#[derive(Debug, Default)]
pub(super) struct Prepared(HashMap<u64, Preparation>);

#[derive(Debug)]
struct Preparation {
    /// A time before the session sent the statement's SQL.
    sent_at: Instant,
    /// For a load, the time of its last checked analysis, as Postgres prints it ([`super::load`]).
    checked: Option<Box<[u8]>>,
}

impl Statement {
    pub(crate) fn new(sql: String) -> Self {
        Statement::for_schema(sql, ())
    }

    /// A statement whose name also depends on `schema`, the facts for which it was made.
    pub(super) fn for_schema(sql: String, schema: impl Hash) -> Self {
        let id = NAMES.hash_one((&sql, schema));
        Statement { sql, name: format!("forebay_{id:016x}"), id, formats: vec![BINARY], result_formats: Vec::new() }
    }
}

impl Prepared {
    pub(super) fn has(&self, id: u64) -> bool {
        self.0.contains_key(&id)
    }

    pub(super) fn has_room(&self) -> bool {
        self.0.len() < MOST_STATEMENTS
    }

    pub(super) fn add(&mut self, id: u64, sent_at: Instant) {
        self.0.entry(id).or_insert(Preparation { sent_at, checked: None });
    }

    /// Forgets a statement unless it was prepared after `time`. Its next run prepares it again.
    pub(super) fn remove_unless_newer(&mut self, id: u64, time: Instant) {
        if self.0.get(&id).is_some_and(|preparation| preparation.sent_at <= time) {
            self.remove(id);
        }
    }

    pub(super) fn remove(&mut self, id: u64) {
        self.0.remove(&id);
    }

    /// The time of the statement's last checked analysis.
    pub(super) fn checked(&self, id: u64) -> Option<&[u8]> {
        self.0.get(&id)?.checked.as_deref()
    }

    pub(super) fn set_checked(&mut self, id: u64, analysed_at: &[u8]) {
        if let Some(preparation) = self.0.get_mut(&id) {
            preparation.checked = Some(analysed_at.into());
        }
    }
}
