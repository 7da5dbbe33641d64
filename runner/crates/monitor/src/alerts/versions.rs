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

/// A difference is reported once it has lasted, without progress, so many times the age that makes a job late.
const LASTS: u32 = 10;
/// Most differences in a message.
const TOLD_MAX: usize = 3;

/// The differences at the last looks, each by its first kind. That of releases has none.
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

impl Versions {
    pub(super) fn new(after: Duration) -> Self {
        Self {
            after,
            lasting: BTreeMap::new(),
        }
    }

    /// Takes in the differences of a new reading.
    pub(super) fn look(&mut self, differences: &[Difference], now: Monotonic, outlet: &Outlet<'_>) {
        let (mut long, mut is_news) = (Vec::new(), false);
        for difference in differences.iter().filter(|one| one.is_fault()) {
            let new = Lasting {
                fewest: BTreeMap::new(),
                since: now,
                seen: now,
                told: None,
            };
            let lasting = self
                .lasting
                .entry(difference.kinds.first().cloned())
                .or_insert(new);
            lasting.seen = now;
            for (version, runners) in &difference.runners {
                if lasting
                    .fewest
                    .get(version)
                    .is_none_or(|fewest| runners.len() < *fewest)
                {
                    lasting.fewest.insert(version.clone(), runners.len());
                    lasting.since = now;
                }
            }
            if lasting.told.is_some()
                || now.saturating_duration_since(lasting.since) >= self.after * LASTS
            {
                let state = Some((difference.what, difference.reason.is_some()));
                is_news |= std::mem::replace(&mut lasting.told, state) != state;
                long.push(difference);
            }
        }
        // A runner that restarts doesn't count for a moment, which ends nothing.
        self.lasting
            .retain(|_, lasting| now.saturating_duration_since(lasting.seen) < self.after * 2);
        let key = outlet.key("versions");
        let message = |text| Message::new(Subject::Versions, key, text, outlet.context);
        if is_news {
            // The error of a manifest ends with the wrong value, which may be a secret.
            let told = long
                .iter()
                .take(TOLD_MAX)
                .filter_map(|one| one.message.split(", got ").next());
            let told: Vec<&str> = told.collect();
            let more = if long.len() > TOLD_MAX {
                ". `hourhand runner list` shows more"
            } else {
                ""
            };
            let text = format!(
                "for {} or longer, {}{more}",
                span(self.after * LASTS),
                told.join(". Also, ")
            );
            let kind = long.iter().find_map(|one| one.kinds.first().cloned());
            outlet.board.raise(Message {
                kind,
                ..message(text).about(&of_difference(long[0]))
            });
        } else if self.lasting.values().all(|lasting| lasting.told.is_none()) {
            outlet.board.resolve(message(
                "the live runners no longer differ in their versions".to_owned(),
            ));
        }
    }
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
        let (board, context, start) = (Board::new(false), Context::default(), monotonic());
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
