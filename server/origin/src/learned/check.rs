//! The query by which an adapter finds out whether its connection gets the same results as the
//! sessions that load learned queries.

use crate::sql::quoting::{Name, literal};

/// The settings that change results, or how Postgres prints them.
const SETTINGS: [&str; 16] = [
    "DateStyle",
    "IntervalStyle",
    "array_nulls",
    "bytea_output",
    "client_encoding",
    "default_text_search_config",
    "gin_fuzzy_search_limit",
    "lc_monetary",
    "lc_numeric",
    "lc_time",
    "quote_all_identifiers",
    "standard_conforming_strings",
    "timezone_abbreviations",
    "transform_null_equals",
    "xmlbinary",
    "xmloption",
];

/// The same for common extensions, with their defaults. A session lacks them until it loads the extension.
const OF_EXTENSIONS: [(&str, &str); 7] = [
    ("hnsw.ef_search", "40"),
    ("hnsw.iterative_scan", "off"),
    ("ivfflat.iterative_scan", "off"),
    ("ivfflat.probes", "1"),
    ("pg_trgm.similarity_threshold", "0.3"),
    ("pg_trgm.strict_word_similarity_threshold", "0.5"),
    ("pg_trgm.word_similarity_threshold", "0.6"),
];

/// Tells a database from all others, also from its copies and standbys.
pub(crate) const IDENTITY: &str = "pg_catalog.concat(pg_catalog.current_database(), ' ', \
    pg_catalog.encode(pg_catalog.timestamptz_send(pg_catalog.pg_postmaster_start_time()), 'hex'))";

pub(crate) const SCHEMAS: &str = "pg_catalog.to_json(pg_catalog.current_schemas(false))::text";

/// The states of a connection in which no read is cached, each with its reason.
const OBSTACLES: [(&str, &str); 3] = [
    (
        "pg_catalog.pg_my_temp_schema() <> 0 AND EXISTS (SELECT FROM pg_catalog.pg_depend \
         WHERE refclassid = 'pg_catalog.pg_namespace'::pg_catalog.regclass AND refobjid = pg_catalog.pg_my_temp_schema())",
        "the connection has a temporary table",
    ),
    (
        "pg_catalog.current_setting('transaction_isolation') IN ('repeatable read', 'serializable')",
        "the isolation level of the connection is above READ COMMITTED",
    ),
    (
        "EXISTS (SELECT FROM pg_catalog.pg_locks WHERE locktype = 'advisory' AND pid = pg_catalog.pg_backend_pid())",
        "the connection holds an advisory lock",
    ),
];

/// The facts of a session that loads learned queries.
pub(crate) struct SessionFacts {
    pub(crate) identity: String,
    role: String,
    is_superuser: bool,
    /// The results of [`compared`], the search path first.
    values: Vec<String>,
}

impl SessionFacts {
    pub(crate) fn query() -> String {
        let values = Vec::from_iter(compared().map(|(_, expression)| expression)).join(", ");
        format!("SELECT {IDENTITY}, current_user, pg_catalog.current_setting('is_superuser'), {values}")
    }

    /// Reads the row of [`Self::query`].
    pub(crate) fn read(row: &[String]) -> Option<SessionFacts> {
        let [identity, role, is_superuser, values @ ..] = row else { return None };
        let (identity, role) = (identity.clone(), role.clone());
        Some(SessionFacts { identity, role, is_superuser: is_superuser == "on", values: values.to_vec() })
    }

    /// True if each schema of its search path is in this result of [`SCHEMAS`].
    pub(crate) fn has_path_within(&self, schemas: &str) -> bool {
        let names = |json: &str| serde_json::from_str::<Vec<String>>(json).ok();
        let both = self.values.first().and_then(|own| names(own)).zip(names(schemas));
        both.is_some_and(|(own, others)| own.iter().all(|schema| others.contains(schema)))
    }

    /// A query that returns the first difference from this session in words, or NULL.
    pub(crate) fn check(&self) -> String {
        let case = |condition: &str, reason: &str| format!(" WHEN {condition} THEN {}", literal(reason));
        let mut cases = case(
            &format!("{IDENTITY} <> {}", literal(&self.identity)),
            "the connection leads to another server or database than Forebay reads",
        );
        let (lacks_rights, reason) = self.lack_of_rights();
        cases += &case(&lacks_rights, &reason);
        cases.extend(OBSTACLES.map(|(condition, reason)| case(condition, reason)));
        for ((name, expression), value) in compared().zip(&self.values) {
            let reason = format!(
                "the {name} of the connection differs from that of Forebay's login, which is {value}: change it with ALTER ROLE"
            );
            cases += &case(&format!("{expression} <> {}", literal(value)), &reason);
        }
        format!("SELECT CASE{cases} END")
    }

    fn lack_of_rights(&self) -> (String, String) {
        if self.is_superuser {
            let reason = "Forebay reads as a superuser, and the connection does not: give its role as --queries-origin";
            return ("pg_catalog.current_setting('is_superuser') <> 'on'".to_owned(), reason.to_owned());
        }
        let reason =
            format!("the role of the connection may lack rights of Forebay's login: GRANT {} TO it", Name(&self.role));
        (format!("NOT pg_catalog.pg_has_role({}::name, 'USAGE')", literal(&self.role)), reason)
    }
}

/// The names and expressions of the values that must be equal.
fn compared() -> impl Iterator<Item = (&'static str, String)> {
    let setting = |name| format!("pg_catalog.current_setting('{name}')");
    let of_extension =
        |(name, default)| (name, format!("coalesce(pg_catalog.current_setting('{name}', true), '{default}')"));
    // Any positive number of digits prints the shortest exact text.
    let digits = format!("least({}::int4, 1)::text", setting("extra_float_digits"));
    let zone = format!("pg_catalog.replace({}, 'Etc/UTC', 'UTC')", setting("TimeZone"));
    [("search path", SCHEMAS.to_owned()), ("TimeZone", zone), ("extra_float_digits", digits)]
        .into_iter()
        .chain(SETTINGS.map(|name| (name, setting(name))))
        .chain(OF_EXTENSIONS.map(of_extension))
}
