//! Turns a release into the [`ReleaseContents`] that a runner loads. Checks signatures and sizes first, and then every hash.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use hourhand_store::{HandlerStateStore, StoreError};
use hourhand_util::document::format_size_bytes;

use super::change::total_bytes;
use super::files;
use super::load::{ReleaseContents, ReleaseModuleFiles};
use super::record::{ModuleSourceSetIds, Release, ReleaseAction};
use super::set::{FileHash, FileHashAndSize, HandlerSetIndex, HandlerSetsById, ModuleIndexEntry};
use super::signature::{DeployPublicKey, check_signature};
use super::upload::HandlerSetUpload;
use crate::schedule::SCHEDULES_FILE;
use crate::versions::candidate::candidate_stem;

/// Returns a file that the caller has already, as in a cache. It may block, and it may return
/// damaged bytes.
pub type LocalFileLookup = Arc<dyn Fn(&FileHash) -> Option<Bytes> + Send + Sync>;

/// Why a release, or a part of it, cannot be read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReleaseFetchError {
    /// The store did not answer.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The file with this name is missing or damaged. It may come back.
    #[error("{0} is missing or damaged in the store: deploy its directory again")]
    Missing(String),
    /// It has no valid signature, is too large, or has an invalid index.
    #[error("{0}")]
    Refused(String),
    /// The pinned version of the module with this name has this error.
    #[error(
        "{1}. That version is pinned: `hourhand handler unpin {0}` lets the deployed one serve"
    )]
    Pinned(String, Box<ReleaseFetchError>),
}

impl ReleaseFetchError {
    /// Whether the store lacks a file that a runner may have.
    pub fn is_missing(&self) -> bool {
        match self {
            Self::Missing(_) => true,
            Self::Pinned(_, error) => error.is_missing(),
            Self::Store(_) | Self::Refused(_) => false,
        }
    }
}

/// A part of a release that cannot be read.
#[derive(Debug, Clone)]
pub struct UnreadableReleasePart {
    /// The name of a module, a candidate or the schedules' file. `None` stands for the set of the
    /// last deploy, whose modules are then unknown.
    pub name: Option<String>,
    pub error: ReleaseFetchError,
}

/// A release in memory.
#[derive(Debug, Clone)]
pub struct FetchedRelease {
    /// The modules and schedules that it serves.
    pub contents: ReleaseContents,
    /// The parts that are missing from `contents`.
    pub unreadable: Vec<UnreadableReleasePart>,
    /// All its files with the indexes, for a cache.
    pub files: BTreeMap<FileHash, Bytes>,
}

/// Reads releases from the store, except for the files that are available locally.
pub struct ReleaseFetcher<'a> {
    /// The store.
    pub store: &'a dyn HandlerStateStore,
    /// Tried first for each file.
    pub local_files: Option<LocalFileLookup>,
    /// The setting `deploy_keys`.
    pub keys: &'a [DeployPublicKey],
    /// The setting `deploy_bytes`.
    pub bytes_max: u64,
}

