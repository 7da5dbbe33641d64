//! Sends the requests of a batch to the store. The result is that of sending them one by one, and sending them again changes nothing.

use std::collections::{HashMap, HashSet};

use futures_util::{StreamExt, TryStreamExt, stream};
use hourhand_core::job::{Due, Job, JobView, NewJob, OnConflict, id_until};
use hourhand_core::names::Name;
use hourhand_sql::outbox::{Drain, Outbox};
use hourhand_store::batch::calls;
use hourhand_store::{BATCH_MAX, Cause, Change, Disposition, JobRef, Retention, Store, StoreError, Verdict};

use super::Stop;
use super::request::{Action, Request, check, source};
use crate::client::prefetched;
use crate::json::job_in::Target;
use crate::operate::act::change_released_all;
use crate::operate::enqueue::conflict;

/// The calls of the store that are under way at once.
const CALLS_AT_ONCE: usize = 32;

/// Rows, each with the reason for its refusal.
type Refused = Vec<(i64, String)>;

pub(super) struct Sender<'a> {
    pub(super) store: &'a dyn Store,
    pub(super) database: &'a Name,
    pub(super) rules: &'a Outbox,
    pub(super) retention: Retention,
    pub(super) keeps_ids: bool,
    pub(super) offset_ms: i64,
}

impl Sender<'_> {
    /// Sends enqueues together, and then cancels and reschedules together, up to the next row with the id of one of those.
    pub(super) async fn send(&self, drain: &mut Drain, mut requests: &[Request]) -> Result<Refused, Stop> {
        let (mut refused, changed_later, mut full) = (Vec::new(), changed_later(requests), None);
        while !requests.is_empty() {
            let (mut enqueues, mut changes, mut changed) = (Vec::new(), Vec::new(), HashSet::new());
            while let Some(request) = requests.first().filter(|request| !changed.contains(&request.id)) {
                match &request.action {
                    Action::Enqueue(job, _) => enqueues.push((request, &**job)),
                    Action::Cancel(target) => changes.push((request, target, None)),
                    Action::Reschedule(target, due) => changes.push((request, target, Some(*due))),
                }
                changed.extend(changes.last().map(|(request, ..)| &request.id));
                requests = &requests[1..];
            }
            for call in calls(enqueues, |(_, job)| job.payload.len()) {
                // A full store still runs its jobs, so their cancels must not wait. The whole batch is sent again later.
                if full.is_some() {
                    break;
                }
                match self.enqueue(drain, call, &changed_later, &mut refused).await {
                    Err(stop @ Stop::Store(StoreError::Full(_))) => full = Some(stop),
                    sent => sent?,
                }
            }
            for call in changes.chunks(BATCH_MAX) {
                self.change(drain, call, &changed_later, &mut refused).await?;
            }
        }
        full.map_or(Ok(refused), Err)
    }

    async fn enqueue(
        &self,
        drain: &mut Drain,
        call: Vec<(&Request, &NewJob)>,
        changed_later: &HashSet<i64>,
        refused: &mut Refused,
    ) -> Result<(), Stop> {
        let seen = all(call.iter().map(|(request, job)| self.was_sent(request, job)).collect()).await?;
        let call: Vec<_> =
            call.into_iter().zip(seen).filter_map(|(item, was_sent)| (!was_sent).then_some(item)).collect();
        let mut parts = vec![&call[..]];
        while let Some(part) = parts.pop().filter(|part| !part.is_empty()) {
            drain.hold().await?;
            let jobs: Vec<NewJob> = part
                .iter()
                .map(|(request, job)| {
                    request.job_now(job, self.offset_ms, changed_later.contains(&request.origin.seq))
                })
                .collect();
            match (prefetched::enqueue(self.store, &jobs).await, part) {
                (Ok(answers), _) => {
                    for ((request, job), answer) in part.iter().zip(answers) {
                        if answer.disposition == Disposition::Conflict {
                            refused
                                .push((request.origin.seq, conflict(self.store, job, &answer).await.message));
                        }
                    }
                }
                (Err(error), [(request, _)]) => refused.push((request.origin.seq, of_one_job(error)?)),
                // One job fails a whole call.
                (Err(error), _) => {
                    of_one_job(error)?;
                    let (first, second) = part.split_at(part.len() / 2);
                    parts.extend([second, first]);
                }
            }
        }
        Ok(())
    }

    /// Whether the store has the job of this row, or of a later one. It is asked only if the id would not stop a repeat.
    async fn was_sent(&self, request: &Request, job: &NewJob) -> Result<bool, StoreError> {
        if self.keeps_ids && job.on_conflict == OnConflict::Keep && id_until(&job.meta).is_none() {
            return Ok(false);
        }
        let found = self.store.find(Some(&job.queue), &request.id).await?;
        Ok(found.iter().any(|view| request.is_overtaken_by(&view.job) == Some(true)))
    }

    /// Cancels jobs, or gives them the due time. No two have the same id.
    async fn change(
        &self,
        drain: &mut Drain,
        call: &[(&Request, &Target, Option<Due>)],
        changed_later: &HashSet<i64>,
        refused: &mut Refused,
    ) -> Result<(), Stop> {
        let found =
            all(call.iter().map(|(request, target, _)| self.job_of(request, target)).collect()).await?;
        let by = source(self.database);
        let (mut cancels, mut reschedules) = (Vec::new(), Vec::new());
        for ((request, _, due), found) in call.iter().zip(found) {
            match (found, due) {
                (Ok(job), None) => cancels.extend(job),
                (Ok(job), Some(due)) => {
                    let is_changed = changed_later.contains(&request.origin.seq);
                    reschedules.extend(job.map(|job| self.reschedule(request, job, (*due, is_changed), &by)));
                }
                (Err(why), _) => refused.push((request.origin.seq, why)),
            }
        }
        drain.hold().await?;
        if !cancels.is_empty() {
            self.store.change(&cancels, Change::Cancel(self.retention), &by).await?;
        }
        refused.extend(all(reschedules).await?.into_iter().flatten());
        Ok(())
    }

    /// Returns the row's refusal, if there is one.
    async fn reschedule(
        &self,
        request: &Request,
        job: JobRef,
        (due, is_changed): (Due, bool),
        by: &str,
    ) -> Result<Option<(i64, String)>, StoreError> {
        let change = Change::Reschedule(request.due_now(due, self.offset_ms, is_changed));
        let why = match change_released_all(self.store, &[job], change, by).await {
            Ok(verdicts) if verdicts.contains(&Verdict::Asked) => {
                "a runner has prefetched the job, and did not release it".to_owned()
            }
            Ok(_) => return Ok(None),
            Err(error) => of_one_job(error)?,
        };
        Ok(Some((request.origin.seq, why)))
    }

    /// The job that a cancel or a reschedule means, unless it has ended; or why the row is refused.
    async fn job_of(
        &self,
        request: &Request,
        target: &Target,
    ) -> Result<Result<Option<JobRef>, String>, StoreError> {
        let is_meant = |view: &JobView| {
            let Job { kind, queue, .. } = &view.job;
            // The id may also belong to a job of another application.
            let is_listed = check(self.rules, Some(kind), Some(queue)).is_ok();
            is_listed
                && means(target, kind, queue)
                && !view.state.is_finished()
                && !request.is_older_than(view, self.offset_ms)
        };
        // Most jobs are in the queue of their kind, which spares a search of all queues.
        let mut found = self.store.find(target.queue.as_ref().or(target.kind.as_ref()), &request.id).await?;
        if target.queue.is_none() && target.kind.is_some() && !found.iter().any(is_meant) {
            found = self.store.find(None, &request.id).await?;
        }
        found.retain(is_meant);
        Ok(match &found[..] {
            [] => Ok(None),
            [view] => Ok(Some(JobRef { queue: view.job.queue.clone(), id: view.job.id.clone() })),
            [one, two, ..] => Err(format!(
                "queue: expected the queue of the job, got none, and {} is in both {} and {}",
                request.id, one.job.queue, two.job.queue
            )),
        })
    }
}

