//! `forebay groups warm` loads the keys that a group's `preload` names, and shows the progress.

use std::io;
use std::io::Write;
use std::time::Duration;

use forebay_cluster::membership::admin::Admin;
use forebay_cluster::membership::groups::{WarmGroup, Warming};

use super::AdministerError;
use super::progress::ProgressLine;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Returns when the node has loaded the keys. If the command is interrupted, the node goes on.
pub(super) async fn warm(admin: &Admin, name: &str) -> Result<(), AdministerError> {
    let (mut begins, mut progress) = (true, ProgressLine::new());
    let warming = loop {
        let warming = admin.warm_group(WarmGroup { name: name.to_owned(), begins }).await?;
        let Warming { loaded, keys, .. } = warming;
        let text =
            if keys == 0 { "the database lists the keys".to_owned() } else { format!("{loaded} of {keys} keys") };
        progress.show(loaded, keys, &text)?;
        if warming.is_over {
            break warming;
        }
        begins = false;
        tokio::time::sleep(POLL_INTERVAL).await;
    };
    drop(progress);
    let Warming { loaded, absent, keys, is_full, error, .. } = warming;
    let absent = if absent > 0 { format!(", but {absent} of them have no row") } else { String::new() };
    match error.or(is_full.then(|| "the node's memory is nine tenths full".to_owned())) {
        None => Ok(writeln!(io::stdout(), "done: {loaded} keys of group \"{name}\" are loaded{absent}")?),
        Some(error) if keys == 0 => Err(AdministerError::Refused(error)),
        Some(error) => Err(AdministerError::Refused(format!("{loaded} of {keys} keys are loaded: {error}"))),
    }
}
