//! Starts a runner on its own threads in this process, and returns a handle to wait for it or stop it.

use std::sync::Arc;
use std::thread;

use anyhow::Context;
use hourhand_handlers::HandlerRegistry;
use hourhand_store::Store;
use hourhand_util::loop_monitor::LoopMonitor;
use tokio::sync::oneshot;

use crate::{Runner, RunnerExit};

/// A runner that was started. Dropping it stops the runner, and waits for that.
pub struct RunnerHandle {
    thread: Option<thread::JoinHandle<anyhow::Result<RunnerExit>>>,
    stop: Option<oneshot::Sender<()>>,
    ready: oneshot::Receiver<RunnerServices>,
}

/// The parts of a runner that its caller may use.
#[derive(Clone)]
pub struct RunnerServices {
    /// Its store.
    pub store: Arc<dyn Store>,
    /// Its handlers.
    pub registry: HandlerRegistry,
    /// The runtime for store calls.
    pub io: tokio::runtime::Handle,
    /// Its loops.
    #[doc(hidden)]
    pub loops: LoopMonitor,
}

impl Runner {
    /// Starts the runner. It stops at SIGTERM, SIGINT or [`RunnerHandle::stop`], or once it is idle if its
    /// settings say so.
    ///
    /// # Errors
    /// When there is no thread for it.
    pub fn start(self) -> anyhow::Result<RunnerHandle> {
        let (stop, stop_receiver) = oneshot::channel();
        let (ready_sender, ready) = oneshot::channel();
        let thread = thread::Builder::new()
            .name("runner".to_owned())
            .spawn(move || self.run(ready_sender, stop_receiver))
            .context("cannot start the runner's thread")?;

        Ok(RunnerHandle {
            thread: Some(thread),
            stop: Some(stop),
            ready,
        })
    }
}

impl RunnerHandle {
    /// Waits until the store has answered and the runner claims jobs. Its handlers may still load ([`HandlerRegistry::wait_for_startup`]).
    /// `None` when it ended before; [`wait`](Self::wait) returns the reason. Call it only once.
    pub async fn ready(&mut self) -> Option<RunnerServices> {
        (&mut self.ready).await.ok()
    }

    /// As [`ready`](Self::ready), for a thread that may block.
    pub fn wait_ready(&mut self) -> Option<RunnerServices> {
        let (_, closed) = oneshot::channel();
        let ready = std::mem::replace(&mut self.ready, closed);
        ready.blocking_recv().ok()
    }

    /// Asks the runner to stop, as SIGTERM would.
    pub fn stop(&mut self) {
        self.stop.take();
    }

    /// Blocks until the runner has ended.
    ///
    /// # Errors
    /// When the runner could not be set up, the store rejected it, or one of its loops failed.
    pub fn wait(mut self) -> anyhow::Result<RunnerExit> {
        self.join().unwrap_or(Ok(RunnerExit::Clean))
    }

    fn join(&mut self) -> Option<anyhow::Result<RunnerExit>> {
        let joined = self.thread.take()?.join();
        Some(joined.unwrap_or_else(|_| Err(anyhow::anyhow!("the runner panicked"))))
    }
}

impl Drop for RunnerHandle {
    fn drop(&mut self) {
        self.stop();
        self.join();
    }
}
