//! Logs why jobs that are due do not start.

use std::time::Duration;

use hourhand_core::clock::{Monotonic, monotonic};

/// A warning is logged when jobs are due and none has started for this long.
const PATIENCE: Duration = Duration::from_secs(5);
/// Minimum time between warnings.
const AGAIN_AFTER: Duration = Duration::from_secs(60);

/// Why jobs that are due cannot start.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Cause {
    /// All slots are taken. Holds their number.
    Slots(usize),
    /// Too many outcomes wait for the store.
    Outcomes,
    /// Their kinds are at a limit.
    Limits,
    /// Runners crashed with them twice, and another such job is in flight.
    Suspects,
}

/// Tracks how long no due job has started.
#[derive(Debug, Default)]
pub(crate) struct Stalled {
    since: Option<Monotonic>,
    logged: Option<Monotonic>,
}

impl Stalled {
    /// Resets the timer: a job has started, or none is due.
    pub(crate) fn over(&mut self) {
        self.since = None;
    }

    /// Logs `cause` if due jobs have been stalled for long enough. `None` means that nothing is stalled.
    pub(crate) fn check(&mut self, cause: Option<Cause>) {
        let Some(cause) = cause else {
            return self.over();
        };
        let Some(waited) = self.waits(monotonic()) else {
            return;
        };

        let reason = match cause {
            Cause::Slots(slots) => format!("all {slots} slots are busy (see --concurrency)"),
            Cause::Outcomes => "too many outcomes wait for the store".to_owned(),
            Cause::Limits => {
                "their kinds are at the limit of their manifests, of their databases or applications, or of the memory that is left \
                 (see --memory-total)"
                    .to_owned()
            }
            Cause::Suspects => "runners crashed with them twice, so they run one after the other".to_owned(),
        };
        tracing::warn!(
            seconds = waited.as_secs(),
            why = reason,
            "jobs are due, but none has started for a while"
        );
    }

    /// How long jobs have been waiting, if that is to be logged now.
    fn waits(&mut self, now: Monotonic) -> Option<Duration> {
        let since = *self.since.get_or_insert(now);
        let waited = now.saturating_duration_since(since);
        let was_logged_recently = self
            .logged
            .is_some_and(|logged| now.saturating_duration_since(logged) < AGAIN_AFTER);
        if waited < PATIENCE || was_logged_recently {
            return None;
        }

        self.logged = Some(now);
        Some(waited)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_is_logged_after_five_seconds_and_once_a_minute() {
        let mut stalled = Stalled::default();
        let start = monotonic();
        let at = |seconds| start + Duration::from_secs(seconds);

        let logged: Vec<u64> = (0..130)
            .filter(|second| stalled.waits(at(*second)).is_some())
            .collect();
        assert_eq!(logged, [5, 65, 125]);

        stalled.over();
        assert_eq!(stalled.waits(at(200)), None, "it starts again");
        assert_eq!(stalled.waits(at(206)), Some(Duration::from_secs(6)));
    }
}
