//! One turn at a table, during which a runner holds the table's lock: it reads a batch, sends it,
//! moves the store's mark, and marks the rows.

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
use super::clocks::{ClockOffset, DatabaseTimestamp, StoreTimestamp};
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

#[derive(Default)]
pub(super) struct TurnEnd {
    pub(super) counts: RowCounts,
    /// Whether more rows wait.
    pub(super) has_more: bool,
}

pub(super) type StoreTime<'a> = &'a (dyn Fn() -> StoreTimestamp + Sync);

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
        store_now: StoreTime<'_>,
        drain: &mut Drain,
        suspicion: Suspicion,
    ) -> Result<TurnEnd, Stop> {
        let began_at = DatabaseTimestamp::turn_began(drain);
        let first_offset = ClockOffset::measure(store_now(), began_at);

        let mark = Mark::read(store, &self.database).await?;
        let intact_until = mark.intact_until(suspicion);
        if let Some(summary) = self.resend_lost_rows(drain, intact_until).await? {
            return Ok(summary);
        }

        let (rows, has_more) = self.batches.next(drain).await?;
        let oldest_insert = rows.iter().map(DatabaseTimestamp::row_inserted).min();
        let (Some(oldest_insert), Some(last)) = (oldest_insert, rows.last()) else {
            return Ok(TurnEnd::default());
        };

        let store_time = store_now();
        let database_time = DatabaseTimestamp::row_read(last) + last.read.elapsed();
        let second_offset = ClockOffset::measure(store_time, database_time);
        let offset = mark.smoothed_offset(first_offset.min(second_offset), oldest_insert);

        let mut parsed = self.read_rows(&rows, &mark, offset);
        let sender = Sender {
            store,
            database: &self.database,
            rules: &self.rules,
            retention: self.retention,
        };
        let context = sender
            .read(&parsed.requests, store_now(), mark.last_loss(suspicion))
            .await?;
        let answers = sender.send(drain, &parsed.requests, &context).await?;
        parsed.answers.extend(answers);

        // The store backdates a job by its age, so the time of a job that is made again includes the delay of the call.
        let lost_at = if context.has_lost_rows {
            store_now()
        } else {
            context.lost_at
        };

        drain.hold().await?;
        let batch = SentBatch {
            began_at,
            offset,
            last_row: last.seq,
            newest_insert: parsed.newest_insert,
            lost_at,
        };
        let sent_at = mark.advance(store, batch).await?;
        let counts = self.mark_rows(drain, &rows, &parsed, sent_at).await?;
        Ok(TurnEnd { counts, has_more })
    }

    /// Sets the rows sent after `intact_until` back to waiting. `None` if there are none.
    async fn resend_lost_rows(
        &self,
        drain: &mut Drain,
        intact_until: DatabaseTimestamp,
    ) -> Result<Option<TurnEnd>, Stop> {
        if self.stops_for_other_store && drain.has_sent_after(intact_until.as_ms()).await? {
            return Err(Stop::OtherStore);
        }

        let resent = drain.rewind(intact_until.as_ms()).await?;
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

    /// Turns rows into requests with times on the store's clock, and refuses the invalid rows.
    fn read_rows(&self, rows: &[Row], mark: &Mark, offset: ClockOffset) -> ReadRows {
        let mut parsed = ReadRows::default();
        for row in rows {
            let inserted_at = DatabaseTimestamp::row_inserted(row);
            let read_at = DatabaseTimestamp::row_read(row);
            let earliest_insert = mark.earliest_insert(row.seq).min(read_at);
            parsed.newest_insert = parsed.newest_insert.max(inserted_at).max(earliest_insert);

            let times = RowTimes {
                inserted_at: inserted_at.to_store_time(offset),
                ordered_at: parsed.newest_insert.to_store_time(offset),
            };
            match Request::read(row, times, &self.database, &self.rules) {
                Ok(request) => parsed.requests.push(request),
                Err(reason) => _ = parsed.answers.insert(row.seq, Err(reason)),
            }
        }
        parsed
    }

    /// Writes, counts and logs what became of the rows. Those that were sent before also get the new time: after a loss of data,
    /// they must be sent again with the rows that they follow.
    async fn mark_rows(
        &mut self,
        drain: &mut Drain,
        rows: &[Row],
        parsed: &ReadRows,
        sent_at: DatabaseTimestamp,
    ) -> Result<RowCounts, Stop> {
        let dependent = parsed
            .requests
            .iter()
            .filter(|request| request.depends_on_holder());
        let needs_result: HashSet<i64> = dependent.map(|request| request.row.seq).collect();

        let mut counts = RowCounts::default();
        let mut refused = Vec::new();
        let mut sent: BTreeMap<SentRowUpdate, Vec<i64>> = BTreeMap::new();
        for row in rows {
            match &parsed.answers[&row.seq] {
                Err(reason) if row.is_waiting => refused.push((row.seq, reason)),
                answer => {
                    let update = SentRowUpdate {
                        result: new_result(row, answer),
                        needs_result: needs_result.contains(&row.seq),
                    };
                    sent.entry(update).or_default().push(row.seq);
                    counts.sent += u64::from(row.is_waiting);
                }
            }
        }

        for (row, reason) in &refused {
            drain.refuse(*row, reason).await?;
        }
        for (update, seqs) in &sent {
            drain
                .mark_sent(seqs, sent_at.as_ms(), update.result, update.needs_result)
                .await?;
        }

        counts.refused = refused.len() as u64;
        if let Some((row, reason)) = refused.first() {
            tracing::warn!(
                database = self.database.as_str(),
                rows = counts.refused,
                row,
                why = reason,
                "rows of the outbox table were refused: hourhand outbox list shows them"
            );
        }
        self.count_and_log_ignored(&sent, &mut counts);
        Ok(counts)
    }

    /// Counts the sent rows that had no effect, and logs a throttled warning for each cause.
    fn count_and_log_ignored(
        &mut self,
        sent: &BTreeMap<SentRowUpdate, Vec<i64>>,
        counts: &mut RowCounts,
    ) {
        for (index, result) in RowResult::IGNORED.into_iter().enumerate() {
            let with_result = sent
                .iter()
                .filter(|(update, _)| update.result == Some(result));
            let rows: Vec<i64> = with_result.flat_map(|(_, rows)| rows).copied().collect();
            counts.ignored[index] = rows.len() as u64;

            if let Some(row) = rows.iter().min()
                && let Some(left_out) = self.ignored_logged[index].admit(monotonic())
            {
                tracing::warn!(
                    database = %self.database,
                    rows = rows.len(),
                    row,
                    why = result.why_ignored(),
                    left_out,
                    "rows of the outbox table had no effect: hourhand outbox list --state ignored shows them"
                );
            }
        }
    }
}

/// The values to write into a sent row. Rows with equal values are updated together.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct SentRowUpdate {
    /// `None` keeps the row's result.
    result: Option<RowResult>,
    /// Whether a resend of the row would need its first result.
    needs_result: bool,
}

#[derive(Default)]
struct ReadRows {
    requests: Vec<Request>,
    /// At first only those of the invalid rows.
    answers: Answers,
    newest_insert: DatabaseTimestamp,
}

/// The result to write into a sent row. It keeps its first result, unless it has an effect only now.
fn new_result(row: &Row, answer: &Answer) -> Option<RowResult> {
    let result = *answer.as_ref().ok()?;
    let had_no_effect = row.result.is_some_and(|first| !first.has_effect());
    let has_effect_only_now = had_no_effect && result.has_effect();

    (!row.was_sent || has_effect_only_now).then_some(result)
}
