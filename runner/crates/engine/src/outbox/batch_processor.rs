//! One turn at a table, during which a runner holds the table's lock: it reads a batch, sends it,
//! moves the store's mark, and marks the rows.

use std::collections::{BTreeMap, HashSet};

use hourhand_core::aliases::KindAliases;
use hourhand_core::clock::monotonic;
use hourhand_core::names::Name;
use hourhand_core::outbox::OutboxRowResult;
use hourhand_core::throttled::LogThrottle;
use hourhand_core::troubles::RunnerProblemKind;
use hourhand_sql::outbox::{LockedOutboxTable, OutboxRow, OutboxSettings};
use hourhand_store::records::aliases::KindAliasCache;
use hourhand_store::{ApplyOutboxRows, Retention, StoreError};
use hourhand_telemetry::metrics::DrainedOutboxRowCounts;

use super::OutboxDrainError;
use super::batch::OutboxBatchReader;
use super::clocks::{DatabaseTimestamp, DatabaseToStoreClockOffset, StoreTimestamp};
use super::mark::{LastSentOutboxBatchMarker, SentOutboxBatchTimes, SuspectedDataLoss};
use super::plan::{OutboxPlanContext, OutboxRowOutcome, OutboxRowOutcomes, plan_batch};
use super::request::{OutboxRowTimestamps, ParsedOutboxRow};
use super::send::OutboxRowSender;

/// What a drainer keeps between its turns at one table.
pub(super) struct OutboxBatchProcessor {
    pub(super) database: Name,
    pub(super) outbox_settings: OutboxSettings,
    pub(super) reader: OutboxBatchReader,
    retention: Retention,
    aliases: KindAliasCache,
    /// For each of [`OutboxRowResult::IGNORED`], so that frequent cancels without a job hide no lost enqueue.
    ignored_log_throttles: [LogThrottle; 3],
}

#[derive(Default)]
pub(super) struct OutboxBatchSummary {
    pub(super) counts: DrainedOutboxRowCounts,
    /// Whether more rows wait.
    pub(super) has_more: bool,
}

pub(super) type StoreClockFn<'a> = &'a (dyn Fn() -> StoreTimestamp + Sync);

impl OutboxBatchProcessor {
    pub(super) fn new(
        database: Name,
        outbox_settings: OutboxSettings,
        retention: Retention,
    ) -> Self {
        Self {
            database,
            outbox_settings,
            reader: OutboxBatchReader::default(),
            retention,
            aliases: KindAliasCache::default(),
            ignored_log_throttles: std::array::from_fn(|_| LogThrottle::new()),
        }
    }

    /// Sends a batch. If the store has lost rows, it lets those wait again instead, so that they go first.
    pub(super) async fn send_batch(
        &mut self,
        store: &dyn ApplyOutboxRows,
        store_now: StoreClockFn<'_>,
        locked_table: &mut LockedOutboxTable,
        suspicion: SuspectedDataLoss,
    ) -> Result<OutboxBatchSummary, OutboxDrainError> {
        let began_at = DatabaseTimestamp::turn_began(locked_table);
        let first_offset = DatabaseToStoreClockOffset::measure(store_now(), began_at);

        let mark = LastSentOutboxBatchMarker::read(store, &self.database).await?;
        let intact_until = mark.intact_until(suspicion);
        if let Some(summary) = self.rewind_lost_rows(locked_table, intact_until).await? {
            return Ok(summary);
        }

        let (rows, has_more) = self.reader.read_batch(locked_table).await?;
        let oldest_insert = rows.iter().map(DatabaseTimestamp::row_inserted).min();
        let (Some(oldest_insert), Some(last)) = (oldest_insert, rows.last()) else {
            return Ok(OutboxBatchSummary::default());
        };

        let store_time = store_now();
        let database_time = DatabaseTimestamp::row_read(last) + last.read_at.elapsed();
        let second_offset = DatabaseToStoreClockOffset::measure(store_time, database_time);
        let offset = mark.smoothed_offset(first_offset.min(second_offset), oldest_insert);

        let aliases = self.aliases.get(store).await?;
        let mut parsed = self.parse_rows(&rows, &mark, offset, &aliases);
        let sender = self.sender(store);
        let context = sender
            .read_plan_context(&parsed.requests, store_now(), mark.last_loss(suspicion))
            .await?;
        let sent = sender.send(locked_table, &parsed.requests, &context).await;
        if let Err(OutboxDrainError::Store(StoreError::Full(_))) = sent {
            self.send_later_cancels(&sender, locked_table, &rows, &mark, offset, &context)
                .await?;
        }
        parsed.outcomes.extend(sent?);

        // The store backdates a job by its age, so the time of a job that is made again includes the delay of the call.
        let lost_at = if context.has_lost_rows {
            store_now()
        } else {
            context.lost_at
        };

        locked_table.confirm_lock().await?;
        let batch = SentOutboxBatchTimes {
            began_at,
            offset,
            last_row: last.seq,
            newest_insert: parsed.newest_insert,
            lost_at,
        };
        let sent_at = mark.advance(store, batch).await;
        // A full store takes a batch that has only cancels, but not the mark.
        if let Err(StoreError::Full(_)) = sent_at {
            self.send_later_cancels(&sender, locked_table, &rows, &mark, offset, &context)
                .await?;
        }
        let counts = self
            .mark_rows(locked_table, &rows, &parsed, sent_at?)
            .await?;
        Ok(OutboxBatchSummary { counts, has_more })
    }

