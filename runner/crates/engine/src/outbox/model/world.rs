//! The parts of one simulation, and its steps.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use hourhand_core::clock::wall_ms;
use hourhand_core::job::{Due, JobView, Key, State};
use hourhand_core::outbox::RowResult;
use hourhand_harness::scenario::dice::Dice;
use hourhand_sql::outbox::{Drain, Outbox, Table};
use hourhand_store::{Change, JobRef, ListQuery, Retention, Store};
use tokio::sync::Mutex;

use super::crashing::CrashingStore;
use super::judge::{Judge, Report};
use super::rows::{KIND, ModelRow, Verb};
use super::site::{Backup, StoreSite, TableSite, name};
use super::worker::Worker;
use crate::outbox::batch::Batches;
use crate::outbox::clocks::StoreTimestamp;
use crate::outbox::mark::Suspicion;
use crate::outbox::turn::Turns;

pub(super) struct World<'a> {
    stores: &'a mut StoreSite,
    store: Arc<dyn Store>,
    backups: Vec<Backup>,
    app: &'a TableSite,
    table: Table,
    has_result: bool,
    batch_rows: usize,
    turns: Turns,
    suspicion: Suspicion,
    worker: Mutex<Worker>,
    pub(super) works_between_calls: bool,
    /// After a loss of data, runners start no job until the table is drained.
    is_held: bool,
    judge: Judge,
    dice: Dice,
    /// What has happened, for the message of a failure.
    story: Vec<String>,
}

impl<'a> World<'a> {
    pub(super) async fn begin(
        stores: &'a mut StoreSite,
        database: &'a TableSite,
        mut dice: Dice,
    ) -> Self {
        let empty = stores.empty.clone();
        let has_result = dice.percent(70);
        let batch_rows = [2, 5, 1_000][dice.below(3) as usize];
        Self {
            store: stores.restore(&empty),
            stores,
            backups: vec![empty],
            app: database,
            table: database.create(has_result).await,
            has_result,
            batch_rows,
            turns: new_drainer(batch_rows),
            suspicion: Suspicion::default(),
            worker: Mutex::new(Worker::new(dice.apart())),
            works_between_calls: true,
            is_held: false,
            judge: Judge::default(),
            dice,
            story: vec![format!(
                "batches of {batch_rows}, column result: {has_result}"
            )],
        }
    }

    pub(super) fn say(&mut self, step: String) {
        let writes = &self.worker.get_mut().writes;
        self.story
            .push(format!("{step}    (writes so far: {writes:?})"));
    }

    pub(super) fn never_fails(&mut self) {
        self.worker.get_mut().is_moody = false;
    }

    pub(super) fn commit(&mut self, transaction: Vec<ModelRow>) {
        let mut values = Vec::new();
        for (index, row) in (self.judge.rows.len()..).zip(&transaction) {
            let (action, job) = row.columns(index);
            self.say(format!("row {index}: {action} {job}"));
            values.push(format!("('{action}', '{job}')"));
        }

        self.app.run(&format!(
            "insert into hourhand_outbox (action, job) values {}",
            values.join(", ")
        ));
        self.judge.committed(transaction, self.worker.get_mut());
    }

    pub(super) async fn drain(&mut self) {
        while self.take_turn(u64::MAX).await {}
        self.is_held = false;
        self.say("drained".to_owned());
    }

    /// A crash after more calls than the turn makes is one before the commit of its marks.
    pub(super) async fn take_turn_with_crash(&mut self, calls: u64) {
        self.take_turn(calls).await;
        self.turns = new_drainer(self.batch_rows);
        self.say(format!("crashed after {calls} calls"));
    }

    /// Returns whether more rows wait.
    async fn take_turn(&mut self, calls: u64) -> bool {
        let may_work = self.works_between_calls && !self.is_held && self.dice.percent(60);
        let store = CrashingStore {
            store: &*self.store,
            worker: may_work.then_some(&self.worker),
            calls_left: AtomicU64::new(calls),
            refused: Mutex::default(),
        };

        let mut drain = self.next_turn().await;
        let result = self
            .turns
            .send_batch(&store, &store_now, &mut drain, self.suspicion)
            .await;
        if result
            .as_ref()
            .is_ok_and(|summary| summary.counts.resent > 0)
        {
            drain.end().await.expect("a commit");
            return Box::pin(self.take_turn(calls)).await;
        } else if calls < u64::MAX {
            drain.give_up().await;
            self.judge.refused_without_mark(&store.refused.into_inner());
            return true;
        }
        drain.end().await.expect("a commit");

        let reports = self.results();
        let judged = self.judge.marked(&reports, self.worker.get_mut());
        self.check(judged);
        result.expect("a turn").has_more
    }

