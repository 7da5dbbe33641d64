//! Stores that were copied before, in the other direction, or from a backup: each job has its newest state, and nothing
//! runs again.

use hourhand_core::job::{DueTime, JobState, NewJob, OnConflict};
use hourhand_core::outcome::Outcome;
use hourhand_store::maintain::copy::CopyOptions;
use hourhand_store::{
    ChangeJobs, CountJobs, HandlerStateStore, IdRetention, ImportOutcome, JobChange, JobListQuery,
    JobRef, ManageQueues, RepairStore, Settlement,
};

use crate::fixture::*;
use crate::maintain::copy::{copy, copy_with};

pub async fn repeated_copy_applies_changes_from_the_source<B: Fixture>(fixture: B) {
    let from = fixture.store();
    let to = fixture.open("target").await;
    let texts = [
        "ends", "fails", "stopped", "moved", "replaced", "here", "both", "stays",
    ];
    enqueue_all(from, &texts.map(|text| job_with_id("a", text))).await;
    enqueue_one(from, &job_with_id("again", "again")).await;
    let mut there = ManualRunner::new(from, "there");
    let died = there.claim_one("again").await;
    there.settle(&died, dead()).await;
    for (key, value) in [("k", "one"), ("mine", "one")] {
        from.set_state(&name("b"), key, value.as_bytes())
            .await
            .expect("set");
    }
    from.pause(&name("again")).await.expect("paused");
    copy(from, &to).await;

    // Jobs continue in the source; one has been started in the copy too.
    let claimed = there.claim(&["a"], 3).await;
    assert_eq!(
        claimed
            .iter()
            .map(|c| c.job.id.as_str())
            .collect::<Vec<_>>(),
        ["ends", "fails", "stopped"]
    );
    there.settle(&claimed[0], completed(b"done there")).await;
    there.settle(&claimed[1], retry(3_600_000)).await;
    there
        .settle(
            &claimed[2],
            Outcome::Released {
                message: Some("stopping".to_owned()),
            },
        )
        .await;
    from.cancel(&[job_ref("a", "stopped")], KEEP)
        .await
        .expect("cancelled");
    from.reschedule(&job_ref("a", "moved"), DueTime::At(4_000_000_000_000))
        .await
        .expect("moved");
    let new = NewJob {
        on_conflict: OnConflict::Replace,
        payload: b"new".to_vec().into(),
        ..job_with_id("a", "replaced")
    };
    enqueue_one(from, &new).await;
    from.change(&[job_ref("again", "again")], JobChange::Requeue, "")
        .await
        .expect("requeued");
    from.resume(&name("again")).await.expect("resumed");
    for store in [from, &to] {
        to.reschedule(&job_ref("a", "here"), DueTime::NOW)
            .await
            .expect("moved");
        store
            .cancel(&[job_ref("a", "both")], KEEP)
            .await
            .expect("cancelled");
    }
    let own = NewJob {
        payload: b"own".to_vec().into(),
        ..new.clone()
    };
    enqueue_one(
        &to,
        &NewJob {
            id: Some(id("stays")),
            ..own
        },
    )
    .await;
    from.set_state(&name("b"), "k", b"two").await.expect("set");
    to.set_state(&name("b"), "mine", b"mine")
        .await
        .expect("set");
    from.set_state(&name("b"), "mine", b"theirs")
        .await
        .expect("set");

    let counts = copy(from, &to).await;
    assert_eq!(
        counts[&ImportOutcome::Renewed],
        7,
        "six jobs and an entry: {counts:?}"
    );
    for (text, expected) in [
        ("ends", JobState::Completed),
        ("fails", JobState::Scheduled),
        ("stopped", JobState::Cancelled),
        ("moved", JobState::Scheduled),
        ("replaced", JobState::Ready),
        ("here", JobState::Ready),
        ("both", JobState::Cancelled),
        ("stays", JobState::Ready),
        ("again", JobState::Ready),
    ] {
        assert_eq!(state(&to, &id(text)).await, expected, "{text}");
    }
    for text in ["ends", "fails", "stopped", "moved", "replaced", "again"] {
        assert_eq!(
            view(&to, &id(text)).await,
            view(from, &id(text)).await,
            "{text}"
        );
    }
    assert_eq!(
        view(&to, &id("stays")).await.job.payload,
        &b"own"[..],
        "it was replaced in the target"
    );
    let keys = ["k".to_owned(), "mine".to_owned()];
    let found = to.read_state(&name("b"), &keys).await.expect("read");
    let values: Vec<_> = found
        .values
        .iter()
        .flatten()
        .map(|found| &found.value[..])
        .collect();
    assert_eq!(values, [&b"two"[..], b"mine"]);
    assert!(
        to.counts()
            .await
            .expect("counts")
            .queues
            .iter()
            .all(|queue| !queue.paused),
        "it was resumed"
    );
    let counts = copy(from, &to).await;
    assert_eq!(counts.get(&ImportOutcome::Renewed), None, "{counts:?}");
    assert_eq!(to.doctor(false).await, Ok(vec![]));
}

