//! Tests that the settings of a groups file are read, and that wrong settings are reported.

use std::time::Duration;

use forebay_origin::{Feed, Refresh, Shape, WriteStrategy, parse_groups};
use proptest::prelude::*;

const WHOLE_FILE: &str = r#"
port = 6379

[origin]
url = "postgres://db/shop"

[[group]]
name           = "product"
key            = "product:{id}"
load           = "SELECT * FROM products WHERE id = $1"
as             = "json"
ttl            = "10m"
ttl_jitter     = 0.2
absent_ttl     = "0s"
refresh        = "early"
stale_if_error = "1h"
write          = "none"
save           = "INSERT INTO products (id, doc) VALUES ($1, $2) ON CONFLICT (id) DO UPDATE SET doc = $2"
remove         = "DELETE FROM products WHERE id = $1"

[[group]]
name = "user"
key  = "user:{id}"
load = "SELECT * FROM users WHERE id = $1"
as   = "hash"
"#;

#[test]
fn settings_are_read_and_missing_ones_have_their_defaults() {
    let groups = parse_groups(WHOLE_FILE, "forebay.toml").unwrap();
    let [product, user] = &groups[..] else { panic!("{groups:?}") };
    assert_eq!((product.name.as_str(), product.key.to_string().as_str()), ("product", "product:{id}"));
    assert_eq!((product.as_, product.refresh, product.write), (Shape::Json, Refresh::Early, WriteStrategy::None));
    assert_eq!((product.ttl, product.ttl_jitter), (Some(Duration::from_secs(600)), 0.2));
    assert_eq!((product.absent_ttl, product.stale_if_error), (None, Some(Duration::from_secs(3600))));
    assert!(product.save.is_some() && product.remove.is_some());
    assert_eq!((user.as_, user.refresh, user.ttl, user.ttl_jitter), (Shape::Hash, Refresh::Off, None, 0.1));
    assert_eq!((user.absent_ttl, user.stale_if_error), (Some(Duration::from_secs(30)), None));
    assert_eq!(parse_groups("port = 1", "x").unwrap().len(), 0);
}

#[test]
fn all_diagnostics_are_reported_with_their_places() {
    let text = r#"
[[group]]
name = "a"
key = "a:{id"
lod = "SELECT 1"
as = "lists"
ttl = "10 parsecs"
ttl_jitter = 2
refresh = "late"

[[group]]
name = "b"
key = "b:{id}"
load = "SELECT $2"
as = "string"
write = "aside"
feed = "log"
save = "UPDATE b SET v = $3"

[[group]]
name = "b"
key = "b:{x}"
load = "SELECT 1; SELECT $1"
as = "text"
ttl = 10

[[group]]
name = "c"
key = "c:{x}"
load = "SELECT 1"
as = "string"
"#;
    let diagnostics = parse_groups(text, "groups.toml").unwrap_err();
    let places: Vec<String> = diagnostics
        .iter()
        .map(|diagnostic| format!("{}:{} {}", diagnostic.line, diagnostic.column, diagnostic.place))
        .collect();
    let expected = [
        "2:1 group \"a\".load",
        "4:7 group \"a\".key",
        "5:1 group \"a\".lod",
        "6:6 group \"a\".as",
        "7:7 group \"a\".ttl",
        "8:14 group \"a\".ttl_jitter",
        "9:11 group \"a\".refresh",
        "14:8 group \"b\".load",
        "16:9 group \"b\".write",
        "17:8 group \"b\".feed",
        "18:8 group \"b\".save",
        "21:8 group \"b\".name",
        "22:7 group \"b\".key",
        "23:8 group \"b\".load",
        "24:6 group \"b\".as",
        "25:7 group \"b\".ttl",
        "30:8 group \"c\".load",
    ];
    assert_eq!(places, expected, "{diagnostics:#?}");
    assert_eq!(diagnostics[2].hint, "did you mean `load`?");
    assert!(diagnostics[3].problem.contains("`lists` is not a type of value"));
    assert!(diagnostics[7].problem.contains("it uses $2, but there is only $1"), "{}", diagnostics[7]);
    assert!(diagnostics[8].problem.contains("`aside` is not a write strategy"));
    assert!(diagnostics[13].problem.contains("more than one statement"), "{}", diagnostics[13]);
}

