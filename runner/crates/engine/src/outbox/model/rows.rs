//! Generates the random rows of a simulation.

use std::time::Duration;

use hourhand_core::job::OnConflict;
use hourhand_harness::random::SeededRng;
use serde_json::{Value, json};

pub(super) const KIND: &str = "write";
const ID_COUNT: usize = 3;
const SHORT_DEADLINE: &str = "30ms";
/// The time after which the short deadlines of all rows have passed.
pub(super) const DEADLINES_PASS: Duration = Duration::from_millis(40);

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum SimulatedRowAction {
    Enqueue(OnConflict),
    Cancel,
    Reschedule,
}

#[derive(Debug, Clone)]
pub(super) struct SimulatedOutboxRow {
    pub(super) id: String,
    pub(super) action: SimulatedRowAction,
    /// Its JSON, without kind, id, payload and `on_conflict`.
    settings: Value,
}

impl SimulatedOutboxRow {
    /// A job of an ordering key that was due at some minute of an hour long ago.
    pub(super) fn overdue(number: usize, minute: u64) -> Self {
        Self {
            id: format!("job-{number}"),
            action: SimulatedRowAction::Enqueue(OnConflict::Keep),
            settings: json!({"ordering_key": "k", "at": format!("2020-01-01T00:{minute:02}:00Z")}),
        }
    }

    pub(super) fn new(id: &str, action: SimulatedRowAction, settings: Value) -> Self {
        Self {
            id: id.to_owned(),
            action,
            settings,
        }
    }

    /// Whether its job may miss its deadline.
    pub(super) fn may_expire(&self) -> bool {
        self.settings["deadline"] == SHORT_DEADLINE
    }

    /// Whether it asks for work that begins after it, also if it makes no job.
    pub(super) fn is_debounce(&self) -> bool {
        let frees_id = ["started", "ended"]
            .iter()
            .any(|until| self.settings["id_until"] == *until);
        self.action == SimulatedRowAction::Enqueue(OnConflict::Reschedule)
            || self.action == SimulatedRowAction::Enqueue(OnConflict::Keep) && frees_id
    }

    /// Whether the rule for repeats decides about its id.
    pub(super) fn has_no_rule(&self) -> bool {
        self.action == SimulatedRowAction::Enqueue(OnConflict::Unset)
    }

    /// The payload of the row with this index. Most rows without a rule have the same one.
    pub(super) fn payload(&self, index: usize) -> usize {
        if self.has_no_rule() && !index.is_multiple_of(4) {
            1_000
        } else {
            index
        }
    }

    /// Its columns `action` and `job`. The metadata `row` is the row's index in the story.
    pub(super) fn columns(&self, index: usize) -> (&'static str, Value) {
        let mut job = self.settings.clone();
        job["kind"] = KIND.into();
        job["id"] = self.id.clone().into();
        match self.action {
            SimulatedRowAction::Enqueue(on_conflict) => {
                // The store writes the payload of a batch's last job.
                if job["after_batch"].is_null() {
                    job["payload"] = self.payload(index).into();
                }
                job["meta"] = json!({"row": index.to_string()});
                if on_conflict != OnConflict::Unset {
                    job["on_conflict"] = on_conflict.as_str().into();
                }
                ("enqueue", job)
            }
            SimulatedRowAction::Cancel => ("cancel", job),
            SimulatedRowAction::Reschedule => ("reschedule", job),
        }
    }
}

/// Whether a simulation has jobs whose end depends on its speed.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum SimulatedDeadlines {
    MayPass,
    NeverPass,
}

#[derive(Debug)]
pub(super) struct RandomOutboxRowGenerator {
    /// All rows of an id have the same settings.
    settings_by_id: Vec<Value>,
    /// Whether rows leave out `keep`, unless that is their default anyway.
    uses_default_rule: bool,
}

impl RandomOutboxRowGenerator {
    pub(super) fn new(rng: &mut SeededRng, deadlines: SimulatedDeadlines) -> Self {
        let mut settings_by_id =
            Vec::from_iter((0..ID_COUNT).map(|_| job_settings(rng, deadlines)));

        match rng.below(4) {
            0 => {
                settings_by_id[0]["batch"] = "b".into();
                settings_by_id[1] = json!({"after_batch": "b"});
            }
            1 => {
                settings_by_id[0] = json!({"to": "run", "event": "paid"});
                settings_by_id[1] = json!({"to": "run", "event": "paid", "event_id": "1"});
            }
            _ => {}
        }
        Self {
            settings_by_id,
            uses_default_rule: false,
        }
    }

    /// For half of all seeds, makes the same rows without `keep`, and with more cancels.
    pub(super) fn with_rule_of_seed(self, seed: u64) -> Self {
        Self {
            uses_default_rule: matches!(seed % 4, 1 | 2),
            ..self
        }
    }

    pub(super) fn transaction(&self, rng: &mut SeededRng) -> Vec<SimulatedOutboxRow> {
        (0..rng.in_range(1..=4)).map(|_| self.row(rng)).collect()
    }

    fn row(&self, rng: &mut SeededRng) -> SimulatedOutboxRow {
        let number = rng.below(ID_COUNT as u64) as usize;
        let mut settings = self.settings_by_id[number].clone();
        if settings["event"].is_string() {
            return event_row(settings);
        }

        let has_no_rule = self.uses_default_rule
            && settings["id_until"].is_null()
            && settings["after_batch"].is_null();
        let action = match rng.below(12) {
            0 => SimulatedRowAction::Cancel,
            1 | 6 if has_no_rule => SimulatedRowAction::Cancel,
            3..=5 | 7 | 9 if has_no_rule => SimulatedRowAction::Enqueue(OnConflict::Unset),
            1 | 2 => SimulatedRowAction::Reschedule,
            3..=5 => SimulatedRowAction::Enqueue(OnConflict::Keep),
            6..=8 => SimulatedRowAction::Enqueue(OnConflict::Reschedule),
            9 | 10 => SimulatedRowAction::Enqueue(OnConflict::Replace),
            _ => SimulatedRowAction::Enqueue(OnConflict::Reject),
        };
        settings["delay"] = if rng.percent(75) { "0s" } else { "10h" }.into();

        SimulatedOutboxRow {
            id: format!("job-{number}"),
            action,
            settings,
        }
    }
}

fn job_settings(rng: &mut SeededRng, deadlines: SimulatedDeadlines) -> Value {
    let id_until = [None, Some("started"), Some("ended"), Some("1h")][rng.below(4) as usize];
    let mut settings = json!({"id_until": id_until});

    match rng.below(4) {
        0 => settings["ordering_key"] = "k".into(),
        1 => settings["limit_key"] = "l".into(),
        _ => {}
    }
    match rng.below(8) {
        0 if deadlines == SimulatedDeadlines::MayPass => {
            settings["deadline"] = SHORT_DEADLINE.into();
        }
        1 => settings["deadline"] = "100h".into(),
        _ => {}
    }
    settings
}

fn event_row(settings: Value) -> SimulatedOutboxRow {
    let id = match settings["event_id"].as_str() {
        Some(event_id) => format!("run@paid@{event_id}"),
        None => "run@paid".to_owned(),
    };

    SimulatedOutboxRow {
        id,
        action: SimulatedRowAction::Enqueue(OnConflict::Keep),
        settings,
    }
}
