//! Turns the paths of a query into rules for the feeds, and into words.

use std::collections::BTreeSet;
use std::sync::Arc;

use forebay_origin::internals::{Accepted, Filter, Fold, Form, Label, NULL, Naming, Refinement, Spelling, quoted_name};
use forebay_origin::{Diagnostic, GroupConfig, Invalidation, Lookup, TableName};

use super::kinds::RuleKind;
use super::needs::Need;
use super::paths::{Path, combinations};
use super::term::{Capture, Value};
use super::walk::{Use, Walked};

/// A database in SQL_ASCII has any bytes, and keys have the same.
const ENCODING_OF_KEYS: &str =
    "CASE WHEN pg_catalog.getdatabaseencoding() OPERATOR(pg_catalog.=) 'SQL_ASCII' THEN 'SQL_ASCII' ELSE 'UTF8' END";

/// The rules that follow from a group's query.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Analysis {
    pub rules: Vec<Invalidation>,
    pub(crate) forms: BTreeSet<(usize, Form)>,
    /// The rules in words.
    pub sentences: Vec<String>,
    /// The tables of the rules that remove every key, each with its sentence.
    pub(crate) wide_rules: Vec<(TableName, String)>,
    /// The parts of the query whose changes no feed reports.
    pub blind_spots: BTreeSet<String>,
    /// The tables of which row-level security hides every row.
    pub(crate) hidden: BTreeSet<String>,
    /// True if a rule names keys only by columns that many rows may share.
    pub is_coarse: bool,
    /// The tables and columns by which reverse queries search.
    pub(crate) searched: BTreeSet<(TableName, Vec<String>)>,
    /// For a query with a profile, the privileges that its role needs.
    pub(crate) needs: BTreeSet<Need>,
}

impl Analysis {
    pub(super) fn of(group: &GroupConfig, walked: &Walked) -> Analysis {
        let mut analysis = Analysis {
            blind_spots: walked.blind_spots.clone(),
            hidden: walked.hidden.clone(),
            needs: walked.needs.clone(),
            ..Analysis::default()
        };
        for path in combinations(walked).iter().flat_map(|edges| edges.paths(walked)) {
            analysis.add(group, &path, &walked.uses);
            analysis.is_coarse |= path.keys(walked) == 0 && !path.captures().is_empty();
        }
        let names: Vec<&str> = group.key.names().collect();
        let forms = analysis.forms.iter();
        let forms =
            forms.map(|(index, form)| format!("a key is cached only with {{{}}} {}", names[*index], form.words()));
        let blind =
            analysis.blind_spots.iter().map(|spot| format!("the result also depends on {spot}, which no feed follows"));
        let more: Vec<String> = forms.chain(blind).collect();
        analysis.sentences.extend(more);
        analysis
    }

    fn add(&mut self, group: &GroupConfig, path: &Path, uses: &[Use]) {
        let (usage, captures, pins) = (&uses[path.usage], path.captures(), path.pins());
        let given = captures.values().map(|(_, (_, capture))| capture).chain(pins.values().map(|(_, capture)| capture));
        let given: Vec<Capture> =
            given.map(|it| if group.key.is_array() { it.in_any_case() } else { it.clone() }).collect();
        let is_open = |index: &usize| !given.is_empty() && given.iter().all(|capture| capture.index != *index);
        let columns = captures.values().map(|(_, (value, _))| value.column.clone()).collect();
        let mut rule = Invalidation {
            relevant: relevant(usage),
            open: (0..group.key.names().len()).filter(is_open).collect(),
            refinement: refinement(path, usage, &given),
            ..Invalidation::of(usage.table().full_name(), columns)
        };
        if captures.values().any(|(stage, (value, _))| *stage > 0 || !value.is_plain()) {
            let ((columns, sql), naming) = (reverse_query(path, uses), Naming::of(group, &rule));
            (rule.columns, rule.lookup) = (columns, Some(Arc::new(Lookup { sql, joins: path.joins(), naming })));
            self.note_searches(path, uses);
        }
        self.forms.extend(given.iter().flat_map(|capture| capture.forms.iter().map(|form| (capture.index, *form))));
        for table in &usage.tables {
            let rule = Invalidation { table: table.full_name(), ..rule.clone() };
            let sentence = sentence(group, &rule, path, uses);
            if !self.sentences.contains(&sentence) {
                if rule.is_of_whole_group() && !rule.is_void() {
                    self.wide_rules.push((rule.table.clone(), sentence.clone()));
                }
                self.sentences.push(sentence);
            }
            if !self.rules.contains(&rule) {
                self.rules.push(rule);
            }
        }
    }

