//! Drains the outbox tables of the application's databases into the store.
//!
//! Each runner looks at a table some times a second. If rows wait and no other runner has a [`turn`], it reads a batch, sends
//! it, moves the store's [`mark`], and marks the rows. After a crash between these steps the batch is sent again. That is
//! harmless, because the store records each row's result in the step that applies it.
//!
//! Two rules keep a job from starting before its committed cancel:
//! 1. A row is read with the later rows of its id ([`batch`]), and the store applies them in one step ([`command`]).
//! 2. No runner starts jobs of a table's kinds while the table is behind ([`holds`]).

mod batch;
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

/// With the counts and the deletions, an idle runner stays below ten reads a second. A notification would be quicker, but
/// PostgreSQL commits transactions with one only in turn.
const LOOK_EVERY: Duration = Duration::from_millis(112);
/// A migration can spoil the table without causing an error.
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

    /// Goes on with other settings. A suspected loss of data stays suspected.
    async fn change(&mut self, database: Arc<Settings>) {
        if let Some(rules) = &database.outbox {
            self.turns.rules = rules.clone();
        }
        self.turns.batches.reset();
        self.check_at = monotonic();
        std::mem::replace(&mut self.table, Table::new(database))
            .close()
            .await;
    }

    /// Runs until the runner is over, because other runners wait for the table while this one stops.
    async fn run(
        mut self,
        mut wanted: watch::Receiver<Arc<Settings>>,
        shutdown: Arc<Shutdown>,
        monitored: MonitoredLoop,
    ) {
        let (mut delay, mut logged) = (RetryDelay::default(), None);
        while !shutdown.is_over()
            && let Ok(has_changed) = wanted.has_changed()
        {
            // It waits for a database or for the store, each with a timeout, and a restart would help neither.
            let _idle = monitored.idle();
            if has_changed {
                let database = Arc::clone(&wanted.borrow_and_update());
                self.change(database).await;
            }
            let round = self.round().await;
            let database = self.name.as_str();
            let pause = match round {
                Ok(has_more) => {
                    delay.reset();
                    if logged.take().is_some() {
                        tracing::info!(database, "the outbox table is drained again");
                    }
                    if has_more {
                        continue;
                    }
                    LOOK_EVERY
                }
                Err(stop) => {
                    let (why, is_database) = (stop.to_string(), matches!(stop, Stop::Database(_)));
                    self.needs_heartbeat |= matches!(stop, Stop::Store(_));
                    if is_database {
                        self.check_at = monotonic();
                    }
                    self.watch.cannot_drain(
                        if is_database {
                            Culprit::Database
                        } else {
                            Culprit::Store
                        },
                        &why,
                    );
                    if logged.as_ref() != Some(&why) {
                        tracing::warn!(
                            database,
                            why,
                            "cannot drain the outbox table: its rows wait"
                        );
                    }
                    logged = Some(why);
                    LOOK_EVERY + delay.after_failure()
                }
            };
            tokio::time::sleep(pause).await;
        }
        self.may_have_rows.store(false, SeqCst);
    }

    /// Looks at the table, and does what is due. True if there may be more to do at once.
    async fn round(&mut self) -> Result<bool, Stop> {
        let (began_ms, is_time) = (
            self.link.now_ms().unwrap_or(0),
            monotonic() >= self.count_at,
        );
        let oldest = self
            .look()
            .await
            .inspect_err(|error| self.watch.cannot_look(error))?;
        if is_time {
            // Heartbeats and batches report a store that fails.
            drop(tokio::time::timeout(COUNT_EVERY / 3, self.record_terms()).await);
        }
        let may_have_work = oldest.is_some() || self.losses.is_in_doubt();
        if may_have_work && (self.needs_heartbeat || self.link.health.is_failing()) {
            // The store may be back with a loss, which a heartbeat shows. And a runner that is cut off from the store must not
            // keep the others from their turns while it waits.
            self.may_have_rows.store(true, SeqCst);
            self.heartbeat.send(None).await?;
            self.needs_heartbeat = false;
        }
        self.losses.look(&self.link, &self.name).await;
        // A row without a valid time has the age 0.
        if !self.losses.is_in_doubt() && oldest != Some(Duration::ZERO) {
            self.drained(
                began_ms.saturating_sub(oldest.map_or(0, |age| age.as_millis() as u64 + 1)),
            );
        }
        if oldest.is_none() {
            self.turns.batches.reset();
        }
        let has_work = oldest.is_some() || self.losses.is_in_doubt();
        self.may_have_rows.store(has_work, SeqCst);
        let mut has_more = false;
        // Times of rows are compared with the store's clock, which the first heartbeat reads.
        if has_work
            && self.link.clock().is_some()
            && let Some(drain) = self.table.drain().await?
        {
            has_more = self.take_turn(drain).await?;
            if !has_more {
                self.drained(began_ms);
            }
        }
        if monotonic() >= self.delete_at {
            self.delete_at = monotonic() + DELETE_AT_LEAST_EVERY.min(self.turns.rules.keep / 2);
            // The rows that a store has lost must not go before they are sent again.
            if !self.losses.is_in_doubt() && self.delete_old().await? {
                (self.delete_at, has_more) = (monotonic(), true);
            }
        }
        Ok(has_more)
    }

    /// The store has the rows that were committed before this time of its clock.
    fn drained(&self, at_ms: u64) {
        if self
            .link
            .holds
            .drained(&self.name, at_ms, self.link.now_ms().unwrap_or(0))
        {
            self.next_due.wake();
        }
    }

    /// Names the table to runners that start while no drainer is live.
    async fn record_terms(&self) -> Result<(), StoreError> {
        let terms = serde_json::json!({"kinds": self.turns.rules.kinds, "max_ms": self.turns.rules.hold_ms})
            .to_string();
        match own::read_one(&*self.link.store, OutboxTerms(&self.name)).await? {
            Some(stored) if stored == terms => Ok(()),
            _ => own::write(&*self.link.store, OutboxTerms(&self.name), terms.as_bytes()).await,
        }
    }

    /// The age of the first waiting row.
    async fn look(&mut self) -> Result<Option<Duration>, hourhand_sql::Error> {
        if monotonic() >= self.check_at {
            self.table.check().await?;
            self.check_at = monotonic() + CHECK_EVERY;
        }
        if monotonic() >= self.count_at {
            self.watch
                .has_refused(self.table.count(State::Refused).await?);
            self.count_at = monotonic() + COUNT_EVERY;
        }
        let oldest = self.table.oldest().await?;
        self.watch.looked(oldest);
        Ok(oldest)
    }

    /// Sends a batch. True if more rows wait.
    async fn take_turn(&mut self, mut drain: Drain) -> Result<bool, Stop> {
        let link = &self.link;
        let now_ms = || link.now_ms().unwrap_or_default();
        let taken = self
            .turns
            .send_batch(&*link.store, &now_ms, &mut drain, self.losses.suspicion)
            .await;

        let end = match taken {
            Ok(end) => end,
            Err(stop) => {
                if matches!(stop, Stop::OtherStore) {
                    // No row will come, so no job needs to wait for one.
                    self.drained(now_ms());
                }
                drain.give_up().await;
                return Err(stop);
            }
        };
        drain.end().await?;

        self.losses.settled();
        if end.counts.refused > 0 {
            self.count_at = monotonic();
        }
        self.watch.drained(end.counts);
        Ok(end.has_more)
    }

    /// Starts to delete the store's results of the rows that the table no longer has. That can take seconds, so the rows don't
    /// wait for it. The next time makes up for an error.
    async fn forget_old_results(&self, database_ms: u64) -> Result<(), hourhand_sql::Error> {
        let first_kept = RowId {
            seq: self.table.first_row().await?.unwrap_or(i64::MAX),
            created_ms: database_ms.saturating_sub(self.turns.rules.keep.as_millis() as u64),
        };

        let store = Arc::clone(&self.link.store);
        let database = self.name.clone();
        tokio::spawn(async move { store.forget_row_results(&database, first_kept).await });
        Ok(())
    }

    /// Deletes a page of old rows. True if there may be more.
    async fn delete_old(&mut self) -> Result<bool, hourhand_sql::Error> {
        let Some(mut drain) = self.table.drain().await? else {
            return Ok(false);
        };
        let keep = self.turns.rules.keep;
        let began_ms = drain.began_ms;
        let has_more = drain.delete_old(keep).await?;
        drain.end().await?;

        if !has_more && monotonic() >= self.forget_at {
            self.forget_at = monotonic() + keep / 4;
            self.forget_old_results(began_ms).await?;
        }
        Ok(has_more)
    }
}
