//! The doctor: a store in use has no findings, even while jobs move, and damage is found and repaired.
//!
//! The damage that is possible in one store only is tried beside its fixture.

use std::sync::atomic::{AtomicBool, Ordering};

use hourhand_core::effects::JobProgress;
use hourhand_core::job::{ConcurrencyKey, DueTime, JobState, NewJob, Priority};
use hourhand_store::maintain::examination::DiagnosticValue;
use hourhand_store::{
    ChangeJobs, DoctorFinding, ExamineStore, IdRetention, JobChange, LogWrite, ManageQueues,
    PruneJobs, RepairStore, Retention, RetentionInForce, Settlement, Store,
};

use crate::concurrency;
use crate::fixture::*;
use crate::random::XorshiftRng;
use crate::work::keys::{ids, ordered};

/// Puts a job in every state into queue `a`. Their ids name the states.
pub async fn populate(store: &dyn Store) -> ManualRunner<'_> {
    let in_use = |text: &str, due| NewJob {
        due,
        payload: vec![b'x'; 300].into(),
        ..job_with_id("a", text)
    };
    let first: Vec<NewJob> = [
        "runs",
        "done",
        "dead",
        "retried",
        "crashed",
        "forgotten",
        "called-back",
    ]
    .map(|text| in_use(text, DueTime::NOW))
    .to_vec();
    enqueue_all(store, &first).await;
    let mut hand = ManualRunner::new(store, "s1");
    hand.heartbeat().await;
    let claimed = hand.claim(&["a"], 10).await;
    let of = |text: &str| {
        claimed
            .iter()
            .find(|c| c.job.id == id(text))
            .expect("it was claimed")
    };
    let log = |text: &str| LogWrite {
        lease: of(text).lease.clone(),
        attempt: 1,
        text: format!("{text} says"),
        progress: None,
    };
    let progress = Some(JobProgress {
        percent: 40,
        message: "2 of 5".to_owned(),
    });
    store
        .write_logs(&[
            log("runs"),
            log("done"),
            LogWrite {
                progress,
                ..log("retried")
            },
        ])
        .await
        .expect("logs are taken");
    hand.settle(of("done"), completed(b"a result")).await;
    hand.settle(of("dead"), dead()).await;
    hand.settle(of("retried"), retry(3_600_000)).await;
    let none = Retention {
        age_ms: Some(0),
        ..KEEP
    };
    hand.settle_with_retention(of("forgotten"), completed(b""), none)
        .await;
    let crashed = leases(store)
        .await
        .into_iter()
        .find(|seen| seen.lease == of("crashed").lease);
    store
        .reclaim(&[crashed.expect("it is listed")], None, KEEP, CRASHED)
        .await
        .expect("reclaimed");
    store
        .cancel(&[job_ref("a", "called-back")], KEEP)
        .await
        .expect("asked for");
    enqueue_all(
        store,
        &[
            in_use("waits", DueTime::In(3_600_000)),
            NewJob {
                priority: Priority::High,
                ..in_use("urgent", DueTime::In(3_600_000))
            },
            NewJob {
                queue: name("a"),
                ..in_use("7-abcde", DueTime::In(3_600_000))
            },
            in_use("stopped", DueTime::In(3_600_000)),
            in_use("in-order", DueTime::In(3_600_000)).with_key(ConcurrencyKey::Ordering("7")),
            in_use("limited", DueTime::In(3_600_000))
                .with_key(ConcurrencyKey::Limit("7"))
                .in_batch("b"),
            NewJob {
                due: DueTime::In(3_600_000),
                ..job("b")
            },
            NewJob {
                due: DueTime::In(SOON_MS),
                ..job("held")
            },
        ],
    )
    .await;
    store
        .cancel(&[job_ref("a", "stopped")], KEEP)
        .await
        .expect("cancelled");
    assert_eq!(hand.prefetch(&["held"], 1).await.len(), 1);
    store.pause(&name("b")).await.expect("paused");
    hand
}

/// Puts entries into two buckets of state.
pub async fn remember(store: &dyn Store) {
    for (bucket, key, value) in [
        ("seen", "k", "one"),
        ("seen", "é", ""),
        ("counts", "n", "7"),
    ] {
        store
            .set_state(&name(bucket), key, value.as_bytes())
            .await
            .expect("set");
    }
}

