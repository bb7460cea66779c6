//! Applies the rules of `invalidated_by` to the values of a row, and to keys. All of it is pure.
//! `forebay-feed` derives the rules from queries.
//!
//! | module | content |
//! |---|---|
//! | `filter`, `fold`, `naming`, `spelling` | from the values of a row to the names of keys and parts |
//! | `keying` | the part of the rules that every node needs |

pub(crate) mod filter;
pub(crate) mod fold;
pub(crate) mod keying;
pub(crate) mod naming;
pub(crate) mod spelling;

use naming::Naming;

/// The reverse query of one rule.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Lookup {
    /// Its parameters are arrays with the rule's columns, as Postgres prints them. Each row of its
    /// result has the number of a changed row, and the values for `naming`.
    pub sql: String,
    /// The number of tables that the query reads. A change of one of them can hide keys from it.
    pub joins: usize,
    pub naming: Naming,
}
