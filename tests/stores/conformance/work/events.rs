//! The events of runs: their ids (rule 13), and the change of state that stores them.

use bytes::Bytes;
use hourhand_core::effects::{StateChange, StateEffects};
use hourhand_core::job::NewJob;
use hourhand_core::outcome::Outcome;
use hourhand_core::steps::event::WAITING_EVENTS_MAX;
use hourhand_store::EnqueueDisposition::{Conflict, Created, Kept};
use hourhand_store::work::stand_ins::stand_in_for;
use hourhand_store::{EnqueueJobs, HandlerStateStore, QueueSelection, Retention, Store};

use super::commit::{children, committing};
use crate::fixture::*;

fn event(to: &str, payload: &str) -> NewJob {
    let job = NewJob {
        payload: payload.to_owned().into(),
        ..NewJob::new(name("a"))
    };
    job.into_event(&id(to), "paid").expect("an event")
}

/// The payload of the event that has the id, and how many jobs it follows.
async fn holder(store: &dyn Store, to: &str) -> (Bytes, usize) {
    let job = view(store, &id(&format!("{to}@paid"))).await.job;
    assert_eq!(job.event(), Some((to, "paid")));
    (job.payload.clone(), job.follows().count())
}

/// Gives the ids of the events for `ended` and `waiting` to ordinary jobs.
async fn take_ids(store: &dyn Store) {
    let mut hand = ManualRunner::new(store, "ids");
    enqueue_one(store, &job_with_id("a", "ended@paid")).await;
    let mut end = settlement(
        &hand.claim_one("a").await,
        Outcome::Completed { result: None },
    );
    end.retention = Retention {
        age_ms: Some(0),
        ..end.retention
    };
    hand.settle_all(&[end]).await;

    enqueue_one(store, &job_with_id("a", "waiting@paid")).await;
}

fn events() -> Vec<NewJob> {
    let pairs = [
        ("ended", "1"),
        ("waiting", "1"),
        ("run", "1"),
        ("run", "1"),
        ("run", "2"),
        ("run", "3"),
    ];
    Vec::from(pairs.map(|(to, payload)| event(to, payload)))
}

async fn assert_holders(store: &dyn Store) {
    assert_eq!(holder(store, "ended").await, ("1".into(), 0));
    assert_eq!(holder(store, "waiting").await, ("1".into(), 0));
    assert_eq!(holder(store, "run").await, ("3".into(), 2));
}

pub async fn only_a_repeat_of_an_event_is_a_duplicate<B: Fixture>(fixture: B) {
    let store = fixture.store();
    take_ids(store).await;

    let answers = store.enqueue(&events()).await.expect("answers");
    let dispositions = Vec::from_iter(answers.iter().map(|answer| answer.disposition));
    assert_eq!(
        dispositions,
        [Created, Created, Created, Kept, Created, Created]
    );
    assert_holders(store).await;
    assert_eq!(fixture.audit().await, Vec::<String>::new());
}

pub async fn too_many_events_without_ids_are_conflicts<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let numbers = (1..=WAITING_EVENTS_MAX + 1).chain([WAITING_EVENTS_MAX]);
    let events = Vec::from_iter(numbers.map(|number| event("run", &number.to_string())));

    let answers = store.enqueue(&events).await.expect("answers");
    let dispositions = Vec::from_iter(answers.iter().map(|answer| answer.disposition));
    assert_eq!(
        dispositions[WAITING_EVENTS_MAX - 1..],
        [Created, Conflict, Kept]
    );

    let mut hand = ManualRunner::new(store, "s");
    enqueue_one(store, &job_with_id("sender", "1")).await;
    let sender = hand.claim_one("sender").await;
    let refused = [event("run", "0")];
    hand.settle_all(&[committing(&sender, children(&refused))])
        .await;

    let stand_in = stand_in_for(&refused[0], &id("run@paid"), 0);
    assert_eq!(
        view(store, &stand_in.id.expect("an id")).await.job.payload,
        "0"
    );
    assert_eq!(fixture.audit().await, Vec::<String>::new());
}

pub async fn an_old_event_waits_until_about_its_turn<B: Fixture>(fixture: B) {
    let store: &dyn Store = fixture.store();
    let old_event = |number: u32| NewJob {
        age_ms: 3_600_000,
        ..event("run", &number.to_string())
    };
    let events = Vec::from_iter((0..=20).map(old_event));
    store.enqueue(&events).await.expect("answers");
    let now_ms = async || {
        let counts = store.counts_of(QueueSelection::None).await;
        counts.expect("counts").now_ms
    };

    let mut hand = ManualRunner::new(store, "s");
    let before_ms = now_ms().await;
    assert_eq!(hand.claim(&["a"], events.len()).await.len(), 1);
    let after_ms = now_ms().await;

    // It gives each earlier event 100 ms. By its age, it would wait for 30 seconds.
    let due_ms = view(store, &id("run@paid")).await.due_ms;
    assert!((before_ms + 2_000..after_ms + 3_000).contains(&due_ms));
}

pub async fn an_event_takes_no_id_of_another_kind<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let other = NewJob {
        queue: name("a"),
        ..job_with_id("b", "run@paid")
    };

    let answers = store.enqueue(&[other, event("run", "1")]).await;
    assert_eq!(answers.expect("answers")[1].disposition, Conflict);
}

pub async fn no_id_swallows_the_event_of_a_handler<B: Fixture>(fixture: B) {
    let store = fixture.store();
    take_ids(store).await;

    let mut hand = ManualRunner::new(store, "s");
    enqueue_one(store, &job_with_id("sender", "1")).await;
    let sender = hand.claim_one("sender").await;
    hand.settle_all(&[committing(&sender, children(&events()))])
        .await;

    assert_holders(store).await;
    assert_eq!(fixture.audit().await, Vec::<String>::new());
}

pub async fn a_change_of_state_is_whole_or_in_conflict<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let bucket = name("b");
    let keys = ["old", "new"].map(str::to_owned);
    let version = store
        .set_state(&bucket, "old", b"1")
        .await
        .expect("a version");

    for (read_version, is_done) in [(0, false), (version, true)] {
        let effects = StateEffects {
            reads: vec![("old".to_owned(), read_version), ("new".to_owned(), 0)],
            changes: vec![
                ("old".to_owned(), StateChange::Delete),
                ("new".to_owned(), StateChange::Set("2".into())),
            ],
            ..StateEffects::unbounded(bucket.clone())
        };
        assert_eq!(store.change_state(&effects).await, Ok(is_done));

        let found = store.read_state(&bucket, &keys).await.expect("state");
        let are_stored = Vec::from_iter(found.values.iter().map(Option::is_some));
        assert_eq!(are_stored, [!is_done, is_done]);
    }
    assert_eq!(fixture.audit().await, Vec::<String>::new());
}
