//! Measures the memory and the processor time of one thread. Other threads and a busy machine don't change the figures.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::os::unix::thread::JoinHandleExt;
use std::thread::JoinHandle;
use std::time::Duration;

/// Beyond this, an allocation fails and ends the process, before the machine runs out of memory.
const HELD_BYTES_MAX: usize = 2 << 30;

/// The bytes that a thread has allocated.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Memory {
    held: usize,
    /// The most at one time.
    pub peak: usize,
    /// All together, freed or not. This shows a parser that copies its input again and again.
    pub total: usize,
}

const NOTHING: Memory = Memory {
    held: 0,
    peak: 0,
    total: 0,
};

thread_local! {
    static MEMORY: Cell<Memory> = const { Cell::new(NOTHING) };
}

/// Runs `work`, and counts what it allocates.
pub(crate) fn memory_of<T>(work: impl FnOnce() -> T) -> (T, Memory) {
    MEMORY.set(NOTHING);
    let result = work();
    (result, MEMORY.get())
}

/// Counts a block that changes its size. Returns whether that is allowed.
fn count(old: usize, new: usize) -> bool {
    let Memory { held, peak, total } = MEMORY.get();
    let held = held.saturating_sub(old).saturating_add(new);
    MEMORY.set(Memory {
        held,
        peak: peak.max(held),
        total: total.saturating_add(new.saturating_sub(old)),
    });
    held <= HELD_BYTES_MAX
}

struct Counting;

#[global_allocator]
static ALLOCATOR: Counting = Counting;

// SAFETY: every call goes to the system's allocator unchanged, or fails with null.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        if count(0, layout.size()) {
            unsafe { System.alloc(layout) }
        } else {
            std::ptr::null_mut()
        }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        if count(layout.size(), size) {
            unsafe { System.realloc(block, layout, size) }
        } else {
            std::ptr::null_mut()
        }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        count(layout.size(), 0);
        unsafe { System.dealloc(block, layout) }
    }
}

/// The processor time of this thread.
pub(crate) fn own_time() -> Duration {
    time_by(libc::CLOCK_THREAD_CPUTIME_ID)
}

/// The processor time of another thread; zero once it has ended.
pub(crate) fn time_of<T>(thread: &JoinHandle<T>) -> Duration {
    let mut clock = 0;
    // SAFETY: the handle keeps the thread's id valid, and the pointer is to a variable of ours.
    let error = unsafe { libc::pthread_getcpuclockid(thread.as_pthread_t(), &raw mut clock) };
    if error == 0 {
        time_by(clock)
    } else {
        Duration::ZERO
    }
}

fn time_by(clock: libc::clockid_t) -> Duration {
    let mut time = libc::timespec {
        tv_sec: 0,
        tv_nsec: 0,
    };
    // SAFETY: the pointer is to a timespec of ours. It stays zero if the call fails.
    unsafe { libc::clock_gettime(clock, &raw mut time) };
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}
