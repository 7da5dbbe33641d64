//! The progress of a running job: it is kept under its lease, and shown for its attempt only.

use hourhand_core::effects::JobProgress;
use hourhand_core::job::{DueTime, NewJob, OnConflict};
use hourhand_core::outcome::Outcome;
use hourhand_store::{
    ChangeJobs, ClaimedJob, CountJobs, JobChange, JobLogStore, LogWrite, ManageQueues, ReclaimJobs,
    RepairStore, SettleReply, Store, StoreError,
};

use crate::fixture::*;
use crate::maintain::copy::copy;
use crate::records::minutes::holds;

fn says(job: &ClaimedJob, percent: u8, message: &str) -> LogWrite {
    let progress = Some(JobProgress {
        percent,
        message: message.to_owned(),
    });
    LogWrite {
        lease: job.lease.clone(),
        attempt: job.attempt,
        text: String::new(),
        progress,
    }
}

async fn tell(store: &dyn Store, job: &ClaimedJob, percent: u8, message: &str) {
    assert_eq!(
        store.write_logs(&[says(job, percent, message)]).await,
        Ok(vec![SettleReply::Done])
    );
}

/// What is shown: percent, message and attempt.
async fn shown(store: &dyn Store) -> Option<(u8, String, u32)> {
    view(store, &id("x"))
        .await
        .progress
        .map(|seen| (seen.percent, seen.message, seen.attempt))
}

pub async fn progress_needs_the_lease_and_the_last_word_counts<B: Fixture>(fixture: B) {
    let store = fixture.store();
    enqueue_one(store, &job_with_id("a", "x")).await;
    let mut hand = ManualRunner::new(store, "s");
    let claimed = hand.claim_one("a").await;
    assert_eq!(shown(store).await, None);
    let before = store.counts().await.expect("counts").now_ms;
    tell(store, &claimed, 10, "first").await;
    let message = "half \u{1f}\n 2 of 4: é %\"".to_owned();
    tell(store, &claimed, 50, &message).await;
    assert_eq!(shown(store).await, Some((50, message.clone(), 1)));
    let at_us = view(store, &id("x"))
        .await
        .progress
        .expect("progress")
        .at_us;
    assert!((before..=store.counts().await.expect("counts").now_ms).contains(&(at_us / 1_000)));
    let mut forged_write = says(&claimed, 99, "forged");
    forged_write.lease = forged(&claimed.lease);
    assert_eq!(
        store.write_logs(&[forged_write]).await,
        Ok(vec![SettleReply::Stale])
    );
    let plain = LogWrite {
        text: "a line\n".to_owned(),
        progress: None,
        ..says(&claimed, 0, "")
    };
    assert_eq!(
        store.write_logs(&[plain]).await,
        Ok(vec![SettleReply::Done])
    );
    assert_eq!(
        shown(store).await,
        Some((50, message.clone(), 1)),
        "a log without progress leaves it"
    );
    assert_eq!(
        store.logs(&job_ref("a", "x")).await.expect("logs")[0].text,
        "a line\n"
    );
    for bad in [says(&claimed, 101, ""), says(&claimed, 1, &"x".repeat(501))] {
        assert!(matches!(
            store.write_logs(&[bad]).await,
            Err(StoreError::Invalid(_))
        ));
    }
    hand.complete(&claimed).await;
    assert_eq!(
        shown(store).await,
        Some((50, message, 1)),
        "how far the last attempt had come"
    );
    assert_eq!(
        store.write_logs(&[says(&claimed, 60, "late")]).await,
        Ok(vec![SettleReply::Stale])
    );
    assert_eq!(fixture.audit().await, Vec::<String>::new());
    assert_eq!(store.doctor(false).await, Ok(vec![]));
}

