//! `store copy`: copies a namespace from one store into another.
//!
//! A job must not run in both stores. So the copy is refused if a runner works on the source, and it marks the source as
//! moved. Jobs of lost runners are copied as if they had been reclaimed. docs/reference/store-copy.md has the rules.

use std::collections::HashSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use hourhand_admin::operate::exit::{ActionError, ExitCode};
use hourhand_config::{StoreSettings, setup};
use hourhand_core::clock::monotonic;
use hourhand_monitor::alerts;
use hourhand_store::maintain::copy::{
    self, CANARY, CopyBaseline, CopyOptions, CopyPlan, CopyWriter, SCHEDULE, StoreInventory, TOKEN,
};
use hourhand_store::{ExportJobs, MaintenanceStore, QueueSelection, Retention, Store, StoreError};
use hourhand_util::private_dir;

use self::report::{CopyReportItem, StoreCopyReport};
use self::runner_watch::{LiveRunnerDetector, all_leases, has_live_runner};
use crate::context::{CommandContext, open_or_create};
use crate::print::output::{escape_line, print_note};

pub(crate) mod moving;
mod records;
mod releases;
mod report;
mod runner_watch;

/// How often progress is printed.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// Commands of `store`.
#[derive(Debug, Subcommand)]
pub enum StoreCommand {
    /// Copy a namespace into another store. Stop the runners of the source first. After the copy, runners refuse the source
    ///
    /// The exit code is 1 if the command left something out, which it then lists. It is 4 if a runner works on the source,
    /// or if the stores have conflicts.
    Copy(StoreCopyArgs),
    /// Let runners use a store again after a copy of it that was only a rehearsal or a backup
    Reopen,
    /// Convert the store of an earlier version. Stop all runners and back up the store first: there is no other way back
    ///
    /// You can interrupt the command, and run it again. The exit code is 4 if a runner still works on the store.
    Migrate,
}

