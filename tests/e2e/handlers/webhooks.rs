//! Handlers that are a manifest with `[webhook]`: their requests, what each response does to a job, and their versions.

use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Barrier};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use hourhand_core::clock::monotonic;
use hourhand_handlers::{PAIRING_TIMEOUT, sha256_of};
use serde_json::{Value, json};

use super::scrubbing::Stored;
use crate::examples::webhook::{assert_verified, first_retry};
use hourhand_harness::calendar::yearly;
use hourhand_harness::guests::guest;
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::output::text;
use hourhand_harness::servers::cluster::Cluster;
use hourhand_harness::servers::mock_http::{MockHttpServer, MockReply, ReceivedRequest};
use hourhand_harness::test_store::{StoreKind, on_both_stores};
use hourhand_harness::waiting::eventually;

mod application;
mod attempts;
mod deadlines;
mod failures;
mod origins;
mod patterns;

const SECRETS: [(&str, &str); 4] = [
    ("key", "whsec_+/8gYSBrZXkgdGhhdCBib3RoIHNpZGVzIGtub3cgISE="),
    ("old", "whsec_dGhlIGtleSBvZiBsYXN0IHllYXI"),
    ("token", "the-token-of-a-gateway"),
    ("short", "whsec_aHVzaA=="),
];

on_both_stores! {
    a_job_keeps_its_webhook_id_and_no_other_job_has_it
}

/// Writes the settings: all secrets, and this text.
fn settings(here: &Hourhand, more: &str) {
    let mut text = format!("{more}\n[secrets]\n");
    for (name, value) in SECRETS {
        let file = here.dir.path().join(name);
        // An editor may leave a space after a webhook's secret.
        let end = if name == "old" { " \n" } else { "" };
        fs::write(&file, format!("{value}{end}")).unwrap();
        text += &format!("{name} = {{ file = '{}' }}\n", file.display());
    }
    fs::write(here.dir.path().join("hourhand.toml"), text).unwrap();
}

/// Moves a file in. It is old, so a runner reads it at once. Returns its hash.
fn put(here: &Hourhand, name: &str, bytes: impl AsRef<[u8]>) -> String {
    here.install_backdated(name, &bytes);
    sha256_of(bytes.as_ref())
}

fn table(url: &str) -> String {
    format!("[webhook]\nurl = '{url}'\nsecret = 'key'\nrequire_outcome = false\n")
}

fn table_requiring_outcome(url: &str) -> String {
    format!("[webhook]\nurl = '{url}'\nsecret = 'key'\nrequire_outcome = true\n")
}

fn job_of(seen: &ReceivedRequest) -> Value {
    serde_json::from_slice(&seen.body).unwrap()
}

