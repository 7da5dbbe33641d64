//! Authenticates, limits and reads a request, and runs its route.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use hourhand_admin::json::job_out::List;
use hourhand_admin::operate::actions;
use hourhand_core::clock::{Monotonic, monotonic};
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, StatusCode};
use parking_lot::Mutex;
use serde::Serialize;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::timeout;

use super::access::tokens::{Caller, Role};
use super::body::{discard, read_json};
use super::patient::Open;
use super::query::Query;
use super::routes::{Needs, Route};
use super::{Api, BODIES_KIB_MAX, OpenedStore, Problem, REQUEST_TIMEOUT};

/// How long a probe waits to learn whether its token is valid.
const PROBE_WITHIN: Duration = Duration::from_millis(500);
/// Items of a page: by default, and at most.
const LIMIT_DEFAULT: usize = 100;
const LIMIT_MAX: usize = 1_000;

/// A request that has passed all checks, as its route receives it.
pub(crate) struct Call {
    pub(super) api: Arc<Api>,
    /// `None` for routes that need no token.
    caller: Option<Caller>,
    pub(super) headers: HeaderMap,
    /// The value of the path's parameter, such as a job id.
    pub(super) name: Option<String>,
    pub(super) query: Query,
    pub(super) body: Bytes,
    room: Option<OwnedSemaphorePermit>,
    /// Counts towards the concurrent requests or long polls, until the response is sent.
    place: Arc<Mutex<Option<OwnedSemaphorePermit>>>,
    /// Counts this request among the long polls of its token.
    waiter: Option<Arc<()>>,
    pub(super) open: Option<Open>,
    pub(super) began: Monotonic,
}

/// The response of a route or page, with its whole body in memory.
pub(crate) struct Answer {
    pub(crate) status: StatusCode,
    pub(crate) content_type: &'static str,
    pub(crate) headers: Vec<(HeaderName, HeaderValue)>,
    pub(crate) body: Vec<u8>,
}

impl Answer {
    pub(super) fn json(status: StatusCode, value: &impl Serialize) -> Result<Self, Problem> {
        let body = serde_json::to_vec(value)
            .map_err(|error| Problem::new(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))?;
        Ok(Self {
            status,
            content_type: "application/json",
            headers: Vec::new(),
            body,
        })
    }

