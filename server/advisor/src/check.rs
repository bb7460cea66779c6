//! `forebay check`: connects to the databases to find the errors of a configuration.

pub(crate) mod feed_origin;
pub(crate) mod queries;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use forebay_feed::review;
use forebay_origin::internals::{
    GroupLoad, GroupWrites, LargeScan, LoadedColumn, OriginSession, ParsedConfig, SessionError, Target, create_index,
    preloaded_keys,
};
use forebay_origin::{
    Cause, DerivedGroups, Diagnostic, GroupConfig, Origin, OriginConfig, TargetId, TargetRole, WriteStrategy,
};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;

/// The result of a check in the databases.
#[derive(Debug, Default)]
pub struct CheckReport {
    /// Errors that would prevent a node from starting, or make some of its loads, writes or change
    /// feeds fail.
    pub diagnostics: Vec<Diagnostic>,
    /// Advice on change feeds that work, but invalidate more keys than necessary, or can make other
    /// applications' writes fail. Also advice on write strategies.
    pub advice: Vec<Diagnostic>,
    /// The SQL that prepares the primary for the change feeds. Steps that are already done are
    /// listed as comments. Empty if no group uses a feed, or if the primary cannot be checked.
    pub feed_sql: String,
    /// The rules of the groups with `invalidated_by = "auto"`.
    pub derived: DerivedGroups,
    /// Set if no connection to the primary can be opened.
    pub primary_unreachable: Option<Diagnostic>,
    /// One error for each replica to which no connection can be opened.
    pub replicas_unreachable: Vec<Diagnostic>,
    /// True if the primary was checked.
    has_primary: bool,
}

/// As [`examine`], but returns only the errors.
pub fn check(config: OriginConfig, groups: Vec<GroupConfig>) -> BoxFuture<'static, Vec<Diagnostic>> {
    async move { examine(config, groups).await.into_diagnostics() }.boxed()
}

impl CheckReport {
    fn add_review(&mut self, found: Result<Vec<Diagnostic>, SessionError>) {
        match found {
            Ok(warnings) => self.advice.extend(warnings),
            Err(error) => {
                let problem = format!("the queries could not be analysed: {error}");
                self.advice.push(Diagnostic::unplaced("load", problem, "run the check again"));
            }
        }
    }

    /// All errors. Databases that cannot be reached come first.
    pub fn into_diagnostics(self) -> Vec<Diagnostic> {
        let unreachable = self.primary_unreachable.into_iter().chain(self.replicas_unreachable);
        unreachable.chain(self.diagnostics).collect()
    }
}

/// Connects to every target, prepares every group's statements there, and checks the requirements
/// of the change feeds. Databases that cannot be reached are reported separately from errors,
/// because they may accept a connection a moment later.
pub fn examine(config: OriginConfig, groups: Vec<GroupConfig>) -> BoxFuture<'static, CheckReport> {
    async move {
        let mut checked = prepare(config.clone(), groups.clone()).await;
        if checked.has_primary {
            checked.add_review(review(&config.url, &groups, |_| true).await);
        }
        checked
    }
    .boxed()
}

/// Checks groups with the databases of a running origin, without serving them.
pub fn check_groups(origin: &Origin, groups: Vec<GroupConfig>) -> BoxFuture<'static, CheckReport> {
    if groups.is_empty() {
        return std::future::ready(CheckReport::default()).boxed();
    }
    let (config, is_upgraded) = (origin.config().clone(), origin.is_upgraded().load(Relaxed));
    async move {
        let groups = if is_upgraded { crate::with_feeds(&config, groups).await.0 } else { groups };
        prepare(config, groups).await
    }
    .boxed()
}

