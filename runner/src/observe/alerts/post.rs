//! One call of the webhook. No error has its URL.

use std::time::Duration;

use bytes::Bytes;
use hourhand_core::clock::wall_ms;
use hourhand_sandbox::OwnClient;
use http::Request;
use http::header::CONTENT_TYPE;
use ring::hmac;
use url::{Position, Url};

use super::message::Message;
use crate::config::alerts::Webhook;

/// How long one try may take.
const WITHIN: Duration = Duration::from_secs(5);
/// The pauses between the tries.
const PAUSES: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(4)];

/// Sends a message, in three tries.
///
/// # Errors
/// Why the last one failed.
pub(super) async fn deliver(client: &OwnClient, webhook: &Webhook, message: &Message) -> Result<(), String> {
    let body = Bytes::from(message.body());
    let mut pauses = PAUSES.into_iter();
    loop {
        let Err(error) = post(client, webhook, body.clone()).await else { return Ok(()) };
        match pauses.next() {
            Some(pause) => tokio::time::sleep(pause).await,
            None => return Err(without_host(&error, &webhook.url)),
        }
    }
}

/// Errors of TLS and of a proxy have the host's name, which may be a secret too.
fn without_host(error: &str, url: &Url) -> String {
    // The address of an IPv6 host stands in brackets.
    error.replace(url.host_str().unwrap_or_default().trim_matches(['[', ']']), "***")
}

async fn post(client: &OwnClient, webhook: &Webhook, body: Bytes) -> Result<(), String> {
    let request = request(webhook, body, wall_ms() / 1_000).map_err(|error| error.to_string())?;
    match client.send(request, WITHIN).await?.status() {
        status if status.is_success() => Ok(()),
        status if status.is_redirection() => Err(format!(
            "it answered {status}, and redirects are not followed: set alert_webhook to the new URL"
        )),
        status => Err(format!("it answered {status}")),
    }
}

/// The call at this time, in seconds since 1970.
fn request(webhook: &Webhook, body: Bytes, time: u64) -> http::Result<Request<Bytes>> {
    let url = &webhook.url[..Position::AfterQuery];
    let mut request = Request::post(url).header(CONTENT_TYPE, "application/json");
    if let Some(secret) = &webhook.secret {
        request = request
            .header("webhook-signature", signature(&secret.0, time, &body))
            .header("webhook-timestamp", time);
    }
    request.body(body)
}

/// HMAC-SHA256 of the time, a dot and the body, in hex digits. Receivers depend on this form, which is not that of Standard Webhooks.
fn signature(secret: &str, time: u64, body: &[u8]) -> String {
    let key = hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes());
    let tag = hmac::sign(&key, &[time.to_string().as_bytes(), b".", body].concat());
    tag.as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use hourhand_sandbox::grants::SecretText;

    use super::*;

    #[test]
    fn the_signature_is_the_released_one() {
        let url = Url::parse("https://hooks.example.com/T0?a=1#part").expect("a URL");
        let webhook = Webhook { url, secret: Some(SecretText("hush".to_owned())) };
        let body = Bytes::from_static(br#"{"order": 17,  "paid": true}"#);
        let request = request(&webhook, body, 1_800_000_000).expect("a request");
        assert_eq!(request.uri(), "https://hooks.example.com/T0?a=1");
        assert_eq!(request.headers()["webhook-timestamp"], "1800000000");
        // printf '1800000000.{"order": 17,  "paid": true}' | openssl dgst -sha256 -hmac hush
        assert_eq!(
            request.headers()["webhook-signature"],
            "870625e32a153a19089408e16297714d2d367077ff182f446b67e5b0df7faefa"
        );
    }
}
