//! Encodes Rust types for the wire and the disk with postcard. The data does not describe its
//! types. So the version of the protocol or of the file is checked first.

use serde::Serialize;
use serde::de::DeserializeOwned;
use tonic::Status;

/// The largest message that is accepted. A state usually takes less than 400 kB. The text of the
/// groups and the checkpoints of change feeds can make it larger.
pub(super) const MAX_MESSAGE: usize = 64 << 20;

/// # Panics
/// Never: our types have no maps of unknown length and nothing that postcard refuses.
pub(super) fn encode(value: &impl Serialize) -> Vec<u8> {
    postcard::to_vec(value).expect("our types can be encoded")
}

/// Decodes the content of a message from another node.
pub(super) fn decode<T: DeserializeOwned>(content: &[u8]) -> Result<T, Status> {
    postcard::from_bytes(content)
        .map_err(|error| Status::invalid_argument(format!("the message cannot be decoded: {error}")))
}
