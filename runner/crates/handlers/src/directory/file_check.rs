//! Checks whether a runner would serve a module file, by its name, size, contents and manifest. Used both for the
//! watched directory and for `handler check`.

use std::path::Path;

use hourhand_core::names::Name;
use hourhand_sandbox::{
    Format, HandlerMetadata, Inspection, SCRIPT_BYTES_MAX, Script, check_script, declared_in,
    inspect,
};
use hourhand_util::problems::Problems;

use super::manifest_file::manifest_beside;
use crate::MODULE_BYTES_MAX;
use crate::files::module_path;
use crate::manifest::{self, Effective, Manifest, Operator};
use crate::versions::candidate::{served_stem, stable_of, stable_stem, without_stable};

const NO_WEBHOOK: &str =
    "it has no table [webhook], so it is no handler by itself: name its .wasm or .sql file";

/// The result of checking a module file as a runner would.
#[derive(Debug)]
pub struct FileCheck {
    /// The description of the module.
    pub inspection: Inspection,
    /// The kinds that it serves, or would serve without the refusal.
    pub kinds: Vec<Name>,
    /// The limits and grants of each kind. Empty if module, manifest and operator settings conflict.
    pub effective: Vec<(Name, Effective)>,
    /// Why a runner does not serve it.
    pub refusal: Option<String>,
    /// What may make its jobs do the wrong thing.
    pub warnings: Vec<String>,
}

/// Checks the file `path` with these bytes, and the manifest beside it, for a runner with these settings. Runs no
/// handler. Blocking: it compiles the module.
pub fn check_file(
    path: &Path,
    bytes: &[u8],
    operator: &Operator,
    memory_bytes_max: u64,
    cache_dir: Option<&Path>,
) -> FileCheck {
    let (format, stem) = (format_of(path), stem_of(path));
    let inspection = inspect(format, &stem, bytes, memory_bytes_max, cache_dir);
    let unseen = || {
        "a runner looks at *.wasm, *.sql and *.toml only, and at no file whose name begins with a dot"
            .to_owned()
    };
    let first = module_path::of(path.parent().unwrap_or(Path::new("")), &stem);
    let is_ignored = format_of(&first) != format && first.exists();
    let refusal = refused_unread(format, &stem, bytes.len() as u64, MODULE_BYTES_MAX)
        .or_else(|| {
            (format == Format::Webhook && !module_path::is_webhook(path))
                .then(|| NO_WEBHOOK.to_owned())
        })
        .or_else(|| inspection.refusal.as_ref().map(ToString::to_string))
        .or_else(|| Format::of_file(path).is_none().then(unseen))
        .or_else(|| is_ignored.then(|| module_path::ignored_for(&first)));
    let mut check = FileCheck {
        inspection,
        kinds: Vec::new(),
        effective: Vec::new(),
        refusal,
        warnings: Vec::new(),
    };
    if is_reserved(&stem) {
        return check;
    }
    let declared = &check.inspection.declared;
    let served = manifest_beside(path).and_then(|manifest| {
        check.kinds = manifest::kinds(served_stem(&stem), declared, manifest.as_ref())?;
        effective_of(
            format,
            &stem,
            &check.kinds,
            declared,
            manifest.as_ref(),
            operator,
        )
    });
    match served {
        Ok(effective) => check.effective = effective,
        Err(problems) => check.refusal = check.refusal.or(Some(problems.to_string())),
    }
    let script = (format == Format::Sql)
        .then(|| Script::read(bytes).ok())
        .flatten();
    match review(script.as_ref(), &check.effective) {
        Ok(warnings) => check.warnings = warnings,
        // Without the database, an error may be that of another dialect.
        Err(why) => {
            check.refusal = check
                .refusal
                .filter(|_| check.inspection.refusal.is_none())
                .or(Some(why))
        }
    }
    if let Some(stable) = stable_of(path) {
        let served = kinds_of_file(&stable).unwrap_or_default();
        let unserved = check
            .kinds
            .first()
            .filter(|_| check.kinds.iter().all(|kind| !served.contains(kind)));
        check.refusal = check
            .refusal
            .or_else(|| unserved.map(|kind| without_stable(path, kind)));
    }
    check
}

/// The warnings of a `.sql` handler for the database that it gets.
///
/// # Errors
/// Why it cannot run there.
pub(crate) fn review(
    script: Option<&Script>,
    effective: &[(Name, Effective)],
) -> Result<Vec<String>, String> {
    let grant = effective
        .first()
        .and_then(|(_, effective)| effective.grants.sql.first());
    script
        .zip(grant)
        .map_or(Ok(Vec::new()), |(script, grant)| script.review(grant))
}

/// The notes on a handler of the file `name`: those on its limits and grants, and the warning for a script that can lose rows.
pub(crate) fn take_notes(
    name: &str,
    script: Option<&Script>,
    effective: &mut Effective,
) -> Vec<String> {
    let mut notes = std::mem::take(&mut effective.notes);

    if let (Some(script), Some(grant)) = (script, effective.grants.sql.first()) {
        notes.extend(
            script
                .copy_warning(grant)
                .map(|warning| format!("{name}: {warning}")),
        );
    }
    notes
}

/// The kinds that another module of the directory would serve.
fn kinds_of_file(path: &Path) -> Option<Vec<Name>> {
    let (bytes, manifest) = (
        crate::files::read::whole(path, MODULE_BYTES_MAX).ok()?,
        manifest_beside(path).ok()?,
    );
    kinds_of(format_of(path), &stem_of(path), &bytes, manifest.as_ref()).ok()
}

