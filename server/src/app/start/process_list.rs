//! Takes secrets out of the process list, which all users of the machine can read.
//!
//! The secrets are visible for a moment at the start nevertheless.

use std::ops::Range;

use crate::app::config::mask_secrets;

/// The position of `arg_start` among the fields of `/proc/self/stat` after the program's name
/// (proc_pid_stat(5), field 48).
#[cfg(not(target_os = "macos"))]
const ARG_START: usize = 45;

/// Overwrites the secrets among the process's arguments.
///
/// # Safety
/// No other thread may read the arguments, for example by [`std::env::args`], during the call.
pub(crate) unsafe fn hide_secrets() {
    let Some(place) = place_of_arguments() else { return };
    let start = std::ptr::with_exposed_provenance_mut(place.start);
    // SAFETY: The kernel has put the arguments at this place, which is writable and stays mapped.
    // The standard library keeps only raw pointers to them, and the caller excludes other readers.
    mask_secrets(unsafe { std::slice::from_raw_parts_mut(start, place.len()) });
}

/// `None` if the system does not report the place. A sandbox can report zeros, and an emulator can
/// report the place of its own arguments.
fn place_of_arguments() -> Option<Range<usize>> {
    let length: usize = std::env::args_os().map(|argument| argument.len() + 1).sum();
    reported_place().filter(|place| place.start > 0 && place.len() == length)
}

#[cfg(not(target_os = "macos"))]
fn reported_place() -> Option<Range<usize>> {
    let stat = std::fs::read("/proc/self/stat").ok()?;
    let stat = String::from_utf8_lossy(&stat);
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace().skip(ARG_START).map(str::parse);
    Some(fields.next()?.ok()?..fields.next()?.ok()?)
}

#[cfg(target_os = "macos")]
fn reported_place() -> Option<Range<usize>> {
    let (index, last) = std::env::args_os().enumerate().next_back()?;
    // SAFETY: `args_os` reads the same array, so it has a pointer for each argument.
    let pointers = unsafe { std::slice::from_raw_parts(*libc::_NSGetArgv(), index + 1) };
    Some(pointers[0].expose_provenance()..pointers[index].addr() + last.len() + 1)
}
