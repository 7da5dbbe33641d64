//! Runs with restores, deadlines, retention and the actions of operators.

use serde_json::json;

use super::acceptance::{with_database, write, written};
use super::{Sagas, event, saga};
use crate::databases::shop::{result, with};
use hourhand_harness::output::check;
use hourhand_harness::servers::database::DatabaseKind;
use hourhand_harness::servers::proxy::RequestAction;
use hourhand_harness::servers::proxy_group::ProxyGroup;
use hourhand_harness::test_store::{StoreKind, on_both_stores};
use hourhand_harness::waiting::eventually;

on_both_stores! {
    a_restored_run_takes_the_path_that_it_has_written
    an_expired_run_keeps_its_id_and_may_still_return
    a_step_catches_a_failed_commit_once_it_is_known_to_have_no_receipt
    a_step_catches_its_failure_after_a_crash_and_without_its_grant
    a_step_catches_its_failure_under_a_lowered_limit_but_no_other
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
    sagas.enqueue(&runs.map(|run| with(run, "on_conflict", "keep")));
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
            let (run, header) = (WorkflowRunKey::of(&job), WorkflowStateEntryHeader::of(&job));
            let inbox = header.encode_json(&json!({"events": [{"name": event}]}));
            for (key, value) in [
                (
                    run.event(&WorkflowEventRef::without_id(event)),
                    header.with(b""),
                ),
                (run.event_list_key(), inbox),
            ] {
                store.set_state(&bucket(), &key, &value).await.unwrap();
            }
            let meta = vec![("hourhand.deadline".to_owned(), "@1".to_owned())];
            let edit = JobAmendment {
                priority: None,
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

fn a_step_catches_a_failed_commit_once_it_is_known_to_have_no_receipt(store: StoreKind) {
    let db = DatabaseKind::Postgres.start();
    db.sql("create table writes (job text, step text)");
    let sagas = Sagas::on(store.start(), Some(&db));
    let links = ProxyGroup::to(db.port(), 1);
    let proxy = links.proxy(0);
    let url = db.url_at(proxy.port()) + "?sslmode=disable";
    let database = db.settings_with("shop", &url);
    let settings = format!("[ceiling]\nprivate = ['127.0.0.0/8']\n{database}");
    std::fs::write(sagas.here.dir.path().join("hourhand.toml"), settings).unwrap();

    let charge = with(write("charge"), "post", sagas.gate("charge"));
    let charge = with(charge, "catch", [write("refund")]);
    sagas.enqueue(&[with(saga("order", [charge]), "max_attempts", 1)]);
    let _runner = sagas.here.runner(&[]);
    sagas.gates.wait_for("charge", 1);

    proxy.filter_requests(|request| {
        let text = String::from_utf8_lossy(request).to_lowercase();
        if text.contains("commit\0") {
            RequestAction::Hold
        } else {
            RequestAction::Forward
        }
    });
    sagas.gates.open("charge");
    eventually("the commit is on its way", || proxy.holds().then_some(()));
    proxy.refuse(true);
    proxy.reset_all();
    eventually("the attempt ends", || {
        let shown = sagas.here.ok(&["job", "show", "order"]);
        shown.contains("; it may have committed").then_some(())
    });

    // Another payload would have another receipt.
    let edited = sagas.here.run(&["job", "edit", "order", "[]", "--retry"]);
    check(&edited, 4, "has no attempt left");

    proxy.filter_requests(|_| RequestAction::Forward);
    proxy.hold(false, false);
    proxy.refuse(false);
    sagas.result("order");
    assert_eq!(written(&db, "order"), "refund");
    assert_eq!(sagas.gates.arrivals("charge"), 1);
}

fn a_step_catches_its_failure_under_a_lowered_limit_but_no_other(store: StoreKind) {
    let sagas = Sagas::new(store);
    let here = &sagas.here;
    let undo = json!({"step": "refund", "value": "refunded"});
    let actions = json!([{"step": "charge", "value": "card", "fail": 9, "catch": [undo]}]);
    here.manifest("saga", "retry = { attempts = 3, base = '1h' }");
    let removed_step = json!({"step": "reserve", "fail": 9, "unless_env": "V2"});
    sagas.enqueue(&[
        saga("order", actions.clone()),
        saga("changed", json!([removed_step, actions[0]])),
    ]);
    let mut runner = here.runner(&[]);
    for id in ["order", "changed"] {
        eventually("an attempt has failed", || {
            here.job(id)["error"].is_object().then_some(())
        });
    }
    runner.stop();

    here.manifest(
        "saga",
        "retry.attempts = 1\nallow.env.V2 = '1'\nfleet.key = { concurrency = 1, from = '/0/value' }",
    );
    for id in ["order", "changed"] {
        here.ok(&["job", "reschedule", id, "--delay", "0s"]);
    }
    sagas.enqueue(&[with(saga("ordered", actions), "ordering_key", "k")]);
    let _runner = here.runner(&[]);

    assert_eq!(sagas.result("order")[1], "refunded");
    assert!(sagas.failure("changed").contains("reserve"));
    assert!(sagas.failure("ordered").contains("[fleet.key]"));
}

fn a_step_catches_its_failure_after_a_crash_and_without_its_grant(store: StoreKind) {
    let (sagas, _db) = with_database(store);
    let refund = json!({"step": "refund", "post": sagas.gate("refund")});
    let charge = with(write("charge"), "post", sagas.gate("charge"));
    sagas.enqueue(&[saga("order", [with(charge, "catch", [refund])])]);
    let mut runner = sagas.here.runner(&[]);
    sagas.gates.wait_for("charge", 1);
    runner.kill();

    sagas.manifest("");
    sagas.gates.open("charge");
    sagas.gates.open("refund");
    let _runner = sagas.here.runner(&[]);
    sagas.result("order");
    assert_eq!(sagas.gates.arrivals("refund"), 1);
}
