//! Which job has an id (rule 13): a job has it while it waits or runs, and for some time after its end, whatever
//! retention keeps.

use std::time::Duration;

use hourhand_core::job::{DueTime, JobState, NewJob, OnConflict};
use hourhand_core::outcome::Outcome;
use hourhand_store::{
    ChangeJobs, ClaimedJob, EnqueueDisposition, EnqueueJobs, FindJobs, IdRetention, JobChange,
    JobChangeOutcome, JobIdReservationStore, JobLogStore, LogWrite, PruneJobs, ReclaimJobs,
    RepairStore, ReservedJobId, Retention, RetentionInForce, SettleReply, Settlement, Store,
};

use crate::fixture::*;
use crate::work::commit::{children, committing};

use EnqueueDisposition::{Conflict, Created, Kept};
use OnConflict::{Keep, Reject, Replace, Reschedule};

const NO_RECORD: Retention = Retention {
    age_ms: Some(0),
    ..KEEP
};

/// Ends the only due job of `a`, which keeps its id for `age_ms`.
async fn end(store: &dyn Store, outcome: Outcome, retention: Retention, age_ms: u64) -> ClaimedJob {
    let mut hand = ManualRunner::new(store, "ends");
    let claimed = hand.claim_one("a").await;
    let id_memory = IdRetention {
        age_ms,
        ..IdRetention::default()
    };
    let ended = Settlement {
        retention,
        id_memory,
        ..settlement(&claimed, outcome)
    };
    assert_eq!(hand.settle_all(&[ended]).await, [SettleReply::Done]);
    claimed
}

async fn enqueue(
    store: &dyn Store,
    text: &str,
    on_conflict: OnConflict,
) -> (EnqueueDisposition, JobState) {
    let job = NewJob {
        on_conflict,
        ..job_with_id("a", text)
    };
    let answer = store.enqueue(&[job]).await.expect("answered").remove(0);
    (answer.disposition, answer.state)
}

pub async fn an_id_is_its_jobs_until_some_time_after_its_end<B: Fixture>(fixture: B) {
    let store = fixture.store();
    for (outcome, state) in [
        (completed(b""), JobState::Completed),
        (dead(), JobState::Dead),
    ] {
        for retention in [KEEP, NO_RECORD] {
            let text = format!("{state} {retention:?}");
            for on_conflict in [Replace, Reschedule] {
                assert_eq!(
                    enqueue(store, "x", on_conflict).await,
                    (Created, JobState::Ready),
                    "{text}"
                );
                end(store, outcome.clone(), retention, 60_000).await;
                assert_eq!(enqueue(store, "x", Keep).await, (Kept, state), "{text}");
                assert_eq!(
                    enqueue(store, "x", Reject).await,
                    (Conflict, state),
                    "{text}"
                );
            }
            assert_eq!(
                enqueue(store, "x", Replace).await,
                (Created, JobState::Ready),
                "a job that ran is over"
            );
            for on_conflict in [Keep, Reject, Replace, Reschedule] {
                end(store, outcome.clone(), retention, 1).await;
                tokio::time::sleep(Duration::from_millis(3)).await;
                // A record that can still be looked up does not block the id.
                let states: Vec<JobState> = store
                    .find(None, &id("x"))
                    .await
                    .expect("answered")
                    .iter()
                    .map(|view| view.state)
                    .collect();
                assert_eq!(
                    states,
                    if retention == KEEP {
                        vec![state]
                    } else {
                        vec![]
                    },
                    "{text}"
                );
                assert_eq!(
                    enqueue(store, "x", on_conflict).await,
                    (Created, JobState::Ready),
                    "{text}"
                );
            }
            end(store, outcome.clone(), retention, 0).await;
        }
    }
    assert_eq!(fixture.audit().await, Vec::<String>::new());
    assert_eq!(store.doctor(false).await, Ok(vec![]));
}

