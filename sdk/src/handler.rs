//! The trait that `#[handler]` implements, and the registry of a module's handlers.
//!
//! Each handler registers itself before the first call. `#[handler]` places a function in the
//! section `.init_array`, which rustc and wasm-ld support. The linker joins these functions into one
//! start-up function, which the generated bindings call once per instance. So a crate can have
//! handlers in any of its modules, without listing them. The handlers of a library crate register
//! wherever that crate is linked, for which `use that_crate as _;` is enough.

use crate::{Context, Failure};

/// A handler as the runner calls it: a kind, and a function from payload bytes to result bytes.
/// `#[handler] fn order_close` generates a type of the same name that implements this trait.
pub trait Handler {
    /// The kind that it serves.
    const KIND: &'static str;
    /// The old name of that kind, if it was renamed.
    const ALIAS: Option<&'static str> = None;
    /// Whether it declares `steps`.
    const STEPS: bool = false;

    /// Decodes the payload, calls the function, and encodes its return value.
    ///
    /// # Errors
    /// The function's error, or [`Failure::Decode`] if the payload is invalid.
    fn run(ctx: &Context, payload: Vec<u8>) -> Result<Vec<u8>, Failure>;
}

#[cfg(target_family = "wasm")]
pub use registry::HandlerListNode;
#[cfg(target_family = "wasm")]
pub(crate) use registry::find_handler;

#[cfg(target_family = "wasm")]
mod registry {
    use std::cell::Cell;

    use super::{Context, Failure, Handler};

    type HandlerFn = fn(&Context, Vec<u8>) -> Result<Vec<u8>, Failure>;

    /// A node in the linked list of this module's handlers.
    #[doc(hidden)]
    pub struct HandlerListNode {
        kind: &'static str,
        run: HandlerFn,
        next: Cell<Option<&'static HandlerListNode>>,
    }

    // SAFETY: a module has one thread.
    unsafe impl Sync for HandlerListNode {}

    struct HandlerListHead(Cell<Option<&'static HandlerListNode>>);

    // SAFETY: a module has one thread.
    unsafe impl Sync for HandlerListHead {}

    static HEAD: HandlerListHead = HandlerListHead(Cell::new(None));

    impl HandlerListNode {
        pub const fn new<H: Handler>() -> Self {
            Self {
                kind: H::KIND,
                run: H::run,
                next: Cell::new(None),
            }
        }

        /// Prepends the handler to the list. Called once, before the first job.
        pub fn register(&'static self) {
            let previous_head = HEAD.0.replace(Some(self));
            self.next.set(previous_head);
        }
    }

    /// The handler of `kind`. The error lists the kinds that the module has.
    /// A kind has at most one handler, because the runner refuses a module that declares it twice.
    pub(crate) fn find_handler(kind: &str) -> Result<HandlerFn, Vec<&'static str>> {
        let entries = std::iter::successors(HEAD.0.get(), |entry| entry.next.get());

        match entries.clone().find(|entry| entry.kind == kind) {
            Some(entry) => Ok(entry.run),
            None => Err(entries.map(|entry| entry.kind).collect()),
        }
    }
}
