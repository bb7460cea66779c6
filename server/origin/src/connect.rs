//! Opens every connection to Postgres: for loads, writes, checks and change feeds.
//!
//! | module | content |
//! |---|---|
//! | `url`, `parameters` | the syntax of a URL, and the meaning of its parameters |
//! | `database` | chooses one of the URL's hosts |
//! | `encryption`, `tls` | `sslmode` and certificates |
//! | `wire`, `reported` | a socket, the messages on it, and the errors that the server reports |
//! | `password`, `authenticate` | finds the password, and proves it to the server |
//! | `secret` | a login from AWS Secrets Manager, and its rotation |
//! | `login` | starts a session, and finds out which kind of server has answered |
//! | `upstream` | opens the sockets on which the Postgres port relays its clients' logins |
//! | `settings` | the settings that read replicas take from the primary |
//! | `relay` | hands a session over to sqlx, for the catalog and the feeds |

mod authenticate;
mod database;
mod encryption;
mod first_query;
mod login;
mod parameters;
mod password;
mod relay;
mod reported;
mod secret;
pub(crate) mod settings;
mod timelines;
pub(crate) mod tls;
mod upstream;
mod url;
mod wire;

pub use database::{Database, Purpose, classified};
pub use login::Login;
pub(crate) use login::LoginError;
pub(crate) use reported::Reported;
pub use timelines::Timelines;
pub use upstream::{Hop, Upstream, UpstreamSocket};
pub use url::{URL_FILE, without_password};
pub(crate) use wire::texts;
pub use wire::{ByteStream, Wire};
