//! The facts about a table by which the [exclusions](super::Exclusions) judge it.

use serde::Deserialize;

use super::secrets::looks_secret;

/// The [`CatalogTable::id`] of the row `c` of `pg_class`. Another database can have the same oid
/// for another table, so the id includes the transaction that has created the table.
pub const TABLE_ID: &str = "(SELECT (d.xmin::text::int8 % 2147483648 << 32) + c.oid::int8 FROM pg_catalog.pg_depend d
    WHERE d.classid = 1247 AND d.objid = c.reltype AND d.refclassid = 1259 AND d.refobjid = c.oid AND d.deptype = 'i')";

/// A table or a view.
#[derive(Debug, Clone, Default, Deserialize)]
pub struct CatalogTable {
    /// A number that no renaming changes. `None` in SQLite.
    pub id: Option<u64>,
    pub schema: String,
    pub name: String,
    /// True if upper and lower case are the same in names, as in SQLite.
    #[serde(default)]
    pub ignores_case: bool,
    /// True with row-level security, also if it does not apply to Forebay's login.
    pub has_row_security: bool,
    pub columns: Vec<CatalogColumn>,
}

#[derive(Debug, Clone, Deserialize)]
pub struct CatalogColumn {
    /// `pg_attribute.attnum`.
    pub number: i16,
    pub name: String,
    pub type_name: String,
}

/// A table, and the tables with which it shares rows, as a partition or by inheritance.
#[derive(Debug)]
pub struct Family<'t> {
    pub table: &'t CatalogTable,
    pub ancestors: Vec<&'t CatalogTable>,
    pub descendants: Vec<&'t CatalogTable>,
}

impl CatalogTable {
    /// True if both are the same name in the table's database.
    pub(super) fn equal(&self, one: &str, other: &str) -> bool {
        one == other || self.ignores_case && one.eq_ignore_ascii_case(other)
    }
}

impl CatalogColumn {
    /// True if it looks like a secret, or would with another type.
    pub fn has_secret_name(&self) -> bool {
        looks_secret(&self.name, "text")
    }

    pub(super) fn looks_secret(&self) -> bool {
        looks_secret(&self.name, &self.type_name)
    }
}

impl Family<'_> {
    /// True if a policy can hide some of the table's rows from some role.
    pub fn has_row_security(&self) -> bool {
        self.all().any(|table| table.has_row_security)
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &CatalogTable> {
        [&self.table].into_iter().chain(&self.ancestors).chain(&self.descendants).copied()
    }
}
