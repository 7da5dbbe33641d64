//! What a runner reports about an outbox table in its heartbeat.
//!
//! A healthy table has a report too: it shows that one runner drains what another cannot read.

use std::time::Duration;

use hourhand_core::names::Name;
use hourhand_sandbox::grants::kind_covers;
use hourhand_util::phrases::human_duration;
use hourhand_util::units::count_with_noun;
use serde::{Deserialize, Serialize};

use crate::delay::ProblemCause;

/// The dashboard and the doctor call a table stuck after this time. Alerts have `alert_after`.
pub const STUCK_AFTER: Duration = Duration::from_secs(5);

/// What keeps a runner from draining an outbox table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum OutboxDrainFailureSource {
    /// The application's database.
    Database,
    /// Hourhand's store.
    Store,
    /// The table belongs to another store.
    Owner,
}

/// An outbox table, as one runner has last seen it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutboxTableHealthReport {
    pub is_readable: bool,
    /// The age of the oldest waiting row, or 0. If the table is not readable, the time since the last read.
    pub waited_ms: u64,
    /// The refused rows; `None` until they are counted, and while the table is not readable.
    pub refused: Option<u64>,
    /// Why the runner cannot read or drain the table, and what to do.
    pub obstacle: Option<(OutboxDrainFailureSource, String)>,
}

impl OutboxTableHealthReport {
    pub fn waited(&self) -> Duration {
        Duration::from_millis(self.waited_ms)
    }

    /// Whether the runner gets at the table's rows. A store that refuses them doesn't count against that.
    pub fn is_accessible(&self) -> bool {
        let is_database_failing =
            matches!(self.obstacle, Some((OutboxDrainFailureSource::Database, _)));
        self.is_readable && !is_database_failing
    }

    /// Why its rows wait, if they do.
    pub fn delay_cause(&self) -> ProblemCause {
        match self.obstacle {
            Some((OutboxDrainFailureSource::Store, _)) => ProblemCause::UnavailableStore,
            Some((OutboxDrainFailureSource::Owner, _)) => ProblemCause::Outbox,
            None if self.is_readable => ProblemCause::TooSlow,
            Some((OutboxDrainFailureSource::Database, _)) | None => {
                ProblemCause::UnavailableDatabase
            }
        }
    }

    /// Why its rows wait, as a text for people.
    pub fn reason(&self) -> String {
        match &self.obstacle {
            Some((OutboxDrainFailureSource::Store, reason)) => {
                format!("the store takes no jobs: {reason}")
            }
            Some((_, reason)) => reason.clone(),
            None if self.is_readable => {
                "the runner that drains it is too slow, or waits for an answer".to_owned()
            }
            None => "the runner waits for an answer".to_owned(),
        }
    }

    /// What an operator should do about it.
    pub fn next_step(&self) -> &'static str {
        match self.obstacle {
            Some(_) => "remove this cause; no row is lost meanwhile",
            None => "check the load of the database and of that runner; no row is lost meanwhile",
        }
    }

    /// Why its rows wait, and for how long.
    pub fn explanation(&self) -> String {
        let waited = human_duration(self.waited());
        let reason = self.reason();

        if self.is_readable {
            format!("its oldest row has waited for {waited}: {reason}")
        } else {
            format!("its table has not been read for {waited}: {reason}")
        }
    }

    /// Adds the report of another runner. One runner that drains is enough, so the better report counts.
    pub(super) fn merge(&mut self, mut other: Self) {
        let badness = |report: &Self| (!report.is_readable, report.waited_ms);
        if badness(&other) < badness(self) {
            std::mem::swap(self, &mut other);
        }

        // Runners count at different times, and only the one whose turn it is meets an obstacle.
        self.refused = self.refused.max(other.refused);
        if self.obstacle.is_none() && self.is_readable == other.is_readable {
            self.obstacle = other.obstacle;
        }
    }
}

/// How a runner holds back jobs for an outbox table. Times are in milliseconds.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClaimPauseForOutboxLag {
    /// The setting `outbox.kinds`.
    pub kinds: Vec<String>,
    /// The setting `outbox.hold`, or its default.
    pub max_ms: u64,
    /// Whether that setting is left out, so that jobs wait without a limit for an inaccessible table.
    pub waits_while_unreadable: bool,
    /// Whether they do so now, because no live runner with the table gets at its rows.
    pub is_unlimited: bool,
    /// The store has the rows that were committed before this time of its clock.
    pub drained_ms: u64,
    /// Whether that time was too old at the last heartbeat.
    pub is_behind: bool,
    /// It grows while the table is behind, and shrinks while it isn't. So jobs are held for half of the time at most.
    pub used_ms: u64,
}

impl ClaimPauseForOutboxLag {
    /// Whether jobs of a kind wait if the table is behind.
    pub fn covers(&self, kind: &Name) -> bool {
        let has_time_left = self.used_ms < self.max_ms;
        has_time_left
            && self
                .kinds
                .iter()
                .any(|pattern| kind_covers(pattern, kind.as_str()))
    }

    /// Whether the hold's time is used up, so that jobs start although the table is still behind.
    pub fn has_expired(&self) -> bool {
        self.is_behind && self.max_ms > 0 && self.used_ms >= self.max_ms
    }
}

/// A number of refused rows, with the words for them.
pub fn refused_rows(count: u64) -> String {
    count_with_noun(count, "refused row")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::{RunnerReport, merged_outbox_reports};
    use crate::samples::{name, runner};

    #[test]
    fn merged_reports_prefer_the_runner_that_is_least_behind() {
        let report =
            |is_readable, waited_ms, refused, culprit: Option<OutboxDrainFailureSource>| {
                OutboxTableHealthReport {
                    is_readable,
                    waited_ms,
                    refused,
                    obstacle: culprit.map(|culprit| (culprit, "why".to_owned())),
                }
            };
        let fleet = |reports: [&OutboxTableHealthReport; 2]| {
            let runners = reports.map(|report| {
                runner(
                    &[],
                    RunnerReport {
                        outboxes: [(name("shop"), report.clone())].into(),
                        ..RunnerReport::default()
                    },
                )
            });
            merged_outbox_reports(&runners)
                .remove(&name("shop"))
                .expect("a report")
        };

        let unreadable = report(false, 5, None, Some(OutboxDrainFailureSource::Database));
        let waiting = report(true, 90, Some(1), None);
        let failing = report(true, 91, Some(2), Some(OutboxDrainFailureSource::Store));

        assert_eq!(
            [
                fleet([&unreadable, &waiting]),
                fleet([&waiting, &unreadable])
            ],
            [waiting.clone(), waiting.clone()]
        );
        assert_eq!(
            fleet([&failing, &waiting]),
            report(true, 90, Some(2), Some(OutboxDrainFailureSource::Store))
        );
        assert_eq!(
            fleet([&report(false, 60_000, None, None), &unreadable]),
            unreadable
        );
    }
}
