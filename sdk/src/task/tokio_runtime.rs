//! Runs async handlers on tokio, which the drivers of PostgreSQL need.
//!
//! Tokio waits for sockets and its own timers, and the SDK's event loop for requests. Neither can wake the other, and
//! tokio doesn't tell when its next timer is due. So while the event loop has work, they take turns.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use tokio::runtime::{Builder, Runtime};

use super::event_loop;

/// The event loop's turns grow from the first of these to the second. So tokio's timers are at most that late.
const TURN_MIN: Duration = Duration::from_millis(1);
const TURN_MAX: Duration = Duration::from_millis(32);

thread_local! {
    /// It outlives one `block_on`, because a pool's connections belong to it.
    static RUNTIME: RefCell<Option<Rc<Runtime>>> = const { RefCell::new(None) };
    /// How long the event loop's next turn may wait. Zero after the handler has run, because a socket may be ready.
    static NEXT_TURN: Cell<Duration> = const { Cell::new(Duration::ZERO) };
    /// The last task that was spawned only to keep tokio awake.
    static EMPTY_TASK: Cell<Option<tokio::task::Id>> = const { Cell::new(None) };
}

pub(super) fn block_on<F: Future>(future: F) -> F::Output {
    let runtime = RUNTIME.with_borrow_mut(|runtime| Rc::clone(runtime.get_or_insert_with(build)));
    let mut future = pin!(future);

    runtime.block_on(poll_fn(|cx| {
        NEXT_TURN.set(Duration::ZERO);
        future.as_mut().poll(cx)
    }))
}

/// Ends the tasks of an attempt in a test, which closes their connections.
#[cfg(not(target_family = "wasm"))]
pub(crate) fn shut_down() {
    drop(RUNTIME.take());
}

fn build() -> Rc<Runtime> {
    let mut builder = Builder::new_current_thread();
    builder.enable_all().on_thread_park(give_event_loop_a_turn);

    // This hook needs `--cfg tokio_unstable`, which only builds for WebAssembly are sure to have.
    #[cfg(target_family = "wasm")]
    builder.on_before_task_poll(|task| {
        if EMPTY_TASK.get() != Some(task.id()) {
            NEXT_TURN.set(Duration::ZERO);
        }
    });

    Rc::new(builder.build().expect("tokio's runtime can't start"))
}

/// Runs when no task of tokio can.
fn give_event_loop_a_turn() {
    if !event_loop::has_work() {
        return;
    }

    let turn = NEXT_TURN.get();
    NEXT_TURN.set((turn * 2).clamp(TURN_MIN, TURN_MAX));
    event_loop::turn(Some(turn));

    // With a task to run, tokio checks its sockets and timers without waiting for them.
    EMPTY_TASK.set(Some(tokio::spawn(async {}).id()));
}
