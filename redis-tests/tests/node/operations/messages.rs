//! The messages for common mistakes of users. Each names the problem, its place, and how to correct
//! it.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

use forebay_redis_tests::database::Database;
use forebay_redis_tests::http;
use forebay_redis_tests::process::{eventually, loopback};
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::{Forebay, ForebayOptions, forebay_command};

/// Time limit for each wait.
const TIMEOUT: Duration = Duration::from_secs(40);

const GROUP: &str = "[[group]]\nname = \"thing\"\nkey = \"thing:{id}\"\nload = \"SELECT $1 AS id\"\nas = \"json\"\n";

const TABLES: &str = "
CREATE TABLE users (id text PRIMARY KEY, name text);
INSERT INTO users VALUES ('1', 'ann');
CREATE TABLE notes (author text, line int);
INSERT INTO notes VALUES ('ann', 1), ('ann', 2);
";

const GROUPS: &str = r#"
[[group]]
name = "user"
key = "user:{id}"
load = "SELECT name FROM users WHERE id = $1"
as = "string"
absent_ttl = "0s"

[[group]]
name = "notes"
key = "notes:{author}"
load = """
SELECT line  -- the number
FROM notes WHERE author = $1
"""
as = "string"
"#;

/// Runs `forebay` with these arguments, followed by the name of a groups file. Returns two values:
/// true if `forebay` succeeded, and its standard error.
fn run(arguments: &[&str], file: &[u8]) -> (bool, String) {
    let directory = tempfile::tempdir().expect("a directory");
    std::fs::write(directory.path().join("groups.toml"), file).expect("a file");
    let mut command = forebay_command();
    let output = command.args(arguments).arg("groups.toml").current_dir(&directory).output().expect("forebay runs");
    (output.status.success(), String::from_utf8(output.stderr).expect("text"))
}

fn check(file: &[u8]) -> (bool, String) {
    run(&["check", "--origin", "sqlite://things.db?mode=rwc", "--groups"], file)
}

fn in_utf_16(text: &str) -> Vec<u8> {
    std::iter::once(0xfeff).chain(text.encode_utf16()).flat_map(u16::to_le_bytes).collect()
}

#[test]
fn a_groups_file_can_have_a_byte_order_mark_and_line_ends_of_windows() {
    let lines = GROUP.replace('\n', "\r\n").into_bytes();
    let marked = [b"\xef\xbb\xbf", &lines[..]].concat();
    for file in [GROUP.as_bytes().to_vec(), lines, marked] {
        assert_eq!(check(&file), (true, String::new()), "{:?}", String::from_utf8_lossy(&file));
    }
}

#[test]
fn a_wrong_groups_file_is_explained_with_its_line() {
    let replaced = |from: &str, to: &str| GROUP.replace(from, to).into_bytes();
    let added = |text: &str| format!("{text}{GROUP}").into_bytes();
    for (file, problem, hint) in [
        (
            replaced("[[group]]", "[[groups]]"),
            "groups.toml:1:3: error: groups: it has no effect",
            "write [[group]] above",
        ),
        (
            replaced("[[group]]", "[[gruop]]"),
            "groups.toml:1:3: error: gruop: it has no effect",
            "write [[group]] above",
        ),
        (
            replaced("[[group]]", "[group]"),
            "groups.toml:1:2: error: group: it is not a [[group]] table",
            "in two brackets",
        ),
        (
            replaced("[[group]]\n", ""),
            "groups.toml:1:1: error: name: it has no effect",
            "write [[group]] on a line above",
        ),
        (added("port = 1\n"), "groups.toml:1:1: error: port: it has no effect", "into the file that --config names"),
        (Vec::new(), "groups.toml:1:1: error: group: the file has no groups", "write [[group]], and below it"),
        (b"groups:\n  - name: thing\n".to_vec(), "groups.toml:1:1: error: syntax: the file is YAML", "write [[group]]"),
        (b"{\"groups\": []}".to_vec(), "groups.toml:1:1: error: syntax: the file is JSON", "write [[group]]"),
        (b"SELECT * FROM things;\n".to_vec(), "groups.toml:1:1: error: syntax: the file is SQL", "write [[group]]"),
        (in_utf_16(GROUP), "groups.toml:1:1: error: encoding: the file is UTF-16", "save the file as UTF-8"),
        (
            replaced("\"thing\"", "“thing”"),
            "groups.toml:2:8: error: syntax: the curly quote “ (U+201C) has no meaning in TOML",
            "write \" instead",
        ),
        (
            replaced("SELECT $1", "SELECT\u{a0}$1"),
            "groups.toml:4:8: error: group \"thing\".load: it contains a no-break space (U+00A0)",
            "write an ordinary space",
        ),
        (
            [b"# caf\xe9\n", GROUP.as_bytes()].concat(),
            "groups.toml:1:6: error: encoding: the byte 0xE9 is not UTF-8; in the Windows code page 1252 it is `é`",
            "save the file as UTF-8",
        ),
    ] {
        let (is_right, message) = check(&file);
        assert!(!is_right && message.contains(problem) && message.contains(hint), "{problem}, {hint}:\n{message}");
    }
}

