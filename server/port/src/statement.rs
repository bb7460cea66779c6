//! A client's statement, as far as the port understands it.
//!
//! | module | content |
//! |---|---|
//! | `effect` | what a text can do to the database and to its session |
//! | `boundary` | recognizes a plain `BEGIN`, `COMMIT` or `ROLLBACK` |
//! | `lift` | turns the values in a text into parameters |
//! | `template` | recognizes a text that was lifted before with other values |
//! | `parameters` | writes the values of a `Bind` into a key |

mod boundary;
pub(crate) mod effect;
mod lift;
pub(crate) mod parameters;
pub(crate) mod template;

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, LazyLock};
use std::time::Instant;

use bytes::Bytes;
use forebay_origin::{ConflictScanner, MAX_TEXT, is_select, tokens};
use parking_lot::Mutex;

use crate::cluster::facts::Knowledge;
use crate::session::History;
use crate::texts::Texts;
use boundary::Boundary;
use effect::Effect;
use template::LiftedRead;

/// The estimated bytes of a statement besides its texts.
const BYTES_BESIDE_TEXT: usize = 512;

const DATABASE: &[u8] = b"database";

static UNKNOWN: LazyLock<Arc<Statement>> = LazyLock::new(|| Arc::new(Statement::with(Effect::unknown(), 0)));

/// The text of a `Query` or a `Parse`.
pub(crate) struct Statement {
    pub(crate) effect: Effect,
    /// The [`Knowledge::hazards_serial`] with which the effect was found.
    hazards_serial: u64,
    /// `None` unless the cache may have results for it.
    pub(crate) read: Option<Read>,
    pub(crate) boundary: Option<Boundary>,
    /// The text, if the feed may have to step aside for it.
    pub(crate) ddl: Option<Box<str>>,
    /// Postgres' description of this statement on this connection.
    pub(crate) description: Mutex<Description>,
}

/// One SELECT with a FROM.
pub(crate) struct Read {
    pub(crate) lifted: LiftedRead,
    /// The state of the session at the `Parse`.
    pub(crate) parsed_in: Option<History>,
    pub(crate) parsed_at: Instant,
    /// The position of the last barrier before that.
    pub(crate) parsed_after: u64,
    /// True if its hits need not become the [witness](crate::texts::Witness) of its text.
    pub(crate) has_witness: AtomicBool,
    /// True if Postgres has not given it the description with which the port has answered its `Parse`.
    pub(crate) is_outdated: AtomicBool,
}

#[derive(Clone, Default)]
pub(crate) struct Description {
    /// The types of the parameters. Empty until the client has asked for them.
    pub(crate) parameters: Vec<u32>,
    /// The body of its `RowDescription`, with the format code of text.
    pub(crate) columns: Option<Bytes>,
}

/// The surroundings in which a text is read.
#[derive(Clone, Copy)]
pub(crate) struct Reader<'r> {
    pub(crate) texts: &'r Texts,
    pub(crate) knowledge: Option<&'r Knowledge>,
    pub(crate) history: Option<History>,
    pub(crate) position: u64,
    /// False if the client's encoding or `standard_conforming_strings` may move the end of a
    /// string.
    pub(crate) has_standard_strings: bool,
}

impl Statement {
    /// A statement that may do anything.
    pub(crate) fn unknown() -> Arc<Statement> {
        Arc::clone(&UNKNOWN)
    }

