//! Reads `--aclfile` at the start, and tells the ports for nodes about the users.

use std::sync::Arc;

use forebay_cluster::Access;
use forebay_origin::Diagnostic;

use super::error::StartError;
use crate::app::config::Config;
use crate::command::acl::file::FileUsers;
use crate::command::acl::{agreed, edit, file};
use crate::node::Node;
use crate::redis::users::Directory;
use crate::redis::users::user::DEFAULT;

/// Returns the file's users, on which the cluster has yet to agree. The rules of the default user
/// hold at once, so that the process is not open until then.
///
/// # Errors
/// When the file cannot be used.
pub(super) fn read_file(node: &Node) -> Result<Option<FileUsers>, StartError> {
    let Some(path) = &node.users.file else { return Ok(None) };
    let users = file::read(path, &edit::context(node));
    let users =
        users.map_err(|problem| StartError::Diagnostics(vec![Diagnostic::unplaced("--aclfile", problem, "")]))?;
    let mut provisional = Directory::default();
    provisional.users.insert(DEFAULT.to_owned(), Arc::clone(&users[DEFAULT]));
    agreed::install(node, provisional, 0, |_| true);
    Ok(Some(users))
}

/// Makes a node without a secret refuse peers while its clients must log in.
///
/// A login that a command switches on has this effect only on a single node. A cluster without a
/// secret runs on the loopback interface, and its members would otherwise refuse each other.
pub(super) fn guard_peer_ports(node: &Node, config: &Config, access: &Access) {
    let (Some(cluster), Some(member)) = (&node.cluster, config.role.member()) else { return };
    let (users, states) = (Arc::clone(&node.users), cluster.state());
    let (is_configured, has_seeds) = (config.demands_login, member.has_seeds());
    let rules = move || {
        let is_single = !has_seeds && states.borrow().members().count() <= 1;
        (users.needs_password() && (is_configured || is_single)).then(|| users.unrestricted_passwords())
    };
    access.logins.get_or_init(|| Box::new(rules));
}
