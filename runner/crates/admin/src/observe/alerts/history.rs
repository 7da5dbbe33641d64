//! Alerts for the dashboard, with or without a webhook: an event when one fires or ends, and the list of those that are open.
//!
//! Each process renews its own entries in that list. So those of a process that is gone expire, and a lost write heals.

use std::collections::HashSet;
use std::time::Duration;

use hourhand_store::records::own::{self, OpenAlerts};
use hourhand_store::{Counted, Store, StoreError};
use serde::{Deserialize, Serialize};

use super::board::Board;
use crate::observe::events;

/// The list lies beside the records of receivers.
const RECORD: OpenAlerts<'_> = OpenAlerts("shown");
/// Most entries, so that they fit into one record.
const SHOWN_MAX: usize = 40;
const RENEW_EVERY: Duration = Duration::from_secs(30);
const EXPIRES_MS: u64 = 90_000;

/// An alert that has fired, and has not ended.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct OpenAlert {
    pub key: String,
    pub text: String,
    pub urgent: bool,
    /// When it fired, on the store's clock.
    pub since_ms: u64,
    /// Why the latest call about it has not reached the webhook.
    pub webhook_error: Option<String>,
    pub(super) reporter: String,
    pub(super) renewed_ms: u64,
}

/// The open alerts of all processes, the urgent ones first.
pub async fn open_alerts(store: &dyn Store) -> Result<Vec<OpenAlert>, StoreError> {
    let (mut alerts, _) = read(store).await?;
    let mut keys = HashSet::new();
    alerts.retain(|alert| keys.insert(alert.key.clone()));
    Ok(alerts)
}

/// The entries that have not expired, and the store's clock.
async fn read(store: &dyn Store) -> Result<(Vec<OpenAlert>, u64), StoreError> {
    let record = own::read_one(store, RECORD).await?.unwrap_or_default();
    let now_ms = store.counts_of(Counted::None).await?.now_ms;
    let mut alerts: Vec<OpenAlert> = serde_json::from_slice(&record).unwrap_or_default();
    alerts.retain(|alert| alert.renewed_ms.abs_diff(now_ms) < EXPIRES_MS);
    Ok((alerts, now_ms))
}

/// Records the alerts of the process with this name until it is dropped.
pub(super) async fn keep(store: &dyn Store, reporter: &str, board: &Board) {
    loop {
        let has_news = tokio::time::timeout(RENEW_EVERY, board.news()).await.is_ok();
        let (happened, open) = (board.take_events(), board.shown());
        if has_news || !open.is_empty() {
            // The next round repeats a write that fails.
            _ = renew(store, reporter, open).await;
        }
        for event in happened {
            events::note(store, event.by(reporter)).await;
        }
    }
}

async fn renew(store: &dyn Store, reporter: &str, mut alerts: Vec<OpenAlert>) -> Result<(), StoreError> {
    let (stored, now_ms) = read(store).await?;
    for alert in &mut alerts {
        alert.since_ms = stored.iter().find(|it| it.key == alert.key).map_or(now_ms, |it| it.since_ms);
        alert.renewed_ms = now_ms;
    }
    alerts.extend(stored.into_iter().filter(|alert| alert.reporter != reporter));
    alerts.sort_by_key(|alert| (!alert.urgent, alert.webhook_error.is_none(), alert.since_ms));
    alerts.truncate(SHOWN_MAX);
    own::write(store, RECORD, serde_json::json!(alerts).to_string().as_bytes()).await
}
