//! The state of the run under way, which the functions of the libraries share.

use std::cell::{Cell, RefCell};
use std::ptr::NonNull;

use forebay_resp::{Protocol, Reply};
use mlua::{Function, Lua};

use crate::error::{self, ScriptError};
use crate::libraries::cjson::JsonSettings;
use crate::library::LibraryFunction;
use crate::{LuaHost, Stop};

/// The host gets a tick after this many calls, loop iterations or converted values. The host reads
/// a clock then, which takes longer than most of these steps.
const STEPS_PER_TICK: u8 = 32;

/// The state of a run.
#[derive(Default)]
pub(crate) struct Context {
    /// `None` between runs, and while the host is being called.
    host: Cell<Option<NonNull<dyn LuaHost>>>,
    steps: Cell<u8>,
    /// Why the run must end.
    pub(crate) stop: RefCell<Option<Stop>>,
    /// The source and the line of the error that has ended the run.
    pub(crate) failed_at: RefCell<Option<(String, usize)>>,
    /// The most bytes of a reply or an encoded value.
    pub(crate) max_output: Cell<usize>,
    /// See [`crate::Input::unpack_limit`].
    pub(crate) unpack_limit: Cell<u32>,
    /// Takes the replies of commands. Its protocol is that of `redis.setresp`.
    pub(crate) reply: RefCell<Reply>,
    pub(crate) json: Cell<JsonSettings>,
    /// The functions that a library has registered so far. `None` unless one is being loaded.
    pub(crate) registered: RefCell<Option<Vec<(LibraryFunction, Function)>>>,
}

/// Ends the loan of the host, also in a panic.
struct Loan<'c>(&'c Context);

impl Context {
    /// Resets the state, and lets the libraries use `host` during `run`.
    pub(crate) fn lend<T>(&self, host: &mut dyn LuaHost, max_output: usize, run: impl FnOnce() -> T) -> T {
        self.stop.take();
        self.failed_at.take();
        self.json.take();
        self.max_output.set(max_output);
        self.reply.borrow_mut().set_protocol(Protocol::Resp2);
        // SAFETY: this only erases the lifetime. The loan removes the pointer before the borrow
        // ends.
        let host =
            unsafe { std::mem::transmute::<NonNull<dyn LuaHost + '_>, NonNull<dyn LuaHost>>(NonNull::from(host)) };
        self.host.set(Some(host));
        let _loan = Loan(self);
        run()
    }

    /// Calls the host, unless the run has been stopped.
    pub(crate) fn with_host<T>(&self, call: impl FnOnce(&mut dyn LuaHost) -> Result<T, Stop>) -> mlua::Result<T> {
        // Without a host, a call has panicked, and the script has caught the panic.
        let Some(mut host) = self.host.take() else {
            let stop = self.stop.borrow_mut().get_or_insert_with(|| Stop("ERR internal error".to_owned())).clone();
            return Err(ScriptError(stop.0).into());
        };
        // SAFETY: the pointer is valid during the loan. It is out of the cell, so this is the only
        // reference.
        match call(unsafe { host.as_mut() }) {
            Ok(result) => {
                self.host.set(Some(host));
                Ok(result)
            }
            // The host is not put back, so every later step fails.
            Err(stop) => {
                self.stop.replace(Some(stop.clone()));
                Err(ScriptError(stop.0).into())
            }
        }
    }

    /// Counts a step of work. Fails if the run must end.
    #[inline]
    pub(crate) fn step(&self) -> mlua::Result<()> {
        self.steps.set((self.steps.get() + 1) % STEPS_PER_TICK);
        if self.steps.get() > 0 && self.host.get().is_some() { Ok(()) } else { self.with_host(|host| host.tick()) }
    }

    /// Counts a step of an encoder that has written this many bytes. Tables that are shared or
    /// cyclic can make the output far larger than the script's memory.
    #[inline]
    pub(crate) fn step_of_output(&self, bytes: usize) -> mlua::Result<()> {
        if bytes > self.max_output.get() {
            return Err(mlua::Error::MemoryError("not enough memory".to_owned()));
        }
        self.step()
    }

    /// Notes the present line as the place of the run's error, unless an earlier call has noted
    /// one.
    pub(crate) fn note_failure(&self, lua: &Lua) {
        let failed_at = &mut *self.failed_at.borrow_mut();
        *failed_at = failed_at.take().or_else(|| error::position(lua));
    }
}

impl Drop for Loan<'_> {
    fn drop(&mut self) {
        self.0.host.set(None);
        self.0.registered.take();
    }
}
