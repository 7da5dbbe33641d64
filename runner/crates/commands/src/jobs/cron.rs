//! `cron`: lists, adds, changes and removes schedules, and prints when they fire.

use clap::{Args, Subcommand};
use hourhand_admin::json::job_out::EnqueuedOut;
use hourhand_admin::json::schedule_out::{
    ScheduleDetails, ScheduleOut, SchedulesOut, SlotOut, slots,
};
use hourhand_admin::operate::exit::{ActionError, ExitCode, flag};
use hourhand_admin::operate::schedules::listed::Listed;
use hourhand_admin::operate::schedules::{self, ScheduleAnswer};
use hourhand_core::clock;
use hourhand_core::names::Name;
use hourhand_fleet::schedules::slot_jobs::{follow_next, piling_up};
use hourhand_handlers::schedule::{Record, Schedule, Spent, Times, Wanted};
use hourhand_store::Store;
use serde::Serialize;

use crate::context::Context;
use crate::input::{args, payload};
use crate::print::output::{note, plain};
use crate::print::table::Table;

mod check;

/// Maximum number of warnings about schedules whose jobs pile up.
const PILES_SHOWN: usize = 10;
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
    /// Add a schedule, or replace the one with this name
    Add(Box<AddArgs>),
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
    Next(NextArgs),
}

/// Arguments of `cron add`.
#[derive(Debug, Args)]
#[command(
    after_help = "Put the expression in quotes: `0 2 * * *` (minute, hour, day, month, weekday), the same with seconds first, \
                        `@daily`, `@every 30s`, or a single time such as `2026-12-31 18:00`. The forms of Kubernetes, Spring, \
                        Quartz and AWS work too."
)]
pub struct AddArgs {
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
    #[arg(long, value_name = "KEY=VALUE", value_parser = args::meta)]
    meta: Vec<(String, String)>,
    /// Flags of `enqueue` that are refused with the reason
    #[arg(long = "id", hide = true)]
    #[arg(aliases = ["id-until", "on-conflict", "at-latest", "delay", "at", "expires-in", "batch", "then"])]
    refused: Vec<String>,
}

