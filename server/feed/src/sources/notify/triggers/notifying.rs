//! The function of formats before 0.12, which sends each row by NOTIFY. The feed replaces it. If an
//! administrator has created it, the feed reads its notifications until that has happened.

use forebay_origin::TableName;
use forebay_origin::internals::literal;
use serde_json::json;

use super::snippets::skip;
use crate::catalog::tables::Table;

/// The lines of the function's body that decide which changes it reports, and for which table.
pub(super) fn decisive_lines(table: &TableName, columns: &Table) -> String {
    let schema = table.schema.as_deref().unwrap_or_default();
    let about = literal(&format!("\", \"s\": {}, \"t\": {}", json!(schema), json!(table.name)));
    format!("        about := '{{\"x\": \"' || pg_current_xact_id()::text || {about};{}", skip(columns))
}
