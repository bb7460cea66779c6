//! The keys on which the cases run.

use std::net::SocketAddr;

use forebay_redis_tests::connection::encode;

use crate::failure::Failure;
use crate::large::client::Client;

/// The elements that one request adds.
const BATCH: usize = 500;

/// A string has this many bytes for each element of a collection.
const BYTES_PER_ELEMENT: usize = 10;

pub(super) fn value(size: usize) -> String {
    (0..size * BYTES_PER_ELEMENT).map(|at| char::from(b'a' + (at * at / 7 % 26) as u8)).collect()
}

/// Gives the server collections of `size` elements, and as many strings.
pub(super) fn fill(address: SocketAddr, size: usize) -> Result<(), Failure> {
    let mut client = Client::connect(address).map_err(Failure::Client)?;
    let mut ask = |lines: &[String]| {
        let requests = lines.iter().flat_map(|line| encode(&Vec::from_iter(line.split(' '))));
        client.ask_all(&Vec::from_iter(requests), lines.len()).map_err(Failure::Client)
    };
    for first in (0..size).step_by(BATCH) {
        let numbers = first..size.min(first + BATCH);
        let all = |element: &dyn Fn(usize) -> String| Vec::from_iter(numbers.clone().map(element)).join(" ");
        let [members, others] = [0, size / 2].map(|shift| all(&|n| format!("member:{}", n + shift)));
        let [scored, other_scored] = [0, size / 2].map(|shift| all(&|n| format!("{n}.5 member:{}", n + shift)));
        let place =
            |n: usize| format!("{} {} member:{n}", 9.0 + (n % 997) as f64 / 500.0, 47.0 + (n % 991) as f64 / 500.0);
        let fields = all(&|n| format!("member:{n} value:{n}"));
        ask(&[
            format!("MSET {}", all(&|n| format!("key:{n} the-value-of-the-key-{n}"))),
            format!("HSET hash {fields}"),
            format!("HSET timed-hash {fields}"),
            format!("RPUSH list {members}"),
            format!("SADD set {members}"),
            format!("SADD other-set {others}"),
            format!("SADD integers {}", all(&|n| n.to_string())),
            format!("ZADD zset {scored}"),
            format!("ZADD other-zset {other_scored}"),
            format!("GEOADD places {}", all(&place)),
            format!("PFADD sketch {members}"),
            format!("PFADD other-sketch {others}"),
        ])?;
        ask(&Vec::from_iter(numbers.map(|n| format!("XADD stream {}-1 sensor {n} value 21.5", n + 1))))?;
    }
    ask(&[
        format!("SET string {}", value(size)),
        format!("SETBIT bits {} 1", size * BYTES_PER_ELEMENT * 8 - 1),
        "XGROUP CREATE queue group $ MKSTREAM".to_owned(),
        "XGROUP CREATE stream group 0".to_owned(),
        "XREADGROUP GROUP group reader STREAMS stream >".to_owned(),
    ])
}
