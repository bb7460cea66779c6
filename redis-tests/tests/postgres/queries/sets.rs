//! Each service replaces only its own groups, can roll them back, and cannot break another service.

use std::io::{BufRead, BufReader};
use std::process::Stdio;

use forebay_redis_tests::checker::psql::Psql;
use forebay_redis_tests::process::{eventually, loopback};
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::{Forebay, forebay_command};

use super::{Store, group};
use crate::postgres::feeds::sync::SYNC;

const SCHEMA: &str = "CREATE TABLE t (id int PRIMARY KEY, a text, b text); INSERT INTO t VALUES (1, 'a', 'b')";

/// The groups of words such as `name=column`.
fn groups(words: &str) -> String {
    let pairs = words.split_whitespace().filter_map(|word| word.split_once('='));
    pairs
        .map(|(name, of)| group(&format!("{name}:{{id}}"), &format!("SELECT {of} FROM t WHERE id = $1"), "string"))
        .collect()
}

fn run(node: &Forebay, line: &str) -> Result<String, String> {
    node.administer(&Vec::from_iter(["groups"].into_iter().chain(line.split_whitespace())))
}

fn apply(node: &Forebay, text: &str, flags: &str) -> Result<String, String> {
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&file, text).expect("the file is written");
    run(node, &format!("apply {} {flags}", file.path().display()))
}

/// The value of row 1 in each group, or `-`.
fn values(node: &Forebay, names: &str) -> String {
    let replies = node.connect().run_all(names.split(' ').map(|name| format!("GET {name}:1")));
    replies.iter().map(|reply| if reply.is_nil() { "-".to_owned() } else { reply.words() }).collect()
}

#[test]
fn one_more_group_needs_no_statement_about_the_others() {
    let mut store = Store::on(
        &format!("{SCHEMA}; CREATE TABLE u AS TABLE t; ALTER TABLE u ADD PRIMARY KEY (id)"),
        &groups("own=a"),
        &[],
    );
    let others = groups(&(0..20).map(|number| format!("g{number}=a ")).collect::<String>());
    // The warning about the last group shows that the node has checked them all.
    apply(&store.server, &(others.clone() + &groups("broken=missing")), "--unchecked").expect("nothing is checked");
    assert!(eventually(Store::TIMEOUT, || store.server.process().output().contains("cannot be loaded here")));
    store.server.apply_groups(&others);
    store.commit("SELECT");

    let mut locker = Psql::open(&store.database.url());
    locker.run("BEGIN; LOCK t").expect("the database answers");
    let printed = apply(&store.server, &(others + &groups("new=b").replace("FROM t", "FROM u")), "");
    assert!(printed.as_ref().is_ok_and(|it| it.contains("20 of them unchanged")), "{printed:?}");
    store.commit("UPDATE u SET b = 'c'");
    assert_eq!(values(&store.server, "new"), "c");
}

#[test]
fn a_set_replaces_and_rolls_back_only_its_own_groups() {
    let store = Store::on(SCHEMA, &groups("own=a"), &[]);
    let (node, all) = (&store.server, || values(&store.server, "own both old new mail"));
    apply(node, &groups("both=a old=a"), "--set shop-1").expect("a new set");
    apply(node, &groups("both=a new=a"), "--set shop-2").expect("sets can share a group");
    apply(node, &groups("both=a new=b"), "--set shop-2").expect("a set can change its own group");
    apply(node, &groups("mail=b"), "--set mail").expect("another service");
    assert!(run(node, "list").is_ok_and(|list| list.contains("shop-1, shop-2")));
    for (text, flags, words) in [
        (groups("both=b"), "--set shop-2", "the set \"shop-1\" has another definition"),
        (groups("own=b"), "--set mail", "in no set"),
        (groups("thief=a").replace("thief:", "old:"), "--set mail", "belong to the earlier group \"old\""),
        (groups("thief=a").replace("thief:", "mail:x"), "--set shop-2", "belong to the group \"mail\""),
        (groups("mail=missing"), "--set mail --dry-run", "\"missing\" does not exist"),
        (String::new(), "--set mail", "--allow-empty"),
    ] {
        let refusal = apply(node, &text, flags).expect_err(words);
        assert!(refusal.contains(words), "{refusal}");
    }
    assert!(apply(node, &groups("mail=a"), "--set mail --dry-run").is_ok_and(|it| it.contains("changed  mail")));
    assert!(apply(node, &groups("both=a old=a"), "--set shop-1").is_ok_and(|it| it.contains("version 4")));
    assert_eq!(all(), "aaabb");

    run(node, "rollback --set shop-2").expect("it has a former version");
    apply(node, "", "--set shop-1 --allow-empty").expect("the old version is gone");
    assert_eq!(all(), "aa-ab");
    let refusal = apply(node, &groups("own=b mail=a"), "").expect_err("the group belongs to a set");
    assert!(refusal.contains("the set \"mail\" has another definition"), "{refusal}");
    let printed = apply(node, &groups("own=b"), "").expect("a file replaces the groups without a set");
    assert!(printed.contains("changed  own") && !printed.contains("remove"), "{printed}");
    assert_eq!(all(), "ba-ab");
    run(node, "rollback").expect("the last change is undone");
    assert_eq!(all(), "aa-ab");
    let history = run(node, "history").expect("a history");
    assert!(
        history.starts_with("version 8") && history.contains("rollback to 2, set shop-2\n  changed  new"),
        "{history}"
    );
    run(node, "rollback 0").expect("the groups of the configuration");
    assert_eq!(all(), "a----");
    apply(node, &groups("own=a new=a"), "--set shop").expect("an equal group moves into the set");
    run(node, "rollback --set shop").expect("the group returns to no set");
    assert_eq!(all(), "a----");
}

