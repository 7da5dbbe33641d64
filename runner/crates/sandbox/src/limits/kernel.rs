//! Features and limits of the kernel that the sandbox uses.

use std::time::Duration;

use rustix::process::{Resource, getrlimit};
use rustix::time::{ClockId, clock_gettime};

/// Whether the kernel reports which pages a guest has touched. Then only those are freed after a job.
pub fn has_pagemap_scan() -> bool {
    wasmtime::PoolingAllocationConfig::is_pagemap_scan_available()
}

/// Files that all jobs may have open together: half of the process's limit. The runner needs the rest.
pub(crate) fn job_files_max() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX) / 2
}

/// The CPU time that the calling thread has used.
pub(crate) fn thread_cpu_time() -> Duration {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}
