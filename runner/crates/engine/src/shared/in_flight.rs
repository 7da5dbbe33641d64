//! The jobs in flight: prefetched, running, or ended and not yet settled. One lock, no IO.
//!
//! A job enters with its claim and leaves when the store has its outcome. A running job has a slot,
//! which is free as soon as the guest returns. The whole job is kept until it is settled, so that
//! it can be restored in a store that has lost it.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::Duration;

use hourhand_core::names::Name;
use hourhand_fleet::work::KindSlotUsage;
use hourhand_sandbox::AttemptStopReason;
use hourhand_store::{ClaimedJob, Settlement};
use hourhand_telemetry::metrics::RunnerSlotCounts;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::active_job::ActiveJob;
use super::held_slots::HeldSlots;
use super::slot_reserve::SlotReserve;

#[cfg(test)]
mod tests;

/// Claims pause while unsettled jobs and their outcomes use this much memory, in bytes: an outage
/// must not exhaust memory.
const UNSETTLED_BYTES_MAX: usize = 64 << 20;
/// A kind is *short* while its recent attempts take less than this on average, in microseconds. Its jobs may take more than
/// their share of the slots, because they give them back so soon.
const SHORT_ATTEMPT_US: u64 = 10_000;

/// The stage of a job in flight.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum InFlightStage {
    /// Claimed a moment before it is due.
    Prefetched,
    Running,
    /// Its outcome is on the way to the store.
    Unsettled,
}

struct InFlightEntry {
    job: Arc<ActiveJob>,
    stage: InFlightStage,
}

pub(crate) struct InFlightJobs {
    slots: usize,
    table: Mutex<InFlightTable>,
    /// Notified when a slot comes free or a job leaves.
    pub(crate) changed: Notify,
    /// Notified when a job is added.
    pub(crate) arrived: Notify,
    /// Whether jobs were in flight since the last call of [`Self::take_was_used`].
    was_used: AtomicBool,
    /// How many slots must be free before a returning guest notifies `changed`.
    notify_threshold: AtomicUsize,
}

#[derive(Default)]
struct InFlightTable {
    /// By lease token.
    entries: HashMap<u64, InFlightEntry>,
    running: usize,
    prefetched: usize,
    suspects: usize,
    /// Memory that ended jobs and their outcomes use, in bytes.
    unsettled_bytes: usize,
    /// The prefetched and running jobs.
    active: HeldSlots,
    /// By kind: the moving average of the durations of attempts, in microseconds.
    attempt_us: HashMap<Name, u64>,
    reserve: SlotReserve,
    /// Whether any job's record number has changed since its claim.
    any_renumbered: bool,
}

/// How many jobs may be claimed now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ClaimCapacity {
    /// Jobs that are due.
    pub(crate) due: usize,
    /// Jobs that fall due in a moment.
    pub(crate) prefetch: usize,
    /// See [`InFlightJobs::share_of_reserve`].
    pub(crate) has_only_reserved_slots: bool,
    /// Whether the claim may include a *suspect*, a job with which runners crashed twice in a row.
    /// At most one is in flight, so that the next crash makes a dead letter of only one job. Jobs
    /// with one crash are not limited: they recover together after a runner was killed.
    pub(crate) allows_suspect: bool,
}

/// The number of jobs in each stage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct InFlightCounts {
    pub(crate) prefetched: usize,
    pub(crate) running: usize,
    pub(crate) unsettled: usize,
}

/// What becomes of a prefetched job that is due.
pub(crate) enum DuePrefetchedJobAction {
    /// It has a slot now.
    Start(Arc<ActiveJob>),
    /// No slot is free: release it, another runner may have one.
    Release(Arc<ActiveJob>),
    AlreadyReleased,
}

impl InFlightJobs {
    pub(crate) fn new(slots: usize) -> Self {
        Self {
            slots,
            table: Mutex::default(),
            changed: Notify::new(),
            arrived: Notify::new(),
            was_used: AtomicBool::new(true),
            notify_threshold: AtomicUsize::new(1),
        }
    }

    /// Allows as many due jobs as slots are free, and as many prefetched jobs as would have a slot.
    /// Allows none while too many outcomes wait for the store. Reserved slots get a claim of their own.
    pub(crate) fn claim_capacity(&self) -> ClaimCapacity {
        let table = self.table.lock();

        let unsettled_max = 4 * self.slots + 1_000;
        if table.unsettled() >= unsettled_max || table.unsettled_bytes >= UNSETTLED_BYTES_MAX {
            return ClaimCapacity {
                due: 0,
                prefetch: 0,
                has_only_reserved_slots: false,
                allows_suspect: false,
            };
        }

        let free = self.slots.saturating_sub(table.running);
        let has_only_reserved_slots = free <= table.reserve.size;
        let due = if has_only_reserved_slots {
            free
        } else {
            free - table.reserve.size
        };

        ClaimCapacity {
            due,
            has_only_reserved_slots,
            prefetch: due.saturating_sub(table.prefetched),
            allows_suspect: table.suspects == 0,
        }
    }

