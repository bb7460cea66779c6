//! The guards of a single node: secrets stay hidden, failed logins show, and disabled commands and
//! foreign host names are refused.

use std::io::{Read, Write};
use std::net::{Ipv6Addr, SocketAddr, TcpListener, TcpStream};
use std::process::Command;

use forebay_redis_tests::cluster::certificates::Authority;
use forebay_redis_tests::cluster::node::TIMEOUT;
use forebay_redis_tests::connection::Connection;
use forebay_redis_tests::http;
use forebay_redis_tests::process::{ServerProcess, eventually, free_ports, listed_arguments, loopback};
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::{Forebay, ForebayOptions, ForebayPorts, forebay_command};

#[test]
fn the_slow_log_has_no_passwords() {
    let node = start("--requirepass hunter2");
    let mut client = logged_in(&node, "hunter2");
    client.command("CONFIG SET slowlog-log-slower-than 0");
    for line in [
        "AUTH hunter2",
        "AUTH default hunter2",
        "AUTH a b hunter2",
        "HELLO 2 AUTH default hunter2 SETNAME visible",
        "HELLO 2 WRONG auth default hunter2",
        "CONFIG SET requirepass hunter2",
        "MULTI",
        "AUTH hunter2",
        "EXEC",
    ] {
        client.command(line);
    }
    let log = client.command("SLOWLOG GET 100").to_string();
    assert!(!log.contains("hunter2") && log.contains("visible"), "{log}");
    assert!(log.matches("(redacted)").count() >= 11, "{log}");
}

#[test]
fn the_process_list_has_no_secrets() {
    let url = "postgres://shop:hunter2@127.0.0.1:1/shop";
    let mut node =
        start(&format!("--requirepass hunter2 --origin={url} --cluster-secret hunter2-hunter2-hunter2 --zone eu"));
    let shown = listed_arguments(node.process().id());
    assert!(!shown.contains("hunter2") && shown.contains("--zone eu"), "{shown:?}");
    logged_in(&node, "hunter2");
    assert!(!node.process().output().contains("hunter2"));
}

#[test]
fn disabled_commands_are_refused_alone_in_pipelines_and_in_transactions() {
    let node = start("--disable-commands elasticache,FLUSHALL --disable-commands client|kill,del");
    let mut client = node.connect();
    client.command("SET k v");
    for line in ["CONFIG GET maxmemory", "SHUTDOWN", "DEBUG SLEEP 0", "FLUSHALL", "CLIENT KILL ID 1", "DEL k"] {
        let refused = client.command(line).to_string();
        assert!(refused.contains("ERR unknown command") && refused.contains("--disable-commands"), "{line}: {refused}");
    }
    let lines = ["GET k", "DEL k", "MULTI", "DEL k", "EXEC", "CLIENT SETNAME a", "GET k"];
    let replies = client.pipeline(&lines.map(|line| line.split(' ').map(str::to_owned).collect())).expect("replies");
    assert!(replies[1].is_error("ERR") && replies[4].is_error("EXECABORT"), "{replies:?}");
    assert_eq!(replies[5..], [Reply::ok(), Reply::bulk("v")]);
    let deleted = http::request(loopback(node.ports().http), "DELETE", "/api?key=k", "").expect("a response");
    assert!(deleted.status == 403 && deleted.body.contains("--disable-commands"), "{deleted:?}");
    assert_eq!(client.command("GET k"), Reply::bulk("v"));
}

