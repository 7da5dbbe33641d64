//! What a store needs for the suite, and a small runner for the tests.
//!
//! All assertions go through the [`Store`] trait. A [`Fixture`] only starts a store, opens it again, and damages its
//! data in ways that the trait does not offer.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use hourhand_core::job::notes::CompletionNote;
use hourhand_core::job::{JobState, JobView, Mark, MarkChanges, NewJob, Priority};
use hourhand_core::names::{JobId, Name};
use hourhand_core::outcome::{FailureReason, Outcome};
use hourhand_store::{
    AttemptDetails, BATCH_MAX, ClaimReply, ClaimRequest, ClaimedJob, HeartbeatReply, IdRetention,
    JobListQuery, JobRef, Lane, LaneClaimRequest, Lease, ListedLease, LostRunner, Retention,
    RunnerInfo, SessionId, SettleReply, Settlement, Store,
};

/// The namespace of a fixture's first store.
pub const NAMESPACE: &str = "fixture";

/// A store under test, with its data.
#[async_trait]
pub trait Fixture: Sized + Send + Sync {
    /// The store.
    type Store: Store;

    /// Starts an empty store.
    async fn start() -> Self;

    /// The store of the fixture's first namespace.
    fn store(&self) -> &Self::Store;

    /// Another namespace of the same data.
    async fn open(&self, namespace: &str) -> Self::Store {
        self.open_with(namespace, IdRetention::default()).await
    }

    /// Opens another namespace, with its own retention of ids.
    async fn open_with(&self, namespace: &str, id_memory: IdRetention) -> Self::Store;

    /// Deletes a waiting job's record and leaves its index entry.
    async fn lose_record(&self, job: &JobView);

    /// Adds damaged entries to the lane's index: with a due time of -1, with one of 0, and without a valid name.
    async fn corrupt_index(&self, lane: &Lane);

    /// Adds an index entry of a job to another lane.
    async fn add_to_wrong_lane(&self, job: &JobView, lane: &Lane);

    /// Puts foreign data where a settle writes. Returns the contents of the whole store, for a comparison.
    async fn write_foreign_data(&self) -> Vec<u8>;

    /// The contents of the whole store, to check that a call has changed nothing.
    async fn contents(&self) -> Vec<u8>;

    /// The problems inside the store: jobs in no index or in two, wrong counters. Empty when there are none.
    async fn audit(&self) -> Vec<String>;

    /// A backup of the store for [`restore`](Self::restore).
    async fn backup(&self) -> Vec<(Vec<u8>, Vec<u8>)>;

    /// Restores a backup; an empty one empties the store.
    async fn restore(&self, backup: &[(Vec<u8>, Vec<u8>)]);

    /// Deletes a session's registration, and leaves its leases.
    async fn lose_session(&self, session: &SessionId);

    /// Changes the wall clock of the store's machine. False if a test cannot do that.
    async fn step_clock(&self, ms: i64) -> bool {
        let _ = ms;
        false
    }

    /// By how many milliseconds the store has corrected its clock since the last call.
    async fn clock_correction_ms(&self) -> i64 {
        0
    }

    /// Lets time pass on all clocks of that machine. False if a test cannot do that.
    async fn pass_time(&self, ms: u64) -> bool {
        let _ = ms;
        false
    }
}

/// Keeps everything.
pub const KEEP: Retention = Retention {
    age_ms: None,
    count: None,
    bytes: None,
};

/// A runner that has crashed with jobs whose kinds have no receipts.
pub const CRASHED: &LostRunner = &LostRunner {
    kinds_with_receipts: BTreeSet::new(),
    was_stopping: false,
    restartable_tokens: BTreeSet::new(),
};

/// How far [`ManualRunner::prefetch`] looks ahead. A job that is due in an hour is out of reach.
pub const LOOK_AHEAD_MS: u64 = 1_800_000;
/// A delay within that reach, which outlasts every test.
pub const SOON_MS: u64 = 1_200_000;
/// The deadline for a call or a signal. It only ends a test that hangs.
pub const HANG_TIMEOUT: Duration = Duration::from_secs(30);

/// Parses a name, which must be valid.
pub fn name(text: &str) -> Name {
    Name::new(text).expect("a name")
}

/// Parses a job id, which must be valid.
pub fn id(text: &str) -> JobId {
    JobId::new(text).expect("an id")
}

/// The lane of a kind on its own queue.
pub fn lane(kind: &str) -> Lane {
    Lane {
        queue: name(kind),
        kind: name(kind),
    }
}

/// A job of a kind on its own queue, due now.
pub fn job(kind: &str) -> NewJob {
    NewJob::new(name(kind))
}

/// Like [`job`], with a chosen id.
pub fn job_with_id(kind: &str, text: &str) -> NewJob {
    NewJob {
        id: Some(id(text)),
        ..job(kind)
    }
}