pub async fn copying_back_applies_changes_from_the_target<B: Fixture>(fixture: B) {
    let (here, there) = (fixture.store(), fixture.open("there").await);
    enqueue_all(here, &[job_with_id("a", "ran"), job_with_id("a", "waits")]).await;
    for key in ["k", "mine"] {
        here.set_state(&name("b"), key, b"one").await.expect("set");
    }
    enqueue_one(&there, &job("noise")).await;
    copy(here, &there).await;
    let mut hand = ManualRunner::new(&there, "s");
    let ran = hand.claim_one("a").await;
    hand.complete(&ran).await;
    there.set_state(&name("b"), "k", b"two").await.expect("set");
    here.set_state(&name("b"), "mine", b"mine")
        .await
        .expect("set");
    copy(&there, here).await;
    assert_eq!(
        (
            state(here, &id("ran")).await,
            state(here, &id("waits")).await
        ),
        (JobState::Completed, JobState::Ready)
    );
    let found = here
        .read_state(&name("b"), &["k".to_owned(), "mine".to_owned()])
        .await
        .expect("read");
    let values: Vec<_> = found
        .values
        .iter()
        .flatten()
        .map(|found| &found.value[..])
        .collect();
    assert_eq!(values, [&b"two"[..], b"mine"]);
    assert_eq!(here.doctor(false).await, Ok(vec![]));
}

pub async fn replaced_source_is_detected_by_its_jobs<B: Fixture>(fixture: B) {
    let (from, to) = (fixture.store(), fixture.open("target").await);
    let later = || NewJob {
        due: DueTime::In(3_600_000),
        ..job("a")
    };
    enqueue_all(from, &vec![later(); 3]).await;
    copy(from, &to).await;
    // A clone of it, with the same job numbers.
    let clone = fixture.open("clone").await;
    enqueue_all(&clone, &vec![later(); 3]).await;
    let counts = copy(&clone, &to).await;
    assert_eq!(counts[&ImportOutcome::Copied], 3, "{counts:?}");
    // A store with the same jobs that knows nothing of the first copy.
    let other = fixture.open("other").await;
    copy(from, &other).await;
    let counts = copy(&other, &to).await;
    assert_eq!(counts.get(&ImportOutcome::There), Some(&3), "{counts:?}");
    assert_eq!(
        list_all(
            &to,
            &JobListQuery {
                limit: 10,
                ..JobListQuery::default()
            }
        )
        .await
        .len(),
        6
    );
}

pub async fn an_id_that_its_job_has_left_is_free_for_one_that_comes<B: Fixture>(fixture: B) {
    let (from, to) = (fixture.store(), fixture.open("target").await);
    let mut hand = ManualRunner::new(&to, "s");
    for (text, memory_ms) in [("left", 0), ("before", 3_600_000)] {
        enqueue_one(&to, &job_with_id("a", text)).await;
        let claimed = hand.claim_one("a").await;
        let id_memory = IdRetention {
            age_ms: memory_ms,
            ..IdRetention::default()
        };
        hand.settle_all(&[Settlement {
            id_memory,
            ..settlement(&claimed, completed(b""))
        }])
        .await;
    }
    pass(&to, 2).await;
    enqueue_all(
        from,
        &[job_with_id("a", "left"), job_with_id("a", "before")],
    )
    .await;
    copy(from, &to).await;
    let claimed = hand.claim(&["a"], 5).await;
    assert_eq!(
        claimed
            .iter()
            .map(|c| c.job.id.as_str())
            .collect::<Vec<_>>(),
        ["left", "before"]
    );
    assert_eq!(to.doctor(false).await, Ok(vec![]));
}

pub async fn a_job_keeps_its_own_id_when_a_newer_one_has_it<B: Fixture>(fixture: B) {
    let (from, to) = (fixture.store(), fixture.open("target").await);
    let mut hand = ManualRunner::new(from, "s");
    enqueue_one(from, &job_with_id("a", "v")).await;
    let first = hand.claim_one("a").await;
    hand.settle(&first, dead()).await;
    let newer = NewJob {
        on_conflict: OnConflict::Replace,
        due: DueTime::In(3_600_000),
        ..job_with_id("a", "v")
    };
    enqueue_one(from, &newer).await;
    let lasting = id(&format!("v~{}", first.lease.record));
    from.change(
        &[JobRef {
            queue: name("a"),
            id: lasting.clone(),
        }],
        JobChange::Requeue,
        "",
    )
    .await
    .expect("requeued");
    enqueue_one(&to, &job_with_id("noise", "noise")).await;
    for _ in 0..2 {
        copy(from, &to).await;
        assert_eq!(
            state(&to, &id("v")).await,
            JobState::Scheduled,
            "the newer one"
        );
        assert_eq!(count_by_state(&to, "a").await.values().sum::<u64>(), 2);
    }
    let mut there = ManualRunner::new(&to, "there");
    let claimed = there.claim_one("a").await;
    assert_eq!(claimed.job.id, id("v"), "what its handler sees");
    there.complete(&claimed).await;
    assert_eq!(to.doctor(false).await, Ok(vec![]));
}

pub async fn backup_jobs_that_may_have_run_are_not_run_again<B: Fixture>(fixture: B) {
    let (backup, live) = (fixture.store(), fixture.open("live").await);
    enqueue_all(
        backup,
        &[
            job_with_id("a", "was due"),
            NewJob {
                due: DueTime::In(3_600_000),
                ..job_with_id("a", "to come")
            },
        ],
    )
    .await;
    let from_backup = CopyOptions {
        backup: true,
        ..CopyOptions::default()
    };
    let counts = copy_with(backup, &live, from_backup, None).await;
    assert_eq!(
        (
            counts[&ImportOutcome::Doubtful],
            counts[&ImportOutcome::Copied]
        ),
        (1, 1),
        "{counts:?}"
    );
    assert_eq!(state(&live, &id("was due")).await, JobState::Dead);
    assert_eq!(state(&live, &id("to come")).await, JobState::Scheduled);
    live.change(&[job_ref("a", "was due")], JobChange::Requeue, "")
        .await
        .expect("requeued");
    assert_eq!(
        ManualRunner::new(&live, "s").claim_one("a").await.job.id,
        id("was due")
    );
}
