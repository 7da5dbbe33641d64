//! Messages for chat programs. Names and errors in them stay text.

use hourhand_core::outcome::capped;
use hourhand_util::terminal::is_control_or_bidi;
use serde_json::{Value, json};

use crate::alerts::message::{AlertMessage, AlertStatus};

/// Characters that begin mentions, tags and entities. Most chat programs have no escape for them, so they get look-alikes.
const MARKUP_REPLACEMENTS: [(&str, &str); 5] = [
    ("<", "\u{2039}"),
    (">", "\u{203a}"),
    ("@", "\u{ff20}"),
    ("&", "\u{ff06}"),
    ("](", "] ("),
];
/// The addresses that chat programs turn into links. Those of stores and databases stay as they are.
const LINK_SCHEMES: [&str; 3] = ["http://", "https://", "ftp://"];

const TEXT_BYTES_MAX: usize = 1_200;
const NEXT_STEP_BYTES_MAX: usize = 500;
const RUNNER_BYTES_MAX: usize = 200;

/// The lines of a message. Together they have under 2,000 bytes, which fits the smallest limit: WeCom's 2,048.
fn message_lines(message: &AlertMessage) -> Vec<String> {
    let prefix = match message.status {
        AlertStatus::Firing if message.urgent => "Hourhand, urgent",
        AlertStatus::Firing | AlertStatus::Info => "Hourhand",
        AlertStatus::Resolved => "Hourhand, over",
    };
    let text = defuse_markup(&message.text, TEXT_BYTES_MAX);
    let mut lines = vec![format!("{prefix}: {text}")];

    if message.status == AlertStatus::Firing
        && let Some(step) = &message.next_step
    {
        lines.push(format!(
            "Next step: {}",
            defuse_markup(step, NEXT_STEP_BYTES_MAX)
        ));
    }

    let runner = defuse_markup(&message.common.runner, RUNNER_BYTES_MAX);
    lines.push(format!("Reported by {runner}"));
    lines
}

/// One line of at most `bytes_max` bytes, without a mention or a link.
pub(super) fn defuse_markup(text: &str, bytes_max: usize) -> String {
    let mut line = String::new();
    for part in text.split_inclusive("://") {
        let lowercase = part.to_ascii_lowercase();
        if LINK_SCHEMES
            .iter()
            .any(|scheme| lowercase.ends_with(scheme))
        {
            line += &part.replace("://", "[:]//");
        } else {
            line += part;
        }
    }

    line = line.replace(is_control_or_bidi, " ");
    for (markup, look_alike) in MARKUP_REPLACEMENTS {
        line = line.replace(markup, look_alike);
    }
    capped(line, bytes_max)
}

pub(super) fn plain_text(message: &AlertMessage) -> String {
    message_lines(message).join("\n")
}

/// Slack shows the block, and has `text` for notifications.
pub(super) fn slack_body(message: &AlertMessage) -> Value {
    let text = plain_text(message);
    let block =
        json!({"type": "section", "text": {"type": "plain_text", "text": text, "emoji": false}});
    json!({"text": text, "blocks": [block]})
}

/// An Adaptive Card. Unlike a `TextBlock`, a `TextRun` has no Markdown.
pub(super) fn teams_body(message: &AlertMessage) -> Value {
    let color = match message.status {
        AlertStatus::Firing if message.urgent => "attention",
        AlertStatus::Firing => "warning",
        AlertStatus::Resolved => "good",
        AlertStatus::Info => "default",
    };
    let blocks = message_lines(message)
        .into_iter()
        .enumerate()
        .map(|(index, line)| {
            let color = if index == 0 { color } else { "default" };
            let run = json!({"type": "TextRun", "text": line, "color": color});
            json!({"type": "RichTextBlock", "inlines": [run]})
        });

    let card = json!({
        "$schema": "http://adaptivecards.io/schemas/adaptive-card.json",
        "type": "AdaptiveCard",
        "version": "1.2",
        "body": blocks.collect::<Value>(),
    });
    let attachment = json!({
        "contentType": "application/vnd.microsoft.card.adaptive",
        "contentUrl": null,
        "content": card,
    });
    json!({"type": "message", "attachments": [attachment]})
}

#[cfg(test)]
mod tests {
    use hourhand_fleet::open_alert::AlertCategory;

    use super::*;
    use crate::alerts::message::CommonAlertFields;

    #[test]
    fn no_character_reverses_the_text_after_it() {
        assert_eq!(defuse_markup("a\u{202e}b", 100), "a b");
    }

    #[test]
    fn only_links_are_defused() {
        assert_eq!(
            defuse_markup("HTTPS://a, redis://b, http://c", 100),
            "HTTPS[:]//a, redis://b, http[:]//c"
        );
    }

    #[test]
    fn the_longest_message_fits_every_receiver() {
        let long = "<\n".repeat(5_000);
        let common = CommonAlertFields {
            runner: long.clone(),
            ..CommonAlertFields::default()
        };
        let message =
            AlertMessage::new(AlertCategory::Overdue, String::new(), long.clone(), &common);
        let text = plain_text(&AlertMessage {
            urgent: true,
            next_step: Some(long),
            ..message
        });
        assert!(
            text.len() < 2_000 && text.lines().count() == 3 && !text.contains('<'),
            "{text}"
        );
    }
}
