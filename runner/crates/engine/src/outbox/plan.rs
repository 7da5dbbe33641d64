//! Turns the rows of a batch into commands for the store. No IO.
//!
//! The store applies its rules for ids itself, and all rows of an id go into one of its steps. The plan decides what the store
//! can't know: which job a row means ([`target`]), whether something [`newer`] overrides it, and whether a job may have run
//! before a loss of data ([`lost_jobs`]).

mod lost_jobs;
mod newer;
mod target;

use std::collections::{HashMap, HashSet};

use hourhand_core::job::{
    DELAY_MS_MAX, DueTime, IdReservation, JobState, JobView, NewJob, OnConflict,
};
use hourhand_core::names::JobId;
use hourhand_core::outbox::{OutboxRowId, OutboxRowResult};
use hourhand_input::job_in::CancelOrRescheduleTarget;
use hourhand_sql::outbox::OutboxSettings;
use hourhand_store::work::outbox_rows::IdCollisionRule;

use self::lost_jobs::JobsMaybeRunBeforeDataLoss;
pub(super) use self::lost_jobs::is_lost_by_store;
pub(super) use self::target::can_change;
use self::target::{OutboxTargetJobFinder, OutboxTargetLookupResult, has_later_cancel};
use super::clocks::StoreTimestamp;
use super::command::{PlannedOutboxAction, PlannedOutboxCommand};
use super::request::{OutboxRowSendState, ParsedOutboxRow, RequestedOutboxAction, is_ordering_key};

/// What became of a row, or why it is refused.
pub(super) type OutboxRowOutcome = Result<OutboxRowResult, String>;
/// The outcomes by the numbers of the rows.
pub(super) type OutboxRowOutcomes = HashMap<i64, OutboxRowOutcome>;

/// The store's state before a batch, as far as the plan needs it.
pub(super) struct OutboxPlanContext<'a> {
    pub(super) outbox_settings: &'a OutboxSettings,
    /// The results that the store has recorded.
    pub(super) results: HashMap<OutboxRowId, OutboxRowResult>,
    /// The jobs that have the ids of the rows, in the queues that the rows may mean.
    pub(super) holders: HashMap<JobId, Vec<JobView>>,
    pub(super) now: StoreTimestamp,
    /// The time by which the store has last lost data; 0 for never. A job that was due by then may
    /// have run since.
    pub(super) lost_at: StoreTimestamp,
    /// Whether the store has lost rows of this batch.
    pub(super) has_lost_rows: bool,
}

#[derive(Default)]
pub(super) struct OutboxBatchPlan<'a> {
    /// In the order of the rows.
    pub(super) commands: Vec<PlannedOutboxCommand<'a>>,
    /// For the rows that need no command.
    pub(super) outcomes: OutboxRowOutcomes,
}

/// The requests by id, each list in order.
pub(super) fn group_by_id(requests: &[ParsedOutboxRow]) -> HashMap<&JobId, Vec<&ParsedOutboxRow>> {
    let mut by_id: HashMap<_, Vec<_>> = HashMap::new();
    for request in requests {
        by_id.entry(&request.id).or_default().push(request);
    }
    by_id
}

pub(super) fn plan_batch<'a>(
    requests: &'a [ParsedOutboxRow],
    context: &OutboxPlanContext<'_>,
) -> OutboxBatchPlan<'a> {
    let new_rows = requests.iter().filter(|request| request.is_new());
    let joined_batches = new_rows.filter_map(|row| row.job()?.batch()).collect();

    let mut plan = OutboxBatchPlan::default();
    for (id, rows) in group_by_id(requests) {
        let holders = context.holders.get(id).map_or(&[][..], Vec::as_slice);
        let mut planner = PerJobIdOutboxPlanner::new(&rows, holders, context, &joined_batches);
        for request in &rows {
            match planner.plan_row(request) {
                OutboxRowDecision::Command(action) => planner
                    .commands
                    .push(PlannedOutboxCommand { request, action }),
                OutboxRowDecision::Outcome(outcome) => {
                    _ = plan.outcomes.insert(request.row.seq, outcome)
                }
            }
        }

        unchain_resends(&mut planner.commands);
        plan.commands.append(&mut planner.commands);
    }

    plan.commands.sort_by_key(|command| command.request.row.seq);
    plan
}

