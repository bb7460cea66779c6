//! The uses of keys that several families of commands share.

use super::call::spec::{KeySpec, KeyUse};

pub(super) const LOOKED_AT: &[KeySpec] = &[KeySpec::one(KeyUse::RO)];
pub(super) const READ_OUT: &[KeySpec] = &[KeySpec::one(KeyUse::RO.union(KeyUse::ACCESS))];
pub(super) const UPDATED: &[KeySpec] = &[KeySpec::one(KeyUse::RW.union(KeyUse::UPDATE))];
pub(super) const ADDED_TO: &[KeySpec] = &[KeySpec::one(KeyUse::RW.union(KeyUse::ACCESS).union(KeyUse::UPDATE))];
pub(super) const INSERTED_INTO: &[KeySpec] = &[KeySpec::one(KeyUse::RW.union(KeyUse::INSERT))];
pub(super) const DELETED_FROM: &[KeySpec] = &[KeySpec::one(KeyUse::RW.union(KeyUse::DELETE))];
pub(super) const TAKEN: KeyUse = KeyUse::RW.union(KeyUse::ACCESS).union(KeyUse::DELETE);
