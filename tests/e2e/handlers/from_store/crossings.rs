//! Releases together with schedules, copies, limits, readiness and the list of problems.

use std::fs;

use serde_json::{Value, json};

use super::{configure, fails, logs, machine, rows, runner, schedules, schedules_become, set};
use hourhand_harness::api::api_of;
use hourhand_harness::calendar::yearly_at;
use hourhand_harness::guests::guest;
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::output::text;
use hourhand_harness::servers::mock_http::{MockHttpServer, MockReply};
use hourhand_harness::test_store::{StoreKind, on_both_stores, on_one_store};
use hourhand_harness::waiting::eventually;

const CEILING: &str = "[ceiling]\nprivate = ['127.0.0.0/8']\n";
/// No job calls it.
const WEBHOOK: &[u8] =
    b"[webhook]\nrequire_outcome = false\nurl = 'http://127.0.0.1:9/'\nsecret = 'key'\n";

on_both_stores! {
    a_rollback_removes_a_schedule_while_a_runner_drains
    a_copy_leaves_no_schedule_of_a_release_that_it_rejects
    a_new_reporter_sends_a_recent_promotion_and_a_rollback_shows_in_the_canary
}

on_one_store! {
    Redis:
        a_raised_limit_is_no_longer_the_cause_on_a_full_runner;
    Sqlite:
        a_runner_needs_neither_the_modules_of_other_kinds_nor_candidates;
}

fn one_schedule() -> [(&'static str, String); 1] {
    [("yearly", yearly_at(1))]
}

/// Deploys `nap` and these files.
fn deploy(here: &Hourhand, files: &[(&str, &[u8])], args: &[&str]) {
    let nap = fs::read(guest("nap")).unwrap();
    set(here, &[files, &[("nap.wasm", &nap)]].concat());
    here.ok(&[&["deploy", "set"], args].concat());
}

fn start_a_long_job(here: &Hourhand) {
    here.ok(&["enqueue", "nap", r#"{"ms":600000}"#, "--id", "long"]);
    here.job_in("long", "running");
}

fn end_the_long_job(here: &Hourhand) {
    here.ok(&["job", "cancel", "long"]);
    here.job_in("long", "cancelled");
}

fn causes(here: &Hourhand) -> Value {
    here.json(&["stats"])["problems"]
        .as_array()
        .unwrap()
        .iter()
        .map(|one| one["cause"].clone())
        .collect()
}

fn a_rollback_removes_a_schedule_while_a_runner_drains(on: StoreKind) {
    let store = on.start();
    let here = machine(&store, "");
    let draining = runner(&here, &["--grace", "10m"]);
    deploy(&here, &[], &[]);
    deploy(
        &here,
        &[("schedules.toml", &schedules(&one_schedule()))],
        &[],
    );
    schedules_become(&here, &json!(one_schedule()));
    start_a_long_job(&here);
    draining.signal(libc::SIGTERM);
    eventually("the runner drains", || {
        (rows(&here, &["runner", "list"], &["/stopping"]) == json!([[true]])).then_some(())
    });
    let _next = runner(&here, &[]);
    here.ok(&["deploy", "rollback"]);
    schedules_become(&here, &json!([]));
    end_the_long_job(&here);
}

fn a_copy_leaves_no_schedule_of_a_release_that_it_rejects(on: StoreKind) {
    let (to, from) = (on.start(), StoreKind::Sqlite.start());
    let (target, source) = (machine(&to, ""), machine(&from, ""));
    deploy(&target, &[], &[]);
    deploy(
        &source,
        &[("schedules.toml", &schedules(&one_schedule()))],
        &[],
    );
    let mut declaring = runner(&source, &[]);
    schedules_become(&source, &json!(one_schedule()));
    assert!(declaring.stop().success());
    let copy = [
        "store",
        "copy",
        "--from",
        &from.url(),
        "--to",
        &to.url(),
        "--prefer",
        "target",
    ];
    fails(
        &target,
        &copy,
        1,
        "release list: the stores have different versions",
    );
    schedules_become(&target, &json!(one_schedule()));
    let _runner = runner(&target, &[]);
    schedules_become(&target, &json!([]));
}

fn a_raised_limit_is_no_longer_the_cause_on_a_full_runner(on: StoreKind) {
    let store = on.start_with_free_space();
    let here = machine(&store, "");
    deploy(&here, &[("nap.toml", b"[fleet]\nconcurrency = 1")], &[]);
    let _runner = runner(&here, &["--concurrency", "1"]);
    start_a_long_job(&here);
    here.ok(&["enqueue", "nap", r#"{"ms":1}"#]);
    let becomes = |cause| eventually(cause, || (causes(&here) == json!([cause])).then_some(()));
    becomes("fleet_limit");
    deploy(&here, &[("nap.toml", b"[fleet]\nconcurrency = 50")], &[]);
    becomes("full_runners");
    end_the_long_job(&here);
}

fn a_runner_needs_neither_the_modules_of_other_kinds_nor_candidates(on: StoreKind) {
    let store = on.start_with_free_space();
    let (with_secret, without) = (machine(&store, ""), machine(&store, CEILING));
    let secret = with_secret.dir.path().join("secret");
    fs::write(&secret, "whsec_dGhlIGtleSBvZiBsYXN0IHllYXI").unwrap();
    let secrets = format!("[secrets]\nkey = {{ file = '{}' }}", secret.display());
    configure(&with_secret, &format!("{secrets}\n{CEILING}"));
    let mut only_nap = runner(&without, &["--kinds", "nap"]);
    deploy(&with_secret, &[("pay.toml", WEBHOOK)], &[]);
    assert_eq!(causes(&without), json!([]));
    assert!(only_nap.stop().success());

    set(&with_secret, &[("nap.toml", WEBHOOK)]);
    with_secret.ok(&["deploy", "set", "--candidate"]);
    let late = runner(&without, &["--kinds", "nap", "--http", "127.0.0.1:0"]);
    logs(&late, "candidate nap.toml:4: webhook.secret", 1);
    let api = api_of(&late, &without);
    eventually("the runner is ready", || {
        (api.get("/readyz").status == 200).then_some(())
    });
    eventually("only the candidate is a problem", || {
        (causes(&without) == json!(["versions"])).then_some(())
    });
}

fn a_new_reporter_sends_a_recent_promotion_and_a_rollback_shows_in_the_canary(on: StoreKind) {
    let store = on.start();
    let here = machine(&store, "");
    let _runner = runner(&here, &["--alert-after", "off"]);
    deploy(&here, &[], &[]);
    deploy(&here, &[("nap.toml", b"timeout = '9s'")], &["--candidate"]);
    let canary = here.ok(&["handler", "canary", "nap", "promote"]);
    assert!(canary.contains("100 % of the jobs"), "{canary}");
    let web = MockHttpServer::start(|_| MockReply::status(200));
    let _watch = here.watch(&["--alert-after", "1s", "--alert-webhook", &web.url("/")]);
    eventually("the promotion is sent", || {
        web.requests()
            .iter()
            .any(|seen| text(&seen.body).contains("runs all jobs"))
            .then_some(())
    });
    here.ok(&["deploy", "rollback"]);
    let canary = here.ok(&["handler", "canary", "nap"]);
    assert!(canary.contains("but no runner serves it now"), "{canary}");
}
