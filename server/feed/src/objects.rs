//! Creates, checks and removes the slots, publications, triggers and replica identities that feeds need.

pub(super) mod aside;
pub(super) mod ddl;
pub(super) mod examine;
pub(super) mod footprint;
pub(super) mod identity;
pub(super) mod inventory;
pub(super) mod leaving;
pub(super) mod ownership;
pub(super) mod restores;
pub(super) mod usage;
