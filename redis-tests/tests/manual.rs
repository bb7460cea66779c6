//! Checks the manual, which is README.md and the pages below docs/. The target of every relative
//! link must exist, and so must the tests and files that docs/internals names. Each invariant there
//! needs a test that CI runs.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs;
use std::path::{Path, PathBuf};

/// The root of the repository.
const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

/// The directories with Rust sources. In docs/internals, text in backticks that begins with one of
/// them is the path of a file or a directory.
const SOURCES: [&str; 5] = ["benches/", "cluster/", "proto/", "redis-tests/", "server/"];

/// The heading of the table column that names the tests of an invariant.
const TESTS: &str = "Test";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Runs {
    InCi,
    OnRequest,
}

/// A page of the manual.
struct Page {
    path: PathBuf,
    text: String,
}

#[test]
fn links_of_the_manual_have_targets() {
    let mut pages = pages_below("docs");
    pages.push(Page::read(Path::new(ROOT).join("README.md")));
    report(pages.iter().flat_map(|page| page.faults(Page::links, |target| page.fault_of_link(target))));
}

#[test]
fn tests_named_by_the_internals_exist() {
    let (pages, tests) = (pages_below("docs/internals"), tests());
    assert!(pages.iter().any(|page| !page.tests().is_empty()), "no table has a column `{TESTS}` with names");
    let fault = |name: &str| (!tests.contains_key(name)).then(|| format!("there is no test `{name}`"));
    report(pages.iter().flat_map(|page| page.faults(Page::tests, fault)));
}

/// `.ci/run` runs every test that is not ignored: `make test-ecosystem` takes all tests that the
/// other targets leave.
#[test]
fn each_invariant_has_a_test_that_ci_runs() {
    let tests = tests();
    let fault = |cell: &str| {
        let is_run = code(cell).any(|name| tests.get(name) == Some(&Runs::InCi));
        (!is_run).then(|| "this invariant needs a test without `#[ignore]`".to_owned())
    };
    report(pages_below("docs/internals").iter().flat_map(|page| page.faults(Page::test_cells, fault)));
}

#[test]
fn ignored_tests_and_rows_without_tests_are_recognized() {
    let source = "#[test]\n#[ignore = \"long\"]\nfn long() {}\n#[tokio::test]\nasync fn short() {}\nfn helper() {}";
    assert_eq!(tests_in(source), [("long".to_owned(), Runs::OnRequest), ("short".to_owned(), Runs::InCi)]);
    let page = Page { path: PathBuf::new(), text: "| Invariant | Test |\n|---|---|\n| a | `b` |\n| c | |".to_owned() };
    assert_eq!(page.test_cells(), [(3, "`b`".to_owned()), (4, String::new())]);
}

#[test]
fn files_named_by_the_internals_exist() {
    let fault = |path: &str| (!Path::new(ROOT).join(path).exists()).then(|| format!("there is no file `{path}`"));
    report(pages_below("docs/internals").iter().flat_map(|page| page.faults(Page::files, fault)));
}

#[test]
fn anchors_match_github() {
    let text = "# `GET`, and a miss\n```\n# no heading\n```\n## Limits\n## Limits\n<a id=\"here\"></a>\n## What's [new](x.md)?\n";
    let expected = ["get-and-a-miss", "here", "limits", "limits-1", "whats-new"];
    assert_eq!(anchors(text), expected.map(str::to_owned).into());
}

fn report(faults: impl Iterator<Item = String>) {
    let faults: Vec<String> = faults.collect();
    assert!(faults.is_empty(), "the manual needs a correction:\n{}", faults.join("\n"));
}

/// The Markdown files below a directory of the repository.
fn pages_below(directory: &str) -> Vec<Page> {
    files_below(&Path::new(ROOT).join(directory), "md").into_iter().map(Page::read).collect()
}

fn files_below(directory: &Path, extension: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).unwrap_or_else(|error| panic!("{}: {error}", directory.display()));
    let mut paths: Vec<PathBuf> = entries.map(|entry| entry.expect("a directory entry").path()).collect();
    paths.sort();
    let is_wanted = |path: &PathBuf| path.extension() == Some(OsStr::new(extension));
    let below = |path: PathBuf| {
        if path.is_dir() { files_below(&path, extension) } else { Some(path).filter(is_wanted).into_iter().collect() }
    };
    paths.into_iter().flat_map(below).collect()
}

/// The names of all tests in the sources.
fn tests() -> BTreeMap<String, Runs> {
    let files = SOURCES.iter().flat_map(|directory| files_below(&Path::new(ROOT).join(directory), "rs"));
    files.flat_map(|file| tests_in(&read(&file))).collect()
}

fn tests_in(source: &str) -> Vec<(String, Runs)> {
    let mut names = Vec::new();
    let (mut is_test, mut runs) = (false, Runs::InCi);
    for line in source.lines().map(str::trim_start) {
        is_test |= is_test_attribute(line);
        if line.starts_with("#[ignore") {
            runs = Runs::OnRequest;
        }
        let function = line.strip_prefix("async ").unwrap_or(line).strip_prefix("fn ");
        if let Some(function) = function {
            let end = function.find(|letter: char| !letter.is_alphanumeric() && letter != '_');
            names.extend(end.filter(|_| is_test).map(|end| (function[..end].to_owned(), runs)));
            (is_test, runs) = (false, Runs::InCi);
        }
    }
    names
}

