//! A table as its database describes it, and the reasons why a table cannot be served.

use forebay_origin::internals::ExclusionCause;
use forebay_origin::{Diagnostic, MAX_CAPTURES, TableName};

use super::PLACE;

/// The characters that separate the parts of a key, as in `shop.orders:{id}`. So the name of a
/// served table cannot contain them.
const SEPARATORS: [char; 2] = ['.', ':'];

/// Types whose values always contain a `:`. Only one column of a primary key can have such a type.
const TYPES_WITH_COLONS: [&str; 7] = ["timestamp", "timestamptz", "time", "timetz", "macaddr", "macaddr8", "datetime"];

/// The hint for a table that `--tables` cannot serve.
pub(super) const OWN_GROUP: &str = "write a group with a query of your own in a groups file";

/// A table, a view or a foreign table.
#[derive(Debug, Clone, Default)]
pub(super) struct Relation {
    /// 0 in SQLite.
    pub(super) oid: i64,
    /// As [`forebay_origin::internals::CatalogTable::id`].
    pub(super) id: Option<u64>,
    /// The oids of the tables that it inherits from, or is a partition of.
    pub(super) parents: Vec<i64>,
    /// Set if the exclusions leave it out.
    pub(super) exclusion: Option<ExclusionCause>,
    pub(super) schema: String,
    pub(super) name: String,
    /// Schema and name as the database quotes them.
    pub(super) sql_name: String,
    /// True if upper and lower case are the same in names, as in SQLite.
    pub(super) ignores_case: bool,
    pub(super) kind: Kind,
    /// The position of its schema in the search path, from 1. `None` if the schema is not in the
    /// search path.
    pub(super) path_place: Option<i32>,
    /// All columns in their order.
    pub(super) columns: Vec<Column>,
    /// True if a column that is added later may have to be left out.
    pub(super) may_hide_columns: bool,
    pub(super) is_of_extension: bool,
    /// Schema and name of the tables that inherit from it, directly or not. Partitions do not count.
    pub(super) heirs: Vec<(String, String)>,
    /// True if one of these is foreign or temporary.
    pub(super) has_strange_heirs: bool,
    /// The rights that the user lacks to read it, as GRANT names them.
    pub(super) missing_rights: Vec<String>,
    /// True if the name of its schema is a reserved SQL keyword, such as `user`. The SQL of the
    /// change feed has this name without quotes, which Postgres refuses.
    pub(super) has_keyword_schema: bool,
    /// True if row-level security applies to the user.
    pub(super) is_secured: bool,
    /// True if no policy then lets the user see any row.
    pub(super) hides_all_rows: bool,
    /// True if it has row-level security for any role, or shares rows with such a table.
    pub(super) has_row_security: bool,
    /// The columns of unique indexes (true) and of foreign keys (false).
    pub(super) other_keys: Vec<(bool, Vec<String>)>,
    pub(super) access: FeedAccess,
}

