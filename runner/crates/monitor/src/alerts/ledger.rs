//! Stores the alerts that are open at a receiver, so that another process can resolve them after
//! their own process is gone.
//!
//! Each receiver has one [record](OpenAlerts): a JSON object with its open alerts by key. All processes with that receiver
//! write their changes into it. Alerts that version 0.3 has stored count too, and move there with the next write.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use hourhand_config::alerts::{Format, Webhook};
use hourhand_core::clock::Monotonic;
use hourhand_core::troubles::Trouble;
use hourhand_fleet::open_alert::{Open, Subject};
use hourhand_sandbox::sha256_of;
use hourhand_store::records::own::{self, ALERTS_MAX, FormerOpenAlerts, OpenAlerts};
use hourhand_store::store_view::StoreView;
use hourhand_store::{Store, StoreError};
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::board::{Board, Changes};
use super::lasting::quiet;
use super::matching::is_about;
use super::message::Message;
use super::outlet::Outlet;
use crate::verdict::Verdict;

/// When a write that has failed is tried again.
const RETRY: Duration = Duration::from_secs(10);

#[derive(Clone)]
pub(super) struct Ledger {
    view: Arc<StoreView>,
    /// A hash of the receiver.
    receiver: String,
    after: Duration,
    /// Since when each alert of another process has had no problem.
    quiet_since: BTreeMap<String, Monotonic>,
}

struct StoredOpenAlerts {
    by_key: Map<String, Value>,
    /// Whether the store still has a record of version 0.3.
    has_legacy_record: bool,
}

impl Ledger {
    pub(super) fn new(view: Arc<StoreView>, webhook: &Webhook, alert_after: Duration) -> Self {
        // All services of PagerDuty have the same URL.
        let service_key = match &webhook.secret {
            Some(secret) if webhook.format == Format::PagerDuty => secret.0.as_str(),
            _ => "",
        };
        let receiver = format!("{} {} {service_key}", webhook.format.as_str(), webhook.url);

        // The hash is long enough to distinguish receivers, and too short to reveal their tokens.
        let receiver = sha256_of(receiver.as_bytes())[..8].to_owned();
        Self {
            view,
            receiver,
            after: alert_after,
            quiet_since: BTreeMap::new(),
        }
    }

    /// Reads the receiver's open alerts, and applies `changes` to the result.
    async fn read(&self, changes: Changes) -> Result<StoredOpenAlerts, StoreError> {
        let store = &**self.view.store();

        // In this order, alerts that another process is moving are found in one of the two places.
        let legacy = own::read_one(store, FormerOpenAlerts(&self.receiver)).await?;
        let stored = own::read_one(store, OpenAlerts(&self.receiver)).await?;
        let mut alerts: Map<String, Value> = stored
            .iter()
            .chain(&legacy)
            .flat_map(|record| parsed(record))
            .collect();

        alerts.retain(|key, _| !changes.contains_key(key));
        for (key, open) in changes {
            let Some(open) = open else { continue };
            let is_over_limit = open.alert == Subject::DeadLetters && alerts.len() >= ALERTS_MAX;
            if !is_over_limit {
                alerts.insert(key, json!(open));
            }
        }

        Ok(StoredOpenAlerts {
            by_key: alerts,
            has_legacy_record: legacy.is_some(),
        })
    }

    async fn write(&self, changes: Changes) -> Result<(), StoreError> {
        let alerts = self.read(changes).await?;
        let store = &**self.view.store();

        if alerts.by_key.is_empty() {
            own::delete(store, OpenAlerts(&self.receiver)).await?;
        } else {
            let record = Value::Object(alerts.by_key).to_string();
            own::write(store, OpenAlerts(&self.receiver), record.as_bytes()).await?;
        }

        if alerts.has_legacy_record {
            own::delete(store, FormerOpenAlerts(&self.receiver)).await?;
        }
        Ok(())
    }

    /// Saves the dispatcher's changes until the future is dropped. No webhook call waits for a save.
    pub(super) async fn keep(alert_store: Option<Self>, board: &Board) {
        let Some(alert_store) = alert_store else {
            return;
        };
        let mut has_logged_failure = false;

        loop {
            let changes = board.next_changes().await;
            let Err(error) = alert_store.write(changes.clone()).await else {
                board.saved(&changes);
                has_logged_failure = false;
                Trouble::StoreCalls.end("open alerts");
                continue;
            };

            if !error.is_passing() {
                Trouble::StoreCalls.recur("open alerts", &error);
            }
            if !has_logged_failure {
                has_logged_failure = true;
                tracing::warn!(
                    %error,
                    "cannot keep the open alerts in the store, trying again later"
                );
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    /// Passes the stored alerts to the dispatcher. After a read error, the next check retries.
    pub(super) async fn inherit(&self, board: &Board) {
        let Ok(alerts) = self.read(board.changes()).await else {
            return;
        };

        // A later version may have stored subjects that this one can't parse.
        let readable = alerts
            .by_key
            .iter()
            .filter_map(|(key, open)| Some((key.clone(), Open::deserialize(open).ok()?)));
        board.inherit(readable.collect());
    }

    /// Ends the alerts of other processes that this one has not raised again, once their problem has been gone for a while.
    pub(super) fn end_left(&mut self, verdict: &Verdict, now: Monotonic, outlet: &Outlet<'_>) {
        let healthy_before = std::mem::take(&mut self.quiet_since);
        for (key, open) in outlet.board.left() {
            let is_unjudged = verdict
                .unjudged
                .iter()
                .any(|cause| open.cause.as_deref() == Some(cause.as_str()));
            let is_its_problem = |problem| is_about(&key, &open, problem, self.after);
            if is_unjudged || verdict.problems.iter().any(is_its_problem) {
                continue;
            }

            let since = healthy_before.get(&key).copied().unwrap_or(now);
            let resolve_after = self.after + quiet(open.alert, self.after);
            if now.saturating_duration_since(since) < resolve_after {
                self.quiet_since.insert(key, since);
                continue;
            }

            let name = key
                .strip_prefix(&format!("{}/", outlet.store))
                .unwrap_or(&key);
            let text = format!(
                "the problem {name}, which {} reported, has ended",
                open.runner
            );
            let resolution = Message::end_of(open, key, text, outlet.context);
            outlet.board.publish(resolution);
        }
    }
}

/// A damaged record counts as empty.
fn parsed(record: &[u8]) -> Map<String, Value> {
    serde_json::from_slice(record).unwrap_or_default()
}

/// The keys of the alerts that a store has as open, at any receiver.
pub async fn open_keys(store: &dyn Store) -> Result<BTreeSet<String>, StoreError> {
    let mut records = own::read_all::<FormerOpenAlerts<'_>>(store).await?;
    records.extend(own::read_all::<OpenAlerts<'_>>(store).await?);

    Ok(records
        .iter()
        .flat_map(|(_, record)| parsed(record))
        .map(|(key, _)| key)
        .collect())
}
