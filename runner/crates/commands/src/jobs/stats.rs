//! `stats`: counts of all queues, the runners, and the problems.

use hourhand_admin::json::stats_out::{QueueAndRunnerStatsOut, sort_queues_by_urgency};
use hourhand_admin::operate::exit::{ActionError, ExitCode};
use hourhand_monitor::verdict::FleetProblem;
use hourhand_monitor::verdict_cache::HealthVerdictCache;
use serde::Serialize;

use super::queue::print_queue_table;
use crate::context::CommandContext;
use crate::print::output::print_note;
use crate::print::problems::FleetProblemsOut;
use crate::runners::runner::print_runner_table;
use crate::stores::copy::moving::warn_if_moved;

#[derive(Serialize)]
struct StatsWithProblemsOut<'a> {
    #[serde(flatten)]
    stats: &'a QueueAndRunnerStatsOut<'a>,
    #[serde(flatten)]
    problems: &'a FleetProblemsOut,
}

/// Runs `stats`.
pub async fn run(context: &mut CommandContext) -> Result<ExitCode, ActionError> {
    let store = context.open_store()?;
    let (verdict, snapshot) = HealthVerdictCache::read_once(store.clone()).await?;
    warn_if_moved(&*store).await;

    let mut counts = snapshot.counts.clone();
    sort_queues_by_urgency(&mut counts, &snapshot.sessions);
    let stats = QueueAndRunnerStatsOut::new(&counts, &snapshot.sessions, &snapshot.reports);
    let problems = FleetProblemsOut::new(&verdict);

    if context.out.is_json() {
        context.out.json_line(&StatsWithProblemsOut {
            stats: &stats,
            problems: &problems,
        });
    } else {
        print_queue_table(&mut context.out, &stats);
        if stats.more_queues {
            context.out.line(
                "some queues without waiting, running or dead jobs are left out, and so are the completed jobs of such kinds: hourhand queue list shows all",
            );
        }

        if !stats.runners.is_empty() {
            context.out.line("");
        }
        print_runner_table(&mut context.out, &stats.runners, &stats.differences);

        context.out.line("");
        if verdict.problems.iter().all(FleetProblem::is_on_time) {
            context.out.line(&problems.retrying.on_time_headline());
        } else if let Some(retrying) = problems.retrying.text() {
            context.out.line(&retrying);
        }
        problems.print(&mut context.out);
    }

    if stats.quarantined > 0 {
        print_note(&format!(
            "warning: {} index entries name no job and are in quarantine: hourhand doctor lists them with their queues",
            stats.quarantined
        ));
    }
    Ok(ExitCode::Done)
}
