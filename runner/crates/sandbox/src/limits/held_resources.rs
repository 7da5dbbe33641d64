//! The memory and connections that capabilities report to [`host_usage`](super::host_usage).

/// What capabilities hold for a job.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct HeldHostResources {
    pub(crate) bytes: usize,
    pub(crate) connections: usize,
}
