//! Checks a browser's request and runs its page. Errors are answered with HTML too.

use std::pin::Pin;
use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::middleware::map_response;
use axum::routing::{get, post};
use hourhand_admin::operate::actions;
use hourhand_core::names::{JobId, Name};
use hourhand_store::JobRef;
use http::header::{
    ACCEPT, CACHE_CONTROL, CONTENT_SECURITY_POLICY, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS,
};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode, Uri};
use maud::{Markup, html};
use tokio::time::timeout;
use url::form_urlencoded;

use super::address::{HOP, at_another_runner};
use super::form::{Form, Mark};
use super::pages::{
    batches, charts, dead, events, handlers, job, jobs, keys, live, new_job, new_schedule,
    overview, runner, schedule, schedules, sign_in,
};
use super::parts::frame::{self, Badges};
use super::{Dashboard, assets};
use crate::api::access::sign_in::SignedIn;
use crate::api::access::tokens::{Caller, Role};
use crate::api::body::{discard, read};
use crate::api::call::{Answer, allowed};
use crate::api::query::Query;
use crate::api::routes::Needs;
use crate::api::{OpenedStore, Problem, REQUEST_TIMEOUT};

/// The content security policy: no resources from other origins, and no inline scripts or styles.
const POLICY: &str = "default-src 'none'; style-src 'self'; script-src 'self'; img-src 'self'; connect-src 'self'; \
                      form-action 'self'; frame-ancestors 'none'; base-uri 'none'";

/// A request from a browser that is signed in.
pub(super) struct Visit {
    pub(super) dashboard: Arc<Dashboard>,
    pub(super) viewer: SignedIn,
    pub(super) query: Query,
    uri: Uri,
    form: Form,
    pub(super) badges: Badges,
}

type Running = Pin<Box<dyn Future<Output = Result<Answer, Problem>> + Send>>;

/// A page's path and parameters, with its functions for GET and POST.
struct Page {
    path: &'static str,
    query: &'static [&'static str],
    show: fn(Visit) -> Running,
    act: Option<fn(Visit) -> Running>,
}

macro_rules! pages {
    (@act) => { None };
    (@act $act:path) => { Some(|visit| Box::pin($act(visit))) };
    ($($path:literal $query:expr, $show:path $(, $act:path)?;)*) => {
        static PAGES: &[Page] = &[$(Page {
            path: $path,
            query: $query,
            show: |visit| Box::pin($show(visit)),
            act: pages!(@act $($act)?),
        }),*];
    };
}

// tests/e2e/web/dashboard.rs reads the paths from this table, so each must begin a line.
pages! {
    "/" &[], overview::show, overview::act;
    "/jobs" jobs::QUERY, jobs::show, jobs::act;
    "/retries" jobs::RETRIES, jobs::show_retries, jobs::act_on_retries;
    "/job" job::QUERY, job::show, job::act;
    "/job/payload" job::BYTES, job::payload;
    "/job/result" job::BYTES, job::result;
    "/dead" dead::QUERY, dead::show, dead::act;
    "/keys" keys::LIST, keys::list;
    "/key" keys::ONE, keys::one;
    "/batches" batches::LIST, batches::list;
    "/batch" batches::ONE, batches::one;
    "/schedules" schedules::QUERY, schedules::show, schedules::act;
    "/schedule" schedules::QUERY, schedule::show, schedules::act;
    "/new-schedule" &[], new_schedule::show, new_schedule::act;
    "/new-job" new_job::QUERY, new_job::show, new_job::act;
    "/charts" charts::QUERY, charts::show;
    "/handlers" handlers::QUERY, handlers::show, handlers::act;
    "/events" &["sort"], events::show, events::act;
    "/runner" &["name"], runner::show;
}

