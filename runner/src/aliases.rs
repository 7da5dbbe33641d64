//! Public paths of items that are in other crates or have other names: programs that use these paths still compile.

pub use hourhand_core::backoff;
pub use hourhand_handlers as handlers;
pub use hourhand_handlers::{canary, schedule};
pub use hourhand_sandbox as sandbox;
pub use hourhand_sandbox::grants;
pub use hourhand_store::store_view;
pub use hourhand_util::loop_monitor;

#[deprecated(note = "renamed to `setup`; a runner is started by `runner::Runner`")]
pub use crate::setup as app;
#[deprecated(note = "renamed to `handlers`")]
pub use hourhand_handlers as registry;
#[deprecated(note = "renamed to `handlers::manifest`")]
pub use hourhand_handlers::manifest;
