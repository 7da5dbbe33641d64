//! Records that the store has lost data, also if that happened while this runner was down.
//!
//! A reboot can empty Redis, or set it back to its snapshot, and restart all its runners. So each
//! machine keeps a [`LastSeenStorePosition`] in its state directory, and a runner compares it with the reply
//! to its first heartbeat.

use std::fs;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use hourhand_config::RunnerSettings;
use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_fleet::events::{self, FleetEventRecord, FleetEventType};
use hourhand_handlers::sha256_of;
use hourhand_store::{FleetDowntime, HeartbeatReply, Store};
use hourhand_util::{damaged_file, private_dir};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

const RETRY_INTERVAL: Duration = Duration::from_secs(2);
const SAVE_INTERVAL: Duration = Duration::from_secs(5);

/// The store's identity and sequence number at a heartbeat.
#[derive(Serialize, Deserialize)]
struct LastSeenStorePosition {
    identity: String,
    /// The time of the heartbeat, on the store's clock.
    beat_ms: u64,
    /// `None` in the file of 0.4: a list of the first two fields, whose time is not that of a heartbeat.
    #[serde(default)]
    sequence: Option<u64>,
}

impl LastSeenStorePosition {
    fn from_heartbeat(reply: &HeartbeatReply) -> Self {
        Self {
            identity: reply.identity.clone(),
            beat_ms: reply.now_us / 1_000,
            sequence: Some(reply.mark),
        }
    }

    /// The evidence that the store has lost data since this checkpoint. `gap` is its last period
    /// without heartbeats.
    fn loss_evidence(&self, current: &Self, gap: Option<FleetDowntime>) -> Option<&'static str> {
        if current.identity != self.identity {
            return Some("it is another store than at a runner's last heartbeat");
        }

        // New enqueues can advance the sequence past the checkpoint, but they don't close the gap.
        let is_behind = current.sequence? <= self.sequence?;
        let is_in_gap =
            gap.is_some_and(|gap| gap.from_ms < self.beat_ms && self.beat_ms < gap.to_ms);
        (is_behind || is_in_gap).then_some("it lacks the last heartbeats of an earlier runner")
    }
}

/// The file with this machine's checkpoint. An embedded store has none, because it loses data only
/// if a user replaces its file.
pub(crate) fn checkpoint_path(settings: &RunnerSettings, store: &dyn Store) -> Option<PathBuf> {
    if settings.store.url.file().is_some() {
        return None;
    }

    let name = &sha256_of(store.describe().as_bytes())[..16];
    Some(settings.state_dir.join("stores").join(name))
}

/// Keeps this machine's checkpoint, and records losses as events.
#[derive(Default)]
pub(crate) struct DataLossRecorder {
    file: OnceLock<PathBuf>,
    state: Mutex<DataLossRecorderState>,
    /// Allows one write of the file at a time.
    saving: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct DataLossRecorderState {
    /// From the last heartbeat, or from the file before the first heartbeat.
    checkpoint: Option<LastSeenStorePosition>,
    is_from_file: bool,
    next_save: Option<Monotonic>,
    /// The losses that have no event yet. The file is their evidence, so it stays as it is meanwhile.
    unrecorded: usize,
}

impl DataLossRecorder {
    /// Reads the checkpoint's file, and keeps it current from now on. Call it before the first heartbeat.
    pub(crate) fn open_file(&self, settings: &RunnerSettings, store: &dyn Store) {
        let Some(path) = checkpoint_path(settings, store) else {
            return;
        };
        let file = self.file.get_or_init(|| path);

        let mut state = self.state.lock();
        state.is_from_file = true;

        let loss = "the runner can't tell whether the store lost data before this start: check that your jobs are there";
        state.checkpoint = damaged_file::read_json_or_discard(file, loss).flatten();
    }

    pub(crate) fn has_file(&self) -> bool {
        self.file.get().is_some()
    }

    /// For the reply to the first heartbeat: the evidence that the store lost data before this runner started.
    pub(crate) fn loss_before_start(&self, reply: &HeartbeatReply) -> Option<&'static str> {
        let state = self.state.lock();
        if !state.is_from_file {
            return None;
        }

        let saved = state.checkpoint.as_ref()?;
        saved.loss_evidence(&LastSeenStorePosition::from_heartbeat(reply), reply.away)
    }

    /// Records a loss since the last checkpoint in the background, and retries until the store takes the event.
    pub(crate) fn record_loss(self: &Arc<Self>, store: Arc<dyn Store>, evidence: &str) {
        let mut state = self.state.lock();
        state.unrecorded += 1;

        let intact_until_ms = state.checkpoint.as_ref().map_or(0, |last| last.beat_ms);
        let text = format!(
            "the store has lost writes in a restart, a failover, a restore or a FLUSHDB ({evidence})"
        );
        let event = FleetEventRecord::new(FleetEventType::DataLost, "store", text)
            .happened_after(intact_until_ms);

        let recorder = Arc::clone(self);
        tokio::spawn(async move {
            while events::record(&*store, event.clone()).await.is_err() {
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
            recorder.state.lock().unrecorded -= 1;
        });
    }

    /// Makes a heartbeat the checkpoint, and saves it in the background if that is due.
    pub(crate) fn advance_checkpoint(self: &Arc<Self>, reply: &HeartbeatReply) {
        let mut state = self.state.lock();
        state.checkpoint = Some(LastSeenStorePosition::from_heartbeat(reply));
        state.is_from_file = false;

        if state.next_save.is_none_or(|due| due <= monotonic()) {
            state.next_save = Some(monotonic() + SAVE_INTERVAL);
            let recorder = Arc::clone(self);
            tokio::spawn(async move { recorder.save().await });
        }
    }

    /// Writes the checkpoint to its file.
    pub(crate) async fn save(&self) {
        let _save_guard = self.saving.lock().await;
        let Some(file) = self.file.get().cloned() else {
            return;
        };
        let text = {
            let state = self.state.lock();
            if state.unrecorded > 0 {
                return;
            }
            serde_json::json!(state.checkpoint).to_string()
        };

        // The session's lock reports a state directory that can't be written.
        let _ = tokio::task::spawn_blocking(move || {
            private_dir::create(file.parent().expect("it is in the state directory"))?;
            private_dir::write_atomically(&file, text.as_bytes(), fs::File::sync_all)
        })
        .await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_store_that_lacks_the_checkpoint_has_lost_data() {
        let saved = r#"{"identity":"a","beat_ms":5000,"sequence":70}"#;
        let of_0_4 = r#"["a",5000]"#;

        for (case, file, identity, sequence, last_beat_ms, is_loss) in [
            ("a restart", saved, "a", 71, 5_000, false),
            ("a crash before the next save", saved, "a", 75, 8_000, false),
            ("an empty store", saved, "b", 99, 0, true),
            ("a restore", saved, "a", 70, 5_000, true),
            (
                "a restore, then many enqueues",
                saved,
                "a",
                999,
                4_000,
                true,
            ),
            ("an upgrade", of_0_4, "a", 71, 4_000, false),
            ("an upgrade and an empty store", of_0_4, "b", 71, 0, true),
        ] {
            let saved: LastSeenStorePosition = serde_json::from_str(file).unwrap();
            let now = LastSeenStorePosition {
                identity: identity.to_owned(),
                beat_ms: 90_000,
                sequence: Some(sequence),
            };
            let gap = FleetDowntime {
                from_ms: last_beat_ms,
                to_ms: now.beat_ms,
            };

            assert_eq!(
                saved.loss_evidence(&now, Some(gap)).is_some(),
                is_loss,
                "{case}"
            );
        }
    }
}
