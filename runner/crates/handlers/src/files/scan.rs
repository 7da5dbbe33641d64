//! One scan of the handlers directory. It reads names, the metadata of modules and manifests, pins, rollbacks, and manifests
//! without a module, which may be webhooks. It reads no other contents, and looks at no other files.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use hourhand_core::clock::monotonic;
use hourhand_core::troubles::RunnerProblemKind;
use parking_lot::Mutex;

use super::module_path::{self, WasWebhookPredicate};
use super::path_state::PathState;
use super::strays::{self, StrayFileTracker};
use super::writers::FileWriteTracker;
use crate::directory::file_check;
use crate::versions::candidate::manifest_path_of;
use crate::versions::pins::{self, VersionPin};
use crate::versions::rolled_back::{DAMAGE_EFFECT, RolledBackVersions};
use crate::versions::version::HandlerVersionHashes;
use crate::{HandlerRegistryConfig, IgnoredFile, PAIRING_TIMEOUT};

/// One entry of the directory, as a scan saw it.
#[derive(Debug, Clone)]
pub(crate) struct ScannedFilesOfOneModule {
    /// The path of the module file, links not resolved.
    pub(crate) path: PathBuf,
    /// The name without the extension.
    pub(crate) stem: String,
    /// The module file; missing where there is only a pin.
    pub(crate) module: PathState,
    /// Another module file of this name, in the other format.
    pub(crate) other_format: Option<PathBuf>,
    /// The manifest file.
    pub(crate) manifest: PathState,
    pub(crate) pin: Option<VersionPin>,
    /// The versions in the history. Empty without a pin.
    pub(crate) served_before_pin: Vec<HandlerVersionHashes>,
    /// `None` if no versions are kept, or they can't be read.
    pub(crate) rolled_back: Option<RolledBackVersions>,
}

/// Scans the handlers directory, and tracks unfinished writes and stray files between scans.
#[derive(Debug, Default)]
pub(crate) struct HandlersDirScanner {
    pub(crate) writers: Arc<FileWriteTracker>,
    pub(crate) strays: Mutex<StrayFileTracker>,
    has_scanned: AtomicBool,
}

impl HandlersDirScanner {
    /// Lists all entries of the directory that have a module file or a pin.
    pub(crate) fn scan(
        &self,
        config: &HandlerRegistryConfig,
        was_webhook: WasWebhookPredicate<'_>,
    ) -> io::Result<Vec<ScannedFilesOfOneModule>> {
        let (mut entries, strays) = list_directory(config, was_webhook)?;
        let is_first_scan = !self.has_scanned.swap(true, Ordering::Relaxed);

        let grace = if is_first_scan {
            Duration::ZERO
        } else {
            PAIRING_TIMEOUT
        };
        self.strays.lock().apply_scan(strays, grace, monotonic());

        for entry in &mut entries {
            let manifest = manifest_path_of(&entry.path);
            self.writers
                .mark_if_being_written(&entry.path, &mut entry.module, is_first_scan);
            self.writers
                .mark_if_being_written(&manifest, &mut entry.manifest, is_first_scan);
        }

        let damaged = entries
            .iter()
            .find_map(|entry| entry.rolled_back.as_ref()?.damaged_file());
        let error = damaged.map(|path| format!("{DAMAGE_EFFECT} ({})", path.display()));
        RunnerProblemKind::DamagedFile.set("a list of rollbacks", error);

        Ok(entries)
    }
}

/// Groups the directory's files by handler name. Also returns the files that belong to no handler.
fn list_directory(
    config: &HandlerRegistryConfig,
    was_webhook: WasWebhookPredicate<'_>,
) -> io::Result<(Vec<ScannedFilesOfOneModule>, Vec<IgnoredFile>)> {
    let dir = &config.dir;
    let mut files = BTreeMap::new();
    let mut pins = BTreeMap::new();
    let mut strays = Vec::new();

    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let name = entry.file_name();
        let name = name.to_string_lossy();

        if let Some(stem) = pins::stem(&name) {
            if let Some(pin) = pins::read(dir, stem) {
                pins.insert(stem.to_owned(), pin);
            }
            files.insert(stem.to_owned(), entry.path());
        } else if let Some(stem) = file_check::stem(&name) {
            files.insert(stem.to_owned(), entry.path());
        } else if file_check::stem(&name.to_ascii_lowercase()).is_some() {
            strays.push(strays::upper_case_extension(&entry.path()));
        }
    }

    let mut entries = Vec::new();
    for (stem, file) in files {
        let pin = pins.remove(&stem);
        let mut modules = module_path::existing_files(&file, was_webhook);
        let (module, path) = match modules.next() {
            Some(first) => first,
            None if pin.is_some() => (
                PathState::Missing,
                module_path::resolve_from_files(dir, &stem),
            ),
            None => {
                strays.extend(strays::unpaired_manifest(&file));
                continue;
            }
        };

        let versions = config.versions.as_ref();
        let history = match versions {
            Some(versions) if pin.is_some() => versions.history(&stem).ok(),
            _ => None,
        };
        let served = history.iter().flat_map(|history| history.served());
        let served_before_pin = served.map(|entry| entry.version.clone()).collect();

        entries.push(ScannedFilesOfOneModule {
            served_before_pin,
            other_format: modules.next().map(|(_, path)| path),
            manifest: PathState::at(&manifest_path_of(&path)),
            rolled_back: versions.and_then(|kept| kept.rolled_back(&stem).ok()),
            stem,
            path,
            module,
            pin,
        });
    }

    Ok((entries, strays))
}
