//! A machine with one node, and a supervisor that restarts it.

use std::cell::{Cell, RefCell};
use std::ffi::OsString;
use std::future::{pending, ready};
use std::path::Path;
use std::time::Duration;

use forebay::app::config::{Config, Invocation};
use forebay::app::start::app::App;
use forebay::node::Node;
use forebay_platform::SimulatedMachine;
use futures_util::FutureExt;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use crate::disk::{self, DiskFaults, Remains};
use crate::plan::Plan;
use crate::process::Process;
use crate::system::{self, now};
use crate::{database, run, trace};

/// The least time between the end of a process and the start of the next one.
const RESTART_PAUSE: Duration = Duration::from_millis(20);

pub(crate) struct Machine {
    pub(crate) name: &'static str,
    /// `None` for a machine that has not joined yet.
    pub(crate) starts_at: Cell<Option<Duration>>,
    pub(crate) paused_until: Cell<Duration>,
    /// True if the next shutdown gets a second signal, and so hands no slots over.
    pub(crate) hurries: Cell<bool>,
    /// True if the supervisor does not restart the node.
    pub(crate) retires: Cell<bool>,
    pub(crate) disk: DiskFaults,
    pub(crate) clock_offset: Cell<i64>,
    pub(crate) platform: RefCell<SimulatedMachine>,
    crash: Cell<Option<Remains>>,
    process: RefCell<Option<Process>>,
    node: RefCell<Option<Node>>,
}

impl Machine {
    pub(crate) fn new(name: &'static str, platform: SimulatedMachine) -> Machine {
        let (starts_at, paused_until, hurries, retires, disk, clock_offset, crash, process, node) = Default::default();
        Machine {
            name,
            platform: platform.into(),
            starts_at,
            paused_until,
            hurries,
            retires,
            disk,
            clock_offset,
            crash,
            process,
            node,
        }
    }

    /// The node, unless it has crashed.
    pub(crate) fn node(&self) -> Option<Node> {
        self.node.borrow().clone().filter(|_| self.crash.get().is_none())
    }

    pub(crate) fn crash(&self, remains: Remains, down_for: Duration) {
        self.crash.set(Some(remains.min(self.crash.get().unwrap_or(remains))));
        self.starts_at.set(self.starts_at.get().max(Some(now() + RESTART_PAUSE + down_for)));
        self.paused_until.take();
    }

    /// Sends SIGTERM.
    pub(crate) fn terminate(&self) {
        if let Some(process) = &*self.process.borrow() {
            process.terminate();
        }
    }

    pub(crate) fn tick(&'static self, plan: &Plan) {
        trace::enter(self.name);
        system::set_offset(self.clock_offset.get());
        let disk_hangs = now() < self.disk.hangs_until.get();
        forebay_platform::enter(SimulatedMachine { disk_hangs, ..self.platform.borrow().clone() });
        if let Some(remains) = self.crash.take() {
            disk::crash(Path::new(self.name), remains, || trace::muted(|| self.end()))
                .expect("the directory is writable");
        }
        if self.retires.get() && self.process.borrow().is_none() {
            self.starts_at.take();
        }
        self.disk.apply_to(|| self.tick_process(plan));
        if forebay_platform::take_exit() {
            self.crash(Remains::Written, Duration::ZERO);
        }
    }

    fn tick_process(&'static self, plan: &Plan) {
        match &mut *self.process.borrow_mut() {
            Some(process) if process.has_exited() => self.crash(Remains::Written, Duration::ZERO),
            Some(process) if now() < self.paused_until.get() => process.miss_tick(),
            Some(process) => process.tick(),
            // A node does not start on a full or failing disk, so its supervisor tries again later.
            place if !self.disk.refuses_writes() && self.starts_at.get().is_some_and(|at| at <= now()) => {
                place.insert(self.start(plan)).tick()
            }
            None => {}
        }
    }

    fn start(&'static self, plan: &Plan) -> Process {
        Process::start(|terminating| self.serve(config(self.name, plan), terminating))
    }

    fn end(&self) {
        if let Some(process) = self.process.take() {
            process.end(self.node.take());
        }
    }

    async fn serve(&self, config: Config, terminating: CancellationToken) {
        let began = now();
        let app = match App::start(&config, &Handle::current()).await {
            Ok(app) => app,
            // The disk has failed during the start, so the supervisor tries again later.
            Err(error) if self.disk.failed_at.get() > Some(began) && error.to_string().contains("(os error") => {
                return warn!("the node exits: {error}");
            }
            Err(error) => run::fail(format!("{} does not start: {error}", self.name)),
        };
        self.node.replace(Some(app.node().clone()));
        let mut failure = app.node().member().expect("a member").membership.failure();
        tokio::select! {
            Ok(reason) = failure.wait_for(Option::is_some) => warn!("the node exits: {:?}", *reason),
            () = terminating.cancelled() => {
                let hurry = if self.hurries.take() { ready(()).boxed() } else { pending().boxed() };
                app.drain(config.grace, hurry).await;
            }
        }
    }
}

fn config(name: &str, plan: &Plan) -> Config {
    let line = format!(
        "forebay --advertise {name} --data-dir {name} --threads 1 --http-port off --metrics-port off \
         --maxmemory 0 --maxclients 900 --enable-debug-command yes --insecure {}",
        plan.flags()
    );
    let mut config =
        Invocation::read(line.split_whitespace().map(OsString::from), &|_| None).expect("valid flags").config;
    if plan.has_database {
        database::configure(&mut config, plan);
    }
    config
}
