//! A running node takes new certificates, and plain clients beside those with TLS.

use std::fs;
use std::process::Command;

use forebay_redis_tests::cluster::certificates::Authority;
use forebay_redis_tests::cluster::node::TIMEOUT;
use forebay_redis_tests::process::{eventually, loopback};
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::{Forebay, ForebayOptions, forebay_command};

#[test]
fn changed_certificates_are_used_unless_they_are_incomplete_and_plain_clients_share_the_ports() {
    let (old, new) = (Authority::generate(), Authority::generate());
    let directory = tempfile::tempdir().expect("a directory");
    let [cert, key, ca] = ["cert", "key", "ca"].map(|name| directory.path().join(name));
    let install = |authority: &Authority| {
        let [own_cert, own_key] = authority.sign(&["127.0.0.1"]);
        for (from, to) in [(own_cert, &cert), (own_key, &key), (authority.file(), &ca)] {
            fs::copy(from, to).expect("it is copied");
        }
    };
    install(&old);
    let files = [
        ("tls-cert", &cert),
        ("tls-key", &key),
        ("peer-tls-cert", &cert),
        ("peer-tls-key", &key),
        ("peer-tls-ca", &ca),
    ];
    let args = files.iter().map(|(flag, path)| format!("--{flag}={}", path.display())).chain(["--tls-optional".into()]);
    let mut node =
        Forebay::start(ForebayOptions { args: args.collect(), ..ForebayOptions::default() }).expect("a node");
    let (mut silent, mut plain) = (node.connect(), node.connect());
    assert_eq!((plain.command("SET k v"), node.http_status("/api?key=k")), (Reply::ok(), Some(200)));

    let half = fs::read(&cert).expect("the certificate");
    fs::write(&cert, &half[..half.len() / 2]).expect("it is written");
    await_lines(&mut node, "the former ones stay");
    assert_eq!((trusts(&node, &old), trusts(&node, &new)), ([true; 3], [false; 3]));

    install(&new);
    await_lines(&mut node, "the certificates are reloaded");
    assert_eq!((trusts(&node, &old), trusts(&node, &new)), ([false; 3], [true; 3]));
    assert_eq!([plain.command("GET k"), silent.command("GET k")], [Reply::bulk("v"), Reply::bulk("v")]);
    assert!(node.process().output().contains("a client connects without TLS"));
}

/// Waits for one line about the clients' certificates, and one about the nodes'.
fn await_lines(node: &mut Forebay, text: &str) {
    let is_logged = eventually(TIMEOUT, || node.process().output().matches(text).count() >= 2);
    assert!(is_logged, "{}", node.process().output());
}

/// For RESP, HTTP and the peer port: true if a client that trusts only this authority is served.
fn trusts(node: &Forebay, authority: &Authority) -> [bool; 3] {
    let (ports, ca) = (node.ports(), authority.file());
    let (mut resp, mut http, mut peer) = (Command::new("redis-cli"), Command::new("curl"), forebay_command());
    resp.args(["--tls", "-p", &ports.resp.to_string(), "--cacert"]).arg(&ca).arg("PING");
    http.args(["--fail", "--noproxy", "*", &format!("https://{}/api?key=k", loopback(ports.http)), "--cacert"])
        .arg(&ca);
    peer.args(["cluster", "status", "--node", &loopback(ports.peer).to_string()]);
    peer.args(authority.arguments(&["operator.test"]));
    [resp, http, peer].map(|mut client| client.output().expect("run redis-tests/scripts/setup").status.success())
}
