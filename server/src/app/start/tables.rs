//! `--tables`: adds a group for each selected table to the groups of the configuration.

use std::time::{Duration, Instant};

use forebay_advisor::{ServedTables, TableSelection, TablesError, match_exclusions, serve_tables};
use forebay_origin::{Diagnostic, GroupConfig, OriginConfig};
use tracing::warn;

use super::error::StartError;
use crate::app::config::Config;
use crate::cache::groups::saved_tables::SavedTables;
use crate::cache::groups::tables::{report, report_lines};

/// How long a node waits at its start for a database that does not answer. Containers start
/// together, and a database that recovers from a crash takes a while. After this time, the node
/// ends, so that its supervisor sees the error.
pub(super) const DATABASE_WAIT: Duration = Duration::from_secs(60);

/// The pause between two attempts.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// The configuration with the groups of its tables, and the notes for [`log_advice`]. If the database
/// does not answer, the groups are those of the last run. Without these, the function waits for it.
///
/// # Errors
/// When the database does not answer in time or refuses to list its tables, when a table that
/// `--tables` names cannot be served, or when there would be too many groups.
pub async fn with_table_groups(config: &Config) -> Result<(Config, Option<ServedTables>), StartError> {
    if let Some(Diagnostic { place, problem, hint, .. }) = forgotten_groups(config) {
        warn!("{place}: {problem}: {hint}");
    }
    let saved = saved(config).map_or(Ok(None), |file| file.read())?;
    let Some((origin, selection)) = wanted(config) else {
        let unmatched = unmatched_exclusions(config).await;
        return if unmatched.is_empty() { Ok((config.clone(), None)) } else { Err(StartError::Diagnostics(unmatched)) };
    };
    let served = wait_for_tables(origin, selection, &config.groups, saved).await?;
    let tables = Some(selection.running());
    let tables_log = report_lines(&served).into_iter().map(|(_, line)| line).collect();
    let groups: Vec<GroupConfig> = config.groups.iter().chain(&served.groups).cloned().collect();
    Ok((
        Config { groups, tables, tables_log, withheld_tables: served.withheld.clone(), ..config.clone() },
        Some(served),
    ))
}

/// Logs the tables that are not served, and those that could have a better feed.
pub fn log_advice(mut served: ServedTables) {
    served.following.retain(|following| !following.obstacles.is_empty());
    report(&served, &mut Vec::new());
}

/// The database and its tables that the configuration selects.
pub(crate) fn wanted(config: &Config) -> Option<(&OriginConfig, &TableSelection)> {
    config.origin.as_ref().zip(config.tables.as_ref())
}

/// The file with the tables and the exclusions of the last run.
pub(crate) fn saved(config: &Config) -> Option<SavedTables> {
    SavedTables::new(config.identity.data_dir.as_deref()?, config.tables.as_ref(), &config.origin.as_ref()?.exclusions)
}

/// The errors of the exclusions of a node without `--tables`. If the database does not answer, the
/// feed leader checks them later, and learns no query meanwhile.
pub(crate) async fn unmatched_exclusions(config: &Config) -> Vec<Diagnostic> {
    let Some(origin) = config.origin.as_ref().filter(|origin| origin.exclusions.has_patterns()) else {
        return Vec::new();
    };
    match match_exclusions(origin).await {
        Ok(_) | Err(TablesError::Unreachable(_)) => Vec::new(),
        Err(TablesError::Diagnostics(diagnostics)) => diagnostics,
    }
}

/// A warning if the configuration has an origin, but no groups, `--tables` or `--queries`. The node
/// then loads nothing until its cluster has groups.
pub(crate) fn forgotten_groups(config: &Config) -> Option<Diagnostic> {
    let is_forgotten = config.origin.as_ref().is_some_and(|origin| origin.queries.is_none())
        && config.groups.is_empty()
        && config.tables.is_none();
    let problem = "no group says which keys to load, so this node loads nothing until its cluster has groups \
                   (`forebay groups apply`)";
    let hint = "give --tables all to serve every table with a primary key, or --groups FILE for queries of your own";
    is_forgotten.then(|| Diagnostic::unplaced("--origin", problem, hint))
}

async fn wait_for_tables(
    origin: &OriginConfig,
    selection: &TableSelection,
    own: &[GroupConfig],
    mut saved: Option<ServedTables>,
) -> Result<ServedTables, StartError> {
    let began = Instant::now();
    let mut is_reported = false;
    loop {
        match serve_tables(origin, selection, own).await {
            Ok(served) => return Ok(served),
            Err(TablesError::Unreachable(diagnostic)) if began.elapsed() < DATABASE_WAIT => {
                if let Some(saved) = saved.take() {
                    warn!(
                        "--tables serves the tables of the last run until the database answers: {}",
                        diagnostic.problem
                    );
                    return Ok(ServedTables::unlisted(origin, saved, own));
                }
                if !is_reported {
                    warn!("--tables waits up to {DATABASE_WAIT:?} for the database: {}", diagnostic.problem);
                }
                is_reported = true;
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
            Err(error) => return Err(StartError::Diagnostics(error.into_diagnostics())),
        }
    }
}
