//! The overview of the node's state ([`overview`]) as HTML. All texts are escaped, because names
//! and errors can contain any characters.

use std::fmt::{self, Write};
use std::sync::LazyLock;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use sha2::{Digest, Sha256};

use crate::node::Node;
use crate::report::overview::{self, Cell, Note, OverallHealth, Section};

static STYLE: &str = include_str!("page.css");
static SCRIPT: &str = include_str!("page.js");

/// The page's content security policy. The browser may use only the page's own script and style,
/// and may connect only to this node.
pub(super) static POLICY: LazyLock<String> = LazyLock::new(|| {
    let hash = |text: &str| BASE64_STANDARD.encode(Sha256::digest(text));
    format!(
        "default-src 'none'; connect-src 'self'; style-src 'sha256-{}'; script-src 'sha256-{}'; base-uri 'none'; \
         form-action 'none'; frame-ancestors 'none'",
        hash(STYLE),
        hash(SCRIPT)
    )
});

/// The whole page.
pub(super) fn page(node: &Node) -> String {
    let (headline, sections) = (overview::headline(node), overview::all(node));
    format!(
        "<!doctype html>\n<html lang=\"en\"><head><meta charset=\"utf-8\"><title>Forebay</title>\
         <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\
         <noscript><meta http-equiv=\"refresh\" content=\"5\"></noscript><style>{STYLE}</style></head>\n\
         <body><header><h1>Forebay</h1><span id=\"renewed\"></span></header>\n\
         <main><p>{}</p>\n{}</main>\n<script>{SCRIPT}</script></body></html>\n",
        Escaped(&headline),
        sections.iter().map(|section| Html(section).to_string()).collect::<String>()
    )
}

/// Writes a part of the overview as HTML.
struct Html<T>(T);

impl fmt::Display for Html<&Section> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Section { title, notes, columns, rows } = self.0;
        writeln!(f, "<section><h2>{}</h2>", Escaped(title))?;
        for Note { health, text } in notes {
            writeln!(f, "<p class=\"{}\">{}</p>", class(*health), Escaped(text))?;
        }
        if !rows.is_empty() {
            let has_headings = columns.iter().any(|column| !column.is_empty());
            writeln!(f, "<table{}>", if has_headings { "" } else { " class=\"figures\"" })?;
            if has_headings {
                write_headings(f, columns, &rows[0])?;
            }
            rows.iter().try_for_each(|row| write_row(f, columns, row))?;
            writeln!(f, "</table>")?;
        }
        writeln!(f, "</section>")
    }
}

/// Aligns the heading of each column like the column's value in `first_row`.
fn write_headings(f: &mut fmt::Formatter<'_>, columns: &[&str], first_row: &[Cell]) -> fmt::Result {
    f.write_str("<thead><tr>")?;
    for (column, cell) in columns.iter().zip(first_row) {
        let class = if matches!(cell, Cell::Count(_)) { " class=\"count\"" } else { "" };
        write!(f, "<th{class}>{}</th>", Escaped(column))?;
    }
    writeln!(f, "</tr></thead>")
}

fn write_row(f: &mut fmt::Formatter<'_>, columns: &[&str], row: &[Cell]) -> fmt::Result {
    f.write_str("<tr>")?;
    for (column, cell) in columns.iter().zip(row) {
        let class = if matches!(cell, Cell::Count(_)) { " class=\"count\"" } else { "" };
        write!(f, "<td{class} data-heading=\"{}\">{}</td>", Escaped(column), Html(cell))?;
    }
    writeln!(f, "</tr>")
}

impl fmt::Display for Html<&Cell> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Cell::Text(text) | Cell::Link { text, address: None } => write!(f, "{}", Escaped(text)),
            Cell::Count(count) => f.write_str(&in_thousands(*count)),
            Cell::State(health, text) => write!(f, "<span class=\"{}\">{}</span>", class(*health), Escaped(text)),
            Cell::Ago(Some(time)) => write!(f, "<time data-ago=\"{}\">{}</time>", time.as_millis(), self.0),
            Cell::Ago(None) => Ok(()),
            Cell::Link { text, address: Some(address) } => {
                write!(f, "<a href=\"{}\">{}</a>", Escaped(address), Escaped(text))
            }
        }
    }
}

fn class(health: OverallHealth) -> &'static str {
    match health {
        OverallHealth::Plain => "",
        OverallHealth::Good => "good",
        OverallHealth::Fair => "fair",
        OverallHealth::Bad => "bad",
    }
}

/// The number with commas between thousands.
fn in_thousands(count: u64) -> String {
    let digits = count.to_string();
    let is_start = |place: usize| place > 0 && (digits.len() - place).is_multiple_of(3);
    digits.char_indices().flat_map(|(place, digit)| is_start(place).then_some(',').into_iter().chain([digit])).collect()
}

/// Escapes a text for an element, and for an attribute in quotes.
struct Escaped<'t>(&'t str);

impl fmt::Display for Escaped<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for character in self.0.chars() {
            match character {
                '&' => f.write_str("&amp;")?,
                '<' => f.write_str("&lt;")?,
                '>' => f.write_str("&gt;")?,
                '"' => f.write_str("&quot;")?,
                '\'' => f.write_str("&#39;")?,
                control if control.is_control() => f.write_char(' ')?,
                other => f.write_char(other)?,
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn all_texts_are_escaped() {
        let bad = || "<script>alert(\"x\" + 'y')</script>&\0".to_owned();
        let section = Section {
            title: "Groups",
            notes: vec![Note { health: OverallHealth::Bad, text: bad() }],
            columns: &["a", "b", "c"],
            rows: vec![vec![
                Cell::Text(bad()),
                Cell::State(OverallHealth::Good, bad()),
                Cell::Link { text: bad(), address: Some(format!("//{}/", bad())) },
            ]],
        };
        let html = Html(&section).to_string();
        assert!(!html.contains("<script") && !html.contains("\"x\"") && !html.contains('\0'), "{html}");
        assert_eq!(html.matches("&lt;script&gt;alert(&quot;x&quot; + &#39;y&#39;)&lt;/script&gt;&amp; ").count(), 5);
    }

    #[test]
    fn numbers_and_times_are_formatted() {
        for (count, text) in [(0, "0"), (999, "999"), (1000, "1,000"), (1_234_567, "1,234,567")] {
            assert_eq!(Html(&Cell::Count(count)).to_string(), text);
        }
        let ago = Cell::Ago(Some(Duration::from_secs(61)));
        assert_eq!(Html(&ago).to_string(), "<time data-ago=\"61000\">1 min 1 s ago</time>");
    }
}
