//! Runs a command's background tasks on a separate thread beside its runner, so that they delay no job.

use std::future::Future;
use std::thread;

use hourhand_admin::operate::exit::ActionError;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

/// The background thread. Dropping it stops the tasks and joins the thread.
pub struct BackgroundThread {
    /// Runs further tasks on this thread.
    pub runtime: Handle,
    stop: Option<oneshot::Sender<()>>,
    thread: Option<thread::JoinHandle<()>>,
}

impl BackgroundThread {
    /// Starts `tasks` on a thread with this name. The receiver that they get resolves when this
    /// value is dropped, and they must end soon after.
    ///
    /// # Errors
    /// When the thread or its runtime cannot be created.
    pub fn start<F: Future<Output = ()>>(
        name: &str,
        tasks: impl FnOnce(oneshot::Receiver<()>) -> F + Send + 'static,
    ) -> Result<Self, ActionError> {
        let (stop, stopped) = oneshot::channel::<()>();
        let failed = |error| {
            ActionError::failed(format!("cannot start what runs beside the runner: {error}"))
        };

        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(failed)?;
        let handle = runtime.handle().clone();

        let serve = move || {
            runtime.block_on(tasks(stopped));
            runtime.shutdown_background();
        };
        let thread = thread::Builder::new()
            .name(name.to_owned())
            .spawn(serve)
            .map_err(failed)?;

        Ok(Self {
            runtime: handle,
            stop: Some(stop),
            thread: Some(thread),
        })
    }
}

impl Drop for BackgroundThread {
    fn drop(&mut self) {
        self.stop.take();
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}
