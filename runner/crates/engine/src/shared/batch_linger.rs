//! Lets a busy runner call the store for larger batches.
//!
//! A call costs the store and the runner as much as several jobs in it. Jobs that make network
//! requests end one by one, so each call would carry only a few. Waiting for more costs no
//! throughput while the guest threads have other work, or jobs wait for database connections.

use std::time::Duration;

use crate::run::executor::JobExecutor;

/// The longest single wait.
pub(crate) const STEP: Duration = Duration::from_millis(1);
/// The maximum number of waits for one batch.
const STEPS_MAX: u32 = 5;

/// Decides how long a store call is delayed so that its batch can fill.
#[derive(Default)]
pub(crate) struct BatchLinger {
    steps: u32,
    last_batch_size: usize,
}

impl BatchLinger {
    /// Whether to wait another [`STEP`] for a batch that has `batch_size` jobs by now.
    pub(crate) fn should_wait(&mut self, executor: &JobExecutor, batch_size: usize) -> bool {
        let slots = executor.in_flight.slots();
        if !self.take_step(batch_size, slots) {
            return false;
        }
        if executor.served.databases.has_waiting_attempts() {
            // Connections are the bottleneck, so the runner counts as full.
            return true;
        }

        let running = executor.in_flight.counts().running;
        let has_queued_jobs = executor.pool.has_queued_jobs();
        is_runner_busy(running, slots, has_queued_jobs) && executor.pool.is_saturated()
    }

    /// Counts a step, and returns whether waiting is likely to enlarge the batch.
    fn take_step(&mut self, batch_size: usize, slots: usize) -> bool {
        let is_growing = self.steps == 0 || batch_size > self.last_batch_size;
        self.steps += 1;
        self.last_batch_size = batch_size;

        let is_small = batch_size < slots / 4;
        is_growing && self.steps <= STEPS_MAX && is_small
    }
}

fn is_runner_busy(running: usize, slots: usize, has_queued_jobs: bool) -> bool {
    running >= slots / 2 || has_queued_jobs
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The number of waits for a batch that goes through these sizes.
    fn steps(sizes: &[usize], slots: usize) -> usize {
        let mut batch = BatchLinger::default();
        sizes
            .iter()
            .take_while(|size| batch.take_step(**size, slots))
            .count()
    }

    #[test]
    fn a_runner_is_busy_with_half_its_slots_or_with_queued_jobs() {
        assert!(!is_runner_busy(63, 128, false));
        assert!(is_runner_busy(64, 128, false));
        assert!(is_runner_busy(3, 128, true));
    }

    #[test]
    fn lingers_only_while_a_small_batch_grows() {
        assert_eq!(
            steps(&[1, 9, 31, 32, 33], 128),
            3,
            "a quarter of the slots is enough"
        );
        assert_eq!(steps(&[1, 2, 2, 3], 128), 2, "long jobs add nothing");
        assert_eq!(steps(&[1, 2, 3, 4, 5, 6, 7], 128), 5);
        assert_eq!(steps(&[0, 1], 1), 0);
    }
}
