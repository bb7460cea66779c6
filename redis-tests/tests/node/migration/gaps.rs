//! An import that misses a change fails, and one that misses none succeeds.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use std::{fs, thread};

use forebay_redis_tests::process::eventually;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::stop_on_drop::StopOnDrop;

use super::data::{LIBRARY, run_all};
use super::live::{EVENTS, RESTRICTED, TIMEOUT, cut_over, following};
use super::{fails, forebay, redis, succeeds, text, url};

#[test]
fn a_snapshot_hides_no_write_without_an_event() {
    let (source, node) = (redis(&RESTRICTED), forebay());
    let import = following(&source, node.address());
    source.connect().run_all(["SET a 1", "SAVE"].map(str::to_owned));
    cut_over(import, 1, "no events");
}

#[test]
fn ordinary_writes_need_no_verification_without_config() {
    let (source, node) = (redis(&[&RESTRICTED[..], &EVENTS].concat()), forebay());
    let import = following(&source, node.address());
    run_all(&mut source.connect(), "ZINCRBY board 1 ann|GEOADD places 1 1 home|SET a 1|GETDEL a|PFADD visitors ann");
    run_all(&mut source.connect(), "BITFIELD counts INCRBY u8 0 1");
    assert!(!cut_over(import, 0, "changes applied").contains("all keys"));
}

#[test]
fn a_replica_is_not_followed_and_is_copied_only_while_it_has_its_primary() {
    let (primary, source, node) = (redis(&["--repl-diskless-sync-delay", "0"]), redis(&EVENTS), forebay());
    let (mut old, from, to) = (source.connect(), url(source.address()), url(node.address()));
    run_all(&mut primary.connect(), "SET a 1");
    let replicate = format!("REPLICAOF {} {}", primary.address().ip(), primary.address().port());
    for commands in [format!("MULTI|{replicate}|REPLICAOF NO ONE|EXEC"), replicate] {
        let import = following(&source, node.address());
        run_all(&mut old, &commands);
        cut_over(import, 1, "has become a replica");
    }
    assert!(eventually(TIMEOUT, || old.command("INFO").words().contains("master_link_status:up")));
    fails(&["import", &from, "--to", &to, "--follow"], &["is a replica", "name its primary"]);
    succeeds(&["import", &from, "--to", &to], &["keys copied: 1"]);
    run_all(&mut primary.connect(), "CONFIG SET requirepass secret|CLIENT KILL TYPE replica");
    assert!(eventually(TIMEOUT, || old.command("INFO").words().contains("master_link_status:down")));
    fails(&["import", &from, "--to", &to], &["has lost its primary"]);
}

#[test]
fn a_deleted_library_goes_and_a_cached_count_is_no_difference() {
    let (source, node) = (redis(&EVENTS), forebay());
    let (mut old, from, to) = (source.connect(), url(source.address()), url(node.address()));
    old.call(&["FUNCTION", "LOAD", LIBRARY]).expect("a reply");
    run_all(&mut old, "PFADD visitors ann bob");
    let import = following(&source, node.address());
    run_all(&mut old, "FUNCTION DELETE shop|PFCOUNT visitors");
    assert!(!cut_over(import, 0, "libraries of functions copied: 1").contains("verif"));
    assert_eq!(node.connect().command("FUNCTION LIST"), Reply::Array(Vec::new()));
    succeeds(&["import", &from, "--to", &to, "--verify-only"], &["no difference"]);
    run_all(&mut old, "PFADD visitors cy");
    fails(&["import", &from, "--to", &to, "--verify-only"], &["different values: 1"]);
}

#[test]
fn the_first_part_of_an_append_only_file_is_refused() {
    let (directory, node) = (tempfile::tempdir().expect("a directory"), forebay());
    let source = redis(&["--dir", text(directory.path()), "--appendonly", "yes", "--appendfsync", "always"]);
    let [base, commands, saved, joined] =
        ["appendonlydir/appendonly.aof.1.base.rdb", "appendonlydir/appendonly.aof.1.incr.aof", "dump.rdb", "joined"]
            .map(|name| directory.path().join(name));
    let (to, read) = (url(node.address()), |path| fs::read(path).expect("the file"));
    succeeds(&["import", text(&base), "--to", &to], &[]);
    run_all(&mut source.connect(), "SET a 1|SAVE|SET a 2");
    fails(&["import", text(&base), "--to", &to], &["lacks the commands of its .incr.aof files"]);
    fs::write(&joined, [read(&saved), read(&commands)].concat()).expect("a file");
    fails(&["import", text(&joined), "--to", &to, "--verify"], &["bytes after its RDB data"]);
    assert_eq!(node.connect().command("DBSIZE"), Reply::Integer(0));
    fs::write(&joined, [read(&saved), b"0a".repeat(20)].concat()).expect("a file");
    succeeds(&["import", text(&joined), "--to", &to], &["keys copied: 1"]);
}

mod waiting {
    use super::*;

    #[test]
    fn only_a_client_that_changes_keys_fails_the_cut_over() {
        for (command, exit_code, part) in [
            ("INCR counter", 1, "is still being written"),
            ("XCLAIM stream workers ann 0 1", 1, "is still being written"),
            ("LPOP empty|GET counter", 0, "keys copied"),
        ] {
            let (source, node, should_stop) = (redis(&EVENTS), forebay(), AtomicBool::new(false));
            let mut old = source.connect();
            run_all(
                &mut old,
                "XADD stream 1 a b|XGROUP CREATE stream workers 0|XREADGROUP GROUP workers ann STREAMS stream >",
            );
            old.run_all((1..=100).map(|at| format!("SET session:{at} 1 PX {}", at * 200)));
            thread::scope(|scope| {
                let _stop = StopOnDrop::new(&should_stop);
                scope.spawn(|| {
                    while !should_stop.load(Relaxed) {
                        run_all(&mut old, command);
                        thread::sleep(Duration::from_millis(200));
                    }
                });
                cut_over(following(&source, node.address()), exit_code, part);
            });
        }
    }

    #[test]
    fn changes_while_events_are_off_fail_the_import() {
        let debugging = [&EVENTS[..], &["--enable-debug-command", "yes"]].concat();
        let without_hashes = [&RESTRICTED[..], &["--notify-keyspace-events", "Eg$"]].concat();
        let only_strings = [&RESTRICTED[..], &["--notify-keyspace-events", "E$"]].concat();
        for (args, commands, part) in [
            (&EVENTS[..], "CONFIG SET notify-keyspace-events Eg", "does not publish all keyspace events"),
            (
                &EVENTS,
                "CONFIG SET notify-keyspace-events E|SET a 2|CONFIG SET notify-keyspace-events EA",
                "different values: 1",
            ),
            (&EVENTS, "FLUSHALL|CONFIG RESETSTAT", "only in Forebay: 1"),
            (&EVENTS, "BITFIELD a OVERFLOW FAIL INCRBY u8 9 -1", "different values: 1"),
            (&debugging, "DEBUG POPULATE 3", "missing in Forebay: 3"),
            (&only_strings, "SET b 1|GETDEL a", "only in Forebay: 1"),
            (&without_hashes, "SET a 2|HSET hash a 1", "missing in Forebay: 1"),
        ] {
            let (source, node) = (redis(args), forebay());
            run_all(&mut source.connect(), "SET a 1");
            let import = following(&source, node.address());
            run_all(&mut source.connect(), &format!("MULTI|{commands}|EXEC"));
            cut_over(import, 1, part);
        }
    }
}
