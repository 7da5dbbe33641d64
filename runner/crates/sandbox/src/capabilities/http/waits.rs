//! How a guest's waits for its open requests ended. A replay has each response at once, and takes their order from here.

use std::collections::VecDeque;
use std::time::Duration;

use hourhand_core::clock::{Monotonic, monotonic};
use serde::{Deserialize, Serialize};

/// The maximum number of waits in a journal.
const WAITS_MAX: usize = 20_000;
/// How long a repeat holds events back for one that came earlier. Its GET requests are live, and may not answer as before.
const REPEAT_HOLD_MAX: Duration = Duration::from_secs(5);

/// The timeout of a wait in milliseconds, and the number of the request that ended it, if one did.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) struct RecordedHttpWait(Option<u64>, Option<u32>);

/// What may end a wait, besides its timeout.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum ReplayedHttpWakeCause {
    Any,
    Request(u32),
    Timeout,
}

#[derive(Debug, Default)]
pub(crate) struct HttpResponseOrderJournal {
    pub(crate) ended: Vec<RecordedHttpWait>,
    /// `None` outside a replay, and once it has left the recorded order.
    recorded: Option<std::vec::IntoIter<RecordedHttpWait>>,
    /// In a repeat: the requests whose events the run before has had and this one hasn't, in that order. `None` is a timer.
    to_repeat: VecDeque<Option<u32>>,
    /// The first of them that is running, and since when it is awaited.
    awaited: Option<(u32, Monotonic)>,
}

impl HttpResponseOrderJournal {
    pub(crate) fn replay(recorded: Vec<RecordedHttpWait>) -> Self {
        Self {
            recorded: Some(recorded.into_iter()),
            ..Self::default()
        }
    }

    pub(crate) fn repeat(&self) -> Self {
        Self {
            to_repeat: self.ended.iter().map(|wait| wait.1).collect(),
            ..Self::default()
        }
    }

    /// In a repeat: the request whose event is next, and until when the other requests wait for it. `before_timer` is a
    /// moment well before the guest's next timer.
    pub(super) fn awaited_request(
        &mut self,
        is_running: impl Fn(u32) -> bool,
        before_timer: Option<Monotonic>,
    ) -> Option<(u32, Monotonic)> {
        let index = self
            .to_repeat
            .iter()
            .position(|it| it.is_some_and(&is_running))?;
        let number = self.to_repeat[index]?;

        self.awaited.take_if(|(earlier, _)| *earlier != number);
        let (_, since) = *self.awaited.get_or_insert_with(|| (number, monotonic()));
        let until = since + REPEAT_HOLD_MAX;

        // A timer that has not come first in the run before may abort a request whose response is held back.
        let has_timer_come_first = self.to_repeat.range(..index).any(Option::is_none);
        match before_timer {
            Some(before_timer) if !has_timer_come_first => Some((number, until.min(before_timer))),
            _ => Some((number, until)),
        }
    }

    pub(super) fn stop_awaiting(&mut self, number: u32) {
        self.to_repeat.retain(|it| *it != Some(number));
    }

    /// Follows the journal until the first wait that doesn't fit it: another version may wait for other things.
    pub(super) fn next_expected_end(
        &mut self,
        timeout_ms: Option<u64>,
        is_running: impl Fn(u32) -> bool,
    ) -> ReplayedHttpWakeCause {
        match self.recorded.as_mut().and_then(Iterator::next) {
            Some(RecordedHttpWait(ms, number))
                if ms == timeout_ms && number.is_none_or(is_running) =>
            {
                number.map_or(
                    ReplayedHttpWakeCause::Timeout,
                    ReplayedHttpWakeCause::Request,
                )
            }
            _ => {
                self.abandon_recorded_order();
                ReplayedHttpWakeCause::Any
            }
        }
    }

    pub(super) fn abandon_recorded_order(&mut self) {
        self.recorded = None;
    }

    /// Whether this request may end the wait. The replay can leave the order during the wait.
    pub(super) fn admits(&self, expected_end: ReplayedHttpWakeCause, number: u32) -> bool {
        self.recorded.is_none() || expected_end == ReplayedHttpWakeCause::Request(number)
    }

    pub(super) fn record(&mut self, timeout_ms: Option<u64>, number: Option<u32>) {
        if let Some(index) = self.to_repeat.iter().position(|it| *it == number) {
            self.to_repeat.remove(index);
            self.awaited.take_if(|_| number.is_some());
        }
        if self.ended.len() < WAITS_MAX {
            self.ended.push(RecordedHttpWait(timeout_ms, number));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replay_follows_the_stored_order_until_it_waits_differently() {
        let wake_causes = |timeouts: [Option<u64>; 3], running: u32| {
            let mut log = HttpResponseOrderJournal::replay(
                serde_json::from_str("[[5,null],[null,2],[null,2]]").unwrap(),
            );
            timeouts.map(|ms| log.next_expected_end(ms, |number| number == running))
        };
        assert_eq!(
            wake_causes([Some(5), None, None], 2),
            [
                ReplayedHttpWakeCause::Timeout,
                ReplayedHttpWakeCause::Request(2),
                ReplayedHttpWakeCause::Request(2)
            ]
        );
        assert_eq!(
            wake_causes([Some(5), None, None], 1),
            [
                ReplayedHttpWakeCause::Timeout,
                ReplayedHttpWakeCause::Any,
                ReplayedHttpWakeCause::Any
            ]
        );
        assert_eq!(
            wake_causes([Some(900), None, None], 2),
            [ReplayedHttpWakeCause::Any; 3]
        );
    }
}
