//! Settling: writes the outcomes of claimed jobs.
//!
//! A settlement is valid only with the lease's own session and token (rule 2). Repeating a settlement returns the same answer.

use std::collections::HashMap;

use async_trait::async_trait;
use hourhand_core::job::{DELAY_MS_MAX, JobMarks, JobState, Mark};
use hourhand_core::outcome::Outcome;
use hourhand_store::checks::check_settlements;
use hourhand_store::history::event_text;
use hourhand_store::operate::change::CANCELLED_AT_HAND_OVER;
use hourhand_store::work::skipped_children;
use hourhand_store::{JobRef, SettleJobs, SettleReply, Settlement, StoreError};

use super::commit::{EffectsCommitOutcome, commit_effects};
use super::enqueue::EnqueuedChildren;
use super::logs::start_log_series;
use crate::SqliteStore;
use crate::file::database::NeedsFsync;
use crate::file::tx::{LaneAndQueueIds, Tx};
use crate::operate::ids::{find_record, id_retention_for};
use crate::tables::finish::{JobAndIdRetention, JobFinisher};
use crate::tables::lane_heads::WaitingJobInserter;
use crate::tables::rates::refund_rates;
use crate::tables::rows::{JobHistoryRow, JobRow, LeaseRow};

#[async_trait]
impl SettleJobs for SqliteStore {
    async fn settle(&self, settlements: &[Settlement]) -> Result<Vec<SettleReply>, StoreError> {
        if settlements.is_empty() {
            return Ok(Vec::new());
        }
        check_settlements(settlements)?;

        let settlements = settlements.to_vec();
        self.database
            .write(NeedsFsync::Yes, move |tx| settle_all(tx, &settlements))
            .await
    }
}

/// The validity of a settlement, determined before any is written.
enum SettlementValidity {
    /// Its lease is held.
    Valid(LeaseRow, LaneAndQueueIds),
    /// An earlier call settled this lease, with this answer.
    AlreadySettled(SettleReply),
    /// The settlement with this index in the same call has the same lease.
    DuplicateOf(usize),
    Stale,
}

/// The wait doubles for this many conflicts after the first: see [`conflict_wait_ms`].
const CONFLICT_DOUBLINGS_MAX: u64 = 10;
/// Half of the wait after the second conflict in a row, in milliseconds.
const CONFLICT_BASE_WAIT_MS: u64 = 10;
/// A prime that spreads consecutive lease tokens over the range of the jitter.
const JITTER_MULTIPLIER: u64 = 7_919;

fn settle_all(tx: &Tx<'_>, settlements: &[Settlement]) -> Result<Vec<SettleReply>, StoreError> {
    let validities = check_all_validities(tx, settlements)?;

    let mut writer = SettlementWriter {
        tx,
        inserter: WaitingJobInserter::default(),
        finisher: JobFinisher::default(),
        counts_by_queue: HashMap::new(),
    };
    let mut replies: Vec<SettleReply> = Vec::with_capacity(validities.len());
    let mut stale = 0;
    for (settlement, validity) in settlements.iter().zip(validities) {
        let reply = match validity {
            SettlementValidity::Valid(lease, lane) => writer.settle(settlement, &lease, lane)?,
            SettlementValidity::AlreadySettled(reply) => reply,
            // A conflict is only possible with effects.
            SettlementValidity::DuplicateOf(first) => {
                match (replies[first], settlement.commits()) {
                    (SettleReply::Conflict, None) => SettleReply::Stale,
                    (reply, _) => reply,
                }
            }
            SettlementValidity::Stale => SettleReply::Stale,
        };
        if reply == SettleReply::Stale {
            stale += 1;
        }
        replies.push(reply);
    }

    if stale > 0 {
        tx.exec(
            "UPDATE namespaces SET stale = stale + ?2 WHERE ns = ?1",
            (tx.ns, stale),
        )?;
    }
    writer.end()?;
    Ok(replies)
}

/// The validity of each settlement, including whether it repeats an earlier one in the list.
fn check_all_validities(
    tx: &Tx<'_>,
    settlements: &[Settlement],
) -> Result<Vec<SettlementValidity>, StoreError> {
    let mut valid_index_by_record: HashMap<u64, usize> = HashMap::new();
    let mut validities = Vec::with_capacity(settlements.len());

    for (index, settlement) in settlements.iter().enumerate() {
        let validity = match valid_index_by_record.get(&settlement.lease.record) {
            Some(&first) if settlements[first].lease == settlement.lease => {
                SettlementValidity::DuplicateOf(first)
            }
            _ => check_validity(tx, index, settlement)?,
        };
        if matches!(validity, SettlementValidity::Valid(..)) {
            valid_index_by_record.insert(settlement.lease.record, index);
        }
        validities.push(validity);
    }
    Ok(validities)
}

