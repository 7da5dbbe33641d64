//! Drains the outbox tables of the application's databases into the store.
//!
//! Each runner looks at a table some times a second. If rows wait and no other runner has a turn, it reads a batch, sends it,
//! moves the store's [`mark`], and marks the rows. After a crash between these steps the batch is sent again, which [`send`]
//! makes harmless.
//!
//! Two rules keep a job from starting before its committed cancel:
//! 1. A row is sent together with the later rows of its id ([`batch`]), and only the deciding row lets the job start ([`fold`]).
//! 2. No runner starts jobs of a table's kinds while the table is behind ([`holds`]).

mod batch;
mod drainers;
mod fold;
mod holds;
mod mark;
mod request;
mod send;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use hourhand_admin::config::RunSettings;
use hourhand_admin::fleet::outbox_report::Culprit;
use hourhand_admin::observe::metrics::{OutboxWatch, RowCounts};
use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_core::names::Name;
use hourhand_core::throttled::Throttled;
use hourhand_core::troubles::Trouble;
use hourhand_sql::Settings;
use hourhand_sql::outbox::{Drain, Outbox, Row, RowResult, State, Table};
use hourhand_store::records::own::{self, OutboxTerms};
use hourhand_store::{Retention, StoreError};
use hourhand_util::loop_monitor::MonitoredLoop;
use tokio::sync::watch;

use self::batch::Batches;
pub(crate) use self::drainers::Drainers;
pub(crate) use self::holds::Holds;
use self::mark::{LossWatch, Mark};
use self::request::Request;
use self::send::{Answers, Sender};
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
    rules: Outbox,
    link: Arc<StoreLink>,
    retention: Retention,
    /// How long the store recognises a repeated id.
    id_memory: Duration,
    /// Whether sent rows that the store lacks belong to another store. Otherwise this store has lost them.
    yields: bool,
    losses: LossWatch,
    watch: Arc<OutboxWatch>,
    /// False while the table is known to have no row that the store lacks.
    may_have_rows: Arc<AtomicBool>,
    next_due: Arc<NextDue>,
    batches: Batches,
    has_result_column: bool,
    /// For each of [`RowResult::IGNORED`], so that frequent cancels without a job hide no lost enqueue.
    ignored_logged: [Throttled; 3],
    check_at: Monotonic,
    count_at: Monotonic,
    delete_at: Monotonic,
}

impl OutboxDrainer {
    fn new(
        database: &Arc<Settings>,
        rules: &Outbox,
        settings: &RunSettings,
        core: &Core,
        yields: bool,
    ) -> Self {
        let (
            Core {
                link, heartbeat, ..
            },
            name,
        ) = (core, database.name.clone());
        Self {
            table: Table::new(Arc::clone(database)),
            link: Arc::clone(link),
            retention: settings.retention.finished,
            id_memory: Duration::from_millis(settings.store.id_memory.age_ms),
            losses: LossWatch::new(Arc::clone(heartbeat), settings.store.url.is_cluster()),
            watch: link.metrics.outboxes.watch(&name),
            may_have_rows: Arc::new(AtomicBool::new(true)),
            next_due: Arc::clone(&heartbeat.next_due),
            batches: Batches::default(),
            has_result_column: false,
            ignored_logged: std::array::from_fn(|_| Throttled::new()),
            check_at: monotonic(),
            count_at: monotonic(),
            delete_at: monotonic(),
            yields,
            name,
            rules: rules.clone(),
        }
    }

