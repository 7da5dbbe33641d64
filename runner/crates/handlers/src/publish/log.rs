//! Logs the differences between a snapshot and the one before it.

use std::collections::BTreeSet;
use std::path::Path;

use super::{HandlersSnapshotBuilder, ModuleVersionToServe};
use crate::versions::version::HandlerVersionHashes;
use crate::{HandlerStatus, IgnoredFile, SHORT_HASH_LEN};

impl HandlersSnapshotBuilder {
    pub(super) fn log_ignored(&self, ignored: &[IgnoredFile]) {
        for new in ignored
            .iter()
            .filter(|it| !self.last_snapshot.ignored.contains(it))
        {
            tracing::warn!(file = %new.file.display(), reason = new.reason, "file has no effect");
        }
    }

    /// Logs problems and notes that are new in the list, and are not logged elsewhere.
    pub(super) fn log_new_errors_and_notes(&self, statuses: &[HandlerStatus]) {
        let known_errors = file_errors(&self.last_snapshot.files);
        for new in file_errors(statuses).difference(&known_errors) {
            let is_manifest = new
                .file
                .extension()
                .is_some_and(|extension| extension == "toml");
            if new.has_lost_kind {
                tracing::error!(file = %new.file.display(), error = new.error, "handler does not serve");
            } else if is_manifest {
                tracing::error!(file = %new.file.display(), error = new.error, "manifest rejected");
            }
        }

        let known_notes: BTreeSet<&String> = self
            .last_snapshot
            .files
            .iter()
            .flat_map(|status| &status.notes)
            .collect();
        let notes: BTreeSet<&String> = statuses.iter().flat_map(|status| &status.notes).collect();
        for note in notes.difference(&known_notes) {
            tracing::warn!("{note}");
        }
    }
}

/// The error of a listed file. It is logged once, however many kinds the file has.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct LoggedFileErrorKey<'a> {
    file: &'a Path,
    error: &'a str,
    has_lost_kind: bool,
}

fn file_errors(statuses: &[HandlerStatus]) -> BTreeSet<LoggedFileErrorKey<'_>> {
    let mut errors = BTreeSet::new();
    for status in statuses {
        if let Some(error) = &status.error {
            errors.insert(LoggedFileErrorKey {
                file: &status.file,
                error,
                has_lost_kind: status.has_lost_kind,
            });
        }
    }

    errors
}

pub(super) fn log_replaced(chosen: &ModuleVersionToServe, old: &HandlerVersionHashes) {
    let new = chosen.version.key();
    // Where only the manifest differs, both modules have one hash.
    let display_name = |version: &HandlerVersionHashes| {
        if new.sha256 == old.sha256 {
            version.full_name()
        } else {
            version.sha256.chars().take(SHORT_HASH_LEN).collect()
        }
    };

    let new_name = display_name(&new);
    let old_name = display_name(old);
    if new_name != old_name {
        tracing::info!(
            file = %chosen.path.display(), hash = new_name, was = old_name,
            from = chosen.source.as_str(), "another version serves"
        );
    }
}
