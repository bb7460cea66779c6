//! Tells whether a statement only reads.
//!
//! Its words alone cannot show that: a view, a policy or a function with a familiar name can write.
//! So the catalog lists the names through which a statement could reach such code ([`Hazards`]).

use std::collections::HashSet;

use serde::{Deserialize, Serialize};

use super::tokens::Token;

/// Postgres cuts a name to this many bytes.
const LONGEST_NAME: usize = 63;

/// A text that changes with the objects that [`HAZARDS`] reads.
pub(crate) const HAZARDS_VERSION: &str = "
    SELECT concat(count(*), ' ', sum(xmin::text::int8)) FROM (
        SELECT xmin FROM pg_proc WHERE oid >= 16384
        UNION ALL SELECT c.xmin FROM pg_rewrite r JOIN pg_class c ON c.oid = r.ev_class WHERE r.oid >= 16384
        UNION ALL SELECT xmin FROM pg_rewrite WHERE oid >= 16384
        UNION ALL SELECT c.xmin FROM pg_policy p JOIN pg_class c ON c.oid = p.polrelid
        UNION ALL SELECT xmin FROM pg_policy
        UNION ALL SELECT xmin FROM pg_trigger WHERE NOT tgisinternal
        UNION ALL SELECT xmin FROM pg_depend WHERE refclassid = 1255 AND refobjid >= 16384
    ) versions";

/// The [`Hazards`] as JSON.
///
/// A function is *safe* if it is compiled and not volatile, or one of Postgres' volatile functions
/// that change neither rows nor settings. A user's stable function is not, because it may call a
/// volatile one. Postgres records no dependency on its own functions, so the trees of views and
/// policies are searched.
pub(crate) const HAZARDS: &str = r"
    WITH RECURSIVE risky AS (
        SELECT oid, proname, provolatile, pronargs FROM pg_proc
        WHERE CASE WHEN oid >= 16384 THEN prolang NOT IN (12, 13) OR provolatile = 'v' OR prokind = 'a' AND EXISTS (
                SELECT FROM pg_depend d JOIN pg_proc p ON p.oid = d.refobjid
                WHERE classid = 1255 AND objid = pg_proc.oid AND refclassid = 1255 AND (p.prolang NOT IN (12, 13) OR p.provolatile = 'v'))
            ELSE proname ~ '_to_xml' OR provolatile = 'v' AND proname !~
                '^(random|random_normal|clock_timestamp|timeofday|gen_random_uuid|uuidv[47]|currval|lastval|pg_sleep.*|pg_is_in_recovery|pg_(try_)?advisory_.*|pg_.*_size)$' END
    ), trees (relation, tree) AS (
        SELECT ev_class, ev_action::text FROM pg_rewrite WHERE oid >= 16384
        UNION ALL SELECT polrelid, concat(polqual, polwithcheck) FROM pg_policy
    ), uses (relation, field, object) AS MATERIALIZED (
        SELECT DISTINCT relation, found[1], found[2]::oid
        FROM trees, regexp_matches(tree, ':(relid|funcid|opfuncid|aggfnoid|winfnoid) (\d+)', 'g') found
    ), reaching (relation) AS (
        SELECT relation FROM uses WHERE field <> 'relid' AND object IN (SELECT oid FROM risky)
        UNION SELECT uses.relation FROM uses JOIN reaching ON field = 'relid' AND object = reaching.relation
    ), dependents AS (
        SELECT classid::regclass::text AS catalog, objid, provolatile
        FROM pg_depend JOIN risky ON refclassid = 1255 AND refobjid = risky.oid WHERE refobjid >= 16384
    )
    SELECT json_build_object(
        'functions', ARRAY(SELECT DISTINCT proname FROM risky),
        'fields', ARRAY(SELECT DISTINCT proname FROM risky WHERE oid >= 16384 AND pronargs > 0),
        'relations', ARRAY(SELECT DISTINCT relname FROM pg_class WHERE oid IN (SELECT relation FROM reaching)),
        'are_unnamed', EXISTS (SELECT FROM dependents WHERE provolatile <> 'i' AND (catalog IN ('pg_operator', 'pg_cast')
            OR catalog = 'pg_constraint' AND objid IN (SELECT oid FROM pg_constraint WHERE contypid <> 0))),
        'writes_run_code', EXISTS (SELECT FROM pg_trigger WHERE NOT tgisinternal AND tgname !~ '^_*forebay')
            OR EXISTS (SELECT FROM pg_rewrite WHERE oid >= 16384 AND ev_type <> '1')
            OR EXISTS (SELECT FROM dependents WHERE provolatile <> 'i' AND catalog IN ('pg_attrdef', 'pg_constraint')))";

