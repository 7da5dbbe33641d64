//! Commands that cancel, retry or delete jobs by id. The exit code is the highest one among the jobs.

use hourhand_admin::operate::act::{JobChangeOut, change_jobs_by_id};
use hourhand_admin::operate::aliases::stored_name_of_flag;
use hourhand_admin::operate::exit::{ActionError, ExitCode};
use hourhand_admin::operate::spooled;
use hourhand_admin::operate::spooled::JobInSpoolCheckError;
use hourhand_config::{SpoolSettings, setup};
use hourhand_core::names::{JobId, Name};
use hourhand_store::{JobChange, Store};

use super::listing;
use crate::context::CommandContext;
use crate::print::output::print_note;
use crate::stores::copy::moving::warn_if_moved;

/// What a change does to the ids that finished jobs still reserve.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum KeepOrFreeJobIds {
    Keep,
    /// Only for deletes.
    Free,
}

/// Applies a change to the jobs with these ids, and prints an answer for each, in the same order.
pub(crate) async fn change_jobs(
    context: &mut CommandContext,
    change: JobChange,
    ids: &[JobId],
    queue: Option<&Name>,
    keep_or_free_ids: KeepOrFreeJobIds,
) -> Result<ExitCode, ActionError> {
    let store = context.open_store()?;
    let queue = stored_name_of_flag(&*store, queue, ids.first()).await?;
    let queue = queue.as_ref();
    check_not_spooled(context, &*store, ids, queue).await?;
    warn_if_moved(&*store).await;

    let source = context.machine.job_source();
    let (mut answers, mut result) = change_jobs_by_id(&*store, change, &source, ids, queue).await;
    for (answer, id) in answers.iter_mut().zip(ids) {
        if keep_or_free_ids == KeepOrFreeJobIds::Free && result.is_ok() {
            result = answer.free_id(&*store, id).await;
        }
    }

    let highest_code = answers.iter().map(|answer| answer.code).max();
    print_answers(context, answers);
    result?;
    Ok(highest_code.unwrap_or(ExitCode::Done))
}

/// Fails if one of the jobs waits in this user's spool. The spool may be off: `enqueue --spool` fills it too.
pub(super) async fn check_not_spooled(
    context: &mut CommandContext,
    store: &dyn Store,
    ids: &[JobId],
    queue: Option<&Name>,
) -> Result<(), ActionError> {
    let settings = SpoolSettings::resolve(&context.layers, &context.machine).ok();
    let spool = settings.as_ref().map(setup::build_spool);

    let checked = spooled::check_not_spooled(store, spool, ids, queue, |_| true).await;
    checked.map_err(|error| match error {
        JobInSpoolCheckError::Store(error) => error.into(),
        JobInSpoolCheckError::StillSpooled { .. } => ActionError {
            code: ExitCode::Unavailable,
            message: error.to_string(),
        },
    })
}

/// Prints the answers to stdout, and errors to stderr.
fn print_answers(context: &mut CommandContext, answers: Vec<JobChangeOut<'_>>) {
    for answer in &answers {
        if answer.code != ExitCode::Done {
            print_note(&format!("error: {}", answer.message));
        } else if !context.out.is_json() {
            context.out.line(&answer.message);
        }
        if let Some(warning) = &answer.warning {
            print_note(&format!("warning: {warning}"));
        }
    }

    if context.out.is_json() {
        listing::print_json_list(context, answers);
    }
}
