//! Imports each name that this release added to the library, except in the inner modules of `queue`.

use hourhand::client::{
    AcceptedJob as _, SpoolCounts as _, SpoolDeleteOutcome as _, SpoolDrainSummary as _,
    SpooledJob as _,
};
use hourhand::job::facts::{
    HIDDEN_BYTES_MAX as _, MAY_HAVE_WORKED as _, META_AFTER_BATCH as _, META_AT_LATEST as _,
    META_AWAITED as _, META_BATCH as _, META_BATCHES as _, META_CALLER as _, META_COMPLETED as _,
    META_DEADLINE as _, META_DEPTH as _, META_EDITED_FROM as _, META_EVENT as _,
    META_EVENT_ID as _, META_EXPIRES as _, META_FOLLOWS as _, META_ID_UNTIL as _, META_INBOX as _,
    META_LIMIT_KEY as _, META_MADE_ID as _, META_ORDERING_KEY as _, META_OUTBOX_AFTER as _,
    META_OUTBOX_ROW as _, META_OVERLAP as _, META_PARENT as _, META_RECEIPT as _,
    META_REQUEST as _, META_SCHEDULE as _, META_SCHEDULED_FOR as _, META_STEPPED as _,
    META_SUMMARY as _, META_TO as _, META_UNKEPT as _, META_UNSURE as _, META_WARNINGS as _,
    MetaKeyAccess as _, MetaValueType as _, OperationsKeepingMetaKey as _, PREFIX as _,
    RESERVED_KEYS as _, ReservedMetaKeyDefinition as _, ReservedMetadata as _, accept_given as _,
    awaited as _, check_given as _, find_reserved_key as _, has_life as _, is_hidden as _,
    set as _, set_awaited as _, set_made_ids as _, set_request as _, value as _,
    visible_bytes as _,
};
use hourhand::job::id_until::IdReservation as _;
use hourhand::job::notes::{
    CompletionNote as _, MAY_HAVE_RUN_NOTE as _, WARNINGS_NOTE as _, warnings_note as _,
};
use hourhand::job::{
    BlockedByKey as _, ConcurrencyKey as _, DueTime as _, IdReservation as _, JobState as _,
    StoredProgress as _, TokenBatchNameSuffix as _,
};
use hourhand::names::InvalidNameError as _;
use hourhand::outcome::{AttemptFailure as _, FailureReason as _, SandboxOutcome as _};
use hourhand::queue::redis::{
    LuaScriptMutation as _, RawJobData as _, ShardStatus as _, ShardingOverview as _,
    script_texts as _,
};
use hourhand::queue::sqlite::spool::{
    SpoolCounts as _, SpoolDeleteOutcome as _, SpoolDrainLock as _, SpoolRowKey as _,
    SpoolStoreStatus as _, WaitingSpoolRow as _,
};
use hourhand::queue::sqlite::{SqlFaultInjection as _, copy_if_older as _};
use hourhand::queue::{
    ApiTokenStore as _, AttemptDetails as _, AuxiliaryDataStore as _, BacklogsByLane as _,
    BatchSnapshot as _, BatchStore as _, CanaryStore as _, ClaimReply as _, ConcurrencyKeyRef as _,
    ConcurrencyKeyStatus as _, CopySource as _, DeleteBatchOutcome as _, DoctorFinding as _,
    EnqueueDisposition as _, EnqueueReply as _, ExportedItem as _, FindingSeverity as _,
    FleetDowntime as _, HandlerStateStore as _, HeartbeatReply as _, IdRetention as _,
    ImportOutcome as _, InspectJobKeys as _, JobAmendment as _, JobChange as _,
    JobChangeOutcome as _, JobCountWithOldestTime as _, JobIdReservationStore as _,
    JobKeyAssignment as _, JobLifecycleStore as _, JobListQuery as _, JobLogStore as _,
    JobRanOrRequeuedFlags as _, JobRestoreOutcome as _, JournalStore as _, KeyWaitReason as _,
    KindMinuteCounts as _, LaneBacklog as _, LaneClaimRequest as _, LaneNextDue as _,
    LeaseRecall as _, ListedLease as _, MaintenanceStore as _, MinuteCountStore as _,
    NamespaceCounts as _, OperatorStore as _, PayloadEdit as _, PruneProgress as _,
    PurgeProgress as _, QuarantinedEntry as _, QueueSelection as _, ReclaimCounts as _,
    RegisteredSessions as _, ReportedCandidate as _, ReportsBySession as _, ReservedJobId as _,
    RunnerSessionStore as _, ScheduleChangeOutcome as _, ScheduleContent as _, ScheduleStore as _,
    SessionSnapshot as _, SettleReply as _, StartRateLimit as _, StoreDiagnostics as _,
    StoreErrorCause as _, StoredApiToken as _, ThroughputLimits as _, WakeSignal as _,
    WakeSignalSource as _,
};
