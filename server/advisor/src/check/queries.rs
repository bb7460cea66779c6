//! Checks that the logins can cache any learned query, by trying the most promising table.

use std::time::Duration;

use forebay_origin::internals::{Catalog, SessionError, literal};
use forebay_origin::{Diagnostic, LearnedQuery, OriginConfig, feed_for_queries};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;

/// The time limit for each question. A serverless database needs some seconds to wake up.
const TIME_LIMIT: Duration = Duration::from_secs(10);

const PROBLEM: &str = "no query can be cached";

/// An error if the database has tables, but no query on them would be cached.
pub fn check_queries(config: &OriginConfig) -> BoxFuture<'_, Option<Diagnostic>> {
    async move {
        config.queries.as_ref().filter(|_| !config.is_sqlite())?;
        let (reason, hint) = obstacle(config).await.unwrap_or_else(|error| Some((error.to_string(), String::new())))?;
        Some(Diagnostic::unplaced("queries", format!("{PROBLEM}: {reason}"), hint))
    }
    .boxed()
}

/// The reason and a hint.
async fn obstacle(config: &OriginConfig) -> Result<Option<(String, String)>, SessionError> {
    let Some((table, is_readable)) = best_table(config).await? else { return Ok(None) };
    if !is_readable {
        return Ok(Some((
            "the login may read no table".to_owned(),
            "grant it SELECT on the tables to cache".to_owned(),
        )));
    }
    let query = LearnedQuery::new(format!("SELECT 1 FROM {table}"), feed_for_queries(config).await?);
    let (url, feed_origin) = (config.queries_url().to_owned(), Some(config.feed_url().to_owned()));
    let (config, groups) = (OriginConfig { url, feed_origin, ..config.clone() }, Vec::from_iter(query.into_group()));
    let examined = forebay_feed::examine(&config, &groups).await?;
    let first = examined.diagnostics.into_iter().next().filter(|_| !examined.is_unfinished);
    Ok(first.map(|diagnostic| (diagnostic.problem, diagnostic.hint)))
}

/// The table that a feed can follow most probably, and whether the login of the queries may read
/// it.
async fn best_table(config: &OriginConfig) -> Result<Option<(String, bool)>, SessionError> {
    let mut session = Catalog::connect(config.feed_url(), TIME_LIMIT).await?;
    let role: Result<String, _> = session.json("SELECT to_json(current_user::text)").await;
    session.close().await;
    let (role, feed) = (literal(&role?), literal(&config.feed_name));
    let sql = format!(
        "SELECT coalesce((SELECT json_build_array(format('%I.%I', nspname, relname), is_readable)
        FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace s ON s.oid = relnamespace,
            LATERAL (SELECT has_schema_privilege(s.oid, 'USAGE') AND has_any_column_privilege(c.oid, 'SELECT') AS is_readable) rights
        WHERE relkind IN ('r', 'p') AND relpersistence <> 't' AND c.oid >= 16384 AND NOT starts_with(nspname, {feed} || '_')
        ORDER BY is_readable DESC, relrowsecurity, relpersistence <> 'p',
            EXISTS (SELECT FROM pg_catalog.pg_publication_rel JOIN pg_catalog.pg_publication p ON p.oid = prpubid
                WHERE prrelid = c.oid AND pubname = {feed})
            OR EXISTS (SELECT FROM pg_catalog.pg_trigger WHERE tgrelid = c.oid AND starts_with(tgname, {feed} || '_')) DESC,
            pg_has_role({role}, relowner, 'USAGE') DESC,
            EXISTS (SELECT FROM pg_catalog.pg_index WHERE indrelid = c.oid AND indisprimary AND indimmediate) DESC, c.oid
        LIMIT 1), 'null')"
    );
    let mut session = Catalog::connect(config.queries_url(), TIME_LIMIT).await?;
    let table = session.json(&sql).await;
    session.close().await;
    table
}