/// The commands that a full store gets ahead of the others. It still runs its jobs, so their cancels must not wait.
///
/// An earlier due time could start a job that an unsent row replaces.
pub(super) fn is_urgent(
    command: &PlannedOutboxCommand<'_>,
    context: &OutboxPlanContext<'_>,
) -> bool {
    match &command.action {
        PlannedOutboxAction::Enqueue(..) => false,
        PlannedOutboxAction::Cancel(_) => true,
        PlannedOutboxAction::Reschedule { target, due, .. } => {
            let due_ms = command.request.due_ms(*due);
            let mut holders = context.holders.get(&target.job.id).into_iter().flatten();
            holders.any(|view| view.job.queue == target.job.queue && view.due_ms < due_ms)
        }
    }
}

enum OutboxRowDecision<'a> {
    Command(PlannedOutboxAction<'a>),
    Outcome(OutboxRowOutcome),
}

impl OutboxRowDecision<'_> {
    const SUPERSEDED: Self = Self::Outcome(Ok(OutboxRowResult::Superseded));
}

/// The state of the plan for the rows of one id.
struct PerJobIdOutboxPlanner<'a, 'b> {
    context: &'b OutboxPlanContext<'b>,
    rows: &'b [&'a ParsedOutboxRow],
    holders: &'b [JobView],
    /// Whether a job of the id has an ordering key, in the store or among the rows.
    is_ordered: bool,
    commands: Vec<PlannedOutboxCommand<'a>>,
    targets: OutboxTargetJobFinder<'b>,
    lost_jobs: JobsMaybeRunBeforeDataLoss<'b>,
}

