//! Explains why a job waits, from the state of its queue and the heartbeats of the runners.

use hourhand_core::job::{BlockedByKey, ConcurrencyKey, JobState, JobView, Priority};
use hourhand_core::troubles::RunnerProblemKind;
use hourhand_fleet::delay::ProblemCause;
use hourhand_fleet::report::LiveRunner;
use hourhand_fleet::why_waiting::{
    LaneWaitReason, SlotUsageOfLaneRunners, too_many_kinds_message, why_waiting,
};
use hourhand_fleet::work::AttemptCounts;
use hourhand_store::{BrokenModule, Lane, LaneBacklog};
use hourhand_util::schema;
use hourhand_util::units::rfc3339;
use schemars::JsonSchema;
use serde::Serialize;

/// One thing that a job waits for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
#[schemars(inline)]
pub struct WaitReasonOut {
    /// For programs: the word stays the same.
    #[schemars(with = "schema::WaitReasonSchema")]
    pub reason: ProblemCause,
    /// For people, with what helps. It follows the words "waits for".
    pub message: String,
}

/// Everything that a job waits for, by the last heartbeats of all runners. Empty for a job that
/// runs or has finished.
///
/// `predecessor` is the first job of its ordering key. `overdue_lane` has the backlog and the recent
/// attempts of its lane, if that has overdue jobs.
pub fn wait_reasons(
    view: &JobView,
    predecessor: Option<&JobView>,
    live: &[LiveRunner],
    is_queue_paused: bool,
    overdue_lane: Option<(LaneBacklog, AttemptCounts)>,
) -> Vec<WaitReasonOut> {
    if !matches!(view.state, JobState::Scheduled | JobState::Ready) {
        return Vec::new();
    }

    let lane = Lane {
        queue: view.job.queue.clone(),
        kind: view.job.kind.clone(),
    };
    let mut waits = Vec::new();
    let mut add = |reason, message| waits.push(WaitReasonOut { reason, message });

    if view.state == JobState::Scheduled {
        let moment = if view.attempt > 0 {
            "its next attempt"
        } else {
            "its due time"
        };
        add(
            ProblemCause::DueTime,
            format!("{moment}, {}", rfc3339(view.due_ms)),
        );
    }
    if let Some(text) = describe_key_wait(view, predecessor) {
        add(ProblemCause::Key, text);
    }
    if let Some(message) = describe_missing_steps(view, live) {
        add(ProblemCause::Versions, message);
    }
    if is_queue_paused {
        let queue = &lane.queue;
        let text = format!("its queue, which is paused: hourhand queue resume {queue}");
        add(ProblemCause::PausedQueue, text);
    }

    let ready_since_ms = view.due_ms.max(view.job.enqueued_ms);
    let mut cause = why_waiting(&lane, Some(ready_since_ms), live);
    if let Some((backlog, attempts)) = overdue_lane {
        cause = cause.refine_for_overdue(&backlog, attempts);
    }

    // Busy slots and exhausted limits only matter to a job that could start now.
    let could_start_now = waits.is_empty();
    let is_outage = matches!(
        cause.delay_cause(),
        ProblemCause::UnavailableDatabase | ProblemCause::UnavailableOrigin
    );
    if could_start_now || cause.is_unserved() || is_outage {
        let is_contended = matches!(
            cause,
            LaneWaitReason::SlotsFull(_)
                | LaneWaitReason::RunnerLimit(_)
                | LaneWaitReason::Turn(_)
                | LaneWaitReason::TooSlow
        );
        let reason = cause.delay_cause();
        let mut message = describe_lane_wait(&lane, cause);
        if is_contended && overdue_lane.is_some() && view.job.priority != Priority::High {
            message += &format!(
                ". Due jobs of a higher priority than {} start first: `hourhand job edit --priority` changes it",
                view.job.priority
            );
        }
        waits.push(WaitReasonOut { reason, message });
    }
    waits
}

