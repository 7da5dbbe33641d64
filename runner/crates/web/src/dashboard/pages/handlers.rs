//! Handlers: what serves each kind, what that may do, how its versions fare, and what doesn't load.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hourhand_admin::json::grants_out::in_short;
use hourhand_admin::operate::canaries::{self, CanaryOut};
use hourhand_admin::operate::releases::list::{self, ReleaseOut};
use hourhand_core::names::Name;
use hourhand_fleet::differences::{Sides, by_kind, some};
use hourhand_fleet::report::{LiveRunner, live};
use hourhand_handlers::canary::State;
use hourhand_handlers::which_serves::Source;
use hourhand_handlers::{HandlerStatus, Snapshot, Status, Trial};
use hourhand_store::store_view::{LastHour, Seen};
use hourhand_util::phrases::span;
use maud::{Markup, html};

use crate::api::Problem;
use crate::api::call::Answer;
use crate::dashboard::outlook::broken_modules;
use crate::dashboard::parts::frame::Frame;
use crate::dashboard::parts::text::{counted, from_now, link, number, size};
use crate::dashboard::visit::Visit;

mod releases;
mod versions;

pub(crate) use versions::act;

pub(crate) const QUERY: &[&str] = &["decided"];

/// Kinds on the page.
const KINDS_MAX: usize = 500;

/// The runs of one kind, by version.
type Runs<'a> = BTreeMap<&'a str, RunAndFailureCounts>;

#[derive(Default)]
struct RunAndFailureCounts {
    total: u64,
    failed: u64,
}

pub(crate) async fn show(visit: Visit) -> Result<Answer, Problem> {
    visit.check_unbound()?;
    let (verdict, snapshot) = visit.store()?.verdicts.read().await?;
    let now_ms = snapshot.counts.now_ms;
    let local = visit.dashboard.api.status.handlers();
    let live = live(&snapshot.sessions, &snapshot.reports, now_ms);

    let store = &*visit.store()?.store;
    let canaries = canaries::all(store).await?;
    let is_open = |canary: &&CanaryOut| match canary.state {
        State::Running | State::Shadow => true,
        State::Aborted => canary.runners_with_it > 0,
        State::Promoted => false,
    };
    let (open, decided): (Vec<_>, Vec<_>) = canaries.iter().partition(is_open);
    let idle = idle(&live, &canaries);

    let served = by_release(&live);
    // Without a readable list, the rest of the page is still of use.
    let listing = list::all(store).await.ok();
    let releases: &[ReleaseOut] = match &listing {
        Some(listing) => &listing.releases,
        None => &[],
    };
    let notes: Vec<&HandlerStatus> = files(local.as_deref())
        .filter(|file| !file.notes.is_empty())
        .collect();
    let just_decided = canaries
        .iter()
        .find(|canary| visit.query.text("decided") == Some(canary.kind.as_str()));

    let content = html! {
        h1 { "Handlers" }
        @if let Some(canary) = just_decided {
            p.said role="status" { (versions::decided(canary)) }
        }
        @for (release, runners) in &served {
            p { "Release " b { (release) } " serves on " (some_or_all(runners, live.len())) "." }
        }
        @if let Some(listing) = listing.as_ref().filter(|_| !served.is_empty()) {
            (versions::release(&visit, listing, now_ms))
        }
        @if !verdict.differences.is_empty() {
            section #differences {
                h2 { "Differences" }
                ul.problems {
                    @for difference in &verdict.differences { li { span { (difference.message) } } }
                }
            }
        }
        (not_loaded(&snapshot, &live, local.as_deref()))
        @if !open.is_empty() || !idle.is_empty() {
            section #canaries {
                h2 { "Canaries" }
                ul.canaries {
                    @for canary in open { (versions::canary(&visit, canary, releases, now_ms)) }
                    @for (module, candidate) in &idle {
                        li {
                            h3 { (module) ": not started" }
                            p.dim {
                                "Candidate " code { (candidate) } " runs no jobs. To give it some: "
                                code { "hourhand handler canary " (module) " --percent 10" }
                            }
                        }
                    }
                }
            }
        }
        (serving(&live, local.as_deref(), &verdict.hour, releases, now_ms))
        @if !releases.is_empty() { (releases::table(releases, now_ms)) }
        @if !decided.is_empty() {
            section #earlier {
                h2 { "Earlier canaries" }
                ul.canaries {
                    @for canary in decided { (versions::canary(&visit, canary, releases, now_ms)) }
                }
            }
        }
        @if !notes.is_empty() {
            section #notes {
                h2 { "Notes" }
                ul.problems {
                    @for file in notes {
                        @for note in &file.notes { li { span { b { (file.kind) } ": " (note) } } }
                    }
                }
            }
        }
    };

    Ok(Frame::new("Handlers", "/handlers").around(&visit, &content))
}

fn not_loaded(snapshot: &Seen, live: &[LiveRunner], local: Option<&Snapshot>) -> Markup {
    let broken = broken_modules(snapshot);
    let serves = |runner: &str, kind: &str| {
        live.iter().any(|other| {
            other.info.name == runner
                && other
                    .info
                    .kinds
                    .iter()
                    .any(|served| served.as_str() == kind)
        })
    };

    html! {
        @if !broken.is_empty() {
            section #broken {
                h2 { "Not loaded" }
                ul.problems {
                    @for ((kind, error), runners) in &broken {
                        li {
                            div {
                                b { (kind) } " on " (runners.join(", "))
                                @if runners.iter().all(|runner| serves(runner, kind)) {
                                    ": another version serves this kind"
                                }
                                pre.box { (full_error(local, kind).map_or(*error, String::as_str)) }
                            }
                        }
                    }
                }
            }
        }
    }
}

