//! Each way in which a job can run again or be copied, and whether it then writes again.
//!
//! `replays` and `testing` show that shadows, replays and tests of handlers never write.

use std::collections::BTreeMap;

use serde_json::json;

use super::shop::{SAT_OUT, Shop, events, fail, job, result, with};
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::servers::database::DatabaseKind;
use hourhand_harness::test_store::{StoreKind, on_both_stores, on_one_store};
use hourhand_harness::waiting::eventually;

on_both_stores! {
    further_attempts_write_once
    the_last_job_of_a_restored_batch_writes_once_although_its_counts_differ
    jobs_whose_end_the_store_has_lost_write_again_only_if_they_are_new
    a_retry_of_a_completed_job_writes_once_more
    a_job_whose_id_a_newer_one_has_taken_follows_the_same_rules
}

on_one_store! {
    Redis:
        times_of_a_schedule_write_once;
    Sqlite:
        old_receipts_go_unless_their_job_may_run_again
        an_overtaken_attempt_leaves_the_receipt;
}

fn open(store: StoreKind) -> Shop {
    Shop::new(store, DatabaseKind::Sqlite.start())
}

#[track_caller]
fn assert_writes(shop: &Shop, expected: &[(&str, usize)]) {
    let expected: BTreeMap<_, _> = expected
        .iter()
        .map(|(name, times)| ((*name).to_owned(), *times))
        .collect();
    assert_eq!(shop.all_writes(), expected);
}

fn further_attempts_write_once(store: StoreKind) {
    let mut shop = open(store);
    let gated = |shop: &Shop, id: &str, attempts: u32| {
        let steps = [
            shop.write(),
            shop.child(&format!("child-of-{id}")),
            shop.gates.step(id),
        ];
        shop.enqueue(&[with(job("write", id, &steps), "max_attempts", attempts)]);
        shop.gates.wait_for(id, 1);
    };
    let mut runner = shop.here.runner(&["--lease", "5m", "--grace", "0"]);
    shop.enqueue(&[
        with(
            job(
                "write",
                "retried",
                &[shop.write(), with(fail(), "attempts", [1, 2])],
            ),
            "max_attempts",
            3,
        ),
        job(
            "write",
            "snoozed",
            &[
                shop.write(),
                json!({"do": "snooze", "ms": 1_000, "until_ms": 1_000}),
            ],
        ),
        job(
            "write",
            "asleep",
            &[shop.write(), json!({"do": "snooze", "ms": 3_600_000})],
        ),
    ]);
    eventually("the job snoozes", || {
        events(&shop.here.job("asleep"), "snoozed")
            .first()
            .map(drop)
    });
    shop.here.ok(&["job", "cancel", "asleep"]);
    shop.ended();

    gated(&shop, "released", 1);
    runner.stop();
    shop.gates.open("released");
    let runner = shop.runner();
    assert_eq!(events(&shop.ended()["released"], "released").len(), 1);

    gated(&shop, "crashed", 2);
    drop(runner);
    shop.gates.open("crashed");
    let runner = shop.runner();
    shop.ended();

    gated(&shop, "reclaimed", 2);
    shop.crash_after_commit(runner, "reclaimed");
    let runner = shop.runner();
    shop.ended();

    gated(&shop, "last", 1);
    shop.crash_after_commit(runner, "last");
    let _runner = shop.runner();

    let (jobs, mut writes) = (shop.ended(), shop.all_writes());
    for (id, attempt, runs) in [
        ("released", 1, 2),
        ("crashed", 2, 2),
        ("reclaimed", 1, 1),
        ("last", 1, 1),
    ] {
        assert_eq!(
            (&result(&jobs[id])["attempt"], shop.gates.arrivals(id)),
            (&json!(attempt), runs),
            "{id}"
        );
        assert_eq!(
            [id, &format!("child-of-{id}")].map(|name| writes.remove(name)),
            [Some(1); 2],
            "{id}"
        );
    }
    assert_eq!(
        writes,
        BTreeMap::from([("retried".to_owned(), 1), ("snoozed".to_owned(), 1)])
    );
}

