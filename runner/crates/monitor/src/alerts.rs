//! Alerts. Each problem causes one log line and one webhook call when it begins, and again when it
//! ends.
//!
//! [`watch`] runs in each runner and in `hourhand watch`. Each runner reports the failures of its own
//! claims. One elected runner ([`RunnerRoleElection`](hourhand_fleet::reporter::RunnerRoleElection)) reports the problems
//! in the store, and so does each `watch`.
//!
//! Alerts have no payload, no result and no text of a handler.

use std::sync::Arc;

use futures_util::future::join_all;
use hourhand_config::AlertSettings;
use hourhand_config::alerts::{AlertFormat, AlertWebhook};
use hourhand_core::clock::wall_ms;
use hourhand_fleet::open_alert::AlertCategory;
use hourhand_sandbox::HttpProxy;
use hourhand_store::store_view::StoreStatsCache;
use hourhand_telemetry::status::RunnerStatus;

mod canaries;
mod dead_letters;
mod dispatcher;
mod finding;
mod format;
mod history;
mod matching;
mod message;
mod open_alert_store;
mod outboxes;
mod overdue;
mod persistent;
mod process;
mod publisher;
mod queues;
mod rules;
mod tracker;
mod verdict_checks;
mod versions;
mod watcher;
mod webhook_client;

use dispatcher::AlertDispatcher;
pub use history::open_alerts;
use message::{AlertMessage, AlertStatus, CommonAlertFields};
use open_alert_store::OpenAlertStore;
pub use open_alert_store::open_alert_keys;
use watcher::AlertWatcher;
use webhook_client::AlertWebhookClient;
pub use webhook_client::WebhookCallOutcome;

/// Watches a store, and the runner of this process if there is one, until it is dropped.
pub async fn watch(
    settings: AlertSettings,
    stats_cache: Arc<StoreStatsCache>,
    runner: Option<RunnerStatus>,
) {
    let AlertSettings {
        name,
        after: alert_after,
        webhooks,
        proxy,
    } = settings;
    let Some(alert_after) = alert_after else {
        return std::future::pending().await;
    };
    if let Some(runner) = &runner {
        runner.reporter.enter_election(!webhooks.is_empty());
    }

    let dispatcher = AlertDispatcher::for_urls(webhooks.len());
    let alert_store = webhooks
        .first()
        .map(|webhook| OpenAlertStore::new(stats_cache.clone(), webhook, alert_after));
    let watcher = AlertWatcher::new(
        name,
        alert_after,
        stats_cache.clone(),
        runner,
        alert_store.clone(),
    );
    let clients = AlertWebhookClient::for_each_url(webhooks, proxy.as_ref());
    let event_recorder = dispatcher.run_event_recorder(&**stats_cache.store());

    // The loops run concurrently, so a slow webhook delays no check.
    tokio::join!(
        watcher.run(&dispatcher),
        dispatcher.run_deliveries(clients, alert_after),
        OpenAlertStore::run_saver(alert_store, &dispatcher),
        event_recorder
    );
}

/// Sends one message from the process with this name to each URL. Returns the first outcome with an
/// error, if any.
pub async fn send_test_alert(
    name: String,
    webhooks: Vec<AlertWebhook>,
    proxy: Option<HttpProxy>,
) -> WebhookCallOutcome {
    let key = format!("test/{name}/{}", wall_ms());
    let text = "this is a test, and needs no action".to_owned();
    let common = CommonAlertFields {
        runner: name,
        ..CommonAlertFields::default()
    };
    let message = AlertMessage {
        status: AlertStatus::Info,
        urgent: false,
        ..AlertMessage::new(AlertCategory::Test, key, text, &common)
    };

    let calls = AlertWebhookClient::for_each_url(webhooks, proxy.as_ref())
        .into_iter()
        .map(|client| send_test_to_url(client, message.clone()));
    let outcomes = join_all(calls).await;

    // `false` sorts first, so an error wins over a success.
    outcomes
        .into_iter()
        .min_by_key(|outcome| outcome.error.is_none())
        .unwrap_or_default()
}

/// Sends the test, and resolves the incident that it opens at PagerDuty. If that incident may still
/// be open, the outcome has an error.
async fn send_test_to_url(
    mut client: AlertWebhookClient,
    message: AlertMessage,
) -> WebhookCallOutcome {
    let mut outcome = client.send_once(&message).await;

    let may_have_arrived = outcome.error.is_none() || outcome.status.is_none();
    if client.format() != AlertFormat::PagerDuty || !may_have_arrived {
        return outcome;
    }

    let resolution = AlertMessage {
        status: AlertStatus::Resolved,
        ..message
    };
    if let Err(failure) = client.deliver(&resolution).await {
        outcome.error.get_or_insert(format!(
            "resolve its incident by hand, because that call failed: {}",
            failure.error
        ));
    }
    outcome
}
