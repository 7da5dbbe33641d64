//! `store copy`: copies a namespace from one store into another.
//!
//! The only write to the source is a record of the copy. If a runner works on the source, the copy is refused: a job could
//! run in both stores. Jobs of lost runners are copied as if they had been reclaimed.

use std::collections::HashSet;
use std::sync::Arc;

use clap::{Args, Subcommand};
use hourhand_core::clock::monotonic;
use hourhand_store::maintain::copy;
use hourhand_store::{Canaries, CountJobs, Counted, ExportJobs, Store, StoreError};
use serde::Serialize;

use self::runner_watch::RunnerWatch;
use self::transfer::Copy;
use crate::cli::context::{Context, open_or_create};
use crate::cli::print::output::note;
use crate::config::StoreSettings;
use crate::operate::exit::{CliError, ExitCode};
use crate::setup;

mod runner_watch;
mod transfer;

/// Commands of `store`.
#[derive(Debug, Subcommand)]
pub(crate) enum StoreCommand {
    /// Copy a namespace into another store. Stop the runners of the source first
    Copy(CopyArgs),
}

/// Flags of `store copy`.
#[derive(Debug, Args)]
pub(crate) struct CopyArgs {
    /// Store to copy from. Its jobs are not changed
    #[arg(long, value_name = "URL", env = COPY_FROM, hide_env_values = true)]
    from: String,
    /// Store to copy into. Its own jobs are not changed
    #[arg(long, value_name = "URL", env = COPY_TO, hide_env_values = true)]
    to: String,
    /// Copy the journals of attempts too. They may have personal data
    #[arg(long)]
    journals: bool,
}

/// Environment variables for the URLs of the two stores.
pub(crate) const COPY_FROM: &str = "HOURHAND_COPY_FROM";
pub(crate) const COPY_TO: &str = "HOURHAND_COPY_TO";

/// The answer: counts of what was copied.
#[derive(Debug, Default, Serialize)]
struct CopyOut {
    /// Jobs that were copied.
    copied: u64,
    /// Jobs whose ids the target had already.
    already_there: u64,
    /// Jobs of an earlier copy that the target has removed since.
    copied_before: u64,
    /// Jobs of an earlier copy that were updated from the source.
    renewed: u64,
    /// Jobs of an earlier copy that the source no longer has: they were cancelled.
    gone: u64,
    /// Jobs that may have run since the backup was made: they were copied as dead letters.
    doubtful: u64,
    /// How many of the copied jobs were held by a lost runner.
    taken_back: u64,
    /// Copied ids of finished jobs.
    remembered_ids: u64,
    /// Queues in the source.
    queues: u64,
    /// Copied entries of state.
    state: u64,
    /// Copied tokens of the HTTP API.
    tokens: u64,
    /// Copied schedules.
    schedules: u64,
    /// Copied journals of attempts.
    journals: u64,
}

/// Runs `store`.
pub(crate) async fn run(context: &mut Context, command: &StoreCommand) -> Result<ExitCode, CliError> {
    let StoreCommand::Copy(args) = command;
    let stores = open(context, args).await?;
    let (mut done, mut watched) = (CopyOut::default(), None);
    for part in &stores.parts {
        done = copy_part(context, args, &stores, &**part, &mut watched, done).await?;
    }
    say(context, &done);
    Ok(ExitCode::Done)
}

/// Copies one part of the source, and adds its counts to `done`. The first part also starts the check for live runners.
async fn copy_part(
    context: &mut Context,
    args: &CopyArgs,
    stores: &Stores,
    from: &dyn Store,
    watched: &mut Option<RunnerWatch>,
    done: CopyOut,
) -> Result<CopyOut, CliError> {
    let (whole, to, is_first) = (&*stores.from, &*stores.to, watched.is_none());
    let Some((mut source, line)) = copy::begin(from, to).await? else {
        return Err(CliError::usage("--from and --to name the same store"));
    };
    let watched = match watched {
        Some(watched) => watched,
        None => watched.insert(RunnerWatch::start(whole).await?.wait(whole).await?),
    };
    let expected = jobs_of(from).await?;
    source.last = from.export_source().await?.last;
    let begun_us = to.counts_of(Counted::None).await?.now_ms * 1_000;
    let seen = HashSet::new();
    let mut copy =
        Copy { to, source: &source, begun_us, done, seen, said: monotonic(), journals: args.journals };
    let copied = copy.all(from).await;
    copied.map_err(|error| {
        CliError::from(error).and(&format!(
            "{} jobs were copied before that; run the same command again for the rest",
            copy.done.copied
        ))
    })?;
    watched.check_again(whole).await?;
    let seen = copy.seen.len() as u64;
    if seen < expected {
        say(context, &copy.done);
        return Err(CliError::failed(format!(
            "{} jobs of the source cannot be read and were not copied: `hourhand doctor` shows them. Repair the source and copy again before \
             you start runners on the target",
            expected - seen
        )));
    }
    copy.cancel_gone(&line, Some(whole).filter(|_| !is_first)).await?;
    if is_first {
        copy.done.queues = whole.counts().await?.queues.len() as u64;
        copy.bring_tokens(from, &line).await?;
        copy.bring_schedules(from, &line).await?;
        bring_canaries(from, to).await?;
    }
    to.import_done(&source).await?;
    Ok(copy.done)
}

