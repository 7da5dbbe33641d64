//! `bench`: measures store and runner on this machine.
//!
//! Each part has its own file and returns named figures for each round. The report shows their
//! medians. Everything runs in a temporary [`BenchmarkWorkspace`], which is deleted at the end, also after an
//! error or an interrupt.

use std::cell::Cell;
use std::path::{Path, PathBuf};

use hourhand_admin::operate::exit::{ActionError, ExitCode};
use hourhand_commands::context::CommandContext;
use hourhand_commands::print::output::print_note;
use hourhand_commands::stop::ShutdownSignals;
use hourhand_store::maintain::examination::DiagnosticValues;
use indicatif::{ProgressBar, ProgressStyle};

use self::figures::BenchmarkRoundFigures;
pub(super) use self::figures::{
    BenchmarkPartSummary, figure_label, format_figure, format_integer, serialize_rounded,
};
use self::load::LoadGenerator;
use self::parts::{backlog, cost, duplicates, lateness, memory, recovery, reload, throughput};
use self::plan::BenchmarkPlan;
pub(super) use self::plan::JobDataSizes;
pub(super) use self::report::DEBUG_BUILD_WARNING;
use self::workspace::BenchmarkWorkspace;
use super::bench::args::{BenchArgs, BenchmarkPart};

pub mod args;
mod budget;
mod child;
mod completion;
mod figures;
mod load;
mod machine;
mod modules;
mod parts;
mod plan;
mod report;
mod workspace;

/// The state of one run of the benchmark.
struct BenchmarkRun {
    plan: BenchmarkPlan,
    workspace: BenchmarkWorkspace,
    progress_bar: ProgressBar,
    /// The `--config` file of this command, passed on to runners in child processes.
    config: Option<PathBuf>,
    /// The last measured throughput, in jobs/s.
    last_throughput: Cell<Option<f64>>,
}

/// Runs `bench`.
pub fn run(
    context: &mut CommandContext,
    args: &BenchArgs,
    config: Option<&str>,
) -> Result<ExitCode, ActionError> {
    let make_plan = async |context: &CommandContext| BenchmarkPlan::new(context, args).await;
    let results = run_benchmark(context, config, make_plan)?;

    // Prints the finished parts even if a later one failed or was interrupted.
    if !results.measurements.is_empty() {
        let settings = report::BenchmarkSettingsOut::new(&results.plan, results.concurrency);
        report::print(
            &mut context.out,
            &settings,
            &results.store_facts,
            &results.measurements,
            args.budget,
        );
    }

    results.outcome?;
    Ok(exit_code(&results.measurements))
}

/// Measures the cost of a job of these sizes, at a rate of `per_second` jobs/s.
pub(crate) fn measure_job_cost(
    context: &CommandContext,
    sizes: JobDataSizes,
    per_second: f64,
    config: Option<&str>,
) -> Result<BenchmarkPartSummary, ActionError> {
    let results = run_benchmark(context, config, async |_| {
        BenchmarkPlan::for_job_cost(sizes, per_second)
    })?;
    results.outcome?;

    results
        .measurements
        .into_iter()
        .next()
        .ok_or_else(|| ActionError::failed("nothing was measured"))
}

/// The result of a run of the benchmark.
struct BenchmarkResults {
    plan: BenchmarkPlan,
    store_facts: DiagnosticValues,
    concurrency: u32,
    /// The parts that finished before the run ended.
    measurements: Vec<BenchmarkPartSummary>,
    outcome: Result<(), ActionError>,
}

