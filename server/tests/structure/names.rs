//! One name for one thing: no two public types of the product have the same name.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

#[test]
fn public_types_have_different_names() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let mut folders = vec![root.join("server"), root.join("cluster")];
    let mut files_by_type: BTreeMap<String, Vec<PathBuf>> = BTreeMap::new();
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).expect("a folder") {
            let path = entry.expect("an entry").path();
            if path.is_dir() && !path.ends_with("tests") && !path.ends_with("target") {
                folders.push(path);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                for name in fs::read_to_string(&path).expect("a source file").lines().filter_map(public_type) {
                    files_by_type.entry(name.to_owned()).or_default().push(path.clone());
                }
            }
        }
    }
    assert!(files_by_type.len() > 300, "the types are found");
    files_by_type.retain(|_, files| files.len() > 1);
    assert_eq!(files_by_type, BTreeMap::new());
}

fn public_type(line: &str) -> Option<&str> {
    let rest =
        ["pub struct ", "pub enum ", "pub trait ", "pub type "].iter().find_map(|kind| line.strip_prefix(kind))?;
    rest.split(|letter: char| !letter.is_alphanumeric()).next()
}
