//! `forebay groups suggest` prints a groups file for the tables or the queries of a database.

use std::io;
use std::io::Write;

use forebay_advisor::{Queries, SuggestedGroups, TableSelection, TablesError, examine, serve_tables, suggest_groups};
use forebay_origin::{GroupKind, OriginConfig, script_of};

use super::read;
use crate::app::cli::administer::AdministerError;
use crate::app::cli::administer::progress::ProgressLine;
use crate::app::config::{Config, Suggestion};
use crate::app::start::tables;

pub(super) async fn suggest(config: &Config, source: &Suggestion) -> Result<(), AdministerError> {
    let Some((origin, selection)) = tables::wanted(config) else { return Ok(()) };
    match source {
        Suggestion::Tables => for_tables(origin, selection).await,
        Suggestion::Workload { top } => for_queries(origin, Queries::Workload { top: usize::from(*top) }).await,
        Suggestion::Sql { file } => for_queries(origin, Queries::Pasted { file, text: &read(file)? }).await,
    }
}

async fn for_queries(origin: &OriginConfig, queries: Queries<'_>) -> Result<(), AdministerError> {
    let mut line = ProgressLine::new();
    let mut progress = |done, all| drop(line.show(done, all, "examining the queries"));
    let SuggestedGroups { file, groups, undecided, left_out } =
        suggest_groups(origin, queries, &mut progress).await.map_err(AdministerError::Diagnostics)?;
    drop(line);
    io::stdout().write_all(file.as_bytes())?;
    if groups == 0 {
        return Err(AdministerError::Refused(
            "no query has got a group\n  hint: the printed file has the reasons".to_owned(),
        ));
    }
    if undecided > 0 {
        writeln!(
            io::stderr(),
            "groups that are off until you decide on their constants: {undecided}, see `#?` in the file"
        )?;
    }
    if left_out > 0 {
        writeln!(io::stderr(), "groups: {groups}; statements left out: {left_out}, see the end of the file")?;
    }
    Ok(())
}

async fn for_tables(origin: &OriginConfig, selection: &TableSelection) -> Result<(), AdministerError> {
    let served = serve_tables(origin, selection, &[]).await;
    let served = served.map_err(TablesError::into_diagnostics).map_err(AdministerError::Diagnostics)?;
    // The other groups select by primary keys.
    let mut derived = Vec::from_iter(served.suggested.iter().filter(|group| group.is_auto).cloned());
    // In a file, they get the checks of any other group.
    derived.iter_mut().for_each(|group| group.kind = GroupKind::Written);
    let script = script_of(&examine(origin.clone(), derived).await.advice);
    Ok(io::stdout().write_all(served.suggestion(&script).as_bytes())?)
}
