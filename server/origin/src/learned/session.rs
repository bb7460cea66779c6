//! The query by which the Postgres port learns the facts of a client's connection.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use super::profile::Profile;
use crate::connect::settings::{OF_EXTENSIONS, SETTINGS};
use crate::sql::quoting::{literal, quoted_name};

/// The text of the [`ServerId`](crate::ServerId), which tells a database from all others, also from
/// its copies and standbys.
pub(crate) const IDENTITY: &str = "pg_catalog.concat(pg_catalog.encode(pg_catalog.timestamptz_send(\
    pg_catalog.pg_postmaster_start_time()), 'hex'), ' ', pg_catalog.current_database())";

/// Returns the server of a connection, and its process id there.
pub static SERVER_QUERY: LazyLock<String> = LazyLock::new(|| format!("SELECT {IDENTITY}, pg_catalog.pg_backend_pid()"));

pub(crate) const SCHEMAS: &str = "pg_catalog.to_json(pg_catalog.current_schemas(false))::text";

/// A temporary table can hide a table of the same name.
const HAS_TEMPORARY_OBJECTS: &str = "pg_catalog.pg_my_temp_schema() OPERATOR(pg_catalog.<>) '0' AND EXISTS (\
    SELECT FROM pg_catalog.pg_depend WHERE refclassid OPERATOR(pg_catalog.=) '2615' \
    AND refobjid OPERATOR(pg_catalog.=) pg_catalog.pg_my_temp_schema())";

/// A load would run with another plan. That can change its rows: pgvector's exact search needs
/// `enable_indexscan = off`.
const STEERS_PLANNER: &str = "EXISTS (SELECT FROM pg_catalog.pg_settings \
    WHERE pg_catalog.starts_with(name, 'enable_') AND setting OPERATOR(pg_catalog.<>) boot_val \
    AND source OPERATOR(pg_catalog.=) ANY ('{user,database user,client,session}'))";

/// It runs under the client's search path, so it names the schema of everything. Otherwise a client
/// could forge its role.
static QUERY: LazyLock<String> = LazyLock::new(|| {
    let setting = |name: &str| format!("pg_catalog.current_setting('{name}', true)");
    let seconds = |name| format!("pg_catalog.date_part('epoch', {}::pg_catalog.interval)", setting(name));
    let levels = ["default_transaction_isolation", "transaction_isolation"].map(setting).join(", ");
    let timeouts = ["idle_in_transaction_session_timeout", "idle_session_timeout"].map(seconds).join(", ");
    let settings = Vec::from_iter(names().map(setting)).join(", ");
    let is_special =
        format!("{HAS_TEMPORARY_OBJECTS} OR {STEERS_PLANNER} OR NOT {}::pg_catalog.bool", setting("row_security"));
    format!("SELECT {IDENTITY}, current_user, session_user, {is_special}, {levels}, {timeouts}, {settings}")
});

/// The facts of a connection that decide whether the cache may answer it, and with which entries.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct SessionFacts {
    /// The database, and the start of its server.
    pub identity: String,
    /// It has no formats.
    pub profile: Arc<Profile>,
    /// The custom settings that the probe has asked for. An unset one is empty.
    pub inputs: BTreeMap<String, String>,
    pub session_user: String,
    /// True if a load could not run as this session's queries do: it has temporary objects, or has
    /// changed one of the planner's methods or `row_security`.
    pub is_special: bool,
    /// True if the default isolation level is READ COMMITTED.
    pub reads_committed: bool,
    /// The shorter of the times after which Postgres ends an idle session or transaction.
    pub idle_timeout: Option<Duration>,
}

impl SessionFacts {
    /// It also reads the custom settings with these names.
    pub fn query<'n>(inputs: impl Iterator<Item = &'n String>) -> String {
        let pair = |name: &String| format!("{0}, COALESCE(pg_catalog.current_setting({0}, true), '')", literal(name));
        format!("{}, pg_catalog.json_build_object({})", *QUERY, Vec::from_iter(inputs.map(pair)).join(", "))
    }

    /// Reads the row of [`Self::query`]. Also returns true if the present transaction is READ
    /// COMMITTED.
    pub fn read(row: &[Option<&str>]) -> Option<(SessionFacts, bool)> {
        let [Some(identity), Some(role), Some(user), is_special, default, level, rest @ .., Some(inputs)] = row else {
            return None;
        };
        let (timeouts, values) = rest.split_at_checked(2).filter(|(_, values)| values.len() == names().count())?;
        let defaults = SETTINGS.map(|_| None).into_iter().chain(OF_EXTENSIONS.map(|(_, default)| Some(default)));
        let setting = |((name, value), default): ((&str, &Option<&str>), Option<&str>)| {
            let value = value.filter(|value| default.is_none() || !value.is_empty()).or(default)?;
            Some((name.to_owned(), if name == "search_path" { with_role(value, role) } else { value.to_owned() }))
        };
        let settings = names().zip(values).zip(defaults).filter_map(setting).collect();
        let timeouts =
            timeouts.iter().flatten().filter_map(|seconds| Duration::try_from_secs_f64(seconds.parse().ok()?).ok());
        let reads_committed = |level: &Option<&str>| matches!(level, Some("read committed" | "read uncommitted"));
        let facts = SessionFacts {
            identity: (*identity).to_owned(),
            profile: Arc::new(Profile { role: (*role).to_owned(), settings, ..Profile::default() }),
            inputs: serde_json::from_str(inputs).ok()?,
            session_user: (*user).to_owned(),
            is_special: *is_special != Some("f"),
            reads_committed: reads_committed(default),
            idle_timeout: timeouts.filter(|timeout| !timeout.is_zero()).min(),
        };
        Some((facts, reads_committed(level)))
    }
}

/// The names of the settings in a profile.
pub(crate) fn names() -> impl Iterator<Item = &'static str> {
    SETTINGS.into_iter().chain(OF_EXTENSIONS.map(|(name, _)| name))
}

/// Replaces `$user` in a search path, because loads run as another role.
fn with_role(path: &str, role: &str) -> String {
    let mut is_quoted = false;
    let schemas = path.split(|sign| {
        is_quoted ^= sign == '"';
        sign == ',' && !is_quoted
    });
    let named = |schema: &str| {
        let is_user = schema == "\"$user\"" || schema.eq_ignore_ascii_case("$user");
        if is_user { quoted_name(role) } else { schema.to_owned() }
    };
    Vec::from_iter(schemas.map(str::trim_ascii).map(named)).join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_role_replaces_only_the_schema_user() {
        assert_eq!(with_role(r#""$user",public , $USER, "a,$user""#, "A\"n"), r#""A""n", public, "A""n", "a,$user""#);
    }
}
