//! `bench`: measures store and runner on this machine.
//!
//! Each part has its own file and returns named figures for each round. The report shows their medians. Everything runs in a
//! temporary [`site`](Site), which is deleted at the end, also after an error or an interrupt.

use std::cell::Cell;
use std::path::{Path, PathBuf};

use hourhand_admin::operate::exit::{ActionError, ExitCode};
use hourhand_commands::context::Context;
use hourhand_commands::print::output::note;
use hourhand_commands::stop::Stop;
use hourhand_store::maintain::examination::Facts;
use indicatif::{ProgressBar, ProgressStyle};

use self::figures::Figures;
pub(super) use self::figures::{Measurement, shown, whole, words};
use self::load::Load;
use self::parts::{backlog, cost, duplicates, lateness, memory, recovery, reload, throughput};
use self::plan::Plan;
pub(super) use self::plan::Sizes;
pub(super) use self::report::{DEBUG_BUILD, number};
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
    let Done {
        plan,
        facts,
        concurrency,
        measured,
        ended,
    } = measure(context, config, async |context| {
        Plan::new(context, args).await
    })?;
    // Prints the finished parts even if a later one failed or was interrupted.
    if !measured.is_empty() {
        let settings = report::Settings::new(&plan, concurrency);
        report::print(&mut context.out, &settings, &facts, &measured, args.budget);
    }
    ended.map(|()| code(&measured))
}

/// Measures the cost of a job of these sizes, at a rate of `per_second` jobs/s.
pub(crate) fn cost(
    context: &Context,
    sizes: Sizes,
    per_second: f64,
    config: Option<&str>,
) -> Result<Measurement, ActionError> {
    let done = measure(context, config, async |_| Plan::of_cost(sizes, per_second))?;
    done.ended?;
    done.measured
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

fn measure(
    context: &Context,
    config: Option<&str>,
    plan: impl AsyncFnOnce(&Context) -> Result<Plan, ActionError>,
) -> Result<Done, ActionError> {
    // One thread, like a typical program that enqueues. If another thread sent the calls, each call would wait for it to wake up.
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| ActionError::failed(format!("cannot start: {error}")))?;
    let done = runtime.block_on(async {
        let mut stop = Stop::new()?;
        let plan = plan(context).await?;
        let site = tokio::select! {
            site = Site::new(context, &plan) => site?,
            () = stop.requested() => return Err(interrupted()),
        };
        let bar = progress(&plan);
        let config = config.map(PathBuf::from);
        let bench = Bench {
            plan,
            site,
            bar,
            config,
            rate: Cell::new(None),
        };
        let mut measured = Vec::new();
        let ended = tokio::select! {
            ended = bench.all(&mut measured) => ended,
            () = stop.requested() => Err(interrupted()),
        };
        bench.bar.finish_and_clear();
        let Bench { plan, site, .. } = bench;
        let (facts, concurrency) = (site.facts.clone(), site.concurrency());
        let ended = match (ended, site.clear().await) {
            (Err(mut fault), Err(left)) => {
                fault.message = format!("{}\n{}", fault.message, left.message);
                Err(fault)
            }
            (ended, cleared) => ended.and(cleared),
        };
        Ok(Done {
            plan,
            facts,
            concurrency,
            measured,
            ended,
        })
    });
    runtime.shutdown_background();
    done
}

/// The exit code: failure if a job ran twice or was lost. Without a crash, either is a bug in Hourhand.
fn code(measured: &[Measurement]) -> ExitCode {
    let wrong = ["duplicate_jobs", "duplicate_nonces", "missing_jobs"];
    let found = measured
        .iter()
        .filter(|measurement| measurement.part == Part::Duplicates)
        .any(|measurement| {
            wrong
                .iter()
                .any(|name| measurement.max(name).is_some_and(|count| count > 0.0))
        });
    if found {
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
    async fn all(&self, measured: &mut Vec<Measurement>) -> Result<(), ActionError> {
        for (at, part) in self.plan.parts.iter().copied().enumerate() {
            self.bar
                .set_position(at as u64 * u64::from(self.plan.rounds));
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
            let rounds: Vec<Figures> = rounds.map_err(|mut fault| {
                fault.message = format!("{}: {}", report::word(part), fault.message);
                fault
            })?;
            measured.push(Measurement::new(part, &rounds));
        }
        Ok(())
    }

    /// Shows the current step beside the progress bar.
    fn say(&self, part: &'static str, round: u32, what: &str) {
        self.bar.set_message(format!(
            "{part}, round {} of {}: {what}",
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
