//! The modules below `hourhand::queue`, with the former names of their items.
//!
//! A module lists its items if it replaces one of them, so that the inner one is not exported.

pub mod batch {
    #[doc(hidden)]
    pub use self::StoreCallSize as CallSize;
    pub use crate::batch::*;
}

pub mod checks {
    pub use crate::checks::{
        RECORDS, check_batch, check_claim, check_heartbeat, check_logs, check_offer,
        check_state_entry, check_state_keys, generated_record, is_lasting_name_of, is_same_row,
        lasting_name, lasting_record, named_record, random_text, too_many, unique_id,
    };
    pub use crate::compat::settlement::check_settlements;
}

pub mod history {
    #[doc(hidden)]
    pub use self::{
        JobHistory as History, JobProgressWithLease as ReportedProgress,
        LeaseDetails as LeaseFacts, LeaseSessionAndToken as Owner, StoredHistoryEvent as Event,
    };
    pub use crate::compat::settlement::event_text;
    pub use crate::history::{
        JobHistory, JobProgressWithLease, LeaseDetails, LeaseSessionAndToken, StoredHistoryEvent,
        StoredJob, add_event, finished_state, letter_of, netstring, plain, read_event, view,
    };
}

pub mod maintain {
    #[doc(hidden)]
    pub use self::MaintenanceStore as Maintain;
    pub use crate::maintain::{
        ExamineStore, ExportJobs, ImportJobs, MaintenanceStore, RepairStore,
    };

    pub mod copy {
        #[doc(hidden)]
        pub use self::{
            CopyBaseline as Past, CopyBookkeepingStore as CopyNotes, CopyItem as Thing,
            CopyItemVersion as Version, CopyJobSummary as JobSeen, CopyLedger as Ledger,
            CopyOptions as Terms, CopyPlan as Plan, CopyPlanStep as Step, CopySeries as Line,
            CopySource as Source, CopySourceInfo as Origin, CopyWriter as Transfer,
            ExportedHandlerStateEntry as ExportedState, ExportedItem as Exported,
            ExportedJobIdReservation as RememberedId, ImportOutcome as Imported,
            ImportWrite as Put, MergeDecision as Merged, SequenceNumberMap as Stretches,
            StoreInventory as Survey, VersionedCopyItem as Seen,
        };
        pub use crate::maintain::copy::*;
    }

    pub mod examination {
        #[doc(hidden)]
        pub use self::{
            ClockSkew as ClockSeen, DiagnosticValue as Value, DiagnosticValues as Facts,
            LatencySummary as Spread, StoreDiagnostics as Examination,
            StoreLatencyAndClockSkew as Measures,
        };
        pub use crate::maintain::examination::*;
    }

    pub mod finding {
        #[doc(hidden)]
        pub use self::{
            DoctorFinding as Finding, FindingSeverity as Severity, QuarantinedEntry as SetAside,
        };
        pub use crate::maintain::finding::*;
    }
}

pub mod operate {
    #[doc(hidden)]
    pub use self::{
        BatchStore as Batches, JobIdReservationStore as JobIds, OperatorStore as Operate,
    };
    pub use crate::operate::{
        BatchStore, ChangeJobs, CountJobs, FindJobs, JobIdReservationStore, ManageQueues,
        OperatorStore,
    };

    pub mod change {
        #[doc(hidden)]
        pub use self::JobChange as Change;
        pub use crate::operate::change::*;
    }

    pub mod counts {
        #[doc(hidden)]
        pub use self::{
            BacklogsByLane as Backlogs, JobCountWithOldestTime as Pile, LaneBacklog as Backlog,
            NamespaceCounts as Counts, QueueSelection as Counted,
        };
        pub use crate::operate::counts::*;
    }

    pub mod edit {
        #[doc(hidden)]
        pub use self::{JobAmendment as Amendment, PayloadEdit as Edit};
        pub use crate::operate::edit::*;
    }

    pub mod keys {
        #[doc(hidden)]
        pub use self::{
            ConcurrencyKeyRef as KeyRef, ConcurrencyKeyStatus as KeySeen,
            FirstJobOfKey as FirstJob, InspectJobKeys as JobKeys, KeyBacklogPage as BacklogStep,
            KeyWaitReason as KeyWait, KeysHeldByDeadLetters as HeldKeys,
            MostBackloggedKeys as LongestKeys,
        };
        pub use crate::operate::keys::*;
    }

    pub mod listing {
        #[doc(hidden)]
        pub use self::{JobListQuery as ListQuery, ListingPhase as Phase};
        pub use crate::operate::listing::*;
    }
}

