//! Calculates the capacity that a load needs from the cost of a job. Each figure comes with its formula.

use hourhand_core::job::MAX_ATTEMPTS_DEFAULT;
use hourhand_store::records::journals::JOURNAL_MS_MAX;
use hourhand_store::{IdRetention, Retention};
use serde::Serialize;

use crate::bench::{format_integer, serialize_rounded};

const DAY_SECONDS: f64 = 86_400.0;
/// The target utilisation of cores and slots at peak load. The rest is headroom: jobs arrive unevenly, and the others must
/// take over the work of a lost runner or server.
const TARGET_UTILISATION: f64 = 0.6;
/// At least two runners, as one may be lost or being replaced.
const RUNNERS_MIN: f64 = 2.0;
/// About what retention counts for a job besides its payload, and for each attempt in its history, in bytes.
const JOB_OVERHEAD_BYTES: f64 = 220.0;
const ATTEMPT_OVERHEAD_BYTES: f64 = 80.0;
/// About what Hourhand adds to Redis at any load: its scripts, and the server's statistics of each command that they call.
/// The first job raises `used_memory` by 1.2 MB on Redis 7.0 and Valkey 9.1, and by 2.4 MB on Redis 8.8.
const REDIS_OVERHEAD_MIB: f64 = 2.0;
const BYTES_PER_MIB: f64 = 1_048_576.0;

/// The load to plan for.
#[derive(Debug, Clone, Serialize)]
pub(super) struct PlannedWorkload {
    pub(super) jobs_per_day: u64,
    /// How many of them become dead letters.
    pub(super) dead_per_day: u64,
    /// The kinds in queues that share them. Each has its own limits of retention.
    pub(super) kinds: u32,
    /// The size of a payload, and of the log and the journal of each attempt.
    pub(super) payload_bytes: u32,
    pub(super) log_bytes: u32,
    pub(super) journal_bytes: u32,
    /// The ratio of the peak rate to the average rate.
    pub(super) peak: f64,
    /// How long a job waits until it is due.
    pub(super) delay_ms: u64,
    /// How long finished jobs are kept; `None` for the settings of the runner.
    pub(super) retention_ms: Option<u64>,
    /// The run time of a job, and its CPU time.
    pub(super) run_ms: u64,
    pub(super) run_cpu_ms: u64,
}

impl PlannedWorkload {
    fn per_second(&self) -> f64 {
        self.jobs_per_day as f64 / DAY_SECONDS
    }

    pub(super) fn peak_per_second(&self) -> f64 {
        self.per_second() * self.peak
    }
}

/// What a job costs, as measured.
#[derive(Debug, Clone, Serialize)]
pub(super) struct MeasuredJobCosts {
    #[serde(serialize_with = "serialize_rounded")]
    pub(super) waiting_job_bytes: f64,
    #[serde(serialize_with = "serialize_rounded")]
    pub(super) finished_job_bytes: f64,
    #[serde(serialize_with = "serialize_rounded")]
    pub(super) remembered_id_bytes: f64,
    #[serde(serialize_with = "serialize_rounded")]
    pub(super) log_bytes: f64,
    #[serde(serialize_with = "serialize_rounded")]
    pub(super) journal_bytes: f64,
    #[serde(serialize_with = "serialize_rounded")]
    pub(super) runner_cpu_ms: f64,
    /// 0 for an embedded store, which is a part of the processes that use it.
    #[serde(serialize_with = "serialize_rounded")]
    pub(super) store_cpu_ms: f64,
    /// The rate at which the two CPU times were measured, in jobs/s.
    #[serde(serialize_with = "serialize_rounded")]
    pub(super) pace_per_second: f64,
    #[serde(serialize_with = "serialize_rounded")]
    pub(super) runner_bytes: f64,
    /// The runner's memory for each running job.
    #[serde(serialize_with = "serialize_rounded")]
    pub(super) running_job_bytes: f64,
}

