//! The parts of one simulation, and its steps.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use hourhand_core::clock::wall_ms;
use hourhand_core::job::{ConcurrencyKey, DueTime, JobState, JobView};
use hourhand_core::outbox::OutboxRowResult;
use hourhand_harness::random::SeededRng;
use hourhand_sql::outbox::{LockedOutboxTable, OutboxSettings, OutboxTable};
use hourhand_store::{JobChange, JobListQuery, JobRef, Retention, Store};
use tokio::sync::Mutex;

use super::crashing::CrashingStore;
use super::judge::{OutboxInvariantChecker, ReportedRowStatus};
use super::rows::{DEADLINES_PASS, KIND, SimulatedOutboxRow, SimulatedRowAction};
use super::site::{RestorableTestStore, StoreBackup, TestOutboxDatabase, name};
use super::worker::{SimulatedRunner, row_index};
use crate::outbox::batch::OutboxBatchReader;
use crate::outbox::batch_processor::OutboxBatchProcessor;
use crate::outbox::clocks::StoreTimestamp;
use crate::outbox::mark::SuspectedDataLoss;

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct JobOutline {
    row: usize,
    state: &'static str,
    has_ordering_key: bool,
}

pub(super) struct OutboxSimulation<'a> {
    stores: &'a mut RestorableTestStore,
    store: Arc<dyn Store>,
    backups: Vec<StoreBackup>,
    database: &'a TestOutboxDatabase,
    table: OutboxTable,
    has_result: bool,
    batch_rows: usize,
    processor: OutboxBatchProcessor,
    suspicion: SuspectedDataLoss,
    worker: Mutex<SimulatedRunner>,
    pub(super) works_between_calls: bool,
    /// After a loss of data, runners start no job until the table is drained.
    is_held: bool,
    checker: OutboxInvariantChecker,
    rng: SeededRng,
    /// What has happened, for the message of a failure.
    step_log: Vec<String>,
}

impl<'a> OutboxSimulation<'a> {
    pub(super) async fn begin(
        stores: &'a mut RestorableTestStore,
        database: &'a TestOutboxDatabase,
        mut rng: SeededRng,
    ) -> Self {
        let empty = stores.empty.clone();
        let has_result = rng.percent(70);
        let batch_rows = [2, 5, 1_000][rng.below(3) as usize];
        Self {
            store: stores.restore(&empty),
            stores,
            backups: vec![empty],
            database,
            table: database.create_table(has_result).await,
            has_result,
            batch_rows,
            processor: new_processor(batch_rows),
            suspicion: SuspectedDataLoss::default(),
            worker: Mutex::new(SimulatedRunner::new(rng.fork())),
            works_between_calls: true,
            is_held: false,
            checker: OutboxInvariantChecker::default(),
            rng,
            step_log: vec![format!(
                "batches of {batch_rows}, column result: {has_result}"
            )],
        }
    }

    pub(super) fn log_step(&mut self, step: String) {
        let writes = &self.worker.get_mut().writes;
        self.step_log
            .push(format!("{step}    (writes so far: {writes:?})"));
    }

    pub(super) fn disable_faults(&mut self) {
        self.worker.get_mut().injects_faults = false;
    }

    pub(super) fn commit(&mut self, transaction: Vec<SimulatedOutboxRow>) {
        let mut values = Vec::new();
        for (index, row) in (self.checker.rows.len()..).zip(&transaction) {
            let (action, job) = row.columns(index);
            self.log_step(format!("row {index}: {action} {job}"));
            values.push(format!("('{action}', '{job}')"));
        }

        self.database.execute(&format!(
            "insert into hourhand_outbox (action, job) values {}",
            values.join(", ")
        ));
        self.checker
            .record_commit(transaction, self.worker.get_mut());
    }

    pub(super) async fn drain(&mut self) {
        while self.take_turn(u64::MAX).await {}
        self.is_held = false;
        self.log_step("drained".to_owned());
    }

    /// A crash after more calls than the turn makes is one before the commit of its marks.
    pub(super) async fn take_turn_with_crash(&mut self, calls: u64) {
        self.take_turn(calls).await;
        self.processor = new_processor(self.batch_rows);
        self.log_step(format!("crashed after {calls} calls"));
    }

    /// Sends one batch, with `batch_rows` as its limit on first rows.
    pub(super) async fn send_first_rows(&mut self, batch_rows: usize) {
        self.processor = new_processor(batch_rows);
        self.take_turn(u64::MAX).await;
    }

