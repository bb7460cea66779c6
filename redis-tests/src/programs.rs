//! Runs external programs to their end: scripts for client libraries, redis-cli, redis-benchmark.

use std::env;
use std::ffi::OsString;
use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// Runs a script of `clients/` and returns its output. Uses the interpreter that `scripts/setup`
/// has installed, or else the one on the PATH.
///
/// # Panics
/// When `scripts/setup` has not been run, or when the script fails. If it fails, the panic message
/// contains its output.
pub fn run_script(interpreter: &str, script: &str, args: &[String]) -> String {
    let installed = clients_directory();
    let own = installed.join(interpreter);
    let program: OsString = if own.is_file() { own.into() } else { interpreter.into() };
    let mut command = Command::new(program);
    command.arg(script_path(script)).args(args).env("NODE_CLIENTS", installed.join("node"));
    output(command, "")
}

/// Runs a script of `clients/` with an interpreter that `scripts/setup` has installed.
///
/// # Panics
/// When `scripts/setup` has not been run, or when the script fails. If it fails, the panic message
/// contains its output.
pub fn run_script_with(interpreter: &str, script: &str, args: &[String]) {
    let mut command = Command::new(installed(interpreter));
    command.arg(script_path(script)).args(args);
    output(command, "");
}

/// Returns the path of a program that `scripts/setup` has installed under `target/clients`.
///
/// # Panics
/// When `scripts/setup` has not been run.
pub fn installed(program: &str) -> PathBuf {
    let path = clients_directory().join(program);
    assert!(path.exists(), "{} is missing: run the test by its make target", path.display());
    path
}

/// Returns the path of a script of `clients/`.
pub fn script_path(script: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("clients").join(script)
}

/// Returns the directory where `scripts/setup` puts the client libraries.
///
/// # Panics
/// When `scripts/setup` has not been run.
fn clients_directory() -> PathBuf {
    forebay_test_postgres::assert_outside_make_test("a client library");
    let target = env::var_os("CARGO_TARGET_DIR")
        .map_or_else(|| Path::new(env!("CARGO_MANIFEST_DIR")).join("../target"), PathBuf::from);
    let directory = target.join("clients");
    assert!(directory.exists(), "{} is missing: run redis-tests/scripts/setup clients", directory.display());
    directory
}

/// Ends running scripts by creating a file when it is dropped, which also happens when the test
/// panics.
#[must_use = "bind it to a variable, because its drop ends the scripts"]
pub struct StopFile(PathBuf);

impl StopFile {
    /// Creates the file at `path` on drop.
    pub fn at(path: PathBuf) -> Self {
        Self(path)
    }
}

impl Drop for StopFile {
    fn drop(&mut self) {
        fs::write(&self.0, "").expect("the file can be written");
    }
}

/// Runs a program to its end and returns its output.
///
/// # Panics
/// When the program cannot be started, or when it fails. If it fails, the panic message contains
/// its output.
pub fn output(mut command: Command, input: &str) -> String {
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap_or_else(|error| panic!("{command:?}: {error}; run redis-tests/scripts/setup"));
    let mut stdin = child.stdin.take().expect("a pipe");
    let input = input.as_bytes().to_vec();
    // The program may print before it has read all its input. So one thread writes the input while
    // this one reads the output.
    let feeder = std::thread::spawn(move || stdin.write_all(&input));
    let done = child.wait_with_output().expect("the program ends");
    // A program that needs no input may close its stdin early.
    let _ = feeder.join().expect("the feeder does not panic");
    let printed = String::from_utf8_lossy(&done.stdout).into_owned();
    let errors = String::from_utf8_lossy(&done.stderr);
    assert!(done.status.success(), "{command:?} failed ({}):\n{printed}{errors}", done.status);
    printed
}
