//! Drains the outbox tables of the application's databases into the store.
//!
//! Each runner polls a table several times a second. If rows wait and no other runner has a
//! [`turn`], it reads a batch, sends it, moves the store's [`mark`], and marks the rows. After a
//! crash between these steps the batch is sent again. That is harmless, because the store records
//! each row's result in the step that applies it.
//!
//! Two rules keep a job from starting before its committed cancel:
//! 1. A row is read with the later rows of its id ([`batch`]), and the store applies them in one step ([`command`]).
//! 2. No runner starts jobs of a table's kinds while the table is behind ([`holds`]).

mod batch;
mod clocks;
mod command;
mod drainers;
mod holders;
mod holds;
mod mark;
#[cfg(test)]
mod model;
mod plan;
mod request;
mod send;
mod turn;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use hourhand_config::RunSettings;
use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_core::names::Name;
use hourhand_core::outbox::RowId;
use hourhand_fleet::outbox_report::Culprit;
use hourhand_sql::Settings;
use hourhand_sql::outbox::{Drain, Outbox, State, Table};
use hourhand_store::StoreError;
use hourhand_store::records::own::{self, OutboxTerms};
use hourhand_telemetry::metrics::OutboxWatch;
use hourhand_util::loop_monitor::MonitoredLoop;
use tokio::sync::watch;

use self::clocks::{DatabaseTimestamp, StoreTimestamp};
pub(crate) use self::drainers::Drainers;
pub(crate) use self::holds::Holds;
use self::mark::LossWatch;
use self::turn::Turns;
use crate::liveness::heartbeat::Heartbeat;
use crate::liveness::store_health::RetryDelay;
use crate::liveness::store_link::StoreLink;
use crate::shared::next_due::NextDue;
use crate::shared::shutdown::Shutdown;
use crate::wiring::Core;

/// With the counts and the deletions, an idle runner stays below ten reads a second. `NOTIFY` would
/// be quicker, but PostgreSQL serializes the commits of transactions that use it.
const LOOK_EVERY: Duration = Duration::from_millis(112);
/// A migration can make the table unusable without causing an error.
const CHECK_EVERY: Duration = Duration::from_secs(60);
const COUNT_EVERY: Duration = Duration::from_secs(3);
const DELETE_AT_LEAST_EVERY: Duration = Duration::from_secs(30);

/// Why a batch was not finished.
#[derive(Debug, thiserror::Error)]
enum Stop {
    #[error(transparent)]
    Database(#[from] hourhand_sql::Error),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(
        "it has rows that were sent to another store: if that store is out of use, run `hourhand dev --take-outbox`"
    )]
    OtherStore,
}

/// Drains one table.
struct OutboxDrainer {
    table: Table,
    name: Name,
    turns: Turns,
    link: Arc<StoreLink>,
    heartbeat: Arc<Heartbeat>,
    /// Set at the start and after a failure of the store: only a heartbeat shows whether data was lost meanwhile.
    needs_heartbeat: bool,
    losses: LossWatch,
    watch: Arc<OutboxWatch>,
    /// False while the table is known to have no row that the store lacks.
    may_have_rows: Arc<AtomicBool>,
    next_due: Arc<NextDue>,
    check_at: Monotonic,
    count_at: Monotonic,
    delete_at: Monotonic,
    forget_at: Monotonic,
}

impl OutboxDrainer {
    fn new(
        database: &Arc<Settings>,
        rules: &Outbox,
        settings: &RunSettings,
        core: &Core,
        stops_for_other_store: bool,
    ) -> Self {
        let Core {
            link, heartbeat, ..
        } = core;
        let name = database.name.clone();

        Self {
            table: Table::new(Arc::clone(database)),
            turns: Turns::new(
                name.clone(),
                rules.clone(),
                settings.retention.finished,
                stops_for_other_store,
            ),
            link: Arc::clone(link),
            heartbeat: Arc::clone(heartbeat),
            needs_heartbeat: true,
            losses: LossWatch::new(Arc::clone(heartbeat), settings.store.url.is_cluster()),
            watch: link.metrics.outboxes.watch(&name),
            may_have_rows: Arc::new(AtomicBool::new(true)),
            next_due: Arc::clone(&heartbeat.next_due),
            check_at: monotonic(),
            count_at: monotonic(),
            delete_at: monotonic(),
            forget_at: monotonic(),
            name,
        }
    }

