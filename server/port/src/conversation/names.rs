//! The prepared statements and the portals of a connection, by their names.
//!
//! **Invariant.** *A name has the statement that it has at Postgres, or none.* A name without a
//! statement is safe, because its effect is unknown. So in doubt, and beyond the limits, a name is
//! forgotten.

use std::collections::HashMap;
use std::sync::Arc;

use foldhash::fast::RandomState;

use crate::statement::Statement;

/// The most bytes that the named statements of one connection keep alive.
const MAX_BYTES: usize = 4 << 20;

/// The most named portals. At this limit, all are forgotten.
const MAX_PORTALS: usize = 64;

#[derive(Default)]
pub(super) struct Names {
    statements: HashMap<Box<[u8]>, Arc<Statement>, RandomState>,
    bytes: usize,
    portals: HashMap<Box<[u8]>, Arc<Statement>, RandomState>,
    unnamed_statement: Option<Arc<Statement>>,
    unnamed_portal: Option<Arc<Statement>>,
    /// The difference between the client's unnamed statement and that at Postgres, after a hit.
    pub(super) owed_statement: Owed,
    pub(super) owed_portal: Owed,
}

/// The messages that Postgres needs before the client uses an unnamed statement or portal.
#[derive(Default)]
pub(super) enum Owed {
    #[default]
    Nothing,
    /// A `Close`, because the client has none any more.
    Close,
    /// The messages that the port has answered.
    Messages(Vec<u8>),
}

impl Names {
    #[inline]
    pub(super) fn statement(&self, name: &[u8]) -> Option<&Arc<Statement>> {
        if name.is_empty() { self.unnamed_statement.as_ref() } else { self.statements.get(name) }
    }

    #[inline]
    pub(super) fn portal(&self, name: &[u8]) -> Option<&Arc<Statement>> {
        if name.is_empty() { self.unnamed_portal.as_ref() } else { self.portals.get(name) }
    }

    /// True if a statement with this name would be remembered.
    pub(super) fn can_add(&self, name: &[u8], statement: &Statement) -> bool {
        !self.statements.contains_key(name) && self.bytes + statement.weight() <= MAX_BYTES
    }

    /// Postgres refuses a second statement of the same name, so that one is forgotten.
    #[inline]
    pub(super) fn set_statement(&mut self, name: &[u8], statement: Option<Arc<Statement>>) {
        if name.is_empty() {
            self.unnamed_statement = statement;
        } else if let Some(former) = self.statements.remove(name) {
            self.bytes -= former.weight();
        } else if let Some(statement) = statement.filter(|it| self.bytes + it.weight() <= MAX_BYTES) {
            self.bytes += statement.weight();
            self.statements.insert(name.into(), statement);
        }
    }

    #[inline]
    pub(super) fn set_portal(&mut self, name: &[u8], statement: Option<Arc<Statement>>) {
        if name.is_empty() {
            self.unnamed_portal = statement;
        } else if let Some(statement) = statement {
            if self.portals.len() >= MAX_PORTALS {
                self.portals.clear();
            }
            self.portals.insert(name.into(), statement);
        } else {
            self.portals.remove(name);
        }
    }

    pub(super) fn forget_named_statements(&mut self) {
        (self.statements, self.bytes) = Default::default();
    }

    /// A transaction's end closes its portals.
    #[inline]
    pub(super) fn end_transaction(&mut self) {
        (self.unnamed_portal, self.owed_portal) = Default::default();
        self.portals.clear();
    }
}
