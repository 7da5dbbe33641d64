//! Passes the kinds with overdue jobs from the store to the registry, which compiles their modules first.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use hourhand_core::names::Name;
use hourhand_store::{BacklogsByLane, QueueAndLaneCounts, QueueCounts, QueueSelection, Store};

use crate::shared::served::ServedHandlers;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Runs as long as the runner, but reads the store only while several modules wait for the compiler.
/// An empty `only_queues` means all queues.
pub(super) async fn compile_overdue_kinds_first(
    served: Arc<ServedHandlers>,
    store: Arc<dyn Store>,
    only_queues: BTreeSet<Name>,
) {
    loop {
        served.registry.wait_for_compile_backlog().await;

        // After a failure the order stays as it is. Other loops report an unavailable store.
        if let Ok(QueueAndLaneCounts {
            counts, backlogs, ..
        }) = store.count_lanes(QueueSelection::Busy).await
        {
            let mut kinds = overdue_kinds(&counts.queues, &backlogs, &only_queues);
            kinds.retain(|kind| served.allows_kind(kind));
            served.registry.compile_first(kinds);
        }

        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The kinds with overdue jobs in the queues from which this runner may claim.
fn overdue_kinds(
    queues: &[QueueCounts],
    backlogs: &BacklogsByLane,
    only_queues: &BTreeSet<Name>,
) -> BTreeSet<Name> {
    let paused: BTreeSet<&Name> = queues
        .iter()
        .filter(|counts| counts.paused)
        .map(|counts| &counts.queue)
        .collect();

    let mut kinds = BTreeSet::new();
    for (lane, backlog) in &backlogs.0 {
        let is_allowed = only_queues.is_empty() || only_queues.contains(&lane.queue);
        if backlog.overdue.jobs > 0 && is_allowed && !paused.contains(&lane.queue) {
            kinds.insert(lane.kind.clone());
        }
    }
    kinds
}

#[cfg(test)]
mod tests {
    use hourhand_store::{JobCountWithOldestTime, Lane, LaneBacklog};

    use super::*;

    #[test]
    fn only_jobs_that_this_runner_could_claim_change_the_compile_order() {
        let name = |text: &str| Name::new(text).unwrap();
        let queues = [QueueCounts {
            paused: true,
            ..QueueCounts::none(name("paused"))
        }];
        let mut backlogs = BacklogsByLane::default();
        for (queue, kind, overdue) in [
            ("shop", "charge", 1),
            ("shop", "refund", 0),
            ("paused", "export", 1),
            ("other", "mail", 1),
        ] {
            let lane = Lane {
                queue: name(queue),
                kind: name(kind),
            };
            let backlog = LaneBacklog {
                overdue: JobCountWithOldestTime::new(overdue, Some(1)),
                ..LaneBacklog::default()
            };
            backlogs.0.insert(lane, backlog);
        }

        let in_all = overdue_kinds(&queues, &backlogs, &BTreeSet::new());
        assert_eq!(in_all, BTreeSet::from([name("charge"), name("mail")]));

        let in_shop = overdue_kinds(&queues, &backlogs, &BTreeSet::from([name("shop")]));
        assert_eq!(in_shop, BTreeSet::from([name("charge")]));
    }
}
