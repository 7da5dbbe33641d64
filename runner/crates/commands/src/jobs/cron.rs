//! `cron`: lists, adds, changes and removes schedules, and prints when they fire.

use clap::{Args, Subcommand};
use hourhand_admin::json::job_out::EnqueuedOut;
use hourhand_admin::json::schedule_out::{
    ScheduleDetailsOut, ScheduleFireTimeOut, ScheduleOut, SchedulePageOut, upcoming_slots,
};
use hourhand_admin::operate::exit::{ActionError, ExitCode, flag_error};
use hourhand_admin::operate::schedules::listed::ValidAndBrokenSchedules;
use hourhand_admin::operate::schedules::{self, ScheduleChangeOut, SchedulesSnapshot};
use hourhand_core::clock;
use hourhand_core::names::Name;
use hourhand_fleet::schedules::slot_jobs::{find_piling_up, refresh_next_times};
use hourhand_handlers::schedule::{
    Schedule, ScheduleOrigin, ScheduleRecord, ScheduleTimes, SpentSchedulePeriods, UnparsedSchedule,
};
use hourhand_store::Store;
use hourhand_store::records::aliases;
use serde::Serialize;

use crate::context::CommandContext;
use crate::input::{args, payload};
use crate::print::output::{escape_line, print_note};
use crate::print::table::TextTable;

mod check;

/// Maximum number of warnings about schedules whose jobs pile up.
const BACKLOG_WARNINGS_MAX: usize = 10;
/// How many upcoming times `cron add` prints.
const PREVIEW_TIMES: usize = 3;

/// Commands of `cron`.
#[derive(Debug, Subcommand)]
pub enum CronCommand {
    /// List schedules with their next time and last outcome, and broken schedules with their errors
    List,
    /// Show the settings and the next times of a schedule, and its error if it has one
    Show {
        /// Name of the schedule
        name: Name,
    },
    /// Check a file of schedules as a runner does, without a runner or a store
    ///
    /// The command prints the same warnings as `cron add`. After an error, the exit code is 2.
    Check {
        /// File to check [default: schedules.toml in the handlers directory]
        file: Option<std::path::PathBuf>,
    },
    /// Add a schedule, or change the one with this name
    Add(Box<CronAddArgs>),
    /// Remove a schedule, and cancel its due and rescheduled jobs
    Remove {
        /// Name of the schedule
        name: Name,
    },
    /// Pause a schedule: its times are skipped until you resume it, but due and rescheduled jobs still run
    Pause {
        /// Name of the schedule
        name: Name,
    },
    /// Resume a paused schedule
    Resume {
        /// Name of the schedule
        name: Name,
        /// Also restore its coming times whose jobs were cancelled or deleted
        #[arg(long)]
        cancelled: bool,
    },
    /// Enqueue an extra job of a schedule now
    Trigger {
        /// Name of the schedule
        name: Name,
        /// Run the job beside other jobs of the schedule, despite `--overlap skip`
        #[arg(long)]
        force: bool,
    },
    /// Print the next times of a schedule, or of an expression that is not in use yet
    Next(CronNextArgs),
}

