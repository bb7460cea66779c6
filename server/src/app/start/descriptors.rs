//! The process's limit on open file descriptors. Every connection takes one, and most systems start
//! processes with a limit of 1,024, or 256 on macOS.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tracing::warn;

/// Descriptors that are not for clients: listeners, connections to the origin and to other nodes,
/// HTTP, the threads' pollers, and files.
const RESERVED: u64 = 256;

/// Raises the limit to the maximum that the system allows. Returns the number of clients that can
/// be served: `wanted`, or less if there are too few descriptors.
pub fn raise_limit_for(wanted: usize) -> usize {
    let limit = raise();
    let possible = clients_within(limit);
    if possible < wanted {
        warn!(
            limit,
            maxclients = possible,
            wanted,
            "maxclients is lowered, because the limit on open files is too low: raise that limit (ulimit -n)"
        );
    }
    wanted.min(possible)
}

/// Raises the limit, and returns the one that now applies. `None` means that there is no limit.
fn raise() -> Option<u64> {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let highest = maximum.into_iter().chain(kernel_limit()).min();
    match setrlimit(Resource::Nofile, Rlimit { current: highest, maximum }) {
        Ok(()) => highest,
        Err(_) => current,
    }
}

/// Linux keeps the hard limit within the kernel's own.
#[cfg(not(target_os = "macos"))]
fn kernel_limit() -> Option<u64> {
    None
}

/// macOS reports no hard limit, but gives a process at most `kern.maxfilesperproc` descriptors.
#[cfg(target_os = "macos")]
fn kernel_limit() -> Option<u64> {
    /// The limit that setrlimit(2) recommends. It applies if a sandbox hides the kernel's.
    const OPEN_MAX: libc::c_int = 10_240;
    let (name, mut limit, mut size) = (c"kern.maxfilesperproc", OPEN_MAX, size_of::<libc::c_int>());
    // SAFETY: the call writes at most `size` bytes to `limit`, and changes no setting.
    unsafe { libc::sysctlbyname(name.as_ptr(), (&raw mut limit).cast(), &raw mut size, std::ptr::null_mut(), 0) };
    u64::try_from(limit).ok()
}

/// The number of clients that the limit leaves room for. It is at least 1, so that an operator can
/// still connect to the node and see the problem.
fn clients_within(limit: Option<u64>) -> usize {
    let left = limit.map_or(u64::MAX, |limit| limit.saturating_sub(RESERVED).max(1));
    usize::try_from(left).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_get_the_descriptors_that_are_not_reserved() {
        assert_eq!(clients_within(Some(1_024)), 768);
        assert_eq!(clients_within(Some(100)), 1);
        assert_eq!(clients_within(None), usize::MAX);
    }

    #[test]
    fn the_limit_is_raised_to_its_maximum() {
        assert!(raise_limit_for(1) == 1);
        let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
        assert!(current.is_some() && [maximum, kernel_limit()].contains(&current), "{current:?} of {maximum:?}");
    }
}
