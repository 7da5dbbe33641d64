//! One request: checked, limited, and handed to its route.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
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

/// A request that may be answered.
pub(crate) struct Call {
    pub(super) api: Arc<Api>,
    /// `None` for routes that need no token.
    caller: Option<Caller>,
    pub(super) headers: HeaderMap,
    /// The last part of the path that names something.
    pub(super) name: Option<String>,
    pub(super) query: Query,
    pub(super) body: Bytes,
    /// The body's part of the shared memory.
    room: Option<OwnedSemaphorePermit>,
    /// Its place among the requests. The answer keeps it until it is sent.
    place: Arc<Mutex<Option<OwnedSemaphorePermit>>>,
    /// Counts it among the waiting requests of its token.
    waiter: Option<Arc<()>>,
    pub(super) open: Option<Open>,
    pub(super) began: Monotonic,
}

/// An answer.
pub(crate) struct Answer {
    pub(crate) status: StatusCode,
    pub(crate) content_type: &'static str,
    pub(crate) headers: Vec<(HeaderName, HeaderValue)>,
    pub(crate) body: Vec<u8>,
}

impl Answer {
    pub(super) fn json(status: StatusCode, value: &impl Serialize) -> Result<Self, Problem> {
        let body = serde_json::to_vec(value);
        let body =
            body.map_err(|e| Problem::new(StatusCode::INTERNAL_SERVER_ERROR, e.to_string()))?;
        Ok(Self {
            status,
            content_type: "application/json",
            headers: Vec::new(),
            body,
        })
    }

    pub(crate) fn text(content_type: &'static str, text: String) -> Self {
        Self {
            status: StatusCode::OK,
            content_type,
            headers: Vec::new(),
            body: text.into_bytes(),
        }
    }

