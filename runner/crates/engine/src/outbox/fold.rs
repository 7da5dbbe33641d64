//! Finds the row of a batch that decides when a job starts, so that no row before it lets the job start. No IO.

use std::collections::HashMap;

use hourhand_admin::json::job_in::Target;
use hourhand_core::job::{Job, OnConflict};
use hourhand_core::names::{JobId, Name};

use super::request::{Action, Origin, Request};

/// The requests of a batch by id, each list in order.
#[derive(Default)]
pub(super) struct Fold<'a>(HashMap<&'a JobId, Vec<&'a Request>>);

impl<'a> Fold<'a> {
    pub(super) fn of(requests: &'a [Request]) -> Self {
        let mut fold = Self::default();
        requests.iter().for_each(|request| fold.0.entry(&request.id).or_default().push(request));
        fold
    }

    /// The requests with the id of this one: those before it, and those after it.
    pub(super) fn around(&self, request: &Request) -> (&[&'a Request], &[&'a Request]) {
        let all = &self.0[&request.id];
        let before = |seq| all.partition_point(|other| other.origin.seq < seq);
        (&all[..before(request.origin.seq)], &all[before(request.origin.seq.saturating_add(1))..])
    }

    /// Leaves out a request that will be refused.
    pub(super) fn remove(&mut self, request: &'a Request) {
        self.0.entry(&request.id).or_default().retain(|other| other.origin != request.origin);
    }

    /// The next row that cancels or replaces the job of this one, or else the last that reschedules it.
    pub(super) fn decider(&self, request: &Request, kind: &Name, queue: &Name) -> Option<&'a Request> {
        let mut last = None;
        for &later in self.around(request).1 {
            match &later.action {
                Action::Reschedule(target, _) if means(target, kind, queue) => last = Some(later),
                Action::Cancel(target) if means(target, kind, queue) => return Some(later),
                Action::Enqueue(job, _)
                    if (&job.kind, &job.queue) == (kind, queue)
                        && matches!(job.on_conflict, OnConflict::Replace | OnConflict::Reschedule) =>
                {
                    return Some(later);
                }
                _ => {}
            }
        }
        last
    }
}

/// Whether one of these rows has made a job.
pub(super) fn has_made(requests: &[&Request], job: &Job) -> bool {
    Origin::of(job).is_some_and(|origin| requests.iter().any(|request| request.origin == origin))
}

pub(super) fn means(target: &Target, kind: &Name, queue: &Name) -> bool {
    target.kind.as_ref().is_none_or(|own| own == kind) && target.queue.as_ref().is_none_or(|own| own == queue)
}
