//! Tracks whether a runner's claims succeed, for readiness, metrics and alerts.

use std::fmt;
use std::time::Duration;

use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_store::StoreError;
use parking_lot::Mutex;

/// A runner with a free slot claims at least this often, also when no job is due.
const CLAIM_INTERVAL_MAX: Duration = Duration::from_secs(4);
/// A runner whose last good claim is older than this is not ready.
pub const READY_FOR: Duration = Duration::from_secs(15);

/// When this runner's last claim succeeded, and what has prevented claims since.
#[derive(Debug)]
pub struct ClaimHealth(Mutex<ClaimHealthState>);

#[derive(Debug)]
struct ClaimHealthState {
    /// The last good claim; before the first one, the start of the runner.
    last_success_at: Monotonic,
    /// How long that claim took, if there was one.
    round_trip: Option<Duration>,
    /// When all slots were last seen busy.
    slots_full_at: Option<Monotonic>,
    obstacle: Option<ClaimObstacle>,
    is_stopping: bool,
}

#[derive(Debug)]
enum ClaimObstacle {
    Failed(StoreError),
    /// All of so many slots are busy.
    SlotsFull(usize),
}

/// Why a runner would not start a job that is due now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NotReadyReason {
    /// It is stopping.
    Stopping,
    /// It has not loaded its handlers yet.
    Loading,
    /// The handler of this kind does not load.
    Broken(String),
    /// It has not served a whole release yet, although the store has one.
    NoRelease,
    /// All of its slots are busy, and it has not claimed for so long.
    Full {
        /// Its slots.
        slots: usize,
        /// The time since its last claim.
        since: Duration,
    },
    /// No claim has succeeded for so long.
    NoClaim {
        /// The time since the last good claim, or since the start. While all slots were busy, there was none to make.
        since: Duration,
        /// Why the last call failed, if it did.
        error: Option<StoreError>,
    },
}

impl fmt::Display for NotReadyReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Stopping => f.write_str("the runner is stopping"),
            Self::Loading => f.write_str("the runner is loading its handlers"),
            Self::Broken(kind) => write!(
                f,
                "the handler {kind} does not load: the log has the reason"
            ),
            Self::NoRelease => {
                f.write_str("the current release does not load: the log has the reason")
            }
            Self::Full { slots, since } => {
                write!(
                    f,
                    "no claim for {} s: all {slots} slots are busy",
                    since.as_secs()
                )
            }
            Self::NoClaim { since, error: None } => {
                write!(f, "no claim has succeeded for {} s", since.as_secs())
            }
            Self::NoClaim {
                since,
                error: Some(error),
            } => {
                write!(
                    f,
                    "no claim has succeeded for {} s: {error}",
                    since.as_secs()
                )
            }
        }
    }
}

impl Default for ClaimHealth {
    fn default() -> Self {
        Self(Mutex::new(ClaimHealthState {
            last_success_at: monotonic(),
            round_trip: None,
            slots_full_at: None,
            obstacle: None,
            is_stopping: false,
        }))
    }
}

impl ClaimHealth {
    /// Records the reply to a claim.
    pub fn record_success(&self, sent_at: Monotonic) {
        let now = monotonic();

        let mut state = self.0.lock();
        state.last_success_at = now;
        state.round_trip = Some(now.saturating_duration_since(sent_at));
        state.obstacle = None;
    }

    /// Records the failure of a claim, or of a call that has to precede it.
    pub fn record_failure(&self, error: &StoreError) {
        self.0.lock().obstacle = Some(ClaimObstacle::Failed(error.clone()));
    }

    /// Records that the runner doesn't claim, because all its slots are busy.
    pub fn record_slots_full(&self, slots: usize) {
        let mut state = self.0.lock();
        state.slots_full_at = Some(monotonic());
        state.obstacle = Some(ClaimObstacle::SlotsFull(slots));
    }

    /// Records that the runner stops, and won't claim again.
    pub fn mark_stopping(&self) {
        self.0.lock().is_stopping = true;
    }

    /// How long ago the last good claim was; without one, the start of the runner.
    pub fn time_since_success(&self) -> Duration {
        monotonic().saturating_duration_since(self.0.lock().last_success_at)
    }