    /// The number of prefetched and running jobs of a kind.
    pub(crate) fn active_count(&self, kind: &Name) -> u32 {
        self.table.lock().active.of_kind(kind)
    }

    /// The prefetched and running jobs of all kinds and queues.
    pub(crate) fn held_slots(&self) -> HeldSlots {
        self.table.lock().active.clone()
    }

    pub(crate) fn record_attempt(&self, kind: &Name, duration_us: u64) {
        let mut table = self.table.lock();
        let average_us = table.attempt_us.entry(kind.clone()).or_insert(duration_us);
        *average_us = (7 * *average_us + duration_us) / 8;
    }

    /// See [`SHORT_ATTEMPT_US`]. False before a kind's first attempt has ended.
    pub(crate) fn is_short(&self, kind: &Name) -> bool {
        let table = self.table.lock();
        table
            .attempt_us
            .get(kind)
            .is_some_and(|us| *us < SHORT_ATTEMPT_US)
    }

    pub(crate) fn set_reserve(&self, reserve: SlotReserve) {
        self.table.lock().reserve = reserve;
    }

    pub(crate) fn reserved_slots(&self) -> usize {
        self.table.lock().reserve.size
    }

    /// How many of the `free` reserved slots a kind may take.
    pub(crate) fn share_of_reserve(&self, kind: &Name, free: usize) -> u32 {
        self.table.lock().share_of_reserve(kind, free)
    }

    fn has_slot_for(&self, table: &InFlightTable, job: &ActiveJob) -> bool {
        let free = self.slots.saturating_sub(table.running);
        free > table.reserve.size || table.share_of_reserve(&job.job.kind, free) > 0
    }

    /// How many jobs may run at once.
    pub(crate) fn slots(&self) -> usize {
        self.slots
    }

    /// Whether every slot is taken.
    pub(crate) fn is_full(&self) -> bool {
        self.table.lock().running >= self.slots
    }

    /// Adds a due job, and takes a slot for it. Returns false if other jobs took the slots
    /// during the claim. The caller must then release the job.
    pub(crate) fn try_start(&self, job: &Arc<ActiveJob>) -> bool {
        let mut table = self.table.lock();
        let has_slot = self.has_slot_for(&table, job);
        let stage = if has_slot {
            InFlightStage::Running
        } else {
            InFlightStage::Unsettled
        };
        table.add(job, stage);
        drop(table);

        self.notify_arrival();
        has_slot
    }

    /// Keeps a job until it is due.
    pub(crate) fn prefetch(&self, job: &Arc<ActiveJob>) {
        self.table.lock().add(job, InFlightStage::Prefetched);
        self.notify_arrival();
    }

    fn notify_arrival(&self) {
        self.was_used.store(true, SeqCst);
        self.arrived.notify_one();
    }

    /// Whether jobs are in flight, or have been since the last call.
    pub(crate) fn take_was_used(&self) -> bool {
        let was_used = self.was_used.swap(false, SeqCst);
        let is_used = !self.is_empty();
        if is_used {
            self.was_used.store(true, SeqCst);
        }
        was_used || is_used
    }

    /// Gives a slot to a prefetched job that is now due. If none is free, returns the job to be released.
    pub(crate) fn take_due(&self, token: u64) -> DuePrefetchedJobAction {
        let mut table = self.table.lock();
        let Some(job) = table.take_prefetched(token) else {
            return DuePrefetchedJobAction::AlreadyReleased;
        };
        if !self.has_slot_for(&table, &job) {
            return DuePrefetchedJobAction::Release(job);
        }

        table.set_stage(token, InFlightStage::Running);
        DuePrefetchedJobAction::Start(job)
    }

    /// Returns the prefetched jobs that match `filter`, and keeps them from starting. The caller
    /// must settle them.
    pub(crate) fn take_prefetched(
        &self,
        filter: impl Fn(&ClaimedJob) -> bool,
    ) -> Vec<Arc<ActiveJob>> {
        let mut table = self.table.lock();
        let tokens: Vec<u64> = table
            .entries
            .values()
            .filter(|entry| entry.stage == InFlightStage::Prefetched && filter(&entry.job))
            .map(|entry| entry.job.token())
            .collect();

        tokens
            .into_iter()
            .filter_map(|token| table.take_prefetched(token))
            .collect()
    }

