//! Walks through the tree of a query. It finds each *use* of a table, the columns that the query
//! reads there, and the conditions that select the rows ([`Facts`]).
//!
//! Every node is visited, also those of unknown kinds. So no table, column or function is missed.
//! Only known nodes give facts, and a missing fact makes a rule wider. An unknown node is a blind
//! spot.

mod arrays;
mod calls;
mod comparisons;
mod conditions;
mod folded;
mod pins;
mod safety;
mod session;

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use forebay_origin::internals::{ARRAY, Element, Fold, Spelling};
use forebay_origin::{Profile, SessionInputs};

use super::constant;
use super::facts::Facts;
use super::needs::Need;
use super::schema::{DEFAULT_COLLATION, Relation, Schema, element_spelling};
use super::term::{Capture, Term, Value};
use super::tree::{SCALAR, Tree};
use calls::Call;
use conditions::OuterJoin;
use session::SessionUse;

/// The alias of the subquery that stands for the captures.
pub(super) const CAPTURES: &str = "__forebay_k";

/// The most queries and uses of tables in one walk. A view or a CTE is walked at each reference, so
/// their number can grow exponentially.
const MAX_STEPS: usize = 2000;

/// The deepest nesting of the walk's calls, because the stack is limited.
const MAX_DEPTH: usize = 300;

/// The values of `rtekind`.
const RELATION: &str = "0";
const SUBQUERY: &str = "1";
const FUNCTION: &str = "3";
const CTE: &str = "6";

/// The oid of the type `name`. A cast to it cuts a long text.
const NAME: u32 = 19;

/// The findings of a walk.
#[derive(Debug, Default)]
pub(super) struct Walked {
    pub(super) uses: Vec<Use>,
    /// The oids of the views that the query reads.
    pub(super) views: BTreeSet<u32>,
    pub(super) facts: Facts,
    /// The parts of the query whose changes no feed reports.
    pub(super) blind_spots: BTreeSet<String>,
    /// True if one of the blind spots is the current time.
    pub(super) reads_clock: bool,
    /// The tables of which row-level security hides every row.
    pub(super) hidden: BTreeSet<String>,
    /// The parts of the query whose results can differ between roles or sessions.
    pub(super) of_session: BTreeSet<String>,
    /// The inputs with which a load reproduces these parts, and the parts that it cannot reproduce.
    pub(super) inputs: Option<SessionInputs>,
    pub(super) beyond_inputs: BTreeSet<String>,
    /// The tables and views that the role may not read.
    pub(super) forbidden: BTreeSet<String>,
    /// True if `= ANY` may compare a parameter's elements in another type than `IN` does.
    pub(super) has_unlike_list: bool,
    /// For a query with a profile, the privileges that its role needs.
    pub(super) needs: BTreeSet<Need>,
    /// The reason why the findings are incomplete.
    failure: Option<&'static str>,
}

/// One place at which a query reads a table.
#[derive(Debug, Default)]
pub(super) struct Use {
    pub(super) oid: u32,
    /// The table, followed by the tables that inherit from it.
    pub(super) tables: Vec<Arc<Relation>>,
    /// The columns that the query reads. `None` for the whole row.
    pub(super) read: Option<BTreeSet<String>>,
    /// True if row-level security applies to Forebay's own queries.
    pub(super) is_secured: bool,
    pub(super) is_in_function: bool,
    /// True if it has a fact because a condition has made an outer join an inner one.
    pub(super) relies_on_outer_join: bool,
    /// True if a FULL join has added facts. They hold for its rows, but do not refuse the join's
    /// NULLs.
    may_stay_null: bool,
    /// The first part of the query that could have narrowed the use, but does not.
    pub(super) obstacle: Option<String>,
    /// True once an outer join may have filled its columns with NULL.
    is_nullable: bool,
}

/// A group's query, as Postgres has analysed it.
pub(super) struct Parsed<'g> {
    pub(super) tree: Tree,
    pub(super) captures: Vec<CaptureType>,
    /// The role that runs it, and that of reverse queries.
    pub(super) role: u32,
    pub(super) login: u32,
    /// True if a string of its text has a word such as `today`.
    pub(super) has_relative_time: bool,
    /// Set if it runs with other settings than reverse queries do.
    pub(super) profile: Option<&'g Profile>,
}

pub(super) struct CaptureType {
    pub(super) spelling: Spelling,
    /// True if the other fields describe the elements of an array.
    pub(super) is_list: bool,
    /// True for an element of a key's array, which can be NULL.
    pub(super) is_in_array: bool,
    /// True if no key is cached in which it is a word such as `today`.
    pub(super) is_checked_for_time: bool,
}

