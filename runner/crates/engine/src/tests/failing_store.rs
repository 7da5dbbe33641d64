//! An embedded store that follows tokio's paused clock, records its calls, and fails on demand.
//!
//! A test names a call by its method, such as `"claim"`.

use std::collections::{HashMap, VecDeque};
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use async_trait::async_trait;
use hourhand_core::clock::{HostClock, Monotonic, monotonic};
use hourhand_core::effects::{StateBucketSummary, StateEffects, StateEntry, StateSnapshot};
use hourhand_core::job::{JobView, NewJob};
use hourhand_core::names::{JobId, Name};
use hourhand_core::outbox::{OutboxRowId, OutboxRowResult};
use hourhand_sqlite::{SqliteOptions, SqliteStore};
use hourhand_store::maintain::copy::{
    CopyBookkeepingStore, CopySourceInfo, ExportedJob, ImportWrite,
};
use hourhand_store::operate::counts::DueJobsByMinute;
use hourhand_store::operate::keys::KeyBacklogPage;
use hourhand_store::work::outbox_rows::{OutboxRowBatch, OutboxRowReply};
use hourhand_store::*;
use parking_lot::Mutex;
use serde_json::value::RawValue;
use tokio::runtime::Runtime;
use tokio::sync::mpsc;

/// The store's time when it opens, in microseconds since 1970.
const START_US: u64 = 1_800_000_000_000_000;

/// The embedded store's own timeouts are on this runtime, whose time is not paused.
static STORE_RUNTIME: LazyLock<Runtime> = LazyLock::new(|| Runtime::new().expect("a runtime"));

pub(crate) struct FailingStore {
    directory: PathBuf,
    inner: Mutex<Arc<dyn Store>>,
    clock: Arc<ManualClock>,
    opened_at: Monotonic,
    faults: Mutex<HashMap<&'static str, VecDeque<StoreFault>>>,
    calls: Mutex<Vec<&'static str>>,
}

#[derive(Clone)]
enum StoreFault {
    /// The call has no effect.
    Error(StoreError),
    /// The call takes effect, but its reply doesn't arrive.
    LostReply,
}

impl FailingStore {
    pub(super) fn open(directory: &Path) -> Self {
        let clock = Arc::default();
        Self {
            directory: directory.to_owned(),
            inner: Mutex::new(open_sqlite(&directory.join("jobs.db"), &clock)),
            clock,
            opened_at: monotonic(),
            faults: Mutex::default(),
            calls: Mutex::default(),
        }
    }

    /// Fails the next `count` calls of a method.
    pub(crate) fn fail_next(&self, method: &'static str, count: usize, error: StoreError) {
        let faults = vec![StoreFault::Error(error); count];
        self.faults.lock().insert(method, faults.into());
    }

    /// Fails a method until [`Self::recover`]. A loop that retries without a pause uses up these
    /// failures at once, so its test fails and doesn't hang.
    pub(crate) fn keep_failing(&self, method: &'static str, error: StoreError) {
        self.fail_next(method, 1_000, error);
    }

    pub(crate) fn lose_next_reply(&self, method: &'static str) {
        self.faults
            .lock()
            .insert(method, [StoreFault::LostReply].into());
    }

    pub(crate) fn recover(&self) {
        self.faults.lock().clear();
    }

    pub(crate) fn lose_all_data(&self) {
        *self.inner.lock() = open_sqlite(&self.directory.join("empty.db"), &self.clock);
    }

    /// The methods that were called since the last time, in order.
    pub(crate) fn take_calls(&self) -> Vec<&'static str> {
        std::mem::take(&mut self.calls.lock())
    }

    fn inner(&self) -> Arc<dyn Store> {
        self.inner.lock().clone()
    }

    fn call<T: Send>(
        &self,
        method: &'static str,
        call: impl Future<Output = Result<T, StoreError>> + Send,
    ) -> Result<T, StoreError> {
        self.calls.lock().push(method);
        let fault = self
            .faults
            .lock()
            .get_mut(method)
            .and_then(VecDeque::pop_front);
        if let Some(StoreFault::Error(error)) = fault {
            return Err(error);
        }

        let elapsed = monotonic().duration_since(self.opened_at);
        self.clock
            .elapsed_us
            .store(elapsed.as_micros() as u64, SeqCst);

        // This blocks the test's thread. If it awaited the reply, tokio would advance the clock meanwhile.
        let reply = std::thread::scope(|scope| scope.spawn(|| STORE_RUNTIME.block_on(call)).join());
        match fault {
            Some(_) => Err(StoreError::Unreachable("the reply was lost".to_owned())),
            None => reply.expect("the store doesn't panic"),
        }
    }
}

