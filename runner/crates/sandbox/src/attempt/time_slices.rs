//! Runs a guest in time slices, and measures where its time goes.
//!
//! A slice lasts until the next tick. A checkpoint then preempts the guest, which waits for a turn at a core while the
//! clock of its timeout is paused.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use hourhand_core::clock::{Monotonic, monotonic};
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::task::{block_in_place, yield_now};

use super::activity::GuestActivity;
use super::time_spent::{TimeSpent, WaitCause};
use crate::GuestJob;
use crate::limits::core_demand::GuestDemand;
use crate::limits::core_scheduler::{CoreScheduler, CoreTurn, TurnRank};
use crate::limits::cpu_timer::{CpuTimer, MeasuredTime};
use crate::limits::guest_threads::possible_reply_delay;
use crate::module::development::CPU_TIME_FACTOR;

#[cfg(test)]
mod tests;

/// A guest that has computed for this long continues [`outside_the_runtime`]. The first page faults of a slot should take less:
/// wasmtime assigns slots by thread, so the thread that takes over may get cold slots again.
const LONG_COMPUTATION: Duration = Duration::from_millis(15);

pub(super) struct TimeSlicer<'a> {
    scheduler: &'a Arc<CoreScheduler>,
    job: &'a GuestJob,
    activity: &'a GuestActivity,
    started_at: Monotonic,
    demand: GuestDemand<'a>,
    turn: Option<CoreTurn>,
    wait: Option<OpenWait>,
    spent: TimeSpent,
    /// The CPU time since the guest last waited in a call.
    cpu_since_call: Duration,
    /// Time that the guest has lost to other threads in this slice. Its clock gets that time back only between two slices,
    /// because a call has passed the deadline on to a timer or a server.
    lost_time: Duration,
    /// Such code is slower than in production, so only a part of its CPU time counts.
    pub(super) is_development_build: bool,
}

enum OpenWait {
    ForCore {
        since: Monotonic,
    },
    /// `since` is without the pauses of the attempt's clock.
    InCall {
        cause: WaitCause,
        since: Monotonic,
    },
}

enum SliceEnd<T> {
    Returned(T),
    Preempted,
}

impl<'a> TimeSlicer<'a> {
    pub(super) fn new(
        scheduler: &'a Arc<CoreScheduler>,
        job: &'a GuestJob,
        activity: &'a GuestActivity,
        started_at: Monotonic,
    ) -> Self {
        Self {
            scheduler,
            job,
            activity,
            started_at,
            demand: scheduler.demand.for_guest(&job.kind),
            turn: None,
            wait: None,
            spent: TimeSpent::default(),
            cpu_since_call: Duration::ZERO,
            lost_time: Duration::ZERO,
            is_development_build: false,
        }
    }

    pub(super) async fn run<F: Future>(&mut self, mut guest: Pin<Box<F>>) -> F::Output {
        loop {
            match poll_fn(|cx| self.poll_slice(guest.as_mut(), cx)).await {
                SliceEnd::Returned(output) => return output,
                SliceEnd::Preempted => self.wait_for_turn().await,
            }
        }
    }

    /// The time of a guest that has returned, or was stopped in a wait.
    pub(super) fn finish(mut self) -> TimeSpent {
        self.end_wait(monotonic());
        self.spent
    }

    fn poll_slice<F: Future>(
        &mut self,
        guest: Pin<&mut F>,
        cx: &mut Context<'_>,
    ) -> Poll<SliceEnd<F::Output>> {
        let began_at = monotonic();
        self.end_wait(began_at);

        let timer = CpuTimer::start(began_at);
        let polled = if self.cpu_since_call >= LONG_COMPUTATION {
            outside_the_runtime(|| guest.poll(cx))
        } else {
            guest.poll(cx)
        };
        let ended_at = monotonic();
        self.count(&timer.stop(ended_at));

        if let Poll::Ready(output) = polled {
            return Poll::Ready(SliceEnd::Returned(output));
        }
        if self.activity.take_preemption() {
            self.give_back_lost_time(began_at);
            return Poll::Ready(SliceEnd::Preempted);
        }

        self.turn = None;
        self.demand.mark_idle();
        self.cpu_since_call = Duration::ZERO;
        self.wait = Some(OpenWait::InCall {
            cause: self.activity.wait_cause(),
            since: self.without_pauses(ended_at),
        });
        Poll::Pending
    }

    fn count(&mut self, time: &MeasuredTime) {
        self.spent.cpu += time.cpu;
        self.spent.on_thread += time.cpu + time.core_wait;
        self.cpu_since_call += time.cpu;
        if let Some(turn) = &self.turn {
            turn.charge(time.cpu);
        }

        self.spent.core_wait += time.core_wait;
        self.lost_time += time.core_wait;
        if self.is_development_build {
            self.lost_time += time.cpu - time.cpu / CPU_TIME_FACTOR;
        }
    }

    /// A guest whose call has lasted until the deadline gets nothing back, because that call was cut off.
    fn give_back_lost_time(&mut self, resumed_at: Monotonic) {
        let clock = &self.activity.clock;
        if resumed_at < clock.deadline() {
            clock.add_pause(std::mem::take(&mut self.lost_time));
        }
    }

    async fn wait_for_turn(&mut self) {
        let _pause = self.activity.clock.pause();
        self.wait = Some(OpenWait::ForCore { since: monotonic() });

        let rank = self.rank();
        self.demand.mark_preempted(rank, self.spent.on_thread);

        // The guest joins the queue before it gives up its core, because the next turn may be its own.
        let request = self
            .scheduler
            .request_turn(&self.job.kind, self.job.weight, rank);
        self.turn = None;
        self.turn = request.await.ok();

        // Tasks that wait for this thread go first, even if a core was free.
        yield_now().await;
    }

    fn rank(&self) -> TurnRank {
        if !self.spent.is_cpu_bound() {
            TurnRank::Light
        } else if self.activity.has_transaction() {
            TurnRank::InTransaction {
                started_at: self.started_at,
            }
        } else {
            TurnRank::Computing
        }
    }

    fn end_wait(&mut self, now: Monotonic) {
        match self.wait.take() {
            Some(OpenWait::ForCore { since }) => {
                self.spent.core_wait += now.duration_since(since);
            }
            Some(OpenWait::InCall { cause, since }) => {
                let duration = self.without_pauses(now).duration_since(since);
                self.spent.add_wait(cause, duration);
                self.lost_time += possible_reply_delay(duration, now);
            }
            None => {}
        }
    }

    fn without_pauses(&self, now: Monotonic) -> Monotonic {
        now - self.activity.clock.time_paused()
    }
}

/// Runs a long computation while another thread takes over this thread's tasks and sockets. Otherwise, each start of another
/// job and each reply to it would wait for the end of a slice.
fn outside_the_runtime<T>(work: impl FnOnce() -> T) -> T {
    match Handle::current().runtime_flavor() {
        RuntimeFlavor::MultiThread => block_in_place(work),
        _ => work(),
    }
}
