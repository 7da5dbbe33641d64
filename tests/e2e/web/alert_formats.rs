//! Alerts arrive: each format at a mock of its receiver.

mod receivers;

use std::fs;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use hourhand_core::clock::monotonic;
use serde_json::{Value, json};

use self::receivers::{Mock, RECEIVERS, Receiver, SECRET};
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::servers::connect_proxy::ConnectProxy;
use hourhand_harness::servers::mock_http::{MockHttpServer, MockReply};
use hourhand_harness::test_store::StoreKind;

/// The name of the process that reports, with the markup of every chat program.
const NAME: &str = "<!channel> <users/all> <at user_id=\"all\"> @all [a](http://a.test) &#64;here";

fn flags<'a>(url: &'a str, format: &'a str, secret: Option<&'a str>) -> Vec<&'a str> {
    let secret = secret
        .into_iter()
        .flat_map(|secret| ["--alert-secret", secret]);
    ["--alert-webhook", url, "--alert-format", format]
        .into_iter()
        .chain(secret)
        .collect()
}

/// A directory whose processes have that name.
fn named(store: &str) -> Hourhand {
    let here = Hourhand::patient(store, &[]);
    fs::write(
        here.dir.path().join("hourhand.toml"),
        format!("name = '{NAME}'\n"),
    )
    .expect("a file");
    here
}

/// The exit code, the answer and stderr of `alerts test`. None of them has a secret.
#[track_caller]
fn test(here: &Hourhand, flags: &[&str]) -> (i32, Value, String) {
    let output = here.run(&[&["alerts", "test", "--json"], flags].concat());
    let (out, error) = (
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr),
    );
    assert!(!format!("{out}{error}").contains("s3cret"), "{out}{error}");
    (
        output.status.code().expect("a code"),
        serde_json::from_str(&out).unwrap_or_default(),
        error.into_owned(),
    )
}

#[test]
fn a_test_is_accepted_in_the_receiver_s_format_and_refused_in_others() {
    let here = named("sqlite://missing/store.db");
    for Receiver(format, path, secret, _, answers) in RECEIVERS {
        let mock = Mock::start(answers);
        let url = mock.web.url(path);
        let (code, answer, error) = test(&here, &flags(&url, format, secret));
        assert_eq!(
            (code, &answer["accepted"], &answer["format"], &*error),
            (0, &json!(true), &json!(format), ""),
            "{answer}"
        );
        let sent: Vec<Value> = mock.accepted().into_iter().map(|(_, body)| body).collect();
        assert!(
            sent[0].to_string().contains("this is a test"),
            "{format}: {sent:?}"
        );
        match format {
            "pagerduty" => {
                assert_eq!(
                    (&sent[1]["event_action"], &sent[1]["dedup_key"]),
                    (&json!("resolve"), &sent[0]["dedup_key"])
                );
            }
            "alertmanager" => {
                assert!(
                    sent[0][0]["startsAt"].as_str() < sent[0][0]["endsAt"].as_str(),
                    "it ends by itself"
                )
            }
            _ => {
                let text = sent[0].to_string().replace("http://adaptivecards.io", "");
                assert!(
                    text.contains("users/all")
                        && !["<", "@", "](", "://", "&"]
                            .iter()
                            .any(|markup| text.contains(markup)),
                    "{text}"
                );
            }
        }

        let (code, answer, error) = test(&here, &["--alert-webhook", &url]);
        assert_eq!(
            code,
            i32::from(!matches!(format, "slack" | "teams")),
            "{format}: {answer}"
        );
        assert_eq!(
            code == 1,
            error.contains(answer["error"].as_str().unwrap_or("no error")),
            "{error}"
        );
        let is_known_by_path = !matches!(format, "text" | "slack" | "google_chat" | "pagerduty");
        assert_eq!(
            error.contains(&format!("needed=\"{format}\"")),
            is_known_by_path,
            "{error}"
        );
        if secret.is_some() {
            let (code, answer, _) = test(&here, &flags(&url, format, Some("s3cret-wrong")));
            assert_eq!(
                (code, &answer["accepted"]),
                (1, &json!(false)),
                "{format}: {answer}"
            );
        }
        if format == "alertmanager" {
            let printed = here.ok(&[
                &["alerts", "test"],
                &flags(&url, format, Some("s3cret-bearer"))[..],
            ]
            .concat());
            assert_eq!(
                printed,
                "the webhook accepted a message in the format alertmanager, with status 200\n"
            );
        }
    }
}

