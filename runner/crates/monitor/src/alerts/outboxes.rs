//! Outbox tables whose rows wait too long, and those with refused rows.

use std::collections::BTreeMap;
use std::time::Duration;

use hourhand_core::clock::Monotonic;
use hourhand_core::names::Name;
use hourhand_fleet::delay::Delay;
use hourhand_fleet::open_alert::Subject;
use hourhand_fleet::outbox_report::{OutboxReport, refused_rows};

use super::dead_letters::PERIOD;
use super::message::Message;
use super::outlet::Outlet;
use crate::verdict;

/// Fires and resolves the alerts about outbox tables.
pub(super) struct Outboxes {
    after: Duration,
    tables: BTreeMap<Name, Table>,
}

struct Table {
    /// When a runner last reported it, and how long its rows had waited then.
    reported: Monotonic,
    waited: Duration,
    /// The number of refused rows in the last alert, and when a higher one may be sent.
    refused: u64,
    next_refused: Monotonic,
}

impl Outlet<'_> {
    fn message(&self, alert: Subject, database: &Name, text: String) -> Message {
        let key = self.key(&format!("{}/{database}", alert.as_str()));
        Message {
            database: Some(database.clone()),
            ..Message::new(alert, key, text, self.context)
        }
    }
}

impl Outboxes {
    pub(super) fn new(alert_after: Duration) -> Self {
        Self {
            after: alert_after,
            tables: BTreeMap::new(),
        }
    }

    /// Whether no row was late at the last check.
    pub(super) fn is_calm(&self) -> bool {
        self.tables
            .values()
            .all(|table| table.waited < Duration::from_secs(1))
    }

    /// Fires and resolves alerts by the runners' latest reports.
    pub(super) fn look(
        &mut self,
        reports: BTreeMap<Name, OutboxReport>,
        now: Monotonic,
        outlet: &Outlet<'_>,
    ) {
        for (database, report) in reports {
            let new = Table {
                reported: now,
                waited: Duration::ZERO,
                refused: 0,
                next_refused: now,
            };
            let table = self.tables.entry(database.clone()).or_insert(new);
            table.reported = now;

            table.look_at_waiting(&database, &report, self.after, outlet);
            if let Some(rows) = report.refused {
                table.look_at_refused(&database, rows, outlet);
            }
        }
    }

    /// Ends the alerts of tables that no runner has reported for a while. A restart takes less time.
    pub(super) fn forget_unreported(&mut self, now: Monotonic, outlet: &Outlet<'_>) {
        let is_gone = |_: &Name, table: &mut Table| {
            now.saturating_duration_since(table.reported) > self.after
        };

        for (database, _) in self.tables.extract_if(.., is_gone) {
            for alert in [Subject::Outbox, Subject::OutboxRefused] {
                let text = format!(
                    "no live runner is set to drain the outbox of database {database} any more"
                );
                outlet.board.resolve(outlet.message(alert, &database, text));
            }
        }
    }
}

impl Table {
    /// Alerts if the oldest row stays old. A row can be old when it appears: after a long transaction,
    /// a retry, or a loss of data. So an alert takes two checks between which the table has not caught
    /// up.
    fn look_at_waiting(
        &mut self,
        database: &Name,
        report: &OutboxReport,
        alert_after: Duration,
        outlet: &Outlet<'_>,
    ) {
        let waited = report.waited();
        let waited_before = std::mem::replace(&mut self.waited, waited);
        let message = |text| outlet.message(Subject::Outbox, database, text);

        let is_on_time = report.is_readable && waited < alert_after / 2;
        let resolution = message(format!(
            "the outbox of database {database} is on time again"
        ));
        outlet
            .board
            .track_recovery(resolution, is_on_time, self.reported, alert_after);

        let is_stuck =
            waited >= alert_after && waited_before >= alert_after / 2 && waited > waited_before;
        if !is_stuck {
            return;
        }

        let problem = verdict::runners::stuck_outbox(database, report);
        let text = format!(
            "the outbox of database {database} is stuck: {}",
            report.explanation()
        );
        let message = Message {
            late_seconds: Some(waited.as_secs()),
            ..message(text).about(&problem)
        };

        // The end of an error is no new cause: the table catches up next.
        let open_cause = outlet
            .board
            .firing(&message.key)
            .and_then(|open| open.cause);
        let is_reported =
            open_cause.is_some_and(|cause| [cause, Delay::TooSlow].contains(&report.delay()));
        if !is_reported {
            outlet.board.publish(message);
        }
    }