/// Measures all parts of a plan in a temporary workspace, and deletes the workspace afterwards.
fn run_benchmark(
    context: &CommandContext,
    config: Option<&str>,
    make_plan: impl AsyncFnOnce(&CommandContext) -> Result<BenchmarkPlan, ActionError>,
) -> Result<BenchmarkResults, ActionError> {
    // One thread, like a typical program that enqueues. If another thread sent the calls, each call
    // would wait for it to wake up.
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| ActionError::failed(format!("cannot start: {error}")))?;

    let results = runtime.block_on(async {
        let mut stop = ShutdownSignals::new()?;
        let plan = make_plan(context).await?;
        let workspace = tokio::select! {
            workspace = BenchmarkWorkspace::new(context, &plan) => workspace?,
            () = stop.requested() => return Err(interrupted()),
        };

        let bench = BenchmarkRun {
            progress_bar: progress_bar(&plan),
            plan,
            workspace,
            config: config.map(PathBuf::from),
            last_throughput: Cell::new(None),
        };

        let mut measurements = Vec::new();
        let outcome = tokio::select! {
            outcome = bench.measure_all_parts(&mut measurements) => outcome,
            () = stop.requested() => Err(interrupted()),
        };
        bench.progress_bar.finish_and_clear();

        let BenchmarkRun {
            plan, workspace, ..
        } = bench;
        let store_facts = workspace.store_facts.clone();
        let concurrency = workspace.concurrency();
        let outcome = match (outcome, workspace.clean_up().await) {
            (Err(mut error), Err(cleanup_error)) => {
                error.message = format!("{}\n{}", error.message, cleanup_error.message);
                Err(error)
            }
            (outcome, cleanup) => outcome.and(cleanup),
        };

        Ok(BenchmarkResults {
            plan,
            store_facts,
            concurrency,
            measurements,
            outcome,
        })
    });

    runtime.shutdown_background();
    results
}

/// The exit code: failure if a job ran twice or was lost. Without a crash, either is a bug in Hourhand.
fn exit_code(measurements: &[BenchmarkPartSummary]) -> ExitCode {
    const MUST_BE_ZERO: [&str; 3] = ["duplicate_jobs", "duplicate_nonces", "missing_jobs"];

    let has_duplicate_or_lost_jobs = measurements
        .iter()
        .filter(|measurement| measurement.part == BenchmarkPart::Duplicates)
        .flat_map(|measurement| MUST_BE_ZERO.iter().filter_map(|name| measurement.max(name)))
        .any(|count| count > 0.0);
    if has_duplicate_or_lost_jobs {
        print_note("error: jobs ran twice, or got lost");
        return ExitCode::Failed;
    }

    ExitCode::Done
}

fn interrupted() -> ActionError {
    ActionError::failed("interrupted")
}

/// A progress bar, which is visible on a terminal only.
fn progress_bar(plan: &BenchmarkPlan) -> ProgressBar {
    let bar = ProgressBar::new(plan.parts.len() as u64 * u64::from(plan.rounds));
    match ProgressStyle::with_template("{bar:20} {pos}/{len} {wide_msg}") {
        Ok(style) => bar.with_style(style.progress_chars("=> ")),
        Err(_) => bar,
    }
}

impl BenchmarkRun {
    async fn measure_all_parts(
        &self,
        measurements: &mut Vec<BenchmarkPartSummary>,
    ) -> Result<(), ActionError> {
        for (index, part) in self.plan.parts.iter().copied().enumerate() {
            self.progress_bar
                .set_position(index as u64 * u64::from(self.plan.rounds));

            let rounds = match part {
                BenchmarkPart::Throughput => throughput::measure(self).await,
                BenchmarkPart::Lateness => lateness::measure(self).await,
                BenchmarkPart::Backlog => backlog::measure(self).await,
                BenchmarkPart::Memory => memory::measure(self).await,
                BenchmarkPart::Recovery => recovery::measure(self).await,
                BenchmarkPart::Duplicates => duplicates::measure(self).await,
                BenchmarkPart::Reload => reload::measure(self).await,
                BenchmarkPart::Cost | BenchmarkPart::All => cost::measure(self).await,
            };
            let rounds: Vec<BenchmarkRoundFigures> = rounds.map_err(|mut error| {
                error.message = format!("{}: {}", part.name(), error.message);
                error
            })?;

            measurements.push(BenchmarkPartSummary::new(part, &rounds));
        }
        Ok(())
    }

    /// Shows the current step beside the progress bar.
    fn show_step(&self, part: &'static str, round: u32, step: &str) {
        self.progress_bar.set_message(format!(
            "{part}, round {} of {}: {step}",
            round + 1,
            self.plan.rounds
        ));
    }

    /// Advances the progress bar by one round.
    fn finish_round(&self) {
        self.progress_bar.inc(1);
    }

    /// A load generator for the measured handler.
    fn load_generator(&self) -> LoadGenerator<'_> {
        LoadGenerator {
            plan: &self.plan,
            kind: &self.plan.handler.kind,
            sets_job_ids: false,
        }
    }

    /// The `--config` file, if any.
    fn config_file(&self) -> Option<&Path> {
        self.config.as_deref()
    }
}
