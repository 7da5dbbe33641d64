//! New versions of handlers that take over step by step: canaries, ramps and shadows, with real runners.

use std::collections::BTreeMap;
use std::fs;
use std::process::Stdio;
use std::time::Duration;

use serde_json::{Value, json};

use hourhand_harness::api::runner_with_api;
use hourhand_harness::hourhand::{Hourhand, Runner};
use hourhand_harness::inputs::versions::marked;
use hourhand_harness::servers::mock_http::{MockHttpServer, MockReply};
use hourhand_harness::size::small_or_full;
use hourhand_harness::test_store::{StoreKind, on_one_store};
use hourhand_harness::waiting::{eventually, eventually_within, poll};

const LONG: Duration = Duration::from_secs(90);

on_one_store! {
    Redis:
        a_candidate_that_fails_is_aborted_and_its_jobs_complete_on_the_stable_version
        each_job_runs_once_for_real_during_a_shadow_and_a_ramp;
    Sqlite:
        a_ramp_ends_in_a_promotion_that_survives_a_restart;
}

/// A deployment with the example `versioned`, and a new version of it beside that.
pub(crate) fn deployment(store: &str, stable: &str, candidate: &str) -> Hourhand {
    let here = Hourhand::patient(store, &["versioned"]);
    fs::write(
        here.dir.path().join("hourhand.toml"),
        "[ceiling]\nprivate = [\"127.0.0.0/8\"]\n",
    )
    .unwrap();
    here.manifest("versioned", stable);
    here.manifest("versioned.next", candidate);
    put_next(&here, "next");
    here
}

/// Puts a new version beside the stable one.
pub(crate) fn put_next(here: &Hourhand, mark: &str) -> String {
    let module = marked("versioned", mark, 0);
    let staged = here.handlers().join(".next.staged");
    fs::write(&staged, &module).unwrap();
    fs::rename(staged, here.handlers().join("versioned.next.wasm")).unwrap();
    hourhand_handlers::sha256_of(&module)[..12].to_owned()
}

/// Waits until a runner has loaded the candidates of its directory. `handler canary` waits only a short time for a compilation.
pub(crate) fn with_candidates(here: &Hourhand, runner: Runner) -> Runner {
    for file in fs::read_dir(here.handlers())
        .unwrap()
        .map(|entry| entry.unwrap().path())
    {
        if file.to_str().unwrap().ends_with(".next.wasm") {
            let hash = hourhand_handlers::sha256_of(&fs::read(file).unwrap());
            eventually("the candidate is loaded", || {
                runner.log().contains(&hash[..12]).then_some(())
            });
        }
    }
    runner
}

pub(crate) fn does(what: &str) -> String {
    format!("[retry]\nbase = \"1ms\"\n[allow.env]\nDOES = \"{what}\"\n")
}

pub(crate) fn enqueue(here: &Hourhand, prefix: &str, jobs: usize, payload: &Value) {
    let job = |n| json!({"kind": "versioned", "id": format!("{prefix}-{n}"), "payload": payload});
    here.enqueue_all((0..jobs).map(job));
}

#[track_caller]
pub(crate) fn canary_in(here: &Hourhand, state: &str) -> Value {
    eventually(&format!("the canary is {state}"), || {
        let out = here
            .command(&["handler", "canary", "versioned", "--json"])
            .stderr(Stdio::null())
            .output()
            .ok()?;
        let canary: Value = serde_json::from_slice(&out.stdout).ok()?;
        (canary["state"] == state).then_some(canary)
    })
}

/// Gives a runner rounds of `jobs` jobs, until it decides about its canary. Returns the canary.
#[track_caller]
fn decided_after_jobs(here: &Hourhand, runner: &Runner, jobs: usize) -> Value {
    let is_decided = || {
        ["canary aborted", "canary promoted"]
            .iter()
            .any(|line| runner.log().contains(line))
    };
    let mut rounds = 0..;
    eventually_within("the runner decides", 5 * LONG, || {
        enqueue(here, &format!("r{}", rounds.next()?), jobs, &json!({}));
        // A runner reports and judges its runs within seven seconds. A later decision only costs another round.
        poll(Duration::from_secs(8), || is_decided().then_some(()))
    });
    here.json(&["handler", "canary", "versioned"])
}

/// Which versions ran the attempts of a job, in their order.
pub(crate) fn versions_of(here: &Hourhand, id: &str) -> Vec<String> {
    let history = here.job(id)["history"].clone();
    let started = history
        .as_array()
        .unwrap()
        .iter()
        .filter(|event| event["event"] == "started");
    started
        .map(|event| event["handler"].as_str().unwrap_or_default().to_owned())
        .collect()
}

