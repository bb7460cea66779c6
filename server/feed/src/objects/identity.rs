//! Sets `REPLICA IDENTITY FULL` on the tables whose rules need old rows in the write-ahead log.
//!
//! **Invariant.** *The application's statements never queue behind a waiting `ALTER TABLE` that sets
//! `FULL`, and the former identity is recorded in the same transaction.*
//!
//! A table is altered only where that is known to be harmless, also in a copy of the database that no
//! node reaches. Each catalog snapshot checks that again, and restores the table otherwise.
//!
//! Old rows only help with updates and deletes, and most tables of an application get none. So a
//! table that only learned queries want waits until the log has shown some.

mod members;
pub(crate) mod record;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use forebay_origin::ReplicaIdentity;
use forebay_origin::internals::{SessionError, literal, session_error};
use forebay_tasks::Backoff;
use parking_lot::Mutex;
use sqlx::postgres::PgConnection;
use sqlx::{AssertSqlSafe, Row};

use super::ddl;
pub(crate) use members::Member;
use record::Reader;

/// The feed reads no changes while it alters tables, so it leaves the rest to a later turn.
const LONGEST_TURN: Duration = Duration::from_secs(2);

/// The tries for a table's lock in one turn, 2 ms apart. A busy table is free for moments only.
const LOCK_TRIES: u32 = 25;

/// The pause after a turn in which no table was free. It doubles up to the longest one.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
const LONGEST_PAUSE: Duration = Duration::from_secs(30);

/// The transactions that update or delete a table's rows before it is altered for learned queries. Each
/// may have removed all their results.
const LEAST_UPDATES: u32 = 2;

/// The identities that one feed may change.
#[derive(Debug)]
pub(crate) struct Identities {
    feed_name: String,
    setting: ReplicaIdentity,
    /// True for a check, which describes the tables as they will be.
    pub(crate) is_check: bool,
    backoff: Backoff,
    /// The reasons why the last turn has not altered these members, by their oids.
    failures: BTreeMap<i64, String>,
    /// The members that keep `FULL` only for another publication, and that the log has named.
    kept: BTreeSet<i64>,
    /// The tables that wait for updates, each with their number so far.
    waiting: Mutex<BTreeMap<i64, u32>>,
}

/// The decision about a table that needs `FULL`.
#[derive(Debug, Default)]
pub(crate) struct IdentityPlan {
    /// The table and its partitions, as far as they lack it. Partitions come first: if only their
    /// table had `FULL`, the log would call their incomplete rows complete.
    pub(crate) lacking: Vec<Member>,
    pub(crate) will_alter: bool,
    /// The reason why the table lacks it.
    pub(crate) reason: Option<String>,
    /// True if Postgres would refuse the application's updates with `FULL`.
    pub(crate) is_harmful: bool,
}

impl Identities {
    pub(crate) fn new(feed_name: &str, setting: ReplicaIdentity) -> Identities {
        Identities {
            feed_name: feed_name.to_owned(),
            setting,
            is_check: false,
            backoff: Backoff::new(FIRST_PAUSE, LONGEST_PAUSE),
            failures: BTreeMap::new(),
            kept: BTreeSet::new(),
            waiting: Mutex::default(),
        }
    }

    pub(crate) fn for_check(self) -> Identities {
        Identities { is_check: true, ..self }
    }

    /// True if `FULL` pays for a table that only learned queries want. Otherwise it waits for that.
    pub(crate) fn pays_for(&self, table: i64) -> bool {
        *self.waiting.lock().entry(table).or_default() >= LEAST_UPDATES
    }

    /// Notes a transaction that has updated or deleted rows of these tables. True if one of them has
    /// waited for that.
    pub(crate) fn note_updates(&self, tables: impl Iterator<Item = u32>) -> bool {
        let (mut waiting, mut is_due) = (self.waiting.lock(), false);
        for table in tables {
            if let Some(updates) = waiting.get_mut(&table.into()).filter(|updates| **updates < LEAST_UPDATES) {
                *updates += 1;
                is_due |= *updates == LEAST_UPDATES;
            }
        }
        is_due
    }

    /// The plan for each of the tables with these oids.
    pub(crate) async fn plan(
        &self,
        connection: &mut PgConnection,
        tables: &[i64],
    ) -> Result<BTreeMap<i64, IdentityPlan>, SessionError> {
        let mut by_table: BTreeMap<i64, Vec<Member>> = BTreeMap::new();
        for member in Member::look_up(connection, &self.feed_name, tables).await? {
            by_table.entry(member.table).or_default().push(member);
        }
        Ok(by_table.into_iter().map(|(table, members)| (table, self.decide(members))).collect())
    }

