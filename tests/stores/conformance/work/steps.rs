//! Steps of workflows, which commit their effects and let the job wait (rule 12).

use hourhand_core::effects::{HandlerEffects, StateChange, StateEffects};
use hourhand_core::job::facts::{META_AT_LATEST, value};
use hourhand_core::job::notes::CompletionNote;
use hourhand_core::job::{
    ConcurrencyKey, DueTime, JobState, META_BYTES_MAX, NewJob, OnConflict, facts,
};
use hourhand_core::outcome::Outcome;
use hourhand_core::steps::stored::{WorkflowRunKey, bucket, summarize_steps};
use hourhand_core::steps::{STEPS_MAX, Step};
use hourhand_store::{
    ChangeJobs, ClaimedJob, CountJobs, HandlerStateStore, JobAmendment, JobChange,
    JobChangeOutcome, JobLogStore, LogWrite, ReclaimJobs, SettleJobs, SettleReply, Settlement,
    Store, WakeSignal,
};

use super::commit::{children, committing};
use super::offer::restored;
use super::subscriber::listen;
use crate::fixture::*;
use crate::maintain::copy::copy;

const NOTE: &str = "step \"reserve\"";

/// Enqueues the run `a/1`.
async fn begin(store: &dyn Store, make: impl FnOnce(NewJob) -> NewJob) -> ManualRunner<'_> {
    store.expect_state(&name("a"));
    enqueue_one(store, &make(job_with_id("a", "1"))).await;
    ManualRunner::new(store, "s")
}

/// A step that has only found that the entry `event` is missing.
fn step(job: &ClaimedJob, delay_ms: u64) -> Settlement {
    let state = StateEffects {
        reads: vec![("event".to_owned(), 0)],
        ..StateEffects::unbounded(bucket())
    };
    let mut step = committing(
        job,
        HandlerEffects {
            children: Vec::new(),
            state: Some(state),
        },
    );
    step.run.as_mut().expect("a run").note = Some(NOTE.to_owned());
    Settlement {
        outcome: Outcome::Step { delay_ms },
        ..step
    }
}

/// The same, but it also adds 1 to the entry `count`, and enqueues a job.
fn counting(job: &ClaimedJob, delay_ms: u64, child: NewJob) -> Settlement {
    let mut step = step(job, delay_ms);
    let effects = step.effects.as_mut().expect("effects");
    effects.children.push(child);
    effects
        .state
        .as_mut()
        .expect("state")
        .changes
        .push(("count".to_owned(), StateChange::Add(1)));
    step
}

async fn count(store: &dyn Store) -> Option<u8> {
    let found = store
        .read_state(&bucket(), &["count".to_owned()])
        .await
        .expect("state")
        .values
        .remove(0);
    found.map(|entry| entry.value[0] - b'0')
}

async fn take_step(hand: &mut ManualRunner<'_>, delay_ms: u64) {
    let job = hand.claim_one("a").await;
    assert_eq!(
        hand.settle_all(&[step(&job, delay_ms)]).await,
        [SettleReply::Done]
    );
}

async fn change(store: &dyn Store, change: JobChange) -> JobChangeOutcome {
    store
        .change(&[job_ref("a", "1")], change, "")
        .await
        .expect("a verdict")[0]
}

pub async fn a_step_commits_once_and_resets_the_attempts<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let mut hand = begin(store, |job| job).await;
    for (number, delay_ms) in [(1, 0), (2, SOON_MS)] {
        let job = hand.claim_one("a").await;
        assert_eq!((job.attempt, job.job.has_stepped()), (1, number > 1));
        hand.settle(&job, retry(0)).await;
        hand.claim_one("a").await;
        store
            .reclaim(&leases(store).await, None, KEEP, CRASHED)
            .await
            .expect("reclaimed");
        let job = hand.claim_one("a").await;
        let log = LogWrite {
            lease: job.lease.clone(),
            attempt: 3,
            text: number.to_string(),
            progress: None,
        };
        store.write_logs(&[log]).await.expect("written");
        let step = counting(&job, delay_ms, job_with_id("child", &format!("c{number}")));
        for _ in 0..2 {
            assert_eq!(
                hand.settle_all(&[step.clone(), step.clone()]).await,
                [SettleReply::Done; 2]
            );
        }
        let seen = view(store, &id("1")).await;
        assert_eq!(
            (seen.attempt, seen.crashes, &seen.error, count(store).await),
            (0, 0, &None, Some(number))
        );
        let last = seen.history.last().expect("an event");
        assert_eq!(
            (&*last.event, last.message.as_deref()),
            ("step", Some(NOTE))
        );
        assert!(delay_ms == 0 || seen.due_ms == step.run.expect("a run").ended_ms() + delay_ms);
    }
    let logs = store.logs(&job_ref("a", "1")).await.expect("logs");
    assert_eq!(
        Vec::from_iter(logs.iter().map(|log| &*log.text)),
        ["1", "2"]
    );
    assert_eq!(count_by_state(store, "child").await[&JobState::Ready], 2);
    assert_eq!(fixture.audit().await, Vec::<String>::new());
}

