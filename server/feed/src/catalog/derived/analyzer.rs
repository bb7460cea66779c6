//! Gets the tree of a group's query from Postgres, and walks through it.
//!
//! Postgres shows a tree only for a stored query. So the query becomes a temporary view, in a
//! transaction that is rolled back. The query is not run, and no plan is made. Each message leaves
//! the session as it was, because a pooler may share it.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use forebay_origin::internals::{
    Catalog, Name, Query, SessionError, Spelling, USE_OWN_PATH, USE_PATH_OF_LOADS, is_checked_for_time, literal,
    place_among,
};
use forebay_origin::{Exclusions, GroupConfig, Profile};
use futures_util::future::BoxFuture;
use serde::Deserialize;

use super::body::Names;
use super::exposure::ExposureCheck;
use super::needs::{self, Need};
use super::rules::Analysis;
use super::schema::{COLLATIONS, Schema};
use super::walk::{CAPTURES, CaptureType, Parsed, Use, Walked, walk};
use crate::catalog::profiles::schemas_of;

/// The time limit for the login, and for one group.
const TIME_LIMIT: Duration = Duration::from_secs(10);

/// The same for a learned query, which is dropped rather than delaying the feed.
const TIME_LIMIT_OF_QUERY: Duration = Duration::from_secs(3);

/// A feed reads no changes while it derives rules, so it does not wait long for a migration.
const SETTINGS: &str = "SET LOCAL lock_timeout = 100; SET LOCAL jit = off; ";

/// For the role `$1` and the settings `$2`: the role's oid, the login, whether that may assume the
/// role, and the settings that belong to an extension which restricts them.
const ASSUMPTION: &str = "
    SELECT json_build_array(oid::int8, current_user,
        pg_has_role(oid, CASE WHEN current_setting('server_version_num')::int4 < 160000 THEN 'MEMBER' ELSE 'SET' END),
        ARRAY(SELECT name FROM pg_catalog.pg_settings WHERE $2 <> '' AND context <> 'user' AND lower(name) = ANY (string_to_array($2, ' '))))
    FROM pg_catalog.pg_roles WHERE rolname = $1";

/// A session at the primary, with the role and the search path of the loads.
pub struct QueryAnalyzer {
    session: Catalog,
    /// By the result of [`use_path`], on which the bodies of functions depend.
    schemas: HashMap<String, Schema>,
    /// `None` for queries that the user has written.
    exposure: Option<ExposureCheck>,
}

/// The type of a parameter. For an array, `name` and `is_enum` describe its elements.
#[derive(Deserialize)]
struct ParameterType {
    sql: String,
    /// The name in `pg_type`.
    name: String,
    /// Also true for a domain over an enum.
    is_enum: bool,
    is_list: bool,
}

impl QueryAnalyzer {
    pub async fn connect(url: &str) -> Result<QueryAnalyzer, SessionError> {
        Ok(QueryAnalyzer {
            session: Catalog::connect(url, TIME_LIMIT).await?.with(SETTINGS),
            schemas: HashMap::new(),
            exposure: None,
        })
    }

    /// From now on, refuses the queries that read a part of the `exclusions`.
    pub fn exclude(&mut self, exclusions: &Arc<Exclusions>) {
        self.exposure = Some(ExposureCheck::new(Arc::clone(exclusions)));
    }

    pub async fn close(self) {
        self.session.close().await;
    }

    /// # Errors
    /// When Postgres does not answer or refuses the query, and when the query is too complex.
    pub(super) async fn walk(&mut self, group: &GroupConfig) -> Result<Walked, SessionError> {
        let limit = if group.kind.is_untrusted() { TIME_LIMIT_OF_QUERY } else { TIME_LIMIT };
        let late = |_| SessionError::Unreachable(format!("no answer within {limit:?}"));
        tokio::time::timeout(limit, self.ask_and_walk(group)).await.map_err(late)?
    }

