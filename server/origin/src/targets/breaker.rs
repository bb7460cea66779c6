//! A circuit breaker. After an outage, it lets the number of concurrent queries grow step by step.
//! It is a pure state machine: the time and random numbers are arguments.
//!
//! ```text
//!            failures in a row                  pause over, a probe goes out
//!  Closed ────────────────────▶ Open ────────────────────────────────────▶ HalfOpen
//!    ▲                           ▲ ▲                                         │  │
//!    │ the limit reaches the cap │ └────────────────── failure ──────────────┘  │
//!    │                           │ failure                                      │ success
//!    └──────────────────────── Ramping ◀────────────────────────────────────────┘
//!                  the limit doubles, at most once per `ramp_step`
//! ```
//!
//! The limit is the number of queries that may run at the same time, and the cap is its highest
//! value. A probe opens a connection and pings the database. Each return to `Open` doubles the
//! pause.

use std::time::{Duration, Instant};

use forebay_tasks::Backoff;

/// These limits decide when a database counts as down, and how fast the number of concurrent
/// queries grows after an outage.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct BreakerConfig {
    /// The number of consecutive failures that open the breaker.
    pub failures_to_open: u32,
    /// The pause before the first probe. It doubles each time the breaker opens again before it has
    /// closed.
    pub first_pause: Duration,
    /// The pause never gets longer than this.
    pub longest_pause: Duration,
    /// After an outage, the limit on concurrent queries doubles at most once in this time.
    pub ramp_step: Duration,
}

impl Default for BreakerConfig {
    fn default() -> Self {
        BreakerConfig {
            failures_to_open: 5,
            first_pause: Duration::from_millis(100),
            longest_pause: Duration::from_secs(5),
            ramp_step: Duration::from_millis(200),
        }
    }
}

/// The state of a circuit breaker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BreakerState {
    /// All queries may run, up to the cap on connections.
    Closed,
    /// No query may run.
    Open,
    /// One probe is under way. No other query may run.
    HalfOpen,
    /// Some concurrent queries may run. Their limit grows step by step.
    Ramping,
}

/// The breaker's reply to a request to run a query.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Admission {
    /// The query may run. When it has ended, call [`Breaker::finish`] with this pass.
    Granted(Pass),
    /// The query must wait, because the limit on concurrent queries is reached.
    Busy,
    /// The query must not run, because the database is down.
    Refused,
}

/// The right to run one query. `era` identifies the phase in which the breaker granted it, so that
/// the outcome of a late query does not affect a later phase.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Pass {
    era: u64,
}

/// The outcome of a query, which shows the database's health.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum QueryOutcome {
    /// The database answered, even if the answer was an SQL error.
    Answered,
    /// The database could not be reached, or did not answer.
    Failed,
    /// The query ended without a sign of the database's health.
    Unknown,
}

/// The circuit breaker of one database. It also counts the queries that run there.
#[derive(Debug)]
pub(crate) struct Breaker {
    config: BreakerConfig,
    /// The most concurrent queries, in any state.
    cap: u32,
    phase: Phase,
    /// Rises with every change of phase.
    era: u64,
    /// Queries that run now, including queries from earlier eras.
    running: u32,
    /// Consecutive pauses without a return to `Closed`.
    pauses: u32,
    openings: u64,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Phase {
    Closed { failures: u32 },
    Open { until: Instant },
    HalfOpen,
    Ramping { limit: u32, running: u32, raise_at: Instant },
}

impl Breaker {
    pub(crate) fn new(config: BreakerConfig, cap: u32) -> Self {
        Breaker { config, cap, phase: Phase::Closed { failures: 0 }, era: 0, running: 0, pauses: 0, openings: 0 }
    }

    /// Admits or refuses a query.
    pub(crate) fn admit(&mut self) -> Admission {
        let free = self.running < self.cap;
        match &mut self.phase {
            Phase::Open { .. } | Phase::HalfOpen => return Admission::Refused,
            Phase::Closed { .. } if free => {}
            Phase::Ramping { limit, running, .. } if free && *running < *limit => *running += 1,
            Phase::Closed { .. } | Phase::Ramping { .. } => return Admission::Busy,
        }
        self.running += 1;
        Admission::Granted(Pass { era: self.era })
    }

    /// Admits a probe if the pause of an open breaker is over.
    pub(crate) fn admit_probe(&mut self, now: Instant) -> Option<Pass> {
        let due = matches!(self.phase, Phase::Open { until } if until <= now);
        if !due || self.running >= self.cap {
            return None;
        }
        self.enter(Phase::HalfOpen);
        self.running += 1;
        Some(Pass { era: self.era })
    }

    /// When the next probe is due; `None` unless the breaker is open.
    pub(crate) fn probe_due(&self) -> Option<Instant> {
        match self.phase {
            Phase::Open { until } => Some(until),
            _ => None,
        }
    }

