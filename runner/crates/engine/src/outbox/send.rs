//! Sends the requests of a batch to the store. The result is that of sending them one by one, and sending them again changes nothing.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use hourhand_admin::json::job_in::Target;
use hourhand_admin::operate::act::change_released_all;
use hourhand_admin::operate::enqueue::conflict;
use hourhand_client::prefetched;
use hourhand_core::job::hidden::META_OUTBOX_AFTER;
use hourhand_core::job::reserved::{META_DEADLINE, META_EXPIRES, META_ID_UNTIL};
use hourhand_core::job::{Due, Job, JobView, Key, NewJob, OnConflict, State};
use hourhand_core::names::Name;
use hourhand_sql::outbox::{Drain, Outbox, Row, RowResult};
use hourhand_store::batch::calls;
use hourhand_store::{
    BATCH_MAX, Cause, Change, Disposition, Enqueued, JobRef, Retention, Store, StoreError, Verdict,
};
use hourhand_util::units::rfc3339;

use super::Stop;
use super::fold::{Fold, has_made, means};
use super::holds::BEHIND_MS_MAX;
use super::request::{Action, NEWER_BY_MS, Origin, Request, check, is_ordered, source};

/// The calls of the store that are under way at once.
const CALLS_AT_ONCE: usize = 32;
/// How long a runner gets to release a job that it has claimed at the end of an outage.
const RELEASE_WITHIN: Duration = Duration::from_millis(500);

/// What became of a row, or why it is refused.
pub(super) type Answer = Result<RowResult, String>;
/// The answers by the numbers of the rows.
pub(super) type Answers = HashMap<i64, Answer>;

pub(super) struct Sender<'a> {
    pub(super) store: &'a dyn Store,
    pub(super) database: &'a Name,
    pub(super) rules: &'a Outbox,
    pub(super) retention: Retention,
    pub(super) keeps_ids: bool,
    pub(super) offset_ms: i64,
}

