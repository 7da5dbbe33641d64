//! A connection that fails when its client stops reading. Otherwise the unsent answer would stay in memory.
//! It also reports its traffic to its [`Place`], and its end to requests that wait.

use std::io::{self, ErrorKind, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::watch;
use tokio::time::{Sleep, sleep};

use super::places::Place;

/// How long a client may take nothing of an answer.
const STUCK_FOR: Duration = Duration::from_secs(20);

/// Its channel closes when the client has closed the connection, or only its own side of it.
#[derive(Clone)]
pub(super) struct Open(pub(super) watch::Receiver<()>);

pub(super) struct Patient<S> {
    stream: S,
    place: Place,
    stuck_for: Duration,
    /// Runs while the client takes nothing.
    stuck: Option<Pin<Box<Sleep>>>,
    open: Option<watch::Sender<()>>,
    /// A byte that the look for the end has found instead.
    ahead: Option<u8>,
}

impl<S> Patient<S> {
    pub(super) fn new(stream: S, place: Place) -> (Self, Open) {
        let (open, seen) = watch::channel(());
        (
            Self {
                stream,
                place,
                stuck_for: STUCK_FOR,
                stuck: None,
                open: Some(open),
                ahead: None,
            },
            Open(seen),
        )
    }

    fn checked<T>(
        &mut self,
        done: Poll<io::Result<T>>,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<T>> {
        if done.is_ready() {
            self.stuck = None;
            return done;
        }
        let stuck_for = self.stuck_for;
        ready!(
            self.stuck
                .get_or_insert_with(|| Box::pin(sleep(stuck_for)))
                .as_mut()
                .poll(context)
        );
        Poll::Ready(Err(ErrorKind::TimedOut.into()))
    }
}

impl<S: AsyncRead + Unpin> Patient<S> {
    /// hyper reads nothing while a route works, because clients may close their side early. But it flushes whenever it wakes.
    fn look_for_end(&mut self, context: &mut Context<'_>) {
        let mut byte = [0];
        let mut buffer = ReadBuf::new(&mut byte);
        if self.open.is_some()
            && self.ahead.is_none()
            && Pin::new(&mut self.stream)
                .poll_read(context, &mut buffer)
                .is_ready()
        {
            self.ahead = buffer.filled().first().copied();
            self.open.take_if(|_| self.ahead.is_none());
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Patient<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let ahead = self.ahead.take_if(|_| buffer.remaining() > 0);
        buffer.put_slice(ahead.as_slice());
        let done = Pin::new(&mut self.stream).poll_read(context, buffer);
        self.place.received(&buffer.filled()[before..]);
        if ahead.is_some() {
            Poll::Ready(Ok(()))
        } else {
            done
        }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for Patient<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let done = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.checked(done, context)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let done = Pin::new(&mut self.stream).poll_write_vectored(context, parts);
        self.checked(done, context)
    }

    /// Without this, hyper copies each answer into a buffer that the connection keeps while it is idle.
    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.look_for_end(context);
        let done = Pin::new(&mut self.stream).poll_flush(context);
        if done.is_ready() {
            self.place.flushed();
        }
        self.checked(done, context)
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
        let (place, _) = Places::new().take().expect("a place");
        let mut patient = Patient {
            stuck_for: Duration::from_millis(20),
            ..Patient::new(ours, place).0
        };
        let error = patient
            .write_all(b"an answer")
            .await
            .expect_err("nobody reads");
        assert_eq!(error.kind(), ErrorKind::TimedOut);
    }
}
