//! The only way from an attempt to anything outside the sandbox: the runner, its store, databases, and the network.
//!
//! [`RecordReplayGateway`] owns the handles, and lends them only to [`ReplayableCall::call_live`]. In a shadow or a replay it has none, apart from
//! a reader of state ([`ReplayServices::read_state`]). In a test case with recorded answers it has no network.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use hourhand_core::effects::{JobProgress, StateSnapshot};
use hourhand_core::names::Name;

use super::http::PooledHttpClient;
use crate::AttemptTrace;
use crate::grants::Grants;
use crate::journal::JournalRecorder;

/// Why the host cannot answer a call of a guest.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct HostServiceError(pub String);

hourhand_core::error_into_string!(HostServiceError);

/// The runner's services for an attempt. They execute on the I/O threads, because guests may occupy all others.
#[async_trait]
pub trait HostServices: Send + Sync {
    /// Reads entries of a bucket of state, in the order of `keys`.
    ///
    /// # Errors
    /// A message that explains why the entries cannot be read now.
    async fn read_state(
        &self,
        bucket: &Name,
        keys: &[String],
    ) -> Result<StateSnapshot, HostServiceError>;

    /// Records the progress of the job. Never blocks.
    fn progress(&self, progress: JobProgress);

    /// The trace of the attempt, if it has one.
    fn trace(&self) -> Option<&Arc<AttemptTrace>> {
        None
    }
}

/// Answers HTTP requests instead of the network, for example in tests of a handler.
#[async_trait]
pub trait HttpMock: Send + Sync {
    /// Answers a request that the handler's grants allow. Its URI is absolute. Its headers are those of the guest,
    /// without secrets that the runner would add.
    ///
    /// # Errors
    /// A message that explains why there is no response. The guest sees a failed request, and the message goes to the job's log.
    async fn answer(
        &self,
        request: http::Request<Bytes>,
    ) -> Result<http::Response<Bytes>, HostServiceError>;
}

/// What one attempt can reach.
#[derive(Clone, Default)]
pub struct AttemptGrantsAndServices {
    /// The grants of the handler.
    pub grants: Arc<Grants>,
    /// The runner. Without one, there is no state, and progress is not recorded.
    pub services: Option<Arc<dyn HostServices>>,
    /// Responds to HTTP requests instead of the network; `None` uses the network.
    pub http_mock: Option<Arc<dyn HttpMock>>,
    /// Answers statements. Without one, no database is available.
    pub sql: Option<Arc<dyn hourhand_sql::SqlExecutor>>,
    /// Records the attempt's inputs, or replays those of an earlier run. A replay has no side effects.
    pub recorder: Option<Arc<JournalRecorder>>,
}

/// One call of a capability to the outside. [`RecordReplayGateway::call`] decides which of its steps run.
pub(super) trait ReplayableCall {
    /// What the call consumes.
    type Request;
    type Answer;
    type Error;

    /// Counts the call against the limits of the attempt, and checks it against the grant.
    fn admit(&mut self, request: &Self::Request) -> Result<(), Self::Error>;

    /// Whether a repeat after a conflict must not make this call again.
    fn is_kept_for_repeat(_request: &Self::Request) -> bool {
        false
    }

    /// Records the request. A replay records it too, so that both runs can be compared.
    fn record_request(
        &mut self,
        request: &Self::Request,
        recorder: &Arc<JournalRecorder>,
    ) -> Result<(), Self::Error>;

    /// Makes the call.
    async fn call_live(
        &mut self,
        request: Self::Request,
        live: &LiveServices,
    ) -> Result<Self::Answer, Self::Error>;

    /// Records the answer of [`Self::call_live`].
    fn record_answer(&mut self, answer: &Self::Answer, recorder: &JournalRecorder);

    /// Answers from the journal.
    async fn replay(
        &mut self,
        request: Self::Request,
        replay: &ReplayServices,
    ) -> Result<Self::Answer, Self::Error>;
}

/// What one attempt may reach, and the handles for it.
pub(crate) struct RecordReplayGateway {
    pub(crate) grants: Arc<Grants>,
    mode: LiveOrReplayMode,
}