fn a_candidate_that_fails_is_aborted_and_its_jobs_complete_on_the_stable_version(on: StoreKind) {
    let store = on.start();
    let here = deployment(&store.url(), &does(""), &does("fails 100"));
    let web = MockHttpServer::start(|_| MockReply::status(200));
    let args = [
        "--alert-after",
        "1s",
        "--alert-webhook",
        &web.url("/alerts"),
    ];
    let runners = [(); 2].map(|()| runner_with_api(&here, &args));
    let runners = runners.map(|(runner, api)| (with_candidates(&here, runner), api));
    let wait_for_runners_with_a_canary = |wanted: usize| {
        eventually(
            &format!("{wanted} runners give jobs to the candidate"),
            || {
                let pages = runners.iter().map(|(_, api)| api.get("/metrics").text);
                let with_canary =
                    pages.filter(|page| page.contains("hourhand_canary_share_ratio{"));
                (with_canary.count() == wanted).then_some(())
            },
        );
    };
    here.ok(&["handler", "canary", "versioned", "--percent", "30"]);
    wait_for_runners_with_a_canary(2);
    let metrics = runners[0].1.get("/metrics").text;
    let no_failed_load = r#"hourhand_handler_loads_total{outcome="failed"} 0"#;
    assert!(metrics.contains(no_failed_load), "{metrics}");

    // Its only attempt fails on the candidate: the stable version has another one.
    let lines: Vec<String> = (0..300)
        .map(|n| {
            json!({"kind": "versioned", "id": format!("j-{n}"), "max_attempts": 1, "payload": {}})
                .to_string()
        })
        .collect();
    here.enqueue_ndjson(lines.join("\n"));
    here.counts("versioned", "all jobs complete", |q| q["completed"] == 300);
    let canary = canary_in(&here, "aborted");
    let why = canary["events"].as_array().unwrap().last().unwrap()["why"]
        .as_str()
        .unwrap()
        .to_owned();
    assert!(
        why.starts_with("jobs failed: ") && why.contains("0 of "),
        "{why}"
    );

    let (stable, candidate) = (
        canary["stable"].as_str().unwrap(),
        canary["candidate"].as_str().unwrap(),
    );
    let jobs = here.all_jobs(&["--queue", "versioned"]);
    let on_both = jobs.iter().filter(|job| job["attempt"] == 2).count();
    // The abort may come before the last of them.
    assert!((1..140).contains(&on_both), "{on_both} of 300 at 30 %");
    let retried = jobs.iter().find(|job| job["attempt"] == 2).unwrap()["id"]
        .as_str()
        .unwrap()
        .to_owned();
    assert_eq!(versions_of(&here, &retried), [candidate, stable]);
    let error = here.job(&retried)["history"].to_string();
    assert!(
        error.contains("on a candidate: the stable version retries it"),
        "{error}"
    );

    let logs = eventually("the abort is logged", || {
        let logs: String = runners.iter().map(|(runner, _)| runner.log()).collect();
        logs.contains("canary aborted").then_some(logs)
    });
    assert_eq!(logs.matches("canary aborted").count(), 1, "{logs}");
    eventually("the webhook is called", || {
        let is_it = |body: &[u8]| {
            String::from_utf8_lossy(body).contains("the stable version runs all jobs (jobs failed")
        };
        web.requests()
            .iter()
            .any(|seen| is_it(&seen.body))
            .then_some(())
    });
    wait_for_runners_with_a_canary(0);
    enqueue(&here, "later", 50, &json!({}));
    here.counts("versioned", "all jobs complete", |q| q["completed"] == 350);
    let retried = here
        .all_jobs(&["--queue", "versioned"])
        .iter()
        .filter(|job| job["attempt"] == 2)
        .count();
    assert_eq!(retried, on_both, "the candidate gets no more");
}

