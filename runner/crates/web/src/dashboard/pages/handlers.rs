//! The page of handlers: each kind's versions, grants and attempts, and the modules that don't load.

use std::collections::{BTreeMap, BTreeSet};

use hourhand_admin::json::grants_out::summarize_grants;
use hourhand_admin::operate::canaries::{self, CanaryOut};
use hourhand_admin::operate::releases::list::{self, ReleaseOut};
use hourhand_core::names::Name;
use hourhand_fleet::differences::{RunnerNamesByVersion, list_first_few, runners_by_kind};
use hourhand_fleet::report::{LiveRunner, live_runners};
use hourhand_handlers::canary::CanaryState;
use hourhand_handlers::which_serves::ServingVersionSource;
use hourhand_handlers::{HandlerFileStatus, HandlerStatus, HandlersSnapshot, ModuleOnCanaryTrial};
use hourhand_store::store_view::LastHourCounts;
use hourhand_util::document::format_duration_ms;
use maud::{Html, html};

use crate::api::ApiError;
use crate::api::call::BufferedHttpResponse;
use crate::dashboard::parts::layout::PageLayout;
use crate::dashboard::parts::text::{
    format_count, format_count_with_noun, format_size, from_now, link,
};
use crate::dashboard::request::DashboardRequest;

mod releases;
mod unloaded;
mod versions;

pub(crate) use versions::submit;

pub(crate) const PARAMS: &[&str] = &["decided"];

/// Kinds on the page.
const KINDS_MAX: usize = 500;

/// The attempts of one kind, by handler version.
type AttemptCountsByVersion<'a> = BTreeMap<&'a str, TotalAndFailedAttempts>;

#[derive(Default)]
struct TotalAndFailedAttempts {
    total: u64,
    failed: u64,
}

