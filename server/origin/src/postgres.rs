//! Loads from Postgres, and writes to it.
//!
//! Each load and each batch of writes is one *exchange*: messages of the extended protocol in one
//! write, with one `Sync` and without `BEGIN`. Postgres runs them as one transaction. Keys and
//! values are bound parameters. Behind a pooler, an exchange sets all that it needs for its
//! transaction only, and leaves nothing in the session. So the pooler may send each exchange to
//! another server process, in any of its modes. Only a session without a pooler keeps statements
//! prepared.
//!
//! | module | content |
//! |---|---|
//! | `session`, `exchange` | a connection, and the messages of one transaction |
//! | `prepared` | the statements that a session keeps |
//! | `profile_settings` | the settings of a learned query's loads |
//! | `describe` | the types of a statement's parameters, and its columns |
//! | `typing` | the casts that a query of an application lacks |
//! | `parameter`, `spellings`, `context` | the texts that are valid for a type, and for a place in the query |
//! | `captures`, `argument` | the values of a key's parameters, and their encoding |
//! | `plan`, `many` | the statements that wrap `load` and `load_many` |
//! | `planning`, `columns` | making these statements, and checking them |
//! | `estimate` | their costs, as the planner sees them |
//! | `load`, `rows` | sending these statements, and reading their rows |
//! | `writes`, `write_statements`, `write_tables`, `write_errors` | sending `save` and `remove` |
//! | `catalog` | a connection of sqlx, for other modules' questions about the catalog |

mod argument;
mod captures;
mod catalog;
mod columns;
mod context;
mod describe;
mod estimate;
mod exchange;
mod load;
mod many;
mod parameter;
mod plan;
mod planning;
mod prepared;
mod profile_settings;
mod rows;
mod session;
mod spellings;
mod typing;
mod write_errors;
mod write_statements;
mod write_tables;
mod writes;

pub use catalog::{Catalog, session_error};
pub use context::is_checked_for_time;
pub use describe::place_among;
pub use estimate::LargeScan;
pub use parameter::printed_uuid;
pub(crate) use parameter::{is_printed_integer, is_printed_uuid};
pub(crate) use plan::PostgresPlan;
pub(crate) use profile_settings::ProfileSettings;
pub(crate) use session::PostgresConnector;
pub use session::PostgresSession;
pub use spellings::is_relative_time;
pub(crate) use spellings::{canonical, may_be_value};
pub use typing::TypedQuery;
pub(crate) use writes::PostgresWrites;
