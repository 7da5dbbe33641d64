//! The HTTP API of a runner, for enqueuing, inspecting and monitoring jobs.
//!
//! [`routes`] has the table of all routes, from which the router and the OpenAPI document are
//! built. [`call`] checks each request before its route runs. Nothing here delays a job:
//! connections have a thread of their own, and routes another one ([`dispatch`]).

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use hourhand_client::{Client, Spool};
use hourhand_config::{DeploySettings, HttpSettings, RetentionSettings};
use hourhand_monitor::metrics_page::MetricsPageRenderer;
use hourhand_monitor::verdict_cache::HealthVerdictCache;
use hourhand_store::Store;
use hourhand_store::store_view::StoreStatsCache;
use hourhand_telemetry::status::RunnerStatus;
use http::header::{AsHeaderName, HeaderMap};
use parking_lot::{Mutex, RwLock};
use tokio::sync::{Semaphore, watch};

use self::access::{limits, origin, sign_in, tokens};

pub mod access;
mod aliases;
pub(crate) mod body;
pub(crate) mod bulks;
pub(crate) mod call;
mod client_stream;
mod connection_slots;
mod connections;
mod dispatch;
mod idempotency;
mod openapi;
pub mod pinned;
mod problem;
pub(crate) mod query;
mod refusals;
pub(crate) mod routes;
mod tls;

#[doc(hidden)]
pub use access::tokens::is_readable_token;
pub use access::tokens::{LocalToken, LocalTokenFile};
pub use connections::{ApiRouterAndRuntime, loopback_if_unspecified, serve};
pub use problem::ApiError;
pub(crate) use routes::router;
pub use tls::{ServerCertificate, TlsFilesError};

/// Limits concurrent requests. Further ones are rejected.
const REQUESTS_MAX: usize = 256;
/// Limits long polls, which don't count as requests. Further ones are answered without waiting.
const LONG_POLLS_MAX: usize = 256;
/// Limits how many job lists are built at once. Further ones wait.
const CONCURRENT_LISTS_MAX: usize = 4;
/// The memory for all request bodies, and the same again for all unsent responses, in KiB.
const BODIES_KIB_MAX: usize = 64 << 10;
/// How long a request may take.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// The answer of a route or a page.
pub(crate) type RouteResult = Result<call::BufferedHttpResponse, ApiError>;

/// The state that all requests share.
pub struct ApiState {
    pub status: RunnerStatus,
    /// Empty in a process that runs no jobs.
    pub(crate) runner_name: String,
    /// The parts that need the store, once the runner has opened it.
    backend: RwLock<Option<Arc<StoreWithCaches>>>,
    tokens: Arc<tokens::TokenAuthenticator>,
    sign_in_links: sign_in::InMemorySignInLinks,
    pub origin: origin::RequestOriginCheck,
    rate_limiter: limits::RequestRateLimiter,
    request_permits: Arc<Semaphore>,
    long_poll_permits: Arc<Semaphore>,
    /// Counts the long polls of each token name: each poll holds a reference.
    long_polls_by_token: Mutex<HashMap<Arc<str>, Arc<()>>>,
    /// Ends all long polls.
    stopping: watch::Sender<bool>,
    idempotency_keys: idempotency::RecentIdempotencyKeys,
    refusals: refusals::RefusedEnqueueCounts,
    /// One permit for each KiB.
    request_memory: Arc<Semaphore>,
    /// One permit for each KiB.
    response_memory: Arc<Semaphore>,
    /// Limits how many job lists are built at once, as each can have megabytes of payloads.
    pub(crate) list_permits: Semaphore,
    pub(crate) bulk_operations: bulks::BulkOperationRegistry,
    /// Whether this process terminates TLS itself.
    pub(crate) has_tls: bool,
    pub retention: RetentionSettings,
    pub deploy: DeploySettings,
}

/// The store, as routes use it.
pub struct StoreWithCaches {
    pub store: Arc<dyn Store>,
    pub stats_cache: Arc<StoreStatsCache>,
    pub(crate) health_cache: HealthVerdictCache,
    pub(crate) client: Client,
    metrics: MetricsPageRenderer,
}

impl ApiState {
    /// An API that answers for this runner. `host` is the name of this machine.
    pub fn new(
        settings: &HttpSettings,
        status: RunnerStatus,
        local: LocalTokenFile,
        retention: RetentionSettings,
        deploy: DeploySettings,
        host: &str,
        runner_name: &str,
    ) -> Self {
        Self {
            status,
            runner_name: runner_name.to_owned(),
            backend: RwLock::new(None),
            tokens: Arc::new(tokens::TokenAuthenticator::new(local)),
            sign_in_links: sign_in::InMemorySignInLinks::default(),
            origin: origin::RequestOriginCheck::new(host, &settings.hosts),
            rate_limiter: limits::RequestRateLimiter::new(settings.rate),
            request_permits: Arc::new(Semaphore::new(REQUESTS_MAX)),
            long_poll_permits: Arc::new(Semaphore::new(LONG_POLLS_MAX)),
            long_polls_by_token: Mutex::default(),
            stopping: watch::Sender::new(false),
            idempotency_keys: idempotency::RecentIdempotencyKeys::default(),
            refusals: refusals::RefusedEnqueueCounts::default(),
            request_memory: Arc::new(Semaphore::new(BODIES_KIB_MAX)),
            response_memory: Arc::new(Semaphore::new(BODIES_KIB_MAX)),
            list_permits: Semaphore::new(CONCURRENT_LISTS_MAX),
            bulk_operations: bulks::BulkOperationRegistry::default(),
            has_tls: settings.tls.is_some(),
            retention,
            deploy,
        }
    }

    /// Makes the store available to routes. `client` enqueues into that store.
    pub fn attach_store(&self, view: Arc<StoreStatsCache>, client: Client) {
        let store = Arc::clone(view.store());
        self.tokens.spawn_refresh_loop(&store);

        let verdicts =
            HealthVerdictCache::new(Arc::clone(&view), Some(Arc::clone(&self.status.claims)));
        let metrics = MetricsPageRenderer::new(self.status.clone(), verdicts.clone());
        *self.backend.write() = Some(Arc::new(StoreWithCaches {
            store,
            stats_cache: view,
            health_cache: verdicts,
            client,
            metrics,
        }));
    }

    /// Uses another spool, or none.
    pub fn set_spool(&self, spool: Option<Spool>) {
        if let Some(backend) = &*self.backend.read() {
            backend.client.set_spool(spool);
        }
    }

    /// The store.
    ///
    /// # Errors
    /// While the runner starts.
    pub fn store(&self) -> Result<Arc<StoreWithCaches>, ApiError> {
        let backend = self.backend.read().clone();
        backend.ok_or_else(|| ApiError::unavailable("the runner starts, and has no store yet"))
    }
}

/// The value of a request's header. Empty if there is none, or it isn't text.
pub(crate) fn header_text(headers: &HeaderMap, name: impl AsHeaderName) -> &str {
    let value = headers.get(name).and_then(|value| value.to_str().ok());
    value.unwrap_or_default()
}
