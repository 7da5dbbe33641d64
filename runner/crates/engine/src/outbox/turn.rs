//! One turn at a table: reads a batch, sends it, moves the store's mark, and marks the rows.

use std::collections::{BTreeMap, HashSet};

use hourhand_core::clock::monotonic;
use hourhand_core::names::Name;
use hourhand_core::outbox::RowResult;
use hourhand_core::throttled::Throttled;
use hourhand_core::troubles::Trouble;
use hourhand_sql::outbox::{Drain, Outbox, Row};
use hourhand_store::{OutboxRows, Retention};
use hourhand_telemetry::metrics::RowCounts;

use super::Stop;
use super::batch::Batches;
use super::mark::{Mark, SentBatch, Suspicion};
use super::plan::{Answer, Answers};
use super::request::{Request, RowTimes};
use super::send::Sender;

/// What a drainer keeps between its turns at one table.
pub(super) struct Turns {
    pub(super) database: Name,
    pub(super) rules: Outbox,
    pub(super) batches: Batches,
    retention: Retention,
    /// Whether sent rows that the store lacks belong to another store. Otherwise this store has lost them.
    stops_for_other_store: bool,
    /// For each of [`RowResult::IGNORED`], so that frequent cancels without a job hide no lost enqueue.
    ignored_logged: [Throttled; 3],
}

/// What a turn has done.
#[derive(Default)]
pub(super) struct TurnEnd {
    pub(super) counts: RowCounts,
    /// Whether more rows wait.
    pub(super) has_more: bool,
}

/// Reads the store's clock, in milliseconds since 1970.
pub(super) type StoreTime<'a> = &'a (dyn Fn() -> u64 + Sync);

impl Turns {
    pub(super) fn new(
        database: Name,
        rules: Outbox,
        retention: Retention,
        stops_for_other_store: bool,
    ) -> Self {
        Self {
            database,
            rules,
            batches: Batches::default(),
            retention,
            stops_for_other_store,
            ignored_logged: std::array::from_fn(|_| Throttled::new()),
        }
    }

    /// Sends a batch. If the store has lost rows, it lets those wait again instead, so that they go first.
    pub(super) async fn send_batch(
        &mut self,
        store: &dyn OutboxRows,
        now_ms: StoreTime<'_>,
        drain: &mut Drain,
        suspicion: Suspicion,
    ) -> Result<TurnEnd, Stop> {
        let first_offset_ms = offset_ms(now_ms(), drain.began_ms);
        let mark = Mark::read(store, &self.database).await?;
        if let Some(end) = self
            .resend_lost_rows(drain, mark.trusted_ms(suspicion))
            .await?
        {
            return Ok(end);
        }

        let (rows, has_more) = self.batches.next(drain).await?;
        let oldest_ms = rows.iter().map(Row::inserted_ms).min();
        let (Some(oldest_ms), Some(last)) = (oldest_ms, rows.last()) else {
            return Ok(TurnEnd::default());
        };
        let last_offset_ms = offset_ms(
            now_ms(),
            last.read_ms + last.read.elapsed().as_millis() as u64,
        );
        let offset_ms = mark.offset_ms(first_offset_ms.min(last_offset_ms), oldest_ms);

        let mut read = self.read_rows(&rows, &mark, offset_ms);
        let sender = Sender {
            store,
            database: &self.database,
            rules: &self.rules,
            retention: self.retention,
        };
        let known = sender
            .read(&read.requests, now_ms(), mark.lost_ms(suspicion))
            .await?;
        let answers = sender.send(drain, &read.requests, &known).await?;
        read.answers.extend(answers);

        // The store backdates a job by its age, so the time of a job that is made again includes the delay of the call.
        let lost_ms = if known.has_lost_rows {
            now_ms()
        } else {
            known.lost_ms
        };

        drain.hold().await?;
        let batch = SentBatch {
            began_ms: drain.began_ms,
            offset_ms,
            last_row: last.seq,
            newest_ms: read.newest_ms,
            lost_ms,
        };
        let sent_ms = mark.advance(store, batch).await?;
        let counts = self.mark_rows(drain, &rows, &read, sent_ms).await?;
        Ok(TurnEnd { counts, has_more })
    }

