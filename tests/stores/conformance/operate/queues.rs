//! An operator's verbs on whole queues.

use hourhand_core::job::{ConcurrencyKey, DueTime, JobState, NewJob, Priority};
use hourhand_core::outcome::Outcome;
use hourhand_store::{
    CountJobs, EnqueueDisposition, EnqueueJobs, FindJobs, ManageQueues, Settlement, Store,
};

use crate::fixture::*;
use crate::operate::change::one_in_each_state;
use crate::work::reclaim::reclaim_all;

/// The first step of a purge: how many jobs it has deleted, and whether there are more.
async fn purge_once(store: &dyn Store, queue: &str) -> (u64, bool) {
    let step = store.purge_step(&name(queue), None).await.expect("purged");
    (step.jobs, step.more)
}

pub async fn a_paused_queue_is_left_alone<B: Fixture>(fixture: B) {
    let store = fixture.store();
    store
        .pause(&name("a"))
        .await
        .expect("also before its first job");
    let paused = store.counts().await.expect("counts");
    assert_eq!(
        (paused.queues[0].queue.as_str(), paused.queues[0].paused),
        ("a", true)
    );
    enqueue_all(
        store,
        &[
            job("a"),
            job("b"),
            NewJob {
                queue: name("a"),
                ..job("b")
            },
        ],
    )
    .await;
    let mut hand = ManualRunner::new(store, "s");
    let request = hand.request(&["a", "b"], 10);
    let claimed = hand.send(request).await;
    assert_eq!(
        claimed
            .jobs
            .iter()
            .map(|c| c.job.queue.as_str())
            .collect::<Vec<_>>(),
        ["b"]
    );
    assert_eq!(claimed.next_due_ms, None, "what is paused wakes nobody");
    assert_eq!(hand.claim(&["a"], 10).await.len(), 0);
    store.resume(&name("a")).await.expect("resumed");
    assert_eq!(hand.claim(&["a"], 10).await.len(), 1);
    assert!(!store.counts().await.expect("counts").queues[0].paused);
}

pub async fn pause_recalls_prefetched_jobs<B: Fixture>(fixture: B) {
    let store = fixture.store();
    enqueue_all(
        store,
        &[
            NewJob {
                due: DueTime::In(SOON_MS),
                ..job("a")
            },
            job("a"),
            NewJob {
                due: DueTime::In(SOON_MS),
                ..job("b")
            },
        ],
    )
    .await;
    let mut hand = ManualRunner::new(store, "s");
    let running = hand.claim_one("a").await;
    let held = hand.prefetch(&["a", "b"], 5).await;
    assert_eq!(held.len(), 2);
    store.pause(&name("a")).await.expect("paused");
    let recalls = hand.heartbeat().await.recalls;
    assert_eq!(recalls.len(), 1, "not what runs, and not another queue's");
    assert_ne!(recalls[0].record, running.lease.record);
    let of_a = held
        .iter()
        .find(|c| c.job.queue.as_str() == "a")
        .expect("one of them");
    assert_eq!(recalls[0].record, of_a.lease.record);
    hand.complete(&running).await;
}

pub async fn purge_deletes_only_waiting_jobs<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let hand = one_in_each_state(store).await;
    enqueue_all(store, &vec![job("a"); 1_300]).await;
    enqueue_one(
        store,
        &NewJob {
            queue: name("a"),
            ..job_with_id("other_kind", "kind")
        },
    )
    .await;
    enqueue_one(store, &job_with_id("b", "elsewhere")).await;
    let mut purged = 0;
    for _ in 0..100 {
        let (some, more) = purge_once(store, "a").await;
        purged += some;
        if !more {
            break;
        }
    }
    assert_eq!(purged, 1_303);
    for (text, found) in [
        ("ready", 0),
        ("scheduled", 0),
        ("kind", 0),
        ("running", 1),
        ("completed", 1),
        ("dead", 1),
        ("elsewhere", 1),
    ] {
        assert_eq!(
            store.find(None, &id(text)).await.expect("find").len(),
            found,
            "{text}"
        );
    }
    let queue = &store.counts().await.expect("counts").queues[0];
    assert_eq!(
        (queue.ready, queue.scheduled, queue.running, queue.dead),
        (0, 0, 1, 1)
    );
    assert_eq!(purge_once(store, "nowhere").await, (0, false));
    let again = store
        .enqueue(&[job_with_id("a", "ready")])
        .await
        .expect("taken")
        .remove(0);
    assert_eq!(
        again.disposition,
        EnqueueDisposition::Created,
        "the id of a job that never finished is free"
    );
    drop(hand);
    assert_eq!(fixture.audit().await, Vec::<String>::new());
}

