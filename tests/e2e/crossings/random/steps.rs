//! The course of a world: random steps, and then an end in which every job must end.

use std::ops::RangeInclusive;

use super::book::ensure;
use super::job::{Job, Key};
use super::verbs::can_run_again;
use super::world::World;
use hourhand_harness::doctor::assert_healthy;
use hourhand_harness::random::SeededRng;
use hourhand_harness::test_store::StoreKind;

/// A step, and its weight.
type Step = (fn(&mut World), u64);

/// The steps of every world.
const ALWAYS: [Step; 3] = [
    (World::enqueue_file, 10),
    (World::end_runs, 10),
    (World::resume, 5),
];
/// Each world has only some of these: a feature can hide the fault of another one.
const SOMETIMES: [Step; 12] = [
    (World::enqueue_batch, 3),
    (World::enqueue_through_spool, 2),
    (World::debounce, 5),
    (World::retry_one, 4),
    (World::retry_all_dead, 3),
    (World::cancel, 3),
    (World::delete, 3),
    (World::reschedule, 3),
    (World::edit, 3),
    (World::pause, 2),
    (World::purge, 1),
    (World::change_a_manifest, 3),
];
/// The second part of each course adds these steps, and gives jobs deadlines.
const LATER: [Step; 8] = [
    (World::debounce_during_a_run, 14),
    (World::replace, 5),
    (World::replace_before_a_retry, 12),
    (World::fail_after_the_deadline, 10),
    (World::purge, 4),
    (World::trigger, 14),
    (World::retry_a_tick, 6),
    (World::pause_or_resume_schedule, 8),
];

pub fn play(on: StoreKind, seed: u64) {
    let mut world = World::draw(on, seed);
    let some: Vec<Step> = SOMETIMES
        .into_iter()
        .filter(|_| world.rng.percent(65))
        .collect();
    let mut course = world.rng.fork();
    world.enqueue_file();
    world.take_steps(&[&ALWAYS[..], &some].concat(), 18..=30, &mut course);
    world.mixes_all = true;
    world.make_room();
    world.take_steps(&[&ALWAYS[..], &some, &LATER].concat(), 10..=14, &mut course);
    assert_healthy(world.here.command(&[]));
    world.drain();
    world.end_schedule();
    // A store in which nothing else waits or runs.
    if let Some(n) = world.pick(|job| can_run_again(job) && job.key != Key::None) {
        world.retry(n);
    }
    for runner in &mut world.runners {
        assert!(runner.stop().success(), "{}", runner.log());
    }
    let (steps, jobs, starts) = (
        world.book.step,
        world.book.jobs.len(),
        world.book.starts.len(),
    );
    println!("HOURHAND_TEST_SEED={seed} on {on:?}: {steps} steps, {jobs} jobs, {starts} starts");
}

impl World {
    fn take_steps(&mut self, steps: &[Step], count: RangeInclusive<u64>, course: &mut SeededRng) {
        let weighted: Vec<_> = steps
            .iter()
            .flat_map(|(step, weight)| (0..*weight).map(move |_| step))
            .collect();
        for _ in 0..course.in_range(count) {
            // A generator of its own, so that a step that goes another way leaves the later ones as they are.
            self.rng = course.fork();
            weighted[course.below(weighted.len() as u64) as usize](self);
        }
    }

    /// Lets one of the running jobs end, or all.
    pub fn let_some_end(&mut self) {
        let all = self.rng.percent(25);
        let one = self.pick(|job| job.run().is_some());
        let jobs: Vec<usize> = (0..self.book.jobs.len())
            .filter(|n| all || one == Some(*n))
            .collect();
        self.let_end(&jobs);
        if all {
            self.let_tick_end();
        }
    }

    fn end_runs(&mut self) {
        if self.book.running(|_| true) > 0 {
            self.let_some_end();
            self.rest();
        }
    }

    /// Lifts pauses and slow rates, and lets all jobs end that can.
    fn make_room(&mut self) {
        self.resume();
        for kind in 0..self.book.rules.len() {
            self.change_rules(kind, self.book.rules[kind].opened());
        }
        self.is_draining = true;
        self.rest();
        self.is_draining = false;
    }

    /// Takes away every reason to wait, one after the other.
    fn drain(&mut self) {
        self.make_room();
        self.is_draining = true;
        let is_stuck = |job: &Job| job.is_parked() || job.holds_as_dead();
        while let Some(n) = self.pick(is_stuck) {
            self.retry(n);
        }
        let open = self
            .book
            .jobs
            .iter()
            .find(|job| job.waits() || job.run().is_some());
        self.must(ensure(open.is_none(), || {
            format!("every job ends once: not {open:?}")
        }));
    }
}
