//! Worlds of runs with steps, under kills and operators' verbs. The judge is the database: each run has written the rows of its
//! plan, each once and in order.

use serde_json::{Value, json};

use super::plan::Plan;
use crate::steps::Sagas;
use hourhand_harness::hourhand::Runner;
use hourhand_harness::random::SeededRng;
use hourhand_harness::servers::database::{Database, DatabaseKind};
use hourhand_harness::size::small_or_full;
use hourhand_harness::test_store::StoreKind;
use hourhand_harness::waiting::{PATIENCE, poll};

/// With more, a child could become a dead letter.
const KILLS: u64 = 2;
const MANIFESTS: [&str; 4] = [
    "",
    "fleet.concurrency = 2",
    "concurrency = 1",
    "record = 'all'",
];

struct World {
    rng: SeededRng,
    plans: Vec<Plan>,
    /// The seed, the store, and each verb with its exit code.
    diary: String,
    runners: Vec<Runner>,
    sagas: Sagas,
    db: Database,
}

pub fn play(on: StoreKind, seed: u64) {
    let (mut rng, db) = (SeededRng::new(seed), DatabaseKind::Sqlite.start());
    db.sql("create table marks (n integer primary key, run text, mark text)");
    let sagas = Sagas::on(on.start(), Some(&db));
    sagas.manifest(&format!(
        "allow.sql.shop = 'write'\n{}",
        MANIFESTS[rng.below(4) as usize]
    ));
    let diary = format!("HOURHAND_TEST_SEED={seed} on {on:?}");
    let mut world = World {
        rng,
        plans: Vec::new(),
        diary,
        runners: Vec::new(),
        sagas,
        db,
    };
    world.runners = (0..world.rng.in_range(1..=2) as usize)
        .map(|n| world.runner(n))
        .collect();
    for _ in 0..KILLS {
        world.enqueue();
        let verbs = small_or_full(8, 20);
        let before = world.rng.below(verbs / 2);
        (0..before).for_each(|_| world.verb());
        let n = world.rng.below(world.runners.len() as u64) as usize;
        world.runners[n].kill();
        world.runners[n] = world.runner(n);
        world.diary += "\nkill";
        (before..verbs).for_each(|_| world.verb());
    }
    world.judge();
}

impl World {
    fn runner(&self, n: usize) -> Runner {
        self.sagas
            .here
            .runner(&["--state-dir", &format!("state-{n}"), "--alert-after", "off"])
    }

    fn enqueue(&mut self) {
        let first = self.plans.len();
        self.plans
            .extend((first..first + small_or_full(6, 15)).map(|n| Plan::draw(n, &mut self.rng)));
        self.sagas.enqueue(&Vec::from_iter(
            self.plans[first..].iter().map(|plan| plan.job.clone()),
        ));
    }

    /// The run may be in any state but completed, so the store may refuse the verb.
    fn verb(&mut self) {
        let Plan {
            id, job, events, ..
        } = &self.plans[self.rng.below(self.plans.len() as u64) as usize];
        let payload = job["payload"].to_string();
        let args: &[&str] = match self.rng.below(12) {
            0..=1 => &["job", "cancel", id],
            2..=3 => &["job", "retry", id],
            4 => &["job", "reschedule", id, "--delay", "20ms"],
            5 => &["job", "edit", id, &payload],
            6 => &["queue", "pause", "saga"],
            7..=8 => &["queue", "resume", "saga"],
            _ if events.len() == 1 => return,
            _ => return self.sagas.enqueue(&events[..events.len() - 1]),
        };
        let output = self.sagas.here.run(&[args, &["--json"]].concat());
        self.diary += &format!("\n{}: {}", args[..3].join(" "), output.status);
        let is_asked = String::from_utf8_lossy(&output.stdout).contains(r#""asked""#);
        assert!(
            is_asked || matches!(output.status.code(), Some(0 | 4)),
            "{}\n{output:?}",
            self.diary
        );
    }

    /// Lets all jobs end, and returns their records. Only a run that was cancelled gets its events again.
    fn drain(&self) -> Vec<Value> {
        let here = &self.sagas.here;
        here.ok(&["queue", "resume", "saga"]);
        self.sagas.enqueue(&Vec::from_iter(
            self.plans.iter().flat_map(|plan| plan.events.clone()),
        ));
        let (mut jobs, mut retried) = (Vec::new(), Vec::new());
        let ended = poll(PATIENCE, || {
            jobs = here.all_jobs(&[]);
            let is = |id: &str, state| {
                jobs.iter()
                    .any(|job| job["id"] == id && job["state"] == state)
            };
            for plan in self.plans.iter().filter(|plan| is(&plan.id, "cancelled")) {
                here.ok(&["job", "retry", &plan.id]);
                retried.push(plan);
            }
            retried.retain(|plan| !is(&plan.id, "completed"));
            retried
                .iter()
                .for_each(|plan| self.sagas.enqueue(&plan.events));
            let mut ids = self
                .plans
                .iter()
                .flat_map(|plan| plan.follow_ups.iter().chain([&plan.id]));
            ids.all(|id| is(id, "completed")).then_some(())
        });
        assert!(
            ended.is_some(),
            "{}\nnot every run ends:\n{}",
            self.diary,
            here.ok(&["job", "list"])
        );
        jobs
    }

    fn judge(&self) {
        let (jobs, rows) = (
            self.drain(),
            self.db.rows("select run, mark from marks order by n"),
        );
        let marks_of =
            |id: &str| Vec::from_iter(rows.iter().filter(|row| row[0] == id).map(|row| &*row[1]));
        for plan in &self.plans {
            // A list can have a job twice that has moved meanwhile.
            let job = jobs
                .iter()
                .find(|job| job["id"] == *plan.id && job["state"] == "completed");
            let job = job.expect("its record");
            let what = format!("{}\n{}\n{job}", self.diary, plan.job);
            assert_eq!(marks_of(&plan.id), plan.marks, "{what}");
            plan.follow_ups
                .iter()
                .for_each(|id| assert_eq!(marks_of(id).len(), 1, "{id}: {what}"));
            let result = job["result"]
                .as_str()
                .expect(&what)
                .replace(r#""raced""#, "null");
            assert_eq!(result, json!(plan.values).to_string(), "{what}");
        }
    }
}
