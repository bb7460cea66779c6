//! The functions in the trees of queries, and what their results depend on.
//!
//! Postgres believes any function that calls itself immutable. Here a user's function counts only
//! if its code is known, and that of each function which it may call:
//!
//! | function | is known by |
//! |---|---|
//! | in C, or an immutable one of an extension | the list of [known extensions](safe::is_extension) |
//! | in the language `internal` | Postgres' functions with the same code |
//! | an aggregate | its functions |
//! | an immutable one in SQL or PL/pgSQL | the [`Names`] in its text |
//!
//! The walk enters other functions in SQL, as if they were subqueries.

use std::collections::BTreeSet;

use forebay_origin::internals::{Catalog, Query, SessionError, USE_OWN_PATH, literal};
use serde::Deserialize;

use super::body::Names;
use super::deriver::is_passing;
use super::safe::{self, Dependence};
use super::schema::FIRST_OID_OF_USERS;
use super::tree::Tree;

/// The fields of nodes that name a function.
pub(super) const FUNCTION_FIELDS: [&str; 4] = ["funcid", "opfuncid", "aggfnoid", "winfnoid"];

/// The functions whose oids are in `$1`. A copy of a function numbers the arguments wrongly if an
/// output precedes an input, so such a function gets no `source`.
pub(super) const FUNCTIONS: &str = "
    SELECT coalesce(json_object_agg(p.oid, json_build_object(
        'oid', p.oid::int8, 'name', p.proname, 'schema', s.nspname, 'sql_name', format('%I.%I', s.nspname, p.proname),
        'volatility', p.provolatile, 'is_strict', p.proisstrict AND NOT p.proretset, 'arguments', p.pronargs,
        'is_compiled', l.lanname IN ('internal', 'c'),
        'reads_date', p.prorettype = 1266 AND p.provolatile <> 'i' AND NOT 1184 = ANY (p.proargtypes),
        'extension', CASE WHEN l.lanname = 'c' THEN p.probin WHEN is_of_user AND p.provolatile = 'i' THEN (
            SELECT extname::text FROM pg_catalog.pg_depend JOIN pg_catalog.pg_extension e ON e.oid = refobjid
            WHERE classid = 1255 AND objid = p.oid AND deptype = 'e') END,
        'callees', CASE WHEN is_of_user AND p.prokind = 'a' THEN (
                SELECT array_remove(ARRAY[aggtransfn, aggfinalfn, aggcombinefn, aggserialfn, aggdeserialfn, aggmtransfn,
                    aggminvtransfn, aggmfinalfn]::oid[]::int8[], 0) FROM pg_catalog.pg_aggregate WHERE aggfnoid = p.oid)
            WHEN is_of_user AND l.lanname = 'internal' THEN (
                SELECT array_agg(oid::int8) FROM pg_catalog.pg_proc WHERE oid < 16384 AND prolang = 12 AND prosrc = p.prosrc) END,
        'text', CASE WHEN is_of_user AND l.lanname IN ('sql', 'plpgsql') THEN
            CASE WHEN p.prosrc = '' THEN pg_catalog.pg_get_functiondef(p.oid) ELSE p.prosrc END END,
        'defaults', CASE WHEN is_of_user THEN p.proargdefaults::text END,
        'body', CASE WHEN is_plain THEN to_jsonb(p) ->> 'prosqlbody' END,
        'source', CASE WHEN is_plain AND concat(p.proargmodes) !~ 'o.*[ibv]' THEN json_build_array(format('%I(%s) RETURNS %s',
            p.proname, pg_catalog.pg_get_function_arguments(p.oid), pg_catalog.pg_get_function_result(p.oid)), p.prosrc) END
    )), '{}')
    FROM pg_catalog.pg_proc p JOIN pg_catalog.pg_language l ON l.oid = p.prolang JOIN pg_catalog.pg_namespace s ON s.oid = p.pronamespace,
        LATERAL (SELECT p.oid >= 16384) u(is_of_user),
        LATERAL (SELECT is_of_user AND l.lanname = 'sql' AND p.provolatile <> 'v' AND NOT p.prosecdef AND p.proconfig IS NULL) f(is_plain)
    WHERE p.oid = ANY ($1)";

