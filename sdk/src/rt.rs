//! The minimal runtime of the generated bindings, which dictate the names in this file.
//!
//! It replaces the runtime of the `wit-bindgen` crate, so that a handler's first build doesn't
//! compile a bindings generator. After upgrading the generator, compare this file with that crate's
//! module `rt`. If an item is missing here, the bindings fail to compile for WebAssembly.

use std::alloc::{Layout, alloc, dealloc, handle_alloc_error, realloc};

/// The canonical ABI's `realloc`, with which the host allocates memory in the module.
#[unsafe(export_name = "cabi_realloc")]
unsafe extern "C" fn cabi_realloc(
    old: *mut u8,
    old_len: usize,
    align: usize,
    new_len: usize,
) -> *mut u8 {
    if new_len == 0 {
        return std::ptr::without_provenance_mut(align);
    }

    // SAFETY: the host passes a power of two as alignment, and as `old` nothing or what this function
    // returned for `old_len` bytes before.
    unsafe {
        let (layout, memory) = if old_len == 0 {
            let layout = Layout::from_size_align_unchecked(new_len, align);
            (layout, alloc(layout))
        } else {
            let layout = Layout::from_size_align_unchecked(old_len, align);
            (layout, realloc(old, layout, new_len))
        };

        if memory.is_null() {
            handle_alloc_error(layout);
        }
        memory
    }
}

/// Called by the bindings so that `cabi_realloc` is linked wherever they are.
pub(crate) fn maybe_link_cabi_realloc() {
    #[used]
    static LINKED: unsafe extern "C" fn(*mut u8, usize, usize, usize) -> *mut u8 = cabi_realloc;
}

/// Runs the module's start-up functions before its first call: libc's, and those that list the
/// handlers. Naming `__wasm_call_ctors` keeps the linker from wrapping each export in one more call
/// of it.
pub(crate) fn run_ctors_once() {
    use std::sync::atomic::{AtomicBool, Ordering};

    static RAN: AtomicBool = AtomicBool::new(false);
    unsafe extern "C" {
        fn __wasm_call_ctors();
    }

    if !RAN.swap(true, Ordering::Relaxed) {
        // SAFETY: the linker makes this function, and it is called once.
        unsafe { __wasm_call_ctors() };
    }
}

/// Owns the memory of a list that is passed to the host, and frees it after the call.
pub(crate) struct Cleanup {
    memory: *mut u8,
    layout: Layout,
}

impl Cleanup {
    /// Allocates memory, and returns it with its guard. For size 0, returns null and no guard.
    pub(crate) fn new(layout: Layout) -> (*mut u8, Option<Self>) {
        if layout.size() == 0 {
            return (std::ptr::null_mut(), None);
        }

        // SAFETY: the size is not 0.
        let memory = unsafe { alloc(layout) };
        if memory.is_null() {
            handle_alloc_error(layout);
        }
        (memory, Some(Self { memory, layout }))
    }
}

impl Drop for Cleanup {
    fn drop(&mut self) {
        // SAFETY: the memory was allocated with this layout, and is freed only here.
        unsafe { dealloc(self.memory, self.layout) };
    }
}
