//! Checks whether a runner would serve a module file, by its name, size, contents and manifest. Used both for the
//! watched directory and for `handler check`.

use std::path::Path;

use hourhand_core::names::Name;
use hourhand_sandbox::{
    HandlerFileFormat, HandlerMetadata, ModuleInspection, SCRIPT_BYTES_MAX, SqlScript,
    check_script, inspect, is_module_stripped, read_handler_metadata,
};
use hourhand_util::problems::ValidationErrors;

use super::manifest_file::manifest_beside;
use crate::MODULE_BYTES_MAX;
use crate::files::module_path;
use crate::manifest::{self, EffectiveHandlerSettings, Manifest, RuntimeOperatorSettings};
use crate::versions::candidate::{is_candidate, served_stem, stable_stem};
use crate::versions::new_version::check_new_version;

const NO_WEBHOOK_MESSAGE: &str =
    "it has no table [webhook], so it is no handler by itself: name its .wasm or .sql file";
const NOT_SCANNED_MESSAGE: &str =
    "a runner looks at *.wasm, *.sql and *.toml only, and at no file whose name begins with a dot";

/// The result of checking a module file as a runner would.
#[derive(Debug)]
pub struct HandlerCheckReport {
    /// The description of the module.
    pub inspection: ModuleInspection,
    /// The kinds that it serves, or would serve without the refusal.
    pub kinds: Vec<Name>,
    /// The limits and grants of each kind. Empty if module, manifest and operator settings conflict.
    pub effective: Vec<(Name, EffectiveHandlerSettings)>,
    /// Why a runner does not serve it.
    pub refusal: Option<String>,
    /// Warnings about a module or statements that may behave unexpectedly.
    pub warnings: Vec<String>,
}

/// Checks the file `path` with these bytes, and the manifest beside it, for a runner with these settings. Runs no
/// handler. Blocking: it compiles the module.
pub fn check_file(
    path: &Path,
    bytes: &[u8],
    operator: &RuntimeOperatorSettings,
    memory_bytes_max: u64,
    cache_dir: Option<&Path>,
) -> HandlerCheckReport {
    let inspection = inspect(
        format_of(path),
        &stem_of(path),
        bytes,
        memory_bytes_max,
        cache_dir,
    );
    check_inspected_file(path, bytes, operator, inspection)
}

/// Like [`check_file`], with the inspection of an earlier check of the same module. It compiles nothing.
pub fn check_inspected_file(
    path: &Path,
    bytes: &[u8],
    operator: &RuntimeOperatorSettings,
    inspection: ModuleInspection,
) -> HandlerCheckReport {
    let format = format_of(path);
    let stem = stem_of(path);
    let refusal = refusal_of_module(path, bytes.len() as u64, &inspection);

    let warnings = inspection
        .warnings
        .iter()
        .map(ToString::to_string)
        .collect();
    let mut report = HandlerCheckReport {
        inspection,
        kinds: Vec::new(),
        effective: Vec::new(),
        refusal,
        warnings,
    };
    if is_reserved(&stem) {
        return report;
    }

    let script = parse_if_script(format, bytes);
    let declared = &report.inspection.declared;
    let served = manifest_beside(path).and_then(|manifest| {
        report.kinds = manifest::served_kinds(served_stem(&stem), declared, manifest.as_ref())?;
        check_new_version(
            is_module_stripped(bytes),
            script.as_ref(),
            manifest.as_ref(),
        )
        .map_err(ValidationErrors::one)?;
        checked_effective_settings(
            format,
            &stem,
            &report.kinds,
            declared,
            manifest.as_ref(),
            operator,
        )
    });
    match served {
        Ok(effective) => report.effective = effective,
        Err(problems) => report.refusal = report.refusal.or(Some(problems.to_string())),
    }

    // The inspection lacks the database, so its error may be that of another dialect.
    if let Err(reason) = review_script(script.as_ref(), &report.effective)
        && (report.refusal.is_none() || report.inspection.refusal.is_some())
    {
        report.refusal = Some(reason);
    }

    if let Some(stable) = module_path::stable_path_of(path) {
        let stable_kinds = kinds_of_file(&stable).unwrap_or_default();
        let shares_a_kind = report.kinds.iter().any(|kind| stable_kinds.contains(kind));
        if report.refusal.is_none() && !shares_a_kind {
            report.refusal = report
                .kinds
                .first()
                .map(|kind| module_path::missing_stable_message(path, kind));
        }
    }

    report
}

