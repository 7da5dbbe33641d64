//! A job writes once, whatever becomes of its runner or its connection.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::thread::sleep;
use std::time::Duration;

use serde_json::{Value, json};

use super::shop::{ALL, SAT_OUT, Shop, add, events, fail, failure, job, on_pairs, result, with};
use hourhand_harness::random::SeededRng;
use hourhand_harness::seeds::seed;
use hourhand_harness::servers::database::DatabaseKind::{
    self, MariaDb, PgBouncer, Postgres, Sqlite,
};
use hourhand_harness::servers::proxy::RequestAction;
use hourhand_harness::servers::proxy_group::ProxyGroup;
use hourhand_harness::size::small_or_full;
use hourhand_harness::waiting::eventually;

/// Whether a request commits. In PostgreSQL that may be a named statement, but it is sent together with the outcome.
fn is_commit(kind: DatabaseKind, piece: &[u8]) -> bool {
    let wanted: &[u8] = if kind == MariaDb {
        b"commit"
    } else {
        b"taken_ms"
    };
    piece
        .split(|byte| !byte.is_ascii_alphabetic() && *byte != b'_')
        .any(|word| word.eq_ignore_ascii_case(wanted))
}

#[test]
fn each_job_writes_once_while_runners_are_killed_and_answers_to_commits_are_lost() {
    let (count, kills): (usize, usize) = small_or_full((75, 3), (5_000, 30));
    on_pairs(&ALL, |kind, store| {
        let mut rng = SeededRng::new(seed());
        let shop = Shop::new(store, kind.start());
        let rows: Vec<String> = (0..count).map(|row| format!("({row}, 0, 0)")).collect();
        shop.db.sql(&format!(
            "delete from counters; insert into counters values {};",
            rows.join(", ")
        ));
        let links = (kind != Sqlite).then(|| ProxyGroup::to(shop.db.port(), 1));
        let commits = Arc::new(AtomicUsize::new(0));
        if let Some(links) = &links {
            let (mut rng, commits) = (rng.fork(), Arc::clone(&commits));
            links.proxy(0).filter_requests(move |piece| {
                let is_commit = is_commit(kind, piece);
                commits.fetch_add(is_commit.into(), SeqCst);
                if is_commit && rng.percent(10) {
                    RequestAction::LoseReply
                } else {
                    RequestAction::Forward
                }
            });
            shop.configure_at(links.proxy(0).port(), "connections = 4");
        }
        let parent = |row: usize| {
            let text = "update counters set n = n + 1, attempt = $1 where id = $2";
            let steps = [
                shop.bound(text, json!([{"job": "attempt"}, row])),
                json!({"do": "sleep", "ms": rng.in_range(0..=small_or_full(10, 2))}),
                shop.child(&format!("child-{row}")),
            ];
            with(
                job("write", &format!("parent-{row}"), &steps),
                "max_attempts",
                100,
            )
        };
        let parents: Vec<Value> = (0..count).map(parent).collect();

        let mut runners = vec![shop.runner(), shop.runner()];
        let written = || shop.db.number("select sum(n) from counters") as usize;
        let size = count.div_ceil(kills);
        for (number, round) in parents.chunks(size).enumerate() {
            shop.enqueue(round);
            eventually("jobs of this round write", || {
                (written() > number * size).then_some(())
            });
            sleep(Duration::from_millis(
                rng.in_range(0..=small_or_full(20, 300)),
            ));
            runners.swap_remove(rng.below(2) as usize).kill();
            runners.push(shop.runner());
        }
        // A crash uses the only attempt of a child, and three in a row end a parent.
        let mut jobs = shop.ended();
        let dead: Vec<&Value> = jobs.values().filter(|job| job["state"] == "dead").collect();
        for job in &dead {
            assert_eq!(job["error"]["reason"], "lost", "{job:#}");
        }
        let reclaimed = jobs
            .values()
            .filter(|job| !events(job, "reclaimed").is_empty())
            .count();
        let lost = links.as_ref().map(|links| links.proxy(0).lost());
        println!(
            "{reclaimed} jobs reclaimed, {} dead letters, answers lost: {lost:?}",
            dead.len()
        );

        if !dead.is_empty() {
            shop.here.ok(&["dead", "retry", "--all"]);
            jobs = shop.ended();
        }

        assert_eq!(shop.db.sql("select id, n from counters where n <> 1"), "");
        let writes = shop.all_writes();
        assert_eq!(writes.iter().find(|(_, times)| **times != 1), None);
        assert_eq!((writes.len(), jobs.len()), (count, 2 * count));
        let mut children = BTreeSet::new();
        for row in shop.db.rows("select id, attempt from counters") {
            let parent = &jobs[&format!("parent-{}", row[0])];
            let said = result(parent);
            assert_eq!(
                said["attempt"].to_string(),
                row[1],
                "the result of another attempt: {parent:#}"
            );
            assert_eq!(events(parent, "retry").len(), 0, "{parent:#}");
            let child = &jobs[said["steps"][2].as_str().unwrap()];
            assert_eq!(child["state"], "completed", "{child:#}");
            children.insert(child["id"].as_str());
        }
        assert_eq!(children.len(), count);
        assert!(
            links.is_none() || commits.load(SeqCst) >= 2 * count,
            "the proxy has missed commits"
        );
    });
}

