//! Processor times of this process, as the system reports them.

use std::time::Duration;

/// A clock tick in `/proc`, in milliseconds. `USER_HZ` is 100 on every Linux that Forebay runs on.
const TICK: u64 = 10;

/// Processor time since the start.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CpuTime {
    pub user: Duration,
    pub system: Duration,
    /// Processor time of child processes that have ended.
    pub children_user: Duration,
    pub children_system: Duration,
}

/// The processor time of this process. Zero if the system does not report it.
pub fn cpu_time() -> CpuTime {
    std::fs::read_to_string("/proc/self/stat").ok().and_then(|stat| parse_stat(&stat)).unwrap_or_default()
}

/// Parses `/proc/self/stat`, see proc_pid_stat(5). `utime` is field 14, counted from 1. The
/// program's name in field 2 may have spaces and parentheses, so the fields are counted from the
/// last parenthesis.
fn parse_stat(stat: &str) -> Option<CpuTime> {
    let (_, after_name) = stat.rsplit_once(')')?;
    let mut times = after_name
        .split_whitespace()
        .skip(11)
        .map(|ticks| ticks.parse().ok().map(|ticks: u64| Duration::from_millis(ticks * TICK)));
    let mut next = || times.next().flatten();
    Some(CpuTime { user: next()?, system: next()?, children_user: next()?, children_system: next()? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_with_parentheses_does_not_shift_the_fields() {
        let stat = "1 (a) b) S 0 1 1 0 -1 4194560 17 0 3 0 250 50 1 2 20 0 1 0 12";
        let cpu = parse_stat(stat).expect("times");
        assert_eq!(cpu.user, Duration::from_millis(2500));
        assert_eq!(cpu.system, Duration::from_millis(500));
        assert_eq!((cpu.children_user, cpu.children_system), (Duration::from_millis(10), Duration::from_millis(20)));
    }

    #[test]
    fn years_of_processor_time_are_counted() {
        let stat = "1 (a) S 0 1 1 0 -1 4194560 17 0 3 0 9000000000 50 1 2 20 0 1 0 12";
        assert_eq!(parse_stat(stat).expect("times").user, Duration::from_secs(90_000_000));
    }

    #[test]
    fn the_times_of_this_process_are_readable() {
        let stat = std::fs::read_to_string("/proc/self/stat").expect("a Linux");
        assert!(parse_stat(&stat).is_some());
    }
}
