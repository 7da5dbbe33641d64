//! Copying everything to another store: the copy is the same as the source.

use std::collections::HashMap;

use hourhand_core::job::{DueTime, JobState, JobView, Mark, NewJob, Priority};
use hourhand_core::outcome::FailureReason;
use hourhand_store::maintain::copy::{
    CopyBaseline, CopyItem, CopyOptions, CopyPlan, CopyWriter, ExportedJob, ImportWrite,
    StoreInventory, begin,
};
use hourhand_store::{
    AttemptLog, ChangeJobs, CountJobs, EnqueueDisposition, EnqueueJobs, ExportJobs, ExportedItem,
    FindJobs, HandlerStateStore, ImportJobs, ImportOutcome, JobChange, JobListQuery, JobRef,
    LostRunner, ManageQueues, ReclaimJobs, RepairStore, Store, StoreError,
};

use crate::fixture::*;
use crate::maintain::doctor::populate;

/// Everything that a store exports.
pub async fn export_all(store: &dyn Store) -> Vec<ExportedItem> {
    let (mut items, mut cursor) = (Vec::new(), None);
    loop {
        let page = store.export(cursor).await.expect("a page");
        items.extend(page.items);
        match page.cursor {
            Some(next) => cursor = Some(next),
            None => return items,
        }
    }
}

/// Copies one store into another as `hourhand store copy` does, and counts the outcomes of the source's items.
pub async fn copy(from: &dyn Store, to: &dyn Store) -> HashMap<ImportOutcome, usize> {
    copy_with(from, to, CopyOptions::default(), None).await
}

/// Like [`copy`]. With `stops_after`, the copy is interrupted when it has dealt with so many items.
pub async fn copy_with(
    from: &dyn Store,
    to: &dyn Store,
    options: CopyOptions,
    stops_after: Option<usize>,
) -> HashMap<ImportOutcome, usize> {
    let now_ms = to.counts().await.expect("counts").now_ms;
    let in_source = inventory(from, now_ms).await;
    let in_target = inventory(to, now_ms).await;
    let baseline = CopyBaseline::read(&[from], to, &in_source)
        .await
        .expect("the last copy");
    let options = CopyOptions { now_ms, ..options };
    let mut plan = CopyPlan::new(in_source, in_target, &baseline, options);

    let begun = begin(from, to).await.expect("it begins");
    let (source, mut series) = begun.expect("two stores");
    series.reach(to, source.last).await.expect("numbers");
    let ledger = baseline.go_on(&plan, true, to, &series.name).await;
    let mut ledger = Some(ledger.expect("a ledger"));

    if let Some(count) = stops_after {
        // A batch may need no write of its own.
        plan.steps.retain(|_, step| {
            let item = step.source.as_ref().map(|source| &source.thing);
            !matches!(item, Some(CopyItem::Batch(_)))
        });
        plan.steps = plan.steps.into_iter().take(count).collect();
    }
    let writer = CopyWriter {
        parts: &[from],
        lines: &[series],
        to,
    };
    writer
        .write(&mut plan, &mut ledger, &mut |_| {})
        .await
        .expect("written");
    if stops_after.is_none() {
        to.import_done(&source).await.expect("it ends");
    }

    let mut counts = HashMap::new();
    for step in plan.steps.values().filter(|step| step.source.is_some()) {
        *counts.entry(step.answer()).or_default() += 1;
    }
    counts
}

async fn inventory(store: &dyn Store, now_ms: u64) -> StoreInventory {
    let mut inventory = StoreInventory::default();
    inventory.read(store, 0, now_ms).await.expect("read");
    inventory.read_batches(store).await.expect("batches");
    inventory
}

async fn all(store: &dyn Store) -> Vec<JobView> {
    list_all(
        store,
        &JobListQuery {
            limit: 1_000,
            ..JobListQuery::default()
        },
    )
    .await
}

