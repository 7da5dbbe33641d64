//! The table of the kinds that runners serve, with their versions, attempts, limits and grants.

use std::collections::BTreeMap;

use hourhand_admin::json::grants_out::summarize_grants;
use hourhand_admin::operate::releases::list::ReleaseOut;
use hourhand_core::names::Name;
use hourhand_fleet::differences::{RunnerNamesByVersion, list_first_few, runners_by_kind};
use hourhand_fleet::report::LiveRunner;
use hourhand_handlers::which_serves::ServingVersionSource;
use hourhand_handlers::{HandlerFileStatus, HandlerStatus, HandlersSnapshot};
use hourhand_store::KindMinuteCounts;
use hourhand_store::store_view::LastHourCounts;
use hourhand_util::document::format_duration_ms;
use maud::{Html, html};

use super::releases::version_label;
use super::unloaded::has_refused_update;
use super::{describe_runners, local_handlers};
use crate::dashboard::parts::markup::table_head;
use crate::dashboard::parts::text::{
    format_count, format_count_with_noun, format_size, from_now, link,
};

/// Kinds on the page.
const KINDS_MAX: usize = 500;

/// The attempts of one kind, by the name of its version. Lost attempts and deliveries of events have none.
type AttemptCountsByVersion<'a> = BTreeMap<&'a str, KindMinuteCounts>;

pub(super) struct ServedKindsTable<'a> {
    pub(super) live: &'a [LiveRunner],
    /// The handlers of the runner that serves the page. Heartbeats have no limits and no grants.
    pub(super) local: Option<&'a HandlersSnapshot>,
    pub(super) local_name: &'a str,
    pub(super) attempts: BTreeMap<&'a str, AttemptCountsByVersion<'a>>,
    pub(super) releases: &'a [ReleaseOut],
    pub(super) now_ms: u64,
}

pub(super) fn attempt_counts_by_kind(
    hour: &LastHourCounts,
) -> BTreeMap<&str, AttemptCountsByVersion<'_>> {
    let mut attempts: BTreeMap<&str, AttemptCountsByVersion<'_>> = BTreeMap::new();
    for counts in hour.counts.iter().filter(|counts| counts.attempts() > 0) {
        let by_version = attempts.entry(&counts.kind).or_default();
        by_version.entry(&counts.handler).or_default().add(counts);
    }
    attempts
}

impl ServedKindsTable<'_> {
    pub(super) fn section(&self) -> Html {
        let kinds = runners_by_kind(self.live);
        let more = kinds.len().saturating_sub(KINDS_MAX);

        html! {
            section #handlers {
                h2 { "Serving" }
                @if kinds.is_empty() {
                    p.dim { "None. A runner serves each module in its handlers directory, or in the current release." }
                } @else {
                    table.cards {
                        (table_head(&["Kind", "Version", "Runs in the last hour", "Limits", "May reach", "Runners"]))
                        tbody {
                            @for (kind, runners_by_version) in kinds.iter().take(KINDS_MAX) {
                                (self.row(kind, runners_by_version))
                            }
                        }
                    }
                    @if more > 0 { p.dim { "And " (more) " more." } }
                    p.dim.more {
                        @if self.releases.is_empty() {
                            "A version is the hash of the module, “+”, and the hash of its manifest. “+none” means no manifest."
                        } @else {
                            "A version is named after the oldest listed release that has it."
                        }
                    }
                }
            }
        }
    }

    fn row(&self, kind: &Name, runners_by_version: &RunnerNamesByVersion) -> Html {
        let mut runners: Vec<&String> = runners_by_version.values().flatten().collect();
        runners.sort();

        let file = local_handlers(self.local)
            .find(|file| file.kind == kind.as_str() && file.status == HandlerFileStatus::Active);
        let local_version =
            file.and_then(|file| Some((file.version.as_ref()?.full_name(), file.since_ms)));
        // The settings of another runner may give the same version other limits and grants.
        let on_this_runner =
            html! { @if self.live.len() > 1 { " " span.dim { "on " (self.local_name) } } };

        html! {
            tr id=(format!("handler-{kind}")) {
                th scope="row" { a.name href=(link("/jobs", &[("kind", kind.as_str())])) { (kind) } }
                td {
                    @for (version, runners) in runners_by_version {
                        div {
                            (version_label(self.releases, kind, version))
                            @if let Some((_, since_ms)) = local_version.as_ref().filter(|(local, _)| local == version) {
                                " " span.dim { "loaded " (from_now(self.now_ms.min(*since_ms), self.now_ms)) }
                            }
                            @if self.is_pinned(kind, version) { " " span.late { "pinned" } }
                            @if runners_by_version.len() > 1 { " on " (list_first_few(runners)) }
                        }
                    }
                    @if has_refused_update(kind, self.live) { a.bad href="#broken" { "an update doesn’t load" } }
                }
                td data-label="last hour" { (self.attempts_list(kind, runners_by_version)) }
                td data-label="limits" {
                    @if let Some(file) = file { (describe_limits(file)) (on_this_runner) }
                }
                td.long data-label="may reach" {
                    @if let Some(file) = file {
                        @let grants = summarize_grants(&file.grants);
                        @if grants.is_empty() { "nothing" } @else { (grants) }
                        (on_this_runner)
                    }
                }
                td data-label="on" { (describe_runners(&runners, self.live.len())) }
            }
        }
    }

    fn is_pinned(&self, kind: &Name, version: &str) -> bool {
        let mut versions = self
            .live
            .iter()
            .filter_map(|runner| runner.report.as_ref()?.versions.get(kind));
        versions.any(|serving| {
            serving.version == version && serving.source == ServingVersionSource::Pin
        })
    }

    fn attempts_list(&self, kind: &Name, runners_by_version: &RunnerNamesByVersion) -> Html {
        let Some(attempts) = self.attempts.get(kind.as_str()) else {
            return html! { span.dim { "none" } };
        };

        html! {
            ul {
                @for (&version, counts) in attempts {
                    @if counts.lost > 0 {
                        li.bad { (format_count_with_noun(counts.lost, "attempt")) " lost with a runner" }
                    }
                    @if counts.runs() > 0 {
                        li {
                            (format_count_with_noun(counts.runs(), "run")) ", "
                            span.(if counts.failed() > 0 { "bad" } else { "dim" }) { (format_count(counts.failed())) " failed" }
                            " "
                            @if version.is_empty() {
                                span.dim { "delivering events" }
                            } @else if attempts.len() > 1 || runners_by_version.len() > 1 || !runners_by_version.contains_key(version) {
                                span.dim { "with " (version_label(self.releases, kind, version)) }
                            }
                        }
                    }
                }
            }
        }
    }
}

fn describe_limits(file: &HandlerStatus) -> String {
    let timeout = format_duration_ms(file.limits.timeout_ms);
    let mut limits = vec![timeout, format_size(file.limits.memory_bytes)];
    limits.extend(file.concurrency.map(|max| format!("{max} at once")));
    limits.join(", ")
}
