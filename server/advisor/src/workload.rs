//! Suggests groups for the queries of an application: `forebay groups suggest --workload` and
//! `--sql`.
//!
//! Postgres describes and plans each query, as for `forebay check`, and reads no row of it.
//!
//! | module | content |
//! |---|---|
//! | `statistics` | the statements in `pg_stat_statements`, and the changes of tables |
//! | `dialect` | turns the placeholders of drivers and of `pg_stat_statements` into parameters; pure |
//! | `words` | names and refusals that follow from a query's words; pure |
//! | `constants` | the parameters that may be constants of the application; pure |
//! | `candidate` | makes the group of one query |
//! | `report` | the groups file with its comments; pure |

mod candidate;
mod constants;
mod dialect;
mod report;
mod statistics;
mod words;

use std::time::Duration;

use forebay_feed::QueryAnalyzer;
use forebay_origin::internals::{Catalog, OriginSession, ParsedConfig, SessionError};
use forebay_origin::{Diagnostic, Feed, OriginConfig, TargetId, script_of};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;

use crate::check::examine;
use candidate::{Candidate, Sessions};
use report::Report;
use statistics::Usage;

/// The time limit of a query for statistics.
const TIME_LIMIT: Duration = Duration::from_secs(30);

/// The source of the queries.
#[derive(Debug, Clone, Copy)]
pub enum Queries<'t> {
    /// The reads in `pg_stat_statements` that take the most time, up to `top` groups.
    Workload { top: usize },
    /// Statements with semicolons between them. Errors show `file` as their place.
    Pasted { file: &'t str, text: &'t str },
}

/// A groups file, and the numbers of the statements with and without a group in it.
#[derive(Debug)]
pub struct SuggestedGroups {
    pub file: String,
    pub groups: usize,
    /// The groups that are comments until the user has decided on their constants.
    pub undecided: usize,
    pub left_out: usize,
}

/// A statement of the application.
#[derive(Debug, Default)]
struct Statement {
    sql: String,
    /// The name in a comment `-- name: …`.
    name: Option<String>,
    /// `None` for a pasted statement.
    usage: Option<Usage>,
}

/// `progress` gets the numbers of the finished steps, and of all.
///
/// # Errors
/// When the database does not answer or has no statistics, or the pasted text is no SQL.
pub fn suggest_groups<'a>(
    config: &'a OriginConfig,
    queries: Queries<'a>,
    progress: &'a mut (dyn FnMut(usize, usize) + Send),
) -> BoxFuture<'a, Result<SuggestedGroups, Vec<Diagnostic>>> {
    async move {
        let (mut sessions, origin) = connect(config).await?;
        let mut report = Report { origin, ..Report::default() };
        let (statements, top) = match queries {
            Queries::Workload { top } => {
                sessions.analyzer.exclude(&config.exclusions);
                (statistics::statements(&mut sessions.catalog).await.map_err(diagnostics)?, top)
            }
            Queries::Pasted { file, text } => (
                dialect::split(text).map_err(|error| vec![Diagnostic::unplaced(file, error.to_string(), "")])?,
                usize::MAX,
            ),
        };
        let steps = statements.len() + 1;
        for (done, statement) in statements.into_iter().enumerate() {
            progress(done, steps);
            if report.groups.len() == top {
                report.unexamined.push(statement);
                continue;
            }
            match Candidate::of(&statement, &mut sessions).await {
                Ok(candidate) => report.add(statement, candidate),
                Err(error @ SessionError::Unreachable(_)) => return Err(diagnostics(error)),
                Err(error) => report.leave_out(statement, error.to_string()),
            }
        }
        sessions.close().await;
        progress(steps - 1, steps);
        check(config, &mut report).await?;
        let undecided = report.groups.iter().filter(|(_, candidate)| !candidate.undecided.is_empty()).count();
        Ok(SuggestedGroups {
            file: report.to_string(),
            groups: report.groups.len(),
            undecided,
            left_out: report.omissions(),
        })
    }
    .boxed()
}

/// Also returns the URL without its password.
async fn connect(config: &OriginConfig) -> Result<(Sessions, String), Vec<Diagnostic>> {
    let targets = ParsedConfig::parse(config, &[])?.targets;
    let primary = targets.target(TargetId(0));
    let OriginSession::Postgres(postgres) = primary.connect().await.map_err(diagnostics)? else {
        return Err(vec![Diagnostic::unplaced("origin", "--workload and --sql need Postgres", "")]);
    };
    let catalog = Catalog::connect(&config.url, TIME_LIMIT).await.map_err(diagnostics)?;
    let analyzer = QueryAnalyzer::connect(&config.url).await.map_err(diagnostics)?;
    Ok((Sessions { postgres, catalog, analyzer }, primary.shown_url().to_owned()))
}

/// Chooses a feed, and leaves out the groups that `forebay check` refuses.
async fn check(config: &OriginConfig, report: &mut Report) -> Result<(), Vec<Diagnostic>> {
    for feed in [Feed::Wal, Feed::Notify].into_iter().skip(usize::from(config.tables_use_triggers)) {
        for (_, candidate) in &mut report.groups {
            candidate.group.feed = Some(feed).filter(|feed| *feed != Feed::Wal);
        }
        let groups = Vec::from_iter(report.groups.iter().map(|(_, candidate)| candidate.group.clone()));
        let mut checked = examine(config.clone(), groups.clone()).await;
        if let Some(diagnostic) = checked.primary_unreachable {
            return Err(vec![diagnostic]);
        }
        let is_of_feed = |diagnostic: &mut Diagnostic| !groups.iter().any(|group| group.has_diagnostic(diagnostic));
        report.obstacles = checked.diagnostics.extract_if(.., is_of_feed).collect();
        if feed == Feed::Wal && !report.obstacles.is_empty() {
            report.against_log = std::mem::take(&mut report.obstacles);
            continue;
        }
        for (statement, candidate) in std::mem::take(&mut report.groups) {
            match checked.diagnostics.iter().find(|diagnostic| candidate.group.has_diagnostic(diagnostic)) {
                Some(diagnostic) => report.leave_out(statement, diagnostic.problem.clone()),
                None => report.groups.push((statement, candidate)),
            }
        }
        report.script = script_of(&checked.advice);
        break;
    }
    Ok(())
}

fn diagnostics(error: SessionError) -> Vec<Diagnostic> {
    match error {
        SessionError::Unfit { problem, hint } => vec![Diagnostic::unplaced("origin", problem, hint)],
        other => vec![Diagnostic::unplaced("origin", other.to_string(), "")],
    }
}
