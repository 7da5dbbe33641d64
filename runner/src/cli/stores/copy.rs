//! `store copy`: copies a namespace from one store into another.
//!
//! The only write to the source is a record of the copy. If a runner works on the source, the copy is refused: a job could
//! run in both stores. Jobs of lost runners are copied as if they had been reclaimed.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use clap::{Args, Subcommand};
use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_core::names::Name;
use hourhand_store::maintain::copy::{self, ExportedJob, IMPORT_BYTES_MAX, Line};
use hourhand_store::{
    ApiTokens, BATCH_MAX, Canaries, CountJobs, Counted, ExportJobs, Exported, Imported, JobRef, Journals,
    LEASE_DEFAULT, ReclaimJobs, Records, Retention, RunnerSessions, SessionId, SessionSeen, Source, Store,
    StoreError, Verdict, Work,
};
use serde::Serialize;

use crate::cli::context::{Context, open_or_create};
use crate::cli::print::output::note;
use crate::config::StoreSettings;
use crate::operate::exit::{CliError, ExitCode};
use crate::operate::schedules;
use crate::setup;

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

/// How long the source is watched for heartbeats. There is one per second.
const WATCH: Duration = Duration::from_millis(2_500);
/// If runners hold jobs, the source is watched for their lease plus this time.
const BEYOND_LEASE: Duration = Duration::from_secs(1);
/// The pause between two reads while watching.
const LOOK_EVERY: Duration = Duration::from_millis(200);
/// How often progress is printed.
const SAY_EVERY: Duration = Duration::from_secs(2);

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

/// Watches a store for live runners. A runner is live if its heartbeat changes.
struct RunnerWatch {
    beats: HashMap<SessionId, u64>,
    /// How long to watch.
    time: Duration,
}

impl RunnerWatch {
    async fn start(store: &dyn Work) -> Result<Self, CliError> {
        let sessions = store.sessions().await?;
        let holders = holders(store).await?;
        // An unregistered runner does not report its lease: assume the longest one in the store.
        let all_known = holders.iter().all(|holder| sessions.iter().any(|seen| seen.session == *holder));
        let counts = sessions.iter().filter(|seen| !all_known || holders.contains(&seen.session));
        let lease = counts.filter_map(SessionSeen::lease).fold(LEASE_DEFAULT, Duration::max);
        let beats: HashMap<SessionId, u64> =
            sessions.into_iter().map(|seen| (seen.session, seen.beat)).collect();
        let time = match (holders.is_empty(), beats.is_empty()) {
            (false, _) => lease + BEYOND_LEASE,
            (true, false) => WATCH,
            (true, true) => Duration::ZERO,
        };
        Ok(Self { beats, time })
    }

    /// Watches until it is certain that no runner is live.
    async fn wait(self, store: &dyn RunnerSessions) -> Result<Self, CliError> {
        if !self.time.is_zero() {
            let seconds = self.time.as_secs_f64().ceil();
            note(&format!("checking for {seconds} s that no runner works on the source"));
        }
        let begun = monotonic();
        while begun.elapsed() < self.time {
            tokio::time::sleep(LOOK_EVERY).await;
            if let Some(runner) = self.live(store).await? {
                return Err(CliError::conflict(format!(
                    "{runner} works on the source: stop it (SIGTERM), wait until it has ended, and copy again"
                )));
            }
        }
        Ok(self)
    }

    /// Checks once more that no runner has started meanwhile.
    async fn check_again(&self, store: &dyn RunnerSessions) -> Result<(), CliError> {
        match self.live(store).await? {
            None => Ok(()),
            Some(runner) => Err(CliError::conflict(format!(
                "{runner} has started on the source during the copy, and its jobs may run in both stores: stop it, and copy again"
            ))),
        }
    }

    /// A runner whose heartbeat has changed since the start.
    async fn live(&self, store: &dyn RunnerSessions) -> Result<Option<String>, CliError> {
        let sessions = store.sessions().await?;
        let live = sessions.iter().find(|seen| self.beats.get(&seen.session) != Some(&seen.beat));
        Ok(live.map(runner_name))
    }
}

/// Whether a runner works on the store.
async fn has_live_runner(store: &dyn Work) -> Result<bool, CliError> {
    let watch = RunnerWatch::start(store).await?;
    if !watch.beats.is_empty() {
        tokio::time::sleep(WATCH).await;
    }
    Ok(watch.live(store).await?.is_some())
}