fn a_ramp_ends_in_a_promotion_that_survives_a_restart(on: StoreKind) {
    let store = on.start();
    let ramp = format!("{}[canary]\nramp = [50, 100]\ndwell = \"1s\"\n", does(""));
    // The stable version sleeps, so that a machine that gets busy between the steps doesn't make the candidate look slow.
    let here = deployment(&store.url(), &does("ms 1000"), &ramp);
    let mut runner = here.runner(&[]);
    let canary = canary_in(&here, "running");
    assert_eq!(
        (&canary["percent"], &canary["steps"]),
        (&json!(50), &json!(2))
    );
    enqueue(&here, "few", 20, &json!({}));
    eventually("it waits for more jobs", || {
        runner.log().contains("too few jobs to say").then_some(())
    });
    let decided = decided_after_jobs(&here, &runner, 480);
    assert_eq!(decided["state"], "promoted", "{decided}");
    let candidate = canary["candidate"].as_str().unwrap();
    assert!(runner.stop().success());
    let mut runner = here.runner(&[]);
    enqueue(&here, "after", 20, &json!({}));
    here.counts("versioned", "all complete", |q| {
        q["ready"] == 0 && q["running"] == 0
    });
    let mut after = here.all_jobs(&["--state", "completed"]);
    after.retain(|job| job["id"].as_str().unwrap().starts_with("after-"));
    assert_eq!(
        Vec::from_iter(after.iter().map(|job| &job["handler"])),
        [candidate; 20],
        "from the first job on"
    );
    // The promoted version stays when its file goes.
    assert!(runner.stop().success());
    fs::remove_file(here.handlers().join("versioned.next.wasm")).unwrap();
    let mut runner = here.runner(&[]);
    enqueue(&here, "stays", 1, &json!({}));
    here.job_in("stays-0", "completed");
    assert_eq!(versions_of(&here, "stays-0"), [candidate]);
    assert!(runner.stop().success());
    // A machine that has never had it runs what its directory has, and says so.
    let other = Hourhand::patient(&store.url(), &["versioned"]);
    let runner = other.runner(&[]);
    eventually("it says so", || {
        runner
            .log()
            .contains("has other versions than the canary")
            .then_some(())
    });
    enqueue(&other, "without", 1, &json!({}));
    other.job_in("without-0", "completed");
    assert_eq!(
        versions_of(&other, "without-0"),
        [canary["stable"].as_str().unwrap()]
    );
}

/// The witnesses are a server, the state, and the jobs that were enqueued.
fn each_job_runs_once_for_real_during_a_shadow_and_a_ramp(on: StoreKind) {
    let (jobs, asking) = small_or_full((800, 40), (100_000, 2_000));
    let web = MockHttpServer::start(|_| MockReply::text("yes"));
    let reach = format!(
        "{}state = true\nenqueue = [\"after\"]\nhttp = [\"{}\"]\n",
        "[allow]\n",
        web.url("")
    );
    let manifest = |what: &str| format!("[retry]\nbase = \"1ms\"\n{reach}env.DOES = \"{what}\"\n");
    let store = on.start();
    let here = deployment(&store.url(), &manifest(""), &manifest("fails 50"));
    let args = [
        "--concurrency",
        "32",
        "--completed-count",
        "none",
        "--completed-bytes",
        "none",
    ];
    let runner = with_candidates(&here, here.runner(&args));
    here.ok(&["handler", "canary", "versioned", "--shadow"]);
    let payload = json!({"url": web.url("/ask"), "key": "count"});
    for n in 0..asking / 20 {
        // One after the other, as they all change one entry.
        enqueue(&here, &format!("ask{n}"), 20, &payload);
        here.counts("versioned", "they complete", |q| {
            q["completed"] == 20 * (n + 1)
        });
    }
    let shadow = eventually("shadows are compared", || {
        let shadow = here.json(&["handler", "canary", "versioned"])["shadow"].clone();
        let seen = shadow["compared"].as_u64()? + shadow["left_out"].as_u64()?;
        (seen >= asking as u64).then_some(shadow)
    });
    assert!(shadow["different"].as_u64().unwrap() > 0, "{shadow}");
    let example = shadow["examples"][0]["difference"].as_str().unwrap();
    assert_eq!(
        example,
        "outcome: completed, then failed: error: as its manifest says"
    );
    let state = here.json(&["state", "list", "versioned"])["items"][0].clone();
    assert_eq!(
        state["value"],
        asking.to_string(),
        "nothing counts twice: {state}"
    );
    assert_eq!(
        here.all_jobs(&["--queue", "after"]).len(),
        asking,
        "nor is a job enqueued twice"
    );
    // Two requests a job; a run whose state others had changed is done again.
    let reruns = web.requests().len().saturating_sub(2 * asking) / 2;
    let log = runner.log();
    assert!(
        reruns == 0 || log.contains("state changed while a job ran"),
        "{reruns} too many: {log}"
    );

    here.manifest("versioned.next", &manifest(""));
    let better = put_next(&here, "third");
    eventually("it is loaded", || {
        runner.log().contains(&better).then_some(())
    });
    let percent = 20;
    let canary = eventually("the runner reports it", || {
        let canary = here.json(&[
            "handler",
            "canary",
            "versioned",
            "--percent",
            &percent.to_string(),
        ]);
        (canary["candidate"] == better).then_some(canary)
    });
    enqueue(&here, "ramp", jobs, &json!({}));
    let all = jobs + asking;
    here.counts_within("versioned", "all complete", 5 * LONG, |q| {
        q["completed_total"] == all || q["failed_total"] != 0
    });
    let mut by_version: BTreeMap<String, usize> = BTreeMap::new();
    let finished = here.all_jobs(&["--queue", "versioned"]);
    for job in finished
        .iter()
        .filter(|job| job["id"].as_str().unwrap().starts_with("ramp-"))
    {
        assert_eq!(
            (&job["state"], &job["attempt"]),
            (&json!("completed"), &json!(1)),
            "{job}"
        );
        *by_version
            .entry(job["handler"].as_str().unwrap().to_owned())
            .or_default() += 1;
    }
    let ran: usize = by_version.values().sum();
    let of_candidate = by_version[canary["candidate"].as_str().unwrap()];
    let share = 100.0 * of_candidate as f64 / ran as f64;
    println!("{ran} jobs, of which the candidate ran {share:.2} %; shadow: {shadow}");
    // The ids decide, so some hundred jobs differ by some points.
    let within = small_or_full(7.0, 1.0);
    assert!(
        (share - f64::from(percent)).abs() < within,
        "{by_version:?}"
    );
}

