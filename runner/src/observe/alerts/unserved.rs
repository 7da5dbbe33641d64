//! Kinds whose jobs are due although no live runner takes them. Serves alerts and the doctor.

use std::collections::BTreeSet;

use hourhand_core::job::State;
use hourhand_core::names::Name;
use hourhand_store::{FindJobs, ListQuery, QueueCounts, SessionSeen, StoreError};

use crate::json::stats_out::is_lane_served;

/// Most lanes that are searched for due jobs. Each takes a call.
pub(super) const SEARCHED_MAX: usize = 100;
/// Most names in a message.
const NAMED_MAX: usize = 10;

/// The kinds in these queues that no live runner has a handler for, or whose queue none takes jobs from. `now_ms` is the
/// store's clock.
pub(crate) async fn kinds<'a>(
    store: &dyn FindJobs,
    queues: impl IntoIterator<Item = &'a QueueCounts>,
    sessions: &[SessionSeen],
    now_ms: u64,
) -> Result<BTreeSet<&'a Name>, StoreError> {
    let mut unserved: Vec<(&Name, &Name)> = Vec::new();
    for queue in queues {
        let lanes = queue.kinds.iter().map(|kind| (&queue.queue, kind));
        unserved.extend(lanes.filter(|(queue, kind)| !is_lane_served(kind, queue, sessions, now_ms)));
    }
    let mut kinds = BTreeSet::new();
    for (queue, kind) in unserved.into_iter().take(SEARCHED_MAX) {
        if !kinds.contains(kind) && oldest_due_ms(store, queue, kind).await?.is_some() {
            kinds.insert(kind);
        }
    }
    Ok(kinds)
}

/// Since when a job of a kind has been due in a queue, if one is.
pub(super) async fn oldest_due_ms(
    store: &dyn FindJobs,
    queue: &Name,
    kind: &Name,
) -> Result<Option<u64>, StoreError> {
    let query = ListQuery {
        queue: Some(queue.clone()),
        kind: Some(kind.clone()),
        states: vec![State::Ready],
        limit: 1,
        ..ListQuery::default()
    };
    Ok(store.list(&query).await?.items.first().map(|job| job.due_ms))
}

/// The first names, and how many more there are.
pub(crate) fn listed<'a>(names: impl IntoIterator<Item = &'a Name>) -> String {
    let mut names: Vec<&str> = names.into_iter().map(Name::as_str).collect();
    let more = names.split_off(names.len().min(NAMED_MAX)).len();
    let more = if more > 0 { format!(" and {more} more") } else { String::new() };
    format!("{}{more}", names.join(", "))
}
