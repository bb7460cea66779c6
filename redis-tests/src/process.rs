//! Server processes of tests: their output goes to a file, and they are killed by pid on drop.

use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use std::{fmt, fs, io, thread};

pub use forebay_test_postgres::ports::free_ports;
pub use rustix::process::Signal;
use rustix::process::{Pid, kill_process};
use tempfile::TempDir;

/// Time limit from the start of a process until it is ready. An unoptimized node under callgrind
/// needs more than 20 seconds on a busy machine.
const START_LIMIT: Duration = Duration::from_secs(60);

/// Time limit from SIGTERM until a process has ended, and from SIGSTOP until its threads have
/// stopped.
const END_LIMIT: Duration = Duration::from_secs(20);

/// The shortest and the longest pause between two checks of a condition.
const POLL: Duration = Duration::from_millis(5);
const LONGEST_POLL: Duration = Duration::from_millis(100);

/// The number of attempts to start a process. An attempt can fail because another process takes a
/// free port before the server binds it.
const START_ATTEMPTS: usize = 3;

/// A running process with a directory of its own. Dropping this value kills the process and removes
/// the directory.
///
/// If the test panics, the process's output is printed on drop.
pub struct ServerProcess {
    name: &'static str,
    child: Child,
    directory: TempDir,
}

/// The reason why a process did not become ready.
#[derive(Debug)]
pub enum StartError {
    /// The program could not be run at all.
    Spawn { program: PathBuf, error: io::Error },
    /// The process ended before it was ready.
    Ended { name: &'static str, output: String },
    /// The process runs but did not become ready in time.
    Late { name: &'static str, output: String },
}

impl ServerProcess {
    /// Starts a process and waits until `is_ready` holds.
    ///
    /// `command` is called again for each attempt, with the process's directory, so that every
    /// attempt can use other ports.
    pub fn start<T>(
        name: &'static str,
        mut command: impl FnMut(&Path) -> (Command, T),
        is_ready: impl Fn(&T) -> bool,
    ) -> Result<(Self, T), StartError> {
        let mut attempts = 1;
        loop {
            let directory = TempDir::new().expect("a temporary directory");
            let (command, details) = command(directory.path());
            let mut process = Self::spawn(name, command, directory)?;
            match process.wait_until(|| is_ready(&details)) {
                Ok(()) => return Ok((process, details)),
                Err(StartError::Ended { .. }) if attempts < START_ATTEMPTS => attempts += 1,
                Err(error) => return Err(error),
            }
        }
    }

    fn spawn(name: &'static str, mut command: Command, directory: TempDir) -> Result<Self, StartError> {
        let output = File::create(output_path(directory.path())).expect("a file for the output");
        let errors = output.try_clone().expect("a second handle to the output");
        let child = command
            .current_dir(directory.path())
            .stdin(Stdio::null())
            .stdout(output)
            .stderr(errors)
            .spawn()
            .map_err(|error| StartError::Spawn { program: command.get_program().into(), error })?;
        Ok(Self { name, child, directory })
    }

    fn wait_until(&mut self, is_ready: impl Fn() -> bool) -> Result<(), StartError> {
        let deadline = Instant::now() + START_LIMIT;
        while Instant::now() < deadline {
            if self.has_ended() {
                return Err(StartError::Ended { name: self.name, output: self.output() });
            }
            if is_ready() {
                return Ok(());
            }
            thread::sleep(POLL);
        }
        Err(StartError::Late { name: self.name, output: self.output() })
    }

    /// The output so far, stdout and stderr together.
    pub fn output(&self) -> String {
        fs::read(output_path(self.directory.path()))
            .map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
            .unwrap_or_default()
    }

    /// The process's working directory.
    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// The process id.
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// True if the process has ended.
    pub fn has_ended(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(Some(_)))
    }

    /// The exit code, or `None` while the process runs and after a signal ended it.
    pub fn exit_code(&mut self) -> Option<i32> {
        self.child.try_wait().ok()??.code()
    }

    /// The resident memory of the process in bytes.
    ///
    /// # Panics
    /// When the process has ended.
    pub fn resident_bytes(&self) -> u64 {
        if cfg!(target_os = "linux") {
            self.status_bytes("VmRSS:")
        } else {
            ps(self.id(), "rss").parse::<u64>().expect("the process runs") * 1024
        }
    }

    /// The part of [`resident_bytes`](Self::resident_bytes) that is mapped from files: the code of
    /// the program and of its libraries.
    ///
    /// # Panics
    /// When the process has ended.
    pub fn resident_code_bytes(&self) -> u64 {
        self.status_bytes("RssFile:")
    }

    /// The highest [`resident_bytes`](Self::resident_bytes) since the start or the last
    /// [`reset_peak`](Self::reset_peak).
    ///
    /// # Panics
    /// When the process has ended.
    pub fn peak_resident_bytes(&self) -> u64 {
        self.status_bytes("VmHWM:")
    }

    /// Resets the peak of the resident memory (proc(5), `clear_refs`).
    ///
    /// # Panics
    /// When the process has ended.
    pub fn reset_peak(&self) {
        fs::write(format!("/proc/{}/clear_refs", self.id()), "5").expect("the process runs, on Linux");
    }

    /// The processor time of the process's threads, as the scheduler counts it. Threads that have
    /// ended are not included.
    ///
    /// # Panics
    /// When the process has ended.
    pub fn processor_time(&self) -> Duration {
        processor_time(self.id())
    }

    fn status_bytes(&self, field: &str) -> u64 {
        let status = fs::read_to_string(format!("/proc/{}/status", self.id())).expect("the process runs, on Linux");
        let line = status.lines().find_map(|line| line.strip_prefix(field)).expect("a field of /proc/PID/status");
        let kib: u64 = line.trim().trim_end_matches(" kB").parse().expect("a number of kB");
        kib * 1024
    }

    /// Stops all threads of the process with SIGSTOP.
    ///
    /// # Panics
    /// When a thread does not stop.
    pub fn pause(&self) {
        let _ended = send_signal(self.id(), Signal::STOP);
        assert!(eventually(END_LIMIT, || is_stopped(self.id())), "{} does not stop", self.name);
    }

    /// Continues the process after [`Self::pause`].
    pub fn resume(&self) {
        let _ended = send_signal(self.id(), Signal::CONT);
    }

    /// Sends SIGTERM without waiting for the end.
    pub fn terminate(&self) {
        let _ended = send_signal(self.id(), Signal::TERM);
    }

    /// Waits for the end of the process. False if it still runs after the time limit.
    pub fn ends(&mut self) -> bool {
        eventually(END_LIMIT, || self.has_ended())
    }
}

/// Sends a signal to a process.
///
/// # Errors
/// When there is no such process.
pub fn send_signal(process: u32, signal: Signal) -> io::Result<()> {
    let pid = i32::try_from(process).ok().and_then(Pid::from_raw).ok_or(io::ErrorKind::InvalidInput)?;
    Ok(kill_process(pid, signal)?)
}

/// The arguments of a process as other users see them, separated by spaces.
///
/// # Panics
/// When they cannot be read.
pub fn listed_arguments(process: u32) -> String {
    if cfg!(target_os = "linux") {
        fs::read_to_string(format!("/proc/{process}/cmdline")).expect("the process runs").replace('\0', " ")
    } else {
        ps(process, "args")
    }
}

/// A column of ps(1), or nothing if there is no such process. macOS has no /proc, and a minimal
/// Linux has no `ps`.
fn ps(process: u32, column: &str) -> String {
    let mut ps = Command::new("ps");
    ps.args(["-ww", "-o", &format!("{column}="), "-p", &process.to_string()]).env("LC_ALL", "C");
    String::from_utf8_lossy(&ps.output().expect("ps can be run").stdout).trim().to_owned()
}

/// True if SIGSTOP has stopped all threads of a process. The threads stop some time after the
/// signal was sent. False if there is no such process.
pub(crate) fn is_stopped(process: u32) -> bool {
    let states = states(process);
    !states.is_empty() && states.iter().all(|state| *state == 'T')
}

/// The states of all threads of a process, as in proc(5). Empty if there is no such process.
pub(crate) fn states(process: u32) -> Vec<char> {
    if !cfg!(target_os = "linux") {
        return ps(process, "state").chars().take(1).collect();
    }
    let threads = fs::read_dir(format!("/proc/{process}/task")).into_iter().flatten().flatten();
    let stats = threads.filter_map(|thread| fs::read_to_string(thread.path().join("stat")).ok());
    // The state is the first word after the name, which stands in brackets and may contain anything
    // (proc(5)).
    stats.filter_map(|stat| stat.rsplit_once(") ")?.1.chars().next()).collect()
}

impl Drop for ServerProcess {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        if thread::panicking() {
            eprintln!("---- output of {} ----\n{}----", self.name, self.output());
        }
        crate::panics::assert_none(self.name, &self.output());
    }
}

