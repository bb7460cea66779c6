//! The Postgres of one route, and the client that commits changes to its rows.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::Duration;

use forebay_redis_tests::database::Database;
use sqlx::{Connection, PgConnection};

use crate::failure::Failure;
use crate::nodes::{Member, Nodes, Program};
use crate::progress;

/// The time between two commits.
const COMMIT_INTERVAL: Duration = Duration::from_millis(10);

/// Time limit for the change feed to start, or to report the commits of a round.
const FEED_LIMIT: Duration = Duration::from_secs(30);

/// The group has the names of the load's string keys.
const GROUP: &str = r#"
[[group]]
name = "item"
key = "key:{id}"
load = "SELECT value FROM items WHERE id = $1"
as = "string"
invalidated_by = ["items(id)"]
"#;

/// A value has 64 bytes, as in the other cases.
const UPDATE: &str = "UPDATE items SET value = repeat(md5(value), 2) WHERE id = $1";

pub(super) struct Origin {
    database: Database,
    rows: usize,
}

impl Origin {
    pub(super) fn start(rows: usize) -> Origin {
        let database = Database::start(&format!(
            "CREATE TABLE items (id text PRIMARY KEY, value text NOT NULL);
             INSERT INTO items SELECT lpad(n::text, 11, '0'), repeat(md5(n::text), 2)
             FROM generate_series(0, {rows} - 1) AS n;
             ANALYZE items"
        ));
        Origin { database, rows }
    }

    /// Adds the arguments with which a node loads its keys from this database.
    pub(super) fn configure(&self, program: &mut Program) {
        program.options.args.extend(["--origin".to_owned(), self.database.url()]);
        program.options.config = Some(GROUP.to_owned());
    }

    /// Waits until the feed leader follows the write-ahead log.
    pub(super) fn await_feed(nodes: &Nodes) -> Result<(), Failure> {
        let follows = |node: &Member| node.field("forebay", "feed_wal").is_ok_and(|state| state == "following");
        await_feed_until(nodes, || nodes.members.iter().any(follows))
    }

    /// Updates random rows while `work` runs. Then waits until the feed has reported each commit.
    pub(super) fn with_commits<T>(
        &self,
        nodes: &Nodes,
        work: impl FnOnce() -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let changed = nodes.count("changed_keys")?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(Failure::Client)?;
        let (url, rows, stop) = (self.database.url(), self.rows, AtomicBool::new(false));
        let (result, commits) = thread::scope(|threads| {
            let committer = threads.spawn(|| runtime.block_on(commit_until(&stop, &url, rows)));
            let result = work();
            stop.store(true, Relaxed);
            (result, committer.join().expect("the committer does not panic"))
        });
        let result = result?;
        let commits = commits.map_err(|error| Failure::Sql(error.to_string()))?;
        await_feed_until(nodes, || nodes.count("changed_keys").is_ok_and(|now| now >= changed + commits))?;
        Ok(result)
    }
}

/// Returns the number of commits. After a late commit, the next ones catch up with the rate.
async fn commit_until(stop: &AtomicBool, url: &str, rows: usize) -> sqlx::Result<u64> {
    let mut connection = PgConnection::connect(url).await?;
    let mut interval = tokio::time::interval(COMMIT_INTERVAL);
    let mut commits = 0;
    while !stop.load(Relaxed) {
        interval.tick().await;
        let id = format!("{:011}", rand::random_range(0..rows));
        sqlx::query(UPDATE).bind(id).execute(&mut connection).await?;
        commits += 1;
    }
    connection.close().await?;
    Ok(commits)
}

fn await_feed_until(nodes: &Nodes, condition: impl FnMut() -> bool) -> Result<(), Failure> {
    if progress::within(FEED_LIMIT, condition)? {
        return Ok(());
    }
    Err(Failure::NoFeed(nodes.members.iter().map(|node| node.process.output()).collect()))
}