/// The settings of the runners and the store that a capacity plan assumes.
#[derive(Debug, Clone)]
pub(super) struct CapacityPlanSettings {
    pub(super) finished_retention: Retention,
    pub(super) dead_retention: Retention,
    pub(super) id_memory: IdRetention,
    pub(super) concurrency: u32,
    pub(super) cores: usize,
    pub(super) is_embedded: bool,
}

/// One figure of the capacity plan.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub(super) struct CapacityRequirement {
    /// The figure's name, which ends in its unit.
    pub(super) name: &'static str,
    #[serde(serialize_with = "serialize_rounded")]
    pub(super) value: f64,
    /// The formula behind the value.
    pub(super) because: String,
}

/// How many jobs end in one way each day, completed or dead, and after how many attempts.
struct EndedJobsPerDay {
    per_day: u64,
    attempts: f64,
}

impl EndedJobsPerDay {
    /// How many jobs end in `ms` milliseconds.
    fn count_within(&self, ms: u64) -> f64 {
        self.per_day as f64 / DAY_SECONDS * ms as f64 / 1_000.0
    }

    /// How many of these jobs the tightest limit of `retention` keeps.
    fn retained_count(&self, retention: &Retention, load: &PlannedWorkload) -> f64 {
        let attempt_bytes = ATTEMPT_OVERHEAD_BYTES + f64::from(load.log_bytes + load.journal_bytes);
        let counted_bytes =
            JOB_OVERHEAD_BYTES + f64::from(load.payload_bytes) + self.attempts * attempt_bytes;

        let of_all_kinds = |limit: u64| limit as f64 * f64::from(load.kinds);
        let by_bytes = retention
            .bytes
            .map(|bytes| of_all_kinds(bytes) / counted_bytes);
        let limits = [
            retention.age_ms.map(|ms| self.count_within(ms)),
            retention.count.map(of_all_kinds),
            by_bytes,
        ];
        limits.into_iter().flatten().fold(f64::INFINITY, f64::min)
    }

    /// The bytes that `kept` of these jobs take with their logs and journals, and the formula.
    fn stored_bytes(&self, kept: f64, costs: &MeasuredJobCosts) -> (f64, String) {
        let history_bytes = (self.attempts - 1.0) * ATTEMPT_OVERHEAD_BYTES;
        let job_bytes = costs.finished_job_bytes + history_bytes + self.attempts * costs.log_bytes;
        let journals = kept.min(self.count_within(JOURNAL_MS_MAX)) * self.attempts;

        let mut formula = format!(
            "{} jobs × {} B",
            format_integer(kept),
            format_integer(job_bytes)
        );
        if costs.journal_bytes > 0.0 {
            formula += &format!(
                " + {} recordings × {} B",
                format_integer(journals),
                format_integer(costs.journal_bytes)
            );
        }

        (kept * job_bytes + journals * costs.journal_bytes, formula)
    }
}

/// Calculates the store and runner capacity that the load needs.
pub(super) fn estimate_capacity(
    load: &PlannedWorkload,
    costs: &MeasuredJobCosts,
    settings: &CapacityPlanSettings,
) -> Vec<CapacityRequirement> {
    let mut estimator = CapacityEstimator {
        load,
        costs,
        settings,
        figures: Vec::new(),
    };

    estimator.add_rates();
    estimator.add_store_space();
    if !settings.is_embedded {
        estimator.add_store_servers();
    }
    estimator.add_runners();

    estimator.figures
}

/// Collects the figures of a capacity plan, in the order in which they are printed.
struct CapacityEstimator<'a> {
    load: &'a PlannedWorkload,
    costs: &'a MeasuredJobCosts,
    settings: &'a CapacityPlanSettings,
    figures: Vec<CapacityRequirement>,
}

/// How many ended jobs the store keeps, and their total size.
#[derive(Default)]
struct RetainedJobsEstimate {
    count: f64,
    bytes: f64,
}