/// What a store shows, in a form that is the same for all stores.
async fn seen(
    store: &dyn Store,
) -> (
    Vec<JobView>,
    Vec<Vec<AttemptLog>>,
    Vec<hourhand_store::QueueCounts>,
) {
    let jobs = all(store).await;
    let mut logs = Vec::new();
    for view in &jobs {
        let job = JobRef {
            queue: view.job.queue.clone(),
            id: view.job.id.clone(),
        };
        logs.push(store.logs(&job).await.expect("logs"));
    }
    let mut queues = store.counts().await.expect("counts").queues;
    // Jobs can become overdue between two looks. Their due times are compared.
    queues.iter_mut().for_each(|queue| queue.overdue = 0);
    (jobs, logs, queues)
}

/// As [`populate`], with jobs of the same millisecond and generated ids, and without runners.
async fn populate_and_stop(store: &dyn Store) {
    let hand = populate(store).await;
    let due = DueTime::At(4_000_000_000_000);
    let made = |priority| NewJob {
        due,
        priority,
        ..job("made")
    };
    for priority in [
        Priority::Normal,
        Priority::Low,
        Priority::Normal,
        Priority::High,
        Priority::Normal,
    ] {
        enqueue_one(store, &made(priority)).await;
    }
    let full = NewJob {
        timeout_ms: Some(1_234),
        max_attempts: Some(7),
        meta: vec![
            ("k".to_owned(), "v".to_owned()),
            ("k".to_owned(), "é\u{1e}".to_owned()),
        ],
        traceparent: Some("00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01".to_owned()),
        source: "somebody".to_owned(),
        payload: vec![0, 0x1f, 0xff, b'\n'].into(),
        queue: name("other"),
        ..job_with_id("made", "full é/1")
    };
    enqueue_all(
        store,
        &[
            NewJob {
                due,
                ..full.clone()
            },
            NewJob { id: None, ..full },
        ],
    )
    .await;
    let mut other = ManualRunner::new(store, "s2");
    let mut request = other.request(&[], 1);
    request.lanes = vec![hourhand_store::LaneClaimRequest::new(
        hourhand_store::Lane {
            queue: name("other"),
            kind: name("made"),
        },
        5,
    )];
    let claimed = other.send(request).await.jobs;
    other.settle(&claimed[0], completed(b"\x00 raw")).await;
    store
        .reschedule(&job_ref("a", "urgent"), due)
        .await
        .expect("rescheduled");
    store
        .change(&[job_ref("a", "stopped")], JobChange::Requeue, "")
        .await
        .expect("requeued");
    drop(hand);
}

pub async fn copy_equals_its_source<B: Fixture>(fixture: B) {
    let from = fixture.store();
    populate_and_stop(from).await;
    // First reclaims the leases of the lost runner: how a copy does that is another test.
    let held = leases(from).await;
    from.reclaim(&held, None, KEEP, CRASHED)
        .await
        .expect("reclaimed");
    let to = fixture.open("target").await;
    let before = fixture.contents().await;
    export_all(from).await;
    assert!(
        fixture.contents().await == before,
        "an export changes nothing"
    );
    let outcomes = Vec::from_iter(copy(from, &to).await.into_keys());
    assert_eq!(outcomes, [ImportOutcome::Copied]);
    assert_eq!(seen(&to).await, seen(from).await);
    for copied in all(&to).await {
        let found = to.find(None, &copied.job.id).await.expect("found");
        assert_eq!(found.len(), 1, "{} is one job", copied.job.id);
    }
    assert_eq!(to.doctor(false).await, Ok(vec![]));
    assert_eq!(from.doctor(false).await, Ok(vec![]));
    let enqueued = to
        .enqueue(&[job_with_id("a", "forgotten")])
        .await
        .expect("taken");
    assert_eq!(
        enqueued[0].disposition,
        EnqueueDisposition::Conflict,
        "a finished id is remembered, with its payload"
    );
}

