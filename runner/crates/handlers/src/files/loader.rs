//! The three loader threads. The first reads and hashes the modules of the directory. It passes modules that need
//! compiling to the second, because that may take minutes. The third loads stored versions and writes the history, so a
//! rollback doesn't queue behind the directory's compilations.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, Sender, SyncSender};
use std::time::Duration;

use hourhand_core::clock;
use hourhand_core::names::Name;
use hourhand_sandbox::{Format, HandlerMetadata, LoadError, Module, declared_in};
use hourhand_util::loop_monitor::MonitoredLoop;

use super::read;
use super::scan::FileId;
use crate::directory::{file_check, manifest_file};
use crate::registry::Shared;
use crate::versions::history_file::HistoryUpdate;
use crate::versions::pins;
use crate::versions::restore::{RestoreError, RestoreOrder, Restored, RestoredManifest, Which};
use crate::{SHORT_HASH_LEN, Versions, served_stem, sha256_of};

#[derive(Debug, Clone)]
pub(crate) struct LoadOrder {
    pub(crate) path: PathBuf,
    pub(crate) stem: String,
    /// The file state that the scan saw.
    pub(crate) id: FileId,
    /// Hashes that needn't be loaded again: those of the last module that loaded, and of the latest failures.
    pub(crate) known: Vec<String>,
    /// If set, the contents are accepted only when their hash equals that of the previous read.
    pub(crate) twice: bool,
    pub(crate) read: Option<String>,
}

/// The result of a load.
#[derive(Debug)]
pub(crate) enum Loaded {
    /// The file has one of the request's known hashes.
    Known(String),
    Version(Arc<Module>),
    Failed {
        sha256: String,
        error: LoadError,
    },
    Unreadable(String),
    /// The machine lacked the resources to compile it now.
    NotNow(String),
    /// The file has changed since the scan.
    Changed,
    /// The first of two reads gave this hash. The file may be incomplete.
    ReadOnce(String),
}

/// The module needs compiling, which the first thread doesn't do. Holds the module's declared handlers.
struct NeedsCompiler(Vec<HandlerMetadata>);

/// How often a new snapshot is published while more loads are queued.
const PUBLISH_EVERY: Duration = Duration::from_millis(100);

/// Processes load requests until the sender is dropped. If `compiler` is set, modules that need
/// compiling are forwarded to it.
pub(crate) fn run(
    shared: &Shared,
    monitored: &MonitoredLoop,
    requests: &Receiver<LoadOrder>,
    compiler: Option<&Sender<LoadOrder>>,
    wake_scanner: &SyncSender<()>,
) {
    let mut published_at = clock::monotonic();
    let before_idle = || {
        shared.publish();
        // Wake the scan thread, so that it recomputes when its next scan is due. A full channel wakes it too.
        let _ = wake_scanner.try_send(());
        shared.sandbox.trim_cache();
        if let Some(versions) = &shared.config.versions {
            versions.trim();
        }
    };

    while let Some(request) = next(monitored, requests, before_idle) {
        if shared.stopping.load(Ordering::Acquire) {
            return;
        }

        let blocked = monitored.blocked_on_os();
        let may_compile = compiler.is_none();
        // Catch panics: a request without a result would leave its file pending forever.
        let loaded = catch_unwind(AssertUnwindSafe(|| load(shared, &request, may_compile)))
            .unwrap_or_else(|_| Ok(Loaded::Unreadable("loading it panicked".to_owned())));
        drop(blocked);

        let now = clock::monotonic();
        let needs_compiler = loaded.is_err();
        if let Some(entry) = shared.directory.lock().get_mut(&request.path) {
            match loaded {
                Ok(loaded) => entry.loaded(&request, loaded, now, clock::wall_ms()),
                Err(NeedsCompiler(declared)) => entry.compiles(&request, &declared, now),
            }
        }
        if needs_compiler && let Some(compiler) = compiler {
            // The receiver is gone only when this thread is about to end.
            let _ = compiler.send(request);
        }

        if now.duration_since(published_at) >= PUBLISH_EVERY {
            published_at = now;
            shared.publish();
            let _ = wake_scanner.try_send(());
        }
    }
}

pub(crate) enum Task {
    Restore(RestoreOrder),
    Remember(HistoryUpdate),
    /// Answers when all earlier tasks are done.
    Tell(tokio::sync::oneshot::Sender<()>),
}

/// Processes restores and history updates until the sender is dropped.
pub(crate) fn run_versions(
    shared: &Shared,
    monitored: &MonitoredLoop,
    tasks: &Receiver<Task>,
    wake_scanner: &SyncSender<()>,
) {
    let versions = shared.config.versions.as_ref();
    if let Some(versions) = versions {
        versions.note_removed(|stem| shared.directory.lock().get(stem).is_some());
    }

    while let Some(task) = next(monitored, tasks, || {}) {
        if shared.stopping.load(Ordering::Acquire) {
            return;
        }

        let blocked = monitored.blocked_on_os();
        let request = match task {
            Task::Restore(request) => request,
            Task::Remember(update) => {
                if let Some(versions) = versions {
                    versions.remember(&update);
                }
                continue;
            }
            Task::Tell(reply) => {
                let _ = reply.send(());
                continue;
            }
        };
        let restored = catch_unwind(AssertUnwindSafe(|| restore(shared, &request)))
            .unwrap_or_else(|_| Err(RestoreError::Failed("loading it panicked".to_owned())));
        drop(blocked);

        if let Some(entry) = shared.directory.lock().get_mut(&request.path) {
            entry.restored(&request, restored, clock::wall_ms());
        }
        shared.publish();
        let _ = wake_scanner.try_send(());
    }
}

