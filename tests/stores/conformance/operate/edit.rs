//! Edits of jobs, their marks, and the release of a prefetched job.

use bytes::Bytes;
use hourhand_core::job::{
    ConcurrencyKey, DueTime, JobState, JobView, Mark, NewJob, OnConflict, PAYLOAD_BYTES_MAX,
    Priority, TokenBatchNameSuffix,
};
use hourhand_core::outcome::Outcome;
use hourhand_store::RepairStore;
use hourhand_store::checks::lasting_name;
use hourhand_store::{
    BatchStore, ChangeJobs, ClaimJobs, FindJobs, FleetLimits, JobAmendment, JobChange,
    JobChangeOutcome, JobKeyAssignment, JobRef, RecallAction, Retention, SettleReply, Store,
    StoreError,
};

use crate::fixture::*;
use crate::work::keys::{claim_with, ids, ordered};
use crate::work::reclaim::reclaim_all;

fn to(payload: &str) -> JobAmendment {
    JobAmendment {
        payload: Some(Bytes::copy_from_slice(payload.as_bytes())),
        ..JobAmendment::default()
    }
}

fn and_requeue(payload: &str) -> JobAmendment {
    JobAmendment {
        requeue: true,
        ..to(payload)
    }
}

/// Adds the scope of a bound token to the job's metadata.
pub(super) fn scoped(scope: &TokenBatchNameSuffix) -> JobAmendment {
    let mut amendment = JobAmendment::default();
    scope.put(&mut amendment.meta);
    amendment
}

async fn edit(store: &dyn Store, job: &JobRef, edit: &JobAmendment) -> JobChangeOutcome {
    store
        .amend(job, edit, "cli:ada")
        .await
        .expect("edit answers")
}

fn events(view: &JobView) -> Vec<&str> {
    view.history
        .iter()
        .map(|event| event.event.as_str())
        .collect()
}

pub async fn an_edit_changes_the_payload_and_nothing_else<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let mut hand = ManualRunner::new(store, "s");
    enqueue_all(
        store,
        &["retried", "dead", "completed"].map(|text| job_with_id("a", text)),
    )
    .await;
    for job in hand.claim(&["a"], 3).await {
        let outcome = match job.job.id.as_str() {
            "retried" => retry(3_600_000),
            "dead" => dead(),
            _ => completed(b"result"),
        };
        assert_eq!(hand.settle(&job, outcome).await, SettleReply::Done);
    }
    let later = NewJob {
        due: DueTime::In(3_600_000),
        ..job_with_id("a", "later")
    };
    let mut all = enqueue_all(store, &[later, job("a"), job_with_id("a", "cancelled")]).await;
    store
        .cancel(&[job_ref("a", "cancelled")], KEEP)
        .await
        .expect("cancelled");
    all.extend(["retried", "dead", "completed"].map(id));
    for id in all {
        let (mut expected, place) = (view(store, &id).await, job_ref("a", id.as_str()));
        let new = JobAmendment {
            payload: Some(Bytes::from_static(b"\x00\x1f\x1e\xffnew")),
            ..JobAmendment::default()
        };
        // A repeat adds no second event.
        for _ in 0..2 {
            assert_eq!(
                edit(store, &place, &new).await,
                JobChangeOutcome::Done,
                "{id}"
            );
        }
        let mut edited = view(store, &id).await;
        let event = edited.history.pop().expect("an event");
        assert_eq!(
            (event.event.as_str(), event.message.as_deref()),
            ("edited", Some("by cli:ada"))
        );
        expected.job.payload = new.payload.expect("a payload");
        expected.marks.set(Mark::EditedAt, event.at_us);
        assert_eq!(edited, expected);
    }
    assert_eq!(
        edit(store, &job_ref("a", "missing"), &to("new")).await,
        JobChangeOutcome::NotFound
    );
    assert_eq!(
        &hand.claim_one("a").await.job.payload[..],
        b"\x00\x1f\x1e\xffnew"
    );
    assert_eq!(fixture.audit().await, Vec::<String>::new());
}

