//! The one place where a running guest is stopped, waits for memory, or gives its thread to other jobs.
//!
//! wasmtime's call hook runs around every call from a guest to the host: each import of each linker, `memory.grow`, and
//! the call that compiled code makes after a tick, at its next loop, function entry or bulk instruction. So no import
//! needs a check of its own, unless one call can do unbounded work: it then calls [`stop_or_yield`] between its pieces.

use std::future::{poll_fn, ready};
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use futures_util::future::BoxFuture;
use hourhand_core::clock;
use hourhand_util::attempt_clock::AttemptClock;
use tokio::time::timeout_at;
use wasmtime::{CallHook, CallHookHandler, Result, Store, StoreContextMut, Trap, UpdateDeadline};

use super::guest::GuestInstanceData;
use crate::limits::host_usage;

/// The grace period in which a cancelled guest may end by itself, if it has called `is-cancelled`.
pub(super) const CANCEL_GRACE: Duration = Duration::from_secs(1);

/// Sets the checks of a store. Call it before instantiation, because start functions run guest code too.
pub(super) fn install(store: &mut Store<GuestInstanceData>) {
    store.data_mut().tick_guard.begin_slice();
    store.call_hook_async(GuestPreemptionHook);
    store.set_epoch_deadline(1);
    // The hook runs around this callback too, and stops or preempts the guest there.
    store.epoch_deadline_callback(|_| Ok(UpdateDeadline::Continue(1)));
}

/// Waits for memory that the job lacks. After a tick, stops the guest or lets other jobs use the thread. Between two ticks it only reads a counter.
///
/// # Errors
/// [`Trap::Interrupt`] when the attempt is stopped or past its deadline, and another error when it can't get its memory.
pub(crate) async fn stop_or_yield(state: &mut GuestInstanceData) -> Result<()> {
    state.memory.wait_for_room().await?;

    if state.tick_guard.is_slice_over() {
        // This comes first, because it can move the deadline.
        state.activity.preempt().await;
        check_stop_and_deadline(state)?;
        state.tick_guard.begin_slice();
    }
    Ok(())
}

/// Ends a guest's wait with a trap at its deadline. Only a trap has a call stack: a dropped future has none.
pub(crate) async fn interrupt_at_deadline<T>(
    attempt_clock: &AttemptClock,
    wait: impl Future<Output = Result<T>>,
) -> Result<T> {
    let mut wait = pin!(wait);

    // Each pause of the clock moves the deadline.
    while clock::monotonic() < attempt_clock.deadline() {
        if let Ok(result) = timeout_at(attempt_clock.deadline().into(), &mut wait).await {
            return result;
        }
    }
    Err(Trap::Interrupt.into())
}

fn check_stop_and_deadline(state: &mut GuestInstanceData) -> Result<()> {
    check_stop(state)?;

    let now = clock::monotonic();
    let mut deadline = state.activity.clock.deadline();
    if state.stop.has_cancel_grace() {
        let grace_end = *state.cancel_grace_end.get_or_insert(now + CANCEL_GRACE);
        deadline = deadline.min(grace_end);
    }

    if now < deadline {
        Ok(())
    } else {
        Err(Trap::Interrupt.into())
    }
}

fn check_stop(state: &GuestInstanceData) -> Result<()> {
    if state.stop.reason().is_some() && !state.stop.has_cancel_grace() {
        return Err(Trap::Interrupt.into());
    }
    Ok(())
}

struct GuestPreemptionHook;

// Written without `async_trait`, which would allocate a future twice for each host call.
impl CallHookHandler<GuestInstanceData> for GuestPreemptionHook {
    fn handle_call_event<'hook, 'store, 'future>(
        &'hook self,
        mut store: StoreContextMut<'store, GuestInstanceData>,
        event: CallHook,
    ) -> BoxFuture<'future, Result<()>>
    where
        'hook: 'future,
        'store: 'future,
    {
        let state = store.data_mut();
        let checked = match event {
            CallHook::CallingHost => check_stop(state),
            CallHook::ReturningFromHost => host_usage::enforce_after_host_call(state),
            // A new instance has its first memory by now.
            CallHook::CallingWasm if state.memory.lacks_room() => Ok(()),
            CallHook::CallingWasm | CallHook::ReturningFromWasm => return ready_ok(),
        };

        match checked {
            Err(error) => Box::pin(ready(Err(error))),
            Ok(()) if state.tick_guard.is_slice_over() || state.memory.lacks_room() => {
                Box::pin(async move { stop_or_yield(store.data_mut()).await })
            }
            Ok(()) => ready_ok(),
        }
    }
}

/// A ready future of size zero, so its box allocates nothing.
fn ready_ok() -> BoxFuture<'static, Result<()>> {
    Box::pin(poll_fn(|_| Poll::Ready(Ok(()))))
}
