//! Signing in and out.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::response::{IntoResponse, Redirect};
use http::header::{AUTHORIZATION, SET_COOKIE};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode, Uri};
use maud::{DOCTYPE, html};
use url::form_urlencoded;

use crate::api::access::origin::is_forwarded_https;
use crate::api::access::sign_in::{SESSION_LIFETIME, cookie_name};
use crate::api::access::tokens::parse_bearer_token;
use crate::api::body::{collect_body, discard_body};
use crate::api::{ApiError, ApiState, header_text};
use crate::dashboard::DashboardState;
use crate::dashboard::address::{
    html_response, parameter, redirect_to_another_runner, relative_root,
};
use crate::dashboard::assets::asset_url;
use crate::dashboard::parts::layout;
use crate::dashboard::visit::is_page;

const PATH: &str = "/sign-in";
/// Longest address that is kept over a sign-in, in bytes. Escaped, it must fit the limits of
/// proxies.
const RETURN_PATH_BYTES_MAX: usize = 2_000;
const NOT_RECORDED: &str = "This browser is signed out, but the store is full or unavailable, so a copy of its cookie stays \
    valid. To end all sessions of your token, revoke it.";
/// Largest form with a token, in bytes.
const FORM_BYTES_MAX: usize = 4 << 10;

/// `GET /sign-in`: takes the code of a link, or shows the form for a token.
pub(crate) async fn show(
    State(dashboard): State<Arc<DashboardState>>,
    request: Parts,
) -> Response<Body> {
    let headers = &request.headers;
    if let Err(problem) = dashboard.api.origin.check_host(headers) {
        return layout::error_page(PATH, None, &problem);
    }

    let api = &dashboard.api;
    let uri = &request.uri;
    let to = return_path(uri);
    let form = |status, error| layout::sign_in_page(headers, PATH, &to, status, error);

    // Link previews send HEAD, which must not use up the link.
    let code = match parameter(uri, "code") {
        Some(code) if request.method == Method::GET => code,
        _ => return form(StatusCode::OK, None),
    };
    match api.exchange_code(&code).await {
        Ok(Some(cookie)) => {
            return start_session(&dashboard, headers, &cookie, &to);
        }
        Ok(None) => {}
        Err(problem) => return form(problem.status, Some(&problem.detail)),
    }

    let reason = if api.is_foreign_link(&code) {
        if let Some(redirect) = redirect_to_another_runner(uri) {
            let response = redirect.into_response(api, None);
            return response.unwrap_or_else(|problem| problem.to_response());
        }
        "The runner that made this link has restarted, or was not reached: open the link again, or make a new one."
    } else {
        "This link was used before, or is older than 5 minutes: make a new one."
    };
    form(StatusCode::GONE, Some(reason))
}

/// The page that was asked for before the sign-in; empty for the overview.
fn return_path(uri: &Uri) -> String {
    safe_return_path(&parameter(uri, "to").unwrap_or_default()).to_owned()
}

/// A path with its query, if that is a page of this dashboard; empty otherwise.
fn safe_return_path(to: &str) -> &str {
    let is_plain =
        to.len() <= RETURN_PATH_BYTES_MAX && to.bytes().all(|byte| byte.is_ascii_graphic());
    if is_plain && to != "/" && to.split('?').next().is_some_and(is_page) {
        to
    } else {
        ""
    }
}

/// `POST /sign-in`: takes a token.
pub(crate) async fn submit_token(
    State(dashboard): State<Arc<DashboardState>>,
    request: Request<Body>,
) -> Response<Body> {
    let (parts, mut body) = request.into_parts();
    let exchanged = exchange_form_for_cookie(&dashboard, &parts.headers, &mut body).await;
    discard_body(body).await;

    let to = return_path(&parts.uri);
    match exchanged {
        Ok(cookie) => start_session(&dashboard, &parts.headers, &cookie, &to),
        Err(problem) => layout::sign_in_page(
            &parts.headers,
            PATH,
            &to,
            problem.status,
            Some(&problem.detail),
        ),
    }
}

