//! `webhook`: tells somebody else's server of an event, signed, until it has taken it.
//!
//! ```json
//! {"url": "https://shop.example.com/hooks", "event": {"order": 17, "state": "paid"}}
//! ```
//!
//! The calls follow [Standard Webhooks](https://www.standardwebhooks.com), so a receiver verifies them with a library of that
//! standard and the secret `webhook_key`. `Webhook-Id` is the same in each attempt, so the receiver can recognize a repeat.

use std::time::SystemTime;

use hourhand_sdk::prelude::*;
use serde_json::value::RawValue;

mod signing;

/// Where an event is to go. Its JSON is sent as it came, byte for byte.
#[derive(Deserialize)]
struct Delivery {
    url: String,
    event: Box<RawValue>,
}

/// What became of it.
#[derive(Serialize, Deserialize, PartialEq, Eq, Debug)]
struct Delivered {
    status: u16,
    attempt: u32,
}

/// Receivers that are down for a day get their events all the same: 12 attempts are about 20 hours.
#[handler(timeout = "30s", max_attempts = 12, backoff = "exp(15s, 4h)")]
fn webhook(ctx: &Context, delivery: Delivery) -> Result<Delivered, Failure> {
    let key = signing::key(&ctx.secret("webhook_key")?)?;
    let (id, body) = (
        signing::message_id(ctx.idempotency_key()),
        delivery.event.get(),
    );
    let timestamp = ctx
        .now()
        .duration_since(SystemTime::UNIX_EPOCH)?
        .as_secs()
        .to_string();
    let response = ctx
        .http()
        .post(&delivery.url)
        .header("content-type", "application/json")
        .header("idempotency-key", &id)
        .header("webhook-id", &id)
        .header("webhook-timestamp", &timestamp)
        .header(
            "webhook-signature",
            signing::signature(&key, &id, &timestamp, body)?,
        )
        .body(body)
        .timeout(seconds(10))
        // The other redirects would lead to a GET without the event.
        .follow_preserving_redirects(3)
        .send()?;
    match (response.status(), response.retry_after()) {
        // The receiver wants no more events.
        (410, _) => Err(Failure::permanent("the receiver is gone (410)")),
        (status @ (429 | 503), asked @ Some(_)) => {
            let failure = Failure::retry(format_args!("the receiver asks to wait ({status})"));
            Err(failure.after(ctx.retry_delay(asked)))
        }
        _ => Ok(Delivered {
            status: response.error_unless_success()?.status(),
            attempt: ctx.attempt(),
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const EVENT: &str =
        r#"{"url": "https://shop.example.com/hooks", "event": {"order": 17,  "paid": true}}"#;

    fn host() -> TestHost {
        let now = SystemTime::UNIX_EPOCH + seconds(1_800_000_000);
        TestHost::new()
            .id("job-1")
            .attempt(2)
            .now(now)
            .backoff(seconds(30))
            .secret("webhook_key", "whsec_aHVzaA==")
    }

    #[test]
    fn the_event_goes_out_as_it_came_with_a_signature_and_the_job_s_id() {
        let run = host().http(|_| Answer::new(202)).run::<webhook>(EVENT);
        assert_eq!(
            run.result::<Delivered>(),
            Delivered {
                status: 202,
                attempt: 2
            }
        );
        let [request] = &run.requests[..] else {
            panic!("one request: {:?}", run.requests)
        };
        assert_eq!(
            (request.method.as_str(), request.url.as_str()),
            ("POST", "https://shop.example.com/hooks")
        );
        assert_eq!(request.body, br#"{"order": 17,  "paid": true}"#);
        assert_eq!(request.header("Idempotency-Key"), Some("job-1"));
        assert_eq!(request.header("Webhook-Id"), Some("job-1"));
        assert_eq!(request.header("Webhook-Timestamp"), Some("1800000000"));
        // As the Python package `standardwebhooks` signs it.
        assert_eq!(
            request.header("Webhook-Signature"),
            Some("v1,22a4KOCgWYqwoczXuM1anWd5oz4WOeRozh18MSOxQBs=")
        );
    }

    #[test]
    fn the_response_status_decides_the_outcome() {
        let ends = |status: u16, retry_after: Option<&'static str>| {
            let host = host().http(move |_| match retry_after {
                Some(value) => Answer::new(status)
                    .header("Retry-After", value)
                    .body("busy"),
                None => Answer::new(status).body("busy"),
            });
            host.run::<webhook>(EVENT).outcome
        };
        assert!(matches!(
            ends(410, None),
            Outcome::Failed(Failure::Permanent(_))
        ));
        for (status, asked, wait) in [
            (429, "90", seconds(90)),
            (503, "Fri, 15 Jan 2027 08:01:00 GMT", seconds(60)),
            // At least the backoff, and at most two hours more.
            (429, "0", seconds(30)),
            (503, "Fri, 15 Jan 2027 07:59:55 GMT", seconds(30)),
            (429, "1800000060", hours(2) + seconds(30)),
        ] {
            let Outcome::Failed(Failure::Retry { after, .. }) = ends(status, Some(asked)) else {
                panic!("{asked} is no retry")
            };
            assert_eq!(after, Some(wait), "{asked}");
        }
        for status in [400, 404, 500, 503] {
            let Outcome::Failed(Failure::Retry {
                message,
                after: None,
            }) = ends(status, None)
            else {
                panic!("{status} is no plain retry")
            };
            assert!(
                message.contains(&status.to_string()) && message.contains("busy"),
                "{message}"
            );
        }
        assert!(matches!(
            ends(304, None),
            Outcome::Failed(Failure::Retry { .. })
        ));
    }

    #[test]
    fn a_redirect_keeps_the_event_and_without_the_key_nothing_is_sent() {
        let moved = host().http(|request| match request.url.as_str() {
            "https://new.example.com/in" => Answer::new(200),
            _ => Answer::new(308).header("Location", "https://new.example.com/in"),
        });
        let run = moved.run::<webhook>(EVENT);
        assert_eq!(run.requests.len(), 2);
        assert_eq!(
            (&run.requests[1].method, &run.requests[1].body),
            (&"POST".to_owned(), &run.requests[0].body)
        );
        let run = TestHost::new()
            .http(|_| Answer::new(200))
            .run::<webhook>(EVENT);
        assert!(matches!(run.outcome, Outcome::Failed(_)) && run.requests.is_empty());
    }
}
