//! One seed: the cluster forms, suffers faults under load, and must heal.

use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::time::Duration;

use forebay_platform::SimulatedMachine;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tracing::info;
use turmoil::Sim;

use crate::clients::Clients;
use crate::database::{self, Database};
use crate::faults::Faults;
use crate::machine::Machine;
use crate::mutations::Mutation;
use crate::network::{self, LATENCY, Links};
use crate::plan::{NAMES, Plan};
use crate::promise::Promise;
use crate::scenes::Scene;
use crate::sidecar::{self, Sidecar};
use crate::system::{self, TICK, now, one_of};
use crate::{operator, trace};

/// The host of the clients and of the operator.
const OUTSIDE: &str = "sim";

/// The time during which faults begin.
const STORM: Duration = Duration::from_secs(20);

/// The time in which a cluster without faults must settle. It is shorter than the minute after
/// which the cluster gives a member up.
const HEALING: Duration = Duration::from_secs(40);

/// The CPU time after which a run counts as an endless loop.
const LONGEST_RUN: Duration = Duration::from_secs(600);

/// Unoptimized futures are large.
const STACK_BYTES: usize = 64 << 20;

pub(crate) const DISK_LATENCY: Duration = Duration::from_millis(2);

thread_local! {
    pub(crate) static REPORT: RefCell<Report> = RefCell::default();
}

/// All that decides a run.
#[derive(Clone, Copy)]
pub(crate) struct Case {
    pub(crate) seed: u64,
    pub(crate) scene: Option<Scene>,
    pub(crate) has_power_failures: bool,
    pub(crate) without: Option<&'static Mutation>,
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Report {
    pub(crate) violation: Option<String>,
    /// True if the guard that is off does not matter in the seed's plan.
    pub(crate) is_skipped: bool,
    pub(crate) faults: u64,
    pub(crate) glitches: u64,
    /// The requests that got a reply other than an error.
    pub(crate) requests: u64,
    pub(crate) simulated: Duration,
    pub(crate) digest: u64,
}

pub(crate) struct World {
    pub(crate) plan: Plan,
    pub(crate) machines: Vec<Machine>,
    pub(crate) sidecars: Vec<Sidecar>,
    pub(crate) links: RefCell<Links>,
    pub(crate) database: RefCell<Database>,
    pub(crate) promise: RefCell<Promise>,
    pub(crate) clock_jumped_at: Cell<Duration>,
    /// The times of the faults in which an owner or its disk can fall behind.
    pub(crate) failures: RefCell<Vec<Range<Duration>>>,
}

impl World {
    /// The machines that belong to the cluster, even if they are down.
    pub(crate) fn members(&self) -> Vec<&Machine> {
        self.machines.iter().filter(|machine| machine.starts_at.get().is_some()).collect()
    }

    pub(crate) fn any_member(&self) -> &Machine {
        one_of(&self.members())
    }

