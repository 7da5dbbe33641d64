//! Builds the request for each kind of receiver, and checks whether its response accepts the alert.

mod chat;
mod pager;

use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use hourhand_config::alerts::{AlertFormat, AlertWebhook};
use hourhand_core::hex;
use hourhand_fleet::open_alert::AlertCategory;
use hourhand_util::terminal::escaped;
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::{Request, StatusCode};
use ring::hmac;
use serde_json::{Value, json};
use url::Position;

use super::message::{AlertMessage, AlertStatus};

/// For each receiver, a part of its URLs and the formats that it accepts, its native format first.
const KNOWN_RECEIVERS: [(&str, &[AlertFormat]); 8] = [
    (
        "//hooks.slack.com/services/",
        &[AlertFormat::Slack, AlertFormat::Hourhand, AlertFormat::Text],
    ),
    ("/triggers/manual/paths/invoke", &[AlertFormat::Teams]),
    (
        "//chat.googleapis.com/",
        &[AlertFormat::GoogleChat, AlertFormat::Text],
    ),
    ("/open-apis/bot/v2/hook/", &[AlertFormat::Feishu]),
    ("/robot/send", &[AlertFormat::DingTalk]),
    ("/cgi-bin/webhook/send", &[AlertFormat::WeCom]),
    ("pagerduty.com/v2/enqueue", &[AlertFormat::PagerDuty]),
    ("/api/v2/alerts", &[AlertFormat::Alertmanager]),
];

/// The format that the webhook needs, if its URL is of a known receiver that doesn't take the configured one.
pub(super) fn required_format(webhook: &AlertWebhook) -> Option<AlertFormat> {
    let url = &webhook.url[..Position::AfterPath];
    let (_, formats) = KNOWN_RECEIVERS
        .iter()
        .find(|(part, _)| url.contains(part))?;
    (!formats.contains(&webhook.format)).then_some(formats[0])
}

/// The pause after each call that keeps to the receiver's rate limit.
pub(super) fn min_call_interval(format: AlertFormat) -> Duration {
    Duration::from_secs(match format {
        AlertFormat::Hourhand | AlertFormat::Alertmanager => 0,
        AlertFormat::Text
        | AlertFormat::Slack
        | AlertFormat::GoogleChat
        | AlertFormat::Feishu
        | AlertFormat::PagerDuty => 1,
        // Half of their limit of 20 calls a minute, because `watch` may send too. Above the limit,
        // DingTalk blocks the bot for 10 minutes.
        AlertFormat::DingTalk | AlertFormat::WeCom => 6,
        // A workflow posts 25 cards in 5 minutes.
        AlertFormat::Teams => 12,
    })
}

/// Builds the HTTP request for a message, with the signature or login that its receiver needs.
pub(super) fn build_request(
    webhook: &AlertWebhook,
    message: &AlertMessage,
    now_ms: u64,
) -> http::Result<Request<Bytes>> {
    let secret = webhook.secret.as_ref().map(|secret| secret.0.as_str());
    let seconds = now_ms / 1_000;
    let body = build_body(webhook, message, now_ms);

    let mut url = webhook.url.clone();
    let mut request = Request::builder()
        .method("POST")
        .header(CONTENT_TYPE, "application/json");

    match (webhook.format, secret) {
        (AlertFormat::Hourhand | AlertFormat::Text, Some(secret)) => {
            request = request
                .header("webhook-signature", body_signature(secret, seconds, &body))
                .header("webhook-timestamp", seconds);
        }
        (AlertFormat::DingTalk, Some(_)) => {
            let sign = chat_bot_signature(webhook, now_ms).unwrap_or_default();
            url.query_pairs_mut()
                .append_pair("timestamp", &now_ms.to_string())
                .append_pair("sign", &sign);
        }
        // A bearer token has no colon.
        (AlertFormat::Alertmanager, Some(login)) if login.contains(':') => {
            let credentials = BASE64_STANDARD.encode(login);
            request = request.header(AUTHORIZATION, format!("Basic {credentials}"));
        }
        (AlertFormat::Alertmanager, Some(token)) => {
            request = request.header(AUTHORIZATION, format!("Bearer {token}").into_bytes())
        }
        _ => {}
    }

    request.uri(&url[..Position::AfterQuery]).body(body.into())
}

