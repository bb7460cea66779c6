//! Reads keys of Forebay. A huge value comes in pieces, so that its node needs no memory for a copy.

use std::time::Duration;

use super::Outcome;
use super::connection::{Connection, Response};
use super::instance::Held;

const COMMAND: &str = "FOREBAY.DUMP";

/// The pause while the node encodes the next piece.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Reads the small values in one pipeline, and then the others.
pub(super) fn read(connection: &mut Connection, keys: &[Vec<u8>]) -> Outcome<Vec<Held>> {
    for key in keys {
        connection.queue(&[COMMAND.as_bytes(), key, b"SMALL"])?;
    }
    let responses: Vec<Response> = keys.iter().map(|_| connection.receive()).collect::<Outcome<_>>()?;
    let held = |(key, response): (&Vec<u8>, _)| match response {
        Response::Integer(_) => read_huge(connection, key),
        whole => held_by(connection, whole),
    };
    keys.iter().zip(responses).map(held).collect()
}

fn read_huge(connection: &mut Connection, key: &[u8]) -> Outcome<Held> {
    let (id, mut payload) = (rand::random::<i64>().to_string(), Vec::new());
    match connection.ask(&[COMMAND.as_bytes(), key, id.as_bytes()])? {
        Response::Integer(_) => {}
        changed => return held_by(connection, changed),
    }
    loop {
        let response =
            connection.ask(&[COMMAND.as_bytes(), key, id.as_bytes(), payload.len().to_string().as_bytes()])?;
        let [Response::Bytes(piece), Response::Integer(deadline), Response::Integer(is_last)] = response.elements()
        else {
            return Err(connection.unexpected(COMMAND, &response));
        };
        payload.extend_from_slice(piece);
        if *is_last == 1 {
            return Ok(Held::Value { payload, deadline: (*deadline >= 0).then_some(*deadline) });
        }
        if piece.is_empty() {
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}

fn held_by(connection: &Connection, response: Response) -> Outcome<Held> {
    match response {
        Response::Nil => Ok(Held::Missing),
        Response::Error(text) if text.starts_with("INGROUP") => Ok(Held::InGroup),
        Response::Array(parts) => match <[Response; 2]>::try_from(parts) {
            Ok([Response::Bytes(payload), Response::Integer(deadline)]) => {
                Ok(Held::Value { payload, deadline: (deadline >= 0).then_some(deadline) })
            }
            _ => Err(connection.unexpected(COMMAND, &Response::Nil)),
        },
        other => Err(connection.unexpected(COMMAND, &other)),
    }
}
