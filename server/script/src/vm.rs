//! The interpreter of one thread.

mod integers;
mod sandbox;

use std::collections::HashMap;
use std::rc::Rc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use foldhash::fast::RandomState;
use forebay_resp::{Args, Reply};
use mlua::chunk::ChunkMode;
use mlua::{Function, Lua, LuaOptions, StdLib, Table, Value, VmState};

use crate::context::Context;
use crate::error::ScriptError;
use crate::library::{Library, LibraryFunction};
use crate::replies::ReplyWriter;
use crate::script::{Bytecode, Script};
use crate::{LuaHost, Stop, stack};
use sandbox::Sandbox;

/// An interpreter forgets all loaded scripts and libraries when it has this many, or this much
/// bytecode.
const MAX_LOADED: usize = 2048;
const MAX_LOADED_BYTES: usize = 8 << 20;

/// After a run, all garbage is collected if the heap has doubled and grown by this many bytes. The
/// heap counts towards `maxmemory`, and Luau collects only while scripts allocate.
const GARBAGE: usize = 1 << 20;

/// [`allocated`] is updated when a heap has changed by this many bytes.
const REPORTED_CHANGE: usize = 16 << 10;

static ALLOCATED: AtomicUsize = AtomicUsize::new(0);

/// An interpreter.
pub struct Vm {
    context: Rc<Context>,
    sandbox: Sandbox,
    writer: ReplyWriter,
    /// By the id of the bytecode: a script, or the functions of a library.
    loaded: HashMap<u64, Vec<Function>, RandomState>,
    loaded_bytes: usize,
    /// The size of the heap after the last full collection, and its share of [`ALLOCATED`].
    live: usize,
    reported: usize,
    /// Last, because the fields above refer to it.
    lua: Lua,
}

/// The input of a run.
#[derive(Clone, Copy)]
pub struct Input<'i> {
    pub keys: Args<'i>,
    pub args: Args<'i>,
    /// The most bytes that the script may allocate, and the most bytes of its reply.
    pub memory: usize,
    /// The most arguments and results of a call of `unpack` together. 0 leaves only Luau's limit.
    pub unpack_limit: u32,
}

/// The bytes in the heaps of all interpreters.
pub fn allocated() -> usize {
    ALLOCATED.load(Relaxed)
}

impl Vm {
    /// # Errors
    /// When memory runs out.
    pub fn new() -> Result<Vm, ScriptError> {
        let libraries = StdLib::COROUTINE | StdLib::TABLE | StdLib::STRING | StdLib::MATH | StdLib::OS;
        let (lua, context) = (Lua::new_with(libraries, LuaOptions::new())?, Rc::<Context>::default());
        // SAFETY: only the `Vm` runs code, and it keeps the context.
        unsafe { integers::wrap_all(&lua, &context)? };
        let (sandbox, writer) = (Sandbox::new(&lua, &context)?, ReplyWriter::new(&lua, &context)?);
        let interrupted = Rc::clone(&context);
        lua.set_interrupt(move |lua| {
            interrupted.step().map(|()| VmState::Continue).inspect_err(|_| interrupted.note_failure(lua))
        });
        let (loaded, live) = Default::default();
        Ok(Vm { context, sandbox, writer, loaded, loaded_bytes: 0, live, reported: 0, lua })
    }

    /// Runs a script, and appends its reply.
    ///
    /// # Errors
    /// When the script fails or returns an error. `reply` may then have a part of a reply.
    pub fn run_script(
        &mut self,
        script: &Script,
        input: Input<'_>,
        host: &mut dyn LuaHost,
        reply: &mut Reply,
    ) -> Result<(), ScriptError> {
        self.drop_leaks(input.memory)?;
        let ran = self.session(host, input.memory, |vm| {
            if !vm.loaded.contains_key(&script.code.id) {
                let function = vm.load(&script.code, "@user_script", vm.sandbox.globals.clone())?;
                vm.keep(&script.code, vec![function]);
            }
            vm.call(&vm.loaded[&script.code.id][0], input, reply)
        });
        ran.map_err(|error| self.located(error, &script.sha))
    }

    /// As [`Self::run_script`], for the function with this index in a library.
    ///
    /// # Errors
    /// As for [`Self::run_script`].
    pub fn run_function(
        &mut self,
        library: &Library,
        index: usize,
        input: Input<'_>,
        host: &mut dyn LuaHost,
        reply: &mut Reply,
    ) -> Result<(), ScriptError> {
        self.drop_leaks(input.memory)?;
        if !self.loaded.contains_key(&library.code.id)
            && self.register(&library.code, host, input.memory)? != library.functions
        {
            self.loaded.remove(&library.code.id);
            return Err(ScriptError::new("the library registers different functions each time that it is loaded"));
        }
        let ran = self.session(host, input.memory, |vm| vm.call(&vm.loaded[&library.code.id][index], input, reply));
        ran.map_err(|error| self.located(error, &library.functions[index].name))
    }

