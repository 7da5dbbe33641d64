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

/// Gives a file that the caller has already, as in a cache. It may block, and it may give damaged bytes.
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
    /// The same about the version that the module with this name is pinned to.
    #[error(
        "{1}. That version is pinned: `hourhand handler unpin {0}` lets the deployed one serve"
    )]
    Pinned(String, Box<FetchError>),
}

impl FetchError {
    /// Whether the store lacks a file that a runner may have.
    pub fn is_missing(&self) -> bool {
        matches!(self, Self::Missing(_))
            || matches!(self, Self::Pinned(_, error) if error.is_missing())
    }
}

/// The name of a module, a candidate or the schedules' file, and why it cannot be read. No name stands for the set of the
/// last deploy, whose modules are then unknown.
pub type LeftOut = (Option<String>, FetchError);

/// A release in memory.
#[derive(Debug, Clone)]
pub struct Fetched {
    /// What it serves.
    pub contents: Contents,
    /// What is left out of `contents`.
    pub left_out: Vec<LeftOut>,
    /// All its files with the indexes, for a cache.
    pub files: BTreeMap<FileHash, Bytes>,
}

/// Reads releases. It makes no call of the store for a file that is at hand.
pub struct Fetcher<'a> {
    /// The store.
    pub store: &'a dyn HandlerState,
    /// Asked first for each file.
    pub at_hand: Option<AtHand>,
    /// The setting `deploy_keys`.
    pub keys: &'a [PublicKey],
    /// The setting `deploy_bytes`.
    pub bytes_max: u64,
}

impl Fetcher<'_> {
    /// Reads all files of a release. A set or a file that is missing or refused costs only what needs it.
    ///
    /// # Errors
    /// See [`FetchError`].
    pub async fn release(&self, release: &Release) -> Result<Fetched, FetchError> {
        let (mut sets, mut all, mut unread) = (Sets::new(), BTreeMap::new(), BTreeMap::new());
        for id in release.sets() {
            match self.set(id, release).await {
                Ok((set, index)) => {
                    _ = (sets.insert(id.clone(), set), all.insert(id.clone(), index))
                }
                Err(error @ FetchError::Store(_)) => return Err(error),
                Err(error) => _ = unread.insert(id, error),
            }
        }
        let named = release.files(&sets);
        if bytes_of(&named) > self.bytes_max {
            return Err(FetchError::Refused(format!(
                "the release has {} bytes, and deploy_bytes is {}: raise that setting",
                bytes_of(&named),
                units_of_bytes(self.bytes_max)
            )));
        }
        for (hash, (_, file)) in named {
            // A file that a pin or a promotion replaces may be missing.
            if !all.contains_key(&hash) {
                all.extend(self.file(&file).await?.map(|bytes| (hash, bytes)));
            }
        }
        let (contents, left_out) = contents(release, &sets, &unread, &all);
        Ok(Fetched {
            contents,
            left_out,
            files: all,
        })
    }

    /// A set of a release, with its index.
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
        let mut all = BTreeMap::new();
        for (_, file) in module.files(name) {
            all.extend(self.file(&file).await?.map(|bytes| (file.hash, bytes)));
        }
        module_files(name, module, &all)
    }

    async fn file(&self, file: &File) -> Result<Option<Bytes>, StoreError> {
        match self.own(&file.hash).await {
            Some(bytes) => Ok(Some(bytes)),
            None => files::read(self.store, file).await,
        }
    }

    async fn own(&self, hash: &FileHash) -> Option<Bytes> {
        let (at_hand, hash) = (self.at_hand.clone()?, hash.clone());
        let checked = move || at_hand(&hash).filter(|bytes| FileHash::of(bytes) == hash);
        tokio::task::spawn_blocking(checked).await.ok().flatten()
    }
}

