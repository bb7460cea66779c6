//! The clocks and the random numbers of the simulation's thread.
//!
//! The binary defines its own `clock_gettime`, `getrandom`, `read`, `write` and `fsync`. They take the place of
//! glibc's for all linked code, so libraries such as openraft and redb need no seam.

#![cfg_attr(not(target_os = "linux"), allow(dead_code))]

use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::time::Duration;

use rand::SeedableRng;
use rand::rngs::StdRng;

/// The step of the simulation, and the resolution of tokio's timers.
pub(crate) const TICK: Duration = Duration::from_millis(1);

/// The value of both clocks at the start.
const EPOCH: Duration = Duration::from_secs(1_800_000_000);

thread_local! {
    /// The time since the start. `None` on other threads, which use the real system.
    static NOW: Cell<Option<Duration>> = const { Cell::new(None) };
    /// The error of the present machine's time of day, in milliseconds.
    static OFFSET: Cell<i64> = const { Cell::new(0) };
    static RANDOM: RefCell<Option<StdRng>> = const { RefCell::new(None) };
}

/// Call it first on a new thread, because `rand` and hash maps keep seeds for each thread.
pub(crate) fn start(seed: u64) {
    NOW.set(Some(Duration::ZERO));
    RANDOM.set(Some(StdRng::seed_from_u64(seed)));
}

pub(crate) fn advance_to(time: Duration) {
    NOW.set(NOW.get().max(Some(time)));
}

pub(crate) fn set_offset(milliseconds: i64) {
    OFFSET.set(milliseconds);
}

/// The time since the start. Each reading takes a nanosecond, so times have the order of events.
pub(crate) fn now() -> Duration {
    NOW.set(NOW.get().map(|now| now + Duration::from_nanos(1)));
    NOW.get().unwrap_or_default()
}

/// A random time in a range of milliseconds.
pub(crate) fn millis(range: Range<u64>) -> Duration {
    Duration::from_millis(rand::random_range(range))
}

pub(crate) fn one_of<T: Copy>(choices: &[T]) -> T {
    choices[rand::random_range(0..choices.len())]
}

/// The CPU time of this process, or of its children.
pub(crate) fn cpu_time(of: libc::c_int) -> Duration {
    // SAFETY: the struct has only numbers, and the call only fills it.
    let usage = unsafe {
        let mut usage: libc::rusage = std::mem::zeroed();
        libc::getrusage(of, &mut usage);
        usage
    };
    [usage.ru_utime, usage.ru_stime]
        .map(|time| Duration::new(time.tv_sec as u64, time.tv_usec as u32 * 1000))
        .iter()
        .sum()
}

#[cfg(target_os = "linux")]
mod glibc {
    use libc::{c_int, syscall};
    use rand::Rng;

    use super::*;
    use crate::disk::{self, Call};

    #[unsafe(no_mangle)]
    unsafe extern "C" fn clock_gettime(clock: libc::clockid_t, time: *mut libc::timespec) -> c_int {
        if NOW.get().is_none() {
            // SAFETY: the arguments are the caller's.
            return unsafe { syscall(libc::SYS_clock_gettime, clock, time) } as c_int;
        }
        let offset = if clock == libc::CLOCK_REALTIME { OFFSET.get() } else { 0 };
        let nanos = (EPOCH + now()).as_nanos() as i64 + offset * 1_000_000;
        // SAFETY: the caller passes room for the result.
        unsafe { time.write(libc::timespec { tv_sec: nanos / 1_000_000_000, tv_nsec: nanos % 1_000_000_000 }) };
        0
    }

    #[unsafe(no_mangle)]
    unsafe extern "C" fn getrandom(buffer: *mut u8, length: usize, flags: u32) -> isize {
        if NOW.get().is_none() || length == 0 {
            // SAFETY: the arguments are the caller's.
            return unsafe { syscall(libc::SYS_getrandom, buffer, length, flags) } as isize;
        }
        let mut bytes = vec![0; length];
        RANDOM.with_borrow_mut(|random| random.as_mut().expect("the thread has a seed").fill_bytes(&mut bytes));
        // SAFETY: the caller passes room for `length` bytes.
        unsafe { buffer.copy_from(bytes.as_ptr(), length) };
        length as isize
    }

    /// Reports one core, because the number of cores decides the order of a `DashMap`.
    #[unsafe(no_mangle)]
    unsafe extern "C" fn sched_getaffinity(process: libc::pid_t, size: usize, cores: *mut u8) -> c_int {
        // SAFETY: the caller passes room for a set of `size` bytes.
        unsafe {
            cores.write_bytes(0, size);
            if NOW.get().is_none() {
                return syscall(libc::SYS_sched_getaffinity, process, size, cores).min(0) as c_int;
            }
            cores.write(1);
        }
        0
    }

    #[unsafe(no_mangle)]
    unsafe extern "C" fn read(descriptor: c_int, bytes: *mut libc::c_void, length: usize) -> isize {
        // SAFETY: the arguments are the caller's.
        unless_faulty(Call::Read, descriptor, || unsafe { syscall(libc::SYS_read, descriptor, bytes, length) })
    }

    #[unsafe(no_mangle)]
    unsafe extern "C" fn pread64(descriptor: c_int, bytes: *mut libc::c_void, length: usize, at: i64) -> isize {
        // SAFETY: the arguments are the caller's.
        unless_faulty(Call::Read, descriptor, || unsafe { syscall(libc::SYS_pread64, descriptor, bytes, length, at) })
    }

    #[unsafe(no_mangle)]
    unsafe extern "C" fn write(descriptor: c_int, bytes: *const libc::c_void, length: usize) -> isize {
        // SAFETY: the arguments are the caller's.
        unless_faulty(Call::Write, descriptor, || unsafe { syscall(libc::SYS_write, descriptor, bytes, length) })
    }

    #[unsafe(no_mangle)]
    unsafe extern "C" fn pwrite64(descriptor: c_int, bytes: *const libc::c_void, length: usize, at: i64) -> isize {
        // SAFETY: the arguments are the caller's.
        unless_faulty(Call::Write, descriptor, || unsafe { syscall(libc::SYS_pwrite64, descriptor, bytes, length, at) })
    }

    fn unless_faulty(call: Call, descriptor: c_int, work: impl FnOnce() -> libc::c_long) -> isize {
        let Some(error) = disk::error_of(call, descriptor) else { return work() as isize };
        // SAFETY: the pointer is that of this thread's `errno`.
        unsafe { libc::__errno_location().write(error) };
        -1
    }

    #[unsafe(no_mangle)]
    extern "C" fn fsync(descriptor: c_int) -> c_int {
        let sync = || disk::sync(descriptor).map(|()| 0).expect("the simulated disk is readable");
        unless_faulty(Call::Sync, descriptor, sync) as c_int
    }

    #[unsafe(no_mangle)]
    extern "C" fn fdatasync(descriptor: c_int) -> c_int {
        fsync(descriptor)
    }
}
