//! What a store keeps beside jobs: state, schedules, canaries, journals, tokens and counts of runs.

pub mod aliases;
pub mod canaries;
pub mod expiring;
pub mod journals;
pub mod minutes;
pub mod own;
pub mod schedules;
pub mod tokens;

use async_trait::async_trait;
use hourhand_core::effects::{StateBucketSummary, StateEffects, StateEntry, StateSnapshot};
use hourhand_core::names::Name;

use crate::{
    CountJobs, JobRef, JournalWrite, KindMinuteCounts, Page, ScheduleChange, ScheduleChangeOutcome,
    SessionId, SettleReply, StoreError, StoredApiToken, StoredCanaries, StoredJournal,
    StoredSchedule,
};

/// The role of a store for all data other than jobs.
pub trait AuxiliaryDataStore:
    HandlerStateStore
    + ApiTokenStore
    + ScheduleStore
    + CanaryStore
    + JournalStore
    + MinuteCountStore
    + CountJobs
{
}

impl<
    T: HandlerStateStore
        + ApiTokenStore
        + ScheduleStore
        + CanaryStore
        + JournalStore
        + MinuteCountStore
        + CountJobs,
> AuxiliaryDataStore for T
{
}

/// The state that handlers keep in buckets.
#[async_trait]
pub trait HandlerStateStore: Send + Sync {
    /// Reads a consistent snapshot of up to
    /// [`STATE_ENTRIES_MAX`](hourhand_core::effects::STATE_ENTRIES_MAX) entries of a bucket. An
    /// unknown bucket is empty.
    async fn read_state(&self, bucket: &Name, keys: &[String])
    -> Result<StateSnapshot, StoreError>;

    /// Declares that jobs of this kind may use state. A sharded store runs them in the shard that
    /// holds the state.
    fn expect_state(&self, kind: &Name);

    /// A page of the buckets that hold anything, in order of name.
    async fn buckets(&self, cursor: Option<String>)
    -> Result<Page<StateBucketSummary>, StoreError>;

    /// A page of a bucket's entries, in no order. Each entry that exists during the whole iteration
    /// comes at least once.
    async fn state_page(
        &self,
        bucket: &Name,
        cursor: Option<String>,
    ) -> Result<Page<StateEntry>, StoreError>;

    /// Sets an entry of a bucket, and returns its version.
    async fn set_state(&self, bucket: &Name, key: &str, value: &[u8]) -> Result<u64, StoreError>;

    /// Applies all changes atomically, as a completion would. False after a conflict, which changes
    /// nothing.
    async fn change_state(&self, effects: &StateEffects) -> Result<bool, StoreError>;

    /// Deletes an entry of a bucket. False when there was none.
    async fn delete_state(&self, bucket: &Name, key: &str) -> Result<bool, StoreError>;

    /// Deletes entries of a bucket, up to a bound. Returns how many, and whether there are more.
    async fn empty_bucket(&self, bucket: &Name) -> Result<(u64, bool), StoreError>;
}

/// Keeps the tokens of the HTTP API.
#[async_trait]
pub trait ApiTokenStore: Send + Sync {
    /// All tokens, in order of name.
    async fn tokens(&self) -> Result<Vec<StoredApiToken>, StoreError>;

    /// Adds a token. False if another one has its name. Safe to repeat. More than
    /// [`TOKENS_MAX`](crate::TOKENS_MAX) are refused.
    async fn add_token(&self, token: &StoredApiToken) -> Result<bool, StoreError>;

    /// Deletes the token with this name. False if there was none.
    async fn revoke_token(&self, name: &Name) -> Result<bool, StoreError>;
}

/// Stores schedules. The module `schedule` interprets their records and decides when they fire.
#[async_trait]
pub trait ScheduleStore: Send + Sync {
    /// A page of all schedules, in no order. Each one that exists during the whole iteration comes
    /// at least once.
    async fn schedules(&self, cursor: Option<String>) -> Result<Page<StoredSchedule>, StoreError>;

    /// The schedules with these names, up to [`BATCH_MAX`](crate::BATCH_MAX), in this order. Those
    /// that do not exist are left out.
    async fn schedules_named(&self, names: &[Name]) -> Result<Vec<StoredSchedule>, StoreError>;

    /// Up to [`BATCH_MAX`](crate::BATCH_MAX) schedules whose `wake_ms` has been reached, the
    /// earliest first.
    async fn schedules_due(&self) -> Result<Vec<StoredSchedule>, StoreError>;

    /// Applies up to [`BATCH_MAX`](crate::BATCH_MAX) changes, with at most as many jobs in total,
    /// and returns a result for each in order. Each change is atomic, and must be for a different
    /// schedule. If the namespace would exceed [`SCHEDULES_MAX`](schedules::SCHEDULES_MAX)
    /// schedules, the whole call is rejected.
    ///
    /// After a lost reply a repeat may answer [`ScheduleChangeOutcome::Stale`] for a change that was
    /// made.
    async fn change_schedules(
        &self,
        changes: &[ScheduleChange],
    ) -> Result<Vec<ScheduleChangeOutcome>, StoreError>;
}

/// Stores the canaries of handlers. The module `canary` interprets their record.
#[async_trait]
pub trait CanaryStore: Send + Sync {
    /// The single record that holds all canaries.
    async fn canaries(&self) -> Result<StoredCanaries, StoreError>;

    /// Replaces the record if it still has this version (compare-and-swap). Returns the new
    /// version, or `None` on a version mismatch, which writes nothing. Safe to repeat. Each runner
    /// sees the new version with its next heartbeat.
    async fn change_canaries(&self, version: u64, record: &str) -> Result<Option<u64>, StoreError>;
}

/// Keeps the journals of attempts.
#[async_trait]
pub trait JournalStore: Send + Sync {
    /// Writes the journals of up to [`BATCH_MAX`](crate::BATCH_MAX) attempts, and answers for each
    /// in order. Does nothing for a job whose lease is no longer held.
    async fn write_journals(
        &self,
        journals: &[JournalWrite],
    ) -> Result<Vec<SettleReply>, StoreError>;

    /// Adds a journal from another store to a job that was copied from there. False without such a
    /// job.
    async fn copy_journal(&self, job: &JobRef, journal: &StoredJournal)
    -> Result<bool, StoreError>;

    /// The journal of this attempt of a job, or of the last one that has any.
    async fn journal(
        &self,
        job: &JobRef,
        attempt: Option<u32>,
    ) -> Result<Option<StoredJournal>, StoreError>;
}

/// Counts runs by minute, for charts.
#[async_trait]
pub trait MinuteCountStore: Send + Sync {
    /// Adds a runner's counts to the stored ones. `number` counts a session's reports from 1, so
    /// repeating the last report adds nothing. Takes at most [`REPORT_MAX`](minutes::REPORT_MAX)
    /// counts, and drops those for minutes that the store does not keep. No job depends on this
    /// call, and a full store rejects it.
    async fn add_minute_counts(
        &self,
        session: &SessionId,
        number: u64,
        minutes: &[KindMinuteCounts],
    ) -> Result<(), StoreError>;

    /// The counts of all runners from this minute on, in order of minute, with one entry for each
    /// kind and handler. A minute is counted since 1970, by the store's clock. The store keeps the
    /// last [`MINUTES_KEPT`](crate::MINUTES_KEPT).
    async fn minute_counts_since(&self, minute: u64) -> Result<Vec<KindMinuteCounts>, StoreError>;
}
