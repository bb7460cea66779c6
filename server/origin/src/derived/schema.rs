//! The tables, views, policies and functions that the trees of queries name.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use serde::Deserialize;

use super::tree::Tree;
use crate::feed::Spelling;
use crate::group::invalidation::TableName;
use crate::postgres::Catalog;
use crate::session::SessionError;

/// The fields of nodes that name a function.
pub(super) const FUNCTION_FIELDS: [&str; 4] = ["funcid", "opfuncid", "aggfnoid", "winfnoid"];

/// Postgres' own objects have lower oids.
const FIRST_OID_OF_USERS: u32 = 16384;

/// Stable functions of Postgres whose results depend on the time, or on tables that a text names.
/// Its other stable functions depend on settings.
const BLIND: [&str; 9] = [
    "now",
    "transaction_timestamp",
    "statement_timestamp",
    "table_to_xml",
    "table_to_xml_and_xmlschema",
    "schema_to_xml",
    "database_to_xml",
    "pg_current_snapshot",
    "txid_current_snapshot",
];

/// The relations whose oids are in `$1`. A policy lists the roles that it applies to.
const RELATIONS: &str = "
    SELECT coalesce(json_object_agg(c.oid, json_build_object(
        'schema', s.nspname, 'name', c.relname, 'kind', c.relkind, 'is_system', c.oid < 16384,
        'reads_as', CASE WHEN NOT EXISTS (SELECT FROM pg_catalog.pg_options_to_table(c.reloptions)
            WHERE CASE WHEN option_name = 'security_invoker' THEN option_value::bool END) THEN c.relowner::int8 END,
        'query', (SELECT ev_action::text FROM pg_catalog.pg_rewrite WHERE ev_class = c.oid AND ev_type = '1' AND c.relkind = 'v'),
        'children', ARRAY(SELECT inhrelid::int8 FROM pg_catalog.pg_inherits JOIN pg_catalog.pg_class h ON h.oid = inhrelid
            WHERE inhparent = c.oid AND (NOT h.relispartition OR h.relkind <> 'r') ORDER BY 1),
        'ancestors', ARRAY(SELECT json_build_array(ups.nspname, up.relname) FROM pg_catalog.pg_partition_ancestors(c.oid) a
            JOIN pg_catalog.pg_class up ON up.oid = a.relid JOIN pg_catalog.pg_namespace ups ON ups.oid = up.relnamespace
            WHERE c.relispartition AND up.oid <> c.oid),
        'secured_for', ARRAY(SELECT r.oid::int8 FROM pg_catalog.pg_roles r WHERE c.relrowsecurity AND NOT r.rolsuper
            AND NOT r.rolbypassrls AND (c.relforcerowsecurity OR NOT pg_catalog.pg_has_role(r.oid, c.relowner, 'USAGE'))),
        'policies', ARRAY(SELECT json_build_object('condition', p.polqual::text, 'is_permissive', p.polpermissive, 'roles', ARRAY(
                SELECT r.oid::int8 FROM pg_catalog.pg_roles r WHERE EXISTS (SELECT FROM unnest(p.polroles) named
                    WHERE CASE named WHEN 0 THEN true ELSE pg_catalog.pg_has_role(r.oid, named, 'USAGE') END)))
            FROM pg_catalog.pg_policy p WHERE p.polrelid = c.oid AND p.polcmd IN ('r', '*') AND p.polqual IS NOT NULL ORDER BY p.oid),
        'columns', ARRAY(SELECT json_build_object('number', a.attnum, 'name', a.attname, 'type_oid', t.oid::int8, 'type_name', t.typname,
                'is_enum', t.typtype = 'e', 'is_exact', l.collisdeterministic IS NOT FALSE,
                'cast', concat(t.typnamespace::regnamespace, '.', quote_ident(t.typname), CASE WHEN l.collname <> 'default'
                    THEN concat(' COLLATE ', l.collnamespace::regnamespace, '.', quote_ident(l.collname)) END))
            FROM pg_catalog.pg_attribute a LEFT JOIN pg_catalog.pg_collation l ON l.oid = a.attcollation
            CROSS JOIN LATERAL (
                WITH RECURSIVE base AS (
                    SELECT * FROM pg_catalog.pg_type WHERE oid = a.atttypid
                    UNION ALL SELECT t.* FROM base JOIN pg_catalog.pg_type t ON t.oid = base.typbasetype
                ) SELECT * FROM base WHERE typtype <> 'd'
            ) t
            WHERE a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped ORDER BY a.attnum)
    )), '{}')
    FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace s ON s.oid = c.relnamespace WHERE c.oid = ANY ($1)";

