//! Runs the commands of a script, under the locks of its request.

mod keys;
mod overtime;

use std::collections::BTreeSet;
use std::time::Instant;

use forebay_resp::{Args, Reply};
use forebay_script::{LuaHost, ScriptFlags, Stop};
use forebay_store::{Key, Keyspace};
use tracing::{debug, info, warn};

use crate::base::error::CommandError;
use crate::base::memory;
use crate::command::acl::screen;
use crate::command::blocking::{BlockingRequest, Phase};
use crate::command::call::command::Command;
use crate::command::call::spec::{Flags, Run};
use crate::command::call::{Call, Flow, KeyedRequest, permission};
use crate::command::server::monitor;
use crate::command::session::Session;
use crate::command::statistics;
use crate::command::table::Table;
use crate::keyspace::upkeep::room;
use crate::node::Node;
use crate::redis::scripts::memory_limit;
use crate::redis::scripts::request::ScriptKind;
use overtime::Overtime;

/// The server's side of one run of a script.
pub(super) struct ScriptHost<'h, 's> {
    node: &'h Node,
    session: &'h mut Session,
    keyspace: &'h mut Keyspace<'s>,
    /// The request that runs the script.
    command: &'static Command,
    args: Args<'h>,
    declared: &'h [Key<'h>],
    flags: ScriptFlags,
    /// The client's database. A script's SELECT ends with the script.
    db: u16,
    has_written: bool,
    /// The process may use this many bytes while the script adds to them.
    max_memory: u64,
    /// Undeclared keys of groups that were cached when the script first read them.
    admitted: BTreeSet<Vec<u8>>,
    /// True if the run must be discarded, because a key has to be loaded.
    restarts: bool,
    /// The last error of a command. It is counted later, unless it becomes the script's own error.
    uncounted: Option<Vec<u8>>,
    overtime: Overtime<'h>,
}

impl<'h, 's> ScriptHost<'h, 's> {
    pub(super) fn new(
        node: &'h Node,
        session: &'h mut Session,
        keyspace: &'h mut Keyspace<'s>,
        request: KeyedRequest<'h>,
        kind: ScriptKind,
        flags: ScriptFlags,
    ) -> Self {
        let KeyedRequest { command, args, keys: declared } = request;
        session.run.is_in_script = true;
        ScriptHost {
            db: session.db,
            has_written: false,
            // Lua's heap may take one half, and the keys and the list of changes the other.
            max_memory: memory::used() + 2 * memory_limit(node) as u64,
            admitted: BTreeSet::new(),
            restarts: false,
            uncounted: None,
            overtime: Overtime::begin(node, kind, args),
            node,
            session,
            keyspace,
            command,
            args,
            declared,
            flags,
        }
    }

    /// Restores the session, and returns the result of the run.
    pub(super) fn end(self, result: Result<(), CommandError>) -> Result<(), CommandError> {
        self.session.run.is_in_script = false;
        if self.session.db != self.db {
            self.session.select(self.db);
        }
        let is_passed_on = |line: &Vec<u8>| result.as_ref().is_err_and(|error| error.line().starts_with(line));
        if let Some(line) = self.uncounted.filter(|line| !is_passed_on(line)) {
            statistics::count_error(self.node, &line);
        }
        if self.restarts { Err(CommandError::Restart) } else { result }
    }

