//! One request of a browser: checked, handed to its page, and answered with HTML whatever happens.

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
    ACCEPT, CACHE_CONTROL, CONTENT_SECURITY_POLICY, LOCATION, REFERRER_POLICY,
    X_CONTENT_TYPE_OPTIONS,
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
use super::parts::text::link;
use super::{Dashboard, assets};
use crate::api::access::sign_in::SignedIn;
use crate::api::access::tokens::{Caller, Role};
use crate::api::body::{discard, read};
use crate::api::call::{Answer, allowed};
use crate::api::query::Query;
use crate::api::routes::Needs;
use crate::api::{OpenedStore, Problem, REQUEST_TIMEOUT};

/// Nothing from elsewhere, and nothing inside the page that could be a script or a style.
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

/// A page, and what its forms do.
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
    let (signing_in, out, streaming) = (
        Arc::clone(dashboard),
        Arc::clone(dashboard),
        Arc::clone(dashboard),
    );
    let signing = get(sign_in::show)
        .post(sign_in::with_token)
        .with_state(signing_in);
    let unknown = |request: Request<Body>| async move {
        let what =
            "there is no such page, and no such route: GET /openapi.json lists those of the API";
        let problem = Problem::new(StatusCode::NOT_FOUND, what);
        if wants_html(request.headers()) {
            guarded(frame::message(request.uri().path(), None, &problem))
        } else {
            problem.response()
        }
    };
    router
        .route("/sign-in", signing)
        .route("/sign-out", post(sign_in::out).with_state(out))
        .route(
            "/live",
            get(live::stream)
                .with_state(streaming)
                .layer(map_response(unbuffered)),
        )
        .route("/assets/{name}", get(assets::serve))
        .fallback(unknown)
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

/// With what keeps a page to itself.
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
    let late = || {
        Err(Problem::unavailable(
            "the request took too long: it may or may not have been done",
        ))
    };
    let (parts, mut body) = request.into_parts();
    let answered = timeout(
        REQUEST_TIMEOUT,
        answer_in_time(dashboard, page, parts, &mut body),
    )
    .await;
    discard(body).await;
    guarded(
        answered
            .unwrap_or_else(|_| late())
            .unwrap_or_else(|problem| frame::message(page.path, None, &problem)),
    )
}

async fn answer_in_time(
    dashboard: Arc<Dashboard>,
    page: &'static Page,
    parts: Parts,
    body: &mut Body,
) -> Result<Response<Body>, Problem> {
    let api = Arc::clone(&dashboard.api);
    let acts = parts.method == Method::POST;
    if acts {
        api.origin.check_form(&parts.headers)
    } else {
        api.origin.check_host(&parts.headers)
    }?;
    let viewer = match api.signed_in(&parts.headers).await {
        Ok(viewer) => viewer,
        Err(problem) if problem.status == StatusCode::UNAUTHORIZED => {
            return Ok(sign_in::instead(&parts.headers, &parts.uri, &problem));
        }
        Err(problem) => return Err(problem),
    };
    // Which versions serve is the matter of the role deploy. Each button there checks what it needs.
    let needs = match (acts, page.path) {
        (false, _) => Needs::Role(Role::Read),
        (true, "/handlers") => Needs::AdminOrDeploy,
        (true, "/new-job") => Needs::Role(Role::Enqueue),
        (true, _) => Needs::Role(Role::Admin),
    };
    let (caller, place) = allowed(&api, needs, Ok(viewer.caller.clone()))?;
    let (form, _room) = if acts {
        let (bytes, room) = read(
            &api,
            &parts.headers,
            body,
            "application/x-www-form-urlencoded",
        )
        .await?;
        (Form::read(&bytes)?, Some(room))
    } else {
        (Form::default(), None)
    };
    let query_text = parts.uri.query().unwrap_or_default().to_owned();
    // A form that is sent with an empty field means all.
    let given = form_urlencoded::parse(query_text.as_bytes())
        .filter(|(name, value)| !value.is_empty() && name != HOP);
    let given = form_urlencoded::Serializer::new(String::new())
        .extend_pairs(given)
        .finish();
    let query = Query::read(&given, page.query)?;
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
        Some(act) if acts => match viewer.check_form(visit.field("form")) {
            Ok(()) => actions::recorded(&*api.store()?.store, &caller.operator(), act(visit)).await,
            Err(problem) => Err(problem),
        },
        _ => (page.show)(visit).await,
    };
    match answered {
        Ok(answer) => answer.response(&api, Some(place)),
        Err(problem) => Ok(frame::message(
            page.path,
            Some(&caller),
            &problem.told(caller.queues.is_some()),
        )),
    }
}

impl Visit {
    /// What every form that changes something has.
    pub(super) fn form_key(&self) -> Markup {
        html! { input type="hidden" name="form" value=(self.viewer.form_key); }
    }

    pub(super) fn caller(&self) -> &Caller {
        &self.viewer.caller
    }

    /// For a page about the whole fleet.
    pub(super) fn check_unbound(&self) -> Result<(), Problem> {
        match self.caller().queues {
            Some(_) => Err(Problem::forbidden(
                "this page is about all queues, and the token is bound to some",
            )),
            None => Ok(()),
        }
    }

    /// Whether the buttons that change something are shown.
    pub(super) fn may_change(&self) -> bool {
        self.caller().may(Role::Admin)
    }

    /// For a request about something that another runner has in its memory. `None` when the load balancer, if there is
    /// one, has had enough tries to pick that runner.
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
    pub(super) fn has_seen(&self, mark: &Mark) -> bool {
        self.form.has_seen(mark)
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

/// An answer that leads to another page: to a path, or to what [`link`] gave.
pub(super) fn lead_to(path: &str) -> Answer {
    let mut answer = Answer::text("text/plain", String::new());
    answer.status = StatusCode::SEE_OTHER;
    answer.headers.extend(
        HeaderValue::from_str(&link(path, &[]))
            .ok()
            .map(|path| (LOCATION, path)),
    );
    answer
}
