//! Sorts the files that don't serve into the three lists of a heartbeat. No IO.

use std::path::Path;

use hourhand_core::names::Name;
use hourhand_core::outcome::capped;
use hourhand_fleet::report::{IgnoredHandlerFile, RejectedHandlerFile};
use hourhand_handlers::versions::candidate::stable_stem;
use hourhand_handlers::which_serves::ServingVersionSource;
use hourhand_handlers::{HandlerFileStatus, HandlerStatus, HandlersSnapshot};
use hourhand_store::BrokenModule;

/// The maximum length of each list: all runners read the lists once a second.
pub(crate) const FILES_MAX: usize = 10;
/// Longest error of a file in a heartbeat, in bytes.
const ERROR_BYTES_MAX: usize = 200;

#[derive(Default)]
pub(super) struct HandlerFileProblems {
    /// Modules that don't load, and whose kinds nothing else serves.
    pub(super) broken: Vec<BrokenModule>,
    /// Files that don't load, while an earlier version of their module serves in their place.
    pub(super) refused: Vec<RejectedHandlerFile>,
    /// All other files without effect.
    pub(super) ignored: Vec<IgnoredHandlerFile>,
}

impl HandlerFileProblems {
    /// `is_wanted` returns whether the runner's settings let it serve a kind.
    pub(super) fn from_snapshot(
        snapshot: &HandlersSnapshot,
        is_wanted: impl Fn(&Name) -> bool,
    ) -> Self {
        let mut problems = Self::default();

        for file in &snapshot.files {
            if file.status == HandlerFileStatus::Broken {
                problems.add_broken(file, snapshot, &is_wanted);
            }
        }
        for ignored in &snapshot.ignored {
            problems.ignored.push(IgnoredHandlerFile {
                file: file_name(&ignored.file),
                reason: capped(ignored.reason.clone(), ERROR_BYTES_MAX),
            });
        }

        problems.broken.truncate(FILES_MAX);
        problems.refused.truncate(FILES_MAX);
        problems.ignored.truncate(FILES_MAX);
        problems
    }

    /// Adds a file that doesn't load to the list that matches its effect on the served kinds.
    fn add_broken(
        &mut self,
        status: &HandlerStatus,
        snapshot: &HandlersSnapshot,
        is_wanted: impl Fn(&Name) -> bool,
    ) {
        // Another module may take one of its kinds by design.
        let serves_other_kinds = snapshot
            .handlers()
            .any(|(_, handler)| handler.file == status.file);
        if status.has_lost_kind && serves_other_kinds {
            return;
        }

        let file = file_name(&status.file);
        let error = capped(status.error.clone().unwrap_or_default(), ERROR_BYTES_MAX);

        let kinds = snapshot.kinds.iter();
        let module_kinds: Vec<_> = kinds
            .filter(|(_, versions)| versions.stable.name == status.kind)
            .collect();
        let is_served = snapshot
            .kinds
            .keys()
            .any(|kind| kind.as_str() == status.kind);
        if module_kinds.is_empty() && !is_served {
            let kind = status.kind.clone();
            return self.broken.push(BrokenModule { kind, error });
        }

        // Behind a pin, the file wouldn't serve even if it loaded.
        let kinds: Vec<Name> = module_kinds
            .into_iter()
            .filter(|(kind, versions)| {
                is_wanted(kind) && versions.source != ServingVersionSource::Pin
            })
            .map(|(kind, _)| kind.clone())
            .collect();
        if kinds.is_empty() || status.has_lost_kind || is_candidate(&status.file) {
            self.ignored.push(IgnoredHandlerFile {
                file,
                reason: error,
            });
        } else {
            self.refused
                .push(RejectedHandlerFile { file, kinds, error });
        }
    }
}

pub(crate) fn file_name(file: &Path) -> String {
    let name = file.file_name().unwrap_or_default();
    name.to_string_lossy().into_owned()
}

fn is_candidate(file: &Path) -> bool {
    let stem = file.file_stem().unwrap_or_default();
    stable_stem(&stem.to_string_lossy()).is_some()
}
