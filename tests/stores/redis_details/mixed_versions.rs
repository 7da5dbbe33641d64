//! Jobs with keys beside programs of earlier releases: what those do to such jobs is put right.

use hourhand_core::job::ConcurrencyKey;
use hourhand_store::{FleetLimits, ListedLease};

use redis::{Connection, Script};

use conformance::fixture::*;
use conformance::fixtures::redis::{RedisFixture, key};
use conformance::work::keys::{at_once, claim_with, ids, limited, ordered};

/// The first release's script that takes jobs back from lost runners.
const RECLAIM: &str = include_str!("../../released/2dd5fd4/reclaim.lua");
const ENQUEUE: &str = include_str!("../../released/6014989/enqueue.lua");
const GLOBALS: [&str; 19] = [
    "seq", "jobs", "past", "running", "recalls", "ids", "memory", "lanes", "paused", "totals",
    "sizes", "sessions", "holders", "logs", "orphans", "dirt", "meta", "buckets", "holdings",
];

/// Takes a job back as a runner of the first release does.
fn reclaim_as_released(client: &mut Connection, seen: &ListedLease) -> Vec<u64> {
    let ListedLease { lease, lane, .. } = seen;
    let text = RECLAIM.split_once('\n').expect("a first line").1;
    let script = Script::new(text);
    let mut call = script.prepare_invoke();
    for name in GLOBALS {
        call.key(key(name));
    }
    for part in ["h", "n", "l", "s"] {
        call.key(key(&format!("due:{}:{}:{part}", lane.queue, lane.kind)));
    }
    for state in ["c", "x", "d"] {
        call.key(key(&format!("done:{}:{state}", lane.queue)));
    }
    call.arg(1).arg(lane.queue.as_str()).arg(lane.kind.as_str());
    for _ in 0..2 {
        call.arg(&["-", "-", "-", "0", "-"]);
    }
    call.arg(1)
        .arg(format!("{:014}", lease.record))
        .arg(lease.session.0.as_ref())
        .arg(lease.token);
    call.invoke(client)
        .expect("the script of the first release works")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_key_leaks_and_no_limit_is_exceeded_beside_a_runner_of_the_first_release() {
    let fixture = RedisFixture::start().await;
    let store = fixture.store();
    enqueue_all(store, &[ordered("a", "one", "7"), ordered("a", "two", "7")]).await;
    enqueue_all(store, &[limited("b", "one", "7"), limited("b", "two", "7")]).await;
    let limits = FleetLimits {
        kind: at_once(1),
        key: at_once(1),
        dead_keeps_key: false,
    };
    let (mut lost, mut hand) = (
        ManualRunner::new(store, "lost"),
        ManualRunner::new(store, "s"),
    );
    for kind in ["a", "b"] {
        assert_eq!(ids(&claim_with(&mut lost, kind, limits).await), ["one"]);
    }

    for seen in leases(store).await {
        assert!(
            seen.lane.kind.as_str().ends_with(".-"),
            "no runner of the first release serves this: {seen:?}"
        );
        assert_eq!(
            reclaim_as_released(&mut fixture.client(), &seen),
            [1, 0, 0, 0]
        );
    }
    for kind in ["a", "b"] {
        assert_eq!(
            claim_with(&mut hand, kind, limits).await,
            [],
            "its place is still taken: {kind}"
        );
    }
    store
        .heartbeat(&hand.session, &info(&hand.session), None, 0, &[])
        .await
        .expect("a heartbeat");
    for kind in ["a", "b"] {
        assert_eq!(
            ids(&claim_with(&mut hand, kind, limits).await),
            ["one"],
            "the job that has run goes first: {kind}"
        );
        assert_eq!(
            claim_with(&mut hand, kind, limits).await,
            [],
            "one at a time: {kind}"
        );
    }
    assert_eq!(fixture.audit().await, Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_marks_of_a_job_are_read_from_the_events_of_an_earlier_version_however_many() {
    let fixture = RedisFixture::start().await;
    let store = fixture.store();
    enqueue_one(store, &job_with_id("a", "one")).await;
    let run = "R1\x1f1\x1f1\x1f1\x1fr\x1fh\x1fsnoozed\x1f\x1f";
    for (events, event, has_run) in [
        (107, run, true),
        (1002, "E0\x1f1\x1frescheduled\x1f\x1f\x1fby cli:R1", false),
    ] {
        let past = format!(
            "w 0 0 0 1 00000000000001 0 0 0 - 0 {events}\n0:,{}:{event},",
            event.len()
        );
        redis::cmd("HSET")
            .arg(key("past"))
            .arg("00000000000001")
            .arg(past)
            .exec(&mut fixture.client())
            .expect("set");
        assert_eq!(
            store
                .life(&job_ref("a", "one"))
                .await
                .expect("read")
                .map(|life| life.has_run),
            Some(has_run)
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_facts_of_a_job_of_version_0_3_are_read_from_its_events() {
    let fixture = RedisFixture::start().await;
    let store = fixture.store();
    let id = enqueue_one(store, &job_with_id("a", "one")).await;
    let mut hand = ManualRunner::new(store, "s");
    let job = hand.claim_one("a").await;
    hand.settle(&job, dead()).await;
    // That version has completed the job, and retried it.
    let note = "its result of 5000 bytes was not kept";
    let event =
        format!("R1\x1f1000\x1f500\x1f1\x1fr\x1fh\x1fcompleted\x1f\x1f{note}; not enqueued: a/b");
    let (mut client, rid) = (fixture.client(), format!("{:014}", job.lease.record));
    let past: String = redis::cmd("HGET")
        .arg(key("past"))
        .arg(&rid)
        .query(&mut client)
        .expect("read");
    let past = past.replacen("1\n0:,", &format!("2\n0:,{}:{event},", event.len()), 1);
    redis::cmd("HSET")
        .arg(key("past"))
        .arg(&rid)
        .arg(past)
        .exec(&mut client)
        .expect("set");

    let seen = view(store, &id).await;
    assert_eq!(
        (
            seen.history[2].completion.dropped_result_reason.as_deref(),
            seen.history[2].reason
        ),
        (Some(note), None)
    );
    assert_eq!(seen.job.completed_us(&seen.history, u64::MAX), 1_500);
    store
        .change(&[job_ref("a", "one")], JobChange::Requeue, "")
        .await
        .expect("requeued");
    assert_eq!(hand.claim_one("a").await.job.completed_us(&[], 0), 1_500);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_last_job_starts_after_an_earlier_version_has_added_a_member() {
    let fixture = RedisFixture::start().await;
    let store = fixture.store();
    enqueue_all(
        store,
        &["one", "two"].map(|id| job_with_id("then", id).with_key(ConcurrencyKey::AfterBatch("n"))),
    )
    .await;
    let script = Script::new(ENQUEUE.split_once('\n').expect("a first line").1);
    let mut call = script.prepare_invoke();
    for name in [
        "seq", "jobs", "past", "running", "ids", "lanes", "totals", "meta", "logs", "once:",
    ] {
        call.key(key(name));
    }
    for name in ["lines", "open", "gates", "rests", "places", "members"] {
        call.key(key(name).replacen(":{", ":keyed:{", 1));
    }
    for part in ["h", "n", "l", "s"] {
        call.key(key(&format!("due:a:a:{part}")));
    }
    call.arg(&["2", "abcde", "", "1", "a", "a"]);
    call.arg(&[
        "1",
        "member",
        "",
        "",
        "",
        "",
        "",
        r#"[["hourhand.batch","n"]]"#,
        "",
        "",
        "",
    ]);
    call.invoke::<Vec<String>>(&mut fixture.client())
        .expect("the script of the second release works");
    let mut hand = ManualRunner::new(store, "s");
    assert_eq!(hand.claim(&["then"], 10).await, []);
    let member = hand.claim_one("a").await;
    hand.complete(&member).await;
    assert_eq!(ids(&hand.claim(&["then"], 10).await), ["one", "two"]);
    assert_eq!(fixture.audit().await, Vec::<String>::new());
}
