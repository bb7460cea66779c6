//! `forebay import`, `forebay export` and `forebay check --from`, with real servers on the other
//! side. The tests compare the data by ordinary commands, so they do not rely on `--verify`.

mod data;
mod every_write;
mod files;
mod gaps;
mod live;
mod releases;

use std::net::SocketAddr;
use std::path::Path;

use forebay_redis_tests::server::{Forebay, ForebayOptions, RedisServer, forebay_command};

fn forebay() -> Forebay {
    Forebay::start(ForebayOptions::default()).expect("Forebay starts")
}

fn redis(args: &[&str]) -> RedisServer {
    RedisServer::start(args).expect("redis-server starts")
}

fn url(address: SocketAddr) -> String {
    format!("redis://{address}")
}

fn text(path: &Path) -> &str {
    path.to_str().expect("a path in UTF-8")
}

/// The output of a command that must succeed, and that prints all of `parts`.
fn succeeds(args: &[&str], parts: &[&str]) -> String {
    run(args, true, parts)
}

/// The output and the errors of a command that must fail, and that prints all of `parts`.
fn fails(args: &[&str], parts: &[&str]) -> String {
    run(args, false, parts)
}

fn run(args: &[&str], is_success: bool, parts: &[&str]) -> String {
    let output = forebay_command().args(args).output().expect("forebay runs");
    let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert_eq!(output.status.code(), Some(i32::from(!is_success)), "{args:?}: {printed}");
    for part in parts {
        assert!(printed.contains(part), "{args:?} does not print {part:?}: {printed}");
    }
    printed
}
