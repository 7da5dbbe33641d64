//! The traits through which a run reaches the runner. The sandbox doesn't depend on stores or runners; callers implement these traits.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use hourhand_core::effects::{Progress, StateFound};
use hourhand_core::names::Name;

use crate::grants::Grants;

use crate::Recorder;

/// The runner's services for a run. They execute on the I/O threads, because guests may occupy all others.
#[async_trait]
pub trait HostServices: Send + Sync {
    /// Reads entries of a bucket of state, in the order of `keys`.
    ///
    /// # Errors
    /// A message that explains why the entries cannot be read now.
    async fn read_state(&self, bucket: &Name, keys: &[String]) -> Result<StateFound, String>;

    /// Records the progress of the job. Never blocks.
    fn progress(&self, progress: Progress);
}

/// Answers HTTP requests instead of the network, for example in tests of a handler.
#[async_trait]
pub trait HttpAnswers: Send + Sync {
    /// Answers a request that the handler's grants allow. Its URI is absolute. Its headers are those of the guest,
    /// without secrets that the runner would add.
    ///
    /// # Errors
    /// A message that explains why there is no response. The guest sees a failed request, and the message goes to the job's log.
    async fn answer(&self, request: http::Request<Bytes>) -> Result<http::Response<Bytes>, String>;
}

/// What one run can reach.
#[derive(Clone, Default)]
pub struct HostAccess {
    /// The grants of the handler.
    pub grants: Arc<Grants>,
    /// The runner. Without one, there is no state, and progress is not recorded.
    pub services: Option<Arc<dyn HostServices>>,
    /// Responds to HTTP requests instead of the network; `None` uses the network.
    pub http_answers: Option<Arc<dyn HttpAnswers>>,
    /// Records the run's inputs, or replays those of an earlier run. A replay has no side effects.
    pub recorder: Option<Arc<Recorder>>,
}
