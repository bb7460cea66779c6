//! Scans and writes the text of SQL statements, for Postgres and SQLite.

pub(crate) mod migration;
pub(crate) mod placeholder;
pub(crate) mod quoting;
pub(crate) mod search_path;