fn build_body(webhook: &AlertWebhook, message: &AlertMessage, now_ms: u64) -> Vec<u8> {
    let body = match webhook.format {
        AlertFormat::Hourhand => return hourhand_body(message),
        AlertFormat::Text | AlertFormat::GoogleChat => json!({"text": chat::plain_text(message)}),
        AlertFormat::Slack => chat::slack_body(message),
        AlertFormat::Teams => chat::teams_body(message),
        AlertFormat::Feishu => {
            let mut body =
                json!({"msg_type": "text", "content": {"text": chat::plain_text(message)}});
            if let Some(sign) = chat_bot_signature(webhook, now_ms) {
                body["sign"] = sign.into();
                body["timestamp"] = (now_ms / 1_000).to_string().into();
            }
            body
        }
        AlertFormat::DingTalk | AlertFormat::WeCom => {
            json!({"msgtype": "text", "text": {"content": chat::plain_text(message)}})
        }
        AlertFormat::PagerDuty => {
            let routing_key = webhook.secret.as_ref().map(|secret| secret.0.as_str());
            pager::pagerduty_body(message, routing_key.unwrap_or_default())
        }
        AlertFormat::Alertmanager => pager::alertmanager_body(message, now_ms),
    };

    body.to_string().into_bytes()
}

/// The body in the default format.
fn hourhand_body(message: &AlertMessage) -> Vec<u8> {
    let prefix = if message.status == AlertStatus::Resolved {
        "Hourhand, over"
    } else {
        "Hourhand"
    };
    let text = match message.alert {
        // These have texts from jobs and files, and chat programs show this format too.
        AlertCategory::Held
        | AlertCategory::Failing
        | AlertCategory::Broken
        | AlertCategory::Versions => chat::defuse_markup(&message.text, usize::MAX),
        _ => escaped(&message.text).into_owned(),
    };

    let body = AlertMessage {
        text: format!("{prefix}: {text}"),
        ..message.clone()
    };
    serde_json::to_vec(&body).expect("names and numbers are JSON")
}

/// The signature of Feishu or DingTalk. It is good for any message within an hour, so it is a secret too.
pub(super) fn chat_bot_signature(webhook: &AlertWebhook, now_ms: u64) -> Option<String> {
    let secret = webhook.secret.as_ref()?.0.as_str();
    let tag = match webhook.format {
        // Time and secret are the key, and the signed text is empty.
        AlertFormat::Feishu => hmac_sha256(&format!("{}\n{secret}", now_ms / 1_000), b""),
        AlertFormat::DingTalk => hmac_sha256(secret, format!("{now_ms}\n{secret}").as_bytes()),
        _ => return None,
    };
    Some(BASE64_STANDARD.encode(tag))
}

fn hmac_sha256(key: &str, text: &[u8]) -> hmac::Tag {
    hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key.as_bytes()), text)
}

/// HMAC-SHA256 of the time, a dot and the body, in hex digits. Receivers depend on this form, which is not that of Standard Webhooks.
fn body_signature(secret: &str, time: u64, body: &[u8]) -> String {
    let tag = hmac_sha256(secret, &[time.to_string().as_bytes(), b".", body].concat());
    hex::encode(tag)
}