#[test]
fn slow_fat_and_trapping_candidates_are_aborted() {
    // All at once, because each waits for several reports of its runner.
    std::thread::scope(|scope| {
        for (usually, what, why) in [
            ("ms 5", "ms 3000", "jobs took much longer than usual"),
            // The stable version sleeps, so that the time to fill the memory is never the reason.
            ("ms 2000", "mib 8", "jobs used much more memory than usual"),
            ("ms 5", "traps", "jobs failed"),
        ] {
            scope.spawn(move || is_aborted(usually, what, why));
        }
    });
}

fn is_aborted(usually: &str, what: &str, why: &str) {
    let store = StoreKind::Sqlite.start();
    let here = deployment(&store.url(), &does(usually), &does(what));
    let runner = with_candidates(&here, here.runner(&["--concurrency", "32"]));
    here.ok(&["handler", "canary", "versioned", "--percent", "20"]);
    let canary = decided_after_jobs(&here, &runner, 120);
    let last = canary["events"].as_array().unwrap().last().unwrap();
    assert!(
        canary["state"] == "aborted" && last["why"].as_str().unwrap().starts_with(why),
        "{what}: {canary}"
    );
}

#[test]
fn an_operator_decides_and_gets_clear_answers() {
    let store = StoreKind::Sqlite.start();
    let here = deployment(&store.url(), &does(""), &does(""));
    let _runner = with_candidates(&here, here.runner(&[]));
    let said = |args: &[&str]| {
        let out = here.run(&[&["handler", "canary"], args].concat());
        (
            out.status.code(),
            String::from_utf8_lossy(&out.stderr).into_owned(),
        )
    };
    let (code, text) = said(&["versioned"]);
    assert!(
        code == Some(3) && text.contains("has had no canary"),
        "{code:?} {text}"
    );
    assert_eq!(said(&["versioned", "--percent", "0"]).0, Some(2));
    assert_eq!(said(&["versioned", "promote", "--percent", "5"]).0, Some(2));
    let state = |args: &[&str]| {
        let canary = here.json(&[&["handler", "canary", "versioned"], args].concat());
        (
            canary["state"].as_str().unwrap().to_owned(),
            canary["percent"].as_u64().unwrap(),
        )
    };
    assert_eq!(state(&["--percent", "5"]), ("running".to_owned(), 5));
    assert_eq!(state(&["--percent", "7"]), ("running".to_owned(), 7));
    assert_eq!(state(&["promote"]), ("promoted".to_owned(), 100));
    assert_eq!(state(&["abort"]), ("aborted".to_owned(), 0));
    // It may be a file that is about to be replaced.
    let (code, text) = said(&["versioned", "promote"]);
    assert!(
        code == Some(4) && text.contains("hourhand handler canary versioned restart"),
        "{code:?} {text}"
    );
    let events = here.json(&["handler", "canary", "versioned"])["events"].clone();
    let what: Vec<&str> = events
        .as_array()
        .unwrap()
        .iter()
        .map(|it| it["event"].as_str().unwrap())
        .collect();
    assert_eq!(what, ["started", "started", "promoted", "aborted"]);
    assert_eq!(said(&["versioned", "restart"]).0, Some(0));
    assert_eq!(said(&["versioned"]).0, Some(3));
    // The end of a shadow is no verdict.
    assert_eq!(state(&["--shadow"]), ("shadow".to_owned(), 0));
    assert_eq!(state(&["abort"]), ("aborted".to_owned(), 0));
    assert_eq!(state(&["--percent", "5"]), ("running".to_owned(), 5));
}
