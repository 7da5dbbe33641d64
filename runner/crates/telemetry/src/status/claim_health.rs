//! How the claims of a runner fare: what readiness, metrics and alerts answer from.

use std::fmt;
use std::time::Duration;

use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_store::StoreError;
use parking_lot::Mutex;

/// A runner with a free slot claims at least this often, also when no job is due.
const CLAIM_EVERY: Duration = Duration::from_secs(4);
/// A runner whose last good claim is older than this is not ready.
pub const READY_FOR: Duration = Duration::from_secs(15);

/// When the store last gave this runner an answer to a claim, and why it does not.
#[derive(Debug)]
pub struct ClaimHealth(Mutex<State>);

#[derive(Debug)]
struct State {
    /// The last good claim; before the first one, the start of the runner.
    good: Monotonic,
    /// How long that claim took, if there was one.
    took: Option<Duration>,
    /// When all slots were last seen busy.
    full: Option<Monotonic>,
    obstacle: Option<Obstacle>,
    stopping: bool,
}

#[derive(Debug)]
enum Obstacle {
    Failed(StoreError),
    /// All of so many slots are busy.
    Full(usize),
}

/// Why a runner would not start a job that is due now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NotReady {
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

impl fmt::Display for NotReady {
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
        Self(Mutex::new(State {
            good: monotonic(),
            took: None,
            full: None,
            obstacle: None,
            stopping: false,
        }))
    }
}

impl ClaimHealth {
    /// A claim that was sent at `asked` has been answered.
    pub fn succeeded(&self, asked: Monotonic) {
        let now = monotonic();
        let mut state = self.0.lock();
        (state.good, state.took, state.obstacle) =
            (now, Some(now.saturating_duration_since(asked)), None);
    }

    /// A claim failed, or a call that has to come before it.
    pub fn failed(&self, error: &StoreError) {
        self.0.lock().obstacle = Some(Obstacle::Failed(error.clone()));
    }

    /// There is no claim, because all of so many slots are busy.
    pub fn full(&self, slots: usize) {
        let mut state = self.0.lock();
        (state.full, state.obstacle) = (Some(monotonic()), Some(Obstacle::Full(slots)));
    }

    /// There will be no more claims.
    pub fn stopping(&self) {
        self.0.lock().stopping = true;
    }

    /// How long ago the last good claim was; without one, the start of the runner.
    pub fn since_good(&self) -> Duration {
        monotonic().saturating_duration_since(self.0.lock().good)
    }

    /// The time until a claim is due, whether or not there are jobs: none before the first one.
    pub fn next_claim_in(&self) -> Duration {
        if self.has_claimed() {
            CLAIM_EVERY.saturating_sub(self.since_good())
        } else {
            Duration::ZERO
        }
    }

    /// How long the last good claim took; `None` before the first.
    pub fn round_trip(&self) -> Option<Duration> {
        self.0.lock().took
    }

    /// Whether the runner has claimed at all.
    pub fn has_claimed(&self) -> bool {
        self.round_trip().is_some()
    }

    /// Why the last claim failed, if it did.
    pub fn error(&self) -> Option<StoreError> {
        match &self.0.lock().obstacle {
            Some(Obstacle::Failed(error)) => Some(error.clone()),
            _ => None,
        }
    }

    /// Whether the runner would claim a job that is due now. Answers from its last claim, and starts none.
    ///
    /// A runner whose slots have all been busy for a while is not ready, whatever keeps them busy: hung jobs look like
    /// long ones. It is not broken either, and its HTTP API takes jobs all the same. So a load balancer before that asks
    /// `/healthz`.
    ///
    /// # Errors
    /// Why it would not.
    pub fn ready(&self) -> Result<(), NotReady> {
        let state = self.0.lock();
        let now = monotonic();
        let since = now.saturating_duration_since(state.good);
        if state.stopping {
            return Err(NotReady::Stopping);
        }
        if state.took.is_some() && since < READY_FOR {
            return Ok(());
        }
        let error = match &state.obstacle {
            Some(Obstacle::Full(slots)) => {
                return Err(NotReady::Full {
                    slots: *slots,
                    since,
                });
            }
            Some(Obstacle::Failed(error)) => Some(error.clone()),
            None => None,
        };
        let since = state
            .full
            .map_or(since, |full| since.min(now.saturating_duration_since(full)));
        Err(NotReady::NoClaim { since, error })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn aged(health: &ClaimHealth, age: Duration) {
        health.0.lock().good = monotonic() - age;
    }

    /// The number that stands for `N` in the reason why the runner is not ready.
    fn seconds_in(health: &ClaimHealth, text: &str) -> u64 {
        let why = health.ready().expect_err("not ready").to_string();
        let (before, after) = text.split_once('N').expect("a place for the number");
        why.strip_prefix(before)
            .and_then(|rest| rest.strip_suffix(after)?.parse().ok())
            .expect(&why)
    }

    #[test]
    fn a_runner_is_ready_from_its_first_claim_until_it_stops() {
        let health = ClaimHealth::default();
        assert!(matches!(
            health.ready(),
            Err(NotReady::NoClaim { error: None, .. })
        ));
        health.succeeded(monotonic());
        assert_eq!(health.ready(), Ok(()));
        health.stopping();
        assert_eq!(health.ready(), Err(NotReady::Stopping));
    }

    #[test]
    fn one_failed_claim_is_no_reason_and_a_while_without_a_good_one_is() {
        let health = ClaimHealth::default();
        health.succeeded(monotonic());
        let error = StoreError::Refused("NOPERM".to_owned());
        health.failed(&error);
        assert_eq!((health.ready(), health.error()), (Ok(()), Some(error)));
        aged(&health, READY_FOR);
        assert!(health.ready().is_err());
        aged(&health, Duration::from_secs(3_600));
        assert!(
            seconds_in(
                &health,
                "no claim has succeeded for N s: store refused: NOPERM"
            ) >= 3_600
        );
        health.full(4);
        assert!(seconds_in(&health, "no claim for N s: all 4 slots are busy") >= 3_600);
        health.failed(&StoreError::Refused("NOPERM".to_owned()));
        let seconds = seconds_in(
            &health,
            "no claim has succeeded for N s: store refused: NOPERM",
        );
        assert!(seconds < 3_600, "it could not claim before");
        health.succeeded(monotonic());
        assert_eq!((health.ready(), health.error()), (Ok(()), None));
    }
}
