//! Each committed row becomes one job, whatever happens to runners and the store. The application never waits for them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::thread::{scope, sleep};
use std::time::Duration;

use hourhand_core::clock::monotonic;
use serde_json::Value;

use super::{OUTBOX, SENT, Writer, cancel, enqueue, order};
use crate::databases::shop::{PATIENCE, Shop, events, with};
use hourhand_harness::hourhand::Runner;
use hourhand_harness::random::SeededRng;
use hourhand_harness::seeds::seed;
use hourhand_harness::servers::database::DatabaseKind::{
    self, MariaDb, PgBouncer, Postgres, Sqlite,
};
use hourhand_harness::servers::proxy::RequestAction;
use hourhand_harness::servers::proxy_group::ProxyGroup;
use hourhand_harness::size::small_or_full;
use hourhand_harness::test_store::{StoreKind, TestStore};
use hourhand_harness::waiting::{eventually, eventually_within};

const WRITERS: usize = 8;

macro_rules! on {
    ($($name:ident: $kind:ident $($store:ident)+,)+) => {
        mod each_committed_row_becomes_one_job {
            $(#[test]
            fn $name() {
                // The second store only at full size.
                for store in [$(super::StoreKind::$store),+].into_iter().take(super::small_or_full(1, 2)) {
                    super::each_committed_row_becomes_one_job(super::$kind, store);
                }
            })+
        }
    };
}

on! {
    postgres: Postgres Redis Sqlite,
    mariadb: MariaDb Sqlite Redis,
    pgbouncer: PgBouncer Redis,
    sqlite: Sqlite Sqlite,
}

/// With the usual lease: a backup brings back the jobs of runners that are long gone, and those wait for its end.
fn runner(shop: &Shop) -> Runner {
    shop.here.runner(&[])
}

/// Writers and runners at work.
struct Work {
    shop: Shop,
    rng: SeededRng,
    writers: Vec<Writer>,
    runners: Vec<Runner>,
    /// The rows so far, also those that were rolled back.
    inserted: usize,
    /// The names that the jobs of committed rows write.
    committed: BTreeSet<String>,
}

impl Work {
    /// One writer's next transaction. Its jobs have no id, a plain one, or one that doesn't prevent a second job.
    fn transaction(&mut self, rows: usize) -> String {
        let names: Vec<String> = (self.inserted..self.inserted + rows)
            .map(|n| format!("row-{n}"))
            .collect();
        self.inserted += rows;
        let row = |name: &String| {
            let job = with(self.shop.writing("write", name), "max_attempts", 100);
            enqueue(match self.rng.below(5) {
                0 => with(job, "id", Value::Null),
                1 => with(job, "on_conflict", "replace"),
                2 => with(job, "on_conflict", "reject"),
                3 => with(job, "id_until", "ended"),
                _ => job,
            })
        };
        let rows: Vec<_> = names.iter().map(row).collect();
        let end = if self.rng.percent(10) {
            "rollback"
        } else {
            "commit"
        };
        if end == "commit" {
            self.committed.extend(names);
        }
        format!("begin; {} {end};", self.shop.insertion(&rows))
    }

    /// All writers insert their share. Meanwhile a runner is killed and replaced, after `event`.
    fn round(&mut self, event: impl FnOnce(&mut TestStore, &mut Vec<Runner>)) {
        let (transactions, rows) = small_or_full((2, 2), (25, 5));
        let mut share = || {
            (0..transactions)
                .map(|_| self.transaction(rows))
                .collect::<Vec<_>>()
        };
        let shares = [(); WRITERS].map(|()| share());
        let pause_ms = small_or_full(150, 80);
        scope(|scope| {
            for (writer, share) in self.writers.iter_mut().zip(shares) {
                let mut rng = self.rng.fork();
                scope.spawn(move || {
                    for transaction in share {
                        writer.run(&transaction);
                        sleep(Duration::from_millis(rng.in_range(0..=pause_ms)));
                    }
                });
            }
            sleep(Duration::from_millis(
                self.rng.in_range(0..=transactions * pause_ms / 2),
            ));
            event(&mut self.shop.store, &mut self.runners);
            if !self.runners.is_empty() {
                self.runners.swap_remove(self.rng.below(2) as usize).kill();
            }
            self.runners.resize_with(2, || runner(&self.shop));
        });
    }

    /// Waits for all jobs. Each committed row has one, which has completed and written once. Returns them by name.
    #[track_caller]
    fn settled(&self) -> BTreeMap<String, Value> {
        let shop = &self.shop;
        // No row waits between a loss of data and the moment at which a runner notices it.
        shop.send(&[cancel("no-job")]);
        let mut jobs = shop.ended();
        // Three crashes in a row end a job.
        if jobs.values().any(|job| job["error"]["reason"] == "lost") {
            shop.here.ok(&["dead", "retry", "--all"]);
            jobs = shop.ended();
        }
        let mut named = BTreeMap::new();
        for job in jobs.into_values() {
            let payload: Value = serde_json::from_str(job["payload"].as_str().unwrap()).unwrap();
            let name = payload["steps"][0]["params"][0]
                .as_str()
                .unwrap()
                .to_owned();
            assert!(
                self.committed.contains(&name),
                "a job of no committed row: {job:#}"
            );
            assert!(
                job["state"] == "completed" && events(&job, "completed").len() == 1,
                "{job:#}"
            );
            assert_eq!(named.insert(name, job), None, "a second job");
        }
        assert_eq!(
            self.committed
                .iter()
                .find(|name| !named.contains_key(*name)),
            None,
            "a row without a job"
        );
        let writes = shop.all_writes();
        assert_eq!(writes.iter().find(|(_, times)| **times != 1), None);
        assert_eq!(writes.len(), self.committed.len());
        named
    }
}

