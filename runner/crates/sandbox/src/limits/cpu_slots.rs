//! Limits how many CPU-bound guests are runnable at once, so that other jobs start on time.
//!
//! A guest that still computes when the epoch ticks is preempted. It goes to the end of the queue and then waits for a
//! slot. There are as many slots as guest threads, so that only as many computing guests are in the runtime's queue,
//! however many there are. A job that has just started, or wakes from a wait, needs no slot, and waits for at most one
//! slice of another guest.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Poll, ready};

use futures_util::future::BoxFuture;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::yield_now;

/// The slots of one runtime.
#[derive(Clone)]
pub(crate) struct CpuSlots {
    semaphore: Arc<Semaphore>,
    count: usize,
}

/// Set by a checkpoint when it preempts the guest.
#[derive(Clone, Default)]
pub(crate) struct PreemptionFlag(Arc<AtomicBool>);

impl PreemptionFlag {
    /// Marks the guest as preempted. Its future must return `Pending` next.
    pub(crate) fn mark(&self) {
        self.0.store(true, Relaxed);
    }

    /// Clears the flag, and returns whether it was set.
    fn take(&self) -> bool {
        self.0.swap(false, Relaxed)
    }
}

impl CpuSlots {
    pub(crate) fn new(guest_threads: usize) -> Self {
        let count = guest_threads.max(1);
        Self {
            semaphore: Arc::new(Semaphore::new(count)),
            count,
        }
    }

    pub(crate) fn is_any_taken(&self) -> bool {
        self.semaphore.available_permits() < self.count
    }

    /// Runs `guest`, which waits for a slot each time after it was preempted.
    pub(crate) fn schedule<F: Future>(
        &self,
        preempted: PreemptionFlag,
        guest: F,
    ) -> CpuSlotScheduledFuture<F> {
        CpuSlotScheduledFuture {
            guest: Box::pin(guest),
            preempted,
            slots: self.clone(),
            slot: None,
            slot_wait: None,
        }
    }

    async fn wait_for_slot(self) -> Option<OwnedSemaphorePermit> {
        // Go behind all tasks that wait for a thread now. tokio puts a task that gets a permit at the front of a
        // thread's queue (its LIFO slot), so yield once more with it.
        yield_now().await;
        let slot = self.semaphore.acquire_owned().await.ok();
        yield_now().await;
        slot
    }
}

/// The future returned by [`CpuSlots::schedule`].
pub(crate) struct CpuSlotScheduledFuture<F: Future> {
    guest: Pin<Box<F>>,
    preempted: PreemptionFlag,
    slots: CpuSlots,
    slot: Option<OwnedSemaphorePermit>,
    slot_wait: Option<BoxFuture<'static, Option<OwnedSemaphorePermit>>>,
}

impl<F: Future> Future for CpuSlotScheduledFuture<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        let this = self.get_mut();
        loop {
            if let Some(slot_wait) = &mut this.slot_wait {
                this.slot = ready!(slot_wait.as_mut().poll(cx));
                this.slot_wait = None;
            }

            let polled = this.guest.as_mut().poll(cx);
            this.slot = None;
            if polled.is_ready() || !this.preempted.take() {
                return polled;
            }

            this.slot_wait = Some(Box::pin(this.slots.clone().wait_for_slot()));
        }
    }
}

/// The future that a checkpoint awaits. It returns `Pending` once, and [`CpuSlotScheduledFuture`] polls it again.
pub(crate) struct YieldOnce {
    has_yielded: bool,
}

impl YieldOnce {
    pub(crate) fn new() -> Self {
        Self { has_yielded: false }
    }
}

impl Future for YieldOnce {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<()> {
        if self.has_yielded {
            return Poll::Ready(());
        }
        self.has_yielded = true;
        Poll::Pending
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::AtomicU32;

    #[tokio::test]
    async fn computing_guests_take_turns_and_a_fresh_one_goes_first() {
        let slots = CpuSlots::new(1);
        let slices = Arc::new(AtomicU32::new(0));
        let mut computing = tokio::task::JoinSet::new();
        for _ in 0..20 {
            let preempted = PreemptionFlag::default();
            let slices = Arc::clone(&slices);
            let guest = {
                let preempted = preempted.clone();
                async move {
                    for _ in 0..10 {
                        slices.fetch_add(1, Relaxed);
                        preempted.mark();
                        YieldOnce::new().await;
                    }
                }
            };
            computing.spawn(slots.schedule(preempted, guest));
        }

        // Every guest has had one time slice. From now on, only one at a time is in the runtime's queue.
        while slices.load(Relaxed) < 25 {
            yield_now().await;
        }
        let before = slices.load(Relaxed);
        let at_start = Arc::clone(&slices);
        let fresh = slots.schedule(
            PreemptionFlag::default(),
            async move { at_start.load(Relaxed) },
        );
        let seen = tokio::spawn(fresh).await.unwrap();
        assert!(
            seen - before <= 2,
            "a fresh guest waited for {} slices",
            seen - before
        );

        while computing.join_next().await.is_some() {}
        assert_eq!(slices.load(Relaxed), 200);
    }

    #[tokio::test]
    async fn a_waiting_guest_holds_no_cpu_slot() {
        let slots = CpuSlots::new(1);
        let preempted = PreemptionFlag::default();
        let waiting = {
            let preempted = preempted.clone();
            async move {
                preempted.mark();
                YieldOnce::new().await;
                std::future::pending::<()>().await;
            }
        };
        let waiting = tokio::spawn(slots.schedule(preempted, waiting));

        let other = PreemptionFlag::default();
        let computes = {
            let other = other.clone();
            async move {
                for _ in 0..3 {
                    other.mark();
                    YieldOnce::new().await;
                }
                7
            }
        };
        assert_eq!(slots.schedule(other, computes).await, 7);
        waiting.abort();
    }
}
