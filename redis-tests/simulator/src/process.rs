//! The process of a node or a sidecar.
//!
//! turmoil cannot pause a host. So a process has a runtime of its own, which gets a tick after each
//! of turmoil's unless it is paused.

use std::time::Duration;

use tokio::runtime::{Builder, Runtime};
use tokio::task::{JoinHandle, LocalSet};
use tokio_util::sync::CancellationToken;

use crate::system::TICK;

pub(crate) struct Process {
    main: JoinHandle<()>,
    terminating: CancellationToken,
    /// The time that its runtime has missed during a pause.
    missed: Duration,
    local: LocalSet,
    runtime: Runtime,
}

impl Process {
    /// The token of `main` stands for SIGTERM.
    pub(crate) fn start<F: Future<Output = ()> + 'static>(main: impl FnOnce(CancellationToken) -> F) -> Process {
        let runtime = Builder::new_current_thread().enable_time().start_paused(true).build().expect("a runtime");
        let (local, terminating) = (LocalSet::new(), CancellationToken::new());
        Process {
            main: local.spawn_local(main(terminating.clone())),
            terminating,
            missed: Duration::ZERO,
            local,
            runtime,
        }
    }

    pub(crate) fn spawn<T: 'static>(&self, task: impl Future<Output = T> + 'static) -> JoinHandle<T> {
        self.local.spawn_local(task)
    }

    pub(crate) fn tick(&mut self) {
        let missed = std::mem::take(&mut self.missed);
        self.local.block_on(&self.runtime, async {
            if !missed.is_zero() {
                tokio::time::advance(missed).await;
            }
            tokio::time::sleep(TICK).await;
        });
    }

    pub(crate) fn miss_tick(&mut self) {
        self.missed += TICK;
    }

    pub(crate) fn terminate(&self) {
        self.terminating.cancel();
    }

    pub(crate) fn has_exited(&self) -> bool {
        self.main.is_finished()
    }

    /// Drops the tasks, and `state`, whose destructor may need the runtime.
    pub(crate) fn end(self, state: impl Sized) {
        let Process { local, runtime, .. } = self;
        let _entered = runtime.enter();
        drop((local, state));
    }
}
