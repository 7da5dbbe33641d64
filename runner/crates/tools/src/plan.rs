//! `plan`: measures the cost of a job on this machine, and estimates the store and runner capacity that a load needs.

use clap::Args;
use hourhand_admin::operate::exit::{ActionError, ExitCode, flag_error};
use hourhand_commands::context::CommandContext;
use hourhand_commands::print::table::TextTable;
use hourhand_config::RunnerSettings;
use hourhand_store::Retention;
use hourhand_util::units;
use serde::Serialize;

use self::capacity::{
    CapacityPlanSettings, CapacityRequirement, MeasuredJobCosts, PlannedWorkload, estimate_capacity,
};
use super::bench::{self, BenchmarkPartSummary, JobDataSizes};

mod capacity;

/// Flags of `plan`.
#[derive(Debug, Args)]
#[command(
    after_help = "The command measures for about 20 seconds what a job costs here, in a namespace that is deleted afterwards. So run it on \
                  machines like those that will do the work, and not on a server in production."
)]
pub struct CapacityPlanArgs {
    /// Jobs a day
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=100_000_000_000))]
    jobs_per_day: u64,
    /// Bytes of a job's payload, 32 to 1048576
    #[arg(long, value_name = "BYTES", default_value_t = 150, value_parser = clap::value_parser!(u32).range(32..=1_048_576))]
    payload: u32,
    /// Bytes that an attempt logs, up to 1048576
    #[arg(long, value_name = "BYTES", default_value_t = 0, value_parser = clap::value_parser!(u32).range(..=1_048_576))]
    log_bytes: u32,
    /// Bytes of an attempt's recording, up to 1048576, if the manifests say `record = "all"`
    #[arg(long, value_name = "BYTES", default_value_t = 0, value_parser = clap::value_parser!(u32).range(..=1_048_576))]
    journal_bytes: u32,
    /// Number of kinds that share the jobs evenly. Each has its own retention limits. Count a kind once for each queue
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    kinds: u32,
    /// Jobs a day that become dead letters, each after 5 attempts
    #[arg(long, value_name = "N", default_value_t = 0)]
    dead_per_day: u64,
    /// How long finished jobs are kept, as in `completed_age` [default: that setting]
    #[arg(long, value_name = "DURATION", value_parser = units::parse_duration_ms)]
    retention: Option<u64>,
    /// How long a job waits until it is due, on average
    #[arg(long, value_name = "DURATION", default_value = "0", value_parser = units::parse_duration_ms)]
    delay: u64,
    /// How long a job runs, on average
    #[arg(long, value_name = "DURATION", default_value = "100ms", value_parser = units::parse_duration_ms)]
    run_time: u64,
    /// CPU time of a job, on average; `hourhand job show` prints it
    #[arg(long, value_name = "DURATION", default_value = "0", value_parser = units::parse_duration_ms)]
    run_cpu: u64,
    /// Load in the busiest minutes, as a multiple of the average
    #[arg(long, value_name = "FACTOR", default_value_t = 3.0, value_parser = parse_peak_factor)]
    peak: f64,
}

fn parse_peak_factor(text: &str) -> Result<f64, String> {
    match text.parse() {
        Ok(factor) if (1.0..=1_000.0).contains(&factor) => Ok(factor),
        _ => Err(format!("expected a number from 1 to 1000, got {text:?}")),
    }
}

/// The output of `plan --json`.
#[derive(Debug, Serialize)]
struct CapacityPlanOut<'a> {
    load: &'a PlannedWorkload,
    costs: &'a MeasuredJobCosts,
    needs: &'a [CapacityRequirement],
}

/// Measures the cost of a job, and prints what the load needs.
pub fn run(
    context: &mut CommandContext,
    args: &CapacityPlanArgs,
    config: Option<&str>,
) -> Result<ExitCode, ActionError> {
    let settings = RunnerSettings::resolve(&context.layers, &context.machine)?;
    validate_args(args, &settings)?;

    let load = PlannedWorkload {
        jobs_per_day: args.jobs_per_day,
        dead_per_day: args.dead_per_day,
        kinds: args.kinds,
        payload_bytes: args.payload,
        log_bytes: args.log_bytes,
        journal_bytes: args.journal_bytes,
        peak: args.peak,
        delay_ms: args.delay,
        retention_ms: args.retention,
        // The run time is at least the CPU time.
        run_ms: args.run_time.max(args.run_cpu),
        run_cpu_ms: args.run_cpu,
    };

    let sizes = JobDataSizes {
        payload: args.payload,
        log: args.log_bytes,
        journal: args.journal_bytes,
    };
    let measurement = bench::measure_job_cost(context, sizes, load.peak_per_second(), config)?;
    let costs = job_costs(&measurement);

    let plan_settings = CapacityPlanSettings {
        finished_retention: settings.retention.finished,
        dead_retention: settings.retention.dead,
        id_memory: settings.store.id_memory,
        concurrency: settings.concurrency,
        cores: std::thread::available_parallelism().map_or(1, usize::from),
        is_embedded: settings.store.url.file().is_some(),
    };
    let needs = estimate_capacity(&load, &costs, &plan_settings);

    if context.out.is_json() {
        context.out.json_line(&CapacityPlanOut {
            load: &load,
            costs: &costs,
            needs: &needs,
        });
        return Ok(ExitCode::Done);
    }

    let mut table = TextTable::new(&["what", "needed", "because"]);
    for need in &needs {
        table.add_row([
            bench::figure_label(need.name),
            bench::format_figure(need.name, need.value),
            need.because.clone(),
        ]);
    }
    table.print(&mut context.out, "");
    if cfg!(debug_assertions) {
        context.out.line("");
        context.out.line(bench::DEBUG_BUILD_WARNING);
    }
    Ok(ExitCode::Done)
}

/// Rejects a load that is contradictory, or that would need unlimited space.
fn validate_args(args: &CapacityPlanArgs, settings: &RunnerSettings) -> Result<(), ActionError> {
    let is_forever = |kept: Retention| kept.age_ms.or(kept.count).or(kept.bytes).is_none();

    if args.retention.is_none() && is_forever(settings.retention.finished) {
        return Err(flag_error(
            "--retention",
            "the settings keep finished jobs forever, so say for how long to plan",
        ));
    }

    if args.dead_per_day > args.jobs_per_day {
        let message = format!(
            "expected at most the {} of --jobs-per-day, got {}",
            args.jobs_per_day, args.dead_per_day
        );
        return Err(flag_error("--dead-per-day", message));
    }

    if args.dead_per_day > 0 && is_forever(settings.retention.dead) {
        return Err(flag_error(
            "--dead-per-day",
            "the settings keep dead letters forever: set dead_age, dead_count or dead_bytes",
        ));
    }
    Ok(())
}

fn job_costs(measurement: &BenchmarkPartSummary) -> MeasuredJobCosts {
    let median = |name| measurement.median(name).unwrap_or_default();
    let all_running_jobs_bytes = (median("runner_crowded_bytes") - median("runner_bytes")).max(0.0);

    MeasuredJobCosts {
        waiting_job_bytes: median("waiting_job_bytes"),
        finished_job_bytes: median("finished_job_bytes"),
        remembered_id_bytes: median("remembered_id_bytes"),
        log_bytes: median("log_bytes"),
        journal_bytes: median("journal_bytes"),
        runner_cpu_ms: median("runner_cpu_ms"),
        store_cpu_ms: median("store_cpu_ms"),
        pace_per_second: median("pace_per_second"),
        runner_bytes: median("runner_bytes"),
        running_job_bytes: all_running_jobs_bytes / median("crowd_jobs").max(1.0),
    }
}