pub async fn progress_of_an_older_attempt_is_not_shown<B: Fixture>(fixture: B) {
    let store = fixture.store();
    enqueue_one(
        store,
        &NewJob {
            max_attempts: Some(9),
            ..job_with_id("a", "x")
        },
    )
    .await;
    let mut hand = ManualRunner::new(store, "s");
    // A retry: the next attempt has reported nothing yet.
    let claimed = hand.claim_one("a").await;
    tell(store, &claimed, 10, "one").await;
    hand.settle(&claimed, retry(0)).await;
    assert_eq!(
        shown(store).await,
        Some((10, "one".to_owned(), 1)),
        "until the next one runs"
    );
    let claimed = hand.claim_one("a").await;
    assert_eq!(shown(store).await, None);
    tell(store, &claimed, 20, "two").await;
    assert_eq!(shown(store).await, Some((20, "two".to_owned(), 2)));
    // A release: the next attempt has the same number, but is another one.
    hand.settle(&claimed, Outcome::Released { message: None })
        .await;
    assert_eq!(shown(store).await, None);
    let claimed = hand.claim_one("a").await;
    assert_eq!((claimed.attempt, shown(store).await), (2, None));
    hand.settle(&claimed, retry(0)).await;
    assert_eq!(shown(store).await, None, "this one has said nothing");
    // A crash: the progress before its runner was lost.
    let claimed = hand.claim_one("a").await;
    tell(store, &claimed, 30, "three").await;
    store
        .reclaim(&leases(store).await, None, KEEP, CRASHED)
        .await
        .expect("reclaimed");
    assert_eq!(shown(store).await, Some((30, "three".to_owned(), 3)));
    // A requeue resets it.
    let claimed = hand.claim_one("a").await;
    tell(store, &claimed, 40, "four").await;
    hand.settle(&claimed, dead()).await;
    assert_eq!(shown(store).await, Some((40, "four".to_owned(), 4)));
    store
        .change(&[job_ref("a", "x")], JobChange::Requeue, "")
        .await
        .expect("requeued");
    assert_eq!(shown(store).await, None);
    for attempt in 1..=4 {
        let claimed = hand.claim_one("a").await;
        assert_eq!((claimed.attempt, shown(store).await), (attempt, None));
        hand.settle(&claimed, retry(0)).await;
        assert_eq!(shown(store).await, None);
    }
    assert!(
        !store
            .logs(&job_ref("a", "x"))
            .await
            .expect("logs")
            .is_empty(),
        "its logs stay"
    );
    store.delete(&[job_ref("a", "x")]).await.expect("deleted");
    // The same if only the number of the attempt tells them apart.
    enqueue_one(store, &job_with_id("a", "x")).await;
    let claimed = hand.claim_one("a").await;
    tell(store, &claimed, 60, "before").await;
    store
        .reclaim(&leases(store).await, None, KEEP, CRASHED)
        .await
        .expect("reclaimed");
    assert_eq!(shown(store).await, Some((60, "before".to_owned(), 1)));
    store
        .cancel(&[job_ref("a", "x")], KEEP)
        .await
        .expect("cancelled");
    store
        .change(&[job_ref("a", "x")], JobChange::Requeue, "")
        .await
        .expect("requeued");
    hand.claim_one("a").await;
    store
        .reclaim(&leases(store).await, None, KEEP, CRASHED)
        .await
        .expect("reclaimed");
    assert_eq!(shown(store).await, None, "of a life before");
    assert_eq!(store.doctor(false).await, Ok(vec![]));
}

pub async fn progress_of_an_earlier_run_of_the_attempt_is_not_shown<B: Fixture>(fixture: B) {
    let store = fixture.store();
    enqueue_one(
        store,
        &NewJob {
            max_attempts: Some(9),
            ..job_with_id("a", "x")
        },
    )
    .await;
    let mut hand = ManualRunner::new(store, "s");
    let claimed = hand.claim_one("a").await;
    tell(store, &claimed, 10, "before the snooze").await;
    hand.settle(&claimed, Outcome::Snoozed { delay_ms: 0 })
        .await;
    assert_eq!(hand.claim_one("a").await.attempt, 1);
    store
        .reclaim(&leases(store).await, None, KEEP, CRASHED)
        .await
        .expect("reclaimed");
    assert_eq!(
        shown(store).await,
        None,
        "the run that was lost had said nothing"
    );
    assert_eq!(fixture.audit().await, Vec::<String>::new());
    assert_eq!(store.doctor(false).await, Ok(vec![]));
}