pub async fn a_job_whose_id_a_newer_one_has_is_found_by_its_record<B: Fixture>(fixture: B) {
    let store = fixture.store();
    enqueue(store, "x", Keep).await;
    let old = end(store, dead(), KEEP, 0).await;
    let made = enqueue_one(store, &job("a")).await;
    end(store, dead(), KEEP, 0).await;
    let later = |id| NewJob {
        id: Some(id),
        due: DueTime::In(60_000),
        payload: "new".into(),
        ..job("a")
    };
    for id in [id("x"), made.clone()] {
        assert_eq!(
            store.enqueue(&[later(id)]).await.expect("taken")[0].disposition,
            Created
        );
    }
    let named = format!("x~{}", old.lease.record);
    let made_named = format!(
        "{made}~{}",
        made.as_str().split('-').next().expect("a number")
    );
    let mut all: Vec<String> = list_all(
        store,
        &hourhand_store::JobListQuery {
            limit: 10,
            ..Default::default()
        },
    )
    .await
    .iter()
    .map(|view| format!("{} {}", view.job.id, view.state))
    .collect();
    all.sort();
    let mut expected = [
        "x scheduled".to_owned(),
        format!("{made} scheduled"),
        format!("{named} dead"),
        format!("{made_named} dead"),
    ];
    expected.sort();
    assert_eq!(all, expected);
    assert_eq!(
        enqueue(store, &named, Keep).await,
        (Kept, JobState::Dead),
        "its name is no other job's"
    );
    assert_eq!(
        enqueue(store, &named, Replace).await,
        (Conflict, JobState::Dead)
    );

    let other_id = id(&format!("y~{}", old.lease.record));
    assert_eq!(store.find(None, &other_id).await, Ok(vec![]));
    let other_job = [job_ref("a", other_id.as_str())];
    assert_eq!(
        store.change(&other_job, JobChange::Delete, "").await,
        Ok(vec![JobChangeOutcome::NotFound])
    );

    // Verbs reach the named job, and never the newer one.
    assert_eq!(
        store
            .change(&[job_ref("a", &named)], JobChange::Requeue, "")
            .await,
        Ok(vec![JobChangeOutcome::Done])
    );
    let mut hand = ManualRunner::new(store, "s");
    let again = hand.claim_one("a").await;
    assert_eq!(
        (&again.job.id, again.lease.record),
        (&id("x"), old.lease.record),
        "its handler sees its own id"
    );
    let log = LogWrite {
        lease: again.lease.clone(),
        attempt: 1,
        text: "said".to_owned(),
        progress: None,
    };
    assert_eq!(store.write_logs(&[log]).await, Ok(vec![SettleReply::Done]));
    assert_eq!(view(store, &id(&named)).await.state, JobState::Running);
    assert_eq!(
        store.logs(&job_ref("a", &named)).await.expect("logs")[0].text,
        "said"
    );
    assert_eq!(store.logs(&job_ref("a", "x")).await, Ok(vec![]));
    hand.complete(&again).await;
    assert_eq!(fixture.audit().await, Vec::<String>::new());
    assert_eq!(store.doctor(false).await, Ok(vec![]));
    let both = [job_ref("a", &named), job_ref("a", &made_named)];
    assert_eq!(
        store.delete(&both).await,
        Ok(vec![JobChangeOutcome::Done; 2])
    );
    for text in ["x", made.as_str()] {
        assert_eq!(view(store, &id(text)).await.job.payload, "new");
    }
    assert_eq!(store.find(None, &id(&named)).await, Ok(vec![]));
    assert_eq!(fixture.audit().await, Vec::<String>::new());
}

pub async fn kept_id_without_a_record_is_listed_and_freed<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let told = async |text: &str| store.kept_ids(None, &id(text)).await.expect("answered");
    assert_eq!(told("x").await, []);
    enqueue(store, "x", Keep).await;
    assert_eq!(told("x").await, [], "its job has not ended");
    let ended = end(store, dead(), KEEP, 60_000).await;
    let kept = told("x").await.remove(0);
    let expected = ReservedJobId {
        until_ms: kept.until_ms,
        ..ReservedJobId {
            queue: name("a"),
            state: JobState::Dead,
            due_ms: ended.due_ms,
            until_ms: 0,
            has_record: true,
        }
    };
    assert_eq!(kept, expected);
    assert!(kept.until_ms > ended.due_ms + 59_000);
    assert_eq!(
        store.free_ids(&[job_ref("a", "x")]).await,
        Ok(vec![false]),
        "its record has it"
    );
    assert_eq!(
        store.delete(&[job_ref("a", "x")]).await,
        Ok(vec![JobChangeOutcome::Done])
    );
    assert_eq!(
        told("x").await,
        [ReservedJobId {
            has_record: false,
            ..kept
        }]
    );
    assert_eq!(store.kept_ids(Some(&name("b")), &id("x")).await, Ok(vec![]));
    assert_eq!(enqueue(store, "x", Keep).await, (Kept, JobState::Dead));
    let refs = [
        job_ref("a", "x"),
        job_ref("a", "y"),
        job_ref("nowhere", "x"),
    ];
    assert_eq!(store.free_ids(&refs).await, Ok(vec![true, false, false]));
    assert_eq!(told("x").await, []);
    assert_eq!(enqueue(store, "x", Keep).await, (Created, JobState::Ready));
    assert_eq!(fixture.audit().await, Vec::<String>::new());
}

