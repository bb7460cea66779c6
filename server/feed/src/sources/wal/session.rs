//! A replication connection: the start of the stream, its messages, and reports to the server.

use std::time::{SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use forebay_origin::internals::{SessionError, Wire, quoted_name, replication_literal};
use postgres_protocol::message::frontend;

use super::large_row::{LARGEST_WHOLE, LargeMessage};
use crate::change::FeedPosition;
use crate::runtime::address::Address;

/// Postgres counts microseconds since the year 2000, which is this Unix time.
const POSTGRES_EPOCH: i64 = 946_684_800_000_000;

/// The bytes of the tag, two positions and a time, which precede each message of the plugin.
const DATA_HEAD: usize = 25;

/// The bytes of the tag and the length before each message of Postgres' protocol.
const FRAME_HEAD: usize = 5;

/// A connection that carries a stream of changes.
pub(super) struct ReplicationSession {
    wire: Wire,
    arriving: Option<LargeMessage>,
}

/// An element of the stream.
pub(super) enum Received {
    /// A message of the `pgoutput` plugin.
    Message(Bytes),
    /// A keepalive message. The server has sent all changes before `until`.
    Keepalive { until: FeedPosition, wants_reply: bool },
    /// The server shuts down cleanly, and has sent all of its log.
    Shutdown,
}

impl ReplicationSession {
    /// Connects and authenticates.
    pub(super) async fn connect(address: &Address, name: &str) -> Result<Self, SessionError> {
        Ok(ReplicationSession { wire: address.replicate(name).await?, arriving: None })
    }

    /// The server's timeline, as eight hexadecimal digits.
    pub(super) async fn timeline(&mut self) -> Result<String, SessionError> {
        let number = self.wire.query("IDENTIFY_SYSTEM").await?.get(1).and_then(|digits| digits.parse::<u32>().ok());
        Ok(format!("{:08X}", number.ok_or_else(|| SessionError::unfit("the server names no timeline", ""))?))
    }

    /// Starts the stream at `from`, or at the slot's confirmed position if that is later.
    pub(super) async fn start(
        &mut self,
        slot: &str,
        publication: &str,
        from: FeedPosition,
    ) -> Result<(), SessionError> {
        // Such a database can hold any bytes, and the server ends the stream at a text that is not
        // valid in the client's encoding.
        if self.query("SHOW server_encoding").await? == "SQL_ASCII" {
            self.query("SET client_encoding = 'SQL_ASCII'").await?;
        }
        let publication = replication_literal(&quoted_name(publication));
        let command = format!(
            "START_REPLICATION SLOT \"{slot}\" LOGICAL {from} (proto_version '1', publication_names {publication})"
        );
        self.wire.send(|out| frontend::query(&command, out)).await?;
        while self.wire.message().await?.tag != b'W' {}
        Ok(())
    }

    /// Runs a command before the stream starts. Returns the last column of its last row.
    pub(super) async fn query(&mut self, command: &str) -> Result<String, SessionError> {
        Ok(self.wire.query(command).await?.pop().unwrap_or_default())
    }

    /// Runs a query before the stream starts. Returns the first column of its last row, as a
    /// number.
    pub(super) async fn query_number(&mut self, query: &str) -> Result<i32, SessionError> {
        let number = self.wire.query(query).await?.first().and_then(|digits| digits.parse().ok());
        number.ok_or_else(|| SessionError::unfit("the server has not answered with a number", ""))
    }

    /// Ends the session, and waits until the server has closed the connection. By then, the server
    /// has released the slot.
    pub(super) async fn close(&mut self) -> Result<(), SessionError> {
        let terminate = |out: &mut _| {
            frontend::terminate(out);
            Ok(())
        };
        self.wire.send(terminate).await?;
        while self.wire.piece(usize::MAX).await.is_ok() {}
        Ok(())
    }

    /// The next element of the stream. Dropping the future loses nothing.
    pub(super) async fn receive(&mut self) -> Result<Received, SessionError> {
        loop {
            let large = self.receive_large().await.map_err(|error| SessionError::Unreachable(error.to_string()))?;
            if let Some(message) = large {
                return Ok(Received::Message(message));
            }
            let message = self.wire.message().await?;
            match message.tag {
                b'd' => {
                    return element(&message.payload)
                        .ok_or_else(|| SessionError::Unreachable("the stream has an unknown message".to_owned()));
                }
                b'C' => return Ok(Received::Shutdown),
                b'c' => return Err(SessionError::Unreachable("the server has ended the stream".to_owned())),
                _ => {}
            }
        }
    }

    /// The next message of the plugin without its large values. `None` if the next element is small.
    async fn receive_large(&mut self) -> std::io::Result<Option<Bytes>> {
        if self.arriving.is_none() {
            let (length, head) = self.wire.peek(FRAME_HEAD + 1).await?;
            let is_large = length > LARGEST_WHOLE && matches!(head, [b'd', _, _, _, _, b'w', ..]);
            self.arriving = is_large.then(|| LargeMessage::new(length, FRAME_HEAD + DATA_HEAD));
        }
        while let Some(message) = self.arriving.as_mut().filter(|message| message.missing > 0) {
            message.push(&self.wire.piece(message.missing).await?);
        }
        Ok(self.arriving.take().map(|message| message.finish().into()))
    }

    /// Reports that everything up to `received` has arrived. If a position is `confirmed`, the
    /// server may drop its log. A server does not take a connection that confirms nothing for a
    /// synchronous standby.
    pub(super) async fn report(
        &mut self,
        received: FeedPosition,
        confirmed: Option<FeedPosition>,
        wants_reply: bool,
    ) -> Result<(), SessionError> {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_micros();
        let now = i64::try_from(now).unwrap_or(i64::MAX) - POSTGRES_EPOCH;
        // The message "standby status update": the written, flushed and applied positions.
        let confirmed = confirmed.unwrap_or_default().at().to_be_bytes();
        let parts: [&[u8]; 6] =
            [b"r", &received.at().to_be_bytes(), &confirmed, &confirmed, &now.to_be_bytes(), &[u8::from(wants_reply)]];
        self.wire.send(|out| frontend::CopyData::new(&parts.concat()[..]).map(|data| data.write(out))).await
    }
}

fn element(data: &Bytes) -> Option<Received> {
    match &data[..] {
        [b'w', ..] if data.len() >= DATA_HEAD => Some(Received::Message(data.slice(DATA_HEAD..))),
        [b'k', position_and_time @ .., wants_reply] => Some(Received::Keepalive {
            until: FeedPosition::new(u64::from_be_bytes(*position_and_time.first_chunk()?)),
            wants_reply: *wants_reply != 0,
        }),
        _ => None,
    }
}
