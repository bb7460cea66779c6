//! The query by which a new session learns about its server and its settings.

use std::sync::LazyLock;

use parking_lot::Mutex;

use super::settings::ResultSettings;
use super::wire::Wire;
use crate::session::SessionError;

/// It changes nothing, because a pooler may share the session.
static FIRST_QUERY: LazyLock<String> = LazyLock::new(|| TEMPLATE.replace("$settings", &ResultSettings::expression()));

const TEMPLATE: &str = "
    SELECT pg_catalog.pg_backend_pid(), pg_catalog.pg_is_in_recovery(), pg_catalog.current_setting('transaction_read_only'),
        pg_catalog.current_setting('DateStyle'), pg_catalog.current_setting('search_path'),
        pg_catalog.current_setting('extra_float_digits'), pg_catalog.current_setting('idle_session_timeout', true),
        pg_catalog.current_setting('transaction_timeout', true),
        pg_catalog.encode(pg_catalog.timestamptz_send(pg_catalog.pg_postmaster_start_time()), 'hex'), pg_catalog.current_database(),
        $settings,
        ARRAY(SELECT setconfig[place] FROM pg_catalog.pg_db_role_setting, pg_catalog.generate_subscripts(setconfig, 1) place
            WHERE setrole OPERATOR(pg_catalog.=) ANY (ARRAY['0', pg_catalog.to_regrole(pg_catalog.quote_ident(session_user))::oid])
            AND (setdatabase OPERATOR(pg_catalog.=) '0' OR pg_catalog.current_database() OPERATOR(pg_catalog.=)
                (SELECT datname FROM pg_catalog.pg_database WHERE oid OPERATOR(pg_catalog.=) setdatabase))
            AND setconfig[place] OPERATOR(pg_catalog.~*)
                '^(search_path|role|row_security|timezone|datestyle|intervalstyle|bytea_output|lc_[a-z]+|default_text_search_config|[^=]+[.][^=]+)='
            ORDER BY 1),
        pg_catalog.inet_server_addr(), pg_catalog.inet_server_port(),
        EXISTS (SELECT FROM pg_catalog.pg_db_role_setting, pg_catalog.generate_subscripts(setconfig, 1) place
            WHERE setrole OPERATOR(pg_catalog.=) pg_catalog.to_regrole(pg_catalog.quote_ident(session_user))::oid
            AND pg_catalog.starts_with(setconfig[place], 'default_transaction_read_only='))";

/// The process id, and everything on which the other columns of [`FIRST_QUERY`] depend: the server, its
/// configuration files, and the defaults of roles. A new session needs far fewer pages of the catalog for it.
const VERSIONS: &str = "SELECT pg_catalog.pg_backend_pid(), pg_catalog.pg_postmaster_start_time(), pg_catalog.pg_is_in_recovery(), \
    pg_catalog.current_database(), pg_catalog.pg_conf_load_time(), ARRAY(SELECT xmin FROM pg_catalog.pg_db_role_setting)";

/// The results of [`VERSIONS`], without the process id, and of [`FIRST_QUERY`] in the last probe.
#[derive(Debug, Default)]
pub(super) struct LastProbe(Mutex<(Vec<String>, Vec<String>)>);

/// The row of [`FIRST_QUERY`]. A probe takes it from the last probe if [`VERSIONS`] shows no change.
pub(super) async fn row(wire: &mut Wire, last_probe: Option<&LastProbe>) -> Result<Vec<String>, SessionError> {
    let Some(LastProbe(last)) = last_probe else { return wire.query(&FIRST_QUERY).await };
    let mut columns = wire.query(VERSIONS).await?.into_iter();
    let (pid, versions) = (columns.next(), Vec::from_iter(columns));
    let (known_versions, known_row) = last.lock().clone();
    if known_versions == versions {
        return Ok(pid.into_iter().chain(known_row.into_iter().skip(1)).collect());
    }
    let row = wire.query(&FIRST_QUERY).await?;
    *last.lock() = (versions, row.clone());
    Ok(row)
}
