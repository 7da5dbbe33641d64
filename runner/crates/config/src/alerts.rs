//! The settings of alerts. The webhook's URL is a secret: whoever knows it can post there.

use std::fmt;
use std::path::Path;
use std::time::Duration;

use hourhand_core::{spelled, words};
use hourhand_sandbox::Proxy;
use hourhand_sandbox::grants::SecretText;
use hourhand_util::{file, text};
use url::Url;

use crate::machine::Machine;
use crate::reader::Reader;
use crate::values::{runner_name, seconds};
use crate::{Layers, Problems};

/// The largest file with a secret, in bytes.
const FILE_BYTES_MAX: u64 = 64 << 10;

/// What a process watches for, and where it reports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AlertSettings {
    /// The name of this process in alerts.
    pub name: String,
    /// How long jobs may be overdue, or claims fail, before an alert; `None` for no alerts.
    pub after: Option<Duration>,
    /// Where alerts are sent: to no receiver, to one, or to each member of an Alertmanager cluster.
    pub webhooks: Vec<Webhook>,
    /// The proxy on the way there.
    pub proxy: Option<Proxy>,
}

/// Where alerts are sent. It is never printed.
#[derive(Clone, PartialEq, Eq)]
pub struct Webhook {
    /// An `http` or `https` URL with a host, and without user or password.
    pub url: Url,
    /// The form of the calls.
    pub format: Format,
    /// The secret by which the receiver can tell that a call is ours. Its use depends on the format.
    pub secret: Option<SecretText>,
}

spelled! {
    /// The form of the calls of a webhook.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub enum Format {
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

impl Format {
    /// Whether the receiver keeps an alert open until it is resolved.
    pub fn is_pager(self) -> bool {
        matches!(self, Self::PagerDuty | Self::Alertmanager)
    }

    fn parse(text: &str) -> Result<Self, String> {
        words::named(&Self::ALL, Self::as_str, &text.replace('-', "_")).ok_or_else(|| {
            format!(
                "expected one of {}, got {text:?}",
                Self::ALL.map(Self::as_str).join(", ")
            )
        })
    }
}

impl fmt::Debug for Webhook {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Webhook(***)")
    }
}

impl AlertSettings {
    /// Reads the settings of alerts, for a command without a runner.
    ///
    /// # Errors
    /// When a setting is wrong.
    pub fn resolve(layers: &Layers, machine: &Machine) -> Result<Self, Problems> {
        let mut reader = Reader::new(layers);
        let name = reader
            .given("name", runner_name)
            .unwrap_or_else(|| machine.runner_name());
        let proxy = super::proxy::read(&mut reader);
        let settings = read(&mut reader, &name, proxy);
        reader.problems.or(settings)
    }
}

pub(super) fn read(reader: &mut Reader<'_>, name: &str, proxy: Option<Proxy>) -> AlertSettings {
    let format = reader.value("alert_format", Format::parse);
    let urls = reader.given("alert_webhook", |text| webhook_urls(&secret(text)?, format));
    let secret = reader.given("alert_secret", secret);
    let problem = match (
        reader.origin("alert_webhook"),
        reader.origin("alert_secret"),
        format,
    ) {
        (None, Some(origin), _) => Some(format!(
            "{origin}: it signs calls of alert_webhook, which is not set"
        )),
        (
            Some(_),
            Some(origin),
            Format::Slack | Format::Teams | Format::GoogleChat | Format::WeCom,
        ) => Some(format!(
            "{origin}: the format {} has no secret beside its URL: remove this one",
            format.as_str()
        )),
        (Some(_), Some(origin), Format::Alertmanager)
            if secret.iter().any(|text| text.contains(char::is_control)) =>
        {
            Some(format!(
                "{origin}: expected USER:PASSWORD or a token, got a text with control characters"
            ))
        }
        (Some(_), None, Format::PagerDuty) => Some(
            "the format pagerduty needs the service's integration key: set alert_secret to it"
                .to_owned(),
        ),
        _ => None,
    };
    if let Some(problem) = problem {
        reader.problems.push(problem);
    }
    let webhook = |url| Webhook {
        url,
        format,
        secret: secret.clone().map(SecretText),
    };
    AlertSettings {
        name: name.to_owned(),
        after: reader.value("alert_after", duration_or_off),
        webhooks: urls.into_iter().flatten().map(webhook).collect(),
        proxy,
    }
}

fn duration_or_off(text: &str) -> Result<Option<Duration>, String> {
    if words::is(text, "off") || words::is(text, "none") {
        return Ok(None);
    }
    seconds(text, 1..=86_400).map(Some)
}

/// The text itself, or with `@FILE` that of a file, without white space around it. No message has it.
pub(super) fn secret(text: &str) -> Result<String, String> {
    let Some(path) = text.strip_prefix('@') else {
        return if text.is_empty() {
            Err("expected a text, got nothing".to_owned())
        } else {
            Ok(text.to_owned())
        };
    };
    let bytes = file::read(Path::new(path), FILE_BYTES_MAX).map_err(|error| error.to_string());
    let text = bytes.and_then(|bytes| text::decoded(&bytes));
    match text
        .map_err(|error| format!("cannot read {path}: {error}"))?
        .trim()
    {
        "" => Err(format!("{path} is empty")),
        text => Ok(text.to_owned()),
    }
}

/// Commas or white space separate the URLs of Alertmanager. The URL of another receiver may have commas.
fn webhook_urls(text: &str, format: Format) -> Result<Vec<Url>, String> {
    let spaced = text.replace(',', " ");
    match &spaced.split_whitespace().collect::<Vec<_>>()[..] {
        urls @ [_, ..] if format == Format::Alertmanager => {
            urls.iter().map(|url| webhook_url(url)).collect()
        }
        [first, second, ..] if !first.contains('?') && webhook_url(second).is_ok() => Err(
            "expected one URL, got several: only the alert_format alertmanager takes a list"
                .to_owned(),
        ),
        _ => Ok(vec![webhook_url(text)?]),
    }
}

fn webhook_url(text: &str) -> Result<Url, String> {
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
        let read = |text: &str| secret(text).and_then(|text| webhook_url(&text));
        let url = read(&format!("@{}", file.display())).expect("a URL");
        assert_eq!(
            url,
            read("https://hooks.example.com/T0/s3cret").expect("a URL")
        );
        let shown = format!(
            "{:?}",
            Webhook {
                url,
                format: Format::Text,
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
            secret(&format!("@{}", file.display()))
                .expect_err("nothing")
                .ends_with(" is empty")
        );
    }
}
