//! Turns a release into the [`Contents`] that a runner loads. Checks signatures and sizes first, and then every hash.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use hourhand_store::{HandlerState, StoreError};
use hourhand_util::document::units_of_bytes;

use super::change::bytes_of;
use super::files;
use super::load::{Contents, ModuleFiles};
use super::record::{Place, Release, What};
use super::set::{File, FileHash, Module, Set, Sets};
use super::signature::{PublicKey, check_signature};
use super::upload::Upload;
use crate::schedule::SCHEDULES_FILE;
use crate::versions::candidate::candidate_stem;

/// Returns a file that the caller has already, as in a cache. It may block, and it may return
/// damaged bytes.
pub type AtHand = Arc<dyn Fn(&FileHash) -> Option<Bytes> + Send + Sync>;

/// Why a release, or a part of it, cannot be read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FetchError {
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
    Pinned(String, Box<FetchError>),
}

impl FetchError {
    /// Whether the store lacks a file that a runner may have.
    pub fn is_missing(&self) -> bool {
        match self {
            Self::Missing(_) => true,
            Self::Pinned(_, error) => error.is_missing(),
            Self::Store(_) | Self::Refused(_) => false,
        }
    }
}

/// The name of a module, a candidate or the schedules' file, and why it cannot be read. No name stands for the set of the
/// last deploy, whose modules are then unknown.
pub type LeftOut = (Option<String>, FetchError);

/// A release in memory.
#[derive(Debug, Clone)]
pub struct Fetched {
    /// The modules and schedules that it serves.
    pub contents: Contents,
    /// The parts that are missing from `contents`.
    pub left_out: Vec<LeftOut>,
    /// All its files with the indexes, for a cache.
    pub files: BTreeMap<FileHash, Bytes>,
}

/// Reads releases from the store, except for the files that are available locally.
pub struct Fetcher<'a> {
    /// The store.
    pub store: &'a dyn HandlerState,
    /// Tried first for each file.
    pub at_hand: Option<AtHand>,
    /// The setting `deploy_keys`.
    pub keys: &'a [PublicKey],
    /// The setting `deploy_bytes`.
    pub bytes_max: u64,
}

impl Fetcher<'_> {
    /// Reads all files of a release. A missing or refused set or file only affects the modules that
    /// need it.
    ///
    /// # Errors
    /// See [`FetchError`].
    pub async fn release(&self, release: &Release) -> Result<Fetched, FetchError> {
        let mut sets = Sets::new();
        let mut fetched = Files::new();
        let mut set_errors = BTreeMap::new();
        for id in release.sets() {
            match self.set(id, release).await {
                Ok((set, index)) => {
                    sets.insert(id.clone(), set);
                    fetched.insert(id.clone(), index);
                }
                Err(error @ FetchError::Store(_)) => return Err(error),
                Err(error) => {
                    set_errors.insert(id, error);
                }
            }
        }

        let needed = release.files(&sets);
        if bytes_of(&needed) > self.bytes_max {
            return Err(FetchError::Refused(format!(
                "the release has {} bytes, and deploy_bytes is {}: raise that setting",
                bytes_of(&needed),
                units_of_bytes(self.bytes_max)
            )));
        }

        for (hash, (_, file)) in needed {
            // A file that a pin or a promotion replaces may be missing.
            if !fetched.contains_key(&hash)
                && let Some(bytes) = self.file(&file).await?
            {
                fetched.insert(hash, bytes);
            }
        }

        let (contents, unreadable) = contents(release, &sets, &set_errors, &fetched);
        Ok(Fetched {
            contents,
            left_out: unreadable,
            files: fetched,
        })
    }

    /// Checks the signature of a set, and reads its index. Returns the index parsed and as bytes.
    async fn set(&self, id: &FileHash, release: &Release) -> Result<(Set, Bytes), FetchError> {
        check_signature(self.keys, id, release.signatures.get(id)).map_err(FetchError::Refused)?;

        let index = match self.own(id).await {
            Some(index) => Some(index),
            None => files::read_index(self.store, id).await?,
        };
        let index =
            index.ok_or_else(|| FetchError::Missing(format!("the index of set {}", id.short())))?;

        let refused = |error| FetchError::Refused(format!("set {}: {error}", id.short()));
        Ok((Set::parse(&index).map_err(refused)?, index))
    }

    /// Reads one version of the module `name`. The caller checks the signatures of its sets.
    ///
    /// # Errors
    /// See [`FetchError`].
    pub async fn module(&self, name: &str, module: &Module) -> Result<ModuleFiles, FetchError> {
        let mut fetched = BTreeMap::new();
        for (_, file) in module.files(name) {
            if let Some(bytes) = self.file(&file).await? {
                fetched.insert(file.hash, bytes);
            }
        }

        module_files(name, module, &fetched)
    }

    async fn file(&self, file: &File) -> Result<Option<Bytes>, StoreError> {
        match self.own(&file.hash).await {
            Some(bytes) => Ok(Some(bytes)),
            None => files::read(self.store, file).await,
        }
    }

    /// The local copy of a file, if its contents have the hash.
    async fn own(&self, hash: &FileHash) -> Option<Bytes> {
        let look_up = self.at_hand.clone()?;
        let hash = hash.clone();

        let read_verified = move || look_up(&hash).filter(|bytes| FileHash::of(bytes) == hash);
        tokio::task::spawn_blocking(read_verified)
            .await
            .ok()
            .flatten()
    }
}