    /// While another test starts a program, its child has a copy of this table's file lock.
    async fn next_turn(&self) -> Drain {
        for _ in 0..120_000 {
            if let Some(drain) = self.table.drain().await.expect("the table") {
                return drain;
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        panic!("the table stays locked");
    }

    pub(super) async fn work(&mut self) {
        if !self.is_held {
            self.worker.get_mut().work(&*self.store).await;
            self.say("worked".to_owned());
        }
    }

    pub(super) async fn back_up(&mut self) {
        self.worker.get_mut().complete_running(&*self.store).await;
        self.backups.push(self.stores.back_up());
        self.say(format!("backup {}", self.backups.len() - 1));
    }

    pub(super) async fn lose_data(&mut self) {
        self.backups
            .truncate(self.dice.of(1..=self.backups.len() as u64) as usize);
        self.store = self
            .stores
            .restore(self.backups.last().expect("the empty store"));
        self.worker.get_mut().forget_running();
        self.judge.data_lost();
        self.is_held = true;

        // A heartbeat reports it, and that takes a moment.
        tokio::time::sleep(Duration::from_millis(5)).await;
        self.suspicion.lost_at = store_now();
        self.say(format!("back to backup {}", self.backups.len() - 1));
    }

    /// What the manual advises after a loss that the runners may have missed.
    pub(super) fn resend_all(&mut self) {
        self.app
            .run("update hourhand_outbox set state = 0 where state = 1");
        self.say("all rows wait again".to_owned());
    }

    /// Drains the table, runs all jobs whenever they are due, and judges.
    pub(super) async fn end(mut self) {
        self.drain().await;
        self.never_fails();

        for _ in 0..=self.judge.rows.len() {
            self.worker.get_mut().work(&*self.store).await;
            let waiting = self.list(vec![State::Scheduled, State::Ready]).await;
            if waiting.is_empty() {
                break;
            }

            let to_job_ref = |view: JobView| JobRef {
                queue: view.job.queue,
                id: view.job.id,
            };
            let jobs: Vec<JobRef> = waiting.into_iter().map(to_job_ref).collect();
            self.store
                .change(&jobs, Change::Reschedule(Due::NOW), "")
                .await
                .expect("verdicts");
        }

        self.say("all jobs have run".to_owned());
        let judged = self.judge.verdict(&self.worker.get_mut().writes);
        self.check(judged);
        assert_eq!(self.store.doctor(false).await, Ok(Vec::new()));
    }

    /// Runs the jobs that are due. Returns the writes of those with an ordering key.
    pub(super) async fn run_keys(&mut self) -> Vec<usize> {
        self.never_fails();
        self.let_rows_fall_due().await;
        while self.worker.get_mut().work(&*self.store).await {}

        let is_ordered = |index: &usize| {
            let (_, job) = self.judge.rows[*index].row.columns(0);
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

    /// The payload and the state of each job, and whether it has an ordering key.
    pub(super) async fn jobs(&self) -> Vec<(Vec<u8>, &'static str, bool)> {
        let outline = |view: JobView| {
            let is_ordered = matches!(view.job.key(), Some(Key::Ordering(_)));
            // The clocks of table and store may differ by some milliseconds.
            let is_due = view.state == State::Scheduled && view.due_ms < wall_ms() + 60_000;
            let state = if is_due { State::Ready } else { view.state };
            (view.job.payload.to_vec(), state.as_str(), is_ordered)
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

    pub(super) fn results(&self) -> Vec<Option<Report>> {
        let word = if self.has_result {
            "result"
        } else {
            "coalesce(error, 'usual')"
        };
        let query = format!(
            "select case state when 0 then 'waits' when 2 then 'refused' else {word} end from hourhand_outbox order by seq"
        );

        self.app
            .texts(&query)
            .into_iter()
            .zip(&self.judge.rows)
            .map(|(text, checked)| parse_report(&text, checked.row.verb))
            .collect()
    }

    /// The jobs of a key are due some milliseconds after their rows, because the drainer only bounds the offset of the clocks.
    pub(super) async fn let_rows_fall_due(&self) {
        let is_due_soon = |view: &JobView| {
            view.job.follows().next().is_none() && view.due_ms < wall_ms() + 60_000
        };
        while self
            .list(vec![State::Scheduled])
            .await
            .iter()
            .any(is_due_soon)
        {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    async fn list(&self, states: Vec<State>) -> Vec<JobView> {
        let query = ListQuery {
            states,
            limit: 1_000,
            ..ListQuery::default()
        };
        self.store.list(&query).await.expect("a list").items
    }

    fn check(&self, result: Result<(), String>) {
        if let Err(reason) = result {
            let reports: Vec<_> = self
                .judge
                .rows
                .iter()
                .map(|row| row.report)
                .enumerate()
                .collect();
            panic!("{reason}\n{}\n{reports:?}", self.story.join("\n"));
        }
    }
}

/// The model's store runs on this machine.
fn store_now() -> StoreTimestamp {
    StoreTimestamp::from_ms(wall_ms())
}

/// `None` for a waiting row.
fn parse_report(text: &str, action: Verb) -> Option<Report> {
    let word = text.split(':').next()?;
    match (word, action) {
        ("refused", _) => Some(Report::Refused),
        ("usual", Verb::Enqueue(_)) => Some(Report::Sent(RowResult::Created)),
        ("usual", Verb::Cancel) => Some(Report::Sent(RowResult::Cancelled)),
        ("usual", Verb::Reschedule) => Some(Report::Sent(RowResult::Rescheduled)),
        _ => RowResult::named(word).map(Report::Sent),
    }
}

fn new_drainer(batch_rows: usize) -> Turns {
    let rules = Outbox {
        kinds: vec![KIND.to_owned()],
        queues: vec![KIND.to_owned()],
        keep: Duration::from_secs(3_600),
        hold_ms: 0,
    };
    let mut turns = Turns::new(name("shop"), rules, Retention::FINISHED, false);
    turns.batches = Batches::of_size(batch_rows);
    turns
}
