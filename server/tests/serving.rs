//! Tests of a running node over its sockets: HTTP, metrics, RESP, TLS and shutdown.

#![expect(clippy::disallowed_methods, reason = "these tests use real sockets")]

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use forebay::app::cluster::slot_tasks;
use forebay::app::config::{Config, Invocation};
use forebay::app::start::app::App;
use forebay::cache::groups::GroupsService;
use forebay::core::roles::Role;
use forebay_cluster::membership::groups::{ApplyGroups, GroupsHandler};
use forebay_origin::EmbeddedDatabase;
use futures_util::FutureExt;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::sync::{oneshot, watch};

/// The longest time that a test waits for an event.
const DEADLINE: Duration = Duration::from_secs(30);

const GROUPS: &str = r#"
[[group]]
name = "document"
key = "document:{id}"
load = "SELECT id, name FROM rows WHERE id = $1"
as = "json"
invalidated_by = []

[[group]]
name = "record"
key = "record:{id}"
load = "SELECT id, name FROM rows WHERE id = $1"
as = "hash"
invalidated_by = []

[[group]]
name = "broken"
key = "broken:{id}"
load = "SELECT name FROM rows WHERE id > 0 AND $1 = $1"
as = "string"
invalidated_by = []
"#;

/// A node on free ports, with a small database.
struct TestNode {
    app: App,
    _directory: TempDir,
}

impl TestNode {
    async fn start(arguments: &[&str]) -> TestNode {
        let directory = tempfile::tempdir().expect("a directory");
        let file = directory.path().join("rows.sqlite");
        let mut database = EmbeddedDatabase::create(&file).await.expect("a database");
        database
            .run(
                "CREATE TABLE rows (id INTEGER PRIMARY KEY, name TEXT); INSERT INTO rows VALUES (1, 'one'), (2, 'two')",
            )
            .await
            .expect("rows");
        database.finish().await.expect("closed");
        let groups = directory.path().join("groups.toml");
        std::fs::write(&groups, GROUPS).expect("written");
        let origin = format!("sqlite://{}", file.display());
        let groups = groups.display().to_string();
        let data = directory.path().join("data").display().to_string();
        let fixed = ["--origin", &origin, "--groups", &groups, "--data-dir", &data, "--threads", "2"];
        let config = config(&[&FREE_PORTS[..], &fixed, arguments].concat());
        let app = App::start(&config, &Handle::current()).await.expect("a node");
        TestNode { app, _directory: directory }
    }

    fn http(&self) -> SocketAddr {
        SocketAddr::new(self.app.bind(), self.app.ports().http.expect("a port"))
    }

    fn metrics(&self) -> SocketAddr {
        SocketAddr::new(self.app.bind(), self.app.ports().metrics.expect("a port"))
    }

    async fn resp(&self) -> TcpStream {
        let address = SocketAddr::new(self.app.bind(), self.app.ports().open);
        TcpStream::connect(address).await.expect("a connection")
    }

    async fn end(self) {
        self.app.drain(DEADLINE, std::future::pending().boxed()).await;
        assert_eq!(forebay_tasks::failures().into_iter().find(|(_, failures)| *failures > 0), None);
    }
}

const FREE_PORTS: [&str; 12] = [
    "--port",
    "0",
    "--direct-port",
    "0",
    "--http-port",
    "0",
    "--metrics-port",
    "0",
    "--peer-port",
    "0",
    "--raft-port",
    "0",
];

fn config(arguments: &[&str]) -> Config {
    let arguments = std::iter::once("forebay").chain(arguments.iter().copied()).map(Into::into);
    Invocation::read(arguments, &|_| None).expect("a valid configuration").config
}

/// Sends a request without a body, and returns the status and the body of the response.
async fn ask(address: SocketAddr, method: &str, target: &str, headers: &str) -> (u16, String) {
    send(address, &format!("{method} {target} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n{headers}\r\n")).await
}

async fn get(address: SocketAddr, target: &str) -> (u16, String) {
    ask(address, "GET", target, "").await
}

