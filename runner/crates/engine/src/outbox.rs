//! Drains the outbox tables of the application's databases into the store.
//!
//! Each runner polls a table several times a second. If rows wait and no other runner has a
//! [`batch_processor`], it reads a batch, sends it, moves the store's [`mark`], and marks the rows. After a
//! crash between these steps the batch is sent again. That is harmless, because the store records
//! each row's result in the step that applies it.
//!
//! Two rules keep a job from starting before its committed cancel:
//! 1. A row is read with the later rows of its id ([`batch`]), and the store applies them in one step ([`command`]).
//! 2. No runner starts jobs of a table's kinds while the table is behind ([`lag_gate`]).
//!
//! Only the store that owns a table drains it ([`ownership`]).

mod batch;
mod batch_processor;
mod clocks;
mod command;
mod drainers;
mod holders;
mod lag_gate;
mod mark;
#[cfg(test)]
mod model;
pub mod ownership;
mod plan;
mod request;
mod send;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use hourhand_config::RunnerSettings;
use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_core::names::Name;
use hourhand_core::outbox::OutboxRowId;
use hourhand_fleet::outbox_report::OutboxDrainFailureSource;
use hourhand_sql::DatabaseSettings;
use hourhand_sql::outbox::{
    LockedOutboxTable, OutboxOwner, OutboxRowState, OutboxSettings, OutboxTable,
};
use hourhand_store::StoreError;
use hourhand_store::records::own::{self, OutboxWaitSettingsKey};
use hourhand_telemetry::metrics::OutboxTableMonitor;
use hourhand_util::loop_monitor::LoopProgressReporter;
use tokio::sync::watch;

use self::batch_processor::OutboxBatchProcessor;
use self::clocks::{DatabaseTimestamp, StoreTimestamp};
pub(crate) use self::drainers::OutboxDrainerSet;
pub use self::drainers::WhenToDrainOutboxTables;
pub(crate) use self::lag_gate::OutboxLagGate;
use self::mark::OutboxDataLossDetector;
use self::ownership::{ForeignOutboxTable, OutboxOwnership};
use crate::liveness::heartbeat::HeartbeatSender;
use crate::liveness::store_handle::StoreHandle;
use crate::liveness::store_health::RetryDelay;
use crate::shared::lane_watcher::DueLaneWatcher;
use crate::shared::runner_state::SharedRunnerState;
use crate::shared::shutdown::ShutdownSignal;

/// With the counts and the deletions, an idle runner stays below ten reads a second. `NOTIFY` would
/// be quicker, but PostgreSQL serializes the commits of transactions that use it.
const POLL_INTERVAL: Duration = Duration::from_millis(112);
/// A migration can make the table unusable without causing an error.
const SCHEMA_CHECK_INTERVAL: Duration = Duration::from_secs(60);
const COUNT_INTERVAL: Duration = Duration::from_secs(3);
const DELETE_INTERVAL_MAX: Duration = Duration::from_secs(30);

/// Why a batch was not finished.
#[derive(Debug, thiserror::Error)]
pub enum OutboxDrainError {
    /// The application's database has failed.
    #[error(transparent)]
    Database(#[from] hourhand_sql::SqlDriverError),
    /// The store has failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The table belongs to another store.
    #[error("{0}")]
    Foreign(ForeignOutboxTable),
}

/// Drains one table.
struct OutboxDrainer {
    table: OutboxTable,
    name: Name,
    ownership: OutboxOwnership,
    processor: OutboxBatchProcessor,
    store_handle: Arc<StoreHandle>,
    heartbeat: Arc<HeartbeatSender>,
    /// Set at the start and after a failure of the store: only a heartbeat shows whether data was lost meanwhile.
    needs_heartbeat: bool,
    loss_detector: OutboxDataLossDetector,
    metrics: Arc<OutboxTableMonitor>,
    /// False while the table is known to have no row that the store lacks.
    may_have_rows: Arc<AtomicBool>,
    lane_watcher: Arc<DueLaneWatcher>,
    gate: Arc<OutboxLagGate>,
    next_schema_check: Monotonic,
    next_count: Monotonic,
    next_delete: Monotonic,
    next_result_cleanup: Monotonic,
}

impl OutboxDrainer {
    fn new(
        database: &Arc<DatabaseSettings>,
        outbox_settings: &OutboxSettings,
        settings: &RunnerSettings,
        runner: &SharedRunnerState,
        heartbeat: &Arc<HeartbeatSender>,
        gate: &Arc<OutboxLagGate>,
        policy: WhenToDrainOutboxTables,
    ) -> Self {
        let store_handle = &runner.store_handle;
        let name = database.name.clone();
        let place = ownership::EmbeddedStorePlace::of(&settings.store, &settings.host);

        Self {
            table: OutboxTable::new(Arc::clone(database)),
            ownership: OutboxOwnership::new(name.clone(), place, policy),
            processor: OutboxBatchProcessor::new(
                name.clone(),
                outbox_settings.clone(),
                settings.retention.finished.without_size_limits(),
            ),
            store_handle: Arc::clone(store_handle),
            heartbeat: Arc::clone(heartbeat),
            needs_heartbeat: true,
            loss_detector: OutboxDataLossDetector::new(
                Arc::clone(heartbeat),
                settings.store.url.is_cluster(),
            ),
            metrics: store_handle.metrics.outboxes.watch(&name),
            may_have_rows: Arc::new(AtomicBool::new(true)),
            lane_watcher: Arc::clone(&runner.lane_watcher),
            gate: Arc::clone(gate),
            next_schema_check: monotonic(),
            next_count: monotonic(),
            next_delete: monotonic(),
            next_result_cleanup: monotonic(),
            name,
        }
    }

