//! Change feeds invalidate the keys of changed rows.

mod automatic;
mod changed_groups;
mod costs;
pub(crate) mod derived;
mod down;
mod everyday;
mod footprint;
mod freshness;
mod history;
mod identity;
mod migrations;
mod quiet;
mod reserved_words;
pub(crate) mod sync;
