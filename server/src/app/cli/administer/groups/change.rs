//! `forebay groups apply`, `rollback` and `history`.

use std::io;
use std::io::Write;
use std::time::{Duration, Instant, UNIX_EPOCH};

use forebay_cluster::membership::admin::{Admin, AdminError};
use forebay_cluster::membership::groups::{AppliedGroups, ApplyGroups, GroupsError};
use forebay_origin::{Diagnostic, GroupsFile, read_groups};

use super::read;
use crate::app::cli::administer::AdministerError;
use crate::app::cli::administer::progress::ProgressLine;
use crate::app::config::{ChangeOptions, is_setting};
use crate::cache::groups::differences;
use crate::cache::groups::history::{History, KeptVersion};

/// How long a request is repeated after its connection has broken, and the pause between attempts.
const RETRY_TIME: Duration = Duration::from_secs(15);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

pub(super) async fn apply(admin: &Admin, file: &str, options: &ChangeOptions) -> Result<(), AdministerError> {
    let text = read(file)?;
    // Check the file first, so that its errors are reported even if no node answers.
    check_file(&text, file).map_err(AdministerError::Diagnostics)?;
    send(admin, ApplyGroups { text, file: file.to_owned(), ..request(options) }).await
}

pub(super) async fn roll_back(
    admin: &Admin,
    version: Option<u64>,
    options: &ChangeOptions,
) -> Result<(), AdministerError> {
    let history = read_history(admin).await?;
    let version = version.or_else(|| history.previous(options.set.as_deref())).ok_or_else(|| {
        let of = options.set.as_ref().map_or_else(|| "the groups".to_owned(), |set| format!("the set {set:?}"));
        AdministerError::Refused(format!(
            "the cluster keeps no earlier version of {of}\n  hint: see `forebay groups history`"
        ))
    })?;
    send(admin, ApplyGroups { restores: Some(version), ..request(options) }).await
}

pub(super) async fn history(admin: &Admin) -> Result<(), AdministerError> {
    let history = read_history(admin).await?;
    let mut out = io::stdout().lock();
    if history.versions.is_empty() {
        writeln!(out, "no groups were applied to the cluster")?;
    }
    for (version, KeptVersion { applied_at, source, .. }) in history.versions.iter().rev() {
        let age = applied_at.map(|time| format!(", {} ago", age(time))).unwrap_or_default();
        let colon = if source.is_empty() { "" } else { ": " };
        writeln!(out, "version {version}{age}{colon}{}", source.replace(char::is_control, " "))?;
        let before = version.checked_sub(1).and_then(|version| history.groups(version));
        if let Some((before, after)) = before.zip(history.groups(*version)) {
            print_differences(&mut out, "  ", &differences(&before.groups, &after.groups))?;
        }
    }
    Ok(())
}

async fn read_history(admin: &Admin) -> Result<History, AdministerError> {
    let status = admin.status().await?;
    if status.state.epoch() == 0 {
        return Err(AdministerError::Refused(format!("the node is in no cluster yet: {}", status.phase)));
    }
    Ok(History::of(&status.state))
}

fn age(unix_seconds: u64) -> String {
    let seconds = (UNIX_EPOCH + Duration::from_secs(unix_seconds)).elapsed().unwrap_or_default().as_secs();
    let units = [(86_400, "days"), (3_600, "h"), (60, "min")];
    let (unit, name) = units.into_iter().find(|(unit, _)| seconds >= 2 * unit).unwrap_or((1, "s"));
    format!("{} {name}", seconds / unit)
}

fn request(options: &ChangeOptions) -> ApplyGroups {
    let ChangeOptions { set, unchecked, allow_empty, dry_run } = options.clone();
    ApplyGroups { set, unchecked, may_be_empty: allow_empty, is_dry_run: dry_run, ..ApplyGroups::default() }
}

async fn send(admin: &Admin, wanted: ApplyGroups) -> Result<(), AdministerError> {
    let is_dry_run = wanted.is_dry_run;
    let applied = deliver(admin, wanted).await?;
    let (mut out, AppliedGroups { version, unchanged, .. }) = (io::stdout().lock(), &applied);
    let is_same = print_differences(&mut out, "", &applied)?;
    if is_dry_run {
        return Ok(writeln!(out, "dry run: {}", if is_same { "nothing differs" } else { "nothing was changed" })?);
    }
    let result = if is_same { "nothing differs" } else { "done" };
    Ok(writeln!(out, "{result}: the cluster uses version {version} of its groups, {unchanged} of them unchanged")?)
}

/// Sends the request again if its connection breaks, because the node may have made the change by then.
/// A second request for the same groups changes nothing.
async fn deliver(admin: &Admin, wanted: ApplyGroups) -> Result<AppliedGroups, AdministerError> {
    // After this answer, a failure no longer means that the node has got nothing.
    admin.status().await?;
    let (began, mut progress, mut broken_at) = (Instant::now(), ProgressLine::new(), None);
    loop {
        let mut applying = admin.apply_groups(wanted.clone());
        let outcome = loop {
            match tokio::time::timeout(RETRY_INTERVAL, &mut applying).await {
                Ok(outcome) => break outcome,
                Err(_) => progress.show(0, 0, &format!("checking the groups ({} s)", began.elapsed().as_secs()))?,
            }
        };
        let reason = match outcome {
            Ok(mut applied) => {
                let note = "the connection broke, so this lists only what the first request had left to do";
                applied.notes.extend(broken_at.filter(|_| !wanted.is_dry_run).map(|_| note.to_owned()));
                return Ok(applied);
            }
            Err(AdminError::Unreachable { address, problem }) => format!("{address}: {problem}"),
            Err(AdminError::Groups(GroupsError::Refused(reason))) if broken_at.is_some() => reason,
            Err(error) => return Err(error.into()),
        };
        if broken_at.get_or_insert_with(Instant::now).elapsed() >= RETRY_TIME {
            return Err(AdministerError::Refused(format!(
                "the connection broke, so the groups may have been changed or not: {reason}\n  \
                 hint: `forebay groups history` shows the last change"
            )));
        }
        progress.show(0, 0, "the connection broke, so the request is sent again")?;
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// Returns true if there are none.
fn print_differences(
    out: &mut impl Write,
    indent: &str,
    AppliedGroups { added, changed, removed, notes, .. }: &AppliedGroups,
) -> io::Result<bool> {
    for (change, names) in [("new", added), ("changed", changed), ("removed", removed)] {
        names.iter().try_for_each(|name| writeln!(out, "{indent}{change:<8} {name}"))?;
    }
    notes.iter().try_for_each(|note| writeln!(out, "note: {note}"))?;
    Ok(added.is_empty() && changed.is_empty() && removed.is_empty())
}

/// Refuses invalid groups, probable mistakes and unknown top-level keys. Accepts the settings of a
/// node, so that users can also pass a complete configuration file.
fn check_file(text: &str, file: &str) -> Result<(), Vec<Diagnostic>> {
    let GroupsFile { mut warnings, other_keys, .. } = read_groups(text, file)?;
    warnings.extend(other_keys.into_iter().filter(|key| !is_setting(&key.place)));
    if warnings.is_empty() { Ok(()) } else { Err(warnings) }
}
