//! The layout around each page, and the pages for notices, errors and signing in.

use std::collections::BTreeSet;

use axum::body::Body;
use hourhand_core::names::Name;
use hourhand_monitor::snapshot::retries::Retrying;
use hourhand_monitor::verdict::Verdict;
use hourhand_store::Counts;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Response, StatusCode};
use maud::{DOCTYPE, Markup, html};

use super::text::{link, number, retries};
use crate::api::Problem;
use crate::api::access::tokens::{Caller, Role};
use crate::api::call::Answer;
use crate::dashboard::address::moved_to;
use crate::dashboard::assets::address;
use crate::dashboard::visit::Visit;

const HTML: &str = "text/html; charset=utf-8";

/// The title, navigation entry and update mode of a page.
#[derive(Default)]
pub(crate) struct Frame<'a> {
    pub(crate) title: &'a str,
    /// The path of the page in the navigation.
    pub(crate) place: &'a str,
    /// Whether the overview's parts are sent again as they change.
    pub(crate) is_live: bool,
    /// Whether the script loads the page again every two seconds.
    pub(crate) reloads: bool,
}

/// The viewer and the other values that the header and the footer show.
struct Around<'a> {
    caller: Option<&'a Caller>,
    badges: Badges,
    search: &'a str,
    store: Option<String>,
}

impl<'a> Frame<'a> {
    /// The layout of a page without updates.
    pub(crate) fn new(title: &'a str, nav_path: &'a str) -> Self {
        Self {
            title,
            place: nav_path,
            ..Self::default()
        }
    }

    /// The whole page with this content.
    pub(crate) fn around(self, visit: &Visit, content: &Markup) -> Answer {
        let store = match visit.store() {
            Ok(opened) if !visit.caller().is_bound() => Some(opened.store.describe()),
            _ => None,
        };
        let context = Around {
            caller: Some(visit.caller()),
            badges: visit.badges,
            search: visit.query.text("q").unwrap_or_default(),
            store,
        };

        Answer::text(HTML, page(&self, &context, content).into_string())
    }
}

fn page(frame: &Frame<'_>, context: &Around<'_>, content: &Markup) -> Markup {
    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                (title(frame.title))
                link rel="icon" href=(address("icon.svg")) type="image/svg+xml";
                link rel="stylesheet" href=(address("style.css"));
                script src=(address("script.js")) defer {}
            }
            body data-live=[frame.is_live.then(|| link("/live", &[]))]
                data-reload=[frame.reloads.then_some("2")] {
                a.skip href="#main" { "Skip to the content" }
                header.top {
                    a.brand href=(link("/", &[])) {
                        img src=(address("icon.svg")) alt="" width="24" height="24";
                        span { "Hourhand" }
                    }
                    @if let Some(caller) = context.caller { (navigation(frame, context, caller)) }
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

fn navigation(frame: &Frame<'_>, context: &Around<'_>, caller: &Caller) -> Markup {
    let role = if caller.may(Role::Admin) {
        "admin"
    } else {
        "read"
    };
    let role = if caller.may(Role::Deploy) {
        format!("{role}, deploy")
    } else {
        role.to_owned()
    };
    let nav_link = |path: &str, content: Markup| {
        html! {
            a href=(link(path, &[])) aria-current=[(frame.place == path).then_some("page")] {
                (content)
            }
        }
    };
    // Only a token that may read errors gets the page that groups by error.
    let dead_path = if caller.payloads {
        "/dead"
    } else {
        "/jobs?state=dead"
    };
    let join_names =
        |names: &BTreeSet<Name>| Vec::from_iter(names.iter().map(Name::as_str)).join(", ");

    html! {
        nav aria-label="Pages" {
            (nav_link("/", html! { "Overview" }))
            (nav_link("/jobs", html! { "Jobs" }))
            (nav_link("/retries", html! { "Retries " (context.badges.retries()) }))
            (nav_link(dead_path, html! { "Dead letters " (context.badges.dead()) }))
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

pub(crate) fn title(text: &str) -> Markup {
    html! { title #title { (text) " · Hourhand" } }
}

/// The numbers in the navigation, of the viewer's queues.
#[derive(Clone, Copy, Default)]
pub(crate) struct Badges {
    retrying: Retrying,
    pub(crate) dead: u64,
}

impl Badges {
    pub(crate) fn new(verdict: &Verdict, caller: &Caller) -> Self {
        let dead = verdict
            .seen
            .as_ref()
            .map_or(0, |seen| dead_letters(&seen.counts, caller));
        let retrying = verdict.retries.count(|queue| caller.may_use_queue(queue));
        Self { retrying, dead }
    }

    pub(crate) fn retries(self) -> Markup {
        html! {
            span.badge.late #retry-count { @if self.retrying.jobs > 0 { (retries(self.retrying)) } }
        }
    }

    pub(crate) fn dead(self) -> Markup {
        html! { span.badge.bad #dead-count { @if self.dead > 0 { (number(self.dead)) } } }
    }
}

/// The number of dead letters in the viewer's queues.
pub(crate) fn dead_letters(counts: &Counts, caller: &Caller) -> u64 {
    let visible_queues = counts
        .queues
        .iter()
        .filter(|counts| caller.may_use_queue(&counts.queue));
    visible_queues.map(|counts| counts.dead).sum()
}

/// A page that reports the result of an action.
pub(crate) fn note(visit: &Visit, title: &str, text: &str) -> Answer {
    let frame = Frame {
        title,
        ..Frame::default()
    };
    frame.around(visit, &plain(title, text))
}

fn plain(title: &str, text: &str) -> Markup {
    html! {
        section.plain {
            h1 { (title) }
            p { (text) }
            p.row {
                a.button href=(link("/jobs", &[])) { "Go to the jobs" } " "
                a.button href=(link("/", &[])) { "Go to the overview" }
            }
        }
    }
}

/// The page for a failed request to this path.
pub(crate) fn message(path: &str, caller: Option<&Caller>, problem: &Problem) -> Response<Body> {
    let title = match problem.status {
        StatusCode::NOT_FOUND => "Not found",
        StatusCode::FORBIDDEN => "Your token may not do this",
        StatusCode::CONFLICT => "This can’t be done now",
        status if status.is_server_error() => "The store or the runner doesn’t answer",
        _ => "This request is wrong",
    };

    let content = plain(title, &problem.detail);
    alone(path, problem.status, title, caller, &content)
}

/// The page for a browser that is not signed in, at this path. After the sign-in, it goes on to the
/// page `to`.
pub(crate) fn signed_out(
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
                div.command {
                    pre.box #command-1 { "hourhand dashboard" }
                    button type="button" data-copy="#command-1" hidden { "Copy" }
                }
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
    alone(path, status, "Sign in", None, &content)
}

/// A page that needs neither a session nor the store.
fn alone(
    path: &str,
    status: StatusCode,
    title: &str,
    caller: Option<&Caller>,
    content: &Markup,
) -> Response<Body> {
    let context = Around {
        caller,
        badges: Badges::default(),
        search: "",
        store: None,
    };
    let frame = Frame {
        title,
        ..Frame::default()
    };
    let page = page(&frame, &context, content);

    let mut response = Response::new(Body::from(moved_to(path, &page)));
    *response.status_mut() = status;
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static(HTML));
    response
}
