//! Lets a request wait for the database: for a load, a write, or the commits before it.

pub(super) mod barriers;
pub mod flight;
pub(super) mod local_copies;
pub(super) mod lost_slots;
pub(super) mod prefetch;
pub(super) mod query;
pub(super) mod writing;
