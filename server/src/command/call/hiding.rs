//! Keeps commands from hiding a row: by a write of its key, or by a reply that it does not exist.
//!
//! If a group has no write strategy, a client's write of one of its keys would change only the
//! cache. Reads would then get the client's value instead of the row. The usual cause is
//! cache-aside code that was left in an application. Such writes are refused, or counted if the
//! group allows them. Removals and deadlines hide nothing: the next load gets the row.

use forebay_cluster::levels;
use forebay_origin::{CacheOnlyGroup, KeyKind, shown_key};
use forebay_resp::Reply;
use forebay_store::{Key, Keyspace};
use tracing::warn;

use super::command::Command;
use super::spec::{Categories, Flags, KeyUse, Spec};
use super::{Call, KeyedRequest};
use crate::base::error::CommandError;
use crate::command::session::Session;
use crate::node::Node;

impl KeyedRequest<'_> {
    /// As [`Self::run_with_events`], and counts the rows that the command hides.
    ///
    /// # Errors
    /// When the command fails, would write a key of a read-only group, or reads a row that is
    /// withheld.
    #[inline(always)]
    pub fn run_guarded(
        self,
        node: &Node,
        session: &mut Session,
        keyspace: &mut Keyspace<'_>,
        reply: &mut Reply,
    ) -> Result<(), CommandError> {
        if self.command.may_hide_rows
            && let Some(origin) = &node.cache.origin
            && self.keys.iter().any(|key| origin.guards(key.bytes()))
        {
            self.for_each_row(node, session, keyspace, |_, _, _| {})?;
        }
        let before = keyspace.first_changes();
        self.run_with_events(node, session, keyspace, reply)?;
        // A further write of a client's value hides nothing new, and so needs no search for its group.
        if self.command.may_hide_rows && keyspace.first_changes() != before && node.cache.reads_through() {
            // If a group has just become read-only, this write has come first.
            let _too_late = self.for_each_row(node, session, keyspace, |keyspace, key, group| {
                if is_written(keyspace, key) {
                    count(group, self.command, key);
                }
            });
        }
        if keyspace.missed() && node.cache.groups.withheld.exist() {
            return self.refuse_withheld(node, keyspace);
        }
        Ok(())
    }

    /// Fails if the command has found no value for a row of a table that is not served. Rows are
    /// strings, so commands for other types concern the application's own keys, as writes do.
    #[cold]
    fn refuse_withheld(self, node: &Node, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
        let spec = self.command.spec;
        let reads_rows = spec.flags.contains(Flags::READONLY)
            && spec.categories.intersects(Categories::STRING | Categories::KEYSPACE)
            && spec.loads(self.args);
        for key in self.keys.iter().filter(|key| reads_rows && key.db() == 0) {
            if keyspace.peek(key).is_none()
                && !node.cache.is_in_group(key.bytes())
                && let Some(reason) = node.cache.groups.withheld.reason(key.bytes())
            {
                let reason = reason.replace(['\r', '\n'], " ");
                return Err(format!("ORIGINERR the row {} is not served: {reason}", shown_key(key.bytes())).into());
            }
        }
        Ok(())
    }

    /// Visits the keys whose rows the command may hide. Fails at a key of a read-only group.
    #[inline(never)]
    fn for_each_row(
        self,
        node: &Node,
        session: &Session,
        keyspace: &mut Keyspace<'_>,
        mut visit: impl FnMut(&mut Keyspace<'_>, &Key<'_>, &CacheOnlyGroup),
    ) -> Result<(), CommandError> {
        if !self.keys.iter().any(|key| node.cache.is_in_group(key.bytes())) {
            return Ok(());
        }
        let spec = self.command.spec;
        for (key, (_, uses)) in self.keys.iter().zip(spec.key_uses(self.args).unwrap_or_default()) {
            if spec.may_leave_value(uses)
                && let Some(group) = admit(node, session, key, || is_written(keyspace, key))?
            {
                visit(keyspace, key, &group);
            }
        }
        Ok(())
    }
}

impl Call<'_> {
    /// A command with [`Flags::OTHER_DATABASE`] must call this before it writes its target, because
    /// only its handler knows the target's database.
    ///
    /// # Errors
    /// When the key belongs to a read-only group.
    pub fn guard_target(&self, key: &Key<'_>) -> Result<(), CommandError> {
        if let Some(group) = admit(self.node, self.session, key, || false)? {
            count(&group, self.command, key);
        }
        Ok(())
    }
}

impl Spec {
    /// True if [`KeyedRequest::run_guarded`] must look at the command's keys.
    pub fn may_hide_rows(&self) -> bool {
        self.flags.contains(Flags::WRITE)
            && !self.flags.intersects(Flags::CACHE_ONLY | Flags::REMOVES_ROW | Flags::OTHER_DATABASE)
            && !self.is_wrapper()
    }

    /// False if the command only reads the key, or removes it as a whole, as GETDEL and RENAME do.
    fn may_leave_value(&self, uses: KeyUse) -> bool {
        let is_of_whole_values = self.categories.intersects(Categories::KEYSPACE | Categories::STRING);
        let removes = is_of_whole_values && uses.contains(KeyUse::DELETE);
        !removes && !uses.contains(KeyUse::RO)
    }
}

/// The group whose row a write of `key` would hide, or an error if that group is read-only.
fn admit(
    node: &Node,
    session: &Session,
    key: &Key<'_>,
    is_written: impl FnOnce() -> bool,
) -> Result<Option<CacheOnlyGroup>, CommandError> {
    // A replica must repeat each write that the owner has accepted, whatever its own groups say.
    let origin = node.cache.origin.as_ref().filter(|_| key.db() == 0 && !session.caller.is_replaying);
    let Some(group) = origin.and_then(|origin| origin.cache_only_group(key.bytes())) else { return Ok(None) };
    let kind = node.cache.kind_of(key.bytes()).unwrap_or(KeyKind::Own);
    let is_on_by_default = || node.has_level(levels::READ_ONLY_ROWS);
    let code = match (group.read_only(), kind) {
        (Some(true), _) => "ERR",
        (None, KeyKind::Row) if is_on_by_default() => "ERR",
        // A key that a client has written before hides nothing new, and is probably the
        // application's own.
        (None, KeyKind::Unknown) if is_on_by_default() && !is_written() => {
            "ORIGINDOWN until the database has described its group, Forebay assumes that"
        }
        _ => return Ok((kind != KeyKind::Own).then_some(group)),
    };
    group.count_refusal();
    Err(CommandError::from(format!(
        "{code} the key {} belongs to the read-only group {:?}, which loads it from the database: remove this write \
         and change the row there, or use DEL to have it loaded again. {} allows such writes",
        shown_key(key.bytes()),
        group.name(),
        group.opt_in()
    )))
}

/// True if the key has a client's value.
fn is_written(keyspace: &mut Keyspace<'_>, key: &Key<'_>) -> bool {
    keyspace.peek(key).is_some_and(|entry| entry.fill().is_none())
}

fn count(group: &CacheOnlyGroup, command: &Command, key: &Key<'_>) {
    if group.count_write() == 1 {
        warn!(
            command = command.full_name,
            "a write of {} hides its row in group {:?}, which allows that. Further ones are only counted",
            shown_key(key.bytes()),
            group.name()
        );
    }
}
