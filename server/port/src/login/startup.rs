//! A client's first messages, which have no tag: the requests for TLS, the startup message, or a
//! cancel request. Nothing is read ahead, because bytes before the handshake must not count as
//! encrypted.

use forebay_origin::{ByteStream, Hop};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::{Peer, Refusal};
use crate::message::Fields;
use crate::{Shared, cancel};

/// The most bytes of a startup message, as in Postgres.
const MAX_STARTUP: usize = 10_000;

/// The bytes of the length and the code.
const HEAD: usize = 8;

/// The codes in place of a protocol's version.
const CANCEL: u32 = 80_877_102;
const TLS: u32 = 80_877_103;
const GSS_ENCRYPTION: u32 = 80_877_104;

/// A client asks for each kind of encryption at most once.
const MAX_REQUESTS: usize = 3;

pub(super) struct Startup {
    pub(super) message: Vec<u8>,
    pub(super) is_encrypted: bool,
}

/// The socket, perhaps with TLS, and its startup message. `None` if the connection is over.
pub(super) async fn read(
    shared: &Shared,
    mut socket: Box<dyn ByteStream>,
    peer: Peer,
) -> Option<(Box<dyn ByteStream>, Result<Startup, Refusal>)> {
    let (tls, mut is_encrypted) = (shared.tls.as_ref().filter(|_| peer.hop != Hop::Unix), false);
    for _ in 0..MAX_REQUESTS {
        let length = socket.read_u32().await.ok()?;
        if !(HEAD..=MAX_STARTUP).contains(&(length as usize)) {
            let hint = "This is the Postgres port. For TLS, leave sslnegotiation at its default.";
            return Some((socket, Err(Refusal("08P01", "the startup message has an invalid length".to_owned(), hint))));
        }
        let mut message = Vec::from(length.to_be_bytes());
        message.resize(length as usize, 0);
        socket.read_exact(&mut message[4..]).await.ok()?;
        let refusal = match (Fields(&message[4..]).int()? as u32, tls) {
            (TLS, Some(tls)) if !is_encrypted => {
                socket.write_all(b"S").await.ok()?;
                (socket, is_encrypted) = (Box::new((tls.acceptor)().accept(socket).await.ok()?), true);
                continue;
            }
            (TLS | GSS_ENCRYPTION, _) => {
                socket.write_all(b"N").await.ok()?;
                continue;
            }
            (CANCEL, _) => return cancel::relay(shared, &message, peer.hop).await.and(None),
            (_, Some(tls)) if !is_encrypted && !tls.is_optional => {
                Refusal("28000", "this port requires TLS".to_owned(), "Connect with sslmode=require.")
            }
            (version, _) if version >> 16 != 3 => {
                Refusal("0A000", "only version 3 of the protocol is supported".to_owned(), "")
            }
            _ => return Some((socket, Ok(Startup { message, is_encrypted }))),
        };
        return Some((socket, Err(refusal)));
    }
    None
}

impl Startup {
    pub(super) fn parameters(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        let mut fields = Fields(&self.message[HEAD..]);
        std::iter::from_fn(move || pair(&mut fields))
    }

    /// Without a name, Postgres takes the user's.
    pub(super) fn database(&self) -> Option<&[u8]> {
        self.parameter(b"database").filter(|name| !name.is_empty()).or_else(|| self.parameter(b"user"))
    }

    pub(super) fn user(&self) -> &[u8] {
        self.parameter(b"user").unwrap_or_default()
    }

    pub(super) fn replicates(&self) -> bool {
        self.parameter(b"replication").is_some_and(|value| !matches!(value, b"false" | b"off" | b"no" | b"0"))
    }

    /// The last value counts.
    fn parameter(&self, name: &[u8]) -> Option<&[u8]> {
        self.parameters().filter(|(known, _)| *known == name).last().map(|(_, value)| value)
    }
}

/// The next name and its value.
pub(super) fn pair<'m>(fields: &mut Fields<'m>) -> Option<(&'m [u8], &'m [u8])> {
    Some((fields.string()?, fields.string()?))
}
