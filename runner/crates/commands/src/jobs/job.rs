//! `job`: lists, shows and changes jobs.

use std::ffi::OsString;
use std::path::PathBuf;
use std::slice;

use clap::{Args, Subcommand};
use hourhand_admin::json::job_out::JobOut;
use hourhand_admin::operate::act;
use hourhand_admin::operate::aliases::stored_name_of_flag;
use hourhand_admin::operate::exit::{ActionError, ExitCode};
use hourhand_admin::operate::find::{
    RemovedJobOut, find_job, locate_job, queue_of_unfinished, read_wait_reasons, removed_jobs,
};
use hourhand_admin::operate::steps::{read_steps, retry_or_reschedule_advice};
use hourhand_core::clock::wall_ms;
use hourhand_core::job::{JobState, Priority};
use hourhand_core::names::{JobId, Name};
use hourhand_input::job_in::parse_time_or_delay;
use hourhand_store::{JobAmendment, JobChange, Store};

use super::action::{self, KeepOrFreeJobIds};
use super::listing;
use crate::context::CommandContext;
use crate::input::args::{PageArgs, parse_due, parse_filter};
use crate::input::payload;
use crate::print::output::print_note;
use crate::print::show;

mod bulk;
mod filter;
mod logs;
mod replay;

use filter::{FILTERS_WITHOUT_IDS, JobFilterArgs};
use replay::JobReplayArgs;

/// Commands of `job`.
#[derive(Debug, Subcommand)]
pub enum JobCommand {
    /// List jobs: waiting ones by due time, then running ones, then finished ones with the newest first
    List(JobListArgs),
    /// Show all details of a job, including what it waits for
    Show(SingleJobArgs),
    /// Print the logs of a job's last 20 attempts
    Logs {
        #[command(flatten)]
        job: SingleJobArgs,
        /// Keep printing until the job has finished
        #[arg(long)]
        follow: bool,
    },
    /// Run a recorded attempt again on this machine, without any effect, and compare the outcomes
    Replay(JobReplayArgs),
    /// Cancel waiting or running jobs. A running job is asked to stop
    ///
    /// Give ids, or --all for the jobs that match the filters when the command starts. It doesn't ask for confirmation,
    /// so try --dry-run first.
    Cancel(JobSelectionArgs),
    /// Run dead and cancelled jobs again as new, and scheduled ones now, in the order of the given ids. Attempts count from 1 again
    ///
    /// Give ids, or --all with --state for the jobs that match the filters when the command starts. It doesn't ask for
    /// confirmation, so try --dry-run first. --all retries the oldest job first, and leaves out a job whose id a newer
    /// job has taken. With `--all --state scheduled`, the jobs run now and keep their count of attempts.
    ///
    /// A cancelled last job can't be retried if its batch has since ended or was deleted.
    Retry {
        #[command(flatten)]
        selection: JobSelectionArgs,
        /// Also run completed jobs again, which repeats their work
        #[arg(long)]
        again: bool,
    },
    /// Change the due time of a waiting job
    Reschedule {
        #[command(flatten)]
        job: SingleJobArgs,
        /// Time from now until the job is due
        #[arg(
            long,
            value_name = "DURATION",
            allow_hyphen_values = true,
            required_unless_present = "at"
        )]
        delay: Option<String>,
        /// Time at which the job is due, in RFC 3339
        #[arg(
            long,
            value_name = "TIME",
            allow_hyphen_values = true,
            conflicts_with = "delay"
        )]
        at: Option<String>,
    },
    /// End the sleep of a workflow now, or let its wait or call time out
    Wake(SingleJobArgs),
    /// Change the payload or the deadline of a job that is not running
    ///
    /// The job keeps its id, history, key and batch, even a limit key that came from its old payload. A ready or blocked
    /// job keeps its place.
    ///
    /// Without --retry, a scheduled job keeps its due time and its attempts, and a finished job stays finished. With
    /// --retry, a dead letter that holds its ordering key runs before the other jobs of that key.
    ///
    /// The exit code is 4 if the job is running, or can't start by its deadline. The last job of a batch keeps its payload,
    /// which is the batch's job counts.
    Edit(JobEditArgs),
    /// Delete jobs that are not running, with their logs and history
    ///
    /// Give ids, or --all with --state for the jobs that match the filters when the command starts. It doesn't ask for
    /// confirmation, so try --dry-run first.
    Delete {
        #[command(flatten)]
        selection: JobSelectionArgs,
        /// Also free the given ids of finished jobs, which otherwise stay taken
        #[arg(long, conflicts_with = "all")]
        free_id: bool,
    },
}

/// One job.
#[derive(Debug, Args)]
pub struct SingleJobArgs {
    /// Id of the job
    id: JobId,
    /// Queue of the job [default: search all]
    #[arg(long, value_parser = parse_filter::<Name>)]
    queue: Option<Name>,
}

impl SingleJobArgs {
    /// The job with the queue that `--queue` stands for, which may be the alias of a renamed kind.
    async fn resolve(&self, store: &dyn Store) -> Result<Self, ActionError> {
        Ok(Self {
            id: self.id.clone(),
            queue: stored_name_of_flag(store, self.queue.as_ref(), Some(&self.id)).await?,
        })
    }
}