/// Flags of `store copy`.
#[derive(Debug, Args)]
pub struct StoreCopyArgs {
    /// Store to copy from. Its jobs are not changed
    #[arg(long, value_name = "URL", env = COPY_FROM, hide_env_values = true)]
    from: String,
    /// Store to copy into. It may have jobs of its own
    #[arg(long, value_name = "URL", env = COPY_TO, hide_env_values = true)]
    to: String,
    /// Copy the recordings of attempts too. They may have personal data
    #[arg(long)]
    journals: bool,
    /// Print what the copy would do, and write nothing
    #[arg(long)]
    dry_run: bool,
    /// Which store wins where both have changed the same item. Without this flag, such a copy is refused
    #[arg(long, value_name = "STORE")]
    prefer: Option<CopyConflictWinner>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum CopyConflictWinner {
    Source,
    Target,
}

/// Environment variables for the URLs of the two stores.
pub const COPY_FROM: &str = "HOURHAND_COPY_FROM";
pub const COPY_TO: &str = "HOURHAND_COPY_TO";

/// Runs `store`.
pub async fn run(
    context: &mut CommandContext,
    command: &StoreCommand,
) -> Result<ExitCode, ActionError> {
    match command {
        StoreCommand::Copy(args) => copy_store(context, args).await,
        StoreCommand::Reopen => moving::reopen(context).await,
        StoreCommand::Migrate => super::migrate::run(context).await,
    }
}

async fn copy_store(
    context: &mut CommandContext,
    args: &StoreCopyArgs,
) -> Result<ExitCode, ActionError> {
    let stores = open_stores(context, args).await?;
    let from = &*stores.from;
    let to = &*stores.to;
    if from.address() == to.address() {
        return Err(same_store_error());
    }

    // An unavailable target fails here, before the long check of the source.
    to.export_source().await?;
    let (runner_detector, is_target_in_use) = tokio::try_join!(
        LiveRunnerDetector::start(from)
            .await?
            .confirm_none_live(from),
        has_live_runner(to)
    )?;

    let mut planned = plan_copy(&stores, args, is_target_in_use).await?;
    let is_refused = |plan: &CopyPlan| plan.is_refused(args.prefer.is_some());
    let leased = leased_records_to_overwrite(&planned.plan);
    let may_reclaim = !is_target_in_use && !args.dry_run;
    if !leased.is_empty() && may_reclaim && !is_refused(&planned.plan) {
        // A lost runner of the target holds jobs that have progressed in the source.
        reclaim_records(to, &leased).await?;
        planned = plan_copy(&stores, args, is_target_in_use).await?;
    }
    if is_refused(&planned.plan) {
        return Err(conflict_error(&planned.plan));
    }

    let PlannedStoreCopy {
        mut plan,
        baseline,
        unread,
    } = planned;
    let journals = if args.dry_run {
        0
    } else {
        execute_plan(&stores, &mut plan, baseline, unread.is_empty(), args).await?
    };
    runner_detector.check_again(from).await?;

    let mut report = StoreCopyReport::from_plan(&plan, &unread, args.dry_run);
    report.journals = journals;
    // Alerts are not copied: after a rehearsal, the target would end alerts that still hold for the
    // source.
    for key in alerts::open_alert_keys(from).await.unwrap_or_default() {
        print_note(&format!(
            "the alert {} is open, and the target won't end it: resolve it by hand if you give up the source",
            escape_line(&key)
        ));
    }
    let mut databases = context.layers.operator().databases.values();
    if !args.dry_run && databases.any(|database| database.outbox.is_some()) {
        print_note(
            "if you move to the target, hand it the outbox tables with `hourhand outbox take`",
        );
    }
    report.print(&mut context.out);

    let is = if args.dry_run { "would be" } else { "is" };
    match report.left_out.len() {
        0 => Ok(ExitCode::Done),
        count => Err(ActionError::failed(format!(
            "{}\nfor these {count}, the version of one store is left out; the rest {is} copied",
            join_item_lines(&report.left_out)
        ))),
    }
}

/// The record numbers of the target's jobs that the plan changes, and that a runner still leases.
fn leased_records_to_overwrite(plan: &CopyPlan) -> HashSet<u64> {
    plan.steps
        .values()
        .filter(|step| step.takes)
        .filter_map(|step| step.target_job())
        .filter(|job| job.taken_back)
        .map(|job| job.record)
        .collect()
}

async fn reclaim_records(store: &dyn Store, records: &HashSet<u64>) -> Result<(), ActionError> {
    let sessions = store.registered().await?;

    for listed in all_leases(store).await? {
        if records.contains(&listed.lease.record) {
            let leases = [listed];
            let lost = sessions.lost_runner(&leases[0].lease.session, &leases);
            store.reclaim(&leases, None, Retention::DEAD, &lost).await?;
        }
    }
    Ok(())
}

/// The error that lists the conflicts of a refused plan.
fn conflict_error(plan: &CopyPlan) -> ActionError {
    let conflicts = join_item_lines(&StoreCopyReport::from_plan(plan, &[], false).left_out);
    let is_refused_despite_preference = plan.is_refused(true);
    let advice = if is_refused_despite_preference {
        ""
    } else {
        ": make the stores agree on these, or add --prefer source or --prefer target"
    };
    ActionError::conflict(format!("{conflicts}\nnothing is copied{advice}"))
}

fn same_store_error() -> ActionError {
    ActionError::usage("--from and --to name the same store")
}

fn join_item_lines(items: &[CopyReportItem]) -> String {
    Vec::from_iter(items.iter().map(CopyReportItem::line)).join("\n")
}

/// A copy before its first write.
struct PlannedStoreCopy {
    plan: CopyPlan,
    baseline: CopyBaseline,
    /// The item types, such as `job`, of which the source has some that can't be read.
    unread: Vec<&'static str>,
}

/// Reads both stores and plans the copy, without writing. `in_use` is whether a runner works on
/// the target.
async fn plan_copy(
    stores: &SourceAndTargetStores,
    args: &StoreCopyArgs,
    in_use: bool,
) -> Result<PlannedStoreCopy, ActionError> {
    let to = &*stores.to;
    let source_shards = Vec::from_iter(
        stores
            .source_shards
            .iter()
            .map(|shard| &**shard as &dyn MaintenanceStore),
    );
    let now_ms = to.counts_of(QueueSelection::None).await?.now_ms;

    let source = read_inventory(&*stores.from, &source_shards, now_ms).await?;
    let mut target = read_inventory(to, &[to], now_ms).await?;
    // Runners remove jobs while they are counted.
    target.unread.retain(|what| *what != "job");

    let baseline = CopyBaseline::read(&source_shards, to, &source).await?;
    let source_info = source_shards[0].export_source().await?;
    let target_info = to.export_source().await?;
    let backup = source_info.name.is_some() && source_info.name == target_info.name;
    let source_wins = args.prefer == Some(CopyConflictWinner::Source);
    let options = CopyOptions {
        backup,
        is_ahead: backup && source_info.last > target_info.last,
        in_use,
        source_wins,
        now_ms,
    };

    let unread = source.unread.clone();
    Ok(PlannedStoreCopy {
        plan: CopyPlan::new(source, target, &baseline, options),
        baseline,
        unread,
    })
}

async fn read_inventory(
    store: &dyn Store,
    shards: &[&dyn MaintenanceStore],
    now_ms: u64,
) -> Result<StoreInventory, StoreError> {
    let mut inventory = StoreInventory::default();
    let counts = store.counts().await?;
    inventory.has_quarantine = counts.orphans + counts.quarantined > 0;
    let counted_jobs: u64 = counts
        .queues
        .iter()
        .map(|q| q.scheduled + q.ready + q.blocked + q.running + q.completed + q.cancelled + q.dead)
        .sum();

    for (number, shard) in shards.iter().enumerate() {
        inventory.read(*shard, number, now_ms).await?;
    }
    if inventory.jobs < counted_jobs {
        inventory.unread.push("job");
    }

    inventory.read_batches(store).await?;
    records::read(store, &mut inventory).await?;
    Ok(inventory)
}

/// Writes the plan, and the ledger that the next copy reads. Returns the number of copied journals.
async fn execute_plan(
    stores: &SourceAndTargetStores,
    plan: &mut CopyPlan,
    baseline: CopyBaseline,
    has_read_all: bool,
    args: &StoreCopyArgs,
) -> Result<u64, ActionError> {
    let to = &*stores.to;
    let source_shards = Vec::from_iter(stores.source_shards.iter().map(|shard| &**shard));

    let mut sources = Vec::new();
    let mut all_series = Vec::new();
    for shard in &source_shards {
        let (source, mut series) = copy::begin(*shard, to)
            .await?
            .ok_or_else(same_store_error)?;
        series.reach(to, source.last).await?;
        sources.push(source);
        all_series.push(series);
    }
    // Before the first write, because an interrupted copy leaves jobs in both stores too.
    let is_move = !sources[0].backup;
    if is_move {
        moving::close_source(&*stores.from, to).await?;
    }

    let writer = CopyWriter {
        parts: &source_shards,
        lines: &all_series,
        to,
    };

    let mut last_progress_at = monotonic();
    let mut print_progress = |written: usize| {
        if last_progress_at.elapsed() > PROGRESS_INTERVAL {
            last_progress_at = monotonic();
            print_note(&format!("{written} jobs and other things written"));
        }
    };

    // A copy from a backup keeps no ledger: each one counts as the first.
    let mut ledger = if sources[0].backup {
        None
    } else {
        Some(
            baseline
                .go_on(plan, has_read_all, to, &all_series[0].name)
                .await?,
        )
    };

    let written = async {
        // The order matters: a job must not start on a version that was aborted, and a schedule
        // must find its jobs.
        records::write(to, plan, &mut ledger, CANARY).await?;
        releases::write(&*stores.from, to, plan, &mut ledger).await?;
        records::write(to, plan, &mut ledger, TOKEN).await?;
        writer.write(plan, &mut ledger, &mut print_progress).await?;
        records::write(to, plan, &mut ledger, SCHEDULE).await?;
        if args.journals {
            writer.write_journals(plan).await
        } else {
            Ok(0)
        }
    };
    let journals = written.await.map_err(|error| {
        let copied = plan
            .steps
            .values()
            .filter(|step| step.is_done && step.source_job().is_some())
            .count();
        ActionError::from(error).with_appended_line(&format!(
            "jobs copied before that: {copied}; run the same command again for the rest"
        ))
    })?;

    for source in &sources {
        if has_read_all && !source.backup {
            to.import_done(source).await?;
        }
    }
    if is_move {
        moving::reopen_if_moved_back(&*stores.from, to).await?;
    }
    Ok(journals)
}

struct SourceAndTargetStores {
    from: Arc<dyn Store>,
    /// The shards of the source, or the source itself. Each has its own sequence numbers, so each is copied separately.
    source_shards: Vec<Arc<dyn Store>>,
    to: Arc<dyn Store>,
    /// Holds the temporary files that a dry run opens in place of the real ones.
    _temp_dir: Option<tempfile::TempDir>,
}

async fn open_stores(
    context: &CommandContext,
    args: &StoreCopyArgs,
) -> Result<SourceAndTargetStores, ActionError> {
    let (mut from, mut to) =
        StoreSettings::resolve_for_copy(&context.layers, &args.from, &args.to)?;
    if let Some(file) = from.missing_file() {
        return Err(StoreError::Unreachable(format!("{}: no such file", file.display())).into());
    }

    let mut temp_dir = None;
    if args.dry_run {
        // Two temporary files would hide that both URLs name the same store.
        if to.missing_file().is_none() && store_address(&from)? == store_address(&to)? {
            return Err(same_store_error());
        }

        let dir = private_dir::temporary().map_err(|error| {
            ActionError::failed(format!("cannot make a temporary directory: {error}"))
        })?;
        let from_url = url_for_dry_run(&from, &args.from, &dir.path().join("source.db"))?;
        let to_url = url_for_dry_run(&to, &args.to, &dir.path().join("target.db"))?;
        (from, to) = StoreSettings::resolve_for_copy(&context.layers, &from_url, &to_url)?;
        temp_dir = Some(dir);
    }

    let source = setup::open_store(&from)?;
    let source_shards = match setup::open_cluster(&from)? {
        Some(cluster) => cluster.parts().await?,
        None => vec![source.clone()],
    };

    // Without --namespace an empty store is fine: it may be an outbox that is copied every hour.
    let has_namespace_flag = context
        .layers
        .find("namespace")
        .is_some_and(|setting| setting.origin == "--namespace");
    if has_namespace_flag && source_shards.len() == 1 && is_empty(&*source).await? {
        return Err(ActionError::not_found(format!(
            "there is nothing to copy in {}: --namespace names another namespace",
            source.address()
        )));
    }

    let target = if args.dry_run {
        setup::open_store(&to)?
    } else {
        open_or_create(&to)?
    };
    Ok(SourceAndTargetStores {
        from: source,
        source_shards,
        to: target,
        _temp_dir: temp_dir,
    })
}

fn store_address(store: &StoreSettings) -> Result<String, StoreError> {
    Ok(setup::open_store(store)?.address())
}

/// The URL at which a dry run reads a store. Opening a file would create or migrate it, so `stand_in` then takes its place.
fn url_for_dry_run(
    store: &StoreSettings,
    url: &str,
    stand_in: &Path,
) -> Result<String, StoreError> {
    let needs_stand_in = match store.url.file() {
        Some(file) => store.missing_file().is_some() || setup::copy_if_older(file, stand_in)?,
        None => false,
    };
    Ok(if needs_stand_in {
        format!("sqlite://{}", stand_in.display())
    } else {
        url.to_owned()
    })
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
