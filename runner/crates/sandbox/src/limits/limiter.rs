//! Limits the memory of each job, and charges it to the budget of all jobs.
//!
//! wasmtime asks before it creates or grows a memory or a table. Beyond the job's own limit, the growth is denied: the
//! guest sees a failed allocation, and a trap after it counts as out of memory. Within that limit, the growth succeeds
//! at once, because new pages cost nothing until they are used. If all jobs together have no room for it, the guest waits at the
//! checkpoint that follows. All memory is free again when the job's store is dropped.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use hourhand_util::units::exact_size;
use wasmtime::ResourceLimiter;

use super::engine::{CORE_INSTANCES_MAX, MEMORIES_MAX, TABLES_MAX};
use super::memory_budget::{MemoryBudget, MemoryHolder, RunnerMemoryFullError};

/// The host memory that a job may use without counting against its own limit. Ordinary jobs need no more.
const UNCOUNTED_HOST_BYTES: u64 = 1 << 20;
const TABLE_ELEMENT_BYTES: u64 = 8;

/// Tracks the open files of all running jobs, against a limit.
#[derive(Debug)]
pub(crate) struct OpenFileBudget {
    in_use: AtomicU64,
    cap: u64,
}

impl OpenFileBudget {
    pub(crate) fn new(cap: u64) -> Self {
        Self {
            in_use: AtomicU64::new(0),
            cap,
        }
    }

    pub(crate) fn in_use(&self) -> u64 {
        self.in_use.load(Ordering::Relaxed)
    }

    pub(crate) fn cap(&self) -> u64 {
        self.cap
    }

    /// Takes `amount`, if the limit allows it.
    pub(crate) fn try_take(&self, amount: u64) -> bool {
        self.in_use
            .try_update(Ordering::Relaxed, Ordering::Relaxed, |in_use| {
                in_use
                    .checked_add(amount)
                    .filter(|total| *total <= self.cap)
            })
            .is_ok()
    }

    pub(crate) fn release(&self, amount: u64) {
        self.in_use.fetch_sub(amount, Ordering::Relaxed);
    }
}

/// All jobs together have reached the limit of open files.
#[derive(Debug, thiserror::Error)]
#[error("the files that all jobs of a runner may have open are used up (ulimit -n)")]
pub(crate) struct RunnerOpenFileLimitError;

/// The host holds more for a job than its memory limit allows.
#[derive(Debug, thiserror::Error)]
#[error("the host holds more for it than its memory limit allows")]
pub(crate) struct HostMemoryLimitError;

/// The memory of one job: its memories and tables, and what the host holds for it.
pub(crate) struct JobMemoryLimiter {
    budget: Arc<MemoryBudget>,
    holder: Arc<MemoryHolder>,
    /// More than the holder has taken while the job must wait for room.
    in_use: u64,
    /// The part of `in_use` that is host memory.
    host_bytes: u64,
    peak: u64,
    /// The growth in progress. It is undone if it fails after all.
    pending_growth: u64,
    was_growth_denied: bool,
}

impl JobMemoryLimiter {
    pub(crate) fn new(budget: Arc<MemoryBudget>, holder: Arc<MemoryHolder>) -> Self {
        budget.join(&holder);
        Self {
            budget,
            holder,
            in_use: 0,
            host_bytes: 0,
            peak: 0,
            pending_growth: 0,
            was_growth_denied: false,
        }
    }

    pub(crate) fn peak(&self) -> u64 {
        self.peak
    }

    /// The host memory that is counted for the job, in bytes.
    pub(crate) fn host_bytes(&self) -> u64 {
        self.host_bytes
    }

    /// The job's own limit, in bytes.
    pub(crate) fn limit_bytes(&self) -> u64 {
        self.holder.limit()
    }

    /// Formats the limit that the job can't exceed even when it runs alone: its own, or that of all jobs.
    /// Its own is named as `configured_bytes`, without what a development build gets on top.
    pub(crate) fn describe_limit(&self, configured_bytes: u64) -> String {
        let cap = self.budget.single_job_max();
        if cap < self.holder.limit() {
            return format!(
                "{} for all jobs of this runner (--memory-total)",
                exact_size(cap)
            );
        }
        format!(
            "{} (`memory` in the manifest, up to `[ceiling] memory` in hourhand.toml)",
            exact_size(configured_bytes)
        )
    }

    /// Whether a growth was denied. Later failures then count as out of memory.
    pub(crate) fn was_growth_denied(&self) -> bool {
        self.was_growth_denied
    }

    /// Charges `bytes` to the job. Returns false if the growth is denied.
    /// `beyond_maximum` refers to a memory's or table's own maximum.
    fn try_grow(&mut self, bytes: u64, beyond_maximum: bool) -> bool {
        self.pending_growth = 0;
        let wanted = self.in_use.saturating_add(bytes);
        let uncounted = self.host_bytes.min(UNCOUNTED_HOST_BYTES);
        // A job that wouldn't fit even alone counts as over its own limit. It would wait forever.
        if beyond_maximum
            || wanted - uncounted > self.holder.limit()
            || wanted > self.budget.single_job_max()
        {
            self.was_growth_denied = true;
            return false;
        }

        self.in_use = wanted;
        self.peak = self.peak.max(wanted);
        self.pending_growth = bytes;
        self.update_budget();
        true
    }

