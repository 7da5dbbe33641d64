//! Broken schedules in every view, and the forms for jobs and schedules.

use std::fs;

use hourhand_core::names::Name;
use hourhand_store::{ScheduleChange, ScheduleContent};
use serde_json::{Value, json};
use url::form_urlencoded::Serializer;

use super::dashboard::Browser;
use hourhand_core::clock::wall_ms;
use hourhand_harness::api::{ApiResponse, runner_with_api};
use hourhand_harness::calendar::yearly;
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::test_store::{SqliteFile, StoreKind, TestStore, on_one_store};
use hourhand_harness::waiting::eventually;
use hourhand_util::units::rfc3339;

on_one_store! {
    Redis:
        broken_schedules_show_with_their_errors;
    Sqlite:
        forms_enqueue_once_and_replace_no_schedule;
}

fn has(answer: &ApiResponse, status: u16, parts: &[&str]) {
    assert_eq!(answer.status, status, "{answer:?}");
    for part in parts {
        assert!(
            answer.text.contains(part),
            "{part:?} is missing in {}",
            answer.text
        );
    }
}

/// Changes the text of a stored schedule, and makes it overdue.
fn damage(store: &TestStore, name: &str, from: &str, to: &str) {
    let (store, name) = (store.open(), Name::new(name).expect("a name"));
    tokio::runtime::Runtime::new()
        .expect("a runtime")
        .block_on(async {
            let stored = store
                .schedules_named(&[name])
                .await
                .expect("read")
                .remove(0);
            let text = ScheduleContent {
                wake_ms: Some(1),
                record: stored.record.replace(from, to),
            };
            store
                .change_schedules(&[ScheduleChange::new(stored.name, stored.version, Some(text))])
                .await
                .expect("write");
        });
}

