//! Names the release with which a problem began, and the way back.

use hourhand_core::names::Name;
use hourhand_fleet::delay::Delay;
use hourhand_fleet::events::{Event, Sort};
use hourhand_fleet::report::LiveRunner;
use hourhand_store::KindMinute;
use hourhand_store::store_view::LastHour;

use super::{Problem, State};

/// How long a release is suspected: a nightly job first meets it up to a day later.
const SUSPECTED_FOR_MS: u64 = 36 * 3_600_000;
/// The event is recorded a moment after the switch.
const RECORDED_WITHIN_MS: u64 = 2_000;
/// The minutes before a release show whether a kind was failing already. Those after it show whether the release worked.
const MINUTES_AROUND: u64 = 3;

pub(super) fn name_it(
    problem: &mut Problem,
    events: &[Event],
    hour: &LastHour,
    runners: &[LiveRunner],
    now_ms: u64,
) {
    if problem.state == State::Waiting || !can_come_from_handlers(problem.cause) {
        return;
    }
    let is_affected = |kind: &&Name| problem.kinds.contains(kind);
    let current = runners
        .iter()
        .filter_map(|runner| runner.report.as_ref()?.release.as_ref()?.current)
        .max();
    let found = latest_releases(events, current)
        // A rollback names no kinds, and may have undone any earlier release.
        .take_while(|event| !event.kinds.is_empty() && now_ms < event.last_ms + SUSPECTED_FOR_MS)
        .enumerate()
        .find_map(|(newer, event)| Some((newer, event, event.kinds.iter().find(is_affected)?)));
    let Some((newer, release, kind)) = found else {
        return;
    };
    let began_ms = now_ms.saturating_sub(problem.age.map_or(0, |age| age.as_millis() as u64));
    let (switched, began) = (release.last_ms / 60_000, began_ms / 60_000);
    let clears_it = |counts: &KindMinute| {
        let is_earlier = counts.minute < switched || !serves(&counts.handler, kind, runners);
        if is_earlier {
            counts.minute + MINUTES_AROUND >= switched && counts.failed() > counts.succeeded()
        } else {
            (switched + MINUTES_AROUND..began).contains(&counts.minute) && counts.failed() == 0
        }
    };
    let mut of_kind = hour
        .counts
        .iter()
        .filter(|counts| counts.kind == kind.as_str() && counts.runs() > 0);
    if began_ms + RECORDED_WITHIN_MS < release.last_ms || of_kind.any(clears_it) {
        return;
    }
    let number = &release.name;
    let back = match newer {
        0 => &format!("`hourhand deploy rollback --from {number}` undoes it"),
        _ => {
            "`hourhand deploy list` shows the release before it, for `hourhand deploy rollback --to NUMBER`"
        }
    };
    problem.release = number.parse().ok();
    problem.summary += &format!(", since release {number}");
    problem.next_step += &format!(". Release {number} changed {kind}: {back}");
}

/// The events of releases, newest first, up to a release without one: a command of 0.3 records none.
fn latest_releases(events: &[Event], current: Option<u64>) -> impl Iterator<Item = &Event> {
    let releases = events.iter().filter(|event| event.sort == Sort::Release);
    releases.scan(current.unwrap_or(0), |expected, event| {
        // The first number can be higher, because heartbeats lag.
        let number: u64 = event
            .name
            .parse()
            .ok()
            .filter(|number| *number >= *expected)?;
        *expected = number.saturating_sub(1);
        Some(event)
    })
}

fn can_come_from_handlers(cause: Delay) -> bool {
    use Delay::{
        DeadLetters, Failing, HeldKey, Limit, NoHandler, Retrying, SkippedSchedule,
        UnavailableOrigin,
    };
    matches!(
        cause,
        Failing
            | Retrying
            | DeadLetters
            | HeldKey
            | Limit
            | NoHandler
            | SkippedSchedule
            | UnavailableOrigin
    )
}

fn serves(handler: &str, kind: &Name, runners: &[LiveRunner]) -> bool {
    let mut versions = runners
        .iter()
        .filter_map(|runner| runner.report.as_ref()?.versions.get(kind));
    versions.any(|serving| serving.version.starts_with(handler))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_release_without_an_event_hides_the_earlier_ones() {
        let events = ["5", "4", "2"].map(|number| Event::new(Sort::Release, number, ""));
        let known = [None, Some(4), Some(5), Some(6)]
            .map(|current| latest_releases(&events, current).count());
        assert_eq!(known, [2, 2, 2, 0]);
    }
}
