//! Runners with their own directories on one store: every place that shows runners shows where their versions differ.

use std::fs;

use hourhand_store::{RunnerInfo, SessionId};
use serde_json::{Value, json};

use super::deploy_fleet;
use crate::web::dashboard::Browser;
use hourhand_harness::api::dashboard_with_api;
use hourhand_harness::guests::guest;
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::servers::mock_http::{MockHttpServer, MockReply};
use hourhand_harness::test_store::{StoreKind, TestStore, on_one_store};
use hourhand_harness::waiting::eventually;
use hourhand_test_guests as guests;

on_one_store! {
    Redis:
        a_runner_that_got_half_of_a_new_module_is_named_everywhere;
}

/// Waits until the list of runners is as expected, and returns it.
#[track_caller]
fn listed(here: &Hourhand, what: &str, fits: impl Fn(&Value) -> bool) -> Value {
    eventually(what, || Some(here.json(&["runner", "list"])).filter(&fits))
}

fn sorts(list: &Value) -> Vec<&str> {
    let differences = list["differences"].as_array().expect("a list");
    differences
        .iter()
        .map(|one| one["what"].as_str().expect("a sort"))
        .collect()
}

/// The version of `charge` on the runner at this place in the list.
fn version(list: &Value, runner: usize) -> &str {
    list["items"][runner]["versions"]["charge"]["version"]
        .as_str()
        .unwrap_or_default()
}

fn findings(here: &Hourhand) -> Vec<Value> {
    let all = here.json(&["doctor"])["problems"]
        .as_array()
        .expect("a list")
        .clone();
    all.into_iter()
        .filter(|finding| finding["cause"] == "versions")
        .collect()
}

fn beat_without_report(store: &TestStore) {
    let info = json!({"name": "silent", "host": "h", "pid": 1, "version": "0.6.0", "started_ms": 1, "concurrency": 1,
        "running": 0, "held": 0, "kinds": ["charge"], "stopping": false});
    let info: RunnerInfo = serde_json::from_value(info).expect("a runner");
    let beat = async {
        store
            .open()
            .heartbeat(&SessionId("silent".into()), &info, None, 0, &[])
            .await
    };
    tokio::runtime::Runtime::new()
        .expect("a runtime")
        .block_on(beat)
        .expect("a pulse");
}