#[test]
fn the_request_is_signed_and_the_response_decides() {
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let wait = |status, value: &str| {
        let date = ("Date", "Sun, 06 Nov 1994 08:00:00 GMT".to_owned());
        MockReply::Plain(
            status,
            vec![("Retry-After", value.to_owned()), date],
            Vec::new(),
        )
    };
    // More requests than guest threads must wait at once, or none gets its response.
    let slow = (hourhand_sandbox::SandboxConfig::default().cores + 1).min(64);
    let together = Barrier::new(slow);
    let web = MockHttpServer::start(move |seen| match job_of(seen)["id"].as_str().unwrap() {
        id if id.starts_with("slow") => {
            together.wait();
            MockReply::status(204)
        }
        "large" => MockReply::text("x".repeat(2_000)),
        "cut" => MockReply::Raw(b"HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\nabc".to_vec()),
        "stalls" => MockReply::Stall(b"HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\nabc".to_vec()),
        "silent" => MockReply::Stall(Vec::new()),
        "closes" => MockReply::Close,
        "soon" => wait(429, "0"),
        "later" => wait(503, "1800"),
        "date" => wait(503, "Sun, 06 Nov 1994 08:40:00 GMT"),
        "never" => wait(429, "18446744073709551615"),
        "beyond" => wait(429, "18446744073709551616000"),
        "fraction" => wait(503, "1199.2"),
        "nonsense" => wait(429, "-1"),
        id => match id.parse() {
            Ok(status) => {
                let body = format!("no\n  {} {} {}", SECRETS[2].1, seen.target, "y".repeat(900));
                MockReply::Plain(
                    status,
                    vec![("Location", "/moved".to_owned())],
                    body.into_bytes(),
                )
            }
            Err(_) => MockReply::text(r#"{"closed": true}"#),
        },
    });
    settings(&here, "");
    let manifest = format!(
        "output = '1KiB'\nrecord = 'all'\nrecord_without = ['/pin']\nretry = {{ base = '10m', jitter = 0 }}\n\
         [webhook]\nrequire_outcome = false\nurl = '{}'\nsecret = ['old', 'key']\nparallel = 128\nheaders = {{ X-Tenant = 'shop' }}\n\
         [allow.secrets]\ntoken = {{ to = '{}', header = 'authorization', format = 'Bearer {{}}' }}\n",
        web.url("/jobs?v=2&code=hush-hush-hush-hush"),
        web.url("")
    );
    put(&here, "hook.toml", manifest);
    let _runner = here.runner(&[]);

    let retried = [301, 302, 307, 308, 401, 403, 404, 408, 425, 429, 500, 503]
        .map(|status| status.to_string());
    let dead = ["400", "409", "410", "422"];
    let minutes = [
        ("soon", 10),
        ("later", 30),
        ("date", 40),
        ("never", 130),
        ("beyond", 130),
        ("fraction", 20),
        ("nonsense", 10),
        ("closes", 10),
    ];
    let ids = retried
        .iter()
        .map(String::as_str)
        .chain(dead)
        .chain(minutes.map(|(id, _)| id));
    let mut jobs: Vec<Value> = ids
        .chain(["large", "cut"])
        .map(|id| json!({"kind": "hook", "id": id}))
        .collect();
    // Long enough that the server has done its part before the timeout.
    jobs.extend(["silent", "stalls"].map(|id| json!({"kind": "hook", "id": id, "timeout": "15s"})));
    jobs.extend((0..slow).map(|n| json!({"kind": "hook", "id": format!("slow{n}")})));
    jobs.push(json!({"kind": "hook", "id": "bytes", "payload_base64": "/wA="}));
    let (id, payload) = (
        "é. \"7\"",
        " {\"n\": 1.10,  \"big\": 12345678901234567890123, \"pin\": 987615243}\n",
    );
    let trace = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
    jobs.push(json!({
        "kind": "hook", "id": id, "queue": "q", "meta": {"a": "b"}, "traceparent": trace,
        "payload_base64": BASE64_STANDARD.encode(payload),
    }));
    fs::write(here.dir.path().join("jobs.json"), json!(jobs).to_string()).unwrap();
    here.ok(&["enqueue", "--ndjson", "jobs.json"]);

    assert_eq!(
        here.job_in(id, "completed")["result"],
        r#"{"closed": true}"#
    );
    let sent = |id: &str| {
        web.requests()
            .into_iter()
            .find(|seen| job_of(seen)["id"] == id)
            .unwrap()
    };
    let (seen, job) = (sent(id), job_of(&sent(id)));
    assert!(
        text(&seen.body).ends_with(&format!(",\"payload\":{payload}}}")),
        "{job}"
    );
    let fields = ["kind", "queue", "attempt", "max_attempts", "meta"].map(|key| job[key].clone());
    assert_eq!(json!(fields), json!(["hook", "q", 1, 5, {"a": "b"}]));
    assert_eq!(job["enqueued_at"], here.job(id)["enqueued_at"]);
    let headers =
        ["content-type", "traceparent", "x-tenant", "authorization"].map(|name| seen.header(name));
    assert_eq!(
        headers,
        [
            "application/json",
            trace,
            "shop",
            "Bearer the-token-of-a-gateway"
        ]
        .map(Some)
    );

    for status in &retried {
        let (message, seconds) = first_retry(&here, status);
        assert!(
            message.starts_with(&format!("POST {}: status {status}", web.url("/jobs"))),
            "{message}"
        );
        assert_eq!(seconds, 600);
    }
    for status in dead {
        let job = here.job_in(status, "dead");
        let message = job["error"]["message"].as_str().unwrap();
        assert!(
            message.contains(&format!(
                "{status}: no (secret token) /jobs?v=2&code=(secret webhook.url) yyy"
            )) && message.len() < 700,
            "{message}"
        );
    }
    for (id, minutes) in minutes.into_iter().chain([("silent", 10)]) {
        assert_eq!(first_retry(&here, id).1, minutes * 60, "{id}");
    }
    assert_eq!(here.job("silent")["error"]["reason"], "timeout");
    for id in ["large", "cut", "stalls"] {
        assert_eq!(here.job_in(id, "completed")["result"], Value::Null);
        assert!(
            here.job(id)["result_not_kept"]
                .to_string()
                .contains("is not kept as the result"),
            "{id}"
        );
        assert!(
            here.ok(&["job", "logs", id])
                .contains("is not kept as the result"),
            "{id}"
        );
    }
    here.job_in("slow0", "completed");
    here.job_in("bytes", "completed");
    let (bytes, empty) = (job_of(&sent("bytes")), job_of(&sent("cut")));
    assert_eq!(
        (&bytes["payload_base64"], bytes.get("payload")),
        (&json!("/wA="), None)
    );
    assert_eq!(empty.get("payload"), Some(&Value::Null));

    let all = web.requests();
    assert!(
        all.iter().all(
            |seen| seen.method == "POST" && seen.target == "/jobs?v=2&code=hush-hush-hush-hush"
        )
    );
    // The library reads the file `key`. Either secret verifies each request.
    assert_verified(&here, &all);
    for id in [id, "date", "large", "422", "silent"] {
        let replay = here.json(&["job", "replay", id]);
        assert!(
            replay["same"] == true && !replay.to_string().contains("hush-hush"),
            "{id}: {replay}"
        );
    }
    fs::write(here.dir.path().join("key"), SECRETS[1].1).unwrap();
    assert_verified(&here, &all);
    let journal = Stored::open(&store).journal("q", id);
    assert!(
        journal.contains("webhook-id") && !journal.contains("webhook-signature"),
        "{journal}"
    );
    assert!(!journal.contains("987615243"), "{journal}");
    assert!(
        journal.contains("/jobs?v=2&code=(secret webhook.url)") && !journal.contains("hush-hush"),
        "{journal}"
    );
    let sent_once = |id: &str| {
        web.requests()
            .iter()
            .filter(|seen| job_of(seen)["id"] == id)
            .count()
            == 1
    };
    assert!(
        [id, "date", "large", "422"].into_iter().all(sent_once),
        "a replay sends nothing"
    );
}

fn a_job_keeps_its_webhook_id_and_no_other_job_has_it(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &[]);
    check_webhook_ids(here);
}

