//! RESP, the protocol of Redis. Requests are found in a read buffer without copying them. Replies
//! are appended to an output that is written with vectored writes.
//!
//! - [`Decoder`] scans a connection's read buffer and notes in a [`Frame`] where the arguments lie.
//!   [`Args`] is the view of them. The same view exists for slices from other sources (HTTP, peers,
//!   tests).
//! - [`Reply`] collects the replies, in [`Protocol::Resp2`] or [`Protocol::Resp3`].
//! - [`ReplyHead`] reads replies.
//!
//! This crate knows no commands, and reads and writes no sockets. A connection allocates memory for
//! its first requests, and later only for larger ones. Requests are flat (an array of bulk strings,
//! or one line of text), so nothing recurses, and input cannot make the stack deep. Behaviour and
//! error texts are those of redis-server 7.0.15.

#![forbid(unsafe_code)]

mod args;
mod decode;
mod double;
mod error;
mod fast_path;
mod frame;
mod head;
mod inline;
mod number;
mod output;
mod read;
mod reply;
mod withhold;

pub use args::{Args, ArgsIter};
pub use decode::{Decoded, Decoder, Limits, UNAUTHENTICATED_ARGUMENTS_MAX, UNAUTHENTICATED_BULK_MAX};
pub use double::{DOUBLE_TEXT_MAX, FormattedDouble, format_double};
pub use error::ProtocolError;
pub use frame::Frame;
pub use output::{LINK_MIN, Mark};
pub use read::{ReplyHead, bulks, take_number, take_reply};
pub use reply::{Protocol, Reply};
