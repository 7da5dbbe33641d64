//! What `deploy` prints: the result of a change, and the list of releases.

use hourhand_admin::operate::releases::list::{Listing, ModuleOut, ReleaseOut};
use hourhand_commands::print::output::{Out, note, plain};
use hourhand_commands::print::table::Table;
use hourhand_handlers::release::Changes;
use indicatif::HumanBytes;
use serde::Serialize;

/// A change that every live runner serves.
#[derive(Debug, Serialize)]
pub(crate) struct Made {
    /// The number of the current release.
    pub(crate) release: u64,
    pub(crate) changes: Changes,
    /// The names of the live runners that take their handlers from the store.
    pub(crate) runners: Vec<String>,
    /// How many of them serve all of the release. The warnings name the others.
    #[serde(skip)]
    pub(super) whole: usize,
    /// What handlers ask for and don't get.
    pub(crate) warnings: Vec<String>,
}

impl Made {
    /// `release 4 serves on 3 runners`
    pub(crate) fn summary(&self) -> String {
        let Self { release, whole, .. } = *self;
        match self.runners.len() {
            0 => format!("release {release} is current"),
            all if whole < all => {
                format!("release {release} is current, but fully serves on {whole} of {all} runners")
            }
            1 => format!("release {release} serves on 1 runner"),
            count => format!("release {release} serves on {count} runners"),
        }
    }

    pub(super) fn print(&self, out: &mut Out) {
        let mut lines = lines(&self.changes);
        lines.push(self.summary());
        out.answer(self, &Vec::from_iter(lines.iter().map(|line| plain(line))).join("\n"));
        out.flush();
        self.warnings.iter().for_each(|text| note(&plain(&format!("warning: {text}"))));
        let Changes { removed, pinned, candidates, unchanged, .. } = &self.changes;
        for (applies, text) in [
            (
                self.runners.is_empty(),
                "warning: no live runner has handlers_from = \"store\", so none serves it yet",
            ),
            (
                !removed.is_empty(),
                "warning: jobs of the removed modules wait until a release has their kinds again",
            ),
            (
                !pinned.is_empty(),
                "warning: a pinned module keeps its version until `hourhand handler unpin KIND --handlers-from store`",
            ),
            (
                !candidates.is_empty() && !unchanged,
                "note: a candidate gets jobs from the ramp in its manifest, or from `hourhand handler canary`. The next \
                 deploy without --candidate ends it",
            ),
        ] {
            if applies {
                note(text);
            }
        }
    }
}

/// A line for each sort of change.
fn lines(changes: &Changes) -> Vec<String> {
    let sorts = [
        ("added", &changes.added),
        ("changed", &changes.changed),
        ("REMOVED", &changes.removed),
        ("manifests REMOVED", &changes.manifests_removed),
        ("held by a pin", &changes.pinned),
        ("candidates", &changes.candidates),
        ("candidates ended", &changes.candidates_ended),
        ("schedules added", &changes.schedules_added),
        ("schedules REMOVED", &changes.schedules_removed),
    ];
    let line = |(sort, names): &(&str, &Vec<String>)| {
        (!names.is_empty()).then(|| format!("{sort}: {}", names.join(", ")))
    };
    let mut lines = Vec::from_iter(changes.unchanged.then(|| "nothing has changed".to_owned()));
    lines.extend(
        sorts.iter().filter_map(line).chain(changes.schedules.then(|| "schedules.toml changed".to_owned())),
    );
    lines
}

/// All changes in one line.
pub(super) fn in_short(changes: &Changes) -> String {
    let lines = lines(changes);
    if lines.is_empty() { "the same versions".to_owned() } else { lines.join("; ") }
}

/// Prints the releases, and then the modules of the current one.
pub(super) fn print_list(out: &mut Out, listing: &Listing) {
    if out.json() {
        return out.value(listing);
    }
    let current = listing.releases.first();
    let mut table = Table::new(&["release", "state", "at", "by", "what", "signed", "changes"]);
    for ReleaseOut { number, at, by, what, signed, left, changes, .. } in &listing.releases {
        let state = match Some(*number) {
            number if number == current.map(|current| current.number) => "current",
            number if number == listing.rollback_to => "rollback goes here",
            _ if *left => "rolled back",
            _ => "",
        };
        let is_known = *number == 1 || listing.releases.iter().any(|other| other.number < *number);
        let changes = if is_known { in_short(changes) } else { String::new() };
        table.row([&number.to_string(), state, at, by, what, yes_or_no(*signed), &changes]);
    }
    table.print(out, "no releases: `hourhand deploy DIR` makes one");
    if let Some(current) = current {
        let mut table = Table::new(&["module", "version", "kinds", "pinned", "candidate", "canary"]);
        for ModuleOut { name, kinds, version, pinned, candidate, canary } in &current.modules {
            let kinds = Vec::from_iter(kinds.iter().map(|kind| kind.as_str())).join(", ");
            let [candidate, canary] = [candidate, canary].map(|text| text.as_deref().unwrap_or_default());
            table.row([name.as_str(), version, &kinds, yes_or_no(*pinned), candidate, canary]);
        }
        out.line("");
        table.print(out, "no modules");
        out.line(&format!("\nall releases together have {}", HumanBytes(listing.bytes)));
    }
    if let Some(pending) = &listing.pending {
        out.line(&plain(&format!("the {} by {} is under way", pending.what, pending.by)));
    }
}

fn yes_or_no(is: bool) -> &'static str {
    if is { "yes" } else { "no" }
}
