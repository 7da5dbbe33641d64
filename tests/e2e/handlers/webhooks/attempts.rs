//! What a function does, crossed with what is in front of it and what else happens. The application counts the runs.

use std::ops::RangeInclusive;

use hourhand_harness::hourhand::Runner;

use super::application::{Application, Language};
use super::origins::enqueue;
use super::*;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Front {
    Nothing,
    Nginx,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Beside {
    Nothing,
    HealthyJobs,
    /// Each job is due during a graceful restart, and the slow function runs through another one.
    Restarts,
}

const HEALTHY_JOBS_EACH: usize = 10;

/// What becomes of a job with two attempts.
struct Expected {
    state: &'static str,
    attempt: u64,
    runs: RangeInclusive<usize>,
    error: &'static str,
}

fn expected(function: &str, front: Front, beside: Beside) -> Expected {
    let (state, attempt, runs, error) = match (function, front, beside) {
        ("succeeds", ..) | ("slow", Front::Nothing, _) => ("completed", 1, 1..=1, ""),
        ("fails", ..) => ("dead", 2, 2..=2, "the bank is closed"),
        // The second request joins the first one's run, unless a new process gets it.
        ("slow", _, Beside::Restarts) => ("dead", 2, 1..=2, "a proxy's timeout"),
        ("slow", ..) => ("dead", 2, 1..=1, "a proxy's timeout"),
        // On a busy machine, a request may arrive after its deadline.
        ("hangs", ..) => ("dead", 2, 0..=1, ""),
        // The first failure is free.
        ("kills", Front::Nothing, _) => ("dead", 2, 3..=3, "connection"),
        // A restart may have used the free failure.
        ("kills", _, Beside::Restarts) => ("dead", 2, 2..=3, "status 502"),
        ("kills", ..) => ("dead", 2, 3..=3, "status 502"),
        _ => unreachable!("no function {function}"),
    };
    Expected {
        state,
        attempt,
        runs,
        error,
    }
}

#[test]
fn direct_and_alone() {
    check(
        Front::Nothing,
        Beside::Nothing,
        Language::Python,
        StoreKind::Sqlite,
    );
}

#[test]
fn direct_beside_healthy_jobs() {
    check(
        Front::Nothing,
        Beside::HealthyJobs,
        Language::JavaScript,
        StoreKind::Redis,
    );
}

#[test]
fn direct_with_restarts() {
    check(
        Front::Nothing,
        Beside::Restarts,
        Language::Python,
        StoreKind::Redis,
    );
}

#[test]
fn behind_nginx_and_alone() {
    check(
        Front::Nginx,
        Beside::Nothing,
        Language::JavaScript,
        StoreKind::Sqlite,
    );
}

#[test]
fn behind_nginx_beside_healthy_jobs() {
    check(
        Front::Nginx,
        Beside::HealthyJobs,
        Language::Python,
        StoreKind::Redis,
    );
}

#[test]
fn behind_nginx_with_restarts() {
    check(
        Front::Nginx,
        Beside::Restarts,
        Language::JavaScript,
        StoreKind::Sqlite,
    );
}

#[test]
fn rust_direct_with_restarts() {
    check(
        Front::Nothing,
        Beside::Restarts,
        Language::Rust,
        StoreKind::Sqlite,
    );
}

#[test]
fn rust_behind_nginx_beside_healthy_jobs() {
    check(
        Front::Nginx,
        Beside::HealthyJobs,
        Language::Rust,
        StoreKind::Redis,
    );
}

fn check(front: Front, beside: Beside, language: Language, on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let mut application = Application::start(&here, language);
    if front == Front::Nginx {
        application.start_nginx();
    }
    let _runner = start_runner(&here, &application);

    let functions = ["succeeds", "fails", "slow", "hangs", "kills"];
    for function in functions {
        if beside == Beside::Restarts {
            application.stop();
        }
        if beside == Beside::HealthyJobs {
            let healthy = |n| json!({"kind": "succeeds", "queue": "healthy", "max_attempts": 2, "delay": format!("{}ms", n * 200)});
            enqueue(&here, (0..HEALTHY_JOBS_EACH).map(healthy));
        }
        here.ok(&["enqueue", function, "--id", function, "--max-attempts=2"]);
        if beside == Beside::Restarts {
            wait_for_outage(&here, function);
        }

        if function == "slow" {
            eventually("the slow function runs", || {
                application.supervise();
                (application.runs(function) > 0).then_some(())
            });
            if beside == Beside::Restarts {
                application.stop();
            }
            if front == Front::Nothing {
                application.let_slow_function_end();
            }
        }

        let job = eventually(function, || {
            application.supervise();
            let job = here.job(function);
            (job["state"] == "completed" || job["state"] == "dead").then_some(job)
        });
        let expected = expected(function, front, beside);
        let runs = application.runs(function);
        assert_eq!(job["state"], expected.state, "{job:#}");
        assert_eq!(job["attempt"], expected.attempt, "{job:#}");
        assert!(expected.runs.contains(&runs), "{runs} runs of {job:#}");
        assert!(job["error"].to_string().contains(expected.error), "{job:#}");
    }

    // One of them may lose an attempt beside the function that kills, but not a second.
    if beside == Beside::HealthyJobs {
        application.supervise();
        here.counts("healthy", "all have completed", |queue| {
            queue["completed"] == functions.len() * HEALTHY_JOBS_EACH
        });
    }
}

fn start_runner(here: &Hourhand, application: &Application<'_>) -> Runner {
    settings(here, "");
    for (name, kinds, timeout, path) in [
        ("app", "'succeeds', 'fails', 'kills'", "1h", "/"),
        ("slow", "'slow'", "1h", "/impatient"),
        ("hangs", "'hangs'", "1s", "/"),
    ] {
        let webhook = table_requiring_outcome(&application.url(path));
        let manifest = format!(
            "kinds = [{kinds}]\ntimeout = '{timeout}'\nretry = {{ attempts = 1, base = '10ms' }}\n\
             {webhook}parallel = 64"
        );
        put(here, &format!("{name}.toml"), manifest);
    }
    here.runner(&[])
}

fn wait_for_outage(here: &Hourhand, id: &str) {
    eventually("the job meets the outage", || {
        let job = here.job(id).to_string();
        (job.contains("unavailable_origin") || job.contains("status 502")).then_some(())
    });
}

#[test]
fn the_size_limit_of_a_proxy_uses_attempts_and_is_named() {
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let mut application = Application::start(&here, Language::Python);
    application.start_nginx();
    let _runner = start_runner(&here, &application);

    let payload = "x".repeat((1 << 20) - 10);
    enqueue(
        &here,
        [json!({"kind": "succeeds", "id": "large", "payload": payload})],
    );

    let job = here.job_in("large", "dead");
    assert_eq!(job["attempt"], 1);
    let error = job["error"].to_string();
    assert!(error.contains("size limit of a proxy"), "{error}");
}

#[test]
fn a_rate_limit_that_the_probe_uses_up_neither_stalls_nor_kills_the_job() {
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let mut application = Application::start(&here, Language::Python);
    application.start_nginx();
    settings(&here, "");
    let webhook = table_requiring_outcome(&application.url("/limited"));
    put(&here, "succeeds.toml", webhook);
    let _runner = here.runner(&[]);

    application.stop();
    here.ok(&["enqueue", "succeeds", "--id=limited", "--max-attempts=1"]);
    wait_for_outage(&here, "limited");
    application.supervise();

    here.job_in("limited", "completed");
    assert_eq!(application.runs("limited"), 1);
}

#[test]
fn stats_names_the_functions_that_hold_all_slots() {
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let application = Application::start(&here, Language::Python);
    let _runner = start_runner(&here, &application);

    // The receiver has 8 slots. On a busy machine, some requests arrive after their deadline.
    enqueue(&here, vec![json!({"kind": "hangs"}); 40]);

    let advice = "restart the receiver: functions past their deadline hold all its 8 slots: hangs";
    eventually(advice, || {
        here.ok(&["stats"]).contains(advice).then_some(())
    });
}