/// As [`examine`], without the findings that a running node logs itself ([`crate::Warnings`]).
fn prepare(config: OriginConfig, groups: Vec<GroupConfig>) -> BoxFuture<'static, CheckReport> {
    async move {
        let mut checked = CheckReport::default();
        let parsed = match ParsedConfig::parse(&config, &groups) {
            Ok(parsed) => parsed,
            Err(diagnostics) => return CheckReport { diagnostics, ..checked },
        };
        let mut reported = Vec::new();
        for id in 0..parsed.targets.len() as u16 {
            let target = parsed.targets.target(TargetId(id));
            let diagnostics = match (check_target(target, &groups, &parsed.loads).await, target.role()) {
                (Ok(found), TargetRole::Replica) => found.diagnostics,
                (Ok(CheckReport { mut diagnostics, advice, .. }), TargetRole::Primary) => {
                    match forebay_feed::examine(&config, &groups).await {
                        Ok(mut examined) => {
                            examined.diagnostics.retain(|it| !repeats_error_of_query(it, &diagnostics));
                            diagnostics.extend(examined.diagnostics);
                            (checked.advice, checked.feed_sql) = (examined.advice, examined.sql);
                            checked.derived = examined.derived;
                        }
                        Err(error) => diagnostics.push(Diagnostic::unplaced("feed", error.to_string(), "")),
                    }
                    checked.advice.extend(advice);
                    checked.has_primary = true;
                    for group in &groups {
                        if group.preload.is_some() {
                            diagnostics.extend(preloaded_keys(&config.url, group, 0).await.err());
                        }
                    }
                    diagnostics
                }
                (Err(unreachable), TargetRole::Primary) => {
                    checked.primary_unreachable = Some(unreachable);
                    continue;
                }
                (Err(unreachable), TargetRole::Replica) => {
                    checked.replicas_unreachable.push(unreachable);
                    continue;
                }
            };
            for diagnostic in diagnostics {
                add(&mut reported, diagnostic, target);
            }
        }
        checked.advice.extend(config.url_warnings());
        checked.advice.extend(feed_origin::difference(&config).await);
        checked.diagnostics = reported.into_iter().map(ReportedDiagnostic::into_diagnostic).collect();
        checked
    }
    .boxed()
}

/// True if the feed only fails to analyse a query that has an error.
fn repeats_error_of_query(of_feed: &Diagnostic, errors: &[Diagnostic]) -> bool {
    let is_same = |error: &Diagnostic| error.group() == of_feed.group() && error.cause() == of_feed.cause();
    matches!(of_feed.cause(), Some(Cause::Refused(_))) && errors.iter().any(is_same)
}

/// The warnings about groups with derived rules whose loads scan a large table of the primary.
pub(crate) async fn scans(config: &OriginConfig, groups: &[GroupConfig]) -> Vec<Diagnostic> {
    let groups: Vec<GroupConfig> = groups.iter().filter(|it| it.is_auto && !it.kind.is_of_table()).cloned().collect();
    let (Ok(parsed), false) = (ParsedConfig::parse(config, &groups), groups.is_empty()) else { return Vec::new() };
    let checked = check_target(parsed.targets.target(TargetId(0)), &groups, &parsed.loads).await;
    checked
        .into_iter()
        .flat_map(|found| found.advice)
        .filter(|diagnostic| diagnostic.subject.as_ref().is_some_and(|subject| subject.setting == "load"))
        .collect()
}

/// An error that one or more databases report. It is listed once.
struct ReportedDiagnostic {
    diagnostic: Diagnostic,
    /// The URLs of the replicas that report it. Empty if the primary reports it, because the
    /// error's text then names no database.
    replicas: Vec<String>,
}

impl ReportedDiagnostic {
    fn into_diagnostic(self) -> Diagnostic {
        if self.replicas.is_empty() {
            return self.diagnostic;
        }
        let problem = format!("on {}: {}", self.replicas.join(", "), self.diagnostic.problem);
        Diagnostic { problem, ..self.diagnostic }
    }
}

