//! Runs a webhook handler: posts the job to the application, and turns the response into an outcome.

use std::collections::BTreeMap;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use hourhand_core::clock;
use hourhand_util::units::rfc3339;
use http::header::{DATE, RETRY_AFTER, SERVER};
use http::response::Parts;
use http::{HeaderMap, HeaderName, StatusCode};
use serde::de::IgnoredAny;
use serde_json::json;

use super::bindings::GuestCallResult;
use super::bindings::hourhand::job::types::Failure;
use super::guest::GuestInstanceData;
use crate::capabilities::http::webhook::{
    WebhookDeliveryStatus, WebhookOutcomeHeader, WebhookRequest, is_proxy_timeout,
};
use crate::{GuestJob, JobLimits, sha256_of};

/// How much of a failure's response goes into its message, in bytes.
const SHOWN_BYTES: usize = 500;
/// How much longer than the backoff `Retry-After` can make a job wait, in milliseconds. The SDK has the same bound.
const BEYOND_BACKOFF_MS_MAX: u64 = 2 * 3_600_000;
/// A maintenance page or a rate limit answers within this time.
const IMMEDIATE_RESPONSE_MAX: Duration = Duration::from_secs(1);

pub(super) async fn run(
    guest: &mut GuestInstanceData,
    job: &GuestJob,
    limits: &JobLimits,
) -> GuestCallResult {
    let retry = |message| Ok(Err(Failure::retry(message, None)));
    let Some(webhook) = guest.capabilities.grants().webhook.clone() else {
        return retry(format!("{} needs a table [webhook]", guest.manifest_file()));
    };

    let id = message_id(job);
    let timeout = Duration::from_millis(limits.timeout_ms.max(1));
    let post = WebhookRequest {
        webhook: &webhook,
        id: &id,
        traceparent: find_fact(job, "traceparent"),
        body: request_body(job).into(),
        timeout,
    };
    let sent_at = clock::monotonic();
    let (head, received) = match post.send(guest, limits.output_bytes).await? {
        Ok(response) => response.into_parts(),
        Err(reason) => return retry(format!("POST {}: {reason}", webhook.url)),
    };

    let status = head.status;
    let header = WebhookOutcomeHeader::from_response(status, &head.headers);
    let lacks_required_header = header.is_none() && webhook.requires_outcome;
    let outcome = match header {
        Some(header) => header,
        None if lacks_required_header => WebhookOutcomeHeader::Retry,
        None => outcome_from_status(status),
    };
    guest.capabilities.http.delivery =
        classify_delivery(&head, webhook.requires_outcome, sent_at.elapsed());

    if outcome == WebhookOutcomeHeader::Completed {
        // The application has done the work, so a bad body must not repeat the job.
        let Some(reason) = received.truncation_reason else {
            return Ok(Ok(received.bytes));
        };
        guest.log.record_dropped_result(format!(
            "the response's body is not kept as the result: {reason}"
        ));
        return Ok(Ok(Vec::new()));
    }

    let text = String::from_utf8_lossy(&received.bytes).into_owned();
    let text = guest.log.scrubber().redact_and_truncate(text, SHOWN_BYTES);
    let missing_header_note = if lacks_required_header {
        " without a valid Hourhand-Outcome"
    } else {
        ""
    };
    let advice = if header.is_none() {
        advice_for_status(status)
    } else {
        ""
    };
    let mut message = format!(
        "POST {}: status {}{missing_header_note}{advice}",
        webhook.url,
        status.as_u16()
    );
    if lacks_required_header {
        // Alerts show this message, and an error page may quote the payload.
        guest.log.warn(&format!("the response begins: {text}"));
        return retry(message);
    }
    for (index, word) in text.split_whitespace().enumerate() {
        let separator = if index == 0 { ": " } else { " " };
        message.extend([separator, word]);
    }

    let backoff_ms: u64 = find_fact(job, GuestJob::BACKOFF_FACT)
        .and_then(|ms| ms.parse().ok())
        .unwrap_or(0);
    let requested_ms = retry_after_ms(&head.headers);
    let failure = match outcome {
        WebhookOutcomeHeader::Permanent => Failure::Permanent(message),
        WebhookOutcomeHeader::Snooze => Failure::Snooze(requested_ms.unwrap_or(backoff_ms)),
        // The job's own code has chosen the delay, as a module can.
        _ if header == Some(WebhookOutcomeHeader::Retry) => Failure::retry(message, requested_ms),
        _ => {
            let max_ms = backoff_ms.saturating_add(BEYOND_BACKOFF_MS_MAX);
            let delay_ms = requested_ms.map(|ms| ms.clamp(backoff_ms, max_ms));
            Failure::retry(message, delay_ms)
        }
    };
    Ok(Err(failure))
}

