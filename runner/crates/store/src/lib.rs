//! The `Store` trait: the contract of every store. A store holds the jobs, and makes each change to them atomic.
//!
//! Its methods are operations on jobs. They expose no connections, transactions, keys or scripts, and use only the
//! store's own clock. Every store keeps the rules of ARCHITECTURE.md; the conformance suite
//! (`tests/stores/conformance`) tests them on each store.

use std::time::Duration;

use async_trait::async_trait;
use hourhand_core::clock::Monotonic;
use hourhand_core::effects::{BucketSeen, StateEntry, StateFound};
use hourhand_core::job::{Due, JobView, NewJob};
use hourhand_core::names::{JobId, Name};
use tokio::sync::mpsc;

pub use self::batch::{BATCH_MAX, BATCH_PAYLOAD_BYTES_MAX};
pub use self::error::StoreError;
pub use self::error::{HAS_TAKEN, NO_TLS, WANTS_PASSWORD, WRONG_PASSWORD};
pub use self::lane::Lane;
pub use self::lane::served_kind;
pub use self::maintain::copy::{Exported, Imported, Source};
use self::maintain::copy::{Line, Origin};
pub use self::maintain::examination::Examination;
pub use self::maintain::finding::{Finding, SetAside, Severity};
pub use self::operate::change::Change;
pub use self::operate::counts::{Counted, Counts, LISTED_MAX, QueueCounts};
pub use self::operate::listing::{ListQuery, Page};
pub use self::operate::verdict::{JobRef, Purged, Verdict};
pub use self::records::canaries::StoredCanaries;
pub use self::records::journals::{JournalWrite, StoredJournal};
pub use self::records::minutes::{KindMinute, MINUTES_KEPT, quantile_us};
pub use self::records::schedules::{Away, ScheduleChange, ScheduleChanged, ScheduleText, StoredSchedule};
pub use self::records::tokens::{StoredToken, TOKENS_MAX};
pub use self::work::claim::{
    CLAIM_LANES_MAX, ClaimRequest, Claimed, ClaimedJob, FleetLimits, GetsKey, LaneClaim, LaneHead, Lease,
    Limits, Rate,
};
pub use self::work::enqueued::{Disposition, Enqueued};
pub use self::work::logs::{AttemptLog, LogWrite};
pub use self::work::recovery::{LeaseSeen, Offered, Reclaimed};
pub use self::work::retention::{IdMemory, KeptId, Pruned, Retention};
pub use self::work::session::{
    BrokenModule, CandidateSeen, Pulse, Recall, RecallAction, RunnerInfo, SessionId, SessionSeen,
};
pub use self::work::session::{LEASE_DEFAULT, LEASE_MIN};
pub use self::work::settlement::{RunFacts, Settled, Settlement};
pub use self::work::wake::Wake;

pub mod batch;
pub mod checks;
mod error;
pub mod history;
mod lane;
pub mod maintain;
pub mod operate;
pub mod records;
pub mod store_view;
pub mod work;

/// What holds the jobs of one namespace.
///
/// Every call has a deadline and may fail with [`StoreError`]. Every call is atomic: it does all of what its method
/// says, or nothing. With shards, that holds for the part of a call in each shard.
///
/// The methods are split into smaller traits, one for each file of a store. A program only needs to import `Store`:
/// `dyn Store` has the methods of all these traits, and both stores deref to it.
#[async_trait]
pub trait Store:
    EnqueueJobs
    + ClaimJobs
    + SettleJobs
    + JobLogs
    + RunnerSessions
    + ReclaimJobs
    + RestoreJobs
    + PruneJobs
    + WakeSignals
    + HandlerState
    + FindJobs
    + JobIds
    + ChangeJobs
    + ApiTokens
    + Schedules
    + Canaries
    + Journals
    + ManageQueues
    + CountJobs
    + MinuteCounts
    + ExamineStore
    + RepairStore
    + ExportJobs
    + ImportJobs
    + 'static
{
    /// A human-readable name of the store, without any password.
    fn describe(&self) -> String;

    /// The address of the store and namespace, without any password. Does not contact the store. All processes on this
    /// machine that name the store in the same way get the same text.
    fn address(&self) -> String;

    /// An identifier of this store and namespace that is the same from every machine. It is generated on first use.
    async fn identity(&self) -> Result<String, StoreError>;

    /// The deadline for a pending call, given how long the store may be silent. The deadline moves later while data
    /// arrives, or while sent data may still be in transit on a slow network. `None` if the store can't determine it.
    fn alive_until(&self, silence: Duration) -> Option<Monotonic> {
        let _ = silence;
        None
    }
}

