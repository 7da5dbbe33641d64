//! The page of handlers: each kind's versions, grants and attempts, and the modules that don't load.

use std::collections::{BTreeMap, BTreeSet};

use hourhand_admin::operate::canaries::{self, CanaryOut};
use hourhand_admin::operate::releases::list::{self, ReleaseOut};
use hourhand_fleet::differences::list_first_few;
use hourhand_fleet::report::{LiveRunner, live_runners};
use hourhand_handlers::canary::CanaryState;
use hourhand_handlers::{HandlerStatus, HandlersSnapshot, ModuleOnCanaryTrial};
use maud::html;

use self::kinds::{ServedKindsTable, attempt_counts_by_kind};
use crate::api::RouteResult;
use crate::dashboard::parts::layout::PageLayout;
use crate::dashboard::request::DashboardRequest;

mod kinds;
mod releases;
mod unloaded;
mod versions;

pub(crate) use versions::submit;

pub(crate) async fn show(request: DashboardRequest) -> RouteResult {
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
    let kinds = ServedKindsTable {
        live: &live,
        local: local.as_deref(),
        local_name: &request.dashboard.api.runner_name,
        attempts: attempt_counts_by_kind(&verdict.last_hour),
        releases,
        now_ms,
    };

    let content = html! {
        h1 { "Handlers" }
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
        (kinds.section())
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
