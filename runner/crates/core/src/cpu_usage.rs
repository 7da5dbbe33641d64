//! How long an attempt has computed, and how long it has waited for a core.

use std::collections::BTreeMap;
use std::ops::AddAssign;

/// The use of cores by one attempt, or the sum over several.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CpuUsage {
    /// The CPU time, in microseconds.
    pub cpu_us: u64,
    /// How long the handler was ready to run but had no core, in microseconds.
    pub core_wait_us: u64,
}

/// The CPU usage of a job's attempts, by their start in microseconds since 1970. Attempt numbers
/// are no key, because they repeat after a step, a snooze or a requeue.
pub type CpuUsageByStart = BTreeMap<u64, CpuUsage>;

impl AddAssign for CpuUsage {
    fn add_assign(&mut self, more: Self) {
        self.cpu_us += more.cpu_us;
        self.core_wait_us += more.core_wait_us;
    }
}
