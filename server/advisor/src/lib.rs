//! Makes groups from a database's tables and queries, and checks groups with it.
//!
//! | module | content |
//! |---|---|
//! | `check` | checks a configuration with the databases |
//! | `feeds` | chooses the feeds of groups that name none |
//! | `warnings` | reviews the groups of a running node |
//! | `tables` | groups for the tables of a database, without a groups file |
//! | `workload` | groups for the queries of an application |

#![forbid(unsafe_code)]

mod check;
mod feeds;
mod findings;
mod tables;
mod warnings;
mod workload;

pub use check::feed_origin::identify;
pub use check::queries::check_queries;
pub use check::{CheckReport, check, check_groups, examine};
pub use feeds::{choose_feeds, with_feeds};
pub use findings::GroupFindings;
pub use tables::{
    Following, SelectionError, ServedTables, TableSelection, TablesError, TablesWatch, UNFOLLOWED_TTL, WithheldTable,
    match_exclusions, serve_tables,
};
pub use warnings::Warnings;
pub use workload::{Queries, SuggestedGroups, suggest_groups};
