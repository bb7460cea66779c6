//! Runs SQL by the simple query protocol, in a session of its own.
//!
//! Tests run thousands of statements, and starting `psql` costs more CPU time than most of them.
//! This client shares only the message formats with the driver under test.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, TcpStream};

use bytes::BytesMut;
use fallible_iterator::FallibleIterator;
use postgres_protocol::message::backend::{DataRowBody, ErrorResponseBody, Message};
use postgres_protocol::message::frontend;

struct Session {
    socket: TcpStream,
    input: BytesMut,
}

/// Returns the rows of all statements in `text`, as `psql --no-align --tuples-only` prints them.
/// The server must trust `user`.
pub(crate) fn run(port: u16, user: &str, database: &str, text: &str) -> io::Result<String> {
    let mut session = Session { socket: TcpStream::connect((Ipv4Addr::LOCALHOST, port))?, input: BytesMut::new() };
    let parameters = [("user", user), ("database", database), ("application_name", "test")];
    session.send(|message| frontend::startup_message(parameters, message))?;
    session.rows()?;
    session.send(|message| frontend::query(text, message))?;
    let rows = session.rows()?;
    // The statements have succeeded, even if one of them has ended the server.
    let _ended = session.send(|message| {
        frontend::terminate(message);
        Ok(())
    });
    Ok(rows.join("\n").trim_end().to_owned())
}

impl Session {
    fn send(&mut self, encode: impl FnOnce(&mut BytesMut) -> io::Result<()>) -> io::Result<()> {
        let mut message = BytesMut::new();
        encode(&mut message)?;
        self.socket.write_all(&message)
    }

    /// Collects rows until the server is ready for a query, which it also is after an error.
    fn rows(&mut self) -> io::Result<Vec<String>> {
        let (mut rows, mut error) = (Vec::new(), None);
        loop {
            match self.receive() {
                Ok(Message::DataRow(row)) => rows.push(columns(&row)?),
                Ok(Message::ErrorResponse(response)) => error = Some(io::Error::other(describe(&response)?)),
                Ok(Message::ReadyForQuery(_)) => return error.map_or(Ok(rows), Err),
                Ok(
                    Message::AuthenticationCleartextPassword
                    | Message::AuthenticationMd5Password(_)
                    | Message::AuthenticationSasl(_),
                ) => {
                    return Err(io::Error::other("the server asks for a password: trust the superuser in pg_hba.conf"));
                }
                Ok(_) => {}
                Err(closed) => return Err(error.unwrap_or(closed)),
            }
        }
    }

    fn receive(&mut self) -> io::Result<Message> {
        loop {
            if let Some(message) = Message::parse(&mut self.input)? {
                return Ok(message);
            }
            let mut chunk = [0; 16 << 10];
            match self.socket.read(&mut chunk)? {
                0 => return Err(io::Error::other("the server has closed the connection")),
                read => self.input.extend_from_slice(&chunk[..read]),
            }
        }
    }
}

/// The columns, separated by `|`. NULL is empty.
fn columns(row: &DataRowBody) -> io::Result<String> {
    let columns = row.ranges().map(|range| Ok(String::from_utf8_lossy(&row.buffer()[range.unwrap_or_default()])));
    Ok(columns.collect::<Vec<_>>()?.join("|"))
}

/// The severity, message, detail and hint of an error.
fn describe(response: &ErrorResponseBody) -> io::Result<String> {
    let fields = response.fields().filter(|field| Ok(b"SMDH".contains(&field.type_())));
    let texts = fields.map(|field| Ok(String::from_utf8_lossy(field.value_bytes()).into_owned()));
    Ok(texts.collect::<Vec<_>>()?.join(": "))
}