fn open_sqlite(file: &Path, clock: &Arc<ManualClock>) -> Arc<dyn Store> {
    let options = SqliteOptions {
        call_timeout: Duration::from_secs(120),
        clock: clock.clone(),
        ..SqliteOptions::default()
    };
    let namespace = Name::new("test").expect("a name");
    Arc::new(SqliteStore::open(file, &namespace, options).expect("a path"))
}

#[derive(Default)]
struct ManualClock {
    elapsed_us: AtomicU64,
}

impl HostClock for ManualClock {
    fn wall_us(&self) -> u64 {
        START_US + self.boot_us()
    }

    fn boot_us(&self) -> u64 {
        self.elapsed_us.load(SeqCst)
    }

    fn boot_id(&self) -> &'static str {
        "test"
    }
}

#[async_trait]
impl Store for FailingStore {
    fn describe(&self) -> String {
        self.inner().describe()
    }

    fn address(&self) -> String {
        self.inner().address()
    }

    fn alive_until(&self, silence: Duration) -> Option<Monotonic> {
        self.inner().alive_until(silence)
    }

    async fn identity(&self) -> Result<String, StoreError> {
        self.call("identity", self.inner().identity())
    }
}

impl WakeSignalSource for FailingStore {
    fn wakes(&self) -> mpsc::Receiver<WakeSignal> {
        self.inner().wakes()
    }

    fn tell_heads(&self, is_enabled: bool) {
        self.inner().tell_heads(is_enabled);
    }

    fn tells_heads_of(&self, lane: &Lane) -> bool {
        self.inner().tells_heads_of(lane)
    }
}

/// Implements each method through [`FailingStore::call`].
macro_rules! pass_to_inner_store {
    ($($role:ident { $(fn $method:ident($($argument:ident: $type:ty),*) -> $reply:ty;)* $({ $($more:tt)* })? })*) => {
        $(
            #[async_trait]
            impl $role for FailingStore {
                $(
                    async fn $method(&self, $($argument: $type),*) -> Result<$reply, StoreError> {
                        self.call(stringify!($method), self.inner().$method($($argument),*))
                    }
                )*
                $($($more)*)?
            }
        )*
    };
}

