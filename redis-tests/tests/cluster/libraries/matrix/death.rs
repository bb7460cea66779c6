//! All libraries send a small load while one node ends. Errors and waits are figures for the table.
//! A client fails if it reads a wrong value, or if it does not recover while the node stays down.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::thread;
use std::time::{Duration, Instant};

use forebay_redis_tests::cluster::balancer::Balancer;
use forebay_redis_tests::cluster::node::{NodeProcess, TIMEOUT};
use forebay_redis_tests::cluster::nodes::Cluster;
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::stop_on_drop::StopOnDrop;

use super::driver::{Checked, Client, Driver, Fault, Feature, Kind};
use super::{seeds, urls};

/// Threads that share one client.
const THREADS: usize = 3;

/// The pause after a round of SET and GET, and before a failed request is repeated. It keeps the
/// load of all clients within two processors.
const PAUSE: Duration = Duration::from_millis(100);

/// The rounds of each thread before and after the end of the node. Some of so many keys almost
/// surely belong to that node.
const ROUNDS: usize = 20;

/// The load of one client.
struct Load<'a> {
    client: Client<'a>,
    /// The finished rounds of each thread.
    rounds: [AtomicUsize; THREADS],
    seen: Mutex<Seen>,
    _balancer: Balancer,
}

#[derive(Default)]
struct Seen {
    errors: usize,
    /// The texts of the errors, without their requests.
    texts: BTreeSet<String>,
    /// From the first attempt of a request to its success.
    longest_wait: Duration,
    wrong_value: Option<String>,
}

/// Returns the cell of each kind of client of each library.
pub(super) fn run_load_while_first_node_ends<'a>(
    drivers: &'a [Driver],
    cluster: &mut Cluster,
    end: fn(&mut NodeProcess),
) -> Vec<(&'a Driver, Kind, Checked)> {
    let clients = drivers.iter().flat_map(|driver| [(driver, Kind::Plain), (driver, Kind::Cluster)]);
    let opened: Vec<_> = clients.map(|(driver, kind)| (driver, kind, Load::open(driver, kind, cluster))).collect();
    let loads: Vec<&Load<'_>> = opened.iter().filter_map(|(.., load)| load.as_ref().ok()).collect();
    let should_stop = AtomicBool::new(false);
    thread::scope(|scope| {
        let _stop = StopOnDrop::new(&should_stop);
        for (load, thread) in loads.iter().flat_map(|load| (0..THREADS).map(move |thread| (load, thread))) {
            let should_stop = &should_stop;
            scope.spawn(move || load.run(thread, should_stop));
        }
        await_rounds(&loads);
        // The first requests are slow, because they open connections and load classes.
        loads.iter().for_each(|load| load.seen().longest_wait = Duration::ZERO);
        end(&mut cluster.nodes[0]);
        await_rounds(&loads);
        let cell = |load: &Result<Load<'_>, Fault>| load.as_ref().map_err(Fault::clone)?.cell();
        opened.iter().map(|(driver, kind, load)| (*driver, *kind, cell(load))).collect()
    })
}

/// Ends a node by SIGTERM.
pub(super) fn terminate(node: &mut NodeProcess) {
    node.terminate();
    assert!(node.await_end().success(), "{node} does not shut down cleanly");
}

fn await_rounds(loads: &[&Load<'_>]) {
    loads.iter().flat_map(|load| &load.rounds).for_each(|rounds| rounds.store(0, Ordering::Relaxed));
    eventually(TIMEOUT, || loads.iter().all(|load| load.has_finished_rounds()));
}

impl<'a> Load<'a> {
    /// A plain client knows only a load balancer, whose first connection goes to the first node.
    fn open(driver: &'a Driver, kind: Kind, cluster: &Cluster) -> Result<Self, Fault> {
        let balancer = Balancer::before(cluster.addresses());
        let addresses = if kind == Kind::Plain { vec![balancer.address()] } else { seeds(cluster, kind) };
        let client = driver.open(kind, Feature::None, &urls("redis://", addresses))?;
        Ok(Self { client, rounds: Default::default(), seen: Mutex::default(), _balancer: balancer })
    }

    fn run(&self, thread: usize, should_stop: &AtomicBool) {
        for round in 0.. {
            let key = format!("k:{}:{thread}:{round}", self.client.number);
            let Some(_) = self.repeat(|| self.client.set(&key, &key), should_stop) else { return };
            let Some(value) = self.repeat(|| self.client.get(&key), should_stop) else { return };
            if value != key {
                self.seen().wrong_value = Some(format!("{key} is {value:?} after its SET"));
            }
            self.rounds[thread].fetch_add(1, Ordering::Relaxed);
            thread::sleep(PAUSE);
        }
    }

    /// Repeats a request until it succeeds. Returns `None` if the load stops first.
    fn repeat(&self, request: impl Fn() -> Checked, should_stop: &AtomicBool) -> Option<String> {
        let start = Instant::now();
        while !should_stop.load(Ordering::Relaxed) {
            let reply = request();
            let mut seen = self.seen();
            match reply {
                Ok(result) => {
                    seen.longest_wait = seen.longest_wait.max(start.elapsed());
                    return Some(result);
                }
                Err(fault) => seen.count(&fault),
            }
            drop(seen);
            thread::sleep(PAUSE);
        }
        None
    }

    fn has_finished_rounds(&self) -> bool {
        self.rounds.iter().all(|rounds| rounds.load(Ordering::Relaxed) >= ROUNDS)
    }

    fn cell(&self) -> Checked {
        let Seen { errors, texts, longest_wait, wrong_value } = &*self.seen();
        if let Some(wrong_value) = wrong_value {
            return Err(Fault::Failed(wrong_value.clone()));
        }
        if !self.has_finished_rounds() {
            return Err(Fault::Failed(format!("the client does not recover in {TIMEOUT:?}: {texts:?}")));
        }
        // The report prints further lines, and leaves them out of the table.
        let texts: String = texts.iter().map(|text| format!("\n    {text}")).collect();
        Ok(format!("{errors} / {:.1} s{texts}", longest_wait.as_secs_f64()))
    }

    fn seen(&self) -> MutexGuard<'_, Seen> {
        self.seen.lock().expect("no holder panics")
    }
}

impl Seen {
    fn count(&mut self, fault: &Fault) {
        self.errors += 1;
        if let Fault::Failed(why) = fault {
            self.texts.insert(why.split_once(": ").map_or(why.as_str(), |(_request, text)| text).to_owned());
        }
    }
}
