//! An operator's verbs on jobs.

use hourhand_core::job::{DELAY_MS_MAX, DueTime, JobState, NewJob};
use hourhand_core::outcome::Outcome;
use hourhand_store::{
    ChangeJobs, CountJobs, FindJobs, JobChange, JobChangeOutcome, JobRef, ManageQueues,
    ReclaimJobs, RepairStore, Settlement, Store, StoreError,
};

use crate::fixture::*;

async fn cancel(store: &dyn Store, id: &str) -> JobChangeOutcome {
    store
        .cancel(&[job_ref("a", id)], KEEP)
        .await
        .expect("cancel answers")
        .remove(0)
}

async fn requeue(store: &dyn Store, id: &str) -> JobChangeOutcome {
    store
        .change(&[job_ref("a", id)], JobChange::Requeue, "")
        .await
        .expect("requeue answers")
        .remove(0)
}

/// Jobs with the ids of the states that they are in.
pub async fn one_in_each_state(store: &dyn Store) -> ManualRunner<'_> {
    let mut hand = ManualRunner::new(store, "s");
    for (text, outcome) in [
        ("completed", Some(completed(b"r"))),
        ("dead", Some(dead())),
        ("cancelled", Some(Outcome::Cancelled)),
        ("running", None),
    ] {
        enqueue_one(store, &job_with_id("a", text)).await;
        let claimed = hand.claim_one("a").await;
        if let Some(outcome) = outcome {
            hand.settle(&claimed, outcome).await;
        }
    }
    enqueue_one(store, &job_with_id("a", "ready")).await;
    enqueue_one(
        store,
        &NewJob {
            due: DueTime::In(60_000),
            ..job_with_id("a", "scheduled")
        },
    )
    .await;
    hand
}

pub async fn cancel_ends_only_unfinished_jobs<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let mut hand = one_in_each_state(store).await;
    for (text, verdict, after) in [
        ("scheduled", JobChangeOutcome::Done, JobState::Cancelled),
        ("ready", JobChangeOutcome::Done, JobState::Cancelled),
        ("running", JobChangeOutcome::Asked, JobState::Running),
        (
            "completed",
            JobChangeOutcome::Conflict(JobState::Completed),
            JobState::Completed,
        ),
        (
            "dead",
            JobChangeOutcome::Conflict(JobState::Dead),
            JobState::Dead,
        ),
        ("cancelled", JobChangeOutcome::Done, JobState::Cancelled),
    ] {
        assert_eq!(cancel(store, text).await, verdict, "{text}");
        assert_eq!(cancel(store, text).await, verdict, "{text}, twice");
        assert_eq!(state(store, &id(text)).await, after, "{text}");
    }
    assert_eq!(cancel(store, "nothing").await, JobChangeOutcome::NotFound);
    assert_eq!(hand.claim(&["a"], 10).await.len(), 0);
    let view = view(store, &id("ready")).await;
    assert_eq!(
        view.history.last().map(|e| e.event.as_str()),
        Some("cancelled")
    );
    assert!(view.ended_us.is_some());
}

pub async fn requeue_makes_finished_and_scheduled_jobs_ready<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let mut hand = one_in_each_state(store).await;
    for (text, verdict) in [
        ("running", JobChangeOutcome::Conflict(JobState::Running)),
        ("ready", JobChangeOutcome::Conflict(JobState::Ready)),
        ("dead", JobChangeOutcome::Done),
        ("scheduled", JobChangeOutcome::Done),
        ("completed", JobChangeOutcome::Done),
        ("cancelled", JobChangeOutcome::Done),
        ("nothing", JobChangeOutcome::NotFound),
    ] {
        assert_eq!(requeue(store, text).await, verdict, "{text}");
    }
    let view = view(store, &id("dead")).await;
    assert_eq!(
        (view.state, view.attempt, view.crashes),
        (JobState::Ready, 0, 0)
    );
    assert_eq!(
        (view.error, view.result, view.started_us, view.ended_us),
        (None, None, None, None)
    );
    let events: Vec<&str> = view.history.iter().map(|e| e.event.as_str()).collect();
    assert_eq!(
        events,
        ["enqueued", "started", "dead", "requeued"],
        "its history stays"
    );
    let order: Vec<String> = hand
        .claim(&["a"], 10)
        .await
        .iter()
        .map(|c| c.job.id.to_string())
        .collect();
    assert_eq!(
        order,
        ["ready", "dead", "scheduled", "completed", "cancelled"],
        "a new place in the order"
    );
    let counts = store.counts().await.expect("counts");
    let queue = &counts.queues[0];
    assert_eq!(
        (queue.dead, queue.completed, queue.cancelled, queue.running),
        (0, 0, 0, 6)
    );
}

