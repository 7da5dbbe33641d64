//! Shares a claim fairly among kinds, and among the lanes of a kind.

use hourhand_store::StoreError;

/// Takes up to the given number of jobs from one kind or lane. Returns how many it took.
type TakeJobsFn<'a, T> = &'a mut dyn FnMut(&mut T, usize) -> Result<usize, StoreError>;

/// A kind or a lane.
#[derive(Clone)]
pub(crate) struct JobSource<T> {
    pub(crate) item: T,
    pub(crate) weight: usize,
    /// The source sits out one turn for each slot that it holds on the runner.
    pub(crate) turns_to_skip: usize,
}

/// Takes up to `limit` jobs from `sources` by weighted round robin, and returns the number taken.
///
/// An unused share goes to the other sources, and no source gets a second turn before each has had
/// its first. `sources` keeps those that may have more, starting with those that had no turn in the
/// last round.
pub(crate) fn take_round_robin<T>(
    sources: &mut Vec<JobSource<T>>,
    limit: usize,
    take: TakeJobsFn<'_, T>,
) -> Result<usize, StoreError> {
    let mut total = 0;
    while total < limit && !sources.is_empty() {
        let total_weight: usize = sources.iter().map(|source| source.weight).sum();
        let rounds_to_skip = sources
            .iter()
            .map(|source| source.turns_to_skip / source.weight);
        let empty_rounds = rounds_to_skip.min().unwrap_or(0);
        // Rounded down: the next round distributes the remainder.
        let share = empty_rounds + ((limit - total) / total_weight).max(1);

        let mut not_reached = Vec::new();
        let mut not_exhausted = Vec::new();
        for mut source in sources.drain(..) {
            if total == limit {
                not_reached.push(source);
                continue;
            }

            let turns = share * source.weight;
            let quota = turns
                .saturating_sub(source.turns_to_skip)
                .min(limit - total);
            source.turns_to_skip = source.turns_to_skip.saturating_sub(turns);

            let taken = match quota {
                0 => 0,
                _ => take(&mut source.item, quota)?,
            };
            total += taken;
            if taken == quota {
                not_exhausted.push(source);
            }
        }

        *sources = not_reached;
        sources.append(&mut not_exhausted);
    }
    Ok(total)
}

/// Interleaves lists by weighted round robin: each turn takes as many items as the list's weight.
pub(crate) fn interleave<T>(lists: Vec<(usize, Vec<T>)>) -> Vec<T> {
    let mut interleaved = Vec::with_capacity(lists.iter().map(|(_, list)| list.len()).sum());
    let mut lists: Vec<_> = lists
        .into_iter()
        .map(|(weight, list)| (weight, list.into_iter()))
        .collect();

    while !lists.is_empty() {
        lists.retain_mut(|(weight, list)| {
            interleaved.extend(list.by_ref().take(*weight));
            list.len() > 0
        });
    }
    interleaved
}

#[cfg(test)]
mod tests {
    use super::*;

    fn source<T>(item: T, weight: usize) -> JobSource<T> {
        JobSource {
            item,
            weight,
            turns_to_skip: 0,
        }
    }

    #[test]
    fn unused_share_goes_to_other_sources() {
        let mut sources = vec![
            source(("a", 2), 1),
            source(("b", 100), 1),
            source(("c", 100), 1),
        ];
        let mut taken = std::collections::BTreeMap::new();
        let total = take_round_robin(
            &mut sources,
            32,
            &mut |source: &mut (&str, usize), quota| {
                let count = quota.min(source.1);
                source.1 -= count;
                *taken.entry(source.0).or_insert(0) += count;
                Ok(count)
            },
        );

        assert_eq!(total, Ok(32));
        assert_eq!(
            taken.into_iter().collect::<Vec<_>>(),
            [("a", 2), ("b", 15), ("c", 15)]
        );
    }

    #[test]
    fn lists_are_interleaved_by_weight() {
        assert_eq!(
            interleave(vec![(1, vec![1, 4, 6]), (1, vec![2]), (1, vec![3, 5])]),
            [1, 2, 3, 4, 5, 6]
        );
        assert_eq!(
            interleave(vec![(3, vec![1, 2, 3, 5]), (1, vec![4, 6, 7])]),
            [1, 2, 3, 4, 5, 6, 7]
        );
    }

    #[test]
    fn shares_are_proportional_to_weights() {
        for (limit, expected) in [
            (1, [1, 0]),
            (3, [3, 0]),
            (4, [3, 1]),
            (6, [5, 1]),
            (9, [7, 2]),
            (40, [30, 10]),
        ] {
            let mut sources = vec![source((0, 30), 3), source((1, 100), 1)];
            let mut taken = [0, 0];
            let total = take_round_robin(&mut sources, limit, &mut |source, quota| {
                let count = quota.min(source.1);
                source.1 -= count;
                taken[source.0] += count;
                Ok(count)
            });

            assert_eq!((total, taken), (Ok(limit), expected));
        }
    }
}