fn each_committed_row_becomes_one_job(kind: DatabaseKind, store: StoreKind) {
    let [late_by, lost] = small_or_full([0, 0], [30, 10]).map(Duration::from_secs);
    let shop = Shop::with_outbox(store, kind.start());
    if let TestStore::Redis(server) = &shop.store {
        // The backup copies its files.
        server.ask(&["CONFIG", "SET", "auto-aof-rewrite-percentage", "0"]);
    }
    let (writers, runners) = (
        [(); WRITERS].map(|()| shop.writer()),
        vec![runner(&shop), runner(&shop)],
    );
    let (rng, committed) = (SeededRng::new(seed()), BTreeSet::new());
    let mut work = Work {
        shop,
        rng,
        writers: writers.into(),
        runners,
        inserted: 0,
        committed,
    };

    // The late row has the lowest seq. A SQLite file has one writer at a time, so there it is inserted when it commits.
    let late_row = work
        .shop
        .insertion(&[enqueue(work.shop.writing("write", "late"))]);
    let (mut late, began) = (work.shop.writer(), monotonic());
    late.run(&format!(
        "begin; {}",
        if kind == Sqlite { "" } else { &late_row }
    ));
    (0..small_or_full(0, 8)).for_each(|_| work.round(|_, _| ()));
    work.shop
        .insert(&[enqueue(r#"{"kind": "write", "dealy": "1m"}"#)]);
    (0..small_or_full(1, 8)).for_each(|_| work.round(|_, _| ()));
    let safe = work.settled();
    assert_eq!(
        work.shop.here.json(&["queue", "show", "write"])["enqueued_total"],
        safe.len()
    );

    let mut backup = None;
    work.round(|store, _| backup = Some((store.backup(), monotonic())));
    let (backup, backed_up) = backup.unwrap();
    sleep(late_by.saturating_sub(began.elapsed()));
    late.run(&format!(
        "{} commit;",
        if kind == Sqlite { &late_row } else { "" }
    ));
    work.committed.insert("late".to_owned());
    (0..small_or_full(0, 2)).for_each(|_| work.round(|_, _| ()));
    eventually_within("the late job writes", PATIENCE * 5, || {
        (work.shop.writes("late") > 0).then_some(())
    });
    sleep(lost.saturating_sub(backed_up.elapsed()));
    work.round(|test_store, runners| {
        if store == StoreKind::Sqlite {
            runners.clear();
        }
        test_store.restore(&backup);
    });

    let jobs = work.settled();
    println!(
        "{} rows inserted, {} committed, {} before the backup",
        work.inserted,
        jobs.len(),
        safe.len()
    );
    for (name, job) in &safe {
        assert_eq!(jobs[name], *job, "the store had not lost this job");
    }
    let refusals: Vec<String> = work.shop.refusals().into_values().collect();
    assert!(
        refusals.len() == 1 && refusals[0].contains("dealy"),
        "{refusals:?}"
    );
    work.shop.assert_no_writer_has_waited();
}

/// A proxy stops each request of the runner until the application has inserted a row. So the application meets every lock that
/// the runner holds between two requests: while it drains, refuses a row, sends rows again, and deletes sent ones.
#[test]
fn the_application_inserts_between_any_two_statements_of_a_runner() {
    for kind in [Postgres, MariaDb] {
        let shop = Shop::with_outbox(StoreKind::Redis, kind.start());
        let links = ProxyGroup::to(shop.db.port(), 1);
        let outcomes = Arc::new(Mutex::new(Vec::new()));
        let (mut writer, seen) = (shop.writer(), Arc::clone(&outcomes));
        let insert = format!(
            "begin; {} rollback;",
            shop.insertion(&[enqueue(order("rolled-back"))])
        );
        links.proxy(0).filter_requests(move |_| {
            seen.lock().unwrap().push(writer.tries(&insert));
            RequestAction::Forward
        });
        shop.configure_at(links.proxy(0).port(), OUTBOX);
        let runner = shop.runner();
        shop.send(&[
            enqueue(order("a")),
            enqueue("{"),
            cancel("a"),
            enqueue(order("b")),
        ]);
        shop.store.wipe();
        eventually("the rows are sent again", || {
            shop.jobs().contains_key("b").then_some(())
        });
        shop.drained();
        drop(runner);
        shop.configure_at(
            links.proxy(0).port(),
            "outbox = { kinds = ['order_*'], keep = '1s' }",
        );
        let _runner = shop.runner();
        let are_gone = || {
            shop.db.number(&format!(
                "select count(*) from hourhand_outbox where state <= {SENT}"
            )) == 0
        };
        eventually("sent rows are deleted", || are_gone().then_some(()));

        let outcomes = outcomes.lock().unwrap().clone();
        assert!(
            outcomes.len() > 5 && !outcomes.contains(&false),
            "{outcomes:?}"
        );
        shop.assert_no_writer_has_waited();
        assert_eq!(shop.jobs().into_keys().collect::<Vec<_>>(), ["a", "b"]);
    }
}
