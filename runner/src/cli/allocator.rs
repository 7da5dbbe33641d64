//! The binary's allocator: mimalloc in a runner, and the system's in every other process.
//!
//! Jobs allocate on one thread and free on another, which is slow with glibc. But mimalloc costs a short command more
//! than it saves, and a compile process would reach its memory limit earlier.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::ffi::c_long;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use hourhand_core::clock::{BootTime, boot_time};
use mimalloc::{MiMalloc, sys};

/// The address space that mimalloc reserves at a time. Its default of 1 GiB leaves too little under `ulimit -v`.
const ARENA_KIB: c_long = 32 << 10;
/// A block of at least this size returns to the system when it is freed, which bounds the memory of large requests.
const LARGE_BLOCK_KIB: c_long = 2 << 10;
/// How often a busy thread returns its empty pages to the system.
const RELEASE_INTERVAL: Duration = Duration::from_secs(1);
/// Reading the clock costs more than an allocation. This also keeps the threads of an idle runner from releasing pages.
const ALLOCATIONS_PER_CLOCK_READ: u32 = 512;

static USES_MIMALLOC: AtomicBool = AtomicBool::new(false);

// These have no destructors and need no allocation, so an allocator may use them.
thread_local! {
    static ALLOCATIONS: Cell<u32> = const { Cell::new(0) };
    static LAST_RELEASE: Cell<Option<BootTime>> = const { Cell::new(None) };
}

/// The system's allocator, until the process turns out to be a runner.
pub struct SwitchingAllocator;

/// Takes all further blocks from mimalloc. Call it before any other thread starts.
pub(super) fn switch_to_mimalloc() {
    mimalloc::option_set(sys::mi_option_arena_reserve, ARENA_KIB);
    mimalloc::option_set(sys::mi_option_arena_purge_immediate_size, LARGE_BLOCK_KIB);

    USES_MIMALLOC.store(true, Relaxed);
}

#[inline]
fn count_allocation() {
    let allocations = ALLOCATIONS.get().wrapping_add(1);
    ALLOCATIONS.set(allocations);

    if allocations.is_multiple_of(ALLOCATIONS_PER_CLOCK_READ) {
        release_empty_pages_if_due();
    }
}

/// Each thread has pages for each size of block, and mimalloc reuses them without releasing what was written. In time, all
/// pages of all threads would be resident, even if they hold a single block.
#[cold]
fn release_empty_pages_if_due() {
    // The monotonic clock goes through Tokio, which may be the caller.
    let now = boot_time();
    let is_due = LAST_RELEASE
        .get()
        .is_none_or(|last| now.since(last) >= RELEASE_INTERVAL);
    if !is_due {
        return;
    }

    LAST_RELEASE.set(Some(now));
    // SAFETY: the call frees only pages without blocks, and this thread is not inside another call to mimalloc.
    unsafe { sys::mi_collect(true) };
}

fn is_from_mimalloc(block: *mut u8) -> bool {
    // SAFETY: the call looks up the address in mimalloc's map of pages, and doesn't read the block.
    USES_MIMALLOC.load(Relaxed) && unsafe { sys::mi_any_heap_contains(block.cast()) }
}

// SAFETY: each call goes to one of two allocators with its arguments unchanged, and a block returns to the one that made it.
unsafe impl GlobalAlloc for SwitchingAllocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        if USES_MIMALLOC.load(Relaxed) {
            count_allocation();
            unsafe { MiMalloc.alloc(layout) }
        } else {
            unsafe { System.alloc(layout) }
        }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        if USES_MIMALLOC.load(Relaxed) {
            unsafe { MiMalloc.alloc_zeroed(layout) }
        } else {
            unsafe { System.alloc_zeroed(layout) }
        }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        if is_from_mimalloc(block) {
            unsafe { MiMalloc.realloc(block, layout, new_size) }
        } else {
            unsafe { System.realloc(block, layout, new_size) }
        }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        if is_from_mimalloc(block) {
            unsafe { MiMalloc.dealloc(block, layout) }
        } else {
            unsafe { System.dealloc(block, layout) }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_stays_with_the_allocator_that_made_it() {
        let small = Layout::new::<u64>();
        let large = Layout::from_size_align(100 << 20, small.align()).unwrap();

        // SAFETY: each block is written within its size, and is freed once with its current layout.
        unsafe {
            let early = SwitchingAllocator.alloc(small);
            switch_to_mimalloc();
            let late = SwitchingAllocator.alloc_zeroed(small);

            for (block, expected) in [(early, false), (late, true)] {
                assert_eq!(is_from_mimalloc(block), expected);
                block.write(7);

                let grown = SwitchingAllocator.realloc(block, small, large.size());
                assert_eq!(is_from_mimalloc(grown), expected);
                assert_eq!(grown.read(), 7);
                SwitchingAllocator.dealloc(grown, large);
            }
        }
    }
}
