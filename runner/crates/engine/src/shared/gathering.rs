//! Lets a busy runner call the store for larger batches.
//!
//! A call costs the store and the runner as much as several jobs in it. Jobs that make network
//! requests end one by one, so each call would carry only a few. Waiting for more costs no
//! throughput while the guest threads have other work, or jobs wait for database connections.

use std::time::Duration;

use crate::run::executor::Executor;

/// The longest single wait.
pub(crate) const STEP: Duration = Duration::from_millis(1);
/// The maximum number of waits for one batch.
const STEPS_MAX: u32 = 5;

/// Decides how long a store call is delayed so that its batch can fill.
#[derive(Default)]
pub(crate) struct Gathering {
    steps: u32,
    gathered: usize,
}

impl Gathering {
    /// Whether to wait another [`STEP`] for a batch that has `batch_size` jobs by now.
    pub(crate) fn goes_on(&mut self, executor: &Executor, batch_size: usize) -> bool {
        let slots = executor.in_flight.slots();
        let running = executor.in_flight.counts().running;

        if executor.served.databases.have_a_queue() {
            // Connections are the bottleneck, so the runner counts as full.
            return self.decide(batch_size, slots, slots);
        }
        self.decide(batch_size, slots, running) && executor.pool.is_saturated()
    }

    /// Counts a step, and returns whether waiting is likely to enlarge the batch.
    fn decide(&mut self, batch_size: usize, slots: usize, running: usize) -> bool {
        let is_growing = self.steps == 0 || batch_size > self.gathered;
        self.steps += 1;
        self.gathered = batch_size;

        let is_small = batch_size < slots / 4;
        let is_runner_busy = running >= slots / 2;
        is_growing && self.steps <= STEPS_MAX && is_small && is_runner_busy
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The number of waits for a batch that goes through these sizes.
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
