//! The runs of a world's schedule, which fires every second.

use std::ops::Range;

use super::book::{Checked, ensure};
use super::rules::{Limit, Rules};
use hourhand_harness::random::SeededRng;

/// The name of the schedule, of its kind and of its queue. Its payload begins with it.
pub const TICK: &str = "tick";

pub struct Ticks {
    pub rules: Rules,
    /// `overlap = "skip"`. Then each run goes on until the test lets it end.
    pub skips: bool,
    pub is_removed: bool,
    /// Since when it is paused, and its earlier pauses, in microseconds since 1970.
    pub paused_us: Option<u64>,
    pub pauses: Vec<Range<u64>>,
    /// The ids of the jobs that an operator has retried.
    pub retried: Vec<String>,
    pub runs: Vec<Tick>,
}

/// Times are microseconds since 1970.
pub struct Tick {
    pub run: String,
    pub is_held: bool,
    /// `None` if an operator has asked for the run.
    slot_us: Option<u64>,
    pub start_us: u64,
    pub end_us: Option<u64>,
}

impl Ticks {
    pub fn draw(rng: &mut SeededRng) -> Self {
        let rules = match rng.below(3) {
            0 => Rules {
                kind: Limit {
                    concurrency: Some(1),
                    ..Limit::NONE
                },
                ..Rules::NONE
            },
            1 => Rules {
                each_runner: Some(1),
                ..Rules::NONE
            },
            _ => Rules::NONE,
        };
        Self {
            rules,
            skips: rng.percent(80),
            is_removed: false,
            paused_us: None,
            pauses: Vec::new(),
            retried: Vec::new(),
            runs: Vec::new(),
        }
    }

    pub fn start(&mut self, run: &str, id: &str, start_us: u64) -> Checked {
        let slot = id
            .split_once('@')
            .filter(|_| self.retried.iter().all(|retried| retried != id));
        let slot = slot.and_then(|(_, time)| time.parse::<jiff::Timestamp>().ok());
        let slot_us = slot.map(|slot| slot.as_microsecond() as u64);
        let came_in = |span: Range<u64>| slot_us.is_some_and(|slot_us| span.contains(&slot_us));
        let mut pauses = self
            .pauses
            .iter()
            .cloned()
            .chain(self.paused_us.map(|since_us| since_us..u64::MAX));
        ensure(!pauses.any(came_in), || {
            format!("{id} started, though its schedule was paused at its time")
        })?;
        // The jobs of a removed schedule that are due already run as any other.
        let skips = self.skips && !self.is_removed;
        for before in &self.runs {
            ensure(slot_us.is_none() || before.slot_us != slot_us, || {
                format!("every job ends once: {id} ran twice")
            })?;
            let is_alone = skips || self.rules.kind.concurrency.is_some();
            ensure(!is_alone || before.end_us.is_some(), || {
                format!("limit exceeded: {id} started while {} ran", before.run)
            })?;
            let came_during = before
                .end_us
                .is_some_and(|end_us| came_in(before.start_us..end_us));
            ensure(!skips || !came_during, || {
                format!(
                    "overlap not skipped: {id} started, though its time came while {} ran",
                    before.run
                )
            })?;
        }
        self.runs.push(Tick {
            run: run.to_owned(),
            is_held: self.skips,
            slot_us,
            start_us,
            end_us: None,
        });
        Ok(())
    }

    pub fn held(&self) -> impl Iterator<Item = &Tick> {
        self.runs.iter().filter(|tick| tick.is_held)
    }

    pub fn is_at_rest(&self) -> Checked {
        let open = self
            .runs
            .iter()
            .find(|tick| !tick.is_held && tick.end_us.is_none());
        open.map_or(Ok(()), |tick| Err(format!("{} does not end", tick.run)))
    }
}