pub mod records {
    #[doc(hidden)]
    pub use self::{
        ApiTokenStore as ApiTokens, AuxiliaryDataStore as Records, CanaryStore as Canaries,
        HandlerStateStore as HandlerState, JournalStore as Journals,
        MinuteCountStore as MinuteCounts, ScheduleStore as Schedules,
    };
    pub use crate::records::{
        ApiTokenStore, AuxiliaryDataStore, CanaryStore, HandlerStateStore, JournalStore,
        MinuteCountStore, ScheduleStore, canaries, journals,
    };

    pub mod minutes {
        #[doc(hidden)]
        pub use self::{
            CanaryAttemptEvent as CanaryCount, DurationAndMemoryHistograms as FineCounts,
            KindMinuteCounts as KindMinute, StoredMinuteCounts as Minute,
        };
        pub use crate::compat::minute_counts::*;
        pub use crate::compat::settlement::outcome_place;
        pub use crate::records::minutes::{
            BUCKETS, CanaryAttemptEvent, DurationAndMemoryHistograms, FINE_BUCKETS, LIMITS_US,
            MINUTE_KINDS_MAX, MINUTES_KEPT, OTHERS, OUTCOMES, REPORT_MAX, REPORTERS_MAX,
            STEP_OUTCOMES, bucket_of, is_kept, quantile_us,
        };
    }

    pub mod own {
        #[doc(hidden)]
        pub use self::{
            ChartIntervalKey as ChartStep, FleetEventKey as FleetEvent, InternalRecordKey as Key,
            InternalStateBucket as Bucket, LegacyOpenAlertsKey as FormerOpenAlerts,
            OpenAlertsKey as OpenAlerts, OutboxMarkerKey as OutboxMark,
            OutboxWaitSettingsKey as OutboxTerms, ReleaseChunkKey as ReleasePiece,
            ReleaseFileKey as ReleaseFile, SignInLinkKey as SignInLink,
        };
        pub use crate::records::own::*;
    }

    pub mod schedules {
        #[doc(hidden)]
        pub use self::{
            FleetDowntime as Away, ScheduleChangeOutcome as ScheduleChanged,
            ScheduleContent as ScheduleText,
        };
        pub use crate::records::schedules::*;
    }

    pub mod tokens {
        #[doc(hidden)]
        pub use self::StoredApiToken as StoredToken;
        pub use crate::records::tokens::*;
    }
}

pub mod run {
    #[doc(hidden)]
    pub use self::{StoredWorkflowRun as Run, UnreadWorkflowEvent as StoredEvent};
    pub use crate::run::*;
}

pub mod work {
    #[doc(hidden)]
    pub use self::{
        JobLifecycleStore as Work, JobLogStore as JobLogs, RunnerSessionStore as RunnerSessions,
        WakeSignalSource as WakeSignals,
    };
    pub use crate::work::{
        ClaimJobs, EnqueueJobs, JobLifecycleStore, JobLogStore, PruneJobs, ReclaimJobs,
        RestoreJobs, RunnerSessionStore, SettleJobs, WakeSignalSource, logs, outbox_rows,
        unconfirmed,
    };

    pub mod continuity {
        #[doc(hidden)]
        pub use self::{
            DataLossVerdict as Continuity, StoreDataLossDetector as RollbackDetector,
            StoreWatermark as Watermark,
        };
        pub use crate::work::continuity::*;
    }

    pub mod heartbeats_of_0_3 {
        #[doc(hidden)]
        pub use self::LegacyHeartbeatAdapter as OlderPeers;
        pub use crate::work::heartbeats_of_0_3::*;
    }

    pub mod recovery {
        #[doc(hidden)]
        pub use self::{
            JobRestoreOutcome as Offered, LeaseOfLostRunner as LostLease, ListedLease as LeaseSeen,
            ReclaimCounts as Reclaimed, ReclaimDecision as Fate,
        };
        pub use crate::work::recovery::*;
    }

    pub mod session {
        #[doc(hidden)]
        pub use self::{
            HeartbeatReply as Pulse, LeaseRecall as Recall, RegisteredSessions as Registered,
            ReportedCandidate as CandidateSeen, ReportsBySession as Reports,
            SessionSnapshot as SessionSeen,
        };
        pub use crate::work::session::*;
    }

    pub mod skipped_children {
        pub use crate::compat::settlement::log_skipped_children as log;
        pub use crate::work::skipped_children::{log_arrived, text};
    }
}
