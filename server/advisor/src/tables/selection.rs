//! The value of `--tables`: `all`, or names as in SQL, such as `users, shop.*, "Order items"`. Names
//! with a `-` are left out.

use std::collections::BTreeSet;
use std::str::FromStr;

use forebay_origin::{Diagnostic, Invalidation, InvalidationError, TableName, nearest};

use super::exclusion::Exclusion;
use super::{PLACE, Relation, ServedTables, WithheldTable};

/// The word that selects every table.
const ALL: &str = "all";

/// The tables that a user wants to be served.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TableSelection {
    /// True for every table that can be served. Tables without a primary key are left out, for example.
    pub is_all: bool,
    /// The schemas of which every such table is served.
    schemas: Vec<String>,
    pub named: Vec<TableName>,
    excluded: Vec<Exclusion>,
    /// The tables and columns that were left out so far, which stay left out when they are renamed.
    /// `None` before the first listing. Afterwards, a name that cannot be served is no error.
    left_out: Option<BTreeSet<Place>>,
}

/// The oid of a table, and the number of a column or 0.
pub(super) type Place = (i64, i16);

/// The error of a text that is not a selection of tables.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SelectionError {
    #[error("it names no table")]
    Empty,
    #[error("`{0}` names columns")]
    Columns(String),
    #[error("`all` is given together with other names")]
    AllAmongOthers,
    #[error("`{0}` has a `*` in the wrong place, or too many dots")]
    Pattern(String),
    #[error("`{0}` is not the name of a table: {1}")]
    Name(String, InvalidationError),
}

impl SelectionError {
    /// How to correct the text.
    pub fn hint(&self) -> &'static str {
        match self {
            SelectionError::AllAmongOthers => "write `all` alone, or '\"all\"' for a table of that name",
            SelectionError::Name(_, error @ (InvalidationError::UnclosedQuote | InvalidationError::Unexpected(..))) => {
                error.hint()
            }
            SelectionError::Pattern(_) => {
                "write shop.* for a schema, or -auth.*, -logs or -users.password to leave something out"
            }
            _ => "write `all`, or names with commas between them, such as users,shop.orders",
        }
    }
}

impl FromStr for TableSelection {
    type Err = SelectionError;

    fn from_str(text: &str) -> Result<Self, SelectionError> {
        let mut selection = TableSelection::default();
        for item in split(text, |sign| sign == ',' || sign.is_whitespace()) {
            match (item.strip_prefix('-'), item.strip_suffix(".*")) {
                (Some(excluded), _) => selection.excluded.push(Exclusion(pattern(excluded, 3)?)),
                (None, Some(schema)) => match pattern(schema, 1)?.pop().flatten() {
                    Some(schema) => selection.schemas.push(schema),
                    None => return Err(SelectionError::Pattern(item.to_owned())),
                },
                (None, None) if item.eq_ignore_ascii_case(ALL) => selection.is_all = true,
                (None, None) => selection.named.push(table(item)?),
            }
        }
        selection.named.sort();
        selection.named.dedup();
        match (selection.is_all, selection.named.is_empty() && selection.schemas.is_empty()) {
            (false, true) => Err(SelectionError::Empty),
            (true, false) => Err(SelectionError::AllAmongOthers),
            _ => Ok(selection),
        }
    }
}

/// At most `most` names with dots between them. `None` is `*`.
fn pattern(text: &str, most: usize) -> Result<Vec<Option<String>>, SelectionError> {
    let names = split(text, |sign| sign == '.');
    if !(1..=most).contains(&names.len()) || names.get(2) == Some(&"*") {
        return Err(SelectionError::Pattern(text.to_owned()));
    }
    names.into_iter().map(|name| (name != "*").then(|| Ok(table(name)?.name)).transpose()).collect()
}

/// The names between separators. A name in double quotes can contain them.
fn split(text: &str, is_separator: fn(char) -> bool) -> Vec<&str> {
    let mut is_quoted = false;
    let is_end = |sign: char| {
        is_quoted ^= sign == '"';
        !is_quoted && is_separator(sign)
    };
    text.split(is_end).filter(|name| !name.is_empty()).collect()
}

fn table(name: &str) -> Result<TableName, SelectionError> {
    match name.parse::<Invalidation>() {
        Ok(Invalidation { table, columns, .. }) if columns.is_empty() => Ok(table),
        Ok(_) => Err(SelectionError::Columns(name.to_owned())),
        Err(error) => Err(SelectionError::Name(name.to_owned(), error)),
    }
}

