//! Measures the CPU time of work on one thread.
//!
//! The thread's CPU clock costs a system call, which is too much for each short job. So work that follows a recent reading
//! shares it, and the whole duration of short work counts as CPU time.

use std::cell::Cell;
use std::time::Duration;

use hourhand_core::clock::Monotonic;

use super::kernel::thread_cpu_time;

/// A measured CPU time is too high by less than this.
const PRECISION: Duration = Duration::from_millis(2);

thread_local! {
    static LAST_READING: Cell<Option<CpuClockReading>> = const { Cell::new(None) };
}

#[derive(Clone, Copy)]
struct CpuClockReading {
    taken_at: Monotonic,
    cpu_time: Duration,
}

pub(crate) struct CpuTimer {
    started_at: Monotonic,
    cpu_time_before: Duration,
}

pub(crate) struct MeasuredTime {
    pub(crate) cpu: Duration,
    /// The rest of the duration, in which the kernel gave the core to other threads.
    pub(crate) core_wait: Duration,
}

impl CpuTimer {
    pub(crate) fn start(now: Monotonic) -> Self {
        let cpu_time_before = match LAST_READING.get() {
            Some(reading) if now < reading.taken_at + PRECISION => reading.cpu_time,
            _ => read_cpu_clock(now),
        };

        Self {
            started_at: now,
            cpu_time_before,
        }
    }

    /// Call it on the thread that has started the timer.
    pub(crate) fn stop(self, now: Monotonic) -> MeasuredTime {
        let duration = now.duration_since(self.started_at);

        let cpu = if duration < PRECISION {
            duration
        } else {
            let since_reading = read_cpu_clock(now).saturating_sub(self.cpu_time_before);
            since_reading.min(duration)
        };

        MeasuredTime {
            cpu,
            core_wait: duration - cpu,
        }
    }
}

fn read_cpu_clock(now: Monotonic) -> Duration {
    let cpu_time = thread_cpu_time();
    LAST_READING.set(Some(CpuClockReading {
        taken_at: now,
        cpu_time,
    }));
    cpu_time
}
