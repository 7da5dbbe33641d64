//! Builds the handlers of a version from its module, its manifest and the operator's settings.

use std::path::Path;

use hourhand_sandbox::Sandbox;
use hourhand_util::problems::ValidationErrors;

use crate::Handler;
use crate::directory::file_check::{self, stem_of};
use crate::manifest::{self, RuntimeOperatorSettings};
use crate::snapshot::one_line;
use crate::versions::candidate::served_stem;
use crate::versions::version::LoadedHandlerVersion;

/// Builds the handlers of the version in a file, or returns why it can't.
pub(crate) type BuildHandlersFn<'a> =
    &'a dyn Fn(&Path, &mut LoadedHandlerVersion) -> Result<(), String>;

/// Gives the version in the file `path` its handlers, each with the notes on its limits and grants.
///
/// # Errors
/// Where module, manifest and operator disagree.
pub(crate) fn build_handlers(
    path: &Path,
    version: &mut LoadedHandlerVersion,
    sandbox: &Sandbox,
    operator: &RuntimeOperatorSettings,
) -> Result<(), String> {
    let to_message = |problems: ValidationErrors| one_line(&problems.to_string());
    let manifest = version.manifest.as_ref().map(|parsed| &parsed.manifest);
    let declared = version.module.declared();
    let format = version.module.format();
    let stem = stem_of(path);
    // A stored version may have another format than the file in the directory.
    let path = &path.with_extension(format.extension());

    let kinds =
        manifest::served_kinds(served_stem(&stem), declared, manifest).map_err(to_message)?;
    let effective =
        file_check::checked_effective_settings(format, &stem, &kinds, declared, manifest, operator)
            .map_err(to_message)?;
    let name = path.file_name().unwrap_or_default().display();
    file_check::review_script(version.module.script(), &effective)
        .map_err(|reason| format!("{name}: {reason}"))?;

    let mut handlers = Vec::new();
    for (kind, mut settings) in effective {
        let notes = std::mem::take(&mut settings.notes);
        settings.limits.memory_bytes = settings.limits.memory_bytes.min(sandbox.memory_bytes_max());
        handlers.push((Handler::new(&kind, path, version, settings), notes));
    }

    version.kinds = handlers
        .iter()
        .map(|(handler, _)| handler.kind.clone())
        .collect();
    version.handlers = handlers.into();
    Ok(())
}
