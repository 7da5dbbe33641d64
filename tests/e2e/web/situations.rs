//! Shows that snapshots are true: each fact that the verdict reads has a situation here, set up with real runners. The
//! overview, `stats`, `doctor`, the metrics and the alerts must show its problems, and no other.
//!
//! The rules have their own table, without servers: `monitor/verdict/situations.rs`.

mod events;
mod outages;
mod redis_days;
mod scene;
mod table;
mod views;

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::thread;
use std::time::Duration;

use serde_json::Value;

use self::scene::Scene;
use self::table::{Phase, Situation, Wanted, table};
use self::views::{
    alerts_are_open, no_other_alert_came, of_html, of_json, of_metrics, series, shows, wanted,
};
use super::dashboard::Browser;
use hourhand_harness::api::{ApiClient, api_of, dashboard_with_api, runner_with_api};
use hourhand_harness::hourhand::{Hourhand, Runner};
use hourhand_harness::servers::mock_http::{MockHttpServer, MockReply};
use hourhand_harness::servers::redis_server::RedisServer;
use hourhand_harness::test_store::{StoreKind, on_both_stores};
use hourhand_harness::waiting::eventually_within;

/// On a slow machine, a view searches for retries only every two minutes.
const LONG: Duration = Duration::from_secs(240);
/// `watch` sends the alerts, so that one process sees all phases.
const NO_ALERTS: [&str; 2] = ["--alert-after", "off"];
/// Queues whose jobs start while `watch` looks. They are really late for a moment if the machine stalls.
const MOVING: [&str; 3] = ["charge", "greet", "snooze"];

on_both_stores! {
    five_views_agree_on_each_situation
    five_views_agree_on_the_faults_of_a_release
}

fn of_phase(table: &[Situation], phase: Phase) -> impl Iterator<Item = &Situation> {
    table.iter().filter(move |one| one.phase == phase)
}

fn watch(here: &Hourhand) -> (Runner, MockHttpServer) {
    let webhook = MockHttpServer::start(|_| MockReply::status(200));
    (
        here.watch(&["--alert-after", "1s", "--alert-webhook", &webhook.url("/")]),
        webhook,
    )
}

/// What a command prints as JSON, whatever its exit code.
fn answer(here: &Hourhand, command: &str) -> Value {
    let output = here.run(&[command, "--json"]);
    serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{command}: {output:?}"))
}

/// Waits until all five views show these problems, and no other. Alerts take longest, so the others are read after them.
#[track_caller]
fn all_show(
    here: &Hourhand,
    api: &ApiClient,
    webhook: &MockHttpServer,
    wanted: &[(&str, &Wanted)],
) {
    alerts_are_open(webhook, wanted);
    four_show(here, api, wanted);
}

/// The same without the alerts.
#[track_caller]
fn four_show(here: &Hourhand, api: &ApiClient, wanted: &[(&str, &Wanted)]) {
    shows("/metrics", wanted, || of_metrics(&api.get("/metrics").text));
    let browser = Browser::sign_in(api);
    shows("the overview", wanted, || of_html(&browser.get("/").text));
    for command in ["stats", "doctor"] {
        shows(command, wanted, || of_json(&answer(here, command)));
    }
}

fn five_views_agree_on_each_situation(on: StoreKind) {
    let (table, scene) = (table(), Scene::new(on));
    let here = &scene.here;
    let set_up = |phase| scene.take(of_phase(&table, phase).flat_map(|one| one.steps));
    let problems = |phase| wanted(of_phase(&table, phase));
    let (watch, webhook) = watch(here);

    let (dashboard, api) = dashboard_with_api(here);
    set_up(Phase::Unattended);
    all_show(here, &api, &webhook, &problems(Phase::Unattended));
    set_up(Phase::Stranded);
    // The first alert has not ended when jobs fall due.
    alerts_are_open(
        &webhook,
        &[Phase::Unattended, Phase::Stranded].map(problems).concat(),
    );
    four_show(here, &api, &problems(Phase::Stranded));
    drop(dashboard);

    set_up(Phase::Idle);
    let (mut runner, api) = runner_with_api(here, &NO_ALERTS);
    all_show(here, &api, &webhook, &problems(Phase::Idle));

    // While runners start, jobs are really late. So `watch` looks again when all has settled.
    here.freeze(&watch);
    runner.stop();
    set_up(Phase::Busy);
    let _small = scene
        .elsewhere
        .runner(&[&NO_ALERTS[..], &["--concurrency", "1"]].concat());
    let (_runner, api) = runner_with_api(here, &NO_ALERTS);
    shows("/metrics", &problems(Phase::Busy), || {
        of_metrics(&api.get("/metrics").text)
    });
    watch.signal(libc::SIGCONT);
    all_show(here, &api, &webhook, &problems(Phase::Busy));
    no_other_alert_came(&webhook, &wanted(&table), &MOVING);

    // The metric for autoscalers has the age of late jobs, also where older ones wait for a rate.
    let mut page = String::new();
    shows("/metrics", &problems(Phase::Busy), || {
        page = api.get("/metrics").text;
        of_metrics(&page)
    });
    let value = |metric, labels: &str| {
        series(&page, metric)
            .find(|one| one.0.contains(labels))
            .expect(labels)
            .1
    };
    let oldest_due = |queue| {
        value(
            "hourhand_oldest_due_age_seconds",
            &format!("queue=\"{queue}\""),
        )
    };
    let [late, at_rate] = ["limit", "rate"].map(|cause| {
        value(
            "hourhand_problem_age_seconds",
            &format!("cause=\"{cause}\",queue=\"mail\""),
        )
    });
    assert!(
        (oldest_due("mail") - late).abs() < 0.001 && late < at_rate,
        "{page}"
    );
    assert_eq!(["export", "notify"].map(oldest_due), [0.0; 2], "{page}");

    scene.take(table.iter().flat_map(|one| one.mend));
    let left: Vec<_> = of_phase(&table, Phase::Busy)
        .flat_map(|one| one.problems_after.iter().map(|problem| (one.name, problem)))
        .collect();
    // The alert about new dead letters stays open for ten minutes, even if they are deleted.
    let mut open = problems(Phase::Busy);
    open.retain(|(_, problem)| problem.cause == "dead_letters");
    open.extend(
        left.iter()
            .filter(|(_, problem)| problem.cause != "dead_letters"),
    );
    alerts_are_open(&webhook, &open);
    four_show(here, &api, &left);
}

