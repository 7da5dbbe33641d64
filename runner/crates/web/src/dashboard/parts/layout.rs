//! The layout around each page, and the pages for errors and signing in.

use std::collections::BTreeSet;

use axum::body::Body;
use hourhand_core::names::Name;
use http::{HeaderMap, Response, StatusCode};
use maud::{DOCTYPE, Html, html};

use super::badges::NavigationBadges;
use super::markup::{copyable_command, text_box};
use super::text::link;
use crate::api::ApiError;
use crate::api::access::tokens::{ApiCaller, TokenRole};
use crate::api::call::BufferedHttpResponse;
use crate::dashboard::address::html_response;
use crate::dashboard::assets::asset_url;
use crate::dashboard::request::DashboardRequest;

const HTML: &str = "text/html; charset=utf-8";

/// The title, navigation entry and update mode of a page.
#[derive(Default)]
pub(crate) struct PageLayout<'a> {
    title: &'a str,
    /// The path of the page in the navigation.
    nav_path: &'a str,
    updates: PageUpdateMode,
}

/// How the script keeps an open page current.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum PageUpdateMode {
    #[default]
    Never,
    /// The server sends the overview's parts again as they change.
    Streamed,
    /// The script loads the page again every two seconds.
    Reloaded,
}

/// The viewer and the other values that the header and the footer show.
struct HeaderAndFooterData<'a> {
    caller: Option<&'a ApiCaller>,
    badges: NavigationBadges,
    search: &'a str,
    store: Option<String>,
}

impl<'a> PageLayout<'a> {
    /// The layout of a page without updates.
    pub(crate) fn new(title: &'a str, nav_path: &'a str) -> Self {
        Self {
            title,
            nav_path,
            ..Self::default()
        }
    }

    /// The layout of a page that has no entry in the navigation.
    pub(crate) fn without_nav_entry(title: &'a str) -> Self {
        Self::new(title, "")
    }

    pub(crate) fn with_streamed_updates(self) -> Self {
        Self {
            updates: PageUpdateMode::Streamed,
            ..self
        }
    }

    pub(crate) fn with_reloads(self) -> Self {
        Self {
            updates: PageUpdateMode::Reloaded,
            ..self
        }
    }

    pub(crate) fn with_reloads_if(self, reloads: bool) -> Self {
        if reloads { self.with_reloads() } else { self }
    }

    /// The whole page with this content.
    pub(crate) fn render(self, request: &DashboardRequest, content: &Html) -> BufferedHttpResponse {
        let store = match request.store() {
            Ok(backend) if !request.caller().is_bound() => Some(backend.store.describe()),
            _ => None,
        };
        let context = HeaderAndFooterData {
            caller: Some(request.caller()),
            badges: request.badges,
            search: request.query.text("q").unwrap_or_default(),
            store,
        };

        let content = html! {
            @if let Some(notice) = request.notice() { p.said role="status" { (notice) } }
            (content)
        };
        BufferedHttpResponse::text(HTML, html_document(&self, &context, &content).into_string())
    }
}

fn html_document(
    layout: &PageLayout<'_>,
    context: &HeaderAndFooterData<'_>,
    content: &Html,
) -> Html {
    let is_streamed = layout.updates == PageUpdateMode::Streamed;
    let reloads = layout.updates == PageUpdateMode::Reloaded;

    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                (title_element(layout.title))
                link rel="icon" href=(asset_url("icon.svg")) type="image/svg+xml";
                link rel="stylesheet" href=(asset_url("style.css"));
                script src=(asset_url("script.js")) defer {}
            }
            body data-live=[is_streamed.then(|| link("/live", &[]))]
                data-reload=[reloads.then_some("2")] {
                a.skip href="#main" { "Skip to the content" }
                header.top {
                    a.brand href=(link("/", &[])) {
                        img src=(asset_url("icon.svg")) alt="" width="24" height="24";
                        span { "Hourhand" }
                    }
                    @if let Some(caller) = context.caller { (navigation(layout, context, caller)) }
                }
                main #main tabindex="-1" { (content) }
                footer.foot {
                    span { "Hourhand " (env!("CARGO_PKG_VERSION")) }
                    @if let Some(store) = &context.store { span { "Store: " code { (store) } } }
                }
            }
        }
    }
}

