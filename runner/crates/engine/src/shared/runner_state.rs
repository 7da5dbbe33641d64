//! The state that most loops of a runner need.

use std::sync::Arc;

use super::in_flight::InFlightJobs;
use super::lane_watcher::DueLaneWatcher;
use super::served::ServedHandlers;
use super::shutdown::ShutdownSignal;
use crate::liveness::session::RunnerSession;
use crate::liveness::store_handle::StoreHandle;

#[derive(Clone)]
pub(crate) struct SharedRunnerState {
    pub(crate) store_handle: Arc<StoreHandle>,
    pub(crate) session: Arc<RunnerSession>,
    pub(crate) served: Arc<ServedHandlers>,
    pub(crate) in_flight: Arc<InFlightJobs>,
    pub(crate) lane_watcher: Arc<DueLaneWatcher>,
    pub(crate) shutdown: Arc<ShutdownSignal>,
}
