//! The files that don't serve, each with the reason that its runner reports.

use std::collections::BTreeMap;

use hourhand_core::names::Name;
use hourhand_core::outcome::CUT_MARK;
use hourhand_fleet::report::LiveRunner;
use hourhand_handlers::HandlersSnapshot;
use maud::{Html, html};

use super::local_handlers;

pub(super) fn section(live: &[LiveRunner], local: Option<&HandlersSnapshot>) -> Html {
    let mut runners_by_file: BTreeMap<(&str, &str, &str), Vec<&str>> = BTreeMap::new();
    for LiveRunner { info, report, .. } in live {
        let mut add = |file, effect, reason| {
            let runners = runners_by_file.entry((file, effect, reason)).or_default();
            runners.push(&info.name);
        };

        for module in &info.broken {
            add(&module.kind, "", &module.error);
        }
        for refused in report.iter().flat_map(|report| &report.refused) {
            add(
                &refused.file,
                ": another version serves in its place",
                &refused.error,
            );
        }
        for ignored in report.iter().flat_map(|report| &report.ignored) {
            add(&ignored.file, " has no effect", &ignored.reason);
        }
    }

    html! {
        @if !runners_by_file.is_empty() {
            section #broken {
                h2 { "Not loaded" }
                ul.problems {
                    @for ((file, effect, reason), runners) in &runners_by_file {
                        li {
                            div {
                                b { (file) } " on " (runners.join(", ")) (effect)
                                pre.box { (whole_error(local, reason)) }
                            }
                        }
                    }
                }
            }
        }
    }
}

/// Whether a runner has a newer file for this kind that doesn't load.
pub(super) fn has_refused_update(kind: &Name, live: &[LiveRunner]) -> bool {
    let reports = live.iter().flat_map(|runner| &runner.report);
    reports
        .flat_map(|report| &report.refused)
        .any(|file| file.kinds.contains(kind))
}

/// A heartbeat has only the start of an error. If this runner has the same error, it knows the rest.
fn whole_error<'a>(local: Option<&'a HandlersSnapshot>, reported: &'a str) -> &'a str {
    let start = reported.trim_end_matches(CUT_MARK);
    let mut errors = local_handlers(local).filter_map(|file| file.error.as_deref());
    errors
        .find(|error| error.starts_with(start))
        .unwrap_or(reported)
}