/// The text after "waits for", if the job is blocked by its key or its batch.
fn describe_key_wait(view: &JobView, predecessor: Option<&JobView>) -> Option<String> {
    let BlockedByKey { by } = view.blocked.as_ref()?;
    let key = view.job.key()?;
    let name = key.as_str();

    Some(match (key, by) {
        (ConcurrencyKey::Ordering(_), Some(by)) => {
            let status = predecessor.map(describe_predecessor).unwrap_or_default();
            format!("its turn among the jobs with ordering key {name}: {by} goes first{status}")
        }
        (ConcurrencyKey::Limit(_), Some(by)) => format!(
            "a free place: {by} and others with limit key {name} use up what its kind allows"
        ),
        (ConcurrencyKey::AfterBatch(_), Some(by)) => {
            format!("the other jobs of batch {name}, such as {by}")
        }
        (ConcurrencyKey::AfterBatch(_), None) => format!("the other jobs of batch {name}"),
        (_, None) => format!("its turn: the rate for jobs with key {name} is used up"),
    })
}

/// The text after "waits for", if a run needs a handler version that has steps.
fn describe_missing_steps(JobView { job, .. }: &JobView, live: &[LiveRunner]) -> Option<String> {
    let reports = || live.iter().flat_map(|runner| &runner.report);
    let is_served_with_steps = reports().any(|report| report.steps.contains(&job.kind));
    let has_stranded_runs = reports().any(|report| {
        report
            .troubles
            .contains_key(RunnerProblemKind::NoSteps.as_str())
    });

    let needs_version = job.has_stepped() && has_stranded_runs && !is_served_with_steps;
    needs_version.then(|| format!("a version of {} that has steps: deploy one", job.kind))
}

/// The text after "goes first": the state of the job that blocks another, and the remedy.
pub(crate) fn describe_predecessor(predecessor: &JobView) -> String {
    match predecessor.state {
        JobState::Dead => {
            ", and is a dead letter that holds the key: retry it, edit and retry it, or delete it"
                .to_owned()
        }
        JobState::Running => ", and is running".to_owned(),
        JobState::Scheduled if predecessor.attempt > 0 => {
            format!(
                ", and waits for its next attempt, {}: retry it to run it now, or cancel it",
                rfc3339(predecessor.due_ms)
            )
        }
        _ => String::new(),
    }
}

/// The text after "waits for" that explains why the jobs of a lane don't start.
fn describe_lane_wait(Lane { queue, kind }: &Lane, cause: LaneWaitReason<'_>) -> String {
    let runner_names = |slots: &SlotUsageOfLaneRunners<'_>| match (
        &slots.runners[0].info.name,
        slots.runners.len() - 1,
    ) {
        (first, 0) => first.clone(),
        (first, more) => format!("{first} and {more} more"),
    };

    match cause {
        LaneWaitReason::NoRunner => "a runner: none is live".to_owned(),
        LaneWaitReason::OtherQueues(runner) => {
            format!(
                "a runner that takes jobs of queue {queue}: {runner} and others with a handler do not"
            )
        }
        LaneWaitReason::TooManyKinds(runner) => {
            format!("a handler: {}", too_many_kinds_message(runner))
        }
        LaneWaitReason::NoHandler(None) => format!("a handler: no live runner serves kind {kind}"),
        LaneWaitReason::NoHandler(Some((runner, BrokenModule { kind: other, error }))) => format!(
            "a handler: no live runner serves kind {kind}. If the name is right, it may be a kind of module {other}, which does not load on {runner}: {error}"
        ),
        LaneWaitReason::BrokenModule(runner, BrokenModule { error, .. }) => {
            format!("a module that loads: that of kind {kind} does not on {runner}: {error}")
        }
        LaneWaitReason::Dependency(_, text) => text,
        LaneWaitReason::FailingClaims(error) => {
            format!("a runner that can claim it: claims fail: {error}")
        }
        LaneWaitReason::FleetLimit => {
            format!("a free place: the limits of kind {kind} over all runners are used up")
        }
        LaneWaitReason::Rate { .. } => format!("its turn: the rate of kind {kind} is used up"),
        LaneWaitReason::ShortOfCores(runner) => {
            format!("a core: kind {kind} is short of cores on {runner}, so add cores or runners")
        }
        LaneWaitReason::SlotsFull(slots) => {
            format!(
                "a free slot: {} of {} are busy{}{}",
                slots.describe_busy(),
                runner_names(&slots),
                slots.describe_main_kind(),
                slots.describe_reserve()
            )
        }
        LaneWaitReason::RunnerLimit(slots) => format!(
            "room on {}: `concurrency` in the manifest, or the memory for jobs, lets no more of its kind start",
            runner_names(&slots)
        ),
        LaneWaitReason::Turn(slots) => {
            format!("its turn on {}, with free slots", runner_names(&slots))
        }
        LaneWaitReason::Failing(attempts) => format!(
            "its turn: {} % of the attempts of kind {kind} fail",
            attempts.failure_percent()
        ),
        LaneWaitReason::TooSlow => {
            "its turn: jobs became due faster than its runners start them".to_owned()
        }
    }
}