    /// The answer, with its part of what all answers may hold until they are sent.
    pub(crate) fn response(
        self,
        api: &Api,
        place: Option<OwnedSemaphorePermit>,
    ) -> Result<Response<Body>, Problem> {
        let size = (self.body.len() >> 10).min(BODIES_KIB_MAX) as u32;
        let room = Arc::clone(&api.answers).try_acquire_many_owned(size);
        let room =
            room.map_err(|_| Problem::unavailable("too many large answers are being sent"))?;
        let body = Bytes::from_owner(Sending {
            body: self.body,
            _room: room,
            _place: place,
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

/// The body of an answer until it is sent, or its client is gone.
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
    /// Who calls.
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
        matches!(
            timeout(PROBE_WITHIN, caller_of(&self.api, &self.headers)).await,
            Ok(Ok(_))
        )
    }

    /// # Errors
    /// When the token was revoked while the request waited.
    pub(super) async fn check_token_again(&self) -> Result<(), Problem> {
        caller_of(&self.api, &self.headers).await.map(drop)
    }

    /// Frees the body, and moves the request to a place among those that wait. False if there is none for its token,
    /// which may not have more places than stay free for others.
    pub(super) fn begin_waiting(&mut self) -> bool {
        (self.body, self.room) = (Bytes::new(), None);
        let name = self
            .caller
            .as_ref()
            .map(|caller| Arc::clone(&caller.name))
            .unwrap_or_default();
        let waiter = self
            .waiter
            .insert(Arc::clone(self.api.waiters.lock().entry(name).or_default()));
        // The map has one reference.
        if Arc::strong_count(waiter) - 1 > self.api.waiting.available_permits() {
            self.waiter = None;
            return false;
        }
        let place = Arc::clone(&self.api.waiting).try_acquire_owned();
        place.map(|place| *self.place.lock() = Some(place)).is_ok()
    }

    pub(super) fn store(&self) -> Result<Arc<OpenedStore>, Problem> {
        self.api.store()
    }

    /// Most items of the page.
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

    /// The name in the path.
    ///
    /// # Errors
    /// When it is not valid.
    pub(super) fn named<T: std::str::FromStr<Err: std::fmt::Display>>(&self) -> Result<T, Problem> {
        let name = self.name.as_deref().unwrap_or_default();
        name.parse()
            .map_err(|error: T::Err| Problem::wrong(error.to_string()))
    }
}

/// Answers a request.
pub(super) async fn answer(
    api: Arc<Api>,
    route: &'static Route,
    name: Option<String>,
    request: Request<Body>,
) -> Response<Body> {
    let began = monotonic();
    let answered = timeout(
        REQUEST_TIMEOUT,
        answer_in_time(Arc::clone(&api), route, name, request),
    )
    .await;
    let late =
        || Problem::unavailable("the request took too long: it may or may not have been done");
    let response = answered
        .unwrap_or_else(|_| Err(late()))
        .unwrap_or_else(|problem| problem.response());
    let is_accepted = response.status().is_success() || response.status() == StatusCode::GONE;
    if route.needs == Needs::Role(Role::Enqueue) && !is_accepted {
        api.status.metrics.enqueue_rejected(response.status());
        super::refusals::count(&api, response.status());
    }
    let (status, took) = (
        response.status().as_u16(),
        monotonic().saturating_duration_since(began),
    );
    tracing::debug!(method = %route.method, route = route.path, status, ms = took.as_millis() as u64, "answered a request");
    response
}

async fn answer_in_time(
    api: Arc<Api>,
    route: &'static Route,
    name: Option<String>,
    request: Request<Body>,
) -> Result<Response<Body>, Problem> {
    let (began, (parts, mut body)) = (monotonic(), request.into_parts());
    let read = async {
        let (caller, place) = admit(&api, route, &parts.headers).await?;
        let query = Query::read(parts.uri.query().unwrap_or_default(), route.query)?;
        let (body, room) = match route.body {
            Some(_) => Some(read_json(&api, &parts.headers, &mut body).await?).unzip(),
            None => (None, None),
        };
        let (headers, body, place) = (
            parts.headers,
            body.unwrap_or_default(),
            Arc::new(Mutex::new(place)),
        );
        Ok::<_, Problem>(Call {
            api: Arc::clone(&api),
            caller,
            headers,
            name,
            query,
            body,
            room,
            place,
            waiter: None,
            open: parts.extensions.get().cloned(),
            began,
        })
    };
    let call = read.await;
    // Also the `{}` that some clients send to a route without a body.
    discard(body).await;
    let call = call?;
    let is_bound = call
        .caller
        .as_ref()
        .is_some_and(|caller| caller.queues.is_some());
    let place = Arc::clone(&call.place);
    match run_recorded(route, call).await {
        Ok(answer) => {
            let place = place.lock().take();
            answer.response(&api, place)
        }
        Err(problem) => {
            let mut response = problem.told(is_bound).response();
            // An error keeps its place until it is sent too, or the API could stop before that.
            response.extensions_mut().insert(place);
            Ok(response)
        }
    }
}

/// Runs a route, and records its changes as events, unless applications call it all day.
async fn run_recorded(route: &Route, call: Call) -> Result<Answer, Problem> {
    if route.method.is_safe() || matches!(route.needs, Needs::Role(Role::Enqueue | Role::Cancel)) {
        return (route.run)(call).await;
    }
    let Ok(opened) = call.store() else {
        return (route.run)(call).await;
    };
    let by = call.caller()?.operator();
    Box::pin(actions::recorded(&*opened.store, &by, (route.run)(call))).await
}

/// Checks where a request comes from and who sends it, and gives it a place among those that are worked on.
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
    let (caller, place) = allowed(api, route.needs, caller_of(api, headers).await)?;
    Ok((Some(caller), Some(place)))
}

async fn caller_of(api: &Api, headers: &HeaderMap) -> Result<Caller, Problem> {
    let opened = api.store().ok();
    api.tokens
        .caller(headers, opened.map(|opened| opened.store.clone() as _))
        .await
}

/// The caller, if it may have now what this needs, with its place among the requests.
pub(crate) fn allowed(
    api: &Api,
    needs: Needs,
    caller: Result<Caller, Problem>,
) -> Result<(Caller, OwnedSemaphorePermit), Problem> {
    let role = match needs {
        Needs::Role(role) => role,
        Needs::AllQueuesOrDeploy | Needs::ReadOrDeploy | Needs::AdminOrDeploy
            if caller.as_ref().is_ok_and(|caller| caller.may(Role::Deploy)) =>
        {
            Role::Deploy
        }
        Needs::AdminOrDeploy => Role::Admin,
        Needs::Nothing | Needs::AllQueues | Needs::AllQueuesOrDeploy | Needs::ReadOrDeploy => {
            Role::Read
        }
    };
    // Guesses have a limit of their own.
    let name = caller.as_ref().map_or("", |caller| &caller.name);
    if !api.rate.admits(name) {
        let detail = "more requests a second than http_rate allows: wait, or send several jobs in one request";
        return Err(Problem::new(StatusCode::TOO_MANY_REQUESTS, detail));
    }
    let caller = caller?;
    caller.check_role(role)?;
    if matches!(
        needs,
        Needs::AllQueues | Needs::AllQueuesOrDeploy | Needs::AdminOrDeploy
    ) && caller.queues.is_some()
    {
        return Err(Problem::forbidden(
            "this answer is about all queues, and the token is bound to some",
        ));
    }
    let place = Arc::clone(&api.requests).try_acquire_owned();
    let place = place.map_err(|_| Problem::unavailable("too many requests are being worked on"))?;
    Ok((caller, place))
}
