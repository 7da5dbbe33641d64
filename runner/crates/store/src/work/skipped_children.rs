//! Reports child jobs that a completion skipped because their ids are taken, in the history and in the log.

use hourhand_core::clock::monotonic;
use hourhand_core::effects::META_PARENT;
use hourhand_core::names::Name;
use hourhand_core::throttled::Throttled;
use parking_lot::Mutex;

use crate::{Disposition, Enqueued, Settlement};

/// How many skipped jobs a message names. Keep in sync with lua/work/commit.lua.
const NAMED: usize = 5;
/// How the message ends if a job was skipped as a conflict. lua/work/commit.lua reports that only in this way.
const CONFLICT: &str = ". A job of another kind is no duplicate: choose another id";

/// Limits the log lines: a handler may enqueue existing ids thousands of times, on purpose.
static SAID: Mutex<Throttled> = Mutex::new(Throttled::new());
static WARNED: Mutex<Throttled> = Mutex::new(Throttled::new());

/// The message for the history of the completed job; empty if no job was skipped. Keep in sync with lua/work/commit.lua.
pub fn text(skipped: &[(Name, Enqueued)]) -> String {
    if skipped.is_empty() {
        return String::new();
    }
    let named = skipped
        .iter()
        .take(NAMED)
        .map(|(queue, Enqueued { id, state, .. })| {
            let state = if state.is_finished() {
                state.as_str()
            } else {
                "not ended"
            };
            format!("{queue}/{id} ({state})")
        });
    let more = match skipped.len().saturating_sub(NAMED) {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    let named: Vec<String> = named.collect();
    let conflict = skipped
        .iter()
        .find(|(_, it)| it.disposition == Disposition::Conflict)
        .map_or("", |_| CONFLICT);
    format!(
        "not enqueued, because another job has the id: {}{more}{conflict}",
        named.join(", ")
    )
}

/// Logs jobs that were skipped when they came from another shard, each as `queue/id`.
pub fn log_arrived(skipped: &[&str]) {
    let Some(unsaid) = SAID.lock().admit(monotonic()) else {
        return;
    };
    let named = skipped[..skipped.len().min(NAMED)].join(", ");
    tracing::info!(
        jobs = skipped.len(),
        unsaid,
        "not enqueued, because another job has the id: {named}"
    );
}

/// Logs the text.
pub fn log(settlement: &Settlement, text: &str) {
    let is_conflict = text.ends_with(CONFLICT);
    let Some(unsaid) = (if is_conflict { &WARNED } else { &SAID })
        .lock()
        .admit(monotonic())
    else {
        return;
    };
    let children = settlement
        .effects
        .iter()
        .flat_map(|effects| &effects.children);
    let job = children
        .flat_map(|child| &child.meta)
        .find(|(key, _)| key == META_PARENT);
    let (kind, job) = (
        settlement.lane.served_kind(),
        job.map(|(_, place)| place.as_str()).unwrap_or_default(),
    );
    match is_conflict {
        true => {
            tracing::warn!(%kind, job, unsaid, text, "a follow-up job is lost: another kind has its id")
        }
        false => tracing::info!(%kind, job, unsaid, "completed, but {text}"),
    }
}