fn navigation(
    layout: &PageLayout<'_>,
    context: &HeaderAndFooterData<'_>,
    caller: &ApiCaller,
) -> Html {
    let role = if caller.has_role(TokenRole::Admin) {
        "admin"
    } else {
        "read"
    };
    let role = if caller.has_role(TokenRole::Deploy) {
        format!("{role}, deploy")
    } else {
        role.to_owned()
    };
    let nav_link = |path: &str, content: Html| {
        html! {
            a href=(link(path, &[])) aria-current=[(layout.nav_path == path).then_some("page")] {
                (content)
            }
        }
    };

    let join_names =
        |names: &BTreeSet<Name>| Vec::from_iter(names.iter().map(Name::as_str)).join(", ");

    html! {
        nav aria-label="Pages" {
            (nav_link("/", html! { "Overview" }))
            (nav_link("/jobs", html! { "Jobs" }))
            (nav_link("/retries", html! { "Retries " (context.badges.retries()) }))
            (nav_link("/dead", html! { "Dead letters " (context.badges.dead()) }))
            (nav_link("/keys", html! { "Keys" }))
            (nav_link("/batches", html! { "Batches" }))
            (nav_link("/schedules", html! { "Schedules" }))
            @if !caller.is_bound() {
                (nav_link("/handlers", html! { "Handlers" }))
                (nav_link("/charts", html! { "Charts" }))
                (nav_link("/events", html! { "Events" }))
            }
        }
        form.search role="search" aria-label="Jobs" action=(link("/jobs", &[])) {
            label.sr for="search" { "Search jobs by id, part of an id, metadata or payload" }
            input #search name="q" type="search" placeholder="Find a job"
                title="By id, metadata or payload"
                value=(context.search) maxlength="1000" autocomplete="off";
        }
        button.who type="button" popovertarget="me" { (caller.name) " " small.dim { (role) } }
        div.menu #me popover {
            p { "Signed in with the token " b { (caller.name) } ", role " b { (role) } "." }
            @if let Some(queues) = &caller.queues {
                p { "It sees the queues " b { (join_names(queues)) } "." }
            }
            @if let Some(kinds) = &caller.kinds {
                p { "It sees jobs of the kinds " b { (join_names(kinds)) } "." }
            }
            form method="post" action=(link("/sign-out", &[])) { button { "Sign out" } }
        }
    }
}

pub(crate) fn title_element(text: &str) -> Html {
    html! { title #title { (text) " · Hourhand" } }
}

/// The page for a failed request to this path.
pub(crate) fn error_page(
    path: &str,
    caller: Option<&ApiCaller>,
    error: &ApiError,
) -> Response<Body> {
    error_page_with_payload(path, caller, error, None)
}

/// Like [`error_page`], and shows the payload of the failed form, so that an edit isn't lost.
pub(crate) fn error_page_with_payload(
    path: &str,
    caller: Option<&ApiCaller>,
    error: &ApiError,
    payload: Option<&str>,
) -> Response<Body> {
    let title = match error.status {
        StatusCode::NOT_FOUND => "Not found",
        StatusCode::FORBIDDEN => "Your token may not do this",
        StatusCode::CONFLICT => "This can’t be done now",
        status if status.is_server_error() => "The store or the runner doesn’t answer",
        _ => "This request is wrong",
    };

    let content = html! {
        section.plain {
            h1 { (title) }
            p { (error.detail) }
            @if let Some(payload) = payload.filter(|payload| !payload.is_empty()) {
                (text_box("The payload in your form", payload))
            }
            p.row {
                a.button href=(link("/jobs", &[])) { "Go to the jobs" } " "
                a.button href=(link("/", &[])) { "Go to the overview" }
            }
        }
    };
    standalone_page(path, error.status, title, caller, &content)
}

/// The page for a browser that is not signed in, at this path. After the sign-in, it goes on to the
/// page `to`.
pub(crate) fn sign_in_page(
    headers: &HeaderMap,
    path: &str,
    to: &str,
    status: StatusCode,
    error: Option<&str>,
) -> Response<Body> {
    // The link that `hourhand dashboard` prints would bypass a proxy.
    let is_proxied = ["forwarded", "x-forwarded-for", "x-forwarded-proto"]
        .iter()
        .any(|name| headers.contains_key(*name));

    let content = html! {
        section.plain {
            h1 { "Sign in" }
            @if let Some(error) = error { p.bad role="alert" { (error) } }
            @if !is_proxied {
                p { "On the machine of the runner, this command prints a link that signs you in:" }
                (copyable_command(1, "hourhand dashboard"))
            }
            form method="post" action=(link("/sign-in", &[("to", to)])) {
                label for="token" {
                    @if is_proxied { "Paste an API token" } @else { "Or paste an API token" }
                }
                div.command {
                    // Password managers keep the token under this name.
                    input type="text" name="username" value="token" autocomplete="username" hidden;
                    input #token name="token" type="password" autocomplete="current-password"
                        required;
                    " " button.main { "Sign in" }
                }
            }
            p.dim {
                "An administrator makes tokens with "
                code { "hourhand token add NAME --role read" } "."
            }
        }
    };
    standalone_page(path, status, "Sign in", None, &content)
}

/// A page that needs neither a session nor the store.
fn standalone_page(
    path: &str,
    status: StatusCode,
    title: &str,
    caller: Option<&ApiCaller>,
    content: &Html,
) -> Response<Body> {
    let context = HeaderAndFooterData {
        caller,
        badges: NavigationBadges::default(),
        search: "",
        store: None,
    };
    let layout = PageLayout::without_nav_entry(title);
    let page = html_document(&layout, &context, content);

    html_response(path, status, page)
}