/// The tables that are to be served.
#[derive(Debug, Default)]
pub(super) struct Selected {
    pub(super) tables: Vec<Relation>,
    /// The reasons why `--tables all` leaves out tables that cannot be served.
    pub(super) passed_over: Vec<Diagnostic>,
    pub(super) withheld: Vec<WithheldTable>,
    /// The exclusions that have no effect.
    pub(super) warnings: Vec<Diagnostic>,
    pub(super) left_out: BTreeSet<Place>,
}

impl TableSelection {
    /// The value `all`.
    pub fn all() -> TableSelection {
        TableSelection { is_all: true, ..TableSelection::default() }
    }

    /// A text that differs between any two values of `--tables`.
    pub fn signature(&self) -> String {
        format!("{:?}", (self.is_all, &self.schemas, &self.named, &self.excluded))
    }

    /// The selection for the next listing of a running node, which must outlast migrations.
    pub fn after(&self, served: &ServedTables) -> TableSelection {
        TableSelection { left_out: Some(served.left_out.clone()), ..self.clone() }
    }

    /// Selects tables among all relations of a database.
    ///
    /// # Errors
    /// Returns an error for each name that no table has, and for each named table that cannot be
    /// served.
    pub(super) fn select(&self, relations: Vec<Relation>) -> Result<Selected, Vec<Diagnostic>> {
        let (mut selected, mut diagnostics) = (Selected::default(), Vec::new());
        selected.left_out = self.left_out.clone().unwrap_or_default();
        for exclusion in self.excluded.iter().filter(|exclusion| !exclusion.has_effect(&relations)) {
            match exclusion.without_effect(&relations) {
                Ok(warning) => selected.warnings.push(warning),
                Err(diagnostic) => diagnostics.push(diagnostic),
            }
        }
        let places: Vec<Option<usize>> = self.named.iter().map(|name| find(&relations, name)).collect();
        let missing = self.named.iter().zip(&places).filter(|(_, place)| place.is_none());
        diagnostics.extend(missing.map(|(name, _)| unknown(&relations, name)));
        for (place, mut relation) in relations.into_iter().enumerate() {
            let is_named = places.contains(&Some(place));
            let is_included = relation.is_whole_table() && (self.is_all || self.schemas.contains(&relation.schema));
            if !(is_named || is_included) || !self.leave_out(&mut relation, &mut selected.left_out) {
                continue;
            }
            let obstacle = relation.obstacle();
            selected.withheld.extend(obstacle.as_ref().and_then(|obstacle| WithheldTable::of(&relation, obstacle)));
            match obstacle {
                None => selected.tables.push(relation),
                Some(obstacle) if is_named => diagnostics.push(obstacle),
                Some(obstacle) => selected.passed_over.push(obstacle),
            }
        }
        if !diagnostics.is_empty() && self.left_out.is_none() {
            return Err(diagnostics);
        }
        selected.warnings.extend(diagnostics);
        Ok(selected)
    }

    /// Marks the columns to leave out. Returns false if the whole table is left out.
    fn leave_out(&self, relation: &mut Relation, left_out: &mut BTreeSet<Place>) -> bool {
        let mut is_left_out = |number, is_named| {
            // SQLite has no oids.
            left_out.extend((is_named && relation.oid != 0).then_some((relation.oid, number)));
            is_named || left_out.contains(&(relation.oid, number))
        };
        if is_left_out(0, self.excluded.iter().any(|exclusion| exclusion.has_table(relation))) {
            return false;
        }
        let is_named = |name| self.excluded.iter().any(|exclusion| exclusion.has_column(relation, name));
        let marks: Vec<bool> = relation.columns.iter().map(|it| is_left_out(it.number, is_named(&it.name))).collect();
        for (column, is_left_out) in relation.columns.iter_mut().zip(marks) {
            column.is_left_out |= is_left_out;
        }
        relation.may_hide_columns = self.excluded.iter().any(|exclusion| exclusion.may_have_column(relation));
        // A misspelt name must not reveal its column. A renamed or dropped one has its place in `left_out`.
        let is_misspelt = |exclusion: &Exclusion| {
            let alone = std::slice::from_ref(&*relation);
            !exclusion.has_effect(alone) && exclusion.without_effect(alone).is_err()
        };
        left_out.iter().any(|(oid, _)| *oid == relation.oid)
            || self.left_out.is_none()
            || !self.excluded.iter().any(is_misspelt)
    }
}

/// The place of the relation with this name. A name without a schema means the first such relation
/// in the search path.
fn find(relations: &[Relation], name: &TableName) -> Option<usize> {
    let has_name = |relation: &Relation| match &name.schema {
        Some(schema) => relation.is_named(&name.name) && relation.schema == *schema,
        None => relation.is_named(&name.name) && relation.path_place.is_some(),
    };
    let found = relations.iter().enumerate().filter(|(_, relation)| has_name(relation));
    found.min_by_key(|(_, relation)| relation.path_place).map(|(place, _)| place)
}

