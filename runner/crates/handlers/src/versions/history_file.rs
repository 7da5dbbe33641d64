//! Persists each module's [`ModuleVersionHistory`], its [`ModulePromotionHistory`] and the manifests of
//! its versions across restarts. The files are beside the modules that `kept_versions` stores.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use hourhand_core::clock;
use hourhand_core::troubles::RunnerProblemKind;
use hourhand_sandbox::HandlerFileFormat;
use hourhand_util::{damaged_file, private_dir};

use super::candidate::candidate_stem;
use super::history::{ModuleVersionHistory, VersionHistoryEntry};
use super::kept_versions::{module_path_in, write_with_current_mtime};
use super::pins::{self, ModuleBytesAndManifest, SavedManifestText};
use super::promotions::ModulePromotionHistory;
use super::version::{HandlerVersionHashes, LoadedHandlerVersion, ManifestIdentity};
use crate::directory::file_check::stem_of;
use crate::{HandlerVersionCache, MODULE_BYTES_MAX, VERSIONS_KEPT, sha256_of};

const HISTORY_FILE: &str = "served";
const PROMOTIONS_FILE: &str = "promoted";

/// A change to write into a module's history file.
#[derive(Debug, Clone)]
pub(crate) struct HistoryFileWriteRequest {
    /// The module file.
    path: PathBuf,
    stem: String,
    change: VersionHistoryChange,
}

impl HistoryFileWriteRequest {
    pub(crate) fn new(path: &Path, change: VersionHistoryChange) -> Self {
        Self {
            path: path.to_owned(),
            stem: stem_of(path),
            change,
        }
    }
}

#[derive(Debug, Clone)]
pub(crate) enum VersionHistoryChange {
    /// A version in the handlers directory, or a promoted one, begins to serve.
    Deployed(LoadedHandlerVersion),
    Pinned(LoadedHandlerVersion),
    /// The promotions from now on, and the versions whose promotion was withdrawn.
    Promotions(Box<ModulePromotionHistory>, Vec<HandlerVersionHashes>),
    Removed,
}

impl HandlerVersionCache {
    /// Which versions of a module have served.
    ///
    /// # Errors
    /// When the directory cannot be read, or other users may write it.
    pub fn history(&self, stem: &str) -> io::Result<ModuleVersionHistory> {
        let dir = match private_dir::check(&self.dir().join(stem)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Ok(ModuleVersionHistory::default());
            }
            checked => checked?,
        };

