//! `enqueue`: enqueues one job, and waits for its end if asked to. `ndjson` enqueues many.

use std::collections::HashSet;
use std::ffi::OsString;
use std::path::PathBuf;

use clap::Args;
use hourhand_admin::json::job_out::{EnqueuedOut, JobOut};
use hourhand_admin::operate::enqueue::{explain_error, id_conflict_error};
use hourhand_admin::operate::exit::{ActionError, ExitCode, flag_error};
use hourhand_admin::operate::find::{removed_job, state_word};
use hourhand_admin::operate::follow::{JobPoller, make_awaited};
use hourhand_client::{AcceptedJob, SpooledJob};
use hourhand_core::clock;
use hourhand_core::job::{
    ConcurrencyKey, IdReservation, JobState, JobView, NewJob, OnConflict, Priority, facts,
};
use hourhand_core::names::{JobId, Name};
use hourhand_core::steps::event;
use hourhand_input::job_in::{parse_id_until, parse_time_or_delay};
use hourhand_store::{EnqueueDisposition, EnqueueReply, FindJobs, OperatorStore};
use hourhand_telemetry::traces::TraceContext;
use hourhand_util::units;
use serde::Serialize;

use super::outage::StoreOutageTracker;
use crate::context::{CommandContext, client_with_spool};
use crate::input::args::{parse_due, parse_meta};
use crate::input::payload;
use crate::print::output::{escape_line, print_note};
use crate::print::show::{completion_note, outcome_line};

pub mod lines;
mod ndjson;
mod remarks;
mod splitter;

pub(crate) use remarks::warn_unserved;
use remarks::{id_taken_text, last_job_text, other_batch_warning};

/// Flags of `enqueue`.
#[derive(Debug, Args)]
#[command(
    after_help = "The payload is kept byte for byte. If its text starts with `@`, pass it on stdin \
                  or in a file.\nWith --wait, the exit code is 1 if the job did not complete. It is 5 if the job \
                  went to the spool, where it is not lost. With --ndjson, it is 4 if a job was rejected \
                  because its id is taken."
)]
pub struct EnqueueArgs {
    /// Kind of the job, which decides the handler
    #[arg(required_unless_present = "ndjson")]
    kind: Option<Name>,
    /// Payload: text, @FILE for the bytes of a file, or - for stdin [default: empty]
    #[arg(allow_negative_numbers = true, conflicts_with = "payload_file")]
    payload: Option<OsString>,
    /// Use the bytes of this file as payload
    #[arg(long, value_name = "FILE")]
    payload_file: Option<PathBuf>,
    /// Time until the job is due, such as 30m or 1h30m: at most 100 years
    #[arg(
        long,
        value_name = "DURATION",
        allow_hyphen_values = true,
        conflicts_with = "at"
    )]
    delay: Option<String>,
    /// Time at which the job is due, in RFC 3339; it may be in the past
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    at: Option<String>,
    /// Start no attempt after this time: a duration from now, or a time in RFC 3339
    #[arg(long, value_name = "WHEN")]
    deadline: Option<String>,
    /// Like --deadline, but only for the first attempt
    #[arg(long, value_name = "DURATION")]
    expires_in: Option<String>,
    /// Id of the job, unique within its queue [default: a new id]
    #[arg(long)]
    id: Option<JobId>,
    /// How long no other job may have the id: started, ended, or a duration from now [default: 12h after the end]
    #[arg(long, value_name = "WHEN", requires = "id", value_parser = parse_id_until)]
    id_until: Option<IdReservation>,
    /// When debouncing with --on-conflict replace or reschedule: the longest total delay of the waiting job
    #[arg(long, value_name = "DURATION", requires = "id")]
    at_latest: Option<String>,
    /// Jobs with the same ordering key in a queue run one at a time, in order; no limit in [fleet.key] applies to them
    #[arg(long, value_name = "KEY", conflicts_with = "limit_key")]
    ordering_key: Option<String>,
    /// Jobs with the same limit key share the limits in [fleet.key] of their kind, and start in order, whatever their priorities
    #[arg(long, value_name = "KEY")]
    limit_key: Option<String>,
    /// Add the job, or all jobs of the file, to this batch instead of any that they name
    #[arg(long, value_name = "NAME")]
    batch: Option<String>,
    /// Also enqueue a last job of this kind. It starts once all jobs of the batch have ended, and gets their counts
    #[arg(long, value_name = "KIND", requires = "batch")]
    then: Option<Name>,
    /// What to do if the id exists: keep, replace, reschedule or reject [default: drop only a repeat of the same job]
    #[arg(long, value_name = "HOW", requires = "id")]
    on_conflict: Option<OnConflict>,
    /// Queue of the job [default: the name of its kind]
    #[arg(long)]
    queue: Option<Name>,
    /// Priority: high, normal or low. It decides between keys, not among the jobs of one key [default: normal]
    #[arg(long)]
    priority: Option<Priority>,
    /// Maximum number of attempts [default: the handler's value, else 5]
    #[arg(long, value_name = "N")]
    max_attempts: Option<u32>,
    /// Timeout of an attempt, at most that of the handler [default: the handler's value, else 30s]
    #[arg(long, value_name = "DURATION", allow_hyphen_values = true)]
    timeout: Option<String>,
    /// Metadata for the handler and for operators; may be given several times
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_meta)]
    meta: Vec<(String, String)>,
    /// Wait until the job has finished, print its outcome and result, and exit 0 only if it completed
    #[arg(long, conflicts_with = "ndjson")]
    wait: bool,
    /// File with many jobs as JSON, one per line or in an array, keys named like these options; - for stdin
    #[arg(long, value_name = "FILE", conflicts_with_all = SINGLE_JOB_FLAGS)]
    ndjson: Option<PathBuf>,
    /// Line of the file to start at, counted from 1; in an array each job counts as a line
    #[arg(long, value_name = "N", requires = "ndjson", value_parser = clap::value_parser!(u64).range(1..))]
    from_line: Option<u64>,
}