#[test]
fn the_attempt_that_commits_decides_the_result() {
    on_pairs(&[MariaDb, Postgres], |kind, store| {
        let mut shop = Shop::new(store, kind.start());
        a_frozen_runner_loses_its_transaction(&shop);
        if kind != Sqlite {
            a_late_commit_of_a_lost_runner_counts(&shop);
        }
        a_job_that_has_committed_is_no_dead_letter(&mut shop);
    });
}

/// Asserts that the job has written once, in the attempt of its result. Returns that attempt.
#[track_caller]
fn attempt_that_wrote(shop: &Shop, id: &str) -> String {
    let attempt = result(&shop.here.job(id))["attempt"].to_string();
    assert_eq!(
        shop.db
            .sql(&format!("select attempt from writes where job = '{id}'")),
        attempt
    );
    attempt
}

fn a_frozen_runner_loses_its_transaction(shop: &Shop) {
    shop.configure(&format!("idle_timeout = '{SAT_OUT}'"));
    let steps = [
        add(1),
        shop.write(),
        with(shop.gates.step("frozen"), "attempts", [1]),
    ];
    shop.enqueue(&[with(job("write", "frozen", &steps), "max_attempts", 100)]);
    let mut first = shop.here.runner(&["--lease", SAT_OUT]);
    shop.gates.wait_for("frozen", 1);
    shop.here.freeze(&first);
    let _second = shop.runner();
    if shop.db.kind == Sqlite {
        // A file has no server that could take the lock from a frozen process.
        let is_reclaimed = || !events(&shop.here.job("frozen"), "reclaimed").is_empty();
        eventually("the job is reclaimed", || is_reclaimed().then_some(()));
    } else {
        shop.here.job_in("frozen", "completed");
    }
    shop.gates.open("frozen");
    first.signal(libc::SIGCONT);
    shop.here.job_in("frozen", "completed");
    first.stop();
    assert_ne!(attempt_that_wrote(shop, "frozen"), "1");
    assert_eq!(shop.db.number("select n from counters where id = 1"), 1);
}

/// A runner also commits when it checks the database. In MariaDB both commits have the same text, so the job's is known only
/// by the outcome that precedes it on its connection. The `x'` excludes the check's `set outcome = null`.
fn hold_commit_of_job(kind: DatabaseKind, piece: &[u8]) -> RequestAction {
    let stores_outcome = String::from_utf8_lossy(piece).contains("set outcome = x'");
    match kind {
        MariaDb if stores_outcome => RequestAction::HoldNext,
        Postgres | PgBouncer if is_commit(kind, piece) => RequestAction::Hold,
        _ => RequestAction::Forward,
    }
}

