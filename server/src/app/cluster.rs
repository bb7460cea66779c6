//! The tasks by which a node or a frontend reacts to new states of its cluster.
//! [`crate::core::member`] has the state that they work on.
//!
//! Raft agrees on a [`ClusterState`](forebay_cluster::ClusterState). [`follow`] applies each new
//! state to the node. The tasks in [`slot_tasks`] do the work that a state assigns to this node: they
//! hand slots over, and report how up to date its replicas are when a slot has no owner.
//!
//! [`follow`]: mod@follow

pub mod announcing;
pub mod disk_faults;
pub(crate) mod follow;
pub mod slot_tasks;
pub mod survivor;

pub use follow::follow;
