//! `enqueue`: enqueues one job, and waits for its end if asked to. `ndjson` enqueues many.

use std::collections::HashSet;
use std::ffi::OsString;
use std::path::PathBuf;

use clap::Args;
use hourhand_admin::json::job_out::{EnqueuedOut, JobOut};
use hourhand_admin::operate::enqueue::{conflict, unsure};
use hourhand_admin::operate::exit::{ActionError, ExitCode, flag};
use hourhand_admin::operate::find::{removed_job, state_word};
use hourhand_admin::operate::follow::{Followed, make_awaited};
use hourhand_client::{Accepted, Spooled};
use hourhand_core::clock;
use hourhand_core::job::{IdUntil, JobView, Key, NewJob, OnConflict, Priority, State, facts};
use hourhand_core::names::{JobId, Name};
use hourhand_core::steps::event;
use hourhand_input::job_in::{id_until, when};
use hourhand_store::{Disposition, Enqueued, FindJobs, Operate};
use hourhand_telemetry::traces::TraceContext;
use hourhand_util::units;
use serde::Serialize;

use super::outage::Outage;
use crate::context::{Context, client};
use crate::input::args::{due, meta};
use crate::input::payload;
use crate::print::output::{note, plain};
use crate::print::show::{completion_note, outcome_line};

mod items;
pub mod lines;
mod ndjson;
mod remarks;

pub(crate) use remarks::warn_unserved;
use remarks::{kept_text, last_job_text, other_batch};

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
    #[arg(long, value_name = "WHEN", requires = "id", value_parser = id_until)]
    id_until: Option<IdUntil>,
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
    /// What to do if the id exists: keep, replace, reschedule or reject [default: keep]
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
    #[arg(long, value_name = "KEY=VALUE", value_parser = meta)]
    meta: Vec<(String, String)>,
    /// Wait until the job has finished, print its outcome and result, and exit 0 only if it completed
    #[arg(long, conflicts_with = "ndjson")]
    wait: bool,
    /// File with many jobs as JSON, one per line or in an array, keys named like these options; - for stdin
    #[arg(long, value_name = "FILE", conflicts_with_all = SINGLE)]
    ndjson: Option<PathBuf>,
    /// Line of the file to start at, counted from 1; in an array each job counts as a line
    #[arg(long, value_name = "N", requires = "ndjson", value_parser = clap::value_parser!(u64).range(1..))]
    from_line: Option<u64>,
}

/// The batch of the jobs (`--batch`), and the kind of its last job (`--then`).
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct InBatch<'a> {
    name: Option<&'a str>,
    then: Option<&'a Name>,
}

impl InBatch<'_> {
    /// The last job of the batch. Its id is fixed, so repeating the command enqueues no second one.
    fn follower(self, source: &str) -> Option<NewJob> {
        let (name, kind) = self.name.zip(self.then)?;
        let id = JobId::new(&format!("after {name}")).ok();
        let job = NewJob {
            id,
            source: source.to_owned(),
            ..NewJob::new(kind.clone())
        };
        Some(job.with_key(Key::AfterBatch(name)))
    }
}

/// A JSON answer, extended by the answer for the batch's last job (`--then`).
#[derive(Debug, Serialize)]
struct WithLast<'a, T> {
    #[serde(flatten)]
    answer: T,
    #[serde(skip_serializing_if = "Option::is_none")]
    then: Option<EnqueuedOut<'a>>,
}