    /// Returns whether more rows wait.
    async fn take_turn(&mut self, calls: u64) -> bool {
        let may_work = self.works_between_calls && !self.is_held && self.rng.percent(60);
        let store = CrashingStore {
            store: &*self.store,
            worker: may_work.then_some(&self.worker),
            calls_left: AtomicU64::new(calls),
            refused: Mutex::default(),
            made_jobs: Mutex::default(),
        };

        let mut locked_table = self.lock_table().await;
        let result = self
            .processor
            .send_batch(&store, &store_now, &mut locked_table, self.suspicion)
            .await;
        self.checker.record_made_jobs(&store.made_jobs.lock().await);

        if result
            .as_ref()
            .is_ok_and(|summary| summary.counts.resent > 0)
        {
            locked_table.commit().await.expect("a commit");
            return Box::pin(self.take_turn(calls)).await;
        } else if calls < u64::MAX {
            locked_table.roll_back().await;
            self.checker
                .record_unmarked_refusals(&store.refused.into_inner());
            return true;
        }
        locked_table.commit().await.expect("a commit");

        let reports = self.results();
        let judged = self.checker.record_reports(&reports, self.worker.get_mut());
        self.assert_ok(judged);
        result.expect("a turn").has_more
    }

    /// While another test starts a program, its child has a copy of this table's file lock.
    async fn lock_table(&self) -> LockedOutboxTable {
        for _ in 0..120_000 {
            if let Some(locked_table) = self.table.try_begin_drain().await.expect("the table") {
                return locked_table;
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        panic!("the table stays locked");
    }

    pub(super) async fn run_due_jobs(&mut self) {
        if !self.is_held {
            self.worker.get_mut().run_due_jobs(&*self.store).await;
            self.log_step("worked".to_owned());
        }
    }

    pub(super) async fn let_deadlines_pass(&mut self) {
        let mut rows = self.checker.rows.iter();
        if rows.any(|checked| checked.row.may_expire()) {
            tokio::time::sleep(DEADLINES_PASS).await;
            self.log_step("the short deadlines have passed".to_owned());
        }
    }

    pub(super) async fn back_up(&mut self) {
        self.worker.get_mut().complete_running(&*self.store).await;
        self.backups.push(self.stores.back_up());
        self.log_step(format!("backup {}", self.backups.len() - 1));
    }

    pub(super) async fn lose_data(&mut self) {
        self.backups
            .truncate(self.rng.in_range(1..=self.backups.len() as u64) as usize);
        self.store = self
            .stores
            .restore(self.backups.last().expect("the empty store"));
        self.worker.get_mut().forget_running();
        self.checker.record_data_loss();
        self.is_held = true;

        // A heartbeat reports it, and that takes a moment.
        tokio::time::sleep(Duration::from_millis(5)).await;
        self.suspicion.lost_at = store_now();
        self.log_step(format!("back to backup {}", self.backups.len() - 1));
    }

    /// What the manual advises after a loss that the runners may have missed.
    pub(super) fn resend_all(&mut self) {
        self.database
            .execute("update hourhand_outbox set state = 0 where state = 1");
        self.log_step("all rows wait again".to_owned());
    }

    /// Drains the table, runs all jobs whenever they are due, and judges.
    pub(super) async fn finish_and_check(mut self) {
        self.drain().await;
        self.disable_faults();

        for _ in 0..=self.checker.rows.len() {
            self.worker.get_mut().run_due_jobs(&*self.store).await;
            let waiting = self.list(vec![JobState::Scheduled, JobState::Ready]).await;
            if waiting.is_empty() {
                break;
            }

            let to_job_ref = |view: JobView| JobRef {
                queue: view.job.queue,
                id: view.job.id,
            };
            let jobs: Vec<JobRef> = waiting.into_iter().map(to_job_ref).collect();
            self.store
                .change(&jobs, JobChange::Reschedule(DueTime::NOW), "")
                .await
                .expect("verdicts");
        }

        self.log_step("all jobs have run".to_owned());
        let judged = self.checker.check_writes(&self.worker.get_mut().writes);
        self.assert_ok(judged);
        assert_eq!(self.store.doctor(false).await, Ok(Vec::new()));
    }

    /// Runs the jobs that are due. Returns the writes of those with an ordering key.
    pub(super) async fn run_and_list_ordered_writes(&mut self) -> Vec<usize> {
        self.disable_faults();
        self.let_rows_fall_due().await;
        while self.worker.get_mut().run_due_jobs(&*self.store).await {}

        let is_ordered = |index: &usize| {
            let (_, job) = self.checker.rows[*index].row.columns(0);
            job["ordering_key"].is_string()
        };
        self.worker
            .get_mut()
            .writes
            .iter()
            .copied()
            .filter(is_ordered)
            .collect()
    }

    /// All jobs in the store, sorted so that two simulations can be compared.
    pub(super) async fn jobs(&self) -> Vec<JobOutline> {
        let outline = |view: JobView| {
            let has_ordering_key = matches!(view.job.key(), Some(ConcurrencyKey::Ordering(_)));
            // The clocks of table and store may differ by some milliseconds.
            let is_due = view.state == JobState::Scheduled && view.due_ms < wall_ms() + 60_000;
            let state = if is_due { JobState::Ready } else { view.state };
            JobOutline {
                row: row_index(&view.job),
                state: state.as_str(),
                has_ordering_key,
            }
        };

        let mut jobs: Vec<_> = self
            .list(Vec::new())
            .await
            .into_iter()
            .map(outline)
            .collect();
        jobs.sort();
        jobs
    }

    pub(super) fn results(&self) -> Vec<Option<ReportedRowStatus>> {
        let word = if self.has_result {
            "result"
        } else {
            "coalesce(error, 'usual')"
        };
        let query = format!(
            "select case state when 0 then 'waits' when 2 then 'refused' else {word} end from hourhand_outbox order by seq"
        );

        self.database
            .query_strings(&query)
            .into_iter()
            .zip(&self.checker.rows)
            .map(|(text, checked)| parse_report(&text, checked.row.action))
            .collect()
    }

    /// The jobs of a key are due some milliseconds after their rows, because the drainer only bounds the offset of the clocks.
    pub(super) async fn let_rows_fall_due(&self) {
        let is_due_soon = |view: &JobView| {
            view.job.follows().next().is_none() && view.due_ms < wall_ms() + 60_000
        };
        while self
            .list(vec![JobState::Scheduled])
            .await
            .iter()
            .any(is_due_soon)
        {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    async fn list(&self, states: Vec<JobState>) -> Vec<JobView> {
        let query = JobListQuery {
            states,
            limit: 1_000,
            ..JobListQuery::default()
        };
        self.store.list(&query).await.expect("a list").items
    }

    fn assert_ok(&self, result: Result<(), String>) {
        if let Err(reason) = result {
            let reports: Vec<_> = self
                .checker
                .rows
                .iter()
                .map(|row| row.report)
                .enumerate()
                .collect();
            panic!("{reason}\n{}\n{reports:?}", self.step_log.join("\n"));
        }
    }
}

/// The model's store runs on this machine.
fn store_now() -> StoreTimestamp {
    StoreTimestamp::from_ms(wall_ms())
}

/// `None` for a waiting row.
fn parse_report(text: &str, action: SimulatedRowAction) -> Option<ReportedRowStatus> {
    let word = text.split(':').next()?;
    match (word, action) {
        ("refused", _) => Some(ReportedRowStatus::Refused),
        ("usual", SimulatedRowAction::Enqueue(_)) => {
            Some(ReportedRowStatus::Sent(OutboxRowResult::Created))
        }
        ("usual" | "asked", SimulatedRowAction::Cancel) => {
            Some(ReportedRowStatus::Sent(OutboxRowResult::Cancelled))
        }
        ("usual", SimulatedRowAction::Reschedule) => {
            Some(ReportedRowStatus::Sent(OutboxRowResult::Rescheduled))
        }
        _ => OutboxRowResult::parse(word).map(ReportedRowStatus::Sent),
    }
}

fn new_processor(batch_rows: usize) -> OutboxBatchProcessor {
    let outbox_settings = OutboxSettings {
        kinds: vec![KIND.to_owned()],
        queues: vec![KIND.to_owned()],
        keep: Duration::from_secs(3_600),
        hold_ms: Some(0),
    };
    let mut processor =
        OutboxBatchProcessor::new(name("shop"), outbox_settings, Retention::FINISHED);
    processor.reader = OutboxBatchReader::with_batch_size(batch_rows);
    processor
}
