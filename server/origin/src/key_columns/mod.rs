//! Checks that the columns of `invalidated_by` spell the keys that `load` reads.
//!
//! With `users(id)`, a changed row invalidates the one key whose capture is the row's `id`. That is
//! right only if the query compares `id` with the capture, and if no other capture finds the row.
//! The query's plan shows both, even for an empty table and through views.
//!
//! | module | content |
//! |---|---|
//! | `ask` | gets the plan and the types from the database |
//! | `plan` | the tables and comparisons of a plan; pure |
//! | `verdict` | compares them with `invalidated_by`; pure |

mod ask;
mod plan;
mod verdict;

use std::sync::Arc;
use std::time::Duration;

use crate::fault::Fault;
use crate::feed::GroupsWatch;
use crate::group::GroupConfig;
use crate::load::TargetId;
use crate::session::SessionError;
use crate::targets::Targets;

/// The pause before a node tries the check again, while the primary cannot be reached.
const RETRY_PAUSE: Duration = Duration::from_secs(10);

/// The time limit for one group. A database that stops answering must not hold up the check.
const TIME_LIMIT: Duration = Duration::from_secs(10);

/// The entries of `invalidated_by` with which old values can stay.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    /// Several keys find one row, and only one of them is invalidated.
    pub(crate) other_spellings: Vec<Fault>,
    /// The query does not seem to find the row by these columns.
    pub(crate) mismatches: Vec<Fault>,
}

/// Checks the groups at the primary. A query that the database refuses is left to the other checks.
///
/// # Errors
/// When the primary does not answer.
pub(crate) async fn check(targets: &Targets, groups: &[GroupConfig]) -> Result<Findings, SessionError> {
    let mut findings = Findings::default();
    let has_columns = |group: &&GroupConfig| group.invalidated_by.iter().any(|named| !named.columns.is_empty());
    let mut groups = groups.iter().filter(has_columns).peekable();
    if groups.peek().is_none() {
        return Ok(findings);
    }
    let Some(mut session) = targets.target(TargetId(0)).catalog().await? else { return Ok(findings) };
    let late = |_| SessionError::Unreachable(format!("no answer within {TIME_LIMIT:?}"));
    let types = tokio::time::timeout(TIME_LIMIT, ask::types(&mut session)).await.map_err(late)??;
    for group in groups {
        match tokio::time::timeout(TIME_LIMIT, ask::evidence(&mut session, group)).await.map_err(late)? {
            Ok(evidence) => verdict::judge(group, &evidence, &types, &mut findings),
            Err(error @ SessionError::Unreachable(_)) => return Err(error),
            Err(_) => {}
        }
    }
    session.close().await;
    Ok(findings)
}

/// Logs the findings for the first groups, and for each later version of them.
pub(crate) async fn warn(targets: Arc<Targets>, mut watch: GroupsWatch) {
    loop {
        let groups = Arc::clone(&watch.borrow_and_update());
        let Ok(Findings { other_spellings, mismatches }) = check(&targets, &groups).await else {
            tokio::time::sleep(RETRY_PAUSE).await;
            continue;
        };
        other_spellings.iter().chain(&mismatches).for_each(|fault| tracing::warn!("{}", fault.as_log_line()));
        if watch.changed().await.is_err() {
            return;
        }
    }
}
