//! The items that the feeds and the advisor share with loads. The node does not use them.

pub use crate::config::FEED_ORIGIN;
pub use crate::config::script::create_index;
pub use crate::connect::settings::is_result_setting;
pub use crate::connect::tls::{Pem, TlsFiles, Verify, handshake};
pub use crate::connect::{Database, Login, Purpose, Wire, classified, without_password};
pub use crate::endpoint::{Endpoint, FeedToken, Generation, Probe, ProbeOutcome, Reached};
pub use crate::group::pattern::NULL;
pub use crate::group::text::{comment, quoted};
pub use crate::load::preload::keys as preloaded_keys;
pub use crate::load::shared::GroupLoad;
pub use crate::origin::ParsedConfig;
pub use crate::postgres::{Catalog, LargeScan, PostgresSession, TypedQuery, place_among, printed_uuid, session_error};
pub use crate::postgres::{is_checked_for_time, is_relative_time};
pub use crate::rule::filter::{Accepted, Filter};
pub use crate::rule::fold::{ARRAY, Element, Fold};
pub use crate::rule::keying::Form;
pub use crate::rule::naming::{Naming, Refinement};
pub use crate::rule::spelling::Spelling;
pub use crate::sasl::Sasl;
pub use crate::session::{LoadedColumn, OriginSession, SessionError};
pub use crate::sql::placeholder::{Query, QueryError, is_blank, pieces};
pub use crate::sql::quoting::{Name, literal, quoted_name, replication_literal};
pub use crate::sql::search_path::{OWN_PATH, USE_OWN_PATH, USE_PATH_OF_LOADS};
pub use crate::sqlite::file::OpenFile;
pub use crate::sqlite::{connect_options, primary_code, session_error as sqlite_error};
pub use crate::targets::Target;
pub use crate::write::batch::GroupWrites;