    /// Reconnects with new settings. A suspected loss of data stays suspected.
    async fn apply_settings(&mut self, database: Arc<DatabaseSettings>) {
        if let Some(outbox_settings) = &database.outbox {
            self.processor.outbox_settings = outbox_settings.clone();
        }
        self.processor.reader.reset();
        self.next_schema_check = monotonic();

        let old_table = std::mem::replace(&mut self.table, OutboxTable::new(database));
        old_table.close().await;
    }

    /// Runs until shutdown is complete, because other runners wait for the table meanwhile.
    async fn run(
        mut self,
        mut settings: watch::Receiver<Arc<DatabaseSettings>>,
        shutdown: Arc<ShutdownSignal>,
        monitored: LoopProgressReporter,
    ) {
        let mut retry_delay = RetryDelay::default();
        let mut logged_reason = None;

        while !shutdown.is_finished()
            && let Ok(has_changed) = settings.has_changed()
        {
            // Each wait for the database or the store has a timeout, and a restart would not help.
            let _idle = monitored.idle();
            if has_changed {
                let database = Arc::clone(&settings.borrow_and_update());
                self.apply_settings(database).await;
            }

            let pause = match self.drain_once().await {
                Ok(has_more) => {
                    retry_delay.reset();
                    if logged_reason.take().is_some() {
                        let database = self.name.as_str();
                        tracing::info!(database, "the outbox table is drained again");
                    }
                    if has_more {
                        continue;
                    }
                    POLL_INTERVAL
                }
                Err(error) => {
                    self.handle_failure(&error, &mut logged_reason);
                    POLL_INTERVAL + retry_delay.after_failure()
                }
            };
            tokio::time::sleep(pause).await;
        }

        self.may_have_rows.store(false, SeqCst);
    }

    /// Schedules a check of the side that has failed, and reports the error. Repeats aren't logged.
    fn handle_failure(&mut self, error: &OutboxDrainError, logged_reason: &mut Option<String>) {
        let failure_source = match error {
            OutboxDrainError::Database(_) => {
                self.next_schema_check = monotonic();
                OutboxDrainFailureSource::Database
            }
            OutboxDrainError::Store(_) => {
                self.needs_heartbeat = true;
                OutboxDrainFailureSource::Store
            }
            OutboxDrainError::Foreign(_) => {
                // The table may have cancels, so only in development do jobs start regardless.
                if self.ownership.policy.is_for_dev() {
                    self.record_drained_until(StoreTimestamp::current(&self.store_handle));
                }
                OutboxDrainFailureSource::Owner
            }
        };

        let reason = error.to_string();
        self.metrics.record_drain_failure(failure_source, &reason);
        if logged_reason.as_ref() != Some(&reason) {
            tracing::warn!(
                database = self.name.as_str(),
                why = reason,
                "cannot drain the outbox table: its rows wait"
            );
        }
        *logged_reason = Some(reason);
    }

