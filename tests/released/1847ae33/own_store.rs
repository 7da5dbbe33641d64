//! A program of 0.5 that implements `Store`: it counts the calls, and passes them to another store.
//!
//! **If it doesn't compile, change the library and not this file.** Give a new method a default.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use async_trait::async_trait;
use hourhand::effects::{StateBucketSummary, StateEffects, StateEntry, StateSnapshot};
use hourhand::job::{JobView, NewJob};
use hourhand::names::{JobId, Name};
use hourhand::queue::copy::{CopyBookkeepingStore, CopySourceInfo, ExportedJob, ImportWrite};
use hourhand::queue::operate::keys::KeyBacklogPage;
use hourhand::queue::work::outbox_rows::{ApplyOutboxRows, OutboxRowBatch, OutboxRowReply};
use hourhand::queue::*;
use serde_json::value::RawValue;
use tokio::sync::mpsc;

pub struct Counting {
    store: Arc<dyn Store>,
    calls: AtomicU64,
}

impl Counting {
    pub fn new(store: Arc<dyn Store>) -> Self {
        Self {
            store,
            calls: AtomicU64::new(0),
        }
    }

    pub fn calls(&self) -> u64 {
        self.calls.load(Ordering::Relaxed)
    }

    fn counted(&self) -> &dyn Store {
        self.calls.fetch_add(1, Ordering::Relaxed);
        &*self.store
    }
}

#[async_trait]
impl Store for Counting {
    fn describe(&self) -> String {
        self.counted().describe()
    }

    fn address(&self) -> String {
        self.counted().address()
    }

    async fn identity(&self) -> Result<String, StoreError> {
        self.counted().identity().await
    }
}

#[async_trait]
impl EnqueueJobs for Counting {
    async fn enqueue(&self, jobs: &[NewJob]) -> Result<Vec<EnqueueReply>, StoreError> {
        self.counted().enqueue(jobs).await
    }
}

#[async_trait]
impl ClaimJobs for Counting {
    async fn lanes(&self) -> Result<Vec<Lane>, StoreError> {
        self.counted().lanes().await
    }

    async fn claim(&self, request: &ClaimRequest) -> Result<ClaimReply, StoreError> {
        self.counted().claim(request).await
    }

    async fn give_keys(&self, jobs: &[JobKeyAssignment]) -> Result<u64, StoreError> {
        self.counted().give_keys(jobs).await
    }
}

#[async_trait]
impl SettleJobs for Counting {
    async fn settle(&self, settlements: &[Settlement]) -> Result<Vec<SettleReply>, StoreError> {
        self.counted().settle(settlements).await
    }
}

#[async_trait]
impl JobLogStore for Counting {
    async fn write_logs(&self, logs: &[LogWrite]) -> Result<Vec<SettleReply>, StoreError> {
        self.counted().write_logs(logs).await
    }

    async fn marked_logs(&self, job: &JobRef) -> Result<Vec<AttemptLog>, StoreError> {
        self.counted().marked_logs(job).await
    }
}

#[async_trait]
impl RunnerSessionStore for Counting {
    async fn exchange_reports(
        &self,
        session: &SessionId,
        info_and_report: (&RunnerInfo, Option<&RawValue>),
        known_beat: u64,
        lanes: &[Lane],
    ) -> Result<(HeartbeatReply, ReportsBySession), StoreError> {
        self.counted()
            .exchange_reports(session, info_and_report, known_beat, lanes)
            .await
    }

    async fn end_session(&self, session: &SessionId) -> Result<(), StoreError> {
        self.counted().end_session(session).await
    }

    async fn sessions(&self) -> Result<Vec<SessionSnapshot>, StoreError> {
        self.counted().sessions().await
    }
}

#[async_trait]
impl ReclaimJobs for Counting {
    async fn leases(&self, cursor: Option<String>) -> Result<Page<ListedLease>, StoreError> {
        self.counted().leases(cursor).await
    }

    async fn reclaim_silent(
        &self,
        leases: &[ListedLease],
        beat: Option<u64>,
        dead_retention: Retention,
    ) -> Result<ReclaimCounts, StoreError> {
        self.counted()
            .reclaim_silent(leases, beat, dead_retention)
            .await
    }
}

#[async_trait]
impl RestoreJobs for Counting {
    async fn offer(&self, jobs: &[ClaimedJob]) -> Result<Vec<JobRestoreOutcome>, StoreError> {
        self.counted().offer(jobs).await
    }
}

#[async_trait]
impl PruneJobs for Counting {
    async fn prune(&self) -> Result<PruneProgress, StoreError> {
        self.counted().prune().await
    }
}

impl WakeSignalSource for Counting {
    fn wakes(&self) -> mpsc::Receiver<WakeSignal> {
        self.counted().wakes()
    }
}

#[async_trait]
impl ApplyOutboxRows for Counting {
    async fn apply_rows(&self, batch: &OutboxRowBatch) -> Result<Vec<OutboxRowReply>, StoreError> {
        self.counted().apply_rows(batch).await
    }
}

