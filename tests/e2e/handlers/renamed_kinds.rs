//! A renamed kind and its alias are one kind, by every way in which jobs arrive.

use std::fs;

use serde_json::{Value, json};

use super::kinds_ledger::{Ledger, LedgerLine, wait_for_alias};
use hourhand_harness::api::runner_with_api;
use hourhand_harness::guests::guest;
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::servers::database::DatabaseKind;
use hourhand_harness::servers::mock_http::{MockHttpServer, MockReply};
use hourhand_harness::test_store::{SqliteFile, StoreKind, on_both_stores};
use hourhand_harness::waiting::eventually;
use hourhand_test_guests as guests;

on_both_stores! {
    ids_events_keys_and_limits_hold_across_both_names
}

fn install(here: &Hourhand, version: &str) {
    here.install_backdated("shop.wasm", fs::read(guest(version)).unwrap());
}

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

fn result_of(here: &Hourhand, command: &str) -> Value {
    here.json(&words(command))["result"].clone()
}

#[track_caller]
fn assert_no_overlap(lines: &[LedgerLine]) {
    for [earlier, later] in lines.array_windows() {
        assert!(earlier.end_us <= later.start_us, "{lines:#?}");
    }
}

fn ids_events_keys_and_limits_hold_across_both_names(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let ledger = Ledger::new(&here, "");
    here.manifest("shop", &ledger.manifest(""));
    install(&here, "kinds_v1");

    let (mut runner, _) = runner_with_api(&here, &[]);
    here.ok(&words("enqueue mail --wait"));
    here.ok(&words("enqueue order --id order-1"));
    for id in ["repeated", "replaced", "cancelled", "by-http"] {
        here.ok(&words(&format!("enqueue mail --id {id} --delay 1h")));
    }
    // Before the alias is known, the new name is a kind of its own.
    for id in ["early-cancelled", "early-runs"] {
        here.ok(&words(&format!("enqueue send_mail --id {id} --delay 1h")));
    }
    here.job_in("order-1", "scheduled");

    install(&here, "kinds_v2");
    wait_for_alias(&here, "send_mail");
    here.ok(&words("job cancel early-cancelled --queue send_mail"));
    let (code, output) = here.code_and_output(&words("queue purge send_mail --yes"));
    assert!(
        code == Some(4) && output.contains("name mail instead"),
        "{output}"
    );
    here.ok(&words("job retry early-runs"));
    here.job_in("early-runs", "completed");
    assert!(runner.stop().success());

    // No runner is up.
    assert_eq!(result_of(&here, "enqueue send_mail --id repeated"), "kept");
    let (code, output) = here.code_and_output(&words("enqueue send_mail {} --id repeated"));
    assert!(code == Some(4) && output.contains("payload"), "{output}");
    let replace = r#"enqueue send_mail {"note":"new"} --id replaced --on-conflict replace"#;
    assert_eq!(result_of(&here, replace), "replaced");
    here.ok(&words("job cancel cancelled --queue send_mail"));
    here.ok(&words("send checkout order-1 paid"));
    assert_eq!(
        here.all_jobs(&words("--kind send_mail --state scheduled"))
            .len(),
        2
    );
    assert_eq!(here.json(&words("queue pause send_mail"))["queue"], "mail");
    here.ok(&words("queue resume mail"));
    here.ok(&words("cron add nightly @daily send_mail"));
    assert_eq!(here.json(&words("cron show nightly"))["queue"], "mail");

    let in_turns = |prefix: &'static str, key: Value| {
        (0..8).map(move |index| {
            let kind = ["mail", "send_mail"][index % 2];
            json!({"kind": kind, "id": format!("{prefix}-{index}"), "payload": {"ms": 30}, "ordering_key": key})
        })
    };
    here.enqueue_all(in_turns("ordered", json!("customer")));

    let (mut runner, api) = runner_with_api(&here, &[]);
    assert_eq!(here.job_in("order-1", "completed")["result"], "true");
    assert_eq!(ledger.wait_for("replaced", 1)[0].note, "new");
    assert_eq!(ledger.lines("replaced")[0].kind, "send_mail");

    let ordered = ledger.wait_for("ordered", 8);
    assert!(ordered.is_sorted_by_key(|line| &line.id), "{ordered:#?}");
    assert_no_overlap(&ordered);

    let rights = words("--role enqueue,cancel --kinds mail --queues mail");
    let bound = api.with_token(&here, "shop", &rights);
    let repeat = bound.post("/v1/jobs", r#"{"kind": "send_mail", "id": "by-http"}"#);
    assert_eq!(repeat.json()["result"], "kept", "{}", repeat.text);
    let unreadable = api.with_token(&here, "new", &words("--role enqueue --kinds send_mail"));
    assert_eq!(
        unreadable
            .post("/v1/jobs", r#"{"kind": "send_mail"}"#)
            .status,
        403
    );
    let cancel = bound.post("/v1/jobs/by-http/cancel?queue=send_mail", "");
    assert_eq!(cancel.status, 200, "{}", cancel.text);
    assert_eq!(api.get("/v1/queues/send_mail").json()["queue"], "mail");
    let awaited = api.post(
        "/v1/jobs?wait=20s",
        r#"{"kind": "send_mail", "id": "awaited"}"#,
    );
    assert_eq!(awaited.status, 200, "{}", awaited.text);

    // A job that passes on its own id may do so more often than the grant's depth.
    here.ok(&words(r#"enqueue send_mail {"repeats":12} --id chain"#));
    ledger.wait_for("chain", 13);
    assert!(runner.stop().success());

    here.manifest("shop", &ledger.manifest("[fleet]\nconcurrency = 1"));
    here.enqueue_all(in_turns("limited", Value::Null));
    let mut runner = here.runner(&[]);
    assert_no_overlap(&ledger.wait_for("limited", 8));
    assert!(runner.stop().success());

    // Each run of either name has counted in the same bucket of state.
    let runs = ledger.lines("").into_iter();
    let mails = runs.filter(|line| line.kind.ends_with("mail")).count();
    assert_eq!(mails, 33);
    assert_eq!(here.ok(&words("state get mail sent")).trim(), "33");
}

#[test]
fn outbox_rows_and_spooled_jobs_reach_the_jobs_of_both_names() {
    let file = SqliteFile::new();
    let here = Hourhand::patient(&file.url(), &[]);
    let db = DatabaseKind::Sqlite.start();
    let outbox = format!(
        "{}outbox = {{ kinds = ['mail', 'send_mail'] }}",
        db.settings()
    );
    let ledger = Ledger::new(&here, &outbox);
    db.sql(&here.ok(&words("database schema shop --table outbox")));
    here.manifest("shop", &ledger.manifest(""));
    install(&here, "kinds_v2");

    for (kind, id) in [
        ("mail", "replaced"),
        ("mail", "cancelled"),
        ("send_mail", "early-by-kind"),
        ("send_mail", "early-by-queue"),
    ] {
        here.ok(&["enqueue", kind, "--id", id, "--delay", "1h"]);
    }
    let mut runner = here.runner(&[]);
    wait_for_alias(&here, "send_mail");

    db.sql(
        r#"insert into hourhand_outbox (action, job) values
        ('cancel', '{"id": "cancelled", "kind": "send_mail"}'),
        ('cancel', '{"id": "early-by-kind", "kind": "send_mail"}'),
        ('cancel', '{"id": "early-by-queue", "queue": "send_mail"}'),
        ('enqueue', '{"id": "replaced", "kind": "send_mail", "on_conflict": "replace"}')"#,
    );
    for id in ["cancelled", "early-by-kind", "early-by-queue"] {
        here.job_in(id, "cancelled");
    }
    assert_eq!(here.job_in("replaced", "completed")["kind"], "mail");
    assert!(runner.stop().success());

    let spooled = "enqueue send_mail --id spooled --spool=on --store redis://127.0.0.1:1";
    assert_eq!(result_of(&here, spooled), "spooled");
    here.ok(&words("spool drain --all"));
    assert_eq!(here.job("spooled")["queue"], "mail");
}

#[test]
fn an_alias_ends_when_the_last_runner_drops_it() {
    let file = SqliteFile::new();
    let [here, other] = &[(); 2].map(|()| Hourhand::patient(&file.url(), &[]));
    let server = MockHttpServer::start(|_| MockReply::status(200));
    let install_webhook = |place: &Hourhand, kinds: &str, alias: &str| {
        let key = place.dir.path().join("key");
        fs::write(&key, "whsec_dGhlIGtleSBvZiBsYXN0IHllYXI").unwrap();
        place.settings(&format!("secrets.key.file = {key:?}"));

        let webhook = format!(
            "url = '{}'\nsecret = 'key'\nrequire_outcome = false",
            server.url("/")
        );
        let manifest = format!("kinds = [{kinds}]\nalias = {{ {alias} }}\n[webhook]\n{webhook}\n");
        place.install_backdated("app.toml", manifest);
    };
    let stored_kind = |kind| here.json(&["enqueue", kind, "--wait"])["kind"].clone();

    install_webhook(here, "'app.*'", "'app.new' = 'app.old'");
    let _runner = here.runner(&[]);
    wait_for_alias(here, "app.new");
    assert_eq!(stored_kind("app.new"), "app.old");
    let job: Value = serde_json::from_slice(&server.requests()[0].body).unwrap();
    assert_eq!(job["kind"], "app.old");

    // This runner's own alias shows when it has updated the record.
    install_webhook(other, "'app.*', 'app.new'", "'app.b' = 'app.a'");
    other.install_backdated(
        "schedules.toml",
        "[nightly]\ncron = '@daily'\nkind = 'app.new'",
    );
    let mut other_runner = other.runner(&[]);
    wait_for_alias(here, "app.b");
    assert_eq!(stored_kind("app.new"), "app.old");
    here.counts("app.old", "the schedule's job", |counts| {
        counts["scheduled"] != 0
    });

    // A pattern alone ends nothing.
    other_runner.stop();
    install_webhook(here, "'app.*'", "'app.d' = 'app.c'");
    wait_for_alias(here, "app.d");
    assert_eq!(stored_kind("app.new"), "app.old");

    install_webhook(here, "'app.*', 'app.new'", "");
    eventually("the alias ends", || {
        (stored_kind("app.new") == "app.new").then_some(())
    });
}

#[test]
fn an_alias_outlasts_a_second_rename_and_a_rollback() {
    let file = SqliteFile::new();
    let here = Hourhand::patient(&file.url(), &[]);
    let module = |handler: &str| guests::echo().handlers(handler).build();
    let stored_kind = |kind| here.json(&["enqueue", kind, "--wait"])["kind"].clone();

    here.install_backdated("b.wasm", module(r#"{"kind": "second", "alias": "first"}"#));
    let runner = here.runner(&[]);
    wait_for_alias(&here, "second");

    // Both modules have the alias for a while, and the new one serves it.
    here.install_backdated("a.wasm", module(r#"{"kind": "third", "alias": "first"}"#));
    wait_for_alias(&here, "third");
    assert_eq!(stored_kind("second"), "first");

    fs::remove_file(here.handlers().join("b.wasm")).unwrap();
    here.install_backdated("a.wasm", module(r#"{"kind": "first"}"#));
    runner.logs("another version serves");
    here.install_backdated(
        "schedules.toml",
        "[nightly]\ncron = '@daily'\nkind = 'third'",
    );
    here.counts("first", "the schedule's job", |counts| {
        counts["scheduled"] != 0
    });
    assert_eq!([stored_kind("second"), stored_kind("third")], ["first"; 2]);
}
