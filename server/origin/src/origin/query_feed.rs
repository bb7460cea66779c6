//! Chooses the feed of the learned queries.

use futures_util::FutureExt;
use futures_util::future::BoxFuture;

use crate::config::OriginConfig;
use crate::group::Feed;
use crate::postgres::Catalog;
use crate::session::SessionError;
use crate::sql::quoting::literal;

/// True if the role may read the write-ahead log, and either may create a publication, or an
/// administrator has prepared one.
const MAY_READ_LOG: &str = "
    SELECT to_json(current_setting('wal_level') = 'logical'
        AND (rolsuper OR rolreplication OR coalesce(pg_has_role(to_regrole('rds_replication'), 'USAGE'), false))
        AND (has_database_privilege(current_database(), 'CREATE')
            OR EXISTS (SELECT FROM pg_catalog.pg_publication WHERE pubname = {feed})))
    FROM pg_catalog.pg_roles WHERE rolname = current_user";

/// The best feed for learned queries that Postgres allows.
///
/// # Errors
/// When the primary does not answer.
pub fn feed_for_queries(config: &OriginConfig) -> BoxFuture<'_, Result<Feed, SessionError>> {
    async move {
        if config.tables_use_triggers {
            return Ok(Feed::Notify);
        }
        if crate::model::address(&config.url).is_some() {
            return Ok(Feed::Wal);
        }
        let mut catalog = Catalog::connect(config.feed_url(), config.load_timeout).await?;
        let may_read_log = catalog.json(&MAY_READ_LOG.replace("{feed}", &literal(&config.feed_name))).await;
        catalog.close().await;
        Ok(if may_read_log? { Feed::Wal } else { Feed::Notify })
    }
    .boxed()
}