pass_to_inner_store! {
    EnqueueJobs {
        fn enqueue(jobs: &[NewJob]) -> Vec<EnqueueReply>;
    }
    ClaimJobs {
        fn lanes() -> Vec<Lane>;
        fn claim(request: &ClaimRequest) -> ClaimReply;
        fn give_keys(jobs: &[JobKeyAssignment]) -> u64;
    }
    SettleJobs {
        fn settle(settlements: &[Settlement]) -> Vec<SettleReply>;
    }
    JobLogStore {
        fn write_logs(logs: &[LogWrite]) -> Vec<SettleReply>;
        fn marked_logs(job: &JobRef) -> Vec<AttemptLog>;
    }
    RunnerSessionStore {
        fn heartbeat(session: &SessionId, info: &RunnerInfo, report: Option<&RawValue>, known_beat: u64, lanes: &[Lane]) -> HeartbeatReply;
        fn end_session(session: &SessionId) -> ();
        fn registered() -> RegisteredSessions;
    }
    ReclaimJobs {
        fn leases(cursor: Option<String>) -> Page<ListedLease>;
        fn reclaim(leases: &[ListedLease], beat: Option<u64>, dead_retention: Retention, lost: &LostRunner) -> ReclaimCounts;
    }
    RestoreJobs {
        fn offer(jobs: &[ClaimedJob]) -> Vec<JobRestoreOutcome>;
    }
    PruneJobs {
        fn prune(in_force: &RetentionInForce) -> PruneProgress;
    }
    FindJobs {
        fn find(queue: Option<&Name>, id: &JobId) -> Vec<JobView>;
        fn list(query: &JobListQuery) -> Page<JobView>;
        fn awaited_batch(job: &JobRef) -> Option<String>;
    }
    JobIdReservationStore {
        fn kept_ids(queue: Option<&Name>, id: &JobId) -> Vec<ReservedJobId>;
        fn free_ids(ids: &[JobRef]) -> Vec<bool>;
    }
    ChangeJobs {
        fn change(jobs: &[JobRef], change: JobChange, by: &str) -> Vec<JobChangeOutcome>;
        fn amend(job: &JobRef, edit: &JobAmendment, by: &str) -> JobChangeOutcome;
        fn release(job: &JobRef) -> JobChangeOutcome;
    }
    ManageQueues {
        fn pause(queue: &Name) -> ();
        fn resume(queue: &Name) -> ();
        fn purge_step(queue: &Name, mark: Option<u64>) -> PurgeProgress;
        fn purge_mark(queue: &Name) -> u64;
    }
    BatchStore {
        fn batches(query: &BatchQuery) -> Page<BatchSnapshot>;
        fn batch(name: &str) -> Option<BatchSnapshot>;
        fn delete_batch(name: &str) -> DeleteBatchOutcome;
    }
    CountJobs {
        fn count_lanes(queues: QueueSelection<'_>) -> QueueAndLaneCounts;
        fn count_due_by_minute(after_ms: u64) -> DueJobsByMinute;
        fn takes_jobs() -> ();
    }
    InspectJobKeys {
        fn keys(names: &[ConcurrencyKeyRef]) -> Vec<ConcurrencyKeyStatus>;
        fn key_jobs(name: &ConcurrencyKeyRef, limit: usize) -> Vec<JobView>;
        fn held_step(queue: Option<&Name>, cursor: &str) -> Page<ConcurrencyKeyRef>;
        fn backlog_step(queue: Option<&Name>, cursor: &str, samples: Option<usize>) -> KeyBacklogPage;
    }
    HandlerStateStore {
        fn read_state(bucket: &Name, keys: &[String]) -> StateSnapshot;
        fn buckets(cursor: Option<String>) -> Page<StateBucketSummary>;
        fn state_page(bucket: &Name, cursor: Option<String>) -> Page<StateEntry>;
        fn set_state(bucket: &Name, key: &str, value: &[u8]) -> u64;
        fn change_state(effects: &StateEffects) -> bool;
        fn delete_state(bucket: &Name, key: &str) -> bool;
        fn empty_bucket(bucket: &Name) -> (u64, bool);
        {
            fn expect_state(&self, kind: &Name) {
                self.inner().expect_state(kind);
            }
        }
    }
    ApplyOutboxRows {
        fn apply_rows(batch: &OutboxRowBatch) -> Vec<OutboxRowReply>;
        fn row_results(database: &Name, rows: &[OutboxRowId]) -> HashMap<OutboxRowId, OutboxRowResult>;
        fn forget_row_results(database: &Name, first_kept: OutboxRowId) -> ();
    }
    ApiTokenStore {
        fn tokens() -> Vec<StoredApiToken>;
        fn add_token(token: &StoredApiToken) -> bool;
        fn revoke_token(name: &Name) -> bool;
    }
    ScheduleStore {
        fn schedules(cursor: Option<String>) -> Page<StoredSchedule>;
        fn schedules_named(names: &[Name]) -> Vec<StoredSchedule>;
        fn schedules_due() -> Vec<StoredSchedule>;
        fn change_schedules(changes: &[ScheduleChange]) -> Vec<ScheduleChangeOutcome>;
    }
    CanaryStore {
        fn canaries() -> StoredCanaries;
        fn change_canaries(version: u64, record: &str) -> Option<u64>;
    }
    JournalStore {
        fn write_journals(journals: &[JournalWrite]) -> Vec<SettleReply>;
        fn copy_journal(job: &JobRef, journal: &StoredJournal) -> bool;
        fn journal(job: &JobRef, attempt: Option<u32>) -> Option<StoredJournal>;
    }
    MinuteCountStore {
        fn add_minute_counts(session: &SessionId, number: u64, minutes: &[KindMinuteCounts]) -> ();
        fn minute_counts_since(minute: u64) -> Vec<KindMinuteCounts>;
    }
    ExamineStore {
        fn quick_findings() -> Vec<DoctorFinding>;
        fn examine() -> StoreDiagnostics;
    }
    RepairStore {
        fn doctor(repair: bool) -> Vec<DoctorFinding>;
        fn set_aside(limit: usize) -> Vec<QuarantinedEntry>;
    }
    ExportJobs {
        fn export_source() -> CopySourceInfo;
        fn export(cursor: Option<String>) -> Page<ExportedItem>;
        fn export_jobs(jobs: &[JobRef]) -> Vec<Option<ExportedJob>>;
    }
    ImportJobs {
        fn reserve_numbers(count: u64) -> u64;
        fn put(items: &[ImportWrite]) -> Vec<bool>;
    }
    CopyBookkeepingStore {
        fn copy_note(series: &str, topic: &str) -> Option<String>;
        fn set_copy_note(series: &str, topic: &str, text: Option<&str>) -> ();
    }
}
