//! Events for pagers. They identify an alert by its key and its severity, which are the same from every process.

use hourhand_core::outcome::capped;
use hourhand_fleet::open_alert::AlertCategory;
use hourhand_sandbox::sha256_of;
use hourhand_util::terminal::escaped;
use hourhand_util::units::rfc3339;
use serde_json::{Map, Value, json};

use crate::alerts::message::{AlertMessage, AlertStatus};

/// How long Alertmanager keeps a test, in milliseconds. It notifies only of alerts that outlast its `group_wait` of 30 s.
const TEST_ALERT_LIFETIME_MS: u64 = 120_000;
/// Limits of PagerDuty.
const DEDUP_KEY_BYTES_MAX: usize = 255;
const SUMMARY_BYTES_MAX: usize = 1_024;

fn severity(message: &AlertMessage) -> &'static str {
    match message.alert {
        AlertCategory::Test => "info",
        _ if message.urgent => "critical",
        _ => "warning",
    }
}

/// The keys of Hourhand's own format that have a value, without the text.
fn non_empty_fields(message: &AlertMessage) -> Map<String, Value> {
    let Ok(Value::Object(mut details)) = serde_json::to_value(message) else {
        return Map::new();
    };
    details.retain(|key, value| key != "text" && !value.is_null() && value != "");
    details
}

/// An event of PagerDuty's Events API v2.
pub(super) fn pagerduty_body(message: &AlertMessage, routing_key: &str) -> Value {
    let mut key = format!("{}/{}", message.key, severity(message));
    if key.len() > DEDUP_KEY_BYTES_MAX {
        key = sha256_of(key.as_bytes());
    }

    if message.status == AlertStatus::Resolved {
        return json!({"routing_key": routing_key, "dedup_key": key, "event_action": "resolve"});
    }

    let payload = json!({
        "summary": capped(format!("Hourhand: {}", escaped(&message.text)), SUMMARY_BYTES_MAX),
        "source": message.common.runner,
        "severity": severity(message),
        "timestamp": message.at,
        "class": message.alert,
        "custom_details": non_empty_fields(message),
    });
    json!({
        "routing_key": routing_key,
        "dedup_key": key,
        "event_action": "trigger",
        "client": "Hourhand",
        "payload": payload,
    })
}

/// A list with one alert, for Alertmanager's API v2.
///
/// An open alert has no `endsAt`, so it lasts for `resolve_timeout` by Alertmanager's own clock.
pub(super) fn alertmanager_body(message: &AlertMessage, now_ms: u64) -> Value {
    let name = format!("hourhand_{}", message.alert.as_str());
    // Other labels make another alert, so all that can change is an annotation.
    let labels = json!({"alertname": name, "key": message.key, "severity": severity(message)});

    let mut annotations = non_empty_fields(message);
    for value in annotations.values_mut() {
        if !value.is_string() {
            *value = value.to_string().into();
        }
    }
    annotations.insert("summary".to_owned(), escaped(&message.text).into());
    if let Some(next_step) = annotations.get("next_step").cloned() {
        // Most templates show the description.
        annotations.insert("description".to_owned(), next_step);
    }

    let mut alert = json!({"labels": labels, "annotations": annotations});
    match message.status {
        AlertStatus::Firing => {}
        AlertStatus::Resolved => alert["endsAt"] = message.at.clone().into(),
        AlertStatus::Info => {
            alert["startsAt"] = rfc3339(now_ms).into();
            alert["endsAt"] = rfc3339(now_ms + TEST_ALERT_LIFETIME_MS).into();
        }
    }
    json!([alert])
}