/// The ways in which a change feed can follow a table.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct FeedAccess {
    /// True if the table's changes are in the write-ahead log, and the user owns the table or the
    /// publication already contains it.
    pub(super) can_be_published: bool,
    /// True if the user may create the triggers.
    pub(super) may_create_triggers: bool,
    /// True if the table already has the feed's triggers.
    pub(super) has_triggers: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Kind {
    #[default]
    Table,
    Partition,
    View,
    ForeignTable,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Column {
    /// The schema with the operator `=` of its type, as SQL writes it. `None` for SQLite.
    pub(super) operator_schema: Option<String>,
    /// `pg_attribute.attnum`.
    pub(super) number: i16,
    pub(super) name: String,
    /// The name as the database quotes it.
    pub(super) sql_name: String,
    /// The position in the primary key, from 1. `None` for other columns.
    pub(super) key_place: Option<i32>,
    /// The type's name in the catalogue. For a domain, it is the base type.
    pub(super) type_name: String,
    /// The type as a cast writes it.
    pub(super) sql_type: String,
    pub(super) is_enum: bool,
    /// True if `--tables` excludes the column, or the user may not read it.
    pub(super) is_left_out: bool,
    /// True if it is left out only because it looks like a secret.
    pub(super) is_secret: bool,
}

impl Relation {
    pub(super) fn is_named(&self, name: &str) -> bool {
        self.name == name || self.ignores_case && self.name.eq_ignore_ascii_case(name)
    }

    pub(super) fn table_name(&self) -> TableName {
        TableName { schema: Some(self.schema.clone()), name: self.name.clone() }
    }

    /// True if `--tables all` serves the relation, or reports why the relation cannot be served.
    /// Views and foreign tables are left out, because they have no primary key. Partitions are left
    /// out, because the partitioned table has their rows as well.
    pub(super) fn is_whole_table(&self) -> bool {
        self.kind == Kind::Table
    }

    /// True if keys contain the table's name without its schema.
    pub(super) fn is_in_first_schema(&self) -> bool {
        self.path_place == Some(1)
    }

    /// The columns of the primary key in the key's order. A column whose values contain `:` comes last,
    /// because only the end of a Redis key can take it.
    pub(super) fn key(&self) -> Vec<&Column> {
        let mut key: Vec<&Column> = self.columns.iter().filter(|column| column.key_place.is_some()).collect();
        key.sort_by_key(|column| (column.always_has_colons(), column.key_place));
        key
    }

    /// The reason why the table cannot be served, and a hint. `None` if it can be served.
    /// `is_named` is true if `--tables` has its name.
    pub(super) fn obstacle(&self, is_named: bool) -> Option<Diagnostic> {
        let obstacle = self.unfit_kind().or_else(|| self.unfit_key()).or_else(|| self.unfit_name());
        let (what, hint) = obstacle.or_else(|| self.unfit_rights()).or_else(|| self.guarded(is_named))?;
        Some(Diagnostic::unplaced(PLACE, format!("`{}` {what}", self.table_name()), hint))
    }

    fn unfit_kind(&self) -> Option<Obstacle> {
        let what = match self.kind {
            Kind::Partition => return obstacle("is a partition", "name the table that it is a partition of"),
            Kind::View => "is a view, which has no primary key",
            Kind::ForeignTable => "is a foreign table, which has no primary key",
            Kind::Table if self.is_of_extension => "belongs to an extension",
            Kind::Table if self.has_strange_heirs => {
                "has a foreign or temporary table that inherits from it, whose changes no feed reports"
            }
            Kind::Table => return None,
        };
        obstacle(what, OWN_GROUP)
    }

    fn unfit_key(&self) -> Option<Obstacle> {
        let key = self.key();
        let Some((_, all_but_last)) = key.split_last() else {
            let hint = format!("run: ALTER TABLE {} ADD PRIMARY KEY (…); or {OWN_GROUP}", self.sql_name);
            return obstacle("has no primary key", hint);
        };
        if key.len() > MAX_CAPTURES {
            let columns = key.len();
            let what =
                format!("has a primary key of {columns} columns, but a Redis key can contain at most {MAX_CAPTURES}");
            return obstacle(what, OWN_GROUP);
        }
        let column = all_but_last.iter().find(|column| column.always_has_colons())?;
        let Column { name, type_name, .. } = column;
        let what = format!(
            "has `{name}` ({type_name}) and another column with `:` in its primary key, but `:` separates the columns in Redis keys"
        );
        obstacle(what, OWN_GROUP)
    }

    fn unfit_name(&self) -> Option<Obstacle> {
        let is_ambiguous = |name: &str| name.contains(SEPARATORS);
        if is_ambiguous(&self.name) || (!self.is_in_first_schema() && is_ambiguous(&self.schema)) {
            return obstacle("has a `.` or a `:` in its name, which separate the parts of a key", OWN_GROUP);
        }
        if self.has_keyword_schema { obstacle("is in a schema whose name is an SQL keyword", OWN_GROUP) } else { None }
    }

    fn guarded(&self, is_named: bool) -> Option<Obstacle> {
        if let Some(ExclusionCause::Related(rule)) = &self.exclusion {
            let what = format!("was renamed from the excluded `{rule}`, or shares rows with it");
            obstacle(what, "exclude it by its present name, or remove that exclusion")
        } else if self.has_row_security && !is_named {
            let name = self.table_name();
            obstacle(
                "has row-level security",
                format!("add {name} to --tables if all clients may read the rows that the role of --origin sees"),
            )
        } else if self.hides_all_rows {
            obstacle(
                "has row-level security that hides all rows from this user",
                "add a policy for the role of --origin",
            )
        } else {
            None
        }
    }

    fn unfit_rights(&self) -> Option<Obstacle> {
        if self.missing_rights.is_empty() {
            return None;
        }
        let grants: Vec<String> = self.missing_rights.iter().map(|right| format!("GRANT {right} TO …;")).collect();
        obstacle("cannot be read by this user", format!("run: {}", grants.join(" ")))
    }
}

/// The reason why a table cannot be served, and a hint.
type Obstacle = (String, String);

fn obstacle(what: impl Into<String>, hint: impl Into<String>) -> Option<Obstacle> {
    Some((what.into(), hint.into()))
}

impl Column {
    pub(super) fn always_has_colons(&self) -> bool {
        TYPES_WITH_COLONS.contains(&self.type_name.to_lowercase().as_str())
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(in crate::tables) fn column(name: &str, type_name: &str) -> Column {
        Column {
            name: name.into(),
            sql_name: name.into(),
            type_name: type_name.into(),
            sql_type: type_name.into(),
            ..Column::default()
        }
    }

    /// A table in the schema `public` with a primary key of numbers, and a column `name` beside it.
    pub(in crate::tables) fn relation(name: &str, key: &[&str]) -> Relation {
        let key = key.iter().zip(1..).map(|(name, place)| Column { key_place: Some(place), ..column(name, "int4") });
        Relation {
            schema: "public".into(),
            name: name.into(),
            sql_name: format!("public.{name}"),
            path_place: Some(1),
            columns: key.chain([column("name", "text")]).collect(),
            ..Relation::default()
        }
    }

    #[test]
    fn each_obstacle_has_a_reason_and_a_hint() {
        let change = |change: fn(&mut Relation)| {
            let mut table = relation("users", &["shop", "id"]);
            change(&mut table);
            table.obstacle(false).map(|diagnostic| (diagnostic.problem, diagnostic.hint))
        };
        assert_eq!(change(|_| {}), None);
        for (obstacle, words) in [
            (change(|table| table.kind = Kind::Partition), "is a partition"),
            (change(|table| table.kind = Kind::View), "is a view"),
            (change(|table| table.is_of_extension = true), "belongs to an extension"),
            (change(|table| table.columns.clear()), "has no primary key"),
            (
                change(|table| table.columns.iter_mut().for_each(|it| it.type_name = "timestamptz".into())),
                "`shop` (timestamptz)",
            ),
            (change(|table| table.name = "a:b".into()), "has a `.` or a `:`"),
            (change(|table| table.has_keyword_schema = true), "keyword"),
            (change(|table| table.has_strange_heirs = true), "inherit"),
            (change(|table| table.missing_rights = vec!["SELECT ON users".into()]), "cannot be read"),
        ] {
            let (problem, hint) = obstacle.expect(words);
            assert!(problem.contains(words) && !hint.is_empty(), "{problem}: {hint}");
        }
        assert_eq!(
            change(|table| table.columns[0].type_name = "timestamptz".into()),
            None,
            "the last part of a key may contain colons"
        );
    }

    #[test]
    fn a_primary_key_can_have_another_order_than_the_columns() {
        let mut table = relation("stock", &["id", "shop"]);
        (table.columns[0].key_place, table.columns[1].key_place) = (Some(2), Some(1));
        assert_eq!(table.key().iter().map(|column| column.name.as_str()).collect::<Vec<_>>(), ["shop", "id"]);
    }
}
