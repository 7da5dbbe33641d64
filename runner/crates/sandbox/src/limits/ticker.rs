//! The thread that lets guests be interrupted: it increments the engine's epoch every 10 ms while guests run.
//!
//! It is a thread and not a tokio task, because CPU-bound guests must not be able to starve it. It sleeps while no guest
//! runs: its wake-ups would be about half of the work of an idle runner. It is the first to run when a stopped process
//! or a suspended machine resumes. So it also ends HTTP requests whose deadline has passed.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::thread::Thread;
use std::time::Duration;

use hourhand_util::loop_monitor::LoopMonitor;
use wasmtime::{Engine, EngineWeak};

use crate::SandboxSetupError;

/// The length of a tick: the precision of timeouts, and how long a guest holds its thread.
const TICK: Duration = Duration::from_millis(10);
/// How many ticks continue after the last guest ends, so that back-to-back jobs needn't wake the thread.
const TICKS_IDLE: u32 = 100;
/// The longest sleep.
const IDLE_SLEEP_MAX: Duration = Duration::from_secs(1);

/// The handle that wakes the epoch thread. The thread ends when the engine is dropped.
#[derive(Clone)]
pub(crate) struct EpochTicker {
    shared: Arc<EpochTickerState>,
    thread: Thread,
}

#[derive(Default)]
struct EpochTickerState {
    /// A copy of the epoch, which wasmtime does not expose.
    ticks: AtomicU64,
    guests: AtomicU64,
    asleep: AtomicBool,
}

/// A guard for a running guest. The ticks continue until it is dropped.
pub(crate) struct EpochTickGuard {
    shared: Arc<EpochTickerState>,
    /// The tick in which the time slice of the guest began.
    slice_start_tick: u64,
}

impl EpochTicker {
    /// Starts the thread, which calls `on_tick` at each tick. `on_tick` must not block.
    ///
    /// # Errors
    /// When the thread cannot be started.
    pub(crate) fn start(
        engine: &Engine,
        loops: &LoopMonitor,
        on_tick: impl Fn() + Send + 'static,
    ) -> Result<Self, SandboxSetupError> {
        let shared = Arc::<EpochTickerState>::default();
        let thread_state = Arc::clone(&shared);
        let engine = engine.weak();
        let monitored = loops.register("epoch");
        let run = move || {
            thread_state.run_tick_loop(&engine, || {
                monitored.step();
                on_tick();
            });
        };

        let thread = std::thread::Builder::new()
            .name("epoch".to_owned())
            .spawn(run)
            .map_err(|error| {
                SandboxSetupError::Engine(format!("cannot start the epoch thread: {error}"))
            })?;
        Ok(Self {
            shared,
            thread: thread.thread().clone(),
        })
    }

    pub(crate) fn register_guest(&self) -> EpochTickGuard {
        self.shared.guests.fetch_add(1, SeqCst);
        // Check this after incrementing `guests`. The thread sets `asleep` before it reads the count, so no wake-up is lost.
        if self.shared.asleep.load(SeqCst) {
            self.thread.unpark();
        }
        EpochTickGuard {
            shared: Arc::clone(&self.shared),
            slice_start_tick: 0,
        }
    }
}

impl EpochTickGuard {
    /// Begins a time slice, which lasts until the next tick.
    pub(crate) fn begin_slice(&mut self) {
        self.slice_start_tick = self.shared.ticks.load(SeqCst);
    }

    pub(crate) fn is_slice_over(&self) -> bool {
        self.shared.ticks.load(SeqCst) != self.slice_start_tick
    }
}

impl Drop for EpochTickGuard {
    fn drop(&mut self) {
        self.shared.guests.fetch_sub(1, SeqCst);
    }
}

impl EpochTickerState {
    fn run_tick_loop(&self, engine: &EngineWeak, on_tick: impl Fn()) {
        let mut idle_ticks = 0;
        while let Some(engine) = engine.upgrade() {
            // Count first, so that a guest that the epoch interrupts finds its slice over.
            self.ticks.fetch_add(1, SeqCst);
            engine.increment_epoch();
            drop(engine);
            on_tick();

            if self.guests.load(SeqCst) > 0 {
                idle_ticks = 0;
            } else {
                idle_ticks += 1;
            }
            if idle_ticks < TICKS_IDLE {
                std::thread::sleep(TICK);
                continue;
            }

            self.asleep.store(true, SeqCst);
            if self.guests.load(SeqCst) == 0 {
                std::thread::park_timeout(IDLE_SLEEP_MAX);
            }
            self.asleep.store(false, SeqCst);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ticker_sleeps_without_guests_and_wakes_for_the_first() {
        let ticks = Arc::<AtomicU64>::default();
        let shared = Arc::<EpochTickerState>::default();
        let engine = Engine::default();
        let thread_state = Arc::clone(&shared);
        let counted = Arc::clone(&ticks);
        let weak = engine.weak();
        let began = hourhand_core::clock::monotonic();
        let handle = std::thread::spawn(move || {
            thread_state.run_tick_loop(&weak, || _ = counted.fetch_add(1, SeqCst))
        });
        let ticker = EpochTicker {
            shared,
            thread: handle.thread().clone(),
        };

        let is_asleep = || ticker.shared.asleep.load(SeqCst);
        let now = || ticks.load(SeqCst);
        let wait = |is_over: &dyn Fn() -> bool| {
            while !is_over() {
                std::thread::sleep(TICK);
            }
        };

        wait(&|| now() > u64::from(TICKS_IDLE) && is_asleep());
        assert!(
            began.elapsed() >= IDLE_SLEEP_MAX + TICK * (TICKS_IDLE - 1),
            "it ticked on without a guest"
        );

        let guest = ticker.register_guest();
        let before = now();
        wait(&|| now() >= before + 5);
        assert!(!is_asleep(), "it sleeps beside a guest");
        drop((guest, engine));
        handle.join().unwrap();
    }
}
