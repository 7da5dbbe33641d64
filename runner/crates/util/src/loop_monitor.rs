//! Watches the runner's essential loops, both tasks and threads, so that a service manager can restart a stuck runner.
//!
//! A loop counts its steps, and declares when it may make no progress: while it is idle, or blocked on the machine (a file
//! system, the compiler, a slow link to the store). A restart then would only interrupt what still works. Steps count whether
//! the store answers or not: an outage is no reason for a restart. A loop that makes no progress at other times is stuck. A
//! loop that panics is broken, and the runner ends with it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch::Sender;

mod stall_detector;

pub use stall_detector::LoopStallDetector;

/// The loops of a runner. Clones share one registry.
#[derive(Debug, Clone, Default)]
pub struct LoopMonitor(Arc<LoopRegistry>);

#[derive(Debug, Default)]
struct LoopRegistry {
    loops: Mutex<Vec<Arc<RegisteredLoop>>>,
    panicked_loop: Sender<Option<&'static str>>,
    running_compilations: AtomicUsize,
}

#[derive(Debug)]
struct RegisteredLoop {
    name: &'static str,
    steps: AtomicU64,
    state: AtomicU8,
    fault: AtomicU8,
}

/// Values of [`RegisteredLoop::state`].
const RUNNING: u8 = 0;
const IDLE: u8 = 1;
const BLOCKED: u8 = 2;
const LOADING_MODULES: u8 = 3;

/// The value of [`RegisteredLoop::fault`] while no [`InjectedLoopFault`] is injected.
const NO_FAULT: u8 = 0;

/// The state of one loop at a check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LoopLivenessSample {
    /// Its step count. The loop is stuck if the count is the same at the next check.
    Steps(u64),
    /// It has nothing to do or waits for a compilation, and need not make progress.
    Idle,
    /// It is blocked on the machine, after so many steps. A restart would not help.
    Blocked(u64),
}

/// A fault to inject into a loop.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InjectedLoopFault {
    /// It panics.
    Panic = 1,
    /// It hangs.
    Hang = 2,
}

impl LoopMonitor {
    /// Adds a loop.
    pub fn register(&self, name: &'static str) -> LoopProgressReporter {
        let entry = Arc::new(RegisteredLoop {
            name,
            steps: 0.into(),
            state: AtomicU8::new(RUNNING),
            fault: AtomicU8::new(NO_FAULT),
        });
        self.0.loops.lock().push(Arc::clone(&entry));

        LoopProgressReporter {
            monitor: self.clone(),
            entry,
        }
    }

    /// A module is being compiled until the returned guard is dropped. The caller must limit that time.
    pub fn compiling(&self) -> CompilationGuard<'_> {
        self.0.running_compilations.fetch_add(1, Relaxed);
        CompilationGuard(&self.0)
    }

    /// The name and current state of each loop.
    pub fn progress(&self) -> Vec<(&'static str, LoopLivenessSample)> {
        let is_compiling = self.0.running_compilations.load(Relaxed) > 0;
        let loops = self.0.loops.lock();
        loops
            .iter()
            .map(|entry| (entry.name, entry.progress(is_compiling)))
            .collect()
    }

    /// Resolves when a loop has panicked, with its name.
    pub async fn wait_for_panic(&self) -> &'static str {
        let mut panicked_loop = self.0.panicked_loop.subscribe();
        match panicked_loop.wait_for(Option::is_some).await {
            Ok(name) => name.unwrap_or_default(),
            // Unreachable: `self` keeps the sender alive.
            Err(_) => std::future::pending().await,
        }
    }

    /// The names of all loops.
    #[doc(hidden)]
    pub fn names(&self) -> Vec<&'static str> {
        self.0.loops.lock().iter().map(|entry| entry.name).collect()
    }

    /// Makes a loop fail at its next step, for tests.
    #[doc(hidden)]
    pub fn inject(&self, name: &str, fault: InjectedLoopFault) {
        for entry in self.0.loops.lock().iter() {
            if entry.name == name {
                entry.fault.store(fault as u8, Relaxed);
            }
        }
    }
}

impl RegisteredLoop {
    fn progress(&self, is_compiling: bool) -> LoopLivenessSample {
        let steps = self.steps.load(Relaxed);
        match self.state.load(Relaxed) {
            IDLE => LoopLivenessSample::Idle,
            LOADING_MODULES if is_compiling => LoopLivenessSample::Idle,
            BLOCKED | LOADING_MODULES => LoopLivenessSample::Blocked(steps),
            _ => LoopLivenessSample::Steps(steps),
        }
    }

    fn step(&self) {
        self.steps.fetch_add(1, Relaxed);
        if self.fault.load(Relaxed) != NO_FAULT {
            self.trigger_fault();
        }
    }

    #[cold]
    fn trigger_fault(&self) {
        let fault = self.fault.swap(NO_FAULT, Relaxed);
        assert!(
            fault != InjectedLoopFault::Panic as u8,
            "the loop {} was made to fail",
            self.name
        );

        if fault == InjectedLoopFault::Hang as u8 {
            loop {
                std::thread::sleep(Duration::from_secs(1));
            }
        }
    }
}