/// True for `#[test]`, `#[tokio::test(…)]` and the like.
fn is_test_attribute(line: &str) -> bool {
    let path = line.strip_prefix("#[").and_then(|attribute| attribute.split(['(', ']']).next());
    path.is_some_and(|path| path.rsplit("::").next() == Some("test"))
}

impl Page {
    fn read(path: PathBuf) -> Page {
        Page { text: read(&path), path }
    }

    /// Checks everything that `find` returns for the page. Returns the faults with page and line.
    fn faults(&self, find: fn(&Page) -> Vec<(usize, String)>, fault: impl Fn(&str) -> Option<String>) -> Vec<String> {
        let place = self.path.strip_prefix(ROOT).unwrap_or(&self.path).display();
        let found = find(self).into_iter();
        found.filter_map(|(line, thing)| Some(format!("{place}:{line}: {}", fault(&thing)?))).collect()
    }

    /// The targets of the page's links.
    fn links(&self) -> Vec<(usize, String)> {
        let targets = |line: &str| {
            let text: String = line.split('`').step_by(2).collect();
            let ends = text.split("](").skip(1).filter_map(|rest| rest.split([')', ' ']).next());
            ends.map(str::to_owned).collect()
        };
        numbered(&self.text, targets)
    }

    /// The paths of source files that stand in backticks on the page.
    fn files(&self) -> Vec<(usize, String)> {
        let is_path = |code: &&str| SOURCES.iter().any(|start| code.starts_with(start)) && !code.contains([' ', '*']);
        numbered(&self.text, |line| code(line).filter(is_path).map(str::to_owned).collect())
    }

    /// The tests that the page's tables name in their column [`TESTS`].
    fn tests(&self) -> Vec<(usize, String)> {
        let cells = self.test_cells();
        cells.iter().flat_map(|(line, cell)| code(cell).map(|name| (*line, name.to_owned()))).collect()
    }

    /// The cells of the column [`TESTS`], one for each invariant.
    fn test_cells(&self) -> Vec<(usize, String)> {
        // `None` outside of tables, `Some(None)` in a table without this column.
        let mut column: Option<Option<usize>> = None;
        numbered(&self.text, |line| {
            let cells: Vec<&str> = line.split('|').map(str::trim).collect();
            if !line.starts_with('|') {
                column = None;
                return Vec::new();
            }
            let column = *column.get_or_insert_with(|| cells.iter().position(|cell| *cell == TESTS));
            let cell = column.and_then(|at| cells.get(at)).filter(|cell| **cell != TESTS && !cell.starts_with("--"));
            cell.map(|cell| (*cell).to_owned()).into_iter().collect()
        })
    }

    /// The reason why a link of this page has no target. Links to other sites are not checked.
    fn fault_of_link(&self, target: &str) -> Option<String> {
        if target.contains("://") || target.starts_with("mailto:") {
            return None;
        }
        let (path, anchor) = target.split_once('#').unwrap_or((target, ""));
        let file = match path {
            "" => self.path.clone(),
            path => self.path.with_file_name(path),
        };
        if !file.exists() {
            return Some(format!("there is no file `{path}`"));
        }
        let has_anchors = !anchor.is_empty() && file.extension() == Some(OsStr::new("md"));
        (has_anchors && !anchors(&read(&file)).contains(anchor)).then(|| format!("`{target}` names no heading"))
    }
}

fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// The results of `find` for each line outside of code blocks, with the number of the line.
fn numbered(text: &str, mut find: impl FnMut(&str) -> Vec<String>) -> Vec<(usize, String)> {
    let lines = prose(text).into_iter();
    lines.flat_map(|(number, line)| find(line).into_iter().map(move |thing| (number, thing))).collect()
}

/// The lines outside of code blocks, numbered from 1.
fn prose(text: &str) -> Vec<(usize, &str)> {
    let mut is_code = false;
    let is_prose = |(_, line): &(usize, &str)| {
        let is_fence = line.trim_start().starts_with("```");
        is_code ^= is_fence;
        !is_code && !is_fence
    };
    (1..).zip(text.lines()).filter(is_prose).collect()
}

/// The pieces of a line that stand in backticks.
fn code(line: &str) -> impl Iterator<Item = &str> {
    line.split('`').skip(1).step_by(2)
}

/// The anchors of a page: its headings as GitHub names them, and the ids in its HTML.
fn anchors(text: &str) -> BTreeSet<String> {
    let mut times = BTreeMap::new();
    let mut anchors = BTreeSet::new();
    for (_, line) in prose(text) {
        let ids = line.split("id=\"").skip(1).filter_map(|rest| rest.split('"').next());
        anchors.extend(ids.map(str::to_owned));
        let title = line.trim_start_matches('#');
        if title.len() < line.len() && title.starts_with(' ') {
            let name = anchor_of(title.trim());
            let before: &mut usize = times.entry(name.clone()).or_default();
            anchors.insert(if *before == 0 { name } else { format!("{name}-{before}") });
            *before += 1;
        }
    }
    anchors
}

/// A heading's anchor: the heading in lower case, with hyphens for blanks, and without punctuation
/// other than `-` and `_`. Of a link, only its text counts.
fn anchor_of(title: &str) -> String {
    let mut parts = title.split("](");
    let first = parts.next().unwrap_or_default().to_owned();
    let text = parts.fold(first, |text, part| text + part.split_once(')').map_or("", |(_, rest)| rest));
    let is_kept = |letter: &char| letter.is_alphanumeric() || [' ', '-', '_'].contains(letter);
    text.to_lowercase().chars().filter(is_kept).map(|letter| if letter == ' ' { '-' } else { letter }).collect()
}
