//! Runners that stay on different versions. All such differences share one alert: one machine can cause hundreds.

use std::collections::BTreeMap;
use std::time::Duration;

use hourhand_core::clock::Monotonic;
use hourhand_core::names::Name;
use hourhand_fleet::differences::{Difference, What};
use hourhand_fleet::open_alert::Subject;
use hourhand_util::phrases::span;

use super::message::Message;
use super::outlet::Outlet;
use crate::verdict::runners::of_difference;

/// A difference is reported once it has made no progress for this multiple of `alert_after`.
const LASTS: u32 = 10;
/// Most differences in a message.
const TOLD_MAX: usize = 3;

/// Tracks the differences between runners, each by its first kind. A difference of releases has no kind.
pub(super) struct Versions {
    after: Duration,
    lasting: BTreeMap<Option<Name>, Lasting>,
}

struct Lasting {
    /// The fewest runners that each version has had. In a rolling update, the old version's number keeps falling.
    fewest: BTreeMap<String, usize>,
    /// The last progress: a new version, or a new low of one.
    since: Monotonic,
    seen: Monotonic,
    /// Its sort when it was reported, and whether it had a reason.
    told: Option<(What, bool)>,
}

impl Lasting {
    /// Records that the difference still exists, and whether its rollout has made progress.
    fn observe(&mut self, difference: &Difference, now: Monotonic) {
        self.seen = now;

        for (version, runners) in &difference.runners {
            let previous_min = self.fewest.get(version);
            if previous_min.is_none_or(|&min| runners.len() < min) {
                self.fewest.insert(version.clone(), runners.len());
                self.since = now;
            }
        }
    }
}

impl Versions {
    pub(super) fn new(alert_after: Duration) -> Self {
        Self {
            after: alert_after,
            lasting: BTreeMap::new(),
        }
    }

    /// Fires, updates or resolves the alert by the differences of a new reading.
    pub(super) fn look(&mut self, differences: &[Difference], now: Monotonic, outlet: &Outlet<'_>) {
        let mut stalled = Vec::new();
        let mut has_unreported = false;

        for difference in differences
            .iter()
            .filter(|difference| difference.is_fault())
        {
            let first_kind = difference.kinds.first().cloned();
            let tracked = self.lasting.entry(first_kind).or_insert(Lasting {
                fewest: BTreeMap::new(),
                since: now,
                seen: now,
                told: None,
            });
            tracked.observe(difference, now);

            let stalled_for = now.saturating_duration_since(tracked.since);
            if tracked.told.is_some() || stalled_for >= self.after * LASTS {
                let state = Some((difference.what, difference.reason.is_some()));
                has_unreported |= tracked.told != state;
                tracked.told = state;
                stalled.push(difference);
            }
        }

        // A restarting runner is missing for a moment, which must not resolve the alert.
        self.lasting
            .retain(|_, tracked| now.saturating_duration_since(tracked.seen) < self.after * 2);

        let key = outlet.key("versions");
        let message = |text| Message::new(Subject::Versions, key, text, outlet.context);
        if has_unreported {
            let text = describe_differences(&stalled, self.after * LASTS);
            let kind = stalled
                .iter()
                .find_map(|difference| difference.kinds.first().cloned());
            outlet.board.publish(Message {
                kind,
                ..message(text).about(&of_difference(stalled[0]))
            });
        } else if self.lasting.values().all(|tracked| tracked.told.is_none()) {
            let text = "the live runners no longer differ in their versions".to_owned();
            outlet.board.resolve(message(text));
        }
    }
}

fn describe_differences(differences: &[&Difference], min_age: Duration) -> String {
    // The error of a manifest ends with the wrong value, which may be a secret.
    let texts: Vec<&str> = differences
        .iter()
        .take(TOLD_MAX)
        .filter_map(|difference| difference.message.split(", got ").next())
        .collect();
    let more = if differences.len() > TOLD_MAX {
        ". `hourhand runner list` shows more"
    } else {
        ""
    };

    format!(
        "for {} or longer, {}{more}",
        span(min_age),
        texts.join(". Also, ")
    )
}

#[cfg(test)]
mod tests {
    use hourhand_core::clock::monotonic;
    use hourhand_fleet::differences::differences;
    use hourhand_fleet::samples::runner_on;

    use super::*;
    use crate::alerts::board::Board;
    use crate::alerts::message::Context;

    /// Looks once a minute at runners with these versions, one letter for each. Returns `!` where the alert is open.
    fn open(fleets: &str) -> String {
        let board = Board::new(false);
        let context = Context::default();
        let start = monotonic();
        let outlet = Outlet {
            board: &board,
            context: &context,
            store: "s",
        };
        let mut versions = Versions::new(Duration::from_secs(60));
        let look = |(minute, fleet): (u64, &str)| {
            let live: Vec<_> = fleet
                .chars()
                .map(|version| runner_on("r", &version.to_string()))
                .collect();
            versions.look(
                &differences(&live),
                start + Duration::from_secs(60 * minute),
                &outlet,
            );
            if board.is_open("s/versions") {
                '!'
            } else {
                '.'
            }
        };
        (0..).zip(fleets.split_whitespace()).map(look).collect()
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