/// Compares a settlement's lease with the job's current lease, and then with its last settled one.
fn check_validity(
    tx: &Tx<'_>,
    index: usize,
    settlement: &Settlement,
) -> Result<SettlementValidity, StoreError> {
    let lease = &settlement.lease;
    if let Some(found) = LeaseRow::load_matching(tx, lease)? {
        return match tx.find_lane(&settlement.lane)? {
            Some(lane) if lane.lane == found.lane => Ok(SettlementValidity::Valid(found, lane)),
            _ => Err(StoreError::Invalid(format!(
                "settlement {index} of another lane than its job has"
            ))),
        };
    }

    let settled = tx.row(
        "SELECT session, token, marks FROM past WHERE record = ?1",
        [lease.record],
        |row| {
            Ok((
                row.get::<_, Option<String>>(0)?,
                row.get::<_, Option<u64>>(1)?,
                JobMarks::parse(row.get_ref(2)?.as_str()?),
            ))
        },
    )?;
    let Some((Some(session), Some(token), marks)) = settled else {
        return Ok(SettlementValidity::Stale);
    };
    if token != lease.token || session != *lease.session.0 {
        return Ok(SettlementValidity::Stale);
    }
    if !marks.has(Mark::Conflicts) {
        return Ok(SettlementValidity::AlreadySettled(SettleReply::Done));
    }

    if settlement.commits().is_some() {
        return Ok(SettlementValidity::AlreadySettled(SettleReply::Conflict));
    }
    Ok(SettlementValidity::Stale)
}

/// Writes the valid settlements of one call.
struct SettlementWriter<'a> {
    tx: &'a Tx<'a>,
    inserter: WaitingJobInserter,
    finisher: JobFinisher,
    counts_by_queue: HashMap<i64, CompletedAndFailedCounts>,
}

#[derive(Default)]
struct CompletedAndFailedCounts {
    completed: u64,
    failed: u64,
}