pub async fn an_edited_job_keeps_its_place_in_its_ordering_key<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let mut hand = ManualRunner::new(store, "s");
    let hold = FleetLimits {
        dead_keeps_key: true,
        ..FleetLimits::default()
    };
    enqueue_all(store, &["1", "2", "3"].map(|text| ordered("a", text, "k"))).await;
    let (first, second) = (job_ref("a", "1"), job_ref("a", "2"));
    for job in [&second, &first] {
        assert_eq!(
            edit(store, job, &to("waiting")).await,
            JobChangeOutcome::Done
        );
    }
    let mut running = claim_with(&mut hand, "a", hold).await;
    assert_eq!(ids(&running), ["1"]);
    for (payload, outcome, in_one_step) in [
        ("a", retry(3_600_000), false),
        ("b", retry(3_600_000), true),
        ("c", dead(), false),
        ("d", dead(), true),
    ] {
        assert_eq!(hand.settle(&running[0], outcome).await, SettleReply::Done);
        if in_one_step {
            assert_eq!(
                edit(store, &first, &and_requeue(payload)).await,
                JobChangeOutcome::Done
            );
        } else {
            assert_eq!(
                edit(store, &first, &to(payload)).await,
                JobChangeOutcome::Done
            );
            assert_eq!(
                claim_with(&mut hand, "a", hold).await,
                [],
                "it still holds its key"
            );
            assert_eq!(
                store
                    .change(std::slice::from_ref(&first), JobChange::Requeue, "")
                    .await,
                Ok(vec![JobChangeOutcome::Done])
            );
        }
        assert!(events(&view(store, &first.id).await).ends_with(&["edited", "requeued"]));
        running = claim_with(&mut hand, "a", hold).await;
        assert_eq!(
            (ids(&running), running[0].attempt),
            (vec!["1"], 1),
            "{payload}"
        );
        assert_eq!(running[0].job.payload, payload);
    }
    // A ready job is only edited: a requeue would put it behind the third.
    assert_eq!(
        edit(store, &second, &and_requeue("ready")).await,
        JobChangeOutcome::Done
    );
    for next in ["2", "3"] {
        hand.complete(&running[0]).await;
        running = claim_with(&mut hand, "a", hold).await;
        assert_eq!(ids(&running), [next]);
    }
    assert_eq!(fixture.audit().await, Vec::<String>::new());
}

pub async fn an_edited_job_keeps_its_batch_and_the_key_from_its_payload<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let mut hand = ManualRunner::new(store, "s");
    enqueue_one(
        store,
        &NewJob {
            payload: r#"{"c":1}"#.into(),
            ..job_with_id("a", "1").in_batch("b")
        },
    )
    .await;
    let mut job = hand.claim_one("a").await;
    job.job.meta.push((
        hourhand_core::job::META_LIMIT_KEY.to_owned(),
        "1".to_owned(),
    ));
    assert_eq!(
        store
            .give_keys(&[JobKeyAssignment { job, rate: None }])
            .await,
        Ok(1)
    );
    let place = job_ref("a", "1");
    assert_eq!(
        edit(store, &place, &to(r#"{"c":2}"#)).await,
        JobChangeOutcome::Done
    );
    let numbers = async || {
        store
            .batch("b")
            .await
            .expect("answered")
            .map(|batch| (batch.open, batch.dead))
    };
    assert_eq!(numbers().await, Some((1, 0)));
    let job = hand.claim_one("a").await;
    assert_eq!(job.job.key(), Some(ConcurrencyKey::Limit("1")));
    assert_eq!(hand.settle(&job, dead()).await, SettleReply::Done);
    for (change, expected) in [
        (to("dead"), (0, 1)),
        (and_requeue("again"), (1, 0)),
        (to("waiting"), (1, 0)),
    ] {
        assert_eq!(edit(store, &place, &change).await, JobChangeOutcome::Done);
        assert_eq!(numbers().await, Some(expected));
    }
    assert_eq!(fixture.audit().await, Vec::<String>::new());
}

pub async fn retention_counts_the_bytes_of_an_edited_job<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let mut hand = ManualRunner::new(store, "s");
    let limit = Retention {
        bytes: Some(50_000),
        ..KEEP
    };
    for (kind, before, after, is_kept) in [("grown", 1, 60_000, false), ("shrunk", 40_000, 1, true)]
    {
        for (text, bytes) in [("old", before), ("new", 20_000)] {
            enqueue_one(
                store,
                &NewJob {
                    payload: vec![b'x'; bytes].into(),
                    ..ordered(kind, text, text)
                },
            )
            .await;
            let job = hand.claim_one(kind).await;
            assert_eq!(
                hand.settle_with_retention(&job, dead(), limit).await,
                SettleReply::Done
            );
            if text == "old" {
                assert_eq!(
                    edit(store, &job_ref(kind, text), &to(&"y".repeat(after))).await,
                    JobChangeOutcome::Done
                );
                assert_eq!(fixture.audit().await, Vec::<String>::new());
            }
        }
        let found = store
            .find(Some(&name(kind)), &id("old"))
            .await
            .expect("find answers");
        assert_eq!(!found.is_empty(), is_kept, "{kind}");
    }
    assert_eq!(fixture.audit().await, Vec::<String>::new());
}

