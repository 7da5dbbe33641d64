//! Records that the store has lost data, also if that happened while this runner was down.

use std::fs;
use std::sync::Arc;
use std::time::Duration;

use hourhand_config::RunSettings;
use hourhand_fleet::events::{self, Event, Sort};
use hourhand_handlers::sha256_of;
use hourhand_store::{Counted, Store};
use hourhand_util::own_dir;

const RETRY: Duration = Duration::from_secs(2);

/// Records a loss, and retries until the store takes the event. The store was whole at `whole_ms`, on its clock.
pub(crate) async fn report(store: Arc<dyn Store>, why: &str, whole_ms: u64) {
    let text = format!("the store has lost writes in a restart, a failover or a restore ({why})");
    let event = Event::new(Sort::DataLost, "store", text).after(whole_ms);
    while events::record(&*store, event.clone()).await.is_err() {
        tokio::time::sleep(RETRY).await;
    }
}

/// Compares a Redis store's identity with that at the last start on this machine: a reboot can empty Redis and restart all its
/// runners. An embedded store is empty only if a user has deleted it.
pub(crate) fn compare_with_last_start(
    settings: &RunSettings,
    store: Arc<dyn Store>,
    identity: String,
) {
    if settings.store.url.file().is_some() {
        return;
    }
    let dir = settings.state_dir.join("stores");
    let file = dir.join(&sha256_of(store.describe().as_bytes())[..16]);
    let last = fs::read(&file)
        .ok()
        .and_then(|bytes| serde_json::from_slice::<(String, u64)>(&bytes).ok());
    tokio::spawn(async move {
        if let Some((_, whole_ms)) = last.filter(|(known, _)| *known != identity) {
            report(
                store.clone(),
                "it is another store than at a runner's last start",
                whole_ms,
            )
            .await;
        }
        let Ok(counts) = store.counts_of(Counted::None).await else {
            return;
        };
        let text = serde_json::json!([identity, counts.now_ms]).to_string();
        // The session's lock reports a state directory that can't be written.
        tokio::task::spawn_blocking(move || {
            own_dir::make(&dir)
                .and_then(|_| own_dir::write_whole(&file, text.as_bytes(), fs::File::sync_all))
        });
    });
}
