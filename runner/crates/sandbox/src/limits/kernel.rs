//! Features and limits of the kernel that the sandbox uses.

use std::time::Duration;

/// Half of the usual limit on open files, for when the real one cannot be read.
const JOB_FILES_FALLBACK: u64 = 512;

/// Whether the kernel reports which pages a guest has touched. Then only those are freed after a job.
pub fn has_pagemap_scan() -> bool {
    wasmtime::PoolingAllocationConfig::is_pagemap_scan_available()
}

/// Files that all jobs may have open together: half of the process's limit. The runner needs the rest.
#[allow(
    unsafe_code,
    reason = "the standard library has no way to ask for limits"
)]
pub(crate) fn job_files_max() -> u64 {
    let mut limits = libc::rlimit {
        rlim_cur: 0,
        rlim_max: 0,
    };
    // SAFETY: the pointer is to an rlimit of ours, which the call fills.
    let status = unsafe { libc::getrlimit(libc::RLIMIT_NOFILE, &raw mut limits) };
    if status == 0 {
        limits.rlim_cur / 2
    } else {
        JOB_FILES_FALLBACK
    }
}

/// The CPU time that the calling thread has used.
pub(crate) fn thread_cpu_time() -> Duration {
    let mut time = libc::timespec {
        tv_sec: 0,
        tv_nsec: 0,
    };
    // SAFETY: the pointer is to a timespec of ours, which the call fills.
    let status = unsafe { libc::clock_gettime(libc::CLOCK_THREAD_CPUTIME_ID, &raw mut time) };
    // With a clock that stands still, an endless loop would never end. The panic fails its attempt.
    assert_eq!(status, 0, "the kernel has no CPU clock for threads");

    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}
