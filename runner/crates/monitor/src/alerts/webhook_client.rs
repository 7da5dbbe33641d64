//! Calls of the webhook, at a pace that its receiver accepts. No error has its URL or its secret.

use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use hourhand_config::alerts::{AlertFormat, AlertWebhook};
use hourhand_core::clock::{Monotonic, monotonic, wall_ms};
use hourhand_sandbox::grants::{Grants, SecretGrant, SecretText};
use hourhand_sandbox::{HttpProxy, RunnerHttpClient, SecretScrubber, retry_after_ms};

use super::format;
use super::message::AlertMessage;

/// How long one try may take.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// The pauses between the tries.
const RETRY_DELAYS: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(4)];
/// When a message that could not be delivered is sent again.
const REDELIVERY_DELAY: Duration = Duration::from_secs(60);
/// The longest `Retry-After` that counts.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(300);
/// How much of an answer is shown, in bytes.
const SHOWN_BYTES: usize = 500;
/// Parts of the paths of known receivers, which are also in many of their errors. Every other part may be a token.
const PUBLIC_PATH_SEGMENTS: [&str; 10] = [
    "alerts", "enqueue", "hook", "hooks", "invoke", "messages", "robot", "send", "services",
    "webhook",
];

/// Sends messages to one webhook.
pub(super) struct AlertWebhookClient {
    client: RunnerHttpClient,
    webhook: AlertWebhook,
    /// The start of its errors, if there are several URLs.
    error_prefix: String,
    /// The earliest time at which the receiver accepts another call.
    next_call_at: Monotonic,
}

/// The outcome of one call of the webhook.
#[derive(Debug, Default)]
pub struct WebhookCallOutcome {
    /// The HTTP status; `None` without an answer.
    pub status: Option<u16>,
    /// The start of its body, on one line.
    pub body: Option<String>,
    /// Why the message has not arrived.
    pub error: Option<String>,
    /// The wait that a refusal asks for.
    retry_after: Duration,
}

/// A message has not arrived.
pub(super) struct AlertDeliveryError {
    pub(super) error: String,
    /// When to send it again.
    pub(super) retry_after: Duration,
}

impl AlertWebhookClient {
    pub(super) fn for_each_url(
        webhooks: Vec<AlertWebhook>,
        proxy: Option<&HttpProxy>,
    ) -> Vec<Self> {
        let count = webhooks.len();
        let error_prefix = |url_number| {
            if count > 1 {
                format!("URL {url_number} of {count}: ")
            } else {
                String::new()
            }
        };
        (1..)
            .zip(webhooks)
            .map(|(url_number, webhook)| {
                Self::new(webhook, error_prefix(url_number), proxy.cloned())
            })
            .collect()
    }

    /// Logs a warning if the format cannot work at this URL.
    fn new(webhook: AlertWebhook, error_prefix: String, proxy: Option<HttpProxy>) -> Self {
        if let Some(needed) = format::required_format(&webhook) {
            tracing::warn!(
                alert_format = webhook.format.as_str(),
                needed = needed.as_str(),
                "the URL in alert_webhook is of a receiver that needs another format"
            );
        }
        Self {
            client: RunnerHttpClient::new(proxy),
            webhook,
            error_prefix,
            next_call_at: monotonic(),
        }
    }

    pub(super) fn format(&self) -> AlertFormat {
        self.webhook.format
    }

    /// Waits until the receiver takes another call.
    pub(super) async fn wait_for_rate_limit(&self) {
        tokio::time::sleep_until(self.next_call_at.into()).await;
    }

    /// Sends a message, in three tries. A long `Retry-After` ends them, because the message may be outdated by then.
    ///
    /// # Errors
    /// When the last try has failed.
    pub(super) async fn deliver(
        &mut self,
        message: &AlertMessage,
    ) -> Result<(), AlertDeliveryError> {
        let mut pauses = RETRY_DELAYS.into_iter();
        loop {
            let outcome = self.send_once(message).await;
            let Some(error) = outcome.error else {
                return Ok(());
            };
            if outcome.retry_after > CALL_TIMEOUT {
                return Err(AlertDeliveryError {
                    error,
                    retry_after: outcome.retry_after,
                });
            }

            match pauses.next() {
                Some(pause) => tokio::time::sleep(pause).await,
                None => {
                    return Err(AlertDeliveryError {
                        error,
                        retry_after: REDELIVERY_DELAY,
                    });
                }
            }
        }
    }