    /// Polls the table, sends a batch, and deletes old rows. True if there may be more to do now.
    async fn drain_once(&mut self) -> Result<bool, OutboxDrainError> {
        self.require_own_table().await?;

        let began_at = StoreTimestamp::current(&self.store_handle);
        let is_publish_due = monotonic() >= self.next_count;
        let oldest_age = self
            .poll_table()
            .await
            .inspect_err(|error| self.metrics.record_poll_failure(error))?;
        if is_publish_due {
            // Heartbeats and batches report a store that fails.
            drop(tokio::time::timeout(COUNT_INTERVAL / 3, self.publish_hold_settings()).await);
        }

        let may_have_work = oldest_age.is_some() || self.loss_detector.suspects_loss();
        if may_have_work {
            self.send_heartbeat_after_outage().await?;
        }
        self.loss_detector
            .check_for_loss(&self.store_handle, &self.name)
            .await;

        if !self.loss_detector.suspects_loss() {
            match oldest_age {
                None => self.record_drained_until(began_at),
                // A row without a valid time has the age 0.
                Some(Duration::ZERO) => {}
                Some(age) => self
                    .record_drained_until(began_at.saturating_sub(age + Duration::from_millis(1))),
            }
        }
        if oldest_age.is_none() {
            self.processor.reader.reset();
        }

        let has_work = oldest_age.is_some() || self.loss_detector.suspects_loss();
        self.may_have_rows.store(has_work, SeqCst);

        let mut has_more_to_send = false;
        // Times of rows are compared with the store's clock, which the first heartbeat reads.
        if has_work
            && self.store_handle.clock().is_some()
            && let Some((locked_table, owner)) = self.begin_turn().await?
        {
            has_more_to_send = self.send_and_commit_batch(locked_table, &owner).await?;
            if !has_more_to_send {
                self.record_drained_until(began_at);
            }
        }

        let has_more_to_delete = self.delete_old_rows_if_due().await?;
        Ok(has_more_to_send || has_more_to_delete)
    }

    /// Fails while the table is known to belong to another store, even if it has no waiting row.
    async fn require_own_table(&mut self) -> Result<(), OutboxDrainError> {
        let Some(foreign) = self.ownership.foreign.clone() else {
            return Ok(());
        };

        match self.begin_turn().await? {
            Some((locked_table, _)) => locked_table.roll_back().await,
            None => return Err(OutboxDrainError::Foreign(foreign)),
        }
        self.loss_detector.suspect_missing_rows();
        Ok(())
    }

    /// Locks the table, if it belongs to this store. `None` if another runner has its turn.
    async fn begin_turn(
        &mut self,
    ) -> Result<Option<(LockedOutboxTable, OutboxOwner)>, OutboxDrainError> {
        let Some(mut locked_table) = self.table.try_begin_drain().await? else {
            return Ok(None);
        };

        let store = &*self.store_handle.store;
        let may_be_emptied = self.loss_detector.suspects_loss();
        match self
            .ownership
            .verify(store, &mut locked_table, may_be_emptied)
            .await
        {
            Ok(owner) => Ok(Some((locked_table, owner))),
            Err(error) => {
                locked_table.roll_back().await;
                Err(error)
            }
        }
    }

    async fn commit_turn(
        &mut self,
        mut locked_table: LockedOutboxTable,
        owner: &OutboxOwner,
    ) -> Result<(), hourhand_sql::SqlDriverError> {
        locked_table.record_owner(owner).await?;
        locked_table.commit().await?;
        self.ownership.record_turn(owner);
        Ok(())
    }

    /// The store may be back with a loss of data, which a heartbeat shows. Also, a runner that is
    /// cut off from the store must not lock the table while it waits.
    async fn send_heartbeat_after_outage(&mut self) -> Result<(), StoreError> {
        if self.needs_heartbeat || self.store_handle.health.is_failing() {
            self.may_have_rows.store(true, SeqCst);
            self.heartbeat.send(None).await?;
            self.needs_heartbeat = false;
        }
        Ok(())
    }

    /// Records that the store has all rows committed before `until`, which may end a hold.
    fn record_drained_until(&self, until: StoreTimestamp) {
        let now = StoreTimestamp::current(&self.store_handle);
        let was_behind = self.gate.record_drained_until(&self.name, until, now);
        if was_behind {
            self.lane_watcher.wake_claimer();
        }
    }

