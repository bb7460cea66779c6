//! The memory limit of a node without `--maxmemory`, which follows from its container or its
//! machine.

use std::fs;
use std::path::Path;
use std::sync::LazyLock;

/// The percentage of the memory that a node may allocate. Resident memory is larger than allocated
/// memory.
const PERCENT: u64 = 80;

/// The bytes that stay free in a small container, for the binary and the threads' stacks.
const LEAST_FREE: u64 = 64 << 20;

/// The limit that applies for this value of `maxmemory`.
pub fn limit_for(maxmemory: u64) -> u64 {
    static AUTOMATIC: LazyLock<u64> = LazyLock::new(|| {
        let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
        share_of(of_cgroups(&groups, Path::new("/sys/fs/cgroup")).fold(super::of_machine(), u64::min))
    });
    if maxmemory == 0 { *AUTOMATIC } else { maxmemory }
}

fn share_of(capacity: u64) -> u64 {
    (capacity / 100 * PERCENT).min(capacity.saturating_sub(LEAST_FREE)).max(capacity / 2)
}

/// The limits of the process's control groups and their ancestors. `groups` is the text of
/// `/proc/self/cgroup`, in which version 2 names no controller.
fn of_cgroups(groups: &str, mount: &Path) -> impl Iterator<Item = u64> {
    let files = groups.lines().filter_map(|line| match line.split_once(':')?.1.split_once(":/")? {
        ("", group) => Some((group, mount.to_owned(), "memory.max")),
        ("memory", group) => Some((group, mount.join("memory"), "memory.limit_in_bytes")),
        _ => None,
    });
    files.flat_map(|(group, root, file)| {
        let limit = move |group| fs::read_to_string(root.join(group).join(file)).ok()?.trim().parse().ok();
        Path::new(group).ancestors().filter_map(limit)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_limit_of_a_group_and_its_ancestors_counts() {
        let mount = tempfile::TempDir::new().unwrap();
        for (file, limit) in [
            ("system.slice/forebay.service/memory.max", "max\n"),
            ("system.slice/memory.max", "300\n"),
            ("other/memory.max", "100\n"),
            ("memory/memory.limit_in_bytes", "200\n"),
        ] {
            let path = mount.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, limit).unwrap();
        }
        let lowest = |groups| of_cgroups(groups, mount.path()).min();
        assert_eq!(lowest("0::/system.slice/forebay.service\n"), Some(300));
        assert_eq!(
            lowest("5:cpu,cpuacct:/docker/ab\n4:memory:/docker/ab\n"),
            Some(200),
            "a container mounts its own group"
        );
        assert_eq!([lowest("0::/\n"), lowest("")], [None, None]);
    }

    #[test]
    fn a_small_container_keeps_room_for_the_binary() {
        assert_eq!([1000 << 20, 256 << 20, 64 << 20].map(|bytes| share_of(bytes) >> 20), [800, 192, 32]);
    }
}