pub async fn purge_recalls_prefetched_jobs<B: Fixture>(fixture: B) {
    let store = fixture.store();
    enqueue_one(
        store,
        &NewJob {
            due: DueTime::In(SOON_MS),
            ..job("a")
        },
    )
    .await;
    let mut hand = ManualRunner::new(store, "s");
    let held = hand.prefetch(&["a"], 1).await.remove(0);
    assert_eq!(
        purge_once(store, "a").await,
        (0, true),
        "there is more: it is in a runner's hands"
    );
    assert_eq!(hand.heartbeat().await.recalls.len(), 1);
    let back = Settlement {
        run: None,
        ..settlement(&held, Outcome::Released { message: None })
    };
    hand.settle_all(&[back]).await;
    assert_eq!(purge_once(store, "a").await, (1, true));
    assert_eq!(purge_once(store, "a").await, (0, false));
}

pub async fn stepwise_purge_spares_jobs_enqueued_after_its_first_step<B: Fixture>(fixture: B) {
    let store = fixture.store();
    enqueue_all(
        store,
        &vec![
            NewJob {
                due: DueTime::In(60_000),
                ..job("a")
            };
            1_200
        ],
    )
    .await;
    let mark = store.purge_mark(&name("a")).await.expect("a mark");
    let first = store.purge_step(&name("a"), None).await.expect("purged");
    assert!(
        first.more && first.jobs > 0 && first.jobs < 1_200 && first.mark == mark,
        "{first:?}"
    );
    // Due before what is left.
    enqueue_all(store, &vec![job("a"); 700]).await;
    let mut purged = first.jobs;
    for _ in 0..100 {
        let step = store
            .purge_step(&name("a"), Some(first.mark))
            .await
            .expect("purged");
        assert_eq!(step.mark, first.mark);
        purged += step.jobs;
        if !step.more {
            break;
        }
    }
    assert_eq!(purged, 1_200);
    assert_eq!(
        count_by_state(store, "a").await,
        [(JobState::Ready, 700)].into()
    );
    assert_eq!(fixture.audit().await, Vec::<String>::new());
}

pub async fn purge_deletes_jobs_without_keys_if_the_first_job_had_one<B: Fixture>(fixture: B) {
    let store = fixture.store();
    enqueue_one(store, &job("a").with_key(ConcurrencyKey::Ordering("key"))).await;
    let without_key = enqueue_one(store, &job("a")).await;

    while store
        .purge_step(&name("a"), None)
        .await
        .expect("purged")
        .more
    {}

    assert_eq!(store.find(None, &without_key).await, Ok(vec![]));
}

pub async fn purge_deletes_suspected_poison_pills<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let suspect = enqueue_one(store, &job("a")).await;
    let mut hand = ManualRunner::new(store, "s");
    for _ in 0..2 {
        hand.claim_one("a").await;
        assert_eq!(reclaim_all(store).await.ready, 1);
    }

    store.purge_step(&name("a"), None).await.expect("purged");
    assert_eq!(store.find(None, &suspect).await, Ok(vec![]));
}

pub async fn waiting_jobs_are_counted_by_the_minute_in_which_they_fall_due<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let after_ms = store.counts().await.expect("counts").now_ms + 600_000;
    let due = |kind, ms| NewJob {
        due: DueTime::At(after_ms + ms),
        ..job(kind)
    };

    let urgent = NewJob {
        priority: Priority::High,
        ..due("a", 60_000)
    };
    let with_key = NewJob {
        meta: vec![("hourhand.ordering_key".to_owned(), "k".to_owned())],
        ..due("a", 60_001)
    };
    let within = [
        due("a", 1),
        due("b", 1),
        urgent,
        with_key,
        due("b", 3_600_000),
    ];
    enqueue_all(store, &within).await;
    enqueue_all(store, &[job("a"), due("a", 0), due("a", 3_600_001)]).await;

    let mut expected = [0; 60];
    expected[0] = 3;
    expected[1] = 1;
    expected[59] = 1;
    assert_eq!(store.count_due_by_minute(after_ms).await, Ok(expected));
}
