//! The verdict, with what the overview adds to it: the order of the queues, and their pace. Made once for all viewers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use hourhand_admin::json::stats_out::attention;
use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_fleet::liveness::serving;
use hourhand_monitor::verdict::Verdict;
use hourhand_store::QueueCounts;
use hourhand_store::store_view::Seen;
use parking_lot::Mutex;

/// Readings are compared over at least this time, once pages have been open for so long.
const COMPARED_AFTER: Duration = Duration::from_secs(30);
/// The shortest time over which jobs are counted.
const COUNTED_AFTER: Duration = Duration::from_secs(5);

/// The queues and runners at one moment.
#[derive(Debug)]
pub(super) struct Outlook {
    pub(super) seen: Arc<Seen>,
    /// The places of all queues, with those first that need attention.
    pub(super) order: Vec<usize>,
    earlier: Earlier,
    /// How much later this was read.
    since: Duration,
}

/// The names of live runners by the module that they can't load, and its error. Runners often share their modules.
pub(super) fn broken_modules(seen: &Seen) -> BTreeMap<(&str, &str), Vec<&str>> {
    let mut broken: BTreeMap<(&str, &str), Vec<&str>> = BTreeMap::new();
    for info in serving(&seen.sessions, seen.counts.now_ms) {
        for module in &info.broken {
            broken
                .entry((&module.kind, &module.error))
                .or_default()
                .push(&info.name);
        }
    }
    broken
}

/// An earlier reading, to which the current one is compared.
#[derive(Debug, Clone)]
struct Earlier {
    at: Monotonic,
    seen: Arc<Seen>,
}

/// The last one, for all viewers.
#[derive(Default)]
pub(super) struct Outlooks(Mutex<Known>);

#[derive(Default)]
struct Known {
    last: Option<Arc<Outlook>>,
    /// The older one is half a minute to a minute old while pages are open.
    earlier: Option<[Earlier; 2]>,
}

impl Outlooks {
    /// That of a verdict's reading; `None` if the store doesn't answer.
    pub(super) fn of(&self, verdict: &Verdict) -> Option<Arc<Outlook>> {
        let (seen, mut known) = (verdict.seen.clone()?, self.0.lock());
        let Known { last, earlier } = &mut *known;
        if let Some(last) = last.as_ref().filter(|last| Arc::ptr_eq(&last.seen, &seen)) {
            return Some(Arc::clone(last));
        }
        let now = Earlier {
            at: monotonic(),
            seen: Arc::clone(&seen),
        };
        let [old, new] = earlier.get_or_insert_with(|| [now.clone(), now.clone()]);
        let age = now.at.saturating_duration_since(new.at);
        if age >= COMPARED_AFTER * 2 {
            // No page was open meanwhile.
            (*old, *new) = (now.clone(), now);
        } else if age >= COMPARED_AFTER {
            *old = std::mem::replace(new, now);
        }
        let (queues, now_ms) = (&seen.counts.queues, seen.counts.now_ms);
        // Problems come worst first.
        let of_problems = verdict.problems.iter().enumerate().rev();
        let ranks: BTreeMap<_, _> = of_problems
            .filter_map(|(rank, one)| Some((one.queue.as_ref()?, rank)))
            .collect();
        let mut order: Vec<usize> = (0..queues.len()).collect();
        order.sort_by_cached_key(|place| {
            let queue = &queues[*place];
            (
                ranks.get(&queue.queue).copied().unwrap_or(usize::MAX),
                attention(queue, &seen.sessions, now_ms),
            )
        });
        let since = monotonic().saturating_duration_since(old.at);
        Some(Arc::clone(last.insert(Arc::new(Outlook {
            seen,
            order,
            earlier: old.clone(),
            since,
        }))))
    }
}

impl Outlook {
    /// How much a total of a queue grows in a minute; `None` until it was counted for a moment.
    pub(super) fn per_minute(&self, place: usize, total: fn(&QueueCounts) -> u64) -> Option<u64> {
        let (queue, before) = (
            &self.seen.counts.queues[place],
            &self.earlier.seen.counts.queues,
        );
        let before = &before[before
            .binary_search_by(|other| other.queue.cmp(&queue.queue))
            .ok()?];
        let growth = total(queue).saturating_sub(total(before));
        (self.since >= COUNTED_AFTER)
            .then(|| (growth as f64 * 60.0 / self.since.as_secs_f64()).round() as u64)
    }
}
