//! Runs seeds on all cores. Each gets a new process, so that no static state links two of them.

use std::ops::Range;
use std::process::{Command, Stdio};
use std::sync::{Mutex, mpsc};
use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};

use crate::Options;
use crate::run::Report;

/// True if no seed has a violation or, with a guard off, if one has.
pub(crate) fn run(seeds: Range<u64>, options: &Options) -> bool {
    let style = ProgressStyle::with_template("{bar:30} {pos}/{len} seeds, {msg}, {eta} left").expect("a template");
    let bar = ProgressBar::new(seeds.end - seeds.start).with_style(style);
    let (first, seeds, (results, reports)) = (seeds.start, Mutex::new(seeds), mpsc::channel());
    let (mut total, mut failed) = (Report::default(), 0);
    let program = std::env::args().next().unwrap_or_default();
    let next = || seeds.lock().expect("no thread panics").next();
    std::thread::scope(|scope| {
        for results in std::iter::repeat_n(results, std::thread::available_parallelism().map_or(1, usize::from)) {
            scope.spawn(move || {
                std::iter::from_fn(next).try_for_each(|seed| results.send((seed, check(seed, options))))
            });
        }
        for (seed, report) in reports {
            total.faults += report.faults;
            total.requests += report.requests;
            total.simulated += report.simulated;
            bar.set_message(format!("{} faults", total.faults));
            bar.inc(1);
            let Some(violation) = report.violation else { continue };
            bar.suspend(|| println!("seed {seed}: {violation}\n  replay: {program} --seed {seed}{}", guard(options)));
            failed += 1;
            if options.without.is_some() {
                *seeds.lock().expect("no thread panics") = 0..0;
            }
        }
    });
    let (count, Report { faults, requests, simulated, .. }) = (bar.position(), total);
    let rate = 60.0 * (faults << u8::from(options.twice)) as f64 / cpu_time().as_secs_f64();
    bar.finish_and_clear();
    println!(
        "{count} seeds from {first}{}: {failed} with a violation. {faults} faults and {requests} answered requests in \
         {simulated:.0?} of simulated time, {rate:.0} faults per CPU minute",
        guard(options)
    );
    (failed > 0) == options.without.is_some()
}

/// True if the seed has no violation.
pub(crate) fn replay(seed: u64, options: &Options) -> bool {
    let Report { violation, faults, requests, digest, .. } = simulate(seed, options, std::io::stdout().into());
    println!("seed {seed}: {faults} faults, {requests} answered requests, trace {digest:016x}");
    println!("{}", violation.as_deref().unwrap_or("no violation"));
    violation.is_none()
}

fn guard(options: &Options) -> String {
    options.without.as_ref().map(|guard| format!(" --without {guard}")).unwrap_or_default()
}

fn check(seed: u64, options: &Options) -> Report {
    let mut report = simulate(seed, options, Stdio::null());
    if options.twice && simulate(seed, options, Stdio::null()).digest != report.digest {
        report.violation = Some("two runs have different traces".to_owned());
    }
    report
}

fn simulate(seed: u64, options: &Options, trace: Stdio) -> Report {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let mut command = Command::new("/proc/self/exe");
    command.args(["--here", "--seed", &seed.to_string()]).args(options.requests.then_some("--requests"));
    command.args(options.without.iter().flat_map(|guard| ["--without", guard]));
    let output = command.current_dir(&directory).stderr(trace).output().expect("the simulator starts");
    let violation = Some(format!("the simulation has ended with {}", output.status));
    serde_json::from_slice(&output.stdout).unwrap_or(Report { violation, ..Report::default() })
}

/// The CPU time of all simulations so far.
fn cpu_time() -> Duration {
    // SAFETY: the struct has only numbers, and the call only fills it.
    let usage = unsafe {
        let mut usage: libc::rusage = std::mem::zeroed();
        libc::getrusage(libc::RUSAGE_CHILDREN, &mut usage);
        usage
    };
    [usage.ru_utime, usage.ru_stime]
        .map(|time| Duration::new(time.tv_sec as u64, time.tv_usec as u32 * 1000))
        .iter()
        .sum()
}
