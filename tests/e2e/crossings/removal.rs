//! Commands that remove many jobs with ordering keys, beside a runner.

use std::fs;

use serde_json::json;

use crate::harness::backing::StoreKind;
use crate::harness::hourhand::Hourhand;

#[test]
fn commands_start_none_of_the_jobs_that_they_remove() {
    let store = StoreKind::Redis.start();
    let here = Hourhand::patient(&store.url(), &["echo"]);
    let _runner = here.runner(&[]);
    for verb in ["purge", "delete", "cancel"] {
        let jobs = ["charge", "echo"].into_iter().flat_map(|kind| {
            (0..260).map(move |n| json!({"kind": kind, "queue": "q", "id": format!("{kind}-{n}"), "ordering_key": n.to_string()}))
        });
        let jobs = Vec::from_iter(jobs);
        let lines = String::from_iter(jobs.iter().map(|job| format!("{job}\n")));
        fs::write(here.dir.path().join("jobs.ndjson"), lines).unwrap();
        here.ok(&["enqueue", "--ndjson", "jobs.ndjson"]);
        if verb == "purge" {
            assert_eq!(here.json(&["queue", "purge", "q", "--yes"])["deleted"], jobs.len());
        } else {
            let ids = Vec::from_iter(jobs.iter().map(|job| job["id"].as_str().unwrap()));
            let answers = here.json(&[&["job", verb, "--queue", "q"], &ids[..]].concat());
            assert!(ids.iter().enumerate().all(|(n, id)| answers["items"][n]["id"] == *id), "{answers}");
        }
        assert_eq!(here.json(&["queue", "show", "q"])["completed_total"], 0, "{verb}");
    }
}
