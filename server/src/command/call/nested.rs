//! Runs a command inside another one, under the locks that the outer command holds.

use forebay_resp::Args;
use forebay_store::{Key, Keyspace};

use super::command::Command;
use super::spec::{Flags, Run};
use super::{Call, KeyedRequest, permission};
use crate::base::error::CommandError;

impl Call<'_> {
    /// Runs `command` as a part of this call, and adds its changes to those of the run. Writes its
    /// reply, unless it fails.
    ///
    /// # Errors
    /// When the command fails, may not run, or uses a key that this call may not use.
    pub fn run_nested(
        &mut self,
        keyspace: &mut Keyspace<'_>,
        command: &'static Command,
        args: Args<'_>,
    ) -> Result<(), CommandError> {
        if !matches!(command.spec.run, Run::Keys(_)) {
            return Err(CommandError::Syntax);
        }
        permission::check(self.node, self.session, command)?;
        let keys = command.keys(&self.node.store, self.session.db, args);
        if self.command.spec.flags.contains(Flags::OTHER_KEYS) {
            keys.iter().try_for_each(|key| self.check_key(key))?;
        }
        self.run_admitted(keyspace, KeyedRequest { command, args, keys: &keys })
    }

    /// As [`Self::run_nested`], after the caller has checked the command and its keys.
    ///
    /// # Errors
    /// When the command fails.
    #[inline]
    pub fn run_admitted(&mut self, keyspace: &mut Keyspace<'_>, request: KeyedRequest<'_>) -> Result<(), CommandError> {
        let KeyedRequest { command, args, keys } = request;
        if keyspace.has_changed_others() {
            // These changes are the outer command's own.
            let keys = keyspace.take_changed_keys(None);
            self.session.run.changes.get_or_insert_default().end_command(self.command.full_name, keys, None);
        }
        let mark = self.reply.mark();
        let was_nested = std::mem::replace(&mut self.session.run.is_nested, true);
        let result = request.run_guarded(self.node, self.session, keyspace, self.reply);
        self.session.run.is_nested = was_nested;
        if keyspace.lists_changes() && (keyspace.has_changed_others() || self.session.run.changes.is_some()) {
            // A single node saves the copy. If a replica arrives meanwhile, it gets the whole
            // value.
            let is_copied = command.has_one_key && !self.node.topology.load().is_alone();
            let repeatable = is_copied.then(|| (args, &keys[0]));
            let changes = self.session.run.changes.get_or_insert_default();
            changes.end_command(command.full_name, keyspace.take_changed_keys(None), repeatable);
            changes.shorten_if_long(keyspace);
        }
        result.inspect_err(|_| self.reply.rewind(mark))
    }

    /// The engine has routed, loaded and revalidated only the declared keys. So any other key must
    /// belong to this node, and to no group.
    #[cold]
    fn check_key(&self, key: &Key<'_>) -> Result<(), CommandError> {
        let reason = if self.keys.iter().any(|declared| declared.is_same(key)) {
            return Ok(());
        } else if !self.node.roles.get(key.slot()).serves() {
            "another node owns it"
        } else if key.db() == 0 && self.node.cache.is_in_group(key.bytes()) {
            "it belongs to a group"
        } else {
            return Ok(());
        };
        let name = forebay_origin::shown_key(key.bytes());
        Err(CommandError::from(format!("ERR the command must declare the key {name}, because {reason}")))
    }
}
