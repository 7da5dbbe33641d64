//! Compares the writes of jobs with what the table has reported of its rows. No IO.

use std::collections::HashSet;

use hourhand_core::job::OnConflict;
use hourhand_core::outbox::OutboxRowResult;

use super::rows::{SimulatedOutboxRow, SimulatedRowAction};
use super::worker::SimulatedRunner;

/// What the table has reported.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum ReportedRowStatus {
    Sent(OutboxRowResult),
    Refused,
}

#[derive(Debug)]
pub(super) struct CheckedOutboxRow {
    pub(super) row: SimulatedOutboxRow,
    pub(super) report: Option<ReportedRowStatus>,
    /// Why its payload must not be written from now on.
    forbidden: Option<&'static str>,
    /// The number of writes before its commit. `None` if it may join work that has begun.
    writes_before: Option<usize>,
    /// Whether the store has lost data before the row was first marked. It may have done something else before that.
    was_in_doubt: bool,
    /// Whether a crash has undone its refusal. It is tried again, after the later rows of its id.
    is_out_of_order: bool,
    /// Whether a reschedule has moved its job after the job's write, which the store had lost. Later rows join that job.
    is_moved_after_write: bool,
}

#[derive(Default)]
pub(super) struct OutboxInvariantChecker {
    pub(super) rows: Vec<CheckedOutboxRow>,
    /// The number of rows at the last loss of data.
    rows_before_loss: usize,
    /// The rows that have made jobs, in the store's order.
    job_order: Vec<usize>,
}

impl OutboxInvariantChecker {
    pub(super) fn record_commit(
        &mut self,
        transaction: Vec<SimulatedOutboxRow>,
        worker: &SimulatedRunner,
    ) {
        let first = self.rows.len();
        for row in transaction {
            if row.action == SimulatedRowAction::Cancel {
                for earlier in self.rows[first..]
                    .iter_mut()
                    .filter(|earlier| earlier.row.id == row.id)
                {
                    earlier.forbidden = Some("it was committed with its cancel");
                }
            }

            let is_unfinished = |written: &usize| {
                self.rows[*written].row.id == row.id && !worker.completed.contains(written)
            };
            let has_begun = worker.writes.iter().any(is_unfinished);
            self.rows.push(CheckedOutboxRow {
                row,
                report: None,
                forbidden: None,
                writes_before: (!has_begun).then_some(worker.writes.len()),
                was_in_doubt: false,
                is_out_of_order: false,
                is_moved_after_write: false,
            });
        }
    }

    pub(super) fn record_data_loss(&mut self) {
        self.rows_before_loss = self.rows.len();
        for row in self.rows.iter_mut().filter(|row| row.report.is_none()) {
            row.was_in_doubt = true;
        }
    }

    /// `seqs` are numbers of the table, which begin at 1.
    pub(super) fn record_unmarked_refusals(&mut self, seqs: &[i64]) {
        for seq in seqs {
            let row = &mut self.rows[*seq as usize - 1];
            row.is_out_of_order |= row.report.is_none();
        }
    }

    /// `seqs` begin at 1. A row moves to the end if it makes its job again after a loss of data.
    pub(super) fn record_made_jobs(&mut self, seqs: &[i64]) {
        for seq in seqs {
            let index = *seq as usize - 1;
            self.job_order.retain(|other| *other != index);
            self.job_order.push(index);
        }
    }

    /// Fails if a row's report has changed. The report of a waiting row is `None`.
    pub(super) fn record_reports(
        &mut self,
        reports: &[Option<ReportedRowStatus>],
        worker: &SimulatedRunner,
    ) -> Result<(), String> {
        for (index, report) in reports.iter().enumerate() {
            let Some(report) = *report else { continue };
            match self.rows[index].report.replace(report) {
                Some(first) if first != report => {
                    return Err(format!("row {index} was {first:?}, and is {report:?}"));
                }
                Some(_) => continue,
                None => {}
            }

            self.check_repeat(index, report)?;

            let has_removed_job = matches!(
                report,
                ReportedRowStatus::Sent(OutboxRowResult::Replaced | OutboxRowResult::Cancelled)
            );
            if has_removed_job
                && let Some(holder) = self.holder_before(index)
                && !worker.writes.contains(&holder)
            {
                self.rows[holder].forbidden = Some("it was replaced or cancelled before it ran");
            }

            if self.rows[index].row.action == SimulatedRowAction::Reschedule
                && report == ReportedRowStatus::Sent(OutboxRowResult::Rescheduled)
                && let Some(holder) = self.holder_before(index)
            {
                self.rows[holder].is_moved_after_write |= worker.writes.contains(&holder);
            }
        }
        Ok(())
    }