pub async fn a_requeued_poison_pill_starts_clean<B: Fixture>(fixture: B) {
    let store = fixture.store();
    enqueue_one(
        store,
        &NewJob {
            max_attempts: Some(4),
            ..job_with_id("a", "x")
        },
    )
    .await;
    let mut hand = ManualRunner::new(store, "s");
    for _ in 0..3 {
        hand.claim_one("a").await;
        store
            .reclaim(&leases(store).await, None, KEEP, CRASHED)
            .await
            .expect("reclaimed");
    }
    assert_eq!(state(store, &id("x")).await, JobState::Dead);
    assert_eq!(requeue(store, "x").await, JobChangeOutcome::Done);
    assert_eq!(view(store, &id("x")).await.crashes, 0);
    let mut request = hand.request(&["a"], 1);
    request.suspect = false;
    let claimed = hand.send(request).await.jobs.remove(0);
    assert_eq!(
        (claimed.attempt, claimed.crashes, claimed.max_attempts),
        (1, 0, 4)
    );
    hand.settle(&claimed, retry(0)).await;
    assert_eq!(hand.claim_one("a").await.attempt, 2);
}

pub async fn requeued_jobs_are_due_in_the_order_of_the_request<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let mut hand = ManualRunner::new(store, "s");
    enqueue_all(store, &["1", "2", "3"].map(|text| job_with_id("a", text))).await;
    for claimed in hand.claim(&["a"], 3).await {
        hand.settle(&claimed, dead()).await;
    }
    let refs = ["3", "1", "2"].map(|text| job_ref("a", text));
    assert_eq!(
        store.change(&refs, JobChange::Requeue, "").await,
        Ok(vec![JobChangeOutcome::Done; 3])
    );
    let order: Vec<String> = hand
        .claim(&["a"], 3)
        .await
        .iter()
        .map(|c| c.job.id.to_string())
        .collect();
    assert_eq!(
        order,
        ["3", "1", "2"],
        "due in one millisecond, in a new order"
    );
}

pub async fn requeue_of_many_leaves_none_in_limbo<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let mut hand = ManualRunner::new(store, "s");
    let jobs: Vec<NewJob> = (0..1_500)
        .map(|i| job_with_id("a", &format!("{i}")))
        .collect();
    enqueue_all(store, &jobs).await;
    for _ in 0..6 {
        let claimed = hand.claim(&["a"], 250).await;
        let all: Vec<Settlement> = claimed.iter().map(|c| settlement(c, dead())).collect();
        hand.settle_all(&all).await;
    }
    store.pause(&name("a")).await.expect("paused");
    let refs: Vec<JobRef> = (0..1_000).map(|i| job_ref("a", &format!("{i}"))).collect();
    assert_eq!(
        store.change(&refs, JobChange::Requeue, "").await,
        Ok(vec![JobChangeOutcome::Done; 1_000])
    );
    let again = store
        .change(&refs, JobChange::Requeue, "")
        .await
        .expect("answered");
    assert_eq!(
        again,
        vec![JobChangeOutcome::Conflict(JobState::Ready); 1_000],
        "once"
    );
    assert_eq!(hand.claim(&["a"], 250).await.len(), 0, "paused ones wait");
    let tally = count_by_state(store, "a").await;
    assert_eq!(
        (tally[&JobState::Ready], tally[&JobState::Dead]),
        (1_000, 500)
    );
    store.resume(&name("a")).await.expect("resumed");
    assert_eq!(hand.claim(&["a"], 250).await.len(), 250);
}

