//! How long an attempt has computed, and how long it has waited for a core.

use std::ops::AddAssign;

/// The use of cores by one attempt, or the sum over several.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CpuUsage {
    /// The CPU time, in microseconds.
    pub cpu_us: u64,
    /// How long the handler was ready to run but had no core, in microseconds.
    pub core_wait_us: u64,
}

impl AddAssign for CpuUsage {
    fn add_assign(&mut self, more: Self) {
        self.cpu_us += more.cpu_us;
        self.core_wait_us += more.core_wait_us;
    }
}