#[test]
fn failed_logins_are_counted_each_time_and_logged_once() {
    let mut node = start("--requirepass right --cluster-secret the-secret-of-the-cluster");
    let mut guesser = node.connect();
    for _ in 0..20 {
        assert!(guesser.command("AUTH guessed").is_error("WRONGPASS"));
        assert!(guesser.command("HELLO 3 AUTH default guessed").is_error("WRONGPASS"));
        assert_eq!(status(node.ports().http, "/", "Authorization: Bearer guessed"), 401);
        assert_eq!(status(node.ports().http, "/", "Accept: text/html"), 401);
    }
    let peer = loopback(node.ports().peer).to_string();
    let mut command = forebay_command();
    command.args(["cluster", "status", "--node", &peer, "--cluster-secret", "guessed-guessed-guessed"]);
    let refused = String::from_utf8(command.output().expect("it runs").stderr).expect("text");
    assert!(refused.contains("does not prove the cluster's secret"), "{refused}");
    let mut command = forebay_command();
    command.args(["cluster", "rebalance", "--node", &peer, "--requirepass", "guessed"]);
    assert!(!command.output().expect("it runs").status.success());

    let mut client = logged_in(&node, "right");
    let fields = ["failed_logins_resp", "failed_logins_http", "failed_logins_peer", "acl_access_denied_auth"];
    assert_eq!(fields.map(|field| client.figure("stats", field)), [40, 20, 2, 60]);
    let metrics = http::request(loopback(node.ports().metrics), "GET", "/metrics", "").expect("metrics").body;
    assert!(metrics.contains("forebay_failed_logins_total{listener=\"http\"} 20\n"), "{metrics}");
    let log = node.process().output();
    assert_eq!((log.matches("a login failed").count(), log.matches("rejected a connection").count()), (2, 2), "{log}");
    assert!(log.contains("requires the cluster's secret") && !log.contains("guessed"), "{log}");
}

#[test]
fn a_single_node_with_a_password_does_not_refuse_itself_after_a_restart() {
    let (data, ports) = (tempfile::tempdir().expect("a directory"), ForebayPorts::free());
    let command =
        |_: &_| (ForebayOptions::with(&["--requirepass", "x"]).command(forebay_command(), data.path(), ports), ());
    for _ in 0..2 {
        let is_ready = |(): &()| http::status(loopback(ports.http), "/ready") == Some(200);
        let (node, ()) = ServerProcess::start("forebay", command, is_ready).unwrap_or_else(|error| panic!("{error}"));
        assert!(!node.output().contains("rejected a connection"), "{}", node.output());
    }
}

#[test]
fn white_space_in_a_password_file_is_not_part_of_the_password() {
    let directory = tempfile::tempdir().expect("a directory");
    let [file, backup] = ["password", "backup.rdb"].map(|name| directory.path().join(name).display().to_string());
    for text in ["hunter2 \n", "hunter2\r", "\u{feff}hunter2\r\n \t\r\n"] {
        std::fs::write(&file, text).expect("it is written");
        let node = start(&format!("--requirepass-file {file}"));
        assert_eq!(logged_in(&node, "hunter2").command("SET k v"), Reply::ok(), "{text:?}");
        let peer = loopback(node.ports().peer).to_string();
        for command in [&["cluster", "status", "--requirepass-file"][..], &["backup", &backup, "--password-file"]] {
            let done = forebay_command().args(command).args([&file, "--node", &peer]).output().expect("it runs");
            assert!(done.status.success(), "{text:?}: {}", String::from_utf8_lossy(&done.stderr));
        }
        std::fs::remove_file(&backup).expect("the backup exists");
    }
}

#[test]
fn a_page_of_another_site_causes_no_load() {
    let group = "[[group]]\nname = 'g'\nkey = 'g:{id}'\nload = 'SELECT $1'\nas = 'string'\n";
    let node = Forebay::start(ForebayOptions::in_front_of("sqlite://g.db?mode=rwc", group)).expect("a node");
    let browser = "Host: localhost:9999\r\nUser-Agent: Mozilla/5.0\r\nAccept-Language: en";
    let answer = |path: &str, header: &str| status(node.ports().http, path, &format!("{browser}\r\n{header}"));
    let paths = ["/api?key=g:1", "/api/console/key?key=g:1&load=1", "/api/changes?group=g"];
    for foreign in [
        "Sec-Fetch-Site: cross-site",
        "Sec-Fetch-Site: same-site",
        "Origin: http://other.test",
        "Origin: null",
        "Referer: http://localhost:3000/page",
        "Accept: image/*",
    ] {
        assert_eq!(paths.map(|path| answer(path, foreign)), [403; 3], "{foreign}");
        assert_eq!(answer("/", foreign), 200, "a link to the console works");
    }
    assert_eq!(node.connect().figure("forebay", "loads"), 0);
    for own in [
        "Sec-Fetch-Site: same-origin",
        "Sec-Fetch-Site: none",
        "Referer: http://localhost:9999/",
        "X-Requested-With: a",
    ] {
        assert_eq!([answer(paths[0], own), answer(paths[1], own)], [200; 2], "{own}");
    }
}

