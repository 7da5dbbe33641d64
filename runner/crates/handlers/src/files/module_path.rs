//! Finds the module file of a name: `NAME.wasm`, `NAME.sql`, or else a `NAME.toml` with `[webhook]`.

use std::io::Read;
use std::path::{Path, PathBuf};

use hourhand_core::names::Name;
use hourhand_sandbox::HandlerFileFormat;

use super::path_state::PathState;
use super::read;
use crate::directory::file_check::{format_of, stem_of};
use crate::manifest::MANIFEST_BYTES_MAX;
use crate::schedule::SCHEDULES_FILE;
use crate::versions::candidate::stable_stem;

/// Whether the version of a name that served last is a webhook.
pub(crate) type WasWebhookPredicate<'a> = &'a dyn Fn(&str) -> bool;

/// The module files that differ from `file` only in their extension, with their states. Only the first one counts.
///
/// A `.wasm` file comes first, so that an unrelated `.sql` file of the same name can't stop a handler.
pub(crate) fn existing_files(
    file: &Path,
    was_webhook: WasWebhookPredicate<'_>,
) -> impl Iterator<Item = (PathState, PathBuf)> {
    let existing = |format: HandlerFileFormat| {
        let path = file.with_extension(format.extension());
        let state = PathState::at(&path);
        (state != PathState::Missing).then_some((state, path))
    };

    let wasm = existing(HandlerFileFormat::Wasm);
    let sql = existing(HandlerFileFormat::Sql);
    let webhook = if wasm.is_none() && sql.is_none() {
        existing(HandlerFileFormat::Webhook).filter(|(_, path)| is_handler(path, was_webhook))
    } else {
        None
    };

    [wasm, sql, webhook].into_iter().flatten()
}

/// Whether a manifest without a module is a handler. A webhook that serves stays one whatever happens to its file, so
/// that a typo doesn't remove it. The candidate of a webhook is expected to be one too.
fn is_handler(manifest: &Path, was_webhook: WasWebhookPredicate<'_>) -> bool {
    let dir = manifest.parent().unwrap_or(Path::new(""));
    let stem = stem_of(manifest);
    let is_stable_webhook =
        |stable| format_of(&resolve(dir, stable, was_webhook)) == HandlerFileFormat::Webhook;

    is_webhook(manifest) || was_webhook(&stem) || stable_stem(&stem).is_some_and(is_stable_webhook)
}

/// Whether this manifest has the table `[webhook]`. Blocking.
pub fn is_webhook(manifest: &Path) -> bool {
    // A schedule may be named `webhook`.
    if manifest.ends_with(SCHEDULES_FILE) {
        return false;
    }
    let Ok(file) = read::open_regular_file(manifest) else {
        return false;
    };

    let mut bytes = Vec::new();
    let was_read = file
        .take(MANIFEST_BYTES_MAX)
        .read_to_end(&mut bytes)
        .is_ok();
    was_read && HandlerFileFormat::from_contents(&bytes) == HandlerFileFormat::Webhook
}

/// The module file of the name `stem` in `dir`. It need not exist.
pub(crate) fn resolve(dir: &Path, stem: &str, was_webhook: WasWebhookPredicate<'_>) -> PathBuf {
    let default = dir.join(HandlerFileFormat::Wasm.file_name(stem));
    let first = existing_files(&default, was_webhook).next();
    first.map_or(default, |(_, path)| path)
}

/// Like [`resolve`], but ignores which version served last.
pub(crate) fn resolve_from_files(dir: &Path, stem: &str) -> PathBuf {
    resolve(dir, stem, &|_| false)
}

/// The module file of the stable version; `None` if the module is not a candidate.
pub(crate) fn stable_path_of(path: &Path) -> Option<PathBuf> {
    let stem = path.file_stem()?.to_string_lossy();
    let stable = resolve_from_files(path.parent()?, stable_stem(&stem)?);
    if stable.exists() {
        return Some(stable);
    }

    // A missing stable file is expected in the candidate's format.
    Some(stable.with_extension(path.extension()?))
}

/// The message for a candidate whose stable version is missing, or serves none of its kinds.
pub(crate) fn missing_stable_message(path: &Path, kind: &Name) -> String {
    let stable = stable_path_of(path).unwrap_or_default();
    let name = stable.file_name().unwrap_or_default().to_string_lossy();

    if stable.exists() {
        format!("it is a candidate for {name}, which does not serve {kind}")
    } else {
        format!("it is a candidate for {name}, which is missing")
    }
}

/// The message for a file that is ignored because `first` has the same name.
pub(crate) fn shadowed_message(first: &Path) -> String {
    let first = first.file_name().unwrap_or_default().to_string_lossy();
    format!("it is ignored, because {first} has the same name: remove one of the two")
}
