//! Counts the instructions and allocations of a request, by running the real server under
//! valgrind's callgrind.
//!
//! The counts differ by a fraction of a per cent between runs, even on a busy machine. Each
//! measurement subtracts the counts of a run with few requests from those of a run with many. This
//! removes the cost of connecting.

use std::fs;
use std::io;
use std::path::PathBuf;

use crate::contender::{Contender, Kind};
use crate::failure::Failure;
use crate::load::driver::Driver;
use crate::load::keys::Spread;
use crate::load::tape::Tape;
use crate::load::workload::{Dataset, Workload};
use crate::wire;

/// The handler of `CONFIG RESETSTAT`. When it is called, callgrind writes its counts to a file and
/// starts again from zero. Handlers are called through pointers, so the compiler cannot inline this
/// function, and callgrind finds it by its name.
const MARK: &str = "forebay::command::*config::reset_statistics*";

/// The allocation functions of Rust, for any allocator.
const ALLOCATING: [&str; 3] = ["__rust_alloc", "__rust_alloc_zeroed", "__rust_realloc"];

/// The number of keys. It can be small, because instruction counts do not depend on the processor's
/// caches.
const KEYS: usize = 1000;

/// The cost of one request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Cost {
    pub(crate) instructions: f64,
    /// Calls of the allocation functions.
    pub(crate) allocations: f64,
}

/// The requests to count.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Setup {
    pub(crate) workload: Workload,
    pub(crate) pipeline: usize,
    pub(crate) value_bytes: usize,
    /// The number of requests over which the cost is averaged.
    pub(crate) requests: usize,
}

/// A Forebay with one worker under callgrind.
pub(crate) struct Counter {
    contender: Contender,
    marks: u32,
}

/// The counts between two calls of [`MARK`], or of a whole process.
#[derive(Clone, Copy, Default)]
struct Count {
    instructions: u64,
    allocations: u64,
}

impl Counter {
    /// Starts the server, which takes seconds.
    pub(crate) fn start(kind: &Kind) -> Result<Counter, Failure> {
        let flags = ["--separate-threads=yes".to_owned(), format!("--dump-before={MARK}")];
        let contender = start_counted(kind, &flags)?;
        // Under valgrind many commands are slow and would fill the slow log.
        wire::disable_slow_log(contender.address()).map_err(Failure::Statistics)?;
        wire::disable_defragmentation(contender.address()).map_err(Failure::Statistics)?;
        Ok(Counter { contender, marks: 0 })
    }

    /// The cost of a request on the worker thread.
    pub(crate) fn cost(&mut self, setup: &Setup) -> Result<Cost, Failure> {
        self.contender.load_dataset(&setup.dataset())?;
        let [few, many] = setup.tapes(&self.contender);
        // The first run also creates buffers and tables that later runs use again.
        self.count(&few, setup.pipeline)?;
        let base = self.count(&few, setup.pipeline)?;
        let count = self.count(&many, setup.pipeline)?;
        Ok(count.per_request_over(base, many.len() - few.len()))
    }

    fn count(&mut self, tape: &Tape, pipeline: usize) -> Result<Count, Failure> {
        self.mark()?;
        run_through(&self.contender, tape, pipeline)?;
        self.mark()
    }

    /// Makes the server call [`MARK`], and returns the counts since the previous call.
    fn mark(&mut self) -> Result<Count, Failure> {
        wire::reset_statistics(self.contender.address()).map_err(Failure::Statistics)?;
        self.marks += 1;
        // Only the worker thread calls the handler, so only its counts are written.
        let name = format!("callgrind.{}.{}-", self.contender.pid(), self.marks);
        read_counts(&self.contender, &name)
    }
}

/// The cost of a request to a server that lacks the function [`MARK`]. The server runs twice, with
/// few and with many requests, and the cost follows from the difference. All its threads are
/// counted together.
pub(crate) fn cost_by_difference(kind: &Kind, setup: &Setup) -> Result<Cost, Failure> {
    let [few, many] = [0, 1].map(|which| count_process(kind, setup, which));
    let ((few, few_requests), (many, many_requests)) = (few?, many?);
    Ok(many.per_request_over(few, many_requests - few_requests))
}