pub async fn a_chain_of_jobs_goes_on_under_its_ids<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let mut hand = ManualRunner::new(store, "s");
    let made = enqueue_one(store, &job("b")).await;
    enqueue(store, "x", Keep).await;
    for (retention, copies) in [(KEEP, 2), (NO_RECORD, 1), (NO_RECORD, 2), (KEEP, 1)] {
        for (kind, id) in [("a", &id("x")), ("b", &made)] {
            let claimed = hand.claim_one(kind).await;
            assert_eq!(claimed.job.id, *id);
            let next = NewJob {
                id: Some(id.clone()),
                ..job(kind)
            };
            let ended = Settlement {
                retention,
                ..committing(&claimed, children(&vec![next; copies]))
            };
            assert_eq!(hand.settle_all(&[ended]).await, [SettleReply::Done]);
            assert_eq!(view(store, id).await.state, JobState::Ready);
        }
    }
    // Each job enqueues the next under the id of the one before it.
    let link = |kind: &str, text: &str, from: &str| NewJob {
        meta: vec![("hourhand.parent".to_owned(), from.to_owned())],
        ..job_with_id(kind, text)
    };
    for (kind, next) in [
        ("a", link("c", "y", "a/x")),
        ("c", link("a", "x", "c/y")),
        ("a", link("c", "y", "a/x")),
    ] {
        let claimed = hand.claim_one(kind).await;
        assert_eq!(
            hand.settle_all(&[committing(&claimed, children(&[next]))])
                .await,
            [SettleReply::Done]
        );
    }
    assert_eq!(view(store, &id("y")).await.state, JobState::Ready);
    assert_eq!(fixture.audit().await, Vec::<String>::new());
    assert_eq!(store.doctor(false).await, Ok(vec![]));
}

pub async fn skipped_child_job_is_recorded_in_the_history<B: Fixture>(fixture: B) {
    let store = fixture.store();
    enqueue(store, "done", Keep).await;
    end(store, completed(b""), NO_RECORD, 60_000).await;
    enqueue(store, "waits", Keep).await;
    let (hand, claimed) = crate::work::commit::parent(store, "p").await;
    let some = ["waits", "done", "new"].map(|text| job_with_id("a", text));
    assert_eq!(
        hand.settle_all(&[committing(&claimed, children(&some))])
            .await,
        [SettleReply::Done]
    );
    let told = async |text: &str| {
        let last = view(store, &id(text))
            .await
            .history
            .pop()
            .expect("an event");
        assert_eq!(last.event, "completed");
        last.message
    };
    let text =
        "not enqueued, because another job has the id: a/waits (not ended), a/done (completed)";
    assert_eq!(told("p").await.as_deref(), Some(text));
    let (hand, claimed) = crate::work::commit::parent(store, "q").await;
    let many = vec![job_with_id("a", "new"); 7];
    assert_eq!(
        hand.settle_all(&[committing(&claimed, children(&many))])
            .await,
        [SettleReply::Done]
    );
    assert!(
        told("q")
            .await
            .is_some_and(|text| text.ends_with("a/new (not ended) and 2 more"))
    );
}

