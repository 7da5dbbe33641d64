//! Repeats a request while that is safe, and there is time.

use std::time::Duration;

use bytes::Bytes;
use http::Method;
use tokio::time::{Instant, sleep};

use super::RequestError;
use super::transport::{FailedStage, NoResponse, Response, Transport};
use crate::random::random_u64;
use crate::{Due, NewJob, OnConflict};

/// How long a request that can be repeated waits for its response.
const TRY_MAX: Duration = Duration::from_secs(10);
/// A repeat with less time would probably be cut off, and leave doubt about a change that was not made.
const TRY_MIN: Duration = Duration::from_secs(1);
const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(2);
/// How long a runner may hold back its response to a request for a result.
pub(super) const LONG_POLL_MAX: Duration = Duration::from_secs(20);

/// A request, and the rules for its repeats.
pub(super) struct Call<'a> {
    /// The jobs that an error names.
    pub(super) ids: &'a [String],
    pub(super) effect: Effect,
    /// Returns the path and query of each try.
    pub(super) path: &'a (dyn Fn() -> String + Sync),
    pub(super) body: Bytes,
    /// The time for all tries.
    pub(super) timeout: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Effect {
    /// It changes nothing.
    LongPoll,
    /// A repeat makes no second change.
    Idempotent,
    /// A repeat can create a second job.
    NotIdempotent,
}

struct FailedTry {
    reason: String,
    status: Option<u16>,
    maybe_done: bool,
    is_transient: bool,
    retry_after: Duration,
}

impl Call<'_> {
    /// Tries until `read` accepts a response.
    pub(super) async fn send<T>(
        self,
        transport: &Transport,
        read: impl Fn(&Response) -> Option<T>,
    ) -> Result<T, RequestError> {
        let (method, try_max) = match self.effect {
            Effect::LongPoll => (Method::GET, LONG_POLL_MAX + TRY_MAX),
            Effect::Idempotent => (Method::POST, TRY_MAX),
            Effect::NotIdempotent => (Method::POST, self.timeout),
        };
        let started = Instant::now();
        let time_left = || self.timeout.saturating_sub(started.elapsed());

        let mut backoff = BACKOFF_MIN;
        let mut maybe_done = false;
        let mut age = None;
        loop {
            let path = (self.path)();
            let try_timeout = time_left().min(try_max);
            let failure = match transport
                .send(&method, &path, self.body.clone(), age, try_timeout)
                .await
            {
                Ok(response) => match read(&response) {
                    Some(answer) => return Ok(answer),
                    None => FailedTry::of_response(&response),
                },
                Err(error) => FailedTry::without_response(&error, &transport.url),
            };
            maybe_done |= failure.maybe_done && self.effect != Effect::LongPoll;

            let pause = with_jitter(backoff).max(failure.retry_after);
            let has_time = pause + TRY_MIN.min(self.timeout / 2) <= time_left();
            let may_duplicate = maybe_done && self.effect == Effect::NotIdempotent;
            if !failure.is_transient || may_duplicate || !has_time {
                return Err(RequestError {
                    ids: self.ids.to_vec(),
                    status: failure.status,
                    maybe_done,
                    reason: failure.reason,
                });
            }

            sleep(pause).await;
            age = Some(started.elapsed());
            backoff = BACKOFF_MAX.min(backoff * 2);
        }
    }
}

impl FailedTry {
    fn of_response(response: &Response) -> Self {
        let status = response.status;
        let detail = match (status, response.json["detail"].as_str()) {
            (300..400, _) => "redirects are not followed: give the client the final URL",
            (_, Some(detail)) => detail,
            (_, None) => "not an answer of Hourhand: check the URL and the proxy",
        };

        let maybe_done = !(300..500).contains(&status);
        Self {
            reason: format!("status {status}: {detail}"),
            status: Some(status),
            maybe_done,
            is_transient: maybe_done || status == 408 || status == 429,
            retry_after: response.retry_after,
        }
    }

    fn without_response(error: &NoResponse, url: &str) -> Self {
        Self {
            reason: format!("no answer from {url}: {}", error.reason),
            status: None,
            maybe_done: error.stage == FailedStage::Exchange,
            is_transient: error.stage != FailedStage::Tls,
            retry_after: Duration::ZERO,
        }
    }
}

/// Whether a job's id protects all repeats within the client's timeout, even if the job runs meanwhile.
pub(super) fn is_safe_to_repeat(job: &NewJob, timeout: Duration) -> bool {
    let outlasts_repeats = |duration: Duration| duration / 2 > timeout;

    let ignores_ended_job = matches!(
        job.on_conflict,
        Some(OnConflict::Replace | OnConflict::Reschedule)
    );
    let keeps_id = match job.fields.meta_value("hourhand.id_until") {
        Some(until) => until
            .parse()
            .map(Duration::from_millis)
            .is_ok_and(outlasts_repeats),
        None => true,
    };
    let expires_soon =
        matches!(job.fields.deadline(), Some(Due::In(duration)) if !outlasts_repeats(duration));

    keeps_id && !ignores_ended_job && !expires_soon
}

/// Between half of the backoff and all of it.
fn with_jitter(backoff: Duration) -> Duration {
    let percent = 50 + random_u64() % 51;
    backoff * percent as u32 / 100
}
