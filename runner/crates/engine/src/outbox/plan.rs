//! Turns the rows of a batch into commands for the store. No IO.
//!
//! The store applies its rules for ids itself, and all rows of an id go into one of its steps. The plan decides what the store
//! can't know: which job a row means ([`target`]), whether something [`newer`] overrides it, and whether a job may have run
//! before a loss of data ([`lost_jobs`]).

mod lost_jobs;
mod newer;
mod target;

use std::collections::{HashMap, HashSet};

use hourhand_core::job::{DELAY_MS_MAX, Due, JobView, NewJob, State};
use hourhand_core::names::JobId;
use hourhand_core::outbox::{RowId, RowResult};
use hourhand_input::job_in::Target;
use hourhand_sql::outbox::Outbox;
use hourhand_store::work::outbox_rows::IdRule;

use self::lost_jobs::LostJobs;
pub(super) use self::lost_jobs::is_lost;
pub(super) use self::target::can_change;
use self::target::{Found, Targets};
use super::clocks::StoreTimestamp;
use super::command::{Command, PlannedAction};
use super::request::{Action, Request, SendState, is_ordered};

/// What became of a row, or why it is refused.
pub(super) type Answer = Result<RowResult, String>;
/// The answers by the numbers of the rows.
pub(super) type Answers = HashMap<i64, Answer>;

/// The store's state before a batch, as far as the plan needs it.
pub(super) struct Known<'a> {
    pub(super) rules: &'a Outbox,
    /// The results that the store has recorded.
    pub(super) results: HashMap<RowId, RowResult>,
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
pub(super) struct Plan<'a> {
    /// In the order of the rows.
    pub(super) commands: Vec<Command<'a>>,
    /// For the rows that need no command.
    pub(super) answers: Answers,
}

/// The requests by id, each list in order.
pub(super) fn by_id(requests: &[Request]) -> HashMap<&JobId, Vec<&Request>> {
    let mut by_id: HashMap<_, Vec<_>> = HashMap::new();
    for request in requests {
        by_id.entry(&request.id).or_default().push(request);
    }
    by_id
}

