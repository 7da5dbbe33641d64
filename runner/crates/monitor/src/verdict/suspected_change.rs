//! Names the release or the reload with which a problem began, and the way back.

use hourhand_core::names::Name;
use hourhand_fleet::delay::ProblemCause;
use hourhand_fleet::events::{FleetEventRecord, FleetEventType};
use hourhand_fleet::work::AttemptCounts;
use hourhand_store::KindMinuteCounts;

use super::failures::has_high_failure_rate;
use super::kind_history::{AttemptHistoriesByKind, KindAttemptHistory};
use super::{FleetProblem, FleetProblemCategory};
use crate::snapshot::FleetSnapshot;

/// How long a release is suspected: a nightly job first meets it up to a day later.
const SUSPECTED_FOR_MS: u64 = 36 * 3_600_000;
/// The event is recorded a moment after the switch.
const RECORDED_WITHIN_MS: u64 = 2_000;
/// The minutes before a release show whether a kind was failing already. Those after it show whether the release worked.
const MINUTES_AROUND: u64 = 3;

/// If a problem began with a release or a reload, adds that change to its summary, and the rollback
/// command to its next step.
pub(super) fn add_rollback_advice(
    problem: &mut FleetProblem,
    snapshot: &FleetSnapshot,
    histories: &AttemptHistoriesByKind<'_>,
) {
    if problem.state == FleetProblemCategory::Waiting || !can_come_from_handlers(problem.cause) {
        return;
    }

    let changes = snapshot
        .events
        .iter()
        .filter(|event| matches!(event.sort, FleetEventType::Release | FleetEventType::Reload))
        // A rollback of a release names no kinds, and may have undone any earlier release.
        .take_while(|event| !event.kinds.is_empty());
    let latest = changes.enumerate().find_map(|(later_changes, event)| {
        let kind = event
            .kinds
            .iter()
            .find(|kind| problem.kinds.contains(kind))?;
        Some((later_changes, event, kind))
    });
    let Some((later_changes, change, kind)) = latest else {
        return;
    };

    let no_runs = KindAttemptHistory::default();
    let history = histories.get(kind.as_str()).unwrap_or(&no_runs);
    if !began_with_change(change, problem, kind, history, snapshot) {
        return;
    }

    if change.sort == FleetEventType::Release {
        let number = &change.name;
        let rollback_advice = match later_changes {
            0 => &format!("`hourhand deploy rollback --from {number}` undoes it"),
            _ => {
                "`hourhand deploy list` shows the release before it, \
                  for `hourhand deploy rollback --to NUMBER`"
            }
        };
        problem.release = number.parse().ok();
        problem.summary += &format!(", since release {number}");
        problem.next_step += &format!(". Release {number} changed {kind}: {rollback_advice}");
        return;
    }

    // A reload may be a rollback itself, so the counts must show that only the new module fails.
    let serving = AttemptCounts::from_minute(
        &history.sum_where(|counts| is_of_serving_module(counts, kind, snapshot)),
    );
    let replaced = AttemptCounts::from_minute(
        &history.sum_where(|counts| !is_of_serving_module(counts, kind, snapshot)),
    );
    if has_high_failure_rate(serving) && replaced.completed > 0 && !has_high_failure_rate(replaced)
    {
        problem.summary += ", since its reload";
        problem.next_step += &format!(
            ". The version before it worked: `hourhand handler rollback {kind}` restores it"
        );
    }
}

/// Whether a problem began after a change, and the counts show neither failures before that change nor a good time after it.
fn began_with_change(
    change: &FleetEventRecord,
    problem: &FleetProblem,
    kind: &Name,
    history: &KindAttemptHistory<'_>,
    snapshot: &FleetSnapshot,
) -> bool {
    let now_ms = snapshot.now_ms();
    let began_ms = now_ms.saturating_sub(problem.age.unwrap_or_default().as_millis() as u64);
    let changed_minute = change.last_ms / 60_000;

    let exonerates_change = |counts: &KindMinuteCounts| {
        let is_of_old_version =
            counts.minute < changed_minute || !is_of_serving_module(counts, kind, snapshot);
        if is_of_old_version {
            // The kind was failing already.
            counts.minute + MINUTES_AROUND >= changed_minute && counts.failed() > counts.succeeded()
        } else {
            // The new version worked for a while.
            let before_problem = changed_minute + MINUTES_AROUND..began_ms / 60_000;
            before_problem.contains(&counts.minute) && counts.failed() == 0
        }
    };

    let is_recent = now_ms < change.last_ms + SUSPECTED_FOR_MS;
    let precedes_problem = change.last_ms <= began_ms + RECORDED_WITHIN_MS;
    is_recent && precedes_problem && history.sum_where(exonerates_change).runs() == 0
}

fn can_come_from_handlers(cause: ProblemCause) -> bool {
    use ProblemCause::*;
    matches!(
        cause,
        Failing
            | Retrying
            | DeadLetters
            | Expired
            | HeldKey
            | Limit
            | NoHandler
            | SkippedSchedule
            | UnavailableOrigin
    )
}

/// Whether a live runner serves the module that these counts are of.
fn is_of_serving_module(counts: &KindMinuteCounts, kind: &Name, snapshot: &FleetSnapshot) -> bool {
    let mut versions = snapshot
        .runners
        .iter()
        .filter_map(|runner| runner.report.as_ref()?.versions.get(kind));
    versions.any(|serving| serving.version.starts_with(&counts.handler))
}