pub async fn progress_goes_with_its_job<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let mut hand = ManualRunner::new(store, "s");
    let anew = [
        NewJob {
            on_conflict: OnConflict::Replace,
            ..job_with_id("a", "x")
        },
        NewJob {
            due: DueTime::In(60_000),
            on_conflict: OnConflict::Replace,
            ..job_with_id("a", "x")
        },
    ];
    enqueue_one(store, &job_with_id("a", "x")).await;
    for new in anew {
        let claimed = hand.claim_one("a").await;
        tell(store, &claimed, 10, "12 345 6").await;
        hand.settle(&claimed, retry(0)).await;
        enqueue_one(store, &new).await;
        assert_eq!(
            shown(store).await,
            None,
            "a job that takes its place starts clean"
        );
        assert_eq!(fixture.audit().await, Vec::<String>::new());
    }
    store.delete(&[job_ref("a", "x")]).await.expect("deleted");
    for end in ["deleted", "pruned", "purged"] {
        enqueue_one(store, &job_with_id("a", "x")).await;
        let claimed = hand.claim_one("a").await;
        tell(store, &claimed, 10, "1 2 3").await;
        match end {
            "deleted" => {
                hand.settle(&claimed, retry(60_000)).await;
                store.delete(&[job_ref("a", "x")]).await.expect("deleted");
            }
            "purged" => {
                hand.settle(&claimed, retry(60_000)).await;
                store.purge_step(&name("a"), None).await.expect("purged");
            }
            _ => {
                let nothing = hourhand_store::Retention {
                    age_ms: Some(0),
                    ..KEEP
                };
                let settlement = hourhand_store::Settlement {
                    retention: nothing,
                    id_memory: hourhand_store::IdRetention {
                        age_ms: 0,
                        bytes: 0,
                    },
                    ..settlement(&claimed, completed(b""))
                };
                hand.settle_all(&[settlement]).await;
            }
        }
        let again = enqueue_one(
            store,
            &NewJob {
                queue: name("b"),
                ..job_with_id("a", "y")
            },
        )
        .await;
        assert_eq!(view(store, &again).await.progress, None);
        assert_eq!(fixture.audit().await, Vec::<String>::new(), "{end}");
        assert_eq!(store.doctor(false).await, Ok(vec![]), "{end}");
    }
}

pub async fn a_copy_brings_progress<B: Fixture>(fixture: B) {
    let (store, to) = (fixture.store(), fixture.open("target").await);
    enqueue_one(
        store,
        &NewJob {
            max_attempts: Some(9),
            ..job_with_id("a", "x")
        },
    )
    .await;
    let mut hand = ManualRunner::new(store, "s");
    let claimed = hand.claim_one("a").await;
    tell(store, &claimed, 10, "a b").await;
    hand.settle(&claimed, retry(0)).await;
    copy(store, &to).await;
    assert_eq!(
        view(&to, &id("x")).await.progress,
        view(store, &id("x")).await.progress
    );
    let mut other = ManualRunner::new(&to, "t");
    other.claim_one("a").await;
    assert_eq!(
        view(&to, &id("x")).await.progress,
        None,
        "the next attempt has said nothing"
    );
    assert_eq!(to.doctor(false).await, Ok(vec![]));
}

pub async fn requeue_deletes_the_stored_progress<B: Fixture>(fixture: B) {
    let store = fixture.store();
    enqueue_one(store, &job_with_id("a", "x")).await;
    let mut hand = ManualRunner::new(store, "s");
    let claimed = hand.claim_one("a").await;
    tell(store, &claimed, 50, "half of the rows").await;
    hand.settle(&claimed, dead()).await;
    assert!(holds(&fixture, "half of the rows").await);

    store
        .change(&[job_ref("a", "x")], JobChange::Requeue, "")
        .await
        .expect("requeued");
    assert!(!holds(&fixture, "half of the rows").await);
}
