//! `job cancel`, `retry` and `delete` with `--all`: change all jobs of a filter, page by page, or show which would change.

use hourhand_admin::operate::bulk::selection::{BulkCutoff, BulkSelection};
use hourhand_admin::operate::bulk::{
    BulkAction, BulkChangeCounts, change_all, cutoff_ms, preview_all,
};
use hourhand_admin::operate::exit::{ActionError, ExitCode};
use hourhand_admin::operate::search::JobSearchFilter;
use hourhand_core::job::JobState;
use hourhand_store::{JobChange, Store};
use hourhand_util::phrases::job_count;
use serde::Serialize;

use super::{JobSelectionArgs, SelectionCommand};
use crate::context::CommandContext;
use crate::print::output::print_note;
use crate::print::progress::ProgressReporter;
use crate::print::show::{add_job_row, job_table};

/// The number of jobs that a dry run lists.
const PREVIEW_JOBS_MAX: u64 = 20;

/// The answer, with the keys of `POST /v1/bulk`.
#[derive(Serialize)]
struct JobsChangedOut {
    dry_run: bool,
    /// Jobs that were changed, or would be.
    done: u64,
    /// Jobs whose runner was asked to stop them.
    asked: u64,
    /// Jobs that changed just before their turn.
    skipped: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    warning: Option<String>,
}

impl JobsChangedOut {
    fn new(counts: BulkChangeCounts, dry_run: bool) -> Self {
        Self {
            dry_run,
            done: counts.done,
            asked: counts.stop_requested,
            skipped: counts.skipped(),
            warning: counts.warning(),
        }
    }
}

/// Cancels, retries or deletes the jobs that match the filters when the command starts.
pub(super) async fn run(
    context: &mut CommandContext,
    command: SelectionCommand,
    args: &JobSelectionArgs,
) -> Result<ExitCode, ActionError> {
    if !args.all {
        return Err(ActionError::usage(
            "expected ids or --all, got neither: --all changes every job that matches the filters, and --dry-run \
             shows those jobs first",
        ));
    }
    if matches!(command, SelectionCommand::Retry { .. }) && !args.filter.names_states() {
        return Err(ActionError::usage(
            "expected --state with --all, such as --state dead: otherwise completed jobs would run again",
        ));
    }
    if matches!(command, SelectionCommand::Delete(_)) && !args.filter.names_states() {
        return Err(ActionError::usage(
            "expected --state with --all, such as --state completed: otherwise waiting jobs would be deleted too",
        ));
    }
    args.filter.check()?;

    let retention = hourhand_config::resolve_retention(&context.layers)?.for_cancels();
    let store = context.open_store()?;
    let query = args.filter.query(&*store).await?;
    let search = args.filter.search();

    let action = action_for_states(command, &query.states).map_err(|expected| {
        ActionError::usage(format!("{expected}, got {}", args.filter.states_as_typed()))
    })?;
    if command == (SelectionCommand::Retry { again: false })
        && query.states.contains(&JobState::Completed)
    {
        return Err(ActionError::conflict(
            "a retry of completed jobs would repeat their work: if you want that, add --again",
        ));
    }
    let cutoff = BulkCutoff::AtRequest(cutoff_ms(&*store).await?);
    let selection = BulkSelection::new(action, query, &search, cutoff, retention)
        .map_err(|error| ActionError::usage(error.to_string()))?;

    if args.dry_run {
        preview(context, &*store, &selection, &search).await?;
    } else {
        change(context, &*store, &selection, &search).await?;
    }
    Ok(ExitCode::Done)
}

/// The action of a command for the states that its filter names. Fails unless it applies to all of them.
fn action_for_states(command: SelectionCommand, states: &[JobState]) -> Result<BulkAction, String> {
    let action = match (command, states) {
        (SelectionCommand::Cancel, _) => BulkAction::Cancel,
        (SelectionCommand::Retry { .. }, [JobState::Scheduled]) => BulkAction::RunNow,
        (SelectionCommand::Retry { .. }, _) => BulkAction::Retry,
        (SelectionCommand::Delete(_), _) => BulkAction::Delete,
    };

    let applicable = action.applicable_states(states);
    if states.iter().all(|state| applicable.contains(state)) {
        return Ok(action);
    }

    let expected = match command {
        SelectionCommand::Retry { .. } => "dead, cancelled or completed, or scheduled alone",
        SelectionCommand::Cancel => "scheduled, ready, blocked or running",
        SelectionCommand::Delete(_) => "any state but running",
    };
    Err(format!("--state: expected {expected}"))
}

