//! Reads the settings of the origin, which is the database behind the cache: its connections, its
//! change feed, and the groups and tables that are loaded from it.

use std::path::PathBuf;
use std::sync::Arc;

use forebay_advisor::TableSelection;
use forebay_origin::{Diagnostic, GroupConfig, GroupsFile, OriginConfig, read_groups_file};
use forebay_origin::{Exclusions, NamePattern, QueriesConfig};

use super::kafka::read_kafka;
use super::origin_url::{with_default_user, with_password_file, with_url_file};
use super::reader::{BadValue, SettingsReader};
use super::{GroupsAction, Task, parse, read_file};

pub(super) fn read_origin(reader: &mut SettingsReader<'_>) -> Option<OriginConfig> {
    let environment = reader.environment;
    let password_file = reader.optional("origin-password-file", parse::path);
    let urls = |reader: &mut SettingsReader<'_>, name: &str| -> Vec<String> {
        let file = reader.optional(&format!("{name}-file"), parse::path);
        let urls = reader.all(name, parse::origin_url).into_iter().map(|url| with_url_file(url, file.as_deref()));
        urls.map(|url| with_password_file(with_default_user(url, environment), password_file.as_deref())).collect()
    };
    let (url, replicas) = (urls(reader, "origin").pop(), urls(reader, "origin-replica"));
    let feed_origin = urls(reader, "feed-origin").pop();
    if url.is_none() && feed_origin.is_some() {
        reader.refuse("feed-origin", BadValue::new("a feed is of no use without its origin", "give --origin, too"));
    }
    if url.is_none() && !replicas.is_empty() {
        reader
            .refuse("origin-replica", BadValue::new("a replica is of no use without its origin", "give --origin, too"));
    }
    let mut origin = OriginConfig::new(url.unwrap_or_default());
    origin.replicas = replicas;
    origin.feed_origin = feed_origin;
    let queries_origin = urls(reader, "queries-origin").pop();
    origin.queries = read_queries(reader, queries_origin, !origin.url.is_empty());
    origin.max_connections = reader.value("origin-pool-size", parse::at_least_one);
    origin.load_timeout = reader.value("origin-load-timeout", parse::time_above_zero);
    origin.batch_window = reader.value("origin-batch-window", parse::time);
    origin.batch_max = reader.value("origin-batch-max", parse::at_least_one);
    origin.max_value = reader.optional("origin-max-value", parse::size_above_zero);
    origin.max_waiting_loads = reader.value("origin-max-waiting", parse::at_least_one);
    origin.idle_timeout = reader.value("origin-idle-timeout", parse::time_above_zero);
    origin.max_lifetime = reader.value("origin-max-lifetime", parse::time_above_zero);
    origin.feed_name = reader.value("feed-name", parse::feed_name);
    origin.feed_max_retained = reader.value("feed-max-retained", parse::size_above_zero);
    origin.replica_identity = reader.value("feed-replica-identity", parse::replica_identity);
    origin.feed_down_ttl = reader.value("feed-down-ttl", parse::time_above_zero);
    origin.stale_if_error = reader.optional("stale-if-error", parse::time);
    origin.is_feed_required = reader.value("feed-required", parse::switch);
    origin.tables_use_triggers = reader.value("feed", parse::uses_triggers);
    origin.tables_read_only = reader.optional("tables-read-only", parse::switch);
    origin.tables_reads = reader.value("tables-reads", parse::reads);
    origin.kafka = read_kafka(reader);
    if origin.batch_window >= origin.load_timeout {
        reader.refuse(
            "origin-batch-window",
            BadValue::new("it is not shorter than --origin-load-timeout", "the defaults are 0s and 2s"),
        );
    }
    (!origin.url.is_empty()).then_some(origin)
}

