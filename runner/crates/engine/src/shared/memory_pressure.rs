//! Throttles kinds that were refused memory or open files, which all guests share.
//!
//! Jobs are claimed as if there were enough, because most use only a small part of their limit. A
//! job that needs more than is left is released, and its kind is *short* for a while. Jobs of a
//! short kind start a few at a time, and only when there is room for what it needed. Other kinds
//! continue, and could take all the memory that comes free. To prevent starvation, they pause now
//! and then for a kind that has long been short, and has no running job.

use std::collections::HashMap;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_core::names::Name;
use hourhand_core::outcome::SandboxOutcome;
use hourhand_core::throttled::LogThrottle;
use parking_lot::Mutex;

/// How long a kind is short after a refusal.
const SHORTAGE_DURATION: Duration = Duration::from_secs(5);
/// How long a refusal is remembered. Another refusal in this time continues the same shortage.
const REFUSAL_TTL: Duration = Duration::from_secs(30);
/// Minimum time between claims of short kinds: a job that has just started may not have allocated
/// all its memory yet.
const START_INTERVAL: Duration = Duration::from_millis(100);
/// A kind that has been short for longer than this gets turns in which other kinds wait. A turn
/// begins at each doubling of that time, and lasts a quarter of it. So some turn eventually
/// outlasts even long-running jobs.
const STARVATION_THRESHOLD: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(crate) struct MemoryPressure {
    /// Lets jobs skip the lock while no kind is short.
    has_shortages: AtomicBool,
    state: Mutex<MemoryPressureState>,
}

#[derive(Default)]
struct MemoryPressureState {
    shortages: HashMap<Name, MemoryShortage>,
    /// When a kind that is short may start jobs again.
    next_start_at: Option<Monotonic>,
    log_throttle: LogThrottle,
}

/// A period in which a kind's jobs were refused memory.
#[derive(Debug, Clone, Copy)]
struct MemoryShortage {
    since: Monotonic,
    last_refusal: Monotonic,
}

impl MemoryShortage {
    /// Whether other kinds must wait now: see [`STARVATION_THRESHOLD`].
    fn has_exclusive_turn(&self, now: Monotonic) -> bool {
        let periods =
            now.duration_since(self.since).as_secs_f64() / STARVATION_THRESHOLD.as_secs_f64();
        if periods < 1.0 {
            return false;
        }

        let last_doubling = periods.log2().floor().exp2();
        periods / last_doubling < 1.25
    }
}

/// The room that is left for jobs of one kind.
#[derive(Debug, Clone, Copy)]
pub(crate) struct MemoryHeadroom {
    /// How many more jobs fit.
    pub(crate) jobs: u64,
    /// No job is running, so waiting would free nothing.
    pub(crate) is_runner_idle: bool,
}

impl MemoryPressure {
    /// Records how a run of this kind has ended.
    pub(crate) fn record_run_end(&self, kind: &Name, end: &SandboxOutcome) {
        match end {
            SandboxOutcome::NoRoom(reason) => self.record_refusal(kind, reason),
            _ => self.record_success(kind),
        }
    }

    /// Records that a guest of this kind was refused memory or open files.
    fn record_refusal(&self, kind: &Name, reason: &str) {
        let now = monotonic();
        let mut state = self.state.lock();
        state.record_refusal(kind, now);
        self.has_shortages.store(true, Relaxed);
        let logged = state.log_throttle.admit(now);
        drop(state);

        if let Some(left_out) = logged {
            tracing::warn!(
                %kind,
                why = reason,
                left_out,
                "not enough memory or open files left for a job: released, and retried when there is room"
            );
        }
    }

    /// Records that a job of this kind got its memory, so other kinds need not wait for it. The
    /// kind stays short for a while, because its next job may need more.
    fn record_success(&self, kind: &Name) {
        if self.has_shortages.load(Relaxed)
            && let Some(shortage) = self.state.lock().shortages.get_mut(kind)
        {
            shortage.since = monotonic();
        }
    }

    /// How many more jobs of a kind may start now. `None` if there is no limit.
    pub(crate) fn max_starts(
        &self,
        kind: &Name,
        has_jobs: impl Fn(&Name) -> bool,
        headroom: impl FnOnce() -> MemoryHeadroom,
    ) -> Option<u32> {
        if !self.has_shortages.load(Relaxed) {
            return None;
        }

        let mut state = self.state.lock();
        let max_starts = state.max_starts(kind, monotonic(), has_jobs, headroom);
        self.has_shortages
            .store(!state.shortages.is_empty(), Relaxed);
        max_starts
    }
}

