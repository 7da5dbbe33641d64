//! Alerts: what is wrong now, in one log line and one call of a webhook each, and the same when it is over.
//!
//! [`watch`] runs in each runner and in `hourhand watch`. A runner reports that its own claims fail. What is wrong with
//! the store is reported by one runner for all ([`Reporter`](hourhand_fleet::reporter::Reporter)), and by each `watch`.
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
        after,
        webhooks,
        proxy,
    } = settings;
    let Some(after) = after else {
        return std::future::pending().await;
    };
    if let Some(runner) = &runner {
        runner.reporter.offer(!webhooks.is_empty());
    }
    let board = Board::for_urls(webhooks.len());
    let ledger = webhooks
        .first()
        .map(|webhook| Ledger::new(view.clone(), webhook, after));
    let watcher = Watcher::new(name, after, view.clone(), runner, ledger.clone());
    let posters = Poster::all(webhooks, proxy.as_ref());
    let history = board.record(&**view.store());
    // A slow webhook delays no look.
    tokio::join!(
        watcher.run(&board),
        board.post(posters, after),
        Ledger::keep(ledger, &board),
        history
    );
}

/// Sends one message from the process with this name to each URL. Returns the first answer with an error, if any.
pub async fn test(name: String, webhooks: Vec<Webhook>, proxy: Option<Proxy>) -> Answer {
    let (key, text) = (
        format!("test/{name}/{}", wall_ms()),
        "this is a test, and needs no action".to_owned(),
    );
    let message = Message::new(
        Subject::Test,
        key,
        text,
        &Context {
            runner: name,
            ..Context::default()
        },
    );
    let message = Message {
        status: Status::Info,
        urgent: false,
        ..message
    };
    let tests = Poster::all(webhooks, proxy.as_ref())
        .into_iter()
        .map(|it| test_one(it, message.clone()));
    join_all(tests)
        .await
        .into_iter()
        .min_by_key(|answer| answer.error.is_none())
        .unwrap_or_default()
}

/// Leaves no incident open, or returns an error.
async fn test_one(mut poster: Poster, message: Message) -> Answer {
    let mut answer = poster.call(&message).await;
    // A call without an answer may have arrived.
    if poster.format() == Format::PagerDuty
        && (answer.error.is_none() || answer.status.is_none())
        && let Err(failure) = poster
            .deliver(&Message {
                status: Status::Resolved,
                ..message
            })
            .await
    {
        answer.error.get_or_insert(format!(
            "resolve its incident by hand, because that call failed: {}",
            failure.error
        ));
    }
    answer
}