/// Why a runner would refuse the module file itself, whatever its manifest grants.
fn refusal_of_module(path: &Path, len: u64, inspection: &ModuleInspection) -> Option<String> {
    let format = format_of(path);
    let stem = stem_of(path);

    if let Some(refusal) = refusal_by_name_or_size(format, &stem, len, MODULE_BYTES_MAX) {
        return Some(refusal);
    }
    if format == HandlerFileFormat::Webhook && !module_path::is_webhook(path) {
        return Some(NO_WEBHOOK_MESSAGE.to_owned());
    }
    if let Some(refusal) = &inspection.refusal {
        return Some(refusal.to_string());
    }
    if HandlerFileFormat::from_path(path).is_none() {
        return Some(NOT_SCANNED_MESSAGE.to_owned());
    }

    let preferred = module_path::resolve_from_files(path.parent().unwrap_or(Path::new("")), &stem);
    let is_shadowed = format_of(&preferred) != format && preferred.exists();
    is_shadowed.then(|| module_path::shadowed_message(&preferred))
}

/// The statements of a `.sql` handler; `None` for another format, or an invalid script.
pub(crate) fn parse_if_script(format: HandlerFileFormat, bytes: &[u8]) -> Option<SqlScript> {
    match format {
        HandlerFileFormat::Sql => SqlScript::read(bytes).ok(),
        HandlerFileFormat::Wasm | HandlerFileFormat::Webhook => None,
    }
}

/// Checks a `.sql` handler against its granted database.
///
/// # Errors
/// Why the script cannot run on that database.
pub(crate) fn review_script(
    script: Option<&SqlScript>,
    effective: &[(Name, EffectiveHandlerSettings)],
) -> Result<(), String> {
    let grant = effective
        .first()
        .and_then(|(_, effective)| effective.grants.sql.first());

    match (script, grant) {
        (Some(script), Some(grant)) => script.review(grant).map_err(|error| error.to_string()),
        _ => Ok(()),
    }
}

/// The kinds that a module file would serve with the manifest beside it.
pub fn kinds_of_file(path: &Path) -> Option<Vec<Name>> {
    let bytes = crate::files::read::whole_file(path, MODULE_BYTES_MAX).ok()?;
    kinds_if_placed_at(path, &bytes).ok()
}

/// The kinds that a module would serve from `path`, with the manifest there.
///
/// # Errors
/// Why it would serve none.
pub fn kinds_if_placed_at(path: &Path, bytes: &[u8]) -> Result<Vec<Name>, String> {
    let manifest = manifest_beside(path).map_err(|problems| problems.to_string())?;
    module_kinds(format_of(path), &stem_of(path), bytes, manifest.as_ref())
}

/// The name of a module file without the extension; `None` for a file that runners ignore.
pub(crate) fn stem(name: &str) -> Option<&str> {
    let format = HandlerFileFormat::from_path(Path::new(name))?;
    name.strip_suffix(format.extension())?.strip_suffix('.')
}

/// The format of any file. One that runners ignore counts as WebAssembly.
pub(crate) fn format_of(path: &Path) -> HandlerFileFormat {
    HandlerFileFormat::from_path(path).unwrap_or(HandlerFileFormat::Wasm)
}

/// Like `stem`, for any path. For a file that runners ignore, returns the whole file name.
pub(crate) fn stem_of(path: &Path) -> String {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    stem(&name).unwrap_or(&name).to_owned()
}

/// Whether no module may have this name.
fn is_reserved(stem: &str) -> bool {
    let is_candidate_of_candidate = stable_stem(stem).is_some_and(is_candidate);
    stem == "schedules" || is_candidate_of_candidate
}

/// Why a file is refused by its name or size alone, without reading it.
pub(crate) fn refusal_by_name_or_size(
    format: HandlerFileFormat,
    stem: &str,
    len: u64,
    bytes_max: u64,
) -> Option<String> {
    if is_reserved(stem) {
        Some(format!("the name {stem:?} is reserved"))
    } else if format == HandlerFileFormat::Sql && len > SCRIPT_BYTES_MAX {
        Some(format!(
            "it is over the limit of {SCRIPT_BYTES_MAX} bytes for a .sql handler; keep dumps in another directory"
        ))
    } else if len > bytes_max {
        Some(format!(
            "it is over the module limit of {bytes_max} bytes; build it with strip = \"debuginfo\" and lto = true"
        ))
    } else {
        None
    }
}