/// A job and its new payload.
#[derive(Debug, Args)]
pub struct JobEditArgs {
    #[command(flatten)]
    job: SingleJobArgs,
    /// New payload: text, @FILE for the bytes of a file, or - for stdin
    #[arg(allow_negative_numbers = true, required_unless_present_any = ["payload_file", "deadline", "priority"])]
    payload: Option<OsString>,
    /// Use the bytes of this file as payload
    #[arg(long, value_name = "FILE", conflicts_with = "payload")]
    payload_file: Option<PathBuf>,
    /// New deadline: a duration from now, or a time in RFC 3339
    #[arg(long, value_name = "WHEN", allow_hyphen_values = true)]
    deadline: Option<String>,
    /// New priority: high, normal or low
    #[arg(long, value_name = "LEVEL")]
    priority: Option<Priority>,
    /// Also retry the job: run a finished one again as new, and a scheduled one now
    #[arg(long)]
    retry: bool,
    /// With --retry, also run a completed job again, which repeats its work
    #[arg(long, requires = "retry")]
    again: bool,
}

/// The commands that take ids or filters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SelectionCommand {
    Cancel,
    Retry { again: bool },
    Delete(KeepOrFreeJobIds),
}

/// The jobs to cancel, retry or delete: by their ids, or by filters.
#[derive(Debug, Args)]
pub struct JobSelectionArgs {
    /// Ids of the jobs
    #[arg(conflicts_with_all = FILTERS_WITHOUT_IDS, conflicts_with_all = ["all", "dry_run"])]
    id: Vec<JobId>,
    /// Change all jobs that match the filters, in place of jobs with given ids
    #[arg(long)]
    pub all: bool,
    /// With --all, show which jobs would change, and change none
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    filter: JobFilterArgs,
}

/// Which jobs to list.
#[derive(Debug, Args)]
pub struct JobListArgs {
    #[command(flatten)]
    filter: JobFilterArgs,
    /// Print all unfinished jobs, or those of --state, as lines for `enqueue --ndjson`. Warns of jobs that no line can stand for
    #[arg(long, conflicts_with_all = ["limit", "cursor"])]
    ndjson: bool,
    #[command(flatten)]
    page: PageArgs,
}

/// Runs `job`.
pub async fn run(
    context: &mut CommandContext,
    command: &JobCommand,
) -> Result<ExitCode, ActionError> {
    match command {
        JobCommand::List(args) => list_jobs(context, args).await,
        JobCommand::Show(job) => show_job(context, job).await,
        JobCommand::Logs { job, follow } => logs::run(context, job, *follow).await,
        JobCommand::Replay(args) => replay::run(context, args).await,
        JobCommand::Cancel(selection) => {
            change_selected_jobs(context, SelectionCommand::Cancel, selection).await
        }
        JobCommand::Retry { selection, again } => {
            change_selected_jobs(
                context,
                SelectionCommand::Retry { again: *again },
                selection,
            )
            .await
        }
        JobCommand::Delete { selection, free_id } => {
            let keep_or_free_ids = if *free_id {
                KeepOrFreeJobIds::Free
            } else {
                KeepOrFreeJobIds::Keep
            };
            change_selected_jobs(
                context,
                SelectionCommand::Delete(keep_or_free_ids),
                selection,
            )
            .await
        }
        JobCommand::Wake(job) => wake_run(context, job).await,
        JobCommand::Edit(args) => edit_job(context, args).await,
        JobCommand::Reschedule { job, delay, at } => {
            reschedule_job(context, job, delay.as_deref(), at.as_deref()).await
        }
    }
}

async fn change_selected_jobs(
    context: &mut CommandContext,
    command: SelectionCommand,
    selection: &JobSelectionArgs,
) -> Result<ExitCode, ActionError> {
    if selection.id.is_empty() {
        return bulk::run(context, command, selection).await;
    }

    let change = match command {
        SelectionCommand::Cancel => {
            JobChange::Cancel(hourhand_config::resolve_retention(&context.layers)?.for_cancels())
        }
        SelectionCommand::Retry { again: true } => JobChange::Requeue,
        SelectionCommand::Retry { again: false } => JobChange::RequeueUnlessCompleted,
        SelectionCommand::Delete(_) => JobChange::Delete,
    };
    let keep_or_free_ids = match command {
        SelectionCommand::Delete(keep_or_free_ids) => keep_or_free_ids,
        _ => KeepOrFreeJobIds::Keep,
    };
    let queue = selection.filter.queue.as_ref();
    action::change_jobs(context, change, &selection.id, queue, keep_or_free_ids).await
}

