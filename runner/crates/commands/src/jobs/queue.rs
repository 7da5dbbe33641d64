//! `queue`: lists, pauses, resumes and purges queues.

use clap::Subcommand;
use hourhand_admin::json::stats_out::{QueueAndRunnerStatsOut, QueueCountsOut};
use hourhand_admin::operate::actions;
use hourhand_admin::operate::aliases::stored_name;
use hourhand_admin::operate::exit::{ActionError, ExitCode};
use hourhand_admin::operate::queues::{
    QueueDetailsOut, QueuePausedOut, no_such_queue, pause, queue_details_out,
    read_counts_and_runners, resume,
};
use hourhand_admin::operate::schedules::{read_upcoming_jobs, restore_purged_jobs};
use hourhand_core::names::Name;
use hourhand_store::records::aliases;
use hourhand_store::{QueueSelection, RegisteredSessions, Store};
use serde::Serialize;

use super::listing;
use crate::context::CommandContext;
use crate::print::confirm::confirm;
use crate::print::output::{StdoutPrinter, print_note};
use crate::print::table::TextTable;

/// Commands of `queue`.
#[derive(Debug, Subcommand)]
pub enum QueueCommand {
    /// List all queues with their job counts, including idle ones that `stats` leaves out
    List,
    /// Show the job counts of one queue
    Show {
        /// Name of the queue
        queue: Name,
    },
    /// Pause a queue: runners take no jobs from it. It need not have jobs yet
    Pause {
        /// Name of the queue
        queue: Name,
    },
    /// Resume a paused queue
    Resume {
        /// Name of the queue
        queue: Name,
    },
    /// Delete the scheduled, ready and blocked jobs of a queue
    ///
    /// The command asks for confirmation, and spares jobs that are created while it asks, but not replaced ones.
    /// Schedules continue with their next time.
    Purge {
        /// Name of the queue
        queue: Name,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
}

/// Runs `queue`.
pub async fn run(
    context: &mut CommandContext,
    command: &QueueCommand,
) -> Result<ExitCode, ActionError> {
    // A pause may be the first write, so it creates a missing store.
    let pauses = matches!(command, QueueCommand::Pause { .. });
    let store = if pauses {
        context.open_or_create_store()?
    } else {
        context.open_store()?
    };

    let resolve = async |queue| {
        let aliases = aliases::read(&*store).await?;
        stored_name(&*store, &aliases, queue, None).await
    };

    match command {
        QueueCommand::List => list_queues(context, &*store).await?,
        QueueCommand::Show { queue } => {
            show_queue(context, &*store, &resolve(queue).await?).await?
        }
        QueueCommand::Pause { queue } => {
            let queue = &resolve(queue).await?;
            let has_jobs = pause(&*store, queue).await?;
            if !has_jobs {
                print_note(&format!(
                    "queue {queue} has no job yet: later jobs will wait"
                ));
            }
            print_pause_state(context, queue, true);
            super::cron::warn_of_backlogs_in_queue(&*store, queue).await;
        }
        QueueCommand::Resume { queue } => {
            let queue = &resolve(queue).await?;
            resume(&*store, queue).await?;
            print_pause_state(context, queue, false);
        }
        QueueCommand::Purge { queue, yes } => {
            purge_queue(context, &*store, &resolve(queue).await?, *yes).await?
        }
    }
    Ok(ExitCode::Done)
}

async fn list_queues(context: &mut CommandContext, store: &dyn Store) -> Result<(), ActionError> {
    let (counts, RegisteredSessions { sessions, reports }) =
        read_counts_and_runners(store, QueueSelection::All).await?;

    if context.out.is_json() {
        let items = counts
            .queues
            .iter()
            .map(|queue| queue_details_out(queue, &sessions, counts.now_ms))
            .collect();
        listing::print_json_list(context, items);
    } else {
        let stats = QueueAndRunnerStatsOut::new(&counts, &sessions, &reports);
        print_queue_table(&mut context.out, &stats);
    }
    Ok(())
}

async fn show_queue(
    context: &mut CommandContext,
    store: &dyn Store,
    queue: &Name,
) -> Result<(), ActionError> {
    let (counts, RegisteredSessions { sessions, .. }) =
        read_counts_and_runners(store, QueueSelection::One(queue)).await?;
    let queue_counts = counts.queues.first().ok_or_else(|| no_such_queue(queue))?;
    let details = queue_details_out(queue_counts, &sessions, counts.now_ms);

    if context.out.is_json() {
        context.out.json_line(&details);
    } else {
        print_queue_details(&mut context.out, &details);
    }
    Ok(())
}

fn print_pause_state(context: &mut CommandContext, queue: &Name, paused: bool) {
    let answer = QueuePausedOut {
        queue: queue.as_str(),
        paused,
    };
    let verb = if paused { "paused" } else { "resumed" };
    context
        .out
        .json_or_text(&answer, &format!("{queue} {verb}"));
}

/// Deletes the waiting jobs of a queue. Asks first unless `yes`. Jobs that arrive meanwhile stay.
async fn purge_queue(
    context: &mut CommandContext,
    store: &dyn Store,
    queue: &Name,
    yes: bool,
) -> Result<(), ActionError> {
    #[derive(Serialize)]
    struct QueuePurgedOut<'a> {
        queue: &'a str,
        deleted: u64,
    }

