//! Creates the publication and the slot.

use std::sync::Arc;

use forebay_origin::internals::{SessionError, session_error};
use forebay_origin::{Diagnostic, Feed, GroupConfig, TableName};
use sqlx::postgres::PgConnection;

use super::follow::Follower;
use super::publication::{Publication, Refusal};
use super::server::server_diagnostic;
use super::session::ReplicationSession;
use super::slot::{Slot, terminate};
use crate::catalog::learned;
use crate::catalog::tables::{CatalogSnapshot, Scope};
use crate::objects::aside::are_locked;
use crate::objects::restores::{Objects, Restores, tag};
use crate::objects::usage::Usage;
use crate::runtime::context::End;

/// While a slot is being created, the feed looks at its tables after each so many intervals of its checks.
const CHECKS_PER_LOOK: u32 = 3;

/// Removes the session's time limits, and returns its pid.
const WAIT_FOR_EVER: &str = "SELECT pg_backend_pid(), count(set_config(name, '0', false)) FROM pg_catalog.pg_settings
    WHERE name IN ('statement_timeout', 'lock_timeout', 'transaction_timeout')";

/// The sessions for which the session `$1` waits.
const BLOCKERS: &str = "
    SELECT string_agg(CASE pid WHEN 0 THEN 'a prepared transaction (see pg_prepared_xacts)'
        ELSE format('pid %s (role %I, database %I, application %L)', pid, concat(usename), concat(datname), application_name) END, ', ')
    FROM unnest(pg_blocking_pids($1)) pid LEFT JOIN pg_catalog.pg_stat_activity USING (pid)";

impl Follower {
    /// Checks the server and the tables, and completes the publication.
    pub(super) async fn prepare(
        &mut self,
        control: &mut PgConnection,
        groups: &Arc<Vec<GroupConfig>>,
        scope: Scope,
    ) -> Result<CatalogSnapshot, End> {
        if let Some(diagnostic) = server_diagnostic(control).await? {
            return Err(self.context.refuse(diagnostic));
        }
        let mut is_replaced = self.context.config.aside.lock_publication().await;
        if std::mem::take(&mut *is_replaced) {
            self.remember_publications(control).await?;
        }
        // The catalog snapshot alters no table during a restore.
        self.publications(control).await?;
        let mut catalog = self.context.read_catalog(control, groups, Feed::Wal, scope).await?;
        self.context.hand_over(control, Feed::Wal, &catalog.tables).await?;
        let mut publication = self.choose_publication(control, &mut catalog).await?;
        catalog.is_unfinished |= !publication.drop_surplus(control, &mut self.context).await?;
        if catalog.tables.is_empty() {
            self.context.note_coverage(groups, Feed::Wal, &catalog);
            self.context.report_diagnostics(catalog.all_diagnostics());
            return Err(self.context.refuse_without_tables(&catalog));
        }
        let mut refusal = None;
        if !publication.missing.is_empty() {
            // The feed did not receive changes of tables that the publication lacked.
            let incomplete = catalog.groups_of(&publication.lacking);
            self.checkpoint.uncover(|group| incomplete.contains(group));
            if publication.spare(&self.context.config.aside, &catalog) {
                refusal = self.complete(control, &publication, &catalog).await?;
            }
            self.context.hand_over(control, Feed::Wal, &catalog.tables).await?;
            publication = Publication::look_up(control, &publication.name, &catalog).await?;
            let incomplete = catalog.groups_of(&publication.lacking);
            catalog.covered.retain(|group, _| !incomplete.contains(group));
        }
        catalog.add_stamps(|name, table| publication.stamp(name, table));
        catalog.is_unfinished |= refusal.as_ref().is_some_and(|refusal| refusal.is_passing);
        if let Some(Refusal { diagnostic, is_passing: false }) = &refusal {
            let lacking = publication.lacking.iter().filter(|name| !self.is_aside(name, &catalog));
            let lacking = lacking.cloned().collect();
            learned::refuse(&mut catalog, groups, &lacking, &diagnostic.problem);
        }
        let is_aside = self.note_aside(&publication, &catalog, refusal.as_ref());
        let refused = refusal.filter(|refusal| !(is_aside && refusal.is_passing)).map(|refusal| refusal.diagnostic);
        self.context.note_coverage(groups, Feed::Wal, &catalog);
        self.context.report_diagnostics(catalog.all_diagnostics().into_iter().chain(refused.clone()).collect());
        match refused {
            Some(diagnostic) if catalog.covered.is_empty() && !is_aside => Err(self.context.refuse(diagnostic)),
            _ => Ok(catalog),
        }
    }

    fn is_aside(&self, name: &TableName, catalog: &CatalogSnapshot) -> bool {
        let aside = &self.context.config.aside;
        aside.is_muted() || catalog.tables.get(name).is_some_and(|table| aside.has(table.oid))
    }

    /// Shows in the feed's status which groups lack their tables because of a migration, and
    /// returns true if there are any. The next transaction of a migration may lock the table before
    /// the feed has published it again. So a group stays among them while the feed's refusal is
    /// passing.
    fn note_aside(&self, publication: &Publication, catalog: &CatalogSnapshot, refusal: Option<&Refusal>) -> bool {
        let own = publication.lacking.iter().filter(|name| self.is_aside(name, catalog));
        let mut groups = catalog.groups_of(&own.cloned().collect());
        if refusal.is_some_and(|refusal| refusal.is_passing) {
            let (former, has_migration) = (self.context.health.status().aside, !self.context.config.aside.is_empty());
            let locked = catalog.groups_of(&publication.lacking).into_iter();
            groups.extend(locked.filter(|group| has_migration || former.contains(group)));
        }
        let has_any = !groups.is_empty();
        self.context.health.update(|status| status.aside = groups);
        has_any
    }

