//! Reports child jobs that a completion skipped because their ids are taken, in the history and in
//! the log.

use hourhand_core::clock::monotonic;
use hourhand_core::names::Name;
use hourhand_core::throttled::LogThrottle;
use parking_lot::Mutex;

use crate::{EnqueueReply, Settlement};

/// How many skipped jobs a message names. Keep in sync with lua/includes/commit_jobs.lua.
const NAMED_JOBS_MAX: usize = 5;

/// Limits the log lines: a handler may enqueue existing ids thousands of times, on purpose.
static THROTTLE: Mutex<LogThrottle> = Mutex::new(LogThrottle::new());

/// The message for the history of the completed job; empty if no job was skipped. Keep in sync with
/// lua/includes/commit_jobs.lua.
pub fn text(skipped: &[(Name, EnqueueReply)]) -> String {
    if skipped.is_empty() {
        return String::new();
    }

    let mut named = Vec::new();
    for (queue, EnqueueReply { id, state, .. }) in skipped.iter().take(NAMED_JOBS_MAX) {
        let state = if state.is_finished() {
            state.as_str()
        } else {
            "not ended"
        };
        named.push(format!("{queue}/{id} ({state})"));
    }
    let more = match skipped.len().saturating_sub(NAMED_JOBS_MAX) {
        0 => String::new(),
        more => format!(" and {more} more"),
    };

    format!(
        "not enqueued, because another job has the id: {}{more}",
        named.join(", ")
    )
}

/// Logs jobs that were skipped when they came from another shard, each as `queue/id`.
pub fn log_arrived(skipped: &[&str]) {
    let Some(suppressed) = THROTTLE.lock().admit(monotonic()) else {
        return;
    };

    let named = skipped[..skipped.len().min(NAMED_JOBS_MAX)].join(", ");
    tracing::info!(
        jobs = skipped.len(),
        unsaid = suppressed,
        "not enqueued, because another job has the id: {named}"
    );
}

/// Logs the message about a settlement's skipped jobs, with a rate limit.
pub fn log(settlement: &Settlement, text: &str) {
    let Some(suppressed) = THROTTLE.lock().admit(monotonic()) else {
        return;
    };

    let kind = settlement.lane.served_kind();
    let job = settled_job_name(settlement).unwrap_or_default();
    tracing::info!(%kind, job, unsaid = suppressed, "completed, but {text}");
}

/// The settled job as `queue/id`. A settlement has it only in the metadata of its follow-up jobs.
fn settled_job_name(settlement: &Settlement) -> Option<&str> {
    let children = &settlement.effects.as_ref()?.children;
    children.iter().find_map(|child| child.facts().parent())
}
