//! Outbox tables whose rows wait too long, and those with refused rows.

use std::collections::BTreeMap;
use std::time::Duration;

use hourhand_core::clock::Monotonic;
use hourhand_core::names::Name;
use hourhand_fleet::delay::ProblemCause;
use hourhand_fleet::open_alert::AlertCategory;
use hourhand_fleet::outbox_report::{OutboxTableHealthReport, refused_rows};

use super::dead_letters::REPORT_INTERVAL;
use super::message::AlertMessage;
use super::publisher::StoreAlertPublisher;
use crate::verdict;

/// Fires and resolves the alerts about outbox tables.
pub(super) struct OutboxTableAlerter {
    alert_after: Duration,
    tables: BTreeMap<Name, OutboxTableAlertState>,
}

struct OutboxTableAlertState {
    /// When a runner last reported it, and how long its rows had waited then.
    last_reported: Monotonic,
    oldest_row_age: Duration,
    /// The number of refused rows in the last alert, and when a higher one may be sent.
    alerted_refused_rows: u64,
    next_refused_alert: Monotonic,
}

impl StoreAlertPublisher<'_> {
    fn outbox_message(&self, alert: AlertCategory, database: &Name, text: String) -> AlertMessage {
        let key = self.alert_key(&format!("{}/{database}", alert.as_str()));
        AlertMessage {
            database: Some(database.clone()),
            ..AlertMessage::new(alert, key, text, self.common)
        }
    }
}

impl OutboxTableAlerter {
    pub(super) fn new(alert_after: Duration) -> Self {
        Self {
            alert_after,
            tables: BTreeMap::new(),
        }
    }

    /// Whether no row was late at the last check.
    pub(super) fn has_no_late_row(&self) -> bool {
        self.tables
            .values()
            .all(|table| table.oldest_row_age < Duration::from_secs(1))
    }

    /// Fires and resolves alerts by the runners' latest reports.
    pub(super) fn update(
        &mut self,
        reports: BTreeMap<Name, OutboxTableHealthReport>,
        now: Monotonic,
        publisher: &StoreAlertPublisher<'_>,
    ) {
        for (database, report) in reports {
            let new = OutboxTableAlertState {
                last_reported: now,
                oldest_row_age: Duration::ZERO,
                alerted_refused_rows: 0,
                next_refused_alert: now,
            };
            let table = self.tables.entry(database.clone()).or_insert(new);
            table.last_reported = now;

            table.check_waiting_rows(&database, &report, self.alert_after, publisher);
            if let Some(rows) = report.refused {
                table.check_refused_rows(&database, rows, publisher);
            }
        }
    }

    /// Ends the alerts of tables that no runner has reported for a while. A restart takes less time.
    pub(super) fn resolve_unreported(
        &mut self,
        now: Monotonic,
        publisher: &StoreAlertPublisher<'_>,
    ) {
        let is_gone = |_: &Name, table: &mut OutboxTableAlertState| {
            now.saturating_duration_since(table.last_reported) > self.alert_after
        };

        for (database, _) in self.tables.extract_if(.., is_gone) {
            for alert in [AlertCategory::Outbox, AlertCategory::OutboxRefused] {
                let text = format!(
                    "no live runner is set to drain the outbox of database {database} any more"
                );
                publisher.resolve(publisher.outbox_message(alert, &database, text));
            }
        }
    }
}

impl OutboxTableAlertState {
    /// Alerts if the oldest row stays old. A row can be old when it appears: after a long transaction,
    /// a retry, or a loss of data. So an alert takes two checks between which the table has not caught
    /// up.
    fn check_waiting_rows(
        &mut self,
        database: &Name,
        report: &OutboxTableHealthReport,
        alert_after: Duration,
        publisher: &StoreAlertPublisher<'_>,
    ) {
        let waited = report.waited();
        let waited_before = std::mem::replace(&mut self.oldest_row_age, waited);
        let message = |text| publisher.outbox_message(AlertCategory::Outbox, database, text);

        let is_on_time = report.is_readable && waited < alert_after / 2;
        let resolution = message(format!(
            "the outbox of database {database} is on time again"
        ));
        publisher.dispatcher.track_recovery(
            resolution,
            is_on_time,
            self.last_reported,
            alert_after,
        );

        let is_stuck =
            waited >= alert_after && waited_before >= alert_after / 2 && waited > waited_before;
        if !is_stuck {
            return;
        }

        let problem = verdict::runners::stuck_outbox_problem(database, report);
        let text = format!(
            "the outbox of database {database} is stuck: {}",
            report.explanation()
        );
        let message = AlertMessage {
            late_seconds: Some(waited.as_secs()),
            ..message(text).with_problem(&problem)
        };

        // The end of an error is no new cause: the table catches up next.
        let open_cause = publisher
            .dispatcher
            .firing_message(&message.key)
            .and_then(|open| open.cause);
        let is_reported = open_cause
            .is_some_and(|cause| [cause, ProblemCause::TooSlow].contains(&report.delay_cause()));
        if !is_reported {
            publisher.publish(message);
        }
    }