/// The batch of the jobs (`--batch`), and the kind of its last job (`--then`).
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct EnqueueBatchFlags<'a> {
    name: Option<&'a str>,
    last_job_kind: Option<&'a Name>,
}

impl EnqueueBatchFlags<'_> {
    /// The last job of the batch. Its id is fixed, so repeating the command enqueues no second one.
    fn last_job(self, source: &str) -> Option<NewJob> {
        let (name, kind) = self.name.zip(self.last_job_kind)?;
        let id = JobId::new(&format!("after {name}")).ok();
        let job = NewJob {
            id,
            source: source.to_owned(),
            ..NewJob::new(kind.clone())
        };
        Some(job.with_key(ConcurrencyKey::AfterBatch(name)))
    }
}

/// A JSON answer, extended by the answer for the batch's last job (`--then`).
#[derive(Debug, Serialize)]
struct EnqueuedWithBatchLastJobOut<'a, T> {
    #[serde(flatten)]
    answer: T,
    #[serde(skip_serializing_if = "Option::is_none")]
    then: Option<EnqueuedOut<'a>>,
}

/// Arguments of a single job. In NDJSON each line has its own.
const SINGLE_JOB_FLAGS: [&str; 18] = [
    "kind",
    "payload",
    "payload_file",
    "delay",
    "at",
    "deadline",
    "expires_in",
    "id",
    "id_until",
    "at_latest",
    "ordering_key",
    "limit_key",
    "on_conflict",
    "queue",
    "priority",
    "max_attempts",
    "timeout",
    "meta",
];

/// Runs `enqueue`.
pub async fn run(
    context: &mut CommandContext,
    args: &EnqueueArgs,
) -> Result<ExitCode, ActionError> {
    let batch_flags = EnqueueBatchFlags {
        name: args.batch.as_deref(),
        last_job_kind: args.then.as_ref(),
    };
    if let Some(path) = &args.ndjson {
        return ndjson::run(context, path, args.from_line.unwrap_or(1), batch_flags).await;
    }

    let job = job_from_args(args, context.machine.job_source())?;
    enqueue_and_print(context, job, batch_flags, args.wait).await
}

