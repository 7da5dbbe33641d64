//! Generates the random rows of a simulation.

use hourhand_core::job::OnConflict;
use hourhand_harness::scenario::dice::Dice;
use serde_json::{Value, json};

pub(super) const KIND: &str = "write";
const ID_COUNT: usize = 3;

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

    /// Whether it asks for work that begins after it, also if it makes no job.
    pub(super) fn is_debounce(&self) -> bool {
        let frees_id = ["started", "ended"]
            .iter()
            .any(|until| self.settings["id_until"] == *until);
        self.action == SimulatedRowAction::Enqueue(OnConflict::Reschedule)
            || self.action == SimulatedRowAction::Enqueue(OnConflict::Keep) && frees_id
    }

    /// Its columns `action` and `job`. The payload is the row's index in the story.
    pub(super) fn columns(&self, index: usize) -> (&'static str, Value) {
        let mut job = self.settings.clone();
        job["kind"] = KIND.into();
        job["id"] = self.id.clone().into();
        match self.action {
            SimulatedRowAction::Enqueue(on_conflict) => {
                job["payload"] = index.into();
                job["on_conflict"] = on_conflict.as_str().into();
                ("enqueue", job)
            }
            SimulatedRowAction::Cancel => ("cancel", job),
            SimulatedRowAction::Reschedule => ("reschedule", job),
        }
    }
}

#[derive(Debug)]
pub(super) struct RandomOutboxRowGenerator {
    /// All rows of an id have the same settings.
    settings_by_id: Vec<Value>,
}

impl RandomOutboxRowGenerator {
    pub(super) fn new(dice: &mut Dice) -> Self {
        let mut settings = || {
            let id_until =
                [None, Some("started"), Some("ended"), Some("1h")][dice.below(4) as usize];
            match dice.below(4) {
                0 | 1 => json!({"id_until": id_until}),
                2 => json!({"id_until": id_until, "ordering_key": "k"}),
                _ => json!({"id_until": id_until, "limit_key": "l"}),
            }
        };

        Self {
            settings_by_id: (0..ID_COUNT).map(|_| settings()).collect(),
        }
    }

    pub(super) fn transaction(&self, dice: &mut Dice) -> Vec<SimulatedOutboxRow> {
        (0..dice.of(1..=4)).map(|_| self.row(dice)).collect()
    }

    fn row(&self, dice: &mut Dice) -> SimulatedOutboxRow {
        let number = dice.below(ID_COUNT as u64) as usize;
        let action = match dice.below(12) {
            0 => SimulatedRowAction::Cancel,
            1 | 2 => SimulatedRowAction::Reschedule,
            3..=5 => SimulatedRowAction::Enqueue(OnConflict::Keep),
            6..=8 => SimulatedRowAction::Enqueue(OnConflict::Reschedule),
            9 | 10 => SimulatedRowAction::Enqueue(OnConflict::Replace),
            _ => SimulatedRowAction::Enqueue(OnConflict::Reject),
        };

        let mut settings = self.settings_by_id[number].clone();
        settings["delay"] = if dice.percent(75) { "0s" } else { "10h" }.into();
        SimulatedOutboxRow {
            id: format!("job-{number}"),
            action,
            settings,
        }
    }
}