#[test]
fn groups_apply_refuses_a_wrong_groups_file() {
    // No node answers at this address. None is necessary, because the command refuses the file
    // before it sends a request.
    let listener = TcpListener::bind(loopback(0)).expect("a port");
    let node = listener.local_addr().expect("an address").to_string();
    for (file, problem) in [
        (GROUP.replace("[[group]]", "[[groups]]").into_bytes(), "groups: it has no effect"),
        (format!("colour = 1\n{GROUP}").into_bytes(), "colour: it has no effect"),
        ([b"# caf\xe9\n", GROUP.as_bytes()].concat(), "the byte 0xE9 is not UTF-8"),
        (b"groups:\n  - name: thing\n".to_vec(), "the file is YAML"),
    ] {
        let (is_right, message) = run(&["groups", "apply", "--node", &node], &file);
        assert!(!is_right && message.contains(problem), "{problem}:\n{message}");
    }
}

#[test]
fn a_node_warns_of_unknown_settings_and_missing_groups_but_starts() {
    for (file, warning) in [
        (format!("colour = 1\n{GROUP}"), "groups.toml:1:1: colour: it has no effect"),
        (String::new(), "groups.toml:1:1: group: the file has no groups"),
        (GROUP.replace("[[group]]", "[[groups]]"), "groups.toml:1:3: groups: it has no effect"),
    ] {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("groups.toml");
        std::fs::write(&path, file).expect("a file");
        let path = path.display().to_string();
        let args = ["--origin", "sqlite://things.db?mode=rwc", "--groups", &path].map(str::to_owned).to_vec();
        let mut node = Forebay::start(ForebayOptions { args, ..ForebayOptions::default() }).expect("it starts");
        let log = node.process().output();
        let line = log.lines().find(|line| line.contains(warning)).unwrap_or_else(|| panic!("{warning}:\n{log}"));
        assert!(line.contains("WARN") && line.contains("(hint: "), "{line}");
    }
}

#[test]
fn a_missing_table_and_its_return_are_logged_once_each() {
    let database = Database::start(TABLES);
    let mut node = Forebay::with_database(&database, GROUPS, &[]);
    let mut client = node.connect();
    assert_eq!(client.command("GET user:1"), Reply::bulk("ann"));
    database.sql("ALTER TABLE users RENAME TO people");
    for id in 2..50 {
        assert!(client.command(&format!("GET user:{id}")).is_error("ORIGINERR"));
    }
    let failing = "loads of group \"user\" fail: relation \"users\" does not exist";
    assert_eq!(node.process().output().matches(failing).count(), 1, "{}", node.process().output());
    for path in ["/", "/ready?full"] {
        let page = http::request(loopback(node.ports().http), "GET", path, "").expect("a response");
        assert_eq!(page.status, 200);
        assert!(page.body.contains("relation \"users\" does not exist"), "{path}: {}", page.body);
    }
    database.sql("ALTER TABLE people RENAME TO users");
    assert!(eventually(TIMEOUT, || client.command("GET user:50").is_nil()), "{}", node.process().output());
    let again = "loads of group \"user\" succeed again after ";
    assert_eq!(node.process().output().matches(again).count(), 1, "{}", node.process().output());
}

