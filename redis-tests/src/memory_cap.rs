//! A real limit on the memory of a process: the system kills it above the limit.

use std::fs;
use std::path::{Path, PathBuf};

/// A control group for one process, below the group of the test. It is removed on drop.
pub struct MemoryCap {
    directory: PathBuf,
    process: u32,
}

impl MemoryCap {
    /// Limits the memory that `process` takes from now on. `None` if this user cannot create a
    /// control group with a memory limit.
    pub fn impose(process: u32, bytes: u64) -> Option<Self> {
        let (parent, limit) = own_group()?;
        let cap = Self { directory: parent.join(format!("forebay-{process}")), process };
        fs::create_dir(&cap.directory).ok()?;
        fs::write(cap.directory.join(limit), bytes.to_string()).ok()?;
        fs::write(cap.directory.join("cgroup.procs"), process.to_string()).ok()?;
        Some(cap)
    }
}

impl Drop for MemoryCap {
    fn drop(&mut self) {
        // Only an empty group can be removed. The process may have ended already.
        let _moved = fs::write(self.directory.with_file_name("cgroup.procs"), self.process.to_string());
        let _removed = fs::remove_dir(&self.directory);
    }
}

/// The memory control group of this process, and the name of the file with a group's limit.
fn own_group() -> Option<(PathBuf, &'static str)> {
    let groups = fs::read_to_string("/proc/self/cgroup").ok()?;
    let below =
        |mount: &str, mark: &str| groups.lines().find_map(|line| Some(Path::new(mount).join(line.split_once(mark)?.1)));
    let of_version_1 = below("/sys/fs/cgroup/memory", ":memory:/").map(|path| (path, "memory.limit_in_bytes"));
    of_version_1.or_else(|| below("/sys/fs/cgroup", "0::/").map(|path| (path, "memory.max")))
}