    /// The command that a script asks for. A command that may not run counts as rejected.
    fn resolve(&self, args: Args<'_>) -> Result<&'static Command, CommandError> {
        let command = Table::get().named(args).ok().filter(|command| !command.is_internal());
        let command = command.ok_or(CommandError::text("ERR Unknown Redis command called from script"))?;
        self.check(command, args).map(|()| command).inspect_err(|_| {
            if self.session.is_counted() {
                self.node.telemetry.workers.of(self.session.worker).rejected(command.id);
            }
        })
    }

    fn check(&self, command: &Command, args: Args<'_>) -> Result<(), CommandError> {
        let (spec, flags) = (command.spec, command.spec.flags);
        if !spec.accepts(args.len()) || matches!(spec.run, Run::Subcommand) {
            return Err(CommandError::text("ERR Wrong number of args calling Redis command from script"));
        }
        if !spec.runs_in_scripts() && !self.is_allowed_for_tests(flags) {
            return Err(CommandError::text("ERR This Redis command is not allowed from script"));
        }
        permission::check_enabled(self.node, command)?;
        permission::check(self.node, self.session, command)?;
        screen::nested(self.node, self.session, command, args)?;
        if flags.intersects(Flags::WRITE | Flags::MAY_REPLICATE) && self.flags.contains(ScriptFlags::NO_WRITES) {
            return Err(CommandError::text("ERR Write commands are not allowed from read-only scripts."));
        }
        // As in Redis, a script that has begun to write may finish.
        let may_be_refused = !self.has_written && !self.flags.contains(ScriptFlags::ALLOW_OOM);
        if flags.contains(Flags::DENYOOM) && may_be_refused && room::is_full(&self.node.upkeep) {
            return Err(CommandError::OutOfMemory);
        }
        if spec.is_waiting(args) {
            let name = command.full_name;
            return Err(format!("ERR {name} command is not allowed with BLOCK option from scripts").into());
        }
        Ok(())
    }

    fn is_allowed_for_tests(&self, flags: Flags) -> bool {
        let debugs = self.node.settings.scripts_may_debug.load(std::sync::atomic::Ordering::Relaxed);
        debugs && flags.contains(Flags::PROTECTED)
    }

    fn run(&mut self, command: &'static Command, args: Args<'_>, reply: &mut Reply) -> Result<(), CommandError> {
        let keys = command.keys(&self.node.store, self.session.db, args);
        self.admit_keys(command, args, &keys)?;
        let mut clock = self.node.clock.instant();
        let result = match command.spec.run {
            // As in a transaction, the command does not wait.
            Run::Node(_) if command.spec.flags.contains(Flags::BLOCKING) => self.attempt(args, reply),
            Run::Node(handler) => self.run_on_node(handler, command, args, reply),
            _ => self.run_on_keys(command, args, &keys, reply),
        };
        self.after_reads(command, &keys);
        if self.session.is_counted() {
            statistics::count(self.node, self.session, command, args, &mut clock, result.is_err());
        } else {
            monitor::show(self.node, self.session, command, args);
        }
        result
    }

    fn run_on_keys(
        &mut self,
        command: &'static Command,
        args: Args<'_>,
        keys: &[Key<'_>],
        reply: &mut Reply,
    ) -> Result<(), CommandError> {
        let Self { node, command: outer, args: own, declared, .. } = *self;
        let (now, session) = (self.session.now, &mut *self.session);
        let mut call = Call { command: outer, args: own, keys: declared, session, reply, node, now };
        call.run_admitted(self.keyspace, KeyedRequest { command, args, keys })
    }

    fn attempt(&mut self, args: Args<'_>, reply: &mut Reply) -> Result<(), CommandError> {
        let attempt = BlockingRequest::parse(args)?.attempt(None, Phase::First);
        let attempt: Vec<&[u8]> = attempt.iter().map(Vec::as_slice).collect();
        let args = Args::from(&attempt[..]);
        let command = Table::get().resolve(args).map_err(|unresolved| unresolved.error)?;
        self.run_on_keys(command, args, &command.keys(&self.node.store, self.session.db, args), reply)
    }

    fn run_on_node(
        &mut self,
        handler: fn(&mut Call<'_>) -> Result<Flow, CommandError>,
        command: &'static Command,
        args: Args<'_>,
        reply: &mut Reply,
    ) -> Result<(), CommandError> {
        let (flags, name, node) = (command.spec.flags, command.full_name, self.node);
        // Replicas would get a flush before the script's other changes.
        if flags.contains(Flags::WRITE) && !node.topology.load().is_alone() {
            return Err(format!("ERR a script cannot call '{name}' in a cluster of several nodes").into());
        }
        let (now, session) = (self.session.now, &mut *self.session);
        let mut run = || handler(&mut Call { command, args, keys: &[], session, reply, node, now });
        let flow = if flags.contains(Flags::IN_SCRIPTS) { Some(run()) } else { self.keyspace.lend(run) };
        let flow = flow.ok_or_else(|| {
            format!("ERR a script can call '{name}' only if one node owns all slots: run `forebay cluster placement together`")
        })??;
        if flags.contains(Flags::WRITE) {
            self.keyspace.count_flush();
            // The log has the flush before the script's other changes.
            if let Some(changes) = &mut self.session.run.changes {
                changes.forget_renames();
            }
        }
        match flow {
            Flow::Continue => {}
            Flow::Sleep(duration) => std::thread::sleep(duration),
            _ => return Err(CommandError::Down),
        }
        Ok(())
    }

    /// Called before each command that adds to the run's changes or messages.
    fn before_effect(&mut self, flags: Flags) -> Result<(), Stop> {
        if flags.contains(Flags::DENYOOM) && !self.has_written {
            self.node.snapshots.check_last_save().map_err(Stop)?;
        }
        if flags.contains(Flags::WRITE) && !self.has_written {
            self.node.snapshots.check_log(self.declared).map_err(Stop)?;
            self.has_written = true;
            self.overtime.begin_writing()?;
        }
        self.check_memory()
    }

    fn check_memory(&self) -> Result<(), Stop> {
        if memory::used() > self.max_memory {
            return Err(Stop(format!(
                "ERR not enough memory: a script may add {} bytes. Its writes so far are kept",
                2 * memory_limit(self.node)
            )));
        }
        Ok(())
    }
}

impl LuaHost for ScriptHost<'_, '_> {
    fn call(&mut self, args: Args<'_>, reply: &mut Reply) -> Result<(), Stop> {
        let command = self.resolve(args);
        let flags = command.as_ref().map_or(Flags::empty(), |command| command.spec.flags);
        if flags.intersects(Flags::WRITE | Flags::MAY_REPLICATE) {
            self.before_effect(flags)?;
        }
        match command.and_then(|command| self.run(command, args, reply)) {
            Ok(()) => {}
            Err(CommandError::Restart) => {
                self.restarts = true;
                return Err(Stop(CommandError::Restart.to_string()));
            }
            Err(error) => {
                reply.clear();
                reply.error(error.line());
                if let Some(earlier) = self.uncounted.replace(error.line()) {
                    statistics::count_error(self.node, &earlier);
                }
            }
        }
        Ok(())
    }

    fn may_call(&self, args: Args<'_>) -> Option<bool> {
        let command = Table::get().named(args).ok().filter(|command| !command.is_internal())?;
        let is_enabled = permission::check_enabled(self.node, command).is_ok();
        Some(is_enabled && screen::denial(self.node, self.session, command, args).is_none())
    }

    fn tick(&mut self) -> Result<(), Stop> {
        self.overtime.tick(self.has_written)?;
        // Errors that a script keeps have their texts outside of Lua's heap.
        if self.overtime.is_long() { self.check_memory() } else { Ok(()) }
    }

    fn log(&mut self, level: u8, message: &str) {
        log(self.node, level, message);
    }
}

/// Writes a line of `redis.log`.
pub(super) fn log(node: &Node, level: u8, text: &str) {
    match level {
        0 | 1 => debug!(text, "a script logs"),
        _ if !node.scripts.log_limit.allows(Instant::now()) => {}
        2 => info!(text, "a script logs"),
        _ => warn!(text, "a script logs"),
    }
}
