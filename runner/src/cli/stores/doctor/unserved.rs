//! Due jobs that nothing will start: no runner is live, their queue is paused, or no runner has a handler for their
//! kind.

use hourhand_store::{Counted, Finding, Operate, QueueCounts, Severity, StoreError};

use crate::json::stats_out::is_live;
use crate::observe::alerts::unserved::{kinds, listed};

/// The check's name. `--strict` ignores its warnings: they are not about the store itself, and `doctor --strict` is also run
/// before the first runner starts.
pub(super) const CHECK: &str = "unserved";

/// The findings about due jobs.
pub(super) async fn look(store: &dyn Operate) -> Result<Vec<Finding>, StoreError> {
    let (sessions, counts) = (store.sessions().await?, store.counts_of(Counted::Busy).await?);
    let due: Vec<&QueueCounts> = counts.queues.iter().filter(|queue| queue.overdue > 0).collect();
    let jobs_due = |queues: &[&QueueCounts]| match queues.iter().map(|queue| queue.overdue).sum() {
        1 => "1 job is due".to_owned(),
        jobs => format!("{jobs} jobs are due"),
    };
    if due.is_empty() {
        return Ok(Vec::new());
    }
    if !sessions.iter().any(|session| is_live(session, counts.now_ms)) {
        return Ok(vec![finding("runners", format!("none is live, and {}", jobs_due(&due)), "hourhand run")]);
    }
    let mut found = Vec::new();
    let (paused, open): (Vec<_>, Vec<_>) = due.into_iter().partition(|queue| queue.paused);
    if let Some(first) = paused.first() {
        let names = listed(paused.iter().map(|queue| &queue.queue));
        let message = format!("{} in paused queues: {names}", jobs_due(&paused));
        found.push(finding("queues", message, &format!("hourhand queue resume {}", first.queue)));
    }
    let kinds = kinds(store, open, &sessions, counts.now_ms).await?;
    if !kinds.is_empty() {
        let message = format!(
            "jobs are due, and no live runner has a handler for them, or takes their queue: {}",
            listed(kinds)
        );
        found.push(finding("kinds", message, "`hourhand handler list` shows why a module is not loaded"));
    }
    Ok(found)
}

fn finding(place: &str, message: String, fix: &str) -> Finding {
    Finding::around(CHECK, Severity::Warning, place, message, fix)
}
