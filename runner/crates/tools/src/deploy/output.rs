//! What `deploy` prints: the result of a change, and the list of releases.

use hourhand_admin::operate::releases::list::{ReleaseListOut, ReleaseModuleOut, ReleaseOut};
use hourhand_commands::print::output::{StdoutPrinter, escape_line};
use hourhand_commands::print::table::TextTable;
use hourhand_handlers::release::ReleaseDiff;
use indicatif::HumanBytes;
use serde::Serialize;

use crate::print_warnings;

/// A change that every live runner serves, or has loaded in a dry run.
#[derive(Debug, Serialize)]
pub(crate) struct DeployOutcome {
    /// The number of the current release; `None` after a dry run.
    pub(crate) release: Option<u64>,
    pub(crate) changes: ReleaseDiff,
    /// The names of the live runners that take their handlers from the store.
    pub(crate) runners: Vec<String>,
    /// How many of them serve all of the release. The warnings name the others.
    #[serde(skip)]
    pub(super) fully_serving: usize,
    /// Problems that did not stop the change.
    pub(crate) warnings: Vec<String>,
}

impl DeployOutcome {
    /// One line such as `release 4 serves on 3 runners`.
    pub(crate) fn summary(&self) -> String {
        let Some(release) = self.release else {
            return "dry run: no switch was made".to_owned();
        };

        let serving = self.fully_serving;
        match self.runners.len() {
            0 => format!("release {release} is current"),
            total if serving < total => {
                format!(
                    "release {release} is current, but fully serves on {serving} of {total} runners"
                )
            }
            1 => format!("release {release} serves on 1 runner"),
            count => format!("release {release} serves on {count} runners"),
        }
    }

    pub(super) fn print(&self, out: &mut StdoutPrinter) {
        let mut lines = self.changes.lines();
        lines.push(self.summary());
        let lines: Vec<_> = lines.iter().map(|line| escape_line(line)).collect();
        out.json_or_text(self, &lines.join("\n"));
        out.flush();

        print_warnings(&self.warnings);
    }
}

/// Prints the releases, and then the modules of the current one.
pub(super) fn print_releases(out: &mut StdoutPrinter, listing: &ReleaseListOut) {
    if out.is_json() {
        return out.json_line(listing);
    }

    releases_table(listing).print(out, "no releases: `hourhand deploy DIR` makes one");
    if let Some(current) = listing.releases.first() {
        out.line("");
        modules_table(&current.modules).print(out, "no modules");
        out.line(&format!(
            "\nall releases together have {}",
            HumanBytes(listing.bytes)
        ));
    }

    if let Some(pending) = &listing.pending {
        out.line(&escape_line(&format!(
            "the {} by {} is under way",
            pending.what, pending.by
        )));
    }
}

fn releases_table(listing: &ReleaseListOut) -> TextTable {
    let mut table = TextTable::new(&[
        "release", "state", "at", "by", "what", "signed", "message", "changes",
    ]);

    for release in &listing.releases {
        // Changes are relative to the previous release, which the store may no longer have.
        let has_predecessor = listing
            .releases
            .iter()
            .any(|other| other.number < release.number);
        let changes = if release.number == 1 || has_predecessor {
            release.changes.summary()
        } else {
            String::new()
        };

        table.add_row([
            &release.number.to_string(),
            release_state(release, listing),
            &release.at,
            &release.by,
            &release.what,
            yes_or_no(release.signed),
            release.message.as_deref().unwrap_or_default(),
            &changes,
        ]);
    }
    table
}

/// The text in the `state` column for a release.
fn release_state(release: &ReleaseOut, listing: &ReleaseListOut) -> &'static str {
    let current = listing.releases.first().map(|current| current.number);

    if current == Some(release.number) {
        "current"
    } else if listing.rollback_to == Some(release.number) {
        "rollback goes here"
    } else if release.refused {
        "refused by deploy_keys"
    } else if release.left {
        "rolled back"
    } else {
        ""
    }
}

fn modules_table(modules: &[ReleaseModuleOut]) -> TextTable {
    let mut table = TextTable::new(&[
        "module",
        "version",
        "kinds",
        "pinned",
        "candidate",
        "canary",
    ]);

    for module in modules {
        let kinds: Vec<_> = module.kinds.iter().map(|kind| kind.as_str()).collect();
        table.add_row([
            module.name.as_str(),
            &module.version,
            &kinds.join(", "),
            yes_or_no(module.pinned),
            module.candidate.as_deref().unwrap_or_default(),
            module.canary.as_deref().unwrap_or_default(),
        ]);
    }
    table
}

fn yes_or_no(value: bool) -> &'static str {
    if value { "yes" } else { "no" }
}