impl ReleaseFetcher<'_> {
    /// Reads all files of a release. A missing or refused set or file only affects the modules that
    /// need it.
    ///
    /// # Errors
    /// See [`ReleaseFetchError`].
    pub async fn fetch_release(
        &self,
        release: &Release,
    ) -> Result<FetchedRelease, ReleaseFetchError> {
        let mut sets = HandlerSetsById::new();
        let mut fetched = FileContentsByHash::new();
        let mut set_errors = BTreeMap::new();
        for id in release.sets() {
            match self.fetch_set(id, release).await {
                Ok((set, index)) => {
                    sets.insert(id.clone(), set);
                    fetched.insert(id.clone(), index);
                }
                Err(error @ ReleaseFetchError::Store(_)) => return Err(error),
                Err(error) => {
                    set_errors.insert(id, error);
                }
            }
        }

        let needed = release.files(&sets);
        if total_bytes(&needed) > self.bytes_max {
            return Err(ReleaseFetchError::Refused(format!(
                "the release has {} bytes, and deploy_bytes is {}: raise that setting",
                total_bytes(&needed),
                format_size_bytes(self.bytes_max)
            )));
        }

        for (hash, (_, file)) in needed {
            // A file that a pin or a promotion replaces may be missing.
            if !fetched.contains_key(&hash)
                && let Some(bytes) = self.fetch_file(&file).await?
            {
                fetched.insert(hash, bytes);
            }
        }

        let (contents, unreadable) = assemble_contents(release, &sets, &set_errors, &fetched);
        Ok(FetchedRelease {
            contents,
            unreadable,
            files: fetched,
        })
    }

    /// Checks the signature of a set, and reads its index. Returns the index parsed and as bytes.
    async fn fetch_set(
        &self,
        id: &FileHash,
        release: &Release,
    ) -> Result<(HandlerSetIndex, Bytes), ReleaseFetchError> {
        check_signature(self.keys, id, release.signatures.get(id))
            .map_err(|error| ReleaseFetchError::Refused(error.to_string()))?;

        let index = match self.read_local(id).await {
            Some(index) => Some(index),
            None => files::read_index(self.store, id).await?,
        };
        let index = index.ok_or_else(|| {
            ReleaseFetchError::Missing(format!("the index of set {}", id.short()))
        })?;

        let refused = |error| ReleaseFetchError::Refused(format!("set {}: {error}", id.short()));
        Ok((HandlerSetIndex::parse(&index).map_err(refused)?, index))
    }

    /// Reads one version of the module `name`. The caller checks the signatures of its sets.
    ///
    /// # Errors
    /// See [`ReleaseFetchError`].
    pub async fn fetch_module(
        &self,
        name: &str,
        module: &ModuleIndexEntry,
    ) -> Result<ReleaseModuleFiles, ReleaseFetchError> {
        let mut fetched = BTreeMap::new();
        for (_, file) in module.files(name) {
            if let Some(bytes) = self.fetch_file(&file).await? {
                fetched.insert(file.hash, bytes);
            }
        }

        module_files(name, module, &fetched)
    }

    async fn fetch_file(&self, file: &FileHashAndSize) -> Result<Option<Bytes>, StoreError> {
        match self.read_local(&file.hash).await {
            Some(bytes) => Ok(Some(bytes)),
            None => files::read(self.store, file).await,
        }
    }

    /// The local copy of a file, if its contents have the hash.
    async fn read_local(&self, hash: &FileHash) -> Option<Bytes> {
        let look_up = self.local_files.clone()?;
        let hash = hash.clone();

        let read_verified =
            move || look_up(&hash).filter(|bytes| FileHash::from_contents(bytes) == hash);
        tokio::task::spawn_blocking(read_verified)
            .await
            .ok()
            .flatten()
    }
}

impl HandlerSetUpload {
    /// What the set would serve by itself.
    pub fn contents(&self) -> ReleaseContents {
        let sets = HandlerSetsById::from([(self.id.clone(), self.set.clone())]);
        let release = Release::from_set(&self.id);

        // No part is unreadable: an upload has all its files, and its TOML files are text.
        let (contents, _) = assemble_contents(&release, &sets, &BTreeMap::new(), &self.files);
        contents
    }
}

type FileContentsByHash = BTreeMap<FileHash, Bytes>;