/// Prints all details of a job, with what it waits for.
async fn show_job(
    context: &mut CommandContext,
    job: &SingleJobArgs,
) -> Result<ExitCode, ActionError> {
    let store = context.open_store()?;
    let job = job.resolve(&*store).await?;
    let queue = queue_of_unfinished(&*store, job.queue.as_ref(), &job.id).await?;
    let view = match find_job(&*store, queue.as_ref(), &job.id).await {
        Err(error) if error.code == ExitCode::NotFound && context.out.is_json() => {
            let removed = removed_jobs(&*store, job.queue.as_ref(), &job.id).await?;
            if let Some(reserved_id) = removed.into_iter().next() {
                context
                    .out
                    .json_line(&RemovedJobOut::new(&job.id, reserved_id));
            }
            return Err(error);
        }
        found => found?,
    };

    let (waits, now_ms) = read_wait_reasons(&*store, &view).await?;
    let steps = read_steps(&*store, &view).await?;

    if context.out.is_json() {
        let json = JobOut::from(&view)
            .with_wait_reasons(&waits)
            .with_steps(&steps)
            .with_cpu_usage(&view);
        context.out.json_line(&json);
    } else {
        show::print_job_details(&mut context.out, &view, &waits, &steps, now_ms);
    }
    Ok(ExitCode::Done)
}

async fn list_jobs(
    context: &mut CommandContext,
    args: &JobListArgs,
) -> Result<ExitCode, ActionError> {
    args.filter.check()?;
    let store = context.open_store()?;

    let mut query = args.filter.query(&*store).await?;
    query.cursor.clone_from(&args.page.cursor);
    if args.ndjson && query.states.is_empty() {
        query.states = vec![JobState::Scheduled, JobState::Ready, JobState::Running];
    }
    let filter = args.filter.search();

    if args.ndjson {
        return super::export::export_jobs(context, &*store, query, &filter).await;
    }
    listing::print_jobs(context, &*store, query, &filter, args.page.limit).await
}

async fn edit_job(
    context: &mut CommandContext,
    args: &JobEditArgs,
) -> Result<ExitCode, ActionError> {
    let payload = match (args.payload.as_deref(), args.payload_file.as_deref()) {
        (None, None) => None,
        (text, file) => Some(payload::read(text, file)?),
    };
    let deadline = args
        .deadline
        .as_deref()
        .map(|text| parse_time_or_delay(text, wall_ms()))
        .transpose();
    let deadline = deadline.map_err(|error| ActionError::usage(format!("--deadline: {error}")))?;

    let store = context.open_store()?;
    let job = args.job.resolve(&*store).await?;
    action::check_not_spooled(
        context,
        &*store,
        slice::from_ref(&job.id),
        job.queue.as_ref(),
    )
    .await?;

    let job_ref = locate_job(&*store, job.queue.as_ref(), &job.id).await?;
    let edit = JobAmendment {
        payload,
        priority: args.priority,
        meta: Vec::new(),
        requeue: args.retry,
    };
    let answer = act::edit_job(
        &*store,
        &job_ref,
        edit,
        deadline,
        args.again,
        &context.machine.job_source(),
    )
    .await?;

    context.out.json_or_text(&answer, &answer.message);
    if let Some(warning) = &answer.warning {
        print_note(&format!("warning: {warning}"));
    }
    Ok(ExitCode::Done)
}

async fn wake_run(
    context: &mut CommandContext,
    job: &SingleJobArgs,
) -> Result<ExitCode, ActionError> {
    let store = context.open_store()?;
    let job = job.resolve(&*store).await?;
    let view = find_job(&*store, job.queue.as_ref(), &job.id).await?;
    let step = act::wake(&*store, &view, &context.machine.job_source()).await?;

    let answer = serde_json::json!({"id": job.id, "queue": view.job.queue, "step": step.name});
    context
        .out
        .json_or_text(&answer, &format!("{}: the {step} ends now", job.id));
    if view.state.is_finished() {
        print_note(&format!(
            "{} is {}: it goes on once you retry it",
            job.id, view.state
        ));
    }
    Ok(ExitCode::Done)
}

async fn reschedule_job(
    context: &mut CommandContext,
    job: &SingleJobArgs,
    delay: Option<&str>,
    at: Option<&str>,
) -> Result<ExitCode, ActionError> {
    let due = parse_due(delay, at)?;
    let store = context.open_store()?;
    let job = job.resolve(&*store).await?;
    action::check_not_spooled(
        context,
        &*store,
        slice::from_ref(&job.id),
        job.queue.as_ref(),
    )
    .await?;

    let queue = queue_of_unfinished(&*store, job.queue.as_ref(), &job.id).await?;
    let job_ref = locate_job(&*store, queue.as_ref(), &job.id).await?;
    let Some(view) = act::reschedule(&*store, &job_ref, due, &context.machine.job_source()).await?
    else {
        print_note(&format!(
            "{} was rescheduled, and has ended since: its record is gone",
            job.id
        ));
        return Ok(ExitCode::Done);
    };

    let steps = read_steps(&*store, &view).await.unwrap_or_default();
    if let Some(text) = retry_or_reschedule_advice(&steps) {
        print_note(&text);
    }

    if context.out.is_json() {
        context.out.json_line(&JobOut::from(&view));
    } else {
        let due = hourhand_util::units::rfc3339(view.due_ms);
        context.out.line(&format!(
            "{} is {} and due {due}",
            view.job.id,
            view.state_word()
        ));
    }
    Ok(ExitCode::Done)
}