    fn note_searches(&mut self, path: &Path, uses: &[Use]) {
        for join in path.stages().filter_map(|path| path.join.as_ref()) {
            let columns = join.on.iter().map(|(_, column)| column.clone()).collect();
            self.searched.insert((uses[join.to.usage].table().full_name(), columns));
        }
    }
}

fn refinement(path: &Path, usage: &Use, given: &[Capture]) -> Refinement {
    let is_required = |name| usage.table().column(name).is_some_and(|column| column.is_required);
    let filters = path.filters.iter().filter(|it| it.accepted != Accepted::NOT_NULL || !is_required(&it.column));
    let mut refinement = Refinement {
        fixed: path.pins().into_iter().map(|(index, (value, _))| (index, value.clone())).collect(),
        folds: given.iter().filter_map(|capture| Some((capture.index, capture.fold?))).collect(),
        filters: filters.cloned().collect(),
    };
    if kinds(&refinement, usage).any(RuleKind::is_off) {
        refinement.filters.insert(Filter { column: String::new(), accepted: Accepted::NOTHING });
    }
    refinement
}

fn kinds(Refinement { fixed, folds, filters }: &Refinement, usage: &Use) -> impl Iterator<Item = RuleKind> + use<> {
    let kinds = [
        (RuleKind::OptionalFilter, !fixed.is_empty()),
        (RuleKind::OuterJoin, usage.relies_on_outer_join),
        (RuleKind::List, folds.values().any(|fold| matches!(fold, Fold::List(..)))),
        (RuleKind::LooseText, folds.values().any(|fold| matches!(fold, Fold::Case | Fold::Spaces | Fold::Collation))),
        (RuleKind::ConstantFilter, !filters.is_empty()),
        (RuleKind::Function, usage.is_in_function),
    ];
    kinds.into_iter().filter_map(|(kind, applies)| applies.then_some(kind))
}

pub(super) fn hides_all_rows(group: &GroupConfig, table: &str) -> Diagnostic {
    let problem = format!("row-level security hides all rows of {table} from this role");
    group.diagnostic("load", problem, "create a policy for this role, or use a role with BYPASSRLS")
}

/// The columns that the query reads. Empty if it reads all, so that every update counts.
fn relevant(usage: &Use) -> Vec<String> {
    usage.read.iter().filter(|read| read.len() < usage.table().columns.len()).flatten().cloned().collect()
}

/// The columns of the changed row that a path needs, and its [`Lookup::sql`].
fn reverse_query(path: &Path, uses: &[Use]) -> (Vec<String>, String) {
    let joined = path.join.iter().flat_map(|join| &join.on).map(|(column, _)| column);
    let columns: BTreeSet<&String> = path.own.values().map(|(value, _)| &value.column).chain(joined).collect();
    let columns: Vec<String> = columns.into_iter().cloned().collect();
    let column = |stage: usize, name: &String| match (stage, uses[path.usage].table().column(name)) {
        (0, Some(own)) => format!("(changed.c{}::{})", columns.partition_point(|other| other < name), own.cast),
        _ => format!("t{stage}.{}", Label(name)),
    };
    let (mut outputs, mut elements) = (Vec::new(), String::new());
    for (index, (stage, (value, _))) in path.captures() {
        let mut source = column(stage, &value.column);
        if value.is_element() {
            elements += &format!(" CROSS JOIN LATERAL pg_catalog.unnest({source}) AS e{index}(element)");
            source = format!("e{index}.element");
        }
        outputs.push(match value.sql(source) {
            sql if value.spelling == Spelling::Bytes => format!("{sql}::bytea"),
            sql => format!("pg_catalog.convert_to({sql}::text, {ENCODING_OF_KEYS})"),
        });
    }
    let arrays: Vec<String> =
        (1..=columns.len()).map(|number| format!("pg_catalog.unnest(${number}::text[])")).collect();
    let names: String = (0..columns.len()).map(|place| format!("c{place}, ")).collect();
    let mut sql = format!(
        "SELECT DISTINCT changed.n, {} FROM ROWS FROM ({}) WITH ORDINALITY AS changed({names}n)",
        outputs.join(", "),
        arrays.join(", ")
    );
    for ((from, join), stage) in path.stages().filter_map(|path| Some((path, path.join.as_ref()?))).zip(1..) {
        let equal = |(own, other): &(String, String)| {
            let columns = uses[from.usage].table().column(own).zip(uses[join.to.usage].table().column(other));
            let equals = columns.map_or("OPERATOR(pg_catalog.=)".to_owned(), |(own, other)| own.equals(other));
            format!("{} {equals} {}", column(stage, other), column(stage - 1, own))
        };
        let on: Vec<String> = join.on.iter().map(equal).collect();
        sql += &format!(" JOIN {} t{stage} ON {}", quoted(&uses[join.to.usage].table().full_name()), on.join(" AND "));
    }
    (columns, sql + &elements)
}

