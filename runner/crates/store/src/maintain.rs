//! Maintenance of a store: the doctor, the examination, and copies to other stores.

pub mod copy;
pub mod examination;
pub mod finding;

use async_trait::async_trait;

use self::copy::{Line, Origin};
use crate::{CountJobs, Examination, Exported, Finding, Imported, Page, SetAside, Source, StoreError};

/// The role of a store for the doctor and for copies.
pub trait Maintain: ExamineStore + RepairStore + ExportJobs + ImportJobs + CountJobs {}

impl<T: ExamineStore + RepairStore + ExportJobs + ImportJobs + CountJobs> Maintain for T {}

/// Checks the store's environment: the server, or the file and its disk.
#[async_trait]
pub trait ExamineStore: Send + Sync {
    /// Warnings about the store's configuration: the findings of [`examine`](Self::examine) that need no measurement. A
    /// runner logs them when it starts.
    async fn warnings(&self) -> Result<Vec<String>, StoreError>;

    /// Reports the store's configuration and health, its clock offset from this machine, and the latency of calls and
    /// claims. Takes a few dozen calls, and leaves no data behind.
    async fn examine(&self) -> Result<Examination, StoreError>;
}

/// Looks for damage inside the store.
#[async_trait]
pub trait RepairStore: Send + Sync {
    /// Checks that all data is consistent, and repairs it if `repair` is set. Nothing is deleted: damaged data is moved
    /// into quarantine, which claims ignore.
    ///
    /// The check scans the whole namespace in bounded steps while jobs run; each step has its own deadline. Each
    /// finding was a real inconsistency at the time of its step, never just a job moving between states.
    async fn doctor(&self, repair: bool) -> Result<Vec<Finding>, StoreError>;

    /// The latest entries of indexes that were quarantined, `most` at most.
    async fn set_aside(&self, most: usize) -> Result<Vec<SetAside>, StoreError>;
}

/// The source of a copy to another store.
#[async_trait]
pub trait ExportJobs: Send + Sync {
    /// This store and namespace as the source of a copy. Changes nothing.
    async fn export_source(&self) -> Result<Origin, StoreError>;

    /// Records that a copy from this store begins. `mark` is unique to this copy.
    async fn export_begin(&self, mark: &str) -> Result<(), StoreError>;

    /// A page of the namespace's data, except what belongs to runner sessions; changes nothing. Each job that exists
    /// during the whole iteration comes at least once. Leased jobs are exported as if their runners were lost: the
    /// caller must have verified that no runner is active.
    async fn export(&self, cursor: Option<String>) -> Result<Page<Exported>, StoreError>;
}

/// The target of a copy from another store.
#[async_trait]
pub trait ImportJobs: Send + Sync {
    /// Records that a copy with this mark to this store begins. It continues the line (series) of copies that one of
    /// the source's earlier marks in `before` belongs to, or starts a new line.
    async fn import_begin(&self, mark: &str, before: &[String]) -> Result<Line, StoreError>;

    /// The line (series) of copies to this store that one of these marks belongs to. Changes nothing.
    async fn import_line(&self, marks: &[String]) -> Result<Option<Line>, StoreError>;

    /// Takes up to [`BATCH_MAX`](crate::BATCH_MAX) items of at most [`copy::IMPORT_BYTES_MAX`] bytes from another store, all or none, and
    /// answers for each in order. Safe to repeat.
    async fn import(&self, source: &Source, items: &[Exported]) -> Result<Vec<Imported>, StoreError>;

    /// Records that the source was copied completely, so that a later copy does not restore items that were removed here since.
    async fn import_done(&self, source: &Source) -> Result<(), StoreError>;
}
