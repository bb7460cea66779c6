//! The facts of a client's connection on which the result of a query depends.
//!
//! A query from the Postgres port is learned together with its [`Profile`]. So connections with
//! other roles, settings or result formats share no group and no entry.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::inputs::SessionInputs;
use crate::sql::quoting::literal;

/// The role, the settings and the result formats with which a client runs a query.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Profile {
    /// The client's `current_user`. The feed checks this role's privileges, because loads run as
    /// Forebay's login unless there are `inputs`.
    pub role: String,
    /// The settings that change results. In `search_path`, the role's name has replaced `$user`.
    pub settings: BTreeMap<String, String>,
    /// The format code of each column, or one for all. Empty for text.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub formats: Vec<i16>,
    /// The indexes of the parameters that stand for the [clock](super::clock). They are NULL in keys.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub clocks: Vec<usize>,
    /// Set if the result depends on the role.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub inputs: Option<SessionInputs>,
}

impl Profile {
    /// False if it has a setting that no port sends. Loads apply the settings.
    pub fn is_valid(&self) -> bool {
        let is_text = |text: &String| !text.contains('\0');
        is_text(&self.role)
            && self.settings.iter().all(|(name, value)| super::session::names().any(|it| it == name) && is_text(value))
            && self.formats.iter().all(|format| matches!(format, 0 | 1))
            && self.inputs.as_ref().is_none_or(SessionInputs::is_valid)
    }

    /// The custom settings whose values end each key.
    pub fn input_names(&self) -> impl Iterator<Item = &String> {
        self.inputs.iter().flat_map(|inputs| inputs.settings.keys())
    }

    /// A statement that applies the role and the settings until the end of its transaction. It returns no row.
    pub fn statement(&self) -> String {
        let role = "role".to_owned();
        let settings = self.settings.iter().chain(self.inputs.as_ref().map(|_| (&role, &self.role)));
        let (names, values): (Vec<_>, Vec<_>) = settings.map(|(name, value)| (literal(name), literal(value))).unzip();
        let [names, values] =
            [names, values].map(|list| format!("pg_catalog.unnest(ARRAY[{}]::pg_catalog.text[])", list.join(", ")));
        // Some settings are costly to set: `timezone_abbreviations` reads a file.
        format!(
            "SELECT FROM ROWS FROM ({names}, {values}) setting(name, value) \
             WHERE CASE WHEN pg_catalog.current_setting(name, true) OPERATOR(pg_catalog.=) value THEN false \
             ELSE pg_catalog.set_config(name, value, true) IS NULL END"
        )
    }

    /// The format code of the column with this index.
    pub fn format_of(&self, column: usize) -> i16 {
        self.formats.get(column).or(self.formats.first()).copied().unwrap_or_default()
    }

    /// The *definition* of a query with this profile: one line of JSON, and then the SQL.
    pub fn definition_of(&self, sql: &str) -> String {
        format!("{}\n{sql}", serde_json::to_string(self).unwrap_or_default())
    }

    /// The profile and the SQL in a definition. A query of `FOREBAY.QUERY` is defined by its SQL
    /// alone.
    pub fn split(definition: &str) -> (Option<Profile>, &str) {
        let parts = definition.split_once('\n').filter(|_| definition.starts_with('{'));
        match parts.and_then(|(profile, sql)| Some((serde_json::from_str(profile).ok()?, sql))) {
            Some((profile, sql)) => (Some(profile), sql),
            None => (None, definition),
        }
    }
}
