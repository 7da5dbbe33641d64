//! Finds the row of a batch that decides when a job starts, so that no row before it lets the job start. No IO.

use std::collections::HashMap;

use hourhand_admin::json::job_in::Target;
use hourhand_core::job::{Due, Job, NewJob, OnConflict};
use hourhand_core::names::{JobId, Name};

use super::request::{Action, Origin, Request};

/// The requests of a batch by id, each list in order.
pub(super) struct Fold<'a> {
    by_id: HashMap<&'a JobId, Vec<&'a Request>>,
    offset_ms: i64,
}

impl<'a> Fold<'a> {
    pub(super) fn of(requests: &'a [Request], offset_ms: i64) -> Self {
        let mut fold = Self {
            by_id: HashMap::new(),
            offset_ms,
        };
        requests
            .iter()
            .for_each(|request| fold.by_id.entry(&request.id).or_default().push(request));
        fold
    }

    /// The requests with the id of this one: those before it, and those after it.
    pub(super) fn around(&self, request: &Request) -> (&[&'a Request], &[&'a Request]) {
        let all = &self.by_id[&request.id];
        let before = |seq| all.partition_point(|other| other.origin.seq < seq);
        (
            &all[..before(request.origin.seq)],
            &all[before(request.origin.seq.saturating_add(1))..],
        )
    }

    /// Leaves out a request that will be refused.
    pub(super) fn remove(&mut self, request: &'a Request) {
        self.by_id
            .entry(&request.id)
            .or_default()
            .retain(|other| other.origin != request.origin);
    }

    /// The [`decider`](Self::decider) for the job that a row enqueues.
    pub(super) fn decider_of(&self, request: &Request, job: &NewJob) -> Option<&'a Request> {
        self.decider(
            request,
            &job.kind,
            &job.queue,
            job.deadline_ms(request.due_ms(Due::NOW, self.offset_ms)),
        )
    }

    /// The next row that cancels or replaces the job of this one, or else the last that reschedules it. A reschedule beyond
    /// the job's deadline will be refused, and decides nothing.
    pub(super) fn decider(
        &self,
        request: &Request,
        kind: &Name,
        queue: &Name,
        deadline_ms: Option<u64>,
    ) -> Option<&'a Request> {
        let mut last = None;
        for &later in self.around(request).1 {
            let fits = |due| deadline_ms.is_none_or(|ms| later.due_ms(due, self.offset_ms) <= ms);
            match &later.action {
                Action::Reschedule(target, due) if means(target, kind, queue) && fits(*due) => {
                    last = Some(later)
                }
                Action::Cancel(target) if means(target, kind, queue) => return Some(later),
                Action::Enqueue(job, _) if (&job.kind, &job.queue) == (kind, queue) => {
                    match job.on_conflict {
                        OnConflict::Replace => return Some(later),
                        OnConflict::Reschedule if fits(job.due) || job.deadline_ms(0).is_some() => {
                            return Some(later);
                        }
                        _ => {}
                    }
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
    target.kind.as_ref().is_none_or(|own| own == kind)
        && target.queue.as_ref().is_none_or(|own| own == queue)
}