async fn put(address: SocketAddr, target: &str, body: &str) -> (u16, String) {
    let length = body.len();
    send(
        address,
        &format!("PUT {target} HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n{body}"),
    )
    .await
}

async fn send(address: SocketAddr, request: &str) -> (u16, String) {
    let exchange = async {
        let mut stream = TcpStream::connect(address).await.expect("a connection");
        stream.write_all(request.as_bytes()).await.expect("sent");
        let mut response = Vec::new();
        stream.read_to_end(&mut response).await.expect("a response");
        String::from_utf8_lossy(&response).into_owned()
    };
    let response = tokio::time::timeout(DEADLINE, exchange).await.expect("in time");
    let status = response.split(' ').nth(1).and_then(|status| status.parse().ok()).expect("a status");
    let (_, body) = response.split_once("\r\n\r\n").expect("a head");
    (status, body.to_owned())
}

/// Reads until the node closes the connection. A reset fails the test.
async fn read_to_end(stream: &mut TcpStream) -> Vec<u8> {
    let mut bytes = Vec::new();
    let read = tokio::time::timeout(DEADLINE, stream.read_to_end(&mut bytes)).await.expect("in time");
    read.expect("an orderly close");
    bytes
}

/// Waits until the condition is true.
async fn wait_until(holds: impl Fn() -> bool) {
    let waiting = async {
        while !holds() {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(DEADLINE, waiting).await.expect("in time");
}

#[tokio::test(flavor = "multi_thread")]
async fn errors_of_the_nodes_own_requests_are_not_counted() {
    let node = TestNode::start(&[]).await;
    let (requests, errors) = (node.app.engine().cache_driver().requests, &node.app.node().telemetry.errors);
    let wrong_number: [&[u8]; 3] = [b"INCRBY", b"counter", b"many"];
    assert!(requests.run(&wrong_number).await.is_err());
    assert_eq!(errors.total(), 0);
    assert_eq!(get(node.http(), "/api?key=broken:1").await.0 / 100, 5);
    assert_eq!(errors.total(), 1, "a client's error counts");
    node.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn http_get_loads_a_missing_key() {
    let node = TestNode::start(&[]).await;
    let address = node.http();
    assert_eq!(get(address, "/api?key=document%3A1").await, (200, r#"{"id":1,"name":"one"}"#.to_owned()));
    assert_eq!(get(address, "/api?key=record:2").await, (200, r#"{"id":"2","name":"two"}"#.to_owned()));
    assert_eq!(get(address, "/api?key=document:3").await, (404, "document:3 not exist".to_owned()));
    assert_eq!(get(address, "/api?key=document:one").await, (404, "document:one not exist".to_owned()));
    assert_eq!(get(address, "/api").await.0, 400);
    assert_eq!(get(address, "/api?key=").await.0, 400);
    assert_eq!(get(address, "/nothing").await.0, 404);
    let (status, body) = get(address, "/api?key=broken:1").await;
    assert_eq!(status, 503, "{body}");
    assert!(body.starts_with("ORIGINERR "), "{body}");
    node.end().await;
}

/// The node marks its slots in ascending order, and `thing:2` is in slot 16,225 of 16,384.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_shows_a_version_of_the_groups_serves_no_older_definition() {
    const VERSIONS: u64 = 30;
    let node = TestNode::start(&[]).await;
    wait_until(|| node.app.node().member().is_some_and(|member| member.is_ready())).await;
    let origin = node.app.node().cache.origin.clone().expect("an origin");
    let service = Arc::new(GroupsService::new(node.app.engine().cache_driver()));
    let mut client = node.resp().await.into_std().expect("a socket");
    client.set_nonblocking(false).expect("a blocking socket");
    for version in 1..=VERSIONS {
        let load = format!("SELECT '{version:02}' FROM rows WHERE id = $1");
        let text = format!(
            "[[group]]\nname = 'thing'\nkey = 'thing:{{id}}'\nload = \"{load}\"\nas = 'string'\ninvalidated_by = []"
        );
        let groups = ApplyGroups { text, file: "groups.toml".to_owned(), unchecked: true, ..ApplyGroups::default() };
        let service = Arc::clone(&service);
        let applied = tokio::spawn(async move { service.apply(groups).await });
        // This thread is not one of the runtime's, so it can read while the groups are replaced.
        while origin.groups().version() < version && !applied.is_finished() {
            std::thread::yield_now();
        }
        std::io::Write::write_all(&mut client, b"GET thing:2\r\n").expect("sent");
        let mut reply = [0; 8];
        std::io::Read::read_exact(&mut client, &mut reply).expect("a reply");
        applied.await.expect("no panic").expect("the groups are valid");
        assert_eq!(String::from_utf8_lossy(&reply), format!("$2\r\n{version:02}\r\n"));
    }
    drop(client);
    node.end().await;
}

/// A reader of `changes` holds up the end of a handover. If the handover held up the next state in
/// turn, and the reader wanted that state, all three would wait for ever.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_handover_that_waits_for_a_lock_does_not_block_the_next_state() {
    let started = TestNode::start(&[]).await;
    let node = started.app.node();
    wait_until(|| node.is_taking_part()).await;
    let membership = &node.member().expect("a member").membership;
    let (number, state) = (*membership.number().borrow(), Arc::clone(&membership.state().borrow()));
    let (publisher, states) = watch::channel(Arc::clone(&state));
    assert!(node.roles.freeze(&mut node.store.lock(0, 0), 0));
    let published = std::thread::scope(|scope| {
        let _reader = node.changes.borrow();
        scope.spawn(|| slot_tasks::thaw(node, &states, number.expect("a number"), &[0].into_iter().collect()));
        while node.roles.get(0) == Role::Frozen {
            std::thread::yield_now();
        }
        let (done, published) = std::sync::mpsc::channel();
        scope.spawn(move || done.send(publisher.send_replace(state)));
        published.recv_timeout(DEADLINE)
    });
    assert!(published.is_ok(), "the next state waits for the handover");
    started.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn http_put_and_delete_change_a_key() {
    let node = TestNode::start(&[]).await;
    let address = node.http();
    assert_eq!(put(address, "/api?key=k", "v").await.0, 200);
    assert_eq!(get(address, "/api?key=k").await, (200, "v".to_owned()));
    assert_eq!(ask(address, "DELETE", "/api?key=k", "").await, (200, "1\n".to_owned()));
    assert_eq!(ask(address, "DELETE", "/api?key=k", "").await, (200, "0\n".to_owned()));
    node.app.node().settings.proto_max_bulk_len.store(4, Relaxed);
    assert_eq!(put(address, "/api?key=k", "1234").await.0, 200);
    assert_eq!(put(address, "/api?key=k", "12345").await.0, 413);
    assert_eq!(get(address, "/api?key=k").await, (200, "1234".to_owned()));
    assert_eq!(ask(address, "POST", "/api?key=k", "Content-Length: 0\r\n").await.0, 405);
    node.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_http_port_requires_the_password_except_for_health_checks() {
    let node = TestNode::start(&["--requirepass", "secret"]).await;
    let address = node.http();
    for guarded in ["/", "/api?key=document:1"] {
        assert_eq!(get(address, guarded).await.0, 401, "{guarded}");
        assert_eq!(ask(address, "GET", guarded, "Authorization: Bearer wrong\r\n").await.0, 401, "{guarded}");
        assert_eq!(ask(address, "GET", guarded, "Authorization: Bearer secret\r\n").await.0, 200, "{guarded}");
        // base64 of ":secret"
        assert_eq!(ask(address, "GET", guarded, "Authorization: Basic OnNlY3JldA==\r\n").await.0, 200, "{guarded}");
    }
    assert_eq!(get(address, "/health").await.0, 200);
    assert_eq!(get(address, "/ready").await.0, 200);
    node.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn metrics_count_requests_and_loads() {
    let node = TestNode::start(&[]).await;
    get(node.http(), "/api?key=document:1").await;
    get(node.http(), "/api?key=document:1").await;
    let (status, text) = get(node.metrics(), "/metrics").await;
    assert_eq!(status, 200);
    for line in [
        "forebay_requests_total{command=\"get\"} 2",
        "forebay_hits_total 1",
        "forebay_misses_total 1",
        "forebay_loads_total 1",
        "forebay_batch_keys_count{group=\"document\"} 1",
        "forebay_origin_breaker_state{target=\"0\",role=\"primary\",state=\"closed\"} 1",
        "forebay_connections 0",
        "forebay_groups_faults 0",
        "forebay_raft_role{role=\"leader\"} 1",
        "forebay_raft_voters 1",
        "forebay_cluster_in_touch 1",
        "forebay_cluster_members{standing=\"up\"} 1",
        "forebay_slots{role=\"owner\"} 16384",
        "forebay_unsettled_slots{reason=\"lacks_replicas\"} 0",
        "forebay_owned_entries 1",
    ] {
        assert!(text.lines().any(|reported| reported == line), "{line} in\n{text}");
    }
    let (_, page) = get(node.http(), "/").await;
    assert!(page.contains("loads") && page.contains("serving"), "{page}");
    node.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_http_requests_do_not_harm_the_node() {
    let node = TestNode::start(&[]).await;
    for rubbish in ["\r\n\r\n\r\n", "GET / HTTP/9.9\r\n\r\n", "*1\r\n$4\r\nPING\r\n", &"x".repeat(100_000)] {
        let mut stream = TcpStream::connect(node.http()).await.expect("a connection");
        // Writing may fail, because the node may close the connection before it has read
        // everything.
        let _sent = stream.write_all(rubbish.as_bytes()).await;
    }
    assert_eq!(get(node.http(), "/health").await.0, 200);
    node.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shutdown_answers_pending_requests_and_closes_without_a_reset() {
    let node = TestNode::start(&[]).await;
    let mut idle = node.resp().await;
    let mut half = node.resp().await;
    half.write_all(b"*1\r\n$4\r\nPI").await.expect("sent");
    let mut busy = node.resp().await;
    busy.write_all(b"*2\r\n$4\r\nECHO\r\n$2\r\nhi\r\n".repeat(1000).as_slice()).await.expect("sent");
    let mut first = [0];
    busy.read_exact(&mut first).await.expect("the first reply");
    let readers = async {
        assert_eq!(read_to_end(&mut idle).await, b"");
        assert_eq!(read_to_end(&mut half).await, b"");
        let replies = read_to_end(&mut busy).await;
        assert_eq!(replies.len() + 1, b"$2\r\nhi\r\n".len() * 1000);
        drop((idle, half, busy));
    };
    tokio::join!(node.end(), readers);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reply_above_the_output_limit_ends_the_connection() {
    let node = TestNode::start(&[]).await;
    let mut limited = node.resp().await;
    let value = "x".repeat(3000);
    let requests = format!("SET k {value}\r\nCONFIG SET client-output-buffer-limit \"normal 1kb 0 0\"\r\nPING\r\n");
    limited.write_all(requests.as_bytes()).await.expect("sent");
    let mut replies = [0; 17];
    limited.read_exact(&mut replies).await.expect("replies below the limit");
    assert_eq!(&replies, b"+OK\r\n+OK\r\n+PONG\r\n");
    limited.write_all(b"GET k\r\n").await.expect("sent");
    // The reset tells the client that its request may have run, although there is no reply.
    let end = limited.read(&mut [0]).await.expect_err("a reset");
    assert_eq!(end.kind(), std::io::ErrorKind::ConnectionReset);
    node.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_that_arrived_before_a_shutdown_are_answered() {
    let node = TestNode::start(&[]).await;
    let mut streams = Vec::new();
    for _ in 0..50 {
        let mut stream = node.resp().await;
        stream.write_all(b"PING\r\n").await.expect("sent");
        stream.read_exact(&mut [0; 7]).await.expect("a reply");
        streams.push(stream);
    }
    for stream in &mut streams {
        stream.write_all(b"PING\r\n").await.expect("sent");
    }
    let readers = async {
        for mut stream in streams {
            assert_eq!(read_to_end(&mut stream).await, b"+PONG\r\n");
        }
    };
    tokio::join!(node.end(), readers);
}

/// During a shutdown, `/health` answers 503.
#[tokio::test(flavor = "multi_thread")]
async fn a_shutdown_waits_for_a_paused_client_until_a_second_signal() {
    let node = TestNode::start(&[]).await;
    let mut paused = node.resp().await;
    paused.write_all(b"CLIENT PAUSE 100000 ALL\r\n").await.expect("sent");
    let mut ok = [0; 5];
    paused.read_exact(&mut ok).await.expect("a reply");
    paused.write_all(b"PING\r\n").await.expect("sent");
    wait_until(|| node.app.node().clients.all().iter().any(|client| client.blocked.load(Relaxed))).await;
    let (http, parts) = (node.http(), node.app.node().clone());
    let (hurry, hurried) = oneshot::channel::<()>();
    let drain = tokio::spawn(node.app.drain(DEADLINE, async move { drop(hurried.await) }.boxed()));
    wait_until(|| parts.gates.is_draining()).await;
    assert_eq!(get(http, "/health").await, (503, "draining\n".to_owned()));
    assert!(!drain.is_finished(), "the shutdown did not wait for a paused client");
    hurry.send(()).expect("the drain listens");
    tokio::time::timeout(DEADLINE, drain).await.expect("in time").expect("no panic");
    assert!(TcpStream::connect(http).await.is_err(), "the HTTP port is still open");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_id_survives_a_restart() {
    let directory = tempfile::tempdir().expect("a directory");
    let data = directory.path().display().to_string();
    let mut ids = Vec::new();
    for _ in 0..2 {
        let config = config(&[&FREE_PORTS[..], &["--data-dir", &data]].concat());
        let app = App::start(&config, &Handle::current()).await.expect("a node");
        ids.push(app.node().identity.node_id.clone());
        app.drain(DEADLINE, std::future::pending().boxed()).await;
    }
    assert_eq!(ids[0], ids[1]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_port_in_use_is_reported_with_its_flag() {
    let node = TestNode::start(&[]).await;
    let port = node.app.ports().open.to_string();
    let config = config(&["--port", &port, "--direct-port", "off", "--http-port", "off", "--metrics-port", "off"]);
    let error = App::start(&config, &Handle::current()).await.err().expect("an error").to_string();
    assert!(error.contains("--port") && error.contains(&port) && error.contains("hint:"), "{error}");
    node.end().await;
}

/// A certificate authority and certificates signed by it, as PEM files.
struct Certificates {
    directory: TempDir,
    authority: rcgen::CertifiedIssuer<'static, rcgen::KeyPair>,
}

impl Certificates {
    fn new() -> Certificates {
        // The installation of the cryptography provider fails if another test has already installed
        // one. That does no harm.
        let directory = tempfile::tempdir().expect("a directory");
        let mut parameters = rcgen::CertificateParams::default();
        parameters.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        let key = rcgen::KeyPair::generate().expect("a key");
        let authority = rcgen::CertifiedIssuer::self_signed(parameters, key).expect("an authority");
        let certificates = Certificates { directory, authority };
        certificates.write("ca.pem", &certificates.authority.pem());
        certificates.issue("server");
        certificates.issue("client");
        certificates
    }

    fn issue(&self, name: &str) {
        let key = rcgen::KeyPair::generate().expect("a key");
        let parameters = rcgen::CertificateParams::new(["localhost".to_owned()]).expect("parameters");
        let certificate = parameters.signed_by(&key, &self.authority).expect("a certificate");
        self.write(&format!("{name}.pem"), &certificate.pem());
        self.write(&format!("{name}.key"), &key.serialize_pem());
    }

    fn write(&self, name: &str, text: &str) {
        std::fs::write(self.directory.path().join(name), text).expect("written");
    }

    fn path(&self, name: &str) -> String {
        self.directory.path().join(name).display().to_string()
    }

    /// Connects with the client certificate `name`, or without one. Returns the reply to PING.
    async fn ping(&self, node: &TestNode, name: Option<&str>) -> std::io::Result<Vec<u8>> {
        use tokio_rustls::rustls::pki_types::pem::PemObject;
        use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
        use tokio_rustls::rustls::{ClientConfig, RootCertStore};
        let certificate = |name| CertificateDer::from_pem_file(self.path(name)).expect("a certificate");
        let mut roots = RootCertStore::empty();
        roots.add(certificate("ca.pem")).expect("an authority");
        let builder = ClientConfig::builder_with_provider(forebay_cluster::peer::tls::crypto_provider())
            .with_safe_default_protocol_versions()
            .expect("ring supports TLS 1.2 and 1.3")
            .with_root_certificates(roots);
        let config = match name {
            None => builder.with_no_client_auth(),
            Some(name) => {
                let key = PrivateKeyDer::from_pem_file(self.path(&format!("{name}.key"))).expect("a key");
                builder.with_client_auth_cert(vec![certificate(&format!("{name}.pem"))], key).expect("a pair")
            }
        };
        let connector = tokio_rustls::TlsConnector::from(Arc::new(config));
        let server = ServerName::try_from("localhost").expect("a name");
        let mut stream = connector.connect(server, node.resp().await).await?;
        stream.write_all(b"PING\r\n").await?;
        let mut reply = [0; 7];
        stream.read_exact(&mut reply).await?;
        Ok(reply.to_vec())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tls_port_serves_only_clients_that_complete_the_handshake() {
    let certificates = Certificates::new();
    let (cert, key, ca) =
        (certificates.path("server.pem"), certificates.path("server.key"), certificates.path("ca.pem"));
    let node = TestNode::start(&["--tls-cert", &cert, "--tls-key", &key]).await;
    assert_eq!(certificates.ping(&node, None).await.expect("served"), b"+PONG\r\n");
    let mut plain = node.resp().await;
    plain.write_all(b"PING\r\n").await.expect("sent");
    let mut answer = Vec::new();
    // The node may answer with a TLS alert or a reset, but not with a reply.
    let _ended = plain.read_to_end(&mut answer).await;
    assert!(!answer.starts_with(b"+"), "{answer:?}");
    assert_eq!(get(node.metrics(), "/health").await.0, 200);
    node.end().await;

    let node = TestNode::start(&["--tls-cert", &cert, "--tls-key", &key, "--tls-ca", &ca]).await;
    assert_eq!(certificates.ping(&node, Some("client")).await.expect("served"), b"+PONG\r\n");
    certificates.ping(&node, None).await.expect_err("a client without a certificate");
    node.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_tls_files_are_reported_with_their_flags() {
    let certificates = Certificates::new();
    certificates.write("rubbish.pem", "nothing\n");
    let error = |cert: &str, key: &str| {
        let files = [certificates.path(cert), certificates.path(key)];
        async move {
            let config = config(&[&FREE_PORTS[..], &["--tls-cert", &files[0], "--tls-key", &files[1]]].concat());
            let config = Config {
                identity: forebay::app::config::IdentityConfig { data_dir: None, ..config.identity },
                ..config
            };
            App::start(&config, &Handle::current()).await.err().expect("an error").to_string()
        }
    };
    let both = error("rubbish.pem", "missing.key").await;
    assert!(both.contains("--tls-cert") && both.contains("rubbish.pem") && both.contains("--tls-key"), "{both}");
    let pair = error("server.pem", "client.key").await;
    assert!(pair.contains("must belong together"), "{pair}");
}
