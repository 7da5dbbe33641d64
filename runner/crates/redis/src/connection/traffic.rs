//! Monitors the traffic of connections, so that a call's deadline is extended while data is still
//! being transferred.
//!
//! A fixed deadline for a claim of 300 KB is either too short for a slow network or too long for a
//! dead one. And a batch that times out and is sent again would never arrive. Sent data may wait in
//! network buffers, where its progress can't be observed. So the server may also stay silent for as
//! long as a slow network needs to transfer the unanswered bytes.

use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use hourhand_core::clock::{Monotonic, monotonic};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The slowest network that counts as alive, in bytes/s, for a call with the timeout [`USUAL`].
/// With a shorter timeout, the network must be faster.
const SLOWEST: u64 = 12 << 10;
const USUAL: Duration = Duration::from_secs(5);
/// The upper limit for extending a call's deadline.
const LONGEST: Duration = Duration::from_secs(300);

/// The traffic of one connection.
#[derive(Debug)]
pub(crate) struct Traffic {
    state: Mutex<State>,
    /// The traffic of the attempt to connect that opened this connection, which is updated too.
    connect_traffic: Option<Arc<Traffic>>,
}

#[derive(Debug)]
struct State {
    /// When data came in last.
    heard: Monotonic,
    /// Whether there is a connection.
    connected: bool,
    /// Total bytes sent, and the part of them up to the end of the last answered call.
    sent: u64,
    answered: u64,
}

impl Default for Traffic {
    fn default() -> Self {
        Self {
            state: Mutex::new(State {
                heard: monotonic(),
                connected: false,
                sent: 0,
                answered: 0,
            }),
            connect_traffic: None,
        }
    }
}

impl Traffic {
    /// The traffic of a connection that is opened during this attempt to connect.
    pub(crate) fn within(connect_traffic: &Arc<Self>) -> Arc<Self> {
        Arc::new(Self {
            connect_traffic: Some(Arc::clone(connect_traffic)),
            ..Self::default()
        })
    }

    /// Counts a call of this many bytes. The call is in flight until the returned guard is dropped.
    pub(crate) fn send(&self, bytes: usize) -> Sent<'_> {
        let mut state = self.state.lock();
        state.sent += bytes as u64;
        Sent {
            traffic: self,
            end: state.sent,
        }
    }

    /// The time until which the server counts as alive: the last data received, plus `max_silence`,
    /// plus the time to transfer unanswered bytes.
    pub(crate) fn alive_until(&self, max_silence: Duration) -> Monotonic {
        let state = self.state.lock();
        let unanswered_bytes = state.sent - state.answered;
        let timeout_ratio = max_silence.as_secs_f64() / USUAL.as_secs_f64();
        let transfer_seconds = unanswered_bytes as f64 / SLOWEST as f64 * timeout_ratio;

        state.heard + max_silence + Duration::from_secs_f64(transfer_seconds).min(LONGEST)
    }

    /// Whether a server has accepted a connection.
    pub(crate) fn is_connected(&self) -> bool {
        self.state.lock().connected
    }

    fn connected(&self) {
        self.state.lock().connected = true;
        if let Some(connect_traffic) = &self.connect_traffic {
            connect_traffic.connected();
        }
    }

    fn heard(&self) {
        self.state.lock().heard = monotonic();
        if let Some(connect_traffic) = &self.connect_traffic {
            connect_traffic.heard();
        }
    }
}

/// A guard for a call in flight. When it is dropped, all calls sent before it are answered, or
/// never will be.
pub(crate) struct Sent<'a> {
    traffic: &'a Traffic,
    end: u64,
}

impl Drop for Sent<'_> {
    fn drop(&mut self) {
        let mut state = self.traffic.state.lock();
        state.answered = state.answered.max(self.end);
    }
}

/// Runs `work` with a deadline, which `alive_until` may extend. `None` on a timeout.
pub(crate) async fn in_time<T>(
    deadline: Monotonic,
    alive_until: impl Fn() -> Monotonic,
    work: impl Future<Output = T>,
) -> Option<T> {
    let mut extended_deadline = deadline;
    let mut work = pin!(work);

    loop {
        if let Ok(output) = tokio::time::timeout_at(extended_deadline.into(), &mut work).await {
            return Some(output);
        }

        extended_deadline = alive_until().min(deadline + LONGEST);
        if extended_deadline <= monotonic() {
            return None;
        }
    }
}

/// A stream that records in its `Traffic` when data comes in.
pub(crate) struct Watched<S> {
    stream: S,
    traffic: Arc<Traffic>,
}

impl<S> Watched<S> {
    /// A new connection counts as incoming data.
    pub(crate) fn new(stream: S, traffic: &Arc<Traffic>) -> Self {
        traffic.connected();
        traffic.heard();
        Self {
            stream,
            traffic: Arc::clone(traffic),
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Watched<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let polled = Pin::new(&mut self.stream).poll_read(cx, buffer);
        if buffer.filled().len() > before {
            self.traffic.heard();
        }
        polled
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Watched<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_has_the_time_that_a_slow_way_needs_for_what_was_sent() {
        let traffic = Traffic::default();
        let seconds = |max_silence| {
            let received_at = traffic.state.lock().heard;
            traffic
                .alive_until(Duration::from_secs(max_silence))
                .duration_since(received_at)
                .as_secs()
        };

        let small = traffic.send(800);
        assert_eq!(seconds(5), 5);

        let large = traffic.send(1_200 << 10);
        assert_eq!(
            (seconds(5), seconds(1)),
            (105, 21),
            "who is in a hurry waits for less"
        );

        drop(large);
        drop(small);
        assert_eq!(seconds(5), 5);
    }
}
