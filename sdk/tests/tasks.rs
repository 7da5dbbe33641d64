//! Async handlers in a `TestHost`. `tests/e2e/handlers/async_rust.rs` has the rules that need a runner.

use std::future::{pending, poll_fn};
use std::pin::pin;
use std::task::{Poll, Waker};
use std::time::{Duration, SystemTime};

use anyhow::Context as _;
use futures::future::{Either, join, select};
use futures::{FutureExt, StreamExt, stream};
use hourhand_sdk::prelude::*;
use hourhand_sdk::task::{block_on, sleep, timeout};
use hourhand_sdk::{RetryAfter, Snooze};

const URL: &str = "https://a.example/";

fn echo_host() -> TestHost {
    let host = TestHost::new().now(SystemTime::UNIX_EPOCH);
    host.http(|request| Answer::new(200).body(request.body.clone()))
}

fn elapsed(ctx: &Context) -> Duration {
    ctx.now().duration_since(SystemTime::UNIX_EPOCH).unwrap()
}

#[test]
fn each_request_of_a_stream_gets_its_own_response() {
    #[handler]
    async fn echo_all(ctx: &Context, bytes: &[u8]) -> Vec<u8> {
        let echo = async |byte: &u8| ctx.http().post(URL).body([*byte]).await.unwrap().bytes()[0];
        stream::iter(bytes).map(echo).buffered(7).collect().await
    }

    let text = "one two three ".repeat(10);
    assert_eq!(
        echo_host().run::<echo_all>(text.clone()).result_text(),
        text
    );
}

#[test]
fn timers_run_side_by_side_and_count_from_their_creation() {
    echo_host().enter(|ctx| {
        let early = sleep(hours(4));
        block_on(join(sleep(hours(3)), sleep(hours(2))));
        assert_eq!(elapsed(ctx), hours(3));

        block_on(early);
        assert_eq!(elapsed(ctx), hours(4));
    });
}

#[test]
fn a_timeout_ends_only_a_future_that_is_late() {
    echo_host().enter(|ctx| {
        assert!(block_on(timeout(Duration::MAX, ctx.http().get(URL))).is_ok());
        assert_eq!(block_on(timeout(Duration::ZERO, async { 7 })), Ok(7));

        let late = block_on(timeout(seconds(5), sleep(seconds(6))));
        assert_eq!(late.unwrap_err().to_string(), "timed out after 5s");
        assert_eq!(elapsed(ctx), seconds(5));
    });
}

#[test]
fn responses_that_have_arrived_go_before_an_overdue_timer() {
    echo_host().enter(|ctx| {
        let request = || ctx.http().get(URL).into_future();
        let both = timeout(Duration::ZERO, join(request(), request()));
        assert!(block_on(both).is_ok());
    });
}

#[test]
fn dropped_futures_send_nothing_and_do_not_delay_the_failure_of_a_stuck_handler() {
    #[handler]
    async fn stuck(ctx: &Context) {
        assert_eq!(ctx.http().get(URL).into_future().now_or_never(), None);
        assert_eq!(sleep(hours(1)).now_or_never(), None);
        pending::<()>().await;
    }

    let run = echo_host().run::<stuck>("");
    assert!(
        format!("{:?}", run.outcome).contains("nothing can wake"),
        "{run:?}"
    );
    assert_eq!(run.requests, []);
}

#[test]
fn a_future_that_keeps_waking_itself_starves_no_request() {
    let busy = poll_fn(|cx| {
        cx.waker().wake_by_ref();
        Poll::<()>::Pending
    });

    let first = echo_host().enter(|ctx| block_on(select(busy, ctx.http().get(URL).into_future())));
    assert!(matches!(first, Either::Right((Ok(_), _))));
}

#[test]
#[should_panic = "another executor"]
fn another_executor_is_refused() {
    let mut cx = std::task::Context::from_waker(Waker::noop());
    _ = pin!(sleep(seconds(1))).poll(&mut cx);
}

#[test]
fn a_step_awaits_its_requests_once() {
    #[handler(steps = true)]
    fn twice(ctx: &Context) -> Result<u16, Failure> {
        let status = ctx.step("ask", || {
            block_on(async { Ok(ctx.http().get(URL).await?.status()) })
        })?;
        ctx.sleep("rest", days(1))?;
        Ok(status)
    }

    let run = echo_host().run::<twice>("");
    assert_eq!((run.result::<u16>(), run.requests.len()), (200, 1));
}

#[test]
fn an_awaited_request_follows_redirects_like_a_blocking_one() {
    let host = TestHost::new().http(|request| match request.url.strip_prefix(URL) {
        Some("") => Answer::new(307).header("location", "/moved"),
        Some(_) => Answer::new(303).header("location", "https://b.example/"),
        None => Answer::new(200).body(format!("{request:?}")),
    });

    host.enter(|ctx| {
        for (max, status) in [(0, Some(307)), (1, None), (2, Some(200))] {
            let request = ctx
                .http()
                .post(URL)
                .header("cookie", "a")
                .body("b")
                .follow_redirects(max);
            let awaited = block_on(request.clone());

            assert_eq!(awaited, request.send());
            assert_eq!(awaited.ok().map(|response| response.status()), status);
        }
    });
}

#[test]
fn a_snooze_and_a_delay_pass_through_helpers_that_return_anyhow() {
    fn helper(is_early: bool) -> anyhow::Result<()> {
        anyhow::ensure!(!is_early, Snooze::new(minutes(5)));
        Err(RetryAfter::new(hours(2), "the bank is closed").into())
    }

    #[handler]
    async fn with_anyhow(is_early: bool) -> anyhow::Result<()> {
        helper(is_early).context("no refund")
    }

    #[handler]
    fn with_failure(is_early: bool) -> Result<(), Failure> {
        Ok(helper(is_early).context("no refund")?)
    }

    let delayed = Failure::retry("no refund: the bank is closed").after(hours(2));
    for (payload, failure) in [("true", Failure::snooze(minutes(5))), ("false", delayed)] {
        let expected = Outcome::Failed(failure);
        assert_eq!(
            TestHost::new().run::<with_anyhow>(payload).outcome,
            expected
        );
        assert_eq!(
            TestHost::new().run::<with_failure>(payload).outcome,
            expected
        );
    }
}
