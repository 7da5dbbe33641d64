//! Drains the outbox tables of the application's databases into the store.
//!
//! Each runner looks at a table some times a second. If rows wait and no other runner has a turn, it reads a batch, sends it,
//! moves the store's [`mark`], and marks the rows. After a crash between these steps the batch is sent again, which [`send`]
//! makes harmless.

mod later;
mod mark;
mod request;
mod send;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use hourhand_admin::config::RunSettings;
use hourhand_admin::fleet::outbox_report::Culprit;
use hourhand_admin::observe::metrics::{OutboxWatch, RowCounts};
use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_core::names::Name;
use hourhand_sql::Settings;
use hourhand_sql::outbox::{Drain, Outbox, Row, State, Table};
use hourhand_store::{Retention, StoreError};
use hourhand_util::loop_monitor::MonitoredLoop;
use tokio::sync::watch;

use self::later::{Backlog, Reader};
use self::mark::{LossWatch, Mark};
use self::request::{ROW_BYTES_MAX, Request};
use self::send::Sender;
use crate::liveness::heartbeat::Heartbeat;
use crate::liveness::store_health::RetryDelay;
use crate::liveness::store_link::StoreLink;
use crate::shared::shutdown::Shutdown;

/// With the counts and the deletions, an idle runner stays below ten reads a second. A notification would be quicker, but
/// PostgreSQL commits transactions with one only in turn.
const LOOK_EVERY: Duration = Duration::from_millis(112);
/// A migration can spoil the table without causing an error.
const CHECK_EVERY: Duration = Duration::from_secs(60);
const COUNT_EVERY: Duration = Duration::from_secs(3);
const DELETE_AT_LEAST_EVERY: Duration = Duration::from_secs(30);
/// How long the first claim of a runner waits for the rows from before its start.
const CATCH_UP_FOR: Duration = Duration::from_secs(3);
/// The rows of a batch, and the bytes after which it takes no further row.
const BATCH_ROWS: usize = 1_000;
const BATCH_BYTES: usize = 8 << 20;