#[async_trait]
impl FindJobs for Counting {
    async fn find(&self, queue: Option<&Name>, id: &JobId) -> Result<Vec<JobView>, StoreError> {
        self.counted().find(queue, id).await
    }

    async fn list(&self, query: &JobListQuery) -> Result<Page<JobView>, StoreError> {
        self.counted().list(query).await
    }

    async fn life(&self, job: &JobRef) -> Result<Option<JobRanOrRequeuedFlags>, StoreError> {
        self.counted().life(job).await
    }
}

#[async_trait]
impl JobIdReservationStore for Counting {
    async fn kept_ids(
        &self,
        queue: Option<&Name>,
        id: &JobId,
    ) -> Result<Vec<ReservedJobId>, StoreError> {
        self.counted().kept_ids(queue, id).await
    }

    async fn free_ids(&self, ids: &[JobRef]) -> Result<Vec<bool>, StoreError> {
        self.counted().free_ids(ids).await
    }
}

#[async_trait]
impl ChangeJobs for Counting {
    async fn change(
        &self,
        jobs: &[JobRef],
        change: JobChange,
        by: &str,
    ) -> Result<Vec<JobChangeOutcome>, StoreError> {
        self.counted().change(jobs, change, by).await
    }

    async fn amend(
        &self,
        job: &JobRef,
        edit: &JobAmendment,
        by: &str,
    ) -> Result<JobChangeOutcome, StoreError> {
        self.counted().amend(job, edit, by).await
    }

    async fn release(&self, job: &JobRef) -> Result<JobChangeOutcome, StoreError> {
        self.counted().release(job).await
    }
}

#[async_trait]
impl ManageQueues for Counting {
    async fn pause(&self, queue: &Name) -> Result<(), StoreError> {
        self.counted().pause(queue).await
    }

    async fn resume(&self, queue: &Name) -> Result<(), StoreError> {
        self.counted().resume(queue).await
    }

    async fn purge_step(
        &self,
        queue: &Name,
        mark: Option<u64>,
    ) -> Result<PurgeProgress, StoreError> {
        self.counted().purge_step(queue, mark).await
    }

    async fn purge_mark(&self, queue: &Name) -> Result<u64, StoreError> {
        self.counted().purge_mark(queue).await
    }
}

#[async_trait]
impl BatchStore for Counting {
    async fn batches(&self, query: &BatchQuery) -> Result<Page<BatchSnapshot>, StoreError> {
        self.counted().batches(query).await
    }

    async fn batch(&self, name: &str) -> Result<Option<BatchSnapshot>, StoreError> {
        self.counted().batch(name).await
    }

    async fn delete_batch(&self, name: &str) -> Result<DeleteBatchOutcome, StoreError> {
        self.counted().delete_batch(name).await
    }
}

#[async_trait]
impl CountJobs for Counting {
    async fn counts_by_lane(
        &self,
        queues: QueueSelection<'_>,
    ) -> Result<(NamespaceCounts, BacklogsByLane), StoreError> {
        self.counted().counts_by_lane(queues).await
    }

    async fn takes_jobs(&self) -> Result<(), StoreError> {
        self.counted().takes_jobs().await
    }
}

#[async_trait]
impl InspectJobKeys for Counting {
    async fn keys(
        &self,
        names: &[ConcurrencyKeyRef],
    ) -> Result<Vec<ConcurrencyKeyStatus>, StoreError> {
        self.counted().keys(names).await
    }

    async fn key_jobs(
        &self,
        name: &ConcurrencyKeyRef,
        limit: usize,
    ) -> Result<Vec<JobView>, StoreError> {
        self.counted().key_jobs(name, limit).await
    }

    async fn held_step(
        &self,
        queue: Option<&Name>,
        cursor: &str,
    ) -> Result<Page<ConcurrencyKeyRef>, StoreError> {
        self.counted().held_step(queue, cursor).await
    }

    async fn backlog_step(
        &self,
        queue: Option<&Name>,
        cursor: &str,
        samples: Option<usize>,
    ) -> Result<KeyBacklogPage, StoreError> {
        self.counted().backlog_step(queue, cursor, samples).await
    }
}

#[async_trait]
impl HandlerStateStore for Counting {
    async fn read_state(
        &self,
        bucket: &Name,
        keys: &[String],
    ) -> Result<StateSnapshot, StoreError> {
        self.counted().read_state(bucket, keys).await
    }

    async fn buckets(
        &self,
        cursor: Option<String>,
    ) -> Result<Page<StateBucketSummary>, StoreError> {
        self.counted().buckets(cursor).await
    }

    async fn state_page(
        &self,
        bucket: &Name,
        cursor: Option<String>,
    ) -> Result<Page<StateEntry>, StoreError> {
        self.counted().state_page(bucket, cursor).await
    }

    async fn set_state(&self, bucket: &Name, key: &str, value: &[u8]) -> Result<u64, StoreError> {
        self.counted().set_state(bucket, key, value).await
    }

    async fn change_state(&self, effects: &StateEffects) -> Result<bool, StoreError> {
        self.counted().change_state(effects).await
    }