impl Sender<'_> {
    /// Sends enqueues together, and then cancels and reschedules together, up to the next row with the id of one of those,
    /// or the next job with an ordering key that could overtake a rescheduled one.
    pub(super) async fn send(
        &self,
        drain: &mut Drain,
        requests: &[Request],
    ) -> Result<Answers, Stop> {
        let (mut answers, fold, mut full) = (Answers::new(), self.fold(requests).await?, None);
        let mut requests = &self.line_up(requests, &fold)[..];
        while !requests.is_empty() {
            let mut starts_job = false;
            let (mut enqueues, mut changes, mut changed) = (Vec::new(), Vec::new(), HashSet::new());
            while let Some(&request) = requests
                .first()
                .filter(|request| !changed.contains(&request.id))
            {
                match &request.action {
                    Action::Enqueue(job, _) if starts_job && is_ordered(job.key()) => break,
                    Action::Enqueue(job, _) => enqueues.push((request, &**job)),
                    Action::Cancel(target) => changes.push((request, target, None)),
                    Action::Reschedule(target, due) => changes.push((request, target, Some(*due))),
                }
                starts_job |= matches!(request.action, Action::Reschedule(..))
                    && self.due_since(request, &fold).is_some();
                changed.extend(changes.last().map(|(request, ..)| &request.id));
                requests = &requests[1..];
            }
            for call in calls(enqueues, |(_, job)| job.payload.len()) {
                // A full store still runs its jobs, so their cancels must not wait. The whole batch is sent again later.
                if full.is_some() {
                    break;
                }
                match self.enqueue(drain, call, &fold, &mut answers).await {
                    Err(stop @ Stop::Store(StoreError::Full(_))) => full = Some(stop),
                    sent => sent?,
                }
            }
            for call in changes.chunks(BATCH_MAX) {
                self.change(drain, call, &fold, full.is_some(), &mut answers)
                    .await?;
            }
        }
        full.map_or(Ok(answers), Err)
    }

    /// Sorts overdue jobs by due time, as runners claim between two calls. Rows with one id keep their order, and a job with
    /// `after_batch` stays behind all earlier rows.
    fn line_up<'a>(&self, requests: &'a [Request], fold: &Fold<'_>) -> Vec<&'a Request> {
        let (mut ids, mut highest, mut ranked) = (HashMap::new(), 0, Vec::new());
        for request in requests {
            let own = match &request.action {
                Action::Enqueue(job, _) if matches!(job.key(), Some(Key::AfterBatch(_))) => highest,
                _ => self.due_since(request, fold).unwrap_or(0),
            };
            let rank = ids.entry(&request.id).or_insert(0);
            *rank = own.max(*rank).max(request.due_ms(Due::NOW, self.offset_ms));
            highest = u64::max(highest, *rank);
            ranked.push((*rank, request));
        }
        ranked.sort_by_key(|(rank, _)| *rank);
        ranked.into_iter().map(|(_, request)| request).collect()
    }

    /// The due time of a reschedule, or of a job with an ordering key, if it has come and no later row overrides it.
    fn due_since(&self, request: &Request, fold: &Fold<'_>) -> Option<u64> {
        let keeps = |later: &&Request| matches!(&later.action, Action::Enqueue(job, _) if job.on_conflict == OnConflict::Keep);
        let due = match &request.action {
            Action::Reschedule(_, due) if fold.around(request).1.iter().all(keeps) => *due,
            Action::Enqueue(job, _) if is_ordered(job.key()) => match fold.decider_of(request, job)
            {
                Some(
                    later @ Request {
                        action: Action::Reschedule(..),
                        ..
                    },
                ) => {
                    return self.due_since(later, fold);
                }
                Some(_) => return None,
                None => job.due,
            },
            _ => return None,
        };
        let at = |due| request.due_ms(due, self.offset_ms);
        Some(at(due)).filter(|ms| *ms <= at(Due::In(request.age_ms() + 1)))
    }

    /// A row whose id is in several queues will be refused, so it must not change the rows before it.
    async fn fold<'a>(&self, requests: &'a [Request]) -> Result<Fold<'a>, StoreError> {
        let mut fold = Fold::of(requests, self.offset_ms);
        let checks = requests
            .iter()
            .map(|request| self.is_ambiguous(request, fold.around(request).0));
        let ambiguous = all(checks.collect()).await?;
        requests
            .iter()
            .zip(ambiguous)
            .filter(|(_, is)| *is)
            .for_each(|(request, _)| fold.remove(request));
        Ok(fold)
    }

    async fn is_ambiguous(
        &self,
        request: &Request,
        before: &[&Request],
    ) -> Result<bool, StoreError> {
        let (Action::Cancel(target) | Action::Reschedule(target, _)) = &request.action else {
            return Ok(false);
        };
        if before.is_empty() || target.queue.is_some() {
            return Ok(false);
        }
        let found = self.find(request, target).await?;
        let open = found.iter().filter(|view| self.is_open(request, view));
        let mut lanes: HashSet<_> = open.map(|view| (&view.job.kind, &view.job.queue)).collect();
        for earlier in before {
            match &earlier.action {
                Action::Enqueue(job, _) => _ = lanes.insert((&job.kind, &job.queue)),
                Action::Cancel(other) if other.queue.is_some() || lanes.len() == 1 => {
                    lanes.retain(|(kind, queue)| !means(other, kind, queue));
                }
                _ => {}
            }
        }
        let queues: HashSet<_> = lanes
            .iter()
            .filter(|it| means(target, it.0, it.1))
            .map(|it| it.1)
            .collect();
        Ok(queues.len() > 1
            && target
                .kind
                .as_ref()
                .is_none_or(|kind| !queues.contains(kind)))
    }

    async fn enqueue(
        &self,
        drain: &mut Drain,
        mut call: Vec<(&Request, &NewJob)>,
        fold: &Fold<'_>,
        answers: &mut Answers,
    ) -> Result<(), Stop> {
        let overtakers = self.answer_repeats(drain, &call, fold, answers).await?;
        call.retain(|(request, _)| !answers.contains_key(&request.origin.seq));
        let mut parts = vec![&call[..]];
        while let Some(part) = parts.pop().filter(|part| !part.is_empty()) {
            drain.hold().await?;
            let job_now = |(request, job): &(&Request, &NewJob)| {
                let mut job = request.job_now(job, self.offset_ms, fold.decider_of(request, job));
                job.meta.extend(
                    overtakers
                        .get(&request.origin.seq)
                        .map(|row| row.under(META_OUTBOX_AFTER)),
                );
                job
            };
            let jobs: Vec<NewJob> = part.iter().map(job_now).collect();
            match (prefetched::enqueue(self.store, &jobs).await, part) {
                (Ok(replies), _) => {
                    let each = part
                        .iter()
                        .zip(replies)
                        .map(|((it, job), reply)| self.answer(it, job, reply, fold));
                    let each = all(each.collect()).await?;
                    answers.extend(part.iter().map(|(request, _)| request.origin.seq).zip(each));
                }
                (Err(error), [(request, _)]) => {
                    _ = answers.insert(request.origin.seq, Err(of_one_job(error)?))
                }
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

    /// Answers the rows that must not be sent. For those that have committed late, returns the later row that had their id.
    async fn answer_repeats(
        &self,
        drain: &mut Drain,
        call: &[(&Request, &NewJob)],
        fold: &Fold<'_>,
        answers: &mut Answers,
    ) -> Result<HashMap<i64, Origin>, Stop> {
        let holders = all(call
            .iter()
            .map(|(request, job)| self.holder(request, job, fold))
            .collect())
        .await?;
        let makers = |job| {
            [Origin::of(job), Origin::last_of(job)]
                .into_iter()
                .flatten()
        };
        let numbers = call
            .iter()
            .zip(&holders)
            .flat_map(|((request, _), holder)| {
                holder
                    .iter()
                    .flat_map(|view| makers(&view.job))
                    .filter(|row| *row != request.origin)
                    .map(|row| row.seq)
            });
        let rows = drain.numbered(&Vec::from_iter(numbers)).await?;
        let mut overtakers = HashMap::new();
        for ((request, job), holder) in call.iter().zip(&holders) {
            let (Some(view), own) = (holder, request.origin) else {
                continue;
            };
            if makers(&view.job).any(|maker| is_repeat(request, maker, &rows)) {
                answers.insert(own.seq, Ok(id_taken(request, &view.job, fold)));
            } else if request.is_superseded_by(job, view, self.offset_ms) {
                answers.insert(own.seq, Ok(RowResult::Superseded));
            } else if let Some(later) = Origin::last_of(&view.job).filter(|row| row.is_from(own)) {
                overtakers.insert(own.seq, later);
            }
        }
        Ok(overtakers)
    }

    /// The last job with a row's id, if this row or a later one has had that id. `None` if the id itself stops a repeat.
    async fn holder(
        &self,
        request: &Request,
        job: &NewJob,
        fold: &Fold<'_>,
    ) -> Result<Option<JobView>, StoreError> {
        let frees_id = job
            .meta
            .iter()
            .any(|(key, _)| [META_ID_UNTIL, META_EXPIRES, META_DEADLINE].contains(&key.as_str()));
        let is_last = !request.was_sent && fold.around(request).1.is_empty();
        if self.keeps_ids && job.on_conflict == OnConflict::Keep && !frees_id && is_last {
            return Ok(None);
        }
        let mut found = self
            .store
            .find(Some(&job.queue), &request.id)
            .await?
            .into_iter();
        Ok(found.find(|view| {
            Origin::last_of(&view.job).is_some_and(|row| row.seq >= request.origin.seq)
        }))
    }

    async fn answer(
        &self,
        request: &Request,
        job: &NewJob,
        reply: Enqueued,
        fold: &Fold<'_>,
    ) -> Result<Answer, StoreError> {
        let holder = || self.store.find(Some(&job.queue), &request.id);
        let waits = |view: &JobView| view.job.kind == job.kind && reply.state != State::Running;
        let is_put_off =
            job.on_conflict != OnConflict::Reject && fold.decider_of(request, job).is_some();
        Ok(Ok(match reply.disposition {
            // The delay that was to keep the job from starting is beyond its deadline.
            Disposition::Conflict if is_put_off && holder().await?.iter().any(waits) => {
                RowResult::Superseded
            }
            Disposition::Conflict => {
                return Ok(Err(conflict(self.store, job, &reply).await.message));
            }
            Disposition::Created => RowResult::Created,
            Disposition::Replaced => RowResult::Replaced,
            Disposition::Rescheduled => RowResult::Rescheduled,
            Disposition::Kept if matches!(request.action, Action::Enqueue(_, false)) => {
                RowResult::Created
            }
            // The row keeps its first result.
            Disposition::Kept if request.was_sent => RowResult::Kept,
            Disposition::Kept => holder()
                .await?
                .first()
                .map_or(RowResult::Kept, |view| id_taken(request, &view.job, fold)),
        }))
    }

    /// Cancels jobs, or gives them the due time. No two have the same id.
    async fn change(
        &self,
        drain: &mut Drain,
        call: &[(&Request, &Target, Option<Due>)],
        fold: &Fold<'_>,
        is_full: bool,
        answers: &mut Answers,
    ) -> Result<(), Stop> {
        let found = all(call
            .iter()
            .map(|(request, target, _)| self.find(request, target))
            .collect())
        .await?;
        let (mut cancels, mut reschedules) = (Vec::new(), Vec::new());
        for ((request, _, due), found) in call.iter().zip(&found) {
            let seq = request.origin.seq;
            match (self.job_of(request, found), due) {
                (Err(answer), _) => _ = answers.insert(seq, answer),
                (Ok(view), None) => cancels.push((seq, place_of(&view.job))),
                // An earlier time could start a job that an unsent row replaces.
                (Ok(view), Some(due))
                    if is_full && request.due_ms(*due, self.offset_ms) <= view.due_ms => {}
                (Ok(view), Some(due)) => {
                    reschedules.push((seq, self.reschedule(request, view, *due, fold)))
                }
            }
        }
        drain.hold().await?;
        let (rows, jobs): (Vec<_>, Vec<_>) = cancels.into_iter().unzip();
        if !jobs.is_empty() {
            let verdicts = self
                .store
                .change(
                    &jobs,
                    Change::Cancel(self.retention),
                    &source(self.database),
                )
                .await?;
            let result = |verdict| match verdict {
                Verdict::Done | Verdict::Asked => Ok(RowResult::Cancelled),
                Verdict::NotFound | Verdict::Conflict(_) => Ok(RowResult::TooLate),
            };
            answers.extend(rows.into_iter().zip(verdicts.into_iter().map(result)));
        }
        let (rows, calls): (Vec<_>, Vec<_>) = reschedules.into_iter().unzip();
        answers.extend(rows.into_iter().zip(all(calls).await?));
        Ok(())
    }

    async fn reschedule(
        &self,
        request: &Request,
        view: &JobView,
        due: Due,
        fold: &Fold<'_>,
    ) -> Result<Answer, StoreError> {
        let (job, due_ms) = (&view.job, request.due_ms(due, self.offset_ms));
        if let Some(ms) = job
            .deadline_ms()
            .filter(|ms| *ms < due_ms && !view.state.is_finished())
        {
            let [deadline, due] = [ms, due_ms].map(rfc3339);
            return Ok(Err(format!(
                "expected a time by the job's deadline {deadline}, got {due}: enqueue it with a new deadline"
            )));
        }
        // A job that has started may have freed its id, so that a later enqueue makes a second job.
        let overrides =
            |later: &Request| view.attempt == 0 || !matches!(later.action, Action::Enqueue(..));
        if fold
            .decider(request, &job.kind, &job.queue, job.deadline_ms())
            .is_some_and(overrides)
        {
            return Ok(Ok(RowResult::Superseded));
        }
        // Such a job was enqueued with this due time, and may have started.
        let is_folded = has_made(fold.around(request).0, job)
            && view.state != State::Cancelled
            && (due == Due::NOW || view.due_ms + NEWER_BY_MS > due_ms);
        if is_folded && view.attempt > 0 || request.has_moved(view, self.database) {
            return Ok(Ok(RowResult::Rescheduled));
        }
        let (place, by, mut may_be_held) = (
            [place_of(job)],
            request.by(self.database),
            request.age_ms() > BEHIND_MS_MAX,
        );
        loop {
            let change = Change::Reschedule(request.due_now(due, view, self.offset_ms));
            return Ok(
                match change_released_all(self.store, &place, change, &by)
                    .await
                    .as_deref()
                {
                    Ok([Verdict::Done]) => Ok(RowResult::Rescheduled),
                    Ok(_) if is_folded => Ok(RowResult::Rescheduled),
                    Ok([Verdict::Asked]) => {
                        Err("a runner has prefetched the job, and did not release it".to_owned())
                    }
                    Ok([Verdict::Conflict(State::Running)]) if std::mem::take(&mut may_be_held) => {
                        tokio::time::sleep(RELEASE_WITHIN).await;
                        continue;
                    }
                    Ok(_) => Ok(RowResult::TooLate),
                    Err(error) => Err(of_one_job(error.clone())?),
                },
            );
        }
    }

    /// The jobs that have the id, the kind and the queue of a cancel or a reschedule.
    async fn find(&self, request: &Request, target: &Target) -> Result<Vec<JobView>, StoreError> {
        let is_meant = |view: &JobView| means(target, &view.job.kind, &view.job.queue);
        // Most jobs are in the queue of their kind, which spares a search of all queues.
        let mut found = self
            .store
            .find(target.queue.as_ref().or(target.kind.as_ref()), &request.id)
            .await?;
        let is_found = found
            .iter()
            .any(|view| is_meant(view) && self.is_open(request, view));
        if target.queue.is_none() && target.kind.is_some() && !is_found {
            found = self.store.find(None, &request.id).await?;
        }
        found.retain(is_meant);
        Ok(found)
    }

    /// The id may also belong to a job of another application.
    fn check(&self, view: &JobView) -> Result<(), String> {
        check(self.rules, Some(&view.job.kind), Some(&view.job.queue))
    }

    /// Whether a row can change this job.
    fn is_open(&self, request: &Request, view: &JobView) -> bool {
        self.check(view).is_ok()
            && !view.state.is_finished()
            && !request.is_older_than(view, self.offset_ms)
    }

    /// The one among these jobs that a cancel or a reschedule means, or else the row's answer.
    fn job_of<'a>(&self, request: &Request, found: &'a [JobView]) -> Result<&'a JobView, Answer> {
        let mut open = found.iter().filter(|view| self.is_open(request, view));
        match (
            open.next()
                .or_else(|| found.iter().find(|view| self.check(view).is_ok())),
            open.next(),
        ) {
            (Some(one), Some(two)) => Err(Err(format!(
                "queue: expected the queue of the job, got none, and {} is in both {} and {}",
                request.id, one.job.queue, two.job.queue
            ))),
            (Some(view), _) if request.is_older_than(view, self.offset_ms) => {
                Err(Ok(RowResult::Superseded))
            }
            (Some(view), _) => Ok(view),
            (None, _) => {
                let mut unlisted = found
                    .iter()
                    .filter(|view| !request.was_sent && !view.state.is_finished());
                Err(unlisted
                    .try_for_each(|view| self.check(view))
                    .map(|()| RowResult::NotFound))
            }
        }
    }
}

