//! Explains why a job waits, from the state of its queue and the heartbeats of the runners.

use hourhand_core::job::{Blocked, JobView, Key, State};
use hourhand_core::troubles::Trouble;
use hourhand_fleet::delay::Delay;
use hourhand_fleet::report::LiveRunner;
use hourhand_fleet::why_waiting::{Slots, Why, too_many_kinds, why_waiting};
use hourhand_fleet::work::Runs;
use hourhand_store::{Backlog, BrokenModule, Lane};
use hourhand_util::schema;
use hourhand_util::units::rfc3339;
use schemars::JsonSchema;
use serde::Serialize;

/// One thing that a job waits for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
#[schemars(inline)]
pub struct WaitOut {
    /// For programs: the word stays the same.
    #[schemars(with = "schema::WaitReason")]
    pub reason: Delay,
    /// For people, with what helps. It follows the words "waits for".
    pub message: String,
}

/// Everything that a job waits for, by the last heartbeats of all runners. Empty for a job that
/// runs or has finished.
///
/// `predecessor` is the first job of its ordering key. `overdue_lane` has the backlog and the recent
/// attempts of its lane, if that has overdue jobs.
pub fn waits_for(
    view: &JobView,
    predecessor: Option<&JobView>,
    live: &[LiveRunner],
    is_queue_paused: bool,
    overdue_lane: Option<(Backlog, Runs)>,
) -> Vec<WaitOut> {
    if !matches!(view.state, State::Scheduled | State::Ready) {
        return Vec::new();
    }

    let lane = Lane {
        queue: view.job.queue.clone(),
        kind: view.job.kind.clone(),
    };
    let mut waits = Vec::new();
    let mut add = |reason, message| waits.push(WaitOut { reason, message });

    if view.state == State::Scheduled {
        let moment = if view.attempt > 0 {
            "its next attempt"
        } else {
            "its due time"
        };
        add(
            Delay::DueTime,
            format!("{moment}, {}", rfc3339(view.due_ms)),
        );
    }
    if let Some(text) = describe_key_wait(view, predecessor) {
        add(Delay::Key, text);
    }
    if let Some(message) = support_for_steps(view, live) {
        add(Delay::Versions, message);
    }
    if is_queue_paused {
        let queue = &lane.queue;
        let text = format!("its queue, which is paused: hourhand queue resume {queue}");
        add(Delay::PausedQueue, text);
    }

    let ready_since_ms = view.due_ms.max(view.job.enqueued_ms);
    let mut cause = why_waiting(&lane, Some(ready_since_ms), live);
    if let Some((backlog, runs)) = overdue_lane {
        cause = cause.when_late(&backlog, runs);
    }

    // Busy slots and exhausted limits only matter to a job that could start now.
    let could_start_now = waits.is_empty();
    let is_outage = matches!(
        cause.delay(),
        Delay::UnavailableDatabase | Delay::UnavailableOrigin
    );
    if could_start_now || cause.is_unserved() || is_outage {
        waits.push(WaitOut {
            reason: cause.delay(),
            message: message(&lane, cause),
        });
    }
    waits
}

/// The text after "waits for", if the job is blocked by its key or its batch.
fn describe_key_wait(view: &JobView, predecessor: Option<&JobView>) -> Option<String> {
    let Blocked { by } = view.blocked.as_ref()?;
    let key = view.job.key()?;
    let name = key.as_str();

    Some(match (key, by) {
        (Key::Ordering(_), Some(by)) => {
            let status = predecessor.map(doing).unwrap_or_default();
            format!("its turn among the jobs with ordering key {name}: {by} goes first{status}")
        }
        (Key::Limit(_), Some(by)) => format!(
            "a free place: {by} and others with limit key {name} use up what its kind allows"
        ),
        (Key::AfterBatch(_), Some(by)) => format!("the other jobs of batch {name}, such as {by}"),
        (Key::AfterBatch(_), None) => format!("the other jobs of batch {name}"),
        (_, None) => format!("its turn: the rate for jobs with key {name} is used up"),
    })
}

/// The text after "waits for", if a run needs a runner or a handler version that supports steps.
fn support_for_steps(JobView { job, .. }: &JobView, live: &[LiveRunner]) -> Option<String> {
    let is_served_with_steps = live
        .iter()
        .filter_map(LiveRunner::steps)
        .any(|kinds| kinds.contains(&job.kind));

    if job.has_stepped() {
        let mut troubles = live
            .iter()
            .flat_map(|runner| &runner.report)
            .flat_map(|report| report.troubles.keys());
        let needs_version =
            !is_served_with_steps && troubles.any(|word| word == Trouble::NoSteps.as_str());
        return needs_version
            .then(|| format!("a version of {} that has steps: deploy one", job.kind));
    }

    if !is_served_with_steps || job.event().is_some() {
        return None;
    }
    let old_runner = live
        .iter()
        .find(|runner| runner.endangers_runs(&job.queue))?;
    Some(format!(
        "the upgrade of runner {}, which serves its queue and can't run steps",
        old_runner.info.name
    ))
}