pub async fn an_edit_finds_a_job_whose_id_a_newer_one_has<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let mut hand = ManualRunner::new(store, "s");
    enqueue_one(store, &ordered("a", "1", "k")).await;
    let old = hand.claim_one("a").await;
    assert_eq!(hand.settle(&old, dead()).await, SettleReply::Done);
    enqueue_one(
        store,
        &NewJob {
            on_conflict: OnConflict::Replace,
            ..ordered("a", "1", "k")
        },
    )
    .await;
    let place = JobRef {
        queue: name("a"),
        id: lasting_name(&id("1"), old.lease.record),
    };
    assert_eq!(
        edit(store, &place, &to("old")).await,
        JobChangeOutcome::Done
    );
    assert_eq!(view(store, &place.id).await.job.payload, "old");
    assert_eq!(view(store, &id("1")).await.job.payload, "");
    let marks = view(store, &place.id).await.marks;
    assert!(marks.has(Mark::Started) && !marks.has(Mark::RequeuedAt));
    assert_eq!(fixture.audit().await, Vec::<String>::new());
}

pub async fn an_edit_puts_a_job_into_the_scope_of_its_editor<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let meta = vec![("a/é".to_owned(), "\"\u{1e}".to_owned())];
    let full = NewJob {
        meta,
        source: "shop".to_owned(),
        timeout_ms: Some(5),
        priority: hourhand_core::job::Priority::High,
        ..job("a")
    };
    for id in enqueue_all(
        store,
        &[
            job("a"),
            NewJob {
                source: String::new(),
                ..job("a")
            },
            full,
        ],
    )
    .await
    {
        let mut expected = view(store, &id).await.job;
        for hash in [1, 2, 2] {
            let scope = TokenBatchNameSuffix::new(&[hash; 32]);
            scope.put(&mut expected.meta);
            let change = scoped(&scope);
            assert_eq!(
                edit(store, &job_ref("a", id.as_str()), &change).await,
                JobChangeOutcome::Done
            );
            assert_eq!(view(store, &id).await.job, expected);
        }
        assert_eq!(
            events(&view(store, &id).await),
            ["enqueued", "edited", "edited"]
        );
    }
    assert_eq!(fixture.audit().await, Vec::<String>::new());
}

pub async fn an_edit_against_the_rules_changes_nothing<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let no_room = NewJob {
        meta: vec![("m".to_owned(), "x".repeat(4_090))],
        ..job_with_id("a", "full")
    };
    enqueue_all(
        store,
        &[
            no_room,
            job_with_id("a", "last").with_key(ConcurrencyKey::AfterBatch("b")),
        ],
    )
    .await;
    let scoped = JobAmendment {
        payload: Some("new".into()),
        ..scoped(&TokenBatchNameSuffix::new(&[1; 32]))
    };
    for (text, change, by, why) in [
        (
            "full",
            to(&"x".repeat(PAYLOAD_BYTES_MAX + 1)),
            "",
            "payload of 1048577 bytes",
        ),
        (
            "full",
            scoped,
            "",
            "meta of 4127 bytes: expected at most 4096",
        ),
        ("full", to("new"), "a\nb", "invalid name"),
        (
            "last",
            to("new"),
            "",
            "the last job of a batch cannot be edited",
        ),
    ] {
        let before = view(store, &id(text)).await;
        let answer = store.amend(&job_ref("a", text), &change, by).await;
        assert!(
            matches!(&answer, Err(StoreError::Invalid(said)) if said.contains(why)),
            "{answer:?}"
        );
        assert_eq!(view(store, &id(text)).await, before);
    }
    let largest = to(&"x".repeat(PAYLOAD_BYTES_MAX));
    assert_eq!(
        edit(store, &job_ref("a", "full"), &largest).await,
        JobChangeOutcome::Done
    );
    assert_eq!(fixture.audit().await, Vec::<String>::new());
}

