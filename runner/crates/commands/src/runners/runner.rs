//! `runner`: lists runners.

use clap::Subcommand;
use hourhand_admin::json::stats_out::{RunnerOut, runners_out};
use hourhand_admin::operate::exit::{ActionError, ExitCode};
use hourhand_admin::operate::queues::read_counts_and_runners;
use hourhand_fleet::differences::VersionDifference;
use hourhand_handlers::patterns;
use hourhand_store::QueueSelection;

use crate::context::CommandContext;
use crate::print::output::{StdoutPrinter, escape_line};
use crate::print::table::TextTable;

/// Commands of `runner`.
#[derive(Debug, Subcommand)]
pub enum RunnerCommand {
    /// List the runners that are registered in the store
    List,
}

/// Runs `runner`.
pub async fn run(
    context: &mut CommandContext,
    command: &RunnerCommand,
) -> Result<ExitCode, ActionError> {
    let RunnerCommand::List = command;
    let store = context.open_store()?;
    let (counts, registered) = read_counts_and_runners(&*store, QueueSelection::None).await?;
    let runners = runners_out(&registered.sessions, &registered.reports, counts.now_ms);

    if context.out.is_json() {
        context.out.json_line(&runners);
    } else {
        print_runner_table(&mut context.out, &runners.items, &runners.differences);
        print_unavailable(&mut context.out, &runners.items);
    }
    Ok(ExitCode::Done)
}

/// Writes a table of runners, and the differences between them.
pub(crate) fn print_runner_table(
    out: &mut StdoutPrinter,
    runners: &[RunnerOut<'_>],
    differences: &[VersionDifference],
) {
    let mut table = TextTable::new(&[
        "runner", "state", "running", "held", "slots", "failed", "seen", "version", "kinds",
    ]);
    for runner in runners {
        let number = |n: Option<u32>| n.map(|n| n.to_string()).unwrap_or_default();
        let state = match (runner.live, runner.stopping) {
            (false, _) => "silent",
            (true, true) => "stopping",
            (true, false) => "live",
        };
        let state = match runner.share {
            Some(share) => format!("{state}, {share} %"),
            None => state.to_owned(),
        };
        let kinds: Vec<String> = runner.kinds.iter().map(patterns::format).collect();
        let release = runner
            .release
            .map(|number| format!(", release {number}"))
            .unwrap_or_default();
        let failed = match &runner.work {
            Some(work) => format!("{}/{}", work.runs.failed, work.runs.all),
            None => String::new(),
        };

        table.add_row([
            runner.runner.unwrap_or(runner.session).to_owned(),
            state,
            number(runner.running),
            number(runner.held),
            number(runner.concurrency),
            failed,
            runner.seen_at.clone().unwrap_or_default(),
            format!("{}{release}", runner.version.unwrap_or_default()),
            kinds.join(", "),
        ]);
    }

    table.print(out, "no runners");
    for difference in differences {
        out.line(&escape_line(&difference.message));
    }
}

/// Prints the applications and databases that are unavailable to a runner. `stats` has them among its problems.
fn print_unavailable(out: &mut StdoutPrinter, runners: &[RunnerOut<'_>]) {
    for runner in runners.iter().filter(|runner| runner.live) {
        let name = runner.runner.unwrap_or(runner.session);
        for wait in runner
            .origin_waits
            .iter()
            .filter(|wait| wait.is_unavailable())
        {
            out.line(&escape_line(&format!(
                "{} is unavailable on {name}: {}",
                wait.origin, wait.message
            )));
        }
        for wait in runner
            .database_waits
            .iter()
            .filter(|wait| wait.is_unavailable())
        {
            out.line(&escape_line(&format!(
                "database {} is unavailable on {name}: {}",
                wait.database, wait.message
            )));
        }
    }
}

#[cfg(test)]
mod tests {
    use hourhand_fleet::samples::{NOW, session};

    use super::*;
    use crate::print::output::tests::captured;

    #[test]
    fn a_runner_that_went_silent_is_shown_as_such() {
        let sessions = [session(&["k"], 0), session(&["k"], 60_000)];
        let (mut out, captured) = captured(false, None);
        print_runner_table(
            &mut out,
            &runners_out(&sessions, &Default::default(), NOW).items,
            &[],
        );
        out.flush();
        let text = captured.text();
        assert!(text.contains("live") && text.contains("silent"), "{text}");
    }
}
