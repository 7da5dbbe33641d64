//! Compares successive checks of the loops, to find out whether all have made progress and which are stalled. Pure.

use std::collections::BTreeMap;
use std::time::Duration;

use hourhand_core::clock::Monotonic;
use hourhand_core::troubles::RunnerProblemKind;

use super::LoopLivenessSample;

/// A loop without progress for this long is logged. It is longer than any store call may take.
const NO_PROGRESS_MAX: Duration = Duration::from_secs(15);
/// The same for one that is blocked on the machine.
const BLOCKED_MAX: Duration = Duration::from_secs(60);
/// Minimum time between log lines for one loop.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Remembers each loop's progress between checks.
#[derive(Debug, Default)]
pub struct LoopStallDetector {
    /// Each loop's step count when [`Self::all_made_progress`] last returned true. `None` for a loop that
    /// was idle or blocked.
    confirmed_steps: BTreeMap<&'static str, Option<u64>>,
    last_progress: BTreeMap<&'static str, LastLoopProgress>,
}

#[derive(Debug)]
struct LastLoopProgress {
    progress: LoopLivenessSample,
    since: Monotonic,
    logged_at: Option<Monotonic>,
}

impl LastLoopProgress {
    fn new(progress: LoopLivenessSample, now: Monotonic) -> Self {
        Self {
            progress,
            since: now,
            logged_at: None,
        }
    }
}

/// A stalled loop to log.
#[derive(Debug, PartialEq, Eq)]
struct StalledLoop {
    name: &'static str,
    stalled_for: Duration,
    /// It waits for the machine: a file system, a slow store.
    is_blocked: bool,
}

impl LoopStallDetector {
    /// Whether every loop is idle or blocked, or has made progress since this last returned true. The watchdog is pinged only
    /// then, and restarts a runner that stops pinging.
    pub fn all_made_progress(&mut self, loops: &[(&'static str, LoopLivenessSample)]) -> bool {
        let steps_if_running = |progress: &LoopLivenessSample| match progress {
            LoopLivenessSample::Steps(steps) => Some(*steps),
            LoopLivenessSample::Idle | LoopLivenessSample::Blocked(_) => None,
        };
        let is_any_stalled = loops.iter().any(|(name, progress)| {
            let steps = steps_if_running(progress);
            steps.is_some() && self.confirmed_steps.get(name) == Some(&steps)
        });

        if is_any_stalled {
            // The old step count of a loop that is idle or blocked now no longer applies.
            for (name, progress) in loops {
                if steps_if_running(progress).is_none() {
                    self.confirmed_steps.insert(name, None);
                }
            }
            return false;
        }

        self.confirmed_steps = loops
            .iter()
            .map(|(name, progress)| (*name, steps_if_running(progress)))
            .collect();
        true
    }

    /// Logs the stalled loops.
    pub fn log_stalled(&mut self, loops: &[(&'static str, LoopLivenessSample)], now: Monotonic) {
        for stalled in self.stalls_to_log(loops, now) {
            let name = stalled.name;
            let seconds = stalled.stalled_for.as_secs();
            RunnerProblemKind::Stalled.recur(name, format_args!("no progress for {seconds} s"));

            if stalled.is_blocked {
                tracing::warn!(
                    name,
                    seconds,
                    "runner loop waits for the file system or a slow store; the others go on"
                );
            } else {
                tracing::error!(name, seconds, "runner loop stalled: restart this runner");
            }
        }
    }

    /// The stalled loops that are due to be logged now.
    fn stalls_to_log(
        &mut self,
        loops: &[(&'static str, LoopLivenessSample)],
        now: Monotonic,
    ) -> Vec<StalledLoop> {
        self.last_progress
            .retain(|name, _| loops.iter().any(|(current, _)| current == name));

        let mut stalled = Vec::new();
        for &(name, progress) in loops {
            let last = self
                .last_progress
                .entry(name)
                .or_insert(LastLoopProgress::new(progress, now));
            if last.progress != progress {
                *last = LastLoopProgress::new(progress, now);
            }

            let stalled_for = now.duration_since(last.since);
            let limit = match progress {
                LoopLivenessSample::Idle => continue,
                LoopLivenessSample::Steps(_) => NO_PROGRESS_MAX,
                LoopLivenessSample::Blocked(_) => BLOCKED_MAX,
            };
            if stalled_for < limit {
                continue;
            }

            let is_log_due = last
                .logged_at
                .is_none_or(|logged_at| now.duration_since(logged_at) >= LOG_INTERVAL);
            if is_log_due {
                last.logged_at = Some(now);
                stalled.push(StalledLoop {
                    name,
                    stalled_for,
                    is_blocked: matches!(progress, LoopLivenessSample::Blocked(_)),
                });
            }
        }
        stalled
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use LoopLivenessSample::{Blocked, Idle, Steps};
    use hourhand_core::clock::monotonic;

    fn three_loops(progress: [LoopLivenessSample; 3]) -> [(&'static str, LoopLivenessSample); 3] {
        [("a", progress[0]), ("b", progress[1]), ("c", progress[2])]
    }

    #[test]
    fn one_stalled_loop_fails_the_progress_check() {
        for stuck in 0..3 {
            let mut detector = LoopStallDetector::default();
            assert!(detector.all_made_progress(&three_loops([Steps(0); 3])));
            for steps in 1..100 {
                let mut progress = [Steps(steps); 3];
                progress[stuck] = Steps(0);
                assert!(
                    !detector.all_made_progress(&three_loops(progress)),
                    "loop {stuck}"
                );
            }
            assert!(
                detector.all_made_progress(&three_loops([Steps(100); 3])),
                "it was only slow"
            );
        }
    }

    #[test]
    fn an_idle_loop_is_not_stalled_and_its_step_count_is_forgotten() {
        let mut detector = LoopStallDetector::default();
        assert!(detector.all_made_progress(&three_loops([Steps(1), Steps(1), Steps(5)])));
        assert!(detector.all_made_progress(&three_loops([Steps(2), Steps(2), Idle])));
        assert!(
            detector.all_made_progress(&three_loops([Steps(3), Steps(3), Steps(5)])),
            "new work, a moment ago"
        );
        assert!(!detector.all_made_progress(&three_loops([Steps(4), Steps(4), Steps(5)])));
        assert!(
            !detector.all_made_progress(&three_loops([Steps(3), Steps(9), Idle])),
            "another one is stuck"
        );
        assert!(detector.all_made_progress(&three_loops([Idle, Blocked(9), Steps(5)])));
        assert!(
            detector.all_made_progress(&[("d", Steps(0))]),
            "others came in their place"
        );
        assert!(!detector.all_made_progress(&[("d", Steps(0))]));
    }

    #[test]
    fn a_stall_is_logged_after_its_limit_and_then_once_a_minute() {
        let mut detector = LoopStallDetector::default();
        let start = monotonic();

        let mut logged = Vec::new();
        for second in 0..=200u64 {
            let progress = three_loops([
                Steps(second),
                if second < 100 { Steps(7) } else { Idle },
                Blocked(3),
            ]);
            let now = start + Duration::from_secs(second);
            for stalled in detector.stalls_to_log(&progress, now) {
                logged.push((second, stalled.name, stalled.is_blocked));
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
