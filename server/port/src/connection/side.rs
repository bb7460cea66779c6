//! One socket of a connection, with its buffers.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Buf, BytesMut};
use forebay_origin::ByteStream;
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio_util::io::poll_read_buf;

use crate::message;

/// The room for one read. It is larger while a stream fills it.
const SMALL_READ: usize = 4 << 10;
const LARGE_READ: usize = 64 << 10;

/// While the output has this many bytes, nothing more is read for it.
const MAX_OUTPUT: usize = 64 << 10;

/// An empty buffer is freed if it has grown beyond this size.
const MAX_IDLE_BUFFER: usize = 256 << 10;

/// The longest wait for a peer that does not take its last message.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) struct Side {
    socket: Box<dyn ByteStream>,
    pub(crate) input: BytesMut,
    pub(crate) output: BytesMut,
    /// True if the last read has filled the input.
    is_streaming: bool,
    /// True if TLS may hold bytes back.
    needs_flush: bool,
    /// True after the end of the input.
    pub(crate) has_ended: bool,
    /// True if nothing more can be written. The input may still have the reason.
    pub(crate) is_broken: bool,
}

impl Side {
    pub(crate) fn new(socket: Box<dyn ByteStream>) -> Side {
        let (input, output) = Default::default();
        Side { socket, input, output, is_streaming: false, needs_flush: false, has_ended: false, is_broken: false }
    }

    #[inline]
    pub(crate) fn is_full(&self) -> bool {
        self.output.len() >= MAX_OUTPUT
    }

    /// True if bytes or the end have arrived.
    #[inline]
    pub(crate) fn poll_read(&mut self, context: &mut Context<'_>) -> bool {
        if self.has_ended {
            return false;
        }
        shrink(&mut self.input);
        self.input.reserve(if self.is_streaming { LARGE_READ } else { SMALL_READ });
        let Poll::Ready(read) = poll_read_buf(Pin::new(&mut self.socket), context, &mut self.input) else {
            return false;
        };
        self.has_ended = !matches!(read, Ok(1..));
        self.is_streaming = self.input.len() == self.input.capacity();
        true
    }

    /// Writes as much as the socket takes.
    #[inline]
    pub(crate) fn poll_write(&mut self, context: &mut Context<'_>) {
        while !self.output.is_empty() && !self.is_broken {
            match Pin::new(&mut self.socket).poll_write(context, &self.output) {
                Poll::Ready(Ok(written @ 1..)) => self.output.advance(written),
                Poll::Ready(_) => self.is_broken = true,
                Poll::Pending => return,
            }
            self.needs_flush = true;
        }
        if self.is_broken {
            return self.output.clear();
        }
        if self.needs_flush {
            self.needs_flush = Pin::new(&mut self.socket).poll_flush(context).is_pending();
            shrink(&mut self.output);
        }
    }

    /// Ends the output once it is written.
    pub(crate) fn poll_shutdown(&mut self, context: &mut Context<'_>) {
        if self.output.is_empty() && !self.is_broken {
            self.is_broken = Pin::new(&mut self.socket).poll_shutdown(context).is_ready();
        }
    }

    pub(crate) async fn flush(&mut self) -> io::Result<()> {
        self.socket.write_all_buf(&mut self.output).await?;
        self.socket.flush().await
    }

    /// Waits until the input begins with a whole message of at most `limit` bytes. Returns its tag
    /// and length.
    pub(crate) async fn next_message(&mut self, limit: usize) -> io::Result<(u8, usize)> {
        loop {
            match message::header(&self.input) {
                Ok(Some((tag, length))) if length <= self.input.len().min(limit) => return Ok((tag, length)),
                Ok(header) if header.is_none_or(|(_, length)| length <= limit) => {}
                _ => return Err(io::ErrorKind::InvalidData.into()),
            }
            if self.has_ended {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            poll_fn(|context| if self.poll_read(context) { Poll::Ready(()) } else { Poll::Pending }).await;
        }
    }

    pub(crate) async fn close(mut self) {
        let closing = async { self.flush().await.and(self.socket.shutdown().await) };
        let _gone_anyway = tokio::time::timeout(CLOSE_TIMEOUT, closing).await;
    }
}

/// `advance` hides the bytes before it from `capacity`, so the buffer is asked to reclaim them.
#[inline]
fn shrink(buffer: &mut BytesMut) {
    if buffer.is_empty() && buffer.try_reclaim(MAX_IDLE_BUFFER) {
        *buffer = BytesMut::new();
    }
}