async fn change(
    context: &mut CommandContext,
    store: &dyn Store,
    selection: &BulkSelection,
    search: &JobSearchFilter,
) -> Result<(), ActionError> {
    let outcome = outcome_words(selection.change);
    let progress = ProgressReporter::start();
    let report_progress = |counts: BulkChangeCounts| {
        progress.report(counts.done + counts.stop_requested, outcome);
        true
    };

    let (counts, result) = change_all(
        store,
        selection.change,
        &context.machine.job_source(),
        selection.query.clone(),
        search,
        |view| selection.matched_at_cutoff(view),
        report_progress,
    )
    .await;
    drop(progress);

    let answer = JobsChangedOut::new(counts, false);
    let mut text = format!("{} {outcome}", job_count(answer.done));
    if answer.asked > 0 {
        text += &format!(", and {} asked to stop", answer.asked);
    }
    print_answer(context, &answer, &text);

    if result.is_err() {
        print_note(
            "some jobs may be left: add --dry-run to see which the same command would change now",
        );
    }
    result
}

async fn preview(
    context: &mut CommandContext,
    store: &dyn Store,
    selection: &BulkSelection,
    search: &JobSearchFilter,
) -> Result<(), ActionError> {
    let progress = ProgressReporter::start();
    let mut table = job_table();
    let mut found = 0;

    let counts = preview_all(store, selection, search, |page| {
        for view in page {
            found += 1;
            if found <= PREVIEW_JOBS_MAX {
                add_job_row(&mut table, view);
            }
        }
        progress.report(found, "found");
    })
    .await?;
    drop(progress);

    if found > 0 && !context.out.is_json() {
        table.print(&mut context.out, "no jobs");
        if found > PREVIEW_JOBS_MAX {
            context
                .out
                .line(&format!("and {} more", found - PREVIEW_JOBS_MAX));
        }
    }

    let outcome = outcome_words(selection.change);
    let text = format!("{} would be {outcome}", job_count(counts.done));
    print_answer(context, &JobsChangedOut::new(counts, true), &text);
    Ok(())
}

fn outcome_words(change: JobChange) -> &'static str {
    match change {
        JobChange::Reschedule(_) => "made due now",
        _ => change.done(),
    }
}

fn print_answer(context: &mut CommandContext, answer: &JobsChangedOut, text: &str) {
    context.out.json_or_text(answer, text);

    if let Some(warning) = &answer.warning {
        print_note(&format!("warning: {warning}"));
    }
    if answer.skipped > 0 {
        print_note(&format!(
            "{} skipped, because they changed after this command started",
            answer.skipped
        ));
    }
}

#[cfg(test)]
mod tests {
    use JobState::{Cancelled, Completed, Dead, Ready, Running, Scheduled};
    use SelectionCommand::{Cancel, Retry};

    use super::*;

    #[test]
    fn a_command_must_apply_to_every_named_state() {
        for (command, states, action) in [
            (Cancel, &[][..], Some(BulkAction::Cancel)),
            (
                Cancel,
                &[Scheduled, Ready, Running],
                Some(BulkAction::Cancel),
            ),
            (Cancel, &[Scheduled, Dead], None),
            (
                Retry { again: false },
                &[Dead, Cancelled, Completed],
                Some(BulkAction::Retry),
            ),
            (
                Retry { again: false },
                &[Scheduled],
                Some(BulkAction::RunNow),
            ),
            (Retry { again: false }, &[Scheduled, Dead], None),
            (Retry { again: false }, &[Running], None),
        ] {
            assert_eq!(
                action_for_states(command, states).ok(),
                action,
                "{states:?}"
            );
        }
    }
}
