//! Async handlers, with concurrent requests and timers.
//!
//! Await a [`Request`](crate::http::Request) instead of calling its `send`. Combine futures with the `futures` crate:
//!
//! ```
//! use hourhand_sdk::prelude::*;
//! use hourhand_sdk::task::timeout;
//!
//! #[handler]
//! async fn poll(ctx: &Context, hosts: Vec<String>) -> anyhow::Result<usize> {
//!     let requests = hosts.iter().map(|host| ctx.http().get(format!("https://{host}/status")).into_future());
//!     let answers = timeout(seconds(10), futures::future::join_all(requests)).await?;
//!     Ok(answers.iter().flatten().count())
//! }
//!
//! let host = TestHost::new().http(|_| Answer::new(200));
//! assert_eq!(host.run::<poll>(r#"["a.example", "b.example"]"#).result::<usize>(), 2);
//! ```
//!
//! SQL and state are blocking calls, during which no future advances. There is no `spawn`, and tokio's runtime runs only
//! with the feature `postgres`.

pub(crate) mod event_loop;
#[cfg(feature = "postgres")]
pub(crate) mod tokio_runtime;

use std::error::Error;
use std::fmt;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

/// How often a future can wake itself in a row before requests and timers get a turn.
const SELF_WAKES_MAX: u32 = 32;

#[derive(Default)]
struct WakeFlag(AtomicBool);

impl Wake for WakeFlag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Relaxed);
    }
}

/// Runs a future to its end. An async handler needs no such call: use it inside a [step](crate::Context::step), or in a test.
///
/// # Panics
/// If the future waits while no request or timer is left that could wake it.
#[track_caller]
pub fn block_on<F: IntoFuture>(future: F) -> F::Output {
    let _running = event_loop::enter();
    #[cfg(feature = "postgres")]
    if crate::host::needs_tokio() {
        return tokio_runtime::block_on(future.into_future());
    }

    let mut future = pin!(future.into_future());

    let is_woken = Arc::new(WakeFlag::default());
    let waker = Waker::from(Arc::clone(&is_woken));
    let mut self_wakes = 0;

    loop {
        if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
            return output;
        }

        self_wakes += 1;
        if self_wakes > SELF_WAKES_MAX {
            self_wakes = 0;
            event_loop::turn(Some(Duration::ZERO));
        }

        while !is_woken.0.swap(false, Relaxed) {
            assert!(
                event_loop::has_work(),
                "the handler waits for a future that nothing can wake, because no request and no timer is left: check \
                 for a channel that no future sends to, a lock that is held, or a task of another runtime"
            );
            self_wakes = 0;
            event_loop::turn(None);
        }
    }
}

/// Waits until `duration` has passed since this call. In a [`TestHost`](crate::testing::TestHost), it only moves the clock.
///
/// The time counts towards the attempt's timeout. For a long wait, [snooze](crate::Snooze) the job.
pub fn sleep(duration: Duration) -> impl Future<Output = ()> + Send + Sync {
    event_loop::sleep_until(event_loop::now().saturating_add(duration))
}

/// Waits for a future, but no longer than `duration` from this call. It then drops the future, which ends its requests.
///
/// # Errors
/// [`TimedOut`]. A server may still act on a request that has been ended.
pub fn timeout<F: IntoFuture>(
    duration: Duration,
    future: F,
) -> impl Future<Output = Result<F::Output, TimedOut>> {
    let timer = sleep(duration);
    // On the heap, because each nested timeout would double the size of the future.
    let mut future = Box::pin(future.into_future());

    async move {
        let mut timer = pin!(timer);
        poll_fn(|cx| match future.as_mut().poll(cx) {
            Poll::Ready(output) => Poll::Ready(Ok(output)),
            Poll::Pending => timer.as_mut().poll(cx).map(|()| Err(TimedOut(duration))),
        })
        .await
    }
}

/// The error of [`timeout`]. With `?` it is a retry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TimedOut(Duration);

impl fmt::Display for TimedOut {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "timed out after {:?}", self.0)
    }
}

impl Error for TimedOut {}
