//! An idle runner wakes for due jobs, and keeps to their order and priorities. `runners::cost` measures how fast and how cheaply.

use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::size::small_or_full;
use hourhand_harness::test_store::{StoreKind, on_both_stores, on_one_store};

on_both_stores! {
    jobs_start_without_wake_signals
}

on_one_store! {
    Sqlite:
        late_jobs_start_before_those_that_fall_due_meanwhile
        until_idle_ends_when_nothing_is_left_and_paused_or_unserved_jobs_do_not_count;
}

fn jobs_start_without_wake_signals(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["echo"]);
    let _runner = here.runner(&[]);
    here.ok(&["enqueue", "echo", "1", "--wait"]);
    store.mute_notifications();
    here.ok(&["enqueue", "echo", "1", "--id", "first"]);
    here.job_in("first", "completed");
    here.ok(&["enqueue", "echo", "1", "--id", "known"]);
    here.ok(&["enqueue", "echo", "1", "--id", "soon", "--delay", "1500ms"]);
    here.ok(&[
        "enqueue",
        "echo",
        "1",
        "--id",
        "elsewhere",
        "--queue",
        "never-heard-of",
    ]);
    for id in ["known", "soon", "elsewhere"] {
        here.job_in(id, "completed");
    }
    store.unmute_notifications();
}

/// A runner that is behind does not prefetch: those jobs would start on time, and the late ones even later.
fn late_jobs_start_before_those_that_fall_due_meanwhile(on: StoreKind) {
    // Only with one slot is the order of starts independent of the order in which threads get their turns.
    let (slots, late, next) = small_or_full((1, 40, 30), (16, 600, 400));
    let all = late + next;
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["nap"]);
    let _runner = here.runner(&["--concurrency", &slots.to_string()]);
    here.ok(&["queue", "pause", "nap"]);
    let job = |id: String, delay_ms: usize| {
        format!(r#"{{"kind":"nap","payload":{{"ms":20}},"id":"{id}","delay":"{delay_ms}ms"}}"#)
            + "\n"
    };
    // Work for three quarters of a second, and jobs that fall due while it is done.
    let late = (0..late).map(|n| job(format!("late-{n}"), 0));
    let next = (0..next).map(|n| job(format!("next-{n}"), 600 + n));
    std::fs::write(
        here.dir.path().join("jobs"),
        late.chain(next).collect::<String>(),
    )
    .expect("a file");
    here.ok(&["enqueue", "--ndjson", "jobs"]);
    here.ok(&["queue", "resume", "nap"]);
    here.counts("nap", "all jobs have run", |q| q["completed"] == all);
    let jobs = here.all_jobs(&["--state", "completed"]);
    assert_eq!(jobs.len(), all);
    let mut started: Vec<(&str, &str)> = jobs
        .iter()
        .map(|job| {
            (
                job["started_at"].as_str().expect("a time"),
                job["id"].as_str().expect("an id"),
            )
        })
        .collect();
    started.sort_unstable();
    let last_late = started
        .iter()
        .rposition(|(_, id)| id.starts_with("late"))
        .expect("a late job");
    let overtook = started[..last_late]
        .iter()
        .filter(|(_, id)| id.starts_with("next"))
        .count();
    // A full set of prefetched jobs may be there when the runner falls behind.
    assert!(
        overtook <= slots,
        "{overtook} jobs that were due later have started before a late one"
    );
}

fn until_idle_ends_when_nothing_is_left_and_paused_or_unserved_jobs_do_not_count(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["nonce", "nap"]);
    here.ok(&["enqueue", "nonce", "null", "--id", "a", "--delay", "1s"]);
    here.ok(&["enqueue", "nap", r#"{"ms":700}"#, "--id", "b"]);
    here.ok(&["enqueue", "nobody", "null", "--id", "c"]);
    here.ok(&["queue", "pause", "held"]);
    here.ok(&["enqueue", "nonce", "null", "--id", "d", "--queue", "held"]);
    here.ok(&["enqueue", "nonce", "null", "--id", "e", "--delay", "10m"]);
    let mut runners = [
        here.runner_unready(&["--until-idle"]),
        here.runner_unready(&["--until-idle"]),
    ];
    here.job_in("a", "completed");
    // They know when it falls due, and nobody tells them that it does not.
    here.ok(&["job", "cancel", "e"]);
    for runner in &mut runners {
        assert_eq!(runner.wait().code(), Some(0));
    }
    assert_eq!(here.job("a")["state"], "completed");
    assert_eq!(here.job("b")["state"], "completed");
    assert_eq!(here.job("c")["state"], "ready");
    assert_eq!(here.job("d")["state"], "ready");
}