impl Upload {
    /// What the set would serve by itself.
    pub fn contents(&self) -> Contents {
        let sets = Sets::from([(self.id.clone(), self.set.clone())]);
        let release = Release::of_set(&self.id);

        // No part is unreadable: an upload has all its files, and its TOML files are text.
        let (contents, _) = contents(&release, &sets, &BTreeMap::new(), &self.files);
        contents
    }
}

type Files = BTreeMap<FileHash, Bytes>;

/// Collects the modules, candidates and schedules of a release, and the errors of its unreadable
/// parts. `set_errors` covers the sets that `sets` lacks.
fn contents(
    release: &Release,
    sets: &Sets,
    set_errors: &BTreeMap<&FileHash, FetchError>,
    files: &Files,
) -> (Contents, Vec<LeftOut>) {
    let read_module = |name: &str, location: &Place| match location.module(name, sets) {
        Some(module) => module_files(name, &module, files),
        None => Err(missing_module_error(name, location, set_errors)),
    };
    let is_pending = release.number == 0;
    let deployed_set = sets.get(&release.set);

    let mut contents = Contents {
        changed_ms: release.at_ms,
        ..Contents::default()
    };
    let mut unreadable = Vec::new();
    if let Some(error) = set_errors.get(&release.set) {
        unreadable.push((None, error.clone()));
    }

    let names: BTreeSet<&String> = deployed_set
        .into_iter()
        .flat_map(|set| set.modules.keys())
        .chain(release.promoted.keys())
        .chain(release.pins.keys())
        .collect();
    for name in names {
        let location = release.place(name);
        let indexed = location
            .module(name, sets)
            .or_else(|| deployed_set?.modules.get(name).cloned());
        if let Some(module) = indexed {
            contents.kinds.extend(module.kinds);
        }

        let is_pinned = release.pins.contains_key(name);
        let is_new = is_pending && release.what == What::Deploy && !is_pinned;
        match read_module(name, &location) {
            Ok(module) => contents.modules.push(ModuleFiles { is_new, ..module }),
            Err(error) if is_pinned => {
                let error = FetchError::Pinned(name.clone(), Box::new(error));
                unreadable.push((Some(name.clone()), error));
            }
            Err(error) => unreadable.push((Some(name.clone()), error)),
        }
    }

    for (name, candidate) in &release.candidates {
        let is_new = is_pending && release.what == What::Candidate;
        match read_module(name, &candidate.place) {
            Ok(module) => contents.candidates.push(ModuleFiles { is_new, ..module }),
            Err(error) => unreadable.push((Some(candidate_stem(name)), error)),
        }
    }

    if let Some(file) = deployed_set.and_then(|set| set.schedules.as_ref()) {
        match text(SCHEDULES_FILE, file, files) {
            Ok(schedules) => contents.schedules = Some(schedules),
            Err(error) => unreadable.push((Some(SCHEDULES_FILE.to_owned()), error)),
        }
    }

    (contents, unreadable)
}

/// The error for a module that is not at its location: its set is unreadable, or lacks it.
fn missing_module_error(
    name: &str,
    location: &Place,
    set_errors: &BTreeMap<&FileHash, FetchError>,
) -> FetchError {
    match location.sets().find_map(|set| set_errors.get(set)) {
        Some(FetchError::Refused(reason)) => FetchError::Refused(format!("{name}: {reason}")),
        Some(FetchError::Missing(file)) => FetchError::Missing(format!("{name}: {file}")),
        _ => FetchError::Refused(format!(
            "{name}: the release names a set that lacks it: deploy again"
        )),
    }
}

fn module_files(name: &str, module: &Module, files: &Files) -> Result<ModuleFiles, FetchError> {
    let manifest = module
        .manifest
        .as_ref()
        .map(|file| text(&format!("{name}.toml"), file, files))
        .transpose()?;
    let bytes = bytes(&module.format.file_name(name), &module.file, files)?;

    Ok(ModuleFiles {
        name: name.to_owned(),
        format: module.format,
        bytes,
        manifest,
        is_new: false,
    })
}

fn bytes(name: &str, file: &File, files: &Files) -> Result<Bytes, FetchError> {
    match files.get(&file.hash) {
        Some(contents) if contents.len() as u64 == file.bytes => Ok(contents.clone()),
        _ => Err(FetchError::Missing(name.to_owned())),
    }
}

fn text(name: &str, file: &File, files: &Files) -> Result<String, FetchError> {
    String::from_utf8(bytes(name, file, files)?.into())
        .map_err(|_| FetchError::Refused(format!("{name}: expected UTF-8, got other bytes")))
}