impl Upload {
    /// What the set would serve by itself.
    pub fn contents(&self) -> Contents {
        let sets = Sets::from([(self.id.clone(), self.set.clone())]);
        // Nothing is left out: an upload has all its files, and its TOML files are text.
        contents(
            &Release::of_set(&self.id),
            &sets,
            &BTreeMap::new(),
            &self.files,
        )
        .0
    }
}

type Files = BTreeMap<FileHash, Bytes>;

/// What a release serves with these sets and files, and why the rest is left out. `unread` has the other sets.
fn contents(
    release: &Release,
    sets: &Sets,
    unread: &BTreeMap<&FileHash, FetchError>,
    all: &Files,
) -> (Contents, Vec<LeftOut>) {
    let read = |name: &str, place: &Place| {
        let why = || match place.sets().find_map(|set| unread.get(set)) {
            Some(FetchError::Refused(why)) => FetchError::Refused(format!("{name}: {why}")),
            Some(FetchError::Missing(what)) => FetchError::Missing(format!("{name}: {what}")),
            _ => FetchError::Refused(format!(
                "{name}: the release names a set that lacks it: deploy again"
            )),
        };
        module_files(name, &place.module(name, sets).ok_or_else(why)?, all)
    };
    let mut contents = Contents {
        changed_ms: release.at_ms,
        ..Contents::default()
    };
    let own = sets.get(&release.set);
    let is_pending = |what| release.number == 0 && release.what == what;
    let mut left_out = Vec::from_iter(unread.get(&release.set).map(|error| (None, error.clone())));
    let names = own.into_iter().flat_map(|set| set.modules.keys());
    for name in BTreeSet::from_iter(
        names
            .chain(release.promoted.keys())
            .chain(release.pins.keys()),
    ) {
        let listed = release
            .place(name)
            .module(name, sets)
            .or_else(|| own?.modules.get(name).cloned());
        contents
            .kinds
            .extend(listed.into_iter().flat_map(|module| module.kinds));
        let is_new = is_pending(What::Deploy) && !release.pins.contains_key(name);
        match read(name, &release.place(name)) {
            Ok(module) => contents.modules.push(ModuleFiles { is_new, ..module }),
            Err(error) if release.pins.contains_key(name) => {
                left_out.push((
                    Some(name.clone()),
                    FetchError::Pinned(name.clone(), Box::new(error)),
                ));
            }
            Err(error) => left_out.push((Some(name.clone()), error)),
        }
    }
    for (name, candidate) in &release.candidates {
        match read(name, &candidate.place) {
            Ok(module) => contents.candidates.push(ModuleFiles {
                is_new: is_pending(What::Candidate),
                ..module
            }),
            Err(error) => left_out.push((Some(candidate_stem(name)), error)),
        }
    }
    if let Some(file) = own.and_then(|set| set.schedules.as_ref()) {
        let schedules = text(SCHEDULES_FILE, file, all);
        contents.schedules = schedules
            .map_err(|error| left_out.push((Some(SCHEDULES_FILE.to_owned()), error)))
            .ok();
    }
    (contents, left_out)
}

fn module_files(name: &str, module: &Module, all: &Files) -> Result<ModuleFiles, FetchError> {
    let manifest = module
        .manifest
        .as_ref()
        .map(|file| text(&format!("{name}.toml"), file, all))
        .transpose()?;
    let bytes = bytes(&module.format.file_name(name), &module.file, all)?;
    Ok(ModuleFiles {
        name: name.to_owned(),
        format: module.format,
        bytes,
        manifest,
        is_new: false,
    })
}

fn bytes(name: &str, file: &File, all: &Files) -> Result<Bytes, FetchError> {
    let found = all
        .get(&file.hash)
        .filter(|bytes| bytes.len() as u64 == file.bytes);
    found
        .cloned()
        .ok_or_else(|| FetchError::Missing(name.to_owned()))
}

fn text(name: &str, file: &File, all: &Files) -> Result<String, FetchError> {
    String::from_utf8(bytes(name, file, all)?.into())
        .map_err(|_| FetchError::Refused(format!("{name}: expected UTF-8, got other bytes")))
}