pub async fn reschedule_moves_only_waiting_jobs<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let mut hand = one_in_each_state(store).await;
    let at = |text: &str, due| (job_ref("a", text), due);
    for ((job, due), verdict) in [
        (at("ready", DueTime::In(60_000)), JobChangeOutcome::Done),
        (at("scheduled", DueTime::At(1)), JobChangeOutcome::Done),
        (
            at("running", DueTime::NOW),
            JobChangeOutcome::Conflict(JobState::Running),
        ),
        (
            at("completed", DueTime::NOW),
            JobChangeOutcome::Conflict(JobState::Completed),
        ),
        (
            at("dead", DueTime::NOW),
            JobChangeOutcome::Conflict(JobState::Dead),
        ),
        (at("nothing", DueTime::NOW), JobChangeOutcome::NotFound),
    ] {
        assert_eq!(store.reschedule(&job, due).await, Ok(verdict), "{}", job.id);
    }
    for due in [DueTime::In(DELAY_MS_MAX + 1), DueTime::At(u64::MAX)] {
        let refused = store.reschedule(&job_ref("a", "ready"), due).await;
        assert!(
            matches!(refused, Err(StoreError::Invalid(_))),
            "{due:?}: {refused:?}"
        );
    }
    assert_eq!(state(store, &id("ready")).await, JobState::Scheduled);
    let claimed: Vec<String> = hand
        .claim(&["a"], 10)
        .await
        .iter()
        .map(|c| c.job.id.to_string())
        .collect();
    assert_eq!(claimed, ["scheduled"]);
    let events = view(store, &id("ready")).await.history;
    assert_eq!(events.last().map(|e| e.event.as_str()), Some("rescheduled"));
}

pub async fn a_rescheduled_retry_keeps_its_attempts<B: Fixture>(fixture: B) {
    let store = fixture.store();
    enqueue_one(store, &job_with_id("a", "x")).await;
    let mut hand = ManualRunner::new(store, "s");
    let claimed = hand.claim_one("a").await;
    hand.settle(&claimed, retry(60_000)).await;
    assert_eq!(
        store.reschedule(&job_ref("a", "x"), DueTime::NOW).await,
        Ok(JobChangeOutcome::Done)
    );
    assert_eq!(hand.claim_one("a").await.attempt, 2);
}

pub async fn delete_spares_running_jobs<B: Fixture>(fixture: B) {
    let store = fixture.store();
    one_in_each_state(store).await;
    for (text, verdict) in [
        ("running", JobChangeOutcome::Conflict(JobState::Running)),
        ("ready", JobChangeOutcome::Done),
        ("scheduled", JobChangeOutcome::Done),
        ("completed", JobChangeOutcome::Done),
        ("dead", JobChangeOutcome::Done),
        ("cancelled", JobChangeOutcome::Done),
        ("nothing", JobChangeOutcome::NotFound),
    ] {
        assert_eq!(
            store.delete(&[job_ref("a", text)]).await,
            Ok(vec![verdict]),
            "{text}"
        );
        let found = store.find(None, &id(text)).await.expect("find").len();
        assert_eq!(found, usize::from(text == "running"), "{text}");
    }
    let counts = store.counts().await.expect("counts");
    let queue = &counts.queues[0];
    assert_eq!(
        (
            queue.ready,
            queue.scheduled,
            queue.completed,
            queue.dead,
            queue.cancelled
        ),
        (0, 0, 0, 0, 0)
    );
    assert_eq!(fixture.audit().await, Vec::<String>::new());
}

pub async fn operator_actions_recall_a_prefetched_job_and_cancel_wins<B: Fixture>(fixture: B) {
    let store = fixture.store();
    enqueue_one(
        store,
        &NewJob {
            due: DueTime::In(SOON_MS),
            ..job_with_id("a", "x")
        },
    )
    .await;
    let mut hand = ManualRunner::new(store, "s");
    hand.prefetch(&["a"], 1).await;
    let job = job_ref("a", "x");
    assert_eq!(
        store.reschedule(&job, DueTime::In(60_000)).await,
        Ok(JobChangeOutcome::Asked)
    );
    assert_eq!(
        store
            .change(std::slice::from_ref(&job), JobChange::Requeue, "")
            .await,
        Ok(vec![JobChangeOutcome::Asked])
    );
    assert_eq!(
        store.delete(std::slice::from_ref(&job)).await,
        Ok(vec![JobChangeOutcome::Asked])
    );
    assert_eq!(
        store.cancel(std::slice::from_ref(&job), KEEP).await,
        Ok(vec![JobChangeOutcome::Asked])
    );
    assert_eq!(
        store.reschedule(&job, DueTime::NOW).await,
        Ok(JobChangeOutcome::Asked)
    );
    let recalls = hand.heartbeat().await.recalls;
    assert_eq!(recalls.len(), 1);
    assert_eq!(
        recalls[0].action,
        hourhand_store::RecallAction::Cancel,
        "the wish to cancel is the strongest"
    );
}

