//! The pure code that runs for each changed row: from the bytes of a feed to the affected keys. It is a
//! crate so that it is optimized for speed, unlike the rest of `forebay-feed`.

#![forbid(unsafe_code)]

pub mod gathered;
pub mod kafka;
pub mod mapping;
pub mod payload;