    async fn remember_publications(&mut self, control: &mut PgConnection) -> Result<(), SessionError> {
        self.context.restores.remember(objects(&Publication::all(control, &self.context.config.name).await?));
        Ok(())
    }

    /// The names of the feed's publications, the newest first. Also notes whether another session has replaced it.
    pub(super) async fn publications(&mut self, control: &mut PgConnection) -> Result<Vec<String>, SessionError> {
        let all = Publication::all(control, &self.context.config.name).await?;
        self.context.restores.compare(objects(&all));
        Ok(all.into_iter().map(|(name, _)| name).collect())
    }

    /// Takes the newest publication, and drops older ones.
    async fn choose_publication(
        &mut self,
        control: &mut PgConnection,
        catalog: &mut CatalogSnapshot,
    ) -> Result<Publication, SessionError> {
        let (mut all, feed) = (self.publications(control).await?.into_iter(), self.context.config.name.clone());
        let may_rename = catalog.tables.values().all(|table| table.is_owned);
        let tagged = (may_rename && self.context.restores.has_seen_drop()).then(|| format!("{feed}-{}", tag()));
        let name = all.next().or(tagged).filter(|name| *name != feed);
        for older in all {
            if self.context.restores.may_alter(control).await? {
                Publication::drop_own(control, &older).await?;
            } else {
                catalog.is_unfinished = true;
            }
        }
        let publication = Publication::look_up(control, name.as_ref().unwrap_or(&feed), catalog).await?;
        // A slot cannot decode the log from before its publication.
        if (!publication.existed || name != self.checkpoint.publication) && !self.checkpoint.slot.is_empty() {
            self.discard("the publication was gone".into());
        }
        self.checkpoint.publication = name;
        Ok(publication)
    }

    async fn complete(
        &mut self,
        control: &mut PgConnection,
        publication: &Publication,
        catalog: &CatalogSnapshot,
    ) -> Result<Option<Refusal>, SessionError> {
        // A restore may have begun since the last look.
        self.publications(control).await?;
        if !self.context.restores.may_alter(control).await? {
            return Ok(Some(Refusal { diagnostic: Restores::diagnostic(), is_passing: true }));
        }
        let lacking = publication.lacking.iter().filter_map(|name| Some(catalog.tables.get(name)?.oid)).collect();
        let was_aside = !self.context.health.status().aside.is_empty();
        let is_impatient = !self.context.config.aside.is_empty() || was_aside && are_locked(control, lacking).await?;
        let refusal = publication.complete(control, is_impatient).await?;
        self.remember_publications(control).await?;
        Ok(refusal)
    }

    /// Postgres creates a slot when the transactions that are open have ended, twice. Starting again would
    /// only find new ones, so the creation has its own connection and no time limit.
    /// Returns the session of a temporary slot.
    pub(super) async fn create_slot(
        &mut self,
        control: &mut PgConnection,
        slot: &str,
    ) -> Result<Option<ReplicationSession>, End> {
        if self.is_temporary {
            let mut session = self.open_session().await?;
            let pid = self.context.ask(session.query_number(WAIT_FOR_EVER)).await?;
            self.await_creation(control, pid, Slot::create_temporary(&mut session, slot)).await?;
            return Ok(Some(session));
        }
        let mut creator = self.context.connect(&self.address).await?;
        // No node removes the publication while this session can still create a slot.
        Usage::of(&self.context.config.name, Feed::Wal).begin(&mut creator).await?;
        let pid: i32 = sqlx::query_scalar(WAIT_FOR_EVER).fetch_one(&mut creator).await.map_err(session_error)?;
        self.await_creation(control, pid, Slot::create(&mut creator, slot)).await.map(|()| None)
    }

    /// `pid` is the session that creates the slot.
    async fn await_creation(
        &mut self,
        control: &mut PgConnection,
        pid: i32,
        creating: impl Future<Output = Result<(), SessionError>>,
    ) -> Result<(), End> {
        let mut creating = std::pin::pin!(creating);
        loop {
            if let Ok(created) =
                tokio::time::timeout(self.context.config.check_interval * CHECKS_PER_LOOK, &mut creating).await
            {
                return Ok(created?);
            }
            if let Err(end) = self.report_wait(control, pid).await {
                self.context.ask(terminate(control, pid)).await?;
                return Err(end);
            }
        }
    }

    async fn report_wait(&mut self, control: &mut PgConnection, pid: i32) -> Result<(), End> {
        let asking =
            async { sqlx::query_scalar(BLOCKERS).bind(pid).fetch_one(&mut *control).await.map_err(session_error) };
        let blockers: Option<String> = self.context.ask(asking).await?;
        // A published table may lose its key meanwhile.
        let groups = Arc::clone(&self.context.groups.borrow());
        let mut diagnostics = self.prepare(control, &groups, Scope::AllGroups).await?.all_diagnostics();
        if let Some(blockers) = blockers {
            let problem =
                format!("the replication slot is created when open transactions have ended, and waits for {blockers}");
            diagnostics.insert(0, Diagnostic::unplaced("feed", problem, "wait, or end that transaction"));
            self.context.report_diagnostics(diagnostics);
        }
        Ok(())
    }
}

fn objects(publications: &[(String, i64)]) -> Objects {
    Objects { root: publications.first().map(|(_, oid)| *oid), ..Objects::default() }
}
