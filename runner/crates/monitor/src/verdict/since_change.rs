//! Names the release or the reload with which a problem began, and the way back.

use hourhand_core::names::Name;
use hourhand_fleet::delay::Delay;
use hourhand_fleet::events::{Event, Sort};
use hourhand_fleet::work::Runs;
use hourhand_store::KindMinute;

use super::failures::is_bad;
use super::kind_history::{KindHistories, KindHistory};
use super::{Problem, State};
use crate::snapshot::Snapshot;

/// How long a release is suspected: a nightly job first meets it up to a day later.
const SUSPECTED_FOR_MS: u64 = 36 * 3_600_000;
/// The event is recorded a moment after the switch.
const RECORDED_WITHIN_MS: u64 = 2_000;
/// The minutes before a release show whether a kind was failing already. Those after it show whether the release worked.
const MINUTES_AROUND: u64 = 3;

/// If a problem began with a release or a reload, adds that change to its summary, and the rollback
/// command to its next step.
pub(super) fn name_change(
    problem: &mut Problem,
    snapshot: &Snapshot,
    histories: &KindHistories<'_>,
) {
    if problem.state == State::Waiting || !can_come_from_handlers(problem.cause) {
        return;
    }

    let changes = snapshot
        .events
        .iter()
        .filter(|event| matches!(event.sort, Sort::Release | Sort::Reload))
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

    let no_runs = KindHistory::default();
    let history = histories.get(kind.as_str()).unwrap_or(&no_runs);
    if !began_with(change, problem, kind, history, snapshot) {
        return;
    }

    if change.sort == Sort::Release {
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
    let serving = Runs::of(&history.sum(|counts| serves(counts, kind, snapshot)));
    let replaced = Runs::of(&history.sum(|counts| !serves(counts, kind, snapshot)));
    if is_bad(serving) && replaced.completed > 0 && !is_bad(replaced) {
        problem.summary += ", since its reload";
        problem.next_step += &format!(
            ". The version before it worked: `hourhand handler rollback {kind}` restores it"
        );
    }
}

/// Whether a problem began after a change, and the counts show neither failures before that change nor a good time after it.
fn began_with(
    change: &Event,
    problem: &Problem,
    kind: &Name,
    history: &KindHistory<'_>,
    snapshot: &Snapshot,
) -> bool {
    let now_ms = snapshot.now_ms();
    let began_ms = now_ms.saturating_sub(problem.age.unwrap_or_default().as_millis() as u64);
    let changed_minute = change.last_ms / 60_000;

    let exonerates_change = |counts: &KindMinute| {
        let is_of_old_version = counts.minute < changed_minute || !serves(counts, kind, snapshot);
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
    is_recent && precedes_problem && history.sum(exonerates_change).runs() == 0
}

fn can_come_from_handlers(cause: Delay) -> bool {
    use Delay::*;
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
fn serves(counts: &KindMinute, kind: &Name, snapshot: &Snapshot) -> bool {
    let mut versions = snapshot
        .runners
        .iter()
        .filter_map(|runner| runner.report.as_ref()?.versions.get(kind));
    versions.any(|serving| serving.version.starts_with(&counts.handler))
}