/// The [`Named`] objects, in any schema, for the row `asked`. Of the functions with a name, it
/// omits those that only rare arguments select: `age` of one value, and those that return a
/// `timetz`.
const NAMED: &str = "
    SELECT json_build_object(
        'functions', ARRAY(SELECT oid::int8 FROM pg_catalog.pg_proc WHERE proname = ANY (functions)
                AND (oid >= 16384 OR prorettype <> 1266 AND (proname, pronargs) <> ('age', 1))
            UNION SELECT oprcode::oid::int8 FROM pg_catalog.pg_operator WHERE oid >= 16384 AND oprcode <> 0
                AND (strpos(signs, oprname::text) > 0 OR oprname = '=')
            UNION SELECT castfunc::int8 FROM pg_catalog.pg_cast WHERE oid >= 16384 AND castfunc <> 0
                AND ARRAY[castsource, casttarget] && ARRAY(SELECT it FROM unnest(used) it WHERE it >= 16384)),
        'types', used::int8[],
        'has_table', EXISTS (SELECT FROM pg_catalog.pg_class WHERE relname = ANY (tables) AND relkind IN ('r', 'p', 'v', 'm', 'f', 'S')
            AND (relnamespace::regnamespace::text <> 'information_schema' OR 'information_schema' = ANY (tables))),
        'takes_text', EXISTS (SELECT FROM pg_catalog.pg_type WHERE oid = ANY (p.proargtypes) AND typcategory NOT IN ('B', 'D', 'N', 'T')))
    FROM asked JOIN pg_catalog.pg_proc p ON p.oid = asked.caller, LATERAL (SELECT ARRAY(
        SELECT t.oid FROM pg_catalog.pg_type t WHERE t.typname = ANY (types)
            AND NOT EXISTS (SELECT FROM pg_catalog.pg_class WHERE oid = t.typrelid AND relkind <> 'c')
        UNION SELECT unnest(coalesce(p.proallargtypes, p.proargtypes::oid[]) || p.prorettype))) u(used)";

#[derive(Debug, Deserialize)]
pub(super) struct Function {
    pub(super) oid: u32,
    pub(super) name: String,
    pub(super) schema: String,
    pub(super) sql_name: String,
    /// `pg_proc.provolatile`.
    volatility: char,
    /// True if it returns one value, which is NULL for an argument that is NULL.
    is_strict: bool,
    pub(super) arguments: usize,
    /// True if it is written in C.
    pub(super) is_compiled: bool,
    /// True if it gives a time of day the offset that a zone has today.
    reads_date: bool,
    /// The library of a function in C, or the extension of an immutable function.
    extension: Option<String>,
    /// The functions that it may call. `None` while its code is unknown.
    pub(super) callees: Option<Vec<u32>>,
    /// The code of a user's function in SQL or PL/pgSQL.
    text: Option<String>,
    /// The statements of a function in SQL, if it has the caller's role and settings, and is not
    /// volatile.
    pub(super) body: Option<Tree>,
    /// The signature and the text of such a function.
    source: Option<(String, String)>,
    /// The defaults of the last arguments, for a user's function.
    pub(super) defaults: Option<Tree>,
    /// It includes the functions that this one may call. It is set once a tree names the function.
    #[serde(skip)]
    pub(super) dependence: Dependence,
}

/// The objects that the text of a function may use.
#[derive(Debug, Deserialize)]
pub(super) struct Named {
    pub(super) functions: Vec<u32>,
    pub(super) types: Vec<u32>,
    has_table: bool,
    /// True if an argument may contain a text.
    pub(super) takes_text: bool,
}

impl Function {
    /// The name, if the function is one of Postgres' own.
    pub(super) fn builtin(&self) -> Option<&str> {
        (self.oid < FIRST_OID_OF_USERS).then_some(&self.name)
    }

