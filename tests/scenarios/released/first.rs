//! The store of the first release, and a program for its library.

use hourhand_harness::released::{FIRST, name_of};

use crate::STORE;

#[allow(unreachable_pub, reason = "the program stays as it was written")]
#[path = "../../released/2dd5fd4/client.rs"]
mod client;

#[test]
fn stored_data_reads_unchanged_and_its_jobs_continue() {
    let stored = FIRST.store(STORE);
    let here = FIRST.deployment(&stored.store.url());
    FIRST.assert_answers(&here, name_of(STORE));
    assert!(here.ok(&["doctor"]).contains("nothing is wrong"));

    here.ok(&["queue", "resume", "frozen"]);
    here.ok(&["dead", "retry", "dead"]);
    here.ok(&["job", "reschedule", "later", "--delay", "0"]);
    let _runner = here.runner(&["--dead-age", "none"]);
    for (id, state) in [
        ("waits", "completed"),
        ("dead", "dead"),
        ("later", "completed"),
    ] {
        here.job_in(id, state);
    }
}

#[test]
fn a_program_that_was_written_for_the_library_works() {
    let store = STORE.start();
    let directory = tempfile::tempdir().expect("a directory");
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    runtime.block_on(async {
        let store = client::open(&store.url()).expect("opened");
        let id = client::enqueue(store.clone(), directory.path())
            .await
            .expect("taken");
        let view = client::take_back(&*store, &id).await.expect("taken back");
        assert_eq!(view.job.payload, &b"{\"id\":7}"[..]);
    });
}