/// Collects the modules, candidates and schedules of a release, and the errors of its unreadable
/// parts. `set_errors` covers the sets that `sets` lacks.
fn assemble_contents(
    release: &Release,
    sets: &HandlerSetsById,
    set_errors: &BTreeMap<&FileHash, ReleaseFetchError>,
    files: &FileContentsByHash,
) -> (ReleaseContents, Vec<UnreadableReleasePart>) {
    let read_module = |name: &str, location: &ModuleSourceSetIds| match location.module(name, sets)
    {
        Some(module) => module_files(name, &module, files),
        None => Err(missing_module_error(name, location, set_errors)),
    };
    let is_pending = release.number == 0;
    let deployed_set = sets.get(&release.set);

    let mut contents = ReleaseContents {
        changed_ms: release.at_ms,
        ..ReleaseContents::default()
    };
    let mut unreadable = Vec::new();
    if let Some(error) = set_errors.get(&release.set) {
        unreadable.push(UnreadableReleasePart {
            name: None,
            error: error.clone(),
        });
    }

    let names: BTreeSet<&String> = deployed_set
        .into_iter()
        .flat_map(|set| set.modules.keys())
        .chain(release.promoted.keys())
        .chain(release.pins.keys())
        .collect();
    for name in names {
        let location = release.module_location(name);
        let indexed = location
            .module(name, sets)
            .or_else(|| deployed_set?.modules.get(name).cloned());
        if let Some(module) = indexed {
            contents.kinds.extend(module.kinds);
        }

        let is_pinned = release.pins.contains_key(name);
        let is_new = is_pending && release.what == ReleaseAction::Deploy && !is_pinned;
        match read_module(name, &location) {
            Ok(module) => contents
                .modules
                .push(ReleaseModuleFiles { is_new, ..module }),
            Err(error) if is_pinned => {
                let error = ReleaseFetchError::Pinned(name.clone(), Box::new(error));
                unreadable.push(UnreadableReleasePart {
                    name: Some(name.clone()),
                    error,
                });
            }
            Err(error) => unreadable.push(UnreadableReleasePart {
                name: Some(name.clone()),
                error,
            }),
        }
    }

    for (name, candidate) in &release.candidates {
        let is_new = is_pending && release.what == ReleaseAction::Candidate;
        match read_module(name, &candidate.place) {
            Ok(module) => contents
                .candidates
                .push(ReleaseModuleFiles { is_new, ..module }),
            Err(error) => unreadable.push(UnreadableReleasePart {
                name: Some(candidate_stem(name)),
                error,
            }),
        }
    }

    if let Some(file) = deployed_set.and_then(|set| set.schedules.as_ref()) {
        match file_text(SCHEDULES_FILE, file, files) {
            Ok(schedules) => contents.schedules = Some(schedules),
            Err(error) => unreadable.push(UnreadableReleasePart {
                name: Some(SCHEDULES_FILE.to_owned()),
                error,
            }),
        }
    }

    (contents, unreadable)
}

/// The error for a module that is not at its location: its set is unreadable, or lacks it.
fn missing_module_error(
    name: &str,
    location: &ModuleSourceSetIds,
    set_errors: &BTreeMap<&FileHash, ReleaseFetchError>,
) -> ReleaseFetchError {
    match location.sets().find_map(|set| set_errors.get(set)) {
        Some(ReleaseFetchError::Refused(reason)) => {
            ReleaseFetchError::Refused(format!("{name}: {reason}"))
        }
        Some(ReleaseFetchError::Missing(file)) => {
            ReleaseFetchError::Missing(format!("{name}: {file}"))
        }
        _ => ReleaseFetchError::Refused(format!(
            "{name}: the release names a set that lacks it: deploy again"
        )),
    }
}

fn module_files(
    name: &str,
    module: &ModuleIndexEntry,
    files: &FileContentsByHash,
) -> Result<ReleaseModuleFiles, ReleaseFetchError> {
    let manifest = module
        .manifest
        .as_ref()
        .map(|file| file_text(&format!("{name}.toml"), file, files))
        .transpose()?;
    let bytes = file_bytes(&module.format.file_name(name), &module.file, files)?;

    Ok(ReleaseModuleFiles {
        name: name.to_owned(),
        format: module.format,
        bytes,
        manifest,
        is_new: false,
    })
}

fn file_bytes(
    name: &str,
    file: &FileHashAndSize,
    files: &FileContentsByHash,
) -> Result<Bytes, ReleaseFetchError> {
    match files.get(&file.hash) {
        Some(contents) if contents.len() as u64 == file.bytes => Ok(contents.clone()),
        _ => Err(ReleaseFetchError::Missing(name.to_owned())),
    }
}

fn file_text(
    name: &str,
    file: &FileHashAndSize,
    files: &FileContentsByHash,
) -> Result<String, ReleaseFetchError> {
    String::from_utf8(file_bytes(name, file, files)?.into())
        .map_err(|_| ReleaseFetchError::Refused(format!("{name}: expected UTF-8, got other bytes")))
}
