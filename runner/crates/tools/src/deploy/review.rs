//! What may stop a deploy before its switch: the question about removals, and warnings.

use std::io::{IsTerminal, stderr, stdin};

use clap::Args;
use hourhand_admin::operate::exit::ActionError;
use hourhand_commands::context::CommandContext;
use hourhand_commands::print::confirm::ask_yes_no;
use hourhand_config::setup;
use hourhand_handlers::manifest::RuntimeOperatorSettings;
use hourhand_handlers::release::{HandlerSetUpload, ReleaseDiff};

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Args)]
pub(super) struct DeployReviewArgs {
    /// Print the changes and let the runners check them, but don't switch
    #[arg(long)]
    pub(super) dry_run: bool,
    /// Fail before the switch if there is a warning, except one about how a module was built
    #[arg(long)]
    pub(super) strict: bool,
    /// Confirm that the deploy may remove kinds and schedules. Without a terminal, it fails otherwise
    #[arg(long, short)]
    pub(super) yes: bool,
}

impl DeployReviewArgs {
    /// Whether the user must confirm removals on the terminal.
    pub(super) fn needs_confirmation(self) -> bool {
        !self.yes && !self.dry_run && stdin().is_terminal() && stderr().is_terminal()
    }

    /// The warnings that follow from the plan alone.
    pub(super) fn warnings(self, changes: &ReleaseDiff) -> Vec<String> {
        let mut warnings = Vec::new();
        for name in &changes.pinned {
            warnings.push(format!(
                "a pin holds back this version of {name}: run `hourhand handler unpin {name}`"
            ));
        }

        if !self.yes
            && let Some(removals) = changes.describe_removals()
        {
            warnings.push(format!("this removes {removals}"));
        }
        warnings
    }
}

/// Asks whether these removals are intended.
pub(super) async fn confirm_removals(removals: &str) -> Result<(), ActionError> {
    let question = format!("this removes {removals}. Continue? [y/N] ");
    let (sender, answer) = tokio::sync::oneshot::channel();
    // A plain thread, because after Ctrl-C the runtime would wait for a blocking task.
    std::thread::spawn(move || sender.send(ask_yes_no(&question)));

    match answer.await {
        Ok(true) => Ok(()),
        _ => Err(ActionError::failed("nothing was deployed")),
    }
}

/// The warnings for a release that no runner has checked.
pub(super) fn warnings_without_runners(
    context: &CommandContext,
    upload: Option<&HandlerSetUpload>,
) -> Vec<String> {
    // The runners may have secrets and databases that this machine lacks.
    let operator = RuntimeOperatorSettings {
        uses_placeholders: true,
        ..setup::operator_without_secrets(context.layers.operator())
    };

    let mut warnings = Vec::new();
    if let Some(upload) = upload {
        for note in upload.notes(&operator.for_releases()) {
            warnings.push(format!(
                "on a runner with the settings of this machine: {note}"
            ));
        }
    }
    warnings.push(
        "no live runner has handlers_from = \"store\", so none checks or serves it yet".to_owned(),
    );
    warnings
}
