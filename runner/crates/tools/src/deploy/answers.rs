//! What `deploy` prints: the result of a change, and the list of releases.

use hourhand_admin::operate::releases::list::{Listing, ModuleOut, ReleaseOut};
use hourhand_commands::print::output::{Out, note, plain};
use hourhand_commands::print::table::Table;
use hourhand_handlers::release::Changes;
use indicatif::HumanBytes;
use serde::Serialize;

/// A change that every live runner serves, or has loaded in a dry run.
#[derive(Debug, Serialize)]
pub(crate) struct Made {
    /// The number of the current release; `None` after a dry run.
    pub(crate) release: Option<u64>,
    pub(crate) changes: Changes,
    /// The names of the live runners that take their handlers from the store.
    pub(crate) runners: Vec<String>,
    /// How many of them serve all of the release. The warnings name the others.
    #[serde(skip)]
    pub(super) whole: usize,
    /// What may not work as intended.
    pub(crate) warnings: Vec<String>,
}

impl Made {
    /// `release 4 serves on 3 runners`
    pub(crate) fn summary(&self) -> String {
        let Self {
            release: Some(release),
            whole,
            ..
        } = *self
        else {
            return "dry run: no switch was made".to_owned();
        };
        match self.runners.len() {
            0 => format!("release {release} is current"),
            all if whole < all => {
                format!(
                    "release {release} is current, but fully serves on {whole} of {all} runners"
                )
            }
            1 => format!("release {release} serves on 1 runner"),
            count => format!("release {release} serves on {count} runners"),
        }
    }

    pub(super) fn print(&self, out: &mut Out) {
        let mut lines = self.changes.lines();
        lines.push(self.summary());
        out.answer(
            self,
            &Vec::from_iter(lines.iter().map(|line| plain(line))).join("\n"),
        );
        out.flush();
        self.warnings
            .iter()
            .for_each(|text| note(&plain(&format!("warning: {text}"))));
    }
}

/// Prints the releases, and then the modules of the current one.
pub(super) fn print_list(out: &mut Out, listing: &Listing) {
    if out.json() {
        return out.value(listing);
    }
    let current = listing.releases.first();
    let mut table = Table::new(&[
        "release", "state", "at", "by", "what", "signed", "message", "changes",
    ]);
    for ReleaseOut {
        number,
        at,
        by,
        what,
        signed,
        refused,
        left,
        message,
        changes,
        ..
    } in &listing.releases
    {
        let state = match Some(*number) {
            number if number == current.map(|current| current.number) => "current",
            number if number == listing.rollback_to => "rollback goes here",
            _ if *refused => "refused by deploy_keys",
            _ if *left => "rolled back",
            _ => "",
        };
        let is_known = *number == 1 || listing.releases.iter().any(|other| other.number < *number);
        let changes = if is_known {
            changes.in_short()
        } else {
            String::new()
        };
        let message = message.as_deref().unwrap_or_default();
        table.row([
            &number.to_string(),
            state,
            at,
            by,
            what,
            yes_or_no(*signed),
            message,
            &changes,
        ]);
    }
    table.print(out, "no releases: `hourhand deploy DIR` makes one");
    if let Some(current) = current {
        let mut table = Table::new(&[
            "module",
            "version",
            "kinds",
            "pinned",
            "candidate",
            "canary",
        ]);
        for ModuleOut {
            name,
            kinds,
            version,
            pinned,
            candidate,
            canary,
        } in &current.modules
        {
            let kinds = Vec::from_iter(kinds.iter().map(|kind| kind.as_str())).join(", ");
            let [candidate, canary] =
                [candidate, canary].map(|text| text.as_deref().unwrap_or_default());
            table.row([
                name.as_str(),
                version,
                &kinds,
                yes_or_no(*pinned),
                candidate,
                canary,
            ]);
        }
        out.line("");
        table.print(out, "no modules");
        out.line(&format!(
            "\nall releases together have {}",
            HumanBytes(listing.bytes)
        ));
    }
    if let Some(pending) = &listing.pending {
        out.line(&plain(&format!(
            "the {} by {} is under way",
            pending.what, pending.by
        )));
    }
}

fn yes_or_no(is: bool) -> &'static str {
    if is { "yes" } else { "no" }
}
