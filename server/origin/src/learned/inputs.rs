//! The parts of a client's session that policies, views and functions read.
//!
//! The feed refuses a query whose profile lacks one of them, and names them. The port then offers
//! the query again with them. Its loads run as the client's role, and the values of the settings
//! are the last elements of each key.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::connect::settings::OF_EXTENSIONS;
use crate::sql::quoting::literal;

/// The most settings of all queries at a port. One call of `json_build_object` reads them.
pub const MAX_INPUTS: usize = 48;

const MAX_NAME_BYTES: usize = 128;

/// The custom settings that a query reads. Even without any, the query depends on its role.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SessionInputs {
    /// Each name, with true if the query does not tell an unset value from an empty one. A load
    /// cannot unset a value, so Postgres answers the other queries while theirs is unset or empty.
    pub settings: BTreeMap<String, bool>,
}

impl SessionInputs {
    /// True for a name in lower case that belongs to the application.
    pub fn is_custom(name: &str) -> bool {
        let is_plain = name.bytes().all(|sign| matches!(sign, b'a'..=b'z' | b'0'..=b'9' | b'_' | b'.'));
        let is_known = name.starts_with("forebay.") || OF_EXTENSIONS.iter().any(|(known, _)| *known == name);
        is_plain && name.contains('.') && name.len() <= MAX_NAME_BYTES && !is_known
    }

    pub fn add(&mut self, name: &str, may_be_empty: bool) {
        *self.settings.entry(name.to_owned()).or_insert(true) &= may_be_empty;
    }

    /// True if keys with these inputs tell apart all sessions that differ in the `needed` ones.
    pub fn covers(&self, needed: &SessionInputs) -> bool {
        needed
            .settings
            .iter()
            .all(|(name, may_be_empty)| self.settings.get(name).is_some_and(|own| own <= may_be_empty))
    }

    pub fn is_valid(&self) -> bool {
        self.settings.len() <= MAX_INPUTS && self.settings.keys().all(|name| SessionInputs::is_custom(name))
    }

    /// A statement that gives the settings the values of its parameters, until the end of its
    /// transaction. It returns no row.
    pub(crate) fn statement(&self) -> String {
        let set = |(name, number): (&String, usize)| {
            format!(" OR pg_catalog.set_config({}, ${number}, true) IS NULL", literal(name))
        };
        format!("SELECT WHERE false{}", String::from_iter(self.settings.keys().zip(1..).map(set)))
    }
}
