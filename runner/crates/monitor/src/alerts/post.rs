//! Calls of the webhook, at a pace that its receiver accepts. No error has its URL or its secret.

use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use hourhand_config::alerts::{Format, Webhook};
use hourhand_core::clock::{Monotonic, monotonic, wall_ms};
use hourhand_sandbox::grants::{Grants, SecretGrant, SecretText};
use hourhand_sandbox::{OwnClient, Proxy, Scrub, retry_after_ms};

use super::format;
use super::message::Message;

/// How long one try may take.
const WITHIN: Duration = Duration::from_secs(5);
/// The pauses between the tries.
const PAUSES: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(4)];
/// When a message that could not be delivered is sent again.
const REST: Duration = Duration::from_secs(60);
/// The longest `Retry-After` that counts.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(300);
/// How much of an answer is shown, in bytes.
const SHOWN_BYTES: usize = 500;
/// Parts of the paths of known receivers, which are also in many of their errors. Every other part may be a token.
const WORDS: [&str; 10] = [
    "alerts", "enqueue", "hook", "hooks", "invoke", "messages", "robot", "send", "services",
    "webhook",
];

/// Sends messages to one webhook.
pub(super) struct Poster {
    client: OwnClient,
    webhook: Webhook,
    /// The start of its errors, if there are several URLs.
    label: String,
    /// The earliest time at which the receiver accepts another call.
    free_at: Monotonic,
}

/// The outcome of one call of the webhook.
#[derive(Debug, Default)]
pub struct Answer {
    /// The HTTP status; `None` without an answer.
    pub status: Option<u16>,
    /// The start of its body, on one line.
    pub answer: Option<String>,
    /// Why the message has not arrived.
    pub error: Option<String>,
    /// The wait that a refusal asks for.
    retry_after: Duration,
}

/// A message has not arrived.
pub(super) struct Failure {
    pub(super) error: String,
    /// When to send it again.
    pub(super) rest: Duration,
}

impl Poster {
    pub(super) fn all(webhooks: Vec<Webhook>, proxy: Option<&Proxy>) -> Vec<Self> {
        let count = webhooks.len();
        let label = |url_number| {
            if count > 1 {
                format!("URL {url_number} of {count}: ")
            } else {
                String::new()
            }
        };
        (1..)
            .zip(webhooks)
            .map(|(url_number, webhook)| Self::new(webhook, label(url_number), proxy.cloned()))
            .collect()
    }

    /// Logs a warning if the format cannot work at this URL.
    fn new(webhook: Webhook, label: String, proxy: Option<Proxy>) -> Self {
        if let Some(needed) = format::needed(&webhook) {
            tracing::warn!(
                alert_format = webhook.format.as_str(),
                needed = needed.as_str(),
                "the URL in alert_webhook is of a receiver that needs another format"
            );
        }
        Self {
            client: OwnClient::new(proxy),
            webhook,
            label,
            free_at: monotonic(),
        }
    }

    pub(super) fn format(&self) -> Format {
        self.webhook.format
    }

    /// Waits until the receiver takes another call.
    pub(super) async fn wait(&self) {
        tokio::time::sleep_until(self.free_at.into()).await;
    }

    /// Sends a message, in three tries. A long `Retry-After` ends them, because the message may be outdated by then.
    ///
    /// # Errors
    /// When the last try has failed.
    pub(super) async fn deliver(&mut self, message: &Message) -> Result<(), Failure> {
        let mut pauses = PAUSES.into_iter();
        loop {
            let answer = self.call(message).await;
            let Some(error) = answer.error else {
                return Ok(());
            };
            if answer.retry_after > WITHIN {
                return Err(Failure {
                    error,
                    rest: answer.retry_after,
                });
            }

            match pauses.next() {
                Some(pause) => tokio::time::sleep(pause).await,
                None => return Err(Failure { error, rest: REST }),
            }
        }
    }

    /// Sends a message once.
    pub(super) async fn call(&mut self, message: &Message) -> Answer {
        self.wait().await;

        let now_ms = wall_ms();
        let answer = match self.exchange(message, now_ms).await {
            Ok(answer) => answer,
            Err(error) => Answer {
                // Errors of TLS and of a proxy contain the host's name.
                error: Some(self.shown(error, now_ms)),
                ..Answer::default()
            },
        };

        let pause = answer.retry_after.max(format::pause(self.format()));
        self.free_at = monotonic() + pause;
        Answer {
            error: answer.error.map(|error| format!("{}{error}", self.label)),
            ..answer
        }
    }

    async fn exchange(&self, message: &Message, now_ms: u64) -> Result<Answer, String> {
        let request =
            format::request(&self.webhook, message, now_ms).map_err(|error| error.to_string())?;
        let (head, body) = self.client.send(request, WITHIN).await?.into_parts();
        let status = head.status;
        let body = String::from_utf8_lossy(&body);

        let excerpt = self.shown(body.to_string(), now_ms);
        let mut answer = Answer {
            status: Some(status.as_u16()),
            answer: Some(excerpt.clone()),
            ..Answer::default()
        };

        if !format::is_accepted(self.format(), status, &body) {
            let explanation = match status.as_u16() {
                200..300 => ", but did not accept the message",
                300..400 => ", and redirects are not followed: set alert_webhook to the new URL",
                _ => "",
            };
            let colon = if excerpt.is_empty() { "" } else { ": " };
            answer.error = Some(format!("it answered {status}{explanation}{colon}{excerpt}"));

            let retry_after = Duration::from_millis(retry_after_ms(&head.headers).unwrap_or(0));
            answer.retry_after = retry_after.min(RETRY_AFTER_MAX);
        }
        Ok(answer)
    }

    /// The start of a text, on one line and without the secrets of a call at this time.
    fn shown(&self, text: String, now_ms: u64) -> String {
        let text = scrub(&self.webhook, now_ms)
            .message(text, SHOWN_BYTES)
            .replace(char::is_control, " ");
        text.split_whitespace().collect::<Vec<_>>().join(" ")
    }
}

/// Builds a scrubber for everything that a receiver may quote: the secret as it is sent, and each
/// part of the URL that can be a token.
fn scrub(webhook: &Webhook, now_ms: u64) -> Scrub {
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
        if !WORDS.contains(&segment) {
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
    if let Some(signature) = format::sign(webhook, now_ms) {
        hide("alert_secret", &signature);
        hide("alert_secret", &now_ms.to_string());
    }

    Scrub::new(&[&Grants {
        secrets,
        ..Grants::default()
    }])
}
