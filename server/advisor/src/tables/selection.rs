//! The value of `--tables`: `all`, or names as in SQL, such as `users, shop.*, "Order items"`. Names
//! with a `-` are left out, and columns with a `+` are served although they look like secrets.

use std::str::FromStr;

use forebay_origin::internals::{ExclusionCause, split_names};
use forebay_origin::{
    Diagnostic, Exclusions, Invalidation, InvalidationError, NamePattern, NamePatternError, TableName, nearest,
};

use super::{PLACE, Relation, WithheldTable, exclusion};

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
    /// The names with a `-` and with a `+`, which become a part of the [`Exclusions`].
    pub excluded: Vec<NamePattern>,
    pub exposed: Vec<NamePattern>,
    /// True after a node's start. From then on, a name that cannot be served is no error.
    is_running: bool,
}

/// The error of a text that is not a selection of tables.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SelectionError {
    #[error("it names no table")]
    Empty,
    #[error("`{0}` names columns")]
    Columns(String),
    #[error(transparent)]
    Pattern(#[from] NamePatternError),
    #[error("`{0}` has a `*` in the wrong place, or too many dots")]
    Schema(String),
    #[error("`{0}` is not the name of a table: {1}")]
    Name(String, InvalidationError),
}

impl SelectionError {
    /// How to correct the text.
    pub fn hint(&self) -> &'static str {
        match self {
            SelectionError::Name(_, error @ (InvalidationError::UnclosedQuote | InvalidationError::Unexpected(..))) => {
                error.hint()
            }
            SelectionError::Pattern(_) | SelectionError::Schema(_) => {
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
        for item in split_names(text, |sign| sign == ',' || sign.is_whitespace()) {
            if let Some(excluded) = item.strip_prefix('-') {
                selection.excluded.push(excluded.parse()?);
            } else if let Some(exposed) = item.strip_prefix('+') {
                selection.exposed.push(exposed.parse()?);
            } else if let Some(schema) = item.strip_suffix(".*") {
                let schema = table(schema).ok().filter(|name| name.schema.is_none());
                selection.schemas.push(schema.ok_or_else(|| SelectionError::Schema(item.to_owned()))?.name);
            } else if item.eq_ignore_ascii_case(ALL) {
                selection.is_all = true;
            } else {
                selection.named.push(table(item)?);
            }
        }
        selection.named.sort();
        selection.named.dedup();
        let is_empty = !selection.is_all && selection.named.is_empty() && selection.schemas.is_empty();
        if is_empty { Err(SelectionError::Empty) } else { Ok(selection) }
    }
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
    /// The errors that would stop a starting node.
    pub(super) warnings: Vec<Diagnostic>,
}

impl TableSelection {
    /// The value `all`.
    pub fn all() -> TableSelection {
        TableSelection { is_all: true, ..TableSelection::default() }
    }

    /// A text that differs between any two values of `--tables`, except for their exclusions.
    pub fn signature(&self) -> String {
        format!("{:?}", (self.is_all, &self.schemas, &self.named))
    }

    /// The selection for the next listing of a running node, which must outlast migrations.
    pub fn running(&self) -> TableSelection {
        TableSelection { is_running: true, ..self.clone() }
    }

    /// Selects tables among all relations of a database.
    ///
    /// # Errors
    /// Returns an error for each name that no table has, for each named table that cannot be
    /// served, and for each exclusion without a match.
    pub(super) fn select(
        &self,
        mut relations: Vec<Relation>,
        exclusions: &Exclusions,
    ) -> Result<Selected, Vec<Diagnostic>> {
        let (mut selected, mut diagnostics) = (Selected::default(), exclusion::apply(exclusions, &mut relations));
        // A node can start before the first migration.
        diagnostics.retain(|_| relations.iter().any(Relation::is_whole_table));
        let unmatched = diagnostics.first().cloned();
        let places: Vec<Option<usize>> = self.named.iter().map(|name| find(&relations, name)).collect();
        let missing = self.named.iter().zip(&places).filter(|(_, place)| place.is_none());
        diagnostics.extend(missing.map(|(name, _)| unknown(&relations, name)));
        for (place, relation) in relations.into_iter().enumerate() {
            let is_named = places.contains(&Some(place));
            let is_included = relation.is_whole_table() && (self.is_all || self.schemas.contains(&relation.schema));
            if !(is_named || is_included) || matches!(relation.exclusion, Some(ExclusionCause::Named(_))) {
                continue;
            }
            let obstacle = relation.obstacle(is_named);
            // An exclusion without a match may be meant for any table.
            let reason = obstacle.as_ref().or(unmatched.as_ref());
            selected.withheld.extend(reason.and_then(|reason| WithheldTable::of(&relation, reason)));
            match obstacle {
                None => selected.tables.extend(unmatched.is_none().then_some(relation)),
                Some(obstacle) if is_named => diagnostics.push(obstacle),
                Some(obstacle) => selected.passed_over.push(obstacle),
            }
        }
        if !diagnostics.is_empty() && !self.is_running {
            return Err(diagnostics);
        }
        selected.warnings = diagnostics;
        Ok(selected)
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
        assert_eq!("users(id)".parse::<TableSelection>(), Err(SelectionError::Columns("users(id)".into())));
        assert_eq!("-users".parse::<TableSelection>(), Err(SelectionError::Empty));
        for text in ["*.*", "a.b.*", "all,-a.b.*", "all,-a.b.c.d", "all,-"] {
            assert!(
                matches!(text.parse::<TableSelection>(), Err(SelectionError::Pattern(_) | SelectionError::Schema(_))),
                "{text}"
            );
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
                .select(relations.clone(), &Exclusions::default())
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
        let all = TableSelection::all().select(relations.clone(), &Exclusions::default()).expect("all");
        assert_eq!((all.tables.len(), all.passed_over.len()), (1, 1));
        let diagnostics = "log"
            .parse::<TableSelection>()
            .expect("a name")
            .select(relations, &Exclusions::default())
            .expect_err("no key");
        assert_eq!(diagnostics, all.passed_over);
        assert!(diagnostics[0].problem.contains("`public.log` has no primary key"), "{diagnostics:?}");
    }
}
