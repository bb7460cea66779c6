//! Users on one node: their file, their passwords, and HTTP. `cases/acl.cases` has the commands.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;

use forebay_redis_tests::cluster::node::TIMEOUT;
use forebay_redis_tests::disk_node::{DiskNode, DiskNodeOptions};
use forebay_redis_tests::http;
use forebay_redis_tests::process::{eventually, loopback};
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::{Forebay, ForebayOptions, forebay_command};

const FILE: &str =
    "# The shop\nuser default off\nuser admin on >hunter2 ~* &* +@all\nuser app on >hunter2 ~app:* +get\n";

#[test]
fn users_are_loaded_from_their_file_and_saved_to_it_with_and_without_a_cluster() {
    for alone in [false, true] {
        let file = tempfile::NamedTempFile::new().expect("a file");
        fs::write(&file, FILE).expect("it is written");
        let args = vec!["--aclfile".to_owned(), file.path().display().to_string()];
        let mut node = Forebay::start(ForebayOptions { args, alone, ..ForebayOptions::default() }).expect("a node");
        assert!(node.connect().command("GET k").is_error("NOAUTH"));
        let (mut admin, mut app) = (node.connect().logged_in("admin hunter2"), node.connect().logged_in("app hunter2"));
        assert!(app.command("GET other").is_error("NOPERM"));

        fs::write(&file, format!("{FILE}user new on > hunter2\n")).expect("it is written");
        let refused = admin.command("ACL LOAD").words();
        assert!(refused.contains(":5: rule 3: Syntax error") && !refused.contains("hunter2"), "{refused}");
        let checked = forebay_command().arg("check").arg("--aclfile").arg(file.path()).output();
        let errors = String::from_utf8(checked.expect("it runs").stderr).expect("text");
        assert!(errors.contains(":5: rule 3: Syntax error") && !errors.contains("hunter2"), "{errors}");

        assert_eq!(admin.command("ACL SETUSER new on nopass (+get ~k)"), Reply::ok());
        let listed = admin.command("ACL LIST");
        assert_eq!(admin.command("ACL SAVE"), Reply::ok());
        assert!(!fs::read_to_string(&file).expect("the file").contains("hunter2"));
        assert_eq!(admin.command("ACL DELUSER new"), Reply::Integer(1));
        assert_eq!((admin.command("ACL LOAD"), admin.command("ACL LIST")), (Reply::ok(), listed));
        assert!(app.command("GET app:1").is_nil(), "a user that remains keeps its connections");

        fs::write(&file, "user admin on >hunter2 +@all\n").expect("it is written");
        assert_eq!(admin.command("ACL LOAD"), Reply::ok());
        assert!(app.is_closed() && node.connect().command("GET k").is_nil());
        assert!(!node.process().output().contains("hunter2"));
    }
}

/// A node with a snapshot, whose users come from [`FILE`] or from its cluster's state.
fn start_in(data: &Path, args: &[&str]) -> DiskNode {
    let args = ["--save", "1h"].iter().chain(args).map(ToString::to_string).collect();
    DiskNode::start(data, &DiskNodeOptions { args, ..DiskNodeOptions::default() })
}

fn assert_guarded(node: &DiskNode, case: &str) {
    assert!(node.connect().command("GET app:1").is_error("NOAUTH"), "{case}");
    assert_eq!(node.connect().logged_in("app hunter2").command("GET app:1"), Reply::bulk("secret"), "{case}");
}

/// Leaves the users of [`FILE`] and one key in a data directory.
fn prepare(file: &Path) -> tempfile::TempDir {
    let data = tempfile::tempdir().expect("a directory");
    fs::write(file, FILE).expect("it is written");
    let node = start_in(data.path(), &["--aclfile", file.to_str().expect("a path")]);
    let mut admin = node.connect().logged_in("admin hunter2");
    assert_eq!([admin.command("SET app:1 secret"), admin.command("SAVE")], [Reply::ok(), Reply::ok()]);
    data
}

#[test]
fn a_file_without_users_is_refused_and_other_line_ends_remove_no_user() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    let (data, path) = (prepare(file.path()), file.path().to_str().expect("a path"));
    fs::write(&file, FILE.replace('\n', "\r")).expect("it is written");
    let node = start_in(data.path(), &["--aclfile", path]);
    assert_eq!(node.connect().logged_in("admin hunter2").command("ACL LOAD"), Reply::ok());
    for text in ["", " \n", "# none\n"] {
        fs::write(&file, text).expect("it is written");
        let loaded = node.connect().logged_in("admin hunter2").command("ACL LOAD");
        assert!(loaded.words().contains("has no users"), "{text:?}: {loaded}");
        assert_guarded(&node, text);
        let checked = forebay_command().args(["check", "--aclfile", path]).output().expect("it runs");
        assert!(!checked.status.success() && String::from_utf8_lossy(&checked.stderr).contains("has no users"));
        assert!(Forebay::start(ForebayOptions::with(&["--aclfile", path])).is_err(), "{text:?}");
    }
}

