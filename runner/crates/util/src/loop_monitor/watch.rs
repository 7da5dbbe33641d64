//! Compares successive checks of the loops, to find out whether all have made progress and which are stalled. Pure.

use std::collections::BTreeMap;
use std::time::Duration;

use hourhand_core::clock::Monotonic;
use hourhand_core::troubles::Trouble;

use super::Sign;

/// A loop without progress for this long is logged. It is longer than any store call may take.
const STILL_MAX: Duration = Duration::from_secs(15);
/// The same for one that is blocked on the machine.
const BLOCKED_MAX: Duration = Duration::from_secs(60);
/// Minimum time between log lines for one loop.
const AGAIN_AFTER: Duration = Duration::from_secs(60);

/// Remembers each loop's progress between checks.
#[derive(Debug, Default)]
pub struct Watch {
    /// Each loop's step count when [`Self::all_went_on`] last returned true. `None` for a loop that
    /// was idle or blocked.
    signed: BTreeMap<&'static str, Option<u64>>,
    still: BTreeMap<&'static str, Still>,
}

#[derive(Debug)]
struct Still {
    sign: Sign,
    since: Monotonic,
    logged: Option<Monotonic>,
}

impl Still {
    fn new(progress: Sign, now: Monotonic) -> Self {
        Self {
            sign: progress,
            since: now,
            logged: None,
        }
    }
}

/// A stalled loop to log.
#[derive(Debug, PartialEq, Eq)]
struct Stuck {
    name: &'static str,
    since: Duration,
    /// It waits for the machine: a file system, the compiler.
    blocked: bool,
}

impl Watch {
    /// Whether every loop is idle or blocked, or has made progress since this last returned true. The watchdog is pinged only
    /// then, and restarts a runner that stops pinging.
    pub fn all_went_on(&mut self, loops: &[(&'static str, Sign)]) -> bool {
        let steps_if_running = |progress: &Sign| match progress {
            Sign::Steps(steps) => Some(*steps),
            Sign::Idle | Sign::Blocked(_) => None,
        };
        let is_any_stalled = loops.iter().any(|(name, progress)| {
            let steps = steps_if_running(progress);
            steps.is_some() && self.signed.get(name) == Some(&steps)
        });

        if is_any_stalled {
            // The old step count of a loop that is idle or blocked now no longer applies.
            for (name, progress) in loops {
                if steps_if_running(progress).is_none() {
                    self.signed.insert(name, None);
                }
            }
            return false;
        }

        self.signed = loops
            .iter()
            .map(|(name, progress)| (*name, steps_if_running(progress)))
            .collect();
        true
    }

    /// Logs the stalled loops.
    pub fn log_stalled(&mut self, loops: &[(&'static str, Sign)], now: Monotonic) {
        for stalled in self.stuck(loops, now) {
            let name = stalled.name;
            let seconds = stalled.since.as_secs();
            Trouble::Stalled.recur(name, format_args!("no progress for {seconds} s"));

            if stalled.blocked {
                tracing::warn!(
                    name,
                    seconds,
                    "runner loop waits for the file system, the compiler or a slow store; the others go on"
                );
            } else {
                tracing::error!(name, seconds, "runner loop stalled: restart this runner");
            }
        }
    }

    /// The stalled loops that are due to be logged now.
    fn stuck(&mut self, loops: &[(&'static str, Sign)], now: Monotonic) -> Vec<Stuck> {
        self.still
            .retain(|name, _| loops.iter().any(|(current, _)| current == name));

        let mut stalled = Vec::new();
        for &(name, progress) in loops {
            let last = self.still.entry(name).or_insert(Still::new(progress, now));
            if last.sign != progress {
                *last = Still::new(progress, now);
            }

            let stalled_for = now.duration_since(last.since);
            let limit = match progress {
                Sign::Idle => continue,
                Sign::Steps(_) => STILL_MAX,
                Sign::Blocked(_) => BLOCKED_MAX,
            };
            if stalled_for < limit {
                continue;
            }

            let is_log_due = last
                .logged
                .is_none_or(|logged_at| now.duration_since(logged_at) >= AGAIN_AFTER);
            if is_log_due {
                last.logged = Some(now);
                stalled.push(Stuck {
                    name,
                    since: stalled_for,
                    blocked: matches!(progress, Sign::Blocked(_)),
                });
            }
        }
        stalled
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Sign::{Blocked, Idle, Steps};
    use hourhand_core::clock::monotonic;

    fn three(progress: [Sign; 3]) -> [(&'static str, Sign); 3] {
        [("a", progress[0]), ("b", progress[1]), ("c", progress[2])]
    }

    #[test]
    fn one_loop_that_stands_still_is_enough_to_give_no_sign() {
        for stuck in 0..3 {
            let mut detector = Watch::default();
            assert!(detector.all_went_on(&three([Steps(0); 3])));
            for steps in 1..100 {
                let mut progress = [Steps(steps); 3];
                progress[stuck] = Steps(0);
                assert!(!detector.all_went_on(&three(progress)), "loop {stuck}");
            }
            assert!(
                detector.all_went_on(&three([Steps(100); 3])),
                "it was only slow"
            );
        }
    }

    #[test]
    fn a_loop_at_rest_is_not_stuck_and_begins_anew() {
        let mut detector = Watch::default();
        assert!(detector.all_went_on(&three([Steps(1), Steps(1), Steps(5)])));
        assert!(detector.all_went_on(&three([Steps(2), Steps(2), Idle])));
        assert!(
            detector.all_went_on(&three([Steps(3), Steps(3), Steps(5)])),
            "new work, a moment ago"
        );
        assert!(!detector.all_went_on(&three([Steps(4), Steps(4), Steps(5)])));
        assert!(
            !detector.all_went_on(&three([Steps(3), Steps(9), Idle])),
            "another one is stuck"
        );
        assert!(detector.all_went_on(&three([Idle, Blocked(9), Steps(5)])));
        assert!(
            detector.all_went_on(&[("d", Steps(0))]),
            "others came in their place"
        );
        assert!(!detector.all_went_on(&[("d", Steps(0))]));
    }

    #[test]
    fn one_that_stands_still_is_told_of_after_a_while_and_now_and_then() {
        let mut detector = Watch::default();
        let start = monotonic();

        let mut logged = Vec::new();
        for second in 0..=200u64 {
            let progress = three([
                Steps(second),
                if second < 100 { Steps(7) } else { Idle },
                Blocked(3),
            ]);
            let now = start + Duration::from_secs(second);
            for stalled in detector.stuck(&progress, now) {
                logged.push((second, stalled.name, stalled.blocked));
            }
        }

        assert_eq!(
            logged,
            [
                (15, "b", false),
                (60, "c", true),
                (75, "b", false),
                (120, "c", true),
                (180, "c", true)
            ]
        );
    }
}