pub async fn ids_that_clients_made_are_forgotten_before_chosen_ones<B: Fixture>(fixture: B) {
    const ROOM: u64 = 5_000;
    let memory = IdRetention {
        bytes: ROOM,
        ..IdRetention::default()
    };
    let store = fixture.open_with("small", memory).await;
    let mut hand = ManualRunner::new(&store, "s");
    for batch in 0..10 {
        let text = |n: usize| match n {
            0 => format!("chosen{batch}"),
            n => format!("spool-{:020}", batch * 10 + n),
        };
        enqueue_all(
            &store,
            &(0..10)
                .map(|n| job_with_id("a", &text(n)))
                .collect::<Vec<_>>(),
        )
        .await;
        let ended = hand.claim(&["a"], 10).await;
        let ended = ended.iter().map(|claimed| Settlement {
            retention: NO_RECORD,
            id_memory: memory,
            ..settlement(claimed, completed(b""))
        });
        hand.settle_all(&ended.collect::<Vec<_>>()).await;
    }
    for batch in 0..10 {
        assert_eq!(
            enqueue(&store, &format!("chosen{batch}"), Keep).await,
            (Kept, JobState::Completed)
        );
    }
    assert_eq!(
        enqueue(&store, "spool-00000000000000000099", Keep).await,
        (Kept, JobState::Completed),
        "the newest"
    );
    assert_eq!(
        enqueue(&store, "spool-00000000000000000001", Keep).await.0,
        Created,
        "there was no room"
    );
    assert_eq!(store.doctor(false).await, Ok(vec![]));
}

pub async fn the_memory_of_ids_is_that_of_the_store<B: Fixture>(fixture: B) {
    // If no runner ends the job (a cancel or a reclaim), the options of the store apply.
    let brief = fixture
        .open_with(
            "brief",
            IdRetention {
                age_ms: 0,
                ..IdRetention::default()
            },
        )
        .await;
    let long = fixture
        .open_with(
            "long",
            IdRetention {
                age_ms: 60_000,
                ..IdRetention::default()
            },
        )
        .await;
    for (store, expected) in [(&brief, Created), (&long, Kept)] {
        enqueue(store, "cancelled", Keep).await;
        assert_eq!(
            store.cancel(&[job_ref("a", "cancelled")], KEEP).await,
            Ok(vec![JobChangeOutcome::Done])
        );
        enqueue_one(
            store,
            &NewJob {
                max_attempts: Some(1),
                ..job_with_id("a", "lost")
            },
        )
        .await;
        ManualRunner::new(store, "s").claim_one("a").await;
        assert_eq!(
            store
                .reclaim(&leases(store).await, None, KEEP, CRASHED)
                .await
                .expect("reclaimed")
                .dead,
            1
        );
        for text in ["cancelled", "lost"] {
            assert_eq!(enqueue(store, text, Keep).await.0, expected, "{text}");
        }
    }
    // The memory is cut to the present limit, and no further.
    let jobs: Vec<NewJob> = (0..200)
        .map(|n| job_with_id("b", &format!("job {n}")))
        .collect();
    enqueue_all(&long, &jobs).await;
    let mut hand = ManualRunner::new(&long, "s");
    let ended = hand.claim(&["b"], 200).await;
    let ended = ended.iter().map(|c| Settlement {
        retention: NO_RECORD,
        ..settlement(c, completed(b""))
    });
    hand.settle_all(&ended.collect::<Vec<_>>()).await;
    let known = async |store: &B::Store| {
        store
            .kept_ids(None, &id("job 0"))
            .await
            .expect("answered")
            .len()
    };
    // An operator's shell may have another setting. Its deletes and cancels forget nothing.
    let shell = fixture
        .open_with(
            "long",
            IdRetention {
                age_ms: 60_000,
                bytes: 1,
            },
        )
        .await;
    enqueue(&shell, "to cancel", Keep).await;
    shell
        .cancel(&[job_ref("a", "to cancel")], NO_RECORD)
        .await
        .expect("cancelled");
    shell
        .delete(&[job_ref("a", "lost")])
        .await
        .expect("deleted");
    assert_eq!(known(&long).await, 1);
    for (bytes, there) in [(1 << 40, 1), (1_000, 0)] {
        let store = fixture
            .open_with(
                "long",
                IdRetention {
                    age_ms: 60_000,
                    bytes,
                },
            )
            .await;
        for _ in 0..100 {
            if !store
                .prune(&RetentionInForce::default())
                .await
                .expect("pruned")
                .more
            {
                break;
            }
        }
        assert_eq!(known(&store).await, there, "with {bytes} bytes");
    }
    assert_eq!(long.doctor(false).await, Ok(vec![]));
}
