//! Limits the number of connections, closes idle ones, and evicts one for a new connection.

use std::time::Duration;

use hourhand_core::clock::{Monotonic, monotonic};
use tokio::sync::watch;
use tokio::time::timeout;

/// Connections at once.
pub(super) const CONNECTIONS_MAX: usize = 1_024;
/// How long a connection may be idle. A load balancer answers 502 if the server closes first, and
/// Google's waits 600 s.
const IDLE_TIMEOUT: Duration = Duration::from_secs(650);
/// How long the head of a request may take, from its first byte.
const HEAD_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ConnectionPhase {
    /// It waits for the first byte of a request.
    Idle,
    /// It has a part of a head.
    ReadingHead,
    /// A route works on its request, or streams the answer.
    Busy,
    /// The answer is complete, but not sent yet.
    Sending,
    /// A new connection has taken its slot.
    Evicted,
}

/// The open connections of one listener.
pub(super) struct ConnectionSlots {
    taken: Vec<ConnectionSlot>,
    max: usize,
    head_timeout: Duration,
}

/// The phase of one connection, and when that phase began.
#[derive(Clone)]
pub(super) struct ConnectionSlot(watch::Sender<(ConnectionPhase, Monotonic)>);

/// Protects a connection from eviction and from the idle timeout while it is answered.
pub(super) struct BusyConnectionGuard(ConnectionSlot);

impl ConnectionSlots {
    pub(super) fn new() -> Self {
        Self {
            taken: Vec::new(),
            max: CONNECTIONS_MAX,
            head_timeout: HEAD_TIMEOUT,
        }
    }

    /// A slot for a new connection, and a future that resolves when the connection must close.
    /// Dropping that future frees the slot. If all slots are taken, evicts the connection that has
    /// waited longest for a request. Returns `None` if all connections are busy.
    pub(super) fn acquire(&mut self) -> Option<(ConnectionSlot, impl Future<Output = ()> + use<>)> {
        if self.taken.len() >= self.max {
            self.taken.retain(|slot| !slot.0.is_closed());
        }
        if self.taken.len() >= self.max {
            let index = self.longest_waiting_index()?;
            let evicted = self.taken.swap_remove(index);
            evicted.transition(
                &[ConnectionPhase::Idle, ConnectionPhase::ReadingHead],
                ConnectionPhase::Evicted,
            );
        }

        let (sender, receiver) = watch::channel((ConnectionPhase::Idle, monotonic()));
        self.taken.push(ConnectionSlot(sender.clone()));
        Some((
            ConnectionSlot(sender),
            wait_until_expired(receiver, self.head_timeout),
        ))
    }

    /// The index of the connection that has waited longest for a complete request head.
    fn longest_waiting_index(&self) -> Option<usize> {
        let waiting = self.taken.iter().enumerate().filter_map(|(index, slot)| {
            let (phase, since) = *slot.0.borrow();
            matches!(phase, ConnectionPhase::Idle | ConnectionPhase::ReadingHead)
                .then_some((index, since))
        });
        let (index, _) = waiting.min_by_key(|(_, since)| *since)?;
        Some(index)
    }
}

async fn wait_until_expired(
    mut phases: watch::Receiver<(ConnectionPhase, Monotonic)>,
    head_timeout: Duration,
) {
    loop {
        let (phase, _) = *phases.borrow_and_update();
        let changed = match phase {
            ConnectionPhase::Idle => timeout(IDLE_TIMEOUT, phases.changed()).await,
            ConnectionPhase::ReadingHead => timeout(head_timeout, phases.changed()).await,
            // Requests and answers have timeouts of their own.
            ConnectionPhase::Busy | ConnectionPhase::Sending => Ok(phases.changed().await),
            ConnectionPhase::Evicted => return,
        };
        if !matches!(changed, Ok(Ok(()))) {
            return;
        }
    }
}

impl ConnectionSlot {
    /// The connection has received these bytes.
    pub(super) fn on_received(&self, bytes: &[u8]) {
        // Some clients send a line end after a body.
        if !bytes.trim_ascii_start().is_empty() {
            self.transition(&[ConnectionPhase::Idle], ConnectionPhase::ReadingHead);
        }
    }

    /// The connection has a whole head.
    pub(super) fn mark_busy(&self) -> BusyConnectionGuard {
        self.transition(
            &[
                ConnectionPhase::Idle,
                ConnectionPhase::ReadingHead,
                ConnectionPhase::Sending,
            ],
            ConnectionPhase::Busy,
        );
        BusyConnectionGuard(self.clone())
    }

    /// The connection has sent all that it had.
    pub(super) fn on_flushed(&self) {
        self.transition(&[ConnectionPhase::Sending], ConnectionPhase::Idle);
    }

    /// Enters the phase `to`, if the current phase is among `from`.
    fn transition(&self, from: &[ConnectionPhase], to: ConnectionPhase) {
        self.0.send_if_modified(|(phase, since)| {
            let applies = from.contains(phase);
            if applies {
                *phase = to;
                *since = monotonic();
            }
            applies
        });
    }
}

impl Drop for BusyConnectionGuard {
    fn drop(&mut self) {
        self.0
            .transition(&[ConnectionPhase::Busy], ConnectionPhase::Sending);
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn only_a_head_that_has_begun_has_the_short_timeout() {
        assert!(IDLE_TIMEOUT > Duration::from_secs(620));
        let mut slots = ConnectionSlots {
            head_timeout: Duration::from_millis(10),
            ..ConnectionSlots::new()
        };
        let (answered, idle) = slots.acquire().unwrap();
        let (slow, late) = slots.acquire().unwrap();

        answered.on_received(b"GET / HTTP/1.1\r\n\r\n");
        drop(answered.mark_busy());
        answered.on_flushed();
        answered.on_received(b"\r\n");
        slow.on_received(b"G");

        tokio::select! {
            biased;
            () = idle => panic!("the idle connection was closed"),
            () = late => {}
        }
    }

    #[tokio::test]
    async fn only_a_connection_without_a_request_is_evicted() {
        let mut slots = ConnectionSlots {
            max: 2,
            ..ConnectionSlots::new()
        };
        let (first, kept) = slots.acquire().unwrap();
        let (_, evicted) = slots.acquire().unwrap();
        let busy = first.mark_busy();
        let mut kept = pin!(kept);

        let (third, closed) = slots.acquire().expect("the place of the idle one");
        assert_eq!(
            (kept.as_mut().now_or_never(), evicted.now_or_never()),
            (None, Some(()))
        );

        let _busy = third.mark_busy();
        drop(busy);
        assert!(
            slots.acquire().is_none(),
            "one is answered, and the other one sends"
        );

        drop(closed);
        assert!(slots.acquire().is_some());
        assert_eq!(kept.now_or_never(), None);
    }
}
