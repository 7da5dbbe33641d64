//! The list of releases, and the names that they give to versions.

use hourhand_admin::operate::releases::list::ReleaseOut;
use hourhand_core::names::Name;
use hourhand_util::units::parse_timestamp_ms;
use maud::{Html, html};

use crate::dashboard::parts::markup::table_head;
use crate::dashboard::parts::text::time;

pub(super) fn table(releases: &[ReleaseOut], now_ms: u64) -> Html {
    html! {
        section #releases {
            h2 { "Releases" }
            table.cards.history {
                (table_head(&["Release", "Time", "Change", "By"]))
                tbody {
                    @for (index, release) in releases.iter().enumerate() {
                        tr id={ "release-" (release.number) } {
                            td.when data-label="release" {
                                b { (release.number) }
                                @if index == 0 { " " span.dim { "current" } }
                                @if release.left { " " span.late { "rolled back" } }
                            }
                            td.when { (switch_time(release, now_ms)) }
                            td.long { (release_description(release)) p.dim { (release.changes.summary()) } }
                            td.dim data-label="by" { span.name { (release.by) } }
                        }
                    }
                }
            }
        }
    }
}

/// The time of the switch to a release.
pub(super) fn switch_time(release: &ReleaseOut, now_ms: u64) -> Html {
    time(parse_timestamp_ms(&release.at).unwrap_or_default(), now_ms)
}

/// How a release was made, with its message.
pub(super) fn release_description(release: &ReleaseOut) -> Html {
    html! { (release.what) @if let Some(message) = &release.message { " “" (message) "”" } }
}

/// A version of a kind by the oldest release that has it, or else by its name.
pub(super) fn version_label(releases: &[ReleaseOut], kind: &Name, version: &str) -> Html {
    let has_version = |release: &&ReleaseOut| {
        release.modules.iter().any(|module| {
            module.kinds.contains(kind)
                && (module.version == version || module.candidate.as_deref() == Some(version))
        })
    };

    match releases.iter().rfind(has_version) {
        Some(release) => {
            html! { a href={ "#release-" (release.number) } title=(version) { "release " (release.number) } }
        }
        None => html! { code { (version) } },
    }
}