    /// Goes on with other settings. A suspected loss of data stays suspected.
    async fn change(&mut self, database: Arc<Settings>) {
        if let Some(rules) = &database.outbox {
            self.rules = rules.clone();
        }
        (self.batches, self.check_at) = (Batches::default(), monotonic());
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
        self.losses.look(&self.link, &self.name).await;
        // A row without a valid time has the age 0.
        if !self.losses.is_in_doubt() && oldest != Some(Duration::ZERO) {
            self.drained(
                began_ms.saturating_sub(oldest.map_or(0, |age| age.as_millis() as u64 + 1)),
            );
        }
        if oldest.is_none() {
            self.batches = Batches::default();
        }
        let has_work = oldest.is_some() || self.losses.is_in_doubt();
        self.may_have_rows.store(has_work, SeqCst);
        if has_work && self.link.health.is_failing() {
            // A runner that is cut off from the store must not keep the others from their turns while it waits.
            Mark::read(&*self.link.store, &self.name).await?;
        }
        let mut has_more = false;
        // Times of rows are compared with the store's clock, which the first heartbeat reads.
        if has_work
            && self.link.clock().is_some()
            && let Some(mut drain) = self.table.drain().await?
        {
            let counts;
            (counts, has_more) = match self.batch(&mut drain).await {
                Ok(batch) => batch,
                Err(stop) => {
                    drain.give_up().await;
                    return Err(stop);
                }
            };
            drain.end().await?;
            self.losses.settled();
            self.watch.drained(counts);
            if !has_more {
                self.drained(began_ms);
            }
        }
        if monotonic() >= self.delete_at {
            self.delete_at = monotonic() + DELETE_AT_LEAST_EVERY.min(self.rules.keep / 2);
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
        let terms = serde_json::json!({"kinds": self.rules.kinds, "max_ms": self.rules.hold_ms})
            .to_string();
        match own::read_one(&*self.link.store, OutboxTerms(&self.name)).await? {
            Some(stored) if stored == terms => Ok(()),
            _ => own::write(&*self.link.store, OutboxTerms(&self.name), terms.as_bytes()).await,
        }
    }

    /// The age of the first waiting row.
    async fn look(&mut self) -> Result<Option<Duration>, hourhand_sql::Error> {
        if monotonic() >= self.check_at {
            self.has_result_column = self.table.check().await?;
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

    /// Sends a batch. If the store has lost rows, it lets those wait again instead, so that they go first.
    /// Also returns whether more rows wait.
    async fn batch(&mut self, drain: &mut Drain) -> Result<(RowCounts, bool), Stop> {
        let (store, database) = (&*self.link.store, self.name.as_str());
        let first_offset_ms = self.offset_ms(drain.began_ms);
        let mark = Mark::read(store, &self.name).await?;
        if self.yields && drain.has_sent_after(self.losses.trusted(&mark)).await? {
            // No row will come, so no job needs to wait for one.
            self.drained(self.link.now_ms().unwrap_or(0));
            return Err(Stop::OtherStore);
        }
        let resent = drain.rewind(self.losses.trusted(&mark)).await?;
        if resent > 0 {
            tracing::warn!(
                database,
                rows = resent,
                "the store may have lost rows of the outbox table: sending them again"
            );
            Trouble::SharedOutbox.recur(database, "this store keeps missing rows that were sent");
            return Ok((
                RowCounts {
                    resent,
                    ..RowCounts::default()
                },
                true,
            ));
        }
        let (rows, has_more) = self.batches.next(drain).await?;
        let (Some(oldest_ms), Some(last)) = (rows.iter().map(Row::inserted_ms).min(), rows.last())
        else {
            return Ok((RowCounts::default(), false));
        };
        let last_offset_ms = self.offset_ms(last.read_ms + last.read.elapsed().as_millis() as u64);
        let offset_ms = mark.offset_ms(first_offset_ms.min(last_offset_ms), oldest_ms);

        let (mut requests, mut answers, mut newest_ms) = (Vec::new(), Answers::new(), 0);
        for row in &rows {
            newest_ms = newest_ms
                .max(row.inserted_ms())
                .max(mark.earliest_ms(row.seq).min(row.read_ms));
            match Request::read(row, newest_ms, &self.name, &self.rules) {
                Ok(request) => requests.push(request),
                Err(why) => _ = answers.insert(row.seq, Err(why)),
            }
        }
        let (retention, keeps_ids) = (self.retention, self.id_memory >= self.rules.keep);
        let sender = Sender {
            store,
            database: &self.name,
            rules: &self.rules,
            retention,
            keeps_ids,
            offset_ms,
        };
        answers.extend(sender.send(drain, &requests).await?);

        drain.hold().await?;
        let sent_ms = mark
            .advance(store, drain.began_ms, offset_ms, (last.seq, newest_ms))
            .await?;
        Ok((
            self.mark_rows(drain, &rows, &answers, sent_ms).await?,
            has_more,
        ))
    }

    /// Writes, counts and logs what became of the rows. Those that were sent before also get the new time: after a loss of data,
    /// they must be sent again with the rows that they follow.
    async fn mark_rows(
        &mut self,
        drain: &mut Drain,
        rows: &[Row],
        answers: &Answers,
        sent_ms: u64,
    ) -> Result<RowCounts, Stop> {
        let (mut counts, mut sent, mut refused) =
            (RowCounts::default(), BTreeMap::<_, Vec<_>>::new(), None);
        for row in rows {
            let answer = answers[&row.seq].as_ref();
            if let (Err(why), true) = (answer, row.is_waiting) {
                drain.refuse(row.seq, why).await?;
                refused.get_or_insert((row.seq, why));
                counts.refused += 1;
                continue;
            }
            // A row keeps its first result, unless it has an effect only now.
            let has_effect =
                |it: RowResult| it != RowResult::Superseded && it.why_ignored().is_none();
            let result = answer
                .ok()
                .copied()
                .filter(|it| !row.was_sent || row.error.is_some() && has_effect(*it));
            sent.entry(result).or_default().push(row.seq);
            counts.sent += u64::from(row.is_waiting);
        }
        for (result, rows) in &sent {
            drain
                .mark_sent(rows, sent_ms, *result, self.has_result_column)
                .await?;
        }
        let database = self.name.as_str();
        if let Some((row, why)) = refused {
            tracing::warn!(
                database,
                rows = counts.refused,
                row,
                why,
                "rows of the outbox table were refused: hourhand outbox list shows them"
            );
            self.count_at = monotonic();
        }
        for (place, result) in RowResult::IGNORED.into_iter().enumerate() {
            let Some(rows) = sent.get(&Some(result)) else {
                continue;
            };
            counts.ignored[place] = rows.len() as u64;
            if let Some(left_out) = self.ignored_logged[place].admit(monotonic()) {
                tracing::warn!(
                    %database, rows = rows.len(), row = rows[0], why = result.why_ignored(), left_out,
                    "rows of the outbox table had no effect: hourhand outbox list --state ignored shows them"
                );
            }
        }
        Ok(counts)
    }

    /// By how much the store's clock is ahead of the database's, at most, if that has just shown this time.
    fn offset_ms(&self, database_ms: u64) -> i64 {
        self.link.now_ms().unwrap_or_default().cast_signed() - database_ms.cast_signed() + 2
    }

    /// Deletes a page of old rows. True if there may be more.
    async fn delete_old(&self) -> Result<bool, hourhand_sql::Error> {
        let Some(mut drain) = self.table.drain().await? else {
            return Ok(false);
        };
        let has_more = drain.delete_old(self.rules.keep).await?;
        drain.end().await.map(|()| has_more)
    }
}
