//! Imports each name that the library of this release exported.

use hourhand::client::{
    ANSWER_WITHIN as _, Accepted as _, Client as _, DrainError as _, Drained as _,
    EnqueueError as _, Spool as _, SpoolDeleted as _, SpoolEntry as _, SpoolError as _,
    SpoolOptions as _, SpoolRest as _, Spooled as _,
};
use hourhand::clock::{
    BOOT_UNKNOWN as _, BootTime as _, ClockTracker as _, HostClock as _, Monotonic as _,
    StoreClock as _, SystemClock as _, boot_time as _, monotonic as _, wall_ms as _, wall_ns as _,
    wall_us as _,
};
use hourhand::effects::{
    BucketSeen as _, CHILDREN_BYTES_MAX as _, CHILDREN_LANES_MAX as _, CHILDREN_MAX as _,
    Effects as _, JOURNAL_BYTES_MAX as _, META_DEPTH as _, META_PARENT as _,
    PROGRESS_BYTES_MAX as _, Progress as _, ProgressSeen as _, RESERVED_PREFIX as _,
    STATE_BYTES_MAX as _, STATE_ENTRIES_MAX as _, STATE_KEY_BYTES_MAX as _,
    STATE_VALUE_BYTES_MAX as _, StateChange as _, StateEffects as _, StateEntry as _,
    StateFound as _, StateValue as _, check_keys as _, check_value as _, is_reserved as _,
    whole_number as _,
};
use hourhand::job::hidden::{
    MAY_HAVE_WORKED as _, META_CALLER as _, META_COMPLETED as _, META_FOLLOWS as _,
    META_OUTBOX_AFTER as _, META_STEPPED as _, META_SUMMARY as _, META_UNKEPT as _,
    META_UNSURE as _, WARNINGS_NOTE as _, awaited as _, has_life as _, is_hidden as _,
    set_awaited as _, set_made_ids as _, set_request as _, warnings_note as _,
};
use hourhand::job::id_until::{IdUntil as _, id_until as _};
use hourhand::job::reserved::{
    META_AFTER_BATCH as _, META_AT_LATEST as _, META_BATCH as _, META_BATCHES as _,
    META_DEADLINE as _, META_DEPTH as _, META_EDITED_FROM as _, META_EVENT as _, META_EXPIRES as _,
    META_ID_UNTIL as _, META_LIMIT_KEY as _, META_ORDERING_KEY as _, META_OUTBOX_ROW as _,
    META_OVERLAP as _, META_PARENT as _, META_RECEIPT as _, META_SCHEDULE as _,
    META_SCHEDULED_FOR as _, META_TO as _, PREFIX as _, accept_given as _, check_given as _,
    keys as _, set as _, value as _,
};
use hourhand::job::{
    AGE_MS_MAX as _, BATCH_BYTES_MAX as _, BLOCKED as _, BatchScope as _, Blocked as _,
    CRASHES_MAX as _, DELAY_MS_MAX as _, DUE_MS_MAX as _, Due as _, IdUntil as _, Job as _,
    JobView as _, KEY_BYTES_MAX as _, Key as _, MAX_ATTEMPTS_DEFAULT as _, MAX_ATTEMPTS_MAX as _,
    META_BYTES_MAX as _, META_EXPIRES as _, META_LIMIT_KEY as _, META_ORDERING_KEY as _,
    NewJob as _, OnConflict as _, PAYLOAD_BYTES_MAX as _, Priority as _, ProgressSeen as _,
    State as _, TIMEOUT_MS_DEFAULT as _, TIMEOUT_MS_MAX as _, awaited as _, hidden as _,
    id_until as _, reserved as _,
};
use hourhand::names::{
    ID_BYTES_MAX as _, InvalidName as _, JobId as _, KEYED as _, NAME_BYTES_MAX as _, Name as _,
    is_for_keys as _,
};
use hourhand::outcome::{
    CUT_MARK as _, Failure as _, HISTORY_FIRST as _, HISTORY_LAST as _, HistoryEvent as _,
    MESSAGE_BYTES_MAX as _, Outcome as _, RESULT_KEPT_BYTES as _, Reason as _, RunEnd as _,
    capped as _,
};
use hourhand::queue::batch::{
    BATCH_MAX as _, BATCH_PAYLOAD_BYTES_MAX as _, CallSize as _, calls as _,
};
use hourhand::queue::checks::{
    RECORDS as _, check_batch as _, check_claim as _, check_heartbeat as _, check_logs as _,
    check_offer as _, check_settlements as _, check_state_entry as _, check_state_keys as _,
    generated_record as _, is_lasting_name_of as _, is_same_row as _, lasting_name as _,
    lasting_record as _, named_record as _, random_text as _, too_many as _, unique_id as _,
};
use hourhand::queue::history::{
    Event as _, History as _, LeaseFacts as _, Owner as _, ReportedProgress as _, StoredJob as _,
    add_event as _, event_text as _, finished_state as _, letter_of as _, netstring as _,
    plain as _, read_event as _, view as _,
};
use hourhand::queue::maintain::copy::{
    CANARY as _, CHANGED as _, CopyNotes as _, Exported as _, ExportedJob as _, ExportedQueue as _,
    ExportedState as _, IMPORT_BYTES_MAX as _, Imported as _, JobEnd as _, JobSeen as _,
    Ledger as _, Line as _, MARK as _, Merged as _, Origin as _, Past as _, Plan as _, Put as _,
    RELEASE as _, RememberedId as _, SCHEDULE as _, Seen as _, Source as _, Step as _,
    Stretches as _, Survey as _, TOKEN as _, Terms as _, Thing as _, Transfer as _, Version as _,
    begin as _, digest as _, import as _, marks_of as _, merge as _, tokens as _,
};
use hourhand::queue::maintain::examination::{
    CALLS_TIMED as _, ClockSeen as _, Examination as _, Facts as _, Measures as _, Spread as _,
    Value as _, time_claims as _,
};
use hourhand::queue::maintain::finding::{
    CHECKS as _, DAMAGED_FILE as _, Finding as _, REPAIR as _, SERVER_CHECKS as _, SetAside as _,
    Severity as _,
};
use hourhand::queue::maintain::{
    ExamineStore as _, ExportJobs as _, ImportJobs as _, Maintain as _, RepairStore as _,
    copy as _, examination as _, finding as _,
};
use hourhand::queue::operate::change::{CANCELLING as _, Change as _, message_of as _};
use hourhand::queue::operate::counts::{
    Backlog as _, Backlogs as _, Counted as _, Counts as _, LISTED_MAX as _, NEW_DEAD_MS as _,
    OVERDUE_MS as _, Pile as _, QueueCounts as _,
};
use hourhand::queue::operate::edit::{Amendment as _, EDITED as _, Edit as _};
use hourhand::queue::operate::keys::{
    BACKLOG_STEP as _, BacklogStep as _, FirstJob as _, HELD_KEYS_MAX as _, HELD_STEP as _,
    HeldKeys as _, JobKeys as _, KeyRef as _, KeySeen as _, KeyWait as _, LongestKeys as _,
    by_backlog as _,
};
use hourhand::queue::operate::listing::{
    ListQuery as _, PAGE_BYTES as _, Page as _, Phase as _, begin as _, cursor_behind as _,
    entries_of as _, exact_number as _, invalid_cursor as _, lane_wanted as _, reached as _,
    skips_untried as _, wanted as _,
};
use hourhand::queue::operate::{
    Batches as _, ChangeJobs as _, CountJobs as _, FindJobs as _, JobIds as _, ManageQueues as _,
    Operate as _, change as _, counts as _, edit as _, keys as _, listing as _,
};
use hourhand::queue::records::canaries::{
    CANARIES_BYTES_MAX as _, StoredCanaries as _, check_canaries as _,
};
use hourhand::queue::records::journals::{
    JOURNAL_MS_MAX as _, JournalWrite as _, StoredJournal as _, check_journals as _,
};
use hourhand::queue::records::minutes::{
    BUCKETS as _, CanaryCount as _, FINE_BUCKETS as _, FineCounts as _, KindMinute as _,
    LIMITS_US as _, MINUTE_KINDS_MAX as _, MINUTES_KEPT as _, Minute as _, OTHERS as _,
    OUTCOMES as _, REPORT_MAX as _, REPORTERS_MAX as _, STEP_OUTCOMES as _, bucket_of as _,
    check_counts as _, is_kept as _, lines as _, outcome_place as _, quantile_us as _,
};
use hourhand::queue::records::own::{
    ALERTS_MAX as _, Bucket as _, ChartStep as _, FleetEvent as _, FormerOpenAlerts as _, Key as _,
    OpenAlerts as _, OutboxMark as _, OutboxTerms as _, PIECE_BYTES as _, RELEASES_BYTES_MAX as _,
    ReleaseFile as _, ReleasePiece as _, STEP_KINDS_BYTES_MAX as _, STEP_MINUTES as _,
    STEPS_KEPT as _, SignInLink as _, check_canaries as _, delete as _, read as _, read_all as _,
    read_one as _, take as _, write as _,
};
use hourhand::queue::records::schedules::{
    AWAY_MS as _, Away as _, BACK_MS as _, SCHEDULE_BYTES_MAX as _, SCHEDULES_MAX as _,
    ScheduleChange as _, ScheduleChanged as _, ScheduleText as _, StoredSchedule as _,
    away_after as _, check_changes as _, too_many_schedules as _,
};
use hourhand::queue::records::tokens::{
    StoredToken as _, TOKENS_MAX as _, check_token as _, too_many_tokens as _,
};
use hourhand::queue::records::{
    ApiTokens as _, Canaries as _, HandlerState as _, Journals as _, MinuteCounts as _,
    Records as _, Schedules as _, canaries as _, journals as _, minutes as _, own as _,
    schedules as _, tokens as _,
};
use hourhand::queue::redis::{
    ClusterStore as _, Raw as _, RedisOptions as _, RedisStore as _, RedisUrl as _,
    SHARDS_MAX as _, ScriptEdit as _, ShardSeen as _, Sharding as _, check_url as _,
    is_cluster as _, read_view as _,
};
use hourhand::queue::run::{Run as _, StoredEvent as _, find_job as _};
use hourhand::queue::sqlite::spool::{
    Drainer as _, Outlook as _, RowKey as _, Spool as _, SpoolDeleted as _, SpoolEntry as _,
    SpoolError as _, SpoolOptions as _, SpoolRest as _, Waiting as _,
};
use hourhand::queue::sqlite::{
    Durability as _, SqlEdit as _, SqliteOptions as _, SqliteStore as _, path_of as _, spool as _,
};
use hourhand::queue::store_view::{LastHour as _, Seen as _, StoreView as _};
use hourhand::queue::work::continuity::{Continuity as _, RollbackDetector as _, Watermark as _};
use hourhand::queue::work::heartbeats_of_0_3::OlderPeers as _;
use hourhand::queue::work::logs::{
    AttemptLog as _, LogWrite as _, number_for as _, opening_after as _,
};
use hourhand::queue::work::recovery::{
    Fate as _, LeaseSeen as _, LostLease as _, Offered as _, Reclaimed as _,
};
use hourhand::queue::work::session::{
    BrokenModule as _, CandidateSeen as _, LEASE_DEFAULT as _, LEASE_MIN as _, Pulse as _,
    Recall as _, RecallAction as _, Registered as _, Reports as _, RunnerInfo as _, SessionId as _,
    SessionSeen as _, said as _,
};
use hourhand::queue::work::skipped_children::{log as _, log_arrived as _, text as _};
use hourhand::queue::work::{
    ClaimJobs as _, EnqueueJobs as _, JobLogs as _, PruneJobs as _, ReclaimJobs as _,
    RestoreJobs as _, RunnerSessions as _, SettleJobs as _, WakeSignals as _, Work as _,
    continuity as _, heartbeats_of_0_3 as _, logs as _, recovery as _, session as _,
    skipped_children as _,
};
use hourhand::queue::{
    Amendment as _, ApiTokens as _, AttemptLog as _, Away as _, BATCH_MAX as _,
    BATCH_PAYLOAD_BYTES_MAX as _, Backlog as _, Backlogs as _, BatchDeleted as _, BatchQuery as _,
    BatchSeen as _, BatchState as _, Batches as _, BrokenModule as _, CLAIM_LANES_MAX as _,
    Canaries as _, CandidateSeen as _, Cause as _, Change as _, ChangeJobs as _, ClaimJobs as _,
    ClaimRequest as _, Claimed as _, ClaimedJob as _, CountJobs as _, Counted as _, Counts as _,
    Disposition as _, Edit as _, EnqueueJobs as _, Enqueued as _, Examination as _,
    ExamineStore as _, ExportJobs as _, Exported as _, FindJobs as _, Finding as _,
    FleetLimits as _, GetsKey as _, HELD_KEYS_MAX as _, HandlerState as _, IdMemory as _,
    ImportJobs as _, Imported as _, JobIds as _, JobKeys as _, JobLogs as _, JobRef as _,
    JournalWrite as _, Journals as _, KeptId as _, KeyRef as _, KeySeen as _, KeyWait as _,
    KindMinute as _, LAST_JOBS_SHOWN as _, LEASE_DEFAULT as _, LEASE_MIN as _, LISTED_MAX as _,
    Lane as _, LaneClaim as _, LaneHead as _, Lease as _, LeaseSeen as _, Life as _, Limits as _,
    ListQuery as _, LogWrite as _, MINUTES_KEPT as _, Maintain as _, ManageQueues as _,
    MinuteCounts as _, Offered as _, Operate as _, Page as _, Pile as _, PruneJobs as _,
    Pruned as _, Pulse as _, Purged as _, QueueCounts as _, Rate as _, Recall as _,
    RecallAction as _, ReclaimJobs as _, Reclaimed as _, Records as _, Registered as _,
    RepairStore as _, Reports as _, RestoreJobs as _, Retention as _, RunFacts as _,
    RunnerInfo as _, RunnerSessions as _, ScheduleChange as _, ScheduleChanged as _,
    ScheduleText as _, Schedules as _, SessionId as _, SessionSeen as _, SetAside as _,
    SettleJobs as _, Settled as _, Settlement as _, Severity as _, Source as _, Store as _,
    StoreError as _, StoredCanaries as _, StoredJournal as _, StoredSchedule as _,
    StoredToken as _, TOKENS_MAX as _, Verdict as _, Wake as _, WakeSignals as _, Work as _,
    batch as _, checks as _, history as _, maintain as _, operate as _, quantile_us as _,
    records as _, run as _, served_kind as _, store_view as _, work as _,
};
use hourhand::throttled::Throttled as _;
