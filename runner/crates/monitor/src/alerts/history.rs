//! Alerts in the fleet's list of events, with or without a webhook: one event when an alert fires, and one when it ends.

use std::collections::HashSet;
use std::time::Duration;

use hourhand_fleet::events::{Event, Sort};
use hourhand_fleet::open_alert::Open;

use super::matching::is_about;
use super::message::{Message, Status};
use crate::verdict::Verdict;

pub(super) fn event(message: &Message) -> Event {
    let Message {
        key,
        text,
        status,
        context,
        ..
    } = message;
    let event = match status {
        Status::Resolved => Event::new(Sort::Alert, end_of(key), format!("ended: {text}")),
        Status::Info => Event::new(Sort::Alert, key, text),
        Status::Firing => Event::new(Sort::Alert, key, format!("fired: {text}")),
    };

    let alert = (*status == Status::Firing).then(|| Box::new(message.to_open()));
    Event {
        alert,
        ..event.by(&context.runner)
    }
}

/// The name of the event that ends the alert with this key.
fn end_of(key: &str) -> String {
    format!("{key} ended")
}

/// The alerts that have fired and not ended, the latest first. Their problems must still exist, because a reporter that stops
/// records no end.
pub fn open_alerts(verdict: &Verdict) -> Vec<(&Event, &Open)> {
    let mut open = Vec::new();
    let mut newer_names = HashSet::new();

    let alert_events = verdict
        .events
        .iter()
        .filter(|event| event.sort == Sort::Alert);
    for event in alert_events {
        let is_latest = newer_names.insert(&event.name);
        if !is_latest || newer_names.contains(&end_of(&event.name)) {
            continue;
        }
        let Some(alert) = event.alert.as_deref() else {
            continue;
        };

        let has_problem = verdict
            .problems
            .iter()
            .any(|problem| is_about(&event.name, alert, problem, Duration::ZERO));
        if has_problem {
            open.push((event, alert));
        }
    }
    open
}
