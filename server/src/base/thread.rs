//! A thread with a runtime of its own. A gRPC call and its reply pass through four tasks. A runtime
//! with several threads would wake each task on another thread, which takes more time than the rest
//! of the call.

use std::io;

use tokio::runtime::{Builder, Handle};
use tokio_util::sync::CancellationToken;

/// The thread. It ends when this is dropped, or earlier by [`RuntimeThread::stop`].
pub struct RuntimeThread {
    handle: Handle,
    stop: CancellationToken,
}

impl RuntimeThread {
    /// # Errors
    /// When the system cannot start a thread.
    pub fn start(name: &'static str) -> io::Result<RuntimeThread> {
        if forebay_platform::is_simulated() {
            return Ok(RuntimeThread { handle: Handle::current(), stop: CancellationToken::new() });
        }
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let (handle, stop) = (runtime.handle().clone(), CancellationToken::new());
        let stopped = stop.clone();
        forebay_tasks::thread(name, move || runtime.block_on(stopped.cancelled()))?;
        Ok(RuntimeThread { handle, stop })
    }

    /// The handle for running tasks on the thread.
    pub fn handle(&self) -> &Handle {
        &self.handle
    }

    /// Ends the thread, which closes its connections.
    pub fn stop(&self) {
        self.stop.cancel();
    }
}

impl Drop for RuntimeThread {
    fn drop(&mut self) {
        self.stop();
    }
}
