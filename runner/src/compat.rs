//! The former names of the items in `client` and `queue`, which released programs use.

pub(crate) mod client {
    #[doc(hidden)]
    pub use crate::client::{
        AcceptedJob as Accepted, SpoolCounts as SpoolRest, SpoolDeleteOutcome as SpoolDeleted,
        SpoolDrainSummary as Drained, SpooledJob as Spooled,
    };
}

pub(crate) mod queue {
    #[doc(hidden)]
    pub use crate::queue::{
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
        ScheduleContent as ScheduleText, ScheduleStore as Schedules,
        SessionSnapshot as SessionSeen, SettleReply as Settled, StartRateLimit as Rate,
        StoreDiagnostics as Examination, StoreErrorCause as Cause, StoredApiToken as StoredToken,
        ThroughputLimits as Limits, WakeSignal as Wake, WakeSignalSource as WakeSignals,
    };
}
