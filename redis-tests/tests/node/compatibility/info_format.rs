//! Every line of INFO has a form that all client libraries parse, with any free text in it.

use std::fs;

use forebay_redis_tests::cluster::node::TIMEOUT;
use forebay_redis_tests::database::Database;
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::{Forebay, ForebayOptions};
use tempfile::TempDir;

/// Has each character that has a meaning for one of the parsers.
const HOSTILE: &str = "a=b, c: d\\u#\r\nrole:slave\u{b}\u{85}\u{2028}e";

/// Python's `splitlines` ends a line at these, besides CR and LF.
const LINE_ENDS: [char; 8] = ['\u{b}', '\u{c}', '\u{1c}', '\u{1d}', '\u{1e}', '\u{85}', '\u{2028}', '\u{2029}'];

/// The role may not read the WAL, so the feed reports a fault.
const SCHEMA: &str = "CREATE TABLE things (id int PRIMARY KEY); CREATE ROLE weak LOGIN; GRANT SELECT ON things TO weak";

const GROUPS: &str = r#"
[[group]]
name = "thing"
key = "thing:{id}"
load = "SELECT id FROM things WHERE id = $1"
as = "string"
invalidated_by = ["things(id)"]
"#;

#[test]
fn free_text_breaks_no_line_of_info() {
    let (database, directory) = (Database::start(SCHEMA), TempDir::new().expect("a temporary directory"));
    let config = directory.path().join(format!("{HOSTILE}.toml"));
    fs::write(&config, GROUPS).expect("the file is written");
    let url = database.url();
    let (_, place) = url.split_once('@').expect("a URL with a user");
    let url = format!("postgres://weak@{place}{}application_name=a,b", if place.contains('?') { '&' } else { '?' });
    let args = ["--config", &config.display().to_string(), "--zone", HOSTILE, "--origin", &url].map(str::to_owned);
    let node = Forebay::start(ForebayOptions { args: args.to_vec(), ..ForebayOptions::default() });
    let node = node.unwrap_or_else(|error| panic!("{error}"));
    let mut client = node.connect();
    assert_eq!(client.command("SET k v"), Reply::ok());
    client.call(&["DEBUG", "ERROR", "A=B,C:D\\u#\u{2028} text"]).expect("a reply");
    let has_fault = || client.info("forebay", "feed_wal_fault").is_some_and(|fault| !fault.is_empty());
    assert!(eventually(TIMEOUT, has_fault), "the feed reports no fault");

    let info = client.command("INFO everything").words();
    for expected in
        ["availability_zone:a:b; c: d/u#  role:slave   e\r\n", "   e.toml\r\n", "\ntarget0:url=", "\ngroup_thing:"]
    {
        assert!(info.contains(expected), "no {expected:?} in {info}");
    }
    for line in info.split("\r\n").filter(|line| !line.is_empty() && !line.starts_with("# ")) {
        assert!(is_plain(line), "{line:?}");
    }
    assert_eq!(info.matches("\nrole:").count(), 1);
}

/// True for `name:value` and `name:first=value,second=value`, without further separators.
fn is_plain(line: &str) -> bool {
    let is_value = |text: &str| !text.contains(['=', ',', '\\', '\r', '\n']) && !text.contains(LINE_ENDS);
    let is_name = |text: &str| !text.is_empty() && is_value(text) && !text.contains([' ', '#', ':']);
    let is_pair = |pair: &str| pair.split_once('=').is_some_and(|(name, value)| is_name(name) && is_value(value));
    line.split_once(':')
        .is_some_and(|(name, value)| is_name(name) && (is_value(value) || value.split(',').all(is_pair)))
}
