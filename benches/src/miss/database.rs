//! The Postgres that all routes use, with its tables and their statements.

use forebay_test_postgres::{PoolMode, TestPgBouncer, TestPostgres};
use tokio::runtime::Runtime;

use super::keys::KeyType;
use super::plan::Route;
use crate::failure::Failure;
use crate::processor::ProcessId;

/// The name of the database.
pub(super) const NAME: &str = "postgres";

/// The space of a row and its index entry in `shared_buffers`, with a margin for updates.
const ROW_BYTES: usize = 256;

/// The part of `shared_buffers` for everything except the tables: Postgres' default size.
const SPARE_MEGABYTES: usize = 128;

/// Enough for the clients, the pools of two nodes, and PgBouncer's pools.
const CONNECTIONS_MAX: &str = "200";

/// Settings that keep background work and one-time costs out of the turns.
const SETTINGS: [(&str, &str); 6] = [
    ("shared_preload_libraries", ""),
    ("autovacuum", "off"),
    ("checkpoint_timeout", "1d"),
    ("max_wal_size", "32GB"),
    // Otherwise the first route that changes a page pays for logging all of it.
    ("full_page_writes", "off"),
    ("max_connections", CONNECTIONS_MAX),
];

/// The rows that [`touch_pages`] reads. A page fault maps 64 KiB, so 2 M rows need 5,000 faults.
const TOUCHED_ROWS: usize = 15_000;

/// The value of every write.
pub(super) const WRITTEN: &str = r#"{"name":"Product number 0000000","price":19.99,"stock":7,"active":true}"#;

pub(super) struct Database {
    postgres: TestPostgres,
    runtime: Runtime,
}

impl Database {
    /// Starts Postgres with a table for each type of key. The tables are in `shared_buffers`.
    pub(super) fn start(rows: usize, keys: &[KeyType]) -> Result<Database, Failure> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(Failure::Client)?;
        let buffers = format!("{}MB", SPARE_MEGABYTES + ((rows * keys.len() * ROW_BYTES) >> 20));
        let settings = [&SETTINGS[..], &[("shared_buffers", &buffers)]].concat();
        let database = Database { postgres: runtime.block_on(TestPostgres::start_with(&settings)), runtime };
        database.sql("CREATE EXTENSION pg_prewarm")?;
        for route in Route::NODES {
            database.sql(&format!("CREATE ROLE {} LOGIN SUPERUSER", role(route)))?;
        }
        for &key in keys {
            database.create_table(key, rows)?;
        }
        database.sql("CHECKPOINT")?;
        Ok(database)
    }

    pub(super) fn start_pooler(&self) -> TestPgBouncer {
        let settings = [("max_client_conn", CONNECTIONS_MAX)];
        self.runtime.block_on(TestPgBouncer::start_with(&self.postgres, PoolMode::Transaction, &settings))
    }

    pub(super) fn port(&self) -> u16 {
        self.postgres.port()
    }

    pub(super) fn processes(&self) -> Vec<ProcessId> {
        self.postgres.processes()
    }

    /// Ends the sessions of a node that has stopped, and drops its replication slot.
    pub(super) fn remove_feed(&self, route: Route) -> Result<(), Failure> {
        let role = role(route);
        self.sql(&format!(
            "SELECT pg_terminate_backend(pid, 10000) FROM pg_stat_activity WHERE usename = '{role}';
             SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name ^@ '{role}'"
        ))
    }

    /// The free space in each page lets the first update of a row cost the same as later ones.
    fn create_table(&self, key: KeyType, rows: usize) -> Result<(), Failure> {
        let (table, id) = (key.table(), key.expression());
        self.sql(&format!(
            "CREATE TABLE {table} WITH (fillfactor = 90) AS
             SELECT {id} AS id, 'Product number ' || lpad(n::text, 7, '0') AS name,
                    (n % 10000 / 100.0)::numeric(8, 2) AS price, n % 1000 AS stock, n % 7 > 0 AS active
             FROM generate_series(0, {rows} - 1) AS n;
             ALTER TABLE {table} ADD PRIMARY KEY (id)"
        ))?;
        self.sql(&format!("VACUUM (FREEZE, ANALYZE) {table}"))?;
        self.sql(&format!("SELECT pg_prewarm('{table}'), pg_prewarm('{table}_pkey')"))
    }

    fn sql(&self, text: &str) -> Result<(), Failure> {
        self.runtime.block_on(self.postgres.try_sql(NAME, text)).map(drop).map_err(Failure::Sql)
    }
}

/// The role of a route's node, and the name of its feed. Postgres shows the role in the titles of
/// the node's backends.
pub(super) fn role(route: Route) -> String {
    format!("node_{route}").to_lowercase()
}

/// The group's `load`, and the direct query.
pub(super) fn load(key: KeyType) -> String {
    format!("SELECT * FROM {} WHERE id = $1", key.table())
}

/// The query of cache-aside.
pub(super) fn load_json(key: KeyType) -> String {
    format!("SELECT row_to_json(t) FROM {} AS t WHERE id = $1", key.table())
}

/// The group's `save`, and the direct UPDATE.
pub(super) fn save(key: KeyType) -> String {
    let columns = "name = $2::jsonb ->> 'name', stock = ($2::jsonb ->> 'stock')::int";
    format!("UPDATE {} SET {columns} WHERE id = $1", key.table())
}

/// A query that reads rows all over the table. A new backend takes a page fault for each part of
/// `shared_buffers` that it first reads, and 50 backends would take them during all rounds.
pub(super) fn touch_pages(key: KeyType, rows: usize) -> String {
    let (table, id, step) = (key.table(), key.expression(), rows.div_ceil(TOUCHED_ROWS));
    format!("SELECT sum((SELECT stock FROM {table} WHERE id = {id})) FROM generate_series(0, {rows} - 1, {step}) AS n")
}
