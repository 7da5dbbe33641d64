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

/// The slowest network that counts as alive, in bytes/s, for a call with the timeout [`REFERENCE_TIMEOUT`].
/// With a shorter timeout, the network must be faster.
const MIN_BYTES_PER_SECOND: u64 = 12 << 10;
const REFERENCE_TIMEOUT: Duration = Duration::from_secs(5);
/// The upper limit for extending a call's deadline.
const EXTENSION_MAX: Duration = Duration::from_secs(300);

/// The traffic of one connection.
#[derive(Debug)]
pub(crate) struct TrafficMonitor {
    state: Mutex<TrafficCounters>,
    /// The traffic of the attempt to connect that opened this connection, which is updated too.
    connect_traffic: Option<Arc<TrafficMonitor>>,
}

#[derive(Debug)]
struct TrafficCounters {
    /// When data came in last.
    last_received_at: Monotonic,
    /// Whether there is a connection.
    connected: bool,
    /// Whether it leads to another machine.
    is_remote: bool,
    /// Total bytes sent, and the part of them up to the end of the last answered call.
    sent_bytes: u64,
    answered_bytes: u64,
}

impl Default for TrafficMonitor {
    fn default() -> Self {
        Self {
            state: Mutex::new(TrafficCounters {
                last_received_at: monotonic(),
                connected: false,
                is_remote: false,
                sent_bytes: 0,
                answered_bytes: 0,
            }),
            connect_traffic: None,
        }
    }
}

impl TrafficMonitor {
    /// The traffic of a connection that is opened during this attempt to connect.
    pub(crate) fn reporting_to(connect_traffic: &Arc<Self>) -> Arc<Self> {
        Arc::new(Self {
            connect_traffic: Some(Arc::clone(connect_traffic)),
            ..Self::default()
        })
    }

    /// Counts a call of this many bytes. The call is in flight until the returned guard is dropped.
    pub(crate) fn record_send(&self, bytes: usize) -> InFlightBytesGuard<'_> {
        let mut state = self.state.lock();
        state.sent_bytes += bytes as u64;
        InFlightBytesGuard {
            traffic: self,
            end_offset: state.sent_bytes,
        }
    }

    /// The time until which the server counts as alive: the last data received, plus `max_silence`,
    /// plus the time to transfer unanswered bytes.
    pub(crate) fn alive_until(&self, max_silence: Duration) -> Monotonic {
        let state = self.state.lock();
        let unanswered_bytes = state.sent_bytes - state.answered_bytes;
        let timeout_ratio = max_silence.as_secs_f64() / REFERENCE_TIMEOUT.as_secs_f64();
        let transfer_seconds =
            unanswered_bytes as f64 / MIN_BYTES_PER_SECOND as f64 * timeout_ratio;

        state.last_received_at
            + max_silence
            + Duration::from_secs_f64(transfer_seconds).min(EXTENSION_MAX)
    }

    /// Whether a server has accepted a connection.
    pub(crate) fn is_connected(&self) -> bool {
        self.state.lock().connected
    }

    /// Whether the connection leads to another machine.
    pub(crate) fn is_remote(&self) -> bool {
        self.state.lock().is_remote
    }

    pub(super) fn record_remote(&self, is_remote: bool) {
        self.state.lock().is_remote = is_remote;
    }

    fn record_connected(&self) {
        self.state.lock().connected = true;
        if let Some(connect_traffic) = &self.connect_traffic {
            connect_traffic.record_connected();
        }
    }

    fn record_received(&self) {
        self.state.lock().last_received_at = monotonic();
        if let Some(connect_traffic) = &self.connect_traffic {
            connect_traffic.record_received();
        }
    }
}

/// A guard for a call in flight. When it is dropped, all calls sent before it are answered, or
/// never will be.
pub(crate) struct InFlightBytesGuard<'a> {
    traffic: &'a TrafficMonitor,
    end_offset: u64,
}

impl Drop for InFlightBytesGuard<'_> {
    fn drop(&mut self) {
        let mut state = self.traffic.state.lock();
        state.answered_bytes = state.answered_bytes.max(self.end_offset);
    }
}

/// Runs `work` with a deadline, which `alive_until` may extend. `None` on a timeout.
pub(crate) async fn with_extendable_deadline<T>(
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

        extended_deadline = alive_until().min(deadline + EXTENSION_MAX);
        if extended_deadline <= monotonic() {
            return None;
        }
    }
}

/// A stream that records in its `TrafficMonitor` when data comes in.
pub(crate) struct MonitoredStream<S> {
    stream: S,
    traffic: Arc<TrafficMonitor>,
}

impl<S> MonitoredStream<S> {
    /// A new connection counts as incoming data.
    pub(crate) fn new(stream: S, traffic: &Arc<TrafficMonitor>) -> Self {
        traffic.record_connected();
        traffic.record_received();
        Self {
            stream,
            traffic: Arc::clone(traffic),
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for MonitoredStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let polled = Pin::new(&mut self.stream).poll_read(cx, buffer);
        if buffer.filled().len() > before {
            self.traffic.record_received();
        }
        polled
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for MonitoredStream<S> {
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
    fn deadline_grows_with_the_unanswered_bytes() {
        let traffic = TrafficMonitor::default();
        let seconds = |max_silence| {
            let received_at = traffic.state.lock().last_received_at;
            traffic
                .alive_until(Duration::from_secs(max_silence))
                .duration_since(received_at)
                .as_secs()
        };

        let small = traffic.record_send(800);
        assert_eq!(seconds(5), 5);

        let large = traffic.record_send(1_200 << 10);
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
