//! The settings of alerts. The webhook's URL is a secret: it is all that a sender needs.

use std::fmt;
use std::time::Duration;

use hourhand_core::{spelled, words};
use hourhand_sandbox::HttpProxy;
use hourhand_sandbox::grants::SecretText;
use url::Url;

use crate::machine::MachineInfo;
use crate::reader::SettingsReader;
use crate::values::{is_off, parse_duration_within, parse_runner_name, read_secret};
use crate::{SettingLayers, ValidationErrors};

/// What a process watches for, and where it reports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AlertSettings {
    /// The name of this process in alerts.
    pub name: String,
    /// How long jobs may be overdue, or claims fail, before an alert; `None` for no alerts.
    pub after: Option<Duration>,
    /// Where alerts are sent: to no receiver, to one, or to each member of an Alertmanager cluster.
    pub webhooks: Vec<AlertWebhook>,
    /// The proxy for requests to the webhooks.
    pub proxy: Option<HttpProxy>,
}

/// Where alerts are sent. It is never printed.
#[derive(Clone, PartialEq, Eq)]
pub struct AlertWebhook {
    /// An `http` or `https` URL with a host, and without user or password.
    pub url: Url,
    /// The format of the requests.
    pub format: AlertFormat,
    /// The secret with which the receiver authenticates a request. Its use depends on the format.
    pub secret: Option<SecretText>,
}

spelled! {
    /// The format of the requests to an alert webhook.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub enum AlertFormat {
        /// A text for people, and fields for programs.
        Hourhand = "hourhand",
        /// Only the key `text`.
        Text = "text",
        /// An incoming webhook of Slack.
        Slack = "slack",
        /// A workflow of Microsoft Teams.
        Teams = "teams",
        /// An incoming webhook of Google Chat.
        GoogleChat = "google_chat",
        /// A custom bot of Feishu or Lark.
        Feishu = "feishu",
        /// A custom robot of DingTalk.
        DingTalk = "dingtalk",
        /// A group robot of WeCom.
        WeCom = "wecom",
        /// PagerDuty's Events API v2.
        PagerDuty = "pagerduty",
        /// Alertmanager's API v2.
        Alertmanager = "alertmanager",
    }
}

impl AlertFormat {
    /// Whether the receiver keeps an alert open until it is resolved.
    pub fn is_pager(self) -> bool {
        matches!(self, Self::PagerDuty | Self::Alertmanager)
    }

    fn parse(text: &str) -> Result<Self, String> {
        words::named(&Self::ALL, Self::as_str, &text.replace('-', "_")).ok_or_else(|| {
            let allowed = Self::ALL.map(Self::as_str).join(", ");
            format!("expected one of {allowed}, got {text:?}")
        })
    }
}

impl fmt::Debug for AlertWebhook {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Webhook(***)")
    }
}

impl AlertSettings {
    /// Reads the settings of alerts, for a command without a runner.
    ///
    /// # Errors
    /// When a setting is wrong.
    pub fn resolve(
        layers: &SettingLayers,
        machine: &MachineInfo,
    ) -> Result<Self, ValidationErrors> {
        let mut reader = SettingsReader::new(layers);
        let name = reader
            .get("name", parse_runner_name)
            .unwrap_or_else(|| machine.runner_name());
        let proxy = super::proxy::read(&mut reader);
        let settings = read(&mut reader, &name, proxy);
        reader.problems.into_result(settings)
    }
}

pub(super) fn read(
    reader: &mut SettingsReader<'_>,
    name: &str,
    proxy: Option<HttpProxy>,
) -> AlertSettings {
    let format = reader.get_or_default("alert_format", AlertFormat::parse);
    let urls = reader.get("alert_webhook", |text| {
        parse_webhook_urls(&read_secret(text)?, format)
    });
    let secret = reader.get("alert_secret", read_secret);
    if let Some(problem) = secret_problem(reader, format, secret.as_deref()) {
        reader.problems.push(problem);
    }

    let webhook = |url| AlertWebhook {
        url,
        format,
        secret: secret.clone().map(SecretText),
    };
    AlertSettings {
        name: name.to_owned(),
        after: reader.get_or_default("alert_after", parse_duration_or_off),
        webhooks: urls.into_iter().flatten().map(webhook).collect(),
        proxy,
    }
}