    /// Stores the table's kinds and hold time, for runners that start while no drainer is live.
    async fn publish_hold_settings(&self) -> Result<(), StoreError> {
        let outbox_settings = &self.processor.outbox_settings;
        let max_ms = outbox_settings.hold_budget_ms();
        let json =
            serde_json::json!({"kinds": outbox_settings.kinds, "max_ms": max_ms}).to_string();

        match own::read_one(&*self.store_handle.store, OutboxWaitSettingsKey(&self.name)).await? {
            Some(stored) if stored == json => Ok(()),
            _ => {
                own::write(
                    &*self.store_handle.store,
                    OutboxWaitSettingsKey(&self.name),
                    json.as_bytes(),
                )
                .await
            }
        }
    }

    /// Runs the periodic checks that are due, and returns the age of the first waiting row.
    async fn poll_table(&mut self) -> Result<Option<Duration>, hourhand_sql::SqlDriverError> {
        if monotonic() >= self.next_schema_check {
            self.table.check().await?;
            self.next_schema_check = monotonic() + SCHEMA_CHECK_INTERVAL;
        }

        if monotonic() >= self.next_count {
            let refused_rows = self.table.count(OutboxRowState::Refused).await?;
            self.metrics.set_refused_rows(refused_rows);
            self.next_count = monotonic() + COUNT_INTERVAL;
        }

        let oldest_age = self.table.oldest_waiting_age().await?;
        self.metrics.record_poll(oldest_age);
        Ok(oldest_age)
    }

    /// Sends a batch. True if more rows wait.
    async fn send_and_commit_batch(
        &mut self,
        mut locked_table: LockedOutboxTable,
        owner: &OutboxOwner,
    ) -> Result<bool, OutboxDrainError> {
        let store_handle = &self.store_handle;
        let store_now = || StoreTimestamp::current(store_handle);
        let result = self
            .processor
            .send_batch(
                &*store_handle.store,
                &store_now,
                &mut locked_table,
                self.loss_detector.suspicion,
            )
            .await;

        let summary = match result {
            Ok(summary) => summary,
            Err(error) => {
                locked_table.roll_back().await;
                return Err(error);
            }
        };
        self.commit_turn(locked_table, owner).await?;

        self.loss_detector.clear_suspicion();
        if summary.counts.refused > 0 {
            self.next_count = monotonic();
        }
        self.metrics.record_drained(summary.counts);
        Ok(summary.has_more)
    }

    /// Starts to delete the store's results of the rows that the table no longer has. That can take
    /// seconds, so it runs in the background. After an error, the next cleanup deletes them.
    async fn forget_old_results(
        &self,
        now: DatabaseTimestamp,
    ) -> Result<(), hourhand_sql::SqlDriverError> {
        let first_kept = OutboxRowId {
            seq: self.table.first_seq().await?.unwrap_or(i64::MAX),
            created_ms: now
                .saturating_sub(self.processor.outbox_settings.keep)
                .as_ms(),
        };

        let store = Arc::clone(&self.store_handle.store);
        let database = self.name.clone();
        tokio::spawn(async move { store.forget_row_results(&database, first_kept).await });
        Ok(())
    }

    /// True if there may be more rows to delete.
    async fn delete_old_rows_if_due(&mut self) -> Result<bool, OutboxDrainError> {
        if monotonic() < self.next_delete {
            return Ok(false);
        }
        self.next_delete =
            monotonic() + DELETE_INTERVAL_MAX.min(self.processor.outbox_settings.keep / 2);

        // Rows that the store has lost must not be deleted before they are sent again.
        if !self.loss_detector.rules_out_loss(&self.store_handle) {
            return Ok(false);
        }

        let has_more = self.delete_old_rows().await?;
        if has_more {
            self.next_delete = monotonic();
        }
        Ok(has_more)
    }

    /// Deletes a page of old rows. True if there may be more.
    async fn delete_old_rows(&mut self) -> Result<bool, OutboxDrainError> {
        let Some((mut locked_table, owner)) = self.begin_turn().await? else {
            return Ok(false);
        };

        let keep = self.processor.outbox_settings.keep;
        let began_at = DatabaseTimestamp::turn_began(&locked_table);
        let has_more = locked_table.delete_old(keep).await?;
        self.commit_turn(locked_table, &owner).await?;

        if !has_more && monotonic() >= self.next_result_cleanup {
            self.next_result_cleanup = monotonic() + keep / 4;
            self.forget_old_results(began_at).await?;
        }
        Ok(has_more)
    }
}