fn find_fact<'a>(job: &'a GuestJob, name: &str) -> Option<&'a str> {
    let (_, value) = job.facts.iter().find(|(key, _)| key == name)?;
    Some(value)
}

/// The id of the webhook message, which is the same in all attempts of a job.
fn message_id(job: &GuestJob) -> String {
    let key = match find_fact(job, GuestJob::WEBHOOK_KEY_FACT) {
        Some(key) => key.to_owned(),
        // A trial has no store, and so no key.
        None => sha256_of(format!("{}/{}/{}", job.queue, job.enqueued_ms, job.id).as_bytes()),
    };
    format!("msg_{key:.32}")
}

/// What an answer without `Hourhand-Outcome` means, unless the manifest requires that header.
fn outcome_from_status(status: StatusCode) -> WebhookOutcomeHeader {
    if status.is_success() {
        WebhookOutcomeHeader::Completed
    } else if is_permanent_rejection(status) {
        WebhookOutcomeHeader::Permanent
    } else {
        WebhookOutcomeHeader::Retry
    }
}

/// What a response shows about the state of the application. `None` for a proxy's size limit,
/// which concerns only this job.
fn classify_delivery(
    head: &Parts,
    requires_outcome: bool,
    took: Duration,
) -> Option<WebhookDeliveryStatus> {
    let status = head.status;
    // Some proxies send 503 in place of 502 or 504: Envoy for a lost connection, and Heroku at its timeout.
    let server = head.headers.get(SERVER);
    let is_envoy = server.is_some_and(|name| name.as_bytes().ends_with(b"envoy"));
    let may_be_from_upstream = is_envoy || took > IMMEDIATE_RESPONSE_MAX;

    Some(
        match (
            WebhookOutcomeHeader::from_response(status, &head.headers),
            status.as_u16(),
        ) {
            (Some(WebhookOutcomeHeader::Busy), _) => WebhookDeliveryStatus::Busy,
            (Some(WebhookOutcomeHeader::Unavailable), _) => WebhookDeliveryStatus::Rejected,
            (Some(_), _) => WebhookDeliveryStatus::Answered,
            (None, 429 | 502..=504) if !requires_outcome => WebhookDeliveryStatus::Overloaded,
            (None, _) if !requires_outcome => WebhookDeliveryStatus::Answered,
            (None, 413) => return None,
            (None, _) if is_proxy_timeout(status) => WebhookDeliveryStatus::TimedOut,
            (None, 300..=499) => WebhookDeliveryStatus::Rejected,
            (None, 503) if !may_be_from_upstream => WebhookDeliveryStatus::Rejected,
            (None, _) => WebhookDeliveryStatus::Unknown,
        },
    )
}

/// Whether the application rejects this job itself, so that no retry can help.
///
/// 401, 403 and 404 are about the deployment: a secret in rotation, or a route that is not there yet. They hit every job
/// of the kind, and pass once the deployment is done. If they don't, the jobs become dead letters after their attempts.
fn is_permanent_rejection(status: StatusCode) -> bool {
    status.is_client_error() && !matches!(status.as_u16(), 401 | 403 | 404 | 408 | 425 | 429)
}