/// A reference to a job on its kind's own queue.
pub fn job_ref(kind: &str, text: &str) -> JobRef {
    JobRef {
        queue: name(kind),
        id: id(text),
    }
}

/// Enqueues any number of jobs in batches. Returns their ids in order.
pub async fn enqueue_all(store: &dyn Store, jobs: &[NewJob]) -> Vec<JobId> {
    let mut ids = Vec::with_capacity(jobs.len());
    for batch in jobs.chunks(BATCH_MAX) {
        let enqueued = store.enqueue(batch).await.expect("the store takes jobs");
        ids.extend(enqueued.into_iter().map(|reply| reply.id));
    }
    ids
}

/// Enqueues one job. Returns its id.
pub async fn enqueue_one(store: &dyn Store, job: &NewJob) -> JobId {
    enqueue_all(store, std::slice::from_ref(job))
        .await
        .remove(0)
}

/// Waits for this time by the store's clock, in milliseconds.
pub async fn pass(store: &dyn Store, ms: u64) {
    let until = store.counts().await.expect("counts").now_ms + ms;
    while store.counts().await.expect("counts").now_ms < until {}
}

/// The only job with this id.
pub async fn view(store: &dyn Store, id: &JobId) -> JobView {
    let mut found = store.find(None, id).await.expect("find answers");
    assert_eq!(found.len(), 1, "one job {id}");
    found.remove(0)
}

/// The state of the only job with this id.
pub async fn state(store: &dyn Store, id: &JobId) -> JobState {
    view(store, id).await.state
}

/// All jobs that match a query, from all pages.
pub async fn list_all(store: &dyn Store, query: &JobListQuery) -> Vec<JobView> {
    let mut query = query.clone();
    let mut items = Vec::new();

    loop {
        let page = store.list(&query).await.expect("list answers");
        assert!(
            page.items.len() <= query.limit,
            "a page holds at most what was asked for"
        );
        items.extend(page.items);

        let Some(cursor) = page.cursor else {
            return items;
        };
        assert_ne!(query.cursor.as_ref(), Some(&cursor), "each page goes on");
        query.cursor = Some(cursor);
    }
}

/// The number of jobs in each state, by their records.
pub async fn count_by_state(store: &dyn Store, queue: &str) -> HashMap<JobState, u64> {
    let query = JobListQuery {
        queue: Some(name(queue)),
        limit: 1_000,
        ..JobListQuery::default()
    };

    let mut counts = HashMap::new();
    for view in list_all(store, &query).await {
        *counts.entry(view.state).or_default() += 1;
    }
    counts
}

/// A runner without a loop. It claims and settles on demand.
pub struct ManualRunner<'a> {
    pub store: &'a dyn Store,
    pub session: SessionId,
    next_token: u64,
}

impl<'a> ManualRunner<'a> {
    pub fn new(store: &'a dyn Store, session: &str) -> Self {
        Self {
            store,
            session: SessionId(session.into()),
            next_token: 1,
        }
    }

    /// A request for due jobs of some kinds' own queues.
    pub fn request(&mut self, kinds: &[&str], due_max: usize) -> ClaimRequest {
        let lanes = kinds
            .iter()
            .map(|kind| LaneClaimRequest::new(lane(kind), 5))
            .collect();

        ClaimRequest {
            session: self.session.clone(),
            lanes,
            lowest_priority: Priority::Low,
            due_max,
            ahead_max: 0,
            look_ahead_ms: 0,
            suspect: true,
            first_token: self.next_token,
            beat: 0,
        }
    }

    pub async fn send(&mut self, request: ClaimRequest) -> ClaimReply {
        self.next_token = request.first_token + (request.due_max + request.ahead_max) as u64;
        self.store.claim(&request).await.expect("claim answers")
    }

    /// Claims up to `due_max` due jobs of some kinds' own queues.
    pub async fn claim(&mut self, kinds: &[&str], due_max: usize) -> Vec<ClaimedJob> {
        let request = self.request(kinds, due_max);
        self.send(request).await.jobs
    }

    /// Claims exactly one.
    pub async fn claim_one(&mut self, kind: &str) -> ClaimedJob {
        let mut jobs = self.claim(&[kind], 1).await;
        assert_eq!(jobs.len(), 1, "a job of {kind} is due");
        jobs.remove(0)
    }

    /// Claims exactly one as soon as it is due.
    pub async fn claim_when_due(&mut self, kind: &str) -> ClaimedJob {
        loop {
            let request = self.request(&[kind], 1);
            let mut claimed = self.send(request).await;
            if let Some(job) = claimed.jobs.pop() {
                return job;
            }

            let due_ms = claimed
                .next_due_ms
                .expect("a job of this kind is scheduled");
            let wait_us = (due_ms * 1_000).saturating_sub(claimed.now_us);
            assert!(wait_us < 10_000_000, "the job is due within ten seconds");
            tokio::time::sleep(Duration::from_micros(wait_us)).await;
        }
    }

