//! Random rows and faults: the jobs that run, their states and the rows' results are those of applying the rows in order.
//!
//! A paused queue stands for time: its jobs can start from the moment at which the test resumes it.

use std::collections::BTreeMap;
use std::thread::sleep;
use std::time::Duration;

use super::holds::terms;
use super::{HOLDING, Row, cancel, enqueue, reschedule};
use crate::databases::shop::{PATIENCE, Shop, with};
use crate::databases::waiting::shows;
use hourhand_harness::hourhand::Runner;
use hourhand_harness::random::SeededRng;
use hourhand_harness::seeds::seed;
use hourhand_harness::servers::database::DatabaseKind::{MariaDb, Postgres};
use hourhand_harness::servers::proxy_group::ProxyGroup;
use hourhand_harness::size::small_or_full;
use hourhand_harness::test_store::{StoreKind, on_both_stores};
use hourhand_harness::waiting::poll;

/// A cancel of this age holds.
const PROMISED_AFTER: Duration = Duration::from_millis(3_100);

on_both_stores! {
    the_fleet_agrees_with_a_model_that_applies_the_rows_in_order
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Verb {
    Enqueue,
    Cancel,
    Reschedule,
    Replace,
    /// Enqueues a job whose deadline has passed.
    Expired,
    /// Enqueues another kind with an id that is taken.
    OtherKind,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Fault {
    /// The rows of one transaction fill several batches.
    Bulk,
    /// Enqueues commit after their changes were sent.
    LateCommit,
    /// All runners stop. The one without the setting starts first, and the database is back last.
    Reboot,
    Store,
    Database,
    FrozenDrainers,
}

#[derive(Default)]
struct Model {
    /// The state of each id's job, and the name that it writes.
    jobs: BTreeMap<String, (&'static str, String)>,
    writes: BTreeMap<String, usize>,
    /// The id and the result of each row.
    rows: Vec<(String, &'static str)>,
}

impl Model {
    fn apply(&mut self, id: &str, verb: Verb, is_due: bool, name: &str) {
        let waiting = if is_due { "ready" } else { "scheduled" };
        let (result, state) = match (verb, self.jobs.get(id).map(|job| job.0)) {
            (Verb::OtherKind, _) => ("refused", None),
            (Verb::Enqueue | Verb::Expired, Some(_)) => ("kept", None),
            (Verb::Expired, None) => ("created", None),
            (Verb::Replace, Some("ready" | "scheduled")) => ("replaced", Some(waiting)),
            (Verb::Enqueue | Verb::Replace, _) => ("created", Some(waiting)),
            (_, None) => ("not_found", None),
            (Verb::Cancel, Some("ready" | "scheduled" | "cancelled")) => {
                ("cancelled", Some("cancelled"))
            }
            (Verb::Reschedule, Some("ready" | "scheduled")) => ("rescheduled", Some(waiting)),
            _ => ("too_late", None),
        };
        if let Some(state) = state {
            let name = if matches!(result, "created" | "replaced") {
                name
            } else {
                &self.jobs[id].1
            };
            self.jobs.insert(id.to_owned(), (state, name.to_owned()));
        }
        self.rows.push((id.to_owned(), result));
    }

    fn run_due_jobs(&mut self) {
        for (state, name) in self.jobs.values_mut().filter(|job| job.0 == "ready") {
            *state = "completed";
            self.writes.insert(name.clone(), 1);
        }
    }
}

struct Fleet {
    /// The first has no setting `outbox`.
    runners: Vec<Runner>,
    shop: Shop,
    /// The drainers' way to the database.
    links: ProxyGroup,
    rng: SeededRng,
    model: Model,
    round: u64,
}

impl Fleet {
    fn start(&mut self) {
        self.shop.configure(HOLDING);
        self.runners.push(self.shop.plain_runner());
        self.shop.configure_at(self.links.proxy(0).port(), HOLDING);
        self.runners
            .resize_with(small_or_full(2, 3), || self.shop.runner());
    }

    fn row(&mut self, id: &str, verbs: &[Verb]) -> Row {
        let (verb, is_due) = (
            verbs[self.rng.below(verbs.len() as u64) as usize],
            self.rng.percent(65),
        );
        let (name, delay) = (
            format!("{id}/{}", self.model.rows.len()),
            if is_due { "0s" } else { "10h" },
        );
        self.model.apply(id, verb, is_due, &name);
        let job = with(
            with(self.shop.writing("write", &name), "id", id),
            "delay",
            delay,
        );
        // Each row has a payload of its own, and the order of a refused row isn't known after a fault.
        let job = with(job, "on_conflict", "keep");
        match verb {
            Verb::Enqueue => enqueue(job),
            Verb::Replace => enqueue(with(job, "on_conflict", "replace")),
            Verb::Expired => enqueue(with(
                with(job, "delay", "0s"),
                "deadline",
                "2020-01-01T00:00:00Z",
            )),
            Verb::OtherKind => enqueue(with(with(job, "kind", "order_mail"), "queue", "write")),
            Verb::Cancel => cancel(id),
            Verb::Reschedule => reschedule(id, delay),
        }
    }

    /// A third of their ids are those of the round before.
    fn rows(&mut self, verbs: &[Verb]) -> Vec<Row> {
        let ids = small_or_full(12, 60);
        let row = |_| {
            let id = self.round * ids + self.rng.below(ids * 3 / 2);
            let steps: &[&[Verb]] = match self.rng.below(10) {
                0 => &[&[Verb::Expired], &[Verb::Enqueue]],
                1 => &[&[Verb::Enqueue], &[Verb::OtherKind]],
                _ => &[verbs],
            };
            Vec::from_iter(
                steps
                    .iter()
                    .map(|verbs| self.row(&format!("job-{id}"), verbs)),
            )
        };
        (0..ids * 3).flat_map(row).collect()
    }

    fn play(&mut self, fault: Fault) {
        use Verb::{Cancel, Enqueue, Replace, Reschedule};
        match fault {
            Fault::Bulk => {
                let mut rows = self.rows(&[Enqueue, Reschedule]);
                let count = self.rng.in_range(1_000..=small_or_full(1_000, 2_500));
                rows.extend((0..count).map(|n| self.row(&format!("none-{n}"), &[Cancel])));
                rows.extend(self.rows(&[Enqueue, Cancel, Reschedule]));
                self.shop.insert(&rows);
            }
            Fault::LateCommit => {
                let ids: Vec<_> = (0..10)
                    .map(|n| format!("late-{}-{n}", self.round))
                    .collect();
                let (mut late, rows) = (
                    self.shop.writer(),
                    Vec::from_iter(ids.iter().map(|id| self.row(id, &[Enqueue]))),
                );
                late.run(&format!("begin; {}", self.shop.insertion(&rows)));
                let mut rows = self.rows(&[Enqueue, Cancel, Reschedule, Replace]);
                rows.extend(
                    ids[2..]
                        .iter()
                        .map(|id| self.row(id, &[Cancel, Reschedule])),
                );
                self.shop.send(&rows);
                late.run("commit;");
            }
            _ => {
                self.shop.here.ok(&["queue", "pause", "write"]);
                let stored = self.rows(&[Enqueue, Enqueue, Reschedule, Replace]);
                self.shop.send(&stored);
                let rows = self.rows(&[Enqueue, Cancel, Reschedule, Replace]);
                self.outage(fault, &rows);
            }
        }
    }

    /// During the outage, the rows are committed, and then the stored jobs fall due.
    fn outage(&mut self, fault: Fault, rows: &[Row]) {
        match fault {
            Fault::Reboot => self.runners.drain(..).for_each(|mut runner| runner.kill()),
            // Only so can the test resume the queue.
            Fault::Store => self
                .runners
                .iter()
                .for_each(|runner| self.shop.here.freeze(runner)),
            Fault::FrozenDrainers => self.runners[1..]
                .iter()
                .for_each(|runner| self.shop.here.freeze(runner)),
            _ => {}
        }
        if matches!(fault, Fault::Reboot | Fault::Database) {
            self.links.proxy(0).refuse(true);
            self.links.proxy(0).reset_all();
        }
        self.shop.insert(rows);
        if fault != Fault::Reboot {
            sleep(PROMISED_AFTER);
        }
        self.shop.here.ok(&["queue", "resume", "write"]);
        if fault == Fault::Reboot {
            self.start();
        } else if fault == Fault::Store {
            self.shop.store.begin_outage();
            self.runners
                .iter()
                .for_each(|runner| runner.signal(libc::SIGCONT));
        }
        sleep(Duration::from_millis(
            self.rng.in_range(200..=small_or_full(500, 3_000)),
        ));
        if fault == Fault::Store {
            self.shop.store.end_outage();
        }
        self.links.proxy(0).refuse(false);
        self.runners
            .iter()
            .for_each(|runner| runner.signal(libc::SIGCONT));
    }

    /// Compares all jobs, and the rows from this one on.
    fn compare(&mut self, first_row: usize) {
        self.model.run_due_jobs();
        let Self { shop, model, .. } = self;
        shop.drained();
        let mut wrong = Vec::new();
        poll(PATIENCE, || {
            let (jobs, writes) = (shop.jobs(), shop.all_writes());
            assert_eq!(
                writes.keys().find(|name| !model.writes.contains_key(*name)),
                None,
                "it must not run"
            );
            let differ = model
                .jobs
                .iter()
                .filter(|(id, it)| jobs.get(*id).is_none_or(|job| job["state"] != it.0));
            wrong = differ
                .map(|(id, it)| format!("{it:?}, but {:?}", jobs.get(id)))
                .collect();
            wrong.is_empty().then_some(())
        });
        assert_eq!((wrong.first(), &shop.all_writes()), (None, &model.writes));
        let results = shop
            .db
            .rows("select case state when 2 then 'refused' else result end from hourhand_outbox order by seq")
            .concat();
        for (place, (id, expected)) in model.rows.iter().enumerate().skip(first_row) {
            let is_right = match (&*results[place], *expected) {
                ("superseded", _) => model.rows[place + 1..].iter().any(|(later, _)| later == id),
                // A batch that an outage has interrupted finds its own job.
                ("created", "replaced") => true,
                (got, expected) => got == expected,
            };
            assert!(
                is_right,
                "row {place} of {id} is {}, not {expected}",
                results[place]
            );
        }
    }
}

fn the_fleet_agrees_with_a_model_that_applies_the_rows_in_order(store: StoreKind) {
    use Fault::{Bulk, Database, FrozenDrainers, LateCommit, Reboot, Store};
    let all = [LateCommit, Store, Reboot, Bulk, Database, FrozenDrainers];
    let (kind, few) = if store == StoreKind::Redis {
        (Postgres, &all[..3])
    } else {
        (MariaDb, &all[3..])
    };
    for kind in small_or_full(vec![kind], vec![Postgres, MariaDb]) {
        let (shop, mut rng) = (
            Shop::with_outbox(store, kind.start()),
            SeededRng::new(seed()),
        );
        let many = all
            .into_iter()
            .chain((0..14).map(|_| all[rng.below(6) as usize]))
            .collect();
        let links = ProxyGroup::to(shop.db.port(), 1);
        let mut fleet = Fleet {
            runners: Vec::new(),
            shop,
            links,
            rng,
            model: Model::default(),
            round: 0,
        };
        fleet.start();
        shows(&["write"], || terms(&fleet.shop));
        for fault in small_or_full(few.to_vec(), many) {
            println!("round {}: {fault:?}", fleet.round);
            let first_row = fleet.model.rows.len();
            fleet.play(fault);
            fleet.compare(first_row);
            fleet.round += 1;
        }
    }
}
