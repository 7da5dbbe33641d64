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

/// What was seen of each loop.
#[derive(Debug, Default)]
pub struct Watch {
    /// Each loop's step count when `all_went_on` last returned true. `None` for a loop that was idle or blocked.
    signed: BTreeMap<&'static str, Option<u64>>,
    still: BTreeMap<&'static str, Still>,
}

#[derive(Debug)]
struct Still {
    sign: Sign,
    since: Monotonic,
    logged: Option<Monotonic>,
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
    pub fn all_went_on(&mut self, signs: &[(&'static str, Sign)]) -> bool {
        let steps = |sign: &Sign| match sign {
            Sign::Steps(steps) => Some(*steps),
            Sign::Idle | Sign::Blocked(_) => None,
        };
        let stuck = signs.iter().any(|(name, sign)| {
            steps(sign).is_some_and(|now| self.signed.get(name).copied().flatten() == Some(now))
        });
        if stuck {
            // A loop that is idle or blocked now starts afresh: its old step count no longer applies.
            for (name, sign) in signs.iter().filter(|(_, sign)| steps(sign).is_none()) {
                self.signed.insert(name, steps(sign));
            }
        } else {
            self.signed = signs
                .iter()
                .map(|(name, sign)| (*name, steps(sign)))
                .collect();
        }
        !stuck
    }

    /// Logs the stalled loops.
    pub fn log_stalled(&mut self, signs: &[(&'static str, Sign)], now: Monotonic) {
        for Stuck {
            name,
            since,
            blocked,
        } in self.stuck(signs, now)
        {
            let seconds = since.as_secs();
            Trouble::Stalled.recur(name, format_args!("no progress for {seconds} s"));
            if blocked {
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
    fn stuck(&mut self, signs: &[(&'static str, Sign)], now: Monotonic) -> Vec<Stuck> {
        self.still
            .retain(|name, _| signs.iter().any(|(it, _)| it == name));
        let mut stuck = Vec::new();
        for &(name, sign) in signs {
            let still = self.still.entry(name).or_insert(Still {
                sign,
                since: now,
                logged: None,
            });
            if still.sign != sign {
                *still = Still {
                    sign,
                    since: now,
                    logged: None,
                };
            }
            let since = now.duration_since(still.since);
            let (blocked, most) = match sign {
                Sign::Idle => continue,
                Sign::Steps(_) => (false, STILL_MAX),
                Sign::Blocked(_) => (true, BLOCKED_MAX),
            };
            if since >= most
                && still
                    .logged
                    .is_none_or(|logged| now.duration_since(logged) >= AGAIN_AFTER)
            {
                still.logged = Some(now);
                stuck.push(Stuck {
                    name,
                    since,
                    blocked,
                });
            }
        }
        stuck
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Sign::{Blocked, Idle, Steps};
    use hourhand_core::clock::monotonic;

    fn three(signs: [Sign; 3]) -> [(&'static str, Sign); 3] {
        [("a", signs[0]), ("b", signs[1]), ("c", signs[2])]
    }

    #[test]
    fn one_loop_that_stands_still_is_enough_to_give_no_sign() {
        for stuck in 0..3 {
            let mut watch = Watch::default();
            assert!(watch.all_went_on(&three([Steps(0); 3])));
            for steps in 1..100 {
                let mut signs = [Steps(steps); 3];
                signs[stuck] = Steps(0);
                assert!(!watch.all_went_on(&three(signs)), "loop {stuck}");
            }
            assert!(
                watch.all_went_on(&three([Steps(100); 3])),
                "it was only slow"
            );
        }
    }

    #[test]
    fn a_loop_at_rest_is_not_stuck_and_begins_anew() {
        let mut watch = Watch::default();
        assert!(watch.all_went_on(&three([Steps(1), Steps(1), Steps(5)])));
        assert!(watch.all_went_on(&three([Steps(2), Steps(2), Idle])));
        assert!(
            watch.all_went_on(&three([Steps(3), Steps(3), Steps(5)])),
            "new work, a moment ago"
        );
        assert!(!watch.all_went_on(&three([Steps(4), Steps(4), Steps(5)])));
        assert!(
            !watch.all_went_on(&three([Steps(3), Steps(9), Idle])),
            "another one is stuck"
        );
        assert!(watch.all_went_on(&three([Idle, Blocked(9), Steps(5)])));
        assert!(
            watch.all_went_on(&[("d", Steps(0))]),
            "others came in their place"
        );
        assert!(!watch.all_went_on(&[("d", Steps(0))]));
    }

    #[test]
    fn one_that_stands_still_is_told_of_after_a_while_and_now_and_then() {
        let (mut watch, start) = (Watch::default(), monotonic());
        let mut logged = Vec::new();
        for second in 0..=200u64 {
            let signs = three([
                Steps(second),
                if second < 100 { Steps(7) } else { Idle },
                Blocked(3),
            ]);
            let now = start + Duration::from_secs(second);
            logged.extend(
                watch
                    .stuck(&signs, now)
                    .into_iter()
                    .map(|it| (second, it.name, it.blocked)),
            );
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
