//! The alerts that a receiver has as open, kept in the store, so that they end although their process is gone.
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

impl Ledger {
    pub(super) fn new(view: Arc<StoreView>, webhook: &Webhook, after: Duration) -> Self {
        // All services of PagerDuty have the same URL.
        let service = webhook
            .secret
            .as_ref()
            .filter(|_| webhook.format == Format::PagerDuty);
        let receiver = format!(
            "{} {} {}",
            webhook.format.as_str(),
            webhook.url,
            service.map_or("", |key| &key.0)
        );
        // So short that it tells receivers apart, but can't give their tokens away.
        let receiver = sha256_of(receiver.as_bytes())[..8].to_owned();
        Self {
            view,
            receiver,
            after,
            quiet_since: BTreeMap::new(),
        }
    }

    /// The record with these changes, and whether version 0.3 has one.
    async fn read(&self, changes: Changes) -> Result<(Map<String, Value>, bool), StoreError> {
        let store = &**self.view.store();
        // In this order, alerts that another process is moving are found in one of the two places.
        let former = own::read_one(store, FormerOpenAlerts(&self.receiver)).await?;
        let stored = own::read_one(store, OpenAlerts(&self.receiver)).await?;
        let mut alerts: Map<String, Value> = stored
            .iter()
            .chain(&former)
            .flat_map(|it| parsed(it))
            .collect();
        alerts.retain(|key, _| !changes.contains_key(key));
        for (key, open) in changes {
            if let Some(open) =
                open.filter(|open| open.alert != Subject::DeadLetters || alerts.len() < ALERTS_MAX)
            {
                alerts.insert(key, json!(open));
            }
        }
        Ok((alerts, former.is_some()))
    }

    async fn write(&self, changes: Changes) -> Result<(), StoreError> {
        let ((alerts, has_former), store) = (self.read(changes).await?, &**self.view.store());
        if alerts.is_empty() {
            own::delete(store, OpenAlerts(&self.receiver)).await?;
        } else {
            own::write(
                store,
                OpenAlerts(&self.receiver),
                Value::Object(alerts).to_string().as_bytes(),
            )
            .await?;
        }
        if has_former {
            own::delete(store, FormerOpenAlerts(&self.receiver)).await
        } else {
            Ok(())
        }
    }

    /// Writes the changes of the board until it is dropped. No call of the webhook waits for that.
    pub(super) async fn keep(ledger: Option<Self>, board: &Board) {
        let Some(ledger) = ledger else { return };
        let mut has_failed = false;
        loop {
            let changes = board.next_changes().await;
            let Err(error) = ledger.write(changes.clone()).await else {
                board.saved(&changes);
                has_failed = false;
                Trouble::StoreCalls.end("open alerts");
                continue;
            };
            if !error.is_passing() {
                Trouble::StoreCalls.recur("open alerts", &error);
            }
            if !std::mem::replace(&mut has_failed, true) {
                tracing::warn!(%error, "cannot keep the open alerts in the store, trying again later");
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    /// Tells the board what other processes have raised. If that can't be read, the next look does it.
    pub(super) async fn inherit(&self, board: &Board) {
        let Ok((alerts, _)) = self.read(board.changes()).await else {
            return;
        };
        // A later version may have other subjects.
        board.inherit(
            alerts
                .iter()
                .filter_map(|(key, open)| Some((key.clone(), Open::deserialize(open).ok()?)))
                .collect(),
        );
    }

    /// Ends the alerts of other processes that this one has not raised again, once their problem has been gone for a while.
    pub(super) fn end_left(&mut self, verdict: &Verdict, now: Monotonic, outlet: &Outlet<'_>) {
        let before = std::mem::take(&mut self.quiet_since);
        for (key, open) in outlet.board.left() {
            if verdict
                .unjudged
                .iter()
                .any(|cause| open.cause.as_deref() == Some(cause.as_str()))
                || verdict
                    .problems
                    .iter()
                    .any(|problem| is_about(&key, &open, problem, self.after))
            {
                continue;
            }
            let since = before.get(&key).copied().unwrap_or(now);
            if now.saturating_duration_since(since) < self.after + quiet(open.alert, self.after) {
                self.quiet_since.insert(key, since);
                continue;
            }
            let what = key
                .strip_prefix(&format!("{}/", outlet.store))
                .unwrap_or(&key);
            let text = format!(
                "the problem {what}, which {} reported, has ended",
                open.runner
            );
            outlet
                .board
                .put(Message::end_of(open, key, text, outlet.context));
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