/// The kinds that a module would serve, by its metadata, its manifest and its name. The module is not compiled here, so
/// it may still fail to load.
///
/// # Errors
/// Why it serves none.
pub(crate) fn module_kinds(
    format: HandlerFileFormat,
    stem: &str,
    bytes: &[u8],
    manifest: Option<&Manifest>,
) -> Result<Vec<Name>, String> {
    if let Some(refusal) =
        refusal_by_name_or_size(format, stem, bytes.len() as u64, MODULE_BYTES_MAX)
    {
        return Err(refusal);
    }

    let declared = match format {
        HandlerFileFormat::Wasm => read_handler_metadata(bytes),
        HandlerFileFormat::Sql => check_script(bytes).map(|()| Vec::new()),
        HandlerFileFormat::Webhook => Ok(Vec::new()),
    };
    let declared = declared.map_err(|error| error.to_string())?;

    check_format(format, stem, manifest)?;
    manifest::served_kinds(served_stem(stem), &declared, manifest)
        .map_err(|error| error.to_string())
}

/// Checks that the manifest sets no variable that the module has read during its build.
pub(crate) fn check_early_reads(bytes: &[u8], manifest: Option<&Manifest>) -> Result<(), String> {
    let declared = read_handler_metadata(bytes).unwrap_or_default();
    manifest::early_reads::check(&declared, manifest, &[])
        .map(drop)
        .map_err(|error| error.to_string())
}

/// The limits and grants of the kinds of a module.
///
/// # Errors
/// Those of [`manifest::effective_settings_by_kind`], a `.sql` handler without exactly one database,
/// a module with `[webhook]`, and a webhook without it.
pub(crate) fn checked_effective_settings(
    format: HandlerFileFormat,
    stem: &str,
    kinds: &[Name],
    declared: &[HandlerMetadata],
    manifest: Option<&Manifest>,
    operator: &RuntimeOperatorSettings,
) -> Result<Vec<(Name, EffectiveHandlerSettings)>, ValidationErrors> {
    check_format(format, stem, manifest).map_err(ValidationErrors::one)?;
    let settings_by_kind =
        manifest::effective_settings_by_kind(kinds, declared, manifest, operator)?;

    for (_, effective) in &settings_by_kind {
        if format == HandlerFileFormat::Sql && effective.grants.sql.is_empty() {
            return Err(ValidationErrors::one(format!(
                "a .sql handler needs its database, and the operator does not allow it: {}",
                effective.notes.join("; ")
            )));
        }
    }

    Ok(settings_by_kind)
}

/// Whether the manifest suits the format. The statements of a `.sql` handler name no database, so its manifest must name
/// exactly one.
fn check_format(
    format: HandlerFileFormat,
    stem: &str,
    manifest: Option<&Manifest>,
) -> Result<(), String> {
    let database_count = manifest
        .and_then(|manifest| manifest.allow.sql.databases.as_ref())
        .map_or(0, |databases| databases.len());
    let has_webhook = manifest.is_some_and(|manifest| manifest.webhook.is_some());
    let manifest_name = || match manifest {
        Some(manifest) => manifest.file.clone(),
        None => format!("{}.toml", served_stem(stem)),
    };

    match (format, database_count) {
        (HandlerFileFormat::Wasm | HandlerFileFormat::Sql, _) if has_webhook => Err(format!(
            "{} has [webhook], and there is also the module {}: remove one of the two",
            manifest_name(),
            format.file_name(stem)
        )),
        (HandlerFileFormat::Webhook, _) if !has_webhook => Err(format!(
            "{stem}.toml has no table [webhook], and there is no {stem}.wasm or {stem}.sql: add one of them, or remove \
             the file"
        )),
        (HandlerFileFormat::Wasm | HandlerFileFormat::Webhook, _) | (HandlerFileFormat::Sql, 1) => {
            Ok(())
        }
        (HandlerFileFormat::Sql, 0) => Err(format!(
            "a .sql handler needs a database: add [allow] sql = {{ NAME = \"write\" }} to {}. If the file is no \
             handler, move it to another directory",
            manifest_name()
        )),
        (HandlerFileFormat::Sql, _) => Err(format!(
            "{}: allow.sql: expected one database for a .sql handler, got {database_count}",
            manifest_name()
        )),
    }
}

/// The kinds for which a module declares steps.
pub(crate) fn kinds_with_steps(bytes: &[u8]) -> Vec<Name> {
    let declared = read_handler_metadata(bytes).unwrap_or_default();
    let with_steps = declared.iter().filter(|handler| handler.steps);
    with_steps
        .flat_map(HandlerMetadata::names)
        .cloned()
        .collect()
}

/// The kinds for which a module declares a schedule.
pub fn kinds_with_schedules(bytes: &[u8]) -> Vec<Name> {
    read_handler_metadata(bytes)
        .into_iter()
        .flatten()
        .filter(|handler| handler.cron.is_some())
        .map(|handler| handler.stored_kind().clone())
        .collect()
}
