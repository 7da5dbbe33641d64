//! Writes what a plan has decided, in an order that is right also while runners work on the target.

use std::collections::{HashMap, HashSet};

use hourhand_core::job::facts::META_FOLLOWS;
use hourhand_core::job::{Key, facts};

use super::past::total_entries;
use super::plan::{Plan, Step, Terms};
use super::survey::{Thing, job_seen};
use super::{ExportedJob, ExportedQueue, IMPORT_BYTES_MAX, Ledger, Line, Put};
use crate::{BatchState, Store, StoreError, Verdict};

/// Most items of one call. A job may name three lanes, and a call to Redis only some hundred.
const STEP: usize = 150;
/// Why a thing is left out that a plan has taken.
pub const CHANGED: &str = "it changed during the copy: copy again";

/// The target's record for a part and record of the source, where the line may not give it.
type Records = HashMap<(usize, u64), u64>;

/// The order of writes. A job that leaves its batch changes that, so batches are set afterwards.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    Pauses,
    State,
    Removals,
    Finished,
    CompletedRuns,
    Batches,
    /// Of an ordering key, the job that has started comes first. The others follow as they are due.
    Started,
    Waiting,
    /// The event for the end of a call must find the run that it wakes.
    EndedCalls,
    /// Those that are given up or have ended. A new member would begin a new batch.
    ClosedBatches,
    LastJobs,
    Ids,
    Resumes,
}

impl Stage {
    pub(super) fn of(job: &ExportedJob) -> Self {
        match job.job.key() {
            _ if job.end.is_none() && job.is_freed && job.job.event().is_some() => Self::EndedCalls,
            _ if job.end.is_some() || job.is_freed => Self::Finished,
            Some(Key::AfterBatch(_)) => Self::LastJobs,
            _ if job.is_first => Self::Started,
            _ => Self::Waiting,
        }
    }
}

/// The stage of a step, and its place in it. `None` for what the command writes.
fn order(step: &Step) -> Option<(Stage, u64, u64)> {
    let stage = match (step.thing(), step.source.is_some()) {
        (Thing::Record(..), _) => return None,
        (Thing::Pause(_), true) => Stage::Pauses,
        (Thing::Pause(_), false) => Stage::Resumes,
        _ if step.is_after_job => Stage::CompletedRuns,
        (Thing::State(_), _) => Stage::State,
        (Thing::Batch(batch), true) if batch.state != BatchState::Open => Stage::ClosedBatches,
        (Thing::Batch(_), _) => Stage::Batches,
        (Thing::Id(_), _) => Stage::Ids,
        (_, false) => Stage::Removals,
        (Thing::Job(job), _) => job.stage,
    };
    let job = step.source_job();
    Some((
        stage,
        job.map_or(0, |job| job.due_ms),
        job.map_or(0, |job| job.place),
    ))
}

/// The two stores of a copy.
pub struct Transfer<'a> {
    /// The source, or its shards. Each has its own sequence numbers, and so its own line.
    pub parts: &'a [&'a dyn Store],
    pub lines: &'a [Line],
    pub to: &'a dyn Store,
}

