//! The message by which an owner revokes key leases ([`super`]), and its answer. The message is
//! sent in the same way as a forwarded request.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::CachedReplies;
use super::grants::DueRevocation;
use crate::base::peer_topic::PeerTopic;

pub(crate) fn revocation_message<'d>(keys: impl Iterator<Item = &'d DueRevocation>) -> BytesMut {
    let mut message = BytesMut::with_capacity(128);
    message.put_u8(PeerTopic::Revocation as u8);
    for key in keys {
        message.reserve(size_of::<u16>() + size_of::<u32>() + key.name.len());
        message.put_u16_le(key.db);
        // The key fits into a message, so its length fits into 32 bits.
        message.put_u32_le(key.name.len() as u32);
        message.put_slice(&key.name);
    }
    message
}

/// Drops the cached replies of the keys in a message. For each key, the answer reports how many
/// requests the cached replies have answered, without those that were reported before. The answer
/// is empty if the message does not have the format of this version.
pub fn answer_revocation(copies: &CachedReplies, message: &Bytes) -> Vec<u8> {
    let (mut rest, mut answer) = (&message[1..], Vec::new());
    while rest.len() >= size_of::<u16>() + size_of::<u32>() {
        let (db, length) = (rest.get_u16_le(), rest.get_u32_le() as usize);
        let Some((key, behind)) = rest.split_at_checked(length) else { return Vec::new() };
        answer.put_u32_le(copies.drop_lease(db, key));
        rest = behind;
    }
    if rest.is_empty() { answer } else { Vec::new() }
}

/// Reads the answer for this many keys. `None` if it does not have the format of this version.
pub(crate) fn read_confirmation(mut answer: Bytes, keys: usize) -> Option<Vec<u32>> {
    (answer.len() == keys * size_of::<u32>()).then(|| (0..keys).map(|_| answer.get_u32_le()).collect())
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use forebay_cluster::NodeNumber;
    use forebay_resp::{Args, Protocol};
    use proptest::prelude::*;

    use super::super::{Found, Wanted};
    use super::*;
    use crate::replication::copy_lease::{CopyLease, LONGEST};

    fn due(db: u16, name: &[u8]) -> DueRevocation {
        DueRevocation { holder: NodeNumber(1), number: 1, hash: 0, db, name: name.into() }
    }

    #[test]
    fn only_the_replies_for_the_revoked_keys_are_dropped() {
        let copies = CachedReplies::default();
        let wanted = |db, key| Wanted { db, key, args: Args::from(&[]), protocol: Protocol::Resp2 };
        let keys: [(u16, &[u8]); 4] = [(0, b"a"), (0, b""), (3, b"a"), (0, b"b")];
        for (db, key) in keys {
            copies.keep(&wanted(db, key), b"", CopyLease { sent: Instant::now(), lasts: LONGEST });
        }
        assert!(matches!(copies.find(&wanted(3, b"a")), Found::Reply(_)));
        let asked = [due(0, b"a"), due(0, b""), due(3, b"a")];
        let answer = answer_revocation(&copies, &revocation_message(asked.iter()).freeze());
        assert_eq!(read_confirmation(answer.clone().into(), 3), Some(vec![0, 0, 1]));
        assert_eq!(read_confirmation(answer.into(), 2), None);
        let is_there = keys.map(|(db, key)| matches!(copies.find(&wanted(db, key)), Found::Reply(_)));
        assert_eq!(is_there, [false, false, false, true]);
    }

    proptest! {
        #[test]
        fn any_bytes_are_read_or_refused(bytes in proptest::collection::vec(any::<u8>(), 1..64)) {
            let answer = answer_revocation(&CachedReplies::default(), &Bytes::from(bytes.clone()));
            prop_assert!(answer.len() < bytes.len());
        }
    }
}