/// Arguments of `cron next`.
#[derive(Debug, Args)]
pub struct NextArgs {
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
pub async fn run(context: &mut Context, command: &CronCommand) -> Result<ExitCode, ActionError> {
    match command {
        CronCommand::List => list(context).await?,
        CronCommand::Show { name } => show(context, name).await?,
        CronCommand::Check { file } => return check::run(context, file.clone()),
        CronCommand::Add(args) => add(context, args).await?,
        CronCommand::Next(args) => next(context, args).await?,
        CronCommand::Remove { name } => {
            let source = context.machine.source();
            let retention = hourhand_config::retention(&context.layers)?.finished;
            schedules::remove(&*context.store()?, name, &source, retention, schedules::ANY).await?;
            say(context, name, "removed");
        }
        CronCommand::Pause { name } => {
            schedules::pause(&*context.store()?, name, true, schedules::ANY).await?;
            say(context, name, "paused");
        }
        CronCommand::Resume { name, cancelled } => {
            if *cancelled {
                schedules::restore(&*context.store()?, name).await?;
            }
            schedules::pause(&*context.store()?, name, false, schedules::ANY).await?;
            say(context, name, "resumed");
        }
        CronCommand::Trigger { name, force } => {
            let source = context.machine.source();
            let enqueued =
                schedules::trigger(&*context.store()?, name, *force, &source, schedules::ANY)
                    .await?;
            context
                .out
                .answer(&EnqueuedOut::from(&enqueued), enqueued.id.as_str());
        }
    }
    Ok(ExitCode::Done)
}

fn say(context: &mut Context, name: &Name, result: &'static str) {
    let answer = ScheduleAnswer {
        name: name.as_str(),
        result,
        warnings: Vec::new(),
    };
    context.out.answer(&answer, &format!("{name} {result}"));
}

async fn list(context: &mut Context) -> Result<(), ActionError> {
    let store = context.store()?;
    let Listed {
        schedules,
        broken,
        now_ms,
    } = Listed::all(&*store).await?;
    warn_of_piles(&*store, &schedules).await;
    let schedules = follow_next(&*store, schedules, now_ms).await?;
    let items = schedules
        .iter()
        .map(|(name, record)| ScheduleOut::new(name, record, now_ms));

    if context.out.json() {
        context.out.value(&SchedulesOut {
            items: items.collect(),
            cursor: None,
            broken,
        });
        return Ok(());
    }

    let mut table = Table::new(&[
        "name", "kind", "cron", "zone", "in words", "next", "last", "from",
    ]);
    for item in items {
        table.row(item.cells());
    }
    table.print(&mut context.out, "no schedules");

    for broken in broken {
        context
            .out
            .line(&format!("error: {}", plain(&broken.to_string())));
    }
    Ok(())
}

async fn show(context: &mut Context, name: &Name) -> Result<(), ActionError> {
    let store = context.store()?;
    let listed = Listed::named(&*store, name).await?;
    let mut details = ScheduleDetails::new(name, listed.record(name)?, listed.now_ms);
    details.broken = listed.broken;

    let lines: Vec<_> = details
        .lines()
        .iter()
        .map(|(label, text)| format!("{label:8} {}", plain(text)))
        .collect();
    context.out.answer(&details, &lines.join("\n"));
    warn_of_piles(&*store, &listed.schedules).await;
    Ok(())
}

/// Warns of the schedules that go on adding jobs to a queue that was just paused.
pub(super) async fn warn_of_piles_in(store: &dyn Store, queue: &Name) {
    let Ok((mut schedules, ..)) = schedules::all(store).await else {
        return;
    };
    schedules.retain(|(_, record)| record.schedule.queue == *queue);
    warn_of_piles(store, &schedules).await;
}

async fn warn_of_piles(store: &dyn Store, schedules: &[(Name, Record)]) {
    let piling = piling_up(store, schedules).await.unwrap_or_default();
    for (name, reason) in piling.iter().take(PILES_SHOWN) {
        note(&format!(
            "warning: {reason}, but schedule {name} adds a job for every time, and all run later. To stop that, give it a \
             deadline, or run: hourhand cron pause {name}"
        ));
    }
    if piling.len() > PILES_SHOWN {
        note(&format!(
            "warning: the jobs of {} more schedules pile up too",
            piling.len() - PILES_SHOWN
        ));
    }
}

/// The schedule as the flags describe it, still without its payload.
fn schedule_from_flags(args: &AddArgs) -> Wanted {
    let mut wanted = Wanted::of([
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
    wanted.meta.clone_from(&args.meta);
    wanted
}

/// Parses a schedule. An error names the argument or flag that is wrong.
fn parse_schedule(unparsed: &Wanted, name: &Name) -> Result<Schedule, ActionError> {
    unparsed.read(name).map_err(|error| match error.key {
        "cron" => ActionError::usage(format!("EXPRESSION: {}", error.message)),
        "payload" => ActionError::usage(format!("PAYLOAD: {}", error.message)),
        key => flag(&format!("--{}", key.replace('_', "-")), &error.message),
    })
}

async fn add(context: &mut Context, args: &AddArgs) -> Result<(), ActionError> {
    if !args.refused.is_empty() {
        return Err(ActionError::usage(Wanted::WHY_REFUSED));
    }

    let mut unparsed = schedule_from_flags(args);
    let times = times_of(&parse_schedule(&unparsed, &args.name)?)?;
    let now_ms = clock::wall_ms();

    // The payload comes last, so that wrong flags are reported before stdin is read.
    let payload = payload::read(args.payload.as_deref(), None)?;
    let text = String::from_utf8(payload.to_vec()).map_err(|_| {
        ActionError::usage("PAYLOAD: expected UTF-8 text: a schedule has no other payload")
    })?;
    unparsed.parts.insert("payload", text);
    let schedule = parse_schedule(&unparsed, &args.name)?;

    let store = context.store_or_new()?;
    let source = context.machine.source();
    let added = schedules::add(&*store, &args.name, &schedule, &source, schedules::ANY).await?;

    let mut warnings = schedule.warnings(now_ms);
    warnings.extend(added.yielded);
    for warning in &warnings {
        note(&format!("warning: {warning}"));
    }
    note_translation(&args.cron, &times);

    let name = args.name.as_str();
    let result = added.result;
    let answer = ScheduleAnswer {
        name,
        result,
        warnings,
    };
    context.out.answer(&answer, &format!("{name} {result}"));

    if added.is_paused {
        note_paused(&args.name);
    } else if !context.out.json() {
        for slot in slots(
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

fn times_of(schedule: &Schedule) -> Result<Times, ActionError> {
    schedule.times().map_err(ActionError::failed)
}

fn note_translation(written: &str, times: &Times) {
    if written.trim() != times.expression() {
        note(&format!(
            "read as {:?} in {}",
            times.expression(),
            times.zone()
        ));
    }
}

fn note_paused(name: &Name) {
    note(&format!(
        "{name} is paused and does not fire: hourhand cron resume {name}"
    ));
}

/// The JSON answer of `cron next`.
#[derive(Serialize)]
struct CronNextOut<'a> {
    cron: &'a str,
    tz: &'a str,
    words: String,
    items: Vec<SlotOut>,
    warnings: &'a [String],
}

/// When a stored schedule, or a bare expression, fires.
struct ScheduleTiming {
    cron: String,
    times: Times,
    until_ms: Option<u64>,
    spent: Spent,
}

impl ScheduleTiming {
    async fn from_store(
        context: &Context,
        name: &Name,
        args: &NextArgs,
    ) -> Result<Self, ActionError> {
        if args.tz.is_some() {
            let message = format!("expected an expression beside it, got the name {name}");
            return Err(flag("--tz", &message));
        }

        let (record, _) = schedules::find(&*context.store()?, name).await?;
        if record.paused {
            note_paused(name);
        }

        // All past times are spent, and `--from` may ask for them.
        let spent = if args.from.is_none() {
            record.spent
        } else {
            Spent::default()
        };
        Ok(Self {
            cron: record.schedule.cron.clone(),
            times: times_of(&record.schedule)?,
            until_ms: record.schedule.until_ms,
            spent,
        })
    }

    fn from_expression(expression: &str, zone: Option<&str>) -> Result<Self, ActionError> {
        let times = Times::parse(expression, zone).map_err(|(key, error)| match key {
            "tz" => flag("--tz", &error),
            _ => ActionError::usage(error),
        })?;
        note_translation(expression, &times);

        Ok(Self {
            cron: expression.to_owned(),
            times,
            until_ms: None,
            spent: Spent::default(),
        })
    }
}

async fn next(context: &mut Context, args: &NextArgs) -> Result<(), ActionError> {
    let from_ms = match &args.from {
        Some(text) => {
            hourhand_util::units::instant_ms(text).map_err(|error| flag("--from", &error))?
        }
        None => clock::wall_ms(),
    };
    let ScheduleTiming {
        cron,
        times,
        until_ms,
        spent,
    } = match Name::new(&args.what) {
        Ok(name) => ScheduleTiming::from_store(context, &name, args).await?,
        Err(_) => ScheduleTiming::from_expression(&args.what, args.tz.as_deref())?,
    };

    let items = slots(&times, from_ms, args.count as usize, until_ms, &spent);
    let warnings = &times.surprises(from_ms, until_ms);
    if context.out.json() {
        context.out.value(&CronNextOut {
            cron: &cron,
            tz: times.zone(),
            words: times.in_words(),
            items,
            warnings,
        });
    } else if items.is_empty() {
        note("it fires no more");
    } else {
        for slot in &items {
            context.out.line(&format!("{}  {}", slot.at, slot.local));
        }
    }

    for warning in warnings {
        note(&format!("warning: {warning}"));
    }
    Ok(())
}