/// Arguments of a single job. In NDJSON each line has its own.
const SINGLE: [&str; 18] = [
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
pub async fn run(context: &mut Context, args: &EnqueueArgs) -> Result<ExitCode, ActionError> {
    let batch_options = InBatch {
        name: args.batch.as_deref(),
        then: args.then.as_ref(),
    };
    if let Some(path) = &args.ndjson {
        return ndjson::run(context, path, args.from_line.unwrap_or(1), batch_options).await;
    }

    let job = new_job(args, context.machine.source())?;
    submit(context, job, batch_options, args.wait).await
}

/// Enqueues one job, and prints its id or its end.
pub(super) async fn submit(
    context: &mut Context,
    mut job: NewJob,
    batch_options: InBatch<'_>,
    is_awaited: bool,
) -> Result<ExitCode, ActionError> {
    if is_awaited {
        make_awaited(&mut job)?;
    }

    let store = context.store_or_new()?;
    let client = client(context, &store)?;

    let mut jobs = vec![job.clone()];
    if let Some(mut last_job) = batch_options.follower(&job.source) {
        let trace_meta = job.meta.iter().filter(|(key, _)| key == TraceContext::NAME);
        last_job.meta.extend(trace_meta.cloned());
        jobs.push(last_job);
    }
    let answers = client
        .enqueue_checked(&jobs)
        .await
        .map_err(|error| unsure(error, &job))?;

    let last_job_answer = answers.get(1);
    if let Some(answer) = last_job_answer {
        note(&last_job_text(answer));
    }
    let then = last_job_answer.map(EnqueuedOut::from);

    let answer = match &answers[..] {
        [Accepted::Stored(answer), ..] => answer,
        [Accepted::Spooled(spooled), ..] => return say_spooled(context, spooled, then, is_awaited),
        _ => {
            return Err(ActionError::failed(
                "the store returned no answer for the job",
            ));
        }
    };
    check_conflicts(&*store, &jobs, &answers).await?;

    // With `--wait --json`, the finished job is the only answer.
    let answers_later = is_awaited && context.out.json();
    if !answers_later {
        let json = WithLast {
            answer: EnqueuedOut::from(answer),
            then,
        };
        context.out.answer(&json, answer.id.as_str());
        context.out.flush();
    }

    if answer.disposition == Disposition::Kept {
        let text = if answer.state.is_finished() {
            kept_text(&*store, &job.queue, answer).await
        } else {
            let state = state_word(&*store, &job.queue, &answer.id, answer.state).await;
            format!("{} exists and is {state}: nothing was enqueued", answer.id)
        };
        note(&text);
    }
    if !answer.state.is_finished() {
        warn_unserved(&*store, [(&job.kind, Some(&job.queue))]).await;
    }

    if is_awaited {
        wait(context, &*store, &job, answer).await
    } else {
        Ok(ExitCode::Done)
    }
}

/// Fails at the first answer that is a conflict.
async fn check_conflicts(
    store: &dyn FindJobs,
    jobs: &[NewJob],
    answers: &[Accepted],
) -> Result<(), ActionError> {
    for (job, answer) in jobs.iter().zip(answers) {
        if let Accepted::Stored(answer) = answer
            && answer.disposition == Disposition::Conflict
        {
            return Err(conflict(store, job, answer).await);
        }
    }
    Ok(())
}

/// Prints the answer for a job in the spool.
fn say_spooled(
    context: &mut Context,
    spooled: &Spooled,
    then: Option<EnqueuedOut<'_>>,
    is_awaited: bool,
) -> Result<ExitCode, ActionError> {
    let json = WithLast {
        answer: EnqueuedOut::from(spooled),
        then,
    };
    context.out.answer(&json, spooled.id.as_str());
    context.out.flush();

    let Spooled {
        id,
        position,
        why: reason,
        ..
    } = spooled;
    note(&format!(
        "spooled: {}; {id} waits on this machine, at position {position}",
        plain(reason)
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

fn new_job(args: &EnqueueArgs, source: String) -> Result<NewJob, ActionError> {
    // clap requires a kind without --ndjson.
    let kind = args
        .kind
        .clone()
        .ok_or_else(|| ActionError::usage("expected a KIND"))?;
    let timeout = args.timeout.as_deref().map(units::rounded_ms).transpose();

    let mut keys = HashSet::new();
    if let Some((key, _)) = args.meta.iter().find(|(key, _)| !keys.insert(key)) {
        return Err(flag(
            "--meta",
            &format!("expected each key once, got {key:?} twice"),
        ));
    }
    let mut meta = args.meta.clone();
    facts::accept_given(&mut meta, &[]).map_err(|e| flag("--meta", &e))?;

    let mut job = NewJob {
        id: args.id.clone(),
        queue: args.queue.clone().unwrap_or_else(|| kind.clone()),
        priority: args.priority.unwrap_or_default(),
        due: due(args.delay.as_deref(), args.at.as_deref())?,
        max_attempts: args.max_attempts,
        timeout_ms: timeout.map_err(|e| flag("--timeout", &e))?,
        meta,
        source,
        on_conflict: args.on_conflict.unwrap_or_default(),
        ..NewJob::new(kind)
    };
    job = with_time_limits(job, args)?;

    let ordering = args.ordering_key.as_deref().map(Key::Ordering);
    if let Some(key) = ordering.or(args.limit_key.as_deref().map(Key::Limit)) {
        job = job.with_only_key(key).map_err(ActionError::usage)?;
    }
    if let Some(batch) = &args.batch {
        if let Some(warning) = other_batch(&job, batch) {
            note(&warning);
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
        let duration_ms = units::rounded_ms(text).map_err(|e| flag("--expires-in", &e))?;
        job = job
            .expiring_in(duration_ms, now_ms)
            .map_err(|e| flag("--expires-in", &format!("{e}, got {text:?}")))?;
    }
    if let Some(until) = args.id_until {
        job = job.id_until(until);
    }
    if let Some(text) = &args.at_latest {
        let max_delay_ms = units::rounded_ms(text).map_err(|e| flag("--at-latest", &e))?;
        job = job.at_latest(max_delay_ms);
    }
    if let Some(text) = &args.deadline {
        let deadline = when(text, now_ms).map_err(|e| flag("--deadline", &e))?;
        job = job
            .with_deadline(deadline, now_ms)
            .map_err(|e| flag(&format!("--deadline {text}"), &e))?;
    }
    Ok(job)
}

/// Waits until the job has finished, and prints its outcome.
async fn wait(
    context: &mut Context,
    store: &dyn Operate,
    job: &NewJob,
    answer: &Enqueued,
) -> Result<ExitCode, ActionError> {
    let view = finished(store, job, answer).await;
    if view.is_err() && context.out.json() {
        // The caller needs the id even if the store has failed.
        context.out.value(&EnqueuedOut::from(answer));
    }

    let Some(view) = view? else {
        note(&format!(
            "the record of {} was removed by retention",
            answer.id
        ));
        // While a chosen id is reserved, the store keeps the final state of its job.
        let state = removed_job(store, &job.queue, &answer.id)
            .await?
            .map_or(answer.state, |kept| kept.state);
        let answer = Enqueued {
            state,
            ..answer.clone()
        };
        context
            .out
            .answer(&EnqueuedOut::from(&answer), state.as_str());
        return Ok(code_of(state));
    };

    if context.out.json() {
        context.out.value(&JobOut::from(&view));
    } else {
        context.out.line(&outcome_line(&view));
        match view.result.as_deref().map(std::str::from_utf8) {
            Some(Ok(text)) => context.out.line(text),
            Some(Err(_)) => note(&format!(
                "the result is not text: hourhand job show {} --json prints it",
                view.job.id
            )),
            None => {
                // If the job's result was not kept, this note has the reason.
                if let Some(text) = completion_note(&view) {
                    note(text);
                }
            }
        }
    }
    Ok(code_of(view.state))
}

fn code_of(state: State) -> ExitCode {
    if state == State::Completed {
        ExitCode::Done
    } else {
        ExitCode::Failed
    }
}

/// Waits until the job has finished. `None` if its record was removed first.
async fn finished(
    store: &dyn FindJobs,
    job: &NewJob,
    answer: &Enqueued,
) -> Result<Option<JobView>, ActionError> {
    let mut job = Followed::enqueued(job, answer);
    let mut outage = Outage::default();

    loop {
        if let Some(view) = outage.bridge(job.read(store).await)?
            && view.as_ref().is_none_or(|view| view.state.is_finished())
        {
            return Ok(view);
        }
        tokio::time::sleep(job.pause()).await;
    }
}
