//! Lets the jobs that keep losing conflicts over one state entry run one at a time, in the order of their arrival.
//!
//! If they all raced again, each round would have one winner, and the last would lose as often as there are jobs.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use hourhand_core::names::Name;
use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;

/// The jobs of a line keep it alive.
type Line = tokio::sync::Mutex<()>;

/// The lines, by kind and key.
#[derive(Default)]
pub(crate) struct RepeatTurns(Mutex<HashMap<(Name, String), Weak<Line>>>);

impl RepeatTurns {
    /// Waits for the turn, which lasts until the guard is dropped.
    pub(super) async fn take(&self, kind: &Name, key: String) -> OwnedMutexGuard<()> {
        self.line(kind, key).lock_owned().await
    }

    /// How many jobs of a kind wait for a turn.
    pub(super) fn waiting_count(&self, kind: &Name) -> usize {
        let mut lines = self.0.lock();
        lines.retain(|_, line| line.strong_count() > 0);

        let of_kind = lines.iter().filter(|((it, _), _)| it == kind);
        of_kind
            .map(|(_, line)| line.strong_count().saturating_sub(1))
            .sum()
    }

    fn line(&self, kind: &Name, key: String) -> Arc<Line> {
        let mut lines = self.0.lock();
        let known = lines.entry((kind.clone(), key)).or_default();

        let line = known.upgrade().unwrap_or_default();
        *known = Arc::downgrade(&line);
        line
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn only_jobs_of_one_key_wait_for_each_other() {
        let turns = RepeatTurns::default();
        let kind = Name::new("count").expect("a name");
        let take = |key: &str| Box::pin(turns.take(&kind, key.to_owned()));

        let first = take("a").now_or_never().expect("a free turn");
        assert!(take("b").now_or_never().is_some());
        let mut second = take("a");
        assert!((&mut second).now_or_never().is_none());
        assert_eq!(turns.waiting_count(&kind), 1);

        drop(first);
        assert!(second.now_or_never().is_some());
        assert_eq!(turns.waiting_count(&kind), 0);
        assert!(turns.0.lock().is_empty());
    }
}
