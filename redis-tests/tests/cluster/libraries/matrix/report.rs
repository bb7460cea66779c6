//! Collects the cells, prints them as Markdown tables, and fails the test for each failure that is
//! not a known limit of a library.

use std::collections::HashMap;
use std::{env, fs};

use super::driver::{Checked, Driver, Fault, LIBRARIES};

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/clients.md");

/// Follows the library's title in the row of its strict setting for reads from replicas.
pub(super) const STRICT: &str = ", strict `REPLICA`";

/// The library, row and column of each cell that may fail. `docs/clients.md` has the reasons.
const KNOWN_LIMITS: [(&str, &str, &str); 4] = [
    ("lettuce", STRICT, "replicas-spread"),
    ("lettuce", STRICT, "replicas-announced"),
    ("ioredis", "", "replicas-announced"),
    ("node-redis-6", "", "replicas-announced"),
];

/// The name of each table, and the name and heading of each of its columns.
const TABLES: [(&str, &[(&str, &str)]); 3] = [
    (
        "features",
        &[
            ("plain", "Plain"),
            ("cluster", "Cluster"),
            ("open-port", "Cluster at 6379"),
            ("frontend", "Frontend"),
            ("tls", "Password and TLS"),
            ("cache", "Client cache"),
            ("transactions", "Transactions"),
            ("localhost", "localhost"),
            ("info", "INFO"),
        ],
    ),
    (
        "replicas",
        &[
            ("replicas-together", "`together`"),
            ("replicas-spread", "`spread`"),
            ("replicas-announced", "`spread` with `--announce-replicas`"),
        ],
    ),
    (
        "deaths",
        &[
            ("kill-plain", "SIGKILL, plain"),
            ("kill-cluster", "SIGKILL, cluster"),
            ("sigterm-plain", "SIGTERM, plain"),
            ("sigterm-cluster", "SIGTERM, cluster"),
        ],
    ),
];

#[derive(Default)]
pub(super) struct Report {
    rows: Vec<Row>,
    failures: Vec<String>,
}

struct Row {
    library: &'static str,
    title: String,
    /// The text for each name of a column.
    cells: HashMap<String, String>,
}

impl Report {
    /// Records a cell in the row whose title is the library's, followed by `variant`.
    pub(super) fn record(&mut self, driver: &Driver, variant: &str, column: &str, cell: Checked) {
        let (library, title) = (driver.library.name, format!("{}{variant}", driver.title));
        let text = match &cell {
            Ok(text) => text.lines().next().unwrap_or_default(),
            Err(Fault::NotOffered) if !variant.is_empty() => return,
            Err(Fault::NotOffered) => "–",
            Err(Fault::Failed(_)) if KNOWN_LIMITS.contains(&(library, variant, column)) => "**fails**",
            Err(Fault::Failed(why)) => {
                self.failures.push(format!("{title}, {column}: {why}"));
                "**FAILS UNEXPECTEDLY**"
            }
        };
        match &cell {
            Ok(details) | Err(Fault::Failed(details)) => println!("{title}, {column}: {details}"),
            Err(Fault::NotOffered) => println!("{title}, {column}: not offered"),
        }
        let place = self.rows.iter().position(|row| row.title == title).unwrap_or_else(|| {
            self.rows.push(Row { library, title, cells: HashMap::new() });
            self.rows.len() - 1
        });
        self.rows[place].cells.insert(column.to_owned(), text.to_owned());
    }

    /// Prints the tables. With `FOREBAY_WRITE_DOCS=1`, they replace those of `docs/clients.md`.
    pub(super) fn finish(mut self) {
        assert!(!self.rows.is_empty(), "FOREBAY_LIBRARIES and FOREBAY_SCENARIOS select nothing");
        self.rows.sort_by_key(|row| LIBRARIES.iter().position(|library| library.name == row.library));
        let tables = TABLES.map(|(name, columns)| (name, self.table(columns)));
        tables.iter().for_each(|(_, table)| println!("\n{table}"));
        assert!(self.failures.is_empty(), "these cells fail:\n{}", self.failures.join("\n"));
        if env::var_os("FOREBAY_WRITE_DOCS").is_some_and(|value| value == "1") {
            let is_complete =
                ["FOREBAY_LIBRARIES", "FOREBAY_SCENARIOS"].into_iter().all(|name| selection(name).is_empty());
            assert!(is_complete, "only a run of all libraries and scenarios writes docs/clients.md");
            let page = fs::read_to_string(PAGE).expect("docs/clients.md is read");
            let page = tables.iter().fold(page, |page, (name, table)| with_table(&page, name, table));
            fs::write(PAGE, page).expect("docs/clients.md is written");
        }
    }

    fn table(&self, columns: &[(&str, &str)]) -> String {
        let headings: Vec<&str> = columns.iter().map(|(_, heading)| *heading).collect();
        let mut lines = vec![format!("| Library | {} |", headings.join(" | ")), "|---".repeat(columns.len() + 1) + "|"];
        for row in &self.rows {
            let cells: Vec<&str> =
                columns.iter().map(|(name, _)| row.cells.get(*name).map_or("", String::as_str)).collect();
            if cells.iter().any(|cell| !cell.is_empty()) {
                lines.push(format!("| {} | {} |", row.title, cells.join(" | ")));
            }
        }
        lines.join("\n")
    }
}

/// True if the variable lists this name, or no name at all.
pub(super) fn is_selected(variable: &str, name: &str) -> bool {
    let names = selection(variable);
    names.is_empty() || names.iter().any(|selected| selected == name)
}

fn selection(variable: &str) -> Vec<String> {
    let list = env::var(variable).unwrap_or_default();
    list.split([',', ' ']).filter(|name| !name.is_empty()).map(str::to_owned).collect()
}

/// Replaces the text between the two marks of a table.
fn with_table(page: &str, name: &str, table: &str) -> String {
    let (begin, end) = (format!("<!-- table: {name} -->"), "<!-- end of table -->");
    let (before, rest) = page.split_once(&begin).unwrap_or_else(|| panic!("docs/clients.md lacks {begin}"));
    let (_, after) = rest.split_once(end).unwrap_or_else(|| panic!("docs/clients.md lacks {end}"));
    format!("{before}{begin}\n\n{table}\n\n{end}{after}")
}
