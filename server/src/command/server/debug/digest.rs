//! DEBUG DIGEST and DEBUG DIGEST-VALUE: signatures of the stored data. Equal data has equal
//! signatures, even if it was written in another order.

use forebay_store::{EntryRef, ValueRef};
use sha2::{Digest, Sha256};

use crate::base::error::CommandError;
use crate::command::acl::rules::hexadecimal;
use crate::command::call::{Call, Flow};

/// The number of bytes in a signature. Redis' signatures, made by SHA-1, have the same length.
const LENGTH: usize = 20;

type Signature = [u8; LENGTH];

pub(super) fn digest(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    let mut all = Signature::default();
    for db in 0..call.node.identity.databases {
        let mut keys = Vec::new();
        call.node.store.for_each_key(db, call.now, &mut |key, _| keys.push(key.to_vec()));
        for key in keys {
            merge(&mut all, signature(call, db, &key, true));
        }
    }
    call.reply.simple(&hexadecimal(&all));
    Ok(Flow::Continue)
}

pub(super) fn digest_value(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    call.reply.array(call.args.len() - 2);
    for key in call.args.iter().skip(2) {
        let signature = signature(call, call.session.db, key, false);
        call.reply.simple(&hexadecimal(&signature));
    }
    Ok(Flow::Continue)
}

/// The signature of a key, or zeros if there is no such key. It includes the value, and whether the
/// key or a hash field has a deadline. With `with_key`, it also includes the database and the key.
fn signature(call: &Call<'_>, db: u16, key: &[u8], with_key: bool) -> Signature {
    let key = call.node.store.key(db, forebay_cluster::slot_of(key), key);
    let mut keyspace = call.node.store.lock(key.slot(), call.now);
    let Some(entry) = keyspace.peek(&key) else {
        return Signature::default();
    };
    let mut signature = of_value(&entry);
    if with_key {
        let place = Sha256::new().chain_update(db.to_be_bytes()).chain_update(key.bytes()).chain_update(signature);
        signature = shorten(place);
    }
    signature
}

fn of_value(entry: &EntryRef<'_>) -> Signature {
    let mut hasher = Sha256::new();
    hasher.update([u8::from(entry.deadline().is_some())]);
    match entry.value() {
        ValueRef::String(string) => hasher.update(string.to_vec()),
        collection => {
            let mut elements = Signature::default();
            collection.for_each_element(&mut |parts| {
                let mut element = Sha256::new().chain_update((parts[0].len() as u64).to_be_bytes());
                parts.iter().for_each(|part| element.update(part));
                if matches!(collection, ValueRef::Hash(hash) if hash.deadline(parts[0]).flatten().is_some()) {
                    element = Sha256::new().chain_update(element.finalize());
                }
                match collection {
                    ValueRef::List(_) => hasher.update(shorten(element)),
                    _ => merge(&mut elements, shorten(element)),
                }
                true
            });
            hasher.update(elements);
        }
    }
    shorten(hasher)
}

fn shorten(hasher: Sha256) -> Signature {
    let mut signature = Signature::default();
    signature.copy_from_slice(&hasher.finalize()[..LENGTH]);
    signature
}

/// Combines two signatures by exclusive or, so that their order does not matter. Equal signatures
/// would cancel each other out, but no key or field occurs twice.
fn merge(into: &mut Signature, other: Signature) {
    into.iter_mut().zip(other).for_each(|(byte, other)| *byte ^= other);
}
