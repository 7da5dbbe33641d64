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
    /// The receiver takes no call before.
    free_at: Monotonic,
}

/// What became of one call.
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
    /// One for each URL.
    pub(super) fn all(webhooks: Vec<Webhook>, proxy: Option<&Proxy>) -> Vec<Self> {
        let count = webhooks.len();
        let label = |n| {
            if count > 1 {
                format!("URL {n} of {count}: ")
            } else {
                String::new()
            }
        };
        (1..)
            .zip(webhooks)
            .map(|(n, webhook)| Self::new(webhook, label(n), proxy.cloned()))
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
    /// Why the last one failed.
    pub(super) async fn deliver(&mut self, message: &Message) -> Result<(), Failure> {
        let mut pauses = PAUSES.into_iter();
        loop {
            let Answer {
                error: Some(error),
                retry_after,
                ..
            } = self.call(message).await
            else {
                return Ok(());
            };
            match pauses.next() {
                _ if retry_after > WITHIN => {
                    return Err(Failure {
                        error,
                        rest: retry_after,
                    });
                }
                Some(pause) => tokio::time::sleep(pause).await,
                None => return Err(Failure { error, rest: REST }),
            }
        }
    }

    /// Sends a message once.
    pub(super) async fn call(&mut self, message: &Message) -> Answer {
        self.wait().await;
        let now_ms = wall_ms();
        let answer = self
            .exchange(message, now_ms)
            .await
            .unwrap_or_else(|error| {
                // Errors of TLS and of a proxy have the host's name.
                Answer {
                    error: Some(self.shown(error, now_ms)),
                    ..Answer::default()
                }
            });
        self.free_at = monotonic() + answer.retry_after.max(format::pause(self.format()));
        Answer {
            error: answer.error.map(|error| format!("{}{error}", self.label)),
            ..answer
        }
    }

    async fn exchange(&self, message: &Message, now_ms: u64) -> Result<Answer, String> {
        let request =
            format::request(&self.webhook, message, now_ms).map_err(|error| error.to_string())?;
        let (head, body) = self.client.send(request, WITHIN).await?.into_parts();
        let (status, body) = (head.status, String::from_utf8_lossy(&body));
        let shown = self.shown(body.to_string(), now_ms);
        let mut answer = Answer {
            status: Some(status.as_u16()),
            answer: Some(shown.clone()),
            ..Answer::default()
        };
        if !format::is_accepted(self.format(), status, &body) {
            let why = match status.as_u16() {
                200..300 => ", but did not accept the message",
                300..400 => ", and redirects are not followed: set alert_webhook to the new URL",
                _ => "",
            };
            let colon = if shown.is_empty() { "" } else { ": " };
            answer.error = Some(format!("it answered {status}{why}{colon}{shown}"));
            answer.retry_after = Duration::from_millis(retry_after_ms(&head.headers).unwrap_or(0))
                .min(RETRY_AFTER_MAX);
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

/// Hides what a receiver may quote: the secret as it is sent, and each part of the URL that can be a token.
fn scrub(webhook: &Webhook, now_ms: u64) -> Scrub {
    let url = &webhook.url;
    // The address of an IPv6 host stands in brackets.
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    let is_token = |part: &&str| !WORDS.contains(part);
    let query = url
        .query_pairs()
        .map(|(name, value)| if value.is_empty() { name } else { value }.into_owned());
    let of_url = url
        .path()
        .split('/')
        .filter(is_token)
        .chain([host, url.path()])
        .map(str::to_owned)
        .chain(query);
    let of_secret = webhook.secret.iter().flat_map(|SecretText(secret)| {
        let password = secret
            .split_once(':')
            .map_or(&**secret, |(_, password)| password);
        [
            secret.clone(),
            password.to_owned(),
            BASE64_STANDARD.encode(secret),
        ]
    });
    let signed = format::sign(webhook, now_ms)
        .into_iter()
        .flat_map(|sign| [sign, now_ms.to_string()]);
    let grant = |name: &str, value| SecretGrant {
        name: name.to_owned(),
        value: SecretText(value),
        readable: false,
        injections: Vec::new(),
    };
    let secrets = of_url.map(|value| grant("alert_webhook", value));
    let secrets = secrets
        .chain(
            of_secret
                .chain(signed)
                .map(|value| grant("alert_secret", value)),
        )
        .collect();
    Scrub::new(&[&Grants {
        secrets,
        ..Grants::default()
    }])
}