    /// Sends a message once.
    pub(super) async fn send_once(&mut self, message: &AlertMessage) -> WebhookCallOutcome {
        self.wait_for_rate_limit().await;

        let now_ms = wall_ms();
        let outcome = match self.send_request(message, now_ms).await {
            Ok(outcome) => outcome,
            Err(error) => WebhookCallOutcome {
                // Errors of TLS and of a proxy contain the host's name.
                error: Some(self.scrubbed_excerpt(error, now_ms)),
                ..WebhookCallOutcome::default()
            },
        };

        let pause = outcome
            .retry_after
            .max(format::min_call_interval(self.format()));
        self.next_call_at = monotonic() + pause;
        WebhookCallOutcome {
            error: outcome
                .error
                .map(|error| format!("{}{error}", self.error_prefix)),
            ..outcome
        }
    }

    async fn send_request(
        &self,
        message: &AlertMessage,
        now_ms: u64,
    ) -> Result<WebhookCallOutcome, String> {
        let request = format::build_request(&self.webhook, message, now_ms)
            .map_err(|error| error.to_string())?;
        let (head, body) = self.client.send(request, CALL_TIMEOUT).await?.into_parts();
        let status = head.status;
        let body = String::from_utf8_lossy(&body);

        let excerpt = self.scrubbed_excerpt(body.to_string(), now_ms);
        let mut outcome = WebhookCallOutcome {
            status: Some(status.as_u16()),
            body: Some(excerpt.clone()),
            ..WebhookCallOutcome::default()
        };

        if !format::is_accepted(self.format(), status, &body) {
            let explanation = match status.as_u16() {
                200..300 => ", but did not accept the message",
                300..400 => ", and redirects are not followed: set alert_webhook to the new URL",
                _ => "",
            };
            let colon = if excerpt.is_empty() { "" } else { ": " };
            outcome.error = Some(format!("it answered {status}{explanation}{colon}{excerpt}"));

            let retry_after = Duration::from_millis(retry_after_ms(&head.headers).unwrap_or(0));
            outcome.retry_after = retry_after.min(RETRY_AFTER_MAX);
        }
        Ok(outcome)
    }

    /// The start of a text, on one line and without the secrets of a call at this time.
    fn scrubbed_excerpt(&self, text: String, now_ms: u64) -> String {
        let text = secret_scrubber(&self.webhook, now_ms)
            .redact_and_truncate(text, SHOWN_BYTES)
            .replace(char::is_control, " ");
        text.split_whitespace().collect::<Vec<_>>().join(" ")
    }
}

/// Builds a scrubber for everything that a receiver may quote: the secret as it is sent, and each
/// part of the URL that can be a token.
fn secret_scrubber(webhook: &AlertWebhook, now_ms: u64) -> SecretScrubber {
    let mut secrets = Vec::new();
    let mut hide = |setting: &str, value: &str| {
        secrets.push(SecretGrant {
            name: setting.to_owned(),
            value: SecretText(value.to_owned()),
            readable: false,
            injections: Vec::new(),
        });
    };

    let url = &webhook.url;
    for segment in url.path().split('/') {
        if !PUBLIC_PATH_SEGMENTS.contains(&segment) {
            hide("alert_webhook", segment);
        }
    }
    // The address of an IPv6 host stands in brackets.
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    hide("alert_webhook", host);
    hide("alert_webhook", url.path());
    for (name, value) in url.query_pairs() {
        let token = if value.is_empty() { name } else { value };
        hide("alert_webhook", &token);
    }

    if let Some(SecretText(secret)) = &webhook.secret {
        let password = match secret.split_once(':') {
            Some((_, password)) => password,
            None => secret,
        };
        hide("alert_secret", secret);
        hide("alert_secret", password);
        hide("alert_secret", &BASE64_STANDARD.encode(secret));
    }
    if let Some(signature) = format::chat_bot_signature(webhook, now_ms) {
        hide("alert_secret", &signature);
        hide("alert_secret", &now_ms.to_string());
    }

    SecretScrubber::new(&[&Grants {
        secrets,
        ..Grants::default()
    }])
}