pub async fn round_trip_copy_equals_its_source<B: Fixture>(fixture: B) {
    let from = fixture.store();
    populate_and_stop(from).await;
    let held = leases(from).await;
    from.reclaim(&held, None, KEEP, CRASHED)
        .await
        .expect("reclaimed");
    let (there, back) = (fixture.open("there").await, fixture.open("back").await);
    enqueue_one(&there, &job("noise")).await;
    copy(from, &there).await;
    copy(&there, &back).await;
    let mut expected = seen(from).await;
    let mut got = seen(&back).await;
    got.0.retain(|view| view.job.kind != name("noise"));
    got.1.retain(|logs| !logs.is_empty());
    expected.1.retain(|logs| !logs.is_empty());
    got.2.retain(|queue| queue.queue != name("noise"));
    assert_eq!(got, expected);
    assert_eq!(back.doctor(false).await, Ok(vec![]));
}

pub async fn repeated_copy_imports_only_missing_items<B: Fixture>(fixture: B) {
    let from = fixture.store();
    populate_and_stop(from).await;
    let to = fixture.open("target").await;
    let some = copy_with(from, &to, CopyOptions::default(), Some(4)).await;
    assert_eq!(some, HashMap::from([(ImportOutcome::Copied, 4)]));
    let rest = copy(from, &to).await;
    let there = rest[&ImportOutcome::There];
    assert!(
        matches!(there, 4 | 5),
        "those, and perhaps the batch of a job: {there}"
    );
    let all = there + rest[&ImportOutcome::Copied];
    let once = seen(&to).await;
    let counts = copy(from, &to).await;
    assert_eq!(counts, HashMap::from([(ImportOutcome::There, all)]));
    assert_eq!(seen(&to).await, once, "totals are added once");
    to.resume(&name("b")).await.expect("resumed");
    copy(from, &to).await;
    let counts = to.counts().await.expect("counts");
    let paused = counts.queues.iter().filter(|queue| queue.paused).count();
    assert_eq!(paused, 0, "an operator's later word stays");
    assert_eq!(to.doctor(false).await, Ok(vec![]));
}

pub async fn jobs_removed_after_a_complete_copy_are_not_imported_again<B: Fixture>(fixture: B) {
    let from = fixture.store();
    let due = DueTime::In(3_600_000);
    let ids = enqueue_all(from, &vec![NewJob { due, ..job("a") }; 3]).await;
    let to = fixture.open("target").await;
    copy(from, &to).await;
    let gone = JobRef {
        queue: name("a"),
        id: ids[1].clone(),
    };
    to.delete(std::slice::from_ref(&gone))
        .await
        .expect("deleted");
    enqueue_one(
        from,
        &NewJob {
            due,
            ..job_with_id("a", "new")
        },
    )
    .await;
    let counts = copy(from, &to).await;
    assert_eq!(
        (
            counts[&ImportOutcome::Before],
            counts[&ImportOutcome::Copied]
        ),
        (1, 1),
        "{counts:?}"
    );
    assert_eq!(
        to.find(None, &gone.id).await,
        Ok(vec![]),
        "a job that ran is not run again"
    );
    assert_eq!(state(&to, &id("new")).await, JobState::Scheduled);
    let queues = to.counts().await.expect("counts").queues;
    assert_eq!(
        queues[0].enqueued_total, 4,
        "of totals, only what came since is added"
    );
    assert_eq!(to.doctor(false).await, Ok(vec![]));
}

pub async fn copied_jobs_keep_their_order_behind_existing_jobs<B: Fixture>(fixture: B) {
    let from = fixture.store();
    let to = fixture.open("target").await;
    let due = DueTime::At(4_000_000_000_000);
    let at = |text: &str| NewJob {
        due,
        ..job_with_id("a", text)
    };
    enqueue_all(from, &[at("a1"), at("a2"), at("a3"), at("a4")]).await;
    from.change(&[job_ref("a", "a2")], JobChange::Requeue, "")
        .await
        .expect("requeued");
    from.reschedule(&job_ref("a", "a2"), due)
        .await
        .expect("rescheduled");
    enqueue_all(&to, &[at("old1"), at("old2")]).await;
    copy(from, &to).await;
    enqueue_all(from, &[at("a5")]).await;
    enqueue_all(&to, &[at("new1")]).await;
    copy(from, &to).await;
    let listed: Vec<String> = all(&to)
        .await
        .iter()
        .map(|view| view.job.id.to_string())
        .collect();
    assert_eq!(
        listed,
        ["old1", "old2", "a1", "a3", "a4", "a2", "new1", "a5"]
    );
}

