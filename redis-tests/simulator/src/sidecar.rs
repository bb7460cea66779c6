//! A machine with a sidecar, and a supervisor that restarts it.

use std::cell::{Cell, RefCell};
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use forebay_origin::Upstream;
use forebay_platform::SimulatedMachine;
use forebay_port::{BarePort, CacheUrl, PortConfig, PortCounters, Remote};

use crate::clients::OPEN_PORT;
use crate::process::Process;
use crate::system::{self, now};
use crate::trace;

pub(crate) const NAMES: [&str; 3] = ["s1", "s2", "s3"];

/// Enough for all rows.
const LOCAL_MEMORY: usize = 1 << 20;

pub(crate) struct Sidecar {
    pub(crate) name: &'static str,
    pub(crate) paused_until: Cell<Duration>,
    /// Its process is killed, and starts again at this time.
    pub(crate) down_until: Cell<Duration>,
    /// Its clients have seen the database as it was at this time.
    pub(crate) has_shown: Cell<Duration>,
    pub(crate) counters: Arc<PortCounters>,
    nodes: Vec<IpAddr>,
    platform: SimulatedMachine,
    running: RefCell<Option<(Process, Rc<BarePort>)>>,
}

impl Sidecar {
    pub(crate) fn new(name: &'static str, platform: SimulatedMachine, nodes: Vec<IpAddr>) -> Sidecar {
        let (paused_until, down_until, has_shown, counters, running) = Default::default();
        Sidecar { name, paused_until, down_until, has_shown, counters, nodes, platform, running }
    }

    /// Runs a client's request in the process. `None` if the process ends first.
    pub(crate) async fn call<T: 'static>(&self, request: impl AsyncFnOnce(&BarePort) -> T + 'static) -> Option<T> {
        let task = self.running.borrow().as_ref().map(|(process, port)| {
            let port = Rc::clone(port);
            process.spawn(async move { request(&port).await })
        });
        task?.await.ok()
    }

    /// Sends SIGTERM.
    pub(crate) fn terminate(&self) {
        if let Some((process, _)) = &*self.running.borrow() {
            process.terminate();
        }
    }

    pub(crate) fn tick(&self) {
        trace::enter(self.name);
        system::set_offset(0);
        forebay_platform::enter(self.platform.clone());
        let (mut running, is_down) = (self.running.borrow_mut(), now() < self.down_until.get());
        if let Some((process, port)) = running.take_if(|(process, _)| is_down || process.has_exited()) {
            return process.end(port);
        }
        match &mut *running {
            Some((process, _)) if now() < self.paused_until.get() => process.miss_tick(),
            Some((process, _)) => process.tick(),
            None if is_down => {}
            None => *running = Some(self.start()),
        }
    }

    fn start(&self) -> (Process, Rc<BarePort>) {
        let url = |node: &IpAddr| CacheUrl { host: node.to_string(), port: OPEN_PORT, credentials: vec![], tls: None };
        let remote = Remote::new(self.nodes.iter().map(url).collect());
        let port = Rc::new(BarePort::new(PortConfig {
            upstream: Upstream::parse("postgres://app@unused/app").expect("a valid URL"),
            links: Box::new(move || remote.link()),
            tls: None,
            threads: 1,
            max_clients: 1,
            is_sidecar: true,
            local_memory: LOCAL_MEMORY,
            counters: Arc::clone(&self.counters),
        }));
        let own = Rc::clone(&port);
        let process = Process::start(async move |terminating| {
            terminating.run_until_cancelled(own.run()).await;
            own.release_local_copies().await;
        });
        (process, port)
    }
}