/// Arguments of `cron add`.
#[derive(Debug, Args)]
#[command(
    after_help = "Put the expression in quotes: `0 2 * * *` (minute, hour, day, month, weekday), the same with seconds first, \
                        `@daily`, `@every 30s`, or a single time such as `2026-12-31 18:00`. The forms of Kubernetes, Spring, \
                        Quartz and AWS work too."
)]
pub struct CronAddArgs {
    /// Name of the schedule
    name: Name,
    /// When the schedule fires
    #[arg(value_name = "EXPRESSION")]
    cron: String,
    /// Kind of its jobs [default: the name of the schedule]
    kind: Option<Name>,
    /// Payload of its jobs: text, @FILE or - for stdin [default: empty]
    payload: Option<std::ffi::OsString>,
    /// Time zone of the expression, such as Europe/Berlin [default: UTC]
    #[arg(long, value_name = "ZONE")]
    tz: Option<String>,
    /// Queue of its jobs [default: the name of their kind]
    #[arg(long)]
    queue: Option<Name>,
    /// What to do about times that passed while no runner was live: skip, once or all [default: once]
    #[arg(long, value_name = "HOW")]
    missed: Option<String>,
    /// What to do if the previous job has not ended: allow or skip [default: allow]
    #[arg(long, value_name = "HOW")]
    overlap: Option<String>,
    /// Delay each job by a random time of up to this duration, at most 24h
    #[arg(long, value_name = "DURATION")]
    jitter: Option<String>,
    /// Last time or day on which the schedule fires
    #[arg(long, value_name = "TIME")]
    until: Option<String>,
    /// Start no attempt of a job later than this after its scheduled time
    #[arg(long, value_name = "DURATION")]
    deadline: Option<String>,
    /// Priority of its jobs: high, normal or low [default: normal]
    #[arg(long)]
    priority: Option<String>,
    /// Maximum number of attempts of a job [default: the handler's value, else 5]
    #[arg(long, value_name = "N")]
    max_attempts: Option<String>,
    /// Timeout of an attempt, at most that of the handler [default: the handler's value, else 30s]
    #[arg(long, value_name = "DURATION")]
    timeout: Option<String>,
    /// Jobs with the same ordering key in a queue run one at a time, in order
    #[arg(long, value_name = "KEY", conflicts_with = "limit_key")]
    ordering_key: Option<String>,
    /// Jobs with the same limit key share the limits in [fleet.key] of their kind
    #[arg(long, value_name = "KEY")]
    limit_key: Option<String>,
    /// Metadata of its jobs; may be given several times
    #[arg(long, value_name = "KEY=VALUE", value_parser = args::parse_meta)]
    meta: Vec<(String, String)>,
    /// If a schedule has this name, drop those of its options that this command leaves out
    #[arg(long)]
    replace: bool,
    /// Flags of `enqueue` that are refused with the reason
    #[arg(long = "id", hide = true)]
    #[arg(aliases = ["id-until", "on-conflict", "at-latest", "delay", "at", "expires-in", "batch", "then"])]
    refused: Vec<String>,
}

/// Arguments of `cron next`.
#[derive(Debug, Args)]
pub struct CronNextArgs {
    /// Name of a schedule, or an expression in quotes
    #[arg(value_name = "NAME|EXPRESSION")]
    what: String,
    /// Time zone of an expression [default: UTC]
    #[arg(long, value_name = "ZONE")]
    tz: Option<String>,
    /// Time to start from, in RFC 3339 [default: now]
    #[arg(long, value_name = "TIME")]
    from: Option<String>,
    /// How many times to print
    #[arg(long, short = 'n', value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=1000))]
    count: u64,
}

/// Runs `cron`.
pub async fn run(
    context: &mut CommandContext,
    command: &CronCommand,
) -> Result<ExitCode, ActionError> {
    match command {
        CronCommand::List => list_schedules(context).await?,
        CronCommand::Show { name } => show_schedule(context, name).await?,
        CronCommand::Check { file } => return check::run(context, file.clone()),
        CronCommand::Add(args) => add_schedule(context, args).await?,
        CronCommand::Next(args) => print_next_times(context, args).await?,
        CronCommand::Remove { name } => {
            let source = context.machine.job_source();
            let retention = hourhand_config::resolve_retention(&context.layers)?.for_cancels();
            schedules::remove(
                &*context.open_store()?,
                name,
                &source,
                retention,
                schedules::ALLOW_ANY_CHANGE,
            )
            .await?;
            print_result(context, name, "removed");
        }
        CronCommand::Pause { name } => {
            schedules::set_paused(
                &*context.open_store()?,
                name,
                true,
                schedules::ALLOW_ANY_CHANGE,
            )
            .await?;
            print_result(context, name, "paused");
        }
        CronCommand::Resume { name, cancelled } => {
            if *cancelled {
                schedules::restore_cancelled_slots(&*context.open_store()?, name).await?;
            }
            schedules::set_paused(
                &*context.open_store()?,
                name,
                false,
                schedules::ALLOW_ANY_CHANGE,
            )
            .await?;
            print_result(context, name, "resumed");
        }
        CronCommand::Trigger { name, force } => {
            let source = context.machine.job_source();
            let enqueued = schedules::trigger(
                &*context.open_store()?,
                name,
                *force,
                &source,
                schedules::ALLOW_ANY_CHANGE,
            )
            .await?;
            context
                .out
                .json_or_text(&EnqueuedOut::from(&enqueued), enqueued.id.as_str());
        }
    }
    Ok(ExitCode::Done)
}

