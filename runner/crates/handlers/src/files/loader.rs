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
use hourhand_sandbox::{Format, HandlerMetadata, LoadError, Module, declared_in};
use hourhand_util::loop_monitor::MonitoredLoop;

use super::read;
use super::scan::FileId;
use crate::directory::{file_check, manifest_file};
use crate::registry::Shared;
use crate::versions::history_file::HistoryUpdate;
use crate::versions::pins;
use crate::versions::restore::{RestoreError, RestoreOrder, Restored, RestoredManifest, Which};
use crate::{Versions, served_stem, sha256_of};

#[derive(Debug, Clone)]
pub(crate) struct LoadOrder {
    pub(crate) path: PathBuf,
    pub(crate) stem: String,
    /// The file state that the scan saw.
    pub(crate) id: FileId,
    /// Hashes that needn't be loaded again: those of the last module that loaded, and of the latest failures.
    pub(crate) known: Vec<String>,
    /// If set, the contents are accepted only when their hash equals `read`, the hash from the previous read.
    pub(crate) twice: bool,
    pub(crate) read: Option<String>,
}

/// The result of a load.
#[derive(Debug)]
pub(crate) enum Loaded {
    /// The file has one of the `known` hashes.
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

/// Processes load orders until the sender is dropped. If `compiler` is set, modules that need compiling are forwarded to it.
pub(crate) fn run(
    shared: &Shared,
    monitored: &MonitoredLoop,
    ordered: &Receiver<LoadOrder>,
    compiler: Option<&Sender<LoadOrder>>,
    done: &SyncSender<()>,
) {
    let mut published = clock::monotonic();
    let at_rest = || {
        shared.publish();
        // Wake the scan thread, so that it recomputes when its next scan is due. A full channel wakes it too.
        let _ = done.try_send(());
        shared.sandbox.trim_cache();
        shared.config.versions.iter().for_each(Versions::trim);
    };
    while let Some(order) = next(monitored, ordered, at_rest) {
        if shared.stopping.load(Ordering::Acquire) {
            return;
        }
        let blocked = monitored.blocked_on_os();
        // Catch panics: an order without a result would leave its file pending forever.
        let loaded = catch_unwind(AssertUnwindSafe(|| {
            load(shared, &order, compiler.is_none())
        }))
        .unwrap_or_else(|_| Ok(Loaded::Unreadable("loading it panicked".to_owned())));
        drop(blocked);
        let now = clock::monotonic();
        let needs_compiler = loaded.is_err();
        if let Some(entry) = shared.directory.lock().get_mut(&order.path) {
            match loaded {
                Ok(loaded) => entry.loaded(&order, loaded, now, clock::wall_ms()),
                Err(NeedsCompiler(declared)) => entry.compiles(&order, &declared, now),
            }
        }
        if let Some(compiler) = compiler.filter(|_| needs_compiler) {
            // The receiver is gone only when this thread is about to end.
            let _ = compiler.send(order);
        }
        if now.duration_since(published) >= PUBLISH_EVERY {
            published = now;
            shared.publish();
            let _ = done.try_send(());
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
    asked: &Receiver<Task>,
    done: &SyncSender<()>,
) {
    let versions = shared.config.versions.as_ref();
    if let Some(versions) = versions {
        versions.note_removed(|stem| shared.directory.lock().get(stem).is_some());
    }
    while let Some(task) = next(monitored, asked, || {}) {
        if shared.stopping.load(Ordering::Acquire) {
            return;
        }
        let blocked = monitored.blocked_on_os();
        let order = match task {
            Task::Restore(order) => order,
            Task::Remember(update) => {
                versions.inspect(|versions| versions.remember(&update));
                continue;
            }
            Task::Tell(done) => {
                let _ = done.send(());
                continue;
            }
        };
        let restored = catch_unwind(AssertUnwindSafe(|| restore(shared, &order)))
            .unwrap_or_else(|_| Err(RestoreError::Failed("loading it panicked".to_owned())));
        drop(blocked);
        if let Some(entry) = shared.directory.lock().get_mut(&order.path) {
            entry.restored(&order, restored, clock::wall_ms());
        }
        shared.publish();
        let _ = done.try_send(());
    }
}

/// The next order; `None` when the sender is dropped. Calls `before_rest` before it blocks on an empty queue.
fn next<T>(
    monitored: &MonitoredLoop,
    ordered: &Receiver<T>,
    before_rest: impl FnOnce(),
) -> Option<T> {
    if let Ok(order) = ordered.try_recv() {
        return Some(order);
    }
    let blocked = monitored.blocked_on_os();
    before_rest();
    drop(blocked);
    let _idle = monitored.idle();
    ordered.recv().ok()
}

/// Loads a stored version; `None` when there is none.
pub(crate) fn restore(
    shared: &Shared,
    order: &RestoreOrder,
) -> Result<Option<Restored>, RestoreError> {
    let versions = shared.config.versions.as_ref();
    let mut was_removed = false;
    let (stored, whose) = match &order.which {
        Which::Pinned(pin) => {
            let wanted = pin.wanted.clone()?;
            let stored = pins::find(
                &order.path,
                &wanted,
                versions,
                shared.config.module_bytes_max,
            )?;
            (Some(stored), format!("it is pinned to {wanted}: "))
        }
        Which::Promoted(sha256) => {
            let bytes = versions.and_then(|versions| versions.of_either(&order.stem, sha256));
            let bytes = bytes
                .ok_or_else(|| "it is no longer kept: put it into the directory".to_owned())?;
            (
                Some(pins::StoredVersion {
                    bytes,
                    manifest: pins::StoredManifest::Unknown,
                }),
                String::new(),
            )
        }
        Which::WithSteps(kind) => {
            let history = versions
                .and_then(|it| it.history(&order.stem).ok())
                .unwrap_or_default();
            let served = history.served().iter().rev();
            let mut kept =
                served.filter_map(|it| versions?.stored(&order.stem, &it.version).ok()?);
            (
                kept.find(|it| file_check::kinds_with_steps(&it.bytes).contains(kind)),
                String::new(),
            )
        }
        Which::Last => {
            let mut last = versions
                .map(|it| it.last(&order.stem))
                .transpose()?
                .flatten();
            if last.is_none() {
                last = versions.and_then(|it| it.last_before_rollback(&order.stem));
                was_removed = true;
            }
            (last, String::new())
        }
    };
    let Some(stored) = stored else {
        return Ok(None);
    };
    let sha256 = sha256_of(&stored.bytes);
    if let (Which::Pinned(_), Some(versions)) = (&order.which, versions) {
        versions.keep_if_new(&order.stem, &sha256, &stored.bytes);
    }
    let format = Format::of_stored(&stored.bytes);
    let module = match order.loaded.iter().find(|module| module.sha256() == sha256) {
        Some(module) => Arc::clone(module),
        None if order.compiled_only
            && format == Format::Wasm
            && !shared.sandbox.has_code(&stored.bytes, &sha256) =>
        {
            return Err(RestoreError::NotCompiled);
        }
        None => Arc::new(
            shared
                .sandbox
                .load_as(format, served_stem(&order.stem), &stored.bytes)
                .map_err(|error| format!("{whose}{error}"))?,
        ),
    };
    let manifest = match stored.applied_manifest() {
        pins::StoredManifest::Unknown => RestoredManifest::Directory,
        pins::StoredManifest::None => RestoredManifest::Own(None),
        pins::StoredManifest::Text(text) => {
            let parsed = manifest_file::parsed(&format!("{}.toml", order.stem), text);
            RestoredManifest::Own(Some(Arc::new(
                parsed.map_err(|problems| format!("{whose}{problems}"))?,
            )))
        }
    };
    Ok(Some(Restored {
        module,
        manifest,
        was_removed,
    }))
}

fn load(shared: &Shared, order: &LoadOrder, may_compile: bool) -> Result<Loaded, NeedsCompiler> {
    let bytes = match read::unchanged(&order.path, &order.id, FileId::same_length) {
        Ok(Some(bytes)) => bytes,
        Ok(None) => return Ok(Loaded::Changed),
        // Deleted since the scan: the next scan sees that.
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Loaded::Changed),
        Err(error) => return Ok(Loaded::Unreadable(error.to_string())),
    };
    let sha256 = sha256_of(&bytes);
    if order.known.contains(&sha256) {
        return Ok(Loaded::Known(sha256));
    }
    if order.twice && order.read.as_ref() != Some(&sha256) {
        return Ok(Loaded::ReadOnce(sha256));
    }
    let format = file_check::format_of(&order.path);
    if !may_compile && format == Format::Wasm && !shared.sandbox.has_code(&bytes, &sha256) {
        // A module that cannot be parsed is refused at once.
        if let Ok(declared) = declared_in(&bytes) {
            return Err(NeedsCompiler(declared));
        }
    }
    let started = clock::monotonic();
    Ok(
        match shared
            .sandbox
            .load_as(format, served_stem(&order.stem), &bytes)
        {
            Ok(module) => {
                let ms = clock::monotonic().duration_since(started).as_millis() as u64;
                let cached = module.build().compile_ms.is_none();
                tracing::info!(
                    file = %order.path.display(), hash = &sha256[..12], duration_ms = ms, cached,
                    "handler loaded"
                );
                if let Some(versions) = &shared.config.versions {
                    versions.keep(&order.stem, &sha256, &bytes);
                }
                Loaded::Version(Arc::new(module))
            }
            // The contents didn't cause this failure, so their hash is not recorded as known.
            Err(error @ LoadError::NotNow(_)) => Loaded::NotNow(error.to_string()),
            Err(error) => Loaded::Failed { sha256, error },
        },
    )
}