    async fn delete_state(&self, bucket: &Name, key: &str) -> Result<bool, StoreError> {
        self.counted().delete_state(bucket, key).await
    }

    async fn empty_bucket(&self, bucket: &Name) -> Result<(u64, bool), StoreError> {
        self.counted().empty_bucket(bucket).await
    }
}

#[async_trait]
impl ApiTokenStore for Counting {
    async fn tokens(&self) -> Result<Vec<StoredApiToken>, StoreError> {
        self.counted().tokens().await
    }

    async fn add_token(&self, token: &StoredApiToken) -> Result<bool, StoreError> {
        self.counted().add_token(token).await
    }

    async fn revoke_token(&self, name: &Name) -> Result<bool, StoreError> {
        self.counted().revoke_token(name).await
    }
}

#[async_trait]
impl ScheduleStore for Counting {
    async fn schedules(&self, cursor: Option<String>) -> Result<Page<StoredSchedule>, StoreError> {
        self.counted().schedules(cursor).await
    }

    async fn schedules_named(&self, names: &[Name]) -> Result<Vec<StoredSchedule>, StoreError> {
        self.counted().schedules_named(names).await
    }

    async fn schedules_due(&self) -> Result<Vec<StoredSchedule>, StoreError> {
        self.counted().schedules_due().await
    }

    async fn change_schedules(
        &self,
        changes: &[ScheduleChange],
    ) -> Result<Vec<ScheduleChangeOutcome>, StoreError> {
        self.counted().change_schedules(changes).await
    }
}

#[async_trait]
impl CanaryStore for Counting {
    async fn canaries(&self) -> Result<StoredCanaries, StoreError> {
        self.counted().canaries().await
    }

    async fn change_canaries(&self, version: u64, record: &str) -> Result<Option<u64>, StoreError> {
        self.counted().change_canaries(version, record).await
    }
}

#[async_trait]
impl JournalStore for Counting {
    async fn write_journals(
        &self,
        journals: &[JournalWrite],
    ) -> Result<Vec<SettleReply>, StoreError> {
        self.counted().write_journals(journals).await
    }

    async fn copy_journal(
        &self,
        job: &JobRef,
        journal: &StoredJournal,
    ) -> Result<bool, StoreError> {
        self.counted().copy_journal(job, journal).await
    }

    async fn journal(
        &self,
        job: &JobRef,
        attempt: Option<u32>,
    ) -> Result<Option<StoredJournal>, StoreError> {
        self.counted().journal(job, attempt).await
    }
}

#[async_trait]
impl MinuteCountStore for Counting {
    async fn count_runs(
        &self,
        session: &SessionId,
        number: u64,
        minutes: &[KindMinuteCounts],
    ) -> Result<(), StoreError> {
        self.counted().count_runs(session, number, minutes).await
    }

    async fn runs_since(&self, minute: u64) -> Result<Vec<KindMinuteCounts>, StoreError> {
        self.counted().runs_since(minute).await
    }
}

#[async_trait]
impl ExamineStore for Counting {
    async fn quick_findings(&self) -> Result<Vec<DoctorFinding>, StoreError> {
        self.counted().quick_findings().await
    }

    async fn examine(&self) -> Result<StoreDiagnostics, StoreError> {
        self.counted().examine().await
    }
}

#[async_trait]
impl RepairStore for Counting {
    async fn doctor(&self, repair: bool) -> Result<Vec<DoctorFinding>, StoreError> {
        self.counted().doctor(repair).await
    }

    async fn set_aside(&self, limit: usize) -> Result<Vec<QuarantinedEntry>, StoreError> {
        self.counted().set_aside(limit).await
    }
}

#[async_trait]
impl ExportJobs for Counting {
    async fn export_source(&self) -> Result<CopySourceInfo, StoreError> {
        self.counted().export_source().await
    }

    async fn export(&self, cursor: Option<String>) -> Result<Page<ExportedItem>, StoreError> {
        self.counted().export(cursor).await
    }

    async fn export_jobs(&self, jobs: &[JobRef]) -> Result<Vec<Option<ExportedJob>>, StoreError> {
        self.counted().export_jobs(jobs).await
    }
}

#[async_trait]
impl ImportJobs for Counting {
    async fn reserve_numbers(&self, count: u64) -> Result<u64, StoreError> {
        self.counted().reserve_numbers(count).await
    }

    async fn put(&self, items: &[ImportWrite]) -> Result<Vec<bool>, StoreError> {
        self.counted().put(items).await
    }

    async fn import(
        &self,
        source: &CopySource,
        items: &[ExportedItem],
    ) -> Result<Vec<ImportOutcome>, StoreError> {
        self.counted().import(source, items).await
    }
}

#[async_trait]
impl CopyBookkeepingStore for Counting {
    async fn copy_note(&self, series: &str, topic: &str) -> Result<Option<String>, StoreError> {
        self.counted().copy_note(series, topic).await
    }

    async fn set_copy_note(
        &self,
        series: &str,
        topic: &str,
        text: Option<&str>,
    ) -> Result<(), StoreError> {
        self.counted().set_copy_note(series, topic, text).await
    }
}
