//! What operators see of ordering keys and limit keys.

use hourhand_core::job::{ConcurrencyKey, DueTime, NewJob};
use hourhand_store::{
    ConcurrencyKeyRef, ConcurrencyKeyStatus, FleetLimits, HELD_KEYS_MAX, KeyWaitReason,
    StartRateLimit, Store, ThroughputLimits,
};

use crate::fixture::*;
use crate::work::keys::{at_once, claim_with, limited, ordered};

const HOUR_MS: u64 = 3_600_000;

fn holding() -> FleetLimits {
    FleetLimits {
        dead_keeps_key: true,
        ..FleetLimits::default()
    }
}

fn key(queue: &str, kind: Option<&str>, text: &str) -> ConcurrencyKeyRef {
    ConcurrencyKeyRef {
        queue: name(queue),
        kind: kind.map(name),
        key: text.to_owned(),
    }
}

/// The key, its waiting and its due jobs, what they wait for, and the first job.
fn summary(keys: &[ConcurrencyKeyStatus]) -> Vec<(&str, u64, u64, KeyWaitReason, &str)> {
    keys.iter()
        .map(|key| {
            (
                &*key.name.key,
                key.waiting,
                key.due,
                key.wait(),
                key.first.id.as_str(),
            )
        })
        .collect()
}

/// Makes dead letters of all jobs of a kind that may start.
async fn kill_first_jobs(hand: &mut ManualRunner<'_>, kind: &str) {
    loop {
        let jobs = claim_with(hand, kind, holding()).await;
        if jobs.is_empty() {
            return;
        }
        hand.settle_all(
            &jobs
                .iter()
                .map(|job| settlement(job, dead()))
                .collect::<Vec<_>>(),
        )
        .await;
    }
}

pub async fn a_key_shows_its_backlog_its_first_job_and_what_that_waits_for<B: Fixture>(fixture: B) {
    let store: &dyn Store = fixture.store();
    assert_eq!(store.held_keys().await, Ok(Vec::new()));
    let mut hand = ManualRunner::new(store, "s");
    for kind in ["dead", "free", "retry", "runs"] {
        enqueue_all(
            store,
            &["1", "2", "3"].map(|id| ordered(kind, id, &format!("{kind} é/x"))),
        )
        .await;
    }
    for kind in ["limit", "rate"] {
        enqueue_all(store, &["1", "2"].map(|id| limited(kind, id, kind))).await;
    }
    let later = |kind, id, key| NewJob {
        due: DueTime::In(HOUR_MS),
        ..ordered(kind, id, key)
    };
    // Neither of these two dead letters keeps a due job waiting.
    enqueue_all(
        store,
        &[
            ordered("dead", "4", "alone"),
            ordered("dead", "5", "dead"),
            later("dead", "6", "dead"),
        ],
    )
    .await;
    enqueue_all(
        store,
        &[
            later("later", "1", "later"),
            job("then").with_key(ConcurrencyKey::AfterBatch("night")),
        ],
    )
    .await;
    enqueue_one(
        &fixture.open("other").await,
        &ordered("dead", "1", "elsewhere"),
    )
    .await;
    kill_first_jobs(&mut hand, "dead").await;
    let failing = hand.claim_one("retry").await;
    hand.settle(&failing, retry(HOUR_MS)).await;
    hand.claim_one("runs").await;
    claim_with(
        &mut hand,
        "limit",
        FleetLimits {
            key: at_once(1),
            ..FleetLimits::default()
        },
    )
    .await;
    let hourly = ThroughputLimits {
        concurrency: None,
        rate: Some(StartRateLimit {
            interval_us: HOUR_MS * 1_000,
            burst: 1,
        }),
    };
    claim_with(
        &mut hand,
        "rate",
        FleetLimits {
            key: hourly,
            ..FleetLimits::default()
        },
    )
    .await;

    let longest = store.longest_keys(None, 20).await.expect("answered");
    let expected = [
        ("free é/x", 3, 3, KeyWaitReason::Runner, "1"),
        ("retry é/x", 3, 2, KeyWaitReason::NextAttempt, "1"),
        ("dead é/x", 2, 2, KeyWaitReason::DeadLetter, "1"),
        ("runs é/x", 2, 2, KeyWaitReason::Running, "1"),
        ("limit", 1, 1, KeyWaitReason::Limit, "1"),
        ("rate", 1, 1, KeyWaitReason::Rate, "2"),
        ("dead", 1, 0, KeyWaitReason::DeadLetter, "5"),
        ("later", 1, 0, KeyWaitReason::DueTime, "1"),
    ];
    assert_eq!(
        (summary(&longest.keys), longest.skipped_below),
        (expected.to_vec(), 1)
    );
    for seen in &longest.keys {
        assert_eq!(seen.first.kind, seen.name.queue);
        assert_eq!(seen.oldest_due_ms.is_some(), seen.due > 0, "{seen:?}");
    }
    let of_queue = store
        .longest_keys(Some(&name("rate")), 20)
        .await
        .expect("answered");
    assert_eq!(summary(&of_queue.keys), expected[5..6]);
    assert_eq!(
        store.held_keys().await.expect("answered"),
        longest.keys[2..3]
    );
    assert_eq!(
        store
            .held_keys_of(Some(&name("runs")))
            .await
            .expect("answered")
            .keys,
        []
    );

    let names = [
        key("nowhere", None, "x"),
        key("dead", None, "alone"),
        key("limit", None, "limit"),
    ];
    assert_eq!(
        summary(&store.keys(&names).await.expect("answered")),
        [("alone", 0, 0, KeyWaitReason::DeadLetter, "4")]
    );
    for name in [
        key("dead", None, "dead é/x"),
        key("retry", None, "retry é/x"),
        key("rate", Some("rate"), "rate"),
    ] {
        let jobs = store.key_jobs(&name, 2).await.expect("answered");
        assert_eq!(
            jobs.iter()
                .map(|view| view.job.id.as_str())
                .collect::<Vec<_>>(),
            ["1", "2"],
            "{name:?}"
        );
    }
    store
        .delete(&[job_ref("dead", "1")])
        .await
        .expect("deleted");
    assert_eq!(store.held_keys().await, Ok(Vec::new()));
}

pub async fn many_keys_hide_no_held_key_and_no_long_backlog<B: Fixture>(fixture: B) {
    let store: &dyn Store = fixture.store();
    let of = |kind, key: &str| job(kind).with_key(ConcurrencyKey::Ordering(key));
    let mut jobs: Vec<NewJob> = (0..2 * 1_100)
        .map(|n| of("a", &format!("held-{}", n / 2)))
        .collect();
    jobs.extend([of("b", "held"), of("b", "held")]);
    jobs.extend((0..150).map(|n| of("b", &format!("alone-{n}"))));
    jobs.extend(vec![of("c", "long"); 4]);
    enqueue_all(store, &jobs).await;
    let mut hand = ManualRunner::new(store, "s");
    for kind in ["a", "b"] {
        kill_first_jobs(&mut hand, kind).await;
    }
    let held = store.held_keys_of(None).await.expect("answered");
    let in_queue = |queue| {
        held.keys
            .iter()
            .filter(|key| key.name.queue == name(queue))
            .count()
    };
    assert_eq!(
        (["a", "b", "c"].map(in_queue), held.is_part),
        ([HELD_KEYS_MAX, 1, 0], true)
    );
    let longest = store.longest_keys(None, 1).await.expect("answered");
    assert_eq!(
        (
            &longest.keys[0].name,
            longest.keys.len(),
            longest.skipped_below
        ),
        (&key("c", None, "long"), 1, 2)
    );
}
