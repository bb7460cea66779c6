//! The code that an application needs with redis-server: after a miss, it queries the database and
//! stores the value.

use std::thread;
use std::time::Duration;

use forebay_redis_tests::connection::Connection;
use forebay_redis_tests::reply::Reply;
use sqlx::PgPool;
use sqlx::postgres::PgPoolOptions;
use tokio::runtime::Runtime;

use super::{QUERY, TIMEOUT};

/// The connections of the application. Postgres accepts 100 by default.
pub(super) const POOL: u32 = 90;

/// The pause of a client that waits for the holder of the lock.
pub(super) const RETRY: Duration = Duration::from_millis(20);

pub(super) struct Application {
    pool: PgPool,
    runtime: Runtime,
    takes_lock: bool,
}

impl Application {
    pub(super) fn new(url: &str, takes_lock: bool) -> Application {
        let runtime = Runtime::new().expect("a runtime");
        let options: sqlx::postgres::PgConnectOptions = url.parse().expect("the URL of our own database");
        // The watch of the database counts connections with this name.
        let options = options.application_name("forebay");
        let pool = PgPoolOptions::new().max_connections(POOL).acquire_timeout(TIMEOUT);
        let pool = runtime.block_on(pool.connect_with(options)).expect("our own database accepts a connection");
        Application { pool, runtime, takes_lock }
    }

    /// The value of the key with this number.
    pub(super) fn read(&self, cache: &mut Connection, id: usize) -> Reply {
        let get = format!("GET report:{id}");
        loop {
            let cached = cache.command(&get);
            if !cached.is_nil() {
                return cached;
            }
            if !self.takes_lock {
                return self.load(cache, id);
            }
            if cache.command(&format!("SET lock:{id} 1 NX EX 10")) == Reply::ok() {
                // The former holder of the lock may have stored the value since the miss.
                let cached = cache.command(&get);
                let value = if cached.is_nil() { self.load(cache, id) } else { cached };
                cache.command(&format!("DEL lock:{id}"));
                return value;
            }
            thread::sleep(RETRY);
        }
    }

    fn load(&self, cache: &mut Connection, id: usize) -> Reply {
        let query = sqlx::query_scalar(QUERY).bind(id.to_string()).fetch_one(&self.pool);
        let value: String = self.runtime.block_on(query).expect("our own database answers");
        cache.command(&format!("SET report:{id} '{value}'"));
        Reply::bulk(&value)
    }
}
