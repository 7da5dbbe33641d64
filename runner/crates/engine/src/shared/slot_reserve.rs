//! Keeps a runner's last slots for the kinds that hold few, so that they can start beside a backlog of slow jobs.

use std::collections::{HashMap, HashSet};

use hourhand_core::names::Name;

/// One of this many slots is reserved. A runner with fewer has no reserve.
const SLOTS_PER_RESERVED_SLOT: usize = 16;

#[derive(Debug, Default)]
pub(crate) struct SlotReserve {
    pub(crate) size: usize,
    /// The kinds whose `concurrency` asks for reserved slots too.
    exempt_kinds: HashSet<Name>,
}

impl SlotReserve {
    /// The reserve of a runner that serves these kinds, each with its `concurrency`.
    pub(crate) fn new(slots: usize, kinds: HashMap<&Name, Option<u32>>) -> Self {
        if kinds.len() < 2 {
            return Self::default();
        }

        let size = slots / SLOTS_PER_RESERVED_SLOT;
        let mut exempt_kinds = HashSet::new();
        for (kind, concurrency) in kinds {
            if concurrency.is_some_and(|jobs| jobs as usize > slots - size) {
                exempt_kinds.insert(kind.clone());
            }
        }
        Self { size, exempt_kinds }
    }

    /// How many of the `free` reserved slots a kind may take if it has `held` slots. It gets one
    /// while it holds fewer than are free, which leaves some for the next kind.
    pub(crate) fn share_of(&self, kind: &Name, held: u32, free: usize) -> u32 {
        let free = free as u32;
        if self.exempt_kinds.contains(kind) {
            return free;
        }
        free.saturating_sub(held).div_ceil(2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_runner_with_many_slots_and_several_kinds_has_a_reserve() {
        let [a, b] = ["a", "b"].map(|kind| Name::new(kind).unwrap());
        let kinds = [(&a, None), (&b, None)];

        let sizes = [1, 15, 16, 128].map(|slots| SlotReserve::new(slots, kinds.into()).size);
        assert_eq!(sizes, [0, 0, 1, 8]);
        assert_eq!(SlotReserve::new(128, [(&a, None)].into()).size, 0);
    }

    #[test]
    fn reserved_slots_go_to_kinds_that_hold_few_or_ask_for_all() {
        let [modest, greedy] = ["modest", "greedy"].map(|kind| Name::new(kind).unwrap());
        let reserve = SlotReserve::new(128, [(&modest, Some(120)), (&greedy, Some(128))].into());

        for (held, free, expected) in [(0, 8, 4), (3, 5, 1), (4, 4, 0), (0, 1, 1), (60, 8, 0)] {
            assert_eq!(
                reserve.share_of(&modest, held, free),
                expected,
                "{held} {free}"
            );
            assert_eq!(reserve.share_of(&greedy, held, free), free as u32);
        }
    }
}
