//! The steps of an operator on a world's schedule, if it has one.

use hourhand_core::clock::wall_us;

use super::book::ensure;
use super::ticks::{TICK, Ticks};
use super::world::World;

impl World {
    /// Asks for a run outside the schedule's times. With `overlap = "skip"`, it may be refused, skipped or delayed.
    fn ask_for_run(&mut self, args: &[&str]) {
        let Some(skips) = self.book.ticks.as_ref().map(|ticks| ticks.skips) else {
            return;
        };
        if self.rng.percent(40) {
            // The new job races with the end of a run.
            self.let_tick_end();
        }
        let output = self.run(args);
        let is_refused = skips && output.status.code() == Some(4);
        self.must(ensure(output.status.success() || is_refused, || {
            format!("{output:?}")
        }));
        self.rest();
    }

    pub fn trigger(&mut self) {
        self.ask_for_run(&["cron", "trigger", TICK]);
    }

    pub fn retry_a_tick(&mut self) {
        let Some(ticks) = &mut self.book.ticks else {
            return;
        };
        let ended = self
            .here
            .all_jobs(&["--queue", TICK, "--state", "completed,cancelled"]);
        let Some(id) = ended.first().and_then(|job| job["id"].as_str()) else {
            return;
        };
        ticks.retried.push(id.to_owned());
        self.ask_for_run(&["job", "retry", "--again", id, "--queue", TICK]);
    }

    pub fn pause_or_resume_schedule(&mut self) {
        let Some(ticks) = &mut self.book.ticks else {
            return;
        };
        if let Some(since_us) = ticks.paused_us.take() {
            ticks.pauses.push(since_us..wall_us());
            self.ok(&["cron", "resume", TICK]);
        } else {
            self.ok(&["cron", "pause", TICK]);
            self.book
                .ticks
                .iter_mut()
                .for_each(|ticks| ticks.paused_us = Some(wall_us()));
        }
        self.rest();
    }

    /// Lets a time of the schedule come during a run, waits for the next run, and removes the schedule.
    pub fn end_schedule(&mut self) {
        if let Some(Ticks {
            paused_us: Some(_), ..
        }) = self.book.ticks
        {
            self.pause_or_resume_schedule();
        }
        let Some(skips) = self.book.ticks.as_ref().map(|ticks| ticks.skips) else {
            return;
        };
        let runs = |world: &World| {
            world
                .book
                .ticks
                .as_ref()
                .map_or(0, |ticks| ticks.runs.len())
        };
        self.until(|world| {
            world.read();
            let mut held = world.book.ticks.iter().flat_map(|ticks| ticks.held());
            let has_passed = held.any(|tick| tick.start_us / 1_000_000 < wall_us() / 1_000_000);
            ensure(has_passed || !skips, || {
                "the schedule does not fire".to_owned()
            })
        });
        let before = if skips { runs(self) } else { 0 };
        self.let_tick_end();
        self.until(|world| {
            world.read();
            ensure(runs(world) > before, || {
                "the schedule does not go on".to_owned()
            })
        });
        self.book
            .ticks
            .iter_mut()
            .for_each(|ticks| ticks.is_removed = true);
        self.ok(&["cron", "remove", TICK]);
        self.until(|world| {
            world.read();
            world.let_tick_end();
            let open =
                world
                    .here
                    .all_jobs(&["--queue", TICK, "--state", "scheduled,ready,running"]);
            ensure(open.is_empty(), || {
                format!("every job ends once: not {open:?}")
            })
        });
    }
}