fn serving(
    live: &[LiveRunner],
    local: Option<&Snapshot>,
    hour: &LastHour,
    releases: &[ReleaseOut],
    now_ms: u64,
) -> Markup {
    let kinds = by_kind(live);
    let runs = runs(hour);
    let more = kinds.len().saturating_sub(KINDS_MAX);
    let active_file = |kind: &Name| {
        files(local).find(|file| file.kind == kind.as_str() && file.status == Status::Active)
    };

    html! {
        section #handlers {
            h2 { "Serving" }
            @if kinds.is_empty() {
                p.dim {
                    "None. A runner serves each module in its handlers directory, or in the current release."
                }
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
                        @for (kind, sides) in kinds.iter().take(KINDS_MAX) {
                            @let file = active_file(kind);
                            (row(
                                kind,
                                file,
                                runs.get(kind.as_str()),
                                sides,
                                live,
                                releases,
                                now_ms,
                            ))
                        }
                    }
                }
                @if more > 0 { p.dim { "And " (more) " more." } }
                p.dim.more {
                    @if releases.is_empty() {
                        "A version is the hash of the module, “+”, and the hash of its manifest. “+none” means no manifest."
                    } @else {
                        "A version is named after the oldest listed release that has it."
                    }
                }
            }
        }
    }
}

/// The candidates of live runners that no canary is about, by module.
fn idle(live: &[LiveRunner], canaries: &[CanaryOut]) -> BTreeSet<(String, String)> {
    let trials = live
        .iter()
        .flat_map(|runner| &runner.report)
        .flat_map(|report| &report.trials);
    let is_idle = |trial: &&Trial| !canaries.iter().any(|canary| canary.is_about(trial));
    trials
        .filter(is_idle)
        .map(|trial| (trial.module.clone(), trial.versions.candidate_name()))
        .collect()
}

fn files(local: Option<&Snapshot>) -> impl Iterator<Item = &HandlerStatus> {
    local.into_iter().flat_map(|snapshot| snapshot.files.iter())
}

/// The whole error of a module of this runner: heartbeats have its first line.
fn full_error<'a>(local: Option<&'a Snapshot>, kind: &str) -> Option<&'a String> {
    files(local)
        .find(|file| file.kind == kind && file.error.is_some())?
        .error
        .as_ref()
}

fn runs(hour: &LastHour) -> BTreeMap<&str, Runs<'_>> {
    let mut runs: BTreeMap<&str, Runs<'_>> = BTreeMap::new();
    for counts in hour.counts.iter().filter(|counts| counts.runs() > 0) {
        let by_version = runs.entry(&counts.kind).or_default();
        let sum = by_version.entry(&counts.handler).or_default();
        sum.total += counts.runs();
        sum.failed += counts.failed();
    }
    runs
}

/// The runners that serve each release.
fn by_release(live: &[LiveRunner]) -> BTreeMap<u64, Vec<&String>> {
    let mut releases: BTreeMap<u64, Vec<&String>> = BTreeMap::new();
    for LiveRunner { info, report, .. } in live {
        if let Some(number) = report
            .as_ref()
            .and_then(|report| report.release.as_ref()?.serves)
        {
            releases.entry(number).or_default().push(&info.name);
        }
    }
    releases
}

fn some_or_all(runners: &[&String], live_count: usize) -> String {
    if live_count > 1 && runners.len() == live_count {
        format!("all {live_count} runners")
    } else {
        some(runners)
    }
}

fn row(
    kind: &Name,
    file: Option<&HandlerStatus>,
    runs: Option<&Runs<'_>>,
    runners_by_version: &Sides,
    live: &[LiveRunner],
    releases: &[ReleaseOut],
    now_ms: u64,
) -> Markup {
    let mut runners: Vec<&String> = runners_by_version.values().flatten().collect();
    runners.sort();
    let local = file.and_then(|file| Some((file.version.as_ref()?.full_name(), file.since_ms)));
    let is_pinned = |version: &str| {
        let mut versions = live
            .iter()
            .filter_map(|runner| runner.report.as_ref()?.versions.get(kind));
        versions.any(|serving| serving.version == version && serving.source == Source::Pin)
    };

    html! {
        tr id=(format!("handler-{kind}")) {
            th scope="row" { a.name href=(link("/jobs", &[("kind", kind.as_str())])) { (kind) } }
            td {
                @for (version, runners) in runners_by_version {
                    div {
                        (releases::version(releases, kind, version))
                        @if let Some((_, since_ms)) = local.as_ref().filter(|(local, _)| local == version) {
                            " " span.dim { "loaded " (from_now(now_ms.min(*since_ms), now_ms)) }
                        }
                        @if is_pinned(version) { " " span.late { "pinned" } }
                        @if runners_by_version.len() > 1 { " on " (some(runners)) }
                    }
                }
            }
            td data-label="last hour" {
                @if let Some(runs) = runs {
                    ul {
                        @for (version, RunAndFailureCounts { total, failed }) in runs {
                            li {
                                (counted(*total, "run")) ", "
                                span.(if *failed > 0 { "bad" } else { "dim" }) {
                                    (number(*failed)) " failed"
                                } " "
                                @if runs.len() > 1 || !runners_by_version.keys().any(|serving| serving.starts_with(version)) {
                                    span.dim {
                                        "with " (releases::version(releases, kind, version))
                                    }
                                }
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
            td data-label="on" { (some_or_all(&runners, live.len())) }
        }
    }
}

fn limits(file: &HandlerStatus) -> String {
    let timeout = span(Duration::from_millis(file.limits.timeout_ms));
    let mut limits = vec![timeout, size(file.limits.memory_bytes)];
    limits.extend(file.concurrency.map(|max| format!("{max} at once")));
    limits.join(", ")
}
