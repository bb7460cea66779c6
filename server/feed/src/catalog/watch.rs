//! Decides when a feed looks up its tables again. Postgres reports no change of a definition, and a
//! [`CatalogSnapshot`] takes several queries. So cheaper queries first show whether anything was
//! altered, at each [`check_interval`](crate::FeedConfig::check_interval).
//!
//! 1. A prepared statement depends on the tables that it names as `regclass` constants, without
//!    locking them. Postgres analyses it again after any acknowledged change of their definitions,
//!    or of the search path. The *probe* is such a statement. It returns the time of its analysis,
//!    and the [signs of a switchover](crate::runtime::verifier).
//! 2. After a commit, [`OTHERS`] compares the few catalog rows that the probe does not cover.
//! 3. If either result is new, [`VERSIONS`] compares all rows, because VACUUM also renews the
//!    probe.
//! 4. If no row is new, but a partitioned table has changed, its groups are in doubt ([`Parents`]).

use std::sync::Arc;
use std::time::{Duration, Instant};

use forebay_origin::internals::{SessionError, session_error};
use forebay_origin::{Snapshot, schemas_of_loads};
use sqlx::postgres::{PgConnection, PgRow};
use sqlx::{AssertSqlSafe, FromRow};

use super::definitions::Definitions;
use super::parents::Parents;
use super::tables::{CatalogSnapshot, Scope};
use crate::change::Checkpoint;
use crate::runtime::context::FeedContext;
use crate::runtime::server_state::snapshot_of;
use crate::runtime::verifier::{SIGNS, ServerVerifier, SwitchoverSigns};

/// If the database has committed anything, the tables are looked up after this many checks, because
/// [`VERSIONS`] does not show all changes. For example, it omits the size of rows.
const CHECKS_PER_CATALOG_READ: u32 = 10;

/// A feed reads no changes during a catalog snapshot. So without an alteration, the next one waits at least
/// this many times as long as the last one took. With thousands of tables, a catalog snapshot takes seconds.
const WAIT_PER_CATALOG_READ: u32 = 100;

/// The same factor after a catalog snapshot that has timed out on a lock.
const WAIT_PER_UNFINISHED: u32 = 5;

/// A busy database multiplies the delay by this factor, unless a group has a problem.
const WAITS_IF_BUSY: u32 = 6;

/// The factor if all groups are learned queries, which get no advice. A small application's own queries
/// would otherwise cost Postgres less than the catalog snapshots.
const WAITS_WITHOUT_ADVICE: u32 = 30;