    /// `None` if no row was sent after the trusted time.
    async fn resend_lost_rows(
        &self,
        drain: &mut Drain,
        trusted_ms: u64,
    ) -> Result<Option<TurnEnd>, Stop> {
        if self.stops_for_other_store && drain.has_sent_after(trusted_ms).await? {
            return Err(Stop::OtherStore);
        }
        let resent = drain.rewind(trusted_ms).await?;
        if resent == 0 {
            return Ok(None);
        }

        let database = self.database.as_str();
        tracing::warn!(
            database,
            rows = resent,
            "the store may have lost rows of the outbox table: sending them again"
        );
        Trouble::SharedOutbox.recur(database, "this store keeps missing rows that were sent");
        Ok(Some(TurnEnd {
            counts: RowCounts {
                resent,
                ..RowCounts::default()
            },
            has_more: true,
        }))
    }

    /// `offset_ms` turns a time of the database into one of the store.
    fn read_rows(&self, rows: &[Row], mark: &Mark, offset_ms: i64) -> ReadRows {
        let mut read = ReadRows::default();
        for row in rows {
            let earliest_ms = mark.earliest_ms(row.seq).min(row.read_ms);
            read.newest_ms = read.newest_ms.max(row.inserted_ms()).max(earliest_ms);

            let times = RowTimes {
                inserted_ms: row.inserted_ms().saturating_add_signed(offset_ms),
                ordered_ms: read.newest_ms.saturating_add_signed(offset_ms),
            };
            match Request::read(row, times, &self.database, &self.rules) {
                Ok(request) => read.requests.push(request),
                Err(why) => _ = read.answers.insert(row.seq, Err(why)),
            }
        }
        read
    }

    /// Writes, counts and logs what became of the rows. Those that were sent before also get the new time: after a loss of data,
    /// they must be sent again with the rows that they follow.
    async fn mark_rows(
        &mut self,
        drain: &mut Drain,
        rows: &[Row],
        read: &ReadRows,
        sent_ms: u64,
    ) -> Result<RowCounts, Stop> {
        let dependent = read
            .requests
            .iter()
            .filter(|request| request.depends_on_holder());
        let needs_result: HashSet<i64> = dependent.map(|request| request.row.seq).collect();

        let mut counts = RowCounts::default();
        let mut refused = Vec::new();
        let mut sent: BTreeMap<_, Vec<i64>> = BTreeMap::new();
        for row in rows {
            match &read.answers[&row.seq] {
                Err(why) if row.is_waiting => refused.push((row.seq, why)),
                answer => {
                    let mark = (new_result(row, answer), needs_result.contains(&row.seq));
                    sent.entry(mark).or_default().push(row.seq);
                    counts.sent += u64::from(row.is_waiting);
                }
            }
        }

        for (row, why) in &refused {
            drain.refuse(*row, why).await?;
        }
        for ((result, needs_result), rows) in &sent {
            drain
                .mark_sent(rows, sent_ms, *result, *needs_result)
                .await?;
        }

        counts.refused = refused.len() as u64;
        if let Some((row, why)) = refused.first() {
            tracing::warn!(
                database = self.database.as_str(),
                rows = counts.refused,
                row,
                why,
                "rows of the outbox table were refused: hourhand outbox list shows them"
            );
        }
        for (index, result) in RowResult::IGNORED.into_iter().enumerate() {
            let with_result = sent.iter().filter(|((other, _), _)| *other == Some(result));
            let rows: Vec<i64> = with_result.flat_map(|(_, rows)| rows).copied().collect();
            counts.ignored[index] = rows.len() as u64;

            if let Some(row) = rows.iter().min()
                && let Some(left_out) = self.ignored_logged[index].admit(monotonic())
            {
                tracing::warn!(
                    database = %self.database, rows = rows.len(), row, why = result.why_ignored(), left_out,
                    "rows of the outbox table had no effect: hourhand outbox list --state ignored shows them"
                );
            }
        }
        Ok(counts)
    }
}

/// The rows of a batch, once they are read.
#[derive(Default)]
struct ReadRows {
    requests: Vec<Request>,
    /// At first only those of the invalid rows.
    answers: Answers,
    /// When the newest row was inserted, on the database's clock.
    newest_ms: u64,
}

/// The result to write into a sent row. It keeps its first result, unless it has an effect only now.
fn new_result(row: &Row, answer: &Answer) -> Option<RowResult> {
    let result = *answer.as_ref().ok()?;
    let had_no_effect = row.result.is_some_and(|first| !first.has_effect());

    (!row.was_sent || had_no_effect && result.has_effect()).then_some(result)
}

/// By how much the store's clock is ahead of the database's, at most, if both have just shown these times.
fn offset_ms(store_ms: u64, database_ms: u64) -> i64 {
    store_ms.cast_signed() - database_ms.cast_signed() + 2
}