/// Enqueues jobs.
#[async_trait]
pub trait EnqueueJobs: Send + Sync {
    /// Enqueues up to [`BATCH_MAX`] jobs, all or none, and returns a result for each in order. Invalid input in any job
    /// is [`StoreError::Invalid`], which names its index. After a lost reply the store retries the call safely by
    /// itself; a caller may retry it only if all jobs have ids.
    async fn enqueue(&self, jobs: &[NewJob]) -> Result<Vec<Enqueued>, StoreError>;
}

/// Claims jobs for a runner.
#[async_trait]
pub trait ClaimJobs: Send + Sync {
    /// Every lane that a job was ever enqueued to. With more than [`LISTED_MAX`] lanes, those without waiting jobs may
    /// be omitted.
    async fn lanes(&self) -> Result<Vec<Lane>, StoreError>;

    /// Takes due jobs under leases.
    async fn claim(&self, request: &ClaimRequest) -> Result<Claimed, StoreError>;

    /// Moves claimed jobs that had no key into the lines of their newly assigned keys. The claim does not count as an
    /// attempt. Skips a job that is recalled or whose lease is gone. Returns the number of jobs moved.
    async fn give_keys(&self, jobs: &[GetsKey]) -> Result<u64, StoreError>;
}

/// Settles claimed jobs.
#[async_trait]
pub trait SettleJobs: Send + Sync {
    /// Writes the outcomes of up to [`BATCH_MAX`] claimed jobs, and answers for each in order. Safe to repeat.
    ///
    /// Effects (jobs and state written by a handler) are committed atomically with a completion, and dropped for any
    /// other outcome. Settlements with effects may be written one by one: if one is rejected, earlier ones may already
    /// be written.
    async fn settle(&self, settlements: &[Settlement]) -> Result<Vec<Settled>, StoreError>;
}

/// Writes and reads the logs of jobs.
#[async_trait]
pub trait JobLogs: Send + Sync {
    /// Writes logs and progress of running jobs, and answers for each in order.
    async fn write_logs(&self, logs: &[LogWrite]) -> Result<Vec<Settled>, StoreError>;

    /// The kept logs of a job's last attempts, oldest first, with those before a requeue. Empty when there is none.
    async fn logs(&self, job: &JobRef) -> Result<Vec<AttemptLog>, StoreError> {
        let mut logs = self.marked_logs(job).await?;
        logs.retain(|log| !log.is_opening());
        Ok(logs)
    }

    /// Like `logs`, but includes an empty log of attempt 0 as a marker if nothing was logged since the last requeue.
    async fn marked_logs(&self, job: &JobRef) -> Result<Vec<AttemptLog>, StoreError>;
}

/// Keeps the sessions of runners.
#[async_trait]
pub trait RunnerSessions: Send + Sync {
    /// Records that a session is alive, and returns what has changed. An idle runner calls it every second.
    ///
    /// `known_beat` is the highest beat (the session's counter) that the runner has received, or 0. The store does not
    /// increment a lower stored beat, so data loss stays detectable until a reply has reported it. `lanes` are up to
    /// [`CLAIM_LANES_MAX`] lanes for which the reply has the next due time.
    async fn heartbeat(
        &self,
        session: &SessionId,
        info: &RunnerInfo,
        known_beat: u64,
        lanes: &[Lane],
    ) -> Result<Pulse, StoreError>;

    /// Removes a session that has no lease.
    async fn end_session(&self, session: &SessionId) -> Result<(), StoreError>;

    /// Every registered session.
    async fn sessions(&self) -> Result<Vec<SessionSeen>, StoreError>;
}

/// Reclaims the jobs of lost runners.
#[async_trait]
pub trait ReclaimJobs: Send + Sync {
    /// A page of all leases, in no order. Each lease that exists during the whole iteration comes at least once.
    async fn leases(&self, cursor: Option<String>) -> Result<Page<LeaseSeen>, StoreError>;

