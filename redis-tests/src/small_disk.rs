//! A file system that a test can fill up.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;

/// A small tmpfs, unmounted on drop. Mounting it needs root.
pub struct SmallDisk {
    directory: PathBuf,
}

impl SmallDisk {
    /// The size of the file system.
    const MIB: usize = 32;

    /// Mounts a tmpfs at `directory`.
    ///
    /// # Panics
    /// When mounting is not permitted.
    pub fn mount(directory: &Path) -> Self {
        fs::create_dir_all(directory).expect("a directory");
        let size = format!("size={}m", Self::MIB);
        let mounted = Command::new("mount").args(["-t", "tmpfs", "-o", &size, "tmpfs"]).arg(directory).status();
        assert!(mounted.expect("mount can be run").success(), "only root may mount");
        Self { directory: directory.to_owned() }
    }

    /// Writes a file until the disk is full.
    ///
    /// # Panics
    /// When the file cannot be created.
    pub fn fill(&self) {
        let mut file = File::create(self.filler()).expect("the file can be made");
        let piece = vec![0; 4096];
        while file.write_all(&piece).is_ok() {}
    }

    /// Removes the file that [`Self::fill`] wrote.
    ///
    /// # Panics
    /// When [`Self::fill`] was not called before.
    pub fn empty(&self) {
        fs::remove_file(self.filler()).expect("the file can be removed");
    }

    /// Mounts the disk again, read-only or writable.
    ///
    /// # Panics
    /// When a file is open for writing.
    pub fn set_writable(&self, is_writable: bool) {
        let options = if is_writable { "remount,rw" } else { "remount,ro" };
        let mounted = Command::new("mount").args(["-o", options]).arg(&self.directory).status();
        assert!(mounted.expect("mount can be run").success(), "the disk is in use");
    }

    fn filler(&self) -> PathBuf {
        self.directory.join("filler")
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // A lazy unmount, because a node may still have open files there.
        let _ = Command::new("umount").arg("--lazy").arg(&self.directory).status();
    }
}