#[test]
fn a_file_that_was_saved_without_any_rules_can_be_read_again() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    fs::write(&file, "user gone on nopass\n").expect("it is written");
    let args = format!("--requirepass root --aclfile {}", file.path().display());
    let node = start(&args);
    let mut root = node.connect().logged_in("root");
    assert!(eventually(TIMEOUT, || root.command("ACL DELUSER gone") == Reply::Integer(1)));
    assert_eq!([root.command("ACL SAVE"), root.command("ACL LOAD")], [Reply::ok(), Reply::ok()]);
    let again = start(&args);
    assert!(again.connect().command("GET k").is_error("NOAUTH"));
    assert!(again.connect().logged_in("root").command("GET k").is_nil());
}

#[test]
fn users_survive_the_loss_of_the_raft_log() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    let data = prepare(file.path());
    let log = data.path().join("raft.redb");
    for case in ["truncated", "removed", "truncated again"] {
        if case == "removed" { fs::remove_file(&log) } else { fs::write(&log, "") }.expect("the log is ours");
        assert_guarded(&start_in(data.path(), &[]), case);
    }
}

#[test]
fn a_user_who_may_read_some_keys_learns_nothing_about_the_others() {
    let node = start("");
    for user in ["reader on >p ~cart:* +@read", "all on >p ~cart:* +@all", "admin on >p %R~* +@admin"] {
        assert_eq!(node.connect().command(&format!("ACL SETUSER {user}")), Reply::ok());
    }
    for (login, digest, groups) in [("reader p", false, false), ("all p", false, true), ("admin p", true, true)] {
        let may_run = |line| !node.connect().logged_in(login).command(line).is_error("NOPERM");
        assert_eq!(["FOREBAY.DIGEST", "FOREBAY.GROUPS"].map(may_run), [digest, groups], "{login}");
    }
}

/// Each of these users could run the commands in release 0.9.0 or in 0.14.0, or in neither.
#[test]
fn a_user_who_may_read_all_keys_keeps_the_commands_of_earlier_releases() {
    let node = start("");
    for (rules, digest, groups) in [
        ("~* +@read", true, true),
        ("%R~* +@read", true, true),
        ("~cart:* +@all -@admin (%R~* +@read)", true, true),
        ("~* +@all -@dangerous", true, false),
        ("~* +@all -@read", true, true),
        ("~* +@read -forebay.digest -forebay.groups", false, false),
        ("~* +@read -@slow", false, false),
        ("~* +@write", false, false),
        ("%W~* +@read", false, false),
        ("~cart:* +@read (%R~* +get)", false, false),
        ("~cart:* +@read +forebay.groups", false, true),
    ] {
        assert_eq!(node.connect().command(&format!("ACL SETUSER user reset on >p {rules}")), Reply::ok());
        let may_run = |line| !node.connect().logged_in("user p").command(line).is_error("NOPERM");
        assert_eq!(["FOREBAY.DIGEST", "FOREBAY.GROUPS"].map(may_run), [digest, groups], "{rules}");
    }
}

#[test]
fn two_passwords_are_valid_at_once_and_none_is_shown() {
    let mut node = start("--requirepass hunter2 --other-requirepass hunter3");
    let (mut client, mut monitor) = (node.connect().logged_in("hunter2"), node.connect().logged_in("hunter3"));
    assert_eq!(get(&node, ":hunter3", "/api?key=k").status, 404);
    assert_eq!(monitor.command("MONITOR"), Reply::ok());
    client.command("CONFIG SET slowlog-log-slower-than 0");
    for line in ["ACL SETUSER ann on >hunter4", "ACL DRYRUN ann AUTH hunter4", "AUTH hunter4 ann", "AUTH ann hunter5"] {
        client.command(line);
    }
    let lines = ["SLOWLOG GET 100", "ACL LOG", "ACL LIST", "ACL GETUSER ann", "ECHO last"];
    let mut shown = lines.map(|line| client.command(line).to_string()).concat() + &node.process().output();
    while !shown.contains("\"ECHO\" \"last\"") {
        shown += &monitor.next_reply().words();
    }
    assert!(!shown.contains("hunter") && shown.contains("(redacted)"), "{shown}");

    assert!(client.command("CONFIG SET requirepass hunter6 appendonly yes").is_error("ERR"));
    node.connect().logged_in("hunter3");
    assert_eq!(client.command("CONFIG SET requirepass hunter6"), Reply::ok());
    assert!(node.connect().command("AUTH hunter3").is_error("WRONGPASS"));
}