    /// Reconnects with new settings. A suspected loss of data stays suspected.
    async fn change(&mut self, database: Arc<Settings>) {
        if let Some(rules) = &database.outbox {
            self.turns.rules = rules.clone();
        }
        self.turns.batches.reset();
        self.check_at = monotonic();

        let old_table = std::mem::replace(&mut self.table, Table::new(database));
        old_table.close().await;
    }

    /// Runs until shutdown is complete, because other runners wait for the table meanwhile.
    async fn run(
        mut self,
        mut settings: watch::Receiver<Arc<Settings>>,
        shutdown: Arc<Shutdown>,
        monitored: MonitoredLoop,
    ) {
        let mut retry_delay = RetryDelay::default();
        let mut logged_reason = None;

        while !shutdown.is_over()
            && let Ok(has_changed) = settings.has_changed()
        {
            // Each wait for the database or the store has a timeout, and a restart would not help.
            let _idle = monitored.idle();
            if has_changed {
                let database = Arc::clone(&settings.borrow_and_update());
                self.change(database).await;
            }

            let pause = match self.round().await {
                Ok(has_more) => {
                    retry_delay.reset();
                    if logged_reason.take().is_some() {
                        let database = self.name.as_str();
                        tracing::info!(database, "the outbox table is drained again");
                    }
                    if has_more {
                        continue;
                    }
                    LOOK_EVERY
                }
                Err(error) => {
                    self.handle_failure(&error, &mut logged_reason);
                    LOOK_EVERY + retry_delay.after_failure()
                }
            };
            tokio::time::sleep(pause).await;
        }

        self.may_have_rows.store(false, SeqCst);
    }

