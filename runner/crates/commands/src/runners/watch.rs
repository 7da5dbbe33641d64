//! `watch`: reports what is wrong with the store and its runners, without running jobs.

use std::sync::Arc;

use hourhand_admin::operate::exit::{ActionError, ExitCode};
use hourhand_config::AlertSettings;
use hourhand_monitor::alerts;
use hourhand_store::store_view::StoreStatsCache;

use crate::context::CommandContext;
use crate::stop::ShutdownSignals;

/// Watches until a signal.
pub async fn run(context: &mut CommandContext) -> Result<ExitCode, ActionError> {
    let settings = AlertSettings::resolve(&context.layers, &context.machine)?;
    if settings.after.is_none() {
        return Err(ActionError::usage(
            "alert_after is off: there is nothing to watch for",
        ));
    }

    let store = context.open_store()?;
    let mut stop = ShutdownSignals::new()?;
    tracing::info!(
        store = store.describe(),
        webhook = !settings.webhooks.is_empty(),
        "watching the store"
    );

    tokio::select! {
        () = alerts::watch(settings, Arc::new(StoreStatsCache::new(store)), None) => {}
        () = stop.requested() => {}
    }
    Ok(ExitCode::Done)
}
