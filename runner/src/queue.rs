//! The stores: their contract, [`Store`], and its implementations for [`redis`] and [`sqlite`].

pub use hourhand_redis::compat as redis;
pub use hourhand_sqlite::compat as sqlite;
pub use hourhand_store::compat::maintain::{copy, examination, finding};
pub use hourhand_store::compat::records::{canaries, journals, minutes, schedules};
pub use hourhand_store::compat::{
    KindMinuteCounts, Settlement, batch, checks, history, maintain, operate, records, run,
    store_view, work,
};
pub use hourhand_store::{
    ApiTokenStore, AttemptDetails, AttemptLog, AuxiliaryDataStore, BATCH_MAX,
    BATCH_PAYLOAD_BYTES_MAX, BacklogsByLane, BatchQuery, BatchSnapshot, BatchState, BatchStore,
    BrokenModule, CLAIM_LANES_MAX, CanaryStore, ChangeJobs, ClaimJobs, ClaimReply, ClaimRequest,
    ClaimedJob, ConcurrencyKeyRef, ConcurrencyKeyStatus, CopySource, CountJobs, DeleteBatchOutcome,
    DoctorFinding, EnqueueDisposition, EnqueueJobs, EnqueueReply, ExamineStore, ExportJobs,
    ExportedItem, FindJobs, FindingSeverity, FleetDowntime, FleetLimits, HELD_KEYS_MAX,
    HandlerStateStore, HeartbeatReply, IdRetention, ImportJobs, ImportOutcome, InspectJobKeys,
    JobAmendment, JobChange, JobChangeOutcome, JobCountWithOldestTime, JobIdReservationStore,
    JobKeyAssignment, JobLifecycleStore, JobListQuery, JobLogStore, JobRanOrRequeuedFlags, JobRef,
    JobRestoreOutcome, JournalStore, JournalWrite, KeyWaitReason, LAST_JOBS_SHOWN, LEASE_DEFAULT,
    LEASE_MIN, LISTED_MAX, Lane, LaneBacklog, LaneClaimRequest, LaneNextDue, Lease, LeaseRecall,
    ListedLease, LogWrite, MINUTES_KEPT, MaintenanceStore, ManageQueues, MinuteCountStore,
    NamespaceCounts, OperatorStore, Page, PayloadEdit, PruneJobs, PruneProgress, PurgeProgress,
    QuarantinedEntry, QueueCounts, QueueSelection, RecallAction, ReclaimCounts, ReclaimJobs,
    RegisteredSessions, RepairStore, ReportedCandidate, ReportsBySession, ReservedJobId,
    RestoreJobs, Retention, RunnerInfo, RunnerSessionStore, ScheduleChange, ScheduleChangeOutcome,
    ScheduleContent, ScheduleStore, SessionId, SessionSnapshot, SettleJobs, SettleReply,
    StartRateLimit, Store, StoreDiagnostics, StoreError, StoreErrorCause, StoredApiToken,
    StoredCanaries, StoredJournal, StoredSchedule, TOKENS_MAX, ThroughputLimits, WakeSignal,
    WakeSignalSource, quantile_us, served_kind,
};

#[doc(hidden)]
pub use crate::compat::queue::*;