    pub(super) fn is_labelled_immutable(&self) -> bool {
        self.volatility == 'i'
    }

    /// True if a query can compute its result from one column's value.
    pub(super) fn is_computable(&self) -> bool {
        self.is_labelled_immutable() && self.dependence <= Dependence::Lock && self.is_strict && self.arguments == 1
    }

    /// The dependence without that of its callees.
    pub(super) fn own_dependence(&self) -> Dependence {
        match self.builtin() {
            _ if self.reads_date => Dependence::Unknown,
            Some(name) => safe::of_builtin(name, self.volatility, self.arguments),
            None if self.volatility != 'v' && (self.callees.is_some() || self.is_of_known_extension()) => {
                Dependence::Nothing
            }
            None => Dependence::Unknown,
        }
    }

    /// Its callees, and the functions in its defaults.
    pub(super) fn may_call(&self) -> impl Iterator<Item = u32> {
        let of_defaults = self.defaults.iter().flat_map(|defaults| defaults.oids(&FUNCTION_FIELDS));
        self.callees.iter().flatten().copied().chain(of_defaults)
    }

    /// True if its defaults have more than constants and calls.
    pub(super) fn has_unknown_defaults(&self) -> bool {
        let known = ["", "ARRAYEXPR", "CONST", "FUNCEXPR", "OPEXPR", "RELABELTYPE"];
        self.defaults.iter().flat_map(Tree::nodes).any(|node| !known.contains(&node.kind()))
    }

    pub(super) fn names(&self) -> Option<Names> {
        Names::of(self.text.as_ref()?)
    }

    /// `None` unless the function is immutable, and its text gets values only by calls.
    pub(super) async fn named(&self, session: &mut Catalog) -> Result<Option<Named>, SessionError> {
        let is_wanted = self.is_labelled_immutable() && !self.is_of_known_extension();
        let Some(mut names) = self.names().filter(|it| is_wanted && !it.has_other_source && !it.has_relative_time)
        else {
            return Ok(None);
        };
        names.signs = names.signs.replace("!=", "<>");
        let list = |names: &BTreeSet<String>| {
            format!("ARRAY[{}]::name[]", Vec::from_iter(names.iter().map(|name| literal(name))).join(", "))
        };
        let [functions, tables, types] = [&names.functions, &names.tables, &names.types].map(list);
        let (oid, signs) = (self.oid, literal(&names.signs));
        let sql = format!(
            "WITH asked(caller, functions, tables, types, signs) AS \
             (VALUES ({oid}::oid, {functions}, {tables}, {types}, {signs}::text)) {NAMED}"
        );
        Ok(Some(session.json::<Named>(&sql).await?).filter(|named| !named.has_table))
    }

    /// Lets Postgres parse a body that it stores as text, by a temporary copy of the function.
    /// `None` unless the body is one query, because the text must not end the copy.
    pub(super) async fn parse(&self, session: &mut Catalog, use_path: &str) -> Result<Option<Tree>, SessionError> {
        let Some((signature, text)) = &self.source else { return Ok(None) };
        let is_query = |query: &Query| ["select", "with", "("].iter().any(|word| query.begins_with(word));
        let Some(query) = Query::parse(text).ok().filter(is_query) else { return Ok(None) };
        let query = query.replace(|number| format!("${number}"));
        if query.contains(';') {
            return Ok(None);
        }
        let sql = format!(
            "{use_path}; CREATE FUNCTION pg_temp.{signature} LANGUAGE sql BEGIN ATOMIC {query}\n; END; \
             {USE_OWN_PATH}; SELECT to_json(prosqlbody::text) FROM pg_catalog.pg_proc WHERE xmin = pg_catalog.pg_current_xact_id()::xid"
        );
        match session.json_and_roll_back(&sql).await {
            Err(error) if is_passing(&error) => Err(error),
            parsed => Ok(parsed.ok()),
        }
    }

    fn is_of_known_extension(&self) -> bool {
        self.extension.as_deref().is_some_and(safe::is_extension)
    }
}
