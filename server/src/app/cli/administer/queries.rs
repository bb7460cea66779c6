//! `forebay queries` lists the queries that clients have sent by `FOREBAY.QUERY`.

use std::io;
use std::io::Write;

use forebay_cluster::membership::admin::Admin;
use forebay_cluster::membership::groups::ListedQuery;

use super::AdministerError;

/// Without `--all`, each of the two lists has this many queries, with this many characters.
const QUERIES_SHOWN: usize = 20;
const CHARACTERS_SHOWN: usize = 100;

pub(super) async fn list(admin: &Admin, shows_all: bool) -> Result<(), AdministerError> {
    Ok(print(&admin.list_queries().await?, shows_all, &mut io::stdout().lock())?)
}

fn print(queries: &[ListedQuery], shows_all: bool, out: &mut impl Write) -> io::Result<()> {
    if queries.is_empty() {
        return writeln!(out, "no application has repeated a read at a Postgres port yet");
    }
    let (cached, others): (Vec<_>, Vec<_>) = queries.iter().partition(|query| query.reason.is_none());
    let (hits, saved_ms) = queries.iter().fold((0, 0), |(hits, ms), query| (hits + query.hits, ms + query.saved_ms));
    writeln!(
        out,
        "{} of {} queries are cached; {hits} hits; the database has {} {:.1} s, counting Forebay's own work",
        cached.len(),
        queries.len(),
        if saved_ms < 0 { "lost" } else { "saved" },
        seconds(saved_ms).abs()
    )?;
    let most = if shows_all { usize::MAX } else { QUERIES_SHOWN };
    let text = |query: &ListedQuery| if shows_all { one_line(&query.sql) } else { shortened(&one_line(&query.sql)) };
    if !cached.is_empty() {
        writeln!(out, "\n{:>10}  {:>8}  {:>9}  query", "hits", "misses", "saved")?;
    }
    for query in cached.iter().take(most) {
        writeln!(out, "{:>10}  {:>8}  {:>7.1} s  {}", query.hits, query.misses, seconds(query.saved_ms), text(query))?;
    }
    if !others.is_empty() {
        writeln!(out, "\nnot cached:")?;
    }
    for query in others.iter().take(most) {
        writeln!(out, "  {}\n    {}", text(query), one_line(query.reason.as_deref().unwrap_or_default()))?;
    }
    match cached.len().saturating_sub(most) + others.len().saturating_sub(most) {
        0 => Ok(()),
        hidden => writeln!(out, "\n--all shows {hidden} more"),
    }
}

fn seconds(millis: i64) -> f64 {
    millis as f64 / 1000.0
}

/// Clients choose these texts, so they must not control the terminal.
fn one_line(text: &str) -> String {
    text.replace(char::is_control, " ")
}

/// Keeps both ends, because the queries of an ORM differ in their last clauses.
fn shortened(text: &str) -> String {
    let (length, head) = (text.chars().count(), CHARACTERS_SHOWN / 3);
    if length <= CHARACTERS_SHOWN {
        return text.to_owned();
    }
    let tail = text.chars().skip(length - (CHARACTERS_SHOWN - head - 1));
    text.chars().take(head).chain(['…']).chain(tail).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_lists_and_texts_are_cut_unless_all_are_wanted() {
        let sql = format!("SELECT \x1b[2J{} FROM t WHERE id = $1", "é, ".repeat(100));
        let queries = vec![ListedQuery { sql, hits: 2, saved_ms: 100, ..ListedQuery::default() }; 25];
        let [short, whole] = [false, true].map(|shows_all| {
            let mut out = Vec::new();
            print(&queries, shows_all, &mut out).unwrap();
            String::from_utf8(out).unwrap()
        });
        assert!(short.starts_with("25 of 25 queries are cached; 50 hits; the database has saved 2.5 s"), "{short}");
        assert_eq!([&short, &whole].map(|out| out.matches("FROM t WHERE id = $1").count()), [20, 25]);
        assert!(short.ends_with("--all shows 5 more\n") && !whole.contains(['…', '\x1b']), "{whole}");
    }
}
