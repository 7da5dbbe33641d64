//! Writes what a plan has decided, in an order that is right also while runners work on the target.

use std::collections::{HashMap, HashSet};

use hourhand_core::job::facts::{self, META_FOLLOWS};

use super::baseline::total_entries;
use super::inventory::{CopyItem, summarize_job};
use super::plan::{CopyOptions, CopyPlan, CopyPlanStep};
use super::stage::CopyWriteStage;
use super::{
    CopyLedger, CopySeries, ExportedHandlerStateEntry, ExportedJob, ExportedQueue,
    IMPORT_BYTES_MAX, ImportWrite,
};
use crate::{BatchState, JobChangeOutcome, Store, StoreError};

/// Most items of one call. A job may name three lanes, and a call to Redis only some hundred.
const CALL_ITEMS_MAX: usize = 150;
/// The reason for leaving out an item that has changed since it was planned.
pub const CHANGED: &str = "it changed during the copy: copy again";

/// Maps a shard and record of the source to the target's record. It overrides the series' mapping.
type SourceToTargetRecordIds = HashMap<(usize, u64), u64>;

/// The sort key of a write.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct CopyWriteSortKey {
    stage: CopyWriteStage,
    due_ms: u64,
    position: u64,
}

/// When a step is written. `None` for the records that the command writes itself.
fn write_order(step: &CopyPlanStep) -> Option<CopyWriteSortKey> {
    let is_in_source = step.source.is_some();
    let stage = match step.thing() {
        CopyItem::Record(..) => return None,
        CopyItem::Pause(_) if is_in_source => CopyWriteStage::Pauses,
        CopyItem::Pause(_) => CopyWriteStage::Resumes,
        _ if step.is_of_completed_run => CopyWriteStage::CompletedRuns,
        CopyItem::State(_) => CopyWriteStage::State,
        CopyItem::Batch(batch) if is_in_source && batch.state != BatchState::Open => {
            CopyWriteStage::ClosedBatches
        }
        CopyItem::Batch(_) => CopyWriteStage::Batches,
        CopyItem::Id(_) => CopyWriteStage::Ids,
        CopyItem::Job(job) if is_in_source => job.stage,
        CopyItem::Job(_) => CopyWriteStage::Removals,
    };

    let job = step.source_job();
    Some(CopyWriteSortKey {
        stage,
        due_ms: job.map_or(0, |job| job.due_ms),
        position: job.map_or(0, |job| job.position),
    })
}

/// The steps that change the target, in the order of their writes. A run's entries stay together.
fn sorted_writes(plan: &mut CopyPlan) -> Vec<(CopyWriteSortKey, &mut CopyPlanStep)> {
    let mut writes = Vec::new();
    for step in plan.steps.values_mut() {
        if step.takes
            && let Some(key) = write_order(step)
        {
            writes.push((key, step));
        }
    }

    writes.sort_unstable_by(|(key, step), (other_key, other)| {
        key.cmp(other_key)
            .then_with(|| step.run_key().cmp(&other.run_key()))
    });
    writes
}

/// The write that registers a queue in the target, and adds `totals` to its totals there.
fn queue_write(queue: &ExportedQueue, totals: [u64; 4]) -> ImportWrite {
    ImportWrite::Queue(ExportedQueue {
        totals,
        ..queue.clone()
    })
}

/// Writes a plan to the target of a copy.
pub struct CopyWriter<'a> {
    /// The source, or its shards. Each has its own sequence numbers, and so its own series.
    pub parts: &'a [&'a dyn Store],
    pub lines: &'a [CopySeries],
    pub to: &'a dyn Store,
}