/// The commit is still in the network when the next attempt begins.
fn a_late_commit_of_a_lost_runner_counts(shop: &Shop) {
    let links = ProxyGroup::to(shop.db.port(), 1);
    let proxy = links.proxy(0);
    shop.configure_at(proxy.port(), "");
    let steps = [
        shop.write(),
        shop.child("child-of-late"),
        shop.gates.step("late"),
    ];
    shop.enqueue(&[with(job("write", "late", &steps), "max_attempts", 2)]);
    let mut first = shop.runner();
    shop.gates.wait_for("late", 1);
    let kind = shop.db.kind;
    proxy.filter_requests(move |piece| hold_commit_of_job(kind, piece));
    shop.gates.open("late");
    eventually("the commit is sent", || proxy.holds().then_some(()));
    first.kill();

    shop.configure("");
    let _second = shop.runner();
    let waiting = shop.pick(
        "select count(*) from pg_locks where not granted",
        "select variable_value from information_schema.global_status where variable_name = 'INNODB_ROW_LOCK_CURRENT_WAITS'",
        "",
    );
    eventually("the next attempt waits", || {
        (shop.db.number(waiting) > 0).then_some(())
    });
    proxy.hold(false, false);
    shop.ended();
    assert_eq!(attempt_that_wrote(shop, "late"), "1");
    assert_eq!(shop.writes("child-of-late"), 1);
}

/// Three crashes in a row make a dead letter, but not if the third comes after the commit.
fn a_job_that_has_committed_is_no_dead_letter(shop: &mut Shop) {
    shop.configure("");
    let steps = [
        shop.write(),
        shop.child("child-of-fatal"),
        shop.gates.step("fatal"),
    ];
    shop.enqueue(&[with(job("write", "fatal", &steps), "max_attempts", 100)]);
    for crash in 1..=2 {
        let _killed = shop.runner();
        shop.gates.wait_for("fatal", crash);
    }
    let runner = shop.runner();
    shop.gates.wait_for("fatal", 3);
    shop.crash_after_commit(runner, "fatal");
    let _runner = shop.runner();
    assert_eq!(shop.ended()["fatal"]["state"], "completed");
    assert_eq!(attempt_that_wrote(shop, "fatal"), "3");
    assert_eq!(
        (shop.writes("child-of-fatal"), shop.gates.arrivals("fatal")),
        (1, 3)
    );
}

#[test]
fn a_receipt_decides_what_a_second_run_does() {
    on_pairs(&[PgBouncer, MariaDb], |kind, store| {
        let mut shop = Shop::new(store, kind.start());
        let forgeries = [
            ("null", "null"),
            ("empty", "''"),
            ("text", "'done'"),
            ("cut", "substr(outcome, 1, 9)"),
        ];
        let mut jobs = forgeries
            .map(|(id, _)| job("write", id, &[shop.write()]))
            .to_vec();
        jobs.push(job("write", "intact", &[shop.write()]));
        jobs.push(job(
            "write",
            "parent",
            &[shop.write(), json!({"do": "enqueue", "kind": "read"})],
        ));
        shop.enqueue(
            &jobs
                .into_iter()
                .map(|job| with(job, "max_attempts", 5))
                .collect::<Vec<_>>(),
        );
        shop.grant("write", "'read'");
        let first = shop.run_and_forget();
        for (id, outcome) in forgeries {
            let receipt = format!("job like '%/write/{id}'");
            assert_eq!(
                shop.db.number(&format!(
                    "select count(*) from hourhand_receipts where {receipt}"
                )),
                1
            );
            shop.db.sql(&format!(
                "update hourhand_receipts set outcome = {outcome} where {receipt}"
            ));
        }
        // The receipt of `parent` now asks for a job that the manifest doesn't allow.
        shop.grant("write", "'write'");
        let runner = shop.runner();
        let second = shop.ended();
        assert_eq!(result(&second["intact"]), result(&first["intact"]));
        for id in ["null", "empty", "text", "cut", "parent"] {
            assert!(failure(&second[id]).contains("receipt"), "{:#}", second[id]);
        }
        assert_eq!(second.len(), 6, "no child: {second:#?}");
        assert_eq!(shop.all_writes().into_values().collect::<Vec<_>>(), [1; 6]);
        drop(runner);

        // Without receipts, an attempt is still one transaction, but counts at least once.
        shop.configure("receipts = false");
        shop.db.sql("drop table hourhand_receipts");
        shop.enqueue(&[
            job("write", "twice", &[shop.write()]),
            job("write", "never", &[shop.write(), fail()]),
        ]);
        shop.run_and_forget();
        let _runner = shop.runner();
        shop.ended();
        assert_eq!((shop.writes("twice"), shop.writes("never")), (2, 0));
    });
}
