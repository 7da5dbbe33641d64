//! Whether a job in the store is newer than a row. However late the row is sent, it doesn't undo what came after it.

use hourhand_core::job::{DueTime, JobView, Mark, NewJob};
use hourhand_core::outbox::{OutboxRowId, OutboxRowResult};

use super::OutboxPlanContext;
use crate::outbox::request::{ParsedOutboxRow, RequestedOutboxAction};

/// How much newer than a row an event of a job must seem to count as newer, in milliseconds. A table may have the start of
/// the transaction in `created_at`, or whole seconds.
const NEWER_BY_MS: u64 = 2_000;

/// Whether the holder of the id overrides a row that enqueues `job`. `rows` are those of the id in this batch.
pub(super) fn overrides_enqueue(
    holder: &JobView,
    request: &ParsedOutboxRow,
    job: &NewJob,
    rows: &[&ParsedOutboxRow],
    context: &OutboxPlanContext<'_>,
) -> bool {
    let Some(creating_row) = holder.job.facts().outbox_row() else {
        // The holder was enqueued without the table.
        return !request.is_new() && is_after_insert(holder.job.enqueued_ms, request);
    };

    // The store records the result of a new row that finds its own job.
    let is_own_of_new_row = creating_row == request.row && request.is_new();
    creating_row.is_at_or_after(request.row)
        && !is_own_of_new_row
        && (was_applied_with(creating_row, request, rows, context)
            || would_change_unstarted(holder, request, job, context.now.as_ms()))
}

/// Whether a row was applied no later than `creating_row`, whose job the store has without the
/// row's result.
///
/// After a loss of data, runners restore the jobs that they run, but no results. A new row before a sent one has committed late.
fn was_applied_with(
    creating_row: OutboxRowId,
    request: &ParsedOutboxRow,
    rows: &[&ParsedOutboxRow],
    context: &OutboxPlanContext<'_>,
) -> bool {
    if context.results.contains_key(&creating_row) {
        return false;
    }

    rows.iter()
        .find(|later| later.row.seq == creating_row.seq)
        .is_some_and(|later| !request.is_new() || later.is_new())
}

/// Whether a row would replace or reschedule a job that is still to start.
fn would_change_unstarted(
    holder: &JobView,
    request: &ParsedOutboxRow,
    job: &NewJob,
    now_ms: u64,
) -> bool {
    let changes_holder = job.on_conflict.changes_holder();
    let had_own_job = request.send_state.first_result() == Some(OutboxRowResult::Created);
    let start_by_ms = holder.job.start_by_ms(holder.due_ms, true);
    let is_to_start = !holder.has_attempt_since_requeue()
        && !holder.state.is_finished()
        && start_by_ms.is_none_or(|ms| ms >= now_ms);

    changes_holder && !had_own_job && holder.job.kind == job.kind && is_to_start
}

/// Whether the job was enqueued, or retried by an operator, after this cancel or reschedule was inserted. Nor does a
/// reschedule undo a later `job reschedule`, or one over HTTP.
///
/// A cancel means an id, so for a cancel a hand-over is as old as the job that it continues.
pub(super) fn overrides_change(view: &JobView, request: &ParsedOutboxRow) -> bool {
    let is_later = |at_us: u64| at_us > 0 && is_after_insert(at_us / 1_000, request);
    let is_reschedule = matches!(request.action, RequestedOutboxAction::Reschedule(..));
    let is_overruled = is_later(view.marks.get(Mark::RequeuedAt))
        || is_reschedule && is_later(view.marks.get(Mark::RescheduledDirectlyAt));

    let is_cancel = matches!(request.action, RequestedOutboxAction::Cancel(_));
    let is_enqueued_later = match view.job.facts().outbox_row() {
        Some(creating_row) => creating_row.is_at_or_after(request.row),
        None if view.job.is_hand_over() && is_cancel => false,
        None => is_after_insert(view.job.enqueued_ms, request),
    };
    is_enqueued_later || is_overruled
}

/// Whether the holder of the id is a hand-over that may continue the job of a row after this resent one. A runner restores such
/// a job after a loss of data.
pub(super) fn may_continue_later_row(
    holders: &[JobView],
    request: &ParsedOutboxRow,
    rows: &[&ParsedOutboxRow],
) -> bool {
    let is_later_hand_over =
        |view: &JobView| view.job.is_hand_over() && is_after_insert(view.job.enqueued_ms, request);
    let is_later_resent_enqueue = |row: &&ParsedOutboxRow| {
        row.row.seq > request.row.seq && row.job().is_some() && !row.is_new()
    };

    !request.is_new()
        && holders.iter().any(is_later_hand_over)
        && rows.iter().any(is_later_resent_enqueue)
}

/// Whether a row before this one has made the holder of the id. `rows` are those of the id in this batch.
///
/// A hand-over names no row. It counts as the job of the last of `rows` that enqueues into its queue, but only if the store has
/// lost data since that row. Otherwise the row's job has gone for good, and someone else has enqueued the id again.
pub(super) fn is_from_earlier_row(
    holder: &JobView,
    request: &ParsedOutboxRow,
    rows: &[&ParsedOutboxRow],
    context: &OutboxPlanContext<'_>,
) -> bool {
    let is_earlier = |row| request.row.is_at_or_after(row);
    if !holder.job.is_hand_over() {
        return holder.job.facts().outbox_row().is_some_and(is_earlier);
    }

    let is_for_its_queue = |job: &NewJob| job.queue == holder.job.queue;
    let last_enqueue = rows
        .iter()
        .rfind(|row| row.job().is_some_and(is_for_its_queue));

    last_enqueue.is_some_and(|enqueue| {
        let precedes_loss = enqueue.due_ms(DueTime::NOW) <= context.lost_at.as_ms();
        is_earlier(enqueue.row) && precedes_loss
    })
}

/// Whether a time of the store is surely after the row's insert.
pub(super) fn is_after_insert(store_ms: u64, request: &ParsedOutboxRow) -> bool {
    store_ms > request.due_ms(DueTime::In(NEWER_BY_MS))
}