/// The error if `alert_secret` is missing, needless or malformed for the webhook's format.
fn secret_problem(
    reader: &SettingsReader<'_>,
    format: AlertFormat,
    secret: Option<&str>,
) -> Option<String> {
    let has_webhook = reader.origin("alert_webhook").is_some();
    let Some(origin) = reader.origin("alert_secret") else {
        let needs_secret = has_webhook && format == AlertFormat::PagerDuty;
        return needs_secret.then(|| {
            "the format pagerduty needs the service's integration key: set alert_secret to it"
                .to_owned()
        });
    };
    if !has_webhook {
        return Some(format!(
            "{origin}: it signs calls of alert_webhook, which is not set"
        ));
    }

    let has_control_characters = secret.is_some_and(|text| text.contains(char::is_control));
    match format {
        AlertFormat::Slack | AlertFormat::Teams | AlertFormat::GoogleChat | AlertFormat::WeCom => {
            Some(format!(
                "{origin}: the format {} has no secret beside its URL: remove this one",
                format.as_str()
            ))
        }
        AlertFormat::Alertmanager if has_control_characters => Some(format!(
            "{origin}: expected USER:PASSWORD or a token, got a text with control characters"
        )),
        _ => None,
    }
}

fn parse_duration_or_off(text: &str) -> Result<Option<Duration>, String> {
    if is_off(text) {
        return Ok(None);
    }
    parse_duration_within(text, 1..=86_400).map(Some)
}

/// Commas or white space separate the URLs of Alertmanager. The URL of another receiver may have commas.
fn parse_webhook_urls(text: &str, format: AlertFormat) -> Result<Vec<Url>, String> {
    let spaced = text.replace(',', " ");
    let parts: Vec<&str> = spaced.split_whitespace().collect();
    if format == AlertFormat::Alertmanager && !parts.is_empty() {
        return parts.into_iter().map(parse_webhook_url).collect();
    }

    // After a `?`, a second URL can be part of the first one's query.
    if let [first, second, ..] = parts[..]
        && !first.contains('?')
        && parse_webhook_url(second).is_ok()
    {
        return Err(
            "expected one URL, got several: only the alert_format alertmanager takes a list"
                .to_owned(),
        );
    }
    Ok(vec![parse_webhook_url(text)?])
}

fn parse_webhook_url(text: &str) -> Result<Url, String> {
    let expected = |got: &str| {
        format!(
            "expected a URL such as https://hooks.example.com/path, or @FILE with one in it, got {got}"
        )
    };

    let url = Url::parse(text).map_err(|error| expected(&format!("another text ({error})")))?;
    if !matches!(url.scheme(), "http" | "https") || url.host_str().is_none_or(str::is_empty) {
        return Err(expected("a URL of another kind"));
    }
    if !url.username().is_empty() || url.password().is_some() {
        return Err(expected(
            "one with a user or password, which is not sent: for Alertmanager, put them into alert_secret",
        ));
    }

    Ok(url)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_webhook_comes_from_a_text_or_a_file_and_is_never_shown() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("webhook");
        std::fs::write(&file, "https://hooks.example.com/T0/s3cret\r\n").expect("a file");
        let read = |text: &str| read_secret(text).and_then(|text| parse_webhook_url(&text));
        let url = read(&format!("@{}", file.display())).expect("a URL");
        assert_eq!(
            url,
            read("https://hooks.example.com/T0/s3cret").expect("a URL")
        );

        let shown = format!(
            "{:?}",
            AlertWebhook {
                url,
                format: AlertFormat::Text,
                secret: Some(SecretText("k3y".to_owned()))
            }
        );
        assert_eq!(shown, "Webhook(***)");

        for bad in [
            "hooks.example.com/s3cret",
            "ftp://h/s3cret",
            "https://s3cret@h/",
            "https://",
            "http://u:s3cret@h",
        ] {
            let error = read(bad).expect_err(bad);
            assert!(
                error.starts_with("expected a URL such as") && !error.contains("s3cret"),
                "{bad}: {error}"
            );
        }

        assert!(
            read("@/nowhere/webhook")
                .expect_err("no file")
                .starts_with("cannot read /nowhere/webhook: ")
        );
        std::fs::write(&file, " \n").expect("a file");
        assert!(
            read_secret(&format!("@{}", file.display()))
                .expect_err("nothing")
                .ends_with(" is empty")
        );
    }
}