pub async fn an_edit_and_a_release_recall_a_prefetched_job_and_leave_a_running_one<B: Fixture>(
    fixture: B,
) {
    let store = fixture.store();
    let mut hand = ManualRunner::new(store, "s");
    hand.heartbeat().await;
    enqueue_one(store, &job_with_id("a", "running")).await;
    hand.claim_one("a").await;
    let running = job_ref("a", "running");
    assert_eq!(
        edit(store, &running, &to("new")).await,
        JobChangeOutcome::Conflict(JobState::Running)
    );
    assert_eq!(
        store.release(&running).await,
        Ok(JobChangeOutcome::Conflict(JobState::Running))
    );
    assert_eq!(
        store.release(&job_ref("a", "missing")).await,
        Ok(JobChangeOutcome::NotFound)
    );
    assert_eq!(hand.heartbeat().await.recalls, []);
    for kind in ["edit", "release"] {
        let place = job_ref(kind, kind);
        enqueue_one(
            store,
            &NewJob {
                due: DueTime::In(SOON_MS),
                ..job_with_id(kind, kind)
            },
        )
        .await;
        let ask = async || match kind {
            "edit" => edit(store, &place, &to("new")).await,
            _ => store.release(&place).await.expect("release answers"),
        };
        let held = hand.prefetch(&[kind], 1).await.remove(0);
        assert_eq!(ask().await, JobChangeOutcome::Asked);
        assert_eq!(view(store, &place.id).await.job.payload, "");
        let recalls: Vec<_> = hand
            .heartbeat()
            .await
            .recalls
            .iter()
            .map(|one| (one.token, one.action))
            .collect();
        assert_eq!(recalls, [(held.lease.token, RecallAction::Release)]);
        let released = hourhand_store::Settlement {
            run: None,
            ..settlement(&held, Outcome::Released { message: None })
        };
        assert_eq!(hand.settle_all(&[released]).await, [SettleReply::Done]);
        assert_eq!(ask().await, JobChangeOutcome::Done);
        let mut marks = view(store, &place.id).await.marks;
        marks.set(Mark::EditedAt, false);
        assert!(marks.is_empty(), "a prefetched job has not started");
    }
    assert_eq!(fixture.audit().await, Vec::<String>::new());
}

pub async fn the_marks_of_a_job_outlast_its_history_and_go_with_a_replace<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let mut hand = ManualRunner::new(store, "s");
    let place = job_ref("a", "1");
    let marks = async || {
        let found = store.find(Some(&place.queue), &place.id).await;
        let marks = found.expect("an answer").pop()?.marks;
        Some((marks.has(Mark::Started), marks.has(Mark::RequeuedAt)))
    };
    let fill_history = async |events: usize| {
        for n in 0..events {
            assert_eq!(
                edit(store, &place, &to(&n.to_string())).await,
                JobChangeOutcome::Done
            );
        }
    };
    assert_eq!(marks().await, None);
    enqueue_one(store, &job_with_id("a", "1")).await;
    assert_eq!(marks().await, Some((false, false)));
    fill_history(10).await;
    let job = hand.claim_one("a").await;
    assert_eq!(marks().await, Some((false, false)), "a lease is no mark");
    assert_eq!(hand.settle(&job, dead()).await, SettleReply::Done);
    assert_eq!(marks().await, Some((true, false)));
    assert_eq!(
        edit(store, &place, &and_requeue("new")).await,
        JobChangeOutcome::Done
    );
    fill_history(45).await;
    assert!(!events(&view(store, &place.id).await).contains(&"requeued"));
    assert_eq!(marks().await, Some((true, true)));
    enqueue_one(
        store,
        &NewJob {
            on_conflict: OnConflict::Replace,
            ..job_with_id("a", "1")
        },
    )
    .await;
    assert_eq!(marks().await, Some((false, false)));
}

