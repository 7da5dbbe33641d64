//! Limits the memory of each job, and of all jobs together.
//!
//! wasmtime asks before it creates or grows a memory or a table. Beyond the job's own limit, the growth is denied: the
//! guest sees a failed allocation, and a trap after it counts as out of memory. Beyond the limit of all jobs, the job
//! ends, and the attempt does not count. All memory is free again when the job's store is dropped.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use hourhand_util::units::exact_size;
use wasmtime::ResourceLimiter;

use super::engine::{CORE_INSTANCES_MAX, MEMORIES_MAX, TABLES_MAX};

/// The host memory that a job may use without counting against its own limit. Ordinary jobs need no more.
const UNCOUNTED_HOST_BYTES: u64 = 1 << 20;
const TABLE_ELEMENT_BYTES: u64 = 8;

/// Tracks the use of one resource (memory, or open files) by all running jobs, against a limit.
#[derive(Debug)]
pub(crate) struct SharedResourceBudget {
    in_use: AtomicU64,
    cap: u64,
    /// The amount that one job could use if it ran alone.
    single_job_max: u64,
}

impl SharedResourceBudget {
    pub(crate) fn new(cap: u64) -> Self {
        Self {
            in_use: AtomicU64::new(0),
            cap,
            single_job_max: cap,
        }
    }

    /// A run that exceeds `cap` but not `single_job_max` is released, not failed.
    pub(crate) fn for_background_runs(cap: u64, single_job_max: u64) -> Self {
        Self {
            single_job_max,
            ..Self::new(cap)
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

/// All jobs together have reached their limit. The trap that ends the job carries this.
#[derive(Debug, thiserror::Error)]
#[error("the memory that all jobs of a runner may have is used up (--memory-total)")]
pub(crate) struct RunnerMemoryFullError;

/// All jobs together have reached the limit of open files.
#[derive(Debug, thiserror::Error)]
#[error("the files that all jobs of a runner may have open are used up (ulimit -n)")]
pub(crate) struct RunnerOpenFileLimitError;

/// The host holds more for a job than its memory limit allows.
#[derive(Debug, thiserror::Error)]
#[error("the host holds more for it than its memory limit allows")]
pub(crate) struct HostMemoryLimitError;

/// The memory of one job: its memories and tables, and what the host holds for it.
#[derive(Debug)]
pub(crate) struct JobMemoryLimiter {
    budget: Arc<SharedResourceBudget>,
    limit: u64,
    in_use: u64,
    /// The part of `in_use` that is host memory.
    host_bytes: u64,
    peak: u64,
    /// The highest use if all growth had been possible.
    requested_peak: u64,
    /// The growth in progress. It is undone if it fails after all.
    pending_growth: u64,
    was_growth_denied: bool,
}

impl JobMemoryLimiter {
    pub(crate) fn new(budget: Arc<SharedResourceBudget>, limit: u64) -> Self {
        Self {
            budget,
            limit,
            in_use: 0,
            host_bytes: 0,
            peak: 0,
            requested_peak: 0,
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

    /// The peak use that the job requested within its limit, in bytes.
    pub(crate) fn requested_peak(&self) -> u64 {
        self.requested_peak
    }

    /// The job's own limit, in bytes.
    pub(crate) fn limit_bytes(&self) -> u64 {
        self.limit
    }

    /// Formats the limit that the job can't exceed even when it runs alone: its own, or that of all jobs.
    pub(crate) fn describe_limit(&self) -> String {
        let cap = self.budget.single_job_max;
        if cap < self.limit {
            return format!(
                "{} for all jobs of this runner (--memory-total)",
                exact_size(cap)
            );
        }
        format!("{} (`memory` in the manifest)", exact_size(self.limit))
    }

    /// Whether a growth was denied. Later failures then count as out of memory.
    pub(crate) fn was_growth_denied(&self) -> bool {
        self.was_growth_denied
    }

    /// Charges `bytes` to the job. Returns false if the growth is denied, and fails if all jobs
    /// together have no memory left. `beyond_maximum` refers to a memory's or table's own maximum.
    fn try_grow(&mut self, bytes: u64, beyond_maximum: bool) -> wasmtime::Result<bool> {
        self.pending_growth = 0;
        let wanted = self.in_use.saturating_add(bytes);
        let uncounted = self.host_bytes.min(UNCOUNTED_HOST_BYTES);
        // A job that wouldn't fit even alone counts as over its own limit. Releasing it would only
        // start it again.
        if beyond_maximum || wanted - uncounted > self.limit || wanted > self.budget.single_job_max
        {
            self.was_growth_denied = true;
            return Ok(false);
        }

        self.requested_peak = self.requested_peak.max(wanted);
        if !self.budget.try_take(bytes) {
            return Err(RunnerMemoryFullError.into());
        }

        self.in_use = wanted;
        self.peak = self.peak.max(wanted);
        self.pending_growth = bytes;
        Ok(true)
    }

    /// Updates the host memory used for the job to `bytes`. Returns false if that exceeds the job's limit.
    pub(crate) fn try_set_host_bytes(&mut self, bytes: u64) -> wasmtime::Result<bool> {
        let before = std::mem::replace(&mut self.host_bytes, bytes);
        let released = before.saturating_sub(bytes);
        self.in_use -= released;
        self.budget.release(released);

        if bytes > before {
            let grown = self.try_grow(bytes - before, false);
            self.pending_growth = 0;
            if !matches!(grown, Ok(true)) {
                self.host_bytes = before;
                return grown;
            }
        }
        Ok(true)
    }

    fn undo_growth(&mut self) {
        self.was_growth_denied = true;
        self.in_use -= self.pending_growth;
        self.budget.release(self.pending_growth);
        self.pending_growth = 0;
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
        self.try_grow(bytes, beyond_maximum)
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
        self.try_grow(bytes, beyond_maximum)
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
        self.budget.release(self.in_use);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memories_and_tables_count_together_and_come_back_at_the_end() {
        let budget = Arc::new(SharedResourceBudget::new(1_000));
        let mut job = JobMemoryLimiter::new(Arc::clone(&budget), 500);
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
        let budget = Arc::new(SharedResourceBudget::new(1_000));
        let mut job = JobMemoryLimiter::new(Arc::clone(&budget), 500);
        assert!(job.memory_growing(0, 100, None).unwrap());
        assert!(job.memory_growing(100, 400, None).unwrap());
        job.memory_grow_failed(wasmtime::Error::msg("no")).unwrap();
        job.memory_grow_failed(wasmtime::Error::msg("no")).unwrap();
        assert_eq!(budget.in_use(), 100);
        assert!(job.was_growth_denied());
    }

    #[test]
    fn the_runner_s_cap_ends_a_job_that_would_fit_alone_and_denies_one_that_never_could() {
        let budget = Arc::new(SharedResourceBudget::new(1_000));
        let mut first = JobMemoryLimiter::new(Arc::clone(&budget), 800);
        assert!(first.memory_growing(0, 700, None).unwrap());
        let mut second = JobMemoryLimiter::new(Arc::clone(&budget), 800);
        let error = second.memory_growing(0, 400, None).unwrap_err();
        assert!(error.is::<RunnerMemoryFullError>());
        let mut huge = JobMemoryLimiter::new(Arc::clone(&budget), 5_000);
        assert!(!huge.memory_growing(0, 1_001, None).unwrap());
        assert!(huge.was_growth_denied());
    }
}