    /// Alerts about refused rows. It leaves out their reasons, which can quote a row.
    fn check_refused_rows(
        &mut self,
        database: &Name,
        rows: u64,
        publisher: &StoreAlertPublisher<'_>,
    ) {
        let message = |text| publisher.outbox_message(AlertCategory::OutboxRefused, database, text);
        let is_update_due =
            rows > self.alerted_refused_rows && self.next_refused_alert <= self.last_reported;

        if rows == 0 {
            let text = format!("the outbox of database {database} has no refused rows");
            publisher.resolve(message(text));
        } else if self.alerted_refused_rows == 0 || is_update_due {
            let text = format!(
                "the outbox of database {database} has {}: `hourhand outbox list {database}` shows why",
                refused_rows(rows)
            );
            let problem = verdict::runners::refused_rows_problem(database, rows);
            publisher.publish(AlertMessage {
                refused: Some(rows),
                ..message(text).with_problem(&problem)
            });
            self.alerted_refused_rows = rows;
            self.next_refused_alert = self.last_reported + REPORT_INTERVAL;
        }

        self.alerted_refused_rows = self.alerted_refused_rows.min(rows);
    }
}

#[cfg(test)]
mod tests {
    use hourhand_core::clock::monotonic;
    use hourhand_fleet::samples::name;

    use super::*;
    use crate::alerts::dispatcher::AlertDispatcher;
    use crate::alerts::message::CommonAlertFields;

    /// Takes a report every ten seconds: the age of the oldest row, and the number of refused rows. Returns the number in the
    /// open alert after each report.
    fn alert_values_after(
        alert: AlertCategory,
        reports: &[Option<(u64, u64)>],
    ) -> Vec<Option<u64>> {
        let dispatcher = AlertDispatcher::for_urls(0);
        let common = CommonAlertFields::default();
        let start = monotonic();
        let publisher = StoreAlertPublisher {
            dispatcher: &dispatcher,
            common: &common,
            store_name: "s",
        };
        let mut alerter = OutboxTableAlerter::new(Duration::from_secs(30));
        let check = |(n, reported): (u64, &Option<(u64, u64)>)| {
            let report = |&(waited_s, rows): &(u64, u64)| {
                let waited_ms = waited_s * 1_000;
                let refused = Some(rows);
                (
                    name("shop"),
                    OutboxTableHealthReport {
                        is_readable: true,
                        waited_ms,
                        refused,
                        obstacle: None,
                    },
                )
            };
            let now = start + Duration::from_secs(10 * n);
            alerter.update(reported.iter().map(report).collect(), now, &publisher);
            alerter.resolve_unreported(now, &publisher);
            dispatcher
                .firing_messages(alert)
                .first()
                .and_then(|message| message.late_seconds.or(message.refused))
        };
        (0..).zip(reports).map(check).collect()
    }

    #[test]
    fn only_rows_that_stay_old_raise_an_alert() {
        let stuck = |ages: &[u64]| {
            alert_values_after(
                AlertCategory::Outbox,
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
    fn the_refused_rows_alert_updates_every_ten_minutes_and_survives_a_restart() {
        let mut reports = vec![Some((0, 1))];
        reports.extend([Some((0, 5)); 60]);
        reports.extend([Some((0, 0)), Some((0, 2)), None, None, None, None]);
        let open = alert_values_after(AlertCategory::OutboxRefused, &reports);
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