/// The handle through which a loop reports its progress. Dropping it unregisters the loop, and
/// reports a panic if one caused the drop.
#[derive(Debug)]
pub struct LoopProgressReporter {
    monitor: LoopMonitor,
    entry: Arc<RegisteredLoop>,
}

impl LoopProgressReporter {
    /// The loop took a step.
    pub fn step(&self) {
        self.entry.step();
    }

    /// The loop has nothing to do until the returned guard is dropped.
    pub fn idle(&self) -> LoopIdleOrBlockedGuard<'_> {
        self.entry.step();
        self.pause(IDLE)
    }

    /// The loop is blocked on the machine until the returned guard is dropped.
    pub fn blocked_on_os(&self) -> LoopIdleOrBlockedGuard<'_> {
        self.pause(BLOCKED)
    }

    /// Like [`Self::blocked_on_os`], but the loop can't stall during a compilation, which has its own time limit.
    /// That includes another loop's compilation, because modules are compiled one at a time.
    pub fn loading_modules(&self) -> LoopIdleOrBlockedGuard<'_> {
        self.pause(LOADING_MODULES)
    }

    fn pause(&self, state: u8) -> LoopIdleOrBlockedGuard<'_> {
        self.entry.state.store(state, Relaxed);
        LoopIdleOrBlockedGuard(&self.entry)
    }
}

impl Drop for LoopProgressReporter {
    fn drop(&mut self) {
        let LoopMonitor(registry) = &self.monitor;
        registry
            .loops
            .lock()
            .retain(|entry| !Arc::ptr_eq(entry, &self.entry));

        if std::thread::panicking() {
            registry.panicked_loop.send_replace(Some(self.entry.name));
        }
    }
}

/// Keeps a loop marked as idle or blocked. See [`LoopProgressReporter::idle`].
pub struct LoopIdleOrBlockedGuard<'a>(&'a RegisteredLoop);

impl Drop for LoopIdleOrBlockedGuard<'_> {
    fn drop(&mut self) {
        self.0.steps.fetch_add(1, Relaxed);
        self.0.state.store(RUNNING, Relaxed);
    }
}

/// Marks a compilation as running. See [`LoopMonitor::compiling`].
pub struct CompilationGuard<'a>(&'a LoopRegistry);

impl Drop for CompilationGuard<'_> {
    fn drop(&mut self) {
        self.0.running_compilations.fetch_sub(1, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use LoopLivenessSample::{Blocked, Idle, Steps};

    #[test]
    fn a_loop_reports_its_progress_until_it_is_dropped() {
        let loops = LoopMonitor::default();
        let a = loops.register("a");
        let b = loops.register("b");
        a.step();
        assert_eq!(loops.progress(), [("a", Steps(1)), ("b", Steps(0))]);

        let idle = a.idle();
        let blocked = b.blocked_on_os();
        assert_eq!(loops.progress(), [("a", Idle), ("b", Blocked(0))]);

        drop((idle, blocked));
        assert_eq!(
            loops.progress(),
            [("a", Steps(3)), ("b", Steps(1))],
            "new work, a moment ago"
        );

        drop(a);
        assert_eq!(loops.progress(), [("b", Steps(1))]);
        drop(b);
        assert_eq!(
            *loops.0.panicked_loop.borrow(),
            None,
            "they ended as they should"
        );
    }

    #[test]
    fn a_loop_that_loads_modules_is_idle_only_during_a_compilation() {
        let loops = LoopMonitor::default();
        let loader = loops.register("loader");
        let scanner = loops.register("scanner");
        let _loading = loader.loading_modules();
        let _blocked = scanner.blocked_on_os();

        let compiling = loops.compiling();
        assert_eq!(
            loops.progress(),
            [("loader", Idle), ("scanner", Blocked(0))]
        );

        drop(compiling);
        assert_eq!(
            loops.progress(),
            [("loader", Blocked(0)), ("scanner", Blocked(0))]
        );
    }

    #[tokio::test]
    async fn a_panic_in_a_thread_or_a_task_is_reported_with_the_loop_name() {
        let loops = LoopMonitor::default();
        let thread = loops.register("thread");
        loops.inject("thread", InjectedLoopFault::Panic);
        assert!(std::thread::spawn(move || thread.step()).join().is_err());
        assert_eq!(loops.wait_for_panic().await, "thread");

        let loops = LoopMonitor::default();
        let task = loops.register("task");
        loops.inject("task", InjectedLoopFault::Panic);
        let task = tokio::spawn(async move {
            tokio::task::yield_now().await;
            let _idle = task.idle();
            std::future::pending::<()>().await;
        });
        assert!(task.await.is_err());
        assert_eq!(loops.wait_for_panic().await, "task");
        assert_eq!(loops.names(), [""; 0]);
    }
}