fn jobs_whose_end_the_store_has_lost_write_again_only_if_they_are_new(store: StoreKind) {
    let mut shop = open(store);
    let ids = [
        "cancelled",
        "rescheduled",
        "unedited",
        "edited",
        "replaced",
        "enqueued",
        "spooled",
    ];
    let [same, other] = [
        json!([shop.write()]),
        json!([shop.write(), {"do": "sleep", "ms": 0}]),
    ]
    .map(|steps| json!({"steps": steps}).to_string());
    let child = [shop.write_as("child"), shop.child("grandchild")];
    let child = json!({"do": "enqueue", "kind": "write", "payload": {"steps": child}});
    let mut jobs = ids.map(|id| job("write", id, &[shop.write()])).to_vec();
    jobs.push(job("write", "parent", &[shop.write(), child]));
    jobs.push(job(
        "write",
        "without-statement",
        &[shop.child("only-child")],
    ));
    shop.enqueue(&jobs);
    let first = shop.run_and_forget();

    // A copy of the waiting jobs, in the other kind of store.
    let target = if store == StoreKind::Redis {
        StoreKind::Sqlite
    } else {
        StoreKind::Redis
    }
    .start();
    shop.here.ok(&[
        "store",
        "copy",
        "--from",
        &shop.store.url(),
        "--to",
        &target.url(),
    ]);
    let until_idle = |here: &Hourhand, flags: &[&str]| {
        assert!(
            here.runner_unready(&[&["--until-idle"], flags].concat())
                .wait()
                .success()
        );
    };
    until_idle(&shop.here, &["--store", &target.url()]);
    let copies = shop.here.all_jobs(&["--store", &target.url()]);
    assert_eq!(copies.len(), first.len());
    for copy in &copies {
        assert_eq!(result(copy), result(&first[copy["id"].as_str().unwrap()]));
    }
    assert_eq!(shop.all_writes().into_values().collect::<Vec<_>>(), [1; 11]);

    let here = &shop.here;
    here.ok(&["store", "reopen"]);
    here.ok(&["job", "cancel", "cancelled"]);
    here.ok(&["job", "retry", "cancelled"]);
    here.ok(&["job", "reschedule", "rescheduled", "--delay", "10ms"]);
    here.ok(&["job", "edit", "unedited", &same]);
    here.ok(&["job", "edit", "edited", &other]);
    here.ok(&[
        "enqueue",
        "write",
        &same,
        "--id",
        "replaced",
        "--on-conflict",
        "replace",
    ]);
    here.ok(&["job", "delete", "enqueued", "spooled"]);
    here.ok(&["enqueue", "write", &same, "--id", "enqueued"]);
    shop.store.begin_outage();
    let spooled = here.json(&["enqueue", "write", &same, "--id", "spooled", "--spool"]);
    assert_eq!(spooled["result"], "spooled");
    shop.store.end_outage();
    here.ok(&["spool", "drain"]);
    until_idle(here, &[]);
    let second = shop.jobs();
    assert!(
        second.keys().eq(first.keys()),
        "the same children: {second:#?}"
    );
    assert!(
        second.values().all(|job| job["state"] == "completed"),
        "{second:#?}"
    );

    here.ok(&[
        "enqueue",
        "write",
        &same,
        "--id",
        "parent",
        "--namespace",
        "other",
    ]);
    assert_eq!(shop.writes("parent"), 1);
    until_idle(here, &["--namespace", "other"]);
    let once = [
        "child",
        "grandchild",
        "only-child",
        "cancelled",
        "rescheduled",
        "unedited",
    ]
    .map(|name| (name, 1));
    let twice = ["edited", "replaced", "enqueued", "spooled", "parent"].map(|name| (name, 2));
    assert_writes(&shop, &[&once[..], &twice].concat());
}