pub(super) fn plan<'a>(requests: &'a [Request], context: &Known<'_>) -> Plan<'a> {
    let new_rows = requests.iter().filter(|request| request.is_new());
    let joined_batches = new_rows.filter_map(|row| row.job()?.batch()).collect();

    let mut plan = Plan::default();
    for (id, rows) in by_id(requests) {
        let holders = context.holders.get(id).map_or(&[][..], Vec::as_slice);
        let mut planner = PlanOfId::new(&rows, holders, context, &joined_batches);
        for request in &rows {
            match planner.decide(request) {
                Decision::Command(action) => planner.commands.push(Command { request, action }),
                Decision::Answer(answer) => _ = plan.answers.insert(request.row.seq, answer),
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
pub(super) fn is_urgent(command: &Command<'_>, context: &Known<'_>) -> bool {
    match &command.action {
        PlannedAction::Enqueue(..) => false,
        PlannedAction::Cancel(_) => true,
        PlannedAction::Reschedule { target, due, .. } => {
            let due_ms = command.request.due_ms(*due);
            let mut holders = context.holders.get(&target.job.id).into_iter().flatten();
            holders.any(|view| view.job.queue == target.job.queue && view.due_ms < due_ms)
        }
    }
}

enum Decision<'a> {
    Command(PlannedAction<'a>),
    Answer(Answer),
}

impl Decision<'_> {
    const SUPERSEDED: Self = Self::Answer(Ok(RowResult::Superseded));
}

/// The state of the plan for the rows of one id.
struct PlanOfId<'a, 'b> {
    known: &'b Known<'b>,
    rows: &'b [&'a Request],
    holders: &'b [JobView],
    /// Whether a job of the id has an ordering key, in the store or among the rows.
    is_ordered: bool,
    commands: Vec<Command<'a>>,
    targets: Targets<'b>,
    lost_jobs: LostJobs<'b>,
}

impl<'a: 'b, 'b> PlanOfId<'a, 'b> {
    fn new(
        rows: &'b [&'a Request],
        holders: &'b [JobView],
        context: &'b Known<'b>,
        joined_batches: &'b HashSet<&str>,
    ) -> Self {
        let stored_keys = holders.iter().map(|view| view.job.key());
        let new_keys = rows.iter().filter_map(|row| row.job()).map(NewJob::key);

        Self {
            known: context,
            rows,
            holders,
            is_ordered: stored_keys.chain(new_keys).any(is_ordered),
            commands: Vec::new(),
            targets: Targets::new(holders, context.rules),
            lost_jobs: LostJobs::new(holders, context, joined_batches),
        }
    }

    fn decide(&mut self, request: &'a Request) -> Decision<'a> {
        match &request.action {
            Action::Enqueue { job, .. } => self.enqueue(request, job),
            Action::Cancel(target) => self.change(request, target, None),
            Action::Reschedule(target, due) => self.change(request, target, Some(*due)),
        }
    }

    fn enqueue(&mut self, request: &'a Request, job: &'a NewJob) -> Decision<'a> {
        if let Some(result) = self.known.results.get(&request.row) {
            return Decision::Answer(Ok(*result));
        }
        if let Err(reason) = check_due(request, job.due) {
            return Decision::Answer(Err(reason));
        }

        let holder = self.holders.iter().find(|view| view.job.queue == job.queue);
        let overrides = |view| newer::overrides_enqueue(view, request, job, self.rows, self.known);
        if holder.is_some_and(overrides) {
            return Decision::SUPERSEDED;
        }

        // A row that the store has lost does what it did at first.
        let is_running = holder.is_some_and(|view| view.state == State::Running);
        let is_done_by_later_job = holder.is_some_and(|view| {
            let is_from_elsewhere = view.job.facts().outbox_row().is_none();
            let is_later = view.job.enqueued_ms >= request.due_ms(Due::NOW);
            is_from_elsewhere && is_later && view.state.is_finished()
        });
        let id_rule = match request.send_state.first_result() {
            Some(RowResult::Created) if is_done_by_later_job => IdRule::Usual,
            Some(RowResult::Created) => self.lost_jobs.rule_for_resend(request, job),
            Some(RowResult::Replaced) if is_running => IdRule::Take,
            Some(RowResult::Replaced) => IdRule::Usual,
            Some(RowResult::Kept | RowResult::Rescheduled) => IdRule::Merge,
            Some(_) => return Decision::SUPERSEDED,
            None => self.lost_jobs.rule_for_new_row(request, job),
        };

        self.targets.note_enqueue(job);
        self.lost_jobs.note_enqueue(request, job, id_rule);
        Decision::Command(PlannedAction::Enqueue(job, id_rule))
    }

    /// Plans a cancel, or with `due` a reschedule.
    fn change(&mut self, request: &'a Request, target: &Target, due: Option<Due>) -> Decision<'a> {
        let decided = self.decided_result(request);
        if let Some(result) = decided
            && !self.applies_again(request)
        {
            return Decision::Answer(Ok(result));
        }

        let found = match due.map(|due| check_due(request, due)) {
            Some(Err(reason)) => Found::Refused(reason),
            _ => self.targets.find(request, target),
        };
        let mut target = match (found, decided) {
            (Found::Job(target), _) => target,
            (_, Some(result)) => return Decision::Answer(Ok(result)),
            (Found::NoJob, None) => return Decision::Answer(Ok(RowResult::NotFound)),
            (Found::Refused(reason), None) => return Decision::Answer(Err(reason)),
        };
        target.only_after_change |= decided.is_some();

        let Some(due) = due else {
            self.targets.note_cancel(&target.job.queue);
            return Decision::Command(PlannedAction::Cancel(target));
        };
        let queue = &target.job.queue;
        if self.lost_jobs.must_stay_due(request, queue, due) && decided.is_none() {
            return Decision::Answer(Ok(RowResult::TooLate));
        }

        self.lost_jobs.note_reschedule(request, queue, due);
        Decision::Command(PlannedAction::Reschedule {
            target,
            due,
            is_ordered: self.is_ordered,
        })
    }

    /// The first result of a cancel or a reschedule, from the store or else from the table.
    fn first_result(&self, request: &Request) -> Option<RowResult> {
        let recorded = self.known.results.get(&request.row).copied();
        recorded.or(request.send_state.first_result())
    }

    /// The result of a cancel or a reschedule, unless it is new or the store has lost its effect.
    fn decided_result(&self, request: &Request) -> Option<RowResult> {
        let first = self.first_result(request);
        let is_decided = self.known.results.contains_key(&request.row)
            || first.is_some_and(|result| !result.has_effect())
            || matches!(request.send_state, SendState::Sent(_));

        is_decided.then(|| first.unwrap_or(RowResult::Superseded))
    }

    /// Whether a decided cancel or reschedule must follow an earlier command of its id. It follows a row that has committed
    /// late. If it had an effect, it also follows a row that the store has lost.
    fn applies_again(&self, request: &Request) -> bool {
        let had_effect = self.first_result(request).is_none_or(RowResult::has_effect);
        self.commands
            .iter()
            .any(|earlier| had_effect || earlier.request.is_new())
    }
}

/// Refuses a due time over 100 years ahead. The store would refuse the whole call for it.
fn check_due(request: &Request, due: Due) -> Result<(), String> {
    match due {
        Due::At(ms) if ms > request.due_ms(Due::NOW) + DELAY_MS_MAX => Err(format!(
            "due time {ms} ms: expected at most 100 years ahead"
        )),
        _ => Ok(()),
    }
}

/// Lets a resent job skip the wait for its predecessor, if a later resent job takes over its id.
///
/// A busy id can have hundreds of lost jobs, nearly all of which have ended before. In a chain, each would add up to 30 seconds.
fn unchain_resends(commands: &mut [Command<'_>]) {
    let mut queues_taken_later = HashSet::new();
    for command in commands.iter_mut().rev() {
        match &mut command.action {
            PlannedAction::Enqueue(job, id_rule @ IdRule::Take) if !command.request.is_new() => {
                let is_taken_later = !queues_taken_later.insert(job.queue.clone());
                if is_taken_later {
                    *id_rule = IdRule::TakeUnordered;
                }
            }
            // A cancel also reaches the jobs that its job waits for.
            PlannedAction::Cancel(target) => _ = queues_taken_later.remove(&target.job.queue),
            _ => {}
        }
    }
}