/// Whether the receiver has accepted the message. Some refuse with status 200.
pub(super) fn is_accepted(format: AlertFormat, status: StatusCode, response_body: &str) -> bool {
    let json: Value = serde_json::from_str(response_body).unwrap_or_default();
    let number = |key: &str| {
        json[key]
            .as_i64()
            .or_else(|| json[key].as_str()?.parse().ok())
    };

    // Many programs repeat the HTTP status as their code.
    let is_error = |key| number(key).is_some_and(|code| !matches!(code, 0 | 200..300));
    // Other programs have codes of their own for success, such as 1 or 1000. So only those of Feishu's bots count.
    let is_feishu_error = |key| matches!(number(key), Some(9_499 | 11_232 | 19_000..20_000));
    let is_refused = is_feishu_error("code")
        || is_feishu_error("StatusCode")
        || is_error("code") && !matches!(format, AlertFormat::Hourhand | AlertFormat::Text)
        || is_error("errcode")
        || json["ok"] == false
        || response_body.contains("Microsoft Teams endpoint returned HTTP error");

    let is_expected = match format {
        AlertFormat::Hourhand | AlertFormat::Text => true,
        AlertFormat::Feishu => number("code").or(number("StatusCode")) == Some(0),
        AlertFormat::DingTalk | AlertFormat::WeCom => number("errcode") == Some(0),
        AlertFormat::PagerDuty => status == StatusCode::ACCEPTED,
        // An HTML page comes from a proxy or a login, not from the receiver.
        AlertFormat::Slack
        | AlertFormat::Teams
        | AlertFormat::GoogleChat
        | AlertFormat::Alertmanager => !response_body.trim_start().starts_with('<'),
    };

    status.is_success() && is_expected && !is_refused
}

#[cfg(test)]
mod tests {
    use hourhand_sandbox::grants::SecretText;
    use url::Url;

    use super::*;
    use crate::alerts::message::CommonAlertFields;

    #[test]
    fn the_signature_is_the_released_one() {
        let url = Url::parse("https://hooks.example.com/T0?a=1#part").expect("a URL");
        let webhook = AlertWebhook {
            url,
            format: AlertFormat::Hourhand,
            secret: Some(SecretText("hush".to_owned())),
        };
        let message = AlertMessage::new(
            AlertCategory::Test,
            String::new(),
            String::new(),
            &CommonAlertFields::default(),
        );
        let request = build_request(&webhook, &message, 1_800_000_000_999).expect("a request");
        assert_eq!(request.uri(), "https://hooks.example.com/T0?a=1");
        assert_eq!(request.headers()["webhook-timestamp"], "1800000000");
        assert_eq!(
            request.headers()["webhook-signature"],
            body_signature("hush", 1_800_000_000, request.body())
        );
        // printf '1800000000.{"order": 17,  "paid": true}' | openssl dgst -sha256 -hmac hush
        assert_eq!(
            body_signature("hush", 1_800_000_000, br#"{"order": 17,  "paid": true}"#),
            "870625e32a153a19089408e16297714d2d367077ff182f446b67e5b0df7faefa"
        );
    }

    #[test]
    fn a_known_host_needs_a_format_that_works_there() {
        for (url, format, expected) in [
            (
                "https://hooks.slack.com/services/T0/B0/x",
                AlertFormat::Hourhand,
                None,
            ),
            (
                "https://hooks.slack.com/services/T0/B0/x",
                AlertFormat::Teams,
                Some(AlertFormat::Slack),
            ),
            (
                "https://chat.googleapis.com/v1/spaces/x/messages",
                AlertFormat::Text,
                None,
            ),
            (
                "https://chat.googleapis.com/v1/spaces/x/messages",
                AlertFormat::Hourhand,
                Some(AlertFormat::GoogleChat),
            ),
            (
                "https://events.eu.pagerduty.com/v2/enqueue",
                AlertFormat::Hourhand,
                Some(AlertFormat::PagerDuty),
            ),
            (
                "https://example.com/relay?to=/api/v2/alerts",
                AlertFormat::Hourhand,
                None,
            ),
        ] {
            let webhook = AlertWebhook {
                url: Url::parse(url).expect("a URL"),
                format,
                secret: None,
            };
            assert_eq!(required_format(&webhook), expected, "{url}");
        }
    }
}