    /// Reclaims up to [`BATCH_MAX`] leases of a lost session. Records a crash for each job, and returns the job to its
    /// position in its lane or makes it a dead letter. The caller must have verified that the session is lost.
    async fn reclaim(&self, leases: &[LeaseSeen], dead: Retention) -> Result<Reclaimed, StoreError> {
        self.reclaim_silent(leases, None, dead).await
    }

    /// Like `reclaim`, but only if the session still has this beat (0 when it is not registered). A different beat
    /// means that its runner is alive: the store then reclaims no lease, and counts all as stale.
    async fn reclaim_silent(
        &self,
        leases: &[LeaseSeen],
        beat: Option<u64>,
        dead: Retention,
    ) -> Result<Reclaimed, StoreError>;
}

/// Restores jobs to a store that has lost data.
#[async_trait]
pub trait RestoreJobs: Send + Sync {
    /// Offers jobs that a runner has in flight, and answers for each in order. Safe to repeat. Takes up to
    /// [`BATCH_MAX`] jobs with [`BATCH_PAYLOAD_BYTES_MAX`] of payload; a larger payload travels alone.
    ///
    /// A waiting job with no later attempt is leased again. A job that is missing from the store is recreated. So the
    /// caller must be sure that the store has lost data: otherwise a job that ended long ago, and was pruned, would run
    /// again.
    async fn offer(&self, jobs: &[ClaimedJob]) -> Result<Vec<Offered>, StoreError>;
}

/// Removes expired jobs and ids.
#[async_trait]
pub trait PruneJobs: Send + Sync {
    /// Removes finished jobs and remembered ids that have expired, up to a bound.
    async fn prune(&self) -> Result<Pruned, StoreError>;
}

/// Signals to runners.
pub trait WakeSignals: Send + Sync {
    /// Subscribes to signals about jobs that become claimable earlier than a runner expects. [`Wake::Missed`] follows
    /// whenever signals may have been lost. The subscription ends when the receiver is dropped.
    fn wakes(&self) -> mpsc::Receiver<Wake>;

    /// Turns on or off that each claim broadcasts the next due times of its lanes to all runners ([`Wake::Heads`]).
    /// This costs one signal per claim, and pays off when many runners would poll for the same job.
    fn tell_heads(&self, _are_wanted: bool) {}

    /// Whether claims from this lane broadcast its next due time.
    fn tells_heads_of(&self, _lane: &Lane) -> bool {
        false
    }
}

/// The state that handlers keep in buckets.
#[async_trait]
pub trait HandlerState: Send + Sync {
    /// Reads a consistent snapshot of up to [`STATE_ENTRIES_MAX`](hourhand_core::effects::STATE_ENTRIES_MAX) entries of a
    /// bucket. An unknown bucket is empty.
    async fn read_state(&self, bucket: &Name, keys: &[String]) -> Result<StateFound, StoreError>;

    /// Declares that jobs of this kind may use state. A sharded store runs them in the shard that holds the state.
    fn expect_state(&self, _kind: &Name) {}

    /// A page of the buckets that hold anything, in order of name.
    async fn buckets(&self, cursor: Option<String>) -> Result<Page<BucketSeen>, StoreError>;

    /// A page of a bucket's entries, in no order. Each entry that exists during the whole iteration comes at least
    /// once.
    async fn state_page(&self, bucket: &Name, cursor: Option<String>)
    -> Result<Page<StateEntry>, StoreError>;

    /// Sets an entry of a bucket, and returns its version.
    async fn set_state(&self, bucket: &Name, key: &str, value: &[u8]) -> Result<u64, StoreError>;

    /// Deletes an entry of a bucket. False when there was none.
    async fn delete_state(&self, bucket: &Name, key: &str) -> Result<bool, StoreError>;

    /// Deletes entries of a bucket, up to a bound. Returns how many, and whether there are more.
    async fn empty_bucket(&self, bucket: &Name) -> Result<(u64, bool), StoreError>;
}

/// Finds and lists jobs.
#[async_trait]
pub trait FindJobs: Send + Sync {
    /// The jobs with this id in a queue, or in all queues. When a newer job has taken over an id, the older job is
    /// named `<id>~<record>` here, in lists, and in operator commands. Its handler still sees the original id.
    async fn find(&self, queue: Option<&Name>, id: &JobId) -> Result<Vec<JobView>, StoreError>;

    /// A page of jobs.
    async fn list(&self, query: &ListQuery) -> Result<Page<JobView>, StoreError>;
}

