//! Copies files of the product with loom's types in the place of the real ones, so that the product
//! needs neither a `cfg` nor a second build. Each file also gets a copy with a bug.

use std::fs;
use std::path::PathBuf;

/// A text that the file must have, and its replacement.
type Edit = (&'static str, &'static str);

const ATOMICS: Edit = ("std::sync::atomic", "loom::sync::atomic");
const MUTEX: Edit = ("parking_lot::Mutex", "crate::primitives::Mutex");

fn main() {
    copy(
        "readable",
        "server/src/replication/read_leases/readable.rs",
        &[
            ATOMICS,
            MUTEX,
            ("forebay_cluster::", "super::"),
            ("forebay_store::", "super::"),
            ("in crate::replication", "super"),
            // loom may put a store between a concurrent exchange and the value that it has read,
            // which the memory model forbids. It orders a swap correctly.
            ("self.lease(slot).store(", "self.lease(slot).swap("),
        ],
        (".load(Acquire)", ".load(Relaxed)"),
    );
    copy(
        "inline",
        "cluster/inline/src/lib.rs",
        &[MUTEX, ("futures_util::task", "crate::primitives"), ("mod socket;", ""), ("pub use socket", "//")],
        ("try_lock() else { return false }", "try_lock() else { return true }"),
    );
    copy(
        "arrivals",
        "cluster/peer/src/arrivals.rs",
        &[
            ATOMICS,
            ("use crate::", "use super::"),
            ("std::net::", "super::"),
            ("std::thread", "loom::thread"),
            ("from_micros", "from_secs"),
        ],
        (
            "matches!(self.socket.peek(&mut [0]), Ok(1..)) || self.is_being_read()",
            "self.is_being_read() || matches!(self.socket.peek(&mut [0]), Ok(1..))",
        ),
    );
}

fn copy(name: &str, path: &str, edits: &[Edit], bug: Edit) {
    println!("cargo::rerun-if-changed=../../{path}");
    let edit = |text: String, (old, new): &Edit| {
        assert!(text.contains(old), "{path} no longer has `{old}`: adapt redis-tests/races/build.rs");
        text.replace(old, new)
    };
    let source = fs::read_to_string(format!("../../{path}")).expect("the file exists");
    let sound = edits.iter().fold(source.split("#[cfg(test)]").next().unwrap_or_default().replace("//!", "//"), edit);
    let directory = PathBuf::from(std::env::var_os("OUT_DIR").expect("Cargo sets it"));
    for (kind, text) in [("sound", sound.clone()), ("broken", edit(sound, &bug))] {
        fs::write(directory.join(format!("{name}_{kind}.rs")), text).expect("the directory is writable");
    }
}
