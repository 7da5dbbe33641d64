//! Reads a directory into a set. It takes the files that a runner would load from there, and refuses what a set can't express.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use hourhand_core::names::Name;
use hourhand_sandbox::{HandlerFileFormat, read_handler_metadata, read_module_warnings};
use hourhand_util::problems::ValidationErrors;
use hourhand_util::text;

use super::load::ReleaseModuleFiles;
use super::set::{
    FileHash, FileHashAndSize, HandlerSetIndex, ModuleIndexEntry, check_module, check_module_count,
};
use crate::directory::file_check::{self, format_of, module_kinds};
use crate::files::path_state::{FileFingerprint, PathState};
use crate::files::{module_path, read, writers};
use crate::manifest::{self, MANIFEST_BYTES_MAX, RuntimeOperatorSettings};
use crate::schedule::SCHEDULES_FILE;
use crate::versions::candidate::is_candidate;
use crate::versions::pins;
use crate::{MODULE_BYTES_MAX, schedules_file};

const PIN_MESSAGE: &str =
    "a set has no pins: remove the file, and run `hourhand handler pin` after the deploy";
const NO_MODULE_MESSAGE: &str = "expected a .wasm or .sql file of the same name, or a table [webhook]: add it, or remove this \
                         file. To try a manifest alone with --canary, put the module that serves beside it";
const UPPER_CASE_MESSAGE: &str = "expected the extension in lower case: rename the file";

/// A set in memory.
#[derive(Debug, Clone)]
pub struct HandlerSetUpload {
    /// The hash of the index.
    pub id: FileHash,
    /// The text of the index.
    pub index: String,
    /// The parsed index.
    pub set: HandlerSetIndex,
    /// The contents of all files, the index included.
    pub files: BTreeMap<FileHash, Bytes>,
}

impl HandlerSetUpload {
    /// Reads a directory, links followed. Blocking. It doesn't check that the modules load.
    ///
    /// # Errors
    /// A line for each file that can't be part of a set.
    pub fn read(dir: &Path) -> Result<Self, ValidationErrors> {
        let dir_error =
            |error: String| ValidationErrors::one(format!("{}: {error}", dir.display()));
        let listed = std::fs::read_dir(dir)
            .and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
        let mut paths: Vec<PathBuf> =
            listed.map_err(|error| dir_error(format!("cannot read it: {error}")))?;
        paths.sort();

        let files = paths
            .iter()
            .filter(|path| path.is_file() && !path.ends_with(SCHEDULES_FILE));
        let stems = files.filter_map(|path| file_check::stem(path.file_name()?.to_str()?));
        // An empty set is refused later, after the files that may explain it.
        check_module_count(BTreeSet::from_iter(stems).len().max(1)).map_err(dir_error)?;

        let mut builder = HandlerSetBuilder::default();
        let mut problems = ValidationErrors::default();
        for path in paths {
            if let Err(error) = builder.add_path(&path) {
                problems.push(format!("{}: {error}", path.display()));
            }
        }
        let HandlerSetBuilder {
            modules,
            schedules,
            mut files,
        } = problems.into_result(builder)?;

        let index = HandlerSetIndex::serialize_index(modules, schedules);
        let id = FileHash::from_contents(index.as_bytes());
        let set = HandlerSetIndex::parse(index.as_bytes())
            .map_err(|error| dir_error(error.to_string()))?;
        files.insert(id.clone(), index.clone().into());

        Ok(Self {
            id,
            index,
            set,
            files,
        })
    }

    /// Warnings about how the modules were built. Nothing is compiled.
    pub fn module_warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        for module in &self.contents().modules {
            for warning in read_module_warnings(&module.bytes) {
                warnings.push(format!("{}: {warning}", module.file_name()));
            }
        }
        warnings
    }

    /// Why schedules of this set may not be added, each as `FILE: NAME: reason`.
    pub fn refused_schedules(&self) -> Vec<String> {
        let contents = self.contents();
        let file = schedules_file::parse(contents.schedules.as_deref().unwrap_or_default());

        let mut refused = Vec::new();
        for (name, schedule) in file.schedules {
            if let Some(reason) = schedule.and_then(|schedule| schedule.ambiguous_weekday()) {
                refused.push(format!("{SCHEDULES_FILE}: {name}: {reason}"));
            }
        }
        for module in &contents.modules {
            for handler in read_handler_metadata(&module.bytes).unwrap_or_default() {
                if let Ok(Some(schedule)) =
                    manifest::declared_schedule(&handler.kind, Some(&handler))
                    && let Some(reason) = schedule.ambiguous_weekday()
                {
                    refused.push(format!(
                        "{}: {}: {reason}",
                        module.file_name(),
                        handler.kind
                    ));
                }
            }
        }
        refused
    }

    /// Warnings about requests that this operator doesn't grant. Nothing is compiled.
    pub fn notes(&self, operator: &RuntimeOperatorSettings) -> BTreeSet<String> {
        self.contents()
            .modules
            .iter()
            .filter_map(|module| module_notes(module, operator))
            .flatten()
            .collect()
    }
}

/// The warnings for one module; `None` if it has no valid manifest, or serves no kinds.
fn module_notes(
    module: &ReleaseModuleFiles,
    operator: &RuntimeOperatorSettings,
) -> Option<Vec<String>> {
    let manifest_name = format!("{}.toml", module.name);
    let manifest = manifest::parse(&manifest_name, module.manifest.as_ref()?).ok()?;
    let declared = read_handler_metadata(&module.bytes).unwrap_or_default();
    let kinds = module.kinds().ok()?;

    let settings_by_kind =
        match manifest::effective_settings_by_kind(&kinds, &declared, Some(&manifest), operator) {
            Ok(settings_by_kind) => settings_by_kind,
            Err(ValidationErrors(messages)) => return Some(messages),
        };

    let notes = settings_by_kind
        .into_iter()
        .flat_map(|(_, settings)| settings.notes);
    Some(notes.collect())
}

