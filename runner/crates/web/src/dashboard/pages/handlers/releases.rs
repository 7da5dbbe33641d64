//! The list of releases, and the names that they give to versions.

use std::collections::{BTreeMap, BTreeSet};

use hourhand_admin::operate::releases::list::ReleaseOut;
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

/// The oldest release of each version of a kind that begins with `hashes`. Attempts are counted by the module's hash
/// alone, which several versions share if only their manifests differ.
pub(super) fn first_releases(releases: &[ReleaseOut], kind: &Name, hashes: &str) -> BTreeSet<u64> {
    let mut by_version = BTreeMap::new();
    for release in releases.iter().rev() {
        for module in release
            .modules
            .iter()
            .filter(|module| module.kinds.contains(kind))
        {
            let versions = module.candidate.iter().chain([&module.version]);
            for version in versions.filter(|version| version.starts_with(hashes)) {
                by_version.entry(version).or_insert(release.number);
            }
        }
    }
    by_version.into_values().collect()
}

/// A version of a kind by its [first releases](first_releases), or else by its hashes.
pub(super) fn version_label(releases: &[ReleaseOut], kind: &Name, hashes: &str) -> Html {
    let numbers = first_releases(releases, kind, hashes);

    html! {
        @if numbers.is_empty() { code { (hashes) } }
        @for (index, number) in numbers.iter().enumerate() {
            @if index > 0 { " or " }
            a href={ "#release-" (number) } title=(hashes) { "release " (number) }
        }
    }
}