    /// A row without a rule may be dropped only as a repeat of a job that nothing has cancelled. After a loss of data, or a row that
    /// was tried twice, the table doesn't show which job that was.
    fn check_repeat(&self, index: usize, report: ReportedRowStatus) -> Result<(), String> {
        let row = &self.rows[index].row;
        let is_order_known =
            self.rows_before_loss == 0 && !self.rows.iter().any(|row| row.is_out_of_order);
        if !row.has_no_rule()
            || report != ReportedRowStatus::Sent(OutboxRowResult::Kept)
            || !is_order_known
        {
            return Ok(());
        }

        let cancelled = Some(ReportedRowStatus::Sent(OutboxRowResult::Cancelled));
        let is_repeat = self.holder_before(index).is_some_and(|holder| {
            let mut between = self.later_rows(holder).filter(|later| *later < index);
            self.rows[holder].row.payload(holder) == row.payload(index)
                && !between.any(|later| self.rows[later].report == cancelled)
        });
        if is_repeat {
            Ok(())
        } else {
            Err(format!("row {index} was dropped, although it is no repeat"))
        }
    }

    /// Call it once all rows are marked, and all jobs have ended.
    pub(super) fn check_writes(&self, writes: &[usize]) -> Result<(), String> {
        let mut written = HashSet::new();
        for index in writes {
            let row = &self.rows[*index];
            if !written.insert(*index) {
                return Err(format!("row {index} has written twice"));
            } else if let Some(reason) = row.forbidden {
                return Err(format!("row {index} has written, although {reason}"));
            } else if !self.has_made_job(*index) && !row.was_in_doubt {
                return Err(format!(
                    "row {index} has written, although it is {:?}",
                    row.report
                ));
            }
        }

        for (index, row) in self.rows.iter().enumerate() {
            let cancelled = Some(ReportedRowStatus::Sent(OutboxRowResult::Cancelled));
            let is_cancelled_later = self
                .later_rows(index)
                .any(|later| self.rows[later].report == cancelled);
            if is_cancelled_later || row.row.may_expire() {
                continue;
            }

            let next_job = self.next_job_row(index);
            if self.has_made_job(index)
                && !next_job.is_some_and(|next| self.may_have_replaced(next))
                && !written.contains(&index)
            {
                return Err(format!("row {index} has made a job that has not written"));
            }

            if let Some(before) = row.writes_before
                && !self.may_join_written_job(index)
                && row.row.is_debounce()
                && row.report != Some(ReportedRowStatus::Refused)
                && !writes[before..]
                    .iter()
                    .any(|written| self.rows[*written].row.id == row.row.id)
            {
                return Err(format!("row {index} has led to no work"));
            }
        }
        Ok(())
    }

    /// The cases in which a drainer can't always know that a job has written before a loss.
    fn may_join_written_job(&self, index: usize) -> bool {
        let holder = self.holder_before(index).map(|holder| &self.rows[holder]);
        holder.is_some_and(|holder| holder.is_moved_after_write || holder.was_in_doubt)
    }

    fn has_made_job(&self, index: usize) -> bool {
        matches!(
            self.rows[index].report,
            Some(ReportedRowStatus::Sent(
                OutboxRowResult::Created | OutboxRowResult::Replaced
            ))
        )
    }

    /// The last earlier row that has made a job with the id of this one, if their order is known.
    fn holder_before(&self, index: usize) -> Option<usize> {
        let holder = (0..index).rfind(|earlier| {
            self.rows[*earlier].row.id == self.rows[index].row.id && self.has_made_job(*earlier)
        });
        holder.filter(|holder| !self.rows[*holder].is_out_of_order)
    }

    /// The row that has made the next job with the id of this one. An earlier row counts only if it was tried again.
    fn next_job_row(&self, index: usize) -> Option<usize> {
        let order = self.job_order.iter().copied();
        let mut later_jobs = order.skip_while(|row| *row != index).skip(1);

        later_jobs.find(|later| {
            let has_same_id = self.rows[*later].row.id == self.rows[index].row.id;
            let may_come_later = *later > index || self.rows[*later].is_out_of_order;
            has_same_id && may_come_later && self.has_made_job(*later)
        })
    }

    /// After a loss, a row with `replace` also replaces a job that had started, and had so freed its id.
    fn may_have_replaced(&self, index: usize) -> bool {
        let row = &self.rows[index];
        let may_be_resent = index < self.rows_before_loss;
        row.report == Some(ReportedRowStatus::Sent(OutboxRowResult::Replaced))
            || may_be_resent && row.row.action == SimulatedRowAction::Enqueue(OnConflict::Replace)
    }

    /// The later rows of this row's id, as far as their order is known.
    fn later_rows(&self, index: usize) -> impl Iterator<Item = usize> {
        (index + 1..self.rows.len()).filter(move |later| {
            let later = &self.rows[*later];
            later.row.id == self.rows[index].row.id && !later.is_out_of_order
        })
    }
}