impl CapacityEstimator<'_> {
    fn add(&mut self, name: &'static str, value: f64, formula: String) {
        self.figures.push(CapacityRequirement {
            name,
            value,
            because: formula,
        });
    }

    fn add_rates(&mut self) {
        let formula = format!(
            "{} a day / 86,400 s",
            format_integer(self.load.jobs_per_day as f64)
        );
        self.add("mean_per_second", self.load.per_second(), formula);

        let formula = format!("{} × the mean", self.load.peak);
        self.add("peak_per_second", self.load.peak_per_second(), formula);
    }

    fn add_store_space(&mut self) {
        let completing = EndedJobsPerDay {
            per_day: self.load.jobs_per_day - self.load.dead_per_day,
            attempts: 1.0,
        };
        let dying = EndedJobsPerDay {
            per_day: self.load.dead_per_day,
            attempts: MAX_ATTEMPTS_DEFAULT.into(),
        };

        let waiting_bytes = self.add_waiting_jobs();
        let finished = self.add_finished_jobs(&completing);
        let dead = self.add_dead_letters(&dying);

        // The id of a retained job is part of its record, so it is not counted again.
        let id_age_ms = self.settings.id_memory.age_ms;
        let completed_ids = (completing.count_within(id_age_ms) - finished.count).max(0.0);
        let dead_ids = (dying.count_within(id_age_ms) - dead.count).max(0.0);
        let id_bytes = self.add_remembered_ids(completed_ids + dead_ids);

        self.add_store_total(waiting_bytes + finished.bytes + dead.bytes + id_bytes);
    }

    fn add_store_total(&mut self, job_bytes: f64) {
        if self.settings.is_embedded {
            let formula = "the sum: disk space".to_owned();
            self.add("store_data_bytes", job_bytes, formula);
            return;
        }

        let bytes = job_bytes + REDIS_OVERHEAD_MIB * BYTES_PER_MIB;
        let formula = format!(
            "the sum + {REDIS_OVERHEAD_MIB} MiB of Redis overhead. \
             Give the server twice as much memory, for its copy while it saves"
        );
        self.add("store_data_bytes", bytes, formula);
    }

    /// Adds and returns the bytes of the jobs that are not due yet.
    fn add_waiting_jobs(&mut self) -> f64 {
        let count = self.load.per_second() * self.load.delay_ms as f64 / 1_000.0;
        let bytes_each = self.costs.waiting_job_bytes;
        let bytes = count * bytes_each;

        let formula = format!(
            "{} jobs × {} B",
            format_integer(count),
            format_integer(bytes_each)
        );
        self.add("waiting_jobs_bytes", bytes, formula);
        bytes
    }

    fn add_finished_jobs(&mut self, completing: &EndedJobsPerDay) -> RetainedJobsEstimate {
        let kept_by_settings =
            completing.retained_count(&self.settings.finished_retention, self.load);
        let count = match self.load.retention_ms {
            Some(retention_ms) => completing.count_within(retention_ms),
            None => kept_by_settings,
        };

        let (bytes, mut formula) = completing.stored_bytes(count, self.costs);
        if count > kept_by_settings {
            formula += ": completed_age, completed_count and completed_bytes must allow so many";
        }
        self.add("finished_jobs_bytes", bytes, formula);
        RetainedJobsEstimate { count, bytes }
    }

    fn add_dead_letters(&mut self, dying: &EndedJobsPerDay) -> RetainedJobsEstimate {
        if dying.per_day == 0 {
            return RetainedJobsEstimate::default();
        }

        let count = dying.retained_count(&self.settings.dead_retention, self.load);
        let (bytes, mut formula) = dying.stored_bytes(count, self.costs);
        if self.settings.dead_retention.bytes.is_none() {
            formula += ": dead_bytes would limit them";
        }
        self.add("dead_letters_bytes", bytes, formula);
        RetainedJobsEstimate { count, bytes }
    }

    /// Adds and returns the bytes of `count` ids that outlive their jobs.
    fn add_remembered_ids(&mut self, count: f64) -> f64 {
        let bytes_each = self.costs.remembered_id_bytes;
        let bytes = (count * bytes_each).min(self.settings.id_memory.bytes as f64);

        let formula = format!(
            "{} ids × {bytes_each:.0} B, at most id_memory_bytes",
            format_integer(count)
        );
        self.add("remembered_ids_bytes", bytes, formula);
        bytes
    }

    fn add_store_servers(&mut self) {
        let busy_cores = self.load.peak_per_second() * self.costs.store_cpu_ms / 1_000.0;
        let formula = format!("the peak × {:.3} ms", self.costs.store_cpu_ms);
        self.add("store_cores", busy_cores, formula);

        let servers = (busy_cores / TARGET_UTILISATION).ceil().max(1.0);
        let formula = format!(
            "one for each {TARGET_UTILISATION} cores, because a server runs scripts on one core; \
             as many shards"
        );
        self.add("store_servers", servers, formula);
    }

    fn add_runners(&mut self) {
        let Self {
            load,
            costs,
            settings,
            ..
        } = *self;
        let peak = load.peak_per_second();

        let running_jobs = peak * load.run_ms as f64 / 1_000.0;
        let formula = format!("the peak × {} ms", format_integer(load.run_ms as f64));
        self.add("running_jobs", running_jobs, formula);

        let cores = peak * (costs.runner_cpu_ms + load.run_cpu_ms as f64) / 1_000.0;
        let formula = format!(
            "the peak × ({:.3} ms of the runner + {} ms of the job)",
            costs.runner_cpu_ms, load.run_cpu_ms
        );
        self.add("runner_cores", cores, formula);

        let by_cores = cores / (settings.cores as f64 * TARGET_UTILISATION);
        let by_slots = running_jobs / (f64::from(settings.concurrency) * TARGET_UTILISATION);
        let runners = by_cores.max(by_slots).ceil().max(RUNNERS_MIN);
        let formula = format!(
            "{:.0} % in use, with {} cores and concurrency {} each; at least {RUNNERS_MIN}",
            TARGET_UTILISATION * 100.0,
            settings.cores,
            settings.concurrency
        );
        self.add("runners", runners, formula);

        let memory_bytes = costs.runner_bytes + running_jobs / runners * costs.running_job_bytes;
        let formula = format!(
            "{:.0} MiB + {:.0} kB for each running job, besides its own memory",
            costs.runner_bytes / BYTES_PER_MIB,
            costs.running_job_bytes / 1_000.0
        );
        self.add("runner_memory_bytes", memory_bytes, formula);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const COSTS: MeasuredJobCosts = MeasuredJobCosts {
        waiting_job_bytes: 400.0,
        finished_job_bytes: 500.0,
        remembered_id_bytes: 200.0,
        log_bytes: 0.0,
        journal_bytes: 0.0,
        runner_cpu_ms: 0.2,
        store_cpu_ms: 0.1,
        pace_per_second: 1_000.0,
        runner_bytes: 40_000_000.0,
        running_job_bytes: 100_000.0,
    };

    fn figure_lookup(
        load: &PlannedWorkload,
        costs: &MeasuredJobCosts,
        is_embedded: bool,
    ) -> impl Fn(&str) -> f64 + use<> {
        let settings = CapacityPlanSettings {
            finished_retention: Retention::FINISHED,
            dead_retention: Retention::DEAD,
            id_memory: IdRetention::default(),
            concurrency: 100,
            cores: 2,
            is_embedded,
        };
        let figures = estimate_capacity(load, costs, &settings);
        move |name| {
            figures
                .iter()
                .find(|need| need.name == name)
                .map_or(f64::NAN, |need| need.value)
        }
    }

    const LOAD: PlannedWorkload = PlannedWorkload {
        jobs_per_day: 8_640_000,
        dead_per_day: 0,
        kinds: 1,
        payload_bytes: 150,
        log_bytes: 0,
        journal_bytes: 0,
        peak: 3.0,
        delay_ms: 60_000,
        retention_ms: Some(3_600_000),
        run_ms: 1_000,
        run_cpu_ms: 10,
    };

    #[test]
    fn logs_and_journals_take_room_and_count_in_the_limit_of_each_kind() {
        // Retention counts 64 KiB for each job.
        let load = PlannedWorkload {
            kinds: 3,
            dead_per_day: 10,
            payload_bytes: 236,
            log_bytes: 60_000,
            journal_bytes: 5_000,
            retention_ms: None,
            ..LOAD
        };
        let need = figure_lookup(
            &load,
            &MeasuredJobCosts {
                log_bytes: 65_000.0,
                journal_bytes: 6_000.0,
                ..COSTS
            },
            false,
        );

        assert_eq!(need("finished_jobs_bytes"), 3.0 * 1_024.0 * 71_500.0);
        // Dead letters stay for 30 days, and their journals for 7.
        let dead =
            300.0 * (500.0 + 4.0 * ATTEMPT_OVERHEAD_BYTES + 5.0 * 65_000.0) + 70.0 * 5.0 * 6_000.0;
        assert!((need("dead_letters_bytes") - dead).abs() < 1.0);
    }

    #[test]
    fn old_dead_letters_do_not_stand_in_for_remembered_ids() {
        let load = PlannedWorkload {
            jobs_per_day: 100_000,
            dead_per_day: 1_000,
            retention_ms: None,
            ..LOAD
        };
        // Of the 50,000 jobs of 12 hours, 10,000 completed ones and all 500 dead letters have a record.
        assert_eq!(
            (figure_lookup(&load, &COSTS, false)("remembered_ids_bytes") / 200.0).round(),
            39_500.0
        );
    }

    #[test]
    fn each_figure_follows_from_the_load_and_what_a_job_costs() {
        let load = LOAD;
        let need = figure_lookup(&load, &COSTS, false);
        assert_eq!(
            (need("mean_per_second"), need("peak_per_second")),
            (100.0, 300.0)
        );
        assert_eq!(need("waiting_jobs_bytes"), 6_000.0 * 400.0);
        assert_eq!(need("finished_jobs_bytes"), 360_000.0 * 500.0);
        // 12 hours of ids exceed `id_memory_bytes`.
        assert_eq!(need("remembered_ids_bytes"), f64::from(64 << 20));
        let job_bytes = 2_400_000.0 + 180_000_000.0 + f64::from(64 << 20);
        assert_eq!(need("store_data_bytes"), job_bytes + f64::from(2 << 20));
        assert_eq!(
            figure_lookup(&load, &COSTS, true)("store_data_bytes"),
            job_bytes,
            "an embedded store has no scripts"
        );

        assert!((need("store_cores") - 0.03).abs() < 1e-9);
        assert_eq!(need("store_servers"), 1.0);

        assert_eq!(need("running_jobs"), 300.0);
        assert!((need("runner_cores") - 3.06).abs() < 1e-9);
        // Slots decide: 300 jobs at 60 per runner need more runners than 3.06 cores at 1.2 per runner.
        assert_eq!(need("runners"), 5.0);
        assert_eq!(need("runner_memory_bytes"), 40_000_000.0 + 60.0 * 100_000.0);
        assert!(
            figure_lookup(&load, &COSTS, true)("store_servers").is_nan(),
            "an embedded store has none"
        );

        let by_settings = figure_lookup(
            &PlannedWorkload {
                retention_ms: None,
                ..load.clone()
            },
            &COSTS,
            false,
        );
        assert_eq!(by_settings("finished_jobs_bytes"), 10_000.0 * 500.0);

        let huge = figure_lookup(
            &PlannedWorkload {
                jobs_per_day: 864_000_000,
                ..load
            },
            &COSTS,
            false,
        );
        assert_eq!(huge("store_servers"), 5.0, "3 cores of scripts");
    }
}