    fn decide(&self, mut members: Vec<Member>) -> IdentityPlan {
        members.retain(|member| !member.is_full);
        let harm = members.iter().find_map(Member::harm);
        let is_off = self.setting == ReplicaIdentity::Keep;
        let obstacle = harm.clone().or_else(|| members.iter().find_map(|it| it.drawback().or_else(|| it.obstacle())));
        let obstacle = obstacle.or_else(|| is_off.then(|| "--feed-replica-identity is not `full`".to_owned()));
        let failure = members.iter().find_map(|member| self.failures.get(&member.oid)).cloned();
        IdentityPlan {
            will_alter: obstacle.is_none(),
            reason: obstacle.or(failure),
            is_harmful: harm.is_some(),
            lacking: members,
        }
    }

    /// Alters the [`IdentityPlan::lacking`] of each table. Returns the time after which to try again
    /// if some are left.
    pub(crate) async fn alter(
        &mut self,
        connection: &mut PgConnection,
        tables: &[Vec<Member>],
    ) -> Result<Duration, SessionError> {
        let (began, failed) = (Instant::now(), std::mem::take(&mut self.failures));
        let mut tables = Vec::from_iter(tables);
        tables.sort_by_key(|members| members.iter().any(|member| failed.contains_key(&member.oid)));
        for members in tables {
            for member in members.iter().take_while(|_| began.elapsed() < LONGEST_TURN) {
                if let Some(failure) = self.set_full(connection, member).await? {
                    self.failures.insert(member.oid, failure);
                    break;
                }
                tracing::info!(
                    table = member.name,
                    "the change feed has set REPLICA IDENTITY FULL, because it needs old rows"
                );
                self.backoff.reset();
            }
        }
        Ok(self.backoff.advance())
    }

    /// Returns the reason of a failure. The block catches refused locks, which would fill the server's
    /// log. The commit waits for no standby, because it holds the lock meanwhile.
    async fn set_full(&self, connection: &mut PgConnection, member: &Member) -> Result<Option<String>, SessionError> {
        let (Member { name, oid, .. }, alter) = (member, member.statement());
        let block = format!(
            "BEGIN FOR try IN 1..{LOCK_TRIES} LOOP BEGIN LOCK TABLE ONLY {name} NOWAIT; {}; {alter}; RETURN; \
             EXCEPTION WHEN lock_not_available THEN PERFORM pg_catalog.pg_sleep(0.002); END; END LOOP; END",
            record::insertion(&self.feed_name, name),
        );
        let sql = format!(
            "SET LOCAL lock_timeout = 10; SET LOCAL synchronous_commit = local; DO {}; DO {}; \
             SELECT EXISTS (SELECT FROM pg_catalog.pg_class WHERE oid = '{oid}' AND relreplident = 'f')",
            literal(&record::creation(&self.feed_name)),
            literal(&block),
        );
        let rows = ddl::execute(connection, &sql).await;
        match rows.and_then(|rows| rows.last().map_or(Ok(false), |row| row.try_get(0).map_err(session_error))) {
            Ok(true) => Ok(None),
            Ok(false) => Ok(Some(format!("{name} has been in use at each try so far"))),
            Err(error @ SessionError::Statement { .. }) => Ok(Some(format!("the database refuses it: {error}"))),
            Err(error) => Err(error),
        }
    }

    /// Restores the identity of each altered table for which `FULL` is no longer harmless. Returns false if
    /// another attempt is needed.
    pub(crate) async fn undo_harm(&mut self, connection: &mut PgConnection) -> Result<bool, SessionError> {
        let Some(recorded) = record::read(connection, &self.feed_name, Reader::Feed).await? else { return Ok(true) };
        if let Err(error) =
            sqlx::raw_sql(AssertSqlSafe(record::cleanup(&self.feed_name))).execute(&mut *connection).await
        {
            tracing::warn!(%error, "dropped tables stay in the record of replica identities");
        }
        let mut is_done = true;
        for altered in recorded {
            let Some(harm) = altered.member.harm().or_else(|| altered.member.drawback()) else { continue };
            let first = if altered.lacks_identity { altered.member.unpublishing() } else { Some(String::new()) };
            let Some(first) = first.filter(|_| !altered.member.is_relied_on()) else {
                if self.kept.insert(altered.member.oid) {
                    let fix = altered.restoration;
                    tracing::warn!(
                        fix,
                        "REPLICA IDENTITY FULL stays for a publication that may rely on it, although {harm}"
                    );
                }
                continue;
            };
            let settings = "SET LOCAL lock_timeout = 100; SET LOCAL synchronous_commit = local";
            let sql = format!("{settings}; {first}{}", altered.restoration);
            match ddl::execute(connection, &sql).await {
                Ok(_) => tracing::warn!("the change feed has undone REPLICA IDENTITY FULL, because {harm}"),
                Err(error @ SessionError::Statement { .. }) => {
                    tracing::error!(%error, fix = altered.restoration, "REPLICA IDENTITY FULL cannot be undone yet, and {harm}");
                    is_done = false;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(is_done)
    }
}
