//! Measures the processor time of a process, and binds processes to processors.

use std::fs;
use std::ops::Sub;
use std::time::Duration;

use rustix::process::Pid;

/// A process id, as in /proc.
pub(crate) type ProcessId = u32;

/// The processor time of a process since its start.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct CpuTime {
    /// The running time of all threads.
    pub(crate) total: Duration,
    /// Clock ticks in user mode and in the kernel. Only their proportion is used.
    user_ticks: u64,
    system_ticks: u64,
}

impl CpuTime {
    /// Reads the CPU-time clock of the process, which includes threads that have ended. The
    /// division between user mode and kernel comes from the `stat` of the process.
    ///
    /// # Panics
    /// When the process does not exist.
    pub(crate) fn of(process: ProcessId) -> CpuTime {
        let (user_ticks, system_ticks) = ticks(process);
        CpuTime { total: cpu_clock(process).expect("the process runs"), user_ticks, system_ticks }
    }

    /// The share of the time in user mode; `None` if the time was too short to measure it.
    pub(crate) fn user_share(&self) -> Option<f64> {
        let ticks = self.user_ticks + self.system_ticks;
        (ticks > 0).then(|| self.user_ticks as f64 / ticks as f64)
    }
}

impl Sub for CpuTime {
    type Output = CpuTime;

    fn sub(self, earlier: CpuTime) -> CpuTime {
        CpuTime {
            total: self.total.saturating_sub(earlier.total),
            user_ticks: self.user_ticks - earlier.user_ticks,
            system_ticks: self.system_ticks - earlier.system_ticks,
        }
    }
}

/// The CPU time of a process with one thread, or `None` if it has exited.
pub(crate) fn running_time(process: ProcessId) -> Option<Duration> {
    let account = fs::read_to_string(format!("/proc/{process}/schedstat")).ok()?;
    account.split(' ').next()?.parse().ok().map(Duration::from_nanos)
}

/// How often the threads of the process have gone to sleep since its start.
pub(crate) fn wake_ups(process: ProcessId) -> u64 {
    let of_task = |task| {
        let status = fs::read_to_string(format!("/proc/{process}/task/{task}/status")).ok()?;
        status.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:"))?.trim().parse::<u64>().ok()
    };
    tasks(process).into_iter().filter_map(of_task).sum()
}

/// Binds all present and future threads of the process to `cpus`.
///
/// # Panics
/// When the process or the processors do not exist.
pub(crate) fn pin(process: ProcessId, cpus: &[usize]) {
    for task in tasks(process) {
        let Some(task) = Pid::from_raw(task) else {
            continue;
        };
        set_affinity(Some(task), cpus).expect("the thread is there, and so are the processors");
    }
}

/// Binds the calling thread to `cpus`.
pub(crate) fn pin_this_thread(cpus: &[usize]) {
    set_affinity(None, cpus).expect("the processors are there");
}

/// Lets the calling thread run on all processors again.
pub(crate) fn unpin_this_thread() {
    pin_this_thread(&(0..count()).collect::<Vec<_>>());
}

/// Keeps the calling thread from preempting others when it wakes up (`SCHED_BATCH` in sched(7)).
pub(crate) fn batch_this_thread() {
    #[cfg(target_os = "linux")]
    // SAFETY: the parameters are integers, for which zero is valid, and the call only reads them.
    unsafe {
        assert_eq!(libc::pthread_setschedparam(libc::pthread_self(), libc::SCHED_BATCH, &std::mem::zeroed()), 0);
    }
}

/// The number of processors.
pub(crate) fn count() -> usize {
    // SAFETY: the call only returns a number.
    usize::try_from(unsafe { libc::sysconf(libc::_SC_NPROCESSORS_ONLN) }).expect("the system counts its CPUs")
}

/// The load averages of the last 1, 5 and 15 minutes.
pub(crate) fn load_average() -> String {
    let text = fs::read_to_string("/proc/loadavg").unwrap_or_default();
    text.split(' ').take(3).collect::<Vec<_>>().join(" ")
}

/// See clock_getcpuclockid(3).
#[cfg(target_os = "linux")]
fn cpu_clock(process: ProcessId) -> Option<Duration> {
    let (mut clock, mut time) = (0, libc::timespec { tv_sec: 0, tv_nsec: 0 });
    // SAFETY: both calls write only to the local variable that they get a pointer to.
    let is_read = unsafe {
        libc::clock_getcpuclockid(process as libc::pid_t, &raw mut clock) == 0
            && libc::clock_gettime(clock, &raw mut time) == 0
    };
    is_read.then(|| Duration::new(time.tv_sec as u64, time.tv_nsec as u32))
}

#[cfg(not(target_os = "linux"))]
fn cpu_clock(_: ProcessId) -> Option<Duration> {
    panic!("{}", crate::Failure::NeedsLinux)
}

#[cfg(target_os = "linux")]
fn set_affinity(thread: Option<Pid>, cpus: &[usize]) -> rustix::io::Result<()> {
    let mut set = rustix::thread::CpuSet::new();
    for &cpu in cpus {
        set.set(cpu);
    }
    rustix::thread::sched_setaffinity(thread, &set)
}

#[cfg(not(target_os = "linux"))]
fn set_affinity(_: Option<Pid>, _: &[usize]) -> rustix::io::Result<()> {
    panic!("{}", crate::Failure::NeedsLinux)
}

fn tasks(process: ProcessId) -> Vec<i32> {
    let entries = fs::read_dir(format!("/proc/{process}/task")).expect("the process runs");
    entries.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect()
}

/// Fields 14 and 15 of `/proc/PID/stat` (proc(5)). The second field, in brackets, may contain
/// spaces.
fn ticks(process: ProcessId) -> (u64, u64) {
    let stat = fs::read_to_string(format!("/proc/{process}/stat")).unwrap_or_default();
    let mut fields = stat.rsplit(')').next().unwrap_or_default().split_whitespace().skip(11);
    let mut next = || fields.next().and_then(|field| field.parse().ok()).unwrap_or(0);
    (next(), next())
}