/// The next message; `None` when the sender is dropped. Calls `before_idle` before it blocks.
fn next<T>(
    monitored: &MonitoredLoop,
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
    shared: &Shared,
    request: &RestoreOrder,
) -> Result<Option<Restored>, RestoreError> {
    let versions = shared.config.versions.as_ref();
    let mut was_removed = false;
    let mut error_prefix = String::new();

    let stored = match &request.which {
        Which::Pinned(pin) => {
            let wanted = pin.wanted.clone()?;
            error_prefix = format!("it is pinned to {wanted}: ");
            let bytes_max = shared.config.module_bytes_max;
            Some(pins::find(&request.path, &wanted, versions, bytes_max)?)
        }
        Which::Promoted(sha256) => {
            let bytes = versions
                .and_then(|versions| versions.of_either(&request.stem, sha256))
                .ok_or_else(|| "it is no longer kept: put it into the directory".to_owned())?;
            Some(pins::StoredVersion {
                bytes,
                manifest: pins::StoredManifest::Unknown,
            })
        }
        Which::WithSteps(kind) => {
            versions.and_then(|versions| latest_with_steps(versions, &request.stem, kind))
        }
        Which::Last => {
            let Some(versions) = versions else {
                return Ok(None);
            };
            let last = versions.last(&request.stem)?;
            was_removed = last.is_none();
            last.or_else(|| versions.last_before_rollback(&request.stem))
        }
    };
    let Some(stored) = stored else {
        return Ok(None);
    };

    let sha256 = sha256_of(&stored.bytes);
    if let (Which::Pinned(_), Some(versions)) = (&request.which, versions) {
        versions.keep_if_new(&request.stem, &sha256, &stored.bytes);
    }

    let module = load_stored_module(shared, request, &stored.bytes, &sha256, &error_prefix)?;
    let manifest = match stored.applied_manifest() {
        pins::StoredManifest::Unknown => RestoredManifest::Directory,
        pins::StoredManifest::None => RestoredManifest::Own(None),
        pins::StoredManifest::Text(text) => {
            let parsed = manifest_file::parsed(&format!("{}.toml", request.stem), text)
                .map_err(|problems| format!("{error_prefix}{problems}"))?;
            RestoredManifest::Own(Some(Arc::new(parsed)))
        }
    };

    Ok(Some(Restored {
        module,
        manifest,
        was_removed,
    }))
}

/// The most recently served version that is still stored, and in which `kind` has steps.
fn latest_with_steps(versions: &Versions, stem: &str, kind: &Name) -> Option<pins::StoredVersion> {
    let history = versions.history(stem).ok()?;

    history
        .served()
        .iter()
        .rev()
        .filter_map(|served| versions.stored(stem, &served.version).ok()?)
        .find(|stored| file_check::kinds_with_steps(&stored.bytes).contains(kind))
}

/// Loads the bytes of a stored version, unless the request has that module already.
fn load_stored_module(
    shared: &Shared,
    request: &RestoreOrder,
    bytes: &[u8],
    sha256: &str,
    error_prefix: &str,
) -> Result<Arc<Module>, RestoreError> {
    if let Some(module) = request
        .loaded
        .iter()
        .find(|module| module.sha256() == sha256)
    {
        return Ok(Arc::clone(module));
    }

    let format = Format::of_stored(bytes);
    if request.compiled_only && format == Format::Wasm && !shared.sandbox.has_code(bytes, sha256) {
        return Err(RestoreError::NotCompiled);
    }

    let module = shared
        .sandbox
        .load_as(format, served_stem(&request.stem), bytes)
        .map_err(|error| format!("{error_prefix}{error}"))?;
    Ok(Arc::new(module))
}

fn load(shared: &Shared, request: &LoadOrder, may_compile: bool) -> Result<Loaded, NeedsCompiler> {
    let bytes = match read::unchanged(&request.path, &request.id, FileId::same_length) {
        Ok(Some(bytes)) => bytes,
        Ok(None) => return Ok(Loaded::Changed),
        // Deleted since the scan: the next scan sees that.
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Loaded::Changed),
        Err(error) => return Ok(Loaded::Unreadable(error.to_string())),
    };

    let sha256 = sha256_of(&bytes);
    if request.known.contains(&sha256) {
        return Ok(Loaded::Known(sha256));
    }
    if request.twice && request.read.as_ref() != Some(&sha256) {
        return Ok(Loaded::ReadOnce(sha256));
    }

    let format = file_check::format_of(&request.path);
    if !may_compile && format == Format::Wasm && !shared.sandbox.has_code(&bytes, &sha256) {
        // A module that cannot be parsed is refused at once.
        if let Ok(declared) = declared_in(&bytes) {
            return Err(NeedsCompiler(declared));
        }
    }

    let started = clock::monotonic();
    let stem = served_stem(&request.stem);
    let module = match shared.sandbox.load_as(format, stem, &bytes) {
        Ok(module) => module,
        // The contents didn't cause this failure, so their hash is not recorded as known.
        Err(error @ LoadError::NotNow(_)) => return Ok(Loaded::NotNow(error.to_string())),
        Err(error) => return Ok(Loaded::Failed { sha256, error }),
    };

    let duration_ms = clock::monotonic().duration_since(started).as_millis() as u64;
    let cached = module.build().compile_ms.is_none();
    tracing::info!(
        file = %request.path.display(), hash = &sha256[..SHORT_HASH_LEN], duration_ms, cached,
        "handler loaded"
    );

    if let Some(versions) = &shared.config.versions {
        versions.keep(&request.stem, &sha256, &bytes);
    }
    Ok(Loaded::Version(Arc::new(module)))
}
