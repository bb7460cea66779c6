//! `forebay groups` shows and replaces the groups of a running cluster, and suggests groups for a
//! database. A group defines which keys are loaded from the database, and by which query.

use std::io::{self, Write};
use std::path::Path;

use forebay_cluster::membership::admin::Admin;
use forebay_cluster::membership::groups::{AppliedGroups, ApplyGroups, ListedGroups};
use forebay_origin::{
    Fault, GroupsFile, TablesError, TextFileError, examine, nearest, read_groups, read_text_file, script_of,
    serve_tables,
};

use super::AdministerError;
use crate::config::{Config, GroupsAction, is_setting};
use crate::groups::{MAX_TEXT, differences, held};
use crate::start::tables;

/// Runs an action of `forebay groups` and prints the result.
///
/// # Errors
/// If the file cannot be read, if the groups are invalid, if no node or database answers, if the
/// cluster refuses, if the group to show does not exist, or if the output cannot be written.
pub async fn administer_groups(action: &GroupsAction, config: &Config) -> Result<(), AdministerError> {
    let connect = || super::connect(config);
    match action {
        GroupsAction::Apply { file, dry_run: true, .. } => compare(&connect()?, file).await,
        GroupsAction::Verify { name } => super::verify::verify(&connect()?, name.as_deref()).await,
        GroupsAction::Warm { name } => super::warm::warm(&connect()?, name).await,
        GroupsAction::Apply { file, unchecked, allow_empty, .. } => {
            apply(&connect()?, file, *unchecked, *allow_empty).await
        }
        GroupsAction::Release { name } => release(&connect()?, name).await,
        GroupsAction::List => list(&connect()?, &config.node).await,
        GroupsAction::Show { name } => show(&connect()?, name).await,
        GroupsAction::Suggest => suggest(config).await,
    }
}

async fn release(admin: &Admin, name: &str) -> Result<(), AdministerError> {
    let held = held::agreed(&admin.status().await?.state);
    if !held.contains_key(name) {
        let names: Vec<_> = held.keys().collect();
        return Err(AdministerError::Refused(format!(
            "{name:?} is not among the tables that are held back: {names:?}"
        )));
    }
    super::print_result(&admin.propose(held::release(name)).await?)?;
    Ok(writeln!(io::stdout(), "the nodes now remove the keys that could be rows of {name:?}, which takes a moment")?)
}

/// Prints a groups file for the tables of the configured database.
async fn suggest(config: &Config) -> Result<(), AdministerError> {
    let Some((origin, selection)) = tables::wanted(config) else { return Ok(()) };
    let served = serve_tables(origin, selection, &[]).await;
    let served = served.map_err(TablesError::into_faults).map_err(AdministerError::Faults)?;
    // The other groups select by primary keys.
    let mut derived = Vec::from_iter(served.suggested.iter().filter(|group| group.is_auto).cloned());
    // In a file, they get the checks of any other group.
    derived.iter_mut().for_each(|group| group.is_of_table = false);
    let script = script_of(&examine(origin.clone(), derived).await.advice);
    Ok(io::stdout().write_all(served.suggestion(&script).as_bytes())?)
}

async fn apply(admin: &Admin, file: &str, unchecked: bool, may_be_empty: bool) -> Result<(), AdministerError> {
    let text = read(file)?;
    // Check the file first, so that its faults are reported even if no node answers.
    check_file(&text, file).map_err(AdministerError::Faults)?;
    let applied = admin.apply_groups(ApplyGroups { text, file: file.to_owned(), unchecked, may_be_empty }).await?;
    let (mut out, AppliedGroups { version, unchanged, .. }) = (io::stdout().lock(), &applied);
    let is_same = print_differences(&mut out, &applied)?;
    let result = if is_same { "nothing differs" } else { "done" };
    Ok(writeln!(out, "{result}: the cluster uses version {version} of its groups, {unchanged} of them unchanged")?)
}