#[test]
fn foreign_host_names_are_refused_on_the_loopback_interface_or_with_a_list() {
    let answers = |node: &Forebay, path: &str| {
        ["evil.test", "cache.test:80", "localhost"]
            .map(|host| status(node.ports().http, path, &format!("Host: {host}")))
    };
    let local = start("");
    assert_eq!(answers(&local, "/api?key=k"), [403, 403, 404]);
    assert_eq!([answers(&local, "/"), answers(&local, "/ready?full")], [[403, 403, 200]; 2]);
    assert_eq!(answers(&local, "/health"), [200; 3]);
    assert_eq!(status(local.ports().metrics, "/ready?full", "Host: evil.test"), 403);
    local.connect().command("CONFIG SET requirepass x");
    assert_eq!(answers(&local, "/"), [401; 3], "a proxy in front of a node with a password keeps working");

    assert_eq!(answers(&start_outside("--insecure"), "/"), [200; 3]);
    assert_eq!(answers(&start_outside("--insecure --http-host cache.test"), "/"), [403, 200, 200]);
}

#[test]
fn removing_the_password_of_a_reachable_node_causes_a_warning() {
    for (mut node, warns) in [(start_outside("--requirepass x"), true), (start("--requirepass x"), false)] {
        let reply = logged_in(&node, "x").call(&["CONFIG", "SET", "requirepass", ""]).expect("a reply");
        assert_eq!(reply, b"+OK\r\n");
        assert_eq!(node.process().output().contains("CONFIG SET has removed the password"), warns);
    }
}

#[test]
fn a_node_with_only_a_server_certificate_refuses_to_listen_for_other_machines() {
    let authority = Authority::generate();
    let [certificate, key] = authority.sign(&["localhost"]).map(|path| path.display().to_string());
    let options = ForebayOptions::with(&["--tls-cert", &certificate, "--tls-key", &key]);
    let started = Forebay::start(ForebayOptions { bind: Some("0.0.0.0".to_owned()), ..options });
    let refusal = started.err().expect("it is refused").to_string();
    assert!(refusal.contains("clients need no password or certificate"), "{refusal}");
}

#[test]
fn the_default_answers_at_both_loopback_addresses() {
    TcpListener::bind((Ipv6Addr::LOCALHOST, 0)).expect("the test needs the IPv6 loopback address ::1");
    let (node, [resp, http_port]) = start_plainly(|_| {});
    for address in [loopback(resp), SocketAddr::from((Ipv6Addr::LOCALHOST, resp))] {
        assert_eq!(Connection::open(address).expect("a connection").command("SET k v"), Reply::ok());
        assert_eq!(http::status(SocketAddr::new(address.ip(), http_port), "/api?key=k"), Some(200));
    }
    assert!(!node.output().contains("WARN"), "{}", node.output());
    drop(node);
    let (_all, [resp, _]) = start_plainly(|command| _ = command.args(["--bind", "0.0.0.0,::", "--insecure"]));
    assert!(Connection::open((Ipv6Addr::LOCALHOST, resp).into()).is_ok() && Connection::open(loopback(resp)).is_ok());
}

