//! Runs jobs as a runner with receipts does. A job's work is to write the index of the row that has made it.

use std::collections::HashSet;

use hourhand_core::clock::wall_ms;
use hourhand_core::job::notes::CompletionNote;
use hourhand_core::job::{Job, MarkChanges, Priority, facts};
use hourhand_core::outcome::{FailureReason, Outcome};
use hourhand_harness::random::SeededRng;
use hourhand_sql::receipts::ReceiptKey;
use hourhand_store::{
    AttemptDetails, ClaimRequest, ClaimedJob, IdRetention, LaneClaimRequest, Retention, SessionId,
    Settlement, Store,
};

use super::site::name;
use crate::databases::receipt::{batch_job_alias, job_receipt_key};

const RETRY_MS: u64 = 36_000_000;

#[derive(PartialEq)]
enum SimulatedJobOutcome {
    FailsBeforeWrite,
    FailsAfterWrite,
    KeepsRunning,
    Completes,
}

pub(super) struct SimulatedRunner {
    rng: SeededRng,
    /// Whether some jobs fail, or go on running.
    pub(super) injects_faults: bool,
    receipts: HashSet<ReceiptKey>,
    /// The rows whose payloads were written, in order.
    pub(super) writes: Vec<usize>,
    /// The written rows whose jobs have completed.
    pub(super) completed: HashSet<usize>,
    running: Vec<ClaimedJob>,
    next_token: u64,
}

impl SimulatedRunner {
    pub(super) fn new(rng: SeededRng) -> Self {
        Self {
            rng,
            injects_faults: true,
            receipts: HashSet::new(),
            writes: Vec::new(),
            completed: HashSet::new(),
            running: Vec::new(),
            next_token: 1,
        }
    }

    /// Starts the due jobs. Returns whether there were any.
    pub(super) async fn run_due_jobs(&mut self, store: &dyn Store) -> bool {
        self.complete_running(store).await;

        let mut jobs = self.claim(store).await;
        jobs.sort_by_key(|job| row_index(&job.job));
        let has_jobs = !jobs.is_empty();
        for job in jobs {
            let key = receipt_key(&job);
            let has_expired = job.job.deadline_ms().is_some_and(|ms| ms < wall_ms());
            if has_expired && !self.receipts.contains(&key) {
                settle(store, &job, expired()).await;
                continue;
            }

            let outcome = self.draw_outcome();
            let reaches_write = outcome != SimulatedJobOutcome::FailsBeforeWrite;
            if reaches_write && self.receipts.insert(key) {
                self.writes.push(row_index(&job.job));
            }

            match outcome {
                SimulatedJobOutcome::FailsBeforeWrite | SimulatedJobOutcome::FailsAfterWrite => {
                    settle(store, &job, retry()).await;
                }
                SimulatedJobOutcome::KeepsRunning => self.running.push(job),
                SimulatedJobOutcome::Completes => self.complete(store, &job).await,
            }
        }
        has_jobs
    }

    fn draw_outcome(&mut self) -> SimulatedJobOutcome {
        if !self.injects_faults {
            return SimulatedJobOutcome::Completes;
        }

        match self.rng.below(10) {
            0 => SimulatedJobOutcome::FailsBeforeWrite,
            1 => SimulatedJobOutcome::FailsAfterWrite,
            2 | 3 => SimulatedJobOutcome::KeepsRunning,
            _ => SimulatedJobOutcome::Completes,
        }
    }

    pub(super) async fn complete_running(&mut self, store: &dyn Store) {
        for job in std::mem::take(&mut self.running) {
            self.complete(store, &job).await;
        }
    }

    /// As when the runner has ended with the store.
    pub(super) fn forget_running(&mut self) {
        self.running.clear();
    }

    async fn complete(&mut self, store: &dyn Store, job: &ClaimedJob) {
        settle(store, job, Outcome::Completed { result: None }).await;
        self.completed.insert(row_index(&job.job));
    }

    async fn claim(&mut self, store: &dyn Store) -> Vec<ClaimedJob> {
        const DUE_MAX: usize = 20;

        let mut lanes = store.lanes().await.expect("lanes");
        for lane in &mut lanes {
            *lane = lane.clone().served();
        }
        lanes.dedup();

        let request = ClaimRequest {
            session: SessionId("model".into()),
            lanes: lanes
                .into_iter()
                .map(|lane| LaneClaimRequest::new(lane, 1_000))
                .collect(),
            lowest_priority: Priority::Low,
            due_max: DUE_MAX,
            ahead_max: 0,
            look_ahead_ms: 0,
            suspect: true,
            first_token: self.next_token,
            beat: 0,
        };
        self.next_token += DUE_MAX as u64;
        store.claim(&request).await.expect("a claim").jobs
    }
}

pub(super) fn row_index(job: &Job) -> usize {
    let index = facts::value(&job.meta, "row").and_then(|index| index.parse().ok());
    index.expect("the index of a row")
}

fn receipt_key(job: &ClaimedJob) -> ReceiptKey {
    let namespace = name("hourhand");
    batch_job_alias(&namespace, &job.job).unwrap_or_else(|| job_receipt_key(&namespace, &job.job))
}

fn expired() -> Outcome {
    Outcome::NotStarted {
        reason: FailureReason::Expired,
        message: "too late".to_owned(),
    }
}

fn retry() -> Outcome {
    Outcome::Retry {
        reason: FailureReason::Error,
        message: "not now".to_owned(),
        delay_ms: RETRY_MS,
    }
}

async fn settle(store: &dyn Store, job: &ClaimedJob, outcome: Outcome) {
    let run = AttemptDetails {
        is_no_start: false,
        started_us: job.due_ms * 1_000,
        duration_us: 1,
        lateness_us: 0,
        runner: "model".to_owned(),
        handler: "0123456789ab".to_owned(),
        version: None,
        note: None,
        completion: CompletionNote::default(),
        steps_summary: None,
    };
    let settlement = Settlement {
        marks: MarkChanges::default(),
        lease: job.lease.clone(),
        lane: job.lane.clone(),
        outcome,
        run: Some(run),
        cpu: None,
        retention: Retention::FINISHED,
        id_memory: IdRetention::default(),
        effects: None,
        receipt: job.receipt.clone(),
    };
    store.settle(&[settlement]).await.expect("a settle");
}
