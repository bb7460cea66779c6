//! Finds the privileges that a role needs to run a query, as Postgres checks them.

use std::collections::BTreeSet;

use super::body::Names;
use super::function::FUNCTION_FIELDS;
use super::schema::Schema;
use super::tree::Tree;
use super::types::TYPE_FIELDS;

/// A tree adds this to the numbers of the selected columns, because those of system columns are
/// negative.
const COLUMN_OFFSET: i32 = 7;

/// One privilege.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Need {
    Select {
        table: u32,
        /// `None` for any column, as for `count(*)`.
        column: Option<i32>,
        /// If a view reads the table, its owner needs the privilege instead of the role.
        owner: Option<u32>,
    },
    Execute(u32),
    /// The schema need not exist.
    Usage(String),
    /// The role's attributes and memberships stay the same, because they choose its policies.
    Role(u32),
}

/// Postgres checks a name's schema when it parses a text, but not when it uses a stored tree.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Form {
    Text,
    Stored { owner: Option<u32> },
}

struct Finder<'s> {
    schema: &'s Schema,
    role: u32,
    /// The tables whose policies were added, each with the role to which they apply.
    secured: BTreeSet<(u32, u32)>,
    needs: BTreeSet<Need>,
    /// The trees that remain.
    next: Vec<(&'s Tree, Form)>,
    views: BTreeSet<u32>,
    types: BTreeSet<u32>,
}

/// The needs of the query with this text and tree. They include parts that Postgres may skip.
pub(super) fn of(text: &str, tree: &Tree, schema: &Schema, role: u32) -> BTreeSet<Need> {
    let (secured, needs, views, types) = Default::default();
    let mut finder = Finder { schema, role, secured, needs, next: vec![(tree, Form::Text)], views, types };
    finder.add_schemas(Names::of(text));
    while let Some((tree, form)) = finder.next.pop() {
        for node in tree.nodes() {
            finder.add_table(node, form);
        }
        for oid in tree.oids(&FUNCTION_FIELDS) {
            finder.add_function(oid, form);
        }
        for oid in tree.oids(&TYPE_FIELDS) {
            finder.add_type(oid);
        }
    }
    finder.needs
}

impl Finder<'_> {
    /// The privileges are in the entries of FROM, and since PostgreSQL 16 in nodes of their own.
    fn add_table(&mut self, node: &Tree, form: Form) {
        let table = node.number("relid").filter(|_| node.number::<u64>("requiredPerms") > Some(0));
        let Some((table, relation)) = table.and_then(|oid| Some((oid, self.schema.relations.get(&oid)?))) else {
            return;
        };
        let owner = if let Form::Stored { owner } = form { owner } else { None };
        let mut columns = Vec::from_iter(node.numbers::<i32>("selectedCols").map(|number| number - COLUMN_OFFSET));
        // The column 0 is the whole row.
        if columns.contains(&0) {
            columns.retain(|column| *column != 0);
            columns.extend(relation.columns.iter().map(|column| column.number));
        }
        let columns = columns.into_iter().map(Some).chain([None]);
        self.needs.extend(columns.map(|column| Need::Select { table, column, owner }));
        self.needs.extend(relation.full_name().schema.filter(|_| form == Form::Text).map(Need::Usage));
        let reader = owner.unwrap_or(self.role);
        if relation.secured_for.contains(&reader) && self.secured.insert((table, reader)) {
            let policies = relation.policies.iter().filter(|policy| policy.roles.contains(&reader));
            self.next.extend(policies.map(|policy| (&policy.condition, Form::Stored { owner })));
        }
        if let Some(query) = relation.query.as_ref().filter(|_| self.views.insert(table)) {
            self.next.push((query, Form::Stored { owner: relation.reads_as }));
        }
    }

    /// A function has the rights of the session, even within a view.
    fn add_function(&mut self, oid: u32, form: Form) {
        let schema = self.schema;
        if let Some(function) = schema.functions.get(&oid).filter(|it| form == Form::Text && it.builtin().is_none()) {
            self.needs.insert(Need::Usage(function.schema.clone()));
        }
        for function in schema.reached_from(oid) {
            if self.needs.insert(Need::Execute(function.oid)) {
                self.add_schemas(function.names());
                self.next.extend(function.body.iter().map(|body| (body, Form::Text)));
                self.next.extend(function.defaults.iter().map(|tree| (tree, Form::Stored { owner: None })));
            }
        }
    }

    fn add_type(&mut self, oid: u32) {
        if let Some(of) = self.schema.types.get(&oid).filter(|_| self.types.insert(oid)) {
            self.next.extend(of.checks.iter().map(|check| (check, Form::Stored { owner: None })));
        }
    }

    /// These also cover the schemas of types, operators and collations.
    fn add_schemas(&mut self, names: Option<Names>) {
        self.needs.extend(names.into_iter().flat_map(|names| names.schemas).map(Need::Usage));
    }
}
