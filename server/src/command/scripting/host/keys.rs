//! The keys of a script's commands. The engine has prepared only the declared ones.

use bytes::Bytes;
use forebay_origin::shown_key;
use forebay_resp::Args;
use forebay_store::{Key, Presence};

use super::ScriptHost;
use crate::base::error::CommandError;
use crate::cache::freshness::{parts, sweep};
use crate::command::call::command::Command;
use crate::command::call::spec::{Flags, KeyUse};
use crate::redis::tracking;

/// The most undeclared keys that are loaded for one request. The script starts again for each of
/// them.
const MAX_FURTHER_KEYS: usize = 128;

impl ScriptHost<'_, '_> {
    /// Checks that a command may use its keys now.
    pub(super) fn admit_keys(
        &mut self,
        command: &Command,
        args: Args<'_>,
        keys: &[Key<'_>],
    ) -> Result<(), CommandError> {
        if let Some(key) = keys.iter().find(|key| !self.holds(key)) {
            return Err(CommandError::from(format!(
                "CROSSSLOT the script uses the key {}, which is not in the slot of its declared keys: declare a key, and \
                 give all names a common {{hash tag}}, or place all slots on one node (forebay cluster placement together). \
                 An application for one Redis server needs --preset single-server",
                shown_key(key.bytes())
            )));
        }
        if self.node.cache.groups.foreign.exist() {
            self.node.cache.refuse_foreign(keys.iter())?;
        }
        if self.node.cache.origin.is_none() || self.session.db != 0 {
            return Ok(());
        }
        if command.spec.flags.contains(Flags::WRITE) && self.node.cache.writes_to_origin() {
            self.refuse_writes_to_origin(command, args)?;
        }
        for key in keys.iter().filter(|key| self.node.cache.is_in_group(key.bytes())) {
            if !self.is_prepared(key) {
                self.prepare(command, args, key)?;
            }
        }
        Ok(())
    }

    /// Notes the reads of a command for client tracking, and makes the reply wait for their
    /// replicas.
    pub(super) fn after_reads(&mut self, command: &Command, keys: &[Key<'_>]) {
        let reads = command.spec.flags.intersects(Flags::READONLY | Flags::READS);
        if let Some(tracks) = self.session.tracks().filter(|tracks| reads && tracks.remembers()) {
            for key in keys.iter().chain(self.declared) {
                tracking::remember(&self.node.tracking, key.slot(), key.bytes(), tracks.reader);
            }
        }
        if let Some(member) = self.node.member() {
            self.session.await_earlier_changes(member, keys, false);
        }
    }

    fn holds(&self, key: &Key<'_>) -> bool {
        self.keyspace.holds_all() || self.declared.first().is_some_and(|first| first.slot() == key.slot())
    }

    /// As in a transaction, the database cannot be asked under the locks.
    fn refuse_writes_to_origin(&self, command: &Command, args: Args<'_>) -> Result<(), CommandError> {
        let uses = command.spec.key_uses(args).unwrap_or_default();
        let mut written =
            uses.into_iter().filter(|(_, uses)| !uses.contains(KeyUse::RO)).filter_map(|(at, _)| args.get(at));
        match written.find(|key| self.node.cache.origin.as_ref().is_some_and(|origin| origin.writes_of(key).is_some()))
        {
            Some(key) => Err(CommandError::from(format!(
                "ERR a script is not possible with '{}', whose group is written to the origin",
                String::from_utf8_lossy(key)
            ))),
            None => Ok(()),
        }
    }

    fn is_prepared(&self, key: &Key<'_>) -> bool {
        let further = self.session.run.script.iter().flat_map(|request| &request.further_keys);
        self.declared.iter().any(|declared| declared.is_same(key))
            || self.admitted.contains(key.bytes())
            || further.into_iter().any(|further| further == key.bytes())
    }

    /// Does for an undeclared key of a group what the engine does for declared ones.
    fn prepare(&mut self, command: &Command, args: Args<'_>, key: &Key<'_>) -> Result<(), CommandError> {
        let (node, keys) = (self.node, std::slice::from_ref(key));
        let may_write = !self.flags.contains(forebay_script::ScriptFlags::NO_WRITES);
        sweep::look_through_keys(&node.cache, self.keyspace, keys, may_write);
        if may_write && node.cache.has_parts() {
            parts::enter_written(&node.cache, keys);
        }
        if !command.spec.loads(args) {
            return Ok(());
        }
        if self.keyspace.presence(key) == Presence::Missing || self.must_be_current(key) {
            return Err(self.restart_with(key));
        }
        self.admitted.insert(key.bytes().to_vec());
        Ok(())
    }

    fn must_be_current(&self, key: &Key<'_>) -> bool {
        let cache = &self.node.cache;
        let groups = cache.has_current_reads().then(|| cache.served_groups()).flatten();
        groups.is_some_and(|groups| groups.rules_of(key.bytes()).is_some_and(|it| cache.needs_current_reads(&it.group)))
    }

    fn restart_with(&mut self, key: &Key<'_>) -> CommandError {
        let further = &mut self.session.run.script.get_or_insert_default().further_keys;
        let reason = if self.db != 0 {
            let key = shown_key(key.bytes());
            return format!(
                "ERR the key {key} of a group cannot be loaded after SELECT: call the script in database 0"
            )
            .into();
        } else if self.keyspace.has_changed() {
            "it cannot be loaded after a write".to_owned()
        } else if further.len() == MAX_FURTHER_KEYS {
            format!("at most {MAX_FURTHER_KEYS} undeclared keys are loaded")
        } else {
            further.push(Bytes::copy_from_slice(key.bytes()));
            return CommandError::Restart;
        };
        format!("ERR the script must declare the key {} of a group, because {reason}", shown_key(key.bytes())).into()
    }
}
