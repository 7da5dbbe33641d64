//! Keeps apart the jobs that may have crashed a receiver, so that the next crash charges only the one that causes it.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::task::JoinSet;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Turn {
    /// One restart can fail many jobs at once, so this only lets a quick job end.
    Short,
    /// For a job that has already lost an attempt in this way.
    Long,
}

const SHORT: Duration = Duration::from_millis(250);
const LONG: Duration = Duration::from_secs(300);

#[derive(Clone, Default)]
pub(crate) struct Turns {
    short: Arc<Mutex<()>>,
    long: Arc<Mutex<()>>,
}

/// Holds a turn until its time is over, or until this is dropped.
pub(crate) type HeldTurn = JoinSet<()>;

impl Turns {
    /// `None` if another job has the long turn: a claimed job that waited for it would hold up healthy jobs.
    pub(crate) async fn take(self, turn: Turn) -> Option<HeldTurn> {
        let (guard, time) = match turn {
            Turn::Short => (self.short.lock_owned().await, SHORT),
            Turn::Long => (self.long.try_lock_owned().ok()?, LONG),
        };

        let mut held = JoinSet::new();
        held.spawn(async move {
            tokio::time::sleep(time).await;
            drop(guard);
        });
        Some(held)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_short_turn_ends_by_itself_and_a_long_one_is_not_waited_for() {
        let turns = Turns::default();
        let _long = turns.clone().take(Turn::Long).await.unwrap();
        let _short = turns.clone().take(Turn::Short).await.unwrap();

        assert!(turns.clone().take(Turn::Short).await.is_some());
        assert!(turns.take(Turn::Long).await.is_none());
    }
}
