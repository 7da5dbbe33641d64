//! Sets. A set is what one `deploy` uploads: modules, manifests and schedules. Its index names each file by its hash.
//!
//! The index is a file too, and its hash is the set's id. So a signature of the id covers every byte of the set.

use std::collections::BTreeMap;
use std::fmt;

use hourhand_core::names::Name;
use hourhand_sandbox::HandlerFileFormat;
use hourhand_util::problems::truncate_middle;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::directory::file_check::refusal_by_name_or_size;
use crate::manifest::MANIFEST_BYTES_MAX;
use crate::versions::candidate::stable_stem;
use crate::versions::version::{HandlerVersionHashes, ManifestIdentity};
use crate::{MODULE_BYTES_MAX, SHORT_HASH_LEN, sha256_of};

/// The maximum number of modules in a set.
pub const MODULES_MAX: usize = 500;
/// The largest index, in bytes.
pub const INDEX_BYTES_MAX: usize = 256 << 10;
/// The version of the index's format.
const INDEX_FORMAT_VERSION: u32 = 1;

/// Why the index or a module of a release is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidReleaseError(pub(crate) String);

hourhand_core::error_into_string!(InvalidReleaseError);

/// The SHA-256 hash of a file: 64 lowercase hex digits. It is safe as a file name.
#[derive(
    Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema,
)]
#[serde(try_from = "String")]
#[schemars(extend("pattern" = "^[0-9a-f]{64}$"))]
pub struct FileHash(String);

impl FileHash {
    /// The hash of these bytes.
    pub fn from_contents(bytes: &[u8]) -> Self {
        Self(sha256_of(bytes))
    }

    /// All 64 digits.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The first 12 digits, for people.
    pub fn short(&self) -> &str {
        &self.0[..SHORT_HASH_LEN]
    }
}

impl TryFrom<String> for FileHash {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let is_lower_hex = |byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
        if text.len() == 64 && text.bytes().all(is_lower_hex) {
            return Ok(Self(text));
        }

        Err(truncate_middle(format!(
            "expected a hash of 64 lowercase hex digits, got {text:?}"
        )))
    }
}

impl fmt::Display for FileHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A file, by its contents.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileHashAndSize {
    /// Its hash.
    pub hash: FileHash,
    /// Its size.
    pub bytes: u64,
}

impl FileHashAndSize {
    /// The file with these contents.
    pub fn from_contents(bytes: &[u8]) -> Self {
        Self {
            hash: FileHash::from_contents(bytes),
            bytes: bytes.len() as u64,
        }
    }
}

/// A module with its manifest: one version of a handler.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ModuleIndexEntry {
    /// The format of `file`.
    #[serde(with = "ModuleFormatSerde")]
    pub format: HandlerFileFormat,
    /// The module. That of a webhook is its manifest.
    pub file: FileHashAndSize,
    /// The manifest, in UTF-8. An empty one counts as none.
    pub manifest: Option<FileHashAndSize>,
    /// The kinds that it declares. Commands use them to find a module without reading it; runners don't.
    pub kinds: Vec<Name>,
    /// Those of them that have steps.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub steps: Vec<Name>,
    /// Those of them that have a schedule.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub schedules: Vec<Name>,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "HandlerFileFormat", rename_all = "lowercase")]
enum ModuleFormatSerde {
    Wasm,
    Sql,
    Webhook,
}

impl ModuleIndexEntry {
    /// Its version.
    pub fn version(&self) -> HandlerVersionHashes {
        let manifest = self
            .manifest
            .as_ref()
            .map(|file| ManifestIdentity::Hash(file.hash.to_string()));
        HandlerVersionHashes {
            sha256: self.file.hash.to_string(),
            manifest: manifest.unwrap_or(ManifestIdentity::None),
        }
    }

    /// Its files with their names, if the module is called `name`.
    pub(super) fn files(
        &self,
        name: &str,
    ) -> impl Iterator<Item = (String, FileHashAndSize)> + use<> {
        let manifest = self
            .manifest
            .clone()
            .map(|file| (format!("{name}.toml"), file));
        [(self.format.file_name(name), self.file.clone())]
            .into_iter()
            .chain(manifest)
    }
}

/// The index of a set.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HandlerSetIndex {
    format: u32,
    /// By name: the stem of the module's file.
    pub modules: BTreeMap<String, ModuleIndexEntry>,
    /// `schedules.toml`, in UTF-8.
    pub schedules: Option<FileHashAndSize>,
    /// The schedules in that file. Commands use them to say what changes; runners don't.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub schedule_names: Vec<Name>,
    /// The size of the index itself.
    #[serde(skip)]
    pub(super) index_bytes: u64,
}

