//! Maintenance of a store: the doctor, the examination, and copies to other stores.

pub mod copy;
pub mod examination;
pub mod finding;

use async_trait::async_trait;

use self::copy::{
    CopyBookkeepingStore, CopySeries, CopySourceInfo, ExportedJob, ImportWrite, MARK,
    prepend_to_list_note,
};
use crate::{
    CopySource, CountJobs, DoctorFinding, ExportedItem, JobRef, Page, QuarantinedEntry,
    StoreDiagnostics, StoreError,
};

/// The role of a store for the doctor and for copies.
pub trait MaintenanceStore:
    ExamineStore + RepairStore + ExportJobs + ImportJobs + CountJobs
{
}

impl<T: ExamineStore + RepairStore + ExportJobs + ImportJobs + CountJobs> MaintenanceStore for T {}

/// Checks the store's environment: the server, or the file and its disk.
#[async_trait]
pub trait ExamineStore: Send + Sync {
    /// The findings of [`examine`](Self::examine) that need no measurement.
    async fn quick_findings(&self) -> Result<Vec<DoctorFinding>, StoreError>;

    /// The quick findings as log lines, which a runner logs when it starts.
    async fn warnings(&self) -> Result<Vec<String>, StoreError> {
        let findings = self.quick_findings().await?;
        Ok(findings.iter().map(DoctorFinding::line).collect())
    }

    /// Reports the store's configuration and health, its clock offset from this machine, and the
    /// latency of calls and claims. Takes a few dozen calls, and leaves no data behind.
    async fn examine(&self) -> Result<StoreDiagnostics, StoreError>;
}

/// Looks for damage inside the store.
#[async_trait]
pub trait RepairStore: Send + Sync {
    /// Checks that all data is consistent, and repairs it if `repair` is set. Nothing is deleted:
    /// damaged data is moved into quarantine, which claims ignore.
    ///
    /// The check scans the whole namespace in bounded steps while jobs run; each step has its own
    /// deadline. Each finding was a real inconsistency at the time of its step, never just a job
    /// moving between states.
    async fn doctor(&self, repair: bool) -> Result<Vec<DoctorFinding>, StoreError>;

    /// Lists up to `limit` of the latest quarantined index entries. Changes nothing.
    async fn set_aside(&self, limit: usize) -> Result<Vec<QuarantinedEntry>, StoreError>;
}

/// The source of a copy to another store.
#[async_trait]
pub trait ExportJobs: CopyBookkeepingStore {
    /// This store and namespace as the source of a copy. Changes nothing.
    async fn export_source(&self) -> Result<CopySourceInfo, StoreError>;

    /// Records that a copy from this store begins. `mark` is unique to this copy.
    async fn export_begin(&self, mark: &str) -> Result<(), StoreError> {
        prepend_to_list_note(self, "", mark, ' ').await.map(drop)
    }

    /// A page of the namespace's data, except what belongs to runner sessions; changes nothing.
    /// Each job that exists during the whole iteration comes at least once. Leased jobs are
    /// exported as if their runners were lost: the caller must have verified that no runner is
    /// active.
    async fn export(&self, cursor: Option<String>) -> Result<Page<ExportedItem>, StoreError>;

    /// Up to [`BATCH_MAX`](crate::BATCH_MAX) jobs, as [`export`](Self::export) has them, in this
    /// order.
    async fn export_jobs(&self, jobs: &[JobRef]) -> Result<Vec<Option<ExportedJob>>, StoreError>;
}

/// The target of a copy from another store.
#[async_trait]
pub trait ImportJobs: CopyBookkeepingStore {
    /// Records that a copy with this mark to this store begins. It continues the series of copies
    /// that one of the source's `earlier_marks` belongs to, or starts a new series.
    async fn import_begin(
        &self,
        mark: &str,
        earlier_marks: &[String],
    ) -> Result<CopySeries, StoreError> {
        let (old_mark, series) = match CopySeries::find(self, earlier_marks).await? {
            Some((old_mark, series)) => (Some(old_mark), series),
            None => {
                let series = CopySeries {
                    name: format!("line {mark}"),
                    stretches: Default::default(),
                };
                (None, series)
            }
        };

        self.set_copy_note(mark, MARK, Some(&series.name)).await?;
        if let Some(old_mark) = old_mark
            && old_mark != mark
        {
            self.set_copy_note(old_mark, MARK, Some("")).await?;
        }
        Ok(series)
    }

    /// The series of copies to this store that one of these marks belongs to. Changes nothing.
    async fn import_line(&self, marks: &[String]) -> Result<Option<CopySeries>, StoreError> {
        Ok(CopySeries::find(self, marks)
            .await?
            .map(|(_, series)| series))
    }

    /// Takes `count` numbers of the store's sequence, and returns the last of them.
    async fn reserve_numbers(&self, count: u64) -> Result<u64, StoreError>;

    /// Applies conditional writes in one step, and returns for each whether its condition held.
    /// The caller must send at most [`copy::IMPORT_BYTES_MAX`] bytes and 150 jobs.
    async fn put(&self, items: &[ImportWrite]) -> Result<Vec<bool>, StoreError>;

    /// Records that the source was copied completely, so that a later copy does not restore items
    /// that were removed here since.
    async fn import_done(&self, source: &CopySource) -> Result<(), StoreError> {
        let mut series = CopySeries::read(self, source.name.clone()).await?;
        series.reach(self, source.last).await?;
        series.stretches.end(source.last);
        series.save(self).await
    }
}
