//! The settings on which the result of a query depends.
//!
//! A read replica has its own configuration files. So its sessions take these settings from the
//! primary, and a key has the same value wherever it is loaded.

use crate::session::SessionError;

/// Postgres' own settings that change results, or how it prints them.
pub(crate) const SETTINGS: [&str; 18] = [
    "DateStyle",
    "IntervalStyle",
    "TimeZone",
    "array_nulls",
    "bytea_output",
    "default_text_search_config",
    "extra_float_digits",
    "gin_fuzzy_search_limit",
    "lc_monetary",
    "lc_numeric",
    "lc_time",
    "quote_all_identifiers",
    "search_path",
    "standard_conforming_strings",
    "timezone_abbreviations",
    "transform_null_equals",
    "xmlbinary",
    "xmloption",
];

/// The settings of common extensions, with their defaults. A session lacks them until it loads the
/// extension.
pub(crate) const OF_EXTENSIONS: [(&str, &str); 7] = [
    ("hnsw.ef_search", "40"),
    ("hnsw.iterative_scan", "off"),
    ("ivfflat.iterative_scan", "off"),
    ("ivfflat.probes", "1"),
    ("pg_trgm.similarity_threshold", "0.3"),
    ("pg_trgm.strict_word_similarity_threshold", "0.5"),
    ("pg_trgm.word_similarity_threshold", "0.6"),
];

/// The values that a session has for its loads, by the settings' names.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ResultSettings(Vec<(&'static str, String)>);

impl ResultSettings {
    /// An expression for [`Self::read`].
    pub(super) fn expression() -> String {
        let own = SETTINGS.map(|name| format!("pg_catalog.current_setting('{name}')"));
        let others = OF_EXTENSIONS
            .map(|(name, usual)| format!("coalesce(pg_catalog.current_setting('{name}', true), '{usual}')"));
        format!("pg_catalog.array_to_json(ARRAY[{}, {}])", own.join(", "), others.join(", "))
    }

    /// `search_path` is the path of the loads. These print dates in the style ISO, and floats
    /// exactly.
    pub(super) fn read(json: &str, search_path: &str) -> Result<ResultSettings, SessionError> {
        let values: Vec<String> = serde_json::from_str(json)
            .map_err(|_| SessionError::Unreachable("the server does not answer as Postgres does".to_owned()))?;
        let of_loads = |(name, value): (&'static str, String)| match (name, value.split_once(',')) {
            ("search_path", _) => (name, search_path.to_owned()),
            ("DateStyle", Some((_, order))) => (name, format!("ISO,{order}")),
            ("extra_float_digits", _) => (name, "3".to_owned()),
            _ => (name, value),
        };
        let names = SETTINGS.into_iter().chain(OF_EXTENSIONS.map(|(name, _)| name));
        Ok(ResultSettings(names.zip(values).map(of_loads).collect()))
    }

    /// The settings that give a session with the values `present` the values of `self`.
    ///
    /// A session that `keeps` them also gets the equal ones, so that a reload of the replica's
    /// configuration changes none. Behind a pooler, each transaction pays for each setting.
    pub(super) fn to_apply(&self, present: &ResultSettings, keeps: bool) -> Vec<(&'static str, String)> {
        let is_needed = |it: &&(&str, String)| keeps && SETTINGS.contains(&it.0) || !present.0.contains(it);
        self.0.iter().filter(is_needed).cloned().collect()
    }
}

/// True for a setting whose change makes nodes load their keys again. A name with a dot belongs to
/// an extension or to the application.
pub fn is_result_setting(name: &str) -> bool {
    name.contains('.') || SETTINGS.iter().any(|known| known.eq_ignore_ascii_case(name))
}