fn broken_schedules_show_with_their_errors(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["nap"]);
    let write = |text: &str| {
        fs::write(here.handlers().join("schedules.toml"), text).expect("write the file")
    };
    let nightly = "[nightly]\ncron = '30 2 * * *'\nkind = 'own'\ntz = 'Europe/Berlin'\n";
    let invoices = "[invoices]\ncron = '@daily'\ntz = 'Europe/Berln'\n";
    write(&format!(
        "{nightly}{invoices}[past]\ncron = '2020-01-01 10:00'\n"
    ));
    let checked = here.run(&["cron", "check", "--json"]);
    let said = String::from_utf8_lossy(&checked.stderr);
    assert_eq!(checked.status.code(), Some(2), "{said}");
    for part in [
        "warning: nightly: there is no 02:30",
        "would never fire",
        "schedules.toml:7: invoices.tz",
    ] {
        assert!(said.contains(part), "{part}: {said}");
    }
    let checked: Value = serde_json::from_slice(&checked.stdout).expect("JSON");
    assert_eq!(
        (&checked["ok"], &checked["items"][0]["words"]),
        (&json!(false), &json!("at 02:30"))
    );

    here.ok(&[
        "cron",
        "add",
        "long",
        "@every 1s",
        "nap",
        r#"{"ms": 612345789}"#,
        "--overlap",
        "skip",
    ]);
    here.ok(&[
        "cron",
        "add",
        "held",
        "* * * * * *",
        "own",
        "--overlap",
        "skip",
    ]);
    for name in ["garbled", "mars"] {
        here.ok(&["cron", "add", name, yearly(), "own"]);
    }
    damage(&store, "garbled", "{", "[");
    damage(&store, "mars", "\"UTC\"", "\"Mars/Base\"");
    let (_runner, api) = runner_with_api(&here, &["--name", "web-1"]);
    let become_broken = |wanted: Value| {
        eventually(&format!("these are broken: {wanted}"), || {
            let list = api.get("/v1/schedules").json();
            let short = |it: &Value| json!([it["name"], it["runner"], it["fires"]]);
            let broken: Value = list["broken"].as_array()?.iter().map(short).collect();
            let has_nightly = list["items"]
                .as_array()?
                .iter()
                .any(|it| it["name"] == "nightly");
            (broken == wanted && has_nightly).then_some(())
        });
    };
    become_broken(json!([
        ["garbled", null, false],
        ["invoices", "web-1", false],
        ["mars", null, false]
    ]));
    eventually("each is a problem", || {
        let problems = here.json(&["stats"])["problems"].to_string();
        ["garbled", "invoices", "mars"]
            .iter()
            .all(|name| problems.contains(name))
            .then_some(())
    });
    let admin = Browser::sign_in(&api);
    let rejected = "is rejected by runner web-1, and it does not fire";
    has(
        &admin.get("/schedules"),
        200,
        &[
            rejected,
            "Europe/Berln",
            "Mars/Base",
            "garbled cannot be read",
        ],
    );
    let listed = admin.get("/schedules");
    has(&listed, 200, &["every day at 02:30"]);
    // In the night in which summer time begins, it fires at 03:00.
    let next_times = [" 02:30:00 +0", " 03:00:00 +02"];
    assert!(
        next_times.iter().any(|time| listed.text.contains(time)),
        "{listed:?}"
    );
    has(
        &admin.get("/schedule?name=invoices"),
        200,
        &[rejected, "Europe/Berln"],
    );
    has(&api.get("/v1/schedules/invoices"), 404, &[rejected]);
    assert!(
        !admin
            .get("/schedule?name=mars")
            .text
            .contains("value=\"trigger\"")
    );
    assert!(
        here.ok(&["cron", "list"])
            .contains(&format!("error: invoices {rejected}: schedules.toml:7"))
    );
    let shown = here.run(&["cron", "show", "invoices"]);
    assert!(
        shown.status.code() == Some(3) && String::from_utf8_lossy(&shown.stderr).contains(rejected)
    );

    // A bound token sees only the errors of its own stored schedules.
    let bound = api.with_token(&here, "own", &["--role", "read", "--queues", "own"]);
    let pages = [
        "/schedules",
        "/schedule?name=invoices",
        "/schedule?name=long",
    ];
    let seen = pages
        .map(|path| Browser::sign_in(&bound).get(path).text)
        .concat()
        + &bound.get("/v1/schedules").text
        + &bound.get("/v1/schedules/invoices").text;
    assert!(seen.contains("Mars/Base"), "{seen}");
    assert!(
        ["Berln", "web-1", "garbled", "612345789"]
            .iter()
            .all(|hidden| !seen.contains(hidden)),
        "{seen}"
    );

    for name in ["garbled", "mars"] {
        here.ok(&["cron", "remove", name]);
    }
    write(&nightly.replace("30 2", "30 25"));
    become_broken(json!([["nightly", "web-1", true]]));
    assert!(
        here.ok(&["cron", "show", "nightly"])
            .contains("its earlier version still fires")
    );
    write("[nightly");
    become_broken(json!([["schedules.toml", "web-1", true]]));
    has(
        &admin.get("/schedule?name=nightly"),
        200,
        &["not valid TOML", "of its schedules still fire"],
    );
    assert_eq!(here.json(&["cron", "show", "long"])["broken"], json!([]));
    write(nightly);
    become_broken(json!([]));
    assert_eq!(here.json(&["cron", "check"])["ok"], json!(true));

    // The first job of `long` never ends, and no job of `held` starts.
    for name in ["long", "held"] {
        eventually("times are left out", || {
            (api.get(&format!("/v1/schedules/{name}")).json()["left_out"].as_u64() >= Some(2))
                .then_some(())
        });
        has(
            &admin.get(&format!("/schedule?name={name}")),
            200,
            &["times left out", &format!("id={name}%40")],
        );
    }
    assert_eq!(
        here.json(&["cron", "show", "nightly"])["left_out"],
        json!(0)
    );
    assert!(here.ok(&["cron", "list"]).contains("times left out"));
    has(
        &admin.get("/schedules"),
        200,
        &["times left out", ">started</a>"],
    );
}

/// Sends the form of a page. A field hides a later one of the same name.
fn send(browser: &Browser, page: &str, path: &str, fields: &[(&str, &str)]) -> ApiResponse {
    browser.submit_from(
        page,
        path,
        &Serializer::new(String::new()).extend_pairs(fields).finish(),
        &["once"],
    )
}