pub async fn a_step_in_conflict_does_not_park<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let mut hand = begin(store, |job| job).await;
    let job = hand.claim_one("a").await;
    hand.settle(&job, retry(0)).await;
    let step = [counting(
        &hand.claim_one("a").await,
        SOON_MS,
        job_with_id("child", "c"),
    )];
    store.set_state(&bucket(), "event", b"").await.expect("set");
    for _ in 0..2 {
        assert_eq!(hand.settle_all(&step).await, [SettleReply::Conflict]);
    }
    let job = hand.claim_one("a").await;
    assert_eq!(
        (job.attempt, job.job.has_stepped(), count(store).await),
        (2, false, None)
    );
    assert!(count_by_state(store, "child").await.is_empty());
}

pub async fn a_conflict_that_keeps_the_lease_changes_nothing<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let mut hand = begin(store, |job| job).await;
    let job = hand.claim_one("a").await;
    let mut step = [counting(&job, SOON_MS, job_with_id("child", "c"))];
    let effects = step[0].effects.as_mut().expect("effects");
    effects
        .state
        .as_mut()
        .expect("state")
        .keeps_lease_on_conflict = true;

    store.set_state(&bucket(), "event", b"").await.expect("set");
    let before = view(store, &id("1")).await;
    for _ in 0..2 {
        assert_eq!(hand.settle_all(&step).await, [SettleReply::Conflict]);
    }
    assert_eq!(view(store, &id("1")).await, before);
    assert_eq!(
        (before.state, count(store).await),
        (JobState::Running, None)
    );
    assert!(count_by_state(store, "child").await.is_empty());

    // What the step has read is true again.
    store
        .delete_state(&bucket(), "event")
        .await
        .expect("deleted");
    assert_eq!(hand.settle_all(&step).await, [SettleReply::Done]);
    assert_eq!(count(store).await, Some(1));
    assert_eq!(fixture.audit().await, Vec::<String>::new());
}

pub async fn a_step_keeps_the_id_and_is_stored_despite_a_cancel<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let mut hand = begin(store, |job| job).await;
    let job = hand.claim_one("a").await;
    assert_eq!(
        change(store, JobChange::Cancel(KEEP)).await,
        JobChangeOutcome::Asked
    );
    assert_eq!(
        hand.settle_all(&[counting(&job, 0, job_with_id("a", "1"))])
            .await,
        [SettleReply::Done]
    );
    let seen = view(store, &id("1")).await;
    assert_eq!(
        (seen.state, seen.job.has_stepped(), count(store).await),
        (JobState::Cancelled, true, Some(1))
    );
    let skipped = format!("{NOTE}; not enqueued, because another job has the id: a/1 (not ended)");
    assert!(
        seen.history
            .iter()
            .any(|event| event.message.as_ref() == Some(&skipped)),
        "{seen:?}"
    );
    assert_eq!(fixture.audit().await, Vec::<String>::new());
}

pub async fn a_parked_run_keeps_its_key_and_its_batch<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let mut hand = begin(store, |job| {
        job.with_key(ConcurrencyKey::Ordering("k")).in_batch("b")
    })
    .await;
    enqueue_all(
        store,
        &[
            ConcurrencyKey::Ordering("k"),
            ConcurrencyKey::AfterBatch("b"),
        ]
        .map(|key| job("a").with_key(key)),
    )
    .await;
    let mut claim = async || {
        let mut request = hand.request(&["a"], 5);
        request.lanes[0].lane = lane("a").for_keys();
        hand.send(request).await.jobs
    };
    store
        .settle(&[step(&claim().await[0], SOON_MS)])
        .await
        .expect("settled");
    assert!(claim().await.is_empty());
    change(store, JobChange::Reschedule(DueTime::NOW)).await;
    let jobs = claim().await;
    assert_eq!((jobs.len(), &jobs[0].job.id), (1, &id("1")));
    store
        .settle(&[settlement(&jobs[0], completed(b""))])
        .await
        .expect("settled");
    assert_eq!(claim().await.len(), 2);
    assert_eq!(fixture.audit().await, Vec::<String>::new());
}

pub async fn a_step_and_the_end_of_a_wait_wake_runners<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let mut hand = begin(store, |job| job).await;
    let mut wakes = listen(store).await;
    for delay_ms in [Some(0), Some(SOON_MS), None] {
        match delay_ms {
            Some(delay_ms) => take_step(&mut hand, delay_ms).await,
            None => _ = change(store, JobChange::Reschedule(DueTime::NOW)).await,
        }
        let due = WakeSignal::Due {
            lane: lane("a"),
            due_ms: view(store, &id("1")).await.due_ms,
        };
        while tokio::time::timeout(HANG_TIMEOUT, wakes.recv())
            .await
            .expect("in time")
            .expect("open")
            != due
        {}
    }
}

