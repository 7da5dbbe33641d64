//! Programs that implement `Store`, as wrappers around another store. They stop compiling if a trait of the store gets a supertrait,
//! or a method without a default.

use std::sync::Arc;

use hourhand::client::Client;
use hourhand::job::{JobState, NewJob};
use hourhand::names::{JobId, Name};
use hourhand::queue::{JobChangeOutcome, JobRef, Retention, Store};

use crate::STORE;

#[allow(
    unreachable_pub,
    deprecated,
    reason = "the program stays as it was written"
)]
#[path = "../../released/1847ae33/own_store.rs"]
mod of_fifth;
#[allow(
    unreachable_pub,
    deprecated,
    reason = "the program stays as it was written"
)]
#[path = "../../released/b9a36f1f/own_store.rs"]
mod of_fourth;

#[test]
fn a_wrapper_for_the_fourth_release_works() {
    let test_store = STORE.start();
    let wrapper = Arc::new(of_fourth::Counting::new(test_store.open()));

    enqueue_and_cancel(wrapper.clone(), &*test_store.open());
    assert!(wrapper.calls() > 0);
}

#[test]
fn a_wrapper_for_the_fifth_release_works() {
    let test_store = STORE.start();
    let wrapper = Arc::new(of_fifth::Counting::new(test_store.open()));

    enqueue_and_cancel(wrapper.clone(), &*test_store.open());
    assert!(wrapper.calls() > 0);
}

/// Fails unless an enqueue and a cancel through `wrapper` reach `store`. The wrappers use the default of `cancel`.
fn enqueue_and_cancel(wrapper: Arc<dyn Store>, store: &dyn Store) {
    let job = JobRef {
        queue: Name::new("echo").expect("a name"),
        id: JobId::new("wrapped").expect("an id"),
    };
    let new_job = NewJob {
        id: Some(job.id.clone()),
        ..NewJob::new(job.queue.clone())
    };

    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    runtime.block_on(async {
        let client = Client::new(wrapper.clone());
        client.enqueue(&[new_job]).await.expect("an enqueue");
        assert_eq!(state_of(store, &job).await, JobState::Ready);

        let jobs = std::slice::from_ref(&job);
        let outcomes = wrapper.cancel(jobs, Retention::FINISHED).await;
        assert_eq!(outcomes.expect("a cancel"), [JobChangeOutcome::Done]);
        assert_eq!(state_of(store, &job).await, JobState::Cancelled);
        assert_eq!(state_of(&*wrapper, &job).await, JobState::Cancelled);
    });
}

async fn state_of(store: &dyn Store, job: &JobRef) -> JobState {
    let found = store.find(Some(&job.queue), &job.id).await;
    found.expect("an answer")[0].state
}
