//! The ends of the jobs, their writes and the rows of the outbox, in the form of ends.json.

use std::collections::BTreeMap;

use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::released::answers::assert_holds;
use hourhand_harness::released::{ReleaseFixture, column, is_outbox_drained};
use hourhand_harness::waiting::{PATIENCE, poll};
use serde_json::{Value, json};

/// How the jobs of a release's stores end.
pub(super) struct Ends {
    pub(super) release: ReleaseFixture,
    /// The release has handled the earlier rows of the outbox.
    pub(super) first_unsent_row: u32,
    /// Whether ends.json has this job.
    pub(super) is_recorded: fn(&Value) -> bool,
}

impl Ends {
    /// Waits until the outbox is drained, and each job has ended unless its id has one of these words.
    pub(super) fn wait_for_all_but(&self, here: &Hourhand, words: &[&str]) {
        let has_ended = |end: &Value| {
            let state = end["state"].as_str();
            matches!(state, Some("completed" | "dead" | "cancelled"))
        };

        let mut left = BTreeMap::new();
        let ended = poll(PATIENCE, || {
            let is_drained = is_outbox_drained(here);
            left = jobs(here, self.is_recorded);
            left.retain(|id, _| !words.iter().any(|word| id.contains(word)));
            left.retain(|_, ends| !ends.iter().all(has_ended));
            (is_drained && left.is_empty()).then_some(())
        });
        assert!(ended.is_some(), "the outbox or these jobs wait: {left:#?}");
    }

    /// Fails unless all jobs and rows have ended as they do with the release's binary, and no job has written more or less often.
    pub(super) fn assert_as_released(&self, here: &Hourhand) {
        let released = self.release.json("ends.json");

        assert_same(&released["jobs"], &json!(jobs(here, self.is_recorded)));
        assert_same(&released["writes"], &json!(writes(here)));
        assert_same(&released["rows"], &rows(here, self.first_unsent_row));
    }
}

/// Compares two objects key by key, so that a failure names its job or row. A result may have more keys than were recorded.
#[track_caller]
fn assert_same(released: &Value, now: &Value) {
    for object in [released, now] {
        for key in object.as_object().expect("an object").keys() {
            assert_holds(key, &released[key], &now[key]);
        }
    }
}

/// The jobs of each id, oldest first.
fn jobs(here: &Hourhand, is_recorded: fn(&Value) -> bool) -> BTreeMap<String, Vec<Value>> {
    let mut all = here.all_jobs(&[]);
    all.retain(is_recorded);
    all.sort_by_key(|job| job["enqueued_at"].to_string());

    let mut ends: BTreeMap<String, Vec<Value>> = BTreeMap::new();
    for job in all {
        let id = job["id"].as_str().expect("an id");
        let result = job["result"].as_str().unwrap_or("null");
        let end = json!({
            "state": job["state"],
            "result": serde_json::from_str::<Value>(result).expect("JSON"),
            "expired": job["error"]["reason"] == "expired",
        });
        let given_id = id.split_once('~').map_or(id, |(given_id, _)| given_id);
        ends.entry(given_id.to_owned()).or_default().push(end);
    }
    ends
}

/// The writes of each job in their order, each with `before` or `after` the upgrade.
fn writes(here: &Hourhand) -> BTreeMap<String, Vec<String>> {
    let query = "select job || ': ' || step || ' ' || era from writes order by rowid";

    let mut writes: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for line in column(here, query) {
        let (job, write) = line.split_once(": ").expect("a job");
        writes.entry(job.into()).or_default().push(write.into());
    }
    writes
}

/// The state and the result of each row that the release has left unsent.
fn rows(here: &Hourhand, first_unsent_row: u32) -> Value {
    let query = format!(
        "select json_group_object(cast(seq as text), json_object('state', state, 'result', result))
         from hourhand_outbox where seq >= {first_unsent_row}"
    );
    serde_json::from_str(&column(here, &query)[0]).expect("JSON")
}