fn read_queries(reader: &mut SettingsReader<'_>, url: Option<String>, has_origin: bool) -> Option<QueriesConfig> {
    let is_open = reader.value("queries", parse::switch);
    if is_open && !has_origin {
        reader.refuse("queries", BadValue::new("no database is given for the queries", "give --origin postgres://…"));
    }
    (is_open || reader.port_or_off("postgres-port").is_some()).then_some(QueriesConfig {
        url,
        exclusions: Arc::default(),
        is_open,
    })
}

/// The groups of the configuration file, then those of the groups file, and the warnings about
/// both.
pub(super) fn read_groups(
    reader: &mut SettingsReader<'_>,
    config_file: Option<&PathBuf>,
    has_origin: bool,
) -> (Vec<GroupConfig>, Vec<Diagnostic>) {
    if !reader.command_line.task.has_groups() {
        return Default::default();
    }
    let file = reader.file.as_mut().map(|file| std::mem::take(&mut file.groups)).unwrap_or_default();
    let GroupsFile { mut groups, mut warnings, .. } = file;
    let path = reader.file_path("groups", config_file);
    if let Some(path) = path {
        let text = read_file(&path, "--groups", &mut reader.diagnostics);
        match text.map(|text| read_groups_file(&text, &path.display().to_string())) {
            Some(Ok(more)) => {
                warnings.extend(more.warnings);
                groups.extend(more.groups);
            }
            Some(Err(diagnostics)) => reader.diagnostics.extend(diagnostics),
            None => {}
        }
    }
    if !groups.is_empty() && !has_origin {
        reader.refuse(
            "origin",
            BadValue::new("there are groups, but no database to load them from", "give --origin postgres://…"),
        );
    }
    (groups, warnings)
}

/// The tables that are served. `forebay groups suggest` uses all tables unless some are named. The
/// origin gets the exclusions.
pub(super) fn read_tables(
    reader: &mut SettingsReader<'_>,
    origin: Option<&mut OriginConfig>,
) -> Option<TableSelection> {
    let is_suggestion = matches!(reader.command_line.task, Task::Groups(GroupsAction::Suggest(_)));
    // Joined again, because the environment's value was split at blanks, and a quoted name can
    // contain blanks.
    let names = reader.all("tables", parse::text);
    let tables = if names.is_empty() {
        is_suggestion.then(TableSelection::all)
    } else {
        parse::tables(&names.join(" ")).map_err(|bad_value| reader.refuse("tables", bad_value)).ok()
    };
    let exclusions = Arc::new(read_exclusions(reader, tables.as_ref()));
    if let Some(origin) = origin {
        if let Some(queries) = &mut origin.queries {
            queries.exclusions = Arc::clone(&exclusions);
        }
        origin.exclusions = exclusions;
    } else if tables.is_some() && reader.diagnostics.is_empty() {
        reader.refuse("origin", BadValue::new("no database is given for the tables", "give --origin postgres://…"));
    }
    tables
}

/// The exclusions of `--tables` and of `--queries-exclude`, which are one set.
fn read_exclusions(reader: &mut SettingsReader<'_>, tables: Option<&TableSelection>) -> Exclusions {
    let names = reader.all("queries-exclude", parse::text).join(" ");
    let of_queries = NamePattern::list(&names).unwrap_or_else(|error| {
        let hint = "write names such as sessions,audit.*,users.email";
        reader.refuse("queries-exclude", BadValue::new(error.to_string(), hint));
        Vec::new()
    });
    let TableSelection { excluded, exposed, .. } = tables.cloned().unwrap_or_default();
    Exclusions::new([excluded, of_queries].concat(), exposed)
}

/// The text of `--tables` that the members compare. It includes `--queries-exclude`, which also
/// changes the served tables.
pub(super) fn compared_tables(reader: &mut SettingsReader<'_>) -> Option<String> {
    let tables = reader.optional("tables", parse::text)?;
    let excluded = reader.all("queries-exclude", parse::text).join(" ");
    Some(if excluded.is_empty() { tables } else { format!("{tables} without {excluded}") })
}
