//! How replicas repeat the changes of a hash whose fields can expire.
//!
//! Each node removes expired fields by its own clock. So when a command arrives, a replica may have
//! removed a field that the owner still had. The replica agrees with the owner anyway, because:
//!
//! 1. It gets only commands that do not depend on the old fields: HSET, HSETEX with an absolute
//!    time, and HDEL. They carry the whole new state of each changed field.
//! 2. It compares only the number of fields without a deadline with that of the owner
//!    ([`ValueRef::lasting_size`]).
//! 3. If it has removed the whole key, it has lost the key's deadline. It notices that
//!    ([`Keyspace::may_have_expired_since`]), and requests a full sync.

use std::collections::BTreeMap;

use forebay_store::{Keyspace, UnixMillis, ValueRef};

use crate::command::call::Call;

/// Lets replicas set these fields of the call's key to their present state. The command must have
/// removed all of them or none, so that the hash is not empty between two replays.
#[inline(never)]
pub(super) fn replicate_fields<'f>(
    call: &mut Call<'_>,
    keyspace: &mut Keyspace<'_>,
    fields: impl IntoIterator<Item = &'f [u8]>,
) {
    if !keyspace.lists_changes() {
        return;
    }
    let key = call.keys[0];
    let hash = match keyspace.peek(&key).map(|entry| entry.value()) {
        Some(ValueRef::Hash(hash)) => Some(hash),
        _ => None,
    };
    // The keys are as the results of `HashRef::deadline`.
    let mut by_deadline = BTreeMap::<Option<Option<UnixMillis>>, Vec<Vec<u8>>>::new();
    for field in fields {
        let args = by_deadline.entry(hash.and_then(|hash| hash.deadline(field))).or_default();
        args.push(field.to_vec());
        args.extend(hash.and_then(|hash| hash.get(field)).map(<[u8]>::to_vec));
    }
    for (deadline, args) in by_deadline {
        let (mut time, mut count) = (itoa::Buffer::new(), itoa::Buffer::new());
        let mut command: Vec<&[u8]> = match deadline {
            None => vec![b"hdel", key.bytes()],
            Some(None) => vec![b"hset", key.bytes()],
            Some(Some(deadline)) => {
                let (time, count) = (time.format(deadline), count.format(args.len() / 2));
                vec![b"hsetex", key.bytes(), b"pxat", time.as_bytes(), b"fields", count.as_bytes()]
            }
        };
        command.extend(args.iter().map(Vec::as_slice));
        call.replicate_as(keyspace, &command);
    }
}
