//! The types in the trees of queries. Reading a value from a text can run code: the input functions
//! of the type's parts, and the checks of domains.

use serde::Deserialize;

use super::safe;
use super::tree::Tree;

/// The fields of nodes that name the types which the walk checks.
pub(super) const TYPE_FIELDS: [&str; 7] =
    ["vartype", "consttype", "resulttype", "funcresulttype", "typid", "funccoltypes", "coltypes"];

/// The types whose oids are in `$1`. The *parts* of a type are itself, and the types of its
/// elements, bounds and fields at any depth.
pub(super) const TYPES: &str = "
    SELECT coalesce(json_object_agg(t.oid, json_build_object(
        'name', t.typname,
        'base', (WITH RECURSIVE base AS (
                SELECT t.oid, t.typbasetype UNION ALL SELECT b.oid, b.typbasetype FROM base JOIN pg_catalog.pg_type b ON b.oid = base.typbasetype
            ) SELECT oid::int8 FROM base WHERE typbasetype = 0),
        'element', t.typelem::int8,
        'inputs', ARRAY(SELECT i.prosrc FROM pg_catalog.pg_type p, pg_catalog.pg_proc i, pg_catalog.pg_proc o
            WHERE p.oid = ANY (parts) AND i.oid = p.typinput AND o.oid = p.typoutput AND (i.provolatile <> 'i' OR o.provolatile <> 'i')),
        'has_own_json', EXISTS (SELECT FROM pg_catalog.pg_cast JOIN pg_catalog.pg_proc f ON f.oid = castfunc
            WHERE castsource = ANY (parts) AND castsource >= 16384 AND casttarget = 114 AND f.prolang NOT IN (12, 13)),
        'checks', ARRAY(SELECT conbin::text FROM pg_catalog.pg_constraint WHERE contypid = ANY (parts) AND conbin IS NOT NULL ORDER BY oid)
    )), '{}')
    FROM pg_catalog.pg_type t, LATERAL (
        WITH RECURSIVE reached(part) AS (
            SELECT t.oid
            UNION SELECT unnest(ARRAY[p.typelem, p.typbasetype]
                || ARRAY(SELECT atttypid FROM pg_catalog.pg_attribute WHERE attrelid = p.typrelid AND attnum > 0)
                || ARRAY(SELECT rngsubtype FROM pg_catalog.pg_range r
                    WHERE p.typtype IN ('r', 'm') AND p.oid IN (rngtypid, (to_jsonb(r) ->> 'rngmultitypid')::oid)))
            FROM reached JOIN pg_catalog.pg_type p ON p.oid = part
        ) SELECT array_agg(part) FROM reached WHERE part <> 0
    ) reached(parts)
    WHERE t.oid = ANY ($1)";

#[derive(Debug, Deserialize)]
pub(super) struct Type {
    pub(super) name: String,
    /// The type itself, unless it is a domain.
    pub(super) base: u32,
    /// For an array, the type of its elements.
    pub(super) element: u32,
    /// The input functions of the parts whose input or output is not immutable.
    inputs: Vec<String>,
    /// True if `to_json` calls a user's cast for a part, which no tree shows.
    has_own_json: bool,
    /// The checks of the parts that are domains.
    pub(super) checks: Vec<Tree>,
}

impl Type {
    /// False for a type such as `regclass`, whose texts come from the catalog.
    pub(super) fn is_safe(&self) -> bool {
        !self.has_own_json && self.inputs.iter().all(|input| safe::is_input(input))
    }

    /// True if a text such as `today` becomes the current time.
    pub(super) fn reads_clock(&self) -> bool {
        self.inputs.iter().any(|input| safe::is_input_of_time(input))
    }
}