    /// Frees the slot of a job whose guest has returned. The job stays until it is settled.
    pub(crate) fn free_slot(&self, token: u64, outcome_bytes: usize) {
        let mut table = self.table.lock();
        if let Some(entry) = table.entries.get(&token)
            && entry.stage == InFlightStage::Running
        {
            // Set the size first, so that the total grows now by as much as it shrinks when the job
            // leaves.
            entry.job.set_outcome_bytes(outcome_bytes);
            table.set_stage(token, InFlightStage::Unsettled);
        }

        let free_slots = self.slots.saturating_sub(table.running);
        drop(table);

        if free_slots >= self.notify_threshold.load(SeqCst) {
            self.changed.notify_one();
        }
    }

    /// Resolves when a quarter of the slots is free, or after `timeout`. A runner that was full
    /// waits for this, so that it claims a batch instead of one job at a time.
    pub(crate) async fn wait_for_free_slots(&self, timeout: Duration) {
        let wanted = (self.slots / 4).max(1) + self.reserved_slots();
        self.notify_threshold.store(wanted, SeqCst);

        let enough = async {
            while self.slots.saturating_sub(self.table.lock().running) < wanted {
                self.changed.notified().await;
            }
        };

        let _ = tokio::time::timeout(timeout, enough).await;
        self.notify_threshold.store(1, SeqCst);
    }

    /// Replaces a job with its repeat, which takes over its slot.
    pub(crate) fn begin_repeat(&self, token: u64) -> Option<Arc<ActiveJob>> {
        let mut table = self.table.lock();
        let repeat = Arc::new(table.entries.get(&token)?.job.for_repeat());
        table.remove(token);
        table.add(&repeat, InFlightStage::Running);
        Some(repeat)
    }

    /// Removes jobs whose outcomes the store has answered.
    pub(crate) fn remove_settled(&self, tokens: impl IntoIterator<Item = u64>) {
        let mut table = self.table.lock();
        for token in tokens {
            table.remove(token);
        }
        drop(table);
        self.changed.notify_one();
    }

    /// All jobs, in the order of their records.
    pub(crate) fn all_jobs(&self) -> Vec<ClaimedJob> {
        let mut jobs: Vec<ClaimedJob> = self
            .table
            .lock()
            .entries
            .values()
            .map(|entry| entry.job.with_current_lease())
            .collect();
        jobs.sort_unstable_by_key(|job| job.lease.record);
        jobs
    }

    /// Sets the record number of a job.
    pub(crate) fn renumber(&self, token: u64, record: u64) {
        let mut table = self.table.lock();
        let has_changed = table
            .entries
            .get(&token)
            .is_some_and(|entry| entry.job.renumber(record));
        table.any_renumbered |= has_changed;
    }

    /// Updates the settlements' leases to the current record numbers of their jobs.
    pub(crate) fn update_records(&self, settlements: &mut [Settlement]) {
        let table = self.table.lock();
        if !table.any_renumbered {
            return;
        }

        for settlement in settlements {
            if let Some(entry) = table.entries.get(&settlement.lease.token) {
                settlement.lease = entry.job.current_lease();
            }
        }
    }

    /// Gives up a job that another runner now owns: removes it if prefetched, stops it if running.
    /// A pending outcome is left to the store, which rejects it.
    pub(crate) fn give_up(&self, token: u64) {
        let mut table = self.table.lock();
        let Some(entry) = table.entries.get(&token) else {
            return;
        };

        match entry.stage {
            InFlightStage::Running => entry.job.stop.stop(AttemptStopReason::LeaseLost),
            InFlightStage::Prefetched => {
                table.remove(token);
                drop(table);
                self.changed.notify_one();
            }
            InFlightStage::Unsettled => {}
        }
    }

    /// The tokens of the prefetched and running jobs.
    pub(crate) fn active_tokens(&self) -> HashSet<u64> {
        let table = self.table.lock();
        let active = table
            .entries
            .iter()
            .filter(|(_, entry)| entry.stage != InFlightStage::Unsettled);
        active.map(|(token, _)| *token).collect()
    }

    /// Asks a running job to stop.
    pub(crate) fn stop(&self, token: u64, reason: AttemptStopReason) {
        if let Some(entry) = self.table.lock().entries.get(&token)
            && entry.stage == InFlightStage::Running
        {
            entry.job.stop.stop(reason);
        }
    }

