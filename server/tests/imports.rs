//! The files of the server import each other in one direction. So a reader can understand a file
//! without the code that uses it.
//!
//! The state of a node ([`forebay::node`]) is below the code that works on it. Files of one folder
//! may import each other, unless the folder only sorts them by topic. Re-exports (`pub use`) do not
//! count, because the file itself does not use them.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

/// The path of a module, such as `["engine", "run"]`.
type Module = Vec<String>;

/// Folders that sort independent parts by topic.
const TOPICS: [&str; 6] = ["cli", "client", "database", "node", "start", "upkeep"];

#[test]
fn imports_form_no_circle_between_folders() {
    let sources = sources();
    let imports: BTreeMap<&Module, BTreeSet<&Module>> =
        sources.iter().map(|(module, text)| (module, imports(module, text, &sources))).collect();
    assert!(imports.len() > 200 && imports.values().map(BTreeSet::len).sum::<usize>() > 800, "imports are found");
    let circles: Vec<String> = imports.keys().filter_map(|module| circle(module, &imports)).collect();
    assert!(circles.is_empty(), "files import each other in a circle:\n{}", circles.join("\n"));
}

/// The code of each module, without comments and tests.
fn sources() -> BTreeMap<Module, String> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let (mut folders, mut sources) = (vec![root.clone()], BTreeMap::new());
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).expect("a folder") {
            let path = entry.expect("an entry").path();
            if path.is_dir() {
                folders.push(path);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                let inside = path.strip_prefix(&root).expect("below the root").with_extension("");
                let mut module: Module = inside.iter().map(|part| part.to_string_lossy().into_owned()).collect();
                module.pop_if(|last| last == "mod");
                let is_code = !module.iter().any(|part| part == "tests") && module != ["lib"] && module != ["main"];
                if is_code {
                    sources.insert(module, code(&fs::read_to_string(path).expect("a source file")));
                }
            }
        }
    }
    sources
}

fn code(text: &str) -> String {
    let text = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
    let lines = text.lines().filter(|line| !line.trim_start().starts_with("//"));
    lines.map(|line| format!("{line}\n")).collect()
}

/// The modules that this one uses.
fn imports<'s>(module: &Module, text: &str, sources: &'s BTreeMap<Module, String>) -> BTreeSet<&'s Module> {
    let mut rest = text;
    let mut found = BTreeSet::new();
    while let Some(at) = ["crate::", "super::"].iter().filter_map(|root| rest.find(root)).min() {
        let is_reexport =
            rest[..at].rsplit([';', '}', '\n']).next().is_some_and(|line| line.trim_start() == "pub use ");
        rest = &rest[at..];
        let mut paths = Vec::new();
        let length = read_paths(rest, &mut Vec::new(), &mut paths);
        rest = &rest[length.max(1)..];
        if !is_reexport {
            found.extend(paths.iter().filter_map(|path| resolve(module, path, sources)));
        }
    }
    found.remove(module);
    found
}

/// Reads `a::b` or `a::{b, c::d}`. Adds the paths, and returns the number of bytes.
fn read_paths(text: &str, before: &mut Module, paths: &mut Vec<Module>) -> usize {
    let (depth, mut at) = (before.len(), 0);
    loop {
        let rest = &text[at..];
        let name = rest.find(|letter: char| !letter.is_alphanumeric() && letter != '_').unwrap_or(rest.len());
        if name > 0 {
            before.push(rest[..name].to_owned());
            at += name;
        } else if rest.starts_with('{') {
            at += 1;
            while !text[at..].starts_with('}') && at < text.len() {
                at += read_paths(&text[at..], before, paths).max(1);
            }
            before.truncate(depth);
            return at + 1;
        }
        match text[at..].strip_prefix("::") {
            Some(_) => at += 2,
            None => break,
        }
    }
    if before.len() > depth {
        paths.push(before.clone());
    }
    before.truncate(depth);
    at
}

/// The module that a path leads to, from `module`.
fn resolve<'s>(module: &Module, path: &Module, sources: &'s BTreeMap<Module, String>) -> Option<&'s Module> {
    let ups = path.iter().take_while(|part| *part == "super").count();
    let (root, rest) = match ups {
        0 => (&[][..], &path[1..]),
        ups => (&module[..module.len().checked_sub(ups)?], &path[ups..]),
    };
    let full: Module = [root, rest].concat();
    (1..=full.len()).rev().find_map(|length| sources.get_key_value(&full[..length])).map(|(module, _)| module)
}

/// The folder or file within which imports may form a circle.
fn part_of(module: &Module) -> &[String] {
    &module[..module.len().min(if TOPICS.contains(&module[0].as_str()) { 2 } else { 1 })]
}

/// A way from the module to itself that leaves its folder, if there is one.
fn circle(start: &Module, imports: &BTreeMap<&Module, BTreeSet<&Module>>) -> Option<String> {
    let mut came_from: BTreeMap<&Module, &Module> = BTreeMap::new();
    let mut next = vec![start];
    while let Some(module) = next.pop() {
        for import in &imports[module] {
            if *import == start {
                let way: Vec<&Module> = std::iter::successors(Some(module), |at| came_from.get(at).copied()).collect();
                if way.iter().any(|at| part_of(at) != part_of(start)) {
                    let names = way.iter().rev().chain([&start]).map(|module| module.join("::"));
                    return Some(names.collect::<Vec<_>>().join(" -> "));
                }
            } else if !came_from.contains_key(import) {
                came_from.insert(import, module);
                next.push(import);
            }
        }
    }
    None
}
