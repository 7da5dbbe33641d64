//! Checks a browser's request and runs its page. Errors are answered with HTML too.

use std::pin::Pin;
use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::middleware::map_response;
use axum::routing::{get, post};
use http::header::ACCEPT;
use http::request::Parts;
use http::{Method, Response, StatusCode, Uri};
use tokio::time::timeout;
use url::form_urlencoded;

use super::address::HOP_PARAM;
use super::form::SubmittedForm;
use super::pages::{
    batches, charts, dead, events, handlers, job, jobs, keys, live, new_job, new_schedule,
    overview, runner, schedule, schedules, sign_in,
};
use super::parts::badges::NavigationBadges;
use super::parts::layout;
use super::request::{DashboardRequest, NOTICE_PARAM};
use super::security_headers::add_security_headers;
use super::{DashboardState, assets, once};
use crate::api::access::tokens::TokenRole;
use crate::api::body::{discard_body, read_body};
use crate::api::call::authorize;
use crate::api::query::QueryParams;
use crate::api::routes::AccessRequirement;
use crate::api::{ApiError, REQUEST_TIMEOUT, RouteResult, header_text};

pub(super) type PageFuture = Pin<Box<dyn Future<Output = RouteResult> + Send>>;

/// A page's path and parameters, with its functions for GET and POST.
struct DashboardRoute {
    path: &'static str,
    query: &'static [&'static str],
    show: fn(DashboardRequest) -> PageFuture,
    submit: Option<fn(DashboardRequest) -> PageFuture>,
}

macro_rules! pages {
    (@act) => { None };
    (@act $act:path) => { Some(|request| Box::pin($act(request))) };
    ($($path:literal $query:expr, $show:path $(, $act:path)?;)*) => {
        static PAGES: &[DashboardRoute] = &[$(DashboardRoute {
            path: $path,
            query: $query,
            show: |request| Box::pin($show(request)),
            submit: pages!(@act $($act)?),
        }),*];
    };
}

// tests/e2e/web/dashboard.rs reads the paths from this table, so each must begin a line.
pages! {
    "/" &[], overview::show, overview::pause_or_resume;
    "/jobs" jobs::PARAMS, jobs::show, jobs::submit;
    "/retries" jobs::RETRIES_PARAMS, jobs::show, jobs::submit;
    "/job" job::PARAMS, job::show, job::submit;
    "/job/payload" job::DOWNLOAD_PARAMS, job::download_payload;
    "/job/result" job::DOWNLOAD_PARAMS, job::download_result;
    "/dead" dead::PARAMS, dead::show, dead::submit;
    "/keys" keys::LIST_PARAMS, keys::show_list;
    "/key" keys::DETAIL_PARAMS, keys::show_key;
    "/batches" batches::LIST_PARAMS, batches::show_list;
    "/batch" batches::DETAIL_PARAMS, batches::show_batch;
    "/schedules" schedules::PARAMS, schedules::show, schedules::submit;
    "/schedule" schedules::PARAMS, schedule::show, schedules::submit;
    "/new-schedule" &[], new_schedule::show, new_schedule::submit;
    "/new-job" new_job::PARAMS, new_job::show, new_job::submit;
    "/charts" charts::PARAMS, charts::show;
    "/handlers" &[], handlers::show, handlers::submit;
    "/events" &["sort"], events::show, events::acknowledge;
    "/runner" &["name"], runner::show;
}

/// The routes of the pages.
pub(super) fn router(dashboard: &Arc<DashboardState>) -> Router {
    let mut router = Router::new();
    for page in PAGES {
        let dashboard = Arc::clone(dashboard);
        let run = move |request: Request<Body>| handle_request(dashboard, page, request);
        let method = if page.submit.is_some() {
            get(run.clone()).post(run)
        } else {
            get(run)
        };
        router = router.route(page.path, method);
    }

    let state = || Arc::clone(dashboard);
    let sign_in_methods = get(sign_in::show).post(sign_in::submit_token);

    router
        .route("/sign-in", sign_in_methods.with_state(state()))
        .route("/sign-out", post(sign_in::sign_out).with_state(state()))
        .route("/live", get(live::stream).with_state(state()))
        .route("/assets/{name}", get(assets::serve))
        .fallback(not_found)
        .layer(map_response(add_security_headers))
}

/// Answers 404: as a page for browsers, and as JSON for other clients.
async fn not_found(request: Request<Body>) -> Response<Body> {
    let detail =
        "there is no such page, and no such route: GET /openapi.json lists those of the API";
    let error = ApiError::new(StatusCode::NOT_FOUND, detail);

    if header_text(request.headers(), ACCEPT).contains("text/html") {
        layout::error_page(request.uri().path(), None, &error)
    } else {
        error.to_response()
    }
}

