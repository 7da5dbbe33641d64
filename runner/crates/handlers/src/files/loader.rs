//! The three loader threads. The first reads and hashes the modules of the directory. It passes modules that need
//! compiling to the second, because that may take minutes. The third loads stored versions and writes the history, so a
//! rollback doesn't queue behind the directory's compilations.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, Sender, SyncSender};

use hourhand_core::clock;
use hourhand_core::names::Name;
use hourhand_sandbox::{
    HandlerFileFormat, HandlerMetadata, HandlerModule, ModuleLoadError, read_handler_metadata,
};
use hourhand_util::loop_monitor::LoopProgressReporter;

use super::load_batch::ModuleLoadBatch;
use super::path_state::FileFingerprint;
use super::read;
use crate::directory::{file_check, manifest_file};
use crate::manifest::served_kinds;
use crate::registry::HandlerRegistryState;
use crate::versions::history_file::HistoryFileWriteRequest;
use crate::versions::pins;
use crate::versions::restore::{
    RestoredManifest, RestoredVersion, VersionRestoreError, VersionRestoreRequest, VersionToRestore,
};
use crate::{HandlerVersionCache, SHORT_HASH_LEN, served_stem, sha256_of};

#[derive(Debug, Clone)]
pub(crate) struct ModuleLoadRequest {
    pub(crate) path: PathBuf,
    pub(crate) stem: String,
    /// The file state that the scan saw.
    pub(crate) fingerprint: FileFingerprint,
    /// Hashes that needn't be loaded again: those of the last module that loaded, and of the latest failures.
    pub(crate) known_hashes: Vec<String>,
    /// If set, the contents are accepted only when their hash equals that of the previous read.
    pub(crate) needs_two_reads: bool,
    pub(crate) previous_hash: Option<String>,
}

/// The result of a load.
#[derive(Debug)]
pub(crate) enum ModuleLoadOutcome {
    /// The file has one of the request's known hashes.
    KnownHash(String),
    Loaded(Arc<HandlerModule>),
    Failed {
        sha256: String,
        error: ModuleLoadError,
    },
    Unreadable(String),
    /// The machine lacked the resources to compile it now.
    OutOfResources(String),
    /// The file has changed since the scan.
    Changed,
    /// The first of two reads gave this hash. The file may be incomplete.
    ReadOnce(String),
}

/// The module needs compiling, which the first thread doesn't do. Holds the module's declared handlers.
struct ModuleNeedsCompiling(Vec<HandlerMetadata>);

/// Processes load requests until the sender is dropped. Modules that need compiling go into the
/// compile queue, and `compiler` gets one message for each.
pub(crate) fn run_module_loader(
    registry: &HandlerRegistryState,
    monitored: &LoopProgressReporter,
    requests: &Receiver<ModuleLoadRequest>,
    compiler: &Sender<()>,
    wake_scanner: &SyncSender<()>,
) {
    let may_compile = false;
    let mut batch = ModuleLoadBatch::new(registry, wake_scanner);

    while let Some(request) = receive_next(monitored, requests, || batch.finish()) {
        if registry.stopping.load(Ordering::Acquire) {
            return;
        }
        batch.publish_if_interval_has_passed();

        let loaded = load_and_record(registry, monitored, &request, may_compile, &mut batch);
        if let Err(ModuleNeedsCompiling(declared)) = loaded {
            queue_compilation(registry, request, &declared, &mut batch);
            // The receiver is gone only when this thread is about to end.
            let _ = compiler.send(());
        }
    }
}

/// Compiles the first module of the compile queue for each message, until the sender is dropped.
pub(crate) fn run_module_compiler(
    registry: &HandlerRegistryState,
    monitored: &LoopProgressReporter,
    queued: &Receiver<()>,
    wake_scanner: &SyncSender<()>,
) {
    let may_compile = true;
    let mut batch = ModuleLoadBatch::new(registry, wake_scanner);
    let mut previous_had_overdue_jobs = false;

    while receive_next(monitored, queued, || batch.finish()).is_some() {
        if registry.stopping.load(Ordering::Acquire) {
            return;
        }
        let Some(next) = registry.compile_queue.lock().pop() else {
            continue;
        };

        // Due jobs don't wait for a module that has none.
        if previous_had_overdue_jobs && !next.has_overdue_jobs {
            batch.publish();
        } else {
            batch.publish_if_interval_has_passed();
        }
        previous_had_overdue_jobs = next.has_overdue_jobs;

        // Only a load that may not compile returns an error.
        let _ = load_and_record(registry, monitored, &next.request, may_compile, &mut batch);
    }
}