/// The rows whose job a later one of these requests cancels or reschedules.
fn changed_later(requests: &[Request]) -> HashSet<i64> {
    let (mut later, mut rows) = (HashMap::<_, Vec<&Target>>::new(), HashSet::new());
    for request in requests.iter().rev() {
        match &request.action {
            Action::Enqueue(job, _) => {
                let mut targets = later.get(&request.id).into_iter().flatten();
                rows.extend(
                    targets.any(|target| means(target, &job.kind, &job.queue)).then_some(request.origin.seq),
                );
            }
            Action::Cancel(target) | Action::Reschedule(target, _) => {
                let others = later.entry(&request.id).or_default();
                let is_same = |other: &&Target| (&other.kind, &other.queue) == (&target.kind, &target.queue);
                let is_as_wide =
                    |other: &&Target| is_same(other) || other.kind.is_none() && other.queue.is_none();
                rows.extend(others.iter().any(is_as_wide).then_some(request.origin.seq));
                others.extend((!others.iter().any(is_same)).then_some(target));
            }
        }
    }
    rows
}

fn means(target: &Target, kind: &Name, queue: &Name) -> bool {
    target.kind.as_ref().is_none_or(|own| own == kind) && target.queue.as_ref().is_none_or(|own| own == queue)
}

/// Runs calls of the store side by side, and keeps their order.
async fn all<T>(calls: Vec<impl Future<Output = Result<T, StoreError>>>) -> Result<Vec<T>, StoreError> {
    stream::iter(calls).buffered(CALLS_AT_ONCE).try_collect().await
}

/// The reason for refusing a row, if one job can have caused the error. A store that refuses everything also refuses the mark,
/// so no row is marked then.
fn of_one_job(error: StoreError) -> Result<String, StoreError> {
    let is_general = error.is_unsure() || error.is_locked_out() || error.is_caused_by(Cause::Permission);
    match &error {
        StoreError::Invalid(_) => Ok(error.text().trim_start_matches("job 0: ").to_owned()),
        StoreError::Refused(_) if !is_general => Ok(error.to_string()),
        _ => Err(error),
    }
}