pub(crate) async fn show(request: DashboardRequest) -> Result<BufferedHttpResponse, ApiError> {
    request.check_unbound()?;
    let (verdict, snapshot) = request.store()?.health_cache.read().await?;
    let now_ms = snapshot.counts.now_ms;
    let local = request.dashboard.api.status.handlers();
    let live = live_runners(&snapshot.sessions, &snapshot.reports, now_ms);

    let store = &*request.store()?.store;
    let canaries = canaries::list_canaries(store).await?;
    let is_open = |canary: &&CanaryOut| match canary.state {
        CanaryState::Running | CanaryState::Shadow => true,
        CanaryState::Aborted => canary.runners_with_it > 0,
        CanaryState::Promoted => false,
    };
    let (open, decided): (Vec<_>, Vec<_>) = canaries.iter().partition(is_open);
    let idle = idle_candidates(&live, &canaries);

    let served = runners_by_release(&live);
    // Without a readable list, the rest of the page is still of use.
    let listing = list::list_releases(store).await.ok();
    let releases: &[ReleaseOut] = match &listing {
        Some(listing) => &listing.releases,
        None => &[],
    };
    let notes: Vec<&HandlerStatus> = local_handlers(local.as_deref())
        .filter(|file| !file.notes.is_empty())
        .collect();
    let just_decided = canaries
        .iter()
        .find(|canary| request.query.text("decided") == Some(canary.kind.as_str()));

    let content = html! {
        h1 { "Handlers" }
        @if let Some(canary) = just_decided {
            p.said role="status" { (versions::decision_notice(canary)) }
        }
        @for (release, runners) in &served {
            p { "Release " b { (release) } " serves on " (describe_runners(runners, live.len())) "." }
        }
        @if let Some(listing) = listing.as_ref().filter(|_| !served.is_empty() || live.is_empty()) {
            (versions::current_release_summary(&request, listing, now_ms))
        }
        @if !verdict.differences.is_empty() {
            section #differences {
                h2 { "Differences" }
                ul.problems {
                    @for difference in &verdict.differences { li { span { (difference.message) } } }
                }
            }
        }
        (unloaded::section(&live, local.as_deref()))
        @if !open.is_empty() || !idle.is_empty() {
            section #canaries {
                h2 { "Canaries" }
                ul.canaries {
                    @for canary in open { (versions::canary_item(&request, canary, releases, now_ms)) }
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
        (served_kinds_section(&live, local.as_deref(), &verdict.last_hour, releases, now_ms))
        @if !releases.is_empty() { (releases::table(releases, now_ms)) }
        @if !decided.is_empty() {
            section #earlier {
                h2 { "Earlier canaries" }
                ul.canaries {
                    @for canary in decided { (versions::canary_item(&request, canary, releases, now_ms)) }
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

    Ok(PageLayout::new("Handlers", "/handlers").render(&request, &content))
}

fn served_kinds_section(
    live: &[LiveRunner],
    local: Option<&HandlersSnapshot>,
    hour: &LastHourCounts,
    releases: &[ReleaseOut],
    now_ms: u64,
) -> Html {
    let kinds = runners_by_kind(live);
    let attempts = attempt_counts_by_kind(hour);
    let more = kinds.len().saturating_sub(KINDS_MAX);
    let active_file = |kind: &Name| {
        local_handlers(local)
            .find(|file| file.kind == kind.as_str() && file.status == HandlerFileStatus::Active)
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
                        @for (kind, runners_by_version) in kinds.iter().take(KINDS_MAX) {
                            @let file = active_file(kind);
                            (kind_row(
                                kind,
                                file,
                                attempts.get(kind.as_str()),
                                runners_by_version,
                                live,
                                releases,
                                now_ms,
                            ))
                        }
                    }
                }
                @if more > 0 { p.dim { "And " (more) " more." } }
                p.dim.more {
                    @if live.len() > 1 { "Limits and grants are those on the runner that serves this page. " }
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
fn idle_candidates(live: &[LiveRunner], canaries: &[CanaryOut]) -> BTreeSet<(String, String)> {
    let trials = live
        .iter()
        .flat_map(|runner| &runner.report)
        .flat_map(|report| &report.trials);
    let is_idle = |trial: &&ModuleOnCanaryTrial| {
        !canaries.iter().any(|canary| canary.has_candidate_of(trial))
    };
    trials
        .filter(is_idle)
        .map(|trial| (trial.module.clone(), trial.versions.candidate_name()))
        .collect()
}

fn local_handlers(local: Option<&HandlersSnapshot>) -> impl Iterator<Item = &HandlerStatus> {
    local.into_iter().flat_map(|snapshot| snapshot.files.iter())
}

fn attempt_counts_by_kind(hour: &LastHourCounts) -> BTreeMap<&str, AttemptCountsByVersion<'_>> {
    let mut attempts: BTreeMap<&str, AttemptCountsByVersion<'_>> = BTreeMap::new();
    for counts in hour.counts.iter().filter(|counts| counts.runs() > 0) {
        let by_version = attempts.entry(&counts.kind).or_default();
        let sum = by_version.entry(&counts.handler).or_default();
        sum.total += counts.runs();
        sum.failed += counts.failed();
    }
    attempts
}

/// The runners that serve each release.
fn runners_by_release(live: &[LiveRunner]) -> BTreeMap<u64, Vec<&String>> {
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

fn describe_runners(runners: &[&String], live_count: usize) -> String {
    if live_count > 1 && runners.len() == live_count {
        format!("all {live_count} runners")
    } else {
        list_first_few(runners)
    }
}

fn kind_row(
    kind: &Name,
    file: Option<&HandlerStatus>,
    attempts: Option<&AttemptCountsByVersion<'_>>,
    runners_by_version: &RunnerNamesByVersion,
    live: &[LiveRunner],
    releases: &[ReleaseOut],
    now_ms: u64,
) -> Html {
    let mut runners: Vec<&String> = runners_by_version.values().flatten().collect();
    runners.sort();
    let local = file.and_then(|file| Some((file.version.as_ref()?.full_name(), file.since_ms)));
    let of_version = html! {
        @if let Some((version, _)) = local.as_ref().filter(|_| runners_by_version.len() > 1) {
            " " span.dim { "with " (releases::version_label(releases, kind, version)) }
        }
    };
    let is_pinned = |version: &str| {
        let mut versions = live
            .iter()
            .filter_map(|runner| runner.report.as_ref()?.versions.get(kind));
        versions.any(|serving| {
            serving.version == version && serving.source == ServingVersionSource::Pin
        })
    };

    html! {
        tr id=(format!("handler-{kind}")) {
            th scope="row" { a.name href=(link("/jobs", &[("kind", kind.as_str())])) { (kind) } }
            td {
                @for (version, runners) in runners_by_version {
                    div {
                        (releases::version_label(releases, kind, version))
                        @if let Some((_, since_ms)) = local.as_ref().filter(|(local, _)| local == version) {
                            " " span.dim { "loaded " (from_now(now_ms.min(*since_ms), now_ms)) }
                        }
                        @if is_pinned(version) { " " span.late { "pinned" } }
                        @if runners_by_version.len() > 1 { " on " (list_first_few(runners)) }
                    }
                }
                @if unloaded::has_refused_update(kind, live) { a.bad href="#broken" { "an update doesn’t load" } }
            }
            td data-label="last hour" {
                @if let Some(attempts) = attempts {
                    ul {
                        @for (version, TotalAndFailedAttempts { total, failed }) in attempts {
                            li {
                                (format_count_with_noun(*total, "run")) ", "
                                span.(if *failed > 0 { "bad" } else { "dim" }) {
                                    (format_count(*failed)) " failed"
                                } " "
                                @let is_serving = runners_by_version.keys().any(|serving| serving.starts_with(version));
                                @if attempts.len() > 1 || !is_serving || releases::first_releases(releases, kind, version).len() > 1 {
                                    span.dim {
                                        "with " (releases::version_label(releases, kind, version))
                                    }
                                }
                            }
                        }
                    }
                } @else {
                    span.dim { "none" }
                }
            }
            td data-label="limits" { @if let Some(file) = file { (describe_limits(file)) (of_version) } }
            td.long data-label="may reach" {
                @if let Some(file) = file {
                    @let grants = summarize_grants(&file.grants);
                    @if grants.is_empty() { "nothing" } @else { (grants) }
                    (of_version)
                }
            }
            td data-label="on" { (describe_runners(&runners, live.len())) }
        }
    }
}

fn describe_limits(file: &HandlerStatus) -> String {
    let timeout = format_duration_ms(file.limits.timeout_ms);
    let mut limits = vec![timeout, format_size(file.limits.memory_bytes)];
    limits.extend(file.concurrency.map(|max| format!("{max} at once")));
    limits.join(", ")
}
