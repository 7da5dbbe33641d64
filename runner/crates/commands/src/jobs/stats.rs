//! `stats`: counts of all queues, the runners, and the problems.

use hourhand_admin::json::stats_out::{StatsOut, by_attention};
use hourhand_admin::operate::exit::{ActionError, ExitCode};
use hourhand_monitor::verdict::Problem;
use hourhand_monitor::verdicts::Verdicts;
use serde::Serialize;

use super::queue::queue_table;
use crate::context::Context;
use crate::print::output::note;
use crate::print::problems::ProblemsOut;
use crate::runners::runner::runner_table;

#[derive(Serialize)]
struct Answer<'a> {
    #[serde(flatten)]
    stats: &'a StatsOut<'a>,
    #[serde(flatten)]
    problems: &'a ProblemsOut,
}

/// Runs `stats`.
pub async fn run(context: &mut Context) -> Result<ExitCode, ActionError> {
    let (verdict, snapshot) = Verdicts::once(context.store()?).await?;
    let mut counts = snapshot.counts.clone();
    by_attention(&mut counts, &snapshot.sessions);
    let stats = StatsOut::new(&counts, &snapshot.sessions, &snapshot.reports);
    let problems = ProblemsOut::new(&verdict);

    if context.out.json() {
        context.out.value(&Answer {
            stats: &stats,
            problems: &problems,
        });
    } else {
        queue_table(&mut context.out, &stats);
        if stats.more_queues {
            context.out.line(
                "some queues without waiting, running or dead jobs are left out: hourhand queue list shows all",
            );
        }

        if !stats.runners.is_empty() {
            context.out.line("");
        }
        runner_table(&mut context.out, &stats.runners, &stats.differences);

        context.out.line("");
        if verdict.problems.iter().all(Problem::is_calm) {
            context.out.line(&problems.retrying.on_time());
        } else if let Some(retrying) = problems.retrying.text() {
            context.out.line(&retrying);
        }
        problems.print(&mut context.out);
    }

    if stats.quarantined > 0 {
        note(&format!(
            "warning: {} index entries name no job and are in quarantine: hourhand doctor lists them with their queues",
            stats.quarantined
        ));
    }
    Ok(ExitCode::Done)
}
