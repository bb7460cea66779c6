//! A replication connection: the start of the stream, its messages, and reports to the server.

use std::time::{SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use pgwire_replication::protocol::framing::{write_copy_data, write_query};
use pgwire_replication::protocol::{ReplicationCopyData, parse_copy_data, unix_to_pg_timestamp};
use tokio::io::AsyncWriteExt;

use crate::connect::{Wire, broken};
use crate::feed::address::Address;
use crate::feed::change::FeedPosition;
use crate::session::SessionError;
use crate::sql::quoting::{quoted_name, replication_literal};

/// The message that ends a session.
const TERMINATE: &[u8] = b"X\0\0\0\x04";

/// A connection that carries a stream of changes.
pub(super) struct ReplicationSession {
    wire: Wire,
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
        Ok(ReplicationSession { wire: address.replicate(name).await? })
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
        write_query(&mut self.wire.socket, &command).await.map_err(broken)?;
        while self.wire.message().await?.tag != b'W' {}
        Ok(())
    }

    /// Runs a command before the stream starts. Returns the last column of its last row.
    pub(super) async fn query(&mut self, command: &str) -> Result<String, SessionError> {
        Ok(self.wire.query(command).await?.pop().unwrap_or_default())
    }

    /// Ends the session, and waits until the server has closed the connection. By then, the server
    /// has released the slot.
    pub(super) async fn close(&mut self) -> Result<(), SessionError> {
        let failed = |error: std::io::Error| SessionError::Unreachable(error.to_string());
        self.wire.socket.write_all(TERMINATE).await.map_err(failed)?;
        self.wire.socket.flush().await.map_err(failed)?;
        while self.wire.message().await.is_ok() {}
        Ok(())
    }

    /// The next element of the stream. Dropping the future loses nothing.
    pub(super) async fn receive(&mut self) -> Result<Received, SessionError> {
        loop {
            let message = self.wire.message().await?;
            match message.tag {
                b'd' => {
                    return Ok(match parse_copy_data(message.payload).map_err(broken)? {
                        ReplicationCopyData::XLogData { data, .. } => Received::Message(data),
                        ReplicationCopyData::KeepAlive { wal_end, reply_requested, .. } => Received::Keepalive {
                            until: FeedPosition::new(wal_end.as_u64()),
                            wants_reply: reply_requested,
                        },
                    });
                }
                b'C' => return Ok(Received::Shutdown),
                b'c' => return Err(SessionError::Unreachable("the server has ended the stream".to_owned())),
                _ => {}
            }
        }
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
        let now = unix_to_pg_timestamp(i64::try_from(now).unwrap_or(i64::MAX));
        // The message "standby status update": the written, flushed and applied positions.
        let confirmed = confirmed.unwrap_or_default().at().to_be_bytes();
        let parts: [&[u8]; 6] =
            [b"r", &received.at().to_be_bytes(), &confirmed, &confirmed, &now.to_be_bytes(), &[u8::from(wants_reply)]];
        write_copy_data(&mut self.wire.socket, &parts.concat()).await.map_err(broken)
    }
}
