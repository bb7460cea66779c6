//! A set of supervised tasks that end together.

use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::runtime::Handle;
use tokio::task::JoinSet;

/// Supervised tasks on one runtime. They end when the set is dropped or shut down.
///
/// The futures are boxed, so that tokio's code for a task is compiled once for all of them.
#[derive(Debug)]
pub struct Tasks {
    running: JoinSet<()>,
    runtime: Handle,
}

type Work = BoxFuture<'static, ()>;

impl Tasks {
    pub fn on(runtime: &Handle) -> Tasks {
        Tasks { running: JoinSet::new(), runtime: runtime.clone() }
    }

    /// Starts a task that starts again after each failure. Each attempt gets a clone of `state`.
    pub fn keep<S, F>(&mut self, task: &'static str, state: &S, start: fn(S) -> F)
    where
        S: Clone + Send + Sync + 'static,
        F: Future + Send + 'static,
    {
        self.keep_with(task, state, start, |_| {});
    }

    /// As [`Self::keep`], but calls `repair` right after each failure.
    pub fn keep_with<S, F>(&mut self, task: &'static str, state: &S, start: fn(S) -> F, repair: fn(&S))
    where
        S: Clone + Send + Sync + 'static,
        F: Future + Send + 'static,
    {
        let started = Arc::new(state.clone());
        let repaired = Arc::clone(&started);
        let start = move || start(S::clone(&started)).map(drop).boxed();
        self.keep_boxed(task, Box::new(start), Box::new(move || repair(&repaired)));
    }

    /// Starts a task after whose failure the process exits.
    pub fn essential(&mut self, task: &'static str, work: impl Future + Send + 'static) {
        self.essential_boxed(task, work.map(drop).boxed());
    }

    /// Drops `value` when the tasks end, such as a sender that keeps a thread running.
    pub fn hold(&mut self, value: impl Send + 'static) {
        self.spawn(std::future::pending().map(|()| drop(value)).boxed());
    }

    /// Ends all tasks, and waits for that.
    pub async fn shutdown(&mut self) {
        self.running.shutdown().await;
    }

    fn keep_boxed(
        &mut self,
        task: &'static str,
        start: Box<dyn Fn() -> Work + Send + Sync>,
        repair: Box<dyn Fn() + Send>,
    ) {
        self.spawn(crate::keep_with(task, start, repair).boxed());
    }

    fn essential_boxed(&mut self, task: &'static str, work: Work) {
        self.spawn(crate::essential(task, work).boxed());
    }

    fn spawn(&mut self, work: Work) {
        self.running.spawn_on(work, &self.runtime);
    }
}