pub async fn an_id_that_exists_is_left_alone<B: Fixture>(fixture: B) {
    let from = fixture.store();
    let to = fixture.open("target").await;
    let due = DueTime::In(3_600_000);
    let made = enqueue_one(from, &NewJob { due, ..job("a") }).await;
    enqueue_one(
        from,
        &NewJob {
            due,
            payload: vec![1].into(),
            ..job_with_id("a", "x")
        },
    )
    .await;
    enqueue_one(
        &to,
        &NewJob {
            due,
            payload: vec![2].into(),
            ..job_with_id("a", "x")
        },
    )
    .await;
    enqueue_one(
        &to,
        &NewJob {
            due,
            payload: vec![3].into(),
            id: Some(made.clone()),
            ..job("a")
        },
    )
    .await;
    let counts = copy(from, &to).await;
    assert_eq!(counts[&ImportOutcome::There], 2, "{counts:?}");
    assert_eq!(view(&to, &id("x")).await.job.payload, vec![2]);
    assert_eq!(view(&to, &made).await.job.payload, vec![3]);
    // The target never generates an id that came from the source.
    let other = fixture.open("third").await;
    copy(from, &other).await;
    for _ in 0..3 {
        let new = enqueue_one(&other, &NewJob { due, ..job("a") }).await;
        assert_ne!(new, made);
    }
    assert_eq!(other.doctor(false).await, Ok(vec![]));
}

pub async fn copy_reclaims_jobs_of_a_lost_runner<B: Fixture>(fixture: B) {
    let from = fixture.store();
    let held = NewJob {
        due: DueTime::In(SOON_MS),
        ..job_with_id("held", "held")
    };
    let only = NewJob {
        max_attempts: Some(1),
        ..job_with_id("a", "only")
    };
    enqueue_all(
        from,
        &[
            job_with_id("a", "ran"),
            job_with_id("a", "stopped"),
            only,
            held,
        ],
    )
    .await;
    enqueue_one(from, &job_with_id("pill", "pill")).await;
    let mut hand = ManualRunner::new(from, "lost");
    hand.heartbeat().await;
    for _ in 0..2 {
        hand.claim_one("pill").await;
        from.reclaim(&leases(from).await, None, KEEP, CRASHED)
            .await
            .expect("reclaimed");
    }
    hand.claim_one("pill").await;
    assert_eq!(hand.claim(&["a"], 10).await.len(), 3);
    assert_eq!(hand.prefetch(&["held"], 1).await.len(), 1);
    from.cancel(&[job_ref("a", "stopped")], KEEP)
        .await
        .expect("asked for");
    let before = fixture.contents().await;
    let items = export_all(from).await;
    assert!(
        fixture.contents().await == before,
        "the source is as it was"
    );
    let taken_back =
        |item: &&ExportedItem| matches!(item, ExportedItem::Job(job) if job.taken_back);
    assert_eq!(items.iter().filter(taken_back).count(), 5);
    let to = fixture.open("target").await;
    copy(from, &to).await;
    assert_eq!(leases(&to).await, []);
    for (text, state, attempt, crashes) in [
        ("ran", JobState::Ready, 1, 1),
        // They die unless they have a receipt.
        ("only", JobState::Ready, 0, 1),
        ("pill", JobState::Ready, 2, 3),
        ("held", JobState::Scheduled, 0, 0),
        // Its cancel is deferred.
        ("stopped", JobState::Ready, 1, 1),
    ] {
        let view = view(&to, &id(text)).await;
        assert_eq!(
            (view.state, view.attempt, view.crashes),
            (state, attempt, crashes),
            "{text}"
        );
        let reclaimed = view
            .history
            .iter()
            .filter(|event| event.event == "reclaimed");
        let runners: Vec<_> = reclaimed
            .filter_map(|event| event.runner.as_deref())
            .collect();
        assert_eq!(runners, vec!["host:lost"; crashes as usize], "{text}");
    }
    for text in ["only", "pill"] {
        assert!(view(&to, &id(text)).await.marks.has(Mark::Dying), "{text}");
    }
    let lost = view(&to, &id("only")).await.error.map(|error| error.reason);
    assert_eq!(lost, Some(FailureReason::Lost));
    // A reclaim of kinds with receipts has the same result.
    let with_receipts = LostRunner {
        kinds_with_receipts: ["a", "pill"].map(name).into(),
        ..LostRunner::default()
    };
    from.reclaim(&leases(from).await, None, KEEP, &with_receipts)
        .await
        .expect("reclaimed");
    for text in ["ran", "only", "pill", "held", "stopped"] {
        let (copied, reclaimed) = (view(&to, &id(text)).await, view(from, &id(text)).await);
        assert_eq!(
            copied.error.map(|e| (e.reason, e.message)),
            reclaimed.error.map(|e| (e.reason, e.message))
        );
        assert_eq!(
            (copied.state, copied.due_ms),
            (reclaimed.state, reclaimed.due_ms),
            "{text}"
        );
    }
    assert_eq!(to.doctor(false).await, Ok(vec![]));
}