enum LiveOrReplayMode {
    Live(LiveServices, Option<Arc<JournalRecorder>>),
    Replay(ReplayServices),
}

/// The handles of an attempt that is no replay.
pub(super) struct LiveServices {
    /// The runner; `None` without one.
    pub(super) services: Option<Arc<dyn HostServices>>,
    pub(super) http: HttpNetworkOrMock,
    /// What answers statements; `None` if nothing does.
    pub(super) sql: Option<Arc<dyn hourhand_sql::SqlExecutor>>,
}

/// What answers HTTP requests.
pub(super) enum HttpNetworkOrMock {
    Network(Arc<PooledHttpClient>),
    Mock(Arc<dyn HttpMock>),
}

/// The handles of a shadow or a replay.
pub(super) struct ReplayServices {
    pub(super) recorder: Arc<JournalRecorder>,
    services: Option<Arc<dyn HostServices>>,
}

impl RecordReplayGateway {
    /// The gateway of an attempt with this access. A replay may write no files.
    pub(crate) fn new(
        access: AttemptGrantsAndServices,
        network: &Arc<PooledHttpClient>,
    ) -> Arc<Self> {
        let AttemptGrantsAndServices {
            mut grants,
            services,
            http_mock,
            sql,
            recorder,
        } = access;

        let mode = match recorder {
            Some(recorder) if recorder.is_replay() => {
                if grants.dirs.iter().any(|dir| dir.writable) {
                    for dir in &mut Arc::make_mut(&mut grants).dirs {
                        dir.writable = false;
                    }
                }
                LiveOrReplayMode::Replay(ReplayServices { recorder, services })
            }
            recorder => {
                let http = match http_mock {
                    Some(mock) => HttpNetworkOrMock::Mock(mock),
                    None => HttpNetworkOrMock::Network(Arc::clone(network)),
                };
                let live = LiveServices {
                    services,
                    http,
                    sql,
                };
                LiveOrReplayMode::Live(live, recorder)
            }
        };

        Arc::new(Self { grants, mode })
    }

    pub(super) fn recorder(&self) -> Option<&JournalRecorder> {
        match &self.mode {
            LiveOrReplayMode::Live(_, recorder) => recorder.as_deref(),
            LiveOrReplayMode::Replay(replay) => Some(&replay.recorder),
        }
    }

    /// The kind of a database, if this attempt can reach it.
    pub(super) fn sql_dialect(
        &self,
        grant: &hourhand_sql::DatabaseGrant,
    ) -> Option<hourhand_sql::SqlDialect> {
        let LiveOrReplayMode::Live(live, _) = &self.mode else {
            return None;
        };
        live.sql.as_ref()?.dialect(grant)
    }

    /// Counts and records a call, and makes it or replays it. `journal/scrub.rs` removes secrets from the record.
    pub(super) async fn call<C: ReplayableCall>(
        &self,
        call: &mut C,
        request: C::Request,
    ) -> Result<C::Answer, C::Error> {
        call.admit(&request)?;

        match &self.mode {
            LiveOrReplayMode::Live(live, Some(recorder))
                if recorder.records_everything() || C::is_kept_for_repeat(&request) =>
            {
                call.record_request(&request, recorder)?;
                let answer = call.call_live(request, live).await?;
                call.record_answer(&answer, recorder);
                Ok(answer)
            }
            LiveOrReplayMode::Live(live, _) => call.call_live(request, live).await,
            LiveOrReplayMode::Replay(replay) => {
                call.record_request(&request, &replay.recorder)?;
                call.replay(request, replay).await
            }
        }
    }
}

impl ReplayServices {
    /// Reads entries that the journal lacks, with their present values; `None` without a store. Another version of a
    /// handler may read other entries, and reading has no effect.
    pub(super) async fn read_state(
        &self,
        bucket: &Name,
        keys: &[String],
    ) -> Option<Result<StateSnapshot, String>> {
        let services = self.services.as_ref()?;
        self.recorder.note_missing(format!(
            "state entry {}: it has its value of now",
            keys.join(", ")
        ));
        Some(
            services
                .read_state(bucket, keys)
                .await
                .map_err(|error| error.to_string()),
        )
    }
}
