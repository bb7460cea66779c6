//! Derives the rules of `invalidated_by` from a group's query.
//!
//! The analysis reads the query as Postgres has parsed it. It does not read a plan, which omits
//! pruned partitions and removed joins, and changes with the statistics.
//!
//! | module | content |
//! |---|---|
//! | `analyst`, `schema` | get the query's tree, and the tables, views and functions that it names |
//! | `tree`, `constant` | the format of a tree; pure |
//! | `walk`, `term`, `operator`, `facts` | the uses of tables, and the conditions that select their rows; pure |
//! | `paths` | the way from each use to the captures, with the proof; pure |
//! | `rules` | the paths as rules for the feeds, and in words; pure |
//! | `filter`, `fold`, `naming` | apply a rule to the values of a row; pure |
//! | `kinds` | breaks kinds of rules, for tests |
//! | `deriver` | derives the rules again after a migration |
//! | `keying` | the part of the rules that every node needs |
//! | `lists` | compares a list by hand with the analysis; pure |
//! | `review` | the findings for `forebay check` and for the log |

mod analyst;
mod constant;
mod deriver;
mod facts;
mod filter;
mod fold;
mod keying;
mod kinds;
mod lists;
mod naming;
mod operator;
mod paths;
mod review;
mod rules;
mod schema;
mod term;
mod tree;
mod walk;

pub use keying::{Derived, DerivedGroups, Keying, is_plain_part, is_wide_part, roster, roster_of};
pub use kinds::RuleKind;

pub(crate) use analyst::Analyst;
pub(crate) use deriver::{Deriver, is_blind_spot, is_passing};
pub(crate) use filter::{Accepted, Filter};
pub(crate) use fold::Fold;
pub(crate) use keying::Form;
pub(crate) use lists::Findings;
pub(crate) use naming::{Naming, Refinement};
pub(crate) use review::{review, warn};
