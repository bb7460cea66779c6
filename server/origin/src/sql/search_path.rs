//! Keeps other roles' functions and operators out of Forebay's own SQL.
//!
//! Postgres prefers the function whose arguments fit best, in any schema of the search path. So a role
//! that may create objects in `public` could put its own `to_jsonb(pg_publication)` in the place of
//! the built-in one. Forebay's statements therefore run with [`OWN_PATH`], and the session's former
//! path is kept in the setting `forebay.search_path`.
//!
//! A statement that wraps a group's query needs the former path. It names the schema of each
//! function and operator instead.

/// The search path of Forebay's own statements. Postgres never searches `pg_temp` for functions.
pub const OWN_PATH: &str = "pg_catalog, pg_temp";

/// Switches to [`OWN_PATH`] until the end of the transaction. It returns no row.
pub const USE_OWN_PATH: &str = "SELECT WHERE pg_catalog.concat(\
    pg_catalog.set_config('forebay.search_path', pg_catalog.current_setting('search_path'), true), \
    pg_catalog.set_config('search_path', 'pg_catalog, pg_temp', true)) IS NULL";

/// Switches back, for a statement with a group's query. It returns no row.
pub const USE_PATH_OF_LOADS: &str = "SELECT WHERE \
    pg_catalog.set_config('search_path', pg_catalog.current_setting('forebay.search_path'), true) IS NULL";

/// The expression that replaces `current_schemas(false)` in Forebay's own statements. It switches
/// the path while the statement runs, when Postgres has already chosen all functions.
#[macro_export]
macro_rules! schemas_of_loads {
    () => {
        "(SELECT (ARRAY[set_config('search_path', current_setting('forebay.search_path'), true), \
         current_schemas(false)::text, set_config('search_path', 'pg_catalog, pg_temp', true)])[2]::name[])::name[]"
    };
}
