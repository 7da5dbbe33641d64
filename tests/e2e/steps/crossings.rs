//! Runs with restores, deadlines, retention and the actions of operators.

use serde_json::json;

use super::acceptance::{with_database, write, written};
use super::{Sagas, event, saga};
use crate::databases::shop::{result, with};
use hourhand_harness::test_store::{StoreKind, on_both_stores};

on_both_stores! {
    a_restored_run_takes_the_path_that_it_has_written
    an_expired_run_keeps_its_id_and_may_still_return
    event_reports_an_unknown_or_unreachable_run
    a_call_ends_without_its_last_job_and_refuses_a_deadlock
}

fn a_restored_run_takes_the_path_that_it_has_written(store: StoreKind) {
    let (mut sagas, db) = with_database(store);
    let wait = json!({"wait": "paid", "ms": 0, "then": [write("ship")], "else": [write("close")]});
    let remind = json!({"step": "remind", "sql": "insert into mails values (1)", "catch": []});
    let again = with(
        wait.clone(),
        "else",
        [remind, with(wait.clone(), "ms", 3_600_000)],
    );
    sagas.enqueue(&[
        saga("paid", [wait]),
        saga("reminded", [again.clone()]),
        saga("open", [again]),
    ]);
    sagas.enqueue(&[saga(
        "returned",
        [json!({"wait": "paid", "ms": 0, "else": [write("close")]})],
    )]);
    let backup = sagas.store.backup();
    sagas.enqueue(&[event("paid", "paid", 1), event("returned", "paid", 1)]);
    let mut runner = sagas.here.runner(&[]);
    sagas.parked("open", 3);
    sagas.parked("reminded", 3);
    sagas.enqueue(&[event("reminded", "paid", 2)]);
    let results = ["paid", "reminded", "returned"].map(|id| sagas.result(id));
    runner.kill();

    // Now the first two events are lost, the others come before the first wait, and the reminder would succeed.
    sagas.store.restore(&backup);
    db.sql("create table mails (n int)");
    sagas.enqueue(&[event("reminded", "paid", 2), event("open", "paid", 2)]);
    let _runner = sagas.here.runner(&[]);
    assert_eq!(
        ["paid", "reminded", "returned"].map(|id| sagas.result(id)),
        results
    );
    assert_eq!(sagas.result("open"), results[1]);
    assert_eq!(
        ["paid", "reminded", "open"].map(|id| written(&db, id)),
        ["ship"; 3]
    );
    assert_eq!(db.number("select count(*) from mails"), 0);
}

fn an_expired_run_keeps_its_id_and_may_still_return(store: StoreKind) {
    let (sagas, db) = with_database(store);
    let wait = json!({"wait": "paid"});
    let runs = [
        saga("done", [write("a"), wait.clone()]),
        saga("cut", [write("a"), wait, write("b")]),
    ];
    sagas.enqueue(&runs);
    let _runner = sagas.here.runner(&[]);
    for id in ["done", "cut"] {
        sagas.parked(id, 2);
        sagas.here.ok(&["job", "cancel", id]);
        sagas.requeue_expired_with(id, "paid");
    }
    assert_eq!(sagas.result("done"), json!(["1", true]));
    assert_eq!(sagas.ended("cut")["error"]["reason"], "expired");
    sagas.enqueue(&runs);
    assert_eq!(sagas.all_ended(2).len(), 2);
    assert_eq!(written(&db, "cut"), "a");
}

impl Sagas {
    /// As if the deadline had passed just after the delivery of this event.
    fn requeue_expired_with(&self, id: &str, event: &str) {
        use hourhand_core::steps::event::WorkflowEventRef;
        use hourhand_core::steps::stored::{WorkflowRunKey, WorkflowStateEntryHeader, bucket};
        use hourhand_store::{JobAmendment, JobRef};
        tokio::runtime::Runtime::new().unwrap().block_on(async {
            let store = self.store.open();
            let job = store
                .find(None, &id.parse().unwrap())
                .await
                .unwrap()
                .remove(0)
                .job;
            store
                .set_state(
                    &bucket(),
                    &WorkflowRunKey::of(&job).event(&WorkflowEventRef::without_id(event)),
                    &WorkflowStateEntryHeader::of(&job).with(b""),
                )
                .await
                .unwrap();
            let meta = vec![("hourhand.deadline".to_owned(), "@1".to_owned())];
            let edit = JobAmendment {
                payload: None,
                meta,
                requeue: true,
            };
            store
                .amend(
                    &JobRef {
                        queue: job.queue,
                        id: job.id,
                    },
                    &edit,
                    "",
                )
                .await
                .unwrap();
        });
    }
}

fn event_reports_an_unknown_or_unreachable_run(store: StoreKind) {
    let sagas = Sagas::new(store);
    let _runner = sagas.here.runner(&[]);
    let run = |id| saga(id, [json!({"wait": "paid"})]);
    sagas.enqueue(&[
        run("gone"),
        event("gone", "paid", 1),
        with(run("old"), "id_until", "started"),
    ]);
    assert_eq!(
        [sagas.result("gone"), sagas.result("gone@paid")],
        [json!([1]), json!("delivered")]
    );
    sagas.here.ok(&["job", "delete", "gone"]);
    assert_eq!(
        result(&sagas.here.json(&["send", "saga", "gone", "paid", "--wait"])),
        "unknown"
    );

    sagas.parked("old", 1);
    sagas.enqueue(&[with(run("old"), "delay", "1h")]);
    let old = id_with(&sagas, "old~");
    sagas.enqueue(&[event(&old, "paid", 1)]);
    assert!(
        sagas
            .failure(&format!("{old}@paid"))
            .contains("a newer job has taken the id")
    );
}

fn a_call_ends_without_its_last_job_and_refuses_a_deadlock(store: StoreKind) {
    let sagas = Sagas::new(store);
    let _runner = sagas.here.runner(&[]);
    let call = |id, child| saga(id, [json!({"call": "c", "children": [child]})]);
    let keyed = call(
        "keyed",
        json!({"queue": "saga", "meta": {"hourhand.ordering_key": "k"}}),
    );
    sagas.enqueue(&[
        with(keyed, "ordering_key", "k"),
        call(
            "run",
            json!({"payload": [{"get": sagas.gate("child"), "value": 7}]}),
        ),
    ]);
    assert!(sagas.failure("keyed").contains("would wait for the run"));

    sagas.parked("run", 1);
    sagas
        .here
        .ok(&["job", "cancel", &id_with(&sagas, "run@call")]);
    sagas.here.ok(&["job", "cancel", "run"]);
    sagas.here.ok(&["job", "retry", "run"]);
    sagas.gates.open("child");
    assert_eq!(sagas.result("run"), json!([[{"result": 7}]]));
}

fn id_with(sagas: &Sagas, start: &str) -> String {
    let jobs = sagas.here.all_jobs(&["--queue", "saga"]);
    jobs.iter()
        .filter_map(|job| job["id"].as_str())
        .find(|id| id.starts_with(start))
        .unwrap()
        .to_owned()
}
