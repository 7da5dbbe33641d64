//! Runs the blocking file calls of guests on one thread pool per handler.
//!
//! A call to a directory that does not respond (a lost network mount, a named pipe without a writer) cannot be ended.
//! The job ends at its timeout, and the call keeps its thread. Once all threads of a handler are blocked for
//! [`EXHAUSTED_AFTER`], its next jobs fail at once. Other handlers are not affected.

use std::collections::HashMap;
use std::fs::File;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use hourhand_core::clock::{Monotonic, monotonic};
use parking_lot::Mutex;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::JoinHandle;
use tokio::time::Instant;
use wasmtime::component::ResourceTable;
use wasmtime_wasi::filesystem::Descriptor;
use wasmtime_wasi::p1::WasiP1Ctx;

/// The maximum number of threads per handler.
const THREADS_MAX: usize = 32;
/// A handler's pool counts as exhausted when a probe task has waited this long for a thread.
const EXHAUSTED_AFTER: Duration = Duration::from_secs(5);

/// The threads of all handlers that have directories.
#[derive(Default)]
pub(crate) struct FileThreadPools(Mutex<HashMap<String, Arc<FileThreadPool>>>);

pub(crate) struct FileThreadPool {
    handle: Handle,
    runtime: Option<Runtime>,
    /// When the pending probe task was submitted; `None` once it has run.
    probe_submitted_at: Mutex<Option<Monotonic>>,
}

impl FileThreadPools {
    /// The threads of this handler. They are started with its first job.
    ///
    /// # Errors
    /// Why they cannot be started.
    pub(crate) fn for_handler(&self, handler: &str) -> std::io::Result<Arc<FileThreadPool>> {
        let mut pools = self.0.lock();
        if let Some(threads) = pools.get(handler) {
            return Ok(Arc::clone(threads));
        }

        let runtime = Builder::new_multi_thread()
            .worker_threads(1)
            .max_blocking_threads(THREADS_MAX)
            .thread_name("file-calls")
            .enable_time()
            .build()?;
        let threads = Arc::new(FileThreadPool {
            handle: runtime.handle().clone(),
            runtime: Some(runtime),
            probe_submitted_at: Mutex::default(),
        });

        pools.insert(handler.to_owned(), Arc::clone(&threads));
        Ok(threads)
    }
}

impl FileThreadPool {
    /// Whether calls of earlier jobs have blocked all threads for a while.
    pub(crate) fn is_exhausted(self: &Arc<Self>) -> bool {
        let mut probe_submitted_at = self.probe_submitted_at.lock();
        let now = monotonic();
        if let Some(submitted_at) = *probe_submitted_at {
            return now.duration_since(submitted_at) > EXHAUSTED_AFTER;
        }

        *probe_submitted_at = Some(now);
        let threads = Arc::clone(self);
        self.handle
            .spawn_blocking(move || *threads.probe_submitted_at.lock() = None);
        false
    }

    /// Drops files on these threads: closing them may be slow.
    fn close(&self, files: impl Send + 'static) -> JoinHandle<()> {
        self.handle.spawn_blocking(move || drop(files))
    }

    /// Runs a file call for as long as the caller waits. `None` if it panicked.
    pub(crate) async fn run_blocking<T: Send + 'static>(
        &self,
        call: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        self.handle.spawn_blocking(call).await.ok()
    }
}

/// Runs `guest` here, and its blocking calls on these threads.
pub(crate) async fn with_thread_pool<F: Future>(
    threads: Option<&FileThreadPool>,
    guest: F,
) -> F::Output {
    let mut guest = pin!(guest);
    poll_fn(|cx| {
        let _entered = threads.map(|threads| threads.handle.enter());
        guest.as_mut().poll(cx)
    })
    .await
}

/// The open files of one running job. They are closed on the threads of its handler, because that may take as long as
/// any call.
pub(crate) struct OpenFiles {
    threads: Arc<FileThreadPool>,
    /// The files, keyed by their address in memory.
    files: HashMap<usize, Arc<File>>,
    closing: Vec<JoinHandle<()>>,
}

impl OpenFiles {
    pub(crate) fn new(threads: Arc<FileThreadPool>) -> Self {
        Self {
            threads,
            files: HashMap::new(),
            closing: Vec::new(),
        }
    }

    pub(crate) fn threads(&self) -> &Arc<FileThreadPool> {
        &self.threads
    }

    /// Syncs with the resource table: tracks newly opened files and closes those that the guest has dropped. Returns the
    /// number of open files.
    pub(crate) fn sync_with_table(&mut self, table: &mut ResourceTable) -> usize {
        for object in table.iter_mut() {
            let file = match object.downcast_ref::<Descriptor>() {
                Some(Descriptor::File(file)) => &file.file,
                Some(Descriptor::Dir(dir)) => &dir.dir,
                None => continue,
            };
            self.files
                .entry(Arc::as_ptr(file).addr())
                .or_insert_with(|| Arc::clone(file));
        }

        let closed: Vec<_> = self
            .files
            .extract_if(|_, file| Arc::strong_count(file) == 1)
            .map(|(_, file)| file)
            .collect();
        if !closed.is_empty() {
            self.closing.retain(|closing| !closing.is_finished());
            self.closing.push(self.threads.close(closed));
        }

        self.files.len()
    }

    /// Closes all files and waits for that, at most until `deadline`. A finished job's files are then
    /// complete, on network mounts too.
    pub(crate) async fn close(mut self, wasi: WasiP1Ctx, deadline: Instant) {
        let files: Vec<_> = self.files.into_values().collect();
        self.closing.push(self.threads.close((wasi, files)));
        // After the timeout, unfinished closes continue in the background.
        let _ = tokio::time::timeout_at(deadline, join_all(self.closing)).await;
    }
}

impl Drop for FileThreadPool {
    fn drop(&mut self) {
        // Does not wait for calls that may never return.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}