/// Why a batch was not finished.
#[derive(Debug, thiserror::Error)]
enum Stop {
    #[error(transparent)]
    Database(#[from] hourhand_sql::Error),
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// Drains one table.
pub(crate) struct OutboxDrainer {
    table: Table,
    name: Name,
    rules: Outbox,
    link: Arc<StoreLink>,
    retention: Retention,
    /// Whether the store recognises a repeated id for as long as a row can be sent again.
    keeps_ids: bool,
    losses: LossWatch,
    watch: Arc<OutboxWatch>,
    /// False while the table is known to have no row that the store lacks.
    pub(crate) may_have_rows: Arc<AtomicBool>,
    /// Dropped once the rows from before the start are sent, or cannot be.
    starting: Option<watch::Sender<()>>,
    backlog: Backlog,
    check_at: Monotonic,
    count_at: Monotonic,
    delete_at: Monotonic,
}

impl OutboxDrainer {
    /// One for each database with the setting `outbox`.
    pub(crate) fn all(
        settings: &RunSettings,
        link: &Arc<StoreLink>,
        heartbeat: &Arc<Heartbeat>,
    ) -> Vec<Self> {
        let one = |database: &Arc<Settings>| {
            let (rules, name) = (database.outbox.clone()?, database.name.clone());
            Some(Self {
                table: Table::new(Arc::clone(database)),
                link: Arc::clone(link),
                retention: settings.retention.finished,
                keeps_ids: u128::from(settings.store.id_memory.age_ms) >= rules.keep.as_millis(),
                losses: LossWatch::new(Arc::clone(heartbeat), settings.store.url.is_cluster()),
                watch: link.metrics.outboxes.watch(&name),
                may_have_rows: Arc::new(AtomicBool::new(true)),
                starting: Some(watch::Sender::new(())),
                backlog: Backlog::default(),
                check_at: monotonic(),
                count_at: monotonic(),
                delete_at: monotonic(),
                name,
                rules,
            })
        };
        settings.operator.databases.values().filter_map(one).collect()
    }

    /// Resolves when the runner may begin to claim. Cancels may have waited while no runner ran, for jobs that are overdue by now.
    pub(crate) fn caught_up(all: &[Self]) -> impl Future<Output = ()> + use<> {
        let starting: Vec<_> =
            all.iter().flat_map(|drainer| &drainer.starting).map(watch::Sender::subscribe).collect();
        let until = monotonic() + CATCH_UP_FOR;
        async move {
            for mut starting in starting {
                drop(tokio::time::timeout_at(until.into(), starting.changed()).await);
            }
        }
    }

    /// Runs until the runner is over.
    pub(crate) async fn run(mut self, shutdown: Arc<Shutdown>, monitored: MonitoredLoop) {
        let (mut delay, mut logged) = (RetryDelay::default(), None);
        while !shutdown.is_over() {
            // It waits for a database or for the store, each with a timeout, and a restart would help neither.
            let _idle = monitored.idle();
            let round = if shutdown.is_begun() { Ok(false) } else { self.round().await };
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
                        (self.check_at, self.starting) = (monotonic(), None);
                    }
                    self.watch
                        .cannot_drain(if is_database { Culprit::Database } else { Culprit::Store }, &why);
                    if logged.as_ref() != Some(&why) {
                        tracing::warn!(database, why, "cannot drain the outbox table: its rows wait");
                    }
                    logged = Some(why);
                    LOOK_EVERY + delay.after_failure()
                }
            };
            tokio::time::sleep(pause).await;
        }
    }

    /// Looks at the table, and does what is due. True if there may be more to do at once.
    async fn round(&mut self) -> Result<bool, Stop> {
        let has_rows = self.look().await.inspect_err(|error| self.watch.cannot_look(error))?;
        self.losses.look(&self.link, &self.name).await;
        let has_work = has_rows || self.losses.is_in_doubt();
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
            self.starting.take_if(|_| !has_more);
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

    /// Whether a row waits.
    async fn look(&mut self) -> Result<bool, hourhand_sql::Error> {
        if monotonic() >= self.check_at {
            self.table.check().await?;
            self.check_at = monotonic() + CHECK_EVERY;
        }
        if monotonic() >= self.count_at {
            self.watch.has_refused(self.table.count(State::Refused).await?);
            self.count_at = monotonic() + COUNT_EVERY;
        }
        let oldest = self.table.oldest().await?;
        self.watch.looked(oldest);
        Ok(oldest.is_some())
    }

    /// Sends a batch. If the store has lost rows, it lets those wait again instead, so that they go first.
    /// Also returns whether more rows wait.
    async fn batch(&mut self, drain: &mut Drain) -> Result<(RowCounts, bool), Stop> {
        let (store, database) = (&*self.link.store, self.name.as_str());
        let mark = Mark::read(store, &self.name).await?;
        let resent = drain.rewind(self.losses.trusted(&mark)).await?;
        if resent > 0 {
            tracing::warn!(
                database,
                rows = resent,
                "the store may have lost rows of the outbox table: sending them again"
            );
            return Ok((RowCounts { resent, ..RowCounts::default() }, true));
        }
        let (rows, is_full) = read(drain).await?;
        let Some(oldest_ms) = rows.iter().map(Row::inserted_ms).min() else {
            return Ok((RowCounts::default(), false));
        };
        let offset_ms = mark.offset_ms(self.offset_ms(&rows[0]), oldest_ms);

        let (mut requests, mut refused) = (Vec::new(), Vec::new());
        for row in &rows {
            match Request::read(row, &self.name, &self.rules) {
                Ok(request) => requests.push(request),
                Err(why) => refused.push((row.seq, why)),
            }
        }
        let mut reader = Reader { drain, database: &self.name, rules: &self.rules };
        let mut later = reader.overtakers(&requests).await?;
        let overtakers: Vec<i64> = later.iter().map(|request| request.origin.seq).collect();
        match is_full {
            true => later.extend(self.backlog.deciding(&mut reader, &requests, offset_ms).await?),
            false => self.backlog = Backlog::default(),
        }
        requests.extend(later);
        requests.sort_by_key(|request| request.origin.seq);
        let (retention, keeps_ids) = (self.retention, self.keeps_ids);
        let sender =
            Sender { store, database: &self.name, rules: &self.rules, retention, keeps_ids, offset_ms };
        refused.extend(sender.send(drain, &requests).await?);
        // The later rows have batches of their own.
        refused.retain(|(seq, _)| rows.binary_search_by_key(seq, |row| row.seq).is_ok());

        drain.hold().await?;
        let newest_ms = rows.iter().map(Row::inserted_ms).fold(oldest_ms, u64::max);
        let sent_ms = mark.advance(store, drain.began_ms, offset_ms, newest_ms).await?;
        for (seq, why) in &refused {
            drain.refuse(*seq, why).await?;
        }
        let sent = rows.iter().map(|row| row.seq).filter(|seq| refused.iter().all(|(other, _)| other != seq));
        let sent: Vec<i64> = sent.collect();
        // After a loss of data, an overtaker must be sent again with the row that it follows.
        drain.mark_sent(&[&sent[..], &overtakers].concat(), sent_ms).await?;
        if let Some((row, why)) = refused.first() {
            let rows = refused.len();
            tracing::warn!(
                database,
                rows,
                row,
                why,
                "rows of the outbox table were refused: hourhand outbox list shows them"
            );
            self.count_at = monotonic();
        }
        Ok((RowCounts { sent: sent.len() as u64, refused: refused.len() as u64, resent: 0 }, is_full))
    }

    /// By how much the store's clock is ahead of the database's, at most.
    fn offset_ms(&self, row: &Row) -> i64 {
        let now_ms = self.link.now_ms().unwrap_or_default();
        now_ms.cast_signed() - (row.read_ms + row.read.elapsed().as_millis() as u64).cast_signed() + 2
    }

    /// Deletes a page of old rows. True if there may be more.
    async fn delete_old(&self) -> Result<bool, hourhand_sql::Error> {
        let Some(mut drain) = self.table.drain().await? else { return Ok(false) };
        let has_more = drain.delete_old(self.rules.keep).await?;
        drain.end().await.map(|()| has_more)
    }
}

/// The rows of the next batch, each with all of its job, and whether the batch is full.
async fn read(drain: &mut Drain) -> Result<(Vec<Row>, bool), hourhand_sql::Error> {
    let (mut rows, mut bytes) = (Vec::new(), 0);
    for mut row in drain.waiting(BATCH_ROWS).await? {
        drain.complete(&mut row, ROW_BYTES_MAX).await?;
        bytes += row.job.len();
        rows.push(row);
        if bytes > BATCH_BYTES {
            break;
        }
    }
    let is_full = rows.len() == BATCH_ROWS || bytes > BATCH_BYTES;
    Ok((rows, is_full))
}