/// Enqueues one job, and prints its id or its end.
pub(super) async fn enqueue_and_print(
    context: &mut CommandContext,
    mut job: NewJob,
    batch_flags: EnqueueBatchFlags<'_>,
    is_awaited: bool,
) -> Result<ExitCode, ActionError> {
    if is_awaited {
        make_awaited(&mut job)?;
    }

    let store = context.open_or_create_store()?;
    let client = client_with_spool(context, &store)?;

    let mut jobs = vec![job.clone()];
    if let Some(mut last_job) = batch_flags.last_job(&job.source) {
        let trace_meta = job.meta.iter().filter(|(key, _)| key == TraceContext::NAME);
        last_job.meta.extend(trace_meta.cloned());
        jobs.push(last_job);
    }
    let answers = client
        .enqueue_checked(&jobs)
        .await
        .map_err(|error| explain_error(error, &job))?;
    client.use_stored_names(&mut jobs);
    let job = &jobs[0];

    let last_job_answer = answers.get(1);
    if let Some(answer) = last_job_answer {
        print_note(&last_job_text(answer));
    }
    let then = last_job_answer.map(EnqueuedOut::from);

    let answer = match &answers[..] {
        [AcceptedJob::Stored(answer), ..] => answer,
        [AcceptedJob::Spooled(spooled), ..] => {
            return print_spooled(context, spooled, then, is_awaited);
        }
        _ => {
            return Err(ActionError::failed(
                "the store returned no answer for the job",
            ));
        }
    };
    check_conflicts(&*store, &jobs, &answers).await?;

    // With `--wait --json`, the finished job is the only answer.
    let answers_later = is_awaited && context.out.is_json();
    if !answers_later {
        let json = EnqueuedWithBatchLastJobOut {
            answer: EnqueuedOut::from(answer),
            then,
        };
        context.out.json_or_text(&json, answer.id.as_str());
        context.out.flush();
    }

    if answer.disposition == EnqueueDisposition::Kept {
        let text = if answer.state.is_finished() {
            id_taken_text(&*store, &job.queue, answer).await
        } else {
            let state = state_word(&*store, &job.queue, &answer.id, answer.state).await;
            format!("{} exists and is {state}: nothing was enqueued", answer.id)
        };
        print_note(&text);
    }
    if !answer.state.is_finished() {
        warn_unserved(&*store, [(&job.kind, Some(&job.queue))]).await;
    }

    if is_awaited {
        wait_and_print_outcome(context, &*store, job, answer).await
    } else {
        Ok(ExitCode::Done)
    }
}

/// Fails at the first answer that is a conflict.
async fn check_conflicts(
    store: &dyn FindJobs,
    jobs: &[NewJob],
    answers: &[AcceptedJob],
) -> Result<(), ActionError> {
    for (job, answer) in jobs.iter().zip(answers) {
        if let AcceptedJob::Stored(answer) = answer
            && answer.disposition == EnqueueDisposition::Conflict
        {
            return Err(id_conflict_error(store, job, answer).await);
        }
    }
    Ok(())
}

/// Prints the answer for a job in the spool.
fn print_spooled(
    context: &mut CommandContext,
    spooled: &SpooledJob,
    then: Option<EnqueuedOut<'_>>,
    is_awaited: bool,
) -> Result<ExitCode, ActionError> {
    let json = EnqueuedWithBatchLastJobOut {
        answer: EnqueuedOut::from(spooled),
        then,
    };
    context.out.json_or_text(&json, spooled.id.as_str());
    context.out.flush();

    let SpooledJob {
        id,
        position,
        why: reason,
        ..
    } = spooled;
    print_note(&format!(
        "spooled: {}; {id} waits on this machine, at position {position}",
        escape_line(reason)
    ));

    if is_awaited {
        return Err(ActionError {
            code: ExitCode::Unavailable,
            message: format!(
                "{id} is not lost: it waits in the spool, and runs after the spool is drained. --wait cannot wait for that"
            ),
        });
    }
    Ok(ExitCode::Done)
}

fn job_from_args(args: &EnqueueArgs, source: String) -> Result<NewJob, ActionError> {
    // clap requires a kind without --ndjson.
    let kind = args
        .kind
        .clone()
        .ok_or_else(|| ActionError::usage("expected a KIND"))?;
    let timeout = args
        .timeout
        .as_deref()
        .map(units::parse_duration_ms_rounded)
        .transpose();

    let mut keys = HashSet::new();
    if let Some((key, _)) = args.meta.iter().find(|(key, _)| !keys.insert(key)) {
        return Err(flag_error(
            "--meta",
            format!("expected each key once, got {key:?} twice"),
        ));
    }
    let mut meta = args.meta.clone();
    facts::accept_given(&mut meta, &[]).map_err(|e| flag_error("--meta", e))?;

    let mut job = NewJob {
        id: args.id.clone(),
        queue: args.queue.clone().unwrap_or_else(|| kind.clone()),
        priority: args.priority.unwrap_or_default(),
        due: parse_due(args.delay.as_deref(), args.at.as_deref())?,
        max_attempts: args.max_attempts,
        timeout_ms: timeout.map_err(|e| flag_error("--timeout", e))?,
        meta,
        source,
        on_conflict: args.on_conflict.unwrap_or_default(),
        ..NewJob::new(kind)
    };
    job = with_time_limits(job, args)?;

    let ordering = args.ordering_key.as_deref().map(ConcurrencyKey::Ordering);
    if let Some(key) = ordering.or(args.limit_key.as_deref().map(ConcurrencyKey::Limit)) {
        job = job.with_only_key(key).map_err(ActionError::usage)?;
    }
    if let Some(batch) = &args.batch {
        if let Some(warning) = other_batch_warning(&job, batch) {
            print_note(&warning);
        }
        job = job.in_batch(batch);
    }

    job.validate().map_err(ActionError::usage)?;
    // The payload comes last, so that wrong flags are reported before stdin is read.
    job.payload = payload::read(args.payload.as_deref(), args.payload_file.as_deref())?;
    event::from_meta(job).map_err(ActionError::usage)
}