fn unknown(relations: &[Relation], name: &TableName) -> Diagnostic {
    let same = |relation: &&Relation| relation.name.eq_ignore_ascii_case(&name.name);
    let hint = match relations.iter().find(same) {
        // A shell removes double quotes, so the name gets single quotes around it.
        Some(relation) => format!("write --tables '{}'", relation.table_name()),
        None => {
            let names: Vec<&str> = relations.iter().map(|relation| relation.name.as_str()).collect();
            match nearest(&name.name, &names) {
                Some(meant) => format!("did you mean `{meant}`?"),
                None => "`forebay groups suggest --origin URL` lists the tables of the database".to_owned(),
            }
        }
    };
    Diagnostic::unplaced(PLACE, format!("there is no table `{name}`"), hint)
}

#[cfg(test)]
mod tests {
    use super::super::relation::tests::{column, relation};
    use super::*;

    fn named(text: &str) -> Vec<String> {
        match text.parse() {
            Ok(TableSelection { named, .. }) => named.iter().map(ToString::to_string).collect(),
            other => panic!("{text}: {other:?}"),
        }
    }

    #[test]
    fn names_are_written_as_in_sql() {
        assert_eq!("all".parse(), Ok(TableSelection::all()));
        assert_eq!(named("users,products"), ["products", "users"]);
        assert_eq!(named(" Users, shop.Orders users "), ["users", "shop.orders"]);
        assert_eq!(named("\"Order items, old\""), ["\"Order items, old\""]);
        assert_eq!(named("\"all\""), ["all"]);
    }

    #[test]
    fn invalid_selections_are_refused() {
        assert_eq!(" , ".parse::<TableSelection>(), Err(SelectionError::Empty));
        assert_eq!("all,users".parse::<TableSelection>(), Err(SelectionError::AllAmongOthers));
        assert_eq!("users(id)".parse::<TableSelection>(), Err(SelectionError::Columns("users(id)".into())));
        assert_eq!("-users".parse::<TableSelection>(), Err(SelectionError::Empty));
        for text in ["*.*", "a.b.*", "all,-a.b.*", "all,-a.b.c.d", "all,-"] {
            assert!(matches!(text.parse::<TableSelection>(), Err(SelectionError::Pattern(_))), "{text}");
        }
        for text in ["order-items", "\"users", "a.b.c"] {
            let error = text.parse::<TableSelection>().expect_err(text);
            assert!(matches!(error, SelectionError::Name(..)) && !error.hint().is_empty(), "{error}");
        }
    }

    #[test]
    fn a_name_without_a_schema_is_found_along_the_search_path() {
        let mut relations = vec![relation("users", &["id"]), relation("users", &["id"]), relation("log", &["id"])];
        (relations[0].schema, relations[0].path_place) = ("app".into(), Some(2));
        (relations[2].schema, relations[2].path_place) = ("audit".into(), None);
        let select = |text: &str| {
            let selection: TableSelection = text.parse().expect(text);
            selection
                .select(relations.clone())
                .map(|selected| selected.tables.iter().map(|table| table.table_name().to_string()).collect::<Vec<_>>())
        };
        assert_eq!(select("users"), Ok(vec!["public.users".into()]));
        assert_eq!(select("public.users,users"), Ok(vec!["public.users".into()]));
        assert_eq!(select("app.users,audit.log"), Ok(vec!["app.users".into(), "audit.log".into()]));
        let diagnostics = select("log,usrs,Nothing").expect_err("three faults");
        assert_eq!(diagnostics[0].problem, "there is no table `log`");
        assert_eq!(diagnostics[0].hint, "write --tables 'audit.log'");
        assert!(
            diagnostics[1].hint.contains("groups suggest") && diagnostics[2].hint == "did you mean `users`?",
            "{diagnostics:?}"
        );
    }

    /// `--tables all` leaves the table out.
    #[test]
    fn a_table_without_a_key_is_refused_only_if_it_is_named() {
        let mut keyless = relation("log", &[]);
        keyless.columns = vec![column("line", "text")];
        let relations = vec![relation("users", &["id"]), keyless];
        let all = TableSelection::all().select(relations.clone()).expect("all");
        assert_eq!((all.tables.len(), all.passed_over.len()), (1, 1));
        let diagnostics = "log".parse::<TableSelection>().expect("a name").select(relations).expect_err("no key");
        assert_eq!(diagnostics, all.passed_over);
        assert!(diagnostics[0].problem.contains("`public.log` has no primary key"), "{diagnostics:?}");
    }
}