/// The ways in which a statement can run code that may write, or change its session.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hazards {
    pub functions: HashSet<String>,
    /// The functions that `row.name` can call.
    pub fields: HashSet<String>,
    /// The views, and the tables with policies, that call one of the functions.
    pub relations: HashSet<String>,
    /// True if an operator, a cast or a domain calls one. Then any statement may do so.
    pub are_unnamed: bool,
    /// True if a write may run a trigger, a rule, or a user's function in a default or a
    /// constraint.
    pub writes_run_code: bool,
}

impl Hazards {
    /// True if the statement may run such code.
    pub fn are_in(&self, tokens: &[Token<'_>]) -> bool {
        let is_hazard = |(at, token): (usize, &Token<'_>)| {
            let Some(name) = token.name() else { return false };
            let name = &name[..name.floor_char_boundary(LONGEST_NAME)];
            // `U&"…"` can spell any name.
            let (before, after) = (at.checked_sub(1).map_or("", |at| tokens[at].text), tokens.get(at + 1));
            self.relations.contains(name)
                || after.is_some_and(|next| next.text == "(") && self.functions.contains(name)
                || before == "." && self.fields.contains(name)
                || before == "&" && !token.is_spaced && token.text.starts_with('"')
        };
        self.are_unnamed || tokens.iter().enumerate().any(is_hazard)
    }
}

/// True for one SELECT that has no INSERT, UPDATE, DELETE or MERGE in it, and creates no table.
pub fn is_select(tokens: &[Token<'_>]) -> bool {
    let changes = |pair: &[Token<'_>]| {
        let is_update = pair[1].is("update") && !pair[0].is_among("for key");
        pair[1].is(";") || pair[1].is("into") || pair[1].is("delete") || is_update
    };
    tokens.iter().find(|token| !token.is("(")).is_some_and(|first| first.is("select") || first.is("with"))
        && !tokens.windows(2).any(changes)
}

pub(super) fn locks_rows(tokens: &[Token<'_>]) -> bool {
    tokens.windows(2).any(|pair| pair[0].is("for") && pair[1].is_among("update share no key"))
}

#[cfg(test)]
mod tests {
    use super::super::tokens::tokens;
    use super::*;

    #[test]
    fn only_a_select_without_hazards_counts_as_a_read() {
        let set = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
        let (functions, fields, relations) = (set(&["f", "nextval"]), set(&["f"]), set(&["Counted"]));
        let hazards = Hazards { functions, fields, relations, ..Hazards::default() };
        let is_read = |sql| tokens(sql).is_ok_and(|tokens| is_select(&tokens) && !hazards.are_in(&tokens));
        for sql in [
            "SELECT COUNT(*) FROM t WHERE a IN ($1) AND (b > now());",
            "/* update */ (select 'f()', \"update\" from t) UNION (select pg_catalog.lower(a), 1 from u)",
            "WITH r AS (SELECT 1) SELECT substring(a FROM 1 FOR 2)::varchar(3), f, r.nextval FROM r, counted",
        ] {
            assert!(is_read(sql), "{sql}");
        }
        for sql in [
            "",
            "SELECT F()",
            "SELECT \"f\" (1)",
            "SELECT t.f FROM t",
            "SELECT * FROM \"Counted\"",
            "SELECT U&\"\\0066\"()",
            "SELECT pg_catalog.nextval('s')",
            "SELECT * INTO u FROM t",
            "SELECT 1; SELECT 2",
            "SELECT 1 --\r; DROP TABLE t",
            "WITH d AS (DELETE FROM t RETURNING a) SELECT * FROM d",
            "WITH s AS (SELECT 1) UPDATE t SET a = 1",
            "WITH s AS (SELECT 1) INSERT INTO t SELECT * FROM s",
            "SET ROLE ann",
        ] {
            assert!(!is_read(sql), "{sql}");
        }
    }
}
