//! The few messages of Postgres' protocol that the clients need. They are described in the chapter
//! "Message Formats" of Postgres' manual.

use std::io;

/// Version 3.0 of the protocol.
const VERSION: u32 = 3 << 16;

/// The bytes of a message's tag and length.
const HEADER_BYTES: usize = 5;

/// A statement that clients run.
pub(crate) struct Statement {
    /// Empty for the unnamed statement, which is parsed again for each execution.
    pub(crate) name: String,
    pub(crate) text: String,
}

impl Statement {
    /// Appends the messages that prepare the statement.
    pub(crate) fn prepare(&self, output: &mut Vec<u8>) {
        self.parse(output);
        message(output, b'S', |_| {});
    }

    /// Appends the messages that run the statement. Parameters and results are text, as in pgbench.
    pub(crate) fn execute(&self, parameters: &[&str], output: &mut Vec<u8>) {
        if self.name.is_empty() {
            self.parse(output);
        }
        message(output, b'B', |body| {
            strings(body, &["", &self.name]);
            body.extend(0_u16.to_be_bytes());
            body.extend((parameters.len() as u16).to_be_bytes());
            for parameter in parameters {
                body.extend((parameter.len() as u32).to_be_bytes());
                body.extend(parameter.as_bytes());
            }
            body.extend(0_u16.to_be_bytes());
        });
        // The unnamed portal, without a limit on the rows.
        message(output, b'E', |body| body.extend([0; 5]));
        message(output, b'S', |_| {});
    }

    /// As [`Self::prepare`], without a response of its own.
    pub(crate) fn parse(&self, output: &mut Vec<u8>) {
        message(output, b'P', |body| {
            strings(body, &[&self.name, &self.text]);
            body.extend(0_u16.to_be_bytes());
        });
    }
}

/// Postgres' response to the messages up to a Sync.
#[derive(Default)]
pub(crate) struct Response<'i> {
    /// True if the statement has returned or changed exactly one row.
    pub(crate) has_one_row: bool,
    /// The bytes of the last row after the first column's length: the value, if it is the only one.
    pub(crate) value: &'i [u8],
}

impl Response<'_> {
    /// Returns `None` until `input` has the whole response. Fails if Postgres reports an error.
    pub(crate) fn parse(mut input: &[u8]) -> io::Result<Option<Response<'_>>> {
        let mut response = Response::default();
        while let Some(&[tag, a, b, c, d]) = input.first_chunk::<HEADER_BYTES>() {
            let end = 1 + u32::from_be_bytes([a, b, c, d]) as usize;
            let Some(body) = input.get(HEADER_BYTES..end) else { break };
            match tag {
                // The number of columns and the first length take 6 bytes.
                b'D' => response.value = body.get(6..).unwrap_or_default(),
                b'C' => response.has_one_row = body.ends_with(b" 1\0"),
                b'E' => return Err(io::Error::other(String::from_utf8_lossy(body).replace('\0', " "))),
                b'Z' => return Ok(Some(response)),
                _ => {}
            }
            input = &input[end..];
        }
        Ok(None)
    }
}

/// Appends the first message of a connection. The role needs no password.
pub(crate) fn startup(output: &mut Vec<u8>) {
    with_length(output, |body| {
        body.extend(VERSION.to_be_bytes());
        strings(body, &["user", "postgres", "database", "postgres", ""]);
    });
}

fn message(output: &mut Vec<u8>, tag: u8, body: impl FnOnce(&mut Vec<u8>)) {
    output.push(tag);
    with_length(output, body);
}

fn with_length(output: &mut Vec<u8>, body: impl FnOnce(&mut Vec<u8>)) {
    let start = output.len();
    output.extend([0; 4]);
    body(output);
    let length = (output.len() - start) as u32;
    output[start..start + 4].copy_from_slice(&length.to_be_bytes());
}

fn strings(output: &mut Vec<u8>, strings: &[&str]) {
    for string in strings {
        output.extend(string.as_bytes());
        output.push(0);
    }
}