fn a_runner_that_got_half_of_a_new_module_is_named_everywhere(on: StoreKind) {
    let store = on.start();
    let [a, b, c] = [(); 3].map(|()| Hourhand::patient(&store.url(), &[]));
    let (first, module) = (
        fs::read(guest("command")).expect("a module"),
        deploy_fleet::module(&guests::echo(), "the next one", 0),
    );
    let put = |here: &Hourhand, bytes: &[u8]| {
        fs::write(here.dir.path().join("staged"), bytes).expect("written");
        fs::rename(
            here.dir.path().join("staged"),
            here.handlers().join("shop.wasm"),
        )
        .expect("renamed");
    };
    // With a new manifest, so that no runner waits for one to follow.
    let deploy = |here: &Hourhand, bytes: &[u8]| {
        put(here, bytes);
        here.manifest(
            "shop",
            &format!("kinds = ['charge', 'refund'] # {}\n", bytes.len()),
        );
    };
    let start = |here: &Hourhand, bytes: &[u8], args: &[&str]| {
        deploy(here, bytes);
        here.runner(&[args, &["--alert-after", "off"]].concat())
    };
    let _runners = [
        start(&a, &first, &["--name", "a"]),
        start(&b, &first, &["--name", "b"]),
    ];
    let list = listed(&a, "both serve", |list| {
        (0..2).all(|runner| !version(list, runner).is_empty())
    });
    assert_eq!(list["differences"], json!([]));
    let old = version(&list, 0);
    a.ok(&["enqueue", "charge", "--id", "x"]);
    assert!(
        old.starts_with(
            a.job_in("x", "completed")["handler"]
                .as_str()
                .expect("a hash")
        )
    );
    let web = MockHttpServer::start(|_| MockReply::status(200));
    let _watch = a.watch(&["--alert-after", "1s", "--alert-webhook", &web.url("/")]);
    let alerts = || -> Vec<Value> {
        let all = web
            .requests()
            .into_iter()
            .map(|seen| serde_json::from_slice(&seen.body).expect("JSON"));
        all.filter(|alert: &Value| alert["alert"] == "versions")
            .collect()
    };

    // A runner with a share may try a version.
    let _trying = start(&c, &module, &["--name", "c", "--share", "5"]);
    let list = listed(&a, "c tries a version", |list| sorts(list) == ["intended"]);
    let new = version(&list, 2);
    assert!(findings(&a).is_empty());

    put(&b, &module[..module.len() / 2]);
    deploy(&a, &module);
    let list = listed(&a, "b alone refuses it", |list| {
        version(list, 0) == new && list["items"][1]["refused"][0]["file"] == "shop.wasm"
    });
    assert_eq!(
        (sorts(&list), &list["items"][1]["broken"]),
        (vec!["versions"], &json!([])),
        "{list:#}"
    );
    let difference = &list["differences"][0];
    assert_eq!(difference["kinds"], json!(["charge", "refund"]));
    assert_eq!(difference["runners"], json!({old: ["b"], new: ["a", "c"]}));
    assert_eq!(
        list["items"][1]["versions"]["refund"],
        json!({"version": old, "source": "last"})
    );
    let parts = [
        "charge, refund are on different versions".to_owned(),
        format!("{old} (runner b)"),
        format!("{new} (runners a, c)"),
        "shop.wasm does not load on runner b: ".to_owned(),
    ];
    let names_it = |text: &str| parts.iter().all(|part| text.contains(part));
    for command in [&["runner", "list"][..], &["stats"], &["doctor"]] {
        let text = a.ok(command);
        assert!(names_it(&text), "{command:?}: {text}");
    }

    // This dashboard has no runner of its own.
    let (_dashboard, api) = dashboard_with_api(&a);
    let browser = Browser::sign_in(&api);
    for path in ["/", "/handlers"] {
        eventually(path, || names_it(&browser.get(path).text).then_some(()));
    }
    assert!(
        browser
            .get("/handlers")
            .text
            .contains(&format!("<code>{old}</code> on b"))
    );
    assert_eq!(
        api.get("/v1/runners").json()["differences"][0]["runners"],
        difference["runners"]
    );
    let metric = "hourhand_version_differences{what=\"versions\"} 1";
    eventually(metric, || {
        api.get("/metrics").text.contains(metric).then_some(())
    });
    let bound =
        Browser::sign_in(&api.with_token(&a, "team", &["--role", "read", "--queues", "own"]));
    assert!(
        !bound.get("/").text.contains("shop.wasm"),
        "a token for some queues sees no runner's name"
    );

    let firing = eventually("an alert", || {
        alerts()
            .into_iter()
            .find(|alert| names_it(alert["text"].as_str().expect("a text")))
    });
    assert_eq!(
        (&firing["status"], &firing["kind"]),
        (&json!("firing"), &json!("charge"))
    );
    deploy(&b, &module);
    listed(&a, "all agree", |list| {
        version(list, 1) == new && sorts(list).is_empty()
    });
    let end = eventually("its end", || {
        alerts()
            .into_iter()
            .find(|alert| alert["status"] == "resolved")
    });
    assert_eq!(end["key"], firing["key"]);

    // A rollback changes one machine, and names the others.
    let output = a.run(&["handler", "rollback", "charge"]);
    let said = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    assert!(
        said.contains(&format!("on {new} on runners b, c")),
        "{said}"
    );
    listed(&a, "a is back", |list| {
        version(list, 0) == old && sorts(list) == ["versions"]
    });

    eventually(
        "a runner without a report is not taken for the same",
        || {
            beat_without_report(&store);
            let list = a.json(&["runner", "list"]);
            assert_eq!(
                (&list["items"][3]["runner"], &list["items"][3]["versions"]),
                (&json!("silent"), &Value::Null)
            );
            (sorts(&list) == ["versions", "unknown"]).then_some(())
        },
    );
}