#[test]
fn concurrent_sets_all_arrive_and_the_history_is_bounded() {
    let store = Store::on(SCHEMA, &groups("own=a"), &[]);
    let node = &store.server;
    std::thread::scope(|scope| {
        for name in ["x", "y", "z"] {
            scope.spawn(move || apply(node, &groups(&format!("{name}=a")), &format!("--set {name}")).expect("a set"));
        }
    });
    assert_eq!(values(node, "own x y z"), "aaaa");
    for seconds in 1..=20 {
        apply(node, &format!("{}ttl = '{seconds}s'", groups("x=a")), "--set x --unchecked").expect("a new version");
    }
    assert_eq!(run(node, "history").expect("a history").matches("version ").count(), 20);
    assert!(run(node, "rollback 3").is_err_and(|error| error.contains("keeps no version 3")));
}

#[test]
fn a_group_with_a_dropped_column_costs_only_itself() {
    for feed in ["wal", "notify"] {
        let listed = groups("listed=a").replace("'auto'", "['t(id; a, b)']");
        let text = (groups("good=a old=b") + &listed).replace("as = ", &format!("feed = '{feed}'\nas = "));
        let mut store = Store::on(SCHEMA, &text, &[]);
        assert_eq!(values(&store.server, "good old listed"), "aba");
        store.database.sql("ALTER TABLE t DROP b");
        for value in ["c", "d", "e"] {
            store.database.sql(&format!("UPDATE t SET a = '{value}'"));
            assert_eq!(store.client.command(SYNC), Reply::ok(), "{feed}");
            assert_eq!(values(&store.server, "good listed"), value.repeat(2), "{feed}");
            assert!(store.get("old:1").is_error("ORIGINERR"), "{feed}");
        }
        assert_eq!(store.figure("suspended_groups"), 2, "{feed}");
        let other = format!("{}feed = '{feed}'", groups("other=a"));
        apply(&store.server, &other, "--set other").expect("only the set's own groups are checked");

        store.database.sql("ALTER TABLE t ADD b text DEFAULT 'f'");
        store.client.await_figure("unfollowed_groups", 0);
        assert_eq!((store.figure("suspended_groups"), &*values(&store.server, "old listed")), (0, "fe"), "{feed}");
    }
}

#[test]
fn sync_holds_if_a_broken_group_is_the_only_one_of_its_feed() {
    for [good, old] in [["wal", "notify"], ["notify", "wal"]] {
        let text = format!("{}feed = '{good}'\n{}feed = '{old}'", groups("good=a"), groups("old=b"));
        let mut store = Store::on(SCHEMA, &text, &[]);
        assert_eq!(values(&store.server, "good old"), "ab");
        store.database.sql("ALTER TABLE t DROP b; UPDATE t SET a = 'c'");
        assert_eq!(store.client.command(SYNC), Reply::ok(), "{old}");
        assert!(store.get("good:1") == Reply::bulk("c") && store.get("old:1").is_error("ORIGINERR"), "{old}");
    }
}

mod waiting {
    use super::*;

    #[test]
    fn apply_succeeds_although_its_connection_breaks() {
        let mut store = Store::on(SCHEMA, &groups("own=a"), &[]);
        let (file, mut locker) = (tempfile::NamedTempFile::new().expect("a file"), Psql::open(&store.database.url()));
        std::fs::write(&file, groups("new=b")).expect("the file is written");
        locker.run("BEGIN; LOCK t").expect("the database answers");
        let node = loopback(store.server.ports().peer).to_string();
        let mut command = forebay_command();
        command
            .args(["groups", "apply", "--node", &node])
            .arg(file.path())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let mut applying = command.spawn().expect("the binary can be run");
        let mut progress = BufReader::new(applying.stderr.take().expect("a pipe")).lines();
        assert!(progress.next().is_some_and(|line| line.expect("text").contains("checking the groups")));
        store.server.process().pause();
        progress.next();
        drop(locker);
        store.server.process().resume();
        let output = applying.wait_with_output().expect("it ends");
        assert!(
            output.status.success() && String::from_utf8_lossy(&output.stdout).contains("connection broke"),
            "{output:?}"
        );
        assert_eq!(values(&store.server, "own new"), "-b");
    }
}
