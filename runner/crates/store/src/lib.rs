//! The `Store` trait: the contract of every store. A store holds the jobs, and makes each change to
//! them atomic.
//!
//! Its methods are operations on jobs. They expose no connections, transactions, keys or scripts,
//! and use only the store's own clock. Every store keeps the rules of ARCHITECTURE.md; the
//! conformance suite (`tests/stores/conformance`) tests them on each store.

use std::time::Duration;

use async_trait::async_trait;
use hourhand_core::clock::Monotonic;

pub use self::batch::{BATCH_MAX, BATCH_PAYLOAD_BYTES_MAX};
pub use self::error::{StoreError, StoreErrorCause};
pub use self::lane::{Lane, served_kind};
pub use self::maintain::copy::{CopySource, ExportedItem, ImportOutcome};
pub use self::maintain::examination::StoreDiagnostics;
pub use self::maintain::finding::{DoctorFinding, FindingSeverity, QuarantinedEntry};
pub use self::maintain::{ExamineStore, ExportJobs, ImportJobs, MaintenanceStore, RepairStore};
pub use self::operate::batches::{
    BatchQuery, BatchSnapshot, BatchState, DeleteBatchOutcome, LAST_JOBS_SHOWN,
};
pub use self::operate::change::JobChange;
pub use self::operate::change_outcome::{JobChangeOutcome, JobRef, PurgeProgress};
pub use self::operate::counts::{
    BacklogsByLane, JobCountWithOldestTime, LISTED_MAX, LaneBacklog, NamespaceCounts,
    QueueAndLaneCounts, QueueCounts, QueueSelection, WaitingJobCountsByLane,
};
pub use self::operate::edit::JobAmendment;
pub use self::operate::keys::{
    ConcurrencyKeyRef, ConcurrencyKeyStatus, HELD_KEYS_MAX, InspectJobKeys, KeyWaitReason,
};
pub use self::operate::listing::{JobListQuery, Page};
pub use self::operate::{
    BatchStore, ChangeJobs, CountJobs, FindJobs, JobIdReservationStore, ManageQueues, OperatorStore,
};
pub use self::records::canaries::StoredCanaries;
pub use self::records::journals::{JournalWrite, StoredJournal};
pub use self::records::minutes::{KindMinuteCounts, MINUTES_KEPT, quantile_us};
pub use self::records::schedules::{
    FleetDowntime, ScheduleChange, ScheduleChangeOutcome, ScheduleContent, StoredSchedule,
};
pub use self::records::tokens::{StoredApiToken, TOKENS_MAX};
pub use self::records::{
    ApiTokenStore, AuxiliaryDataStore, CanaryStore, HandlerStateStore, JournalStore,
    MinuteCountStore, ScheduleStore,
};
pub use self::work::claim::{
    CLAIM_LANES_MAX, ClaimReply, ClaimRequest, ClaimedJob, FleetLimits, JobKeyAssignment,
    LaneClaimRequest, LaneNextDue, Lease, StartRateLimit, ThroughputLimits,
};
pub use self::work::enqueue_reply::{EnqueueDisposition, EnqueueReply};
pub use self::work::logs::{AttemptLog, LogWrite};
pub use self::work::outbox_rows::ApplyOutboxRows;
pub use self::work::recovery::{JobRestoreOutcome, ListedLease, LostRunner, ReclaimCounts};
pub use self::work::retention::{
    AWAITED_RETENTION_MS, IdRetention, KindRetention, PruneProgress, ReservedJobId, Retention,
    RetentionInForce,
};
pub use self::work::session::{
    BrokenModule, HeartbeatReply, LEASE_DEFAULT, LEASE_MIN, LeaseRecall, RecallAction,
    RegisteredSessions, ReportsBySession, RunnerInfo, SessionId, SessionSnapshot,
};
pub use self::work::settlement::{AttemptDetails, SettleReply, Settlement};
pub use self::work::wake::WakeSignal;
pub use self::work::{
    ClaimJobs, EnqueueJobs, JobLifecycleStore, JobLogStore, PruneJobs, ReclaimJobs, RestoreJobs,
    RunnerSessionStore, SettleJobs, WakeSignalSource,
};

pub mod batch;
pub mod checks;
mod error;
pub mod history;
mod lane;
pub mod maintain;
pub mod migration;
pub mod operate;
pub mod records;
pub mod run;
pub mod store_view;
pub mod stored_events;
pub mod work;

/// The storage for the jobs of one namespace.
///
/// Every call has a deadline and may fail with [`StoreError`]. Every call is atomic: it does all of
/// what its method says, or nothing. With shards, that holds for the part of a call in each shard.
/// Only `import`, and the calls that begin or end a copy, take several steps.
///
/// The methods are split into roles, and those into traits for one subject each. A function takes
/// the smallest that it needs, such as `&dyn FindJobs`; a `&dyn Store` converts to each. Every role
/// includes [`CountJobs`], whose answer has the store's clock.
///
/// A method has a default body only if that body does the whole work through other methods. So
/// each store must implement all that differs between stores.
#[async_trait]
pub trait Store:
    JobLifecycleStore
    + OperatorStore
    + AuxiliaryDataStore
    + MaintenanceStore
    + ApplyOutboxRows
    + 'static
{
    /// A human-readable name of the store, without any password.
    fn describe(&self) -> String;

    /// The address of the store and namespace, without any password. Does not contact the store.
    /// All processes on this machine that name the store in the same way get the same text.
    fn address(&self) -> String;

    /// An identifier of this store and namespace that is the same from every machine. It is
    /// generated on first use.
    async fn identity(&self) -> Result<String, StoreError>;

    /// The deadline for a pending call, given how long the store may be silent. The deadline moves
    /// later while data arrives, or while sent data may still be in transit on a slow network.
    /// `None` if the store can't determine it.
    fn alive_until(&self, silence: Duration) -> Option<Monotonic>;
}
