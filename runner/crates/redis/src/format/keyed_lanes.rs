//! Remembers which lanes also have a keyed lane (a lane for jobs with keys), so that claims of
//! other lanes cost nothing extra. The store learns this from the list of lanes and from signals.

use std::collections::HashSet;

use hourhand_store::Lane;
use parking_lot::RwLock;

/// The lanes that are known to have a keyed lane.
#[derive(Debug, Default)]
pub(crate) struct KeyedLaneSet(RwLock<HashSet<Lane>>);

impl KeyedLaneSet {
    /// Remembers the keyed lanes among these.
    pub(crate) fn remember<'a>(&self, lanes: impl IntoIterator<Item = &'a Lane>) {
        for lane in lanes.into_iter().filter(|lane| lane.is_for_keys()) {
            let plain_lane = lane.clone().served();
            if !self.0.read().contains(&plain_lane) {
                self.0.write().insert(plain_lane);
            }
        }
    }

    /// The indexes of the given lanes that also have a keyed lane.
    pub(crate) fn indexes_with_keyed_lane<'a>(
        &self,
        lanes: impl Iterator<Item = &'a Lane>,
    ) -> Vec<usize> {
        let known = self.0.read();
        if known.is_empty() {
            return Vec::new();
        }

        lanes
            .enumerate()
            .filter(|(_, lane)| known.contains(lane))
            .map(|(index, _)| index)
            .collect()
    }
}