#[test]
fn no_name_forges_a_line_of_the_log_the_console_or_the_metrics() {
    let forged = "x\nFORGED <script>";
    let env = [("FOREBAY_ZONE", forged), (&format!("FOREBAY_{forged}"), "1")];
    let env = env.map(|(name, value)| (name.to_owned(), value.to_owned())).to_vec();
    let database = tempfile::NamedTempFile::new().expect("a file");
    // SQLite's error quotes the path, which is the key's capture.
    let group = "[[group]]\nname = 'g'\nkey = 'g:{id}'\nload = \"SELECT json_extract('{}', $1)\"\nas = 'string'\n";
    let options = ForebayOptions::in_front_of(&format!("sqlite://{}", database.path().display()), group);
    let mut node = Forebay::start(ForebayOptions { env, ..options }).expect("a node");
    let mut client = node.connect();
    client.command("CONFIG SET slowlog-log-slower-than 0");
    client.call(&["SET", forged, "v"]).expect("a reply");
    client.call(&[forged]).expect("a reply");
    assert!(client.call(&["GET", &format!("g:{forged}")]).expect("a reply").starts_with(b"-ORIGINERR"));
    assert!(eventually(TIMEOUT, || node.process().output().contains("bad JSON path")), "the error is not logged");
    let peer = loopback(node.ports().peer).to_string();
    let status = forebay_command().args(["cluster", "status", "--node", &peer]).output().expect("it runs");
    let get = |port: u16, path| http::request(loopback(port), "GET", path, "").expect("a response").body;
    let (console, metrics) = (get(node.ports().http, "/"), get(node.ports().metrics, "/metrics"));
    let json = exchange(node.ports().http, "/api/console/cluster", "Accept: text/html");
    assert!(["x\\nFORGED", "application/json", "nosniff"].iter().all(|part| json.contains(part)), "{json}");
    for text in [node.process().output(), console, metrics, String::from_utf8_lossy(&status.stdout).into_owned()] {
        assert!(text.contains("FORGED") && !text.contains("\nFORGED"), "{text}");
    }
}

fn start(args: &str) -> Forebay {
    start_at(None, args)
}

fn start_outside(args: &str) -> Forebay {
    start_at(Some("0.0.0.0".to_owned()), args)
}

fn start_at(bind: Option<String>, args: &str) -> Forebay {
    let args = args.split_whitespace().map(str::to_owned).collect();
    let options = ForebayOptions { args, alone: bind.is_some(), bind, ..ForebayOptions::default() };
    Forebay::start(options).unwrap_or_else(|error| panic!("{error}"))
}

/// Starts a node without `--bind`. Returns its open port and its HTTP port, too.
fn start_plainly(add_arguments: impl Fn(&mut Command)) -> (ServerProcess, [u16; 2]) {
    let command = |directory: &std::path::Path| {
        let ports = free_ports();
        let mut command = forebay_command();
        command.args(["--direct-port=0", "--metrics-port=0", "--peer-port=0", "--raft-port=0"]);
        command.args([format!("--port={}", ports[0]), format!("--http-port={}", ports[1])]);
        add_arguments(command.arg("--data-dir").arg(directory.join("data")));
        (command, ports)
    };
    let is_open = |ports: &[u16; 2]| TcpStream::connect(loopback(ports[1])).is_ok();
    let (process, ports) = ServerProcess::start("forebay", command, is_open).unwrap_or_else(|error| panic!("{error}"));
    assert!(eventually(TIMEOUT, || process.output().contains("accepting connections")), "{}", process.output());
    (process, ports)
}

fn logged_in(node: &Forebay, password: &str) -> Connection {
    let mut client = node.connect();
    assert_eq!(client.command(&format!("AUTH {password}")), Reply::ok());
    client
}

fn status(port: u16, path: &str, header: &str) -> u16 {
    let response = exchange(port, path, header);
    response.split(' ').nth(1).and_then(|status| status.parse().ok()).unwrap_or_else(|| panic!("{response}"))
}

/// The whole response to a GET with this one header.
fn exchange(port: u16, path: &str, header: &str) -> String {
    let mut stream = TcpStream::connect(loopback(port)).expect("a connection");
    stream.write_all(format!("GET {path} HTTP/1.0\r\n{header}\r\n\r\n").as_bytes()).expect("it is sent");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("a response");
    response
}
