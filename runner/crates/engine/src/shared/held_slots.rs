//! The slots that a runner's jobs hold. A claim gives free slots to the kinds and queues that hold the fewest.

use std::collections::HashMap;

use hourhand_core::names::Name;
use hourhand_store::Lane;

/// Numbers of jobs, by kind and by queue.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct HeldSlots(HashMap<Name, SlotsOfKind>);

#[derive(Debug, Clone, Default, PartialEq)]
struct SlotsOfKind {
    total: u32,
    by_queue: HashMap<Name, u32>,
}

impl HeldSlots {
    /// The jobs of a kind in all queues.
    pub(crate) fn of_kind(&self, kind: &Name) -> u32 {
        self.0.get(kind).map_or(0, |slots| slots.total)
    }

    /// The jobs of a lane, with and without keys.
    pub(crate) fn of_lane(&self, lane: &Lane) -> u32 {
        let Some(slots) = self.0.get(&*lane.served_kind()) else {
            return 0;
        };
        slots.by_queue.get(&lane.queue).copied().unwrap_or(0)
    }

    /// Counts one more job.
    pub(crate) fn add(&mut self, kind: &Name, queue: &Name) {
        let slots = self.0.entry(kind.clone()).or_default();
        slots.total += 1;
        *slots.by_queue.entry(queue.clone()).or_default() += 1;
    }

    /// Stops counting a job.
    pub(crate) fn remove(&mut self, kind: &Name, queue: &Name) {
        let Some(slots) = self.0.get_mut(kind) else {
            return;
        };

        match slots.by_queue.get_mut(queue) {
            Some(1) => _ = slots.by_queue.remove(queue),
            Some(count) => *count -= 1,
            None => return,
        }

        slots.total -= 1;
        if slots.total == 0 {
            self.0.remove(kind);
        }
    }
}