/// Applies `--expires-in`, `--id-until`, `--at-latest` and `--deadline`.
fn with_time_limits(mut job: NewJob, args: &EnqueueArgs) -> Result<NewJob, ActionError> {
    let now_ms = clock::wall_ms();

    if let Some(text) = &args.expires_in {
        let duration_ms =
            units::parse_duration_ms_rounded(text).map_err(|e| flag_error("--expires-in", e))?;
        job = job
            .expiring_in(duration_ms, now_ms)
            .map_err(|e| flag_error("--expires-in", format!("{e}, got {text:?}")))?;
    }
    if let Some(until) = args.id_until {
        job = job.id_until(until);
    }
    if let Some(text) = &args.at_latest {
        let max_delay_ms =
            units::parse_duration_ms_rounded(text).map_err(|e| flag_error("--at-latest", e))?;
        job = job.at_latest(max_delay_ms);
    }
    if let Some(text) = &args.deadline {
        let deadline =
            parse_time_or_delay(text, now_ms).map_err(|e| flag_error("--deadline", e))?;
        job = job
            .with_deadline(deadline, now_ms)
            .map_err(|e| flag_error(&format!("--deadline {text}"), e))?;
    }
    Ok(job)
}

/// Waits until the job has finished, and prints its outcome.
async fn wait_and_print_outcome(
    context: &mut CommandContext,
    store: &dyn OperatorStore,
    job: &NewJob,
    answer: &EnqueueReply,
) -> Result<ExitCode, ActionError> {
    let view = poll_until_finished(store, job, answer).await;
    if view.is_err() && context.out.is_json() {
        // The caller needs the id even if the store has failed.
        context.out.json_line(&EnqueuedOut::from(answer));
    }

    let Some(view) = view? else {
        print_note(&format!(
            "the record of {} was removed by retention",
            answer.id
        ));
        // While a chosen id is reserved, the store keeps the final state of its job.
        let state = removed_job(store, &job.queue, &answer.id)
            .await?
            .map_or(answer.state, |kept| kept.state);
        let answer = EnqueueReply {
            state,
            ..answer.clone()
        };
        context
            .out
            .json_or_text(&EnqueuedOut::from(&answer), state.as_str());
        return Ok(exit_code_for(state));
    };

    if context.out.is_json() {
        context.out.json_line(&JobOut::from(&view));
    } else {
        context.out.line(&outcome_line(&view));
        match view.result.as_deref().map(std::str::from_utf8) {
            Some(Ok(text)) => context.out.line(text),
            Some(Err(_)) => print_note(&format!(
                "the result is not text: hourhand job show {} --json prints it",
                view.job.id
            )),
            None => {
                // If the job's result was not kept, this note has the reason.
                if let Some(text) = completion_note(&view) {
                    print_note(text);
                }
            }
        }
    }
    Ok(exit_code_for(view.state))
}

fn exit_code_for(state: JobState) -> ExitCode {
    if state == JobState::Completed {
        ExitCode::Done
    } else {
        ExitCode::Failed
    }
}

/// Waits until the job has finished. `None` if its record was removed first.
async fn poll_until_finished(
    store: &dyn FindJobs,
    job: &NewJob,
    answer: &EnqueueReply,
) -> Result<Option<JobView>, ActionError> {
    let mut poller = JobPoller::after_enqueue(job, answer);
    let mut outage = StoreOutageTracker::default();

    loop {
        if let Some(view) = outage.tolerate(poller.read(store).await)?
            && view.as_ref().is_none_or(|view| view.state.is_finished())
        {
            return Ok(view);
        }
        tokio::time::sleep(poller.next_poll_interval()).await;
    }
}
