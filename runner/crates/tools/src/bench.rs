//! `bench`: measures store and runner on this machine.
//!
//! Each part has its own file and returns named figures for each round. The report shows their
//! medians. Everything runs in a temporary [`Site`], which is deleted at the end, also after an
//! error or an interrupt.

use std::cell::Cell;
use std::path::{Path, PathBuf};

use hourhand_admin::operate::exit::{ActionError, ExitCode};
use hourhand_commands::context::Context;
use hourhand_commands::print::output::note;
use hourhand_commands::stop::Stop;
use hourhand_store::maintain::examination::Facts;
use indicatif::{ProgressBar, ProgressStyle};

use self::figures::Figures;
pub(super) use self::figures::{Measurement, serialize_rounded, shown, whole, words};
use self::load::Load;
use self::parts::{backlog, cost, duplicates, lateness, memory, recovery, reload, throughput};
use self::plan::Plan;
pub(super) use self::plan::Sizes;
pub(super) use self::report::DEBUG_BUILD;
use self::site::Site;
use super::bench::args::{BenchArgs, Part};

pub mod args;
mod budget;
mod child;
mod dice;
mod figures;
mod load;
mod machine;
mod modules;
mod parts;
mod plan;
mod report;
mod site;
mod tally;

/// The state of one run of the benchmark.
struct Bench {
    plan: Plan,
    site: Site,
    bar: ProgressBar,
    /// The `--config` file of this command, passed on to runners in child processes.
    config: Option<PathBuf>,
    /// The last measured throughput, in jobs/s.
    rate: Cell<Option<f64>>,
}

/// Runs `bench`.
pub fn run(
    context: &mut Context,
    args: &BenchArgs,
    config: Option<&str>,
) -> Result<ExitCode, ActionError> {
    let make_plan = async |context: &Context| Plan::new(context, args).await;
    let results = measure(context, config, make_plan)?;

    // Prints the finished parts even if a later one failed or was interrupted.
    if !results.measured.is_empty() {
        let settings = report::Settings::new(&results.plan, results.concurrency);
        report::print(
            &mut context.out,
            &settings,
            &results.facts,
            &results.measured,
            args.budget,
        );
    }

    results.ended?;
    Ok(code(&results.measured))
}

/// Measures the cost of a job of these sizes, at a rate of `per_second` jobs/s.
pub(crate) fn cost(
    context: &Context,
    sizes: Sizes,
    per_second: f64,
    config: Option<&str>,
) -> Result<Measurement, ActionError> {
    let results = measure(context, config, async |_| Plan::of_cost(sizes, per_second))?;
    results.ended?;

    results
        .measured
        .into_iter()
        .next()
        .ok_or_else(|| ActionError::failed("nothing was measured"))
}

/// The result of a run of the benchmark.
struct Done {
    plan: Plan,
    facts: Facts,
    concurrency: u32,
    /// The parts that finished before the run ended.
    measured: Vec<Measurement>,
    ended: Result<(), ActionError>,
}

/// Measures all parts of a plan in a temporary workspace, and deletes the workspace afterwards.
fn measure(
    context: &Context,
    config: Option<&str>,
    make_plan: impl AsyncFnOnce(&Context) -> Result<Plan, ActionError>,
) -> Result<Done, ActionError> {
    // One thread, like a typical program that enqueues. If another thread sent the calls, each call
    // would wait for it to wake up.
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| ActionError::failed(format!("cannot start: {error}")))?;

    let results = runtime.block_on(async {
        let mut stop = Stop::new()?;
        let plan = make_plan(context).await?;
        let workspace = tokio::select! {
            workspace = Site::new(context, &plan) => workspace?,
            () = stop.requested() => return Err(interrupted()),
        };

        let bench = Bench {
            bar: progress(&plan),
            plan,
            site: workspace,
            config: config.map(PathBuf::from),
            rate: Cell::new(None),
        };

        let mut measurements = Vec::new();
        let outcome = tokio::select! {
            outcome = bench.all(&mut measurements) => outcome,
            () = stop.requested() => Err(interrupted()),
        };
        bench.bar.finish_and_clear();

        let Bench {
            plan,
            site: workspace,
            ..
        } = bench;
        let facts = workspace.facts.clone();
        let concurrency = workspace.concurrency();
        let outcome = match (outcome, workspace.clear().await) {
            (Err(mut error), Err(cleanup_error)) => {
                error.message = format!("{}\n{}", error.message, cleanup_error.message);
                Err(error)
            }
            (outcome, cleanup) => outcome.and(cleanup),
        };

        Ok(Done {
            plan,
            facts,
            concurrency,
            measured: measurements,
            ended: outcome,
        })
    });

    runtime.shutdown_background();
    results
}

/// The exit code: failure if a job ran twice or was lost. Without a crash, either is a bug in Hourhand.
fn code(measurements: &[Measurement]) -> ExitCode {
    const MUST_BE_ZERO: [&str; 3] = ["duplicate_jobs", "duplicate_nonces", "missing_jobs"];

    let has_duplicate_or_lost_jobs = measurements
        .iter()
        .filter(|measurement| measurement.part == Part::Duplicates)
        .flat_map(|measurement| MUST_BE_ZERO.iter().filter_map(|name| measurement.max(name)))
        .any(|count| count > 0.0);
    if has_duplicate_or_lost_jobs {
        note("error: jobs ran twice, or got lost");
        return ExitCode::Failed;
    }

    ExitCode::Done
}

fn interrupted() -> ActionError {
    ActionError::failed("interrupted")
}

/// A progress bar, which is visible on a terminal only.
fn progress(plan: &Plan) -> ProgressBar {
    let bar = ProgressBar::new(plan.parts.len() as u64 * u64::from(plan.rounds));
    match ProgressStyle::with_template("{bar:20} {pos}/{len} {wide_msg}") {
        Ok(style) => bar.with_style(style.progress_chars("=> ")),
        Err(_) => bar,
    }
}

impl Bench {
    async fn all(&self, measurements: &mut Vec<Measurement>) -> Result<(), ActionError> {
        for (index, part) in self.plan.parts.iter().copied().enumerate() {
            self.bar
                .set_position(index as u64 * u64::from(self.plan.rounds));

            let rounds = match part {
                Part::Throughput => throughput::run(self).await,
                Part::Lateness => lateness::run(self).await,
                Part::Backlog => backlog::run(self).await,
                Part::Memory => memory::run(self).await,
                Part::Recovery => recovery::run(self).await,
                Part::Duplicates => duplicates::run(self).await,
                Part::Reload => reload::run(self).await,
                Part::Cost | Part::All => cost::run(self).await,
            };
            let rounds: Vec<Figures> = rounds.map_err(|mut error| {
                error.message = format!("{}: {}", part.name(), error.message);
                error
            })?;

            measurements.push(Measurement::new(part, &rounds));
        }
        Ok(())
    }

    /// Shows the current step beside the progress bar.
    fn say(&self, part: &'static str, round: u32, step: &str) {
        self.bar.set_message(format!(
            "{part}, round {} of {}: {step}",
            round + 1,
            self.plan.rounds
        ));
    }

    /// Advances the progress bar by one round.
    fn round_over(&self) {
        self.bar.inc(1);
    }

    /// A load generator for the measured handler.
    fn load(&self) -> Load<'_> {
        Load {
            plan: &self.plan,
            kind: &self.plan.handler.kind,
            named: false,
        }
    }

    /// The `--config` file, if any.
    fn config(&self) -> Option<&Path> {
        self.config.as_deref()
    }
}
