//! Keeps the log readable: limits the lines about failures, and cleans texts from outside.

pub(crate) mod failures;
pub(crate) mod text;
