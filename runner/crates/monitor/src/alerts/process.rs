//! The alert about this process itself: a runner's claims fail, or `hourhand watch` can't read the store.

use std::time::Duration;

use hourhand_fleet::open_alert::AlertCategory;
use hourhand_store::StoreError;
use hourhand_telemetry::status::NotReadyReason;
use hourhand_util::phrases::human_duration;

use super::finding::{Absence, AlertCheck, Finding, Measure};
use super::message::{AlertMessage, CommonAlertFields};
use crate::verdict::runners::failing_claims_problem;
use crate::verdict::unavailable_store_problem;

pub(super) struct OwnClaimsCheck<'a> {
    pub(super) readiness: Result<(), NotReadyReason>,
    pub(super) common: &'a CommonAlertFields,
}

impl AlertCheck for OwnClaimsCheck<'_> {
    const CATEGORIES: &'static [AlertCategory] = &[AlertCategory::Claims];

    fn findings(&self) -> Vec<Finding> {
        let Err(reason @ NotReadyReason::NoClaim { since, error }) = &self.readiness else {
            return Vec::new();
        };
        let problem = match error {
            Some(error @ (StoreError::Unreachable(_) | StoreError::NotReady { .. })) => {
                unavailable_store_problem(error)
            }
            _ => failing_claims_problem(),
        };

        let name = &self.common.runner;
        let text = format!("runner {name} starts no jobs: {reason}");
        let message = AlertMessage::new(
            AlertCategory::Claims,
            format!("claims/{name}"),
            text,
            self.common,
        );
        vec![Finding::new(
            message.with_problem(&problem),
            Measure::Age(*since),
        )]
    }

    /// A runner whose slots are all busy is healthy: jobs that wait for it get the alert `overdue`.
    fn absence(&self, _message: &AlertMessage) -> Absence {
        match self.readiness {
            Ok(()) | Err(NotReadyReason::Full { .. }) => Absence::Gone,
            Err(_) => Absence::Unknown,
        }
    }

    fn ending(&self, _message: &AlertMessage, _is_shared: bool) -> String {
        format!("runner {} claims jobs again", self.common.runner)
    }
}

pub(super) struct StoreReadCheck<'a> {
    /// Why the store can't be read, and for how long.
    pub(super) outage: Option<(StoreError, Duration)>,
    pub(super) common: &'a CommonAlertFields,
}

impl AlertCheck for StoreReadCheck<'_> {
    const CATEGORIES: &'static [AlertCategory] = &[AlertCategory::Store];

    fn findings(&self) -> Vec<Finding> {
        let Some((error, age)) = &self.outage else {
            return Vec::new();
        };

        let name = &self.common.runner;
        let text = format!(
            "{name} has not been able to read the store for {}: {error}",
            human_duration(*age)
        );
        let message = AlertMessage::new(
            AlertCategory::Store,
            format!("store/{name}"),
            text,
            self.common,
        );
        let problem = unavailable_store_problem(error);
        vec![Finding::new(
            message.with_problem(&problem),
            Measure::Age(*age),
        )]
    }

    fn ending(&self, _message: &AlertMessage, _is_shared: bool) -> String {
        format!("{} can read the store again", self.common.runner)
    }
}