#[test]
fn the_api_and_the_console_show_a_user_only_its_keys() {
    let node = start("--requirepass root --slowlog-log-slower-than 0");
    let mut root = node.connect().logged_in("root");
    for line in
        ["SET app:1 open", "SET secret:1 covert", "ACL SETUSER ann on >p %R~app:* +@all", "ACL SETUSER bob on >p"]
    {
        assert_eq!(root.command(line), Reply::ok());
    }
    assert_eq!(get(&node, "ann:p", "/api?key=app:1").body, "open");
    assert_eq!(get(&node, "ann:root", "/api?key=app:1").status, 401);
    assert_eq!(get(&node, "nobody:root", "/api?key=app:1").status, 401);
    let written = http::request_as(loopback(node.ports().http), "ann:p", "PUT", "/api?key=app:1", "v");
    assert_eq!(written.expect("a response").status, 403);
    for path in ["/api?key=secret:1", "/api/console/key?key=secret:1", "/api/changes?group=g", "/", "/ready?full"] {
        let response = get(&node, "ann:p", path);
        assert!(response.status == 403 && response.body.starts_with("NOPERM"), "{path}: {response:?}");
    }
    let shows =
        |login: &str, view: &str, text: &str| get(&node, login, &format!("/api/console/{view}")).body.contains(text);
    assert!(eventually(TIMEOUT, || shows(":root", "trouble", "secret:1") && shows(":root", "keys", "secret:1")));
    assert!(shows("ann:p", "keys", "app:1") && shows("ann:p", "key?key=app:1", "open"));
    for view in ["overview", "groups", "keys", "changes", "cluster", "trouble", "key?key=app:1"] {
        let [ann, bob] = ["ann:p", "bob:p"].map(|login| get(&node, login, &format!("/api/console/{view}")));
        assert!(ann.status == 200 && !ann.body.contains("secret:1") && !ann.body.contains("covert"), "{view}: {ann:?}");
        assert_eq!(bob.status, 403, "{view}");
    }
    assert!(root.figure("stats", "acl_access_denied_key") >= 3 && root.figure("stats", "acl_access_denied_cmd") >= 7);
}

#[test]
fn a_view_shows_nothing_that_its_users_commands_would_not() {
    let node = start("");
    let mut root = node.connect();
    root.run_all(["HSET cart item hidden", "SET name v"].map(str::to_owned));
    for user in ["getter on >p ~* +info +get +forebay.explain", "lister on >p ~* +info +scan"] {
        assert_eq!(root.command(&format!("ACL SETUSER {user}")), Reply::ok());
    }
    let view = |login: &str, view: &str| get(&node, login, &format!("/api/console/{view}"));
    assert!(eventually(TIMEOUT, || view(":", "trouble").body.contains("cart")));
    for login in ["getter:p", "lister:p"] {
        let trouble = view(login, "trouble");
        assert!(trouble.status == 200 && !trouble.body.contains("cart"), "{login}: {trouble:?}");
    }
    let views = ["key?key=name", "key?key=cart", "key?key=name&db=1", "cluster"];
    assert_eq!(views.map(|name| view("getter:p", name).status), [200, 403, 403, 403]);
    assert_eq!(views.map(|name| view(":", name).status), [200; 4]);
    assert_eq!(get(&node, "lister:p", "/ready?full").status, 403);
}

#[test]
fn a_stream_of_changes_ends_when_its_user_loses_the_channel() {
    let database = tempfile::NamedTempFile::new().expect("a file");
    let group = "[[group]]\nname = 'g'\nkey = 'g:{id}'\nload = 'SELECT $1'\nas = 'string'\n";
    let options = ForebayOptions::in_front_of(&format!("sqlite://{}", database.path().display()), group);
    let node = Forebay::start(options).expect("a node");
    let mut root = node.connect();
    assert_eq!(root.command("ACL SETUSER ann on >p +subscribe &__forebay__:*:g"), Reply::ok());
    let mut stream = TcpStream::connect(loopback(node.ports().http)).expect("a connection");
    stream.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
    write!(stream, "GET /api/changes?group=g HTTP/1.0\r\n{}\r\n", http::basic("ann:p")).expect("it is sent");
    let mut head = [0; 12];
    stream.read_exact(&mut head).expect("a response");
    assert_eq!(&head, b"HTTP/1.0 200");
    assert_eq!(root.command("ACL SETUSER ann resetchannels"), Reply::ok());
    assert_eq!(root.command("PUBLISH __forebay__:changed:g g:secret"), Reply::Integer(1));
    let mut rest = String::new();
    stream.read_to_string(&mut rest).expect("the stream ends");
    assert!(!rest.contains("g:secret"), "{rest}");
}

fn start(args: &str) -> Forebay {
    let args = args.split_whitespace().map(str::to_owned).collect();
    Forebay::start(ForebayOptions { args, ..ForebayOptions::default() }).unwrap_or_else(|error| panic!("{error}"))
}

fn get(node: &Forebay, login: &str, path: &str) -> http::Response {
    http::request_as(loopback(node.ports().http), login, "GET", path, "").expect("a response")
}

#[test]
fn a_user_who_may_only_write_cannot_guess_a_value() {
    let node = Forebay::start(ForebayOptions::default()).expect("a node");
    assert_eq!(node.connect().command("ACL SETUSER writer on >hunter2 %W~* +@all"), Reply::ok());
    let mut writer = node.connect().logged_in("writer hunter2");
    assert_eq!(writer.command("SET pin 1234"), Reply::ok());
    for guess in ["DELIFEQ pin 1234", "SET pin 1234 IFEQ 1234"] {
        assert!(writer.command(guess).is_error("NOPERM"), "{guess}");
    }
}