pub(super) fn is_page(path: &str) -> bool {
    PAGES.iter().any(|page| page.path == path)
}

async fn handle_request(
    dashboard: Arc<DashboardState>,
    page: &'static DashboardRoute,
    request: Request<Body>,
) -> Response<Body> {
    let (parts, mut body) = request.into_parts();
    let answering = check_and_run_page(dashboard, page, parts, &mut body);
    let result = match timeout(REQUEST_TIMEOUT, answering).await {
        Ok(result) => result,
        Err(_) => Err(ApiError::timed_out()),
    };
    discard_body(body).await;

    result.unwrap_or_else(|error| layout::error_page(page.path, None, &error))
}

async fn check_and_run_page(
    dashboard: Arc<DashboardState>,
    page: &'static DashboardRoute,
    parts: Parts,
    body: &mut Body,
) -> Result<Response<Body>, ApiError> {
    let api = Arc::clone(&dashboard.api);
    let is_post = parts.method == Method::POST;
    if is_post {
        api.origin.check_form(&parts.headers)?;
    } else {
        api.origin.check_host(&parts.headers)?;
    }

    let viewer = match api.authenticate_browser(&parts.headers).await {
        Ok(viewer) => viewer,
        Err(error) if error.status == StatusCode::UNAUTHORIZED => {
            return Ok(sign_in::unauthenticated_response(
                &parts.headers,
                &parts.uri,
                &error,
            ));
        }
        Err(error) => return Err(error),
    };
    if is_post || page.path != "/" {
        viewer.require_checked()?;
    }
    let access = if is_post {
        page.access_to_submit()
    } else {
        AccessRequirement::Role(TokenRole::Read)
    };
    let (caller, permit) = authorize(&api, access, Ok(viewer.caller.clone()))?;

    let (form, _memory) = if is_post {
        let content_type = "application/x-www-form-urlencoded";
        let (bytes, memory) = read_body(&api, &parts.headers, body, content_type).await?;
        (SubmittedForm::parse(&bytes)?, Some(memory))
    } else {
        (SubmittedForm::default(), None)
    };
    let query = page.parse_query(&parts.uri)?;
    let badges = match api.store() {
        Ok(backend) => NavigationBadges::new(&*backend.health_cache.latest().await, &caller),
        Err(_) => NavigationBadges::default(),
    };
    let request = DashboardRequest {
        dashboard,
        session: viewer.clone(),
        path: page.path,
        query,
        uri: parts.uri,
        form,
        badges,
    };

    // The form of a job always has its payload, which matters only to these buttons.
    let is_edit = matches!(request.field("action"), Some("save" | "edit"));
    let typed_payload = request
        .field("payload")
        .filter(|payload| payload.len() <= job::EDITABLE_BYTES_MAX)
        .filter(|_| is_edit)
        .map(str::to_owned);

    let answered = match page.submit {
        Some(action) if is_post => match viewer.check_form_key(request.field("form")) {
            Ok(()) => once::submit(request, action).await,
            Err(error) => return Ok(layout::error_page(page.path, Some(&caller), &error)),
        },
        _ => (page.show)(request).await,
    };
    match answered {
        Ok(answer) => answer.into_response(&api, Some(permit)),
        Err(error) => {
            let error = error.redacted_if_bound(caller.is_bound());
            Ok(layout::error_page_with_payload(
                page.path,
                Some(&caller),
                &error,
                typed_payload.as_deref(),
            ))
        }
    }
}

impl DashboardRoute {
    fn access_to_submit(&self) -> AccessRequirement {
        match self.path {
            // The role deploy decides which versions serve. Each button there has its own check.
            "/handlers" => AccessRequirement::AdminOrDeploy,
            // So has each button for jobs.
            "/job" | "/jobs" | "/retries" => AccessRequirement::Role(TokenRole::Cancel),
            "/new-job" => AccessRequirement::Role(TokenRole::Enqueue),
            _ => AccessRequirement::Role(TokenRole::Admin),
        }
    }

    /// Parses the URL's parameters. Drops empty ones, because an empty filter field means all.
    fn parse_query(&self, uri: &Uri) -> Result<QueryParams, ApiError> {
        let params = form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes())
            .filter(|(name, value)| !value.is_empty() && name != HOP_PARAM && name != NOTICE_PARAM);
        let text = form_urlencoded::Serializer::new(String::new())
            .extend_pairs(params)
            .finish();
        QueryParams::parse(&text, self.query)
    }
}