fn print_result(context: &mut CommandContext, name: &Name, result: &'static str) {
    let answer = ScheduleChangeOut {
        name: name.as_str(),
        result,
        warnings: Vec::new(),
    };
    context
        .out
        .json_or_text(&answer, &format!("{name} {result}"));
}

async fn list_schedules(context: &mut CommandContext) -> Result<(), ActionError> {
    let store = context.open_store()?;
    let ValidAndBrokenSchedules {
        schedules,
        broken,
        now_ms,
    } = ValidAndBrokenSchedules::read_all(&*store).await?;
    warn_of_backlogs(&*store, &schedules).await;
    let schedules = refresh_next_times(&*store, schedules, now_ms).await?;
    let items = schedules
        .iter()
        .map(|(name, record)| ScheduleOut::new(name, record, now_ms));

    if context.out.is_json() {
        context.out.json_line(&SchedulePageOut {
            items: items.collect(),
            cursor: None,
            broken,
        });
        return Ok(());
    }

    let mut table = TextTable::new(&[
        "name", "kind", "cron", "zone", "in words", "next", "last", "from",
    ]);
    for item in items {
        table.add_row(item.table_cells());
    }
    table.print(&mut context.out, "no schedules");

    for broken in broken {
        context
            .out
            .line(&format!("error: {}", escape_line(&broken.to_string())));
    }
    Ok(())
}

async fn show_schedule(context: &mut CommandContext, name: &Name) -> Result<(), ActionError> {
    let store = context.open_store()?;
    let listing = ValidAndBrokenSchedules::read_named(&*store, name).await?;
    let mut details = ScheduleDetailsOut::new(name, listing.record(name)?, listing.now_ms);
    details.broken = listing.broken;

    let lines: Vec<_> = details
        .labelled_lines()
        .iter()
        .map(|(label, text)| format!("{label:8} {}", escape_line(text)))
        .collect();
    context.out.json_or_text(&details, &lines.join("\n"));
    warn_of_backlogs(&*store, &listing.schedules).await;
    Ok(())
}

/// Warns of the schedules that go on adding jobs to a queue that was just paused.
pub(super) async fn warn_of_backlogs_in_queue(store: &dyn Store, queue: &Name) {
    let Ok(SchedulesSnapshot { mut schedules, .. }) = schedules::read_all(store).await else {
        return;
    };
    schedules.retain(|(_, record)| record.schedule.queue == *queue);
    warn_of_backlogs(store, &schedules).await;
}

async fn warn_of_backlogs(store: &dyn Store, schedules: &[(Name, ScheduleRecord)]) {
    let piling = find_piling_up(store, schedules).await.unwrap_or_default();
    for (name, reason) in piling.iter().take(BACKLOG_WARNINGS_MAX) {
        print_note(&format!(
            "warning: {reason}, but schedule {name} adds a job for every time, and all run later. To stop that, give it a \
             deadline, or run: hourhand cron pause {name}"
        ));
    }
    if piling.len() > BACKLOG_WARNINGS_MAX {
        print_note(&format!(
            "warning: the jobs of {} more schedules pile up too",
            piling.len() - BACKLOG_WARNINGS_MAX
        ));
    }
}