    /// Prefetches up to `ahead_max` jobs that are due within [`LOOK_AHEAD_MS`].
    pub async fn prefetch(&mut self, kinds: &[&str], ahead_max: usize) -> Vec<ClaimedJob> {
        let request = ClaimRequest {
            ahead_max,
            look_ahead_ms: LOOK_AHEAD_MS,
            ..self.request(kinds, 0)
        };
        self.send(request).await.jobs
    }

    pub async fn settle(&self, job: &ClaimedJob, outcome: Outcome) -> SettleReply {
        self.settle_with_retention(job, outcome, KEEP).await
    }

    pub async fn settle_with_retention(
        &self,
        job: &ClaimedJob,
        outcome: Outcome,
        retention: Retention,
    ) -> SettleReply {
        let settlement = Settlement {
            retention,
            ..settlement(job, outcome)
        };

        self.settle_all(&[settlement]).await.remove(0)
    }

    pub async fn settle_all(&self, settlements: &[Settlement]) -> Vec<SettleReply> {
        self.store
            .settle(settlements)
            .await
            .expect("settle answers")
    }

    pub async fn complete(&self, job: &ClaimedJob) {
        let reply = self.settle(job, Outcome::Completed { result: None }).await;
        assert_eq!(reply, SettleReply::Done);
    }

    pub async fn heartbeat(&self) -> HeartbeatReply {
        self.heartbeat_after(0).await
    }

    /// A heartbeat of a runner whose last reply had this beat.
    pub async fn heartbeat_after(&self, last_beat: u64) -> HeartbeatReply {
        self.store
            .heartbeat(
                &self.session,
                &info(&self.session),
                None,
                last_beat,
                &[lane("a")],
            )
            .await
            .expect("heartbeat answers")
    }
}

/// The settlement of a job that ran for 2 ms.
pub fn settlement(job: &ClaimedJob, outcome: Outcome) -> Settlement {
    let run = AttemptDetails {
        is_no_start: false,
        started_us: job.due_ms * 1_000 + 250,
        duration_us: 2_000,
        lateness_us: 250,
        runner: "host:1".to_owned(),
        handler: "0123456789ab".to_owned(),
        version: None,
        note: None,
        completion: CompletionNote::default(),
        steps_summary: None,
    };

    Settlement {
        marks: MarkChanges::default(),
        lease: job.lease.clone(),
        lane: job.lane.clone(),
        outcome,
        run: Some(run),
        cpu: None,
        retention: KEEP,
        id_memory: IdRetention::default(),
        effects: None,
        receipt: job.receipt.clone(),
    }
}

/// A failure that asks for another attempt after `delay_ms`.
pub fn retry(delay_ms: u64) -> Outcome {
    Outcome::Retry {
        reason: FailureReason::Error,
        message: "not yet".to_owned(),
        delay_ms,
    }
}

/// A permanent failure.
pub fn dead() -> Outcome {
    Outcome::Dead {
        reason: FailureReason::Permanent,
        message: "no such order".to_owned(),
    }
}

/// Success with a result.
pub fn completed(result: &[u8]) -> Outcome {
    Outcome::Completed {
        result: Some(Bytes::copy_from_slice(result)),
    }
}

/// The runner's description in the heartbeats of a session.
pub fn info(session: &SessionId) -> RunnerInfo {
    RunnerInfo {
        name: format!("host:{session}"),
        host: "host".to_owned(),
        pid: 1,
        version: "0.1.0".to_owned(),
        started_ms: 0,
        concurrency: 4,
        running: 0,
        held: 0,
        kinds: vec![name("a")],
        stopping: false,
        restartable_tokens: Vec::new(),
        queues: Vec::new(),
        broken: Vec::new(),
        reports: None,
        share: None,
        loading: false,
    }
}

/// All leases, each once.
pub async fn leases(store: &dyn Store) -> Vec<ListedLease> {
    let mut all = Vec::new();
    let mut cursor = None;
    loop {
        let page = store.leases(cursor).await.expect("leases answers");
        all.extend(page.items);
        match page.cursor {
            Some(next) => cursor = Some(next),
            None => break,
        }
    }

    all.sort_unstable_by_key(|listed| (listed.lease.record, listed.lease.token));
    all.dedup();
    all
}

/// A lease with another token.
pub fn forged(lease: &Lease) -> Lease {
    Lease {
        token: lease.token + 1_000_000,
        ..lease.clone()
    }
}

/// A settlement that sets or clears the mark `unconfirmed`.
pub fn with_doubt(claimed: &ClaimedJob, outcome: Outcome, is_unconfirmed: bool) -> Settlement {
    let mut settlement = settlement(claimed, outcome);
    settlement.marks.set(Mark::Unconfirmed, is_unconfirmed);
    settlement
}

/// The lost attempts of a reclaim, if all are of the kind `a`.
pub fn attempts_of_a(count: u64) -> std::collections::BTreeMap<Name, u64> {
    [(Name::new("a").expect("a name"), count)].into()
}
