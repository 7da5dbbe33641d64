//! Authenticates, limits and reads a request, and runs its route.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use hourhand_admin::json::job_out::ListPageOut;
use hourhand_admin::operate::actions;
use hourhand_core::clock::{Monotonic, monotonic};
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, StatusCode};
use parking_lot::Mutex;
use serde::Serialize;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::timeout;

use super::access::tokens::{ApiCaller, TokenRole};
use super::body::{discard_body, expect_no_body, read_json};
use super::client_stream::ClientDisconnectSignal;
use super::query::QueryParams;
use super::routes::{AccessRequirement, ApiRoute};
use super::{ApiError, ApiState, BODIES_KIB_MAX, REQUEST_TIMEOUT, StoreWithCaches};
use crate::api::RouteResult;

/// How long a probe waits to learn whether its token is valid.
const PROBE_AUTH_TIMEOUT: Duration = Duration::from_millis(500);
/// Items of a page: by default, and at most.
const LIMIT_DEFAULT: usize = 100;
const LIMIT_MAX: usize = 1_000;

/// A request that has passed all checks, as its route receives it.
pub(crate) struct AuthorizedApiRequest {
    pub(super) api: Arc<ApiState>,
    /// `None` for routes that need no token.
    caller: Option<ApiCaller>,
    pub(super) headers: HeaderMap,
    /// The value of the path's parameter, such as a job id.
    pub(super) path_param: Option<String>,
    pub(super) query: QueryParams,
    pub(super) body: Bytes,
    body_memory: Option<OwnedSemaphorePermit>,
    /// Counts towards the concurrent requests or long polls, until the response is sent.
    request_permit: Arc<Mutex<Option<OwnedSemaphorePermit>>>,
    /// Counts this request among the long polls of its token.
    waiter: Option<Arc<()>>,
    pub(super) disconnect: Option<ClientDisconnectSignal>,
    pub(super) started_at: Monotonic,
}

/// The response of a route or page, with its whole body in memory.
pub(crate) struct BufferedHttpResponse {
    pub(crate) status: StatusCode,
    pub(crate) content_type: &'static str,
    pub(crate) headers: Vec<(HeaderName, HeaderValue)>,
    pub(crate) body: Vec<u8>,
}

impl BufferedHttpResponse {
    pub(super) fn json(status: StatusCode, value: &impl Serialize) -> Result<Self, ApiError> {
        let body = serde_json::to_vec(value)
            .map_err(|error| ApiError::new(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))?;
        Ok(Self {
            status,
            content_type: "application/json",
            headers: Vec::new(),
            body,
        })
    }

    /// A list in JSON that has no further pages.
    pub(super) fn complete_list<T: Serialize>(items: Vec<T>) -> Result<Self, ApiError> {
        let list = ListPageOut {
            items,
            cursor: None,
        };
        Self::json(StatusCode::OK, &list)
    }

    pub(crate) fn text(content_type: &'static str, text: String) -> Self {
        Self {
            status: StatusCode::OK,
            content_type,
            headers: Vec::new(),
            body: text.into_bytes(),
        }
    }

    /// Reserves memory for the body. The response holds that memory and `permit` until it is sent.
    pub(crate) fn into_response(
        self,
        api: &ApiState,
        permit: Option<OwnedSemaphorePermit>,
    ) -> Result<Response<Body>, ApiError> {
        let kib = (self.body.len() >> 10).min(BODIES_KIB_MAX) as u32;
        let memory = Arc::clone(&api.response_memory)
            .try_acquire_many_owned(kib)
            .map_err(|_| ApiError::unavailable("too many large answers are being sent"))?;
        let body = Bytes::from_owner(ResponseBodyWithPermits {
            body: self.body,
            _memory: memory,
            _request_permit: permit,
        });

        let mut response = Response::new(Body::from(body));
        *response.status_mut() = self.status;
        response
            .headers_mut()
            .insert(CONTENT_TYPE, HeaderValue::from_static(self.content_type));
        response.headers_mut().extend(self.headers);
        Ok(response)
    }
}

/// A response body that holds its permits until it is sent, or its client disconnects.
struct ResponseBodyWithPermits {
    body: Vec<u8>,
    _memory: OwnedSemaphorePermit,
    _request_permit: Option<OwnedSemaphorePermit>,
}