/// The doctor's findings without a repair.
pub async fn findings(store: &dyn Store) -> Vec<DoctorFinding> {
    store.doctor(false).await.expect("the doctor looks")
}

pub async fn a_store_in_use_has_no_findings<B: Fixture>(fixture: B) {
    let store = fixture.store();
    assert_eq!(findings(store).await, [], "an empty one");
    populate(store).await;
    remember(store).await;
    assert_eq!(fixture.audit().await, [""; 0]);
    let before = fixture.contents().await;
    assert_eq!(findings(store).await, []);
    assert_eq!(
        store.doctor(true).await,
        Ok(vec![]),
        "there is nothing to mend"
    );
    assert_eq!(fixture.contents().await, before, "and nothing is changed");
    let other = fixture.open("bed2").await;
    enqueue_one(&other, &job_with_id("a", "waits")).await;
    assert_eq!(
        findings(store).await,
        [],
        "another namespace is another world"
    );
}

pub async fn an_examination_measures_and_changes_nothing<B: Fixture>(fixture: B) {
    let store = fixture.store();
    populate(store).await;
    remember(store).await;
    let before = fixture.contents().await;
    let found = store.examine().await.expect("it can be looked at");
    assert_eq!(fixture.contents().await, before);
    let open: Vec<&DoctorFinding> = found
        .findings
        .iter()
        .filter(|finding| finding.is_open_error())
        .collect();
    assert!(open.is_empty(), "{open:#?}");
    assert!(
        found.findings.iter().all(|finding| finding.fix.is_some()),
        "{:#?}",
        found.findings
    );
    let measured = |name: &str| match found.facts.get(name) {
        Some(DiagnosticValue::Decimal(ms)) => *ms,
        other => panic!("{name}: {other:?}"),
    };
    assert!(
        measured("claim_median_ms") > 0.0
            && measured("claim_max_ms") >= measured("claim_median_ms")
    );
    assert!(measured("round_trip_max_ms") >= measured("round_trip_median_ms"));
    assert!(
        matches!(found.facts.get("version"), Some(DiagnosticValue::Text(_))),
        "{:?}",
        found.facts
    );
    if !fixture.step_clock(5_000).await {
        let (apart_ms, doubt_ms) = (
            measured("clock_difference_ms"),
            measured("clock_uncertainty_ms"),
        );
        assert!(
            apart_ms.abs() <= doubt_ms + 50.0,
            "one machine has one time: {apart_ms} +-{doubt_ms}"
        );
        return;
    }
    let found = store.examine().await.expect("it can be looked at").findings;
    let clock: Vec<&DoctorFinding> = found
        .iter()
        .filter(|finding| finding.check == "clock")
        .collect();
    assert!(
        clock.len() == 1 && clock[0].message.contains(" 5.0 s behind "),
        "{found:#?}"
    );
}

pub async fn concurrent_work_causes_no_findings<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let over = AtomicBool::new(false);
    let work = async {
        let mut random = XorshiftRng::seeded();
        let mut hand = ManualRunner::new(store, "s1");
        let mut claimed = Vec::new();
        while !over.load(Ordering::Relaxed) {
            concurrency::step(&mut random, store, &mut hand, &mut claimed).await;
        }
    };
    let look = async {
        for round in 0..25 {
            let found = store
                .doctor(round % 2 == 1)
                .await
                .expect("the doctor looks");
            assert_eq!(found, [], "round {round}");
        }
        over.store(true, Ordering::Relaxed);
    };
    tokio::join!(work, look);
    assert_eq!(fixture.audit().await, [""; 0]);
}

pub async fn an_entry_without_a_record_is_found_and_mended<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let ids = enqueue_all(store, &vec![job("a"); 4]).await;
    fixture.lose_record(&view(store, &ids[1]).await).await;
    let found = findings(store).await;
    assert!(
        !found.is_empty() && found.iter().all(|f| f.repaired.is_none()),
        "{found:#?}"
    );
    let mended = store.doctor(true).await.expect("the doctor mends");
    assert_eq!(mended.len(), found.len());
    assert!(mended.iter().all(|f| f.repaired.is_some()), "{mended:#?}");
    assert_eq!(findings(store).await, []);
    let mut hand = ManualRunner::new(store, "s");
    let request = hand.request(&["a"], 10);
    let claimed = hand.send(request).await;
    assert_eq!(
        (claimed.jobs.len(), claimed.damaged),
        (3, 0),
        "the others are as they were"
    );
}

