//! A client's GET and PUT of one key at the HTTP port, compared with GET and SET at Valkey.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;

use forebay_redis_tests::connection::encode;
use forebay_redis_tests::process::loopback;
use forebay_redis_tests::server::{Forebay, ForebayOptions, ForebayPorts};

use super::commands::Timed;
use super::{Finding, Interface, Options, data};
use crate::contender::{Contender, Kind};
use crate::failure::Failure;
use crate::forebay_binary;

pub(super) fn measure(options: &Options, valkey: &Path, size: usize) -> Result<Vec<Finding>, Failure> {
    let (binary, ports) = (forebay_binary()?, ForebayPorts::free());
    let node = Forebay::launch(|| Command::new(&binary), || ports, &ForebayOptions::default())?.into_process();
    let peer = Contender::start("valkey-server", &Kind::valkey(valkey, 1))?;
    let mut own = Timed::new(loopback(ports.resp), vec![node.id()], size)?;
    let mut other = Timed::new(peer.address(), vec![peer.pid()], size)?;
    let mut connection = BufReader::new(TcpStream::connect(loopback(ports.http)).map_err(Failure::Client)?);
    let value = data::value(size);
    let cases = [
        ("GET /api?key=string", "", encode(&["GET", "string"])),
        ("GET /api?key=hash", "", encode(&["HGETALL", "hash"])),
        ("PUT /api?key=result", &value, encode(&["SET", "result", &value])),
    ];
    let mut findings = Vec::new();
    for (line, body, command) in cases {
        let request = format!("{line} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        let by_http = || own.time(|_| exchange(&mut connection, &request));
        let by_resp = || other.time(|client| client.ask(&command));
        findings.push(Finding::measure((Interface::Http, line, size), options.rounds, by_http, by_resp)?);
    }
    Ok(findings)
}

/// Fails unless the response has the status 200 and a length.
fn exchange(connection: &mut BufReader<TcpStream>, request: &str) -> io::Result<()> {
    connection.get_mut().write_all(request.as_bytes())?;
    let mut head = String::new();
    while connection.read_line(&mut head)? > "\r\n".len() {}
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    let length = length.filter(|_| head.starts_with("HTTP/1.1 200")).ok_or_else(|| io::Error::other(head.clone()))?;
    io::copy(&mut connection.take(length), &mut io::sink()).map(drop)
}
