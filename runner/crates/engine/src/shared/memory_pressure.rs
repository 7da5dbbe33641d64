//! Throttles kinds that were refused memory or open files, which all guests share.
//!
//! Jobs are claimed as if there were enough, because most use only a small part of their limit. A
//! job that needs more than is left is released, and its kind is *short* for a while. Jobs of a
//! short kind start a few at a time, and only when there is room for what it needed. Other kinds
//! continue, and could take all the memory that comes free. To prevent starvation, they pause now
//! and then for a kind that has long been short.

use std::collections::HashMap;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_core::names::Name;
use hourhand_core::outcome::RunEnd;
use hourhand_core::throttled::Throttled;
use parking_lot::Mutex;

/// How long a kind is short after a refusal.
const SHORT_FOR: Duration = Duration::from_secs(5);
/// How long a refusal is remembered. Another refusal in this time continues the same shortage.
const REMEMBERED_FOR: Duration = Duration::from_secs(30);
/// Minimum time between claims of short kinds: a job that has just started may not have allocated
/// all its memory yet.
const ONE_EVERY: Duration = Duration::from_millis(100);
/// A kind that has been short for longer than this gets turns in which other kinds wait. A turn
/// begins at each doubling of that time, and lasts a quarter of it. So some turn eventually
/// outlasts even long-running jobs.
const PATIENCE: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(crate) struct MemoryPressure {
    /// Lets jobs skip the lock while no kind is short.
    any: AtomicBool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    kinds: HashMap<Name, Short>,
    /// When a kind that is short may start jobs again.
    next: Option<Monotonic>,
    logged: Throttled,
}

/// A period in which a kind's jobs were refused memory.
#[derive(Debug, Clone, Copy)]
struct Short {
    since: Monotonic,
    last: Monotonic,
}

impl Short {
    /// Whether other kinds must wait now: see [`PATIENCE`].
    fn has_turn(&self, now: Monotonic) -> bool {
        let periods = now.duration_since(self.since).as_secs_f64() / PATIENCE.as_secs_f64();
        if periods < 1.0 {
            return false;
        }

        let last_doubling = periods.log2().floor().exp2();
        periods / last_doubling < 1.25
    }
}

/// The room that is left for jobs of one kind.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Room {
    /// How many more jobs fit.
    pub(crate) jobs: u64,
    /// No job is running, so waiting would free nothing.
    pub(crate) unused: bool,
}

impl MemoryPressure {
    /// Records how a run of this kind has ended.
    pub(crate) fn ended(&self, kind: &Name, end: &RunEnd) {
        match end {
            RunEnd::NoRoom(reason) => self.refused(kind, reason),
            _ => self.served(kind),
        }
    }

    /// Records that a guest of this kind was refused memory or open files.
    fn refused(&self, kind: &Name, reason: &str) {
        let now = monotonic();
        let mut state = self.state.lock();
        state.refused(kind, now);
        self.any.store(true, Relaxed);
        let logged = state.logged.admit(now);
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
    fn served(&self, kind: &Name) {
        if self.any.load(Relaxed)
            && let Some(shortage) = self.state.lock().kinds.get_mut(kind)
        {
            shortage.since = monotonic();
        }
    }

    /// How many more jobs of a kind may start now. `None` if there is no limit.
    pub(crate) fn most(&self, kind: &Name, headroom: impl FnOnce() -> Room) -> Option<u32> {
        if !self.any.load(Relaxed) {
            return None;
        }

        let mut state = self.state.lock();
        let max_starts = state.most(kind, monotonic(), headroom);
        self.any.store(!state.kinds.is_empty(), Relaxed);
        max_starts
    }
}

impl State {
    fn refused(&mut self, kind: &Name, now: Monotonic) {
        let new = Short {
            since: now,
            last: now,
        };
        let shortage = self.kinds.entry(kind.clone()).or_insert(new);
        shortage.last = now;
    }

    /// How many more jobs of a kind may start now. `None` if there is no limit.
    fn most(
        &mut self,
        kind: &Name,
        now: Monotonic,
        headroom: impl FnOnce() -> Room,
    ) -> Option<u32> {
        self.kinds
            .retain(|_, shortage| now.duration_since(shortage.last) < REMEMBERED_FOR);
        let shortage = self.kinds.get(kind).copied();

        // Of two short kinds, the one that has been short for longer goes first.
        let must_yield = self.kinds.iter().any(|(other_kind, other)| {
            other_kind != kind
                && other.has_turn(now)
                && shortage.is_none_or(|own| other.since < own.since)
        });
        if must_yield {
            return Some(0);
        }

        let is_short = shortage.is_some_and(|own| now.duration_since(own.last) < SHORT_FOR);
        if !is_short {
            return None;
        }
        if self.next.is_some_and(|next| now < next) {
            return Some(0);
        }

        let headroom = headroom();
        let mut max_starts = u32::try_from(headroom.jobs).unwrap_or(u32::MAX);
        if headroom.unused {
            max_starts = max_starts.max(1);
        }
        if max_starts > 0 {
            self.next = Some(now + ONE_EVERY);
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
        let mut state = State::default();
        let start = monotonic();
        let at = |ms| start + Duration::from_millis(ms);
        let memory = |left: u64, unused| {
            move || Room {
                jobs: left / 60,
                unused,
            }
        };
        let big = name("big");
        let small = name("small");

        assert_eq!(
            state.most(&big, at(0), memory(0, false)),
            None,
            "nobody was refused"
        );

        state.refused(&big, at(0));
        assert_eq!(state.most(&big, at(1), memory(59, false)), Some(0));
        assert_eq!(state.most(&small, at(1), memory(59, false)), None);
        assert_eq!(state.most(&big, at(2), memory(130, false)), Some(2));
        assert_eq!(
            state.most(&big, at(100), memory(130, false)),
            Some(0),
            "those may not have taken theirs yet"
        );
        assert_eq!(
            state.most(&big, at(300), memory(0, true)),
            Some(1),
            "alone it runs, whatever it needs"
        );
        assert_eq!(
            state.most(&big, at(5_001), memory(0, false)),
            None,
            "it is tried again"
        );
    }

    #[test]
    fn of_two_that_are_short_the_one_that_waits_for_longer_goes_first() {
        let mut state = State::default();
        let start = monotonic();
        let room = || Room {
            jobs: 1,
            unused: false,
        };

        state.refused(&name("z"), start);
        let later = start + Duration::from_secs(11);
        state.refused(&name("a"), later);
        state.refused(&name("z"), later);

        assert_eq!(state.most(&name("a"), later, room), Some(0));
        assert_eq!(state.most(&name("z"), later, room), Some(1));
    }

    #[test]
    fn others_wait_now_and_then_for_a_kind_that_is_short_for_long() {
        let mut state = State::default();
        let start = monotonic();
        let memory = || Room {
            jobs: 0,
            unused: false,
        };

        let waits: Vec<u64> = (0..40)
            .filter(|second| {
                let now = start + Duration::from_secs(*second) + Duration::from_millis(1);
                if second % 5 == 0 {
                    state.refused(&name("big"), now);
                }
                state.most(&name("small"), now, memory) == Some(0)
            })
            .collect();

        assert_eq!(
            waits,
            [10, 11, 12, 20, 21, 22, 23, 24],
            "for a quarter of the time, at each doubling"
        );
    }
}