/// The ids that are still reserved by finished jobs.
#[async_trait]
pub trait JobIds: Send + Sync {
    /// The finished jobs that still reserve this id, in a queue or in all queues. Enqueueing a job with this id keeps
    /// the old job or is a conflict, unless the new job asks to replace or reschedule.
    async fn kept_ids(&self, queue: Option<&Name>, id: &JobId) -> Result<Vec<KeptId>, StoreError>;

    /// Frees up to [`BATCH_MAX`] ids of finished jobs whose records are gone. Returns for each id whether it was still
    /// reserved by such a job.
    async fn free_ids(&self, ids: &[JobRef]) -> Result<Vec<bool>, StoreError>;
}

/// Operator actions on jobs.
#[async_trait]
pub trait ChangeJobs: Send + Sync {
    /// Applies a change to each job, and returns a verdict for each in order. `by` names the actor for the job's
    /// history, such as `http:shop` or `cli:ada@web-1`. It has at most 256 bytes without control characters, and may be
    /// empty.
    async fn change(&self, jobs: &[JobRef], change: Change, by: &str) -> Result<Vec<Verdict>, StoreError>;

    /// Makes the change [`Change::Cancel`].
    async fn cancel(&self, jobs: &[JobRef], retention: Retention) -> Result<Vec<Verdict>, StoreError> {
        self.change(jobs, Change::Cancel(retention), "").await
    }

    /// Makes the change [`Change::Reschedule`].
    async fn reschedule(&self, job: &JobRef, due: Due) -> Result<Verdict, StoreError> {
        let verdicts = self.change(std::slice::from_ref(job), Change::Reschedule(due), "").await?;
        verdicts.first().copied().ok_or_else(|| StoreError::Refused("no verdict".to_owned()))
    }

    /// Makes the change [`Change::Requeue`].
    async fn requeue(&self, jobs: &[JobRef]) -> Result<Vec<Verdict>, StoreError> {
        self.change(jobs, Change::Requeue, "").await
    }

    /// Makes the change [`Change::RequeueDead`].
    async fn requeue_dead(&self, jobs: &[JobRef], until_ms: u64) -> Result<Vec<Verdict>, StoreError> {
        self.change(jobs, Change::RequeueDead(until_ms), "").await
    }

    /// Makes the change [`Change::Delete`].
    async fn delete(&self, jobs: &[JobRef]) -> Result<Vec<Verdict>, StoreError> {
        self.change(jobs, Change::Delete, "").await
    }

    /// Makes the change [`Change::DeleteDead`].
    async fn delete_dead(&self, jobs: &[JobRef], until_ms: u64) -> Result<Vec<Verdict>, StoreError> {
        self.change(jobs, Change::DeleteDead(until_ms), "").await
    }
}

/// Keeps the tokens of the HTTP API.
#[async_trait]
pub trait ApiTokens: Send + Sync {
    /// All tokens, in order of name.
    async fn tokens(&self) -> Result<Vec<StoredToken>, StoreError>;

    /// Adds a token. False if another one has its name. Safe to repeat. More than [`TOKENS_MAX`] are refused.
    async fn add_token(&self, token: &StoredToken) -> Result<bool, StoreError>;

    /// Deletes the token with this name. False if there was none.
    async fn revoke_token(&self, name: &Name) -> Result<bool, StoreError>;
}

/// Stores schedules. The module `schedule` interprets their records and decides when they fire.
#[async_trait]
pub trait Schedules: Send + Sync {
    /// A page of all schedules, in no order. Each one that exists during the whole iteration comes at least once.
    async fn schedules(&self, cursor: Option<String>) -> Result<Page<StoredSchedule>, StoreError>;

    /// The schedules with these names, up to [`BATCH_MAX`], in this order. Those that do not exist are left out.
    async fn schedules_named(&self, names: &[Name]) -> Result<Vec<StoredSchedule>, StoreError>;

    /// Up to [`BATCH_MAX`] schedules whose `wake_ms` has been reached, the earliest first.
    async fn schedules_due(&self) -> Result<Vec<StoredSchedule>, StoreError>;