/// `--dry-run`. The comparison is made here, because a node of an earlier release would apply the file.
async fn compare(admin: &Admin, file: &str) -> Result<(), AdministerError> {
    let text = read(file)?;
    check_file(&text, file).map_err(AdministerError::Faults)?;
    let read = |text: &str| read_groups(text, file).map(|read| read.groups).map_err(AdministerError::Faults);
    let mut before = Vec::new();
    for listed in admin.list_groups().await?.groups {
        for mut group in read(&listed.toml)? {
            group.is_of_table = listed.is_of_table;
            before.push(group);
        }
    }
    let found = differences(&before, &read(&text)?);
    let mut out = io::stdout().lock();
    let result = if print_differences(&mut out, &found)? { "nothing differs" } else { "nothing was changed" };
    Ok(writeln!(out, "dry run: {result}; `forebay check` tries the groups' SQL")?)
}

/// Returns true if there are none.
fn print_differences(
    out: &mut impl Write,
    AppliedGroups { added, changed, removed, notes, .. }: &AppliedGroups,
) -> io::Result<bool> {
    for (change, names) in [("new", added), ("changed", changed), ("removed", removed)] {
        names.iter().try_for_each(|name| writeln!(out, "{change:<8} {name}"))?;
    }
    notes.iter().try_for_each(|note| writeln!(out, "note: {note}"))?;
    Ok(added.is_empty() && changed.is_empty() && removed.is_empty())
}

/// Refuses invalid groups, probable mistakes and unknown top-level keys. Accepts the settings of a
/// node, so that users can also pass a complete configuration file.
fn check_file(text: &str, file: &str) -> Result<(), Vec<Fault>> {
    let GroupsFile { mut warnings, other_keys, .. } = read_groups(text, file)?;
    warnings.extend(other_keys.into_iter().filter(|key| !is_setting(&key.place)));
    if warnings.is_empty() { Ok(()) } else { Err(warnings) }
}

fn read(file: &str) -> Result<String, AdministerError> {
    let failed = |error: io::Error| AdministerError::Refused(format!("{file} cannot be read: {error}"));
    let length = std::fs::metadata(file).map_err(failed)?.len();
    if length > MAX_TEXT as u64 {
        return Err(AdministerError::Refused(format!("{file} has {length} bytes, and the limit is {MAX_TEXT}")));
    }
    read_text_file(Path::new(file)).map_err(|error| match error {
        TextFileError::Io(error) => failed(error),
        TextFileError::Encoding(fault) => AdministerError::Faults(vec![fault]),
    })
}

async fn list(admin: &Admin, node: &str) -> Result<(), AdministerError> {
    let ListedGroups { agreed, used, groups, faults } = admin.list_groups().await?;
    let mut out = io::stdout().lock();
    match agreed {
        0 => writeln!(
            out,
            "no groups were applied to the cluster, so the nodes use those of their configuration; these are the groups of {node}"
        )?,
        _ => writeln!(
            out,
            "version {agreed}, agreed on by the cluster; the groups in the nodes' configurations are not used, except those of --tables"
        )?,
    }
    if used != agreed {
        writeln!(out, "{node} uses version {used}")?;
    }
    faults.iter().try_for_each(|fault| writeln!(out, "at {node}: {fault}"))?;
    if !groups.is_empty() {
        let width =
            |of: fn(&_) -> &String| groups.iter().map(|group| of(group).chars().count()).max().unwrap_or(0).max(4);
        let (name_width, key_width) = (width(|group| &group.name), width(|group| &group.key));
        let shape_width = width(|group| &group.shape).max("string".len());
        writeln!(out, "\n{:<name_width$}  {:<key_width$}  {:<shape_width$}  ttl", "name", "key", "as")?;
        for group in &groups {
            let (name, key, shape, ttl) = (&group.name, &group.key, &group.shape, &group.ttl);
            writeln!(out, "{name:<name_width$}  {key:<key_width$}  {shape:<shape_width$}  {ttl}")?;
        }
    }
    Ok(())
}

async fn show(admin: &Admin, name: &str) -> Result<(), AdministerError> {
    let ListedGroups { groups, .. } = admin.list_groups().await?;
    if let Some(group) = groups.iter().find(|group| group.name == name) {
        return Ok(write!(io::stdout(), "{}", group.toml)?);
    }
    let names: Vec<_> = groups.iter().map(|group| group.name.as_str()).collect();
    let hint = match nearest(name, &names) {
        Some(meant) => format!("did you mean \"{meant}\"?"),
        None => "`forebay groups list` shows their names".to_owned(),
    };
    Err(AdministerError::Refused(format!("there is no group \"{name}\"\n  hint: {hint}")))
}
