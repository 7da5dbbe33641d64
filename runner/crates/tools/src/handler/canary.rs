//! `handler canary`: gives a module's candidate a share of the jobs, promotes or aborts it, and shows its results.

use std::time::Duration;

use clap::{Args, ValueEnum};
use hourhand_admin::operate::canaries::{self, CanaryDecision, CanaryOut, StoredCanaryDecision};
use hourhand_admin::operate::exit::{ActionError, ExitCode};
use hourhand_commands::context::CommandContext;
use hourhand_commands::print::output::{StdoutPrinter, escape_line, print_note};
use hourhand_commands::print::table::TextTable;
use hourhand_core::clock::monotonic;
use hourhand_core::names::Name;
use hourhand_fleet::runners;
use hourhand_store::Store;

/// How long to wait until a runner has loaded the candidate.
const CANDIDATE_LOAD_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(300);

/// Arguments of `handler canary`.
#[derive(Debug, Args)]
#[command(
    after_help = "The new version is the file KIND.next.wasm beside KIND.wasm in the handlers directories of the runners, \
                  or KIND.next.sql, or KIND.next.toml for a webhook. Runners that take their handlers from the store get it by \
                  `hourhand deploy DIR --candidate`. A decision holds for all kinds of the module. \
                  Without --percent, --shadow or an action, the command shows the canary."
)]
pub struct CanaryArgs {
    /// Kind of the jobs, or name of their module
    kind: Name,
    /// What to do with the candidate
    #[arg(conflicts_with_all = ["percent", "shadow"])]
    action: Option<CanaryAction>,
    /// Percentage of the jobs that the candidate runs, 1 to 100
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=100))]
    percent: Option<u8>,
    /// Run finished jobs again on the candidate, without any effect, and compare the outcomes
    #[arg(long, conflicts_with = "percent")]
    shadow: bool,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum CanaryAction {
    /// Make the candidate the stable version
    Promote,
    /// Give the candidate no more jobs
    Abort,
    /// Discard earlier decisions, so that a ramp in the manifest begins again
    Restart,
}

/// Runs `handler canary`.
pub(super) async fn run(
    context: &mut CommandContext,
    args: &CanaryArgs,
) -> Result<ExitCode, ActionError> {
    let store = context.open_store()?;
    let decision = match (args.action, args.percent) {
        (Some(CanaryAction::Promote), _) => Some(CanaryDecision::Promote),
        (Some(CanaryAction::Abort), _) => Some(CanaryDecision::Abort),
        (Some(CanaryAction::Restart), _) => Some(CanaryDecision::Restart),
        (None, Some(percent)) => Some(CanaryDecision::Share(percent)),
        (None, None) => args.shadow.then_some(CanaryDecision::Shadow),
    };

    if let Some(decision) = &decision
        && let Some(decided) =
            store_decision(&*store, &args.kind, decision, &context.machine.job_source()).await?
    {
        for line in canaries::wait_until_runners_follow(&*store, &decided).await? {
            print_note(&escape_line(&line));
        }
    }

    if decision == Some(CanaryDecision::Restart) {
        print_restart_note(&*store, &args.kind).await?;
        return Ok(ExitCode::Done);
    }

    let canary = canaries::find_canary(&*store, &args.kind).await?;
    if context.out.is_json() {
        context.out.json_line(&canary);
    } else {
        print_canary(&mut context.out, &canary);
    }
    Ok(ExitCode::Done)
}

/// Confirms a restart. Mentions the ramp only if a live runner still has a candidate for `kind`.
async fn print_restart_note(store: &dyn Store, kind: &Name) -> Result<(), ActionError> {
    let live = runners::read_live(store).await?;
    let has_candidate = live
        .iter()
        .flat_map(|runner| &runner.report)
        .flat_map(|report| &report.trials)
        .any(|trial| trial.kinds.contains(kind) || trial.module == kind.as_str());

    if has_candidate {
        print_note("the canary is forgotten: if the manifest has a ramp, that begins again");
    } else {
        print_note("the canary is forgotten");
    }
    Ok(())
}

/// Stores the decision. Retries for a while if no runner has the candidate yet: its file may have just been copied.
async fn store_decision(
    store: &dyn Store,
    kind: &Name,
    decision: &CanaryDecision,
    by: &str,
) -> Result<Option<StoredCanaryDecision>, ActionError> {
    let deadline = monotonic() + CANDIDATE_LOAD_TIMEOUT;
    let mut has_announced_wait = false;

    loop {
        let may_wait = monotonic() < deadline;
        match canaries::apply_decision(store, kind, decision, by, may_wait, None).await {
            Err(error) if error.code == ExitCode::NotFound && may_wait => {
                if !has_announced_wait {
                    has_announced_wait = true;
                    print_note(&format!(
                        "no runner has a candidate for {kind} yet: waiting {} s",
                        CANDIDATE_LOAD_TIMEOUT.as_secs()
                    ));
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            result => return result,
        }
    }
}

fn print_canary(out: &mut StdoutPrinter, canary: &CanaryOut) {
    for line in canary
        .status_lines()
        .into_iter()
        .chain(canary.shadow_difference_lines())
    {
        out.line(&escape_line(&line));
    }

    let mut table = TextTable::new(&[
        "version",
        "hash",
        "runs",
        "failed",
        "slow",
        "memory",
        "snoozed",
        "unfinished",
    ]);
    for runs in &canary.runs {
        let labels = if runs.is_candidate {
            ["candidate".to_owned(), canary.versions.candidate_name()]
        } else {
            ["stable".to_owned(), canary.versions.stable_name()]
        };
        let counts = [
            runs.runs,
            runs.failed,
            runs.slow,
            runs.fat,
            runs.snoozed,
            runs.unfinished,
        ]
        .map(|count| count.to_string());
        table.add_row(labels.into_iter().chain(counts));
    }
    table.print(out, "no runs");

    for event in canary.events.iter().rev() {
        out.line(&escape_line(&format!(
            "{}  {} at {} %: {}",
            event.at, event.event, event.percent, event.why
        )));
    }
}
