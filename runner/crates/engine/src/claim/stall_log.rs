//! Logs why jobs that are due do not start.

use std::time::Duration;

use hourhand_core::clock::{Monotonic, monotonic};

/// A warning is logged when jobs are due and none has started for this long.
const STALL_THRESHOLD: Duration = Duration::from_secs(5);
/// Minimum time between warnings.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// Why jobs that are due cannot start.
#[derive(Debug, Clone, Copy)]
pub(crate) enum ClaimStallCause {
    /// All slots are taken. Holds their number.
    SlotsBusy(usize),
    /// The same, and jobs of their kinds already wait for cores.
    SlotsAndCoresBusy(usize),
    /// The free slots are reserved for other kinds.
    OnlyReservedSlots,
    /// Jobs of their kinds already wait for cores.
    CoresBusy,
    /// Too many outcomes wait for the store.
    UnsettledOutcomes,
    /// Their kinds are at a limit.
    KindLimits,
    /// Runners crashed with them twice, and another such job is in flight.
    Suspects,
}

/// Tracks how long no due job has started.
#[derive(Debug, Default)]
pub(crate) struct ClaimStallLogger {
    since: Option<Monotonic>,
    logged_at: Option<Monotonic>,
}

impl ClaimStallLogger {
    /// Resets the timer: a job has started, or none is due.
    pub(crate) fn reset(&mut self) {
        self.since = None;
    }

    /// Logs `cause` if due jobs have been stalled for long enough. `None` means that nothing is stalled.
    pub(crate) fn warn_if_stalled(&mut self, cause: Option<ClaimStallCause>) {
        let Some(cause) = cause else {
            return self.reset();
        };
        let Some(waited) = self.duration_to_log(monotonic()) else {
            return;
        };

        let reason = match cause {
            ClaimStallCause::SlotsBusy(slots) => format!("all {slots} slots are busy (see --concurrency)"),
            ClaimStallCause::OnlyReservedSlots => "all slots are busy, or reserved for other kinds (see --concurrency)".to_owned(),
            ClaimStallCause::CoresBusy | ClaimStallCause::SlotsAndCoresBusy(_) => {
                "all cores are busy with jobs that compute: add cores or runners".to_owned()
            }
            ClaimStallCause::UnsettledOutcomes => "too many outcomes wait for the store".to_owned(),
            ClaimStallCause::KindLimits => {
                "their kinds are at the limit of their manifests, of their databases or applications, or of the memory that is left \
                 (see --memory-total)"
                    .to_owned()
            }
            ClaimStallCause::Suspects => "runners crashed with them twice, so they run one after the other".to_owned(),
        };
        tracing::warn!(
            seconds = waited.as_secs(),
            why = reason,
            "jobs are due, but none has started for a while"
        );
    }

    /// How long jobs have been waiting, if that is to be logged now.
    fn duration_to_log(&mut self, now: Monotonic) -> Option<Duration> {
        let since = *self.since.get_or_insert(now);
        let waited = now.saturating_duration_since(since);
        let was_logged_recently = self
            .logged_at
            .is_some_and(|logged| now.saturating_duration_since(logged) < WARNING_INTERVAL);
        if waited < STALL_THRESHOLD || was_logged_recently {
            return None;
        }

        self.logged_at = Some(now);
        Some(waited)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stall_is_logged_after_five_seconds_and_then_once_a_minute() {
        let mut stalled = ClaimStallLogger::default();
        let start = monotonic();
        let at = |seconds| start + Duration::from_secs(seconds);

        let logged: Vec<u64> = (0..130)
            .filter(|second| stalled.duration_to_log(at(*second)).is_some())
            .collect();
        assert_eq!(logged, [5, 65, 125]);

        stalled.reset();
        assert_eq!(stalled.duration_to_log(at(200)), None, "it starts again");
        assert_eq!(
            stalled.duration_to_log(at(206)),
            Some(Duration::from_secs(6))
        );
    }
}
