//! The settings of a registry.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use hourhand_util::loop_monitor::LoopMonitor;

use crate::manifest::Operator;
use crate::{MODULE_BYTES_MAX, Versions};

/// How long to wait for the second file when only a module or only its manifest has changed, so that both begin to serve together.
pub const FOLLOW: Duration = Duration::from_secs(5);

/// Settings of the handlers directory.
#[derive(Debug, Clone)]
pub struct RegistryConfig {
    /// The directory.
    pub dir: PathBuf,
    /// The longest time between two scans.
    pub scan_every: Duration,
    /// Whether events of the file system cause a scan.
    pub events: bool,
    /// How long to wait for the second file when only a module or only its manifest has changed. The previous version serves meanwhile.
    pub follow: Duration,
    /// Whether the last served version keeps serving while a new one is compiled for the first time.
    pub stands_in: bool,
    /// Where versions are kept, for rollbacks and pins.
    pub versions: Option<Versions>,
    /// The module size limit, in bytes. Larger modules are refused without being read.
    pub module_bytes_max: u64,
    /// The operator's settings for all handlers.
    pub operator: Arc<Operator>,
    /// The monitor to which the registry's threads report that they are alive.
    pub loops: LoopMonitor,
}

impl RegistryConfig {
    /// The defaults for a directory: events, a scan every 2 s, modules of up to 72 MiB, no versions kept, an operator
    /// without secrets and limits.
    pub fn new(dir: PathBuf) -> Self {
        Self {
            dir,
            scan_every: Duration::from_secs(2),
            events: true,
            follow: FOLLOW,
            stands_in: true,
            versions: None,
            module_bytes_max: MODULE_BYTES_MAX,
            operator: Arc::default(),
            loops: LoopMonitor::default(),
        }
    }
}