#[test]
fn webhook_ids_follow_the_same_rules_outside_shard_0() {
    let cluster = Cluster::start();
    let here = Hourhand::patient(&cluster.url(), &[]);
    // The queue `hook` is then in shard 1.
    here.ok(&["shards", "set", "2"]);
    check_webhook_ids(here);
}

fn check_webhook_ids(here: Hourhand) {
    let is_down = Arc::new(AtomicBool::new(false));
    let down = Arc::clone(&is_down);
    let web = MockHttpServer::start(move |seen| match job_of(seen) {
        _ if down.load(Ordering::SeqCst) => MockReply::status(503),
        job if job["payload"] == "bad" => MockReply::status(422),
        job if job["payload"] == "long" => {
            MockReply::status(if job["attempt"] == 30 { 204 } else { 503 })
        }
        job => MockReply::status(if job["attempt"] == 1 { 503 } else { 204 }),
    });
    settings(&here, "");
    put(
        &here,
        "hook.toml",
        format!(
            "retry = {{ base = '1ms', max = '1ms', attempts = 30 }}\n{}",
            table(&web.url("/"))
        ),
    );
    let _runner = here.runner(&[]);
    // The one id of all requests that this command leads to.
    let id_after = |args: &[&str], queue: &str, state: &str| {
        let before = web.requests().len();
        here.ok(args);
        eventually(state, || {
            (here.json(&["job", "show", "j", "--queue", queue])["state"] == state).then_some(())
        });
        let seen = web.requests().split_off(before);
        let id = seen[0].header("webhook-id").unwrap().to_owned();
        assert!(
            seen.iter()
                .all(|seen| seen.header("webhook-id") == Some(&id)),
            "{seen:?}"
        );
        assert_eq!(seen.len(), if state == "dead" { 1 } else { 2 });
        id
    };
    let retry = ["job", "retry", "--again", "j", "--queue", "hook"];
    let again = |payload| {
        [
            "enqueue",
            "hook",
            payload,
            "--id",
            "j",
            "--on-conflict",
            "replace",
        ]
    };
    let mut ids = vec![
        id_after(&again("1"), "hook", "completed"),
        id_after(&retry, "hook", "completed"),
        id_after(&retry, "hook", "completed"),
        id_after(&again("1"), "hook", "completed"),
        id_after(
            &["job", "edit", "j", "2", "--retry", "--again"],
            "hook",
            "completed",
        ),
        id_after(
            &["enqueue", "hook", "1", "--id", "j", "--queue", "other"],
            "other",
            "completed",
        ),
        id_after(&again("\"bad\""), "hook", "dead"),
    ];
    assert_eq!(ids[6], id_after(&retry, "hook", "dead"));
    let all = ids.clone();
    ids.sort();
    ids.dedup();
    assert_eq!(ids.len(), all.len(), "{all:?}");

    // The one id of 30 attempts, in which the history drops the end of the life before.
    let id_of_30 = |args: &[&str], state: &str| {
        let before = web.requests().len();
        here.ok(args);
        eventually(state, || {
            (here.json(&["job", "show", "j", "--queue", "hook"])["state"] == state).then_some(())
        });
        let seen = web.requests().split_off(before);
        assert!(
            seen.iter().all(|seen| job_of(seen)["meta"] == json!({})),
            "the handler sees no facts"
        );
        let ids = Vec::from_iter(
            seen.iter()
                .map(|seen| seen.header("webhook-id").unwrap().to_owned()),
        );
        assert_eq!(ids, vec![ids[0].clone(); 30]);
        ids[0].clone()
    };
    let first = id_of_30(&again("\"long\""), "completed");
    let second = id_of_30(&retry, "completed");
    is_down.store(true, Ordering::SeqCst);
    let third = id_of_30(&retry, "dead");
    assert!(
        first != second && first != third && second != third,
        "{first} {second} {third}"
    );
    assert_eq!(
        id_of_30(&retry, "dead"),
        third,
        "a dead letter keeps the id of its last life"
    );
    let never_completed = id_of_30(&again("\"long\""), "dead");
    assert_eq!(id_of_30(&retry, "dead"), never_completed);
    assert_eq!(
        here.json(&["job", "show", "j", "--queue", "hook"])["meta"],
        json!({})
    );
}