impl MemoryPressureState {
    fn record_refusal(&mut self, kind: &Name, now: Monotonic) {
        let new = MemoryShortage {
            since: now,
            last_refusal: now,
        };
        let shortage = self.shortages.entry(kind.clone()).or_insert(new);
        shortage.last_refusal = now;
    }

    /// How many more jobs of a kind may start now. `None` if there is no limit.
    fn max_starts(
        &mut self,
        kind: &Name,
        now: Monotonic,
        has_jobs: impl Fn(&Name) -> bool,
        headroom: impl FnOnce() -> MemoryHeadroom,
    ) -> Option<u32> {
        self.shortages
            .retain(|_, shortage| now.duration_since(shortage.last_refusal) < REFUSAL_TTL);
        let shortage = self.shortages.get(kind).copied();

        // Of two short kinds, the one that has been short for longer goes first.
        let must_yield = self.shortages.iter().any(|(other_kind, other)| {
            other_kind != kind
                && other.has_exclusive_turn(now)
                && !has_jobs(other_kind)
                && shortage.is_none_or(|own| other.since < own.since)
        });
        if must_yield {
            return Some(0);
        }

        let is_short =
            shortage.is_some_and(|own| now.duration_since(own.last_refusal) < SHORTAGE_DURATION);
        if !is_short {
            return None;
        }
        if self.next_start_at.is_some_and(|next| now < next) {
            return Some(0);
        }

        let headroom = headroom();
        let mut max_starts = u32::try_from(headroom.jobs).unwrap_or(u32::MAX);
        if headroom.is_runner_idle {
            max_starts = max_starts.max(1);
        }
        if max_starts > 0 {
            self.next_start_at = Some(now + START_INTERVAL);
        }
        Some(max_starts)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(text: &str) -> Name {
        Name::new(text).expect("a name")
    }

    #[test]
    fn a_kind_that_was_refused_waits_for_room_and_the_others_do_not() {
        let mut state = MemoryPressureState::default();
        let start = monotonic();
        let at = |ms| start + Duration::from_millis(ms);
        let memory = |left: u64, is_runner_idle| {
            move || MemoryHeadroom {
                jobs: left / 60,
                is_runner_idle,
            }
        };
        let big = name("big");
        let small = name("small");

        assert_eq!(
            state.max_starts(&big, at(0), |_| false, memory(0, false)),
            None,
            "nobody was refused"
        );

        state.record_refusal(&big, at(0));
        assert_eq!(
            state.max_starts(&big, at(1), |_| false, memory(59, false)),
            Some(0)
        );
        assert_eq!(
            state.max_starts(&small, at(1), |_| false, memory(59, false)),
            None
        );
        assert_eq!(
            state.max_starts(&big, at(2), |_| false, memory(130, false)),
            Some(2)
        );
        assert_eq!(
            state.max_starts(&big, at(100), |_| false, memory(130, false)),
            Some(0),
            "those may not have taken theirs yet"
        );
        assert_eq!(
            state.max_starts(&big, at(300), |_| false, memory(0, true)),
            Some(1),
            "alone it runs, whatever it needs"
        );
        assert_eq!(
            state.max_starts(&big, at(5_001), |_| false, memory(0, false)),
            None,
            "it is tried again"
        );
    }

    #[test]
    fn the_kind_with_the_older_shortage_goes_first() {
        let mut state = MemoryPressureState::default();
        let start = monotonic();
        let room = || MemoryHeadroom {
            jobs: 1,
            is_runner_idle: false,
        };

        state.record_refusal(&name("z"), start);
        let later = start + Duration::from_secs(11);
        state.record_refusal(&name("a"), later);
        state.record_refusal(&name("z"), later);

        assert_eq!(
            state.max_starts(&name("a"), later, |_| false, room),
            Some(0)
        );
        assert_eq!(
            state.max_starts(&name("small"), later, |_| true, room),
            None,
            "no kind yields to one that holds memory itself"
        );
        assert_eq!(
            state.max_starts(&name("z"), later, |_| false, room),
            Some(1)
        );
    }

    #[test]
    fn others_wait_now_and_then_for_a_kind_that_is_short_for_long() {
        let mut state = MemoryPressureState::default();
        let start = monotonic();
        let memory = || MemoryHeadroom {
            jobs: 0,
            is_runner_idle: false,
        };

        let waits: Vec<u64> = (0..40)
            .filter(|second| {
                let now = start + Duration::from_secs(*second) + Duration::from_millis(1);
                if second % 5 == 0 {
                    state.record_refusal(&name("big"), now);
                }
                state.max_starts(&name("small"), now, |_| false, memory) == Some(0)
            })
            .collect();

        assert_eq!(
            waits,
            [10, 11, 12, 20, 21, 22, 23, 24],
            "for a quarter of the time, at each doubling"
        );
    }
}
