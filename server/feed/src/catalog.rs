//! Reads the database's catalog: the tables and rules of each group, and changes of their definitions.

pub(super) mod definitions;
pub(super) mod derived;
pub(super) mod learned;
pub(super) mod pace;
pub(super) mod parents;
pub(super) mod profiles;
pub(super) mod storage;
pub(super) mod tables;
pub(super) mod watch;