#[test]
fn versions_are_replaced_and_rolled_back_also_between_a_module_and_a_webhook() {
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let web = MockHttpServer::start(|seen| MockReply::text(&seen.target[1..]));
    let deploy =
        |name: &str, version: &str| put(&here, name, table(&web.url(&format!("/{version}"))));
    settings(&here, "");
    put(
        &here,
        "echo.toml",
        table(&web.url("/0")).replace("'key'", "'lost'"),
    );
    put(&here, "stray.toml", "[allow.secrets]\nwebhook = 'read'");
    put(
        &here,
        "stray_key.toml",
        "webhook = 'https://chat.example'\ntext = '''\n[webhook]\n'''",
    );
    put(
        &here,
        "schedules.toml",
        format!("[webhook]\nkind = 'echo'\ncron = '{}'\n", yearly()),
    );
    here.ok(&["enqueue", "echo", "--id", "early"]);
    let runner = here.runner(&[]);
    let logs = |text: &str| eventually(text, || runner.log().contains(text).then_some(()));
    // The module `echo` returns this payload.
    let version = || here.json(&["enqueue", "echo", "module", "--wait"])["result"].clone();
    let serves = |wanted: &str| eventually(wanted, || (version() == wanted).then_some(()));
    let succeeds =
        |args: &[&str]| eventually(args[1], || here.run(args).status.success().then_some(()));

    logs("got lost");
    let listed = text(&here.run(&["handler", "list"]).stdout);
    assert!(
        listed.contains("got lost") && !listed.contains("stray") && !listed.contains("schedules"),
        "{listed}"
    );
    let one = deploy("echo.toml", "1");
    assert_eq!(here.job_in("early", "completed")["attempt"], 1);
    // Written in place, it is loaded, but waits for its rest.
    let part = table(&web.url("/2"));
    let rest = format!("{part}[retry]\nattempts = 7\n");
    let written = monotonic();
    fs::write(here.handlers().join("echo.toml"), &part).unwrap();
    logs(&sha256_of(part.as_bytes())[..12]);
    assert!(version() == "1" || monotonic() - written >= PAIRING_TIMEOUT);
    put(&here, "echo.toml", rest);
    serves("2");
    let keeps_serving = |error: &str| {
        let listed = here.json(&["handler", "list"]);
        let listed = listed["items"].as_array().unwrap();
        assert_eq!(
            listed.iter().map(|it| &it["status"]).collect::<Vec<_>>(),
            ["active", "broken"],
            "{listed:?}"
        );
        assert!(
            listed[1]["error"].as_str().unwrap().contains(error),
            "{listed:?}"
        );
        assert_eq!(version(), "2");
    };
    for (typo, error) in [
        ("[webhook]\nurl = '", "echo.toml:2: not valid TOML"),
        ("[webhook", "echo.toml:1: not valid TOML"),
        ("[webhok]", "webhok: unknown key"),
        ("", "echo.toml has no table [webhook]"),
    ] {
        put(&here, "echo.toml", typo);
        logs(error);
        keeps_serving(error);
    }
    drop(runner);
    fs::remove_file(here.handlers().join("echo.toml")).unwrap();
    std::os::unix::fs::symlink("nowhere", here.handlers().join("echo.toml")).unwrap();
    let runner = here.runner(&[]);
    let logs = |text: &str| eventually(text, || runner.log().contains(text).then_some(()));
    keeps_serving("it is a link to a missing file");
    put(&here, "echo.toml", "[webhok]");
    assert!(
        here.ok(&["handler", "versions", "echo"])
            .contains(&one[..12])
    );
    // A pin without copies, as if written by hand.
    put(&here, "echo.pin", &one);
    serves("1");
    here.ok(&["handler", "unpin", "echo"]);

    put(&here, "echo.wasm", fs::read(guest("echo")).unwrap());
    deploy("echo.toml", "3");
    logs("echo.toml has [webhook], and there is also the module echo.wasm");
    put(&here, "echo.toml", "timeout = '9s'");
    serves("module");
    succeeds(&["handler", "rollback", "echo", "--to", &one]);
    serves("1");
    here.ok(&["handler", "unpin", "echo"]);
    deploy("echo.toml", "4");
    fs::remove_file(here.handlers().join("echo.wasm")).unwrap();
    serves("4");

    assert!(
        text(&here.run(&["handler", "canary", "echo", "--shadow"]).stderr)
            .contains("echo.next.toml")
    );
    put(&here, "echo.next.toml", "timeout = '9s'");
    logs("echo.next.toml has no table [webhook]");
    deploy("echo.next.toml", "5");
    succeeds(&["handler", "canary", "echo", "--shadow"]);
    eventually("the shadow differs", || {
        assert_eq!(version(), "4");
        (here.json(&["handler", "canary", "echo"])["shadow"]["different"].as_u64()? > 0)
            .then_some(())
    });
    assert!(
        web.requests().iter().all(|seen| seen.target != "/5"),
        "a shadow sends nothing"
    );
    here.ok(&["handler", "canary", "echo", "--percent", "100"]);
    serves("5");
    assert_eq!(
        here.json(&["handler", "run", "handlers/echo.next.toml"])["result"],
        "5"
    );
}

