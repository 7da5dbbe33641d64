//! Outbox tables whose rows wait too long, and those with refused rows.

use std::collections::BTreeMap;

use hourhand_core::names::Name;
use hourhand_fleet::delay::ProblemCause;
use hourhand_fleet::open_alert::AlertCategory;
use hourhand_fleet::outbox_report::{OutboxTableHealthReport, refused_rows};

use super::finding::{Absence, AlertCheck, Finding, Measure};
use super::message::AlertMessage;
use super::publisher::AlertPublisher;
use crate::verdict::runners::{refused_rows_problem, stuck_outbox_problem};

pub(super) struct OutboxTableCheck<'a> {
    pub(super) reports: BTreeMap<Name, OutboxTableHealthReport>,
    /// Whether these are the reports of all live runners, and there is one.
    pub(super) are_reports_complete: bool,
    pub(super) publisher: &'a AlertPublisher<'a>,
}

impl AlertCheck for OutboxTableCheck<'_> {
    const CATEGORIES: &'static [AlertCategory] =
        &[AlertCategory::Outbox, AlertCategory::OutboxRefused];

    fn findings(&self) -> Vec<Finding> {
        let mut findings = Vec::new();
        for (database, report) in &self.reports {
            findings.push(self.waiting_rows(database, report));
            if let Some(rows @ 1..) = report.refused {
                findings.push(self.refused_rows(database, rows));
            }
        }
        findings
    }

    fn absence(&self, message: &AlertMessage) -> Absence {
        match (self.report_for(message), message.alert) {
            (None, _) if self.are_reports_complete => Absence::Gone,
            (Some(report), AlertCategory::Outbox) if report.is_readable => Absence::Gone,
            (Some(report), AlertCategory::OutboxRefused) if report.refused.is_some() => {
                Absence::Mended
            }
            _ => Absence::Unknown,
        }
    }

    fn ending(&self, message: &AlertMessage, _is_shared: bool) -> String {
        let database = message.database.as_ref().map_or("", Name::as_str);
        let outbox = format!("the outbox of database {database}");
        match (self.report_for(message), message.alert) {
            (None, _) => format!("no live runner is set to drain {outbox} any more"),
            (_, AlertCategory::Outbox) => format!("{outbox} is on time again"),
            _ => format!("{outbox} has no refused rows"),
        }
    }
}

impl OutboxTableCheck<'_> {
    fn report_for(&self, message: &AlertMessage) -> Option<&OutboxTableHealthReport> {
        self.reports.get(message.database.as_ref()?)
    }

    fn message(&self, alert: AlertCategory, database: &Name, text: String) -> AlertMessage {
        let name = format!("{}/{database}", alert.as_str());
        AlertMessage {
            database: Some(database.clone()),
            ..self.publisher.message(alert, &name, text)
        }
    }

    /// A row can be old when it appears: after a long transaction, a retry, or a loss of data.
    fn waiting_rows(&self, database: &Name, report: &OutboxTableHealthReport) -> Finding {
        let text = format!(
            "the outbox of database {database} is stuck: {}",
            report.explanation()
        );
        let problem = stuck_outbox_problem(database, report);
        let message = AlertMessage {
            late_seconds: Some(report.waited().as_secs()),
            ..self
                .message(AlertCategory::Outbox, database, text)
                .with_problem(&problem)
        };

        Finding {
            // The end of an error is no new cause: the table catches up next.
            variant: (problem.cause != ProblemCause::TooSlow).then(|| problem.cause.to_string()),
            ..Finding::new(message, Measure::Lag(report.waited()))
        }
    }

    /// The message leaves out the reasons, which can quote a row.
    fn refused_rows(&self, database: &Name, rows: u64) -> Finding {
        let text = format!(
            "the outbox of database {database} has {}: `hourhand outbox list {database}` shows why",
            refused_rows(rows)
        );
        let problem = refused_rows_problem(database, rows);
        let message = AlertMessage {
            refused: Some(rows),
            ..self
                .message(AlertCategory::OutboxRefused, database, text)
                .with_problem(&problem)
        };

        Finding {
            count: rows,
            ..Finding::new(message, Measure::Presence)
        }
    }
}
