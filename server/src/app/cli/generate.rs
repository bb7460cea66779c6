//! `forebay completions` and `forebay manual`, which describe the command line to a shell and to man.

use std::path::Path;
use std::{fs, io};

use clap_complete::Shell;

use crate::app::config::command;

/// The script with which `shell` completes subcommands and flags.
pub fn completions(shell: Shell) -> String {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut command(), "forebay", &mut script);
    String::from_utf8_lossy(&script).into_owned()
}

/// Writes a man page for the binary and for each subcommand.
///
/// # Errors
/// When the directory cannot be created or written.
pub fn manual(directory: &Path) -> io::Result<()> {
    fs::create_dir_all(directory)?;
    clap_mangen::generate_to(command(), directory)
}