/// The functions whose oids are in `$1`.
const FUNCTIONS: &str = "
    SELECT coalesce(json_object_agg(p.oid, json_build_object(
        'oid', p.oid::int8, 'name', p.proname, 'sql_name', concat(p.pronamespace::regnamespace, '.', quote_ident(p.proname)),
        'volatility', p.provolatile, 'is_strict', p.proisstrict AND NOT p.proretset, 'arguments', p.pronargs,
        'is_compiled', l.lanname IN ('internal', 'c')
    )), '{}')
    FROM pg_catalog.pg_proc p JOIN pg_catalog.pg_language l ON l.oid = p.prolang WHERE p.oid = ANY ($1)";

/// The objects that were looked up so far, by their oids.
#[derive(Debug, Default)]
pub(super) struct Schema {
    pub(super) relations: HashMap<u32, Arc<Relation>>,
    pub(super) functions: HashMap<u32, Function>,
}

/// A table, a view, a materialized view or a foreign table.
#[derive(Debug, Deserialize)]
pub(super) struct Relation {
    schema: String,
    name: String,
    /// `pg_class.relkind`.
    pub(super) kind: char,
    pub(super) is_system: bool,
    /// The role whose policies apply to the tables of a view. `None` for the role of the session.
    pub(super) reads_as: Option<u32>,
    /// The query of a view.
    pub(super) query: Option<Tree>,
    /// The tables that inherit from it, and its partitions that are not plain tables.
    pub(super) children: Vec<u32>,
    /// Schema and name of the tables of which it is a partition.
    ancestors: Vec<(String, String)>,
    /// The roles for which row-level security is active.
    pub(super) secured_for: Vec<u32>,
    pub(super) policies: Vec<Policy>,
    pub(super) columns: Vec<Column>,
}

/// A policy of row-level security for reads.
#[derive(Debug, Deserialize)]
pub(super) struct Policy {
    pub(super) condition: Tree,
    pub(super) is_permissive: bool,
    pub(super) roles: Vec<u32>,
}

#[derive(Debug, Deserialize)]
pub(super) struct Column {
    pub(super) number: i32,
    pub(super) name: String,
    /// For a domain, the base type.
    type_oid: u32,
    type_name: String,
    is_enum: bool,
    /// False with a nondeterministic collation.
    is_exact: bool,
    /// The type and its collation, in SQL.
    pub(super) cast: String,
}

#[derive(Debug, Deserialize)]
pub(super) struct Function {
    oid: u32,
    pub(super) name: String,
    pub(super) sql_name: String,
    /// `pg_proc.provolatile`.
    volatility: char,
    /// True if it returns one value, which is NULL for an argument that is NULL.
    is_strict: bool,
    arguments: usize,
    /// True if it is written in C.
    is_compiled: bool,
}

