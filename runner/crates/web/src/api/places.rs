//! Limits the number of connections, closes idle ones, and evicts one for a new connection.

use std::time::Duration;

use hourhand_core::clock::{Monotonic, monotonic};
use tokio::sync::watch;
use tokio::time::timeout;

/// Connections at once.
pub(super) const CONNECTIONS_MAX: usize = 1_024;
/// How long a connection may be idle. A load balancer answers 502 if the server closes first, and
/// Google's waits 600 s.
const IDLE_FOR: Duration = Duration::from_secs(650);
/// How long the head of a request may take, from its first byte.
const HEAD_WITHIN: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// It waits for the first byte of a request.
    Idle,
    /// It has a part of a head.
    Head,
    /// A route works on its request, or streams the answer.
    Busy,
    /// The answer is complete, but not sent yet.
    Sending,
    /// A new connection has taken its slot.
    Evicted,
}

/// The open connections of one listener.
pub(super) struct Places {
    taken: Vec<Place>,
    max: usize,
    head_within: Duration,
}

/// The phase of one connection, and when that phase began.
#[derive(Clone)]
pub(super) struct Place(watch::Sender<(Phase, Monotonic)>);

/// Protects a connection from eviction and from the idle timeout while it is answered.
pub(super) struct Busy(Place);

impl Places {
    pub(super) fn new() -> Self {
        Self {
            taken: Vec::new(),
            max: CONNECTIONS_MAX,
            head_within: HEAD_WITHIN,
        }
    }

    /// A slot for a new connection, and a future that resolves when the connection must close.
    /// Dropping that future frees the slot. If all slots are taken, evicts the connection that has
    /// waited longest for a request. Returns `None` if all connections are busy.
    pub(super) fn take(&mut self) -> Option<(Place, impl Future<Output = ()> + use<>)> {
        if self.taken.len() >= self.max {
            self.taken.retain(|slot| !slot.0.is_closed());
        }
        if self.taken.len() >= self.max {
            let index = self.longest_waiting_index()?;
            let evicted = self.taken.swap_remove(index);
            evicted.turn(&[Phase::Idle, Phase::Head], Phase::Evicted);
        }

        let (sender, receiver) = watch::channel((Phase::Idle, monotonic()));
        self.taken.push(Place(sender.clone()));
        Some((Place(sender), expired(receiver, self.head_within)))
    }

    /// The index of the connection that has waited longest for a complete request head.
    fn longest_waiting_index(&self) -> Option<usize> {
        let waiting = self.taken.iter().enumerate().filter_map(|(index, slot)| {
            let (phase, since) = *slot.0.borrow();
            matches!(phase, Phase::Idle | Phase::Head).then_some((index, since))
        });
        let (index, _) = waiting.min_by_key(|(_, since)| *since)?;
        Some(index)
    }
}

async fn expired(mut phases: watch::Receiver<(Phase, Monotonic)>, head_timeout: Duration) {
    loop {
        let (phase, _) = *phases.borrow_and_update();
        let changed = match phase {
            Phase::Idle => timeout(IDLE_FOR, phases.changed()).await,
            Phase::Head => timeout(head_timeout, phases.changed()).await,
            // Requests and answers have timeouts of their own.
            Phase::Busy | Phase::Sending => Ok(phases.changed().await),
            Phase::Evicted => return,
        };
        if !matches!(changed, Ok(Ok(()))) {
            return;
        }
    }
}

impl Place {
    /// The connection has received these bytes.
    pub(super) fn received(&self, bytes: &[u8]) {
        // Some clients send a line end after a body.
        if !bytes.trim_ascii_start().is_empty() {
            self.turn(&[Phase::Idle], Phase::Head);
        }
    }

    /// The connection has a whole head.
    pub(super) fn busy(&self) -> Busy {
        self.turn(&[Phase::Idle, Phase::Head, Phase::Sending], Phase::Busy);
        Busy(self.clone())
    }

    /// The connection has sent all that it had.
    pub(super) fn flushed(&self) {
        self.turn(&[Phase::Sending], Phase::Idle);
    }

    /// Enters the phase `to`, if the current phase is among `from`.
    fn turn(&self, from: &[Phase], to: Phase) {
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

impl Drop for Busy {
    fn drop(&mut self) {
        self.0.turn(&[Phase::Busy], Phase::Sending);
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn only_a_head_that_has_begun_has_the_short_timeout() {
        assert!(IDLE_FOR > Duration::from_secs(620));
        let mut slots = Places {
            head_within: Duration::from_millis(10),
            ..Places::new()
        };
        let (answered, idle) = slots.take().unwrap();
        let (slow, late) = slots.take().unwrap();

        answered.received(b"GET / HTTP/1.1\r\n\r\n");
        drop(answered.busy());
        answered.flushed();
        answered.received(b"\r\n");
        slow.received(b"G");

        tokio::select! {
            biased;
            () = idle => panic!("the idle connection was closed"),
            () = late => {}
        }
    }

    #[tokio::test]
    async fn only_a_connection_without_a_request_yields_its_place() {
        let mut slots = Places {
            max: 2,
            ..Places::new()
        };
        let (first, kept) = slots.take().unwrap();
        let (_, evicted) = slots.take().unwrap();
        let busy = first.busy();
        let mut kept = pin!(kept);

        let (third, closed) = slots.take().expect("the place of the idle one");
        assert_eq!(
            (kept.as_mut().now_or_never(), evicted.now_or_never()),
            (None, Some(()))
        );

        let _busy = third.busy();
        drop(busy);
        assert!(
            slots.take().is_none(),
            "one is answered, and the other one sends"
        );

        drop(closed);
        assert!(slots.take().is_some());
        assert_eq!(kept.now_or_never(), None);
    }
}
