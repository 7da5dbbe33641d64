//! The list of releases, and the names that they give to versions.

use hourhand_admin::operate::releases::list::{ReleaseModuleOut, ReleaseOut};
use hourhand_core::names::Name;
use hourhand_util::units::parse_timestamp_ms;
use maud::{Html, html};

use crate::dashboard::parts::text::time;

pub(super) fn table(releases: &[ReleaseOut], now_ms: u64) -> Html {
    html! {
        section #releases {
            h2 { "Releases" }
            table.cards.history {
                thead {
                    tr {
                        @for head in ["Release", "Time", "Change", "By"] {
                            th scope="col" { (head) }
                        }
                    }
                }
                tbody {
                    @for release in releases {
                        tr id={ "release-" (release.number) } {
                            td.when data-label="release" {
                                b { (release.number) }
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

/// A version of a kind by the oldest release that has it, or else by its hashes. `hashes` may lack
/// the manifest's.
pub(super) fn version_label(releases: &[ReleaseOut], kind: &Name, hashes: &str) -> Html {
    let has_version = |module: &ReleaseModuleOut| {
        let mut versions = module.candidate.iter().chain([&module.version]);
        module.kinds.contains(kind) && versions.any(|version| version.starts_with(hashes))
    };
    let oldest = releases
        .iter()
        .rfind(|release| release.modules.iter().any(has_version));

    match oldest {
        Some(ReleaseOut { number, .. }) => {
            html! { a href={ "#release-" (number) } title=(hashes) { "release " (number) } }
        }
        None => html! { code { (hashes) } },
    }
}