    /// Alerts about refused rows. It leaves out their reasons, which can quote a row.
    fn look_at_refused(&mut self, database: &Name, rows: u64, outlet: &Outlet<'_>) {
        let message = |text| outlet.message(Subject::OutboxRefused, database, text);
        let is_update_due = rows > self.refused && self.next_refused <= self.reported;

        if rows == 0 {
            let text = format!("the outbox of database {database} has no refused rows");
            outlet.board.resolve(message(text));
        } else if self.refused == 0 || is_update_due {
            let text = format!(
                "the outbox of database {database} has {}: `hourhand outbox list {database}` shows why",
                refused_rows(rows)
            );
            let problem = verdict::runners::refusing_outbox(database, rows);
            outlet.board.publish(Message {
                refused: Some(rows),
                ..message(text).about(&problem)
            });
            self.refused = rows;
            self.next_refused = self.reported + PERIOD;
        }

        self.refused = self.refused.min(rows);
    }
}

#[cfg(test)]
mod tests {
    use hourhand_core::clock::monotonic;
    use hourhand_fleet::samples::name;

    use super::*;
    use crate::alerts::board::Board;
    use crate::alerts::message::Context;

    /// Takes a report every ten seconds: the age of the oldest row, and the number of refused rows. Returns the number in the
    /// open alert after each report.
    fn open(alert: Subject, looks: &[Option<(u64, u64)>]) -> Vec<Option<u64>> {
        let board = Board::new(false);
        let context = Context::default();
        let start = monotonic();
        let outlet = Outlet {
            board: &board,
            context: &context,
            store: "s",
        };
        let mut outboxes = Outboxes::new(Duration::from_secs(30));
        let look = |(n, look): (u64, &Option<(u64, u64)>)| {
            let report = |&(waited_s, rows): &(u64, u64)| {
                let waited_ms = waited_s * 1_000;
                let refused = Some(rows);
                (
                    name("shop"),
                    OutboxReport {
                        is_readable: true,
                        waited_ms,
                        refused,
                        obstacle: None,
                    },
                )
            };
            let now = start + Duration::from_secs(10 * n);
            outboxes.look(look.iter().map(report).collect(), now, &outlet);
            outboxes.forget_unreported(now, &outlet);
            board
                .open(alert)
                .first()
                .and_then(|message| message.late_seconds.or(message.refused))
        };
        (0..).zip(looks).map(look).collect()
    }

    #[test]
    fn only_rows_that_stay_old_raise_an_alert() {
        let stuck = |ages: &[u64]| {
            open(
                Subject::Outbox,
                &Vec::from_iter(ages.iter().map(|age| Some((*age, 0)))),
            )
        };
        assert_eq!(
            stuck(&[20, 30, 14, 15, 14, 0, 0, 0]),
            [
                None,
                Some(30),
                Some(30),
                Some(30),
                Some(30),
                Some(30),
                Some(30),
                None
            ]
        );
        assert_eq!(
            stuck(&[0, 600, 600, 400, 0]),
            [None; 5],
            "an old row passes through"
        );
    }

    #[test]
    fn more_refused_rows_are_news_once_in_ten_minutes_and_a_restart_ends_nothing() {
        let mut looks = vec![Some((0, 1))];
        looks.extend([Some((0, 5)); 60]);
        looks.extend([Some((0, 0)), Some((0, 2)), None, None, None, None]);
        let open = open(Subject::OutboxRefused, &looks);
        assert_eq!(
            open[59..],
            [
                Some(1),
                Some(5),
                None,
                Some(2),
                Some(2),
                Some(2),
                Some(2),
                None
            ]
        );
    }
}