impl<'a: 'b, 'b> PerJobIdOutboxPlanner<'a, 'b> {
    fn new(
        rows: &'b [&'a ParsedOutboxRow],
        holders: &'b [JobView],
        context: &'b OutboxPlanContext<'b>,
        joined_batches: &'b HashSet<&str>,
    ) -> Self {
        let stored_keys = holders.iter().map(|view| view.job.key());
        let new_keys = rows.iter().filter_map(|row| row.job()).map(NewJob::key);

        Self {
            context,
            rows,
            holders,
            is_ordered: stored_keys.chain(new_keys).any(is_ordering_key),
            commands: Vec::new(),
            targets: OutboxTargetJobFinder::new(holders, context.outbox_settings),
            lost_jobs: JobsMaybeRunBeforeDataLoss::new(holders, context, joined_batches),
        }
    }

    fn plan_row(&mut self, request: &'a ParsedOutboxRow) -> OutboxRowDecision<'a> {
        match &request.action {
            RequestedOutboxAction::Enqueue { job, .. } => self.plan_enqueue(request, job),
            RequestedOutboxAction::Cancel(target) => self.plan_change(request, target, None),
            RequestedOutboxAction::Reschedule(target, due) => {
                self.plan_change(request, target, Some(*due))
            }
        }
    }

    fn plan_enqueue(
        &mut self,
        request: &'a ParsedOutboxRow,
        job: &'a NewJob,
    ) -> OutboxRowDecision<'a> {
        if let Some(result) = self.context.results.get(&request.row) {
            return OutboxRowDecision::Outcome(Ok(*result));
        }
        if let Err(reason) = check_due(request, job.due) {
            return OutboxRowDecision::Outcome(Err(reason));
        }

        let holder = self.holders.iter().find(|view| view.job.queue == job.queue);
        let overrides =
            |view| newer::overrides_enqueue(view, request, job, self.rows, self.context);
        if holder.is_some_and(overrides) {
            return OutboxRowDecision::SUPERSEDED;
        }

        // A row that the store has lost does what it did at first.
        let is_running = holder.is_some_and(|view| view.state == JobState::Running);
        let is_done_by_later_job = holder.is_some_and(|view| {
            let is_from_elsewhere = view.job.facts().outbox_row().is_none();
            let is_later = view.job.enqueued_ms >= request.due_ms(DueTime::NOW);
            is_from_elsewhere && is_later && view.state.is_finished()
        });
        let meets_workflow = holder.is_some_and(is_parked_workflow_with_id);
        let is_taken_by_later_row = holder
            .and_then(|view| view.job.facts().outbox_row())
            .is_some_and(|creating_row| creating_row.is_at_or_after(request.row));
        let rejects = job.on_conflict == OnConflict::Reject;
        let replaces = job.on_conflict == OnConflict::Replace;
        let id_rule = match first_enqueue_result(request, job) {
            Some(OutboxRowResult::Created) if is_done_by_later_job => IdCollisionRule::Usual,
            Some(OutboxRowResult::Created) if meets_workflow && replaces => IdCollisionRule::Usual,
            Some(OutboxRowResult::Created) => self.lost_jobs.rule_for_resend(request, job),
            Some(OutboxRowResult::Replaced) if is_running => IdCollisionRule::Take,
            Some(OutboxRowResult::Replaced) => IdCollisionRule::Usual,
            Some(OutboxRowResult::Kept | OutboxRowResult::Rescheduled) => IdCollisionRule::Merge,
            Some(_) => return OutboxRowDecision::SUPERSEDED,
            // The row has committed late, or is tried again because a crash has undone its refusal.
            None if is_taken_by_later_row && rejects => IdCollisionRule::Usual,
            // A cancel of a last job spares the earlier jobs of its id. So this row must not make a second job, or the first
            // one would still run.
            None if self.repeats_last_job(request, job)
                && has_later_cancel(request, job, self.rows) =>
            {
                IdCollisionRule::Usual
            }
            None => self.lost_jobs.rule_for_new_row(request, job),
        };

        self.targets.record_enqueue(job);
        let merges_into_holder =
            !replaces && matches!(id_rule, IdCollisionRule::Usual | IdCollisionRule::Merge);
        if !(meets_workflow && merges_into_holder) {
            self.lost_jobs.record_enqueue(request, job, id_rule);
        }
        OutboxRowDecision::Command(PlannedOutboxAction::Enqueue(job, id_rule))
    }

    /// Whether `job` is the last job of a batch, and an earlier new row of its id has enqueued it for that batch too.
    fn repeats_last_job(&self, request: &ParsedOutboxRow, job: &NewJob) -> bool {
        let Some(batch) = job.facts().after_batch() else {
            return false;
        };

        let is_same_last_job =
            |other: &NewJob| other.queue == job.queue && other.facts().after_batch() == Some(batch);
        self.rows
            .iter()
            .filter(|earlier| earlier.row.seq < request.row.seq && earlier.is_new())
            .any(|earlier| earlier.job().is_some_and(is_same_last_job))
    }

    /// Plans a cancel, or with `due` a reschedule.
    fn plan_change(
        &mut self,
        request: &'a ParsedOutboxRow,
        target: &CancelOrRescheduleTarget,
        due: Option<DueTime>,
    ) -> OutboxRowDecision<'a> {
        let decided = self.decided_result(request);
        if let Some(result) = decided
            && !self.applies_again(request)
        {
            return OutboxRowDecision::Outcome(Ok(result));
        }

        let found = match due.map(|due| check_due(request, due)) {
            Some(Err(reason)) => OutboxTargetLookupResult::Refused(reason),
            _ => self.targets.find(request, target),
        };
        let mut target = match (found, decided) {
            (OutboxTargetLookupResult::Job(target), _) => target,
            (_, Some(result)) => return OutboxRowDecision::Outcome(Ok(result)),
            (OutboxTargetLookupResult::NoJob, None) => {
                return OutboxRowDecision::Outcome(Ok(OutboxRowResult::NotFound));
            }
            (OutboxTargetLookupResult::Refused(reason), None) => {
                return OutboxRowDecision::Outcome(Err(reason));
            }
        };
        target.only_after_change |=
            decided.is_some() || newer::may_continue_later_row(self.holders, request, self.rows);

        let Some(due) = due else {
            self.targets.record_cancel(&target.job.queue);
            return OutboxRowDecision::Command(PlannedOutboxAction::Cancel(target));
        };
        let queue = &target.job.queue;
        if self.lost_jobs.must_stay_due(request, queue, due) && decided.is_none() {
            return OutboxRowDecision::Outcome(Ok(OutboxRowResult::TooLate));
        }

        self.lost_jobs.record_reschedule(request, queue, due);
        OutboxRowDecision::Command(PlannedOutboxAction::Reschedule {
            target,
            due,
            is_ordered: self.is_ordered,
        })
    }

    /// The first result of a cancel or a reschedule, from the store or else from the table.
    fn first_result(&self, request: &ParsedOutboxRow) -> Option<OutboxRowResult> {
        let recorded = self.context.results.get(&request.row).copied();
        recorded.or(request.send_state.first_result())
    }

    /// The result of a cancel or a reschedule, unless it is new, the store has lost its effect, or it has missed its job.
    fn decided_result(&self, request: &ParsedOutboxRow) -> Option<OutboxRowResult> {
        if self.has_missed_its_job(request) {
            return None;
        }

        let first = self.first_result(request);
        let is_decided = self.context.results.contains_key(&request.row)
            || first.is_some_and(|result| !result.has_effect())
            || matches!(request.send_state, OutboxRowSendState::Sent(_));

        is_decided.then(|| first.unwrap_or(OutboxRowResult::Superseded))
    }

    /// Whether a resent cancel had found no job, but now means exactly one, which an earlier row has made. That happens if the
    /// store loses a job, and a runner restores it after the cancel.
    fn has_missed_its_job(&self, request: &ParsedOutboxRow) -> bool {
        let RequestedOutboxAction::Cancel(target) = &request.action else {
            return false;
        };
        if request.send_state != OutboxRowSendState::Resent(Some(OutboxRowResult::NotFound)) {
            return false;
        }

        let settings = self.context.outbox_settings;
        let can_end = |view: &&JobView| can_change(request, target, view, settings);
        match Vec::from_iter(self.holders.iter().filter(can_end))[..] {
            [holder] => newer::is_from_earlier_row(holder, request, self.rows, self.context),
            _ => false,
        }
    }

    /// Whether a decided cancel or reschedule must follow an earlier command of its id. It follows a row that has committed
    /// late. If it had an effect, it also follows a row that the store has lost.
    fn applies_again(&self, request: &ParsedOutboxRow) -> bool {
        let had_effect = self
            .first_result(request)
            .is_none_or(OutboxRowResult::has_effect);
        self.commands
            .iter()
            .any(|earlier| had_effect || earlier.request.is_new())
    }
}

