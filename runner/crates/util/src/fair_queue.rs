//! A queue in which kinds take turns: the kind that has used the least time for its weight is next.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

/// The most that one turn counts. A longer turn was suspended, which is not its kind's doing.
const CHARGE_MAX: Duration = Duration::from_millis(50);

/// Identifies a kind in one [`FairQueue`].
#[derive(Debug, Clone, Copy)]
pub struct KindIndex(usize);

/// The waiting items of all kinds.
pub struct FairQueue<T> {
    indexes: HashMap<String, usize>,
    kinds: Vec<KindQueue<T>>,
    /// The kinds that have items, in the order of their arrival.
    waiting_kinds: Vec<usize>,
    /// The highest `used` at which a kind was served. An arriving kind starts here, less its credit, so that
    /// a long idle time doesn't let it starve the others.
    virtual_time: Duration,
    max_credit: Duration,
    len: usize,
}

struct KindQueue<T> {
    items: VecDeque<T>,
    weight: u32,
    /// The time of its turns, divided by its weight.
    used: Duration,
}

impl<T> Default for FairQueue<T> {
    fn default() -> Self {
        Self::with_max_credit(Duration::ZERO)
    }
}

impl<T> FairQueue<T> {
    /// A queue in which a kind without waiting items saves up at most this much time.
    pub fn with_max_credit(max_credit: Duration) -> Self {
        Self {
            indexes: HashMap::new(),
            kinds: Vec::new(),
            waiting_kinds: Vec::new(),
            virtual_time: Duration::ZERO,
            max_credit,
            len: 0,
        }
    }

    /// Adds an item behind the others of its kind.
    pub fn push(&mut self, kind: &str, weight: u32, item: T) {
        self.push_ahead(kind, weight, item, |_| false);
    }

    /// Adds an item to its kind, behind the last one that it may not overtake.
    pub fn push_ahead(
        &mut self,
        kind: &str,
        weight: u32,
        item: T,
        may_overtake: impl Fn(&T) -> bool,
    ) {
        let index = self.index_of(kind);
        let queue = &mut self.kinds[index];
        queue.weight = weight.max(1);

        if queue.items.is_empty() {
            let credit = self.max_credit / queue.weight;
            queue.used = queue.used.max(self.virtual_time.saturating_sub(credit));
            self.waiting_kinds.push(index);
        }

        let last_ahead = queue.items.iter().rposition(|other| !may_overtake(other));
        let position = last_ahead.map_or(0, |index| index + 1);
        queue.items.insert(position, item);
        self.len += 1;
    }

    /// The item whose turn it is. Call [`Self::charge`] after that turn.
    pub fn pop(&mut self) -> Option<(KindIndex, T)> {
        let waiting_kinds = self.waiting_kinds.iter().copied().enumerate();
        let (position, index) = waiting_kinds.min_by_key(|(_, index)| self.kinds[*index].used)?;

        let queue = &mut self.kinds[index];
        let item = queue.items.pop_front()?;
        if queue.items.is_empty() {
            self.waiting_kinds.remove(position);
        }

        self.virtual_time = self.virtual_time.max(queue.used);
        self.len -= 1;
        Some((KindIndex(index), item))
    }

    /// Counts the duration of a turn.
    pub fn charge(&mut self, KindIndex(index): KindIndex, duration: Duration) {
        let queue = &mut self.kinds[index];
        queue.used += duration.min(CHARGE_MAX) / queue.weight;
    }

    /// The number of items.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether no item waits.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The number of items of one kind.
    pub fn len_of(&self, kind: &str) -> usize {
        let index = self.indexes.get(kind);
        index.map_or(0, |index| self.kinds[*index].items.len())
    }

    fn index_of(&mut self, kind: &str) -> usize {
        if let Some(index) = self.indexes.get(kind) {
            return *index;
        }

        let index = self.kinds.len();
        self.indexes.insert(kind.to_owned(), index);
        self.kinds.push(KindQueue {
            items: VecDeque::new(),
            weight: 1,
            used: Duration::ZERO,
        });
        index
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A job's kind, its weight, and the milliseconds of each of its turns.
    type EndlessJob = (&'static str, u32, u64);

    fn add(queue: &mut FairQueue<EndlessJob>, count: usize, job: EndlessJob) {
        let (kind, weight, _) = job;
        for _ in 0..count {
            queue.push(kind, weight, job);
        }
    }

    /// The kinds of the next turns.
    fn take_turns(queue: &mut FairQueue<EndlessJob>, count: usize) -> String {
        let mut kinds = String::new();
        for _ in 0..count {
            let (index, job @ (kind, _, ms)) = queue.pop().unwrap();
            queue.charge(index, Duration::from_millis(ms));
            add(queue, 1, job);
            kinds += kind;
        }
        kinds
    }

    #[test]
    fn kinds_share_time_by_weight_however_many_items_they_have() {
        for (single_job, expected) in [
            (("b", 1, 9), "abababab"),
            (("b", 3, 9), "abbbabbb"),
            (("b", 1, 3), "abbbabbb"),
            (("b", 1, 27), "abaaabaa"),
        ] {
            let mut queue = FairQueue::default();
            add(&mut queue, 100, ("a", 1, 9));
            add(&mut queue, 1, single_job);

            assert_eq!(take_turns(&mut queue, 8), expected, "{single_job:?}");
            assert_eq!(
                (queue.len(), queue.len_of("a"), queue.len_of("c")),
                (101, 100, 0)
            );
        }
    }

    #[test]
    fn an_arriving_kind_is_next_but_has_saved_up_no_time() {
        let mut queue = FairQueue::default();
        add(&mut queue, 5, ("a", 1, 10));
        take_turns(&mut queue, 1_000);

        add(&mut queue, 5, ("b", 1, 10));
        assert_eq!(take_turns(&mut queue, 6), "bababa");
    }

    #[test]
    fn each_arriving_kind_has_saved_up_no_more_than_the_credit() {
        let mut queue = FairQueue::with_max_credit(Duration::from_millis(30));
        add(&mut queue, 5, ("a", 1, 10));
        take_turns(&mut queue, 1_000);

        add(&mut queue, 5, ("b", 1, 10));
        assert_eq!(take_turns(&mut queue, 1), "b");

        add(&mut queue, 5, ("c", 1, 10));
        assert_eq!(take_turns(&mut queue, 10), "cbcbcbcabc");
    }

    #[test]
    fn items_of_a_kind_leave_by_rank_and_then_by_arrival() {
        let mut queue = FairQueue::default();
        for item in [(2, 'a'), (1, 'b'), (2, 'c'), (0, 'd'), (1, 'e')] {
            queue.push_ahead("k", 1, item, |(rank, _)| *rank > item.0);
        }

        let popped = std::iter::from_fn(|| queue.pop());
        let order: String = popped.map(|(_, (_, letter))| letter).collect();
        assert_eq!(order, "dbeac");
    }
}
