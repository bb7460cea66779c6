//! Access to the ports and files of a node.

mod data_permissions;
mod guards;
mod strangers;