pub async fn dead_letter_actions_spare_jobs_requeued_since_the_listing<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let now_ms = || async { store.counts().await.expect("counted").now_ms };
    let before_ms = now_ms().await - 1;
    drop(one_in_each_state(store).await);
    let listed_ms = now_ms().await;
    let retry = |text, until_ms| async move {
        store
            .change(&[job_ref("a", text)], JobChange::RequeueDead(until_ms), "")
            .await
            .expect("answered")
            .remove(0)
    };
    let delete = |text, until_ms| async move {
        store
            .change(&[job_ref("a", text)], JobChange::DeleteDead(until_ms), "")
            .await
            .expect("answered")
            .remove(0)
    };
    for (text, verdict) in [
        ("completed", JobChangeOutcome::Conflict(JobState::Completed)),
        ("cancelled", JobChangeOutcome::Conflict(JobState::Cancelled)),
        ("running", JobChangeOutcome::Conflict(JobState::Running)),
        ("ready", JobChangeOutcome::Conflict(JobState::Ready)),
        ("scheduled", JobChangeOutcome::Conflict(JobState::Scheduled)),
        ("nothing", JobChangeOutcome::NotFound),
    ] {
        assert_eq!(retry(text, u64::MAX >> 11).await, verdict, "{text}");
        assert_eq!(delete(text, u64::MAX >> 11).await, verdict, "{text}");
    }
    assert_eq!(
        retry("dead", before_ms).await,
        JobChangeOutcome::Conflict(JobState::Dead),
        "it died after that"
    );
    assert_eq!(
        delete("dead", before_ms).await,
        JobChangeOutcome::Conflict(JobState::Dead)
    );
    assert_eq!(retry("dead", listed_ms).await, JobChangeOutcome::Done);
    assert_eq!(
        delete("dead", listed_ms).await,
        JobChangeOutcome::Conflict(JobState::Ready),
        "it is no dead letter any more"
    );
    // The job dies again, later than its listing.
    while now_ms().await <= listed_ms {}
    let mut hand = ManualRunner::new(store, "again");
    for claimed in hand.claim(&["a"], 10).await {
        hand.settle(&claimed, dead()).await;
    }
    assert_eq!(
        delete("dead", listed_ms).await,
        JobChangeOutcome::Conflict(JobState::Dead)
    );
    assert_eq!(delete("dead", now_ms().await).await, JobChangeOutcome::Done);
    assert_eq!(fixture.audit().await, Vec::<String>::new());
}

/// What a job's history tells after its enqueue: each event with its message.
async fn told(store: &dyn Store, text: &str) -> Vec<(String, Option<String>)> {
    let history = view(store, &id(text)).await.history;
    history
        .into_iter()
        .skip(1)
        .map(|event| (event.event, event.message))
        .collect()
}

pub async fn the_history_names_who_made_a_change<B: Fixture>(fixture: B) {
    let store = fixture.store();
    enqueue_one(store, &job_with_id("a", "x")).await;
    let x = [job_ref("a", "x")];
    let longest = "é".repeat(128);
    let mut expected = Vec::new();
    for (change, event, by) in [
        (
            JobChange::Reschedule(DueTime::In(60_000)),
            "rescheduled",
            "http:shop",
        ),
        (JobChange::Requeue, "requeued", "cli:ada@web-1"),
        (JobChange::Cancel(KEEP), "cancelled", ""),
        (JobChange::Requeue, "requeued", &longest),
        (JobChange::Cancel(KEEP), "cancelled", "http:shop"),
    ] {
        assert_eq!(
            store.change(&x, change, by).await,
            Ok(vec![JobChangeOutcome::Done]),
            "{change:?}"
        );
        expected.push((
            event.to_owned(),
            (!by.is_empty()).then(|| format!("by {by}")),
        ));
    }
    assert_eq!(told(store, "x").await, expected);
    let before = fixture.contents().await;
    for by in ["a\u{1f}b", "a\n", &"x".repeat(257)] {
        let refused = store.change(&x, JobChange::Requeue, by).await;
        assert!(
            matches!(&refused, Err(StoreError::Invalid(_))),
            "{refused:?}"
        );
    }
    assert!(fixture.contents().await == before, "nothing has changed");

    enqueue_one(store, &job_with_id("a", "dies")).await;
    let mut hand = ManualRunner::new(store, "s");
    let claimed = hand.claim_one("a").await;
    hand.settle(&claimed, dead()).await;
    let dies = [job_ref("a", "dies")];
    assert_eq!(
        store
            .change(&dies, JobChange::RequeueDead(u64::MAX), "http:ada")
            .await,
        Ok(vec![JobChangeOutcome::Done])
    );
    let last = told(store, "dies").await.pop();
    assert_eq!(
        last,
        Some(("requeued".to_owned(), Some("by http:ada".to_owned())))
    );
    assert_eq!(
        store.change(&dies, JobChange::Delete, "http:ada").await,
        Ok(vec![JobChangeOutcome::Done])
    );
    assert_eq!(fixture.audit().await, Vec::<String>::new());
}