fn led_to(answer: &ApiResponse) -> String {
    assert_eq!(answer.status, 303, "{answer:?}");
    answer
        .head
        .lines()
        .find_map(|line| line.strip_prefix("location: ."))
        .expect("a location")
        .to_owned()
}

fn is_wrong(answer: &ApiResponse, status: u16, field: &str, error: &str) {
    let beside = answer
        .text
        .split(&format!("id=\"{field}-hint\">"))
        .nth(1)
        .and_then(|rest| rest.split("</p>").next());
    let is_beside =
        beside.is_some_and(|it| it.starts_with("<p class=\"bad\"") && it.contains(error));
    assert!(
        answer.status == status && is_beside,
        "{field}: {error}: {answer:?}"
    );
}

fn forms_enqueue_once_and_replace_no_schedule(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["echo"]);
    let (_runner, api) = runner_with_api(&here, &[]);
    let admin = Browser::sign_in(&api);
    let form = eventually("the served kind is suggested", || {
        Some(admin.get("/new-job").text).filter(|page| page.contains("<option value=\"echo\">"))
    });
    let job = [
        ("kind", " echo"),
        ("payload", "</textarea>\r\n2"),
        ("due", "2099-01-01 09:00 +01:00"),
        ("priority", "low"),
    ];
    let enqueue =
        |form: &str, more: &[(&str, &str)]| send(&admin, form, "/new-job", &[more, &job].concat());
    let huge = "x".repeat((1 << 20) + 1);
    for (field, text, error) in [
        ("kind", "", "expected the kind"),
        ("queue", "a b", "invalid name"),
        ("due", "2099-01-01 09:00", "it needs an offset"),
        ("due", "soon", "expected a duration"),
        ("priority", "top", "invalid priority"),
        ("payload", &huge, "1048577 bytes"),
    ] {
        is_wrong(&enqueue(&form, &[(field, text)]), 400, field, error);
    }
    let kept = [
        "value=\"a b\"",
        "&lt;/textarea&gt;",
        "value=\"2099-01-01 09:00 +01:00\"",
        "<option selected>low",
    ];
    has(&enqueue(&form, &[("queue", "a b")]), 400, &kept);
    has(
        &enqueue(&form, &[("due", "2099-01-01 09:00")]),
        400,
        &["such as 2026-12-01 09:00 UTC"],
    );
    let unserved = "no live runner serves kind ecko in queue ecko";
    has(
        &enqueue(&form, &[("kind", "ecko")]),
        200,
        &[unserved, "Enqueue anyway"],
    );
    assert_eq!(here.all_jobs(&[]).len(), 0);
    for more in [&[][..], &[("id", "mine")]] {
        assert_eq!(led_to(&enqueue(&form, more)), led_to(&enqueue(&form, more)));
    }
    assert_eq!(here.all_jobs(&[]).len(), 2);
    let mine = here.job("mine");
    let wanted = json!(["</textarea>\n2", "2099-01-01T08:00:00.000Z", "low"]);
    assert_eq!(
        json!([mine["payload"], mine["due_at"], mine["priority"]]),
        wanted
    );
    // The same form with other input is another job, and so is another form.
    led_to(&enqueue(&form, &[("due", "1h")]));
    let other = admin.get("/new-job").text;
    led_to(&enqueue(&other, &[]));
    is_wrong(
        &enqueue(&other, &[("id", "mine")]),
        409,
        "id",
        "mine exists in queue echo",
    );
    assert_eq!(here.all_jobs(&[]).len(), 4);

    led_to(&enqueue(&other, &[("kind", "ecko"), ("despite", unserved)]));

    let path = "/job?queue=echo&id=mine";
    let page = admin.get(path).text;
    let move_to = |due| {
        send(
            &admin,
            &page,
            path,
            &[("action", "reschedule"), ("due", due)],
        )
    };
    is_wrong(&move_to(""), 400, "due", "expected a delay or a time");
    is_wrong(
        &move_to("2098-01-01 09:00"),
        400,
        "due",
        "it needs an offset",
    );
    assert_eq!(led_to(&move_to("2098-01-01 09:00:00 UTC")), path);
    assert_eq!(
        move_to("1s").status,
        409,
        "the page showed another due time"
    );
    assert_eq!(
        here.job("mine")["due_at"],
        json!("2098-01-01T09:00:00.000Z")
    );
    here.ok(&[
        "enqueue", "echo", "--batch", "b", "--then", "echo", "--delay", "1h",
    ]);
    let last = admin.get("/job?queue=echo&id=after+b");
    assert!(
        last.status == 200 && !last.text.contains("Edit…"),
        "{last:?}"
    );

    let schedule = [
        ("name", "nightly"),
        ("cron", "*/2 2 * * *"),
        ("tz", "europe/berlin"),
        ("kind", "report"),
    ];
    let add = |page: &str, more: &[(&str, &str)]| {
        send(&admin, page, "/new-schedule", &[more, &schedule].concat())
    };
    for (field, text, error) in [
        ("name", "a b", "invalid name"),
        ("cron", "61 * * * *", "expected 0 to 59"),
        ("cron", "2020-01-01 10:00", "would never fire"),
        ("until", "2020-01-01", "would never fire"),
        ("tz", "Berlin", "did you mean Europe/Berlin"),
        ("jitter", "2d", "at most 24h"),
    ] {
        is_wrong(&add(&form, &[(field, text)]), 400, field, error);
    }
    let preview = add(&form, &[]);
    has(
        &preview,
        200,
        &[
            "would fire every 2 minutes",
            "(Europe/Berlin)",
            "no live runner serves kind report",
        ],
    );
    let changed = add(&preview.text, &[("action", "add"), ("payload", "other")]);
    has(&changed, 200, &["nothing was added yet"]);
    assert_eq!(api.get("/v1/schedules/nightly").status, 404);
    for _ in 0..2 {
        assert_eq!(
            led_to(&add(&preview.text, &[("action", "add")])),
            "/schedule?name=nightly"
        );
    }
    is_wrong(&add(&form, &[]), 409, "name", "is taken");
    is_wrong(
        &add(&changed.text, &[("action", "add"), ("payload", "other")]),
        409,
        "name",
        "is taken",
    );
    assert_eq!(
        here.json(&["cron", "show", "nightly"])["payload"],
        Value::Null
    );
    let path = "/schedule?name=nightly";
    assert_eq!(
        led_to(&admin.submit(path, "action=pause&schedule=nightly")),
        path
    );
    has(&admin.get(path), 200, &["paused", "value=\"resume\""]);

    let bound =
        Browser::sign_in(&api.with_token(&here, "own", &["--role", "admin", "--queues", "own"]));
    let form = bound.get("/new-job").text;
    assert!(!form.contains("\"echo\""), "{form}");
    is_wrong(
        &send(&bound, &form, "/new-job", &job),
        403,
        "queue",
        "may not use queue echo",
    );
    is_wrong(
        &send(&bound, &form, "/new-schedule", &schedule),
        403,
        "queue",
        "may not use queue report",
    );
    assert_eq!(bound.get(path).status, 404);
    let sender = Browser::sign_in(&api.with_token(&here, "shop", &["--role", "enqueue,read"]));
    let form = sender.get("/new-job").text;
    led_to(&send(&sender, &form, "/new-job", &job));
    assert_eq!(send(&sender, &form, "/new-schedule", &schedule).status, 403);
}

#[test]
fn missed_times_are_listed_with_their_reason() {
    let file = SqliteFile::new();
    let here = Hourhand::patient(&file.url(), &["echo"]);
    // Only the times of the first ten seconds get their jobs ahead.
    let end_ms = wall_ms() + 18_000;
    let until = rfc3339(end_ms / 1_000 * 1_000);
    here.ok(&[
        "cron",
        "add",
        "often",
        "@every 2s",
        "echo",
        "--missed",
        "skip",
        "--until",
        &until,
    ]);
    eventually("its times have passed", || {
        (wall_ms() > end_ms).then_some(())
    });

    let (_runner, api) = runner_with_api(&here, &[]);
    let browser = Browser::sign_in(&api);
    eventually("each time has a reason", || {
        let page = browser.get("/schedule?name=often").text;
        let rows = page.matches("<td class=\"when\">").count();
        (rows > 1 && page.matches("no runner was there at its time").count() == rows).then_some(())
    });
}