/// A table's name with quotes, because it may be a keyword.
fn quoted(table: &TableName) -> String {
    let names = table.schema.iter().chain([&table.name]).map(|name| quoted_name(name));
    names.collect::<Vec<_>>().join(".")
}

/// Such as "a change of public.actor removes the keys film:{film_id} found through
/// public.film_actor".
fn sentence(group: &GroupConfig, rule: &Invalidation, path: &Path, uses: &[Use]) -> String {
    let table = &rule.table;
    if rule.is_void() {
        return format!("a change of {table} removes nothing where the query compares it with NULL");
    }
    let filters: Vec<String> = rule.refinement.filters.iter().map(Filter::to_string).collect();
    let rows = if filters.is_empty() { String::new() } else { format!(" where {}", filters.join(" and ")) };
    if rule.is_of_whole_group() {
        let all = if group.kind.is_declared() { "every key of the group" } else { "every result of the query" };
        return format!("a change of {table}{rows} removes {all}, because {}", cause(path, uses));
    }
    if !group.kind.is_declared() {
        return format!("a change of {table}{rows} removes the results whose parameters match the changed row");
    }
    let key = group.key.describe(|index| capture_in_words(&rule.refinement, path, index));
    let through: Vec<String> = path.stages().skip(1).map(|it| uses[it.usage].table().full_name().to_string()).collect();
    let keys = if rule.lookup.is_some() && !through.is_empty() {
        format!("the keys {key} found through {}", through.join(" and "))
    } else if Naming::of(group, rule).is_of_parts() {
        format!("the keys {key}")
    } else {
        format!("the key {key}")
    };
    format!("a change of {table}{rows} removes {keys}")
}

fn capture_in_words(Refinement { fixed, folds, .. }: &Refinement, path: &Path, index: usize) -> String {
    let words = |value: &Value| match Label(&value.column) {
        name if value.is_element() => format!("each of {name}"),
        name => value.sql(name.to_string()).replace("pg_catalog.", ""),
    };
    let column = path.captures().get(&index).map(|(_, (value, _))| words(value));
    match (column.as_ref().or(fixed.get(&index)), folds.get(&index)) {
        (None, _) => "*".to_owned(),
        (Some(value), _) if value == NULL => "null".to_owned(),
        (Some(value), Some(fold)) => fold.words(value),
        (Some(value), None) if column.is_some() => format!("{{{value}}}"),
        (Some(value), None) => value.clone(),
    }
}

/// The reason why a use has no path to a capture.
fn cause(path: &Path, uses: &[Use]) -> String {
    let secured = path.neighbours.iter().map(|it| &uses[*it]).find(|usage| usage.is_secured);
    match (&uses[path.usage].obstacle, secured, path.neighbours.first()) {
        (_, Some(other), _) => format!("it is joined to {}, which has row-level security", other.table().full_name()),
        (Some(obstacle), ..) => obstacle.clone(),
        (.., Some(other)) => format!("its join to {} leads to no capture", uses[*other].table().full_name()),
        _ => "no condition that its rows must meet compares a column with a capture".to_owned(),
    }
}
