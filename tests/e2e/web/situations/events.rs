//! The situations that the verdict learns from records of the past: events, and the counts of runs.

use std::fs;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::thread;
use std::time::Duration;

use serde_json::{Value, json};

use super::scene::Scene;
use super::table::{Alert, Phase, Step, problem, table};
use super::views::{alerts_are_open, messages, of_json, shows, wanted};
use super::{LONG, NO_ALERTS, all_show, answer, four_show, of_phase, watch};
use crate::web::dashboard::Browser;
use hourhand_harness::api::runner_with_api;
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::servers::mock_http::MockHttpServer;
use hourhand_harness::servers::redis_server::RedisServer;
use hourhand_harness::test_store::{StoreKind, on_both_stores};
use hourhand_harness::waiting::eventually_within;

on_both_stores! {
    five_views_agree_on_lost_runners_skipped_schedules_and_refused_enqueues
    a_problem_names_the_release_that_changed_its_kind
    a_job_that_fails_and_expires_raises_an_alert_after_its_runner_has_stopped
}

fn latest(here: &Hourhand, sort: &str) -> Value {
    here.json(&["events", "--only", sort])["items"][0].clone()
}

fn five_views_agree_on_lost_runners_skipped_schedules_and_refused_enqueues(on: StoreKind) {
    let (table, scene) = (table(), Scene::new(on));
    let here = &scene.here;
    scene.take(of_phase(&table, Phase::Eventful).flat_map(|one| one.steps));
    let (_runner, api) = runner_with_api(here, &NO_ALERTS);
    let other = |name, lease| {
        scene
            .elsewhere
            .runner(&[&NO_ALERTS[..], &["--name", name, "--lease", lease]].concat())
    };
    other("leaves", "1h").stop();
    let mut crashes = other("crashes", "5s");
    eventually_within("its heartbeat", LONG, || {
        here.ok(&["runner", "list"])
            .contains("crashes")
            .then_some(())
    });
    crashes.kill();
    let application = api.with_token(here, "shop", &["--role", "enqueue"]);
    here.ok(&["token", "revoke", "shop"]);
    let (_watch, webhook) = watch(here);
    let refused = thread::scope(|threads| {
        let (goes_on, ended) = channel::<()>();
        let posts = threads.spawn(move || {
            let mut refused = 0;
            while ended.recv_timeout(Duration::from_millis(500)) == Err(RecvTimeoutError::Timeout) {
                refused += u64::from(
                    application
                        .post("/v1/jobs", r#"{"kind":"poll","delay":"1h"}"#)
                        .status
                        == 401,
                );
            }
            refused
        });
        all_show(
            here,
            &api,
            &webhook,
            &wanted(of_phase(&table, Phase::Eventful)),
        );
        drop(goes_on);
        posts.join().unwrap()
    });
    assert_eq!(latest(here, "runner_lost")["name"], "crashes");
    let browser = Browser::sign_in(&api);
    assert!(browser.get("/events").text.contains("runner?name=crashes"));
    let is_lost = |name| {
        browser
            .get(&format!("/runner?name={name}"))
            .text
            .contains("<b>Lost ")
    };
    assert_eq!(["crashes", "leaves"].map(is_lost), [true, false]);
    assert_eq!(latest(here, "schedule_skipped")["count"], 1);
    let event = eventually_within("all refusals are counted", LONG, || {
        Some(latest(here, "enqueues_refused")).filter(|event| event["count"] == refused)
    });

    let ack = format!("/v1/events/{}/ack", event["id"].as_str().unwrap());
    let tenant = api.with_token(here, "tenant", &["--role", "admin", "--kinds", "poll"]);
    assert_eq!(
        [
            tenant.get("/v1/events").status,
            tenant.post(&ack, "").status
        ],
        [403; 2]
    );
    let admin = api.with_token(here, "ops", &["--role", "admin"]);
    assert_eq!(admin.post(&ack, "").json()["acknowledged_by"], "token ops");
    here.ok(&["cron", "pause", "poll"]);
    let _replacement = other("replaces", "1h");
    four_show(here, &api, &[]);
}

#[test]
fn lost_data_is_a_problem_until_it_is_acknowledged() {
    let (table, mut redis) = (table(), RedisServer::start());
    let problems = wanted(of_phase(&table, Phase::Emptied));
    let here = Hourhand::patient(&redis.url(), &["echo"]);
    let (mut runner, api) = runner_with_api(&here, &NO_ALERTS);
    let mut second = here.runner(&NO_ALERTS);
    eventually_within("heartbeats", LONG, || {
        answer(&here, "stats")["runners"].get(1).cloned()
    });
    let (_watch, webhook) = watch(&here);
    let empty = |redis: &mut RedisServer| {
        redis.kill();
        redis.restart();
    };

    empty(&mut redis);
    all_show(&here, &api, &webhook, &problems);
    alerts_outlast_unreadable_events(&redis, &here, &webhook);
    assert!(!here.ok(&["doctor"]).contains("nothing is wrong"));
    here.ok(&["enqueue", "echo", "--delay", "1h"]);
    assert_eq!(here.run(&["events", "ack", "typo"]).status.code(), Some(3));
    here.ok(&[
        "events",
        "ack",
        latest(&here, "data_lost")["id"].as_str().unwrap(),
    ]);
    all_show(&here, &api, &webhook, &[]);

    // A reboot: no runner sees it happen.
    runner.stop();
    second.stop();
    empty(&mut redis);
    let _runner = here.runner(&NO_ALERTS);
    shows("stats", &problems, || of_json(&answer(&here, "stats")));
}

fn alerts_outlast_unreadable_events(
    redis: &RedisServer,
    here: &Hourhand,
    webhook: &MockHttpServer,
) {
    let key = "hourhand:{0}:state:hourhand.events";
    let damage = "redis.call('RENAME', KEYS[1], KEYS[2]) return redis.call('SET', KEYS[1], 'text')";
    redis.ask(&["EVAL", damage, "2", key, "aside{0}"]);
    assert_eq!(answer(here, "stats")["problems"][0]["name"], "events");
    // Another alert comes and goes, which takes longer than the end of the first would.
    let has = |alert: &str, status: &str| {
        messages(webhook)
            .iter()
            .any(|it| it["alert"] == alert && it["status"] == status)
    };
    here.ok(&["enqueue", "typo", "--id", "late"]);
    eventually_within("an alert", LONG, || has("overdue", "firing").then_some(()));
    here.ok(&["job", "cancel", "late"]);
    eventually_within("its end", LONG, || has("overdue", "resolved").then_some(()));
    assert!(!has("data_lost", "resolved"));
    redis.ask(&["RENAME", "aside{0}", key]);
}

fn a_problem_names_the_release_that_changed_its_kind(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &[]);
    fs::write(here.dir.path().join("shop.db"), "").unwrap();
    let settings = "handlers_from = 'store'\ndatabases.shop.url = 'sqlite:shop.db'";
    fs::write(here.dir.path().join("hourhand.toml"), settings).unwrap();
    let deploy = |kind: &str, statement: &str| {
        here.manifest(kind, "allow.sql.shop = 'read'");
        fs::write(here.handlers().join(format!("{kind}.sql")), statement).unwrap();
        here.ok(&["deploy", "handlers"]);
    };
    let dead_letters = || {
        let problems = answer(&here, "stats")["problems"]
            .as_array()
            .unwrap()
            .clone();
        problems
            .into_iter()
            .find(|problem| problem["cause"] == "dead_letters")
            .unwrap()
    };
    deploy("report", "select 1;");
    let runner = here.spawn_logged(here.command(&["run"]), |_| ());
    runner.logs("the runner serves");
    deploy("report", "select json('{');");
    here.ok(&["enqueue", "report", "--id", "bad", "--max-attempts", "1"]);
    here.job_in_within("bad", "dead", LONG);
    let since_release = || {
        eventually_within("release 2 is named", LONG, || {
            Some(dead_letters()).filter(|it| it["release"] == 2)
        })
    };
    let problem = since_release();
    assert_eq!(
        problem["summary"],
        "report: 1 new dead letter, since release 2"
    );
    assert!(
        problem["next_step"]
            .as_str()
            .unwrap()
            .ends_with("`hourhand deploy rollback --from 2` undoes it")
    );

    deploy("other", "select 2;");
    since_release();
    here.ok(&["deploy", "rollback", "--to", "1"]);
    assert_eq!(dead_letters()["release"], json!(null));
}