    /// `types` has the oids that the client has given its first parameters.
    pub(crate) fn read(sql: &[u8], types: &[u32], reader: Reader<'_>) -> Arc<Statement> {
        let is_certain = |sql: &&str| reader.has_standard_strings || sql.is_ascii() && !sql.contains('\\');
        let Some(text) = str::from_utf8(sql).ok().filter(is_certain) else { return Statement::unknown() };
        let serial = reader.knowledge.map_or(0, |knowledge| knowledge.hazards_serial);
        let of_read = |lifted| {
            let ((has_witness, is_outdated), Reader { history, position, .. }) = (Default::default(), reader);
            let read = Some(Read {
                lifted,
                parsed_in: history,
                parsed_at: Instant::now(),
                parsed_after: position,
                has_witness,
                is_outdated,
            });
            Arc::new(Statement { read, ..Statement::with(Effect::read(), serial) })
        };
        let (templates, fits) = (&reader.texts.templates, sql.len() <= MAX_TEXT);
        if let Some(lifted) = fits.then(|| templates.find(text, types)).flatten() {
            return of_read(lifted);
        }
        let Ok(tokens) = tokens(text) else { return Statement::unknown() };
        if fits && is_select(&tokens) && tokens.iter().any(|token| token.is("from")) {
            return of_read(templates.lift(text, &tokens, types, reader.texts));
        }
        let effect = Effect::of(&tokens, reader.knowledge.map(|knowledge| &*knowledge.hazards));
        let boundary = Boundary::of(text, &tokens).filter(|_| types.is_empty());
        Arc::new(Statement {
            boundary,
            ddl: effect.migrates.then(|| ddl(sql)).flatten(),
            ..Statement::with(effect, serial)
        })
    }

    /// A statement on a connection that is only relayed. It may still be about the cached database.
    pub(crate) fn of_other_database(sql: &[u8]) -> Arc<Statement> {
        let names_database = sql.windows(DATABASE.len()).any(|word| word.eq_ignore_ascii_case(DATABASE));
        match names_database.then(|| ddl(sql)).flatten() {
            None => Statement::unknown(),
            ddl => Arc::new(Statement { ddl, ..Statement::with(Effect::unknown(), 0) }),
        }
    }

    fn with(effect: Effect, hazards_serial: u64) -> Statement {
        Statement { effect, hazards_serial, read: None, boundary: None, ddl: None, description: Mutex::default() }
    }

    /// The statement of a portal whose parameters give settings their values. `None` if these are unknown.
    pub(crate) fn bound(&self, values: Option<&[u8]>) -> Option<Arc<Statement>> {
        Some(Arc::new(Statement::with(self.effect.bound(values?), self.hazards_serial)))
    }

    /// True if it may now run code that its effect does not account for.
    #[inline]
    pub(crate) fn is_hazardous(&self, knowledge: Option<&Knowledge>) -> bool {
        match (&self.read, knowledge) {
            (_, None) => self.effect.shows,
            (Some(read), Some(knowledge)) => read.lifted.text.has_hazard(knowledge),
            (None, Some(knowledge)) => self.effect.shows && knowledge.hazards_serial != self.hazards_serial,
        }
    }

    /// Takes the types of the parameters from a statement of the same transaction, if it has the
    /// same text.
    pub(crate) fn inherit_types(&self, former: &Statement) {
        let text = |statement: &Statement| statement.read.as_ref().map(|read| Arc::as_ptr(&read.lifted.text));
        if text(self).is_some() && text(self) == text(former) {
            let types = former.description.lock().parameters.clone();
            self.description.lock().parameters = types;
            let has_witness = former.read.as_ref().is_some_and(|read| read.has_witness.load(Relaxed));
            self.read.iter().for_each(|read| read.has_witness.store(has_witness, Relaxed));
        }
    }

    /// The bytes that it keeps alive.
    pub(crate) fn weight(&self) -> usize {
        // The description of a read is about as long as its text.
        let of_read = self.read.as_ref().map_or(0, |read| 2 * read.lifted.text.sql.len() + read.lifted.values.len());
        let text = self.ddl.as_ref().or_else(|| self.boundary.as_ref()?.begin.as_ref());
        BYTES_BESIDE_TEXT + of_read + text.map_or(0, |text| text.len())
    }
}

fn ddl(sql: &[u8]) -> Option<Box<str>> {
    str::from_utf8(sql).ok().filter(|sql| ConflictScanner::matters(sql)).map(Box::from)
}