/// The schedule as the flags describe it, still without its payload.
fn schedule_from_flags(args: &CronAddArgs) -> UnparsedSchedule {
    let mut unparsed = UnparsedSchedule::from_parts([
        ("cron", Some(args.cron.clone())),
        ("kind", args.kind.as_ref().map(Name::to_string)),
        ("queue", args.queue.as_ref().map(Name::to_string)),
        ("tz", args.tz.clone()),
        ("missed", args.missed.clone()),
        ("overlap", args.overlap.clone()),
        ("jitter", args.jitter.clone()),
        ("until", args.until.clone()),
        ("deadline", args.deadline.clone()),
        ("priority", args.priority.clone()),
        ("max_attempts", args.max_attempts.clone()),
        ("timeout", args.timeout.clone()),
        ("ordering_key", args.ordering_key.clone()),
        ("limit_key", args.limit_key.clone()),
    ]);
    unparsed.meta.clone_from(&args.meta);
    unparsed
}

/// Parses a schedule. An error names the argument or flag that is wrong.
fn parse_schedule(unparsed: &UnparsedSchedule, name: &Name) -> Result<Schedule, ActionError> {
    unparsed.parse(name).map_err(|error| match error.key {
        "cron" => ActionError::usage(format!("EXPRESSION: {}", error.message)),
        "payload" => ActionError::usage(format!("PAYLOAD: {}", error.message)),
        key => flag_error(&format!("--{}", key.replace('_', "-")), error.message),
    })
}

async fn add_schedule(context: &mut CommandContext, args: &CronAddArgs) -> Result<(), ActionError> {
    if !args.refused.is_empty() {
        return Err(ActionError::usage(UnparsedSchedule::REJECTED_KEYS_REASON));
    }

    let mut unparsed = schedule_from_flags(args);
    let times = schedule_times(&parse_schedule(&unparsed, &args.name)?)?;
    let now_ms = clock::wall_ms();

    // The payload comes last, so that wrong flags are reported before stdin is read.
    let payload = payload::read(args.payload.as_deref(), None)?;
    let text = String::from_utf8(payload.to_vec()).map_err(|_| {
        ActionError::usage("PAYLOAD: expected UTF-8 text: a schedule has no other payload")
    })?;
    if args.payload.is_some() {
        unparsed.parts.insert("payload", text);
    }
    let mut schedule = parse_schedule(&unparsed, &args.name)?;

    let store = context.open_or_create_store()?;
    schedule.use_stored_names(&aliases::read(&*store).await?);
    let source = context.machine.job_source();
    let guard = |existing: &ScheduleRecord| {
        if args.replace {
            return Ok(());
        }
        check_nothing_is_dropped(&args.name, existing, &unparsed, &schedule)
    };
    let added = schedules::add(&*store, &args.name, &schedule, &source, &guard).await?;

    let mut warnings = schedule.warnings(now_ms);
    warnings.extend(added.takeover_warning);
    for warning in &warnings {
        print_note(&format!("warning: {warning}"));
    }
    note_normalized_expression(&args.cron, &times);

    let name = args.name.as_str();
    let result = added.result.as_str();
    let answer = ScheduleChangeOut {
        name,
        result,
        warnings,
    };
    context
        .out
        .json_or_text(&answer, &format!("{name} {result}"));

    if added.is_paused {
        note_paused(&args.name);
    } else if !context.out.is_json() {
        for slot in upcoming_slots(
            &times,
            now_ms,
            PREVIEW_TIMES,
            schedule.until_ms,
            &added.spent,
        ) {
            context.out.line(&format!("  {}", slot.local));
        }
    }
    super::enqueue::warn_unserved(&*store, [(&schedule.kind, Some(&schedule.queue))]).await;
    Ok(())
}

/// Refuses to replace a schedule whose options the command leaves out.
fn check_nothing_is_dropped(
    name: &Name,
    existing: &ScheduleRecord,
    unparsed: &UnparsedSchedule,
    schedule: &Schedule,
) -> Result<(), ActionError> {
    // A file's schedule is refused anyway, and that of a bound token only loses its name.
    let will_be_replaced = matches!(existing.origin, ScheduleOrigin::Added { .. })
        && !existing.is_removed()
        && !existing.schedule.yields_to(schedule);
    let dropped = unparsed.dropped_keys(&existing.schedule, schedule);
    if !will_be_replaced || dropped.is_empty() {
        return Ok(());
    }

    Err(ActionError::conflict(format!(
        "schedule {name} would lose its {}: repeat the options that `hourhand cron show {name}` prints, or add --replace",
        dropped.join(", ")
    )))
}

