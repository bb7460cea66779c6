//! Generates Rust code from the `.proto` files, and writes it to `proto/src/generated`. With the
//! argument `--check`, it writes nothing, and fails if the code there is out of date.

#![forbid(unsafe_code)]

use std::collections::BTreeMap;
use std::error::Error;
use std::ffi::OsString;
use std::path::Path;
use std::{fs, io};

fn main() -> Result<(), Box<dyn Error>> {
    let protocol = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let (sources, generated) = (protocol.join("proto"), protocol.join("src/generated"));
    let written = tempfile::tempdir()?;
    let descriptors = protox::compile(files(&sources)?.keys(), [&sources])?;
    tonic_prost_build::configure()
        .bytes(".")
        .emit_rerun_if_changed(false)
        .out_dir(written.path())
        .compile_fds(descriptors)?;
    let expected = files(written.path())?;
    if std::env::args().any(|argument| argument == "--check") {
        let is_current = files(&generated)? == expected;
        return is_current.then_some(()).ok_or("proto/src/generated is out of date: run `make proto`".into());
    }
    for (name, text) in expected {
        fs::write(generated.join(name), text)?;
    }
    Ok(())
}

/// The files of a directory, by name.
fn files(directory: &Path) -> io::Result<BTreeMap<OsString, String>> {
    let read = |entry: io::Result<fs::DirEntry>| {
        let entry = entry?;
        Ok((entry.file_name(), fs::read_to_string(entry.path())?))
    };
    fs::read_dir(directory)?.map(read).collect()
}