/// Loads a module, and records the outcome in its entry.
fn load_and_record(
    registry: &HandlerRegistryState,
    monitored: &LoopProgressReporter,
    request: &ModuleLoadRequest,
    may_compile: bool,
    batch: &mut ModuleLoadBatch<'_>,
) -> Result<(), ModuleNeedsCompiling> {
    let blocked = monitored.loading_modules();
    // Catch panics: a request without a result would leave its file pending forever.
    let loaded = catch_unwind(AssertUnwindSafe(|| {
        load_module(registry, request, may_compile)
    }));
    drop(blocked);

    let outcome = match loaded {
        Ok(result) => result?,
        Err(_) => ModuleLoadOutcome::Unreadable("loading it panicked".to_owned()),
    };
    if let Some(entry) = registry.directory.lock().get_mut(&request.path) {
        entry.apply_load_result(request, outcome, clock::monotonic(), clock::wall_ms());
    }

    batch.needs_publish = true;
    batch.needs_trim = true;
    Ok(())
}

fn queue_compilation(
    registry: &HandlerRegistryState,
    request: ModuleLoadRequest,
    declared: &[HandlerMetadata],
    batch: &mut ModuleLoadBatch<'_>,
) {
    // Start with the module's own kinds, because `intended_kinds` omits them until the manifest is read.
    let mut kinds = served_kinds(served_stem(&request.stem), declared, None).unwrap_or_default();

    let now = clock::monotonic();
    if let Some(entry) = registry.directory.lock().get_mut(&request.path) {
        entry.record_compiling(&request, declared, now);
        kinds.extend(entry.intended_kinds(now));
        // If a version already serves, the snapshot doesn't change. Otherwise publishing reserves the kinds and restores a kept version.
        batch.needs_publish |= entry.last_served.is_none();
    }

    registry.compile_queue.lock().push(request, kinds);
    registry.compilation_queued.notify_one();
}

pub(crate) enum VersionCacheTask {
    Restore(VersionRestoreRequest),
    UpdateHistory(HistoryFileWriteRequest),
    /// Answers when all earlier tasks are done.
    Flush(tokio::sync::oneshot::Sender<()>),
}

/// Processes restores and history updates until the sender is dropped.
pub(crate) fn run_version_tasks(
    registry: &HandlerRegistryState,
    monitored: &LoopProgressReporter,
    tasks: &Receiver<VersionCacheTask>,
    wake_scanner: &SyncSender<()>,
) {
    let versions = registry.config.versions.as_ref();
    if let Some(versions) = versions {
        versions.record_removed_modules(|stem| registry.directory.lock().get(stem).is_some());
    }

    let mut batch = ModuleLoadBatch::new(registry, wake_scanner);

    while let Some(task) = receive_next(monitored, tasks, || batch.publish()) {
        if registry.stopping.load(Ordering::Acquire) {
            return;
        }
        batch.publish_if_interval_has_passed();

        let blocked = monitored.loading_modules();
        let request = match task {
            VersionCacheTask::Restore(request) => request,
            VersionCacheTask::UpdateHistory(update) => {
                if let Some(versions) = versions {
                    versions.update_history(&update);
                }
                continue;
            }
            VersionCacheTask::Flush(reply) => {
                batch.publish();
                let _ = reply.send(());
                continue;
            }
        };
        let restored = catch_unwind(AssertUnwindSafe(|| restore(registry, &request)))
            .unwrap_or_else(|_| {
                Err(VersionRestoreError::Failed(
                    "loading it panicked".to_owned(),
                ))
            });
        drop(blocked);

        if let Some(entry) = registry.directory.lock().get_mut(&request.path) {
            entry.apply_restore_result(&request, restored, clock::wall_ms());
        }
        batch.needs_publish = true;
    }
}

/// The next message; `None` when the sender is dropped. Calls `before_idle` before it blocks.
fn receive_next<T>(
    monitored: &LoopProgressReporter,
    receiver: &Receiver<T>,
    before_idle: impl FnOnce(),
) -> Option<T> {
    if let Ok(message) = receiver.try_recv() {
        return Some(message);
    }

    let blocked = monitored.blocked_on_os();
    before_idle();
    drop(blocked);

    let _idle = monitored.idle();
    receiver.recv().ok()
}

/// Loads a stored version; `None` when there is none.
pub(crate) fn restore(
    registry: &HandlerRegistryState,
    request: &VersionRestoreRequest,
) -> Result<Option<RestoredVersion>, VersionRestoreError> {
    let versions = registry.config.versions.as_ref();
    let mut was_removed = false;
    let mut error_prefix = String::new();

    let stored = match &request.target {
        VersionToRestore::Pinned(pin) => {
            let wanted = pin.hash_prefix.clone()?;
            error_prefix = format!("it is pinned to {wanted}: ");
            let bytes_max = registry.config.module_bytes_max;
            Some(pins::find_version(
                &request.path,
                &wanted,
                versions,
                bytes_max,
            )?)
        }
        VersionToRestore::Promoted(sha256) => {
            let bytes = versions
                .and_then(|versions| versions.read_stable_or_candidate(&request.stem, sha256))
                .ok_or_else(|| "it is no longer kept: put it into the directory".to_owned())?;
            Some(pins::ModuleBytesAndManifest {
                bytes,
                manifest: pins::SavedManifestText::Unknown,
            })
        }
        VersionToRestore::WithSteps(kind) => {
            versions.and_then(|versions| latest_with_steps(versions, &request.stem, kind))
        }
        VersionToRestore::LastServed => {
            let Some(versions) = versions else {
                return Ok(None);
            };
            let last = versions.read_last_served(&request.stem)?;
            was_removed = last.is_none();
            last.or_else(|| versions.last_before_rollback(&request.stem))
        }
    };
    let Some(stored) = stored else {
        return Ok(None);
    };

    let sha256 = sha256_of(&stored.bytes);
    if let (VersionToRestore::Pinned(_), Some(versions)) = (&request.target, versions) {
        versions.keep_if_new(&request.stem, &sha256, &stored.bytes);
    }

    let module = load_stored_module(registry, request, &stored.bytes, &sha256, &error_prefix)?;
    let manifest = match stored.applied_manifest() {
        pins::SavedManifestText::Unknown => RestoredManifest::Directory,
        pins::SavedManifestText::None => RestoredManifest::Own(None),
        pins::SavedManifestText::Text(text) => {
            let parsed = manifest_file::parse(&format!("{}.toml", request.stem), text)
                .map_err(|problems| format!("{error_prefix}{problems}"))?;
            RestoredManifest::Own(Some(Arc::new(parsed)))
        }
    };

    Ok(Some(RestoredVersion {
        module,
        manifest,
        was_removed,
    }))
}