impl Schema {
    /// Looks up the objects that `tree` names, directly or through views and policies.
    pub(super) async fn complete(&mut self, session: &mut Catalog, tree: &Tree) -> Result<(), SessionError> {
        let (mut relations, mut functions) = (tree.oids(&["relid"]), tree.oids(&FUNCTION_FIELDS));
        let mut found: HashMap<u32, Arc<Relation>> = HashMap::new();
        while let Some(oids) = array(&relations, |oid| self.relations.contains_key(oid) || found.contains_key(oid)) {
            relations.clear();
            for (oid, relation) in session.json::<HashMap<u32, Relation>>(&RELATIONS.replace("$1", &oids)).await? {
                for tree in relation.query.iter().chain(relation.policies.iter().map(|policy| &policy.condition)) {
                    relations.extend(tree.oids(&["relid"]));
                    functions.extend(tree.oids(&FUNCTION_FIELDS));
                }
                relations.extend(&relation.children);
                found.insert(oid, Arc::new(relation));
            }
        }
        if let Some(oids) = array(&functions, |oid| self.functions.contains_key(oid)) {
            self.functions.extend(session.json::<HashMap<u32, Function>>(&FUNCTIONS.replace("$1", &oids)).await?);
        }
        // This comes last, so that an error leaves no relation without its parts.
        self.relations.extend(found);
        Ok(())
    }

    /// The spelling of one of Postgres' own types, or of the enum of a column.
    pub(super) fn spelling(&self, type_oid: Option<u32>) -> Spelling {
        let columns = || self.relations.values().flat_map(|relation| &relation.columns);
        match type_oid {
            Some(16) => Spelling::Bool,
            Some(17) => Spelling::Bytes,
            Some(19 | 25 | 1043) => Spelling::Printed,
            Some(20 | 21 | 23) => Spelling::Integer,
            Some(1082) => Spelling::Date,
            Some(2950) => Spelling::Uuid,
            Some(oid @ FIRST_OID_OF_USERS..) if columns().any(|it| it.is_enum && it.type_oid == oid) => {
                Spelling::Printed
            }
            _ => Spelling::Ambiguous,
        }
    }
}

/// The oids that are not known yet, as an array in SQL. `None` if there are none.
fn array(oids: &[u32], is_known: impl Fn(&u32) -> bool) -> Option<String> {
    let new: BTreeSet<String> = oids.iter().filter(|oid| !is_known(oid)).map(u32::to_string).collect();
    (!new.is_empty()).then(|| format!("'{{{}}}'::oid[]", Vec::from_iter(new).join(",")))
}

impl Relation {
    pub(super) fn full_name(&self) -> TableName {
        TableName { schema: Some(self.schema.clone()), name: self.name.clone() }
    }

    /// True if a feed that follows `named` reports the changes of this table.
    pub(super) fn is_within(&self, named: &TableName) -> bool {
        let ancestors = self.ancestors.iter().cloned().map(|(schema, name)| TableName { schema: Some(schema), name });
        ancestors.chain([self.full_name()]).any(|table| named.may_be(&table))
    }

    pub(super) fn column(&self, name: &str) -> Option<&Column> {
        self.columns.iter().find(|column| column.name == name)
    }
}

impl Column {
    pub(super) fn spelling(&self) -> Spelling {
        if self.is_exact { Spelling::of(&self.type_name, self.is_enum) } else { Spelling::Ambiguous }
    }
}

impl Function {
    /// The name, if the function is one of Postgres' own.
    pub(super) fn builtin(&self) -> Option<&str> {
        (self.oid < FIRST_OID_OF_USERS).then_some(&self.name)
    }

    /// True if a query can compute its result from one column's value.
    pub(super) fn is_computable(&self) -> bool {
        self.volatility == 'i' && self.is_strict && self.arguments == 1
    }

    /// True if its result can change although no row changes that the query itself reads.
    pub(super) fn is_blind_spot(&self) -> bool {
        match (self.volatility, self.builtin()) {
            ('i', _) | (_, Some("pg_sleep")) => false,
            ('s', Some("age")) => self.arguments == 1,
            ('s', Some(name)) => BLIND.contains(&name),
            ('s', None) => !self.is_compiled,
            _ => true,
        }
    }
}

impl<'de> Deserialize<'de> for Tree {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Tree, D::Error> {
        Tree::read(&String::deserialize(deserializer)?).map_err(serde::de::Error::custom)
    }
}
