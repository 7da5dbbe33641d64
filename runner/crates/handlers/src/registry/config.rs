//! The settings of a registry.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use hourhand_util::loop_monitor::LoopMonitor;

use crate::manifest::RuntimeOperatorSettings;
use crate::{HandlerVersionCache, MODULE_BYTES_MAX};

/// How long to wait for the second file when only a module or only its manifest has changed, so that both begin to serve together.
pub const PAIRING_TIMEOUT: Duration = Duration::from_secs(5);

/// Settings of the handlers directory.
#[derive(Debug, Clone)]
pub struct HandlerRegistryConfig {
    /// The directory.
    pub dir: PathBuf,
    /// The longest time between two scans.
    pub scan_interval: Duration,
    /// Whether events of the file system cause a scan.
    pub uses_events: bool,
    /// How long to wait for the second file when only a module or only its manifest has changed. The previous version serves meanwhile.
    pub pairing_timeout: Duration,
    /// Whether the last served version keeps serving while a new one is compiled for the first time.
    pub serves_last_while_compiling: bool,
    /// Where versions are kept, for rollbacks and pins.
    pub versions: Option<HandlerVersionCache>,
    /// The module size limit, in bytes. Larger modules are refused without being read.
    pub module_bytes_max: u64,
    /// The operator's settings for all handlers.
    pub operator: Arc<RuntimeOperatorSettings>,
    /// The monitor to which the registry's threads report that they are alive.
    pub loops: LoopMonitor,
}

impl HandlerRegistryConfig {
    /// The defaults for a directory: events, a scan every 2 s, modules of up to 72 MiB, no versions kept, an operator
    /// without secrets and limits.
    pub fn new(dir: PathBuf) -> Self {
        Self {
            dir,
            scan_interval: Duration::from_secs(2),
            uses_events: true,
            pairing_timeout: PAIRING_TIMEOUT,
            serves_last_while_compiling: true,
            versions: None,
            module_bytes_max: MODULE_BYTES_MAX,
            operator: Arc::default(),
            loops: LoopMonitor::default(),
        }
    }
}