fn five_views_agree_on_the_faults_of_a_release(on: StoreKind) {
    let (table, scene) = (table(), Scene::new(on));
    scene.take(of_phase(&table, Phase::Released).flat_map(|one| one.steps));
    let mut command =
        scene
            .here
            .command(&["run", "--handlers-from", "store", "--http", "127.0.0.1:0"]);
    command.args(NO_ALERTS);
    let runner = scene.here.spawn_logged(command, |_| ());
    let api = api_of(&runner, &scene.here);
    let problems = wanted(of_phase(&table, Phase::Released));
    shows("/metrics", &problems, || {
        of_metrics(&api.get("/metrics").text)
    });
    let (_watch, webhook) = watch(&scene.here);
    all_show(&scene.here, &api, &webhook, &problems);
}

/// The events of an open overview, from now on.
fn open_overview(api: &ApiClient, browser: &Browser) -> impl FnMut() -> String + use<> {
    let mut stream = TcpStream::connect(&api.address).expect("the dashboard is open");
    stream.set_read_timeout(Some(LONG)).expect("a timeout");
    // HTTP/1.0 has no chunks.
    write!(
        stream,
        "GET /live HTTP/1.0\r\nHost: {}\r\nCookie: {}\r\n\r\n",
        api.address, browser.cookie
    )
    .expect("send the request");
    let mut lines = BufReader::new(stream)
        .lines()
        .map(|line| line.expect("the stream goes on"));
    assert!(lines.any(|line| line.is_empty()), "a head");
    move || lines.by_ref().take_while(|line| !line.is_empty()).collect()
}

fn five_views_agree_without_redis(
    phase: Phase,
    stop: fn(&mut RedisServer),
    go_on: fn(&mut RedisServer),
) {
    let (table, mut redis) = (table(), RedisServer::start_with_aof());
    let problems = wanted(of_phase(&table, phase));
    let here = Hourhand::patient(&redis.url(), &["echo"]);
    here.ok(&["enqueue", "echo", "--delay", "1h"]);
    let (_runner, api) = runner_with_api(&here, &NO_ALERTS);
    let (_watch, webhook) = watch(&here);
    let browser = Browser::sign_in(&api);
    let mut event = open_overview(&api, &browser);
    shows("the open overview", &[], || of_html(&event()));
    let prometheus = api.with_token(&here, "prometheus", &["--role", "read"]);
    let page_with = |lines: [&str; 2]| {
        let has_them = |page: &String| {
            lines
                .iter()
                .all(|line| page.lines().any(|found| found == *line))
        };
        eventually_within(&format!("{lines:?}"), LONG, || {
            Some(prometheus.get("/metrics").text).filter(has_them)
        })
    };
    page_with(["hourhand_store_up 1", "hourhand_runners 1"]);

    stop(&mut redis);
    // Each waits for its own timeout.
    thread::scope(|threads| {
        for command in ["stats", "doctor"] {
            let here = &here;
            // Like all commands, they have an exit code for this state, and print no answer.
            threads.spawn(move || {
                let output = here.run(&[command, "--json"]);
                assert_eq!(
                    (output.status.code(), &*output.stdout),
                    (Some(5), &[][..]),
                    "{output:?}"
                );
                assert!(
                    output.stderr.starts_with(b"error: store unavailable: "),
                    "{output:?}"
                );
            });
        }
        shows("the open overview", &problems, || of_html(&event()));
        shows("the overview", &problems, || {
            of_html(&browser.get("/").text)
        });
        shows("/metrics", &problems, || {
            of_metrics(&api.get("/metrics").text)
        });
        // The runner still shows its own metrics.
        let page = page_with([
            "hourhand_store_up 0",
            r#"hourhand_outcomes_total{kind="echo",outcome="dead"} 0"#,
        ]);
        assert!(
            !page.contains("hourhand_jobs{") && !page.contains("hourhand_runners"),
            "{page}"
        );
        alerts_are_open(&webhook, &problems);
    });

    go_on(&mut redis);
    shows("the open overview", &[], || of_html(&event()));
    all_show(&here, &api, &webhook, &[]);
    page_with(["hourhand_store_up 1", "hourhand_runners 1"]);
    no_other_alert_came(&webhook, &problems, &[]);
}

#[test]
fn five_views_agree_when_redis_is_killed() {
    five_views_agree_without_redis(Phase::Killed, RedisServer::kill, RedisServer::restart);
}

#[test]
fn five_views_agree_when_redis_freezes() {
    five_views_agree_without_redis(
        Phase::Frozen,
        |redis| redis.signal(libc::SIGSTOP),
        |redis| redis.signal(libc::SIGCONT),
    );
}
