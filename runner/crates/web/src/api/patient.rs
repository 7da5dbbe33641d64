//! A connection that fails when its client stops reading. Otherwise the unsent answer would stay in
//! memory. It also reports its traffic to its [`Place`], and its end to requests that wait.

use std::io::{self, ErrorKind, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::watch;
use tokio::time::{Sleep, sleep};

use super::places::Place;

/// How long a write may make no progress.
const STUCK_FOR: Duration = Duration::from_secs(20);

/// Its channel closes when the client has closed the connection, or only its own side of it.
#[derive(Clone)]
pub(super) struct Open(pub(super) watch::Receiver<()>);

pub(super) struct Patient<S> {
    stream: S,
    place: Place,
    stuck_for: Duration,
    /// Runs while a write is pending.
    stuck: Option<Pin<Box<Sleep>>>,
    /// Dropped when the client disconnects, which closes [`Open`].
    open: Option<watch::Sender<()>>,
    /// A byte that the check for a disconnect has read. The next read returns it.
    ahead: Option<u8>,
}

impl<S> Patient<S> {
    pub(super) fn new(stream: S, slot: Place) -> (Self, Open) {
        let (sender, receiver) = watch::channel(());
        let stream = Self {
            stream,
            place: slot,
            stuck_for: STUCK_FOR,
            stuck: None,
            open: Some(sender),
            ahead: None,
        };
        (stream, Open(receiver))
    }

    fn checked<T>(
        &mut self,
        poll: Poll<io::Result<T>>,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<T>> {
        if poll.is_ready() {
            self.stuck = None;
            return poll;
        }

        let timeout = self.stuck_for;
        let timer = self.stuck.get_or_insert_with(|| Box::pin(sleep(timeout)));
        ready!(timer.as_mut().poll(context));
        Poll::Ready(Err(ErrorKind::TimedOut.into()))
    }
}

impl<S: AsyncRead + Unpin> Patient<S> {
    /// Peeks for the end of the stream. With `half_close`, hyper reads nothing while a route runs,
    /// but it flushes whenever it wakes, so `poll_flush` calls this. After an upgrade of hyper,
    /// check that a long poll still ends when its client disconnects.
    fn look_for_end(&mut self, context: &mut Context<'_>) {
        if self.open.is_none() || self.ahead.is_some() {
            return;
        }

        let mut byte = [0];
        let mut buffer = ReadBuf::new(&mut byte);
        let poll = Pin::new(&mut self.stream).poll_read(context, &mut buffer);
        if poll.is_ready() {
            match buffer.filled().first() {
                Some(byte) => self.ahead = Some(*byte),
                None => self.open = None,
            }
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Patient<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let filled_before = buffer.filled().len();
        let peeked = self.ahead.take_if(|_| buffer.remaining() > 0);
        buffer.put_slice(peeked.as_slice());

        let poll = Pin::new(&mut self.stream).poll_read(context, buffer);
        self.place.received(&buffer.filled()[filled_before..]);
        if peeked.is_some() {
            Poll::Ready(Ok(()))
        } else {
            poll
        }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for Patient<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let poll = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.checked(poll, context)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let poll = Pin::new(&mut self.stream).poll_write_vectored(context, parts);
        self.checked(poll, context)
    }

    /// Without this, hyper copies each answer into a buffer that the connection keeps while it is
    /// idle.
    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.look_for_end(context);
        let poll = Pin::new(&mut self.stream).poll_flush(context);
        if poll.is_ready() {
            self.place.flushed();
        }
        self.checked(poll, context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncWriteExt, duplex};

    use super::*;
    use crate::api::places::Places;

    #[tokio::test]
    async fn a_client_that_takes_nothing_is_given_up() {
        let (ours, _theirs) = duplex(4);
        let (slot, _) = Places::new().take().expect("a place");
        let mut client_stream = Patient {
            stuck_for: Duration::from_millis(20),
            ..Patient::new(ours, slot).0
        };

        let error = client_stream
            .write_all(b"an answer")
            .await
            .expect_err("nobody reads");
        assert_eq!(error.kind(), ErrorKind::TimedOut);
    }
}