/// The name of a module file without the extension; `None` for a file that runners ignore.
pub(crate) fn stem(name: &str) -> Option<&str> {
    name.strip_suffix(Format::of_file(Path::new(name))?.extension())?
        .strip_suffix('.')
}

/// The format of any file. One that runners ignore counts as WebAssembly.
pub(crate) fn format_of(path: &Path) -> Format {
    Format::of_file(path).unwrap_or(Format::Wasm)
}

/// Like `stem`, for any path. For a file that runners ignore, returns the whole file name.
pub(crate) fn stem_of(path: &Path) -> String {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    stem(&name).unwrap_or(&name).to_owned()
}

fn is_reserved(stem: &str) -> bool {
    let of_stable = stable_stem(stem);
    stem == "schedules" || of_stable.is_some_and(|stable| stable_stem(stable).is_some())
}

/// Why a file is refused by its name or size alone, without reading it.
pub(crate) fn refused_unread(
    format: Format,
    stem: &str,
    len: u64,
    bytes_max: u64,
) -> Option<String> {
    if is_reserved(stem) {
        Some(format!("the name {stem:?} is reserved"))
    } else if format == Format::Sql && len > SCRIPT_BYTES_MAX {
        Some(format!(
            "it is over the limit of {SCRIPT_BYTES_MAX} bytes for a .sql handler; keep dumps in another directory"
        ))
    } else if len > bytes_max {
        Some(format!(
            "it is over the module limit of {bytes_max} bytes; build it with strip = true and lto = true"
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
pub(crate) fn kinds_of(
    format: Format,
    stem: &str,
    bytes: &[u8],
    manifest: Option<&Manifest>,
) -> Result<Vec<Name>, String> {
    if let Some(refusal) = refused_unread(format, stem, bytes.len() as u64, MODULE_BYTES_MAX) {
        return Err(refusal);
    }
    let declared = match format {
        Format::Wasm => declared_in(bytes),
        Format::Sql => check_script(bytes).map(|()| Vec::new()),
        Format::Webhook => Ok(Vec::new()),
    };
    let declared = declared.map_err(|error| error.to_string())?;
    check_format(format, stem, manifest)?;
    manifest::kinds(served_stem(stem), &declared, manifest).map_err(|error| error.to_string())
}

/// Checks that the manifest sets no variable that the module has read during its build.
pub(crate) fn check_early_reads(bytes: &[u8], manifest: Option<&Manifest>) -> Result<(), String> {
    let declared = declared_in(bytes).unwrap_or_default();
    manifest::early_reads::check(&declared, manifest, &[])
        .map(drop)
        .map_err(|error| error.to_string())
}

/// The limits and grants of the kinds of a module.
///
/// # Errors
/// Those of [`manifest::effective_of`], a `.sql` handler without exactly one database, a module with `[webhook]`, and
/// a webhook without it.
pub(crate) fn effective_of(
    format: Format,
    stem: &str,
    kinds: &[Name],
    declared: &[HandlerMetadata],
    manifest: Option<&Manifest>,
    operator: &Operator,
) -> Result<Vec<(Name, Effective)>, Problems> {
    check_format(format, stem, manifest).map_err(Problems::one)?;
    let all = manifest::effective_of(kinds, declared, manifest, operator)?;
    match all
        .iter()
        .find(|(_, effective)| format == Format::Sql && effective.grants.sql.is_empty())
    {
        Some((_, effective)) => Err(Problems::one(format!(
            "a .sql handler needs its database, and the operator does not allow it: {}",
            effective.notes.join("; ")
        ))),
        None => Ok(all),
    }
}

/// Whether the manifest suits the format. The statements of a `.sql` handler name no database, so its manifest must name
/// exactly one.
fn check_format(format: Format, stem: &str, manifest: Option<&Manifest>) -> Result<(), String> {
    let named = manifest
        .and_then(|manifest| manifest.allow.sql.databases.as_ref())
        .map_or(0, |all| all.len());
    let file = || {
        manifest.map_or_else(
            || format!("{}.toml", served_stem(stem)),
            |manifest| manifest.file.clone(),
        )
    };
    match (format, named) {
        (Format::Wasm | Format::Sql, _) if manifest.is_some_and(|it| it.webhook.is_some()) => {
            Err(format!(
                "{} has [webhook], and there is also the module {}: remove one of the two",
                file(),
                format.file_name(stem)
            ))
        }
        (Format::Webhook, _) if manifest.is_none_or(|it| it.webhook.is_none()) => Err(format!(
            "{stem}.toml has no table [webhook], and there is no {stem}.wasm or {stem}.sql: add one of them, or remove \
             the file"
        )),
        (Format::Wasm | Format::Webhook, _) | (Format::Sql, 1) => Ok(()),
        (Format::Sql, 0) => Err(format!(
            "a .sql handler needs a database: add [allow] sql = {{ NAME = \"write\" }} to {}. If the file is no \
             handler, move it to another directory",
            file()
        )),
        (Format::Sql, _) => Err(format!(
            "{}: allow.sql: expected one database for a .sql handler, got {named}",
            file()
        )),
    }
}

/// The kinds for which a module declares steps.
pub(crate) fn kinds_with_steps(bytes: &[u8]) -> Vec<Name> {
    declared_in(bytes)
        .into_iter()
        .flatten()
        .filter(|it| it.steps)
        .map(|it| it.kind)
        .collect()
}
