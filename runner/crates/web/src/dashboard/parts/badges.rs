//! The counts of retrying jobs and dead letters in the navigation.

use hourhand_monitor::snapshot::retries::RetryingJobCount;
use hourhand_monitor::verdict::FleetHealthVerdict;
use hourhand_store::NamespaceCounts;
use maud::{Html, html};

use super::text::{format_count, format_retrying};
use crate::api::access::tokens::ApiCaller;

/// The numbers in the navigation, of the viewer's queues.
#[derive(Clone, Copy, Default)]
pub(crate) struct NavigationBadges {
    retrying: RetryingJobCount,
    pub(crate) dead: u64,
}

impl NavigationBadges {
    pub(crate) fn new(verdict: &FleetHealthVerdict, caller: &ApiCaller) -> Self {
        let dead = verdict
            .reading
            .as_ref()
            .map_or(0, |snapshot| count_dead_letters(&snapshot.counts, caller));
        let retrying = verdict.retries.count(|queue| caller.may_use_queue(queue));
        Self { retrying, dead }
    }

    pub(crate) fn retries(self) -> Html {
        html! {
            span.badge.late #retry-count { @if self.retrying.jobs > 0 { (format_retrying(self.retrying)) } }
        }
    }

    pub(crate) fn dead(self) -> Html {
        html! { span.badge.bad #dead-count { @if self.dead > 0 { (format_count(self.dead)) } } }
    }
}

/// The number of dead letters in the viewer's queues.
pub(crate) fn count_dead_letters(counts: &NamespaceCounts, caller: &ApiCaller) -> u64 {
    let visible_queues = counts
        .queues
        .iter()
        .filter(|counts| caller.may_use_queue(&counts.queue));
    visible_queues.map(|counts| counts.dead).sum()
}