impl AsRef<[u8]> for ResponseBodyWithPermits {
    fn as_ref(&self) -> &[u8] {
        &self.body
    }
}

impl AuthorizedApiRequest {
    /// The authenticated caller.
    ///
    /// # Errors
    /// Without a token.
    pub(super) fn caller(&self) -> Result<&ApiCaller, ApiError> {
        self.caller
            .as_ref()
            .ok_or_else(|| ApiError::new(StatusCode::UNAUTHORIZED, "expected a token"))
    }

    /// Whether a request that needs no token has a valid one.
    pub(super) async fn has_valid_token(&self) -> bool {
        let caller = timeout(PROBE_AUTH_TIMEOUT, authenticate(&self.api, &self.headers)).await;
        matches!(caller, Ok(Ok(_)))
    }

    /// # Errors
    /// When the token was revoked while the request waited.
    pub(super) async fn check_token_again(&self) -> Result<(), ApiError> {
        authenticate(&self.api, &self.headers).await.map(drop)
    }

    /// Frees the body, and swaps the request's permit for that of a long poll. Returns false if
    /// there is none for its token, which may not hold more permits than stay free for others.
    pub(super) fn try_begin_long_poll(&mut self) -> bool {
        self.body = Bytes::new();
        self.body_memory = None;

        let name = self
            .caller
            .as_ref()
            .map(|caller| Arc::clone(&caller.name))
            .unwrap_or_default();
        let waiter = self.waiter.insert(Arc::clone(
            self.api.long_polls_by_token.lock().entry(name).or_default(),
        ));
        // The map has one reference.
        let polls_of_token = Arc::strong_count(waiter) - 1;
        if polls_of_token > self.api.long_poll_permits.available_permits() {
            self.waiter = None;
            return false;
        }

        let Ok(permit) = Arc::clone(&self.api.long_poll_permits).try_acquire_owned() else {
            return false;
        };
        *self.request_permit.lock() = Some(permit);
        true
    }

    pub(super) fn store(&self) -> Result<Arc<StoreWithCaches>, ApiError> {
        self.api.store()
    }

    /// The parameter `limit`: the maximum number of items on a page.
    ///
    /// # Errors
    /// When it is out of bounds.
    pub(super) fn page_limit(&self) -> Result<usize, ApiError> {
        let limit = self.query.parsed("limit")?.unwrap_or(LIMIT_DEFAULT);
        if (1..=LIMIT_MAX).contains(&limit) {
            return Ok(limit);
        }
        Err(ApiError::bad_request(format!(
            "limit: expected 1 to {LIMIT_MAX}, got {limit}"
        )))
    }

    /// Parses the path's parameter.
    ///
    /// # Errors
    /// When it is not valid.
    pub(super) fn parse_path_param<T: std::str::FromStr<Err: std::fmt::Display>>(
        &self,
    ) -> Result<T, ApiError> {
        let name = self.path_param.as_deref().unwrap_or_default();
        name.parse::<T>().map_err(ApiError::bad_request)
    }
}

/// Answers a request within the timeout, logs it, and counts it if it is a rejected enqueue.
pub(super) async fn handle_request(
    api: Arc<ApiState>,
    route: &'static ApiRoute,
    path_param: Option<String>,
    request: Request<Body>,
) -> Response<Body> {
    let started_at = monotonic();
    let answering = check_and_run_route(Arc::clone(&api), route, path_param, request);
    let result = match timeout(REQUEST_TIMEOUT, answering).await {
        Ok(result) => result,
        Err(_) => Err(ApiError::timed_out()),
    };
    let response = result.unwrap_or_else(|error| error.to_response());

    let is_accepted = response.status().is_success() || response.status() == StatusCode::GONE;
    if route.access == AccessRequirement::Role(TokenRole::Enqueue) && !is_accepted {
        api.status
            .metrics
            .record_rejected_enqueue(response.status());
        super::refusals::count_refusal(&api, response.status());
    }

    let status = response.status().as_u16();
    let took = monotonic().saturating_duration_since(started_at);
    tracing::debug!(
        method = %route.method,
        route = route.path,
        status,
        ms = took.as_millis() as u64,
        "answered a request"
    );
    response
}

