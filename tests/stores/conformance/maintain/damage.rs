//! What the store does with damaged data.

use hourhand_core::job::JobState;
use hourhand_store::{CountJobs, FindJobs, RepairStore, SettleJobs, SettleReply, StoreError};

use crate::fixture::*;

pub async fn an_entry_without_a_record_goes_to_the_orphans<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let ids = enqueue_all(store, &vec![job("a"); 5]).await;
    for i in [0, 3] {
        fixture.lose_record(&view(store, &ids[i]).await).await;
    }
    let mut hand = ManualRunner::new(store, "s");
    let request = hand.request(&["a"], 10);
    let claimed = hand.send(request).await;
    let got: Vec<_> = claimed.jobs.iter().map(|c| &c.job.id).collect();
    assert_eq!(
        got,
        [&ids[1], &ids[2], &ids[4]],
        "the others are not held up"
    );
    assert_eq!((claimed.damaged, claimed.next_due_ms), (2, None));
    let counts = store.counts().await.expect("counts");
    assert_eq!((counts.orphans, counts.quarantined), (2, 0));
    let request = hand.request(&["a"], 10);
    assert_eq!(hand.send(request).await.damaged, 0, "counted once");
    assert_eq!(counts.queues[0].running, 3);
}

pub async fn an_impossible_due_time_is_quarantined_and_never_run<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let good = enqueue_one(store, &job("a")).await;
    fixture.corrupt_index(&lane("a")).await;
    let mut hand = ManualRunner::new(store, "s");
    let (mut damaged, mut got) = (0, Vec::new());
    for _ in 0..5 {
        let request = hand.request(&["a"], 2);
        let claimed = hand.send(request).await;
        damaged += claimed.damaged;
        got.extend(claimed.jobs);
    }
    assert_eq!(damaged, 3);
    assert_eq!(got.iter().map(|c| &c.job.id).collect::<Vec<_>>(), [&good]);
    let counts = store.counts().await.expect("counts");
    assert_eq!((counts.quarantined, counts.orphans), (3, 0));
}

pub async fn foreign_data_under_our_names_stops_a_call_before_it_writes<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let ids = enqueue_all(store, &vec![job("a"); 3]).await;
    let mut hand = ManualRunner::new(store, "s");
    let claimed = hand.claim(&["a"], 2).await;
    let before = fixture.write_foreign_data().await;
    let settlements = [
        settlement(&claimed[0], completed(b"")),
        settlement(&claimed[1], retry(0)),
    ];
    match store.settle(&settlements).await {
        Err(StoreError::Refused { message: text, .. }) => assert!(!text.is_empty()),
        other => panic!("expected to be refused, got {other:?}"),
    }
    assert_eq!(fixture.contents().await, before, "nothing was written");
    drop(ids);
}

pub async fn lost_record_under_a_lease_affects_no_other_job<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let ids = enqueue_all(store, &vec![job("a"); 2]).await;
    let mut hand = ManualRunner::new(store, "s");
    let lost = view(store, &ids[0]).await;
    let claimed = hand.claim(&["a"], 2).await;
    fixture.lose_record(&lost).await;
    let answers = hand
        .settle_all(&[
            settlement(&claimed[0], completed(b"")),
            settlement(&claimed[1], completed(b"")),
        ])
        .await;
    assert_eq!(answers[1], SettleReply::Done);
    assert_eq!(state(store, &ids[1]).await, JobState::Completed);
    assert_eq!(store.find(None, &ids[0]).await, Ok(vec![]));
}

pub async fn an_entry_that_names_another_lane_s_job_is_set_aside_and_shown<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let ids = enqueue_all(store, &[job("a"), job("b")]).await;
    let mut hand = ManualRunner::new(store, "s");
    let done = hand.claim_one("a").await;
    hand.settle(&done, completed(b"")).await;
    fixture
        .add_to_wrong_lane(&view(store, &ids[0]).await, &lane("b"))
        .await;
    let request = hand.request(&["b"], 10);
    let claimed = hand.send(request).await;
    let got: Vec<_> = claimed.jobs.iter().map(|job| &job.job.id).collect();
    assert_eq!(
        (got, claimed.damaged),
        (vec![&ids[1]], 1),
        "the other one runs, and the finished one does not again"
    );
    let request = hand.request(&["b"], 10);
    assert_eq!(hand.send(request).await.damaged, 0, "it is out of the way");
    let aside = store.set_aside(10).await.expect("shown");
    assert_eq!(aside.len(), 1);
    assert_eq!(
        aside[0].job,
        Some(job_ref("a", ids[0].as_str())),
        "{aside:?}"
    );
    assert!(
        aside[0].place.contains("b:b") && aside[0].at_ms > 0,
        "{aside:?}"
    );
    assert_eq!(
        store.counts().await.expect("counts").queues[0].completed_total,
        1
    );
}
