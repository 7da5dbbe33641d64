//! The store of the first release.

use hourhand_harness::released::{FIRST, name_of};

use crate::STORE;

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
