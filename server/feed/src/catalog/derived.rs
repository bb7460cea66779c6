//! Derives the rules of `invalidated_by` from a group's query.
//!
//! The analysis reads the query as Postgres has parsed it. It does not read a plan, which omits
//! pruned partitions and removed joins, and changes with the statistics.
//!
//! | module | content |
//! |---|---|
//! | `analyzer`, `schema` | get the query's tree, and the tables, views and functions that it names |
//! | `function`, `body`, `types`, `safe` | what the result of a function or a cast depends on |
//! | `exposure` | refuses a query that reads an excluded table or column |
//! | `needs` | the privileges that a query needs; pure |
//! | `tree`, `constant` | the format of a tree; pure |
//! | `walk`, `term`, `operator`, `facts` | the uses of tables, and the conditions that select their rows; pure |
//! | `paths` | the way from each use to the captures, with the proof; pure |
//! | `rules` | the paths as rules for the feeds, and in words; pure |
//! | `kinds` | breaks kinds of rules, for tests |
//! | `deriver` | derives the rules again after a migration |
//! | `lists` | checks that a list by hand is complete; pure |
//! | `review` | the findings for `forebay check` and for the log |

mod analyzer;
mod body;
mod constant;
mod deriver;
mod exposure;
mod facts;
mod function;
mod kinds;
mod lists;
mod needs;
mod operator;
mod paths;
mod review;
mod rules;
mod safe;
mod schema;
mod term;
mod tree;
mod types;
mod walk;

pub use kinds::RuleKind;

pub use analyzer::QueryAnalyzer;
pub(crate) use deriver::{Deriver, is_analysed, is_passing};
pub(crate) use needs::Need;
pub use review::review;
