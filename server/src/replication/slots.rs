//! The role, the position and the replicas of each slot on this node. Both sides use them.

pub(super) mod locks;
mod reconcile;
mod restore;
pub(super) mod state;
