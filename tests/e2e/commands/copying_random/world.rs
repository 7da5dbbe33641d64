//! Two stores, and the plan of work, backups and copies that a seed draws for them.

use std::collections::BTreeSet;
use std::time::Duration;

use hourhand_store::BatchState;

use super::contents::{Contents, keys_of};
use super::ledger::Ledger;
use super::model::LastCopy;
use super::order::CopiedPlaces;
use super::place::{Backup, Place};
use super::rules::Hits;
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::random::SeededRng;
use hourhand_harness::test_store::StoreKind::{Redis, Sqlite};

pub const SIDES: [&str; 2] = ["A", "B"];
const ROUNDS: u64 = 8;

/// What a step may have changed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Step {
    Jobs,
    /// Jobs too, but one that still waits has only got further.
    Run,
    Things,
    Both,
}

pub struct World {
    pub rng: SeededRng,
    pub round: u64,
    pub step: u64,
    /// The numbers of the latest job and batch.
    pub serial: u64,
    pub batch: u64,
    pub ledger: Ledger,
    pub last_copy: LastCopy,
    /// The serial numbers of the jobs that the source of any copy had.
    pub copied_jobs: BTreeSet<u64>,
    /// By the side of the source.
    pub copied_places: [CopiedPlaces; 2],
    /// The ordering keys whose jobs may have another order in each store.
    pub mixed_keys: BTreeSet<&'static str>,
    pub hits: Hits,
    /// All steps with their results, for a failure.
    pub diary: Vec<String>,
    pub here: Hourhand,
    pub places: [Place; 2],
}

impl Drop for World {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("{}", self.diary.join("\n"));
        }
    }
}

/// Plays the world of a seed. Returns the rules that have decided in it.
pub fn play(seed: u64) -> Hits {
    let kinds = [[Sqlite, Redis], [Redis, Redis], [Sqlite, Sqlite]][(seed % 3) as usize];
    let title = format!("HOURHAND_TEST_SEED={seed}: A and B are {kinds:?}");
    println!("{title}");
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build();
    runtime.expect("a runtime").block_on(async {
        let places = [Place::start(kinds[0]).await, Place::start(kinds[1]).await];
        let mut world = World {
            rng: SeededRng::new(seed),
            round: 0,
            step: 0,
            serial: 0,
            batch: 0,
            ledger: Ledger::default(),
            last_copy: LastCopy::default(),
            copied_jobs: BTreeSet::new(),
            copied_places: Default::default(),
            mixed_keys: BTreeSet::new(),
            hits: Hits::default(),
            diary: vec![title],
            here: Hourhand::new(&places[0].url(), &[]),
            places,
        };
        world.play().await;
        std::mem::take(&mut world.hits)
    })
}

impl World {
    async fn play(&mut self) {
        let mut in_use = self.rng.below(2) as usize;
        let mut backups: [Option<Backup>; 2] = [None, None];
        for round in 0..ROUNDS {
            self.round = round;
            let elsewhere_percent = if self.rng.percent(35) { 40 } else { 0 };
            for _ in 0..self.rng.in_range(5..=30) {
                let side = in_use ^ usize::from(self.rng.percent(elsewhere_percent));
                self.work(side).await;
                match &backups[side] {
                    Some(backup) if self.rng.percent(3) => self.restore(backup, side).await,
                    None if self.rng.percent(3) => {
                        self.diary.push(format!("{}: back up", SIDES[side]));
                        backups[side] = Some(self.places[side].back_up());
                    }
                    _ => {}
                }
            }
            // Mostly a rehearsal or a move. Sometimes the store in use is the target.
            let from = in_use ^ usize::from(self.rng.percent(15));
            if self.rng.percent(8) {
                self.use_id_in_both(from).await;
            }
            if self.copy(from).await && self.rng.percent(50) {
                in_use = 1 - from;
            }
        }
    }

    /// Reads a store after a step, and notes what the step has changed.
    pub async fn note_step(&mut self, side: usize, done: &str, step: Step) {
        self.step += 1;
        let place = &mut self.places[side];
        let (before, mut after) = (&place.contents, place.contents.clone());
        if step != Step::Things {
            after.read_jobs(&*place.store).await;
        }
        if matches!(step, Step::Things | Step::Both) {
            after.read_things(&*place.store).await;
        }
        for serial in keys_of([&before.jobs, &after.jobs]) {
            match (before.jobs.get(&serial), after.jobs.get_mut(&serial)) {
                (Some(old), Some(new))
                    if old.is_like(new) && old.last_reschedule_us() == new.last_reschedule_us() =>
                {
                    new.change = old.change;
                }
                (Some(old), Some(new)) if step == Step::Run && new.waits() => {
                    new.change = old.change;
                    self.ledger.note_failed_attempt(serial, new);
                }
                (old, mut new) => {
                    new.iter_mut().for_each(|new| new.change = self.step);
                    if old.into_iter().chain(new.as_deref()).any(|job| job.waits()) {
                        self.ledger.note(serial, new.as_deref());
                    }
                }
            }
        }
        for batch in after
            .batches
            .values()
            .filter(|batch| batch.state != BatchState::Open)
        {
            self.ledger.stop_counting(Some(&batch.name));
        }
        self.diary.push(format!("{}: {done}", SIDES[side]));
        self.note_contents(side, after);
        // Each step has a millisecond of its own, so that a seed decides the order of due times.
        tokio::time::sleep(Duration::from_millis(2)).await;
    }

    pub fn note_contents(&mut self, side: usize, contents: Contents) {
        let differences = self.places[side].contents.differences(&contents);
        self.diary.extend(
            differences
                .iter()
                .map(|line| format!("    {} {line}", SIDES[side])),
        );
        let place = &mut self.places[side];
        place
            .completed
            .retain(|serial| contents.jobs.get(serial).is_none_or(|job| !job.waits()));
        place.contents = contents;
    }
}