#[derive(Default)]
struct HandlerSetBuilder {
    modules: BTreeMap<String, ModuleIndexEntry>,
    schedules: Option<(FileHashAndSize, Vec<Name>)>,
    files: BTreeMap<FileHash, Bytes>,
}

impl HandlerSetBuilder {
    /// Adds a module with its manifest, or the schedules. Skips the files that runners ignore.
    fn add_path(&mut self, path: &Path) -> Result<(), String> {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let lowercase_name = name.to_ascii_lowercase();
        if pins::stem(&lowercase_name).is_some() {
            return Err(PIN_MESSAGE.to_owned());
        }
        if file_check::stem(&lowercase_name).is_none() {
            return Ok(());
        }
        let Some(fingerprint) = fingerprint_of(path)? else {
            return Ok(());
        };
        let stem = file_check::stem(&name).ok_or(UPPER_CASE_MESSAGE)?;

        if name == SCHEDULES_FILE {
            return self.add_schedules(path);
        }

        // The file that a runner would load for this name. A set has no candidates.
        let module_file = match module_path::existing_files(path, &|_| false).next() {
            Some((_, file)) if !is_candidate(stem) => Some(file),
            _ => None,
        };
        let format = format_of(path);
        // A manifest is read with its module.
        if format == HandlerFileFormat::Webhook
            && module_file
                .as_ref()
                .is_some_and(|module_file| module_file != path)
        {
            return Ok(());
        }

        check_module(format, stem, fingerprint.len)?;
        match module_file {
            None => Err(NO_MODULE_MESSAGE.to_owned()),
            Some(module_file) if module_file != path => {
                Err(module_path::shadowed_message(&module_file))
            }
            Some(_) => self.add_module(path, stem, format),
        }
    }

    fn add_schedules(&mut self, path: &Path) -> Result<(), String> {
        let Some(text) = read_toml_text(path)? else {
            return Ok(());
        };

        // The release check and the runners report the errors in the file.
        let schedules = schedules_file::parse(&text).schedules;
        let names = schedules.into_iter().map(|(name, _)| name).collect();
        self.schedules = Some((self.add_contents(text.into()), names));
        Ok(())
    }

    fn add_module(
        &mut self,
        path: &Path,
        stem: &str,
        format: HandlerFileFormat,
    ) -> Result<(), String> {
        let text = read_toml_text(&path.with_extension("toml"))
            .map_err(|error| format!("{stem}.toml: {error}"))?;
        let bytes: Bytes = match format {
            HandlerFileFormat::Webhook => text.clone().unwrap_or_default().into(),
            HandlerFileFormat::Wasm | HandlerFileFormat::Sql => {
                read_complete_file(path, MODULE_BYTES_MAX)?
                    .unwrap_or_default()
                    .into()
            }
        };

        let parsed = text
            .as_ref()
            .and_then(|text| manifest::parse(stem, text).ok());
        // The release check and the runners report why a module has no kinds.
        let kinds = module_kinds(format, stem, &bytes, parsed.as_ref()).unwrap_or_default();
        let steps = file_check::kinds_with_steps(&bytes)
            .into_iter()
            .filter(|kind| kinds.contains(kind))
            .collect();

        let mut schedules = file_check::kinds_with_schedules(&bytes);
        schedules.retain(|kind| kinds.contains(kind));

        let module = ModuleIndexEntry {
            format,
            file: self.add_contents(bytes),
            manifest: text.map(|text| self.add_contents(text.into())),
            kinds,
            steps,
            schedules,
        };
        self.modules.insert(stem.to_owned(), module);
        Ok(())
    }

    fn add_contents(&mut self, bytes: Bytes) -> FileHashAndSize {
        let file = FileHashAndSize::from_contents(&bytes);
        self.files.insert(file.hash.clone(), bytes);
        file
    }
}

/// `None` if there is no regular file.
fn fingerprint_of(path: &Path) -> Result<Option<FileFingerprint>, String> {
    match PathState::at(path) {
        PathState::Missing => Ok(None),
        PathState::File(fingerprint) => Ok(Some(fingerprint)),
        PathState::Unreadable(reason) => Err(format!("cannot read it: {reason}")),
    }
}

/// Reads a file unless it is too large or still being written; `None` if it is missing.
fn read_complete_file(path: &Path, bytes_max: u64) -> Result<Option<Vec<u8>>, String> {
    let Some(fingerprint) = fingerprint_of(path)? else {
        return Ok(None);
    };
    if fingerprint.len > bytes_max {
        return Err(format!(
            "expected at most {bytes_max} bytes, got {}",
            fingerprint.len
        ));
    }
    if writers::is_being_written_or_wait(path, &fingerprint) {
        return Err("it is still open for writing: deploy again when it is complete".to_owned());
    }

    let bytes = read::if_unchanged(path, &fingerprint, FileFingerprint::eq)
        .map_err(|error| format!("cannot read it: {error}"))?;
    bytes
        .map(Some)
        .ok_or_else(|| "it changed while it was read: deploy again when it is complete".to_owned())
}

/// The text of a TOML file; `None` if it is missing or empty. Versions are named by the hash of this text.
fn read_toml_text(path: &Path) -> Result<Option<String>, String> {
    let text = read_complete_file(path, MANIFEST_BYTES_MAX)?
        .map(|bytes| text::decode_text(&bytes))
        .transpose()?;
    Ok(text.filter(|text| !text.is_empty()))
}
