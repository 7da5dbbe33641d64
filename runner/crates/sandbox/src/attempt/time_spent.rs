//! Where the time of an attempt has gone.

use std::time::Duration;

use hourhand_core::cpu_usage::CpuUsage;

/// Less time on a thread than this doesn't count as computing. It is half a time slice.
const COMPUTING_MIN: Duration = Duration::from_millis(5);

/// What a guest waits for in a host call.
#[derive(Debug, Clone, Copy)]
pub(super) enum WaitCause {
    Server,
    Database,
    /// A timer, a file, or state.
    Other,
}

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct TimeSpent {
    pub(super) cpu: Duration,
    /// The CPU time, and the time that the kernel has given to other threads meanwhile. On a shared core, CPU time alone
    /// grows too slowly to show that a job computes before the next ones start.
    pub(super) on_thread: Duration,
    pub(super) core_wait: Duration,
    server_wait: Duration,
    database_wait: Duration,
    other_wait: Duration,
}

impl TimeSpent {
    pub(super) fn add_wait(&mut self, cause: WaitCause, duration: Duration) {
        match cause {
            WaitCause::Server => self.server_wait += duration,
            WaitCause::Database => self.database_wait += duration,
            WaitCause::Other => self.other_wait += duration,
        }
    }

    /// Whether the cores decide how long the attempt takes, and not its calls.
    pub(super) fn is_cpu_bound(&self) -> bool {
        let in_calls = self.server_wait + self.database_wait + self.other_wait;
        self.on_thread >= COMPUTING_MIN && self.cpu + self.core_wait > in_calls
    }

    /// What has used most of the timeout.
    pub(super) fn main_activity(&self) -> &'static str {
        let mut activities = [
            (self.cpu, "computing"),
            (self.server_wait, "waiting for a server"),
            (self.database_wait, "waiting for a database"),
            (self.other_wait, "waiting"),
        ];
        activities.sort();

        let [.., (_, longest)] = activities;
        longest
    }

    pub(super) fn cpu_usage(&self) -> CpuUsage {
        CpuUsage {
            cpu_us: self.cpu.as_micros() as u64,
            core_wait_us: self.core_wait.as_micros() as u64,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn on_a_shared_core_one_full_slice_makes_a_job_cpu_bound() {
        let spent = TimeSpent {
            cpu: Duration::from_millis(2),
            on_thread: Duration::from_millis(10),
            core_wait: Duration::from_millis(8),
            ..TimeSpent::default()
        };
        assert!(spent.is_cpu_bound());
    }

    #[test]
    fn the_wait_for_a_core_makes_a_job_cpu_bound_but_explains_no_timeout() {
        for (cpu_ms, core_wait_ms, cause, wait_ms, expected) in [
            (4, 900, WaitCause::Other, 0, (false, "computing")),
            (60, 0, WaitCause::Server, 50, (true, "computing")),
            (
                40,
                0,
                WaitCause::Server,
                50,
                (false, "waiting for a server"),
            ),
            (
                40,
                900,
                WaitCause::Database,
                50,
                (true, "waiting for a database"),
            ),
            (0, 0, WaitCause::Other, 50, (false, "waiting")),
        ] {
            let mut spent = TimeSpent {
                cpu: Duration::from_millis(cpu_ms),
                on_thread: Duration::from_millis(cpu_ms),
                core_wait: Duration::from_millis(core_wait_ms),
                ..TimeSpent::default()
            };
            spent.add_wait(cause, Duration::from_millis(wait_ms));

            assert_eq!(
                (spent.is_cpu_bound(), spent.main_activity()),
                expected,
                "{spent:?}"
            );
        }
    }
}
