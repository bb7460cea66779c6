//! The network, the threads and the hash seeds of a node. They come from the operating system,
//! unless the simulator has [entered](enter) a machine (docs/internals/simulator.md).
//!
//! The choice is made when a connection or a thread starts, so requests pay nothing for it.

#![forbid(unsafe_code)]

mod hashing;
pub mod net;

pub use hashing::RandomState;

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::ops::ControlFlow;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::task::{JoinError, JoinHandle};

thread_local! {
    static MACHINE: RefCell<Option<SimulatedMachine>> = const { RefCell::new(None) };
    static HAS_EXITED: Cell<bool> = const { Cell::new(false) };
}

/// The time between two checks of work that waits for a simulated disk that hangs.
const HANG_CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// A machine on which all threads of a node are tasks of one runtime.
#[derive(Clone)]
pub struct SimulatedMachine {
    pub sockets: mpsc::UnboundedSender<net::SocketCall>,
    /// The longest time that blocking work takes, such as a write to the disk.
    pub disk_latency: Duration,
    /// While this is true, no such work ends, except for [`spawn_computation`].
    pub disk_hangs: bool,
}

/// Lets this thread run on `machine` from now on.
pub fn enter(machine: SimulatedMachine) {
    MACHINE.set(Some(machine));
}

pub fn is_simulated() -> bool {
    MACHINE.with_borrow(Option::is_some)
}

/// Ends the node's process with the code 1, without a drain.
pub async fn exit_with_failure() -> ! {
    if !is_simulated() {
        std::process::exit(1);
    }
    HAS_EXITED.set(true);
    std::future::pending().await
}

/// True if a simulated node has called [`exit_with_failure`] since the last call of this function.
pub fn take_exit() -> bool {
    HAS_EXITED.take()
}

/// Starts work that would block a runtime. It goes on if the future is dropped.
pub fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> impl Future<Output = Result<T, JoinError>> {
    spawn(work, true)
}

/// As [`spawn_blocking`], for work that uses no file.
pub fn spawn_computation<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> impl Future<Output = Result<T, JoinError>> {
    spawn(work, false)
}

fn spawn<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
    uses_disk: bool,
) -> impl Future<Output = Result<T, JoinError>> {
    let task = spawn_boxed(Box::new(move || Box::new(work())), uses_disk);
    async move { Ok(*task.await?.downcast().expect("the work returns a T")) }
}

/// Not generic, because tokio's code for a task would be compiled three times for each caller.
#[expect(clippy::disallowed_methods, reason = "this is the replacement")]
fn spawn_boxed(
    work: Box<dyn FnOnce() -> Box<dyn Any + Send> + Send>,
    uses_disk: bool,
) -> JoinHandle<Box<dyn Any + Send>> {
    if !is_simulated() {
        return tokio::task::spawn_blocking(work);
    }
    tokio::spawn(async move {
        if uses_disk {
            wait_for_disk().await
        } else {
            take_time().await
        }
        work()
    })
}

/// Starts a task in the place of a thread that writes batches of up to `limit` jobs. If `write`
/// returns a pause, it is called again after that time, even without further jobs.
pub fn simulate_writer<T: Send + 'static>(
    mut queue: mpsc::Receiver<T>,
    limit: usize,
    mut write: impl FnMut(Vec<T>) -> ControlFlow<(), Option<Duration>> + Send + 'static,
) {
    tokio::spawn(async move {
        let mut jobs = Vec::new();
        while queue.recv_many(&mut jobs, limit).await > 0 {
            wait_for_disk().await;
            loop {
                match write(std::mem::take(&mut jobs)) {
                    ControlFlow::Break(()) => return,
                    ControlFlow::Continue(None) => break,
                    ControlFlow::Continue(Some(pause)) => tokio::time::sleep(pause).await,
                }
                jobs.extend(std::iter::from_fn(|| queue.try_recv().ok()));
            }
        }
    });
}

async fn wait_for_disk() {
    take_time().await;
    while MACHINE.with_borrow(|machine| machine.as_ref().is_some_and(|machine| machine.disk_hangs)) {
        tokio::time::sleep(HANG_CHECK_INTERVAL).await;
    }
}

async fn take_time() {
    let longest = MACHINE.with_borrow(|machine| machine.as_ref().map(|machine| machine.disk_latency));
    tokio::time::sleep(longest.unwrap_or_default().mul_f64(rand::random())).await;
}