fn the_last_job_of_a_restored_batch_writes_once_although_its_counts_differ(store: StoreKind) {
    let mut shop = open(store);
    shop.here
        .manifest("last", "[allow]\nsql = { shop = 'write' }");
    std::fs::write(
        shop.here.handlers().join("last.sql"),
        "insert into writes values ('last', :dead)",
    )
    .unwrap();
    let needs_a_table = json!({"steps": [super::shop::sql("select * from later")]}).to_string();
    shop.here.ok(&[
        "enqueue",
        "write",
        &needs_a_table,
        "--batch",
        "b",
        "--then",
        "last",
    ]);
    shop.run_and_forget();
    shop.db.sql("create table later (a)");
    let _runner = shop.runner();
    assert!(shop.ended().values().all(|job| job["state"] == "completed"));
    assert_eq!(shop.db.sql("select * from writes"), "last\t1");
}

/// The store goes back to before the jobs of these times were enqueued. So they get another time of enqueue.
fn times_of_a_schedule_write_once(store: StoreKind) {
    let mut shop = open(store);
    let payload = json!({"steps": [shop.write()]}).to_string();
    shop.here.ok(&[
        "cron",
        "add",
        "tick",
        "* * * * * *",
        "write",
        &payload,
        "--missed",
        "all",
    ]);
    let backup = shop.store.backup();
    let mut runner = shop.runner();
    let known = shop.jobs().len();
    eventually("times write", || {
        (shop.all_writes().len() >= known + 2).then_some(())
    });
    runner.stop();
    let times = shop.all_writes();
    shop.store.restore(&backup);
    let _runner = shop.runner();
    eventually("the same times complete again", || {
        let jobs = shop.jobs();
        times
            .keys()
            .all(|id| jobs.get(id).is_some_and(|job| job["state"] == "completed"))
            .then_some(())
    });
    assert_eq!(
        shop.all_writes().iter().find(|(_, times)| **times != 1),
        None
    );
}

fn a_retry_of_a_completed_job_writes_once_more(store: StoreKind) {
    let mut shop = open(store);
    let second_try = [shop.write(), with(fail(), "attempts", [1])];
    shop.enqueue(&[
        job("write", "parent", &[shop.write(), shop.child("child")]),
        with(job("write", "second-try", &second_try), "max_attempts", 2),
    ]);
    let retry = ["job", "retry", "--again", "parent", "second-try"];
    let assert_all = |shop: &Shop, times| {
        assert!(shop.ended().values().all(|job| job["state"] == "completed"));
        assert_writes(
            shop,
            &[("parent", times), ("child", times), ("second-try", times)],
        );
    };
    let mut runner = shop.runner();
    assert_all(&shop, 1);
    for times in 2..=3 {
        shop.here.ok(&retry);
        assert_all(&shop, times);
    }
    runner.stop();

    // The store loses the end of the repetition, but not the command.
    shop.here.ok(&retry);
    shop.run_and_forget();
    let _runner = shop.runner();
    assert_all(&shop, 4);
    // These have completed by their receipts.
    shop.here.ok(&retry);
    assert_all(&shop, 5);

    // A child's key comes from its parent's receipt.
    let child = result(&shop.here.job("parent"))["steps"][1].clone();
    shop.here
        .ok(&["job", "retry", "--again", child.as_str().unwrap()]);
    shop.ended();
    assert_writes(&shop, &[("parent", 5), ("child", 6), ("second-try", 5)]);
}