/// The most recently served version that is still stored, and in which `kind` has steps.
fn latest_with_steps(
    versions: &HandlerVersionCache,
    stem: &str,
    kind: &Name,
) -> Option<pins::ModuleBytesAndManifest> {
    let history = versions.history(stem).ok()?;

    history
        .served()
        .iter()
        .rev()
        .filter_map(|served| versions.read_version(stem, &served.version).ok()?)
        .find(|stored| file_check::kinds_with_steps(&stored.bytes).contains(kind))
}

/// Loads the bytes of a stored version, unless the request has that module already.
fn load_stored_module(
    registry: &HandlerRegistryState,
    request: &VersionRestoreRequest,
    bytes: &[u8],
    sha256: &str,
    error_prefix: &str,
) -> Result<Arc<HandlerModule>, VersionRestoreError> {
    if let Some(module) = request
        .loaded
        .iter()
        .find(|module| module.sha256() == sha256)
    {
        return Ok(Arc::clone(module));
    }

    let format = HandlerFileFormat::from_contents(bytes);
    if request.compiled_only
        && format == HandlerFileFormat::Wasm
        && !registry.sandbox.has_cached_code(bytes, sha256)
    {
        return Err(VersionRestoreError::NotCompiled);
    }

    let module = registry
        .sandbox
        .load_as(format, served_stem(&request.stem), bytes)
        .map_err(|error| format!("{error_prefix}{error}"))?;
    Ok(Arc::new(module))
}

fn load_module(
    registry: &HandlerRegistryState,
    request: &ModuleLoadRequest,
    may_compile: bool,
) -> Result<ModuleLoadOutcome, ModuleNeedsCompiling> {
    let bytes = match read::if_unchanged(
        &request.path,
        &request.fingerprint,
        FileFingerprint::same_file_and_length,
    ) {
        Ok(Some(bytes)) => bytes,
        Ok(None) => return Ok(ModuleLoadOutcome::Changed),
        // Deleted since the scan: the next scan sees that.
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            return Ok(ModuleLoadOutcome::Changed);
        }
        Err(error) => return Ok(ModuleLoadOutcome::Unreadable(error.to_string())),
    };

    let sha256 = sha256_of(&bytes);
    if request.known_hashes.contains(&sha256) {
        return Ok(ModuleLoadOutcome::KnownHash(sha256));
    }
    if request.needs_two_reads && request.previous_hash.as_ref() != Some(&sha256) {
        return Ok(ModuleLoadOutcome::ReadOnce(sha256));
    }

    let format = file_check::format_of(&request.path);
    if !may_compile
        && format == HandlerFileFormat::Wasm
        && !registry.sandbox.has_cached_code(&bytes, &sha256)
    {
        // A module that cannot be parsed is refused at once.
        if let Ok(declared) = read_handler_metadata(&bytes) {
            return Err(ModuleNeedsCompiling(declared));
        }
    }

    let started = clock::monotonic();
    let stem = served_stem(&request.stem);
    let module = match registry.sandbox.load_as(format, stem, &bytes) {
        Ok(module) => module,
        // The contents didn't cause this failure, so their hash is not recorded as known.
        Err(error @ ModuleLoadError::Transient(_)) => {
            return Ok(ModuleLoadOutcome::OutOfResources(error.to_string()));
        }
        Err(error) => return Ok(ModuleLoadOutcome::Failed { sha256, error }),
    };

    let duration_ms = clock::monotonic().duration_since(started).as_millis() as u64;
    let cached = module.compilation().compile_ms.is_none();
    tracing::info!(
        file = %request.path.display(), hash = &sha256[..SHORT_HASH_LEN], duration_ms, cached,
        "handler loaded"
    );

    if let Some(versions) = &registry.config.versions {
        versions.keep(&request.stem, &sha256, &bytes);
    }
    Ok(ModuleLoadOutcome::Loaded(Arc::new(module)))
}
