//! `forebay groups warm` loads the keys that a group's `preload` names, and shows the progress.

use std::io::{self, IsTerminal, Write};
use std::time::{Duration, Instant};

use forebay_cluster::membership::admin::Admin;
use forebay_cluster::membership::groups::{WarmGroup, Warming};

use super::AdministerError;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Without a terminal, a line is printed at this interval.
const LINE_INTERVAL: Duration = Duration::from_secs(5);

const BAR_WIDTH: usize = 30;

/// Returns when the node has loaded the keys. If the command is interrupted, the node goes on.
pub(super) async fn warm(admin: &Admin, name: &str) -> Result<(), AdministerError> {
    let (mut begins, mut printed_at) = (true, Instant::now());
    let warming = loop {
        let warming = admin.warm_group(WarmGroup { name: name.to_owned(), begins }).await?;
        if io::stderr().is_terminal() {
            write!(io::stderr(), "\r\x1b[K{}", if warming.is_over { String::new() } else { bar(&warming) })?;
        } else if printed_at.elapsed() >= LINE_INTERVAL {
            writeln!(io::stderr(), "{}", bar(&warming))?;
            printed_at = Instant::now();
        }
        if warming.is_over {
            break warming;
        }
        begins = false;
        tokio::time::sleep(POLL_INTERVAL).await;
    };
    let Warming { loaded, absent, keys, is_full, error, .. } = warming;
    let absent = if absent > 0 { format!(", but {absent} of them have no row") } else { String::new() };
    match error.or(is_full.then(|| "the node's memory is nine tenths full".to_owned())) {
        None => Ok(writeln!(io::stdout(), "done: {loaded} keys of group \"{name}\" are loaded{absent}")?),
        Some(error) if keys == 0 => Err(AdministerError::Refused(error)),
        Some(error) => Err(AdministerError::Refused(format!("{loaded} of {keys} keys are loaded: {error}"))),
    }
}

fn bar(Warming { loaded, keys, .. }: &Warming) -> String {
    match (loaded * BAR_WIDTH).checked_div(*keys) {
        Some(filled) => format!("[{:<BAR_WIDTH$}] {loaded} of {keys} keys", "#".repeat(filled)),
        None => "the database lists the keys".to_owned(),
    }
}