#[test]
fn a_refusal_is_shown_without_secrets_and_wrong_settings_send_nothing() {
    let here = named("sqlite://missing/store.db");
    let reply = Arc::new(Mutex::new(MockReply::Close));
    let next = Arc::clone(&reply);
    let web = MockHttpServer::start(move |_| next.lock().expect("no panic").clone());
    let url = web.url("/T0/s3cret-path/sesame?key=s3cret%2Bquery");
    for (flags, why) in [
        (vec![], "alert_webhook is not set"),
        (
            flags(&url, "irc", None),
            "expected one of hourhand, text, slack",
        ),
        (
            flags(&url, "pagerduty", None),
            "needs the service's integration key",
        ),
        (
            flags(&url, "slack", Some(SECRET)),
            "has no secret beside its URL",
        ),
        (
            flags(&url, "alertmanager", Some("s3cret\nline")),
            "control characters",
        ),
    ] {
        let (code, _, error) = test(&here, &flags);
        assert!(code == 2 && error.contains(why), "{error}");
    }
    assert_eq!(web.connections(), 0);

    let quotes = format!(
        "no\n\u{1b}[2J \\/T0\\/s3cret-path, s3cret+query, s3cret%2Bquery or {SECRET}{}",
        "é".repeat(9_000)
    );
    for (format, status, text, why) in [
        ("hourhand", 200, r#"{"code": 200, "ok": true}"#, None),
        ("hourhand", 200, r#"{"code": 1, "msg": "success"}"#, None),
        ("text", 200, r#"{"code": 1000, "message": "Success"}"#, None),
        (
            "hourhand",
            404,
            "no hook sesame",
            Some("no hook (secret alert_webhook)"),
        ),
        ("hourhand", 200, "<p>Thank you</p>", None),
        (
            "hourhand",
            200,
            r#"{"ok": false}"#,
            Some("200 OK, but did not accept the message: {\"ok\": false}"),
        ),
        (
            "hourhand",
            200,
            "Microsoft Teams endpoint returned HTTP error 429",
            Some("HTTP error 429"),
        ),
        ("hourhand", 400, &quotes, Some("400 Bad Request: no [2J ")),
        ("alertmanager", 200, "<p>Log in</p>", Some("Log in")),
        ("dingtalk", 200, r#"{"errcode": "0"}"#, None),
        ("feishu", 200, "", Some("did not accept")),
        ("pagerduty", 200, "", Some("did not accept")),
    ] {
        *reply.lock().expect("no panic") = MockReply::Plain(status, Vec::new(), text.into());
        let (code, answer, _) = test(&here, &flags(&url, format, Some(SECRET)));
        let error = answer["error"].as_str().unwrap_or_default();
        assert_eq!(
            (code, &answer["status"]),
            (i32::from(why.is_some()), &json!(status)),
            "{answer}"
        );
        assert!(
            error.contains(why.unwrap_or_default()) && error.len() < 600,
            "{answer}"
        );
    }

    let echo =
        MockHttpServer::start(|seen| MockReply::Plain(400, Vec::new(), seen.target.clone().into()));
    let (_, answer, _) = test(&here, &flags(&echo.url("/?a"), "dingtalk", Some(SECRET)));
    assert_eq!(
        answer["answer"],
        "/?a&timestamp=(secret alert_secret)&sign=(secret alert_secret)"
    );

    let tunnel = ConnectProxy::to(web.port());
    let proxy = format!("http://{}", tunnel.address());
    let (code, answer, _) = test(
        &here,
        &[
            "--alert-webhook",
            "http://receiver.invalid/hook",
            "--proxy",
            &proxy,
        ],
    );
    assert_eq!(
        (code, tunnel.targets()),
        (0, vec!["receiver.invalid:80".to_owned()]),
        "{answer}"
    );
}

#[test]
fn an_alert_and_its_end_arrive_at_each_receiver_at_its_pace() {
    let store = StoreKind::Sqlite.start_with_free_space();
    let here = named(&store.url());
    here.ok(&["enqueue", "k", "--id", "late"]);
    let watch = |flags: Vec<&str>| here.watch(&[&["--alert-after", "1s"], &flags[..]].concat());
    let mocks = RECEIVERS.map(|Receiver(format, path, secret, _, answers)| {
        let mock = Mock::start(answers);
        (watch(flags(&mock.web.url(path), format, secret)), mock)
    });
    let calls = Arc::new(Mutex::new(Vec::new()));
    let kept = Arc::clone(&calls);
    let busy = MockHttpServer::start(move |_| {
        let mut calls = kept.lock().expect("no panic");
        calls.push(monotonic());
        if calls.len() > 1 {
            MockReply::status(200)
        } else {
            MockReply::Plain(
                429,
                vec![("Retry-After", "6".to_owned())],
                "slow down".into(),
            )
        }
    });
    let waiting = watch(flags(&busy.url("/"), "hourhand", None));

    for (Receiver(format, ..), (_, mock)) in RECEIVERS.iter().zip(&mocks) {
        let (urgent, next_step) = match *format {
            "pagerduty" | "alertmanager" => ("\"severity\":\"critical\"", "\"next_step\":\""),
            _ => ("Hourhand, urgent: ", "Next step: "),
        };
        let (_, firing) = mock.body_with(&[urgent, "no runner"]);
        assert!(firing.to_string().contains(next_step), "{firing}");
    }
    let [.., (_, pagerduty), (_, alertmanager)] = &mocks;
    alertmanager.web.wait_for_requests(3);
    busy.wait_for_requests(2);
    let calls = calls.lock().expect("no panic").clone();
    assert!(calls[1] - calls[0] >= Duration::from_secs(6));
    assert!(
        waiting.log().contains("429 Too Many Requests: slow down"),
        "{}",
        waiting.log()
    );

    here.ok(&["job", "cancel", "late"]);
    for (Receiver(format, _, _, seconds, _), (watch, mock)) in RECEIVERS.iter().zip(&mocks) {
        let (at, _) = mock.body_with(&[match *format {
            "pagerduty" => "\"resolve\"",
            "alertmanager" => "endsAt",
            _ => "Hourhand, over: ",
        }]);
        // A slow machine only makes a pause longer.
        assert!(
            at - mock.accepted()[0].0 >= Duration::from_secs(*seconds),
            "{format}"
        );
        assert!(
            !watch.log().contains("webhook is of") && !watch.log().contains("s3cret"),
            "{}",
            watch.log()
        );
    }
    pagerduty.body_with(&[
        &pagerduty.body_with(&["no_runner"]).1["dedup_key"].to_string(),
        "\"resolve\"",
    ]);
    alertmanager.body_with(&[
        &alertmanager.body_with(&["no_runner"]).1[0]["labels"].to_string(),
        "endsAt",
    ]);
}

#[test]
fn urgent_problems_page_beside_many_warnings_and_end_after_a_restart() {
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::patient(&store.url(), &["echo"]);
    let queues: Vec<String> = (0..12).map(|n| format!("q{n}")).collect();
    for queue in &queues {
        here.ok(&["queue", "pause", queue]);
    }
    let job = |queue| {
        format!(
            "{}\n",
            json!({"kind": "echo", "payload": 1, "queue": queue})
        )
    };
    fs::write(
        here.dir.path().join("jobs"),
        queues.iter().map(job).collect::<String>(),
    )
    .expect("a file");
    here.ok(&["enqueue", "--ndjson", "jobs"]);
    let schedules = here.dir.path().join("handlers/schedules.toml");
    fs::write(
        &schedules,
        "[n]\nkind = 'echo'\ncron = '0 3 * * *'\ntz = '<!channel> s3cret'\n",
    )
    .expect("a file");
    let hook = Mock::start(|_, _| MockReply::status(200));
    let url = hook.web.url("/");
    let args = ["--alert-after", "1s", "--alert-webhook", &url];
    let mut runner = here.runner(&args);
    let (_, shared) = hook.body_with(&["/more-queues", "\"urgent\":false"]);
    hook.body_with(&["/broken_schedule/n"]);

    here.ok(&["enqueue", "typo", "--queue", "orders", "--id", "late"]);
    hook.body_with(&["/overdue/orders", "\"urgent\":true"]);
    // One of those that share an alert becomes urgent.
    let words = shared["text"].as_str().expect("a text").split([' ', ',']);
    let member = words
        .rev()
        .find(|word| queues.iter().any(|queue| queue == word))
        .expect("a queue");
    here.ok(&["enqueue", "typo", "--queue", member, "--id", "later"]);
    hook.body_with(&[&format!("/overdue/{member}\""), "\"urgent\":true"]);

    runner.stop();
    let copy = here.run(&[
        "store",
        "copy",
        "--dry-run",
        "--from",
        &store.url(),
        "--to",
        "sqlite://new.db",
    ]);
    let notes = String::from_utf8_lossy(&copy.stderr);
    assert!(
        notes.contains("/overdue/orders is open, and the target won't end it"),
        "{notes}"
    );
    fs::remove_file(schedules).expect("removed");
    here.ok(&["job", "cancel", "late"]);
    let _runner = here.runner(&args);
    hook.body_with(&[
        "/overdue/orders",
        "resolved",
        "\"urgent\":true",
        "\"state\":\"late\"",
    ]);
    hook.body_with(&["/broken_schedule/n", "resolved"]);
    for (_, body) in hook.accepted() {
        assert!(!body.to_string().contains("s3cret"), "{body}");
        assert!(
            body["status"] == "firing" || body["queue"] != member,
            "it is still late: {body}"
        );
    }
}

#[test]
fn a_problem_that_becomes_urgent_is_a_new_incident() {
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::patient(&store.url(), &["echo"]);
    here.ok(&["queue", "pause", "q"]);
    let pager = Mock::start(receivers::pagerduty);
    here.ok(&["enqueue", "echo", "1", "--queue", "q"]);
    let url = pager.web.url("/v2/enqueue");
    let _runner = here.runner(
        &[
            &["--alert-after", "1s"],
            &flags(&url, "pagerduty", Some(SECRET))[..],
        ]
        .concat(),
    );
    let (_, paused) = pager.body_with(&["paused_queue", "\"severity\":\"warning\""]);
    here.ok(&["enqueue", "typo", "--queue", "q"]);
    here.ok(&["queue", "resume", "q"]);
    let (_, late) = pager.body_with(&["no_handler", "\"severity\":\"critical\""]);
    assert_eq!(
        late["payload"]["custom_details"]["key"],
        paused["payload"]["custom_details"]["key"]
    );
    assert_ne!(late["dedup_key"], paused["dedup_key"]);
    pager.body_with(&[&paused["dedup_key"].to_string(), "\"resolve\""]);
}