    fn sender<'a>(&'a self, store: &'a dyn ApplyOutboxRows) -> OutboxRowSender<'a> {
        OutboxRowSender {
            store,
            database: &self.database,
            outbox_settings: &self.outbox_settings,
            retention: self.retention,
        }
    }

    /// A full store refuses the `batch` until its jobs have made room. So it gets the urgent rows behind that batch now.
    async fn send_later_cancels(
        &self,
        sender: &OutboxRowSender<'_>,
        locked_table: &mut LockedOutboxTable,
        batch: &[OutboxRow],
        mark: &LastSentOutboxBatchMarker,
        offset: DatabaseToStoreClockOffset,
        batch_context: &OutboxPlanContext<'_>,
    ) -> Result<(), OutboxDrainError> {
        let in_batch: HashSet<i64> = batch.iter().map(|row| row.seq).collect();
        let aliases = self.aliases.last_read();
        let mut cursor = -i64::MAX;

        loop {
            let mut rows = locked_table.waiting_changes_after(cursor).await?;
            let Some(last) = rows.last() else {
                return Ok(());
            };
            cursor = last.seq;
            rows.retain(|row| !in_batch.contains(&row.seq));

            let requests = self.parse_rows(&rows, mark, offset, &aliases).requests;
            let context = sender
                .read_plan_context(&requests, batch_context.now, batch_context.lost_at)
                .await?;
            let commands = plan_batch(&requests, &context).commands;
            sender.send_urgent(locked_table, commands, &context).await?;
        }
    }

    /// Sets the rows sent after `intact_until` back to waiting. `None` if there are none.
    async fn rewind_lost_rows(
        &self,
        locked_table: &mut LockedOutboxTable,
        intact_until: DatabaseTimestamp,
    ) -> Result<Option<OutboxBatchSummary>, OutboxDrainError> {
        let resent = locked_table.rewind(intact_until.as_ms()).await?;
        if resent == 0 {
            return Ok(None);
        }

        let database = self.database.as_str();
        tracing::warn!(
            database,
            rows = resent,
            "the store may have lost rows of the outbox table: sending them again"
        );
        RunnerProblemKind::SharedOutbox
            .recur(database, "this store keeps missing rows that were sent");

        Ok(Some(OutboxBatchSummary {
            counts: DrainedOutboxRowCounts {
                resent,
                ..DrainedOutboxRowCounts::default()
            },
            has_more: true,
        }))
    }

