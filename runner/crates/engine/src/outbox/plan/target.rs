//! Finds the job that a cancel or a reschedule means, among the stored jobs of its id and those of earlier rows.

use std::collections::{BTreeSet, HashSet};

use hourhand_core::job::{JobView, NewJob};
use hourhand_core::names::Name;
use hourhand_input::job_in::CancelOrRescheduleTarget;
use hourhand_sql::outbox::OutboxSettings;
use hourhand_store::JobRef;
use hourhand_store::work::outbox_rows::OutboxTargetJob;

use super::newer::overrides_change;
use crate::outbox::request::{ParsedOutboxRow, RequestedOutboxAction, check_listed};

pub(super) enum OutboxTargetLookupResult {
    Job(OutboxTargetJob),
    NoJob,
    Refused(String),
}

/// The jobs of one id.
pub(super) struct OutboxTargetJobFinder<'a> {
    holders: &'a [JobView],
    outbox_settings: &'a OutboxSettings,
    /// One job of the earlier rows for each of their queues and kinds.
    new_jobs: Vec<&'a NewJob>,
    /// The queues whose last row is a cancel.
    cancelled_queues: HashSet<Name>,
}

impl<'a> OutboxTargetJobFinder<'a> {
    pub(super) fn new(holders: &'a [JobView], outbox_settings: &'a OutboxSettings) -> Self {
        Self {
            holders,
            outbox_settings,
            new_jobs: Vec::new(),
            cancelled_queues: HashSet::new(),
        }
    }

    pub(super) fn record_enqueue(&mut self, job: &'a NewJob) {
        self.cancelled_queues.remove(&job.queue);

        let is_alike = |other: &&NewJob| other.queue == job.queue && other.kind == job.kind;
        if !self.new_jobs.iter().any(is_alike) {
            self.new_jobs.push(job);
        }
    }

    pub(super) fn record_cancel(&mut self, queue: &Name) {
        self.cancelled_queues.insert(queue.clone());
    }

    /// Finds the job that a cancel or a reschedule targets. Refuses an id that is in several queues,
    /// unless the row names one of them as its queue or kind.
    pub(super) fn find(
        &self,
        request: &ParsedOutboxRow,
        target: &CancelOrRescheduleTarget,
    ) -> OutboxTargetLookupResult {
        let is_match = |view: &&JobView| target.matches(&view.job.kind, &view.job.queue);
        let (listed, unlisted): (Vec<_>, Vec<_>) = self
            .holders
            .iter()
            .filter(is_match)
            .partition(|view| check_job_listed(self.outbox_settings, view).is_ok());
        let mut new_jobs = self.new_jobs.clone();
        new_jobs.retain(|job| target.matches(&job.kind, &job.queue));

        let changeable = listed
            .iter()
            .filter(|view| can_change(request, target, view, self.outbox_settings));
        let mut open_queues: BTreeSet<&Name> = changeable.map(|view| &view.job.queue).collect();
        open_queues.extend(new_jobs.iter().map(|job| &job.queue));
        open_queues.retain(|queue| !self.cancelled_queues.contains(*queue));

        let queue_of_kind = target
            .kind
            .as_ref()
            .filter(|kind| open_queues.contains(kind));
        let queue = match (queue_of_kind, &Vec::from_iter(open_queues)[..]) {
            (Some(queue), _) | (None, &[queue]) => queue,
            (None, [one, two, ..]) => {
                let id = &request.id;
                return OutboxTargetLookupResult::Refused(format!(
                    "queue: expected the queue of the job, got none, and {id} is in both {one} and {two}"
                ));
            }
            // The store reports the result for a job that can no longer be changed.
            (None, []) => match (new_jobs.last(), listed.first()) {
                (Some(job), _) => &job.queue,
                (None, Some(view)) => &view.job.queue,
                (None, None) => return self.refuse_if_foreign(request, &unlisted),
            },
        };

        let holder = listed.iter().find(|view| view.job.queue == *queue);
        let stored_kind = holder.map(|view| view.job.kind.clone());
        new_jobs.retain(|job| job.queue == *queue);
        let new_kinds = new_jobs.iter().map(|job| job.kind.clone());

        OutboxTargetLookupResult::Job(OutboxTargetJob {
            job: JobRef {
                queue: queue.clone(),
                id: request.id.clone(),
            },
            kinds: stored_kind.into_iter().chain(new_kinds).collect(),
            only_after_change: holder.is_some_and(|view| overrides_change(view, request)),
        })
    }

    /// Refuses a new row whose id belongs to an unfinished job of another application.
    fn refuse_if_foreign(
        &self,
        request: &ParsedOutboxRow,
        unlisted: &[&JobView],
    ) -> OutboxTargetLookupResult {
        let unfinished = unlisted.iter().find(|view| !view.state.is_finished());
        match unfinished.map(|view| check_job_listed(self.outbox_settings, view)) {
            Some(Err(reason)) if request.is_new() => OutboxTargetLookupResult::Refused(reason),
            _ => OutboxTargetLookupResult::NoJob,
        }
    }
}

/// Whether a cancel or a reschedule means this job, and can change it.
pub(in crate::outbox) fn can_change(
    request: &ParsedOutboxRow,
    target: &CancelOrRescheduleTarget,
    view: &JobView,
    outbox_settings: &OutboxSettings,
) -> bool {
    target.matches(&view.job.kind, &view.job.queue)
        && check_job_listed(outbox_settings, view).is_ok()
        && !view.state.is_finished()
        && !overrides_change(view, request)
}

/// Whether a later one of `rows`, which all have the id of `request`, is a cancel that matches the kind and queue of `job`.
pub(super) fn has_later_cancel(
    request: &ParsedOutboxRow,
    job: &NewJob,
    rows: &[&ParsedOutboxRow],
) -> bool {
    let mut later_rows = rows.iter().filter(|later| later.row.seq > request.row.seq);

    later_rows.any(|later| match &later.action {
        RequestedOutboxAction::Cancel(target) => target.matches(&job.kind, &job.queue),
        _ => false,
    })
}

fn check_job_listed(outbox_settings: &OutboxSettings, view: &JobView) -> Result<(), String> {
    check_listed(outbox_settings, Some(&view.job.kind), Some(&view.job.queue))
}
