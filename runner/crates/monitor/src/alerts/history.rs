//! Alerts in the fleet's list of events, with or without a webhook: one event when an alert fires, and one when it ends.

use std::collections::HashSet;
use std::time::Duration;

use hourhand_fleet::events::{FleetEventRecord, FleetEventType};
use hourhand_fleet::open_alert::OpenAlert;

use super::matching::alert_covers_problem;
use super::message::{AlertMessage, AlertStatus};
use crate::verdict::FleetHealthVerdict;

pub(super) fn alert_event(message: &AlertMessage) -> FleetEventRecord {
    let AlertMessage {
        key,
        text,
        status,
        common,
        ..
    } = message;
    let event = match status {
        AlertStatus::Resolved => FleetEventRecord::new(
            FleetEventType::Alert,
            end_event_name(key),
            format!("ended: {text}"),
        ),
        AlertStatus::Info => FleetEventRecord::new(FleetEventType::Alert, key, text),
        AlertStatus::Firing => {
            FleetEventRecord::new(FleetEventType::Alert, key, format!("fired: {text}"))
        }
    };

    let alert = (*status == AlertStatus::Firing).then(|| Box::new(message.to_open_alert()));
    FleetEventRecord {
        alert,
        ..event.by(&common.runner)
    }
}

/// The name of the event that ends the alert with this key.
fn end_event_name(key: &str) -> String {
    format!("{key} ended")
}

/// The alerts that have fired and not ended, the latest first. Their problems must still exist, because a reporter that stops
/// records no end.
pub fn open_alerts(verdict: &FleetHealthVerdict) -> Vec<(&FleetEventRecord, &OpenAlert)> {
    let mut open = Vec::new();
    let mut newer_names = HashSet::new();

    let alert_events = verdict
        .events
        .iter()
        .filter(|event| event.sort == FleetEventType::Alert);
    for event in alert_events {
        let is_latest = newer_names.insert(&event.name);
        if !is_latest || newer_names.contains(&end_event_name(&event.name)) {
            continue;
        }
        let Some(alert) = event.alert.as_deref() else {
            continue;
        };

        let has_problem = verdict
            .problems
            .iter()
            .any(|problem| alert_covers_problem(&event.name, alert, problem, Duration::ZERO));
        if has_problem {
            open.push((event, alert));
        }
    }
    open
}
