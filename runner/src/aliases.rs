//! Public paths of items that are in other crates or have other names: programs that use these paths still compile.

pub use hourhand_core::backoff;
pub use hourhand_handlers::{canary, schedule};
pub use hourhand_sandbox as sandbox;
pub use hourhand_sandbox::grants;
pub use hourhand_store::store_view;
pub use hourhand_util::loop_monitor;

pub use crate::observe::{alerts, metrics, status, telemetry};
pub use crate::web::{api, dashboard};

/// Tracks which handler serves each kind.
pub mod handlers {
    pub use hourhand_handlers::versions::{candidate, history, pins, version};
    pub use hourhand_handlers::*;
}

/// Formats for users and programs: units, times and JSON.
pub mod wire {
    pub use hourhand_util::{problems, units};

    pub use crate::json::*;
}

#[deprecated(note = "renamed to `handlers`")]
pub use self::handlers as registry;
#[deprecated(note = "renamed to `setup`; a runner is started by `runner::Runner`")]
pub use crate::setup as app;
#[deprecated(note = "renamed to `handlers::manifest`")]
pub use hourhand_handlers::manifest;