async fn check_and_run_route(
    api: Arc<ApiState>,
    route: &'static ApiRoute,
    path_param: Option<String>,
    request: Request<Body>,
) -> Result<Response<Body>, ApiError> {
    let started_at = monotonic();
    let (parts, mut body) = request.into_parts();

    let read = async {
        let (caller, permit) = admit(&api, route, &parts.headers).await?;
        let query = QueryParams::parse(parts.uri.query().unwrap_or_default(), route.query)?;
        let (body, memory) = if route.body.is_some() {
            let (bytes, memory) = read_json(&api, &parts.headers, &mut body).await?;
            (bytes, Some(memory))
        } else {
            expect_no_body(&parts.headers, &mut body).await?;
            (Bytes::new(), None)
        };

        Ok::<_, ApiError>(AuthorizedApiRequest {
            api: Arc::clone(&api),
            caller,
            headers: parts.headers,
            path_param,
            query,
            body,
            body_memory: memory,
            request_permit: Arc::new(Mutex::new(permit)),
            waiter: None,
            disconnect: parts.extensions.get().cloned(),
            started_at,
        })
    };
    let call = read.await;
    discard_body(body).await;
    let call = call?;

    let is_bound = call.caller.as_ref().is_some_and(ApiCaller::is_bound);
    let permit = Arc::clone(&call.request_permit);
    match run_recorded(route, call).await {
        Ok(answer) => {
            let permit = permit.lock().take();
            answer.into_response(&api, permit)
        }
        Err(error) => {
            let mut response = error.redacted_if_bound(is_bound).to_response();
            // An error holds its permit until it is sent too, or the API could stop before that.
            response.extensions_mut().insert(permit);
            Ok(response)
        }
    }
}

/// Runs a route, and records its changes as events. Enqueues and cancels are too frequent for that.
async fn run_recorded(route: &ApiRoute, mut call: AuthorizedApiRequest) -> RouteResult {
    super::aliases::resolve_names(route, &mut call).await?;

    let is_frequent = matches!(
        route.access,
        AccessRequirement::Role(TokenRole::Enqueue | TokenRole::Cancel)
    );
    if route.method.is_safe() || is_frequent {
        return (route.run)(call).await;
    }
    let Ok(backend) = call.store() else {
        return (route.run)(call).await;
    };

    let operator = call.caller()?.operator_name();
    Box::pin(actions::run_and_record(
        &*backend.store,
        &operator,
        (route.run)(call),
    ))
    .await
}

/// Checks a request's origin and token, and takes a request permit. Probes need none of these.
async fn admit(
    api: &Arc<ApiState>,
    route: &ApiRoute,
    headers: &HeaderMap,
) -> Result<(Option<ApiCaller>, Option<OwnedSemaphorePermit>), ApiError> {
    if route.access == AccessRequirement::Nothing {
        // Probes are answered however busy API and store are.
        return Ok((None, None));
    }

    api.origin.check(headers)?;
    let (caller, permit) = authorize(api, route.access, authenticate(api, headers).await)?;
    Ok((Some(caller), Some(permit)))
}

async fn authenticate(api: &ApiState, headers: &HeaderMap) -> Result<ApiCaller, ApiError> {
    let backend = api.store().ok();
    api.tokens
        .authenticate(headers, backend.map(|backend| backend.store.clone() as _))
        .await
}

/// Checks the caller's rate limit, role and bounds, and takes a request permit.
pub(crate) fn authorize(
    api: &ApiState,
    access: AccessRequirement,
    caller: Result<ApiCaller, ApiError>,
) -> Result<(ApiCaller, OwnedSemaphorePermit), ApiError> {
    // All invalid tokens share one rate limit, which slows down guessing.
    let name = caller.as_ref().map_or("", |caller| &caller.name);
    if !api.rate_limiter.try_admit(name) {
        let detail = "more requests a second than http_rate allows: wait, or send several jobs in one request";
        return Err(ApiError::new(StatusCode::TOO_MANY_REQUESTS, detail));
    }

    let caller = caller?;
    let is_allowed_as_deployer = access.accepts_deploy_role() && caller.has_role(TokenRole::Deploy);
    if !is_allowed_as_deployer {
        caller.check_role(access.role())?;
    }
    if access.requires_all_queues() && caller.is_bound() {
        return Err(ApiError::forbidden(
            "this answer is about all queues, and the token is bound to some",
        ));
    }

    let permit = Arc::clone(&api.request_permits)
        .try_acquire_owned()
        .map_err(|_| ApiError::unavailable("too many requests are being worked on"))?;
    Ok((caller, permit))
}
