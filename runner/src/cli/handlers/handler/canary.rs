//! `handler canary`: gives a kind's candidate a share of the jobs, promotes or aborts it, and shows its results.

use std::time::Duration;

use clap::{Args, ValueEnum};
use hourhand_core::clock::monotonic;
use hourhand_core::names::Name;
use hourhand_store::Store;

use crate::cli::context::Context;
use crate::cli::print::output::{Out, note, plain};
use crate::cli::print::table::Table;
use crate::operate::canaries::{self, CanaryOut, Decision};
use crate::operate::exit::{CliError, ExitCode};

/// How long to wait until a runner has loaded the candidate.
const LOADED_WITHIN: Duration = Duration::from_secs(15);
const LOOK_EVERY: Duration = Duration::from_millis(300);

/// Arguments of `handler canary`.
#[derive(Debug, Args)]
#[command(
    after_help = "The new version is the file KIND.next.wasm beside KIND.wasm in the handlers directories of the runners, \
                  or KIND.next.sql, or KIND.next.toml for a webhook. \
                  Without --percent, --shadow and an action, the canary is shown."
)]
pub(in crate::cli) struct CanaryArgs {
    /// Kind of the jobs
    kind: Name,
    /// What to do with the candidate
    #[arg(conflicts_with_all = ["percent", "shadow"])]
    action: Option<Action>,
    /// Let it run this share of the jobs, 1 to 100
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=100))]
    percent: Option<u8>,
    /// Let it run finished jobs again, without any effect, and compare
    #[arg(long, conflicts_with = "percent")]
    shadow: bool,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Action {
    /// Let it run all jobs
    Promote,
    /// Let it run none
    Abort,
    /// Forget what was decided: a ramp in the manifest begins again
    Restart,
}

/// Runs `handler canary`.
pub(super) async fn run(context: &mut Context, args: &CanaryArgs) -> Result<ExitCode, CliError> {
    let store = context.store()?;
    let decision = match (args.action, args.percent) {
        (Some(Action::Promote), _) => Some(Decision::Promote),
        (Some(Action::Abort), _) => Some(Decision::Abort),
        (Some(Action::Restart), _) => Some(Decision::Restart),
        (None, Some(percent)) => Some(Decision::Share(percent)),
        (None, None) => args.shadow.then_some(Decision::Shadow),
    };
    if let Some(decision) = &decision {
        decide(&*store, &args.kind, decision, &context.machine.source()).await?;
    }
    if decision == Some(Decision::Restart) {
        note("the canary is forgotten: if the manifest has a ramp, that begins again");
        return Ok(ExitCode::Done);
    }
    let canary = canaries::show(&*store, &args.kind).await?;
    if context.out.json() {
        context.out.value(&canary);
    } else {
        print(&mut context.out, &canary);
    }
    Ok(ExitCode::Done)
}

/// Stores the decision. Retries for a while if no runner has the candidate yet: its file may have just been copied.
async fn decide(store: &dyn Store, kind: &Name, decision: &Decision, by: &str) -> Result<(), CliError> {
    let until = monotonic() + LOADED_WITHIN;
    let mut waits = false;
    loop {
        match canaries::decide(store, kind, decision, by).await {
            Err(error) if error.code == ExitCode::NotFound && monotonic() < until => {
                if !std::mem::replace(&mut waits, true) {
                    note(&format!(
                        "no runner has a candidate for {kind} yet: waiting {} s",
                        LOADED_WITHIN.as_secs()
                    ));
                }
                tokio::time::sleep(LOOK_EVERY).await;
            }
            decided => return decided,
        }
    }
}

fn print(out: &mut Out, canary: &CanaryOut) {
    for line in canary.lines().into_iter().chain(canary.examples()) {
        out.line(&plain(&line));
    }
    let mut table = Table::new(&["version", "hash", "runs", "failed", "slow", "fat"]);
    for runs in &canary.runs {
        let name = if runs.is_candidate { "candidate" } else { "stable" };
        let counts = [runs.runs, runs.failed, runs.slow, runs.fat].map(|count| count.to_string());
        table.row([name, &runs.version].into_iter().map(str::to_owned).chain(counts));
    }
    table.print(out, "no runs");
    for event in canary.events.iter().rev() {
        out.line(&plain(&format!("{}  {} at {} %: {}", event.at, event.event, event.percent, event.why)));
    }
}