/// Adds an error that `target` reports. The primary's errors must be added first.
fn add(reported: &mut Vec<ReportedDiagnostic>, diagnostic: Diagnostic, target: &Target) {
    let url = target.shown_url().to_owned();
    let is_same = |known: &&mut ReportedDiagnostic| {
        (&known.diagnostic.place, &known.diagnostic.problem) == (&diagnostic.place, &diagnostic.problem)
    };
    match reported.iter_mut().find(is_same) {
        None => {
            let replicas = if target.role() == TargetRole::Replica { vec![url] } else { Vec::new() };
            reported.push(ReportedDiagnostic { diagnostic, replicas });
        }
        Some(known) if known.replicas.is_empty() || known.replicas.contains(&url) => {}
        Some(known) => known.replicas.push(url),
    }
}

/// Prepares every group's statements in one database.
///
/// # Errors
/// When no connection to the database can be opened.
async fn check_target(
    target: &Target,
    groups: &[GroupConfig],
    loads: &[Arc<GroupLoad>],
) -> Result<CheckReport, Diagnostic> {
    let mut session = match target.connect().await {
        Ok(session) => session,
        Err(error) => {
            let place = match target.role() {
                TargetRole::Primary => "origin",
                TargetRole::Replica => "origin replica",
            };
            let problem = format!("{} cannot be reached: {error}", target.shown_url());
            return Err(Diagnostic::unplaced(place, problem, "is it up, and are host, port, user and password right?"));
        }
    };
    let mut found = CheckReport::default();
    for (group, load) in groups.iter().zip(loads) {
        check_group(group, load, &mut session, &mut found).await;
    }
    session.close().await;
    Ok(found)
}

async fn check_group(group: &GroupConfig, load: &GroupLoad, session: &mut OriginSession, found: &mut CheckReport) {
    match load.describe(session).await {
        Ok((columns, plan)) => {
            found.advice.extend(advice_on_normalised(group, &columns));
            // The group of a table selects by its primary key, and a group without captures has one key.
            if !group.kind.is_of_table() && group.key.names().len() > 0 {
                found.advice.extend(session.large_scans(&plan).await.iter().map(|scan| advice_on_scan(group, scan)));
            }
        }
        Err((setting, error)) => found.diagnostics.push(statement_diagnostic(group, setting, error)),
    }
    // A statement that cannot be parsed was reported when the groups were read.
    if let Ok(Some(writes)) = GroupWrites::of(group) {
        for (setting, error) in writes.describe(session).await {
            found.diagnostics.push(statement_diagnostic(group, setting, error));
        }
    }
}

fn advice_on_scan(group: &GroupConfig, LargeScan { table, pages, columns }: &LargeScan) -> Diagnostic {
    let problem = format!("each miss reads all {pages} pages of `{table}`");
    if columns.is_empty() {
        return group.diagnostic("load", problem, "run EXPLAIN on the query, and create an index for its conditions");
    }
    let statement = create_index(table, columns, false);
    group.diagnostic("load", problem, format!("run: {statement};")).fixed_by(vec![statement])
}

/// With `through` and `behind`, the cache keeps the text that a client has written. A load may
/// return another text for the same value.
fn advice_on_normalised(group: &GroupConfig, columns: &[LoadedColumn]) -> Option<Diagnostic> {
    let named = |column: &LoadedColumn| Some(format!("\"{}\" ({})", column.name, column.normalising_type.as_ref()?));
    let normalised: Vec<String> = columns.iter().filter_map(named).collect();
    if normalised.is_empty() || !matches!(group.write, WriteStrategy::Through | WriteStrategy::Behind) {
        return None;
    }
    let problem = format!(
        "after a write, reads return the client's text, but Postgres may print another text for {}",
        normalised.join(", ")
    );
    Some(group.diagnostic("write", problem, "if reads must return Postgres' text, use write = \"around\""))
}

fn statement_diagnostic(group: &GroupConfig, setting: &'static str, error: SessionError) -> Diagnostic {
    let cause = error.refusal();
    let (problem, hint) = match error {
        SessionError::Statement { message, hint, .. } => (message, hint),
        SessionError::Unfit { problem, hint } => (problem, hint),
        other => (other.to_string(), String::new()),
    };
    group.diagnostic(setting, problem, hint).caused_by(cause)
}
