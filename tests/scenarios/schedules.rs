//! A schedule makes one job for each of its times.

use hourhand_harness::hourhand::Hourhand;
use jiff::Timestamp;
use serde_json::Value;

use crate::STORE;

/// The time in a job's id `tick@TIME`, in seconds since 1970.
fn scheduled_second(job: &Value) -> i64 {
    let id = job["id"].as_str().unwrap();
    let time: Timestamp = id.strip_prefix("tick@").unwrap().parse().unwrap();
    time.as_second()
}

#[test]
fn two_runners_run_each_time_of_a_schedule_once() {
    let store = STORE.start();
    let here = Hourhand::patient(&store.url(), &["echo"]);
    let mut runners = [here.runner(&[]), here.runner(&[])];

    // With `--missed all`, a stalled machine skips no time.
    here.ok(&["cron", "add", "tick", "* * * * * *", "echo", "--missed=all"]);
    here.counts("echo", "three jobs complete", |queue| {
        queue["completed"].as_u64() >= Some(3)
    });
    for runner in &mut runners {
        runner.stop();
    }

    let jobs = here.all_jobs(&[]);
    let mut seconds: Vec<i64> = jobs.iter().map(scheduled_second).collect();
    seconds.sort_unstable();
    let each_second_once: Vec<i64> = (seconds[0]..).take(jobs.len()).collect();
    assert_eq!(seconds, each_second_once);

    for job in jobs.iter().filter(|job| job["state"] == "completed") {
        assert_eq!(job["attempt"], 1, "{job:#}");
    }
}