impl fmt::Display for StartError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Spawn { program, error } => {
                write!(f, "cannot run {}: {error}", program.display())
            }
            Self::Ended { name, output } => {
                write!(f, "{name} ended before it was ready:\n{output}")
            }
            Self::Late { name, output } => {
                write!(f, "{name} was not ready within {START_LIMIT:?}:\n{output}")
            }
        }
    }
}

impl std::error::Error for StartError {}

/// As [`ServerProcess::processor_time`], for the process `id`.
///
/// # Panics
/// When the process has ended.
pub fn processor_time(id: u32) -> Duration {
    if !cfg!(target_os = "linux") {
        // Minutes and seconds, such as `1:02.35`.
        let add = |sum: f64, part: &str| sum * 60.0 + part.parse::<f64>().expect("the process runs");
        return Duration::from_secs_f64(ps(id, "time").split(':').fold(0.0, add));
    }
    let tasks = fs::read_dir(format!("/proc/{id}/task")).expect("the process runs");
    let nanos = tasks.filter_map(|task| {
        let account = fs::read_to_string(task.ok()?.path().join("schedstat")).ok()?;
        account.split(' ').next()?.parse::<u64>().ok()
    });
    Duration::from_nanos(nanos.sum())
}

/// Repeats `condition` until it is true or `limit` has passed. Returns its last result.
///
/// Many conditions start `psql`. So the pauses grow with the wait, or a long wait would take a
/// whole core from the other tests.
pub fn eventually(limit: Duration, mut condition: impl FnMut() -> bool) -> bool {
    let began = Instant::now();
    loop {
        if condition() {
            return true;
        }
        if began.elapsed() >= limit {
            return false;
        }
        thread::sleep((began.elapsed() / 4).clamp(POLL, LONGEST_POLL));
    }
}

/// The address of a port on the loopback interface.
pub fn loopback(port: u16) -> SocketAddr {
    SocketAddr::from((Ipv4Addr::LOCALHOST, port))
}

fn output_path(directory: &Path) -> PathBuf {
    directory.join("output.log")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_killed_process_does_not_count_as_paused() {
        let mut child = Command::new("sleep").arg("1000").spawn().expect("`sleep` can be run");
        send_signal(child.id(), Signal::STOP).expect("the child runs");
        let was_stopped = eventually(END_LIMIT, || is_stopped(child.id()));
        child.kill().and_then(|()| child.wait()).expect("our own child can be killed");
        assert!(was_stopped && !is_stopped(child.id()));
    }
}