/// Source and target.
struct Stores {
    from: Arc<dyn Store>,
    /// The shards of the source, or the source itself. Each has its own sequence numbers, so each is copied separately.
    parts: Vec<Arc<dyn Store>>,
    to: Arc<dyn Store>,
}

async fn open(context: &Context, args: &CopyArgs) -> Result<Stores, CliError> {
    let (from, to) = StoreSettings::pair(&context.layers, &args.from, &args.to)?;
    if let Some(file) = from.missing_file() {
        return Err(StoreError::Unreachable(format!("{}: no such file", file.display())).into());
    }
    let source = setup::open_store(&from)?;
    let parts = match setup::open_cluster(&from)? {
        Some(cluster) => cluster.parts().await?,
        None => vec![source.clone()],
    };
    // Without --namespace an empty store is fine: it may be an outbox that is copied every hour.
    if context.layers.find("namespace").is_some_and(|found| found.origin == "--namespace")
        && parts.len() == 1
        && is_empty(&*source).await?
    {
        return Err(CliError::not_found(format!(
            "there is nothing to copy in {}: --namespace names another namespace",
            source.address()
        )));
    }
    Ok(Stores { from: source, parts, to: open_or_create(&to)? })
}

/// Whether the namespace has nothing to export. Most likely its name is mistyped.
async fn is_empty(store: &dyn ExportJobs) -> Result<bool, StoreError> {
    let mut cursor = None;
    loop {
        let page = store.export(cursor).await?;
        if !page.items.is_empty() || page.cursor.is_none() {
            return Ok(page.items.is_empty());
        }
        cursor = page.cursor;
    }
}

/// Copies the canary decisions, unless the target has its own. Without them, a promoted candidate would be replaced by
/// the previous version.
async fn bring_canaries(from: &dyn Canaries, to: &dyn Canaries) -> Result<(), StoreError> {
    let known = from.canaries().await?;
    if known.version > 0 && to.canaries().await?.version == 0 {
        to.change_canaries(0, &known.record).await?;
    }
    Ok(())
}

/// Counts all jobs.
async fn jobs_of(store: &dyn CountJobs) -> Result<u64, CliError> {
    let counts = store.counts().await?;
    let of = |q: &hourhand_store::QueueCounts| {
        q.scheduled + q.ready + q.blocked + q.running + q.completed + q.cancelled + q.dead
    };
    Ok(counts.queues.iter().map(of).sum())
}

fn say(context: &mut Context, done: &CopyOut) {
    if done.taken_back > 0 {
        note(&format!("{} jobs were reclaimed from lost runners, which counts as a crash", done.taken_back));
    }
    if done.copied_before > 0 {
        note(&format!(
            "{} jobs of an earlier copy were removed from the target since, and were not copied again",
            done.copied_before
        ));
    }
    if done.renewed + done.gone > 0 {
        note(&format!(
            "{} jobs of an earlier copy were updated in the target; {} are no longer in the source, and were cancelled in the target",
            done.renewed, done.gone
        ));
    }
    if done.doubtful > 0 {
        note(&format!(
            "{} jobs may have run since the backup was made, and are now dead letters: `hourhand dead retry` runs them",
            done.doubtful
        ));
    }
    if done.journals > 0 {
        note(&format!("{} journals of attempts copied", done.journals));
    }
    context.out.answer(done, &format!("{} jobs copied, {} already there", done.copied, done.already_there));
}
