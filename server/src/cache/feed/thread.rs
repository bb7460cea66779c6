//! The thread of the feeds. A change passes through the reader, a connection and the handler. On a
//! runtime with several threads, each of these tasks would wake another thread.

use std::io;

use tokio::runtime::{Builder, Handle, Runtime};

/// The thread ends when this is dropped, and the connections that it has opened stop working.
pub struct FeedThread {
    pub(super) handle: Handle,
    runtime: Option<Runtime>,
}

impl FeedThread {
    /// Only this kind of runtime can hand its tasks over during a [stall](crate::base::stall).
    pub(super) fn start() -> io::Result<FeedThread> {
        if forebay_platform::is_simulated() {
            return Ok(FeedThread { handle: Handle::current(), runtime: None });
        }
        let runtime = Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("feed")
            .thread_stack_size(forebay_script::STACK_BYTES)
            .enable_all()
            .build()?;
        Ok(FeedThread { handle: runtime.handle().clone(), runtime: Some(runtime) })
    }
}

impl Drop for FeedThread {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}