/// What an enqueue did when its row was first sent. Without a column for results, the table shows only `kept` and `conflict` for a
/// job without `on_conflict`, so any other sent row has created its job.
fn first_enqueue_result(request: &ParsedOutboxRow, job: &NewJob) -> Option<OutboxRowResult> {
    let is_implied = !request.is_new() && job.on_conflict == OnConflict::Unset;
    let implied = is_implied.then_some(OutboxRowResult::Created);
    request.send_state.first_result().or(implied)
}

fn is_waiting(view: &JobView) -> bool {
    matches!(view.state, JobState::Scheduled | JobState::Ready)
}

fn has_freed_id_at_start(view: &JobView) -> bool {
    view.has_attempt_since_requeue() && view.job.facts().id_until() == Some(IdReservation::Started)
}

/// Whether [`lost_jobs`] judges this job by its due time. That time shows nothing about the end of a workflow.
fn is_subject_of_guess(view: &JobView) -> bool {
    is_waiting(view) && !view.job.has_stepped() && !has_freed_id_at_start(view)
}

/// Whether a job is running, and hasn't freed its id by starting. As in [`is_subject_of_guess`], a workflow doesn't count.
fn is_running_with_id(view: &JobView) -> bool {
    let frees_id_at_start = view.job.facts().id_until() == Some(IdReservation::Started);
    view.state == JobState::Running && !view.job.has_stepped() && !frees_id_at_start
}

/// Rows meet such a job by the usual rules, also after a loss of data.
fn is_parked_workflow_with_id(view: &JobView) -> bool {
    is_waiting(view) && view.job.has_stepped() && !has_freed_id_at_start(view)
}

/// Refuses a due time over 100 years ahead. The store would refuse the whole call for it.
fn check_due(request: &ParsedOutboxRow, due: DueTime) -> Result<(), String> {
    match due {
        DueTime::At(ms) if ms > request.due_ms(DueTime::NOW) + DELAY_MS_MAX => Err(format!(
            "due time {ms} ms: expected at most 100 years ahead"
        )),
        _ => Ok(()),
    }
}

/// Lets a resent job skip the wait for its predecessor, if a later resent job takes over its id.
///
/// A busy id can have hundreds of lost jobs, nearly all of which have ended before. In a chain, each would add up to 30 seconds.
fn unchain_resends(commands: &mut [PlannedOutboxCommand<'_>]) {
    let mut queues_taken_later = HashSet::new();
    for command in commands.iter_mut().rev() {
        match &mut command.action {
            PlannedOutboxAction::Enqueue(job, id_rule @ IdCollisionRule::Take)
                if !command.request.is_new() =>
            {
                let is_taken_later = !queues_taken_later.insert(job.queue.clone());
                if is_taken_later {
                    *id_rule = IdCollisionRule::TakeUnordered;
                }
            }
            // A cancel also reaches the jobs that its job waits for.
            PlannedOutboxAction::Cancel(target) => _ = queues_taken_later.remove(&target.job.queue),
            _ => {}
        }
    }
}
