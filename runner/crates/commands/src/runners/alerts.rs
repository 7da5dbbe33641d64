//! `alerts test`: sends one message to the webhook, as a runner would. It needs no store.

use clap::Subcommand;
use hourhand_admin::operate::exit::{ActionError, ExitCode};
use hourhand_config::AlertSettings;
use hourhand_monitor::alerts::{self, WebhookCallOutcome};
use serde_json::json;

use crate::context::CommandContext;
use crate::print::output::print_note;

/// Commands of `alerts`.
#[derive(Debug, Subcommand)]
pub enum AlertsCommand {
    /// Send one message to alert_webhook, and print the receiver's answer
    ///
    /// The command needs no store. It exits with 1 if the receiver refuses the message.
    Test,
}

/// Runs `alerts`.
pub async fn run(
    context: &mut CommandContext,
    AlertsCommand::Test: &AlertsCommand,
) -> Result<ExitCode, ActionError> {
    let AlertSettings {
        name,
        after,
        webhooks,
        proxy,
    } = AlertSettings::resolve(&context.layers, &context.machine)?;
    let Some(webhook) = webhooks.first() else {
        return Err(ActionError::usage(
            "alert_webhook is not set: give this command the runner's variables and settings file, or --alert-webhook",
        ));
    };
    if after.is_none() {
        print_note("warning: alert_after is off, so a runner with these settings sends no alerts");
    }

    let has_proxy_variable = ["HTTPS_PROXY", "https_proxy"]
        .iter()
        .any(|name| std::env::var_os(name).is_some());
    let ignores_proxy = has_proxy_variable && proxy.is_none();
    let format = webhook.format.as_str();
    let WebhookCallOutcome {
        status,
        body: answer,
        error,
        ..
    } = alerts::send_test_alert(name, webhooks, proxy).await;

    if context.out.is_json() {
        context.out.json_line(&json!({
            "format": format,
            "accepted": error.is_none(),
            "status": status,
            "answer": answer,
            "error": error,
        }));
    } else if let (None, Some(status), Some(answer)) = (&error, status, &answer) {
        let colon = if answer.is_empty() { "" } else { ": " };
        context.out.line(&format!(
            "the webhook accepted a message in the format {format}, with status {status}{colon}{answer}"
        ));
    }

    let Some(error) = error else {
        return Ok(ExitCode::Done);
    };
    let error = ActionError::failed(format!(
        "the test of the webhook failed, in the format {format}: {error}"
    ));
    Err(match status {
        None if ignores_proxy => error.with_appended_line(
            "HTTPS_PROXY is ignored: if only a proxy leads there, set HOURHAND_PROXY",
        ),
        _ => error,
    })
}