struct Walk<'t> {
    schema: &'t Schema,
    captures: &'t [CaptureType],
    /// False if the server has another byte order.
    reads_constants: bool,
    enters_functions: bool,
    profile: Option<&'t Profile>,
    login: u32,
    /// See [`Self::note_leniency`].
    lenient_call: Option<&'t Tree>,
    /// The types whose checks were walked.
    domains: BTreeSet<Option<u32>>,
    /// The calls around the present node, the outermost first.
    calls: Vec<Call>,
    outer_joins: Vec<OuterJoin>,
    /// The role of the session, and the role whose policies apply here.
    roles: (u32, u32),
    /// The queries around the present node, the outermost first.
    scopes: Vec<Scope<'t>>,
    steps: usize,
    depth: usize,
    found: Walked,
}

struct Scope<'t> {
    query: &'t Tree,
    /// The entries of FROM that were walked, by their numbers in the query's `rtable`.
    sources: Vec<(usize, Source)>,
}

enum Source {
    Use(usize),
    Captures,
    Columns(Vec<Term>),
}

/// The uses that a condition may narrow.
#[derive(Debug, Clone, Default)]
struct Narrowed(Vec<Range<usize>>);

/// Walks through a query. Without `enters_functions`, the functions in SQL are blind spots.
///
/// # Errors
/// The reason why the query cannot be analysed.
pub(super) fn walk(parsed: &Parsed<'_>, schema: &Schema, enters_functions: bool) -> Result<Walked, &'static str> {
    let query = parsed.tree.items().first().unwrap_or(&parsed.tree);
    // The analyzer's view selects the constant 1.
    let one = query.get("targetList").items().first().map(|column| constant::read(column.get("expr"), schema));
    let mut walk = Walk {
        schema,
        captures: &parsed.captures,
        reads_constants: one == Some(Term::Constant("1".to_owned(), Spelling::Integer)),
        enters_functions,
        profile: parsed.profile,
        login: parsed.login,
        lenient_call: None,
        domains: BTreeSet::new(),
        calls: Vec::new(),
        outer_joins: Vec::new(),
        roles: (parsed.role, parsed.role),
        scopes: Vec::new(),
        steps: 0,
        depth: 0,
        found: Walked::default(),
    };
    walk.query(query, Narrowed::default());
    if parsed.has_relative_time {
        walk.check_literals(query);
    }
    walk.found.failure.map_or(Ok(walk.found), Err)
}

impl<'t> Walk<'t> {
    /// Returns the query's columns. If the query returns a row, its WHERE holds for the uses
    /// `outer`.
    fn query(&mut self, query: &'t Tree, outer: Narrowed) -> Vec<Term> {
        self.steps += 1;
        if query.kind() != "QUERY" || self.steps > MAX_STEPS {
            return self.fail("it has too many subqueries, or an unknown kind of them");
        }
        self.scopes.push(Scope { query, sources: Vec::new() });
        let columns = self.nested(|walk| walk.select(query, outer));
        self.scopes.pop();
        let mixes_rows = ["limitCount", "limitOffset", "hasWindowFuncs", "hasDistinctOn", "groupingSets"];
        let mixes_rows = mixes_rows.iter().any(|field| query.has(field));
        columns.into_iter().map(|term| if mixes_rows { term.behind_limit() } else { term }).collect()
    }

    fn select(&mut self, query: &'t Tree, mut narrowed: Narrowed) -> Vec<Term> {
        if query.has("rowMarks") {
            self.note_session("its locks on rows".to_owned(), SessionUse::Other);
        }
        // With these, the query can return a row although no row passes its WHERE.
        if ["hasAggs", "havingQual", "groupingSets"].iter().any(|field| query.has(field)) {
            narrowed = Narrowed::default();
        }
        narrowed.0.push(self.found.uses.len()..usize::MAX);
        let from = query.get("jointree");
        for item in from.get("fromlist").items() {
            self.join(item);
        }
        let facts = self.clause(from.get("quals"), &narrowed);
        self.found.facts.add(facts);
        let of_branches = query.has("setOperations").then(|| self.branches(query.get("setOperations")));
        let columns: Vec<Term> = query.get("targetList").items().iter().map(|it| self.term(it.get("expr"))).collect();
        for (field, value) in query.fields() {
            if !["cteList", "rtable", "jointree", "targetList", "setOperations"].contains(&&**field) {
                self.term(value);
            }
        }
        of_branches.unwrap_or(columns)
    }

    /// The columns of a UNION, INTERSECT or EXCEPT.
    fn branches(&mut self, operation: &'t Tree) -> Vec<Term> {
        if operation.kind() == "RANGETBLREF" {
            let first = self.found.uses.len();
            self.source(operation);
            return match self.scopes.last().and_then(|scope| scope.sources.last()) {
                Some((_, Source::Columns(columns))) => columns.iter().map(|term| term.of_uses_from(first)).collect(),
                _ => Vec::new(),
            };
        }
        let [left, right] = ["larg", "rarg"].map(|side| self.nested(|walk| walk.branches(operation.get(side))));
        // Each list begins with a letter for its kind.
        let oid = |list, place: usize| match operation.get(list).items().get(place + 1) {
            Some(Tree::Word(oid)) => oid.parse().ok(),
            _ => None,
        };
        // Other types and collations could convert the branches, or merge different values.
        let is_exact = |place| {
            let is_loose = oid("colCollations", place).is_none_or(|oid| self.schema.collations.contains_key(&oid));
            self.schema.spelling(oid("colTypes", place).filter(|oid| *oid != NAME)).is_exact() && !is_loose
        };
        let joined =
            |(place, (left, right))| if is_exact(place) { Term::Branches(vec![left, right]) } else { Term::Unknown };
        left.into_iter().zip(right).enumerate().map(joined).collect()
    }

    fn join(&mut self, item: &'t Tree) {
        if item.kind() != "JOINEXPR" {
            return self.source(item);
        }
        let sides = ["larg", "rarg"].map(|side| {
            let first = self.found.uses.len();
            self.nested(|walk| walk.join(item.get(side)));
            first..self.found.uses.len()
        });
        let is_kept = match item.word("jointype") {
            "0" => [false, false],
            "1" => [true, false],
            "2" => [true, true],
            "3" => [false, true],
            _ => return self.fail("it has an unknown kind of join"),
        };
        self.join_on(item.get("quals"), sides, is_kept);
    }

    /// Walks through one entry of FROM.
    fn source(&mut self, reference: &Tree) {
        let number = reference.number("rtindex").unwrap_or_default();
        let Some(entry) = self.scopes.last().and_then(|scope| scope.entry(number)) else {
            return self.fail("it has an unknown kind of join");
        };
        let source = match entry.word("rtekind") {
            RELATION => self.relation(entry),
            SUBQUERY if self.steps == 1 && entry.get("eref").word("aliasname") == CAPTURES => Source::Captures,
            SUBQUERY => Source::Columns(self.query(entry.get("subquery"), Narrowed::default())),
            CTE => Source::Columns(self.cte(entry)),
            FUNCTION if entry.get("functions").items().len() == 1 => {
                self.check_node(&entry.get("functions").items()[0]);
                let result = self.term(entry.get("functions").items()[0].get("funcexpr"));
                Source::Columns(Vec::from_iter(matches!(result, Term::Capture(_)).then_some(result)))
            }
            _ => {
                self.visit(entry);
                Source::Columns(Vec::new())
            }
        };
        if let Some(scope) = self.scopes.last_mut() {
            scope.sources.push((number, source));
        }
    }

    /// A CTE is walked at each reference, as if it were a subquery there.
    fn cte(&mut self, entry: &Tree) -> Vec<Term> {
        if entry.has("self_reference") {
            return Vec::new();
        }
        let Some(level) = self.level(entry, "ctelevelsup") else { return self.fail("it has an unknown CTE") };
        let defined = self.scopes[level].query.get("cteList").items();
        let Some(cte) = defined.iter().find(|cte| cte.word("ctename") == entry.word("ctename")) else {
            return self.fail("it has an unknown CTE");
        };
        let first = self.found.uses.len();
        let columns = self.within(level + 1, |walk| walk.query(cte.get("ctequery"), Narrowed::default()));
        if !cte.has("cterecursive") {
            return columns;
        }
        for usage in &mut self.found.uses[first..] {
            usage.obstacle = Some(format!("the recursive query {} reads it", cte.word("ctename")));
        }
        Vec::new()
    }

    fn relation(&mut self, entry: &'t Tree) -> Source {
        let schema = self.schema;
        let Some((&oid, relation)) = entry.number("relid").and_then(|oid: u32| schema.relations.get_key_value(&oid))
        else {
            return Source::Columns(self.fail("one of its tables was dropped"));
        };
        if relation.is_forbidden && self.roles.0 == self.roles.1 {
            self.found.forbidden.insert(relation.full_name().to_string());
        }
        if entry.has("tablesample") {
            self.visit(entry);
            self.found.blind_spots.insert(format!("the sample of {}", relation.full_name()));
        }
        if let Some(query) = relation.query.as_ref().and_then(|queries| queries.items().first()) {
            self.found.views.insert(oid);
            let (session, outside) = self.roles;
            self.roles.1 = relation.reads_as.unwrap_or(session);
            let columns = self.within(0, |walk| walk.query(query, Narrowed::default()));
            self.roles.1 = outside;
            return Source::Columns(columns);
        }
        if !self.is_followed(relation) {
            return Source::Columns(Vec::new());
        }
        let mut tables = vec![Arc::clone(relation)];
        if entry.has("inh") {
            self.add_children(relation, &mut tables);
        }
        let (usage, has_policies) = (self.found.uses.len(), relation.secured_for.contains(&self.roles.1));
        let is_secured = if self.profile.is_some() { relation.secured_for.contains(&self.login) } else { has_policies };
        self.steps += 1;
        let (read, is_in_function) = (Some(BTreeSet::new()), !self.calls.is_empty());
        self.found.uses.push(Use { oid, tables, read, is_secured, is_in_function, ..Use::default() });
        if !relation.secured_for.is_empty() {
            self.note_session(format!("the row-level security of {}", relation.full_name()), SessionUse::Role);
        }
        if has_policies {
            self.policies(relation, usage);
        }
        Source::Use(usage)
    }

    /// True for a table. Any other relation becomes a blind spot.
    fn is_followed(&mut self, relation: &Relation) -> bool {
        let kind = match relation.kind {
            _ if relation.is_system => "the system table",
            'r' | 'p' => return true,
            'm' => "the materialized view",
            'f' => "the foreign table",
            _ => "the sequence",
        };
        self.found.blind_spots.insert(format!("{kind} {}", relation.full_name()));
        false
    }

    /// Feeds report partitions under the name of their table, but other children under their own.
    fn add_children(&mut self, parent: &Relation, tables: &mut Vec<Arc<Relation>>) {
        let schema = self.schema;
        for child in parent.children.iter().filter_map(|oid| schema.relations.get(oid)) {
            if self.is_followed(child) && parent.kind != 'p' {
                tables.push(Arc::clone(child));
            }
            self.add_children(child, tables);
        }
    }

    /// Walks through an expression, and returns its value.
    fn term(&mut self, tree: &'t Tree) -> Term {
        let schema = self.schema;
        let result = |field| schema.spelling(tree.number(field));
        let element = element_spelling(tree);
        self.check_node(tree);
        let term = self.nested(|walk| match (tree.kind(), tree.get("args").items()) {
            ("VAR", _) => Some(walk.variable(tree)),
            ("RELABELTYPE", _) => Some(walk.term(tree.get("arg")).relabelled(result("resulttype"))),
            ("COERCEVIAIO" | "ARRAYCOERCEEXPR", _) if element.is_some() => {
                walk.term(tree.get("elemexpr"));
                walk.term(tree.get("arg")).cast_to_list(element?)
            }
            ("COERCEVIAIO", _) => Some(walk.term(tree.get("arg")).cast(result("resulttype"))),
            ("CONST", _) if walk.reads_constants => Some(constant::read(tree, schema)),
            ("PARAM", _) => walk.argument(tree),
            ("FUNCEXPR", _) => walk.call(tree),
            ("NULLIFEXPR", [value, other]) => {
                walk.note_functions(tree);
                walk.term(other);
                walk.note_leniency(tree);
                Some(walk.term(value))
            }
            ("SUBLINK", _) if tree.word("subLinkType") == SCALAR => {
                walk.query(tree.get("subselect"), Narrowed::default()).into_iter().next().map(Term::behind_limit)
            }
            ("QUERY", _) => {
                walk.query(tree, Narrowed::default());
                None
            }
            _ => {
                walk.visit(tree);
                None
            }
        });
        term.unwrap_or(Term::Unknown)
    }

    /// Walks through all parts of a node.
    fn visit(&mut self, tree: &'t Tree) {
        self.note_functions(tree);
        for child in tree.children().filter(|child| matches!(child, Tree::Node(..) | Tree::List(_))) {
            self.term(child);
        }
    }

    fn variable(&mut self, variable: &Tree) -> Term {
        let (number, column) = (variable.number("varno").unwrap_or_default(), variable.number("varattno"));
        let (Some(level), Some(column)) = (self.level(variable, "varlevelsup"), column) else {
            return self.fail::<Option<Term>>("it has an unknown kind of column").unwrap_or(Term::Unknown);
        };
        // The column 0 is the whole row, and lower ones are system columns.
        let place = usize::try_from(column - 1).ok();
        let scope = &self.scopes[level];
        let term = match scope.sources.iter().find(|(known, _)| *known == number) {
            Some((_, Source::Use(usage))) => self.found.uses[*usage].read(*usage, column, self.schema),
            Some((_, Source::Captures)) => place.and_then(|index| {
                let CaptureType { spelling, is_list, .. } = *self.captures.get(index)?;
                let fold = is_list.then_some(Fold::List(ARRAY, Element::Text));
                let capture = Capture { index, spelling, forms: BTreeSet::new(), fold };
                Some(if is_list { Term::List(capture) } else { Term::Capture(capture) })
            }),
            Some((_, Source::Columns(columns))) => place.and_then(|place| columns.get(place)).cloned(),
            // A column of a join or of GROUP BY stands for an expression.
            None => {
                let entry = scope.entry(number).unwrap_or(&Tree::Nothing);
                let Some(aliases) = ["joinaliasvars", "groupexprs"].into_iter().find(|field| entry.has(field)) else {
                    return self.fail::<Option<Term>>("it has an unknown kind of column").unwrap_or(Term::Unknown);
                };
                let aliases = entry.get(aliases);
                let alias = place.and_then(|place| aliases.items().get(place)).unwrap_or(aliases);
                Some(self.within(level + 1, |walk| walk.term(alias)))
            }
        };
        term.unwrap_or(Term::Unknown)
    }

    /// The entry of FROM that a `VAR` node refers to.
    fn source_of(&self, variable: &Tree) -> Option<&Source> {
        let (scope, number) = (&self.scopes[self.level(variable, "varlevelsup")?], variable.number::<usize>("varno")?);
        scope.sources.iter().find(|(known, _)| *known == number).map(|(_, source)| source)
    }

    /// The index of the scope that a node's `field` refers to.
    fn level(&self, node: &Tree, field: &str) -> Option<usize> {
        self.scopes.len().checked_sub(node.number::<usize>(field)? + 1)
    }

    /// Runs `walk` with only the outermost `scopes`.
    fn within<T>(&mut self, scopes: usize, walk: impl FnOnce(&mut Self) -> T) -> T {
        let inner = self.scopes.split_off(scopes);
        let result = walk(self);
        self.scopes.extend(inner);
        result
    }

    fn nested<T: Default>(&mut self, walk: impl FnOnce(&mut Self) -> T) -> T {
        if self.depth >= MAX_DEPTH {
            return self.fail("it is nested too deeply");
        }
        self.depth += 1;
        let result = walk(self);
        self.depth -= 1;
        result
    }

    fn fail<T: Default>(&mut self, reason: &'static str) -> T {
        self.found.failure.get_or_insert(reason);
        T::default()
    }
}

impl<'t> Scope<'t> {
    fn entry(&self, number: usize) -> Option<&'t Tree> {
        self.query.get("rtable").items().get(number.checked_sub(1)?)
    }
}

impl Narrowed {
    fn has(&self, usage: usize) -> bool {
        self.0.iter().any(|uses| uses.contains(&usage))
    }

    fn covers(&self, value: &Value) -> bool {
        value.can_be_narrowed && self.has(value.usage)
    }
}

impl Use {
    pub(super) fn table(&self) -> &Arc<Relation> {
        &self.tables[0]
    }

    fn note(&mut self, obstacle: &str) {
        self.obstacle.get_or_insert_with(|| obstacle.to_owned());
    }

    /// Notes that the query reads a column, and returns its term.
    fn read(&mut self, usage: usize, number: i32, schema: &Schema) -> Option<Term> {
        let Some(column) = self.tables[0].columns.iter().find(|column| column.number == number) else {
            self.read = None;
            return None;
        };
        if let Some(read) = &mut self.read {
            read.insert(column.name.clone());
        }
        let collation = if column.collation == 0 { DEFAULT_COLLATION } else { column.collation };
        let is_known = schema.collations.get(&collation) != Some(&false);
        let (column, spelling) = (column.name.clone(), if is_known { column.spelling() } else { Spelling::Ambiguous });
        Some(Term::Column(Value { usage, column, steps: Vec::new(), spelling, collation, can_be_narrowed: true }))
    }
}
