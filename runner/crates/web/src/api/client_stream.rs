//! A connection that fails when its client stops reading. Otherwise the unsent answer would stay in
//! memory. It also reports its traffic to its [`ConnectionSlot`], and its end to requests that wait.

use std::io::{self, ErrorKind, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::watch;
use tokio::time::{Sleep, sleep};

use super::connection_slots::ConnectionSlot;

/// How long a write may make no progress.
const WRITE_TIMEOUT: Duration = Duration::from_secs(20);

/// Its channel closes when the client has closed the connection, or only its own side of it.
#[derive(Clone)]
pub(super) struct ClientDisconnectSignal(pub(super) watch::Receiver<()>);

pub(super) struct WatchedClientStream<S> {
    stream: S,
    slot: ConnectionSlot,
    write_timeout: Duration,
    /// Runs while a write is pending.
    write_timer: Option<Pin<Box<Sleep>>>,
    /// Dropped when the client disconnects, which closes [`ClientDisconnectSignal`].
    connected: Option<watch::Sender<()>>,
    /// A byte that the check for a disconnect has read. The next read returns it.
    peeked_byte: Option<u8>,
}

impl<S> WatchedClientStream<S> {
    pub(super) fn new(stream: S, slot: ConnectionSlot) -> (Self, ClientDisconnectSignal) {
        let (sender, receiver) = watch::channel(());
        let stream = Self {
            stream,
            slot,
            write_timeout: WRITE_TIMEOUT,
            write_timer: None,
            connected: Some(sender),
            peeked_byte: None,
        };
        (stream, ClientDisconnectSignal(receiver))
    }

    fn with_write_timeout<T>(
        &mut self,
        poll: Poll<io::Result<T>>,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<T>> {
        if poll.is_ready() {
            self.write_timer = None;
            return poll;
        }

        let timeout = self.write_timeout;
        let timer = self
            .write_timer
            .get_or_insert_with(|| Box::pin(sleep(timeout)));
        ready!(timer.as_mut().poll(context));
        Poll::Ready(Err(ErrorKind::TimedOut.into()))
    }
}

impl<S: AsyncRead + Unpin> WatchedClientStream<S> {
    /// Peeks for the end of the stream. With `half_close`, hyper reads nothing while a route runs,
    /// but it flushes whenever it wakes, so `poll_flush` calls this. If an upgrade of hyper changes
    /// that, the half-closed long poll in tests/e2e/web/results.rs fails.
    fn detect_disconnect(&mut self, context: &mut Context<'_>) {
        if self.connected.is_none() || self.peeked_byte.is_some() {
            return;
        }

        let mut byte = [0];
        let mut buffer = ReadBuf::new(&mut byte);
        let poll = Pin::new(&mut self.stream).poll_read(context, &mut buffer);
        if poll.is_ready() {
            match buffer.filled().first() {
                Some(byte) => self.peeked_byte = Some(*byte),
                None => self.connected = None,
            }
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for WatchedClientStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let filled_before = buffer.filled().len();
        let peeked = self.peeked_byte.take_if(|_| buffer.remaining() > 0);
        buffer.put_slice(peeked.as_slice());

        let poll = Pin::new(&mut self.stream).poll_read(context, buffer);
        self.slot.on_received(&buffer.filled()[filled_before..]);
        if peeked.is_some() {
            Poll::Ready(Ok(()))
        } else {
            poll
        }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for WatchedClientStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let poll = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.with_write_timeout(poll, context)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let poll = Pin::new(&mut self.stream).poll_write_vectored(context, parts);
        self.with_write_timeout(poll, context)
    }

    /// Without this, hyper copies each answer into a buffer that the connection keeps while it is
    /// idle.
    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.detect_disconnect(context);
        let poll = Pin::new(&mut self.stream).poll_flush(context);
        if poll.is_ready() {
            self.slot.on_flushed();
        }
        self.with_write_timeout(poll, context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncWriteExt, duplex};

    use super::*;
    use crate::api::connection_slots::ConnectionSlots;

    #[tokio::test]
    async fn write_times_out_if_the_client_reads_nothing() {
        let (ours, _theirs) = duplex(4);
        let (slot, _) = ConnectionSlots::new().acquire().expect("a place");
        let mut client_stream = WatchedClientStream {
            write_timeout: Duration::from_millis(20),
            ..WatchedClientStream::new(ours, slot).0
        };

        let error = client_stream
            .write_all(b"an answer")
            .await
            .expect_err("nobody reads");
        assert_eq!(error.kind(), ErrorKind::TimedOut);
    }
}
