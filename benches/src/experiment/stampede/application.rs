//! The code by which an application gets a value. With redis-server, it queries the database after
//! a miss, and stores the value.

use std::io;
use std::time::Duration;

use forebay_redis_tests::load::herd::AsyncConnection;
use forebay_redis_tests::reply::Reply;
use sqlx::PgPool;
use sqlx::postgres::{PgConnectOptions, PgPoolOptions};

use super::{QUERY, TIMEOUT};

/// The application's connections to the database. Postgres accepts 100 by default.
pub(super) const POOL: u32 = 90;

/// The pause of a client that waits for the holder of the lock.
pub(super) const RETRY: Duration = Duration::from_millis(20);

#[derive(Clone)]
pub(super) enum Application {
    ReadThrough,
    CacheAside(PgPool),
    CacheAsideWithLock(PgPool),
}

/// The application's pool. Call it within the runtime of the clients.
pub(super) fn pool(url: &str) -> PgPool {
    let options: PgConnectOptions = url.parse().expect("the URL of our own database");
    // The watch of the database counts connections with this name.
    PgPoolOptions::new()
        .max_connections(POOL)
        .acquire_timeout(TIMEOUT)
        .connect_lazy_with(options.application_name("forebay"))
}

impl Application {
    /// The value of the key with this number.
    pub(super) async fn read(&self, cache: &mut AsyncConnection, id: usize) -> io::Result<Reply> {
        let (key, lock) = (format!("report:{id}"), format!("lock:{id}"));
        loop {
            let cached = cache.call(&["GET", &key]).await?;
            let pool = match self {
                _ if !cached.is_nil() => return Ok(cached),
                Application::ReadThrough => return Ok(cached),
                Application::CacheAside(pool) => return load(pool, cache, &key, id).await,
                Application::CacheAsideWithLock(pool) => pool,
            };
            if cache.call(&["SET", &lock, "1", "NX", "EX", "10"]).await? == Reply::ok() {
                // The former holder of the lock may have stored the value since the miss.
                let cached = cache.call(&["GET", &key]).await?;
                let value = if cached.is_nil() { load(pool, cache, &key, id).await? } else { cached };
                cache.call(&["DEL", &lock]).await?;
                return Ok(value);
            }
            tokio::time::sleep(RETRY).await;
        }
    }
}

async fn load(pool: &PgPool, cache: &mut AsyncConnection, key: &str, id: usize) -> io::Result<Reply> {
    let value: String =
        sqlx::query_scalar(QUERY).bind(id.to_string()).fetch_one(pool).await.map_err(io::Error::other)?;
    cache.call(&["SET", key, &value]).await?;
    Ok(Reply::bulk(&value))
}
