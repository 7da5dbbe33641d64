//! Sends the requests of a batch to the store. The result is that of sending them one by one, and sending them again changes nothing.

use std::collections::{HashMap, HashSet};

use futures_util::{StreamExt, TryStreamExt, stream};
use hourhand_admin::json::job_in::Target;
use hourhand_admin::operate::act::change_released_all;
use hourhand_admin::operate::enqueue::conflict;
use hourhand_client::prefetched;
use hourhand_core::job::{Due, Job, JobView, NewJob, OnConflict, id_until};
use hourhand_core::names::{JobId, Name};
use hourhand_sql::outbox::{Drain, Outbox};
use hourhand_store::batch::calls;
use hourhand_store::{BATCH_MAX, Cause, Change, Disposition, JobRef, Retention, Store, StoreError, Verdict};

use super::Stop;
use super::request::{Action, Request, check, source};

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
        let (mut refused, later, mut full) = (Vec::new(), Changes::of(requests), None);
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
                match self.enqueue(drain, call, &later, &mut refused).await {
                    Err(stop @ Stop::Store(StoreError::Full(_))) => full = Some(stop),
                    sent => sent?,
                }
            }
            // A reschedule could start a job that an unsent row replaces.
            changes.retain(|(.., due)| full.is_none() || due.is_none());
            for call in changes.chunks(BATCH_MAX) {
                self.change(drain, call, &later, &mut refused).await?;
            }
        }
        full.map_or(Ok(refused), Err)
    }

    async fn enqueue(
        &self,
        drain: &mut Drain,
        call: Vec<(&Request, &NewJob)>,
        later: &Changes<'_>,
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
                    request.job_now(job, self.offset_ms, later.follow(request, &job.kind, &job.queue))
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
        later: &Changes<'_>,
        refused: &mut Refused,
    ) -> Result<(), Stop> {
        let found =
            all(call.iter().map(|(request, target, _)| self.job_of(request, target)).collect()).await?;
        let (mut cancels, mut reschedules) = (Vec::new(), Vec::new());
        for ((request, _, due), found) in call.iter().zip(found) {
            match (found, due) {
                (Ok(None), _) => {}
                (Ok(Some((job, _))), None) => cancels.push(job),
                (Ok(Some((job, kind))), Some(due)) => {
                    let is_changed = later.follow(request, &kind, &job.queue);
                    reschedules.push(self.reschedule(request, job, *due, is_changed));
                }
                (Err(why), _) => refused.push((request.origin.seq, why)),
            }
        }
        drain.hold().await?;
        if !cancels.is_empty() {
            self.store.change(&cancels, Change::Cancel(self.retention), &source(self.database)).await?;
        }
        refused.extend(all(reschedules).await?.into_iter().flatten());
        Ok(())
    }

    /// Returns the row's refusal, if there is one.
    async fn reschedule(
        &self,
        request: &Request,
        job: JobRef,
        due: Due,
        is_changed: bool,
    ) -> Result<Option<(i64, String)>, StoreError> {
        let change = Change::Reschedule(request.due_now(due, self.offset_ms, is_changed));
        let why = match change_released_all(self.store, &[job], change, &request.by(self.database)).await {
            Ok(verdicts) if verdicts.contains(&Verdict::Asked) => {
                "a runner has prefetched the job, and did not release it".to_owned()
            }
            Ok(_) => return Ok(None),
            Err(error) => of_one_job(error)?,
        };
        Ok(Some((request.origin.seq, why)))
    }

    /// The job that a cancel or a reschedule means and its kind, unless it has ended; or why the row is refused.
    async fn job_of(
        &self,
        request: &Request,
        target: &Target,
    ) -> Result<Result<Option<(JobRef, Name)>, String>, StoreError> {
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
            [view] if request.has_moved(view, self.database) => Ok(None),
            [view] => {
                let Job { queue, id, kind, .. } = &view.job;
                Ok(Some((JobRef { queue: queue.clone(), id: id.clone() }, kind.clone())))
            }
            [one, two, ..] => Err(format!(
                "queue: expected the queue of the job, got none, and {} is in both {} and {}",
                request.id, one.job.queue, two.job.queue
            )),
        })
    }
}

/// The cancels and reschedules of a batch, by id.
struct Changes<'a>(HashMap<&'a JobId, Vec<(i64, &'a Target)>>);

impl<'a> Changes<'a> {
    fn of(requests: &'a [Request]) -> Self {
        let mut all = HashMap::<_, Vec<_>>::new();
        for request in requests {
            if let Action::Cancel(target) | Action::Reschedule(target, _) = &request.action {
                all.entry(&request.id).or_default().push((request.origin.seq, target));
            }
        }
        Self(all)
    }

    /// Whether a later row changes the job of this one, which has this kind and queue.
    fn follow(&self, request: &Request, kind: &Name, queue: &Name) -> bool {
        let last_first = self.0.get(&request.id).into_iter().flatten().rev();
        last_first
            .take_while(|(seq, _)| *seq > request.origin.seq)
            .any(|(_, target)| means(target, kind, queue))
    }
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
