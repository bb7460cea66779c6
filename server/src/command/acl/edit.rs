//! Derives the next version of the users from an edit.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use forebay_resp::Args;

use super::rules;
use super::rules::RuleContext;
use crate::base::error::CommandError;
use crate::node::Node;
use crate::redis::users::Directory;
use crate::redis::users::user::{DEFAULT, User};

/// As many users as ElastiCache allows in a region, and the default user.
pub(super) const MAX_USERS: usize = 1001;

/// The most digests of files that the cluster remembers.
const MAX_FILES: usize = 32;

/// The meaning of rules at this process.
pub(crate) fn context(node: &Node) -> RuleContext {
    let has_all_channels = node.settings.grants_all_channels.load(Relaxed);
    RuleContext { has_all_channels, requirepass: node.users.requirepass_hashes(), is_agreed: false }
}

/// The users after `ACL SETUSER`.
///
/// # Errors
/// When the name or a rule is invalid.
pub(crate) fn set_user(node: &Node, known: &Directory, args: Args<'_>) -> Result<Directory, CommandError> {
    let (context, mut next) = (context(node), successor(known));
    let name = rules::parse_name(&args[2]).map_err(|problem| format!("ERR {problem}"))?;
    let existing = known.users.get(&name).map(|user| User::clone(user));
    let mut user = existing.unwrap_or_else(|| context.new_user(name.clone(), next.version));
    if sets_default_passwords(args) {
        user.passwords = node.users.stored_passwords(&user);
    }
    let shown = |rule: &[u8]| String::from_utf8_lossy(rule).into_owned();
    let unmatched = |first| format!("ERR Unmatched parenthesis in acl selector starting at '{}'.", shown(first));
    for rule in rules::join_selectors(args.skip(3)).map_err(unmatched)? {
        let refused = |error| format!("ERR Error in ACL SETUSER modifier '{}': {error}", shown(&rule));
        context.apply(&mut user, &rule).map_err(refused)?;
    }
    next.users.insert(name, Arc::new(user));
    if next.users.len() > MAX_USERS {
        return Err(format!("ERR there may be at most {MAX_USERS} users: delete one first").into());
    }
    Ok(next)
}

/// True if this `ACL SETUSER` changes the passwords of the default user.
pub(crate) fn sets_default_passwords(args: Args<'_>) -> bool {
    args[2] == *DEFAULT.as_bytes() && args.skip(3).iter().any(rules::is_about_passwords)
}

/// The users after `ACL DELUSER`.
///
/// # Errors
/// When the request names the default user.
pub(crate) fn delete_users(known: &Directory, args: Args<'_>) -> Result<Directory, CommandError> {
    let mut next = successor(known);
    for name in args.skip(2).iter().filter_map(|name| str::from_utf8(name).ok()) {
        if name == DEFAULT {
            return Err(CommandError::text("ERR The 'default' user cannot be removed"));
        }
        next.users.remove(name);
    }
    Ok(next)
}

/// Replaces all users with those of a file. A user whose name stays keeps its connections.
pub(crate) fn replace_users(known: &Directory, users: &BTreeMap<String, Arc<User>>) -> Directory {
    let mut next = successor(known);
    let keep = |(name, user): (&String, &Arc<User>)| {
        let created = known.users.get(name).map_or(next.version, |old| old.created);
        (name.clone(), Arc::new(User { created, ..User::clone(user) }))
    };
    next.users = users.iter().map(keep).collect();
    let digest = super::file::digest(users);
    next.files.retain(|known| *known != digest);
    next.files.push(digest);
    next.files.drain(..next.files.len().saturating_sub(MAX_FILES));
    next
}

fn successor(known: &Directory) -> Directory {
    Directory { version: known.version + 1, ..known.clone() }
}