impl CopyWriter<'_> {
    /// Writes all items but tokens, schedules, canaries and releases. `on_progress` gets the number
    /// of items that are written so far.
    pub async fn write(
        &self,
        plan: &mut CopyPlan,
        ledger: &mut Option<CopyLedger<'_>>,
        on_progress: &mut (dyn FnMut(usize) + Send),
    ) -> Result<(), StoreError> {
        let queues = plan.queues.values();
        let without_totals = Vec::from_iter(queues.map(|(queue, _)| queue_write(queue, [0; 4])));
        self.put_in_chunks(without_totals).await?;

        self.write_stages(plan, ledger, on_progress).await?;
        plan.list_kept_events(self.to).await?;

        let mut total_writes = Vec::new();
        let mut entries = Vec::new();
        for (name, (queue, missing_totals)) in &plan.queues {
            total_writes.push(queue_write(queue, *missing_totals));
            entries.extend(total_entries(name, queue.totals));
        }
        self.put_in_chunks(total_writes).await?;
        if let Some(ledger) = ledger {
            ledger.add(&entries).await?;
        }
        Ok(())
    }

    /// Writes the plan's steps stage by stage, and records each chunk in the ledger. Once a part of
    /// a run has changed during the copy, later chunks skip the rest of that run.
    async fn write_stages(
        &self,
        plan: &mut CopyPlan,
        ledger: &mut Option<CopyLedger<'_>>,
        on_progress: &mut (dyn FnMut(usize) + Send),
    ) -> Result<(), StoreError> {
        let options = plan.options;
        let records = self.assign_records(plan).await?;
        let mut writes = sorted_writes(plan);
        let mut chunks = Vec::new();
        for stage_writes in writes.chunk_by_mut(|(a, _), (b, _)| a.stage == b.stage) {
            chunks.extend(stage_writes.chunks_mut(CALL_ITEMS_MAX));
        }

        let mut written = 0;
        let mut changed_runs = HashSet::new();
        for chunk in chunks {
            let (CopyWriteSortKey { stage, .. }, _) = chunk[0];
            let mut steps = Vec::new();
            for (_, step) in chunk {
                if step.run_key().is_some_and(|run| changed_runs.contains(run)) {
                    step.leave_out(CHANGED);
                } else {
                    steps.push(&mut **step);
                }
            }

            let done = match stage {
                CopyWriteStage::Removals => self.remove_jobs(&steps, options).await?,
                _ => self.write_items(&mut steps, &records, options).await?,
            };

            let mut entries = Vec::new();
            for (step, is_done) in steps.iter_mut().zip(done) {
                step.takes = is_done;
                step.is_done = is_done;
                match stage {
                    _ if is_done => entries.push(step.entry()),
                    // An id that a job has taken meanwhile need not be remembered.
                    CopyWriteStage::Ids => {}
                    _ => {
                        step.leave_out(CHANGED);
                        changed_runs.extend(step.run_key().map(str::to_owned));
                    }
                }
            }

            if let Some(ledger) = ledger {
                ledger.add(&entries).await?;
            }
            written += steps.len();
            on_progress(written);
        }
        Ok(())
    }

    /// Cancels waiting jobs in the target, so that an operator can still retry them, and deletes
    /// the others. Returns for each step whether it succeeded.
    async fn remove_jobs(
        &self,
        steps: &[&mut CopyPlanStep],
        options: CopyOptions,
    ) -> Result<Vec<bool>, StoreError> {
        let mut to_cancel = Vec::new();
        let mut to_delete = Vec::new();
        for (index, step) in steps.iter().enumerate() {
            let Some(job) = step.target_job() else {
                continue;
            };
            if job.is_waiting() && job.schedule.is_none() && !step.replaces {
                to_cancel.push((index, job));
            } else {
                to_delete.push((index, job));
            }
        }

        let mut done = vec![true; steps.len()];
        let names = Vec::from_iter(to_delete.iter().map(|(_, job)| job.name.clone()));
        let outcomes = self.to.delete(&names).await?;
        for ((index, _), outcome) in to_delete.into_iter().zip(outcomes) {
            done[index] = matches!(outcome, JobChangeOutcome::Done | JobChangeOutcome::NotFound);
        }

        let names = Vec::from_iter(to_cancel.iter().map(|(_, job)| job.name.clone()));
        let current_jobs = self.to.export_jobs(&names).await?;
        let mut writes = Vec::new();
        for ((index, planned), current) in to_cancel.into_iter().zip(current_jobs) {
            if let Some(mut job) = current
                && job.record == planned.record
            {
                job.cancel(options.now_ms * 1_000);
                let write = ImportWrite::Job {
                    job: Box::new(job),
                    over: Some(planned.last_event.clone()),
                    id_from: 0,
                };
                writes.push((index, write));
            }
        }

        self.put_indexed(writes, &mut done).await?;
        Ok(done)
    }

    /// Chooses the target's record for the jobs that can't use the series' mapping.
    ///
    /// A job that the target has already keeps its record. A job that has replaced another has that
    /// job's record in the source, so it needs a new one if the other job stays in the target.
    async fn assign_records(&self, plan: &CopyPlan) -> Result<SourceToTargetRecordIds, StoreError> {
        let staying = plan.steps.values().filter(|step| !step.replaces);
        let occupied: HashSet<u64> = staying
            .filter_map(CopyPlanStep::target_job)
            .map(|job| job.record)
            .collect();

        let mut records = SourceToTargetRecordIds::new();
        for step in plan.steps.values() {
            let Some(job) = step.source_job() else {
                continue;
            };

            let source_record = (job.shard, job.record);
            if let Some(existing) = step.target_job() {
                records.insert(source_record, existing.record);
            } else if step.takes {
                let mapped = self.lines[job.shard].stretches.place(job.record);
                if occupied.contains(&mapped) {
                    records.insert(source_record, self.to.reserve_numbers(1).await?);
                }
            }
        }
        Ok(records)
    }

    /// Gives the target the source's version of each item. Returns for each whether that succeeded.
    async fn write_items(
        &self,
        steps: &mut [&mut CopyPlanStep],
        records: &SourceToTargetRecordIds,
        options: CopyOptions,
    ) -> Result<Vec<bool>, StoreError> {
        let jobs = self.reread_jobs(steps).await?;

        let mut done = vec![true; steps.len()];
        let mut writes = Vec::new();
        for (index, (step, job)) in steps.iter_mut().zip(jobs).enumerate() {
            let is_in_source = step.source.is_some();
            let write = match (step.thing(), job) {
                (_, Some(job)) => self.prepare_job_write(job, step, records, options),
                (CopyItem::Id(id), _) => ImportWrite::Id(id.clone()),
                (CopyItem::State(state), _) => self.prepare_state_write(state, step),
                (CopyItem::Batch(batch), _) if is_in_source => {
                    let counts = [batch.completed, batch.dead, batch.cancelled];
                    ImportWrite::Batch(batch.name.clone(), batch.state, counts)
                }
                (CopyItem::Batch(batch), _) => {
                    ImportWrite::Batch(batch.name.clone(), BatchState::Open, [0; 3])
                }
                (CopyItem::Pause(queue), _) => {
                    if is_in_source {
                        self.to.pause(queue).await?;
                    } else {
                        self.to.resume(queue).await?;
                    }
                    continue;
                }
                (CopyItem::Job(_) | CopyItem::Record(..), None) => {
                    done[index] = false;
                    continue;
                }
            };
            writes.push((index, write));
        }
        self.put_indexed(writes, &mut done).await?;

        for step in steps {
            if let CopyItem::Batch(batch) = step.thing()
                && step.source.is_none()
            {
                self.to.delete_batch(&batch.name).await?;
            }
        }
        Ok(done)
    }

    /// Reads the complete job of each step from the source. `None` for a job that has changed since
    /// it was planned, and for other items.
    async fn reread_jobs(
        &self,
        steps: &[&mut CopyPlanStep],
    ) -> Result<Vec<Option<ExportedJob>>, StoreError> {
        let mut jobs = vec![None; steps.len()];

        for (shard, part) in self.parts.iter().enumerate() {
            let mut indexes = Vec::new();
            let mut names = Vec::new();
            for (index, step) in steps.iter().enumerate() {
                if let Some(job) = step.source_job()
                    && job.shard == shard
                {
                    indexes.push(index);
                    names.push(job.name.clone());
                }
            }

            let exported = part.export_jobs(&names).await?;
            for (index, job) in indexes.into_iter().zip(exported) {
                let is_unchanged = |job: &ExportedJob| {
                    let (_, current) = summarize_job(job, shard);
                    current.version.decided == steps[index].source_digest()
                };
                jobs[index] = job.filter(is_unchanged);
            }
        }
        Ok(jobs)
    }

    /// The write that sets a state entry in the target, or deletes it if the source has none.
    fn prepare_state_write(
        &self,
        state: &ExportedHandlerStateEntry,
        step: &CopyPlanStep,
    ) -> ImportWrite {
        let stored = &state.entry.found;
        let expected_version = match step.target_item() {
            Some(CopyItem::State(existing)) => existing.entry.found.version,
            _ => 0,
        };

        ImportWrite::State {
            bucket: state.bucket.clone(),
            key: state.entry.key.clone(),
            value: step.source.is_some().then(|| stored.value.clone()),
            version: self.lines[0].stretches.place(stored.version),
            over: expected_version,
        }
    }

    /// Translates a job to the target's sequence numbers, and records its name there in `step`.
    fn prepare_job_write(
        &self,
        mut job: ExportedJob,
        step: &mut CopyPlanStep,
        records: &SourceToTargetRecordIds,
        options: CopyOptions,
    ) -> ImportWrite {
        let shard = step.source_job().map_or(0, |job| job.shard);
        let number_map = &self.lines[shard].stretches;
        let target_record = |record| match records.get(&(shard, record)) {
            Some(assigned) => *assigned,
            None => number_map.place(record),
        };

        job.record = target_record(job.record);
        job.place = match (step.source_job(), step.target_job()) {
            (Some(new), Some(old)) if new.position_digest == old.position_digest => old.position,
            _ => number_map.place(job.place),
        };
        let predecessors: Vec<String> = job
            .job
            .follows()
            .map(|record| target_record(record).to_string())
            .collect();
        if !predecessors.is_empty() {
            facts::set(&mut job.job.meta, META_FOLLOWS, predecessors.join(" "));
        }

        job.has_id = step.id_from.is_some();
        if step.is_doubtful {
            job.doubt(options.now_ms * 1_000);
        }
        if options.backup {
            // The ordering key has moved on to later jobs since the backup.
            job.holds_key = false;
        }

        step.written_as = Some(job.reference());
        ImportWrite::Job {
            job: Box::new(job),
            over: step.target_job().map(|old| old.last_event.clone()),
            id_from: step.id_from.unwrap_or(0),
        }
    }

    /// Sends writes to the target, and stores each result in `done` at the write's index.
    async fn put_indexed(
        &self,
        writes: Vec<(usize, ImportWrite)>,
        done: &mut [bool],
    ) -> Result<(), StoreError> {
        let (indexes, writes): (Vec<_>, Vec<_>) = writes.into_iter().unzip();
        let results = self.put_in_chunks(writes).await?;

        for (index, is_done) in indexes.into_iter().zip(results) {
            done[index] = is_done;
        }
        Ok(())
    }

    /// Sends writes to the target in calls of limited size. Returns for each whether it applied.
    async fn put_in_chunks(&self, writes: Vec<ImportWrite>) -> Result<Vec<bool>, StoreError> {
        let mut done = Vec::new();
        let mut unsent = writes.as_slice();

        while !unsent.is_empty() {
            let mut bytes = 0;
            let fitting = unsent.iter().take(CALL_ITEMS_MAX).take_while(|write| {
                bytes += write.bytes();
                bytes <= IMPORT_BYTES_MAX
            });
            // An oversized write gets a call of its own.
            let (chunk, rest) = unsent.split_at(fitting.count().max(1));

            done.extend(self.to.put(chunk).await?);
            unsent = rest;
        }
        Ok(done)
    }

    /// Copies the journals of the jobs that are now the same in both stores. Returns how many.
    pub async fn write_journals(&self, plan: &CopyPlan) -> Result<u64, StoreError> {
        let mut written = 0;
        for step in plan.steps.values() {
            let Some(job) = step.source_job() else {
                continue;
            };

            let was_same = match (&step.source, &step.target) {
                (Some(source), Some(target)) => source.version == target.version,
                _ => false,
            };
            let target_name = match (&step.written_as, step.target_job()) {
                (Some(name), _) if step.is_done => name,
                (_, Some(existing)) if was_same => &existing.name,
                _ => continue,
            };

            for attempt in 1..=job.attempts {
                let shard = self.parts[job.shard];
                if let Some(journal) = shard.journal(&job.name, Some(attempt)).await?
                    && self.to.copy_journal(target_name, &journal).await?
                {
                    written += 1;
                }
            }
        }
        Ok(written)
    }
}