    pub(crate) fn set_clock(&self, machine: &Machine, offset_ms: i64) {
        info!("the clock of {} is off by {offset_ms} ms", machine.name);
        machine.clock_offset.set(offset_ms);
        self.clock_jumped_at.set(now());
    }
}

/// Runs a seed, prints its [`Report`], and exits.
pub(crate) fn run(case: Case, shows_requests: bool) -> ! {
    let simulation = move || {
        std::panic::set_hook(Box::new(|panic| fail(panic.to_string())));
        system::start(case.seed);
        let draw = if case.has_power_failures { Plan::draw_with_power_failures } else { Plan::draw };
        let plan = case.scene.map_or_else(draw, Scene::plan);
        if case.scene.is_none() && case.without.is_some_and(|mutation| !(mutation.matters_in)(&plan)) {
            REPORT.with_borrow_mut(|report| report.is_skipped = true);
            end(None);
        }
        trace::start(shows_requests);
        simulate(plan, case);
    };
    std::thread::Builder::new().stack_size(STACK_BYTES).spawn(simulation).expect("a thread");
    while system::cpu_time(libc::RUSAGE_SELF) < LONGEST_RUN {
        std::thread::sleep(Duration::from_secs(1));
    }
    fail("a task keeps the simulated time from passing")
}

/// Ends the run with a violation.
pub(crate) fn fail(violation: impl ToString) -> ! {
    end(Some(violation.to_string()))
}

fn end(violation: Option<String>) -> ! {
    let report = Report { violation, simulated: now(), digest: trace::digest(), ..REPORT.take() };
    println!("{}", serde_json::to_string(&report).unwrap_or_default());
    // SAFETY: the call has no conditions. Unlike `exit`, it drops no thread-local that is in use.
    unsafe { libc::_exit(0) }
}

fn simulate(plan: Plan, case: Case) {
    let mut builder = turmoil::Builder::new();
    builder.rng_seed(rand::random()).tick_duration(TICK).simulation_duration(Duration::MAX);
    let mut sim = builder.max_message_latency(LATENCY).tcp_capacity(1024).build();
    sim.set_message_latency_curve(2.0);
    let names = if plan.has_spares { &NAMES[..] } else { &NAMES[..=plan.nodes] };
    let machines = names.iter().map(|name| Machine::new(name, add_kernel(&mut sim, name))).collect();
    let nodes = Vec::from_iter(NAMES[..plan.nodes].iter().map(|name| sim.lookup(*name)));
    let names = sidecar::NAMES[..plan.sidecars].iter();
    let sidecars = names.map(|name| Sidecar::new(name, add_kernel(&mut sim, name), nodes.clone())).collect();
    let (links, database, promise, clock_jumped_at, failures) = Default::default();
    let world: &World =
        Box::leak(Box::new(World { plan, machines, sidecars, links, database, promise, clock_jumped_at, failures }));
    if world.plan.has_database {
        sim.client(database::HOST, database::serve(world));
    }
    let (sockets, calls) = mpsc::unbounded_channel();
    sim.client(OUTSIDE, async move {
        tokio::task::spawn_local(direct(world, case));
        network::kernel(calls).await
    });
    loop {
        trace::enter(OUTSIDE);
        system::set_offset(0);
        forebay_platform::enter(SimulatedMachine {
            sockets: sockets.clone(),
            disk_latency: DISK_LATENCY,
            disk_hangs: false,
        });
        world.promise.borrow_mut().observe(world);
        world.links.borrow_mut().apply(&sim);
        sim.step().expect("no host fails");
        system::advance_to(sim.elapsed());
        for machine in &world.machines {
            machine.tick(&world.plan);
        }
        for sidecar in &world.sidecars {
            sidecar.tick();
        }
    }
}

fn add_kernel(sim: &mut Sim<'_>, name: &str) -> SimulatedMachine {
    let (sockets, calls) = mpsc::unbounded_channel();
    sim.client(name, network::kernel(calls));
    SimulatedMachine { sockets, disk_latency: DISK_LATENCY, disk_hangs: false }
}

async fn direct(world: &'static World, case: Case) {
    info!("{:?}", world.plan);
    for machine in &world.machines[..world.plan.nodes] {
        machine.starts_at.set(Some(system::millis(0..200)));
    }
    settle(world).await;
    let clients = Clients::start(world, case.without.map(|mutation| mutation.guard)).await;
    let mut faults = Faults::new(world);
    match case.scene {
        Some(scene) => scene.play(world, clients, &mut faults).await,
        None => faults.storm(STORM).await,
    }
    let faults = faults.ended().await;
    info!("the faults have ended");
    clients.stop().await;
    operator::undrain_all(world).await;
    settle(world).await;
    clients.check(&faults).await;
    end(None)
}

pub(crate) async fn settle(world: &World) {
    let settling = async {
        while !world.promise.borrow().is_steady() {
            sleep(TICK).await;
        }
    };
    if timeout(HEALING, settling).await.is_err() {
        fail(format!("the cluster does not heal: {}", world.promise.borrow()));
    }
}