    /// Counts the outcome of a query that has ended. `chance` is a random number from 0 to 1, which
    /// spreads the probes of several nodes.
    pub(crate) fn finish(&mut self, pass: Pass, outcome: QueryOutcome, now: Instant, chance: f64) {
        self.running -= 1;
        if pass.era != self.era {
            return;
        }
        match (&mut self.phase, outcome) {
            (Phase::Closed { failures }, QueryOutcome::Answered) => *failures = 0,
            (Phase::Closed { failures }, QueryOutcome::Failed) => {
                *failures += 1;
                if *failures >= self.config.failures_to_open {
                    self.open(now, chance);
                }
            }
            (Phase::HalfOpen, QueryOutcome::Answered) => {
                self.enter(Phase::Ramping { limit: 1, running: 0, raise_at: now + self.config.ramp_step });
                self.close_at_the_cap();
            }
            (Phase::Ramping { running, .. }, QueryOutcome::Answered) => {
                *running -= 1;
                self.raise_limit(now);
            }
            (Phase::Ramping { running, .. }, QueryOutcome::Unknown) => *running -= 1,
            (Phase::HalfOpen | Phase::Ramping { .. }, _) => self.open(now, chance),
            (Phase::Closed { .. } | Phase::Open { .. }, _) => {}
        }
    }

    /// The current state.
    pub(crate) fn state(&self) -> BreakerState {
        match self.phase {
            Phase::Closed { .. } => BreakerState::Closed,
            Phase::Open { .. } => BreakerState::Open,
            Phase::HalfOpen => BreakerState::HalfOpen,
            Phase::Ramping { .. } => BreakerState::Ramping,
        }
    }

    /// Queries that run now.
    pub(crate) fn running(&self) -> u32 {
        self.running
    }

    /// How many times the breaker has opened.
    pub(crate) fn openings(&self) -> u64 {
        self.openings
    }

    fn open(&mut self, now: Instant, chance: f64) {
        let pause = self.pause(chance);
        self.pauses = self.pauses.saturating_add(1);
        self.openings += 1;
        self.enter(Phase::Open { until: now + pause });
    }

    /// The pause doubles each time the breaker opens without having closed, up to `longest_pause`.
    /// `chance` sets the actual pause to between half of that time and all of it.
    fn pause(&self, chance: f64) -> Duration {
        let backoff = Backoff::new(self.config.first_pause, self.config.longest_pause);
        backoff.after(self.pauses).mul_f64(0.5 + 0.5 * chance.clamp(0.0, 1.0))
    }

    fn raise_limit(&mut self, now: Instant) {
        if let Phase::Ramping { limit, raise_at, .. } = &mut self.phase
            && now >= *raise_at
        {
            *limit = limit.saturating_mul(2);
            *raise_at = now + self.config.ramp_step;
        }
        self.close_at_the_cap();
    }

    fn close_at_the_cap(&mut self) {
        if matches!(self.phase, Phase::Ramping { limit, .. } if limit >= self.cap) {
            self.pauses = 0;
            self.enter(Phase::Closed { failures: 0 });
        }
    }

