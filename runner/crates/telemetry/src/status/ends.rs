//! Wakes the requests that wait for a job when this process has written its outcome. That costs the store nothing.

use std::collections::HashMap;

use hourhand_core::names::JobId;
use parking_lot::Mutex;
use tokio::sync::watch;

/// The ids of the jobs that requests wait for. A signal only means that a job with this id may have ended.
#[derive(Default)]
pub struct JobEndNotifier(Mutex<HashMap<JobId, watch::Sender<()>>>);

impl JobEndNotifier {
    /// Returns a receiver that is signalled when a job with this id may have ended.
    pub fn subscribe(&self, id: &JobId) -> watch::Receiver<()> {
        let mut watched = self.0.lock();
        watched.retain(|_, signal| !signal.is_closed());

        watched
            .entry(id.clone())
            .or_insert_with(|| watch::Sender::new(()))
            .subscribe()
    }

    /// Wakes the requests that wait for these jobs.
    pub fn notify<'a>(&self, ids: impl IntoIterator<Item = &'a JobId>) {
        let watched = self.0.lock();
        for id in ids {
            if let Some(signal) = watched.get(id) {
                signal.send_replace(());
            }
        }
    }
}
