//! Gives the feed's objects to a role that outlasts the login.
//!
//! With rotating credentials, each login is a new role that inherits from the tables' owner. The next
//! one could not alter the objects of this one, and this one could not be dropped. So the objects go to
//! the *keeper*: the least privileged role that the login inherits from, and that could create them
//! itself. A superuser keeps its objects, because it inherits from every role.

use std::collections::BTreeMap;

use forebay_origin::internals::{SessionError, session_error};
use forebay_origin::{Feed, TableName};
use sqlx::postgres::PgConnection;

use super::ddl;
use super::restores::TAG;
use crate::catalog::tables::Table;
use crate::runtime::context::FeedContext;
use crate::runtime::lasting::is_passing;
use crate::sources::notify::triggers::script;
use crate::sources::wal::publication::MARK;

/// The keeper for the tables `$1`, as SQL writes its name.
const KEEPER: &str = "
    SELECT k.oid::regrole::text FROM pg_roles k, pg_roles login
    WHERE login.rolname = current_user AND NOT login.rolsuper AND k.oid <> login.oid AND NOT k.rolsuper
        AND pg_has_role(k.oid, 'USAGE') AND has_database_privilege(k.oid, current_database(), 'CREATE')
        AND NOT EXISTS (SELECT FROM pg_class WHERE oid = ANY ($1::int8[]::oid[]) AND NOT pg_has_role(k.oid, relowner, 'USAGE'))
    ORDER BY (SELECT count(*) FROM pg_roles g WHERE pg_has_role(k.oid, g.oid, 'USAGE')), k.oid LIMIT 1";

/// The login's objects, as `ALTER` names them: the schemas that match `$1` with their tables and
/// functions, and the publications that match `$2` and have the comment `$3`.
const OBJECTS: &str = "
    WITH login AS (SELECT to_regrole(quote_ident(current_user))::oid AS owner),
    schemas AS (SELECT oid, nspowner FROM pg_namespace WHERE nspname ~ $1)
    SELECT 'SCHEMA ' || oid::regnamespace FROM schemas, login WHERE nspowner = owner
    UNION ALL SELECT 'TABLE ' || c.oid::regclass FROM pg_class c JOIN schemas s ON s.oid = relnamespace, login
        WHERE relowner = owner AND relkind = 'r'
    UNION ALL SELECT 'FUNCTION ' || p.oid::regprocedure FROM pg_proc p JOIN schemas s ON s.oid = pronamespace, login
        WHERE proowner = owner AND prorettype = 'trigger'::regtype
    UNION ALL SELECT 'PUBLICATION ' || quote_ident(pubname) FROM pg_publication p, login
        WHERE pubowner = owner AND pubname ~ $2 AND obj_description(p.oid, 'pg_publication') = $3";

#[derive(Debug, Default)]
pub(crate) struct Ownership {
    /// True after the database has refused the change. Each further attempt would add to its log.
    is_refused: bool,
}

impl FeedContext {
    /// Gives the login's objects of this feed to the keeper, if there is one. Returns true if it has altered any.
    pub(crate) async fn hand_over(
        &mut self,
        control: &mut PgConnection,
        kind: Feed,
        tables: &BTreeMap<TableName, Table>,
    ) -> Result<bool, SessionError> {
        if self.ownership.is_refused || tables.is_empty() {
            return Ok(false);
        }
        let (feed, oids) = (&self.config.name, Vec::from_iter(tables.values().map(|table| table.oid)));
        let keeper = sqlx::query_scalar(KEEPER).bind(oids).fetch_optional(&mut *control).await;
        let Some(keeper): Option<String> = keeper.map_err(session_error)? else { return Ok(false) };
        let patterns = match kind {
            Feed::Wal => (format!("^{feed}_feed$"), Some(format!("^{feed}(-{TAG})?$"))),
            _ => (format!("^{feed}_triggers(_{TAG})?$"), None),
        };
        let objects = sqlx::query_scalar(OBJECTS).bind(patterns.0).bind(patterns.1).bind(MARK).fetch_all(&mut *control);
        let objects: Vec<String> = objects.await.map_err(session_error)?;
        if objects.is_empty() || !self.restores.may_alter(control).await? {
            return Ok(false);
        }
        let statements = Vec::from_iter(objects.iter().map(|object| format!("ALTER {object} OWNER TO {keeper}")));
        let mut step = ddl::Steps::new("gives its objects to the tables' owner", 1);
        let Err(error) = step.run(control, None, &script(&statements)).await? else { return Ok(true) };
        self.ownership.is_refused = !is_passing(&error);
        tracing::warn!(%error, role = keeper, "the feed's objects still belong to its login, so another login cannot alter them");
        Ok(false)
    }
}