/// Whether a job of the row `maker` shows that the store has had this row. That of a later row does only if both wait for the
/// same reason: their marks were not written, or were taken back. Otherwise this row has committed late.
fn is_repeat(request: &Request, maker: Origin, rows: &[Row]) -> bool {
    let row = rows
        .iter()
        .find(|row| (row.seq, row.created_ms) == (maker.seq, maker.created_ms));
    maker == request.origin
        || maker.seq >= request.origin.seq
            && row.is_some_and(|row| row.is_waiting && (request.was_sent || !row.was_sent))
}

/// The result of an enqueue whose id this job has. A runner may have sent the batch before, and failed to mark its rows.
fn id_taken(request: &Request, job: &Job, fold: &Fold<'_>) -> RowResult {
    match Origin::of(job) {
        Some(origin) if origin == request.origin => RowResult::Created,
        _ if has_made(fold.around(request).1, job) => RowResult::Superseded,
        _ => RowResult::Kept,
    }
}

fn place_of(job: &Job) -> JobRef {
    JobRef {
        queue: job.queue.clone(),
        id: job.id.clone(),
    }
}

/// Runs calls of the store side by side, and keeps their order.
async fn all<T>(
    calls: Vec<impl Future<Output = Result<T, StoreError>>>,
) -> Result<Vec<T>, StoreError> {
    stream::iter(calls)
        .buffered(CALLS_AT_ONCE)
        .try_collect()
        .await
}

/// The reason for refusing a row, if one job can have caused the error. A store that refuses everything also refuses the mark,
/// so no row is marked then.
fn of_one_job(error: StoreError) -> Result<String, StoreError> {
    let is_general =
        error.is_unsure() || error.is_locked_out() || error.is_caused_by(Cause::Permission);
    match &error {
        StoreError::Invalid(_) => Ok(error.text().trim_start_matches("job 0: ").to_owned()),
        StoreError::Refused(_) if !is_general => Ok(error.to_string()),
        _ => Err(error),
    }
}
