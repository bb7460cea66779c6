//! Parsers for the kinds of arguments that several families of commands have.

pub(crate) mod expire_options;
pub(crate) mod index_range;
pub(crate) mod long_double;
pub(crate) mod scores;
