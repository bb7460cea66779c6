//! Checks that this machine can run an experiment, before any server starts.

use std::process::{Command, Stdio};
use std::{env, fs};

use crate::failure::Failure;
use crate::processor;

/// The memory of a node with the experiments' data, in MiB.
const NODE_MIB: u64 = 200;

/// The memory of Postgres and of the clients, in MiB.
const OTHERS_MIB: u64 = 500;

/// Builds the program `forebay` if Cargo has started this program, because `cargo run` builds only
/// one of them. `FOREBAY_BIN` names another program instead.
pub(super) fn build_forebay() -> Result<(), Failure> {
    if let (Some(cargo), None) = (env::var_os("CARGO"), env::var_os("FOREBAY_BIN")) {
        let profile = if cfg!(debug_assertions) { "dev" } else { "release" };
        let mut build = Command::new(cargo);
        // `cargo run` sets variables for its package. Build scripts that read them would run again.
        for (name, _) in env::vars_os() {
            if name.to_str().is_some_and(|name| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_")) {
                build.env_remove(name);
            }
        }
        let built = build.args(["build", "--profile", profile, "-p", "forebay"]).status();
        if !built.is_ok_and(|status| status.success()) {
            return Err(Failure::NotBuilt);
        }
    }
    crate::forebay_binary().map(drop)
}

/// Checks that there is memory for this many nodes, and that Postgres and `programs` are installed.
pub(super) fn check(nodes: usize, programs: &[&str]) -> Result<(), Failure> {
    check_memory(nodes, &fs::read_to_string("/proc/meminfo").unwrap_or_default())?;
    let postgres = forebay_test_postgres::program("initdb").display().to_string();
    match programs.iter().copied().chain([&*postgres]).find(|program| !is_installed(program)) {
        Some(program) => Err(Failure::NoProgram(program.to_owned())),
        None => Ok(()),
    }
}

fn check_memory(nodes: usize, meminfo: &str) -> Result<(), Failure> {
    let needed = nodes as u64 * NODE_MIB + OTHERS_MIB;
    let line = meminfo.lines().find_map(|line| line.strip_prefix("MemAvailable:"));
    match line.and_then(|line| line.trim().trim_end_matches(" kB").parse::<u64>().ok()).map(|kib| kib / 1024) {
        Some(available) if available < needed => Err(Failure::NoMemory { needed, available }),
        _ => Ok(()),
    }
}

fn is_installed(program: &str) -> bool {
    Command::new(program).arg("--version").stdout(Stdio::null()).stderr(Stdio::null()).status().is_ok()
}

/// The processors, for a report.
pub(super) fn description() -> String {
    let info = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let model = info.lines().find(|line| line.starts_with("model name")).and_then(|line| line.split_once(": "));
    format!("{} processors ({})", processor::count(), model.map_or("of an unknown model", |(_, model)| model))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lack_of_memory_is_reported_with_both_sizes() {
        let meminfo = "MemTotal: 9000000 kB\nMemAvailable:    2048000 kB\n";
        assert!(check_memory(3, meminfo).is_ok());
        let refusal = check_memory(12, meminfo).unwrap_err().to_string();
        assert!(refusal.contains("needs 2900 MiB") && refusal.contains("2000 MiB are available"), "{refusal}");
    }

    #[test]
    fn a_missing_program_is_named_with_the_command_that_installs_it() {
        let refusal = check(0, &["no-such-program"]).unwrap_err().to_string();
        assert!(refusal.starts_with("no-such-program is missing") && refusal.contains("scripts/setup"), "{refusal}");
    }
}