fn count_process(kind: &Kind, setup: &Setup, which: usize) -> Result<(Count, usize), Failure> {
    let mut contender = start_counted(kind, &[])?;
    wire::disable_slow_log(contender.address()).map_err(Failure::Statistics)?;
    contender.load_dataset(&setup.dataset())?;
    let tape = &setup.tapes(&contender)[which];
    run_through(&contender, tape, setup.pipeline)?;
    let pid = contender.pid();
    contender.end();
    Ok((read_counts(&contender, &format!("callgrind.{pid}"))?, tape.len()))
}

impl Setup {
    fn dataset(&self) -> Dataset {
        Dataset { kind: self.workload.kind(), value_bytes: self.value_bytes, keys: KEYS }
    }

    /// Records the requests of two runs. The first has few requests, enough for four pipelines. The
    /// second has `requests` more than the first.
    fn tapes(&self, contender: &Contender) -> [Tape; 2] {
        let few = 4 * self.pipeline;
        [few, few + self.requests]
            .map(|requests| Tape::record(self.workload, contender.wire(), &self.dataset(), Spread::Uniform, requests))
    }
}

impl Count {
    fn per_request_over(self, base: Count, requests: usize) -> Cost {
        let each = |count: u64, base: u64| (count as f64 - base as f64) / requests as f64;
        Cost {
            instructions: each(self.instructions, base.instructions),
            allocations: each(self.allocations, base.allocations),
        }
    }
}

fn start_counted(kind: &Kind, flags: &[String]) -> Result<Contender, Failure> {
    // Without --vgdb=no, a killed valgrind leaves pipes in the temporary directory.
    let fixed = ["valgrind", "--tool=callgrind", "--vgdb=no", "--callgrind-out-file=callgrind.%p"];
    let mut runner = fixed.map(str::to_owned).to_vec();
    runner.extend_from_slice(flags);
    Ok(Contender::start_under("a server under callgrind", kind, &runner)?)
}

fn run_through(contender: &Contender, tape: &Tape, pipeline: usize) -> Result<(), Failure> {
    Ok(Driver::connect(contender.address(), contender.wire(), 1, pipeline, tape)?.run_through()?)
}

/// Adds up the counts of the files in the server's directory whose names begin with `name`.
fn read_counts(contender: &Contender, name: &str) -> Result<Count, Failure> {
    let unreadable = |error| Failure::NotCounted { error };
    let mut sum = Count::default();
    let mut files = 0;
    for entry in fs::read_dir(contender.process.directory()).map_err(unreadable)? {
        let path: PathBuf = entry.map_err(unreadable)?.path();
        if path.file_name().is_some_and(|file| file.to_string_lossy().starts_with(name)) {
            let text = fs::read(&path).map_err(unreadable)?;
            let count = count_of(&String::from_utf8_lossy(&text));
            sum.instructions += count.instructions;
            sum.allocations += count.allocations;
            files += 1;
        }
    }
    match files {
        0 => Err(unreadable(io::ErrorKind::NotFound.into())),
        _ => Ok(sum),
    }
}

/// Parses callgrind's format (valgrind's manual, "Callgrind Format Specification"). `totals:` has
/// the instructions. A line `cfn=(ID) NAME` stands for a called function. The name is missing when
/// the same ID occurs again. The next line, `calls=`, has the number of calls.
fn count_of(text: &str) -> Count {
    let mut count = Count::default();
    let mut allocating = Vec::new();
    let mut callee = "";
    for line in text.lines() {
        if let Some(totals) = line.strip_prefix("totals: ") {
            count.instructions = totals.trim().parse().unwrap_or(0);
        } else if let Some(function) = line.strip_prefix("cfn=").or_else(|| line.strip_prefix("fn=")) {
            let (id, name) = function.split_once(' ').unwrap_or((function, ""));
            if ALLOCATING.contains(&name.rsplit("::").next().unwrap_or_default()) {
                allocating.push(id);
            }
            callee = id;
        } else if let Some(calls) = line.strip_prefix("calls=")
            && allocating.contains(&callee)
        {
            count.allocations += calls.split(' ').next().and_then(|calls| calls.parse().ok()).unwrap_or(0);
        }
    }
    count
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allocations_are_counted_even_where_only_the_id_is_given() {
        let text = "version: 1\ntotals: 120\n\nfn=(1) main\n1 5\ncfn=(2) __rustc::__rust_alloc\ncalls=3 7\n1 10\n\
                    cfn=(3) __rustc::__rust_dealloc\ncalls=4 7\n1 10\ncfn=(2)\ncalls=2 9\n1 4\nfn=(2)\n1 1\n";
        let count = count_of(text);
        assert_eq!((count.instructions, count.allocations), (120, 5));
    }
}