pub async fn the_history_names_who_cancels_a_running_job<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let mut hand = ManualRunner::new(store, "s");
    let stopped = Some(Outcome::Cancelled);
    for (text, outcome, state, events) in [
        (
            "completes",
            Some(completed(b"")),
            JobState::Completed,
            &["started", "cancelling", "completed"][..],
        ),
        (
            "stops",
            stopped,
            JobState::Cancelled,
            &["started", "cancelling", "cancelled"],
        ),
        (
            "fails",
            Some(retry(0)),
            JobState::Cancelled,
            &["started", "cancelling", "retry", "cancelled"],
        ),
        (
            "is lost",
            None,
            JobState::Cancelled,
            &["cancelling", "reclaimed", "cancelled"],
        ),
    ] {
        enqueue_one(store, &job_with_id("a", text)).await;
        let claimed = hand.claim_one("a").await;
        pass(store, 1).await;
        let job = [job_ref("a", text)];
        for by in ["http:shop", "http:other", ""] {
            assert_eq!(
                store.change(&job, JobChange::Cancel(KEEP), by).await,
                Ok(vec![JobChangeOutcome::Asked])
            );
        }
        let running = view(store, &id(text)).await;
        let last = running.history.last().expect("events");
        assert_eq!(
            (running.state, running.attempt, last.attempt),
            (JobState::Running, 1, 1),
            "{text}"
        );
        assert_eq!(
            told(store, text).await,
            [("cancelling".to_owned(), Some("by http:shop".to_owned()))],
            "{text}"
        );
        match outcome {
            Some(outcome) => drop(hand.settle(&claimed, outcome).await),
            None => drop(
                store
                    .reclaim(&leases(store).await, None, KEEP, CRASHED)
                    .await
                    .expect("reclaimed"),
            ),
        }
        let ended = view(store, &id(text)).await;
        assert_eq!((ended.state, ended.attempt), (state, 1), "{text}");
        let got: Vec<&str> = ended
            .history
            .iter()
            .skip(1)
            .map(|event| event.event.as_str())
            .collect();
        assert_eq!(got, events, "{text}");
    }
    // A prefetched job has used no attempt.
    enqueue_one(
        store,
        &NewJob {
            due: DueTime::In(SOON_MS),
            ..job_with_id("a", "held")
        },
    )
    .await;
    assert_eq!(hand.prefetch(&["a"], 1).await.len(), 1);
    let held = [job_ref("a", "held")];
    assert_eq!(
        store.change(&held, JobChange::Requeue, "http:shop").await,
        Ok(vec![JobChangeOutcome::Asked])
    );
    assert_eq!(
        store
            .change(&held, JobChange::Cancel(KEEP), "http:shop")
            .await,
        Ok(vec![JobChangeOutcome::Asked])
    );
    store
        .reclaim(&leases(store).await, None, KEEP, CRASHED)
        .await
        .expect("reclaimed");
    let view = view(store, &id("held")).await;
    assert_eq!((view.state, view.attempt), (JobState::Cancelled, 0));
    assert_eq!(view.history[1].message.as_deref(), Some("by http:shop"));
    assert_eq!(store.doctor(false).await, Ok(vec![]));
    assert_eq!(fixture.audit().await, Vec::<String>::new());
}
