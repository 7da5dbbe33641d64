//! Runners that stay on different versions. All such differences share one alert: one machine can cause hundreds.

use std::collections::BTreeMap;
use std::time::Duration;

use hourhand_core::clock::Monotonic;
use hourhand_core::names::Name;
use hourhand_fleet::differences::{VersionDifference, VersionDifferenceType};
use hourhand_fleet::open_alert::AlertCategory;
use hourhand_util::phrases::human_duration;

use super::message::AlertMessage;
use super::publisher::StoreAlertPublisher;
use crate::verdict::runners::version_difference_problem;

/// A difference is reported once it has made no progress for this multiple of `alert_after`.
const STALL_FACTOR: u32 = 10;
/// Most differences in a message.
const LISTED_DIFFERENCES_MAX: usize = 3;

/// Tracks the differences between runners, each by its first kind. A difference of releases has no kind.
pub(super) struct HandlerVersionMismatchAlerter {
    alert_after: Duration,
    tracked: BTreeMap<Option<Name>, TrackedHandlerVersionMismatch>,
}

struct TrackedHandlerVersionMismatch {
    /// The fewest runners that each version has had. In a rolling update, the old version's number keeps falling.
    min_runners: BTreeMap<String, usize>,
    /// The last progress: a new version, or a new low of one.
    last_progress: Monotonic,
    last_seen: Monotonic,
    /// Its sort when it was reported, and whether it had a reason.
    reported_as: Option<(VersionDifferenceType, bool)>,
}

impl TrackedHandlerVersionMismatch {
    /// Records that the difference still exists, and whether its rollout has made progress.
    fn observe(&mut self, difference: &VersionDifference, now: Monotonic) {
        self.last_seen = now;

        for (version, runners) in &difference.runners {
            let previous_min = self.min_runners.get(version);
            if previous_min.is_none_or(|&min| runners.len() < min) {
                self.min_runners.insert(version.clone(), runners.len());
                self.last_progress = now;
            }
        }
    }
}

impl HandlerVersionMismatchAlerter {
    pub(super) fn new(alert_after: Duration) -> Self {
        Self {
            alert_after,
            tracked: BTreeMap::new(),
        }
    }

    /// Fires, updates or resolves the alert by the differences of a new reading.
    pub(super) fn update(
        &mut self,
        differences: &[VersionDifference],
        now: Monotonic,
        publisher: &StoreAlertPublisher<'_>,
    ) {
        let mut stalled = Vec::new();
        let mut has_unreported = false;

        for difference in differences
            .iter()
            .filter(|difference| difference.is_fault())
        {
            let first_kind = difference.kinds.first().cloned();
            let tracked = self
                .tracked
                .entry(first_kind)
                .or_insert(TrackedHandlerVersionMismatch {
                    min_runners: BTreeMap::new(),
                    last_progress: now,
                    last_seen: now,
                    reported_as: None,
                });
            tracked.observe(difference, now);

            let stalled_for = now.saturating_duration_since(tracked.last_progress);
            if tracked.reported_as.is_some() || stalled_for >= self.alert_after * STALL_FACTOR {
                let state = Some((difference.what, difference.reason.is_some()));
                has_unreported |= tracked.reported_as != state;
                tracked.reported_as = state;
                stalled.push(difference);
            }
        }

        // A restarting runner is missing for a moment, which must not resolve the alert.
        self.tracked.retain(|_, tracked| {
            now.saturating_duration_since(tracked.last_seen) < self.alert_after * 2
        });

        let key = publisher.alert_key("versions");
        let message =
            |text| AlertMessage::new(AlertCategory::Versions, key, text, publisher.common);
        if has_unreported {
            let text = describe_differences(&stalled, self.alert_after * STALL_FACTOR);
            let kind = stalled
                .iter()
                .find_map(|difference| difference.kinds.first().cloned());
            publisher.publish(AlertMessage {
                kind,
                ..message(text).with_problem(&version_difference_problem(stalled[0]))
            });
        } else if self
            .tracked
            .values()
            .all(|tracked| tracked.reported_as.is_none())
        {
            let text = "the live runners no longer differ in their versions".to_owned();
            publisher.resolve(message(text));
        }
    }
}

fn describe_differences(differences: &[&VersionDifference], min_age: Duration) -> String {
    // The error of a manifest ends with the wrong value, which may be a secret.
    let texts: Vec<&str> = differences
        .iter()
        .take(LISTED_DIFFERENCES_MAX)
        .filter_map(|difference| difference.message.split(", got ").next())
        .collect();
    let more = if differences.len() > LISTED_DIFFERENCES_MAX {
        ". `hourhand runner list` shows more"
    } else {
        ""
    };

    format!(
        "for {} or longer, {}{more}",
        human_duration(min_age),
        texts.join(". Also, ")
    )
}

#[cfg(test)]
mod tests {
    use hourhand_core::clock::monotonic;
    use hourhand_fleet::differences::find_version_differences;
    use hourhand_fleet::samples::runner_on;

    use super::*;
    use crate::alerts::dispatcher::AlertDispatcher;
    use crate::alerts::message::CommonAlertFields;

    /// Checks runners with these versions once a minute, one letter for each. Returns `!` where the
    /// alert is open.
    fn open(fleets: &str) -> String {
        let dispatcher = AlertDispatcher::for_urls(0);
        let common = CommonAlertFields::default();
        let start = monotonic();
        let publisher = StoreAlertPublisher {
            dispatcher: &dispatcher,
            common: &common,
            store_name: "s",
        };
        let mut alerter = HandlerVersionMismatchAlerter::new(Duration::from_secs(60));
        let check = |(minute, fleet): (u64, &str)| {
            let live: Vec<_> = fleet
                .chars()
                .map(|version| runner_on("r", &version.to_string()))
                .collect();
            alerter.update(
                &find_version_differences(&live),
                start + Duration::from_secs(60 * minute),
                &publisher,
            );
            if dispatcher.is_open("s/versions") {
                '!'
            } else {
                '.'
            }
        };
        (0..).zip(fleets.split_whitespace()).map(check).collect()
    }

    #[test]
    fn a_slow_rolling_update_raises_no_alert_and_a_stuck_one_does() {
        let slow = ["aaab ", "aabb ", "abbb ", "bbbb "]
            .map(|fleet| fleet.repeat(9))
            .concat();
        assert_eq!(open(&slow), ".".repeat(36));
        // More runners on the new version are no progress, and a restart is no end.
        let stuck = "ab abb ab abbb ab b ab ab ab ab ab b ab bb bb";
        assert_eq!(open(stuck), "..........!!!!.");
    }
}