    let count_waiting = async || {
        let counts = store.counts_of(QueueSelection::One(queue)).await?;
        counts
            .queues
            .first()
            .map(|q| q.scheduled + q.ready + q.blocked)
            .ok_or_else(|| no_such_queue(queue))
    };

    let mark = store.purge_mark(queue).await?;
    if yes {
        // This fails if the queue is unknown.
        count_waiting().await?;
    } else {
        confirm("queue purge", async || {
            let waiting = count_waiting().await?;
            Ok(format!(
                "delete the {waiting} scheduled and ready jobs of {queue}? [y/N] "
            ))
        })
        .await?;
    }

    let next_jobs = read_upcoming_jobs(store, queue).await?;
    let mut deleted = 0;
    loop {
        let step = store.purge_step(queue, Some(mark)).await.map_err(|error| {
            if deleted > 0 {
                print_note(&format!("jobs deleted before the store failed: {deleted}"));
            }
            ActionError::from_store_write(error, "more jobs", "deleted")
        })?;
        deleted += step.jobs;
        actions::report_many(step.jobs, format!("jobs in queue {queue} purged"));
        if !step.more {
            break;
        }
    }

    let schedules = restore_purged_jobs(store, &next_jobs).await?;
    if schedules > 0 {
        print_note(&format!(
            "the next jobs of {schedules} schedules were enqueued again: hourhand cron pause stops them"
        ));
    }

    let answer = QueuePurgedOut {
        queue: queue.as_str(),
        deleted,
    };
    context
        .out
        .json_or_text(&answer, &format!("{deleted} deleted"));
    Ok(())
}

pub(crate) fn print_queue_table(out: &mut StdoutPrinter, stats: &QueueAndRunnerStatsOut<'_>) {
    let mut table = TextTable::new(&[
        "queue",
        "scheduled",
        "ready",
        "running",
        "dead",
        "completed",
        "first due",
        "notes",
    ]);
    for queue in &stats.queues {
        table.add_row([
            queue.queue.to_owned(),
            queue.scheduled.to_string(),
            queue.ready.to_string(),
            queue.running.to_string(),
            queue.dead.to_string(),
            queue.completed.to_string(),
            queue.oldest_due_at.clone().unwrap_or_default(),
            queue_notes(queue),
        ]);
    }

    let empty_text = if stats.more_queues {
        "no queue has jobs to run"
    } else {
        "no queues yet"
    };
    table.print(out, empty_text);
}

/// The notes on a queue: paused, not served, and the number of blocked jobs.
fn queue_notes(queue: &QueueCountsOut<'_>) -> String {
    let mut notes = Vec::new();
    if queue.paused {
        notes.push("paused".to_owned());
    }
    if !queue.served {
        notes.push("not served".to_owned());
    }
    if queue.blocked > 0 {
        notes.push(format!("{} blocked", queue.blocked));
    }
    notes.join(", ")
}

fn print_queue_details(out: &mut StdoutPrinter, details: &QueueDetailsOut<'_>) {
    let queue = &details.counts;
    let kinds: Vec<&str> = details.kinds.iter().map(Name::as_str).collect();
    let first_due = queue.oldest_due_at.as_deref().unwrap_or("-");

    let fields = [
        ("queue", queue.queue.to_owned()),
        ("kinds", kinds.join(", ")),
        ("scheduled", queue.scheduled.to_string()),
        ("ready", queue.ready.to_string()),
        ("blocked", queue.blocked.to_string()),
        ("running", queue.running.to_string()),
        ("dead", queue.dead.to_string()),
        ("completed", queue.completed.to_string()),
        ("cancelled", details.cancelled.to_string()),
        ("first due", first_due.to_owned()),
        (
            "total",
            format!(
                "{} enqueued, {} completed, {} attempts failed, {} dead letters dropped by a limit",
                queue.enqueued_total,
                queue.completed_total,
                queue.failed_total,
                queue.dead_dropped_total
            ),
        ),
        ("notes", queue_notes(queue)),
    ];

    out.fields(11, fields);
}

#[cfg(test)]
mod tests {
    use hourhand_fleet::samples::{NOW, counts};
    use hourhand_util::units::rfc3339;

    use super::*;
    use crate::print::output::tests::captured;

    #[test]
    fn a_paused_queue_without_runners_has_notes() {
        let counts = counts();
        let (mut out, captured) = captured(false, None);
        print_queue_details(&mut out, &queue_details_out(&counts.queues[0], &[], NOW));
        print_queue_table(
            &mut out,
            &QueueAndRunnerStatsOut::new(&counts, &[], &Default::default()),
        );
        out.flush();
        let text = captured.text();
        assert!(
            text.contains("kinds       order_close, order_notify\n"),
            "{text}"
        );
        assert!(
            text.contains("notes       paused, not served, 7 blocked\n"),
            "{text}"
        );
        assert!(text.contains(&rfc3339(NOW - 1)), "{text}");
    }

    #[test]
    fn the_json_of_a_queue_is_that_of_stats_and_more() {
        let counts = counts();
        let json = serde_json::to_value(queue_details_out(&counts.queues[0], &[], NOW))
            .expect("serialises");
        assert_eq!(json["queue"], "orders");
        assert_eq!(json["cancelled"], 6);
        assert_eq!(
            json["kinds"],
            serde_json::json!(["order_close", "order_notify"])
        );
    }
}