impl SettlementWriter<'_> {
    /// Commits a settlement's effects, deletes its lease, and writes its outcome.
    fn settle(
        &mut self,
        settlement: &Settlement,
        lease: &LeaseRow,
        lane: LaneAndQueueIds,
    ) -> Result<SettleReply, StoreError> {
        let tx = self.tx;

        // Commit the effects before the job ends, because its record may be removed then.
        let mut conflict = None;
        let mut children = EnqueuedChildren::default();
        if let Some(effects) = settlement.commits() {
            match commit_effects(tx, settlement, effects)? {
                EffectsCommitOutcome::Conflict(_) if settlement.keeps_lease_on_conflict() => {
                    return Ok(SettleReply::Conflict);
                }
                EffectsCommitOutcome::Conflict(reason) => conflict = Some(reason),
                EffectsCommitOutcome::Done(enqueued) => children = enqueued,
            }
        }
        let skipped_note = skipped_children::text(&children.skipped);
        if !skipped_note.is_empty() {
            skipped_children::log(settlement, &skipped_note);
        }
        let reply = match conflict {
            Some(_) => SettleReply::Conflict,
            None => SettleReply::Done,
        };

        lease.delete(tx)?;
        if settlement.run.is_none() {
            refund_rates(tx, lease)?;
        }

        // If the job's record is lost, deleting the lease is all there is to do.
        if let Some(job) = JobRow::load_without_lease(tx, lease.record, lane)? {
            if let Some(hand_over) = &children.hand_over
                && job.is_cancel_requested(lease)
            {
                self.cancel_hand_over(hand_over, settlement)?;
            }
            self.write_outcome(settlement, lease, &job, conflict, &skipped_note)?;
        }
        Ok(reply)
    }

    /// Cancels the new job that has the id of a cancelled one, because a cancel means an id.
    fn cancel_hand_over(
        &mut self,
        hand_over: &JobRef,
        parent: &Settlement,
    ) -> Result<(), StoreError> {
        let tx = self.tx;
        let Some(record) = find_record(tx, hand_over)? else {
            return Ok(());
        };
        let Some(job) = JobRow::load(tx, record)? else {
            return Ok(());
        };

        job.waiting_row().delete(tx)?;
        let mut past = job.past_or_new();
        past.append_event(tx, "cancelled", CANCELLED_AT_HAND_OVER);
        past.marks.set(Mark::CancelledAtHandOver, true);

        let policy = JobAndIdRetention {
            retention: parent.retention,
            id_retention: id_retention_for(tx, record, parent.id_memory)?,
        };
        self.finisher
            .finish(tx, job.to_finish(), &mut past, JobState::Cancelled, policy)
    }

    fn count_outcome(&mut self, queue: i64, outcome: &Outcome) {
        let counts = self.counts_by_queue.entry(queue).or_default();
        match outcome {
            Outcome::Completed { .. } | Outcome::EventCompleted { .. } => counts.completed += 1,
            Outcome::Retry { .. } | Outcome::Dead { .. } => counts.failed += 1,
            _ => {}
        }
    }

    /// Adds the outcome to the job's history, and ends the job or returns it to its lane. After a
    /// `conflict`, the outcome is a release with that message.
    fn write_outcome(
        &mut self,
        settlement: &Settlement,
        lease: &LeaseRow,
        job: &JobRow,
        conflict: Option<String>,
        skipped_note: &str,
    ) -> Result<(), StoreError> {
        let tx = self.tx;
        let is_conflict = conflict.is_some();
        let released = conflict.map(|reason| Outcome::Released {
            message: Some(reason),
        });
        let outcome = released.as_ref().unwrap_or(&settlement.outcome);
        // The last attempt of a dying job is counted already.
        if !(job.has_mark(Mark::Dying) && matches!(outcome, Outcome::Dead { .. })) {
            self.count_outcome(job.queue, outcome);
        }

        let mut past = job.past_or_from_lease(lease);
        record_settled_lease(&mut past, lease);
        let earlier_conflicts = past.marks.get(Mark::Conflicts);
        past.marks.apply(&settlement.mark_changes(outcome));
        if is_conflict {
            past.marks.set(Mark::Conflicts, earlier_conflicts + 1);
        }

        // A job that is cancelled without a run has not made the attempt for which it was claimed.
        let attempts_made = match settlement.run {
            Some(_) => lease.attempt,
            None => lease.attempt.saturating_sub(1),
        };
        // Nor has one whose limit was lowered, so that it had no attempt left.
        let is_over_limit = matches!(outcome, Outcome::Dead { .. })
            && past.marks.has(Mark::Dying)
            && !job.has_mark(Mark::Dying);
        if is_over_limit || matches!(outcome, Outcome::Cancelled | Outcome::NotStarted { .. }) {
            past.attempt = attempts_made;
        }

        append_settlement_event(tx, &mut past, settlement, outcome, skipped_note);

        let is_cancelled = job.is_cancel_requested(lease);
        let is_released = matches!(settlement.outcome, Outcome::Released { .. });
        let state = match outcome {
            Outcome::Completed { .. } | Outcome::EventCompleted { .. } => {
                past.result = outcome
                    .result()
                    .filter(|result| !result.is_empty())
                    .map(|result| result.to_vec());
                JobState::Completed
            }
            Outcome::Dead { .. } => JobState::Dead,
            Outcome::Cancelled | Outcome::NotStarted { .. } => JobState::Cancelled,
            // A job that was cancelled while it ran comes back only so that a runner looks for its receipt.
            _ if is_cancelled && !past.marks.has(Mark::Unconfirmed) => {
                past.attempt = attempts_made;
                past.append_event(tx, "cancelled", "");
                JobState::Cancelled
            }
            _ => {
                if is_cancelled {
                    past.marks.set(Mark::Cancelling, true);
                }

                // Only consecutive crashes count (rule 11). Any run that finished resets them, even one in conflict.
                if !is_released {
                    past.crashes = 0;
                }

                let due_ms = if is_conflict {
                    // The first conflict is retried at once.
                    (earlier_conflicts > 0)
                        .then(|| tx.now_ms + conflict_wait_ms(earlier_conflicts, lease.token))
                } else if settlement.is_step() {
                    // The next step has its own logs and attempts.
                    start_log_series(tx, job.record)?;
                    past.attempt = 0;
                    settlement.fixed_due_ms().map(|ms| ms.max(tx.now_ms))
                } else {
                    settlement.fixed_due_ms()
                };
                return self.return_to_lane(job, lease, past, outcome, due_ms);
            }
        };

        let policy = JobAndIdRetention {
            retention: settlement.retention,
            id_retention: settlement.id_memory,
        };
        self.finisher
            .finish(tx, job.to_finish(), &mut past, state, policy)
    }

    /// Puts a job back into its lane. Without `due_ms`, a released job keeps its due time.
    fn return_to_lane(
        &mut self,
        job: &JobRow,
        lease: &LeaseRow,
        mut past: JobHistoryRow,
        outcome: &Outcome,
        due_ms: Option<u64>,
    ) -> Result<(), StoreError> {
        let tx = self.tx;
        if matches!(outcome, Outcome::Retry { .. }) {
            past.marks.record_failure(tx.now_us);
        } else {
            // This attempt doesn't count, nor do those of the crashes that this run has reset.
            let uncounted_attempts = 1 + lease.crashes - past.crashes;
            past.attempt = past.attempt.saturating_sub(uncounted_attempts);
        }

        let mut anchor = tx.anchor;
        match (due_ms, outcome) {
            (Some(due_ms), _) => past.due_ms = due_ms,
            (
                None,
                Outcome::Retry { delay_ms, .. }
                | Outcome::Snoozed { delay_ms }
                | Outcome::Step { delay_ms },
            ) => {
                past.due_ms = tx.now_ms + delay_ms.min(&DELAY_MS_MAX);
            }
            (None, _) => anchor = lease.anchor,
        }

        if past.marks.has(Mark::Dying) {
            // The look for its receipt has the number of its last attempt.
            past.attempt = lease.attempt.saturating_sub(1);
        }
        // Its end waits for nothing but the backoff of a conflict, which could otherwise repeat at full speed.
        if past.marks.is_ending() && !past.marks.has(Mark::Conflicts) {
            past.due_ms = past.due_ms.min(tx.now_ms);
            anchor = tx.anchor;
        }

        past.save(tx, job.record)?;
        self.inserter
            .insert(tx, &job.waiting_row_with(&past, anchor))
    }

    /// Writes the queues' counters, applies retention, and wakes the lanes.
    fn end(self) -> Result<(), StoreError> {
        let tx = self.tx;
        for (queue, CompletedAndFailedCounts { completed, failed }) in self.counts_by_queue {
            if completed + failed > 0 {
                tx.exec(
                    "UPDATE queues SET completed = completed + ?2, failed = failed + ?3 WHERE queue = ?1",
                    (queue, completed, failed),
                )?;
            }
        }

        self.finisher.apply_retention(tx)?;
        self.inserter.wake_lanes(tx)
    }
}