#[test]
fn check_reports_invalid_webhooks_and_operator_limits_apply() {
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::new(&store.url(), &[]);
    let web = MockHttpServer::start(|_| MockReply::text("done"));
    let good = table(&web.url("/"));
    let said = |args: &[&str]| {
        let output = here.run(args);
        (
            output.status.code().unwrap(),
            text(&output.stdout) + &text(&output.stderr),
        )
    };
    let with_secret = |secret| good.replace("'key'", secret);
    for (ceiling, manifest, expected) in [
        ("", "timeout = '1s'".to_owned(), "it has no table [webhook]"),
        (
            "",
            "webhook = {}".to_owned(),
            "got no url and no secret. If the file is no handler",
        ),
        ("", table("shop/jobs"), "webhook.url: expected a URL"),
        (
            "",
            table("http://ada:hunter2@localhost/"),
            "put credentials into a header",
        ),
        ("", table("https://*.localhost/"), "its host is one name"),
        (
            "",
            with_secret("{ env = 'KEY' }"),
            "the name of a secret that hourhand.toml defines",
        ),
        ("", with_secret("'whsec_hunter2'"), "got a secret itself"),
        (
            "",
            format!("kinds = ['*']\n{good}"),
            "a pattern that ends with .*",
        ),
        (
            "",
            format!("{good}parallel = 0"),
            "webhook.parallel: expected",
        ),
        (
            "",
            "[webhook]\nrequire_outcome = false\nurl = { env = 'APP' }\nsecret = 'key'".to_owned(),
            "[ceiling] env in hourhand.toml lists, got APP",
        ),
        ("", with_secret("[]"), "expected 1 to 4 secrets"),
        ("", with_secret("'token'"), "got a secret without whsec_"),
        ("", with_secret("'short'"), "got a shorter key"),
        (
            "",
            format!("{good}headers = {{ Webhook-Id = 'a' }}"),
            "which the runner sets",
        ),
        (
            "",
            format!("{good}headers = {{ a = \"b\\nc\" }}"),
            "expected printable ASCII",
        ),
        (
            "",
            format!("{good}[allow]\nstate = true"),
            "allow.state: remove it",
        ),
        (
            "",
            format!("{good}[allow]\nsecrets = ['token']"),
            "no code that reads a secret",
        ),
        (
            "ceiling.allow.http = []",
            good.clone(),
            "is not allowed by [ceiling.allow] http",
        ),
        (
            "ceiling.allow.secrets = ['old']",
            good.clone(),
            "key is not allowed by [ceiling.allow] secrets",
        ),
    ] {
        settings(&here, ceiling);
        here.manifest("hook", &manifest);
        let (code, said) = said(&["handler", "check", "handlers/hook.toml"]);
        assert!(
            code == 2 && said.contains(expected) && !said.contains("hunter2"),
            "{manifest}: {said}"
        );
    }
    settings(&here, "");
    here.manifest("hook", &with_secret("'short'"));
    assert!(said(&["handler", "list"]).1.contains("got a shorter key"));
    here.manifest("hook", &good);
    let run = ["handler", "run", "handlers/hook.toml"];
    for ceiling in [
        "ceiling.private = []",
        "ceiling.allow.http = ['http://*:*']",
    ] {
        settings(&here, ceiling);
        for args in [run, ["handler", "check", run[2]]] {
            assert!(
                said(&args).1.contains("127.0.0.1 is not public"),
                "{ceiling}"
            );
        }
    }
    assert_eq!(web.connections(), 0);
    settings(&here, "");
    assert!(here.ok(&run).contains("done"));
    fs::remove_file(here.dir.path().join("key")).unwrap();
    let checked = here.json(&["handler", "check", "handlers/hook.toml"]);
    assert_eq!(
        (&checked["form"], &checked["kinds"]),
        (&json!("webhook"), &json!(["hook"]))
    );
    assert!(
        checked["notes"][0]
            .as_str()
            .unwrap()
            .contains("without the secret key"),
        "{checked}"
    );

    here.ok(&["handler", "new", "order.close", "--lang", "webhook"]);
    let mut test = here.command(&["handler", "test"]);
    let tested = test
        .current_dir(here.dir.path().join("order.close"))
        .env("HOURHAND_WEBHOOK_SECRET", SECRETS[0].1);
    let tested = tested.output().unwrap();
    assert!(tested.status.success(), "{tested:?}");
}