    fn enter(&mut self, phase: Phase) {
        self.phase = phase;
        self.era += 1;
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const CONFIG: BreakerConfig = BreakerConfig {
        failures_to_open: 3,
        first_pause: Duration::from_millis(100),
        longest_pause: Duration::from_millis(1000),
        ramp_step: Duration::from_millis(50),
    };

    fn granted(breaker: &mut Breaker) -> Pass {
        match breaker.admit() {
            Admission::Granted(pass) => pass,
            other => panic!("{other:?} in {breaker:?}"),
        }
    }

    fn run(breaker: &mut Breaker, outcome: QueryOutcome, now: Instant) {
        let pass = granted(breaker);
        breaker.finish(pass, outcome, now, 1.0);
    }

    fn opened(now: Instant) -> Breaker {
        let mut breaker = Breaker::new(CONFIG, 4);
        (0..3).for_each(|_| run(&mut breaker, QueryOutcome::Failed, now));
        breaker
    }

    #[test]
    fn only_consecutive_failures_open_the_breaker() {
        let now = Instant::now();
        let mut breaker = Breaker::new(CONFIG, 4);
        for outcome in [
            QueryOutcome::Failed,
            QueryOutcome::Failed,
            QueryOutcome::Answered,
            QueryOutcome::Failed,
            QueryOutcome::Failed,
        ] {
            run(&mut breaker, outcome, now);
        }
        assert_eq!(breaker.state(), BreakerState::Closed);
        run(&mut breaker, QueryOutcome::Unknown, now);
        run(&mut breaker, QueryOutcome::Failed, now);
        assert_eq!((breaker.state(), breaker.admit()), (BreakerState::Open, Admission::Refused));
        assert_eq!(breaker.probe_due(), Some(now + CONFIG.first_pause));
    }

    #[test]
    fn one_probe_goes_out_when_the_pause_is_over() {
        let now = Instant::now();
        let mut breaker = opened(now);
        assert_eq!(breaker.admit_probe(now + Duration::from_millis(99)), None);
        let due = now + CONFIG.first_pause;
        assert!(breaker.admit_probe(due).is_some());
        assert_eq!((breaker.state(), breaker.admit()), (BreakerState::HalfOpen, Admission::Refused));
        assert_eq!(breaker.admit_probe(due), None);
    }

    #[test]
    fn pauses_double_and_are_bounded() {
        let mut now = Instant::now();
        let mut breaker = opened(now);
        let mut pauses = Vec::new();
        for _ in 0..6 {
            let due = breaker.probe_due().unwrap();
            pauses.push((due - now).as_millis());
            now = due;
            let probe = breaker.admit_probe(now).unwrap();
            breaker.finish(probe, QueryOutcome::Failed, now, 1.0);
        }
        assert_eq!(pauses, [100, 200, 400, 800, 1000, 1000]);
    }

    #[test]
    fn the_limit_rises_step_by_step_after_an_outage() {
        let mut now = Instant::now() + CONFIG.first_pause;
        let mut breaker = opened(now - CONFIG.first_pause);
        let probe = breaker.admit_probe(now).unwrap();
        breaker.finish(probe, QueryOutcome::Answered, now, 1.0);
        for limit in [1, 2] {
            assert_eq!(breaker.state(), BreakerState::Ramping);
            let passes: Vec<Pass> = (0..limit).map(|_| granted(&mut breaker)).collect();
            assert_eq!(breaker.admit(), Admission::Busy);
            now += CONFIG.ramp_step;
            passes.into_iter().for_each(|pass| breaker.finish(pass, QueryOutcome::Answered, now, 1.0));
        }
        assert_eq!(breaker.state(), BreakerState::Closed);
    }

    #[test]
    fn a_late_failure_of_an_earlier_state_is_ignored() {
        let now = Instant::now();
        let mut breaker = Breaker::new(CONFIG, 4);
        let late = granted(&mut breaker);
        (0..3).for_each(|_| run(&mut breaker, QueryOutcome::Failed, now));
        let due = breaker.probe_due().unwrap();
        breaker.finish(late, QueryOutcome::Failed, due, 1.0);
        assert_eq!(breaker.probe_due(), Some(due));
    }

    #[derive(Debug, Clone)]
    enum Step {
        Admit,
        Probe,
        Finish(usize, QueryOutcome),
        Wait(u64),
    }

    fn step() -> impl Strategy<Value = Step> {
        let outcome =
            prop_oneof![Just(QueryOutcome::Answered), Just(QueryOutcome::Failed), Just(QueryOutcome::Unknown)];
        prop_oneof![
            3 => Just(Step::Admit),
            1 => Just(Step::Probe),
            4 => (any::<usize>(), outcome).prop_map(|(which, outcome)| Step::Finish(which, outcome)),
            1 => (0_u64..300).prop_map(Step::Wait),
        ]
    }

    proptest! {
        #[test]
        fn queries_never_exceed_the_cap_and_the_breaker_can_always_close(
            cap in 1_u32..6, steps in proptest::collection::vec(step(), 0..300), chance in 0.0..1.0_f64
        ) {
            let mut now = Instant::now();
            let mut breaker = Breaker::new(CONFIG, cap);
            let mut passes = Vec::new();
            for step in steps {
                match step {
                    Step::Admit => if let Admission::Granted(pass) = breaker.admit() { passes.push(pass) },
                    Step::Probe => passes.extend(breaker.admit_probe(now)),
                    Step::Finish(_, _) if passes.is_empty() => {}
                    Step::Finish(which, outcome) => {
                        let pass = passes.swap_remove(which % passes.len());
                        breaker.finish(pass, outcome, now, chance);
                    }
                    Step::Wait(millis) => now += Duration::from_millis(millis),
                }
                prop_assert_eq!(breaker.running() as usize, passes.len());
                prop_assert!(breaker.running() <= cap);
                if let Some(due) = breaker.probe_due() {
                    prop_assert!(due <= now + CONFIG.longest_pause);
                }
            }
            passes.drain(..).for_each(|pass| breaker.finish(pass, QueryOutcome::Answered, now, chance));
            for _ in 0..20 {
                now += CONFIG.longest_pause;
                let probe = breaker.admit_probe(now);
                let query = match breaker.admit() { Admission::Granted(pass) => Some(pass), _ => None };
                let passes = probe.into_iter().chain(query);
                passes.for_each(|pass| breaker.finish(pass, QueryOutcome::Answered, now, chance));
            }
            prop_assert_eq!(breaker.state(), BreakerState::Closed);
        }
    }
}