    /// Turns rows into requests with times on the store's clock, and refuses the invalid rows.
    fn parse_rows(
        &self,
        rows: &[OutboxRow],
        mark: &LastSentOutboxBatchMarker,
        offset: DatabaseToStoreClockOffset,
        aliases: &KindAliases,
    ) -> ParsedOutboxBatch {
        let mut parsed = ParsedOutboxBatch::default();
        for row in rows {
            let inserted_at = DatabaseTimestamp::row_inserted(row);
            let read_at = DatabaseTimestamp::row_read(row);
            let earliest_insert = mark.earliest_insert(row.seq).min(read_at);
            parsed.newest_insert = parsed.newest_insert.max(inserted_at).max(earliest_insert);

            let times = OutboxRowTimestamps {
                inserted_at: inserted_at.to_store_time(offset),
                ordered_at: parsed.newest_insert.to_store_time(offset),
            };
            match ParsedOutboxRow::parse(row, times, &self.database, &self.outbox_settings, aliases)
            {
                Ok(request) => parsed.requests.push(request),
                Err(reason) => _ = parsed.outcomes.insert(row.seq, Err(reason)),
            }
        }
        parsed
    }

    /// Writes, counts and logs what became of the rows. Those that were sent before also get the new time: after a loss of data,
    /// they must be sent again with the rows that they follow.
    async fn mark_rows(
        &mut self,
        locked_table: &mut LockedOutboxTable,
        rows: &[OutboxRow],
        parsed: &ParsedOutboxBatch,
        sent_at: DatabaseTimestamp,
    ) -> Result<DrainedOutboxRowCounts, OutboxDrainError> {
        let dependent = parsed
            .requests
            .iter()
            .filter(|request| request.depends_on_holder());
        let needs_result: HashSet<i64> = dependent.map(|request| request.row.seq).collect();

        let mut counts = DrainedOutboxRowCounts::default();
        let mut refused = Vec::new();
        let mut sent: BTreeMap<SentOutboxRowUpdate, Vec<i64>> = BTreeMap::new();
        for row in rows {
            match &parsed.outcomes[&row.seq] {
                Err(reason) if row.is_waiting => refused.push((row.seq, reason)),
                outcome => {
                    let update = SentOutboxRowUpdate {
                        result: result_to_write(row, outcome),
                        needs_result: needs_result.contains(&row.seq),
                    };
                    sent.entry(update).or_default().push(row.seq);
                    counts.sent += u64::from(row.is_waiting);
                }
            }
        }

        for (row, reason) in &refused {
            locked_table.mark_refused(*row, reason).await?;
        }
        for (update, seqs) in &sent {
            locked_table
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
        sent: &BTreeMap<SentOutboxRowUpdate, Vec<i64>>,
        counts: &mut DrainedOutboxRowCounts,
    ) {
        for (index, result) in OutboxRowResult::IGNORED.into_iter().enumerate() {
            let with_result = sent
                .iter()
                .filter(|(update, _)| update.result == Some(result));
            let rows: Vec<i64> = with_result.flat_map(|(_, rows)| rows).copied().collect();
            counts.ignored[index] = rows.len() as u64;

            if let Some(row) = rows.iter().min()
                && let Some(left_out) = self.ignored_log_throttles[index].admit(monotonic())
            {
                tracing::warn!(
                    database = %self.database,
                    rows = rows.len(),
                    row,
                    why = result.ignored_reason(),
                    left_out,
                    "rows of the outbox table had no effect: hourhand outbox list --state ignored shows them"
                );
            }
        }
    }
}

/// The values to write into a sent row. Rows with equal values are updated together.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct SentOutboxRowUpdate {
    /// `None` keeps the row's result.
    result: Option<OutboxRowResult>,
    /// Whether a resend of the row would need its first result.
    needs_result: bool,
}

#[derive(Default)]
struct ParsedOutboxBatch {
    requests: Vec<ParsedOutboxRow>,
    /// At first only those of the invalid rows.
    outcomes: OutboxRowOutcomes,
    newest_insert: DatabaseTimestamp,
}

/// The result to write into a sent row. It keeps its first result, unless it has an effect only now.
fn result_to_write(row: &OutboxRow, outcome: &OutboxRowOutcome) -> Option<OutboxRowResult> {
    let result = *outcome.as_ref().ok()?;
    let had_no_effect = row.result.is_some_and(|first| !first.has_effect());
    let has_effect_only_now = had_no_effect && result.has_effect();

    (!row.was_sent || has_effect_only_now).then_some(result)
}
