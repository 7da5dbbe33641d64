//! Signed releases of handlers that the third release has deployed: they serve, roll back, and take further deploys.

use std::fs;

use serde_json::{Value, json};

use hourhand_harness::api::{ApiClient, api_of};
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::released::answers::assert_holds;
use hourhand_harness::released::{THIRD_RELEASES, name_of};
use hourhand_harness::test_store::{StoreKind, on_both_stores};
use hourhand_harness::waiting::eventually;

on_both_stores! {
    stored_releases_serve_roll_back_and_take_new_deploys
}

/// Fails unless a new job of each kind is run by this version.
#[track_caller]
fn assert_serves(here: &Hourhand, versions: &[(&str, &str)]) {
    for (kind, version) in versions {
        let id = here.json(&["enqueue", kind])["id"].clone();
        let job = here.job_in(id.as_str().expect("an id"), "completed");
        let result: Value =
            serde_json::from_str(job["result"].as_str().expect("a result")).expect("JSON");
        assert_eq!(result["rows"][0]["version"], *version, "{kind}");
    }
}

/// Sends the requests that `hourhand deploy --url` of the release has sent.
fn deploy_as_released(api: &ApiClient, sent: &Value) {
    let post = |path: &str, body: &Value| {
        let answer = api.post(path, &body.to_string());
        assert_eq!(answer.status, 200, "{path}: {}", answer.text);
        answer.json()
    };
    let path = format!("/v1/deploys/{}", sent["begin"]["id"]);
    post("/v1/deploys", &sent["begin"]);
    eventually("the deploy is done", || {
        let progress = post(&format!("{path}/advance"), &json!({"checked": false}));
        assert_ne!(progress["stage"], "failed", "{progress:#}");
        if progress["stage"] == "uploading" {
            for part in sent["parts"].as_array().expect("parts") {
                post(&format!("{path}/parts"), part);
            }
        }
        (progress["stage"] == "done").then_some(())
    });
}

fn stored_releases_serve_roll_back_and_take_new_deploys(on: StoreKind) {
    let stored = THIRD_RELEASES.store(on);
    let here = Hourhand::new(&stored.store.url(), &[]);
    let known = THIRD_RELEASES.json(&format!("{}.known.json", name_of(on)));
    let keys = json!([
        known["public_key"],
        here.json(&["deploy", "key", "new.pem"])["public_key"]
    ])
    .to_string();
    THIRD_RELEASES.copy(
        "hourhand.toml",
        &here.dir.path().join("hourhand.toml"),
        &[("@KEYS@", &keys)],
    );
    THIRD_RELEASES.copy("first", &here.dir.path().join("first"), &[]);
    fs::write(here.dir.path().join("shop.db"), "").expect("a database");
    THIRD_RELEASES.assert_answers(&here, name_of(on));

    let runner = here.spawn_logged(here.command(&["run", "--http", "127.0.0.1:0"]), |_| ());
    assert_eq!(here.job_in("waiting", "completed")["result"], "hello");
    eventually("the runner loads the candidate", || {
        (here.json(&["handler", "canary", "tried"])["runners_with_it"] == 1).then_some(())
    });
    assert_serves(
        &here,
        &[("greet", "two"), ("pinned", "one"), ("tried", "candidate")],
    );

    let deploy = |args: &[&str]| here.json(&[&["deploy"], args, &["--within", "2m"]].concat());
    assert_eq!(
        deploy(&["rollback"])["changes"]["candidates_ended"],
        json!(["tried"])
    );
    assert_holds(
        "rollback",
        &known["rollback"],
        &deploy(&["rollback", "--to", "1"]),
    );
    assert_serves(&here, &[("greet", "one"), ("tried", "stable")]);
    eventually("the schedule is that of the first release", || {
        (here.json(&["cron", "show", "greeting"])["cron"] == "2090-01-01 00:00").then_some(())
    });

    let token = known["token"].as_str().map(str::to_owned);
    deploy_as_released(
        &ApiClient {
            token,
            ..api_of(&runner, &here)
        },
        &known["deploy"],
    );
    assert_serves(&here, &[("greet", "by-http")]);
    deploy(&["first", "--sign", "new.pem"]);
    assert_serves(&here, &[("greet", "one")]);
}
