//! Notices that the tables of a database have changed.
//!
//! A version can return: after a table was created and dropped, the catalog is as before. So a
//! listing reads its own version, in the statement that finds the tables. A version from just before
//! the listing would hide the end of a table that was created in between.

use crc::{CRC_64_XZ, Crc};
use forebay_origin::internals::{Catalog, SessionError};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;

use super::relation::Relation;
use super::{CATALOGUE_TIMEOUT, sqlite};

/// A text that changes when a transaction ends.
const SNAPSHOT: &str = "SELECT to_json(pg_catalog.pg_current_snapshot()::text)";

/// A text that changes with the tables of users, their columns, keys, rights and policies.
pub(super) const VERSION: &str = "
    WITH own AS (SELECT oid, xmin FROM pg_catalog.pg_class WHERE oid >= 16384 AND relkind IN ('r', 'p') AND relpersistence <> 't')
    SELECT concat_ws(' ', count(*), sum(xmin::text::int8)) FROM (
        SELECT xmin FROM own
        UNION ALL SELECT a.xmin FROM pg_catalog.pg_attribute a JOIN own ON attrelid = own.oid WHERE attnum > 0
        UNION ALL SELECT i.xmin FROM pg_catalog.pg_index i JOIN own ON indrelid = own.oid WHERE indisprimary
        UNION ALL SELECT xmin FROM pg_catalog.pg_policy
        UNION ALL SELECT xmin FROM pg_catalog.pg_inherits
        UNION ALL SELECT xmin FROM pg_catalog.pg_publication_rel
        UNION ALL SELECT xmin FROM pg_catalog.pg_namespace WHERE nspname !~ '^pg_'
    ) versions";

/// Asks the primary for the version of its tables. It keeps a connection open.
#[derive(Debug)]
pub struct TablesWatch {
    url: String,
    session: Option<Catalog>,
    /// The last snapshot, and the version right after it.
    known: Option<(String, String)>,
}

impl TablesWatch {
    /// Connects at the first question.
    pub fn new(url: &str) -> TablesWatch {
        TablesWatch { url: url.to_owned(), session: None, known: None }
    }

    /// Closes the connection, which may lead to a former primary.
    pub fn disconnect(&mut self) {
        (self.session, self.known) = (None, None);
    }

    /// A text that changes when [`super::serve_tables`] may have another result. `None` if the database
    /// does not answer.
    pub fn version(&mut self) -> BoxFuture<'_, Option<String>> {
        async move { tokio::time::timeout(CATALOGUE_TIMEOUT, self.ask()).await.ok()?.ok() }.boxed()
    }

    async fn ask(&mut self) -> Result<String, SessionError> {
        if self.url.starts_with("sqlite:") {
            return Ok(sqlite_version(&sqlite::relations(&self.url, CATALOGUE_TIMEOUT).await?));
        }
        let mut session = match self.session.take() {
            Some(session) => session,
            None => Catalog::connect(&self.url, CATALOGUE_TIMEOUT).await?,
        };
        let snapshot: String = session.json(SNAPSHOT).await?;
        let version = match self.known.take().filter(|(known, _)| *known == snapshot) {
            Some((_, version)) => version,
            None => session.json(&format!("SELECT to_json(({VERSION}))")).await?,
        };
        (self.session, self.known) = (Some(session), Some((snapshot, version.clone())));
        Ok(version)
    }
}

/// The version of an SQLite file with these tables.
pub(super) fn sqlite_version(relations: &[Relation]) -> String {
    Crc::<u64>::new(&CRC_64_XZ).checksum(format!("{relations:?}").as_bytes()).to_string()
}