    /// The rules of a query, and the parts that make its result depend on the role or the session.
    pub fn assess<'a>(
        &'a mut self,
        group: &'a GroupConfig,
    ) -> BoxFuture<'a, Result<(Analysis, BTreeSet<String>), SessionError>> {
        Box::pin(async move {
            let walked = self.walk(group).await?;
            Ok((Analysis::of(group, &walked), walked.of_session))
        })
    }

    async fn ask_and_walk(&mut self, group: &GroupConfig) -> Result<Walked, SessionError> {
        let query = Query::parse(&group.load).map_err(|error| SessionError::unfit(error.to_string(), ""))?;
        let use_path = use_path(group)?;
        let types = self.parameter_types(&query, &use_path).await?;
        let captures = || (1..=group.key.names().len()).map(|number| (number, types.get(&number)));
        let nulls =
            captures().map(|(number, of)| format!("NULL::{} AS __forebay_c{number}", of.map_or("text", |of| &of.sql)));
        let sql = format!(
            "{use_path}; CREATE TEMP VIEW __forebay_v AS SELECT 1 FROM (SELECT {}) {CAPTURES}, LATERAL (\n{}\n) __forebay_q; \
             {USE_OWN_PATH}; SELECT json_build_array(ev_action::text, (SELECT oid::int8 FROM pg_catalog.pg_roles WHERE rolname = current_user), ({COLLATIONS})) \
             FROM pg_catalog.pg_rewrite WHERE ev_class = 'pg_temp.__forebay_v'::regclass",
            nulls.collect::<Vec<_>>().join(", "),
            query.replace(|number| format!("{CAPTURES}.__forebay_c{number}")),
        );
        let (tree, role, collations) = self.session.json_and_roll_back(&sql).await?;
        let schema = self.schemas.entry(use_path.clone()).or_default();
        schema.complete(&mut self.session, &tree, &use_path).await?;
        schema.collations = collations;
        let tokens = query.tokens();
        // The captures after the parameters of a query with a profile are the values of settings.
        let unused = if group.profile.is_some() { Spelling::Printed } else { Spelling::Ambiguous };
        let captures = captures().map(|(number, of)| CaptureType {
            spelling: of.map_or(unused, |of| Spelling::of(&of.name, of.is_enum)),
            is_list: of.is_some_and(|of| of.is_list),
            is_in_array: group.key.is_array(),
            is_checked_for_time: is_checked_for_time(&tokens, number),
        });
        let has_relative_time = Names::of(&group.load).is_some_and(|names| names.has_relative_time);
        let profile = group.profile.as_deref();
        let mut parsed = Parsed { tree, captures: captures.collect(), role, login: role, has_relative_time, profile };
        // Such a group works with a function as a blind spot, so the function must not stop its
        // feed.
        let accepts_blind_spots = group.ttl.is_some() || group.kind.is_of_table();
        let is_risky = |usage: &Use| usage.is_in_function && !usage.tables.iter().all(|table| table.is_easy_to_follow);
        let mut walked = match walk(&parsed, schema, true) {
            Ok(walked) if !(accepts_blind_spots && walked.uses.iter().any(is_risky)) => walked,
            _ => walk(&parsed, schema, false).map_err(|reason| SessionError::unfit(reason, ""))?,
        };
        if let Some(profile) = profile {
            let assumes_role = walked.inputs.is_some() || profile.inputs.is_some();
            if assumes_role {
                parsed.role = role_to_assume(&mut self.session, profile).await?;
                let forbidden = walked.forbidden;
                walked = walk(&parsed, schema, true).map_err(|reason| SessionError::unfit(reason, ""))?;
                walked.forbidden = forbidden;
            }
            walked.needs = needs::of(&group.load, &parsed.tree, schema, parsed.role);
            walked.needs.extend(assumes_role.then_some(Need::Role(parsed.role)));
        }
        if let Some(exposure) = &mut self.exposure {
            exposure.check(&mut self.session, &walked, profile.is_some()).await?;
        }
        Ok(walked)
    }

    /// The type of each capture that the query uses, by its number from 1.
    async fn parameter_types(
        &mut self,
        query: &Query,
        use_path: &str,
    ) -> Result<HashMap<usize, ParameterType>, SessionError> {
        let used = query.used();
        let numbered = query.replace(|number| format!("${}", place_among(&used, number)));
        // A cancelled transaction can leave its statement in the session, so no name is used twice.
        let name = format!("forebay_{:016x}", rand::random::<u64>());
        let sql = format!(
            "{use_path}; PREPARE {name} AS {numbered}\n; {USE_OWN_PATH}; \
             SELECT to_json(ARRAY(SELECT json_build_array(format_type(t.oid, -1), e.typname, e.typcategory = 'E', e.oid <> t.oid) \
             FROM unnest(parameter_types) WITH ORDINALITY p(oid, n) JOIN pg_catalog.pg_type t ON t.oid = p.oid \
             JOIN pg_catalog.pg_type e ON e.oid = CASE WHEN t.typcategory = 'A' AND t.typelem <> 0 THEN t.typelem ELSE t.oid END \
             ORDER BY n)) \
             FROM pg_catalog.pg_prepared_statements WHERE name = '{name}'; DEALLOCATE {name}"
        );
        Ok(used.iter().copied().zip(self.session.json::<Vec<ParameterType>>(&sql).await?).collect())
    }
}

/// The oid of the profile's role.
///
/// # Errors
/// If loads may not assume the role, or must not apply one of the inputs.
async fn role_to_assume(session: &mut Catalog, profile: &Profile) -> Result<u32, SessionError> {
    let names = Vec::from_iter(profile.input_names().map(String::as_str)).join(" ");
    let sql = ASSUMPTION.replace("$2", &literal(&names)).replace("$1", &literal(&profile.role));
    let (oid, login, may_assume, restricted): (u32, String, bool, Vec<String>) = session.json(&sql).await?;
    let problem = match restricted.first() {
        Some(name) => format!("it reads the setting {name}, which only some roles may change"),
        None if may_assume => return Ok(oid),
        None => format!(
            "its result depends on the role, so loads must assume it: GRANT {} TO {}",
            Name(&profile.role),
            Name(&login)
        ),
    };
    Err(SessionError::unfit(problem, ""))
}

/// The statement after which Postgres reads the group's query as it does in a load.
fn use_path(group: &GroupConfig) -> Result<String, SessionError> {
    let Some(profile) = &group.profile else { return Ok(USE_PATH_OF_LOADS.to_owned()) };
    let mut settings = profile.settings.clone();
    if !settings.contains_key("search_path") || schemas_of(profile).iter().any(|name| name == "$user") {
        return Err(SessionError::unfit("its search path depends on the role", ""));
    }
    // Postgres splits a message into its tokens before the first statement applies this setting.
    if settings.get("standard_conforming_strings").is_some_and(|it| it != "on") && group.load.contains('\\') {
        return Err(SessionError::unfit("it has a backslash, and standard_conforming_strings is off", ""));
    }
    // The replies of this session must stay in UTF-8.
    settings.remove("client_encoding");
    Ok(Profile { settings, ..Profile::default() }.statement())
}