fn advice_for_status(status: StatusCode) -> &'static str {
    match status.as_u16() {
        300..=399 => " (redirects are not followed: set webhook.url to the final URL)",
        401 | 403 => {
            " (check that the application has the same secret, and needs no login or CSRF token)"
        }
        413 => {
            " (the request is over the size limit of a proxy or server: raise that, such as client_max_body_size in nginx)"
        }
        _ if is_proxy_timeout(status) => {
            " (a proxy's timeout has ended the request, and the function may still run: raise that timeout above the \
             manifest's, such as proxy_read_timeout in nginx)"
        }
        _ => "",
    }
}

/// The job as a JSON object. A payload that is JSON is its last value, byte for byte.
fn request_body(job: &GuestJob) -> Vec<u8> {
    let meta: BTreeMap<&str, &str> = job
        .meta
        .iter()
        .map(|(key, value)| (&**key, &**value))
        .collect();
    let head = json!({
        "kind": job.kind,
        "id": job.id,
        "queue": job.queue,
        "attempt": job.attempt,
        "max_attempts": job.max_attempts,
        "enqueued_at": rfc3339(job.enqueued_ms),
        "meta": meta,
    });

    let mut body = head.to_string();
    // Remove the closing brace, to append the payload.
    body.pop();
    match std::str::from_utf8(&job.payload) {
        Ok("") => body.push_str(",\"payload\":null}"),
        Ok(text) if serde_json::from_str::<IgnoredAny>(text).is_ok() => {
            body.extend([",\"payload\":", text, "}"]);
        }
        _ => body.extend([
            ",\"payload_base64\":\"",
            &BASE64_STANDARD.encode(&job.payload),
            "\"}",
        ]),
    }
    body.into_bytes()
}

/// The wait that `Retry-After` asks for. A date counts from the response's own `Date`, because clocks differ.
pub fn retry_after_ms(headers: &HeaderMap) -> Option<u64> {
    let header = |name: HeaderName| Some(headers.get(name)?.to_str().ok()?.trim());
    let parse_date_ms = |date: &str| {
        let time = jiff::fmt::rfc2822::DateTimeParser::new()
            .parse_timestamp(date)
            .ok()?;
        u64::try_from(time.as_millisecond()).ok()
    };

    let retry_after = header(RETRY_AFTER)?;
    if let Ok(seconds @ 0.0..) = retry_after.parse::<f64>() {
        return Some((seconds.ceil() as u64).saturating_mul(1_000));
    }

    let retry_at_ms = parse_date_ms(retry_after)?;
    let now_ms = header(DATE)
        .and_then(parse_date_ms)
        .unwrap_or_else(clock::wall_ms);
    Some(retry_at_ms.saturating_sub(now_ms))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_shows_whether_the_function_can_have_started() {
        use WebhookDeliveryStatus::{Answered, Overloaded, Rejected, TimedOut, Unknown};
        let other = ("server", "nginx");

        for (status, header, took_s, required, not_required) in [
            (
                504,
                ("hourhand-outcome", "retry"),
                0,
                Some(Answered),
                Answered,
            ),
            (
                401,
                ("hourhand-outcome", "unavailable"),
                0,
                Some(Rejected),
                Rejected,
            ),
            (200, other, 0, Some(Unknown), Answered),
            (302, other, 0, Some(Rejected), Answered),
            (413, other, 0, None, Answered),
            (429, other, 0, Some(Rejected), Overloaded),
            (502, other, 0, Some(Unknown), Overloaded),
            (503, other, 0, Some(Rejected), Overloaded),
            (503, other, 30, Some(Unknown), Overloaded),
            (503, ("server", "istio-envoy"), 0, Some(Unknown), Overloaded),
            (504, other, 60, Some(TimedOut), Overloaded),
        ] {
            let response = http::Response::builder()
                .status(status)
                .header(header.0, header.1);
            let (head, ()) = response.body(()).unwrap().into_parts();
            let took = Duration::from_secs(took_s);

            assert_eq!(classify_delivery(&head, true, took), required, "{head:?}");
            assert_eq!(
                classify_delivery(&head, false, took),
                Some(not_required),
                "{head:?}"
            );
        }
    }
}