    /// Asks all running jobs to stop.
    pub(crate) fn stop_all(&self, reason: AttemptStopReason) {
        for job in self.running_jobs() {
            job.stop.stop(reason);
        }
    }

    pub(crate) fn running_jobs(&self) -> Vec<Arc<ActiveJob>> {
        let table = self.table.lock();
        let running = table
            .entries
            .values()
            .filter(|entry| entry.stage == InFlightStage::Running);
        running.map(|entry| Arc::clone(&entry.job)).collect()
    }

    /// The running jobs of each kind. `now_ms` is the store's clock.
    pub(crate) fn slots_by_kind(&self, now_ms: u64) -> BTreeMap<Name, KindSlotUsage> {
        let mut kinds: BTreeMap<Name, KindSlotUsage> = BTreeMap::new();

        for job in self.running_jobs() {
            let oldest_seconds = now_ms.saturating_sub(job.taken_ms) / 1_000;
            kinds
                .entry(job.job.kind.clone())
                .or_default()
                .add(KindSlotUsage {
                    jobs: 1,
                    oldest_seconds,
                });
        }
        kinds
    }

    pub(crate) fn get(&self, token: u64) -> Option<Arc<ActiveJob>> {
        let table = self.table.lock();
        table
            .entries
            .get(&token)
            .map(|entry| Arc::clone(&entry.job))
    }

    pub(crate) fn contains(&self, token: u64) -> bool {
        self.table.lock().entries.contains_key(&token)
    }

    /// The number of jobs in each stage.
    pub(crate) fn counts(&self) -> InFlightCounts {
        let table = self.table.lock();
        InFlightCounts {
            prefetched: table.prefetched,
            running: table.running,
            unsettled: table.unsettled(),
        }
    }

    /// Slot usage, for metrics.
    pub(crate) fn slot_usage(&self) -> RunnerSlotCounts {
        let counts = self.counts();
        RunnerSlotCounts {
            total: self.slots,
            running: counts.running,
            prefetched: counts.prefetched,
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.table.lock().entries.is_empty()
    }
}

impl InFlightTable {
    fn unsettled(&self) -> usize {
        self.entries.len() - self.running - self.prefetched
    }

    fn share_of_reserve(&self, kind: &Name, free: usize) -> u32 {
        self.reserve.share_of(kind, self.active.of_kind(kind), free)
    }

    fn add(&mut self, job: &Arc<ActiveJob>, stage: InFlightStage) {
        self.suspects += usize::from(job.is_suspect());
        self.increment_counters(job, stage);

        let entry = InFlightEntry {
            job: Arc::clone(job),
            stage,
        };
        self.entries.insert(job.token(), entry);
    }

    fn remove(&mut self, token: u64) {
        if let Some(entry) = self.entries.remove(&token) {
            self.suspects -= usize::from(entry.job.is_suspect());
            self.decrement_counters(&entry.job, entry.stage);
            entry.job.sent.end_turn();
        }
    }

    fn set_stage(&mut self, token: u64, stage: InFlightStage) {
        let Some(entry) = self.entries.get_mut(&token) else {
            return;
        };
        let job = Arc::clone(&entry.job);
        let old_stage = std::mem::replace(&mut entry.stage, stage);

        self.decrement_counters(&job, old_stage);
        self.increment_counters(&job, stage);
    }

    /// Counts a job that enters a stage.
    fn increment_counters(&mut self, job: &ActiveJob, stage: InFlightStage) {
        match stage {
            InFlightStage::Prefetched => self.prefetched += 1,
            InFlightStage::Running => self.running += 1,
            InFlightStage::Unsettled => {
                self.unsettled_bytes += job.unsettled_bytes();
                return;
            }
        }

        self.active.add(&job.job.kind, &job.job.queue);
    }

    /// Stops counting a job that leaves a stage.
    fn decrement_counters(&mut self, job: &ActiveJob, stage: InFlightStage) {
        match stage {
            InFlightStage::Prefetched => self.prefetched -= 1,
            InFlightStage::Running => self.running -= 1,
            InFlightStage::Unsettled => {
                self.unsettled_bytes -= job.unsettled_bytes();
                return;
            }
        }

        self.active.remove(&job.job.kind, &job.job.queue);
    }

    /// Moves a prefetched job to [`InFlightStage::Unsettled`]. `None` if the job is not prefetched.
    fn take_prefetched(&mut self, token: u64) -> Option<Arc<ActiveJob>> {
        let entry = self.entries.get(&token)?;
        if entry.stage != InFlightStage::Prefetched {
            return None;
        }

        let job = Arc::clone(&entry.job);
        self.set_stage(token, InFlightStage::Unsettled);
        Some(job)
    }
}