pub async fn an_edit_changes_the_priority<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let mut runner = ManualRunner::new(store, "s");
    let jobs = [
        job_with_id("a", "1"),
        ordered("a", "2", "key"),
        job_with_id("a", "3"),
        job_with_id("a", "4"),
    ];
    enqueue_all(store, &jobs).await;

    for (text, priority) in [
        ("1", Priority::Low),
        ("2", Priority::High),
        ("3", Priority::High),
        ("3", Priority::Normal),
    ] {
        let edit = JobAmendment {
            priority: Some(priority),
            ..JobAmendment::default()
        };
        assert_eq!(
            store.amend(&job_ref("a", text), &edit, "").await,
            Ok(JobChangeOutcome::Done)
        );
        assert_eq!(view(store, &id(text)).await.job.priority, priority);
        assert_eq!(store.doctor(false).await, Ok(vec![]));
    }

    for expected in ["2", "3", "4", "1"] {
        assert_eq!(runner.claim_one("a").await.job.id, id(expected));
    }
}

/// Bulk actions select by these marks.
pub async fn each_change_and_each_failure_leaves_its_mark<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let id = enqueue_one(store, &job_with_id("a", "x")).await;
    let target = [job_ref("a", "x")];
    let mark = async |mark| view(store, &id).await.marks.get(mark);
    let mut runner = ManualRunner::new(store, "s");

    let debounce = NewJob {
        on_conflict: OnConflict::Reschedule,
        due: DueTime::In(60_000),
        ..job_with_id("a", "x")
    };
    enqueue_one(store, &debounce).await;
    let debounced_us = mark(Mark::RescheduledAt).await;
    assert!(debounced_us > 0);
    assert_eq!(mark(Mark::RescheduledDirectlyAt).await, 0);

    pass(store, 1).await;
    let run_now = JobChange::Reschedule(DueTime::NOW);
    store
        .change(&target, run_now, "cli:ada")
        .await
        .expect("an answer");
    assert!(mark(Mark::RescheduledAt).await > debounced_us);
    assert_eq!(
        mark(Mark::RescheduledDirectlyAt).await,
        mark(Mark::RescheduledAt).await
    );

    edit(store, &target[0], &to("new")).await;
    assert!(mark(Mark::EditedAt).await > debounced_us);

    // The second failure doesn't move the start of the retries.
    let mut starts_us = Vec::new();
    for _ in 0..2 {
        pass(store, 1).await;
        let claimed = runner.claim_one("a").await;
        let failure = settlement(&claimed, retry(0));
        let run = failure.run.as_ref().expect("a run");
        let started_us = run.started_us;
        let ended_us = started_us + run.duration_us;
        runner.settle_all(&[failure]).await;

        assert_eq!(mark(Mark::AttemptStartedAt).await, started_us);
        assert_eq!(mark(Mark::AttemptEndedAt).await, ended_us);
        starts_us.push(mark(Mark::RetryingSince).await);
    }
    assert!(starts_us[0] > debounced_us && starts_us[0] == starts_us[1]);

    let claimed = runner.claim_one("a").await;
    let mut snooze = settlement(&claimed, Outcome::Snoozed { delay_ms: 0 });
    snooze.marks.set(Mark::FailedStep, 7_u64);
    runner.settle_all(&[snooze]).await;
    assert_eq!(mark(Mark::RetryingSince).await, 0);
    assert_eq!(mark(Mark::FailedStep).await, 7);

    pass(store, 5).await;
    runner.claim_one("a").await;
    reclaim_all(store).await;
    assert!(mark(Mark::RetryingSince).await > starts_us[0]);
    assert_eq!(mark(Mark::AttemptStartedAt).await, 0);
    assert_eq!(mark(Mark::FailedStep).await, 0);
    assert_eq!(
        mark(Mark::AttemptEndedAt).await,
        mark(Mark::RetryingSince).await
    );

    let claimed = runner.claim_one("a").await;
    runner.settle(&claimed, dead()).await;
    store
        .change(&target, JobChange::Requeue, "cli:ada")
        .await
        .expect("an answer");
    assert_eq!(mark(Mark::RetryingSince).await, 0);
}
