//! `send`: sends an event to a run. An event is a job, so the rest is `enqueue`.

use std::ffi::OsString;

use clap::Args;
use hourhand_admin::operate::exit::{ActionError, ExitCode};
use hourhand_core::job::NewJob;
use hourhand_core::names::{JobId, Name};

use super::enqueue::{EnqueueBatchFlags, enqueue_and_print};
use crate::context::CommandContext;
use crate::input::payload;

/// Arguments of `send`.
#[derive(Debug, Args)]
#[command(
    after_help = "An event may come before its wait. Without --event-id, an event with the same name and payload is a repeat.\nWith --wait, \
                  the exit code is 0 for each result. It is 1 if the event's job did not complete, as when \
                  there is no such workflow. It is 5 if the event went to the spool, where it is not lost."
)]
pub struct SendEventArgs {
    /// Kind of the workflow
    kind: Name,
    /// Id of the workflow
    id: JobId,
    /// Name of the event
    event: String,
    /// Value of the event: JSON, @FILE for the text of a file, or - for stdin [default: true]
    #[arg(allow_negative_numbers = true)]
    payload: Option<OsString>,
    /// Your id for the event. A workflow reads events with ids once each, in order
    #[arg(long, value_name = "ID")]
    event_id: Option<String>,
    /// Queue of the workflow [default: the name of its kind]
    #[arg(long)]
    queue: Option<Name>,
    /// Wait until a runner has handled the event, and print the result: "delivered", "late", "repeat", "too_late" or "unknown"
    #[arg(long)]
    wait: bool,
}

/// Runs `send`.
pub async fn run(
    context: &mut CommandContext,
    args: &SendEventArgs,
) -> Result<ExitCode, ActionError> {
    let mut job = NewJob {
        queue: args.queue.as_ref().unwrap_or(&args.kind).clone(),
        payload: payload::read(args.payload.as_deref(), None)?,
        source: context.machine.job_source(),
        ..NewJob::new(args.kind.clone())
    };
    if let Some(id) = &args.event_id {
        job = job.with_event_id(id);
    }

    let event = job
        .into_event(&args.id, &args.event)
        .map_err(ActionError::usage)?;
    enqueue_and_print(context, event, EnqueueBatchFlags::default(), args.wait).await
}