        match fs::read(dir.join(HISTORY_FILE)) {
            // Version 0.5 leaves this for a module that has never served.
            Ok(bytes) if bytes.is_empty() && self.list(stem)?.len() <= 1 => {
                Ok(ModuleVersionHistory::default())
            }
            Ok(bytes) => Ok(ModuleVersionHistory::parse(&String::from_utf8_lossy(
                &bytes,
            ))),
            Err(error) if error.kind() == io::ErrorKind::NotFound => self.infer_history(stem),
            Err(error) => Err(error),
        }
    }

    /// Derives a history from the kept modules, for the cache of an older Hourhand that wrote none.
    fn infer_history(&self, stem: &str) -> io::Result<ModuleVersionHistory> {
        let newest_first = self.list(stem)?.into_iter().take(VERSIONS_KEPT);
        let served = newest_first.rev().map(|module| VersionHistoryEntry {
            version: HandlerVersionHashes {
                sha256: module.sha256,
                manifest: ManifestIdentity::Directory,
            },
            since_ms: module.since_ms,
            rolled_back: false,
        });

        Ok(ModuleVersionHistory::from_versions(served.collect()))
    }

    /// The history of a module, in which all rolled-back versions are marked.
    ///
    /// # Errors
    /// As for [`history`](Self::history).
    pub(crate) fn history_with_rollbacks(&self, stem: &str) -> io::Result<ModuleVersionHistory> {
        let mut history = self.history(stem)?;
        history.apply_rollbacks(&self.rolled_back(stem).unwrap_or_default());
        Ok(history)
    }

    /// The promotions of a module that this machine has followed. None if they can't be read: the store has them too.
    pub(crate) fn promotions(&self, stem: &str) -> ModulePromotionHistory {
        let Ok(dir) = private_dir::check(&self.dir().join(stem)) else {
            return ModulePromotionHistory::default();
        };
        let path = dir.join(PROMOTIONS_FILE);

        // A command leaves a damaged file for the runner to report.
        let promotions = if self.is_writable() {
            let loss = "the runner takes the promoted version from the store: check it with `hourhand handler list`";
            damaged_file::read_json_or_discard(&path, loss)
        } else {
            fs::read(path)
                .ok()
                .and_then(|bytes| serde_json::from_slice(&bytes).ok())
        };
        promotions.unwrap_or_default()
    }

    /// A kept module of a name or of its candidate.
    pub(crate) fn read_stable_or_candidate(&self, stem: &str, sha256: &str) -> Option<Vec<u8>> {
        [stem, &candidate_stem(stem)]
            .into_iter()
            .find_map(|stem| self.read_module(stem, sha256).ok()?)
    }

    /// Creates the history file of a module if it is missing. Without the file, every kept version would count as having served.
    pub(crate) fn ensure_history_file(&self, stem: &str, dir: &Path) -> io::Result<()> {
        let path = dir.join(HISTORY_FILE);
        if path.exists() {
            Ok(())
        } else {
            write_with_current_mtime(&path, self.history(stem)?.to_text().as_bytes())
        }
    }

    /// A version with its manifest, if both are there and undamaged.
    ///
    /// # Errors
    /// When they cannot be read.
    pub fn read_version(
        &self,
        stem: &str,
        version: &HandlerVersionHashes,
    ) -> io::Result<Option<ModuleBytesAndManifest>> {
        let Some(bytes) = self.read_module(stem, &version.sha256)? else {
            return Ok(None);
        };
        let manifest = match &version.manifest {
            ManifestIdentity::None => SavedManifestText::None,
            ManifestIdentity::Directory => SavedManifestText::Unknown,
            ManifestIdentity::Hash(hash) => {
                match fs::read_to_string(manifest_path_in(&self.dir().join(stem), hash)) {
                    Ok(text) if sha256_of(text.as_bytes()) == *hash => {
                        SavedManifestText::Text(text)
                    }
                    Ok(_) => return Ok(None),
                    Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
                    Err(error) => return Err(error),
                }
            }
        };

        Ok(Some(ModuleBytesAndManifest { bytes, manifest }))
    }

    /// The version of a module that served last.
    pub(crate) fn read_last_served(
        &self,
        stem: &str,
    ) -> Result<Option<ModuleBytesAndManifest>, String> {
        let dir = self.dir().join(stem);
        let unreadable = |error| format!("{} cannot be read: {error}", dir.display());

        let history = self.history_with_rollbacks(stem).map_err(unreadable)?;
        let last = history.newest_unless_removed();
        let kept = match last {
            Some(last) => self.read_version(stem, &last.version).map_err(unreadable)?,
            None => None,
        };

        let has_served = last.is_some() || history.is_damaged();
        if has_served && kept.is_none() && self.is_writable() {
            let loss = "the version that served last is lost: first install a module that loads";
            damaged_file::report(&dir, loss);
        }
        Ok(kept)
    }

    /// The version that a rollback keeps in service, even if its module was removed since. `None` without a rollback.
    pub(crate) fn last_before_rollback(&self, stem: &str) -> Option<ModuleBytesAndManifest> {
        let history = self.history_during_rollback(stem)?;
        self.read_version(stem, &history.newest()?.version).ok()?
    }

    /// The manifest with which a module has served. `None` without a rollback.
    pub(crate) fn manifest_before_rollback(
        &self,
        stem: &str,
        sha256: &str,
    ) -> Option<SavedManifestText> {
        let history = self.history_during_rollback(stem)?;
        let mut served = history.served().iter();
        let good = served.rfind(|it| !it.rolled_back && it.version.sha256 == sha256)?;
        Some(self.read_version(stem, &good.version).ok()??.manifest)
    }

    /// The history of a module; `None` unless it has rolled-back versions.
    fn history_during_rollback(&self, stem: &str) -> Option<ModuleVersionHistory> {
        if self.rolled_back(stem).ok()?.is_empty() {
            return None;
        }

        self.history_with_rollbacks(stem).ok()
    }

    /// Writes a change into the history, for the next runner and for `handler rollback`. Failures are logged.
    pub(crate) fn update_history(&self, update: &HistoryFileWriteRequest) {
        if !self.is_writable() {
            return;
        }

        let written = self.try_update_history(update);
        RunnerProblemKind::CacheDir.set("the history of versions", written.as_ref().err());
        if let Err(error) = written {
            tracing::warn!(
                dir = %self.dir().display(), file = %update.path.display(), %error,
                "cannot write the history: after a restart, the runner may not know which version served"
            );
        }
    }

    fn try_update_history(&self, update: &HistoryFileWriteRequest) -> io::Result<()> {
        let HistoryFileWriteRequest { path, stem, change } = update;
        let dir = private_dir::create(&self.dir().join(stem))?;
        // Another runner may use the same directories.
        let lock = File::open(&dir)?;
        lock.lock()?;

        let before = self.history(stem)?;
        let mut history = before.clone();
        let since_ms = clock::wall_ms();
        match change {
            VersionHistoryChange::Deployed(version) => {
                history.record_deploy(store_version_files(&dir, path, version)?, since_ms)
            }
            VersionHistoryChange::Pinned(version) => {
                history.record_pin(store_version_files(&dir, path, version)?, since_ms)
            }
            VersionHistoryChange::Promotions(promotions, withdrawn) => {
                self.write_promotions(&dir, stem, promotions)?;
                for version in withdrawn {
                    history.record_withdrawal(version);
                }
            }
            VersionHistoryChange::Removed => history.record_removal(),
        }

        if before.is_damaged() {
            let loss = "the order of earlier versions is lost, so a rollback needs --to";
            damaged_file::report(&dir.join(HISTORY_FILE), loss);
        } else if history == before {
            return Ok(());
        }
        write_with_current_mtime(&dir.join(HISTORY_FILE), history.to_text().as_bytes())?;
        remove_unused_manifests(&dir, &history)
    }

    /// Writes the promotions file, or deletes it if there are none. Also keeps the promoted module.
    fn write_promotions(
        &self,
        dir: &Path,
        stem: &str,
        promotions: &ModulePromotionHistory,
    ) -> io::Result<()> {
        if *promotions == ModulePromotionHistory::default() {
            return pins::remove_if_exists(&dir.join(PROMOTIONS_FILE)).map(drop);
        }

        self.ensure_history_file(stem, dir)?;
        if let Some(promoted) = promotions.stable()
            && !module_path_in(dir, &promoted.sha256).exists()
            && let Some(bytes) = self.read_stable_or_candidate(stem, &promoted.sha256)
        {
            write_with_current_mtime(&module_path_in(dir, &promoted.sha256), &bytes)?;
        }

        write_with_current_mtime(&dir.join(PROMOTIONS_FILE), &serde_json::to_vec(promotions)?)
    }

    /// Records which modules were removed while no runner watched the directory.
    pub(crate) fn record_removed_modules(&self, is_in_directory: impl Fn(&str) -> bool) {
        for stem in self.stems().unwrap_or_default() {
            if is_in_directory(&stem) {
                continue;
            }

            let was_serving = self
                .history(&stem)
                .is_ok_and(|history| history.newest_unless_removed().is_some());
            if was_serving {
                self.update_history(&HistoryFileWriteRequest {
                    path: PathBuf::from(&stem),
                    stem,
                    change: VersionHistoryChange::Removed,
                });
            }
        }
    }
}

