//! Wakes the requests that wait for a job when this process has written its outcome. That costs the store nothing.

use std::collections::HashMap;

use hourhand_core::names::JobId;
use parking_lot::Mutex;
use tokio::sync::watch;

/// The ids of the jobs that requests wait for. A signal only means that a job with this id may have ended.
#[derive(Default)]
pub struct Ends(Mutex<HashMap<JobId, watch::Sender<()>>>);

impl Ends {
    pub fn watch(&self, id: &JobId) -> watch::Receiver<()> {
        let mut watched = self.0.lock();
        watched.retain(|_, signal| !signal.is_closed());
        watched
            .entry(id.clone())
            .or_insert_with(|| watch::Sender::new(()))
            .subscribe()
    }

    pub fn signal<'a>(&self, ids: impl IntoIterator<Item = &'a JobId>) {
        let watched = self.0.lock();
        ids.into_iter()
            .filter_map(|id| watched.get(id))
            .for_each(|signal| signal.send_replace(()));
    }
}