    /// Runs the code of a library, and keeps the functions that it registers.
    pub(crate) fn register(
        &mut self,
        code: &Bytecode,
        host: &mut dyn LuaHost,
        memory: usize,
    ) -> Result<Vec<LibraryFunction>, ScriptError> {
        let registered = self.session(host, memory, |vm| {
            let globals = vm.sandbox.globals_for_loading(&vm.lua)?;
            vm.context.registered.replace(Some(Vec::new()));
            vm.protected(&vm.load(code, "@user_function", globals.clone())?, &[])?;
            vm.sandbox.end_loading(&globals)?;
            let (functions, callbacks) = vm.context.registered.take().unwrap_or_default().into_iter().unzip();
            vm.keep(code, callbacks);
            Ok(functions)
        });
        registered.map_err(|error| match self.context.stop.take() {
            Some(_) => error,
            None => ScriptError::new(format!("Error registering functions: {error}")),
        })
    }

    /// Does `work` with the host and the memory limit in place. A stop overrides its result.
    fn session<T>(
        &mut self,
        host: &mut dyn LuaHost,
        memory: usize,
        work: impl FnOnce(&mut Vm) -> Result<T, ScriptError>,
    ) -> Result<T, ScriptError> {
        self.lua.set_memory_limit(self.live + memory)?;
        let result = Rc::clone(&self.context).lend(host, memory, || work(self));
        self.lua.set_memory_limit(0)?;
        self.clean_up(memory)?;
        match &*self.context.stop.borrow() {
            Some(Stop(line)) => Err(ScriptError(line.clone())),
            None => result,
        }
    }

    fn load(&self, code: &Bytecode, name: &str, globals: Table) -> mlua::Result<Function> {
        let chunk = self.lua.load(&code.bytes[..]).set_mode(ChunkMode::Binary);
        chunk.set_name(name).set_environment(globals).into_function()
    }

    fn keep(&mut self, code: &Bytecode, functions: Vec<Function>) {
        if self.loaded.len() >= MAX_LOADED || self.loaded_bytes >= MAX_LOADED_BYTES {
            self.unload_all();
        }
        self.loaded_bytes += code.bytes.len();
        self.loaded.insert(code.id, functions);
    }

    fn unload_all(&mut self) {
        self.loaded.clear();
        self.loaded_bytes = 0;
    }

    /// Functions can fill the local variables of their library without end. These are reset then.
    fn drop_leaks(&mut self, memory: usize) -> mlua::Result<()> {
        if self.live > memory {
            self.unload_all();
            self.collect()?;
        }
        Ok(())
    }

    fn collect(&mut self) -> mlua::Result<()> {
        self.lua.gc_collect().map(|()| self.live = self.lua.used_memory())
    }

    fn call(&self, function: &Function, input: Input<'_>, reply: &mut Reply) -> Result<(), ScriptError> {
        self.context.unpack_limit.set(input.unpack_limit);
        self.writer.write(&self.protected(function, &[input.keys, input.args])?, reply)
    }

    /// Calls a function. mlua's own calls would turn a thrown table into text.
    fn protected(&self, function: &Function, lists: &[Args<'_>]) -> Result<Value, ScriptError> {
        let Sandbox { parameters, note_failure, .. } = &self.sandbox;
        let (has_returned, value) = stack::call(&self.lua, parameters, note_failure, function, lists)?;
        if has_returned {
            return Ok(value);
        }
        let error = ScriptError::thrown(&value);
        // The handler needs memory, too.
        let is_full = self.lua.used_memory() > self.live + self.context.max_output.get() / 2;
        Err(if is_full && error.0 == "ERR error in error handling" {
            ScriptError::new("not enough memory")
        } else {
            error
        })
    }

    /// Adds the script's name and the line to an error that was thrown.
    fn located(&self, error: ScriptError, name: &dyn std::fmt::Display) -> ScriptError {
        match self.context.failed_at.take() {
            Some((source, line)) => ScriptError(format!("{error} script: {name}, on {source}:{line}.")),
            None => error,
        }
    }

    /// Leaves the next run at least three quarters of its `memory`.
    fn clean_up(&mut self, memory: usize) -> mlua::Result<()> {
        if self.lua.used_memory() > self.live + (self.live + GARBAGE).min(memory / 4) {
            self.collect()?;
        }
        let used = self.lua.used_memory();
        if used.abs_diff(self.reported) >= REPORTED_CHANGE {
            ALLOCATED.fetch_add(used.wrapping_sub(std::mem::replace(&mut self.reported, used)), Relaxed);
        }
        Ok(())
    }
}

impl Drop for Vm {
    fn drop(&mut self) {
        ALLOCATED.fetch_sub(self.reported, Relaxed);
    }
}
