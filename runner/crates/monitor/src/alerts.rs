//! Alerts. Each problem causes one log line and one webhook call when it begins, and again when it
//! ends.
//!
//! [`watch`] runs in each runner and in `hourhand watch`. Each runner reports the failures of its own
//! claims. One elected runner ([`Reporter`](hourhand_fleet::reporter::Reporter)) reports the problems
//! in the store, and so does each `watch`.
//!
//! Alerts have no payload, no result and no text of a handler.

use std::sync::Arc;

use futures_util::future::join_all;
use hourhand_config::AlertSettings;
use hourhand_config::alerts::{Format, Webhook};
use hourhand_core::clock::wall_ms;
use hourhand_fleet::open_alert::Subject;
use hourhand_sandbox::Proxy;
use hourhand_store::store_view::StoreView;
use hourhand_telemetry::status::RunnerStatus;

mod board;
mod canaries;
mod dead_letters;
mod format;
mod history;
mod lasting;
mod ledger;
mod matching;
mod message;
mod outboxes;
mod outlet;
mod overdue;
mod post;
mod queues;
mod versions;
mod watcher;

use board::Board;
pub use history::open_alerts;
use ledger::Ledger;
pub use ledger::open_keys;
use message::{Context, Message, Status};
pub use post::Answer;
use post::Poster;
use watcher::Watcher;

/// Watches a store, and the runner of this process if there is one, until it is dropped.
pub async fn watch(settings: AlertSettings, view: Arc<StoreView>, runner: Option<RunnerStatus>) {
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
        runner.reporter.offer(!webhooks.is_empty());
    }

    let board = Board::for_urls(webhooks.len());
    let ledger = webhooks
        .first()
        .map(|webhook| Ledger::new(view.clone(), webhook, alert_after));
    let watcher = Watcher::new(name, alert_after, view.clone(), runner, ledger.clone());
    let posters = Poster::all(webhooks, proxy.as_ref());
    let history = board.record(&**view.store());

    // The loops run concurrently, so a slow webhook delays no check.
    tokio::join!(
        watcher.run(&board),
        board.post(posters, alert_after),
        Ledger::keep(ledger, &board),
        history
    );
}

/// Sends one message from the process with this name to each URL. Returns the first answer with an error, if any.
pub async fn test(name: String, webhooks: Vec<Webhook>, proxy: Option<Proxy>) -> Answer {
    let key = format!("test/{name}/{}", wall_ms());
    let text = "this is a test, and needs no action".to_owned();
    let context = Context {
        runner: name,
        ..Context::default()
    };
    let message = Message {
        status: Status::Info,
        urgent: false,
        ..Message::new(Subject::Test, key, text, &context)
    };

    let calls = Poster::all(webhooks, proxy.as_ref())
        .into_iter()
        .map(|client| test_one(client, message.clone()));
    let answers = join_all(calls).await;

    // `false` sorts first, so an error wins over a success.
    answers
        .into_iter()
        .min_by_key(|answer| answer.error.is_none())
        .unwrap_or_default()
}

/// Sends the test, and resolves the incident that it opens at PagerDuty. If that incident may still
/// be open, the answer has an error.
async fn test_one(mut client: Poster, message: Message) -> Answer {
    let mut answer = client.call(&message).await;

    let may_have_arrived = answer.error.is_none() || answer.status.is_none();
    if client.format() != Format::PagerDuty || !may_have_arrived {
        return answer;
    }

    let resolution = Message {
        status: Status::Resolved,
        ..message
    };
    if let Err(failure) = client.deliver(&resolution).await {
        answer.error.get_or_insert(format!(
            "resolve its incident by hand, because that call failed: {}",
            failure.error
        ));
    }
    answer
}
