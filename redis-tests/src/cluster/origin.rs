//! A Postgres behind a cluster. The tests count the keys that the cluster loads from it, and
//! compute the hit ratio.

use std::fmt;
use std::time::{Duration, Instant};

use crate::connection::Connection;
use crate::database::Database;
use crate::load::{Load, LoadOptions};

/// Keys in one MGET when the cache is warmed.
const WARMED_AT_ONCE: u32 = 100;

/// Groups that read through to the database. Their values are those that the clients of a [`Load`]
/// expect.
pub const GROUPS: &str = r#"
[[group]]
name = "product"
key = "product:{id}"
load = "SELECT 'value of product:' || id FROM products WHERE id = $1"
as = "string"

[[group]]
name = "price"
key = "price:{id}"
load = "SELECT 'value of price:' || id FROM prices WHERE id = $1"
as = "string"
ttl = "4s"
ttl_jitter = 0.5
"#;

/// The table with the values that a [`Load`] reads.
#[derive(Clone, Copy, Debug)]
pub enum Table {
    /// `products`: a key is loaded once, and again only after the cluster has lost it.
    Lasting,
    /// `prices`: a key expires after a few seconds, which causes a steady rate of queries.
    Expiring,
}

impl Table {
    /// A part of the loading statement that occurs in no other statement.
    fn loading(self) -> &'static str {
        match self {
            Self::Lasting => "FROM products",
            Self::Expiring => "FROM prices",
        }
    }
}

/// A database. Each table has one row for each key that a [`Load`] reads.
pub struct OriginDatabase {
    pub database: Database,
    keys: u32,
}

/// Reads and loads between two measurements.
#[derive(Clone, Copy, Debug)]
pub struct Interval {
    pub took: Duration,
    /// Reads with a correct reply.
    pub reads: u64,
    /// Keys that were loaded.
    pub loads: u64,
    /// Statements that loaded these keys.
    pub queries: u64,
}

impl OriginDatabase {
    /// Starts a database with a row for each key that clients with these options read.
    pub fn start(options: &LoadOptions) -> Self {
        let last = options.keys - 1;
        let table = |name: &str| {
            format!("CREATE TABLE {name} (id int PRIMARY KEY); INSERT INTO {name} SELECT generate_series(0, {last});")
        };
        Self { database: Database::start(&[table("products"), table("prices")].concat()), keys: options.keys }
    }

    /// Reads every key of the group `product` once, so that the cluster stores it.
    ///
    /// # Panics
    /// When a key has no value.
    pub fn warm(&self, connection: &mut Connection) {
        for first in (0..self.keys).step_by(WARMED_AT_ONCE as usize) {
            let keys = first..self.keys.min(first + WARMED_AT_ONCE);
            let request = ["MGET".to_owned()].into_iter().chain(keys.map(|key| format!("product:{key}")));
            let reply = connection.command(&request.collect::<Vec<_>>().join(" "));
            let is_complete = reply.items().is_some_and(|values| values.iter().all(|value| value.text().is_some()));
            assert!(is_complete, "products {first} and after: {reply}");
        }
    }

    /// Starts to count the clients' reads, and the keys that the cluster loads from the table.
    pub fn watch<'a>(&'a self, table: Table, load: &'a Load) -> HitWatch<'a> {
        let mut watch = HitWatch { origin: self, table, load, looked: Instant::now(), reads: 0, loads: 0, queries: 0 };
        watch.interval();
        watch
    }
}

/// Counts reads and loads between calls of [`Self::interval`].
pub struct HitWatch<'a> {
    origin: &'a OriginDatabase,
    table: Table,
    load: &'a Load,
    looked: Instant,
    reads: u64,
    loads: u64,
    queries: u64,
}

impl HitWatch<'_> {
    /// The counts since the last call.
    pub fn interval(&mut self) -> Interval {
        let database = &self.origin.database;
        let loading = self.table.loading();
        let (reads, loads, queries) =
            (self.load.right_reads(), database.loaded_rows(loading), database.statement_count(loading));
        let interval = Interval {
            took: self.looked.elapsed(),
            reads: reads - self.reads,
            loads: loads - self.loads,
            queries: queries - self.queries,
        };
        (self.looked, self.reads, self.loads, self.queries) = (Instant::now(), reads, loads, queries);
        interval
    }
}

impl Interval {
    /// The share of reads that needed no load.
    pub fn hit_ratio(&self) -> f64 {
        1.0 - self.loads as f64 / self.reads.max(1) as f64
    }

    /// Queries per second.
    pub fn queries_per_second(&self) -> f64 {
        self.queries as f64 / self.took.as_secs_f64()
    }
}

impl fmt::Display for Interval {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { took, reads, loads, queries } = self;
        let hits = self.hit_ratio() * 100.0;
        write!(f, "{hits:.3} % hits ({reads} reads, {loads} keys loaded by {queries} queries in {took:.1?})")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::nodes::{Cluster, ClusterOptions};

    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: several loopback addresses")]
    fn loads_are_counted_by_key_and_by_query() {
        let options = LoadOptions { clients: 4, keys: 50, ..LoadOptions::default() };
        let origin = OriginDatabase::start(&options);
        let alone = ClusterOptions { nodes: 1, ..ClusterOptions::default() };
        let mut cluster = Cluster::prepare(alone.in_front_of(&origin.database.url(), GROUPS));
        cluster.nodes[0].restart();
        let prices = Load::start(&LoadOptions { reads: "price".to_owned(), ..options.clone() }, &cluster.addresses());
        let products = Load::start(&options, &cluster.addresses());
        let mut watch = origin.watch(Table::Lasting, &products);
        origin.warm(&mut cluster.nodes[0].connect());
        products.await_right(400, Duration::from_secs(20));
        // Some keys may have been read and loaded before the watch began.
        let first = watch.interval();
        assert!(first.loads <= 50 && first.queries <= first.loads, "{first}");
        products.await_right(400, Duration::from_secs(20));
        let warm = watch.interval();
        assert!(warm.loads == 0 && warm.reads > 200 && warm.hit_ratio() == 1.0, "{warm}");

        // Prices expire, so they are loaded again and again.
        let mut watch = origin.watch(Table::Expiring, &prices);
        let mut loads = 0;
        let is_reloaded = crate::process::eventually(Duration::from_secs(60), || {
            loads += watch.interval().loads;
            loads >= 100
        });
        assert!(is_reloaded, "only {loads} loads");
        assert_eq!((products.end().failed(), prices.end().failed()), (0, 0));
    }
}