/// The text after "goes first": the state of the job that blocks another, and the remedy.
pub(crate) fn doing(predecessor: &JobView) -> String {
    match predecessor.state {
        State::Dead => {
            ", and is a dead letter that holds the key: retry it, edit and retry it, or delete it"
                .to_owned()
        }
        State::Running => ", and is running".to_owned(),
        State::Scheduled if predecessor.attempt > 0 => {
            format!(
                ", and waits for its next attempt, {}: retry it to run it now, or cancel it",
                rfc3339(predecessor.due_ms)
            )
        }
        _ => String::new(),
    }
}

/// The text after "waits for" that explains why the jobs of a lane don't start.
fn message(Lane { queue, kind }: &Lane, cause: Why<'_>) -> String {
    let runner_names =
        |slots: &Slots<'_>| match (&slots.runners[0].info.name, slots.runners.len() - 1) {
            (first, 0) => first.clone(),
            (first, more) => format!("{first} and {more} more"),
        };

    match cause {
        Why::NoRunner => "a runner: none is live".to_owned(),
        Why::OtherQueues(runner) => {
            format!(
                "a runner that takes jobs of queue {queue}: {runner} and others with a handler do not"
            )
        }
        Why::TooManyKinds(runner) => format!("a handler: {}", too_many_kinds(runner)),
        Why::NoHandler(None) => format!("a handler: no live runner serves kind {kind}"),
        Why::NoHandler(Some((runner, BrokenModule { kind: other, error }))) => format!(
            "a handler: no live runner serves kind {kind}. If the name is right, it may be a kind of module {other}, which does not load on {runner}: {error}"
        ),
        Why::Broken(runner, BrokenModule { error, .. }) => {
            format!("a module that loads: that of kind {kind} does not on {runner}: {error}")
        }
        Why::Database(_, text) => text,
        Why::Claims(error) => format!("a runner that can claim it: claims fail: {error}"),
        Why::FleetLimit => {
            format!("a free place: the limits of kind {kind} over all runners are used up")
        }
        Why::Rate { .. } => format!("its turn: the rate of kind {kind} is used up"),
        Why::Full(slots) => {
            format!(
                "a free slot: all {} of {} are busy{}",
                slots.all,
                runner_names(&slots),
                slots.busy_with()
            )
        }
        Why::Limit(slots) => format!(
            "room on {}: `concurrency` in the manifest, or the memory for jobs, lets no more of its kind start",
            runner_names(&slots)
        ),
        Why::Turn(slots) => format!("its turn on {}, with free slots", runner_names(&slots)),
        Why::Failing(runs) => format!(
            "its turn: {} % of the attempts of kind {kind} fail",
            runs.percent()
        ),
        Why::TooSlow => "its turn: jobs became due faster than its runners start them".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use hourhand_fleet::report::Report;
    use hourhand_fleet::samples::{name, runner, sample};
    use hourhand_store::RunnerInfo;

    use super::*;

    #[test]
    fn a_kind_beyond_the_limit_of_patterns_has_that_reason() {
        let mut ready = JobView {
            state: State::Ready,
            ..sample()
        };
        ready.job.kind = name("app.late");
        let mut full = runner(&["app."], Report::default());
        let covered = (0..1_000).map(|n| name(&format!("app.{n}")));
        full.info.kinds.extend(covered);

        let wait = waits_for(&ready, None, &[full], false, None).remove(0);
        assert!(
            wait.message.contains("limit of 1000 kinds by patterns"),
            "{wait:?}"
        );
    }

    #[test]
    fn a_waiting_job_has_its_reasons() {
        let ready = JobView {
            state: State::Ready,
            ..sample()
        };
        let reasons = |view: &JobView, live: &[&LiveRunner], paused| {
            let waits = waits_for(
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
            let mut runner = runner(&["order_close"], Report::default());
            change(&mut runner.info);
            runner
        };
        let runner_with_broken = |module: &str| {
            let mut runner = runner(&[], Report::default());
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
                waits_for(&ready, None, &[runner_with_broken(module)], false, None).remove(0);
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
            state: State::Scheduled,
            ..sample()
        };
        assert_eq!(reasons(&scheduled, &[&full], false), "due_time");
        assert_eq!(
            reasons(&scheduled, &[], true),
            "due_time paused_queue no_runner",
            "all that will stop it"
        );
        assert_eq!(reasons(&sample(), &[], true), "", "it has finished");
    }
}
