//! Runs seeds on all cores. Each gets a new process, so that no static state links two of them.

use std::process::{Command, Stdio};
use std::sync::Mutex;

use clap::ValueEnum;
use indicatif::{ProgressBar, ProgressStyle};

use crate::mutations::Mutation;
use crate::run::{Case, Report};
use crate::system::cpu_time;

/// True if no case has a violation, except that each case without a guard must notice that.
pub(crate) fn run(cases: impl Iterator<Item = Case> + Send, twice: bool) -> bool {
    let (mut total, mut runs, mut failed) = (Report::default(), 0, 0);
    run_while(cases, twice, |case, report| {
        runs += 1;
        total.faults += report.faults + report.glitches;
        total.glitches += report.glitches;
        total.requests += report.requests;
        total.simulated += report.simulated;
        let problem = match (report.violation, case.without) {
            (None, Some(_)) => Some("the missing guard is not noticed".to_owned()),
            (violation, without) => violation.filter(|violation| without.is_none_or(|it| !it.explains(violation))),
        };
        if let Some(problem) = problem {
            print(case, &problem);
            failed += 1;
        }
        true
    });
    let Report { faults, glitches, requests, simulated, .. } = total;
    let rate = 60.0 * (faults << u8::from(twice)) as f64 / cpu_time(libc::RUSAGE_CHILDREN).as_secs_f64();
    println!(
        "{failed} of {runs} runs have a violation{}. {faults} faults ({glitches} of them glitches) and {requests} \
         answered requests in {simulated:.0?} of simulated time, {rate:.0} faults per CPU minute",
        if twice { " or two different traces" } else { "" }
    );
    failed == 0
}

/// True if a case notices the missing guard, and none has another violation.
pub(crate) fn search(cases: impl Iterator<Item = Case> + Send, mutation: &'static Mutation) -> bool {
    let (mut tried, mut found, mut has_failed) = (Vec::new(), Vec::new(), false);
    run_while(cases.map(|case| Case { without: Some(mutation), ..case }), false, |case, report| {
        tried.extend((!report.is_skipped).then_some(case.seed));
        match report.violation {
            Some(violation) if mutation.explains(&violation) => found.push((case.seed, violation)),
            Some(violation) => {
                print(case, &violation);
                has_failed = true;
            }
            None => {}
        }
        found.is_empty()
    });
    let guard = mutation.guard.as_str();
    let Some((seed, violation)) = found.into_iter().min() else {
        println!("without {guard}: not noticed. {} seeds had settings that need it. Try more --seeds", tried.len());
        return false;
    };
    let run = tried.iter().filter(|tried| **tried <= seed).count();
    println!("without {guard}: noticed in run {run}, by seed {seed}: {}", violation.lines().next().unwrap_or_default());
    !has_failed
}

/// True if the case has no violation.
pub(crate) fn replay(case: Case, shows_requests: bool) -> bool {
    let Report { violation, faults, glitches, requests, digest, is_skipped, .. } =
        simulate(case, shows_requests, std::io::stdout().into());
    if is_skipped {
        println!("the settings of seed {} don't need this guard. Leave the seed out to search for one", case.seed);
        return false;
    }
    println!(
        "seed {}: {faults} faults, {glitches} glitches, {requests} answered requests, trace {digest:016x}",
        case.seed
    );
    println!("{}", violation.as_ref().map_or("no violation".to_owned(), |it| format!("VIOLATION: {it}")));
    violation.is_none()
}

/// Begins no further case once `take` has returned false.
fn run_while(cases: impl Iterator<Item = Case> + Send, twice: bool, take: impl FnMut(Case, Report) -> bool + Send) {
    let style = ProgressStyle::with_template("{bar:30} {pos}/{len} runs, {eta} left").expect("a template");
    let bar = ProgressBar::new(cases.size_hint().0 as u64).with_style(style);
    let shared = Mutex::new((Some(cases), take));
    let lock = || shared.lock().expect("no thread panics");
    let work = || {
        for case in std::iter::from_fn(|| lock().0.as_mut()?.next()) {
            let (report, (cases, take)) = (check(case, twice), &mut *lock());
            bar.inc(1);
            if !bar.suspend(|| take(case, report)) {
                *cases = None;
            }
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(work);
        }
    });
    bar.finish_and_clear();
}

fn print(case: Case, violation: &str) {
    let program = std::env::args().next().unwrap_or_default();
    println!("seed {}: {violation}\n  replay: {program} {}", case.seed, arguments(case).join(" "));
}

fn arguments(Case { seed, scene, has_power_failures, without }: Case) -> Vec<String> {
    let scene = scene.and_then(|scene| Some(format!("--scene={}", scene.to_possible_value()?.get_name())));
    let without = without.map(|mutation| format!("--without={}", mutation.guard.as_str()));
    let power_failures = has_power_failures.then(|| "--power-failures".to_owned());
    [format!("--seed={seed}")].into_iter().chain(scene).chain(power_failures).chain(without).collect()
}

fn check(case: Case, twice: bool) -> Report {
    let mut report = simulate(case, false, Stdio::null());
    if twice && simulate(case, false, Stdio::null()).digest != report.digest {
        report.violation = Some("two runs have different traces".to_owned());
    }
    report
}

fn simulate(case: Case, shows_requests: bool, trace: Stdio) -> Report {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let mut command = Command::new("/proc/self/exe");
    command.arg("--here").args(arguments(case)).args(shows_requests.then_some("--requests"));
    let output = command.current_dir(&directory).stderr(trace).output().expect("the simulator starts");
    let violation = Some(format!("the simulation has ended with {}", output.status));
    serde_json::from_slice(&output.stdout).unwrap_or(Report { violation, ..Report::default() })
}