fn schedule_times(schedule: &Schedule) -> Result<ScheduleTimes, ActionError> {
    schedule.times().map_err(ActionError::failed)
}

fn note_normalized_expression(written: &str, times: &ScheduleTimes) {
    if written.trim() != times.expression() {
        print_note(&format!(
            "read as {:?} in {}",
            times.expression(),
            times.zone()
        ));
    }
}

fn note_paused(name: &Name) {
    print_note(&format!(
        "{name} is paused and does not fire: hourhand cron resume {name}"
    ));
}

/// The JSON answer of `cron next`.
#[derive(Serialize)]
struct CronNextOut<'a> {
    cron: &'a str,
    tz: &'a str,
    words: String,
    items: Vec<ScheduleFireTimeOut>,
    warnings: &'a [String],
}

/// When a stored schedule, or a bare expression, fires.
struct CronNextTimesSource {
    cron: String,
    times: ScheduleTimes,
    until_ms: Option<u64>,
    spent: SpentSchedulePeriods,
}

impl CronNextTimesSource {
    async fn from_store(
        context: &CommandContext,
        name: &Name,
        args: &CronNextArgs,
    ) -> Result<Self, ActionError> {
        if args.tz.is_some() {
            let message = format!("expected an expression beside it, got the name {name}");
            return Err(flag_error("--tz", message));
        }

        let (record, _) = schedules::find(&*context.open_store()?, name).await?;
        if record.paused {
            note_paused(name);
        }

        // All past times are spent, and `--from` may ask for them.
        let spent = if args.from.is_none() {
            record.spent
        } else {
            SpentSchedulePeriods::default()
        };
        Ok(Self {
            cron: record.schedule.cron.clone(),
            times: schedule_times(&record.schedule)?,
            until_ms: record.schedule.until_ms,
            spent,
        })
    }

    fn from_expression(expression: &str, zone: Option<&str>) -> Result<Self, ActionError> {
        let times = ScheduleTimes::parse(expression, zone).map_err(|error| match error.key {
            "tz" => flag_error("--tz", error.message),
            _ => ActionError::usage(error.message),
        })?;
        note_normalized_expression(expression, &times);

        Ok(Self {
            cron: expression.to_owned(),
            times,
            until_ms: None,
            spent: SpentSchedulePeriods::default(),
        })
    }
}

async fn print_next_times(
    context: &mut CommandContext,
    args: &CronNextArgs,
) -> Result<(), ActionError> {
    let from_ms = match &args.from {
        Some(text) => hourhand_util::units::parse_timestamp_ms(text)
            .map_err(|error| flag_error("--from", error))?,
        None => clock::wall_ms(),
    };
    let CronNextTimesSource {
        cron,
        times,
        until_ms,
        spent,
    } = match Name::new(&args.what) {
        Ok(name) => CronNextTimesSource::from_store(context, &name, args).await?,
        Err(_) => CronNextTimesSource::from_expression(&args.what, args.tz.as_deref())?,
    };

    let items = upcoming_slots(&times, from_ms, args.count as usize, until_ms, &spent);
    let warnings = &times.warnings(from_ms, until_ms);
    if context.out.is_json() {
        context.out.json_line(&CronNextOut {
            cron: &cron,
            tz: times.zone(),
            words: times.describe(),
            items,
            warnings,
        });
    } else if items.is_empty() {
        print_note("it fires no more");
    } else {
        for slot in &items {
            context.out.line(&format!("{}  {}", slot.at, slot.local));
        }
    }

    for warning in warnings {
        print_note(&format!("warning: {warning}"));
    }
    Ok(())
}
