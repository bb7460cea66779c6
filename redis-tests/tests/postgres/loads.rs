//! Values are loaded from the database, on a miss or in advance.

mod collections;
mod large;
mod plans;
mod readthrough;
mod scripts;
mod users;
pub(crate) mod warm;