/// Copies a settled lease into the job's history row, so that a repeated settlement is recognised.
fn record_settled_lease(past: &mut JobHistoryRow, lease: &LeaseRow) {
    past.last_settled_lease = Some((lease.session.clone(), lease.token));

    past.max_attempts = lease.max_attempts;
    past.attempt = lease.attempt;
    past.crashes = lease.crashes;
    past.due_ms = lease.due_ms;
}

/// The backoff after a repeated conflict, in milliseconds: 20 ms, doubling up to 10 s. Jitter adds up to 100 %, so that
/// the jobs don't collide again. Keep in sync with lua/work/commit.lua.
fn conflict_wait_ms(conflicts: u64, token: u64) -> u64 {
    let wait_ms = CONFLICT_BASE_WAIT_MS << conflicts.min(CONFLICT_DOUBLINGS_MAX);
    let jitter_ms = (token % wait_ms) * JITTER_MULTIPLIER % wait_ms;
    wait_ms + jitter_ms
}

/// Adds the settlement's event to the history, and appends `note` to its message.
fn append_settlement_event(
    tx: &Tx<'_>,
    past: &mut JobHistoryRow,
    settlement: &Settlement,
    outcome: &Outcome,
    note: &str,
) {
    let mut event = event_text(settlement, outcome);
    let has_message = !event.ends_with('\u{1f}');
    if has_message && !note.is_empty() {
        event += "; ";
    }
    event += note;

    // The attempt follows the event's letter. A run (R) has its own times; other events get ours.
    let Some((letter, fields)) = event.split_at_checked(1) else {
        return;
    };
    let attempt = past.attempt;
    if letter == "R" {
        past.append_raw_event(&format!("R{attempt}\u{1f}{fields}"));
    } else {
        past.append_raw_event(&format!("E{attempt}\u{1f}{}\u{1f}{fields}", tx.now_us));
    }
}