/// The routes of the API, with those of the pages.
pub(super) fn router(dashboard: &Arc<Dashboard>, mut router: Router) -> Router {
    for page in PAGES {
        let dashboard = Arc::clone(dashboard);
        let run = move |request: Request<Body>| answer(dashboard, page, request);
        let method = if page.act.is_some() {
            get(run.clone()).post(run)
        } else {
            get(run)
        };
        router = router.route(page.path, method);
    }

    let state = || Arc::clone(dashboard);
    let sign_in_methods = get(sign_in::show).post(sign_in::with_token);
    let live_updates = get(live::stream)
        .with_state(state())
        .layer(map_response(unbuffered));
    router
        .route("/sign-in", sign_in_methods.with_state(state()))
        .route("/sign-out", post(sign_in::out).with_state(state()))
        .route("/live", live_updates)
        .route("/assets/{name}", get(assets::serve))
        .fallback(not_found)
}

/// Answers 404: as a page for browsers, and as JSON for other clients.
async fn not_found(request: Request<Body>) -> Response<Body> {
    let detail =
        "there is no such page, and no such route: GET /openapi.json lists those of the API";
    let problem = Problem::new(StatusCode::NOT_FOUND, detail);

    if wants_html(request.headers()) {
        guarded(frame::message(request.uri().path(), None, &problem))
    } else {
        problem.response()
    }
}

/// Makes nginx pass on each message at once.
async fn unbuffered(mut response: Response<Body>) -> Response<Body> {
    response
        .headers_mut()
        .insert("x-accel-buffering", HeaderValue::from_static("no"));
    response
}

pub(super) fn is_page(path: &str) -> bool {
    PAGES.iter().any(|page| page.path == path)
}

fn wants_html(headers: &HeaderMap) -> bool {
    headers
        .get(ACCEPT)
        .and_then(|accepted| accepted.to_str().ok())
        .is_some_and(|text| text.contains("text/html"))
}

/// Adds the security headers, and forbids caching unless the response allows it.
pub(super) fn guarded(mut response: Response<Body>) -> Response<Body> {
    let headers = response.headers_mut();
    headers.insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static(POLICY));
    headers.insert(REFERRER_POLICY, HeaderValue::from_static("no-referrer"));
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    headers
        .entry(CACHE_CONTROL)
        .or_insert(HeaderValue::from_static("no-store"));
    response
}

async fn answer(
    dashboard: Arc<Dashboard>,
    page: &'static Page,
    request: Request<Body>,
) -> Response<Body> {
    let (parts, mut body) = request.into_parts();
    let answering = answer_in_time(dashboard, page, parts, &mut body);
    let result = match timeout(REQUEST_TIMEOUT, answering).await {
        Ok(result) => result,
        Err(_) => Err(Problem::timed_out()),
    };
    discard(body).await;

    let response = result.unwrap_or_else(|problem| frame::message(page.path, None, &problem));
    guarded(response)
}

async fn answer_in_time(
    dashboard: Arc<Dashboard>,
    page: &'static Page,
    parts: Parts,
    body: &mut Body,
) -> Result<Response<Body>, Problem> {
    let api = Arc::clone(&dashboard.api);
    let is_post = parts.method == Method::POST;
    if is_post {
        api.origin.check_form(&parts.headers)?;
    } else {
        api.origin.check_host(&parts.headers)?;
    }

    let viewer = match api.signed_in(&parts.headers).await {
        Ok(viewer) => viewer,
        Err(problem) if problem.status == StatusCode::UNAUTHORIZED => {
            return Ok(sign_in::instead(&parts.headers, &parts.uri, &problem));
        }
        Err(problem) => return Err(problem),
    };
    let needs = if is_post {
        page.access_to_submit()
    } else {
        Needs::Role(Role::Read)
    };
    let (caller, permit) = allowed(&api, needs, Ok(viewer.caller.clone()))?;

    let (form, _memory) = if is_post {
        let content_type = "application/x-www-form-urlencoded";
        let (bytes, memory) = read(&api, &parts.headers, body, content_type).await?;
        (Form::read(&bytes)?, Some(memory))
    } else {
        (Form::default(), None)
    };
    let query = page.parse_query(&parts.uri)?;
    let badges = match api.store() {
        Ok(opened) => Badges::new(&*opened.verdicts.look().await, &caller),
        Err(_) => Badges::default(),
    };
    let visit = Visit {
        dashboard,
        viewer: viewer.clone(),
        query,
        uri: parts.uri,
        form,
        badges,
    };

    let answered = match page.act {
        Some(act) if is_post => match viewer.check_form(visit.field("form")) {
            Ok(()) => actions::recorded(&*api.store()?.store, &caller.operator(), act(visit)).await,
            Err(problem) => Err(problem),
        },
        _ => (page.show)(visit).await,
    };
    match answered {
        Ok(answer) => answer.response(&api, Some(permit)),
        Err(problem) => {
            let problem = problem.told(caller.is_bound());
            Ok(frame::message(page.path, Some(&caller), &problem))
        }
    }
}