    /// The time until a claim is due, whether or not there are jobs: none before the first one.
    pub fn next_claim_in(&self) -> Duration {
        if self.has_claimed() {
            CLAIM_INTERVAL_MAX.saturating_sub(self.time_since_success())
        } else {
            Duration::ZERO
        }
    }

    /// How long the last good claim took; `None` before the first.
    pub fn round_trip(&self) -> Option<Duration> {
        self.0.lock().round_trip
    }

    /// Whether the runner has claimed at all.
    pub fn has_claimed(&self) -> bool {
        self.round_trip().is_some()
    }

    /// Why the last claim failed, if it did.
    pub fn error(&self) -> Option<StoreError> {
        match &self.0.lock().obstacle {
            Some(ClaimObstacle::Failed(error)) => Some(error.clone()),
            _ => None,
        }
    }

    /// Whether the runner would claim a job that is due now. Answers from its last claim, and starts none.
    ///
    /// A runner whose slots have all been busy for a while is not ready, because hung jobs look like
    /// long ones. Its HTTP API still accepts jobs, so a load balancer should check `/healthz` instead.
    ///
    /// # Errors
    /// Why it would not.
    pub fn check_ready(&self) -> Result<(), NotReadyReason> {
        let state = self.0.lock();
        let now = monotonic();
        let since_success = now.saturating_duration_since(state.last_success_at);

        if state.is_stopping {
            return Err(NotReadyReason::Stopping);
        }
        let has_claimed = state.round_trip.is_some();
        if has_claimed && since_success < READY_FOR {
            return Ok(());
        }

        let error = match &state.obstacle {
            Some(ClaimObstacle::SlotsFull(slots)) => {
                return Err(NotReadyReason::Full {
                    slots: *slots,
                    since: since_success,
                });
            }
            Some(ClaimObstacle::Failed(error)) => Some(error.clone()),
            None => None,
        };

        // While all slots were busy, there was no claim to make.
        let since = match state.slots_full_at {
            Some(full_at) => since_success.min(now.saturating_duration_since(full_at)),
            None => since_success,
        };
        Err(NotReadyReason::NoClaim { since, error })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn backdate_last_success(health: &ClaimHealth, age: Duration) {
        health.0.lock().last_success_at = monotonic() - age;
    }

    /// The number that stands for `N` in the reason why the runner is not ready.
    fn seconds_in(health: &ClaimHealth, template: &str) -> u64 {
        let reason = health.check_ready().expect_err("not ready").to_string();
        let (before, after) = template.split_once('N').expect("a place for the number");
        reason
            .strip_prefix(before)
            .and_then(|rest| rest.strip_suffix(after)?.parse().ok())
            .expect(&reason)
    }

    #[test]
    fn a_runner_is_ready_from_its_first_claim_until_it_stops() {
        let health = ClaimHealth::default();
        assert!(matches!(
            health.check_ready(),
            Err(NotReadyReason::NoClaim { error: None, .. })
        ));
        health.record_success(monotonic());
        assert_eq!(health.check_ready(), Ok(()));
        health.mark_stopping();
        assert_eq!(health.check_ready(), Err(NotReadyReason::Stopping));
    }

    #[test]
    fn a_failed_claim_ends_readiness_only_once_the_last_success_is_old() {
        let health = ClaimHealth::default();
        health.record_success(monotonic());
        let error = StoreError::refused("NOPERM".to_owned());
        health.record_failure(&error);
        assert_eq!(
            (health.check_ready(), health.error()),
            (Ok(()), Some(error))
        );

        backdate_last_success(&health, READY_FOR);
        assert!(health.check_ready().is_err());
        backdate_last_success(&health, Duration::from_secs(3_600));
        assert!(
            seconds_in(
                &health,
                "no claim has succeeded for N s: store refused: NOPERM"
            ) >= 3_600
        );

        health.record_slots_full(4);
        assert!(seconds_in(&health, "no claim for N s: all 4 slots are busy") >= 3_600);

        health.record_failure(&StoreError::refused("NOPERM".to_owned()));
        let seconds = seconds_in(
            &health,
            "no claim has succeeded for N s: store refused: NOPERM",
        );
        assert!(seconds < 3_600, "it could not claim before");

        health.record_success(monotonic());
        assert_eq!((health.check_ready(), health.error()), (Ok(()), None));
    }
}