/// A text that changes with the catalog rows of the objects with the oids `$1` or the names `$2`.
/// The query uses indexes, so its time does not depend on the number of other objects. `$3` has the
/// roles of the profiles, and `$4` their [later schemas](Definitions::later_schemas).
const VERSIONS: &str = concat!(
    "WITH asked AS (SELECT $1::int8[]::oid[] AS oids, $2::text[]::name[] AS names, $4::int8[] AS later, ",
    schemas_of_loads!(),
    " AS path)
    SELECT concat_ws(' ', (SELECT path FROM asked), (SELECT later FROM asked), count(*), sum(xmin::text::int8),
        ARRAY(SELECT (oid, rolname, rolsuper, rolbypassrls, rolinherit) FROM pg_catalog.pg_roles
            WHERE rolsuper OR rolbypassrls OR NOT rolinherit OR rolname = ANY ($3::text[]::name[])),
        (SELECT datdba FROM pg_catalog.pg_database WHERE datname = current_database())) FROM (
        SELECT c.xmin FROM asked, pg_catalog.pg_class c WHERE c.oid = ANY (oids)
        UNION ALL SELECT c.xmin FROM asked, pg_catalog.pg_class c WHERE relname = ANY (names) AND relpersistence <> 't'
        UNION ALL SELECT a.xmin FROM asked, pg_catalog.pg_attribute a WHERE attrelid = ANY (oids) AND attnum > 0
        UNION ALL SELECT i.xmin FROM asked, pg_catalog.pg_inherits i WHERE inhparent = ANY (oids)
        UNION ALL SELECT i.xmin FROM asked, pg_catalog.pg_index i WHERE indrelid = ANY (oids)
        UNION ALL SELECT t.xmin FROM asked, pg_catalog.pg_trigger t WHERE tgrelid = ANY (oids)
        UNION ALL SELECT r.xmin FROM asked, pg_catalog.pg_rewrite r WHERE ev_class = ANY (oids)
        UNION ALL SELECT p.xmin FROM asked, pg_catalog.pg_policy p WHERE polrelid = ANY (oids)
        UNION ALL SELECT p.xmin FROM asked, pg_catalog.pg_proc p WHERE p.oid = ANY (oids)
        UNION ALL SELECT p.xmin FROM asked, pg_catalog.pg_proc p WHERE proname = ANY (names)
        UNION ALL SELECT t.xmin FROM asked, pg_catalog.pg_type t WHERE t.oid = ANY (oids)
        UNION ALL SELECT t.xmin FROM asked, pg_catalog.pg_type t WHERE typname = ANY (names) AND typtype IN ('e', 'd')
        UNION ALL SELECT c.xmin FROM asked, pg_catalog.pg_constraint c WHERE contypid = ANY (array_remove(oids, 0))
        UNION ALL SELECT e.xmin FROM asked, pg_catalog.pg_enum e WHERE enumtypid = ANY (oids)
        UNION ALL SELECT c.xmin FROM asked, pg_catalog.pg_collation c WHERE collname = ANY (names)
        UNION ALL SELECT m.xmin FROM asked, pg_catalog.pg_ts_config_map m WHERE mapcfg = ANY (oids)
        UNION ALL SELECT d.xmin FROM asked, pg_catalog.pg_ts_dict d WHERE d.oid = ANY (oids)
        UNION ALL SELECT s.xmin FROM asked, pg_catalog.pg_namespace s WHERE nspname = ANY (names || path)
        UNION ALL SELECT r.xmin FROM asked, pg_catalog.pg_publication_rel r WHERE prrelid = ANY (oids)
        UNION ALL SELECT s.xmin FROM asked, pg_catalog.pg_subscription_rel s WHERE srrelid = ANY (oids)
        UNION ALL SELECT xmin FROM pg_catalog.pg_operator WHERE oid >= 16384
        UNION ALL SELECT xmin FROM pg_catalog.pg_cast WHERE oid >= 16384
        UNION ALL SELECT xmin FROM pg_catalog.pg_auth_members
        UNION ALL SELECT xmin FROM pg_catalog.pg_publication
    ) versions"
);