#[cfg(test)]
mod tests {
    use hourhand_fleet::report::RunnerReport;
    use hourhand_fleet::samples::{dead_job, name, runner};
    use hourhand_store::RunnerInfo;

    use super::*;

    #[test]
    fn a_kind_beyond_the_limit_of_patterns_has_that_reason() {
        let mut ready = JobView {
            state: JobState::Ready,
            ..dead_job()
        };
        ready.job.kind = name("app.late");
        let mut full = runner(&["app."], RunnerReport::default());
        let covered = (0..1_000).map(|n| name(&format!("app.{n}")));
        full.info.kinds.extend(covered);

        let wait = wait_reasons(&ready, None, &[full], false, None).remove(0);
        assert!(
            wait.message.contains("limit of 1000 kinds by patterns"),
            "{wait:?}"
        );
    }

    #[test]
    fn a_waiting_job_has_its_reasons() {
        let ready = JobView {
            state: JobState::Ready,
            ..dead_job()
        };
        let reasons = |view: &JobView, live: &[&LiveRunner], paused| {
            let waits = wait_reasons(
                view,
                None,
                &Vec::from_iter(live.iter().copied().cloned()),
                paused,
                None,
            );
            waits
                .iter()
                .map(|wait| wait.reason.as_str())
                .collect::<Vec<_>>()
                .join(" ")
        };
        let runner_with = |change: fn(&mut RunnerInfo)| {
            let mut runner = runner(&["order_close"], RunnerReport::default());
            change(&mut runner.info);
            runner
        };
        let runner_with_broken = |module: &str| {
            let mut runner = runner(&[], RunnerReport::default());
            runner.info.broken = vec![BrokenModule {
                kind: module.to_owned(),
                error: "no export".to_owned(),
            }];
            runner
        };

        let good = runner_with(|_| {});
        assert_eq!(reasons(&ready, &[], false), "no_runner");
        assert_eq!(
            reasons(
                &ready,
                &[&runner_with(|info| info.kinds = vec![name("other")])],
                false
            ),
            "no_handler"
        );
        for (module, reason, end) in [
            (
                "order_close",
                "broken_module",
                "does not on host:7: no export",
            ),
            (
                "shop",
                "no_handler",
                "may be a kind of module shop, which does not load on host:7: no export",
            ),
        ] {
            let wait =
                wait_reasons(&ready, None, &[runner_with_broken(module)], false, None).remove(0);
            assert!(
                wait.reason.as_str() == reason && wait.message.ends_with(end),
                "{wait:?}"
            );
        }
        assert_eq!(
            reasons(&ready, &[&runner_with_broken("order_close"), &good], false),
            "turn",
            "another runner can load it"
        );
        assert_eq!(
            reasons(
                &ready,
                &[&runner_with(|info| info.queues = vec![name("vip")])],
                false
            ),
            "no_handler"
        );
        assert_eq!(reasons(&ready, &[&good], true), "paused_queue");
        let full = runner_with(|info| info.running = 128);
        assert_eq!(reasons(&ready, &[&full], false), "full_runners");
        assert_eq!(reasons(&ready, &[&full, &good], false), "turn");

        let scheduled = JobView {
            state: JobState::Scheduled,
            ..dead_job()
        };
        assert_eq!(reasons(&scheduled, &[&full], false), "due_time");
        assert_eq!(
            reasons(&scheduled, &[], true),
            "due_time paused_queue no_runner",
            "all that will stop it"
        );
        assert_eq!(reasons(&dead_job(), &[], true), "", "it has finished");
    }
}
