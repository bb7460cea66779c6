//! Runs each example of examples/ by its command, and checks docs/porting.md against the code.

use std::fs;
use std::path::Path;
use std::process::Command;

use forebay_redis_tests::programs::output;
use forebay_redis_tests::server::forebay_binary;

const EXAMPLES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../examples");

/// The applications of docs/porting.md, each with the extension of its source files.
const PORTS: [(&str, &str); 2] = [("django", "py"), ("node", "mjs")];

/// An application's tests run before its port, after it, and after it with the node stopped.
const RUNS_OF_A_PORT: usize = 3;

#[test]
fn catalogue() {
    assert_output("catalogue");
}

#[test]
fn sessions() {
    assert_output("sessions");
}

#[test]
fn cart() {
    assert_output("cart");
}

#[test]
fn leaderboard() {
    assert_output("leaderboard");
}

#[test]
fn rate_limiting() {
    assert_output("rate-limiting");
}

#[test]
fn feature_flags() {
    assert_output("feature-flags");
}

#[test]
fn recommendations() {
    assert_output("recommendations");
}

#[test]
fn django_application_passes_its_tests_before_and_after_the_port() {
    let printed = run("porting/django");
    assert_eq!(printed.matches("Ran 11 tests").count(), RUNS_OF_A_PORT, "{printed}");
}

#[test]
fn node_application_passes_its_tests_before_and_after_the_port() {
    let printed = run("porting/node");
    assert_eq!(printed.matches("tests 9").count(), RUNS_OF_A_PORT, "{printed}");
}

#[test]
fn porting_page_counts_the_lines_of_each_port() {
    for (name, extension) in PORTS {
        let [before, after] = sources_of_port(name, extension).map(|text| code(&text).count());
        assert!(after < before, "{name} has {before} lines before its port, and {after} after it");
        let row = format!("porting/{name}) | {before} | {after} |");
        assert!(read("../docs/porting.md").contains(&row), "docs/porting.md needs the row …{row}");
    }
}

#[test]
fn porting_page_quotes_the_applications() {
    let sources: String = PORTS.iter().flat_map(|(name, extension)| sources_of_port(name, extension)).collect();
    let page = read("../docs/porting.md");
    let blocks = page.split("```").skip(1).step_by(2).filter(|block| !block.starts_with("sh"));
    for line in blocks.flat_map(|block| block.lines().skip(1)) {
        assert!(sources.contains(line), "no application has the line `{line}`");
    }
}

fn assert_output(name: &str) {
    assert_eq!(run(name), read(&format!("{name}/output.txt")));
}

fn run(name: &str) -> String {
    let mut command = Command::new(Path::new(EXAMPLES).join("run"));
    command.arg(name).env("FOREBAY_BIN", forebay_binary());
    // The user's own settings must not reach the example's servers.
    command.env("PGDATABASE", "production").env("FOREBAY_REQUIREPASS", "of another node");
    output(command, "")
}

/// The code before the port, and the code after it.
fn sources_of_port(name: &str, extension: &str) -> [String; 2] {
    ["before", "after"].map(|version| {
        let folder = Path::new(EXAMPLES).join("porting").join(name).join(version);
        fs::read_dir(folder)
            .unwrap()
            .map(|entry| entry.unwrap().path())
            .filter(|path| path.extension().is_some_and(|found| found == extension))
            .map(|path| fs::read_to_string(path).unwrap())
            .collect()
    })
}

/// The lines that are neither blank nor comments.
fn code(text: &str) -> impl Iterator<Item = &str> {
    text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with(['#', '/', '*']))
}

fn read(path: &str) -> String {
    fs::read_to_string(Path::new(EXAMPLES).join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}
