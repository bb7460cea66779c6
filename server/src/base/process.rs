//! Processor times of this process, as the system reports them.

use std::time::Duration;

/// Processor time since the start.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CpuTime {
    pub user: Duration,
    pub system: Duration,
    /// Processor time of child processes that have ended.
    pub children_user: Duration,
    pub children_system: Duration,
}

/// The CPU time of this process.
pub fn cpu_time() -> CpuTime {
    let [user, system] = user_and_system(libc::RUSAGE_SELF);
    let [children_user, children_system] = user_and_system(libc::RUSAGE_CHILDREN);
    CpuTime { user, system, children_user, children_system }
}

fn user_and_system(processes: libc::c_int) -> [Duration; 2] {
    // SAFETY: `rusage` has only integers, and the call writes only to this variable. It fails only
    // with invalid arguments.
    let usage = unsafe {
        let mut usage: libc::rusage = std::mem::zeroed();
        libc::getrusage(processes, &raw mut usage);
        usage
    };
    [usage.ru_utime, usage.ru_stime]
        .map(|time| Duration::from_secs(time.tv_sec as u64) + Duration::from_micros(time.tv_usec as u64))
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;

    #[test]
    fn cpu_time_grows_while_the_process_works() {
        let total = |cpu: CpuTime| cpu.user + cpu.system;
        let (before, began) = (total(cpu_time()), Instant::now());
        while total(cpu_time()) < before + Duration::from_millis(20) {
            assert!(began.elapsed() < Duration::from_secs(30), "{:?}", cpu_time());
        }
    }
}
