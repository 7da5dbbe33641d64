//! The choice of versions from which a snapshot is built.

use std::collections::BTreeSet;
use std::path::PathBuf;

use hourhand_core::names::Name;

use crate::directory::file_check::stem_of;
use crate::versions::version::LoadedHandlerVersion;
use crate::which_serves::{KindToModuleAssignment, ServingVersionSource};
use crate::{HandlerStatus, IgnoredFile, VersionPinStatus};

/// The versions that are to serve, and the files that don't.
#[derive(Debug, Clone)]
pub(crate) struct HandlersSnapshotInput {
    /// The version of each name, candidates included, in the order of `decision`.
    pub(crate) chosen: Vec<Option<ModuleVersionToServe>>,
    pub(crate) decision: KindToModuleAssignment,
    pub(crate) broken: Vec<HandlerStatus>,
    pub(crate) ignored: Vec<IgnoredFile>,
    /// The kinds of the modules that don't serve, as far as they are known.
    pub(crate) reserved_kinds: BTreeSet<Name>,
}

/// The version of one name.
#[derive(Debug, Clone)]
pub(crate) struct ModuleVersionToServe {
    pub(crate) path: PathBuf,
    pub(crate) version: LoadedHandlerVersion,
    pub(crate) source: ServingVersionSource,
    pub(crate) pin: Option<VersionPinStatus>,
    /// Whether its file is deleted, or its next version is about to serve.
    pub(crate) is_outgoing: bool,
}

impl ModuleVersionToServe {
    /// The warnings about the module itself. Unlike a handler's notes, they don't stop `deploy --strict`.
    pub(super) fn module_warnings(&self) -> Vec<String> {
        let module = &self.version.module;
        let stem = stem_of(&self.path);

        let mut warnings = Vec::new();
        for warning in module.warnings() {
            warnings.push(format!("{stem}.wasm: {warning}"));
        }
        warnings
    }
}