impl Page {
    fn access_to_submit(&self) -> Needs {
        match self.path {
            // The role deploy decides which versions serve. Each button there has its own check.
            "/handlers" => Needs::AdminOrDeploy,
            "/new-job" => Needs::Role(Role::Enqueue),
            _ => Needs::Role(Role::Admin),
        }
    }

    /// Parses the URL's parameters. Drops empty ones, because an empty filter field means all.
    fn parse_query(&self, uri: &Uri) -> Result<Query, Problem> {
        let params = form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes())
            .filter(|(name, value)| !value.is_empty() && name != HOP);
        let text = form_urlencoded::Serializer::new(String::new())
            .extend_pairs(params)
            .finish();
        Query::read(&text, self.query)
    }
}

impl Visit {
    /// The hidden input with the CSRF token, for every form that changes something.
    pub(super) fn form_key(&self) -> Markup {
        html! { input type="hidden" name="form" value=(self.viewer.form_key); }
    }

    pub(super) fn caller(&self) -> &Caller {
        &self.viewer.caller
    }

    /// Rejects a bound token, for a page about the whole fleet.
    pub(super) fn check_unbound(&self) -> Result<(), Problem> {
        if self.caller().is_bound() {
            return Err(Problem::forbidden(
                "this page is about all queues, and the token is bound to some",
            ));
        }
        Ok(())
    }

    /// Whether the buttons that change something are shown.
    pub(super) fn may_change(&self) -> bool {
        self.caller().may(Role::Admin)
    }

    /// For a request about something that another runner has in its memory. `None` when the load
    /// balancer, if there is one, has had enough tries to pick that runner.
    pub(super) fn at_another_runner(&self) -> Option<Answer> {
        at_another_runner(&self.uri)
    }

    pub(super) fn store(&self) -> Result<Arc<OpenedStore>, Problem> {
        self.dashboard.api.store()
    }

    /// A field of the form; the first if there are several.
    pub(super) fn field(&self, name: &'static str) -> Option<&str> {
        self.fields(name).next()
    }

    pub(super) fn fields(&self, name: &'static str) -> impl Iterator<Item = &str> {
        self.form.all(name)
    }

    /// # Errors
    /// When it is not valid, or the caller may not use it.
    pub(super) fn queue(&self, text: &str) -> Result<Name, Problem> {
        let queue: Name = text
            .parse()
            .map_err(|error| Problem::wrong(format!("{error}")))?;
        self.caller().check_queue(&queue)?;
        Ok(queue)
    }

    /// The job that the query names.
    ///
    /// # Errors
    /// When it names none, or the caller may not use its queue.
    pub(super) fn job(&self) -> Result<JobRef, Problem> {
        let text = |name| self.query.text(name).unwrap_or_default();
        self.job_of(text("queue"), text("id"))
    }

    /// Whether the page of the form showed this job or schedule as it is now.
    pub(super) fn has_seen(&self, fingerprint: &Mark) -> bool {
        self.form.has_seen(fingerprint)
    }

    /// # Errors
    /// When it is not valid, or the caller may not use the queue.
    pub(super) fn job_of(&self, queue: &str, id: &str) -> Result<JobRef, Problem> {
        let id = JobId::new(id).map_err(|error| Problem::wrong(error.to_string()))?;
        Ok(JobRef {
            queue: self.queue(queue)?,
            id,
        })
    }
}
