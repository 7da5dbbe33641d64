//! What surrounds each page, and pages that only say something.

use axum::body::Body;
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

/// A page, but for its content.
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

/// Who looks, and what else the frame shows.
struct Around<'a> {
    caller: Option<&'a Caller>,
    badges: Badges,
    search: &'a str,
    store: Option<String>,
}

impl Frame<'_> {
    /// The page with its content.
    pub(crate) fn around(self, visit: &Visit, content: &Markup) -> Answer {
        let around = Around {
            caller: Some(visit.caller()),
            badges: visit.badges,
            search: visit.query.text("q").unwrap_or_default(),
            store: visit
                .store()
                .ok()
                .filter(|_| visit.caller().queues.is_none())
                .map(|opened| opened.store.describe()),
        };
        Answer::text(HTML, page(&self, &around, content).into_string())
    }
}

fn page(frame: &Frame<'_>, around: &Around<'_>, content: &Markup) -> Markup {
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
            body data-live=[frame.is_live.then(|| link("/live", &[]))] data-reload=[frame.reloads.then_some("2")] {
                a.skip href="#main" { "Skip to the content" }
                header.top {
                    a.brand href=(link("/", &[])) { img src=(address("icon.svg")) alt="" width="24" height="24"; span { "Hourhand" } }
                    @if let Some(caller) = around.caller { (navigation(frame, around, caller)) }
                }
                main #main tabindex="-1" { (content) }
                footer.foot {
                    span { "Hourhand " (env!("CARGO_PKG_VERSION")) }
                    @if let Some(store) = &around.store { span { "Store: " code { (store) } } }
                }
            }
        }
    }
}

fn navigation(frame: &Frame<'_>, around: &Around<'_>, caller: &Caller) -> Markup {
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
    let place = |path: &str, content: Markup| {
        html! { a href=(link(path, &[])) aria-current=[(frame.place == path).then_some("page")] { (content) } }
    };
    html! {
        nav aria-label="Pages" {
            (place("/", html! { "Overview" }))
            (place("/jobs", html! { "Jobs" }))
            (place("/retries", html! { "Retries " (around.badges.retries()) }))
            // Only what the token may see.
            (place(if caller.payloads { "/dead" } else { "/jobs?state=dead" }, html! { "Dead letters " (around.badges.dead()) }))
            (place("/keys", html! { "Keys" }))
            (place("/batches", html! { "Batches" }))
            (place("/schedules", html! { "Schedules" }))
            @if caller.queues.is_none() {
                (place("/handlers", html! { "Handlers" }))
                (place("/charts", html! { "Charts" }))
                (place("/events", html! { "Events" }))
            }
        }
        form.search role="search" aria-label="Jobs" action=(link("/jobs", &[])) {
            label.sr for="search" { "Search jobs by id, part of an id, metadata or payload" }
            input #search name="q" type="search" placeholder="Find a job" title="By id, metadata or payload"
                value=(around.search) maxlength="1000" autocomplete="off";
        }
        button.who type="button" popovertarget="me" { (caller.name) " " small.dim { (role) } }
        div.menu #me popover {
            p { "Signed in with the token " b { (caller.name) } ", role " b { (role) } "." }
            @if let Some(queues) = &caller.queues {
                p { "It sees the queues " b { (queues.iter().map(AsRef::as_ref).collect::<Vec<&str>>().join(", ")) } "." }
            }
            @if let Some(kinds) = &caller.kinds {
                p { "It sees jobs of the kinds " b { (kinds.iter().map(AsRef::as_ref).collect::<Vec<&str>>().join(", ")) } "." }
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
        let retrying = verdict
            .retries
            .count(|queue| caller.check_queue(queue).is_ok());
        Self { retrying, dead }
    }

    pub(crate) fn retries(self) -> Markup {
        html! { span.badge.late #retry-count { @if self.retrying.jobs > 0 { (retries(self.retrying)) } } }
    }

    pub(crate) fn dead(self) -> Markup {
        html! { span.badge.bad #dead-count { @if self.dead > 0 { (number(self.dead)) } } }
    }
}

/// The number of dead letters in the viewer's queues.
pub(crate) fn dead_letters(counts: &Counts, caller: &Caller) -> u64 {
    let own = counts
        .queues
        .iter()
        .filter(|counts| caller.check_queue(&counts.queue).is_ok());
    own.map(|counts| counts.dead).sum()
}

/// A page that says something about what was done.
pub(crate) fn note(visit: &Visit, title: &str, text: &str) -> Answer {
    Frame {
        title,
        ..Frame::default()
    }
    .around(visit, &plain(title, text))
}

fn plain(title: &str, text: &str) -> Markup {
    html! {
        section.plain {
            h1 { (title) }
            p { (text) }
            p.row { a.button href=(link("/jobs", &[])) { "Go to the jobs" } " " a.button href=(link("/", &[])) { "Go to the overview" } }
        }
    }
}

/// The answer to a request for this path that was not done.
pub(crate) fn message(path: &str, caller: Option<&Caller>, problem: &Problem) -> Response<Body> {
    let title = match problem.status {
        StatusCode::NOT_FOUND => "Not found",
        StatusCode::FORBIDDEN => "Your token may not do this",
        StatusCode::CONFLICT => "This can’t be done now",
        status if status.is_server_error() => "The store or the runner doesn’t answer",
        _ => "This request is wrong",
    };
    alone(
        path,
        problem.status,
        title,
        caller,
        &plain(title, &problem.detail),
    )
}

/// The page for a browser that is not signed in, at this path. After the sign-in, it goes on to the page `to`.
pub(crate) fn signed_out(
    headers: &HeaderMap,
    path: &str,
    to: &str,
    status: StatusCode,
    why: Option<&str>,
) -> Response<Body> {
    // The link of the command leads past a proxy.
    let is_proxied = ["forwarded", "x-forwarded-for", "x-forwarded-proto"]
        .iter()
        .any(|name| headers.contains_key(*name));
    let content = html! {
        section.plain {
            h1 { "Sign in" }
            @if let Some(why) = why { p.bad role="alert" { (why) } }
            @if !is_proxied {
                p { "On the machine of the runner, this command prints a link that signs you in:" }
                div.command {
                    pre.box #command-1 { "hourhand dashboard" }
                    button type="button" data-copy="#command-1" hidden { "Copy" }
                }
            }
            form method="post" action=(link("/sign-in", &[("to", to)])) {
                label for="token" { @if is_proxied { "Paste an API token" } @else { "Or paste an API token" } }
                div.command {
                    // Password managers keep the token under this name.
                    input type="text" name="username" value="token" autocomplete="username" hidden;
                    input #token name="token" type="password" autocomplete="current-password" required;
                    " " button.main { "Sign in" }
                }
            }
            p.dim { "An administrator makes tokens with " code { "hourhand token add NAME --role read" } "." }
        }
    };
    alone(path, status, "Sign in", None, &content)
}

fn alone(
    path: &str,
    status: StatusCode,
    title: &str,
    caller: Option<&Caller>,
    content: &Markup,
) -> Response<Body> {
    let around = Around {
        caller,
        badges: Badges::default(),
        search: "",
        store: None,
    };
    let page = page(
        &Frame {
            title,
            ..Frame::default()
        },
        &around,
        content,
    );
    let mut response = Response::new(Body::from(moved_to(path, &page)));
    *response.status_mut() = status;
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static(HTML));
    response
}