fn old_receipts_go_unless_their_job_may_run_again(store: StoreKind) {
    let mut shop = open(store);
    let ids = ["cancelled", "completed", "deleted", "recent", "waiting"];
    shop.enqueue(&ids.map(|id| job("write", id, &[shop.write()])));
    shop.run_and_forget();
    shop.here.ok(&["job", "cancel", "cancelled"]);
    shop.here.ok(&["job", "delete", "deleted"]);
    shop.here
        .ok(&["job", "reschedule", "waiting", "--delay", "1h"]);
    let mut runner = shop.runner();
    for id in ["completed", "recent"] {
        shop.here.job_in(id, "completed");
    }
    runner.stop();

    // More than a page, of jobs that the store has forgotten.
    shop.db.sql(
        "with recursive s (i) as (select 1 union all select i + 1 from s where i < 1200)
        insert into hourhand_receipts (job_key, job) select randomblob(32), job || '-gone-' || i
        from s, hourhand_receipts where job like '%/deleted';
        insert into hourhand_receipts (job_key, job) values (randomblob(32), 'another-store/write/foreign');
        update hourhand_receipts set written_at = datetime('now', '-3 days') where job not like '%/recent';",
    );
    let _runner = shop.runner();
    let left = || {
        shop.db
            .sql("select substr(job, instr(job, '/write/') + 7) from hourhand_receipts order by 1")
    };
    eventually("old receipts are deleted", || {
        (left().lines().count() <= 4).then_some(())
    });
    assert_eq!(left(), "cancelled\nforeign\nrecent\nwaiting");
    shop.here.ok(&["job", "retry", "cancelled", "waiting"]);
    assert!(shop.ended().values().all(|job| job["state"] == "completed"));
    assert_writes(&shop, &ids.map(|id| (id, 1)));
}

fn a_job_whose_id_a_newer_one_has_taken_follows_the_same_rules(store: StoreKind) {
    let mut shop = open(store);
    let ids = ["completed", "cancelled"];
    let jobs = |name: &str| {
        ids.map(|id| {
            with(
                job("write", id, &[shop.write_as(format!("{name}-{id}"))]),
                "id_until",
                "ended",
            )
        })
    };
    let (old, new) = (jobs("old"), jobs("new"));
    shop.enqueue(&old);
    shop.run_and_forget();
    shop.here.ok(&["job", "cancel", "cancelled"]);
    let mut runner = shop.runner();
    shop.ended();
    shop.enqueue(&new);
    let older: Vec<String> = shop
        .ended()
        .into_keys()
        .filter(|name| name.contains('~'))
        .collect();
    let [cancelled, completed] = &older[..] else {
        panic!("two older jobs: {older:?}")
    };
    shop.here.ok(&["job", "retry", "--again", completed]);
    shop.ended();
    runner.stop();

    shop.db
        .sql("update hourhand_receipts set written_at = datetime('now', '-3 days')");
    let _runner = shop.runner();
    let is_swept = || shop.db.number("select count(*) from hourhand_receipts") <= 1;
    eventually("old receipts are deleted", || is_swept().then_some(()));
    shop.here.ok(&["job", "retry", cancelled]);
    assert_eq!(shop.ended()[cancelled]["state"], "completed");
    assert_writes(
        &shop,
        &[
            ("old-completed", 2),
            ("old-cancelled", 1),
            ("new-completed", 1),
            ("new-cancelled", 1),
        ],
    );
}

/// The job has completed since its receipt, but no operator has retried it.
fn an_overtaken_attempt_leaves_the_receipt(store: StoreKind) {
    let shop = open(store);
    let steps = [with(shop.gates.step("slow"), "attempts", [1]), shop.write()];
    shop.enqueue(&[with(job("write", "slow", &steps), "max_attempts", 100)]);
    let mut first = shop.here.runner(&["--lease", SAT_OUT]);
    shop.gates.wait_for("slow", 1);
    shop.here.freeze(&first);
    let _second = shop.runner();
    shop.here.job_in("slow", "completed");
    shop.gates.open("slow");
    first.signal(libc::SIGCONT);
    first.stop();
    assert_eq!(shop.db.number("select count(*) from hourhand_receipts"), 1);
    assert_writes(&shop, &[("slow", 1)]);
}