impl Transfer<'_> {
    /// Writes all but tokens, schedules, canaries and releases. `on_progress` gets the number of things that are written so far.
    pub async fn write(
        &self,
        plan: &mut Plan,
        ledger: &mut Option<Ledger<'_>>,
        on_progress: &mut (dyn FnMut(usize) + Send),
    ) -> Result<(), StoreError> {
        let queues = |has_totals: bool| {
            let put = |(queue, more): &(ExportedQueue, [u64; 4])| ExportedQueue {
                totals: if has_totals { *more } else { [0; 4] },
                ..queue.clone()
            };
            Vec::from_iter(plan.queues.values().map(put).map(Put::Queue))
        };
        self.put(queues(false)).await?;
        let records = self.records(plan).await?;
        let taken = plan.steps.values_mut().filter(|step| step.takes);
        let mut steps: Vec<_> = taken
            .filter_map(|step| Some((order(step)?, step)))
            .collect();
        steps.sort_unstable_by(|(a, one), (b, other)| {
            a.cmp(b).then_with(|| one.run().cmp(&other.run()))
        });
        let (mut written, mut changed_runs) = (0, HashSet::new());
        for stage in steps.chunk_by_mut(|(a, _), (b, _)| a.0 == b.0) {
            for some in stage.chunks_mut(STEP) {
                let (stage, mut some) = (
                    some[0].0.0,
                    Vec::from_iter(some.iter_mut().map(|(_, step)| &mut **step)),
                );
                some.extract_if(.., |step| {
                    step.run().is_some_and(|run| changed_runs.contains(run))
                })
                .for_each(|step| step.leave_out(CHANGED));
                let done = match stage {
                    Stage::Removals => self.remove(&some, plan.terms).await?,
                    _ => self.bring(&mut some, &records, plan.terms).await?,
                };
                for (step, is_done) in some.iter_mut().zip(done) {
                    (step.takes, step.is_done) = (is_done, is_done);
                    // An id that a job has taken meanwhile need not be remembered.
                    if !is_done && stage != Stage::Ids {
                        step.leave_out(CHANGED);
                        changed_runs.extend(step.run().map(str::to_owned));
                    }
                }
                if let Some(ledger) = ledger {
                    let entries = Vec::from_iter(
                        some.iter()
                            .filter(|step| step.is_done)
                            .map(|step| step.entry()),
                    );
                    ledger.add(&entries).await?;
                }
                written += some.len();
                on_progress(written);
            }
        }
        self.put(queues(true)).await?;
        let totals = Vec::from_iter(
            plan.queues
                .iter()
                .flat_map(|(name, (queue, _))| total_entries(name, queue.totals)),
        );
        let Some(ledger) = ledger else { return Ok(()) };
        ledger.add(&totals).await
    }

    /// Cancels waiting jobs, so that an operator can still retry them. Deletes the others.
    async fn remove(&self, steps: &[&mut Step], terms: Terms) -> Result<Vec<bool>, StoreError> {
        let (mut cancelled, mut deleted) = ((Vec::new(), Vec::new()), (Vec::new(), Vec::new()));
        for (at, step) in steps.iter().enumerate() {
            let Some(job) = step.target_job() else {
                continue;
            };
            let stays = job.end.is_none() && job.schedule.is_none() && !step.replaces;
            if stays { &mut cancelled } else { &mut deleted }.extend([(at, job.name.clone())]);
        }
        let (mut done, mut puts) = (vec![true; steps.len()], (Vec::new(), Vec::new()));
        for (at, verdict) in deleted.0.into_iter().zip(self.to.delete(&deleted.1).await?) {
            done[at] = matches!(verdict, Verdict::Done | Verdict::NotFound);
        }
        for (at, job) in cancelled
            .0
            .into_iter()
            .zip(self.to.export_jobs(&cancelled.1).await?)
        {
            let Some((mut job, seen)) = job
                .zip(steps[at].target_job())
                .filter(|(job, seen)| job.record == seen.record)
            else {
                continue;
            };
            job.cancel(terms.now_ms * 1_000);
            puts.extend([(
                at,
                Put::Job {
                    job: Box::new(job),
                    over: Some(seen.last_event.clone()),
                    id_from: 0,
                },
            )]);
        }
        puts.0
            .into_iter()
            .zip(self.put(puts.1).await?)
            .for_each(|(at, is_done)| done[at] = is_done);
        Ok(done)
    }

    /// A job that has replaced another has the same record in the source. It needs a new one if that other job stays in the target.
    async fn records(&self, plan: &Plan) -> Result<Records, StoreError> {
        let stays = plan.steps.values().filter(|step| !step.replaces);
        let used: HashSet<u64> = stays
            .filter_map(|step| Some(step.target_job()?.record))
            .collect();
        let mut records = Records::new();
        for step in plan.steps.values() {
            let Some(job) = step.source_job() else {
                continue;
            };
            if let Some(old) = step.target_job() {
                records.insert((job.part, job.record), old.record);
            } else if step.takes && used.contains(&self.lines[job.part].stretches.place(job.record))
            {
                records.insert((job.part, job.record), self.to.reserve_numbers(1).await?);
            }
        }
        Ok(records)
    }

    async fn bring(
        &self,
        steps: &mut [&mut Step],
        records: &Records,
        terms: Terms,
    ) -> Result<Vec<bool>, StoreError> {
        let (mut done, mut puts, mut places) = (vec![true; steps.len()], Vec::new(), Vec::new());
        let jobs = self.read_again(steps).await?;
        for (at, (step, job)) in steps.iter_mut().zip(jobs).enumerate() {
            let is_there = step.source.is_some();
            puts.push(match (step.thing(), job) {
                (_, Some(job)) => self.placed(job, step, records, terms),
                (Thing::Id(id), _) => Put::Id(id.clone()),
                (Thing::State(state), _) => Put::State {
                    bucket: state.bucket.clone(),
                    key: state.entry.key.clone(),
                    value: is_there.then(|| state.entry.found.value.clone()),
                    version: self.lines[0].stretches.place(state.entry.found.version),
                    over: match step.target.as_ref().map(|seen| &seen.thing) {
                        Some(Thing::State(old)) => old.entry.found.version,
                        _ => 0,
                    },
                },
                (Thing::Batch(batch), _) if is_there => Put::Batch(
                    batch.name.clone(),
                    batch.state,
                    [batch.completed, batch.dead, batch.cancelled],
                ),
                (Thing::Batch(batch), _) => {
                    Put::Batch(batch.name.clone(), BatchState::Open, [0; 3])
                }
                (Thing::Pause(queue), _) => {
                    if is_there {
                        self.to.pause(queue)
                    } else {
                        self.to.resume(queue)
                    }
                    .await?;
                    continue;
                }
                _ => {
                    done[at] = false;
                    continue;
                }
            });
            places.push(at);
        }
        places
            .into_iter()
            .zip(self.put(puts).await?)
            .for_each(|(at, is_done)| done[at] = is_done);
        for step in steps {
            if let (Thing::Batch(batch), None) = (step.thing(), &step.source) {
                self.to.delete_batch(&batch.name).await?;
            }
        }
        Ok(done)
    }

    /// The whole job of each step, unless it has changed since the survey.
    async fn read_again(
        &self,
        steps: &[&mut Step],
    ) -> Result<Vec<Option<ExportedJob>>, StoreError> {
        let mut jobs = Vec::from_iter(
            steps
                .iter()
                .map(|step| step.source_job()?.whole.as_deref().cloned()),
        );
        for part in 0..self.parts.len() {
            let own = steps
                .iter()
                .enumerate()
                .filter_map(|(at, step)| Some((at, step.source_job()?)));
            let (places, names): (Vec<_>, Vec<_>) = own
                .filter(|(_, job)| job.part == part)
                .map(|(at, job)| (at, job.name.clone()))
                .unzip();
            for (at, job) in places
                .into_iter()
                .zip(self.parts[part].export_jobs(&names).await?)
            {
                let planned = steps[at].source.as_ref().map(|seen| seen.version.decided);
                jobs[at] = job.filter(|job| Some(job_seen(job, part).1.version.decided) == planned);
            }
        }
        Ok(jobs)
    }

    /// A job with the target's numbers.
    fn placed(
        &self,
        mut job: ExportedJob,
        step: &mut Step,
        records: &Records,
        terms: Terms,
    ) -> Put {
        let part = step.source_job().map_or(0, |job| job.part);
        let numbers = &self.lines[part].stretches;
        let over = step.target_job().map(|old| old.last_event.clone());
        let placed_by = step.source_job().map(|job| job.placed_by);
        let stays = step
            .target_job()
            .filter(|old| Some(old.placed_by) == placed_by);
        job.place = stays.map_or(numbers.place(job.place), |old| old.place);
        let in_target = |record| {
            records
                .get(&(part, record))
                .copied()
                .unwrap_or(numbers.place(record))
        };
        job.record = in_target(job.record);
        let earlier = Vec::from_iter(
            job.job
                .follows()
                .map(|record| in_target(record).to_string()),
        );
        if !earlier.is_empty() {
            facts::set(&mut job.job.meta, META_FOLLOWS, earlier.join(" "));
        }
        job.has_id = step.id_from.is_some();
        if step.is_doubtful {
            job.doubt(terms.now_ms * 1_000);
        }
        // A key has gone on since the backup.
        job.holds_key &= !terms.backup;
        step.written = Some(job.reference());
        Put::Job {
            job: Box::new(job),
            over,
            id_from: step.id_from.unwrap_or(0),
        }
    }

    pub(super) async fn put(&self, items: Vec<Put>) -> Result<Vec<bool>, StoreError> {
        let (mut done, mut rest) = (Vec::new(), &items[..]);
        while !rest.is_empty() {
            let mut bytes = 0;
            let fitting = rest.iter().take(STEP).take_while(|item| {
                bytes += item.bytes();
                bytes <= IMPORT_BYTES_MAX
            });
            let (some, left) = rest.split_at(fitting.count().max(1));
            done.extend(self.to.put(some).await?);
            rest = left;
        }
        Ok(done)
    }

    /// Copies the journals of the jobs that are now the same in both stores. Returns how many.
    pub async fn write_journals(&self, plan: &Plan) -> Result<u64, StoreError> {
        let mut written = 0;
        for step in plan.steps.values() {
            let Some(job) = step.source_job() else {
                continue;
            };
            let is_same = step
                .target
                .as_ref()
                .zip(step.source.as_ref())
                .is_some_and(|(a, b)| a.version == b.version);
            let kept = step.target_job().filter(|_| is_same).map(|job| &job.name);
            let Some(name) = step.written.as_ref().filter(|_| step.is_done).or(kept) else {
                continue;
            };
            for attempt in 1..=job.attempts {
                if let Some(journal) = self.parts[job.part]
                    .journal(&job.name, Some(attempt))
                    .await?
                {
                    written += u64::from(self.to.copy_journal(name, &journal).await?);
                }
            }
        }
        Ok(written)
    }
}
