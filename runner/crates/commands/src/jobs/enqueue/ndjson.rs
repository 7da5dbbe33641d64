//! `enqueue --ndjson`: enqueues many jobs in the order of the file. The next chunk is parsed while one is in flight.
//!
//! A file is read twice, first to check every line. So nothing is enqueued from a file with a mistake, and it need not
//! fit into memory. A pipe is enqueued while it is read. After an error the command prints the last enqueued line, and
//! `--from-line` continues after it.
//!
//! Sorting the lines by kind would be faster with many kinds, but after an error the enqueued lines would have gaps.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use hourhand_admin::json::job_out::EnqueuedOut;
use hourhand_admin::operate;
use hourhand_admin::operate::enqueue::id_conflict_error;
use hourhand_admin::operate::exit::{ActionError, ExitCode};
use hourhand_client::{AcceptedJob, Client, EnqueueError};
use hourhand_core::clock;
use hourhand_core::job::NewJob;
use hourhand_core::names::Name;
use hourhand_store::{EnqueueDisposition, EnqueueReply, FindJobs};
use indicatif::{ProgressBar, ProgressStyle};
use serde::Serialize;
use tokio::sync::mpsc;

use super::lines::{NdjsonJobParser, ParsedJobChunk};
use super::remarks::{last_job_text, other_batch_warning, warn_unserved};
use super::{EnqueueBatchFlags, EnqueuedWithBatchLastJobOut};
use crate::context::{CommandContext, client_with_spool};
use crate::print::output::{escape_line, print_note};

/// Maximum number of conflicts that are printed. The others are only counted.
const CONFLICTS_SHOWN_MAX: u64 = 10;
/// Maximum number of kinds that are checked for live runners.
const KINDS_MAX: usize = 100;

/// The answer: counts of all lines.
#[derive(Debug, Default, Serialize)]
struct BulkEnqueueCounts {
    created: u64,
    kept: u64,
    replaced: u64,
    rescheduled: u64,
    conflicts: u64,
    /// Jobs in the spool of this machine.
    spooled: u64,
    /// How many of the kept jobs have finished.
    #[serde(skip)]
    kept_ended: u64,
    /// The last enqueued line, counted from 1; `null` without any.
    last_line: Option<u64>,
    #[serde(skip)]
    kinds: BTreeSet<Name>,
    /// What `last_line` counts: lines, or the jobs of an array.
    #[serde(skip)]
    unit: &'static str,
    /// Whether the lines after `last_line` may have been enqueued too.
    #[serde(skip)]
    is_uncertain: bool,
}

/// The source of the lines.
enum NdjsonInput {
    /// A file, with the number of bytes that were checked.
    File { file: File, bytes: u64, jobs: u64 },
    /// A pipe or a device, which can be read only once.
    Stream(Box<dyn Read + Send>),
}

/// Enqueues the jobs in a file, or from stdin for `-`.
pub(super) async fn run(
    context: &mut CommandContext,
    path: &Path,
    from_line: u64,
    batch_flags: EnqueueBatchFlags<'_>,
) -> Result<ExitCode, ActionError> {
    if let Some(name) = batch_flags.name {
        // A wrong name is reported before anything is read.
        let any_kind = Name::new("any").map_err(|error| ActionError::usage(error.to_string()))?;
        NewJob::new(any_kind)
            .in_batch(name)
            .validate()
            .map_err(ActionError::usage)?;
    }

    let (input_name, opened) = open_input(path)?;
    let mut parser = NdjsonJobParser {
        input_name,
        from_line,
        now_ms: clock::wall_ms(),
        source: context.machine.job_source(),
        flushes_before_blocking: false,
    };
    let source = match opened {
        NdjsonInput::File { file, .. } => validate_file(&parser, file)?,
        stream => {
            parser.flushes_before_blocking = true;
            stream
        }
    };

    // The store is opened after the check, so that a file with mistakes creates no store.
    let store = context.open_or_create_store()?;
    let client = client_with_spool(context, &store)?;

    let bar = progress_bar(&source);
    let mut counts = BulkEnqueueCounts::default();
    let mut result = enqueue_chunks(
        &*store,
        &client,
        parser,
        batch_flags,
        source,
        &bar,
        &mut counts,
    )
    .await;

    let mut then = None;
    if result.is_ok()
        && let Some(last) = batch_flags.last_job(&context.machine.job_source())
    {
        // The last job is enqueued at the end, so that it can't start before the file's jobs exist.
        match client.enqueue(std::slice::from_ref(&last)).await {
            Ok(mut answers) => {
                let mut jobs = [last];
                client.use_stored_names(&mut jobs);
                result = super::check_conflicts(&*store, &jobs, &answers).await;
                then = answers.pop();
            }
            Err(error) => result = Err(operate::enqueue::explain_error(error, &last)),
        }
    }

    bar.finish_and_clear();
    print_counts(context, &counts, then.as_ref());
    // If jobs were spooled, the store has just failed: do not ask it for runners.
    if counts.spooled == 0 {
        warn_unserved(&*store, counts.kinds.iter().map(|kind| (kind, None))).await;
    }

    match result {
        Err(error) => Err(with_last_line(error, &counts)),
        Ok(()) if counts.conflicts > 0 => Ok(ExitCode::Conflict),
        Ok(()) => Ok(ExitCode::Done),
    }
}

