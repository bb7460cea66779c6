//! A learned query has `= ANY ($1)` in the place of its client's `IN ($1, $2)`. Postgres converts
//! the values of `IN` to a type that they share with the column, but chooses the operator of `ANY`
//! by both types. So a `real` column is compared with integers as `real` by one, and as
//! `double precision` by the other.

use super::{Source, Walk};
use crate::catalog::derived::tree::Tree;

const INTEGERS: [u32; 3] = [20, 21, 23];
const TEXT: u32 = 25;
const FLOAT8: u32 = 701;
const BPCHAR: u32 = 1042;
const VARCHAR: u32 = 1043;
const NUMERIC: u32 = 1700;

/// The `CoercionForm` of a cast that Postgres has added.
const IMPLICIT: &str = "2";

impl<'t> Walk<'t> {
    /// Notes an `ANY` or `ALL` over a parameter, unless it is known to compare as `IN` does.
    pub(super) fn check_list(&mut self, operation: &Tree) {
        let [left, array] = operation.get("args").items() else { return };
        let mut parameter = array;
        while parameter.has("arg") {
            parameter = parameter.get("arg");
        }
        if !matches!(self.source_of(parameter), Some(Source::Captures)) {
            return;
        }
        let base = |oid: u32| self.described(Some(oid)).map_or(oid, |of| of.base);
        let column = as_written(left).result_type().map(base);
        let element = self.described(as_written(array).result_type()).map(|of| base(of.element));
        let is_citext = self.described(column).is_some_and(|of| of.name == "citext");
        let is_alike =
            |(column, element)| compares_alike(if is_citext && element != column { TEXT } else { column }, element);
        self.found.has_unlike_list |= !column.zip(element).is_some_and(is_alike);
    }
}

fn compares_alike(column: u32, element: u32) -> bool {
    let is_wide_number = |oid| INTEGERS.contains(&oid) || oid == NUMERIC || oid == FLOAT8;
    column == element
        || is_wide_number(column) && is_wide_number(element)
        || matches!((column, element), (TEXT | BPCHAR, VARCHAR) | (VARCHAR, TEXT))
}

/// The expression without the casts that Postgres has added for the operator.
fn as_written(mut tree: &Tree) -> &Tree {
    while ["funcformat", "relabelformat", "coerceformat"].iter().any(|field| tree.word(field) == IMPLICIT) {
        tree = tree.get("args").items().first().unwrap_or(tree.get("arg"));
    }
    tree
}