fn a_job_that_fails_and_expires_raises_an_alert_after_its_runner_has_stopped(on: StoreKind) {
    let scene = Scene::new(on);
    let here = &scene.here;
    scene.take(&[Step::Handler("nightly", "retry.base = '1h'")]);
    let mut runner = here.runner(&NO_ALERTS);

    // On a slow machine, a job can expire before its first attempt.
    let mut expired = 0;
    eventually_within("a job fails, then expires", LONG, || {
        expired += 1;
        let id = format!("night-{expired}");
        here.ok(&["enqueue", "nightly", "500", "--id", &id, "--deadline", "1s"]);
        here.job_in_within(&id, "cancelled", LONG);
        (answer(here, "stats")["queues"][0]["failed_total"] == 1).then_some(())
    });
    let problem = problem("failing expired nightly", expired, Alert::Calm("failing"))
        .saying("1 job had failed");
    let problems = [("a nightly job", &problem)];
    shows("stats", &problems, || of_json(&answer(here, "stats")));

    runner.stop();
    let (_watch, webhook) = watch(here);
    alerts_are_open(&webhook, &problems);
}

#[test]
fn a_restore_while_all_runners_are_down_is_lost_data() {
    let mut redis = RedisServer::start_with(&["--replicaof", "no", "one"]);
    let here = Hourhand::patient(&redis.url(), &["echo"]);
    let run_a_job = |id| {
        let runner = here.runner(&NO_ALERTS);
        here.ok(&["enqueue", "echo", "--id", id]);
        here.job_in_within(id, "completed", LONG);
        runner
    };

    run_a_job("saved").stop();
    redis.ask(&["SAVE"]);
    run_a_job("lost").stop();
    assert_eq!(latest(&here, "data_lost"), Value::Null);

    redis.kill();
    redis.restart();
    let _runner = here.runner(&NO_ALERTS);
    shows("stats", &wanted(of_phase(&table(), Phase::Emptied)), || {
        of_json(&answer(&here, "stats"))
    });
}
