//! The tables, views, policies, functions and types that the trees of queries name.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use forebay_origin::TableName;
use forebay_origin::internals::{Catalog, Element, Fold, SessionError, Spelling};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::function::{FUNCTION_FIELDS, FUNCTIONS, Function};
use super::safe::Dependence;
use super::tree::Tree;
use super::types::{TYPE_FIELDS, TYPES, Type};

/// The oid of the database's default collation.
pub(super) const DEFAULT_COLLATION: u32 = 100;

/// The query for [`Schema::collations`]. The column of the locale differs between releases.
pub(super) const COLLATIONS: &str = "
    SELECT coalesce(json_object_agg(oid, j ->> 'collicurules' IS NULL
        AND coalesce(j ->> 'colllocale', j ->> 'colliculocale', j ->> 'collcollate', '')
            ~* '^(und|en|en[-_]US)?(-u-ks-level[12]|@colStrength=(primary|secondary))$'), '{}')
    FROM pg_catalog.pg_collation c, to_jsonb(c) j WHERE NOT collisdeterministic";

/// Postgres' own objects have lower oids.
pub(super) const FIRST_OID_OF_USERS: u32 = 16384;

/// The relations whose oids are in `$1`. A policy lists the roles that it applies to.
const RELATIONS: &str = "
    SELECT coalesce(json_object_agg(c.oid, json_build_object(
        'schema', s.nspname, 'name', c.relname, 'kind', c.relkind, 'is_system', c.oid < 16384,
        'is_forbidden', NOT pg_catalog.has_any_column_privilege(c.oid, 'SELECT'),
        'is_easy_to_follow', pg_catalog.pg_has_role(c.relowner, 'USAGE') AND c.relpersistence = 'p'
            AND EXISTS (SELECT FROM pg_catalog.pg_index WHERE indrelid = c.oid AND indisprimary AND indimmediate),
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
                'type_schema', t.typnamespace::regnamespace, 'is_enum', t.typtype = 'e', 'is_exact', l.collisdeterministic IS NOT FALSE,
                'collation', a.attcollation::int8, 'is_required', a.attnotnull,
                'is_key', EXISTS (SELECT FROM pg_catalog.pg_index WHERE indrelid = c.oid AND indisunique AND a.attnum = ANY (indkey))
                    OR EXISTS (SELECT FROM pg_catalog.pg_constraint WHERE conrelid = c.oid AND contype = 'f' AND a.attnum = ANY (conkey)),
                'labels', (SELECT coalesce(json_object_agg(oid, enumlabel), '{}') FROM pg_catalog.pg_enum WHERE enumtypid = t.oid),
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

/// The objects that were looked up so far, by their oids.
#[derive(Debug, Default)]
pub(super) struct Schema {
    pub(super) relations: HashMap<u32, Arc<Relation>>,
    pub(super) functions: HashMap<u32, Function>,
    pub(super) types: HashMap<u32, Type>,
    /// The functions that a tree has named. The others are only callees.
    called: BTreeSet<u32>,
    /// The types that a tree has named.
    used: BTreeSet<u32>,
    /// The nondeterministic collations, each with true if [`Fold::Collation`] holds for it.
    pub(super) collations: HashMap<u32, bool>,
}

/// A table, a view, a materialized view or a foreign table.
#[derive(Debug, Deserialize)]
pub(super) struct Relation {
    schema: String,
    name: String,
    /// `pg_class.relkind`.
    pub(super) kind: char,
    pub(super) is_system: bool,
    /// True if the role of the session may read none of its columns.
    pub(super) is_forbidden: bool,
    /// True if the role owns the table, and every feed can follow it as it is.
    pub(super) is_easy_to_follow: bool,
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
    /// As SQL writes it.
    type_schema: String,
    is_enum: bool,
    /// False with a nondeterministic collation.
    is_exact: bool,
    pub(super) collation: u32,
    /// True with NOT NULL.
    pub(super) is_required: bool,
    /// True if it is a part of a unique or a foreign key.
    pub(super) is_key: bool,
    /// The labels of an enum, by their oids.
    labels: HashMap<u32, String>,
    /// The type and its collation, in SQL.
    pub(super) cast: String,
}

impl Schema {
    /// Looks up the objects that `tree` names, directly or through views, policies and functions.
    /// `use_path` is the statement that gives the bodies of functions their search path.
    pub(super) async fn complete(
        &mut self,
        session: &mut Catalog,
        tree: &Tree,
        use_path: &str,
    ) -> Result<(), SessionError> {
        let completed = self.look_up(session, tree, use_path).await;
        if completed.is_err() {
            // An object must not stay without the objects that it names.
            *self = Schema::default();
        }
        completed
    }

    async fn look_up(&mut self, session: &mut Catalog, tree: &Tree, use_path: &str) -> Result<(), SessionError> {
        let named = |trees: &[&Tree]| {
            [&["relid"][..], &FUNCTION_FIELDS, &TYPE_FIELDS]
                .map(|it| trees.iter().flat_map(|tree| tree.oids(it)).collect())
        };
        let [mut relations, mut functions, mut types]: [Vec<u32>; 3] = named(&[tree]);
        while !relations.is_empty() || !functions.is_empty() || !types.is_empty() {
            let new: HashMap<u32, Relation> = unknown(session, RELATIONS, &relations, &self.relations).await?;
            self.look_up_functions(session, functions.clone()).await?;
            self.look_up_types(session, &types).await?;
            functions.retain(|oid| self.called.insert(*oid));
            types.retain(|oid| self.used.insert(*oid));
            for oid in &functions {
                self.examine(session, *oid, use_path).await?;
            }
            let policies = new.values().flat_map(|it| &it.policies).map(|policy| &policy.condition);
            let called = functions.iter().filter_map(|oid| self.functions.get(oid));
            let bodies = called.flat_map(|it| it.body.iter().chain(&it.defaults));
            let checks = types.iter().filter_map(|oid| self.types.get(oid)).flat_map(|it| &it.checks);
            let views = new.values().flat_map(|it| &it.query);
            [relations, functions, types] = named(&Vec::from_iter(views.chain(policies).chain(bodies).chain(checks)));
            relations.extend(new.values().flat_map(|it| &it.children));
            self.relations.extend(new.into_iter().map(|(oid, relation)| (oid, Arc::new(relation))));
        }
        Ok(())
    }

    /// Looks up functions, and all that they may call.
    async fn look_up_functions(&mut self, session: &mut Catalog, mut oids: Vec<u32>) -> Result<(), SessionError> {
        while !oids.is_empty() {
            let mut new: HashMap<u32, Function> = unknown(session, FUNCTIONS, &oids, &self.functions).await?;
            for function in new.values_mut().filter(|function| function.callees.is_none()) {
                function.callees = self.callees(session, function).await?;
            }
            oids = new.values().flat_map(Function::may_call).collect();
            self.functions.extend(new);
        }
        Ok(())
    }

    /// The functions that the text of an immutable function may call. `None` if it may do more than
    /// that.
    async fn callees(&mut self, session: &mut Catalog, function: &Function) -> Result<Option<Vec<u32>>, SessionError> {
        let Some(named) = function.named(session).await? else { return Ok(None) };
        self.look_up_types(session, &named.types).await?;
        let is_safe = |of: &Type| of.is_safe() && of.checks.is_empty() && !(named.takes_text && of.reads_clock());
        Ok(named.types.iter().all(|oid| self.types.get(oid).is_some_and(is_safe)).then_some(named.functions))
    }

    async fn look_up_types(&mut self, session: &mut Catalog, oids: &[u32]) -> Result<(), SessionError> {
        let new: HashMap<u32, Type> = unknown(session, TYPES, oids, &self.types).await?;
        self.types.extend(new);
        Ok(())
    }

    /// Finds the dependence of a function that a tree names. If that is unknown, the walk needs its
    /// body.
    async fn examine(&mut self, session: &mut Catalog, oid: u32, use_path: &str) -> Result<(), SessionError> {
        let of_callee = |callee: &Function| match callee.own_dependence() {
            // Postgres may keep the result of an immutable function in a plan.
            Dependence::Login => Dependence::Unknown,
            _ if callee.has_unknown_defaults() => Dependence::Unknown,
            dependence => dependence,
        };
        let of_callees = self.reached_from(oid).into_iter().skip(1).map(of_callee).max();
        let Some(function) = self.functions.get_mut(&oid) else { return Ok(()) };
        function.dependence = function.own_dependence().max(of_callees.unwrap_or(Dependence::Nothing));
        if function.dependence != Dependence::Unknown {
            function.body = None;
        } else if function.body.is_none() {
            function.body = function.parse(session, use_path).await?;
        }
        Ok(())
    }

    /// A function, followed by all that it may call. The walk itself enters the defaults of the
    /// first one.
    pub(super) fn reached_from(&self, oid: u32) -> Vec<&Function> {
        let (mut reached, mut seen) = (Vec::from_iter(self.functions.get(&oid)), BTreeSet::from([oid]));
        let mut next = Vec::from_iter(reached.iter().flat_map(|it| it.callees.iter().flatten().copied()));
        while let Some(oid) = next.pop() {
            if let Some(function) = self.functions.get(&oid).filter(|_| seen.insert(oid)) {
                next.extend(function.may_call());
                reached.push(function);
            }
        }
        reached
    }

    /// The label with this oid, in the enum of a column.
    pub(super) fn label(&self, oid: u32) -> Option<&String> {
        self.columns().find_map(|column| column.labels.get(&oid))
    }

    fn columns(&self) -> impl Iterator<Item = &Column> {
        self.relations.values().flat_map(|relation| &relation.columns)
    }

    /// The spelling of one of Postgres' own types, or of the type of a column.
    pub(super) fn spelling(&self, type_oid: Option<u32>) -> Spelling {
        match type_oid {
            Some(16) => Spelling::Bool,
            Some(17) => Spelling::Bytes,
            Some(19 | 25 | 1043) => Spelling::Printed,
            Some(20 | 21 | 23) => Spelling::Integer,
            Some(1005 | 1007 | 1016) => Spelling::Array(Element::Integer),
            Some(1009 | 1015) => Spelling::Array(Element::Text),
            Some(2951) => Spelling::Array(Element::Uuid),
            Some(1042) => Spelling::Loose(Fold::Spaces),
            Some(1082) => Spelling::Date,
            Some(2950) => Spelling::Uuid,
            Some(oid @ FIRST_OID_OF_USERS..) => {
                let column = self.columns().find(|column| column.type_oid == oid);
                column.map_or(Spelling::Ambiguous, |column| Spelling::of(&column.type_name, column.is_enum))
            }
            _ => Spelling::Ambiguous,
        }
    }
}

/// The spelling of the elements, if a cast has an array as its result, and cuts no text.
pub(super) fn element_spelling(cast: &Tree) -> Option<Spelling> {
    match cast.number("resulttype")? {
        1005 | 1007 | 1016 => Some(Spelling::Integer),
        1009 | 1015 if cast.word("resulttypmod") == "-1" => Some(Spelling::Printed),
        2951 => Some(Spelling::Uuid),
        _ => None,
    }
}

/// Runs `query` for those of the `oids` that are not `known`.
async fn unknown<T: DeserializeOwned, K>(
    session: &mut Catalog,
    query: &str,
    oids: &[u32],
    known: &HashMap<u32, K>,
) -> Result<HashMap<u32, T>, SessionError> {
    let new: BTreeSet<String> = oids.iter().filter(|oid| !known.contains_key(oid)).map(u32::to_string).collect();
    if new.is_empty() {
        return Ok(HashMap::new());
    }
    session.json(&query.replace("$1", &format!("'{{{}}}'::oid[]", Vec::from_iter(new).join(",")))).await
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
    /// The operator that compares it with a column that a join has found equal. Of an extension's
    /// operators, the analysis knows only that of citext.
    pub(super) fn equals(&self, other: &Column) -> String {
        let is_citext = self.type_name == "citext" && other.type_oid == self.type_oid;
        format!("OPERATOR({}.=)", if is_citext { &self.type_schema } else { "pg_catalog" })
    }

    pub(super) fn spelling(&self) -> Spelling {
        Spelling::of(&self.type_name, self.is_enum).collated(self.is_exact)
    }
}

impl<'de> Deserialize<'de> for Tree {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Tree, D::Error> {
        Tree::read(&String::deserialize(deserializer)?).map_err(serde::de::Error::custom)
    }
}