    /// A list in JSON that has no further pages.
    pub(super) fn complete_list<T: Serialize>(items: Vec<T>) -> Result<Self, Problem> {
        let list = List {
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
    pub(crate) fn response(
        self,
        api: &Api,
        permit: Option<OwnedSemaphorePermit>,
    ) -> Result<Response<Body>, Problem> {
        let kib = (self.body.len() >> 10).min(BODIES_KIB_MAX) as u32;
        let memory = Arc::clone(&api.answers)
            .try_acquire_many_owned(kib)
            .map_err(|_| Problem::unavailable("too many large answers are being sent"))?;
        let body = Bytes::from_owner(Sending {
            body: self.body,
            _room: memory,
            _place: permit,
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
struct Sending {
    body: Vec<u8>,
    _room: OwnedSemaphorePermit,
    _place: Option<OwnedSemaphorePermit>,
}

impl AsRef<[u8]> for Sending {
    fn as_ref(&self) -> &[u8] {
        &self.body
    }
}

impl Call {
    /// The authenticated caller.
    ///
    /// # Errors
    /// Without a token.
    pub(super) fn caller(&self) -> Result<&Caller, Problem> {
        self.caller
            .as_ref()
            .ok_or_else(|| Problem::new(StatusCode::UNAUTHORIZED, "expected a token"))
    }

    /// Whether a request that needs no token has a valid one.
    pub(super) async fn has_token(&self) -> bool {
        let caller = timeout(PROBE_WITHIN, caller_of(&self.api, &self.headers)).await;
        matches!(caller, Ok(Ok(_)))
    }

    /// # Errors
    /// When the token was revoked while the request waited.
    pub(super) async fn check_token_again(&self) -> Result<(), Problem> {
        caller_of(&self.api, &self.headers).await.map(drop)
    }

    /// Frees the body, and swaps the request's permit for that of a long poll. Returns false if
    /// there is none for its token, which may not hold more permits than stay free for others.
    pub(super) fn begin_waiting(&mut self) -> bool {
        self.body = Bytes::new();
        self.room = None;

        let name = self
            .caller
            .as_ref()
            .map(|caller| Arc::clone(&caller.name))
            .unwrap_or_default();
        let waiter = self
            .waiter
            .insert(Arc::clone(self.api.waiters.lock().entry(name).or_default()));
        // The map has one reference.
        let polls_of_token = Arc::strong_count(waiter) - 1;
        if polls_of_token > self.api.waiting.available_permits() {
            self.waiter = None;
            return false;
        }

        let Ok(permit) = Arc::clone(&self.api.waiting).try_acquire_owned() else {
            return false;
        };
        *self.place.lock() = Some(permit);
        true
    }

    pub(super) fn store(&self) -> Result<Arc<OpenedStore>, Problem> {
        self.api.store()
    }

    /// The parameter `limit`: the maximum number of items on a page.
    ///
    /// # Errors
    /// When it is out of bounds.
    pub(super) fn limit(&self) -> Result<usize, Problem> {
        let limit = self.query.parsed("limit")?.unwrap_or(LIMIT_DEFAULT);
        if (1..=LIMIT_MAX).contains(&limit) {
            return Ok(limit);
        }
        Err(Problem::wrong(format!(
            "limit: expected 1 to {LIMIT_MAX}, got {limit}"
        )))
    }

    /// Parses the path's parameter.
    ///
    /// # Errors
    /// When it is not valid.
    pub(super) fn named<T: std::str::FromStr<Err: std::fmt::Display>>(&self) -> Result<T, Problem> {
        let name = self.name.as_deref().unwrap_or_default();
        name.parse()
            .map_err(|error: T::Err| Problem::wrong(error.to_string()))
    }
}

/// Answers a request within the timeout, logs it, and counts it if it is a rejected enqueue.
pub(super) async fn answer(
    api: Arc<Api>,
    route: &'static Route,
    name: Option<String>,
    request: Request<Body>,
) -> Response<Body> {
    let began = monotonic();
    let answering = answer_in_time(Arc::clone(&api), route, name, request);
    let result = match timeout(REQUEST_TIMEOUT, answering).await {
        Ok(result) => result,
        Err(_) => Err(Problem::timed_out()),
    };
    let response = result.unwrap_or_else(|problem| problem.response());

    let is_accepted = response.status().is_success() || response.status() == StatusCode::GONE;
    if route.needs == Needs::Role(Role::Enqueue) && !is_accepted {
        api.status.metrics.enqueue_rejected(response.status());
        super::refusals::count(&api, response.status());
    }

    let status = response.status().as_u16();
    let took = monotonic().saturating_duration_since(began);
    tracing::debug!(
        method = %route.method,
        route = route.path,
        status,
        ms = took.as_millis() as u64,
        "answered a request"
    );
    response
}

async fn answer_in_time(
    api: Arc<Api>,
    route: &'static Route,
    name: Option<String>,
    request: Request<Body>,
) -> Result<Response<Body>, Problem> {
    let began = monotonic();
    let (parts, mut body) = request.into_parts();

    let read = async {
        let (caller, permit) = admit(&api, route, &parts.headers).await?;
        let query = Query::read(parts.uri.query().unwrap_or_default(), route.query)?;
        let (body, memory) = if route.body.is_some() {
            let (bytes, memory) = read_json(&api, &parts.headers, &mut body).await?;
            (bytes, Some(memory))
        } else {
            (Bytes::new(), None)
        };

        Ok::<_, Problem>(Call {
            api: Arc::clone(&api),
            caller,
            headers: parts.headers,
            name,
            query,
            body,
            room: memory,
            place: Arc::new(Mutex::new(permit)),
            waiter: None,
            open: parts.extensions.get().cloned(),
            began,
        })
    };
    let call = read.await;
    // Also the `{}` that some clients send to a route without a body.
    discard(body).await;
    let call = call?;

    let is_bound = call.caller.as_ref().is_some_and(Caller::is_bound);
    let permit = Arc::clone(&call.place);
    match run_recorded(route, call).await {
        Ok(answer) => {
            let permit = permit.lock().take();
            answer.response(&api, permit)
        }
        Err(problem) => {
            let mut response = problem.told(is_bound).response();
            // An error holds its permit until it is sent too, or the API could stop before that.
            response.extensions_mut().insert(permit);
            Ok(response)
        }
    }
}

/// Runs a route, and records its changes as events. Enqueues and cancels are too frequent for that.
async fn run_recorded(route: &Route, call: Call) -> Result<Answer, Problem> {
    let is_frequent = matches!(route.needs, Needs::Role(Role::Enqueue | Role::Cancel));
    if route.method.is_safe() || is_frequent {
        return (route.run)(call).await;
    }
    let Ok(opened) = call.store() else {
        return (route.run)(call).await;
    };

    let operator = call.caller()?.operator();
    Box::pin(actions::recorded(
        &*opened.store,
        &operator,
        (route.run)(call),
    ))
    .await
}

/// Checks a request's origin and token, and takes a request permit. Probes need none of these.
async fn admit(
    api: &Arc<Api>,
    route: &Route,
    headers: &HeaderMap,
) -> Result<(Option<Caller>, Option<OwnedSemaphorePermit>), Problem> {
    if route.needs == Needs::Nothing {
        // Probes are answered however busy API and store are.
        return Ok((None, None));
    }

    api.origin.check(headers)?;
    let (caller, permit) = allowed(api, route.needs, caller_of(api, headers).await)?;
    Ok((Some(caller), Some(permit)))
}

async fn caller_of(api: &Api, headers: &HeaderMap) -> Result<Caller, Problem> {
    let opened = api.store().ok();
    api.tokens
        .caller(headers, opened.map(|opened| opened.store.clone() as _))
        .await
}

/// Checks the caller's rate limit, role and bounds, and takes a request permit.
pub(crate) fn allowed(
    api: &Api,
    needs: Needs,
    caller: Result<Caller, Problem>,
) -> Result<(Caller, OwnedSemaphorePermit), Problem> {
    // All invalid tokens share one rate limit, which slows down guessing.
    let name = caller.as_ref().map_or("", |caller| &caller.name);
    if !api.rate.admits(name) {
        let detail = "more requests a second than http_rate allows: wait, or send several jobs in one request";
        return Err(Problem::new(StatusCode::TOO_MANY_REQUESTS, detail));
    }

    let caller = caller?;
    let is_allowed_as_deployer = needs.accepts_deploy_role() && caller.may(Role::Deploy);
    if !is_allowed_as_deployer {
        caller.check_role(needs.role())?;
    }
    if needs.requires_all_queues() && caller.is_bound() {
        return Err(Problem::forbidden(
            "this answer is about all queues, and the token is bound to some",
        ));
    }

    let permit = Arc::clone(&api.requests)
        .try_acquire_owned()
        .map_err(|_| Problem::unavailable("too many requests are being worked on"))?;
    Ok((caller, permit))
}
