//! Lets a busy runner call the store for larger batches.
//!
//! A call costs the store and the runner as much as several jobs in it. Jobs with requests end one by one, so each call
//! would have only a few. Waiting for more costs no throughput while the guest threads have other work, or jobs wait
//! for the connections to a database.

use std::time::Duration;

use crate::run::executor::Executor;

/// How long one wait lasts at most, and how many follow each other.
pub(crate) const STEP: Duration = Duration::from_millis(1);
const STEPS_MAX: u32 = 5;

/// The wait for one batch.
#[derive(Default)]
pub(crate) struct Gathering {
    steps: u32,
    gathered: usize,
}

impl Gathering {
    /// Whether to wait another [`STEP`] for a batch that has `gathered` jobs by now.
    pub(crate) fn goes_on(&mut self, executor: &Executor, gathered: usize) -> bool {
        let (slots, running) = (
            executor.in_flight.slots(),
            executor.in_flight.counts().running,
        );
        if executor.served.databases.have_a_queue() {
            return self.decide(gathered, slots, slots);
        }
        self.decide(gathered, slots, running) && executor.pool.is_saturated()
    }

    /// It waits while the batch is small and grows, and most slots have jobs that can add to it.
    fn decide(&mut self, gathered: usize, slots: usize, running: usize) -> bool {
        let grows = self.steps == 0 || gathered > self.gathered;
        (self.steps, self.gathered) = (self.steps + 1, gathered);
        grows && self.steps <= STEPS_MAX && gathered < slots / 4 && running >= slots / 2
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many steps it waits while the batch has these sizes.
    fn steps(sizes: &[usize], slots: usize, running: usize) -> usize {
        let mut batch = Gathering::default();
        sizes
            .iter()
            .take_while(|size| batch.decide(**size, slots, running))
            .count()
    }

    #[test]
    fn it_waits_only_while_a_small_batch_grows_and_most_slots_are_taken() {
        assert_eq!(
            steps(&[1, 9, 31, 32, 33], 128, 90),
            3,
            "a quarter of the slots is enough"
        );
        assert_eq!(steps(&[1, 2, 2, 3], 128, 90), 2, "long jobs add nothing");
        assert_eq!(steps(&[1, 2, 3, 4, 5, 6, 7], 128, 90), 5);
        assert_eq!(steps(&[1, 2], 128, 63), 0);
        assert_eq!(steps(&[0, 1], 1, 1), 0);
    }
}