/// Indexes, by the ids of their sets.
pub type HandlerSetsById = BTreeMap<FileHash, HandlerSetIndex>;

impl HandlerSetIndex {
    /// The index of a set with these files. The same files always give the same text.
    pub fn serialize_index(
        modules: BTreeMap<String, ModuleIndexEntry>,
        schedules: Option<(FileHashAndSize, Vec<Name>)>,
    ) -> String {
        let (schedules, names) = schedules.unzip();
        let index = Self {
            format: INDEX_FORMAT_VERSION,
            modules,
            schedules,
            schedule_names: names.unwrap_or_default(),
            index_bytes: 0,
        };

        // Cannot fail: all keys are strings.
        serde_json::to_string(&index).unwrap_or_default()
    }

    /// Parses an index. Anyone who writes the store can have made it, so every name, count and size is checked.
    ///
    /// # Errors
    /// Why the index is invalid.
    pub fn parse(index: &[u8]) -> Result<Self, InvalidReleaseError> {
        if index.len() > INDEX_BYTES_MAX {
            return Err(InvalidReleaseError(format!(
                "expected an index of at most {INDEX_BYTES_MAX} bytes, got {}: deploy fewer modules or kinds",
                index.len()
            )));
        }

        let set: Self = serde_json::from_slice(index).map_err(|error| {
            InvalidReleaseError(truncate_middle(format!(
                "this version cannot read the index of the set: {error}"
            )))
        })?;
        if set.format != INDEX_FORMAT_VERSION {
            return Err(InvalidReleaseError(format!(
                "expected an index of format {INDEX_FORMAT_VERSION}, got {}: upgrade Hourhand",
                set.format
            )));
        }

        check_module_count(set.modules.len()).map_err(InvalidReleaseError)?;
        for (name, module) in &set.modules {
            check_module(module.format, name, module.file.bytes).map_err(|error| {
                InvalidReleaseError(truncate_middle(format!(
                    "{:?}: {error}",
                    module.format.file_name(name)
                )))
            })?;
        }
        set.check_file_sizes().map_err(InvalidReleaseError)?;

        Ok(Self {
            index_bytes: index.len() as u64,
            ..set
        })
    }

    /// Checks that TOML files are within their limit, and that each hash has only one size.
    fn check_file_sizes(&self) -> Result<(), String> {
        let mut sizes = BTreeMap::new();

        for (name, FileHashAndSize { hash, bytes }) in self.files() {
            if name.ends_with(".toml") && bytes > MANIFEST_BYTES_MAX {
                return Err(format!(
                    "{name}: expected at most {MANIFEST_BYTES_MAX} bytes, got {bytes}"
                ));
            }

            let earlier_size = sizes.insert(hash, bytes);
            if earlier_size.is_some_and(|earlier| earlier != bytes) {
                return Err(format!("{name}: the index has two sizes for this file"));
            }
        }

        Ok(())
    }

    /// Its files with their names, without the index.
    pub(super) fn files(&self) -> impl Iterator<Item = (String, FileHashAndSize)> {
        let schedules = self
            .schedules
            .clone()
            .map(|file| (crate::schedule::SCHEDULES_FILE.to_owned(), file));
        self.modules
            .iter()
            .flat_map(|(name, module)| module.files(name))
            .chain(schedules)
    }
}

/// Checks the number of modules of a set.
pub(super) fn check_module_count(modules: usize) -> Result<(), String> {
    match modules {
        1..=MODULES_MAX => Ok(()),
        _ => Err(format!(
            "expected 1 to {MODULES_MAX} handlers (NAME.wasm, NAME.sql, or NAME.toml with [webhook]), got {modules}"
        )),
    }
}

/// Checks the name and the size of a module.
pub(super) fn check_module(
    format: HandlerFileFormat,
    name: &str,
    bytes: u64,
) -> Result<(), String> {
    Name::new(name).map_err(|error| format!("{error}; rename the file"))?;
    if let Some(stable) = stable_stem(name) {
        let file = format.file_name(stable);
        return Err(format!(
            "a set has no candidates: name it {file} in a directory of its own, and deploy that with --canary"
        ));
    }

    match refusal_by_name_or_size(format, name, bytes, MODULE_BYTES_MAX) {
        Some(refusal) => Err(refusal),
        None => Ok(()),
    }
}