fn runner_name(seen: &SessionSeen) -> String {
    match &seen.info {
        Some(info) => format!("runner {}", info.name),
        None => format!("a runner (session {})", seen.session),
    }
}

/// The sessions that hold leases on jobs.
async fn holders(store: &dyn ReclaimJobs) -> Result<HashSet<SessionId>, CliError> {
    let (mut holders, mut cursor) = (HashSet::new(), None);
    loop {
        let page = store.leases(cursor).await?;
        holders.extend(page.items.into_iter().map(|seen| seen.lease.session));
        match page.cursor {
            Some(next) => cursor = Some(next),
            None => return Ok(holders),
        }
    }
}

/// A copy in progress.
struct Copy<'a> {
    to: &'a dyn Store,
    source: &'a Source,
    /// When it started, by the target's clock.
    begun_us: u64,
    done: CopyOut,
    /// Records that were read. Two pages may have the same record.
    seen: HashSet<u64>,
    said: Monotonic,
    /// Whether journals are copied too.
    journals: bool,
}

impl Copy<'_> {
    async fn all(&mut self, from: &dyn Store) -> Result<(), StoreError> {
        let mut cursor = None;
        loop {
            let page = from.export(cursor).await?;
            let items: Vec<Exported> = page.items.into_iter().filter(|item| self.is_new(item)).collect();
            let mut rest = &items[..];
            while !rest.is_empty() {
                let (batch, left) = rest.split_at(fitting(rest));
                let answers = self.to.import(self.source, batch).await?;
                batch.iter().zip(&answers).for_each(|(item, answer)| self.count(item, *answer));
                self.bring_doubtful(batch, &answers).await?;
                if self.journals {
                    self.bring_journals(from, batch, &answers).await?;
                }
                rest = left;
            }
            if self.said.elapsed() > SAY_EVERY {
                self.said = monotonic();
                note(&format!("{} jobs copied, {} already there", self.done.copied, self.done.already_there));
            }
            match page.cursor {
                Some(next) => cursor = Some(next),
                None => return Ok(()),
            }
        }
    }

    /// Copies the journals of jobs that the target has now.
    async fn bring_journals(
        &mut self,
        from: &dyn Journals,
        batch: &[Exported],
        answers: &[Imported],
    ) -> Result<(), StoreError> {
        for (item, answer) in batch.iter().zip(answers) {
            let (Exported::Job(job), Imported::Copied | Imported::Renewed | Imported::There) = (item, answer)
            else {
                continue;
            };
            let place = job.reference();
            for attempt in 1..=job.attempt {
                if let Some(journal) = from.journal(&place, Some(attempt)).await? {
                    self.done.journals += u64::from(self.to.copy_journal(&place, &journal).await?);
                }
            }
        }
        Ok(())
    }

    /// Imports as dead letters the jobs that may have run since the backup was made, so that an operator decides about them.
    async fn bring_doubtful(&mut self, batch: &[Exported], answers: &[Imported]) -> Result<(), StoreError> {
        let doubtful = batch.iter().zip(answers).filter(|(_, answer)| **answer == Imported::Doubtful);
        let mut jobs: Vec<Exported> = doubtful.map(|(item, _)| item.clone()).collect();
        if jobs.is_empty() {
            return Ok(());
        }
        for item in &mut jobs {
            if let Exported::Job(job) = item {
                job.doubt(self.begun_us);
            }
        }
        let source = Source { backup: false, ..self.source.clone() };
        // The added errors have made the jobs larger: split them into batches again.
        let mut rest = &jobs[..];
        while !rest.is_empty() {
            let (batch, left) = rest.split_at(fitting(rest));
            let answers = self.to.import(&source, batch).await?;
            self.done.doubtful += answers.iter().filter(|answer| **answer == Imported::Copied).count() as u64;
            rest = left;
        }
        Ok(())
    }

    /// Cancels the target's waiting jobs of an earlier copy that have since finished and left the source. Does nothing if a runner
    /// works on the target. A job that has left a shard may be in another shard, so it is looked up in the `whole` source.
    async fn cancel_gone(&mut self, line: &Line, whole: Option<&dyn Store>) -> Result<(), CliError> {
        let back = self.source.back.as_ref();
        if !line.has_brought() && back.is_none() || has_live_runner(self.to).await? {
            return Ok(());
        }
        let mut cursor = None;
        loop {
            let page = self.to.export(cursor).await?;
            let waiting = page.items.into_iter().filter_map(|item| match item {
                Exported::Job(job) if job.end.is_none() && !job.taken_back => Some(job),
                _ => None,
            });
            let is_gone = |job: &ExportedJob| {
                let in_source = |number| {
                    line.record_in_source(number)
                        .or_else(|| back.and_then(|back| back.record_in_target(number)))
                };
                // A job that was replaced or requeued in the target has a new `place` number, and is not cancelled.
                let record = in_source(job.record).filter(|_| in_source(job.place).is_some());
                record.is_some_and(|record| !self.seen.contains(&record))
            };
            let mut gone: Vec<JobRef> = Vec::new();
            for left in waiting.filter(|job| is_gone(job)) {
                let found = match whole {
                    Some(whole) => whole.find(Some(&left.job.queue), &left.job.id).await?,
                    None => Vec::new(),
                };
                if found.iter().all(|view| view.job.enqueued_ms != left.job.enqueued_ms) {
                    gone.push(left.reference());
                }
            }
            let verdicts = self.to.cancel(&gone, Retention::FINISHED).await?;
            self.done.gone += verdicts.iter().filter(|verdict| **verdict == Verdict::Done).count() as u64;
            match page.cursor {
                Some(next) => cursor = Some(next),
                None => break,
            }
        }
        Ok(())
    }

    /// Copies the tokens of the HTTP API. If a store's user may not access tokens, prints a note, and the copy goes on.
    async fn bring_tokens(&mut self, from: &dyn ApiTokens, line: &Line) -> Result<(), StoreError> {
        match copy::tokens(from, self.to, self.source, line).await {
            Ok((copied, left_out)) => {
                self.done.tokens = copied;
                if !left_out.is_empty() {
                    let names: Vec<&str> = left_out.iter().map(Name::as_str).collect();
                    note(&format!(
                        "tokens that were not copied, because the target has others with these names or may have revoked them: {}",
                        names.join(", ")
                    ));
                }
            }
            Err(error) if error.is_passing() => return Err(error),
            Err(error) => note(&format!(
                "the tokens of the HTTP API were not copied; make new ones in the target with `hourhand token add`: {}",
                error.text()
            )),
        }
        Ok(())
    }

    /// Copies the schedules, if the users of both stores may see them.
    async fn bring_schedules(&mut self, from: &dyn Records, line: &Line) -> Result<(), StoreError> {
        match schedules::copy(from, self.to, &line.name, self.source.backup).await {
            Ok((copied, left_out)) => {
                self.done.schedules = copied;
                if !left_out.is_empty() {
                    let names: Vec<&str> = left_out.iter().map(Name::as_str).collect();
                    note(&format!(
                        "schedules that were not copied, because the target has others with these names: {}",
                        names.join(", ")
                    ));
                }
                Ok(())
            }
            Err(error @ StoreError::Refused(_)) => {
                note(&format!("the schedules were not copied: {}", error.text()));
                Ok(())
            }
            Err(error) => Err(error),
        }
    }

    fn is_new(&mut self, item: &Exported) -> bool {
        match item {
            Exported::Job(job) => self.seen.insert(job.record),
            Exported::Id(_) | Exported::Queue(_) | Exported::State(_) => true,
        }
    }

    fn count(&mut self, item: &Exported, answer: Imported) {
        let done = &mut self.done;
        match (item, answer) {
            (Exported::Job(job), Imported::Copied) => {
                done.copied += 1;
                done.taken_back += u64::from(job.taken_back);
            }
            (Exported::Job(_), Imported::There) => done.already_there += 1,
            (Exported::Job(_), Imported::Before) => done.copied_before += 1,
            (Exported::Job(_), Imported::Renewed) => done.renewed += 1,
            // Counted when it is copied as a dead letter.
            (Exported::Job(_), Imported::Doubtful) => {}
            (Exported::Id(_), answer) => done.remembered_ids += u64::from(answer == Imported::Copied),
            (Exported::Queue(_), _) => {}
            (Exported::State(_), answer) => {
                done.state += u64::from(matches!(answer, Imported::Copied | Imported::Renewed));
            }
        }
    }
}

/// How many of the first items fit into one call.
fn fitting(items: &[Exported]) -> usize {
    let mut bytes = 0;
    let fit = items.iter().take(BATCH_MAX).take_while(|item| {
        bytes += item.bytes();
        bytes <= IMPORT_BYTES_MAX
    });
    fit.count().max(1)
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