pub async fn a_run_stays_the_same_until_it_completes<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let meta = vec![("m".to_owned(), "x".repeat(META_BYTES_MAX - 1))];
    let mut hand = begin(store, |job| NewJob { meta, ..job }).await;
    let key = WorkflowRunKey::of(&view(store, &id("1")).await.job);
    let stepped_us = async || {
        let job = view(store, &id("1")).await.job;
        assert_eq!(WorkflowRunKey::of(&job), key);
        value(&job.meta, facts::META_STEPPED)
            .filter(|_| job.has_stepped())
            .map(str::to_owned)
    };
    take_step(&mut hand, SOON_MS).await;
    let first = stepped_us().await.expect("it has stepped");
    pass(store, 2).await;
    let edit = JobAmendment {
        priority: None,
        payload: Some("new".into()),
        requeue: true,
        meta: Vec::new(),
    };
    assert_eq!(
        store.amend(&job_ref("a", "1"), &edit, "").await,
        Ok(JobChangeOutcome::Done)
    );
    take_step(&mut hand, SOON_MS).await;
    enqueue_one(
        store,
        &NewJob {
            on_conflict: OnConflict::Reschedule,
            ..job_with_id("a", "1")
        },
    )
    .await;
    take_step(&mut hand, SOON_MS).await;
    change(store, JobChange::Reschedule(DueTime::NOW)).await;
    let job = hand.claim_one("a").await;
    fixture.restore(&[]).await;
    let job = restored(store, &[job]).await.remove(0);
    assert_eq!(stepped_us().await, Some(first));

    hand.complete(&job).await;
    change(store, JobChange::Requeue).await;
    assert_eq!(stepped_us().await, None);
    take_step(&mut hand, 0).await;
    assert!(stepped_us().await.is_some());
}

pub async fn a_replace_begins_another_run<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let mut hand = begin(store, |job| job).await;
    for round in 0..12 {
        take_step(&mut hand, SOON_MS).await;
        let old = view(store, &id("1")).await.job;
        // A job from a spool or an outbox can have any age. This aims at the old job's millisecond.
        let age_ms = store
            .counts()
            .await
            .expect("counts")
            .now_ms
            .saturating_sub(old.enqueued_ms)
            + round % 3;
        let meta =
            Vec::from_iter((round < 6).then(|| (META_AT_LATEST.to_owned(), "60000".to_owned())));
        let new = NewJob {
            on_conflict: OnConflict::Replace,
            age_ms,
            meta,
            ..job_with_id("a", "1")
        };
        enqueue_one(store, &new).await;
        let new = view(store, &id("1")).await.job;
        assert!(
            !new.has_stepped() && WorkflowRunKey::of(&new) != WorkflowRunKey::of(&old),
            "{new:?}"
        );
    }
    assert_eq!(fixture.audit().await, Vec::<String>::new());
}

pub async fn a_summary_is_no_message_and_survives_a_copy<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let other = fixture.open("other").await;
    let mut hand = begin(store, |job| job).await;
    for (number, dropped_result_reason, warnings, message) in [
        (1, Some("too large"), 0, Some("too large")),
        (2, None, 2, Some("warnings in its log: 2")),
        (STEPS_MAX, None, 0, None),
    ] {
        let note = CompletionNote {
            dropped_result_reason: dropped_result_reason.map(str::to_owned),
            warnings,
        };
        let steps = vec![
            Step {
                name: "\"; \u{1f}".repeat(25),
                ..Step::default()
            };
            number
        ];
        let effects = children(&[job_with_id("child", &format!("c{number}"))]);
        let mut end = committing(&hand.claim_one("a").await, effects);
        end.outcome = Outcome::Completed { result: None };
        let run = end.run.as_mut().expect("a run");
        run.completion = note.clone();
        run.steps_summary = Some(summarize_steps(&steps));
        hand.settle_all(&[end]).await;
        copy(store, &other).await;
        for seen in [view(store, &id("1")).await, view(&other, &id("1")).await] {
            let last = seen.history.last().expect("an event");
            assert_eq!(last.message.as_deref(), message);
            assert_eq!(last.completion, note);
            assert!(seen.completed_steps() == steps && seen.job.shown_meta().count() == 0);
        }
        pass(store, 3).await;
        change(store, JobChange::Requeue).await;
        assert!(view(store, &id("1")).await.completed_steps().is_empty());
    }
    assert_eq!(fixture.audit().await, Vec::<String>::new());
}
