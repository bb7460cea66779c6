//! Makes the writes of one file fail, or its syncs slow, in a process that a test starts.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use tempfile::TempDir;

/// The compiled library of `faulty_disk.c`, and the file that controls it.
pub struct FaultyDisk {
    directory: TempDir,
}

impl FaultyDisk {
    /// Compiles the library. No file has a fault at first.
    ///
    /// # Panics
    /// When the C compiler fails.
    pub fn build() -> Self {
        let disk = Self { directory: TempDir::new().expect("a temporary directory") };
        let source = disk.path("faulty_disk.c");
        fs::write(&source, include_str!("faulty_disk.c")).expect("the source is written");
        let built =
            Command::new("cc").args(["-shared", "-fPIC", "-o"]).arg(disk.path("library.so")).arg(source).status();
        assert!(built.expect("cc can be run").success(), "the library cannot be compiled");
        disk
    }

    /// The variables that a process needs to get the faults.
    pub fn environment(&self) -> Vec<(&'static str, PathBuf)> {
        vec![("LD_PRELOAD", self.path("library.so")), ("FAULTY_DISK", self.path("fault"))]
    }

    /// Lets all writes and syncs of the file fail with "No space left on device".
    pub fn fill(&self, file: &Path) {
        self.set(&format!("{} {} 0", file.display(), rustix::io::Errno::NOSPC.raw_os_error()));
    }

    /// Delays each sync of the file.
    pub fn slow_down(&self, file: &Path, delay: Duration) {
        self.set(&format!("{} 0 {}", file.display(), delay.as_millis()));
    }

    /// Ends the fault.
    pub fn repair(&self) {
        self.set("");
    }

    fn set(&self, fault: &str) {
        fs::write(self.path("fault"), fault).expect("the fault is written");
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }
}