/// Whether the kept version of a name that served last is a webhook.
pub(crate) fn was_webhook(versions: Option<&HandlerVersionCache>, stem: &str) -> bool {
    let last = versions.and_then(|versions| versions.read_last_served(stem).ok()?);
    last.is_some_and(|last| {
        HandlerFileFormat::from_contents(&last.bytes) == HandlerFileFormat::Webhook
    })
}

/// The hash of the module that served last, read from the history file in `dir`.
pub(crate) fn last_served_in(dir: &Path) -> Option<String> {
    let history = ModuleVersionHistory::parse(&fs::read_to_string(dir.join(HISTORY_FILE)).ok()?);
    history.newest().map(|newest| newest.version.sha256.clone())
}

fn manifest_path_in(dir: &Path, hash: &str) -> PathBuf {
    dir.join(format!("{hash}.toml"))
}

/// Deletes the manifests in `dir` that no version of the history uses.
fn remove_unused_manifests(dir: &Path, history: &ModuleVersionHistory) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.extension().is_none_or(|extension| extension != "toml") {
            continue;
        }

        let hash = path
            .file_stem()
            .and_then(|stem| stem.to_str())
            .unwrap_or_default();
        let is_used = history
            .served()
            .iter()
            .any(|served| served.version.manifest.hash() == Some(hash));
        if !is_used {
            fs::remove_file(path)?;
        }
    }

    Ok(())
}

/// Stores the manifest of a version, and its module too if that is missing from `dir`. `path` is the module file.
fn store_version_files(
    dir: &Path,
    path: &Path,
    version: &LoadedHandlerVersion,
) -> io::Result<HandlerVersionHashes> {
    let key = version.key();
    if let (ManifestIdentity::Hash(hash), Some(parsed)) = (&key.manifest, &version.manifest) {
        write_with_current_mtime(&manifest_path_in(dir, hash), parsed.text.as_bytes())?;
    }

    let module = module_path_in(dir, &key.sha256);
    if !module.exists()
        && let Ok(found) = pins::find_version(path, &key.sha256, None, MODULE_BYTES_MAX)
    {
        write_with_current_mtime(&module, &found.bytes)?;
    }

    Ok(key)
}