pub async fn copy_overwrites_only_items_unchanged_since_it_read_them<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let texts = ["runs", "moved", "same"];
    enqueue_all(store, &texts.map(|text| job_with_id("a", text))).await;
    let seen = store
        .export_jobs(&texts.map(|text| job_ref("a", text)))
        .await
        .expect("exported");
    let seen: Vec<ExportedJob> = seen.into_iter().flatten().collect();
    let version = store
        .set_state(&name("b"), "k", b"seen")
        .await
        .expect("set");
    ManualRunner::new(store, "s").claim_one("a").await;
    store
        .reschedule(&job_ref("a", "moved"), DueTime::In(3_600_000))
        .await
        .expect("moved");
    store
        .set_state(&name("b"), "k", b"changed")
        .await
        .expect("set");

    let free = store.reserve_numbers(1).await.expect("reserved");
    let put = |old: &ExportedJob, record, over| {
        let mut job = Box::new(ExportedJob {
            record,
            place: record,
            ..old.clone()
        });
        job.job.payload = b"copied".to_vec().into();
        ImportWrite::Job {
            job,
            over,
            id_from: 0,
        }
    };
    let mut puts = vec![
        put(&seen[1], free, None),
        put(&seen[1], seen[1].record, None),
    ];
    puts.push(ImportWrite::State {
        bucket: name("b"),
        key: "k".to_owned(),
        value: None,
        version: free,
        over: version,
    });
    puts.extend(
        seen.iter()
            .map(|old| put(old, old.record, Some(old.last_event()))),
    );
    assert_eq!(
        store.put(&puts).await,
        Ok(vec![false, false, false, false, false, true])
    );
    for text in texts {
        assert_eq!(
            view(store, &id(text)).await.job.payload == b"copied"[..],
            text == "same",
            "{text}"
        );
    }
    assert_eq!(store.doctor(false).await, Ok(vec![]));
}

/// Copies a populated store into one of another kind, and that into a third, and compares.
pub async fn across(from: &dyn Store, to: &dyn Store, back: &dyn Store) {
    populate_and_stop(from).await;
    from.reclaim(&leases(from).await, None, KEEP, CRASHED)
        .await
        .expect("reclaimed");
    enqueue_one(to, &job("noise")).await;
    copy(from, to).await;
    copy(to, back).await;
    let (expected, got) = (seen(from).await, seen(back).await);
    let quiet = |views: Vec<JobView>| -> Vec<JobView> {
        views
            .into_iter()
            .filter(|view| view.job.kind != name("noise"))
            .collect()
    };
    assert_eq!(quiet(all(to).await), expected.0);
    assert_eq!(quiet(got.0), expected.0);
    for store in [to, back] {
        assert_eq!(store.doctor(false).await, Ok(vec![]));
    }
}

pub async fn an_export_refuses_an_invalid_cursor<B: Fixture>(fixture: B) {
    let page = fixture.store().export(Some("nonsense".to_owned())).await;
    assert!(matches!(page, Err(StoreError::Invalid(_))), "{page:?}");
}