/// Writes a query like [`VERSIONS`] for the rows whose changes do not renew the probe: those of
/// publications, casts, functions, enums, domains and text search, of the roles if a table has
/// row-level security or learned queries have a login or a profile, and the names that a new
/// function, table or type could take over. It has only the parts that can find rows. The
/// database's owner is a member of `pg_database_owner`.
const OTHERS: &str = concat!(
    "WITH asked AS (SELECT $1::int8[]::oid[] AS oids, $2::text[]::name[] AS names,
        $4::int8[]::oid[] || ARRAY(SELECT oid FROM pg_catalog.pg_namespace WHERE nspname = ANY ((",
    schemas_of_loads!(),
    ")[2:])) AS later)
    SELECT 'SELECT ARRAY(SELECT xmin FROM pg_catalog.pg_publication UNION ALL SELECT xmin FROM pg_catalog.pg_cast WHERE oid >= 16384'
        || coalesce(string_agg(format(' UNION ALL SELECT xmin FROM pg_catalog.%s = ANY (%L)', part, list), ''), '') || ')::text'
        || CASE WHEN EXISTS (SELECT FROM asked, pg_catalog.pg_class WHERE oid = ANY (oids) AND relrowsecurity)
        OR current_setting('forebay.role_of_queries', true) <> '' OR $3::text[] <> '{}' THEN format(
            ' || ARRAY(SELECT xmin FROM pg_catalog.pg_auth_members)::text || ARRAY(SELECT (oid, rolname, rolsuper, rolbypassrls, rolinherit)
                FROM pg_catalog.pg_roles WHERE rolsuper OR rolbypassrls OR NOT rolinherit OR rolname = ANY (%L))::text
                || (SELECT datdba FROM pg_catalog.pg_database WHERE datname = current_database())::text', $3) ELSE '' END
    FROM asked, LATERAL (VALUES
        ('pg_proc WHERE oid', ARRAY(SELECT oid::text FROM pg_catalog.pg_proc WHERE oid = ANY (oids))),
        ('pg_enum WHERE enumtypid', ARRAY(SELECT DISTINCT enumtypid::text FROM pg_catalog.pg_enum WHERE enumtypid = ANY (oids))),
        ('pg_constraint WHERE contypid', ARRAY(SELECT oid::text FROM pg_catalog.pg_type WHERE oid = ANY (oids) AND typtype = 'd')),
        ('pg_ts_config_map WHERE mapcfg', ARRAY(SELECT oid::text FROM pg_catalog.pg_ts_config WHERE oid = ANY (oids))),
        ('pg_ts_dict WHERE oid', ARRAY(SELECT oid::text FROM pg_catalog.pg_ts_dict WHERE oid = ANY (oids))),
        ('pg_collation WHERE collname', ARRAY(SELECT collname::text FROM pg_catalog.pg_collation WHERE collname = ANY (names) AND oid >= 16384)),
        ('pg_proc WHERE pronamespace > 11 AND proname', ARRAY(SELECT DISTINCT proname::text FROM pg_catalog.pg_proc WHERE proname = ANY (names))),
        ('pg_class WHERE relpersistence <> ''t'' AND relname', ARRAY(SELECT DISTINCT relname::text FROM pg_catalog.pg_class
            WHERE relname = ANY (names) AND relnamespace = ANY (later))),
        ('pg_type WHERE typname', ARRAY(SELECT DISTINCT typname::text FROM pg_catalog.pg_type
            WHERE typname = ANY (names) AND typnamespace = ANY (later) AND typtype IN ('e', 'd')))
    ) parts(part, list) WHERE list <> '{}'"
);

/// Watches the catalog rows of the objects that the last [`CatalogSnapshot`] has found.
#[derive(Debug)]
pub(crate) struct CatalogWatch {
    verifier: Arc<ServerVerifier>,
    definitions: Arc<Definitions>,
    /// Names the tables for the probe.
    probe_condition: String,
    /// The result of [`OTHERS`] for these definitions.
    others_query: Option<Arc<str>>,
    checked: Option<Checked>,
    /// The last time of analysis, for each [`ProbeKind`].
    analysed_at: [Vec<u8>; 4],
    /// The probes that have returned a new one.
    analyses: u64,
    /// As they were before the last query of [`VERSIONS`], which has found the rows of the last check.
    parents: Option<Parents>,
    /// The result of [`VERSIONS`] before its last change. A partition that one check has seen can
    /// be gone before that check's catalog snapshot, and this result then returns.
    former_versions: String,
    /// True until the next catalog snapshot if a partition may have come and gone.
    doubts_partitions: bool,
    /// True if the last catalog snapshot has found objects that the last result of [`VERSIONS`] does not cover.
    /// If they are dropped again, the next result is the same.
    has_new_objects: bool,
    /// The start of the catalog snapshot that is under way.
    began: Option<Instant>,
    /// The time of the next catalog snapshot, if there is a reason for one besides an alteration.
    next: Instant,
    /// The same while the database keeps committing.
    next_if_busy: Instant,
    usual_wait: Duration,
    /// The last check that has found a transaction ended since the last catalog snapshot.
    last_commit: Option<Instant>,
    /// True if the feed could not finish its work after the last catalog snapshot.
    is_unfinished: bool,
    /// True if any new table may solve a problem.
    has_diagnostics: bool,
}

/// The database's state at one moment.
#[derive(Debug, Clone)]
pub(crate) struct CatalogProbe {
    pub(crate) snapshot: Snapshot,
    analyses: u64,
    has_signs: bool,
    /// The result of [`CatalogWatch::others_query`], if the probe has included it.
    pub(crate) others: Option<String>,
}

/// The statements that serve as a probe. Postgres analyses each on its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ProbeKind {
    Plain,
    /// For the barriers of ports, because the signs take most of a probe's time.
    WithoutSigns,
    /// The same two, with the further columns of a barrier.
    Barrier,
    BarrierWithoutSigns,
}

/// The results of the last check.
#[derive(Debug)]
struct Checked {
    probe: CatalogProbe,
    others: String,
    versions: String,
    /// Snapshots see a commit a moment before it renews the probe. So one more check follows.
    has_commits: bool,
}

impl ProbeKind {
    fn has_signs(self) -> bool {
        matches!(self, ProbeKind::Plain | ProbeKind::Barrier)
    }
}

impl Checked {
    /// True if a probe of this kind would find nothing new until the next commit.
    fn replaces(&self, kind: ProbeKind) -> bool {
        !self.has_commits && (self.probe.has_signs || !kind.has_signs())
    }
}

impl CatalogWatch {
    pub(crate) fn new(catalog: &CatalogSnapshot, context: &FeedContext) -> CatalogWatch {
        let mut watch = CatalogWatch {
            verifier: Arc::clone(&context.verifier),
            definitions: Arc::default(),
            probe_condition: String::new(),
            others_query: None,
            checked: None,
            analysed_at: Default::default(),
            analyses: 0,
            parents: None,
            former_versions: String::new(),
            doubts_partitions: false,
            has_new_objects: false,
            began: None,
            next: Instant::now(),
            next_if_busy: Instant::now(),
            usual_wait: context.config.check_interval * CHECKS_PER_CATALOG_READ,
            last_commit: None,
            is_unfinished: false,
            has_diagnostics: false,
        };
        watch.note_catalog(catalog);
        watch
    }

    pub(crate) fn definitions(&self) -> &Definitions {
        &self.definitions
    }

    pub(crate) async fn probe(&mut self, control: &mut PgConnection) -> Result<CatalogProbe, SessionError> {
        self.probe_by(control, ProbeKind::Plain).await
    }

    async fn probe_by(&mut self, control: &mut PgConnection, kind: ProbeKind) -> Result<CatalogProbe, SessionError> {
        let row = sqlx::query(self.probe_query(kind, "")).fetch_one(control).await.map_err(session_error)?;
        self.read_probe(&row, kind)
    }

    /// The probe's statement. `more` may have further columns, which begin with a comma, and a FROM.
    pub(crate) fn probe_query(&self, kind: ProbeKind, more: &str) -> AssertSqlSafe<String> {
        let own = "pg_catalog.pg_current_snapshot()::text, pg_catalog.timestamptz_send('now')";
        let signs = if kind.has_signs() { SIGNS } else { "NULL::bool, NULL::text[], NULL::int[]" };
        AssertSqlSafe(format!("SELECT {own}, {signs}{more} {}", self.probe_condition))
    }

    /// Each kind is compared with its own last run. The other kinds have run since then, so an unchanged
    /// time of analysis also rules out an alteration after their runs.
    pub(crate) fn read_probe(&mut self, row: &PgRow, kind: ProbeKind) -> Result<CatalogProbe, SessionError> {
        let (_, analysed_at, is_read_only, defaults, standbys): (&str, Vec<u8>, _, _, _) =
            FromRow::from_row(row).map_err(session_error)?;
        let (snapshot, former) = (snapshot_of(row)?, &mut self.analysed_at[kind as usize]);
        self.analyses += u64::from(*former != analysed_at);
        *former = analysed_at;
        if let (Some(is_read_only), Some(defaults), Some(standbys)) = (is_read_only, defaults, standbys) {
            self.verifier.note_signs(SwitchoverSigns { is_read_only, defaults, standbys }, snapshot.xmax());
        }
        Ok(CatalogProbe { snapshot, analyses: self.analyses, has_signs: kind.has_signs(), others: None })
    }

    /// True if the feed must look up its tables now. The snapshot `now` was taken before this call.
    pub(crate) async fn is_due(&mut self, control: &mut PgConnection, now: &Snapshot) -> Result<bool, SessionError> {
        self.is_due_by(control, now, ProbeKind::Plain).await
    }

    /// As [`Self::is_due`], with a probe of this kind.
    pub(crate) async fn is_due_by(
        &mut self,
        control: &mut PgConnection,
        now: &Snapshot,
        kind: ProbeKind,
    ) -> Result<bool, SessionError> {
        if self.checked.as_ref().is_some_and(|it| it.probe.snapshot == *now && it.replaces(kind)) {
            return Ok(self.begins_catalog_read(false));
        }
        let probe = self.probe_by(control, kind).await?;
        self.is_due_at(control, probe).await
    }

    /// As [`Self::is_due`]. It is true if an alteration was acknowledged before the probe.
    pub(crate) async fn is_due_at(
        &mut self,
        control: &mut PgConnection,
        probe: CatalogProbe,
    ) -> Result<bool, SessionError> {
        let before = self.checked.take();
        let has_commits = before.as_ref().is_none_or(|before| before.probe.snapshot != probe.snapshot);
        let others = match (&probe.others, &before) {
            (Some(others), _) => others.clone(),
            (None, Some(before)) if !has_commits => before.others.clone(),
            _ => self.others(control).await?,
        };
        let is_same = |before: &&Checked| (before.probe.analyses, &before.others) == (probe.analyses, &others);
        let versions = match before.as_ref().filter(is_same) {
            Some(before) if !(has_commits && self.has_diagnostics) => before.versions.clone(),
            _ => self.versions(control, before.as_ref()).await?,
        };
        let is_altered =
            self.doubts_partitions || self.has_new_objects || before.is_none_or(|before| before.versions != versions);
        self.checked = Some(Checked { probe, others, versions, has_commits });
        self.last_commit = has_commits.then(Instant::now).or(self.last_commit);
        Ok(self.begins_catalog_read(is_altered))
    }

    /// The groups that the feed must look up after a change of the groups.
    pub(crate) async fn scope(&mut self, control: &mut PgConnection) -> Result<Scope, SessionError> {
        let probe = self.probe(control).await?;
        let is_due = self.is_due_at(control, probe).await? || self.is_unfinished;
        Ok(if is_due { Scope::AllGroups } else { Scope::ChangedGroups })
    }

    /// True if the next check has work to do even if the database has committed nothing more.
    pub(crate) fn needs_check(&self) -> bool {
        self.checked.as_ref().is_none_or(|checked| !checked.replaces(ProbeKind::Plain))
            || self.is_waiting() && Instant::now() >= self.next
    }

    /// True if a catalog snapshot will be due even if the database commits nothing more.
    fn is_waiting(&self) -> bool {
        self.last_commit.is_some() || self.is_unfinished
    }

    /// Updates the checkpoint for the groups whose new definitions change no value, so that they
    /// get no gap. Returns true if there are any. The groups whose partitions are in doubt get one.
    /// Call it before [`Self::note_catalog`].
    pub(crate) async fn carry_over(
        &self,
        control: &mut PgConnection,
        catalog: &CatalogSnapshot,
        checkpoint: &mut Checkpoint,
    ) -> bool {
        let harmless = catalog.definitions.harmless_since(&self.definitions, control).await;
        for (group, uses) in catalog.uses.iter().filter(|_| self.doubts_partitions) {
            if catalog.definitions.has_parent(uses) {
                checkpoint.uncover(|other| other == group);
            }
        }
        let mut has_changed = false;
        for (group, uses) in catalog.uses.iter().filter(|_| !harmless.is_empty()) {
            let [old, new] = [catalog.definitions.sum_before(uses, &harmless), catalog.definitions.sum(uses)];
            let mut lines = checkpoint.covered.get_mut(group).into_iter().flatten();
            if let Some(line) = lines.find(|line| old != new && **line == format!("{old:x}")) {
                (*line, has_changed) = (format!("{new:x}"), true);
            }
        }
        has_changed
    }

    /// Notes that the feed has looked up its tables.
    pub(crate) fn note_catalog(&mut self, catalog: &CatalogSnapshot) {
        self.has_new_objects = !catalog.definitions.is_within(&self.definitions);
        (self.definitions, self.others_query, self.doubts_partitions) = (Arc::clone(&catalog.definitions), None, false);
        let tables: String = self.definitions.relations().map(|oid| format!(", '{oid}'")).collect();
        self.probe_condition = format!("WHERE true OR ARRAY[NULL::regclass{tables}] IS NULL");
        self.has_diagnostics = catalog.covered.len() < catalog.uses.len();
        self.is_unfinished = catalog.is_unfinished || catalog.retry_after.is_some();
        if catalog.scope == Scope::ChangedGroups && !self.is_unfinished {
            // The tables of the other groups are due as before.
            self.next_if_busy = if self.has_diagnostics { self.next } else { self.next_if_busy };
            return;
        }
        self.last_commit = None;
        let took = self.began.take().map(|began| began.elapsed()).unwrap_or_default();
        let wait = match catalog.retry_after {
            _ if catalog.is_unfinished => took * WAIT_PER_UNFINISHED,
            Some(pause) => pause.max(took * WAIT_PER_UNFINISHED),
            None => self.usual_wait.max(took * WAIT_PER_CATALOG_READ),
        };
        let may_wait = !self.is_unfinished && !self.has_diagnostics;
        let is_learned = !catalog.kinds.is_empty() && catalog.kinds.values().all(|kind| !kind.is_declared());
        let wait = if may_wait && is_learned { wait * WAITS_WITHOUT_ADVICE } else { wait };
        self.next = Instant::now() + wait;
        self.next_if_busy = Instant::now() + if may_wait { wait * WAITS_IF_BUSY } else { wait };
    }

    /// The query that must follow a probe with new commits.
    pub(crate) async fn others_query(&mut self, control: &mut PgConnection) -> Result<Arc<str>, SessionError> {
        let query = match self.others_query.take() {
            Some(query) => query,
            None => self.ask(control, OTHERS).await?.into(),
        };
        Ok(Arc::clone(self.others_query.insert(query)))
    }

    fn begins_catalog_read(&mut self, is_altered: bool) -> bool {
        let is_busy = self.last_commit.is_some_and(|at| at.elapsed() < self.usual_wait / 2);
        let is_due =
            is_altered || self.is_waiting() && Instant::now() >= if is_busy { self.next_if_busy } else { self.next };
        self.began = is_due.then(Instant::now);
        is_due
    }

    async fn versions(&mut self, control: &mut PgConnection, before: Option<&Checked>) -> Result<String, SessionError> {
        let mut parents = self.ask_parents(control).await?;
        let versions = self.ask(control, VERSIONS).await?;
        let is_touched =
            parents.as_ref().zip(self.parents.as_ref()).is_some_and(|(new, old)| new.are_touched_since(old));
        if let Some(before) = before {
            self.doubts_partitions |= is_touched && [&before.versions, &self.former_versions].contains(&&versions);
            if before.versions != versions {
                self.former_versions.clone_from(&before.versions);
            }
        }
        // An alteration between the two queries shows only in `versions`. The next check would then find a
        // touched table and no new row. The later signs count only if no row has changed meanwhile.
        if parents.is_some() && before.is_none_or(|before| before.versions != versions) {
            let later = self.ask_parents(control).await?;
            if later != parents && self.ask(control, VERSIONS).await? == versions {
                parents = later;
            }
        }
        self.parents = parents;
        Ok(versions)
    }

    async fn ask_parents(&self, control: &mut PgConnection) -> Result<Option<Parents>, SessionError> {
        Parents::ask(control, &self.definitions.parents()).await.map_err(session_error)
    }

    async fn others(&mut self, control: &mut PgConnection) -> Result<String, SessionError> {
        let query = self.others_query(control).await?;
        sqlx::query_scalar(AssertSqlSafe(query)).fetch_one(control).await.map_err(session_error)
    }

    async fn ask(&self, control: &mut PgConnection, sql: &'static str) -> Result<String, SessionError> {
        let query = sqlx::query_scalar(sql).bind(self.definitions.oids()).bind(self.definitions.words());
        let query = query
            .bind(Vec::from_iter(&self.definitions.roles))
            .bind(Vec::from_iter(self.definitions.later_schemas.iter().copied()));
        query.fetch_one(control).await.map_err(session_error)
    }
}
