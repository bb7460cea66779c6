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
    postcard::to_stdvec(value).expect("our types can be encoded")
}

/// Decodes the content of a message from another node.
pub(super) fn decode<T: DeserializeOwned>(content: &[u8]) -> Result<T, Status> {
    postcard::from_bytes(content)
        .map_err(|error| Status::invalid_argument(format!("the message cannot be decoded: {error}")))
}

/// As [`decode`], for a struct whose last `added` fields an earlier release does not send. A zero
/// byte stands for `None`, `false` and an empty collection, and surplus bytes are ignored.
pub(super) fn decode_extended<T: DeserializeOwned>(content: &[u8], added: usize) -> Result<T, Status> {
    decode(&[content, &vec![0; added]].concat())
}

#[cfg(test)]
mod tests {
    use super::super::groups::{ApplyGroups, ListedGroups};
    use super::*;

    #[test]
    fn the_messages_about_groups_fit_those_of_release_0_9_in_both_directions() {
        let former = encode(&("text", "file", true, true));
        let wanted: ApplyGroups = decode_extended(&former, ApplyGroups::ADDED_FIELDS).unwrap();
        assert_eq!((&wanted.set, wanted.is_dry_run, wanted.restores), (&None, false, None));
        assert!(encode(&wanted).starts_with(&former));

        let former = encode(&(1_u64, 1_u64, vec![(["text"; 5], true); 2], vec!["fault"]));
        let listed: ListedGroups = decode_extended(&former, ListedGroups::ADDED_FIELDS).unwrap();
        assert!(!listed.knows_sets && listed.sets.is_empty() && encode(&listed).starts_with(&former));
    }
}