    /// Updates the host memory used for the job to `bytes`. Returns false if that exceeds the job's limit.
    pub(crate) fn try_set_host_bytes(&mut self, bytes: u64) -> bool {
        let before = std::mem::replace(&mut self.host_bytes, bytes);
        if bytes <= before {
            self.in_use -= before - bytes;
            self.update_budget();
            return true;
        }

        let has_grown = self.try_grow(bytes - before, false);
        self.pending_growth = 0;
        if !has_grown {
            self.host_bytes = before;
        }
        has_grown
    }

    /// Gives back what the job no longer uses, or takes what it lacks if there is room.
    fn update_budget(&self) {
        let taken = self.holder.taken();
        if taken > self.in_use {
            self.budget.give_back(&self.holder, taken - self.in_use);
        } else if taken < self.in_use {
            self.budget.try_take(&self.holder, self.in_use - taken);
        }
    }

    /// Whether the guest may go on only after [`Self::wait_for_room`].
    pub(crate) fn lacks_room(&self) -> bool {
        self.in_use > self.holder.taken()
    }

    /// Waits until the budget covers all memory of the job.
    ///
    /// # Errors
    /// When the job must end, so that another can finish.
    pub(crate) async fn wait_for_room(&self) -> Result<(), RunnerMemoryFullError> {
        if !self.lacks_room() {
            return Ok(());
        }
        self.budget
            .take(&self.holder, self.in_use - self.holder.taken())
            .await
    }

    fn undo_growth(&mut self) {
        self.was_growth_denied = true;
        self.in_use -= self.pending_growth;
        self.pending_growth = 0;
        self.update_budget();
    }
}

impl ResourceLimiter for JobMemoryLimiter {
    fn memory_growing(
        &mut self,
        current: usize,
        desired: usize,
        maximum: Option<usize>,
    ) -> wasmtime::Result<bool> {
        let bytes = desired.saturating_sub(current) as u64;
        let beyond_maximum = maximum.is_some_and(|max| desired > max);
        Ok(self.try_grow(bytes, beyond_maximum))
    }

    fn memory_grow_failed(&mut self, _error: wasmtime::Error) -> wasmtime::Result<()> {
        self.undo_growth();
        Ok(())
    }

    fn table_growing(
        &mut self,
        current: usize,
        desired: usize,
        maximum: Option<usize>,
    ) -> wasmtime::Result<bool> {
        let bytes = (desired.saturating_sub(current) as u64).saturating_mul(TABLE_ELEMENT_BYTES);
        let beyond_maximum = maximum.is_some_and(|max| desired > max);
        Ok(self.try_grow(bytes, beyond_maximum))
    }

    fn table_grow_failed(&mut self, _error: wasmtime::Error) -> wasmtime::Result<()> {
        self.undo_growth();
        Ok(())
    }

    fn instances(&self) -> usize {
        CORE_INSTANCES_MAX as usize
    }

    fn tables(&self) -> usize {
        TABLES_MAX as usize
    }

    fn memories(&self) -> usize {
        MEMORIES_MAX as usize
    }
}

impl Drop for JobMemoryLimiter {
    fn drop(&mut self) {
        self.budget.leave(&self.holder);
    }
}

#[cfg(test)]
mod tests {
    use hourhand_core::clock::monotonic;

    use super::*;
    use crate::attempt::activity::GuestActivity;

    fn limiter(budget: &Arc<MemoryBudget>, limit: u64) -> JobMemoryLimiter {
        let holder = MemoryHolder::new("a", limit, false, GuestActivity::until(monotonic()));
        JobMemoryLimiter::new(Arc::clone(budget), holder)
    }

    #[test]
    fn memories_and_tables_count_together_and_come_back_at_the_end() {
        let budget = Arc::new(MemoryBudget::new(2_000));
        let mut job = limiter(&budget, 500);
        assert!(job.memory_growing(0, 300, None).unwrap());
        assert!(job.table_growing(0, 20, None).unwrap());
        assert_eq!((budget.in_use(), job.peak()), (460, 460));
        assert!(
            !job.memory_growing(300, 341, None).unwrap(),
            "460 + 41 is over 500"
        );
        assert!(job.was_growth_denied());
        drop(job);
        assert_eq!(budget.in_use(), 0);
    }

    #[test]
    fn a_growth_that_fails_after_it_was_allowed_is_given_back_once() {
        let budget = Arc::new(MemoryBudget::new(1_000));
        let mut job = limiter(&budget, 500);
        assert!(job.memory_growing(0, 100, None).unwrap());
        assert!(job.memory_growing(100, 400, None).unwrap());
        job.memory_grow_failed(wasmtime::Error::msg("no")).unwrap();
        job.memory_grow_failed(wasmtime::Error::msg("no")).unwrap();
        assert_eq!(budget.in_use(), 100);
        assert!(job.was_growth_denied());
    }

    #[test]
    fn the_runner_s_cap_delays_a_job_that_would_fit_alone_and_denies_one_that_never_could() {
        let budget = Arc::new(MemoryBudget::new(1_000));
        let mut first = limiter(&budget, 800);
        assert!(first.memory_growing(0, 400, None).unwrap());
        let mut second = limiter(&budget, 800);
        assert!(second.memory_growing(0, 700, None).unwrap());
        assert!(second.lacks_room() && !first.lacks_room());
        let mut huge = limiter(&budget, 5_000);
        assert!(!huge.memory_growing(0, 1_001, None).unwrap());
        assert!(huge.was_growth_denied());
    }
}
