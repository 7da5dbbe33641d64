//! Stores the alerts that are open at a receiver, so that another process can resolve them after
//! their own process is gone.
//!
//! Each receiver has one [record](OpenAlertsKey): a JSON object with its open alerts by key. All
//! processes with that receiver write their changes into it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use hourhand_config::alerts::{AlertFormat, AlertWebhook};
use hourhand_core::clock::Monotonic;
use hourhand_core::troubles::RunnerProblemKind;
use hourhand_fleet::open_alert::{AlertCategory, OpenAlert};
use hourhand_sandbox::sha256_of;
use hourhand_store::records::own::{self, ALERTS_MAX, OpenAlertsKey};
use hourhand_store::store_view::StoreStatsCache;
use hourhand_store::{Store, StoreError};
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::dispatcher::{AlertDispatcher, UnsavedAlertChanges};
use super::matching::alert_covers_problem;
use super::message::AlertMessage;
use super::publisher::AlertPublisher;
use super::rules::AlertRule;
use crate::verdict::FleetHealthVerdict;

/// When a write that has failed is tried again.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// Another process's alert `dead_letters` ends after this multiple of `alert_after`.
const DEAD_LETTERS_RECOVERY_FACTOR: u32 = 20;

#[derive(Clone)]
pub(super) struct OpenAlertStore {
    stats_cache: Arc<StoreStatsCache>,
    receiver_hash: String,
    alert_after: Duration,
    /// Since when each alert of another process has had no problem.
    healthy_since: BTreeMap<String, Monotonic>,
}

impl OpenAlertStore {
    pub(super) fn new(
        stats_cache: Arc<StoreStatsCache>,
        webhook: &AlertWebhook,
        alert_after: Duration,
    ) -> Self {
        // All services of PagerDuty have the same URL.
        let service_key = match &webhook.secret {
            Some(secret) if webhook.format == AlertFormat::PagerDuty => secret.0.as_str(),
            _ => "",
        };
        let receiver = format!("{} {} {service_key}", webhook.format.as_str(), webhook.url);

        // The hash is long enough to distinguish receivers, and too short to reveal their tokens.
        let receiver_hash = sha256_of(receiver.as_bytes())[..8].to_owned();
        Self {
            stats_cache,
            receiver_hash,
            alert_after,
            healthy_since: BTreeMap::new(),
        }
    }

    /// Reads the receiver's open alerts, and applies `changes` to the result.
    async fn read_with_changes(
        &self,
        changes: UnsavedAlertChanges,
    ) -> Result<Map<String, Value>, StoreError> {
        let store = &**self.stats_cache.store();

        let stored = own::read_one(store, OpenAlertsKey(&self.receiver_hash)).await?;
        let mut alerts = parse_record(&stored.unwrap_or_default());

        alerts.retain(|key, _| !changes.contains_key(key));
        for (key, open) in changes {
            let Some(open) = open else { continue };
            let is_over_limit =
                open.alert == AlertCategory::DeadLetters && alerts.len() >= ALERTS_MAX;
            if !is_over_limit {
                alerts.insert(key, json!(open));
            }
        }

        Ok(alerts)
    }

    async fn write_changes(&self, changes: UnsavedAlertChanges) -> Result<(), StoreError> {
        let alerts = self.read_with_changes(changes).await?;
        let store = &**self.stats_cache.store();

        if alerts.is_empty() {
            own::delete(store, OpenAlertsKey(&self.receiver_hash)).await?;
        } else {
            let record = Value::Object(alerts).to_string();
            own::write(store, OpenAlertsKey(&self.receiver_hash), record.as_bytes()).await?;
        }
        Ok(())
    }

    /// Saves the dispatcher's changes until the future is dropped. No webhook call waits for a save.
    pub(super) async fn run_saver(alert_store: Option<Self>, dispatcher: &AlertDispatcher) {
        let Some(alert_store) = alert_store else {
            return;
        };
        let mut has_logged_failure = false;

        loop {
            let changes = dispatcher.wait_for_unsaved_changes().await;
            let Err(error) = alert_store.write_changes(changes.clone()).await else {
                dispatcher.mark_saved(&changes);
                has_logged_failure = false;
                RunnerProblemKind::StoreCalls.end("open alerts");
                continue;
            };

            if !error.is_passing() {
                RunnerProblemKind::StoreCalls.recur("open alerts", &error);
            }
            if !has_logged_failure {
                has_logged_failure = true;
                tracing::warn!(
                    %error,
                    "cannot keep the open alerts in the store, trying again later"
                );
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    /// Passes the stored alerts to the dispatcher. After a read error, the next check retries.
    pub(super) async fn load_into(&self, dispatcher: &AlertDispatcher) {
        let Ok(alerts) = self.read_with_changes(dispatcher.unsaved_changes()).await else {
            return;
        };

        // A later version may have stored subjects that this one can't parse.
        let readable = alerts
            .iter()
            .filter_map(|(key, open)| Some((key.clone(), OpenAlert::deserialize(open).ok()?)));
        dispatcher.sync_with_stored(readable.collect());
    }

    /// Ends the alerts of other processes that this one has not raised again, once their problem has been gone for a while.
    pub(super) fn resolve_inherited(
        &mut self,
        verdict: &FleetHealthVerdict,
        now: Monotonic,
        publisher: &AlertPublisher<'_>,
    ) {
        let healthy_before = std::mem::take(&mut self.healthy_since);
        for (key, open) in publisher.dispatcher.inherited_alerts() {
            let is_unjudged = verdict
                .unjudged_causes
                .iter()
                .any(|cause| open.cause.as_deref() == Some(cause.as_str()));
            let is_its_problem =
                |problem| alert_covers_problem(&key, &open, problem, self.alert_after);
            if is_unjudged || verdict.problems.iter().any(is_its_problem) {
                continue;
            }

            let since = healthy_before.get(&key).copied().unwrap_or(now);
            let ends_after = match open.alert {
                AlertCategory::DeadLetters => self.alert_after * DEAD_LETTERS_RECOVERY_FACTOR,
                alert => AlertRule::of(alert, None, self.alert_after).ends_after,
            };
            if now < since + self.alert_after + ends_after {
                self.healthy_since.insert(key, since);
                continue;
            }

            let name = key
                .strip_prefix(&format!("{}/", publisher.store_name))
                .unwrap_or(&key);
            let text = format!(
                "the problem {name}, which {} reported, has ended",
                open.runner
            );
            let resolution = AlertMessage::resolving(open, key, text, publisher.common);
            publisher.dispatcher.publish(resolution);
        }
    }
}

/// A damaged record counts as empty.
fn parse_record(record: &[u8]) -> Map<String, Value> {
    serde_json::from_slice(record).unwrap_or_default()
}

/// The keys of the alerts that a store has as open, at any receiver.
pub async fn open_alert_keys(store: &dyn Store) -> Result<BTreeSet<String>, StoreError> {
    let records = own::read_all::<OpenAlertsKey<'_>>(store).await?;

    Ok(records
        .iter()
        .flat_map(|(_, record)| parse_record(record))
        .map(|(key, _)| key)
        .collect())
}
