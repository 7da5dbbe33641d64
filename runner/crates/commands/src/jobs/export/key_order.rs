//! Finds the ordering keys whose exported jobs may start in another order after an import. No IO.
//!
//! An import orders the jobs of a key by due time and then by line. No line can state that its job holds the key.

use std::collections::{BTreeSet, HashMap};

use hourhand_core::job::{ConcurrencyKey, JobState, JobView, Mark};
use hourhand_core::names::Name;

/// An ordering key with its queue.
type QueueAndKey = (Name, String);

#[derive(Default)]
pub(super) struct ExportedKeyOrder {
    /// The due time of each key's last line, in milliseconds since 1970.
    last_due_ms: HashMap<QueueAndKey, u64>,
    out_of_order: BTreeSet<QueueAndKey>,
}

impl ExportedKeyOrder {
    /// Records the job of the next line. `now_ms` is the store's time.
    pub(super) fn record_line(&mut self, view: &JobView, now_ms: u64) {
        let Some(ConcurrencyKey::Ordering(key)) = view.job.key() else {
            return;
        };
        let key = (view.job.queue.clone(), key.to_owned());

        // The line of an event has no due time, so the event is due when it is imported.
        let due_ms = match view.job.event() {
            Some(_) => now_ms.max(view.due_ms),
            None => view.due_ms,
        };
        let previous_due_ms = self.last_due_ms.insert(key.clone(), due_ms);

        let is_out_of_order = match previous_due_ms {
            // The job that blocks the first line comes later, or is not exported.
            None => view.blocked.is_some(),
            Some(previous_ms) => may_hold_key(view) || due_ms < previous_ms,
        };
        if is_out_of_order {
            self.out_of_order.insert(key);
        }
    }

    pub(super) fn keys_out_of_order(&self) -> &BTreeSet<QueueAndKey> {
        &self.out_of_order
    }
}

/// A job holds its key from its first start. With `on_dead = "hold"`, it even keeps the key through a requeue.
fn may_hold_key(view: &JobView) -> bool {
    view.marks.has(Mark::Ran) || view.state == JobState::Running
}

#[cfg(test)]
mod tests {
    use hourhand_core::job::facts::{META_EVENT, META_TO};
    use hourhand_core::job::{BlockedByKey, JobMarks};
    use hourhand_fleet::samples::dead_job;

    use super::*;

    /// A job that is due, with the ordering key `k` unless the word names another.
    fn job(word: &str) -> JobView {
        let mut view = dead_job();
        view.state = JobState::Ready;
        view.due_ms = 1_000;
        view.marks = JobMarks::default();
        view.job.meta.clear();
        ConcurrencyKey::Ordering("k").put(&mut view.job.meta);

        match word {
            "new" => {}
            "blocked" => view.blocked = Some(BlockedByKey::default()),
            "running" => view.state = JobState::Running,
            "retry" => view.marks.set(Mark::Ran, true),
            "other_key" => ConcurrencyKey::Ordering("other").put(&mut view.job.meta),
            "limit_key" => ConcurrencyKey::Limit("k").put(&mut view.job.meta),
            "other_queue" => view.job.queue = Name::new("other").unwrap(),
            "event" => {
                view.job.meta.push((META_TO.to_owned(), "run".to_owned()));
                view.job
                    .meta
                    .push((META_EVENT.to_owned(), "paid".to_owned()));
            }
            _ => panic!("unknown word {word}"),
        }
        view
    }

    #[test]
    fn a_key_is_out_of_order_if_a_line_can_overtake_its_first_job() {
        for (lines, is_out_of_order) in [
            ("new blocked blocked", false),
            ("retry new", false),
            ("running", false),
            ("event event", false),
            ("other_key limit_key other_queue retry", false),
            ("new retry", true),
            ("new running", true),
            ("blocked", true),
            ("event blocked", true),
        ] {
            let mut order = ExportedKeyOrder::default();
            for word in lines.split(' ') {
                order.record_line(&job(word), 2_000);
            }

            let count = order.keys_out_of_order().len();
            assert_eq!(count, usize::from(is_out_of_order), "{lines}");
        }
    }
}
