//! Watches the runner's essential loops, both tasks and threads, so that a service manager can restart a stuck runner.
//!
//! A loop counts its steps, and declares when it may make no progress: while it is idle, or blocked on the machine (a file
//! system, the compiler, a slow link to the store). A restart then would only interrupt what still works. Steps count whether
//! the store answers or not: an outage is no reason for a restart. A loop that makes no progress at other times is stuck. A
//! loop that panics is broken, and the runner ends with it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch::Sender;

mod watch;

pub use watch::Watch;

/// The loops of a runner. Clones share one registry.
#[derive(Debug, Clone, Default)]
pub struct LoopMonitor(Arc<List>);

#[derive(Debug, Default)]
struct List {
    loops: Mutex<Vec<Arc<Loop>>>,
    broken: Sender<Option<&'static str>>,
}

#[derive(Debug)]
struct Loop {
    name: &'static str,
    steps: AtomicU64,
    state: AtomicU8,
    fault: AtomicU8,
}

/// Values of [`Loop::state`].
const GOING: u8 = 0;
const IDLE: u8 = 1;
const BLOCKED: u8 = 2;

/// The value of [`Loop::fault`] while no [`Fault`] is injected.
const NO_FAULT: u8 = 0;

/// The state of one loop at a check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sign {
    /// Its step count. The loop is stuck if the count is the same at the next check.
    Steps(u64),
    /// It has nothing to do, and need not make progress.
    Idle,
    /// It is blocked on the machine, after so many steps. A restart would not help.
    Blocked(u64),
}

/// A fault to inject into a loop.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// It panics.
    Panic = 1,
    /// It hangs.
    Hang = 2,
}

impl LoopMonitor {
    /// Adds a loop.
    pub fn enter(&self, name: &'static str) -> MonitoredLoop {
        let entry = Arc::new(Loop {
            name,
            steps: 0.into(),
            state: AtomicU8::new(GOING),
            fault: AtomicU8::new(NO_FAULT),
        });
        self.0.loops.lock().push(Arc::clone(&entry));

        MonitoredLoop {
            list: self.clone(),
            entry,
        }
    }

    /// The name and current state of each loop.
    pub fn signs(&self) -> Vec<(&'static str, Sign)> {
        let loops = self.0.loops.lock();
        loops
            .iter()
            .map(|entry| (entry.name, entry.sign()))
            .collect()
    }

    /// Resolves when a loop has panicked, with its name.
    pub async fn broken(&self) -> &'static str {
        let mut broken = self.0.broken.subscribe();
        match broken.wait_for(Option::is_some).await {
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
    pub fn inject(&self, name: &str, fault: Fault) {
        for entry in self.0.loops.lock().iter() {
            if entry.name == name {
                entry.fault.store(fault as u8, Relaxed);
            }
        }
    }
}

impl Loop {
    fn sign(&self) -> Sign {
        let steps = self.steps.load(Relaxed);
        match self.state.load(Relaxed) {
            IDLE => Sign::Idle,
            BLOCKED => Sign::Blocked(steps),
            _ => Sign::Steps(steps),
        }
    }

    fn step(&self) {
        self.steps.fetch_add(1, Relaxed);
        if self.fault.load(Relaxed) != NO_FAULT {
            self.fail();
        }
    }

    #[cold]
    fn fail(&self) {
        let fault = self.fault.swap(NO_FAULT, Relaxed);
        assert!(
            fault != Fault::Panic as u8,
            "the loop {} was made to fail",
            self.name
        );

        if fault == Fault::Hang as u8 {
            loop {
                std::thread::sleep(Duration::from_secs(1));
            }
        }
    }
}

/// The handle through which a loop reports its progress. Dropping it unregisters the loop, and
/// reports a panic if one caused the drop.
#[derive(Debug)]
pub struct MonitoredLoop {
    list: LoopMonitor,
    entry: Arc<Loop>,
}

impl MonitoredLoop {
    /// The loop took a step.
    pub fn step(&self) {
        self.entry.step();
    }

    /// The loop has nothing to do until the returned guard is dropped.
    pub fn idle(&self) -> Pause<'_> {
        self.entry.step();
        self.pause(IDLE)
    }

    /// The loop is blocked on the machine until the returned guard is dropped.
    pub fn blocked_on_os(&self) -> Pause<'_> {
        self.pause(BLOCKED)
    }

    fn pause(&self, state: u8) -> Pause<'_> {
        self.entry.state.store(state, Relaxed);
        Pause(&self.entry)
    }
}

impl Drop for MonitoredLoop {
    fn drop(&mut self) {
        let LoopMonitor(registry) = &self.list;
        registry
            .loops
            .lock()
            .retain(|entry| !Arc::ptr_eq(entry, &self.entry));

        if std::thread::panicking() {
            registry.broken.send_replace(Some(self.entry.name));
        }
    }
}

/// Keeps a loop marked as idle or blocked. See [`MonitoredLoop::idle`].
pub struct Pause<'a>(&'a Loop);

impl Drop for Pause<'_> {
    fn drop(&mut self) {
        self.0.steps.fetch_add(1, Relaxed);
        self.0.state.store(GOING, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Sign::{Blocked, Idle, Steps};

    #[test]
    fn a_loop_shows_its_steps_and_where_it_is_until_it_leaves() {
        let loops = LoopMonitor::default();
        let a = loops.enter("a");
        let b = loops.enter("b");
        a.step();
        assert_eq!(loops.signs(), [("a", Steps(1)), ("b", Steps(0))]);

        let idle = a.idle();
        let blocked = b.blocked_on_os();
        assert_eq!(loops.signs(), [("a", Idle), ("b", Blocked(0))]);

        drop((idle, blocked));
        assert_eq!(
            loops.signs(),
            [("a", Steps(3)), ("b", Steps(1))],
            "new work, a moment ago"
        );

        drop(a);
        assert_eq!(loops.signs(), [("b", Steps(1))]);
        drop(b);
        assert_eq!(*loops.0.broken.borrow(), None, "they ended as they should");
    }

    #[tokio::test]
    async fn a_thread_and_a_task_that_panic_have_broken() {
        let loops = LoopMonitor::default();
        let thread = loops.enter("thread");
        loops.inject("thread", Fault::Panic);
        assert!(std::thread::spawn(move || thread.step()).join().is_err());
        assert_eq!(loops.broken().await, "thread");

        let loops = LoopMonitor::default();
        let task = loops.enter("task");
        loops.inject("task", Fault::Panic);
        let task = tokio::spawn(async move {
            tokio::task::yield_now().await;
            let _rest = task.idle();
            std::future::pending::<()>().await;
        });
        assert!(task.await.is_err());
        assert_eq!(loops.broken().await, "task");
        assert_eq!(loops.names(), [""; 0]);
    }
}