    /// Schedules a check of the side that has failed, and reports the error. Repeats aren't logged.
    fn handle_failure(&mut self, error: &Stop, logged_reason: &mut Option<String>) {
        let culprit = match error {
            Stop::Database(_) => {
                self.check_at = monotonic();
                Culprit::Database
            }
            Stop::Store(_) => {
                self.needs_heartbeat = true;
                Culprit::Store
            }
            Stop::OtherStore => Culprit::Store,
        };

        let reason = error.to_string();
        self.watch.cannot_drain(culprit, &reason);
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
    async fn round(&mut self) -> Result<bool, Stop> {
        let began_at = StoreTimestamp::now(&self.link);
        let is_publish_due = monotonic() >= self.count_at;
        let oldest_age = self
            .look()
            .await
            .inspect_err(|error| self.watch.cannot_look(error))?;
        if is_publish_due {
            // Heartbeats and batches report a store that fails.
            drop(tokio::time::timeout(COUNT_EVERY / 3, self.record_terms()).await);
        }

        let may_have_work = oldest_age.is_some() || self.losses.is_in_doubt();
        if may_have_work {
            self.send_heartbeat_after_outage().await?;
        }
        self.losses.look(&self.link, &self.name).await;

        if !self.losses.is_in_doubt() {
            match oldest_age {
                None => self.drained(began_at),
                // A row without a valid time has the age 0.
                Some(Duration::ZERO) => {}
                Some(age) => self.drained(began_at.saturating_sub(age + Duration::from_millis(1))),
            }
        }
        if oldest_age.is_none() {
            self.turns.batches.reset();
        }

        let has_work = oldest_age.is_some() || self.losses.is_in_doubt();
        self.may_have_rows.store(has_work, SeqCst);

        let mut has_more_to_send = false;
        // Times of rows are compared with the store's clock, which the first heartbeat reads.
        if has_work
            && self.link.clock().is_some()
            && let Some(drain) = self.table.drain().await?
        {
            has_more_to_send = self.take_turn(drain).await?;
            if !has_more_to_send {
                self.drained(began_at);
            }
        }

        let has_more_to_delete = self.delete_old_rows_if_due().await?;
        Ok(has_more_to_send || has_more_to_delete)
    }

    /// The store may be back with a loss of data, which a heartbeat shows. Also, a runner that is
    /// cut off from the store must not lock the table while it waits.
    async fn send_heartbeat_after_outage(&mut self) -> Result<(), StoreError> {
        if self.needs_heartbeat || self.link.health.is_failing() {
            self.may_have_rows.store(true, SeqCst);
            self.heartbeat.send(None).await?;
            self.needs_heartbeat = false;
        }
        Ok(())
    }

    /// Records that the store has all rows committed before `until`, which may end a hold.
    fn drained(&self, until: StoreTimestamp) {
        let now = StoreTimestamp::now(&self.link);
        let was_behind = self.link.holds.drained(&self.name, until, now);
        if was_behind {
            self.next_due.wake();
        }
    }

    /// Stores the table's kinds and hold time, for runners that start while no drainer is live.
    async fn record_terms(&self) -> Result<(), StoreError> {
        let rules = &self.turns.rules;
        let json = serde_json::json!({"kinds": rules.kinds, "max_ms": rules.hold_ms}).to_string();

        match own::read_one(&*self.link.store, OutboxTerms(&self.name)).await? {
            Some(stored) if stored == json => Ok(()),
            _ => own::write(&*self.link.store, OutboxTerms(&self.name), json.as_bytes()).await,
        }
    }

    /// Runs the periodic checks that are due, and returns the age of the first waiting row.
    async fn look(&mut self) -> Result<Option<Duration>, hourhand_sql::Error> {
        if monotonic() >= self.check_at {
            self.table.check().await?;
            self.check_at = monotonic() + CHECK_EVERY;
        }

        if monotonic() >= self.count_at {
            let refused_rows = self.table.count(State::Refused).await?;
            self.watch.has_refused(refused_rows);
            self.count_at = monotonic() + COUNT_EVERY;
        }

        let oldest_age = self.table.oldest().await?;
        self.watch.looked(oldest_age);
        Ok(oldest_age)
    }

    /// Sends a batch. True if more rows wait.
    async fn take_turn(&mut self, mut drain: Drain) -> Result<bool, Stop> {
        let link = &self.link;
        let store_now = || StoreTimestamp::now(link);
        let result = self
            .turns
            .send_batch(&*link.store, &store_now, &mut drain, self.losses.suspicion)
            .await;

        let summary = match result {
            Ok(summary) => summary,
            Err(error) => {
                if matches!(error, Stop::OtherStore) {
                    // No row will come, so no job needs to wait for one.
                    self.drained(store_now());
                }
                drain.give_up().await;
                return Err(error);
            }
        };
        drain.end().await?;

        self.losses.settled();
        if summary.counts.refused > 0 {
            self.count_at = monotonic();
        }
        self.watch.drained(summary.counts);
        Ok(summary.has_more)
    }

    /// Starts to delete the store's results of the rows that the table no longer has. That can take
    /// seconds, so it runs in the background. After an error, the next cleanup deletes them.
    async fn forget_old_results(&self, now: DatabaseTimestamp) -> Result<(), hourhand_sql::Error> {
        let first_kept = RowId {
            seq: self.table.first_row().await?.unwrap_or(i64::MAX),
            created_ms: now.saturating_sub(self.turns.rules.keep).as_ms(),
        };

        let store = Arc::clone(&self.link.store);
        let database = self.name.clone();
        tokio::spawn(async move { store.forget_row_results(&database, first_kept).await });
        Ok(())
    }

    /// True if there may be more rows to delete.
    async fn delete_old_rows_if_due(&mut self) -> Result<bool, hourhand_sql::Error> {
        if monotonic() < self.delete_at {
            return Ok(false);
        }
        self.delete_at = monotonic() + DELETE_AT_LEAST_EVERY.min(self.turns.rules.keep / 2);

        // Rows that the store has lost must not be deleted before they are sent again.
        if self.losses.is_in_doubt() {
            return Ok(false);
        }

        let has_more = self.delete_old().await?;
        if has_more {
            self.delete_at = monotonic();
        }
        Ok(has_more)
    }

    /// Deletes a page of old rows. True if there may be more.
    async fn delete_old(&mut self) -> Result<bool, hourhand_sql::Error> {
        let Some(mut drain) = self.table.drain().await? else {
            return Ok(false);
        };

        let keep = self.turns.rules.keep;
        let began_at = DatabaseTimestamp::turn_began(&drain);
        let has_more = drain.delete_old(keep).await?;
        drain.end().await?;

        if !has_more && monotonic() >= self.forget_at {
            self.forget_at = monotonic() + keep / 4;
            self.forget_old_results(began_at).await?;
        }
        Ok(has_more)
    }
}
