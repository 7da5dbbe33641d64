//! The stores: their contract, [`Store`], and its implementations for [`redis`] and [`sqlite`].

pub use hourhand_redis as redis;
pub use hourhand_sqlite as sqlite;
pub use hourhand_store::maintain::{copy, examination, finding};
pub use hourhand_store::records::{canaries, journals, minutes, schedules};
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
    JobRestoreOutcome, JournalStore, JournalWrite, KeyWaitReason, KindMinuteCounts,
    LAST_JOBS_SHOWN, LEASE_DEFAULT, LEASE_MIN, LISTED_MAX, Lane, LaneBacklog, LaneClaimRequest,
    LaneNextDue, Lease, LeaseRecall, ListedLease, LogWrite, MINUTES_KEPT, MaintenanceStore,
    ManageQueues, MinuteCountStore, NamespaceCounts, OperatorStore, Page, PayloadEdit, PruneJobs,
    PruneProgress, PurgeProgress, QuarantinedEntry, QueueCounts, QueueSelection, RecallAction,
    ReclaimCounts, ReclaimJobs, RegisteredSessions, RepairStore, ReportedCandidate,
    ReportsBySession, ReservedJobId, RestoreJobs, Retention, RunnerInfo, RunnerSessionStore,
    ScheduleChange, ScheduleChangeOutcome, ScheduleContent, ScheduleStore, SessionId,
    SessionSnapshot, SettleJobs, SettleReply, Settlement, StartRateLimit, Store, StoreDiagnostics,
    StoreError, StoreErrorCause, StoredApiToken, StoredCanaries, StoredJournal, StoredSchedule,
    TOKENS_MAX, ThroughputLimits, WakeSignal, WakeSignalSource, batch, checks, history, maintain,
    operate, quantile_us, records, run, served_kind, store_view, work,
};

// The names that released programs use.
#[doc(hidden)]
pub use hourhand_store::{
    ApiTokenStore as ApiTokens, AttemptDetails as RunFacts, AuxiliaryDataStore as Records,
    BacklogsByLane as Backlogs, BatchSnapshot as BatchSeen, BatchStore as Batches,
    CanaryStore as Canaries, ClaimReply as Claimed, ConcurrencyKeyRef as KeyRef,
    ConcurrencyKeyStatus as KeySeen, CopySource as Source, DeleteBatchOutcome as BatchDeleted,
    DoctorFinding as Finding, EnqueueDisposition as Disposition, EnqueueReply as Enqueued,
    ExportedItem as Exported, FindingSeverity as Severity, FleetDowntime as Away,
    HandlerStateStore as HandlerState, HeartbeatReply as Pulse, IdRetention as IdMemory,
    ImportOutcome as Imported, InspectJobKeys as JobKeys, JobAmendment as Amendment,
    JobChange as Change, JobChangeOutcome as Verdict, JobCountWithOldestTime as Pile,
    JobIdReservationStore as JobIds, JobKeyAssignment as GetsKey, JobLifecycleStore as Work,
    JobListQuery as ListQuery, JobLogStore as JobLogs, JobRanOrRequeuedFlags as Life,
    JobRestoreOutcome as Offered, JournalStore as Journals, KeyWaitReason as KeyWait,
    KindMinuteCounts as KindMinute, LaneBacklog as Backlog, LaneClaimRequest as LaneClaim,
    LaneNextDue as LaneHead, LeaseRecall as Recall, ListedLease as LeaseSeen,
    MaintenanceStore as Maintain, MinuteCountStore as MinuteCounts, NamespaceCounts as Counts,
    OperatorStore as Operate, PayloadEdit as Edit, PruneProgress as Pruned,
    PurgeProgress as Purged, QuarantinedEntry as SetAside, QueueSelection as Counted,
    ReclaimCounts as Reclaimed, RegisteredSessions as Registered,
    ReportedCandidate as CandidateSeen, ReportsBySession as Reports, ReservedJobId as KeptId,
    RunnerSessionStore as RunnerSessions, ScheduleChangeOutcome as ScheduleChanged,
    ScheduleContent as ScheduleText, ScheduleStore as Schedules, SessionSnapshot as SessionSeen,
    SettleReply as Settled, StartRateLimit as Rate, StoreDiagnostics as Examination,
    StoreErrorCause as Cause, StoredApiToken as StoredToken, ThroughputLimits as Limits,
    WakeSignal as Wake, WakeSignalSource as WakeSignals,
};