    /// Applies up to [`BATCH_MAX`] changes, with at most as many jobs in total, and returns a result for each in order.
    /// Each change is atomic, and must be for a different schedule. If the namespace would exceed
    /// [`SCHEDULES_MAX`](schedules::SCHEDULES_MAX) schedules, the whole call is rejected.
    ///
    /// After a lost reply a repeat may answer [`ScheduleChanged::Stale`] for a change that was made.
    async fn change_schedules(&self, changes: &[ScheduleChange]) -> Result<Vec<ScheduleChanged>, StoreError>;
}

/// Stores the canaries of handlers. The module `canary` interprets their record.
#[async_trait]
pub trait Canaries: Send + Sync {
    /// The single record that holds all canaries.
    async fn canaries(&self) -> Result<StoredCanaries, StoreError>;

    /// Replaces the record if it still has this version (compare-and-swap). Returns the new version, or `None` on a
    /// version mismatch, which writes nothing. Safe to repeat. Each runner sees the new version with its next
    /// heartbeat.
    async fn change_canaries(&self, version: u64, record: &str) -> Result<Option<u64>, StoreError>;
}

/// Keeps the journals of attempts.
#[async_trait]
pub trait Journals: Send + Sync {
    /// Writes the journals of up to [`BATCH_MAX`] attempts, and answers for each in order. Does nothing for a job whose
    /// lease is no longer held.
    async fn write_journals(&self, journals: &[JournalWrite]) -> Result<Vec<Settled>, StoreError>;

    /// Adds a journal from another store to a job that was copied from there. False without such a job.
    async fn copy_journal(&self, job: &JobRef, journal: &StoredJournal) -> Result<bool, StoreError>;

    /// The journal of this attempt of a job, or of the last one that has any.
    async fn journal(&self, job: &JobRef, attempt: Option<u32>) -> Result<Option<StoredJournal>, StoreError>;
}

/// Operator actions on whole queues.
#[async_trait]
pub trait ManageQueues: Send + Sync {
    /// Stops claims from a queue, and recalls its prefetched jobs. The queue need not have a job yet.
    async fn pause(&self, queue: &Name) -> Result<(), StoreError>;

    /// Lets claims take from a queue again.
    async fn resume(&self, queue: &Name) -> Result<(), StoreError>;

    /// Deletes scheduled and ready jobs of a queue, up to a bound. Returns how many, and whether there are more.
    async fn purge(&self, queue: &Name) -> Result<(u64, bool), StoreError> {
        let step = self.purge_step(queue, None).await?;
        Ok((step.jobs, step.more))
    }

    /// Like `purge`, but only for jobs that were waiting at the first step. Later steps pass the mark that the first
    /// step returned. So a purge ends even while new jobs arrive, and does not delete them.
    async fn purge_step(&self, queue: &Name, mark: Option<u64>) -> Result<Purged, StoreError>;
}

/// Counts runs by minute, for charts.
#[async_trait]
pub trait MinuteCounts: Send + Sync {
    /// Adds a runner's counts to the stored ones. `number` counts a session's reports from 1, so repeating the last
    /// report adds nothing. Takes at most [`REPORT_MAX`](minutes::REPORT_MAX) counts, and drops those for minutes that
    /// the store does not keep. No job depends on this call, and a full store rejects it.
    async fn count_runs(
        &self,
        session: &SessionId,
        number: u64,
        minutes: &[KindMinute],
    ) -> Result<(), StoreError>;

    /// The counts of all runners from this minute on, in order of minute, with one entry for each kind and handler. A
    /// minute is counted since 1970, by the store's clock. The store keeps the last [`MINUTES_KEPT`].
    async fn runs_since(&self, minute: u64) -> Result<Vec<KindMinute>, StoreError>;
}

/// Counts jobs.
#[async_trait]
pub trait CountJobs: Send + Sync {
    /// Counts of every queue.
    async fn counts(&self) -> Result<Counts, StoreError> {
        self.counts_of(Counted::All).await
    }

    /// Counts of some queues.
    async fn counts_of(&self, queues: Counted<'_>) -> Result<Counts, StoreError>;
}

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

    /// Takes up to [`BATCH_MAX`] items of at most [`copy::IMPORT_BYTES_MAX`] bytes from another store, all or none, and
    /// answers for each in order. Safe to repeat.
    async fn import(&self, source: &Source, items: &[Exported]) -> Result<Vec<Imported>, StoreError>;

    /// Records that the source was copied completely, so that a later copy does not restore items that were removed here since.
    async fn import_done(&self, source: &Source) -> Result<(), StoreError>;
}
