//! Lets the linker put the functions of `hot-functions.txt` side by side in a release build.
//!
//! The kernel maps up to 2 MB of the binary around each page that a process runs. Scattered, the few
//! functions of a plain cache would make half of the binary resident. `benches/pgo/hot-functions`
//! writes the list. A function that is missing from it only stays in its usual place.

use std::path::PathBuf;
use std::{env, fs};

const LIST: &str = "hot-functions.txt";

fn main() {
    println!("cargo:rerun-if-changed={LIST}");
    let variable = |name| env::var(name).unwrap_or_default();
    // Only this target's default linker is known to take the script, and mold refuses it.
    let has_default_linker = variable("TARGET") == "x86_64-unknown-linux-gnu"
        && variable("RUSTC_LINKER").is_empty()
        && !variable("CARGO_ENCODED_RUSTFLAGS").contains("link");
    if variable("PROFILE") != "release" || !has_default_linker {
        return;
    }
    let list = fs::read_to_string(LIST).expect("the list is beside this script");
    let sections = String::from_iter(list.lines().map(|name| format!(".text.{name} .text.unlikely.{name}\n")));
    let script = PathBuf::from(variable("OUT_DIR")).join("hot-functions.ld");
    // With profile-guided optimization, the compiler marks the hot functions itself.
    fs::write(&script, format!("SECTIONS {{ .text.hot : {{ *(.text.hot.*\n{sections}) }} }} INSERT BEFORE .text;\n"))
        .expect("the folder for the output is writable");
    println!("cargo:rustc-link-arg-bins=-T{}", script.display());
}