fn open_input(path: &Path) -> Result<(String, NdjsonInput), ActionError> {
    if path == Path::new("-") {
        return Ok((
            "stdin".to_owned(),
            NdjsonInput::Stream(Box::new(io::stdin())),
        ));
    }

    let input_name = path.display().to_string();
    let unreadable =
        |error: io::Error| ActionError::usage(format!("cannot read {input_name}: {error}"));
    let file = File::open(path).map_err(unreadable)?;
    let metadata = file.metadata().map_err(unreadable)?;
    if metadata.is_dir() {
        return Err(unreadable(io::ErrorKind::IsADirectory.into()));
    }

    if !metadata.is_file() {
        print_note(&format!(
            "{input_name} can be read only once: its lines are not checked first"
        ));
        return Ok((input_name, NdjsonInput::Stream(Box::new(file))));
    }
    Ok((
        input_name,
        NdjsonInput::File {
            file,
            bytes: metadata.len(),
            jobs: 0,
        },
    ))
}

/// Checks every line of a file. Lines that are appended meanwhile are ignored.
fn validate_file(parser: &NdjsonJobParser, file: File) -> Result<NdjsonInput, ActionError> {
    let unreadable = |error: io::Error| {
        ActionError::usage(format!("cannot read {}: {error}", parser.input_name))
    };
    let bytes = file.metadata().map_err(unreadable)?.len();

    let mut jobs = 0;
    parser
        .for_each_chunk((&file).take(bytes), |chunk| {
            jobs += chunk.jobs.len() as u64;
            true
        })
        .map_err(|mut error| {
            error.message += "; nothing was enqueued";
            error
        })?;

    io::Seek::rewind(&mut &file).map_err(unreadable)?;
    Ok(NdjsonInput::File { file, bytes, jobs })
}

/// A progress bar, which is visible on a terminal only.
fn progress_bar(source: &NdjsonInput) -> ProgressBar {
    let (bar, template) = match source {
        NdjsonInput::File { jobs, .. } => (
            ProgressBar::new(*jobs),
            "{bar:30} {human_pos}/{human_len} jobs, {eta} to go",
        ),
        NdjsonInput::Stream(_) => (ProgressBar::no_length(), "{spinner} {human_pos} jobs"),
    };
    match ProgressStyle::with_template(template) {
        Ok(style) => bar.with_style(style.progress_chars("=> ")),
        Err(_) => bar,
    }
}

/// Parses in another thread, and enqueues chunk after chunk.
async fn enqueue_chunks(
    store: &dyn FindJobs,
    client: &Client,
    parser: NdjsonJobParser,
    batch_flags: EnqueueBatchFlags<'_>,
    source: NdjsonInput,
    bar: &ProgressBar,
    counts: &mut BulkEnqueueCounts,
) -> Result<(), ActionError> {
    let (sender, mut chunks) = mpsc::channel::<ParsedJobChunk>(1);
    let parser_thread = std::thread::spawn(move || {
        let send = |chunk| sender.blocking_send(chunk).is_ok();
        match source {
            NdjsonInput::File { file, bytes, .. } => parser.for_each_chunk(file.take(bytes), send),
            NdjsonInput::Stream(input) => parser.for_each_chunk(input, send),
        }
    });

    let interrupted = async {
        if tokio::signal::ctrl_c().await.is_err() {
            // Without a handler, Ctrl-C simply ends the process.
            std::future::pending::<()>().await;
        }
    };
    tokio::pin!(interrupted);

    let mut has_warned = false;
    loop {
        // A call in flight is not interrupted, so that the printed counts are right.
        let chunk = tokio::select! {
            chunk = chunks.recv() => chunk,
            () = &mut interrupted => return Err(ActionError::failed("interrupted")),
        };
        let Some(mut chunk) = chunk else { break };

        if let Some(name) = batch_flags.name {
            if !has_warned
                && let Some(warning) = chunk
                    .jobs
                    .iter()
                    .find_map(|job| other_batch_warning(job, name))
            {
                print_note(&warning);
                has_warned = true;
            }
            chunk.jobs = chunk
                .jobs
                .into_iter()
                .map(|job| job.in_batch(name))
                .collect();
        }

        let answers = client.enqueue(&chunk.jobs).await.map_err(|error| {
            counts.is_uncertain = error.is_unsure();
            counts.unit = chunk.unit;
            failed_chunk_error(error, &chunk)
        })?;
        client.use_stored_names(&mut chunk.jobs);

        if counts.spooled == 0
            && let Some(AcceptedJob::Spooled(first)) = answers.first()
        {
            print_note(&format!(
                "spooled: {}; from {} {} on, jobs wait on this machine",
                escape_line(&first.why),
                chunk.unit,
                chunk.first_line
            ));
        }
        for (job, answer) in counts.record_answers(&chunk, &answers) {
            let error = id_conflict_error(store, job, answer).await;
            print_note(&format!("conflict: {}", error.message));
        }
        bar.inc(chunk.jobs.len() as u64);
    }

    parser_thread.join().unwrap_or_else(|_| {
        Err(ActionError::failed(
            "the thread that reads the lines panicked",
        ))
    })
}

