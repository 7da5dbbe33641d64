//! Handlers: what serves each kind, what that may do, how its versions fare, and what doesn't load.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hourhand_handlers::{HandlerStatus, Snapshot, Status};
use hourhand_store::KindMinute;
use hourhand_store::store_view::LastHour;
use maud::{Markup, html};

use crate::json::grants_out::in_short;
use crate::json::stats_out::serving;
use crate::observe::alerts::span;
use crate::operate::canaries::{self, CanaryOut};
use crate::web::api::Problem;
use crate::web::api::call::Answer;
use crate::web::dashboard::outlook::broken_modules;
use crate::web::dashboard::parts::frame::Frame;
use crate::web::dashboard::parts::text::{link, number, size};
use crate::web::dashboard::visit::Visit;

/// Kinds on the page.
const KINDS_MAX: usize = 500;
/// The last decisions about a canary.
const EVENTS_SHOWN: usize = 5;
/// Runners in one cell.
const RUNNERS_SHOWN: usize = 5;

/// Runs and failures of one version of a kind.
type Runs<'a> = BTreeMap<&'a str, (u64, u64)>;

pub(crate) async fn show(visit: Visit) -> Result<Answer, Problem> {
    if visit.caller().queues.is_some() {
        return Err(Problem::forbidden("this page is about all queues, and the token is bound to some"));
    }
    let outlook = visit.dashboard.outlooks.look(&*visit.store()?).await?;
    let (seen, now_ms) = (&outlook.seen, outlook.seen.counts.now_ms);
    let own = visit.dashboard.api.status.handlers();
    let mut kinds: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for info in serving(&seen.sessions, now_ms) {
        for kind in &info.kinds {
            kinds.entry(kind.as_str()).or_default().insert(&info.name);
        }
    }
    let runs = runs(&outlook.hour);
    let canaries = canaries::all(&**visit.store()?.view.store()).await?;
    let broken = broken_modules(seen);
    let live = serving(&seen.sessions, now_ms).count();
    let notes: Vec<&HandlerStatus> = files(own.as_deref()).filter(|file| !file.notes.is_empty()).collect();
    let more = kinds.len().saturating_sub(KINDS_MAX);
    let content = html! {
        h1 { "Handlers" }
        @if !broken.is_empty() {
            section #broken {
                h2 { "Not loaded" }
                ul.problems {
                    @for ((kind, error), runners) in &broken {
                        li {
                            div {
                                b { (kind) } " on " (runners.join(", "))
                                @if kinds.contains_key(kind) { ": another version serves this kind" }
                                pre.box { (full_error(own.as_deref(), kind).map_or(*error, String::as_str)) }
                            }
                        }
                    }
                }
            }
        }
        section #handlers {
            h2 { "Serving" }
            @if kinds.is_empty() {
                p.dim { "None. A runner serves each module in its handlers directory." }
            } @else {
                table.cards {
                    thead {
                        tr {
                            th scope="col" { "Kind" } th scope="col" { "Version" }
                            th scope="col" { "Runs in the last hour" } th scope="col" { "Limits" }
                            th scope="col" { "May reach" } th scope="col" { "Runners" }
                        }
                    }
                    tbody {
                        @for (kind, runners) in kinds.iter().take(KINDS_MAX) {
                            @let file = files(own.as_deref()).find(|file| file.kind == *kind && file.status == Status::Active);
                            (row(kind, file, runs.get(kind), (runners, live), now_ms))
                        }
                    }
                }
                @if more > 0 { p.dim { "And " (more) " more." } }
            }
        }
        @if !canaries.is_empty() {
            section #canaries {
                h2 { "Canaries" }
                ul.problems { @for canary in &canaries { li { div { (canary_lines(canary)) } } } }
            }
        }
        @if !notes.is_empty() {
            section #notes {
                h2 { "Notes" }
                ul.problems { @for file in notes { @for note in &file.notes { li { span { b { (file.kind) } ": " (note) } } } } }
            }
        }
    };
    Ok(Frame { title: "Handlers", place: "/handlers", ..Frame::default() }.around(&visit, &content))
}