#[test]
fn a_node_stays_ready_while_its_database_is_down_and_reports_the_failure() {
    let mut database = Database::start(TABLES);
    let mut node = Forebay::with_database(&database, GROUPS, &[]);
    let mut client = node.connect();
    let http = loopback(node.ports().http);
    let full = || http::request(http, "GET", "/ready?full", "").expect("a response");
    assert_eq!(client.command("GET user:1"), Reply::bulk("ann"));
    let ready = full();
    assert_eq!(ready.status, 200);
    assert!(ready.body.starts_with("ready\n\nDatabase\n") && ready.body.contains("working"), "{}", ready.body);
    assert!(ready.body.contains("No group has `invalidated_by`"), "{}", ready.body);
    database.stop();
    for id in 2..50 {
        assert!(client.command(&format!("GET user:{id}")).is_error("ORIGINDOWN"));
    }
    let ready = full();
    assert_eq!(ready.status, 200, "{}", ready.body);
    assert!(ready.body.contains(&format!("127.0.0.1:{}", database.port())), "{}", ready.body);
    assert!(ready.body.contains("failing for "), "{}", ready.body);
    assert_eq!(http::request(http, "GET", "/ready", "").expect("a response").body, "ready\n");
    let log = node.process().output();
    assert_eq!(log.matches("queries to the database postgres://").count(), 1, "{log}");
    database.start_again();
    assert!(eventually(TIMEOUT, || node.process().output().contains(" answers again after ")));
}

#[test]
fn a_refused_login_is_logged_with_the_databases_message() {
    let database = Database::start("CREATE ROLE locked;");
    let url = database.url().replace("postgres@", "locked@");
    let mut node = Forebay::start(ForebayOptions::in_front_of(&url, GROUPS)).expect("it starts");
    let refused = node.connect().command("GET user:1").words();
    assert!(refused.contains("role \"locked\" is not permitted to log in"), "{refused}");
    let log = node.process().output();
    assert!(log.contains(" fail: role \"locked\" is not permitted to log in"), "{log}");
}

#[test]
fn the_error_for_several_rows_names_the_type_that_returns_all() {
    let database = Database::start(TABLES);
    let node = Forebay::with_database(&database, GROUPS, &[]);
    let refused = node.connect().command("GET notes:ann").words();
    assert!(refused.contains("To get all of them, write as = \"json_array\""), "{refused}");
    let query = "SELECT line FROM notes WHERE author = $1";
    let groups = format!("[[group]]\nname = 'notes'\nkey = 'notes:{{author}}'\nload = '{query}'\nas = 'json_array'\n");
    let node = Forebay::with_database(&database, &groups, &[]);
    assert_eq!(node.connect().command("GET notes:ann"), Reply::bulk("[{\"line\":1},{\"line\":2}]"));
}

#[test]
fn explain_says_why_a_similar_key_has_no_group() {
    let origin = "sqlite://things.db?mode=rwc";
    let node = Forebay::start(ForebayOptions::in_front_of(origin, GROUP)).expect("it starts");
    let mut client = node.connect();
    let mut explain = |key: &str| {
        let reply = client.command(&format!("FOREBAY.EXPLAIN {key}"));
        let fields = reply.items().expect("an array of fields").iter().filter_map(|field| field.text());
        fields.map(String::from_utf8_lossy).collect::<Vec<_>>().join("\n")
    };
    let colon = explain("thing:a:b");
    assert!(colon.contains("{id} would be \"a:b\", but a capture cannot contain a colon"), "{colon}");
    assert!(colon.contains("write key = \"thing:{id*}\""), "{colon}");
    assert!(explain("thing:").contains("{id} would be empty"));
    for key in ["things:1", "Thing:1", "thing_1", ":1:thing:1", "app:v2:thing:1", ":1:things:1"] {
        assert!(explain(key).contains("nearest_key\nthing:1\nproblem\nno group matches"), "{}", explain(key));
    }
    assert!(explain(":1:thing:1").contains("the key has the prefix \":1:\""));
    assert!(explain("other:1").contains("no group matches"));
    assert!(!explain("other:1").contains("nearest_group"));
    assert!(!explain("thing:1").contains("nearest_group"));
}

#[test]
fn the_html_of_the_console_has_no_data_and_a_strict_policy() {
    let groups = GROUP.replace("\"thing\"", "\"<b>thing</b>\"");
    let node = Forebay::start(ForebayOptions::in_front_of("sqlite://things.db?mode=rwc", &groups)).expect("it starts");
    assert!(node.connect().command("GET thing:1").text().is_some());
    let mut stream = TcpStream::connect(loopback(node.ports().http)).expect("a connection");
    let request = "GET / HTTP/1.1\r\nHost: localhost\r\nAccept: text/html\r\nConnection: close\r\n\r\n";
    stream.write_all(request.as_bytes()).expect("sent");
    let mut page = String::new();
    stream.read_to_string(&mut page).expect("a page");
    assert!(page.contains("console/main.mjs") && !page.contains("<b>thing"), "{page}");
    assert!(page.to_lowercase().contains("content-security-policy: default-src 'none'"), "{page}");
}