impl BulkEnqueueCounts {
    /// Counts the answers to a chunk. Returns the conflicts to print.
    fn record_answers<'a>(
        &mut self,
        chunk: &'a ParsedJobChunk,
        answers: &'a [AcceptedJob],
    ) -> Vec<(&'a NewJob, &'a EnqueueReply)> {
        let mut conflicts_to_print = Vec::new();
        for (job, answer) in chunk.jobs.iter().zip(answers) {
            if self.kinds.len() < KINDS_MAX {
                self.kinds.insert(job.kind.clone());
            }

            let answer = match answer {
                AcceptedJob::Stored(answer) => answer,
                AcceptedJob::Spooled(_) => {
                    self.spooled += 1;
                    continue;
                }
            };

            let counter = match answer.disposition {
                EnqueueDisposition::Created => &mut self.created,
                EnqueueDisposition::Kept => &mut self.kept,
                EnqueueDisposition::Replaced => &mut self.replaced,
                EnqueueDisposition::Rescheduled => &mut self.rescheduled,
                EnqueueDisposition::Conflict => &mut self.conflicts,
            };
            *counter += 1;

            if answer.disposition == EnqueueDisposition::Kept && answer.state.is_finished() {
                self.kept_ended += 1;
            }
            if answer.disposition == EnqueueDisposition::Conflict
                && self.conflicts <= CONFLICTS_SHOWN_MAX
            {
                conflicts_to_print.push((job, answer));
            }
        }

        self.last_line = Some(chunk.last_line);
        self.unit = chunk.unit;
        conflicts_to_print
    }
}

/// The error of a failed enqueue, extended by whether the chunk's lines may have been enqueued.
fn failed_chunk_error(error: EnqueueError, chunk: &ParsedJobChunk) -> ActionError {
    let unit = chunk.unit;
    let lines = format!("{unit}s {} to {}", chunk.first_line, chunk.last_line);
    if error.is_unsure() {
        operate::enqueue::explain_error_for_jobs(error, &lines, &chunk.jobs)
    } else {
        ActionError::from(error).with_appended_line(&format!("{lines} were not enqueued"))
    }
}

fn with_last_line(error: ActionError, counts: &BulkEnqueueCounts) -> ActionError {
    let unit = if counts.unit.is_empty() {
        "line"
    } else {
        counts.unit
    };
    let last = match counts.last_line {
        Some(line) if counts.is_uncertain => {
            format!("{unit} {line} is the last one that is certain")
        }
        None if counts.is_uncertain => format!("no {unit} is certain"),
        Some(line) => {
            format!(
                "{unit} {line} was the last one enqueued: continue with --from-line {}",
                line + 1
            )
        }
        None => format!("no {unit} was enqueued"),
    };
    error.with_appended_line(&last)
}

fn print_counts(
    context: &mut CommandContext,
    counts: &BulkEnqueueCounts,
    then: Option<&AcceptedJob>,
) {
    if let Some(last_job) = then {
        print_note(&last_job_text(last_job));
    }
    if counts.kept_ended > 0 {
        print_note(&format!(
            "{} not enqueued, because finished jobs still have their ids: \"on_conflict\": \"replace\" runs them again",
            counts.kept_ended
        ));
    }

    if context.out.is_json() {
        context.out.json_line(&EnqueuedWithBatchLastJobOut {
            answer: counts,
            then: then.map(EnqueuedOut::from),
        });
        return;
    }

    let mut parts = vec![format!("{} created", counts.created)];
    for (count, word) in [
        (counts.kept, "kept"),
        (counts.replaced, "replaced"),
        (counts.rescheduled, "rescheduled"),
        (counts.conflicts, "in conflict"),
        (counts.spooled, "spooled"),
    ] {
        if count > 0 {
            parts.push(format!("{count} {word}"));
        }
    }
    context.out.line(&parts.join(", "));
}