/// How a new version does, with the last decisions about it.
fn canary_lines(canary: &CanaryOut) -> Markup {
    html! {
        @for (place, line) in canary.lines().iter().enumerate() {
            @if place == 0 { b { (line) } } @else { br; (line) }
        }
        @for runs in &canary.runs {
            br;
            (if runs.is_candidate { "candidate" } else { "stable" }) ": " (number(runs.runs)) " runs, "
            (number(runs.failed)) " failed, " (number(runs.slow)) " slow, " (number(runs.fat)) " over the usual memory"
        }
        @for event in canary.events.iter().rev().take(EVENTS_SHOWN) {
            br;
            span.dim { (event.at) " " (event.event) " at " (event.percent) " %: " (event.why) }
        }
    }
}

fn files(own: Option<&Snapshot>) -> impl Iterator<Item = &HandlerStatus> {
    own.into_iter().flat_map(|snapshot| snapshot.files.iter())
}

/// The whole error of a module of this runner: heartbeats have its first line.
fn full_error<'a>(own: Option<&'a Snapshot>, kind: &str) -> Option<&'a String> {
    files(own).find(|file| file.kind == kind && file.error.is_some())?.error.as_ref()
}

/// What ran of each kind, by version.
fn runs(hour: &LastHour) -> BTreeMap<&str, Runs<'_>> {
    let mut runs: BTreeMap<&str, Runs<'_>> = BTreeMap::new();
    for counts in hour.counts.iter().filter(|counts| counts.runs() > 0) {
        let (all, failed) = runs.entry(&counts.kind).or_default().entry(&counts.handler).or_default();
        *all += KindMinute::runs(counts);
        *failed += counts.failed();
    }
    runs
}

fn row(
    kind: &str,
    file: Option<&HandlerStatus>,
    runs: Option<&Runs<'_>>,
    (runners, live): (&BTreeSet<&str>, usize),
    now_ms: u64,
) -> Markup {
    let shown: Vec<&str> = runners.iter().take(RUNNERS_SHOWN).copied().collect();
    let more = runners.len().saturating_sub(RUNNERS_SHOWN);
    html! {
        tr id=(format!("handler-{kind}")) {
            th scope="row" { a.name href=(link("/jobs", &[("kind", kind)])) { (kind) } }
            td {
                @if let Some(file) = file {
                    code { (file.sha256.as_deref().and_then(|hash| hash.get(..12)).unwrap_or_default()) } " "
                    span.dim { "for " (span(Duration::from_millis(now_ms.saturating_sub(file.since_ms)))) }
                    @if file.pin.is_some() { " " span.late { "pinned" } }
                } @else {
                    span.dim { "not on this runner" }
                }
            }
            td data-label="last hour" {
                @if let Some(runs) = runs {
                    ul {
                        @for (version, (all, failed)) in runs {
                            li {
                                (number(*all)) " runs, "
                                span.(if *failed > 0 { "bad" } else { "dim" }) { (number(*failed)) " failed" } " "
                                @if runs.len() > 1 { code.dim { (version) } }
                            }
                        }
                    }
                } @else {
                    span.dim { "none" }
                }
            }
            td data-label="limits" { @if let Some(file) = file { (limits(file)) } }
            td.long data-label="may reach" {
                @if let Some(file) = file {
                    @let grants = in_short(&file.grants);
                    @if grants.is_empty() { "nothing" } @else { (grants) }
                }
            }
            td data-label="runners" {
                @if live > 1 && runners.len() == live {
                    "all " (live)
                } @else {
                    (shown.join(", ")) @if more > 0 { " and " (more) " more" }
                }
            }
        }
    }
}

fn limits(file: &HandlerStatus) -> String {
    let timeout = span(Duration::from_millis(file.limits.timeout_ms));
    let mut limits = vec![timeout, size(file.limits.memory_bytes)];
    limits.extend(file.concurrency.map(|most| format!("{most} at once")));
    limits.join(", ")
}