#[test]
fn wrong_settings_for_invalidation_are_diagnostics() {
    let with = |settings: &str| {
        let text =
            format!("[[group]]\nname = 'a'\nkey = 'a:{{x}}:{{y}}'\nload = 'SELECT $1, $2'\nas = 'hash'\n{settings}\n");
        parse_groups(&text, "g")
    };
    let group = with("invalidated_by = ['Friends(b, a)', 'scores']").unwrap().remove(0);
    assert_eq!(group.invalidated_by, ["friends(b,a)".parse().unwrap(), "scores".parse().unwrap()]);
    assert_eq!((group.feed, group.change_feed()), (None, Some(Feed::Wal)));
    for (settings, messages) in [
        (
            "invalidated_by = ['friends(a)']",
            &[
                "g:6:18: error: group \"a\".invalidated_by: `friends(a)` names 1 column, but `a:{x}:{y}` has 2 captures\n  \
                 hint: write a column or a * for each of x, y; or write \"friends\" alone, so that any change invalidates all keys of the group",
            ][..],
        ),
        (
            "invalidated_by = ['friends(a', 'friends(a, b)', 'friends(a, b)']",
            &["`friends(a`: ", "it names `friends(a, b)` twice"],
        ),
        ("invalidated_by = 'friends'", &["it is not a list of tables"]),
        ("invalidated_by = []\nfeed = 'notify'", &["`notify` has no effect with invalidated_by = []"]),
        ("invalidated_by = ['scores']\nfeed = 'rumour'", &["`rumour` is not a change feed"]),
    ] {
        let diagnostics = with(settings).unwrap_err();
        assert_eq!(diagnostics.len(), messages.len(), "{settings}: {diagnostics:#?}");
        for message in messages {
            let is_reported = diagnostics.iter().any(|diagnostic| diagnostic.to_string().contains(message));
            assert!(is_reported, "{settings}: {message}: {diagnostics:#?}");
        }
    }
}

#[test]
fn groups_with_the_same_name_or_keys_are_diagnostics() {
    let text = r#"
[[group]]
name = "a"
key = "k:{rest*}"
load = "SELECT $1"
as = "string"

[[group]]
name = "a"
key = "k:{id}"
load = "SELECT $1"
as = "string"
"#;
    let diagnostics = parse_groups(text, "groups.toml").unwrap_err();
    assert_eq!(diagnostics.len(), 2, "{diagnostics:#?}");
    assert_eq!((diagnostics[0].line, diagnostics[1].line), (9, 10));
    let problem = "all keys of `k:{id}` belong to the earlier group \"a\", whose key is `k:{rest*}`";
    assert_eq!(diagnostics[1].problem, problem);
}

#[test]
fn a_syntax_error_is_reported_with_its_place() {
    let diagnostics = parse_groups("[[group]]\nname = \"x\nkey = 1\n", "groups.toml").unwrap_err();
    assert_eq!((diagnostics[0].place.as_str(), diagnostics[0].line), ("syntax", 2), "{diagnostics:?}");
    let diagnostics = parse_groups("group = 1\n", "groups.toml").unwrap_err();
    assert_eq!(diagnostics[0].problem, "it is not a [[group]] table");
}

proptest! {
    #[test]
    fn no_text_panics(text in "(\\[\\[group\\]\\]\n|name|key|load|as|ttl| = |\"|\\{|\\}|\\$1|\n|1|é|\\[|\\]){0,30}") {
        let _ = parse_groups(&text, "any");
    }
}
