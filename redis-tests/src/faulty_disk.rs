//! Makes the reads or writes of a file fail, or its syncs slow, in a process that a test starts. A path
//! that ends with a slash stands for all files of a directory. It can also take back the writes of the
//! append-only log that were not synced.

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
        Self::compile(None)
    }

    /// A library that only delays the syncs of all files.
    ///
    /// # Panics
    /// When the C compiler fails.
    pub fn with_slow_syncs(delay: Duration) -> Self {
        Self::compile(Some(format!("-DSYNC_DELAY_MS={}", delay.as_millis())))
    }

    fn compile(definition: Option<String>) -> Self {
        let disk = Self { directory: TempDir::new().expect("a temporary directory") };
        let source = disk.path("faulty_disk.c");
        fs::write(&source, include_str!("faulty_disk.c")).expect("the source is written");
        let built = Command::new("cc")
            .args(definition)
            .args(["-shared", "-fPIC", "-o"])
            .arg(disk.path("library.so"))
            .arg(source)
            .status();
        assert!(built.expect("cc can be run").success(), "the library cannot be compiled");
        disk
    }

    /// The variables that a process needs to get the faults.
    pub fn environment(&self) -> Vec<(&'static str, PathBuf)> {
        vec![("LD_PRELOAD", self.path("library.so")), ("FAULTY_DISK", self.path("fault"))]
    }

    /// Lets all writes and syncs of the file fail with "No space left on device".
    pub fn fill(&self, file: &Path) {
        self.set(&format!("{} {} 0 0", file.display(), rustix::io::Errno::NOSPC.raw_os_error()));
    }

    /// Lets all writes and syncs of the file fail with "Input/output error".
    pub fn damage(&self, file: &Path) {
        self.set(&format!("{} {} 0 0", file.display(), rustix::io::Errno::IO.raw_os_error()));
    }

    /// Delays each sync of the file.
    pub fn slow_down(&self, file: &Path, delay: Duration) {
        self.set(&format!("{} 0 {} 0", file.display(), delay.as_millis()));
    }

    /// Lets each sync of the file wait for [`Self::repair`].
    pub fn hang(&self, file: &Path) {
        self.set(&format!("{} 0 -1 0", file.display()));
    }

    /// Lets one read of the file fail with "Input/output error". A process counts its reads from 1.
    pub fn fail_read(&self, file: &Path, number: usize) {
        self.set(&format!("{} {} 0 {number}", file.display(), rustix::io::Errno::IO.raw_os_error()));
    }

    /// False after [`Self::repair`], and after the read of [`Self::fail_read`] has failed.
    pub fn has_fault(&self) -> bool {
        self.path("fault").metadata().is_ok_and(|metadata| metadata.len() > 0)
    }

    /// Cuts the segments of the append-only log in `data` to their sizes at their last syncs, as a power
    /// failure may. The process must have ended. Returns the lost bytes.
    ///
    /// # Panics
    /// When a file cannot be changed.
    pub fn cut_unsynced(&self, data: &Path) -> u64 {
        let synced = fs::read_to_string(self.path("fault.synced")).unwrap_or_default();
        let cut = |segment: &PathBuf| {
            let suffix = format!(" {}", segment.canonicalize().expect("it exists").display());
            let size = synced.lines().rev().find_map(|line| line.strip_suffix(&suffix)?.parse().ok()).unwrap_or(0);
            let file = fs::OpenOptions::new().write(true).open(segment).expect("the segment is writable");
            let written = file.metadata().expect("its size").len();
            file.set_len(written.min(size)).expect("the segment can be cut");
            written.saturating_sub(size)
        };
        segments(data).iter().map(cut).sum()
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

/// The segments of the append-only log in a data directory, the oldest first.
///
/// # Panics
/// When the directory cannot be read.
pub fn segments(data: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(data).expect("a data directory").map(|entry| entry.expect("an entry").path());
    let number = |path: &PathBuf| path.file_name()?.to_str()?.strip_prefix("appendonly.log.")?.parse::<u64>().ok();
    let mut segments: Vec<_> = paths.filter(|path| number(path).is_some()).collect();
    segments.sort_by_key(number);
    segments
}