pub async fn a_record_lost_under_a_lease_is_found_and_mended<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let ids = enqueue_all(store, &vec![job("a"); 2]).await;
    let mut hand = ManualRunner::new(store, "s");
    let lost = view(store, &ids[0]).await;
    let claimed = hand.claim(&["a"], 2).await;
    fixture.lose_record(&lost).await;
    assert!(!findings(store).await.is_empty());
    let mended = store.doctor(true).await.expect("the doctor mends");
    assert!(mended.iter().all(|f| f.repaired.is_some()), "{mended:#?}");
    assert_eq!(findings(store).await, []);
    assert_eq!(leases(store).await.len(), 1);
    hand.complete(&claimed[1]).await;
    assert_eq!(state(store, &ids[1]).await, JobState::Completed);
    assert_eq!(findings(store).await, []);
}

pub async fn operator_actions_cause_no_findings<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let hand = populate(store).await;
    fixture.lose_session(&hand.session).await;
    store
        .change(
            &[job_ref("a", "dead"), job_ref("a", "done")],
            JobChange::Requeue,
            "",
        )
        .await
        .expect("requeued");
    store
        .delete(&[job_ref("a", "stopped"), job_ref("a", "waits")])
        .await
        .expect("deleted");
    store.resume(&name("b")).await.expect("resumed");
    while store
        .purge_step(&name("b"), None)
        .await
        .expect("purged")
        .jobs
        > 0
    {}
    enqueue_all(
        store,
        &[job_with_id("a", "waits"), job_with_id("a", "forgotten")],
    )
    .await;
    let memory = IdRetention {
        age_ms: 1,
        bytes: 0,
    };
    let mut other = ManualRunner::new(store, "s2");
    for claimed in other.claim(&["a"], 10).await {
        let retention = Retention {
            count: Some(1),
            ..KEEP
        };
        let settled = Settlement {
            retention,
            id_memory: memory,
            ..settlement(&claimed, completed(b""))
        };
        other.settle_all(&[settled]).await;
    }
    store
        .prune(&RetentionInForce::default())
        .await
        .expect("pruned");
    assert_eq!(findings(store).await, []);
    assert_eq!(fixture.audit().await, [""; 0]);
}

/// The doctor frees the key and the batch of jobs that are gone. `lose_leases` deletes all leases behind the store's back.
pub async fn keys_and_batches_of_lost_jobs_are_freed(
    fixture: &impl Fixture,
    lose_leases: impl FnOnce(),
) {
    let store = fixture.store();
    let jobs = [
        ordered("a", "one", "7"),
        ordered("a", "two", "7"),
        ordered("c", "waits", "8"),
        ordered("c", "behind", "8"),
        job_with_id("b", "member").in_batch("n"),
        job_with_id("then", "last").with_key(ConcurrencyKey::AfterBatch("n")),
    ];
    enqueue_all(store, &jobs).await;
    let mut hand = ManualRunner::new(store, "s");
    assert_eq!(ids(&hand.claim(&["a", "then"], 10).await), ["one"]);
    assert_eq!(store.doctor(false).await, Ok(vec![]));

    for lost in ["one", "waits", "member"] {
        fixture.lose_record(&view(store, &id(lost)).await).await;
    }
    lose_leases();
    let found = store.doctor(false).await.expect("checked");
    for place in ["places of ", "batch member "] {
        assert!(
            found.iter().any(|finding| finding.place.starts_with(place)),
            "{place}: {found:?}"
        );
    }
    assert_eq!(hand.claim(&["a", "then"], 10).await, []);

    store.doctor(true).await.expect("repaired");
    assert_eq!(store.doctor(false).await, Ok(vec![]));
    assert_eq!(ids(&hand.claim(&["a"], 10).await), ["two"]);
    // On Redis, the claim that meets a lost job takes it out of its line.
    let mut behind = hand.claim(&["c"], 10).await;
    behind.extend(hand.claim(&["c"], 10).await);
    assert_eq!(ids(&behind), ["behind"]);
    assert_eq!(ids(&hand.claim(&["then"], 10).await), ["last"]);
}
