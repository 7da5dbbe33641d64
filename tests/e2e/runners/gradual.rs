//! A new runner that first only watches, and then takes a share.

use std::fs;
use std::time::Duration;

use serde_json::json;

use crate::harness::backing::{StoreKind, on_both_stores};
use crate::harness::hourhand::Hourhand;
use crate::harness::size::small_or_full;
use crate::harness::waiting::eventually;

const LONG: Duration = Duration::from_secs(60);

on_both_stores! {
    a_runner_that_observes_claims_nothing_and_tells_what_it_would_have_claimed
}

fn enqueue(here: &Hourhand, kind: &str, jobs: usize, every_ms: usize) {
    let line = |n: usize| {
        json!({"kind": kind, "payload": {"msg": "m"}, "delay": format!("{}ms", n * every_ms)}).to_string()
    };
    let file = here.dir.path().join(format!("{kind}.ndjson"));
    fs::write(&file, (0..jobs).map(line).collect::<Vec<_>>().join("\n")).unwrap();
    here.ok(&["enqueue", "--ndjson", file.to_str().unwrap()]);
}

fn a_runner_that_observes_claims_nothing_and_tells_what_it_would_have_claimed(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::new(&store.url(), &["echo", "boom"]);
    // The new one has no handler for `boom`, and one that the others don't have.
    let new = Hourhand::new(&store.url(), &["echo", "nonce"]);
    let _runner = here.runner(&[]);
    enqueue(&here, "nonce", 3, 0);
    let mut observer = new.runner_unready(&["--observe"]);
    eventually("it observes", LONG, || {
        observer.log().contains("observing: this runner claims no jobs").then_some(())
    });
    std::thread::sleep(Duration::from_secs(1));
    enqueue(&here, "echo", 40, 0);
    enqueue(&here, "boom", 7, 0);
    for part in [
        "kind=\"echo\" claimed=40 would_claim=40",
        "kind=\"boom\" claimed=7 would_claim=0 version=\"none\"",
        "no other runner serves: this one would claim them kind=nonce queue=nonce overdue=3",
    ] {
        eventually(part, LONG, || observer.log().contains(part).then_some(()));
    }
    assert_eq!(here.json(&["stats"])["runners"].as_array().unwrap().len(), 1, "nobody relies on it");
    assert!(observer.stop().success());
    here.counts("nonce", "it has claimed nothing", LONG, |q| q["ready"] == 3);
    let refused = new.run(&["run", "--observe", "--queues", "echo"]);
    assert_eq!(refused.status.code(), Some(2));
}

#[test]
fn a_runner_takes_its_share_of_what_others_serve_too_and_all_else() {
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::new(&store.url(), &["echo"]);
    let mut old = here.runner(&["--name", "old"]);
    let new = Hourhand::new(&store.url(), &["echo", "versioned"]);
    let new =
        [new.runner(&["--name", "new", "--share", "20"]), new.runner(&["--name", "new", "--share", "1"])];
    // Nobody else has a handler for these.
    enqueue(&here, "versioned", 20, 0);
    here.counts("versioned", "they run at once", Duration::from_secs(10), |q| q["completed"] == 20);
    // Shares follow the counts that runners report every five seconds, so the jobs last for several reports.
    let (count, every_ms) = small_or_full((1_500, 10), (4_000, 5));
    enqueue(&here, "echo", count, every_ms);
    here.counts("echo", "all complete", LONG, |q| q["completed"] == count);
    let jobs = here.all_jobs(&["--queue", "echo"]);
    let of_new = jobs.iter().filter(|job| job["runner"] == "new").count();
    println!("the runners with a share of 21 % ran {of_new} of {count}");
    assert!((count / 20..=count * 9 / 40).contains(&of_new), "{of_new}");
    assert!(old.stop().success());
    enqueue(&here, "echo", 500, 0);
    here.counts("echo", "they take all", LONG, |q| q["completed"] == count + 500);
    assert!(!new[0].log().contains("none has started for a while"), "{}", new[0].log());
    assert_eq!(here.run(&["run", "--share", "0"]).status.code(), Some(2));
}