async fn exchange_form_for_cookie(
    dashboard: &DashboardState,
    headers: &HeaderMap,
    body: &mut Body,
) -> Result<String, ApiError> {
    let api = &dashboard.api;
    api.origin.check_form(headers)?;

    // The caller is still unknown, so this body takes none of the memory of the API's requests.
    let bytes = collect_body(headers, body, FORM_BYTES_MAX, |_| Ok(())).await;
    let bytes = bytes.map_err(|_| ApiError::bad_request("expected a form with a token"))?;
    let token = form_urlencoded::parse(&bytes)
        .find(|(name, _)| name == "token")
        .map(|(_, token)| token);

    let bearer = HeaderValue::from_str(&format!("Bearer {}", token.unwrap_or_default().trim()));
    let as_request = HeaderMap::from_iter(bearer.map(|bearer| (AUTHORIZATION, bearer)));
    if parse_bearer_token(&as_request).is_err() {
        let detail = "expected a token, which begins with hh_";
        return Err(ApiError::new(StatusCode::UNAUTHORIZED, detail));
    }
    api.exchange_token(&as_request).await
}

/// `POST /sign-out`.
pub(crate) async fn sign_out(
    State(dashboard): State<Arc<DashboardState>>,
    request: Request<Body>,
) -> Response<Body> {
    let (Parts { headers, .. }, _) = request.into_parts();
    if let Err(problem) = dashboard.api.origin.check_form(&headers) {
        return layout::error_page(PATH, None, &problem);
    }

    let mut response = match end_session(&dashboard.api, &headers).await {
        Ok(()) => Redirect::to("./sign-in").into_response(),
        Err(problem) => {
            layout::sign_in_page(&headers, PATH, "", problem.status, Some(NOT_RECORDED))
        }
    };
    set_cookie(&mut response, &dashboard, &headers, "", Duration::ZERO);
    response
}

async fn end_session(api: &ApiState, headers: &HeaderMap) -> Result<(), ApiError> {
    match api.authenticate_browser(headers).await {
        Ok(session) => session.sign_out(&*api.store()?.store).await,
        Err(error) if error.status == StatusCode::UNAUTHORIZED => Ok(()),
        Err(error) => Err(error),
    }
}

/// Sets the cookie, and forwards to the page `to`, or else to the overview. An HTTP redirect won't
/// do: after a link from another site, the browser would not send a `SameSite=Strict` cookie.
fn start_session(
    dashboard: &DashboardState,
    headers: &HeaderMap,
    cookie: &str,
    to: &str,
) -> Response<Body> {
    let mut response = meta_refresh_page(PATH, to);
    set_cookie(&mut response, dashboard, headers, cookie, SESSION_LIFETIME);
    response
}

fn set_cookie(
    response: &mut Response<Body>,
    dashboard: &DashboardState,
    headers: &HeaderMap,
    value: &str,
    max_age: Duration,
) {
    let secure = if dashboard.api.has_tls || is_forwarded_https(headers) {
        "; Secure"
    } else {
        ""
    };
    let name = cookie_name(headers);
    let seconds = max_age.as_secs();

    // Without `Path`, the browser takes the directory of /sign-in as it sees it, so each prefix has
    // a cookie of its own.
    let cookie = format!("{name}={value}; Max-Age={seconds}; HttpOnly; SameSite=Strict{secure}");
    if let Ok(cookie) = HeaderValue::from_str(&cookie) {
        response.headers_mut().insert(SET_COOKIE, cookie);
    }
}

/// The sign-in form, in place of a page. After a link from another site, the browser withholds its
/// cookie, so the page first reloads itself.
pub(crate) fn unauthenticated_response(
    headers: &HeaderMap,
    uri: &Uri,
    problem: &ApiError,
) -> Response<Body> {
    let path = uri.path();
    let target = uri.path_and_query().map_or("/", |target| target.as_str());
    let is_cross_site_link = header_text(headers, "sec-fetch-site") == "cross-site"
        && header_text(headers, "sec-fetch-mode") == "navigate";
    if is_cross_site_link {
        return meta_refresh_page(path, target);
    }

    let has_cookie = header_text(headers, "cookie").contains(&cookie_name(headers));
    let reason = has_cookie.then_some(problem.detail.as_str());
    layout::sign_in_page(
        headers,
        path,
        safe_return_path(target),
        StatusCode::UNAUTHORIZED,
        reason,
    )
}

/// A page at the path `from` that leads to the page `to`.
fn meta_refresh_page(from: &str, to: &str) -> Response<Body> {
    let to = to.trim_start_matches('/');
    let page = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta http-equiv="refresh" content=(format!("0; url={}{to}", relative_root(from)));
                title { "Hourhand" }
                // Browsers ask for /favicon.ico otherwise.
                link rel="icon" href=(asset_url("icon.svg")) type="image/svg+xml";
            }
            body { p { a href=(format!("./{to}")) { "Go on" } } }
        }
    };

    html_response(from, StatusCode::OK, page)
}
