//! The calls of `queue` for state, tokens, schedules, canaries, journals and counts of runs.

use super::*;

structs! {
    #[derive(Debug, Clone, PartialEq, Eq)]
    struct StoredToken { name: Name, record: String }
    #[derive(Debug, Clone, PartialEq, Eq)]
    struct StoredSchedule { name: Name, version: u64, wake_ms: Option<u64>, record: String }
    #[derive(Debug, Clone, PartialEq)]
    struct ScheduleChange {
        name: Name, version: u64, before_ms: Option<u64>, becomes: Option<ScheduleText>,
        withdrawn: Vec<(Lane, JobId)>, jobs: Vec<NewJob>,
    }
    #[derive(Debug, Clone, PartialEq, Eq)]
    struct ScheduleText { wake_ms: Option<u64>, record: String }
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    struct Away { from_ms: u64, to_ms: u64 }
    #[derive(Debug, Clone, Default, PartialEq, Eq)]
    struct StoredCanaries { version: u64, record: String }
    #[derive(Debug, Clone, PartialEq, Eq)]
    struct JournalWrite { lease: Lease, attempt: u32, journal: Bytes }
    #[derive(Debug, Clone, PartialEq, Eq)]
    struct StoredJournal { attempt: u32, at_ms: u64, journal: Bytes }
    #[derive(Debug, Clone, Default, PartialEq, Eq)]
    struct KindMinute {
        minute: u64, kind: String, handler: String, outcomes: [u64; OUTCOMES.len()],
        start_delay: [u64; BUCKETS], run: [u64; BUCKETS], fine: Option<Box<FineCounts>>,
    }
    #[derive(Debug, Clone, PartialEq, Eq)]
    struct StateValue { value: Bytes, version: u64 }
    #[derive(Debug, Clone, Default, PartialEq, Eq)]
    struct StateFound { values: Vec<Option<StateValue>>, entries: u64, bytes: u64 }
    #[derive(Debug, Clone, PartialEq, Eq)]
    struct StateEntry { key: String, found: StateValue }
    #[derive(Debug, Clone, PartialEq, Eq)]
    struct BucketSeen { bucket: Name, entries: u64, bytes: u64 }
}

enums! {
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    enum ScheduleChanged { Done, Stale, Held }
}

functions! {
    ScheduleChange::new(Name, u64, Option<ScheduleText>) -> ScheduleChange;
    KindMinute::new(u64, &str, &str) -> KindMinute;
    KindMinute::runs(&KindMinute) -> u64;
    KindMinute::is_of_canary(&KindMinute) -> bool;
    KindMinute::failed(&KindMinute) -> u64;
    KindMinute::add(&mut KindMinute, &KindMinute) -> ();
    quantile_us(&[u64; BUCKETS], f64) -> Option<u64>;
    HandlerState::read_state(&dyn Store, &Name, &[String]).await -> Result<StateFound, StoreError>;
    HandlerState::expect_state(&dyn Store, &Name) -> ();
    HandlerState::buckets(&dyn Store, Option<String>).await -> Result<Page<BucketSeen>, StoreError>;
    HandlerState::state_page(&dyn Store, &Name, Option<String>).await -> Result<Page<StateEntry>, StoreError>;
    HandlerState::set_state(&dyn Store, &Name, &str, &[u8]).await -> Result<u64, StoreError>;
    HandlerState::delete_state(&dyn Store, &Name, &str).await -> Result<bool, StoreError>;
    HandlerState::empty_bucket(&dyn Store, &Name).await -> Result<(u64, bool), StoreError>;
    ApiTokens::tokens(&dyn Store).await -> Result<Vec<StoredToken>, StoreError>;
    ApiTokens::add_token(&dyn Store, &StoredToken).await -> Result<bool, StoreError>;
    ApiTokens::revoke_token(&dyn Store, &Name).await -> Result<bool, StoreError>;
    Schedules::schedules(&dyn Store, Option<String>).await -> Result<Page<StoredSchedule>, StoreError>;
    Schedules::schedules_named(&dyn Store, &[Name]).await -> Result<Vec<StoredSchedule>, StoreError>;
    Schedules::schedules_due(&dyn Store).await -> Result<Vec<StoredSchedule>, StoreError>;
    Schedules::change_schedules(&dyn Store, &[ScheduleChange]).await
        -> Result<Vec<ScheduleChanged>, StoreError>;
    Canaries::canaries(&dyn Store).await -> Result<StoredCanaries, StoreError>;
    Canaries::change_canaries(&dyn Store, u64, &str).await -> Result<Option<u64>, StoreError>;
    Journals::write_journals(&dyn Store, &[JournalWrite]).await -> Result<Vec<Settled>, StoreError>;
    Journals::copy_journal(&dyn Store, &JobRef, &StoredJournal).await -> Result<bool, StoreError>;
    Journals::journal(&dyn Store, &JobRef, Option<u32>).await -> Result<Option<StoredJournal>, StoreError>;
    MinuteCounts::count_runs(&dyn Store, &SessionId, u64, &[KindMinute]).await -> Result<(), StoreError>;
    MinuteCounts::runs_since(&dyn Store, u64).await -> Result<Vec<KindMinute>, StoreError>;
}

const _: &[usize] = &[
    TOKENS_MAX,
    SCHEDULES_MAX,
    SCHEDULE_BYTES_MAX,
    CANARIES_BYTES_MAX,
    BUCKETS,
    FINE_BUCKETS,
    MINUTE_KINDS_MAX,
    REPORT_MAX,
];
const _: &[u64] = &[AWAY_MS, BACK_MS, JOURNAL_MS_MAX, MINUTES_KEPT];
const _: &[&[&str]] = &[&OUTCOMES];
const _: &[[u64; 17]] = &[LIMITS_US];
const _: &[&str] = &[OTHERS];
