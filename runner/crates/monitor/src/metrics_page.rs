//! The text of `GET /metrics`.
//!
//! Its queues and problems come from the shared [`HealthVerdictCache`], which reads the store only while the page is requested.
//!
//! The number of series has a limit, whatever comes in. Labels are names of kinds, queues, modules and schedules,
//! of which the first few dozen have series of their own, names of databases from the settings, and words from fixed
//! lists. `make reference` writes each metric with its help into docs/reference/metrics.md.

use std::fmt;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::Duration;

use hourhand_core::clock::monotonic;
use hourhand_core::outbox::OutboxRowResult;
use hourhand_fleet::outbox_report::OutboxTableHealthReport;
use hourhand_handlers::canary::CanaryEventType;
use hourhand_sandbox::HttpConnectionStats;
use hourhand_store::records::minutes::{OTHERS, OUTCOMES, STEP_OUTCOMES};
use hourhand_telemetry::metrics::recorded::RecordedRunnerMetrics;
use hourhand_telemetry::metrics::{DatabaseMetricsSample, OutboxTableMetrics, RunnerSlotCounts};
use hourhand_telemetry::status::RunnerStatus;
use parking_lot::Mutex;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, prometheus_text};
use prometheus_client::registry::Registry;

use self::problems::ProblemMetrics;
use self::queues::{QueueMetrics, QueuesWithOwnSeries, STATES, StoreMetrics};
use self::writer::PrometheusWriter;
use crate::verdict::FleetHealthVerdict;
use crate::verdict_cache::HealthVerdictCache;

mod problems;
mod queues;
mod specimen;
#[cfg(test)]
mod tests;
mod writer;

/// The content type of the text, which all versions of Prometheus read.
pub const CONTENT_TYPE: &str = prometheus_text::CONTENT_TYPE;

/// How long a page waits for the verdict on a store that answers. Prometheus takes a runner for down after 10 s.
const VERDICT_TIMEOUT: Duration = Duration::from_secs(8);

/// Renders the metrics of one runner. Create it once: it remembers which queues have series.
pub struct MetricsPageRenderer {
    status: RunnerStatus,
    verdicts: HealthVerdictCache,
    verdict_metrics: Arc<Mutex<VerdictMetricsCache>>,
}

/// Makes one sample of each verdict, however many pages show it.
#[derive(Default)]
struct VerdictMetricsCache {
    shown_queues: QueuesWithOwnSeries,
    sampled_verdict: Weak<FleetHealthVerdict>,
    last: Arc<VerdictMetrics>,
}

/// The metrics that come from a verdict.
#[derive(Debug, Default)]
struct VerdictMetrics {
    problems: ProblemMetrics,
    is_store_up: bool,
    /// `None` if the store was not read.
    store: Option<StoreMetrics>,
}

impl VerdictMetricsCache {
    fn get_or_sample(&mut self, verdict: &Arc<FleetHealthVerdict>) -> Arc<VerdictMetrics> {
        let is_cached = self.sampled_verdict.as_ptr() == Arc::as_ptr(verdict);
        if !is_cached {
            let store = self.shown_queues.sample(verdict, monotonic());
            let problems =
                ProblemMetrics::new(&verdict.problems, |queue| self.shown_queues.contains(queue));

            self.sampled_verdict = Arc::downgrade(verdict);
            self.last = Arc::new(VerdictMetrics {
                problems,
                is_store_up: store.is_some(),
                store,
            });
        }
        Arc::clone(&self.last)
    }
}

impl MetricsPageRenderer {
    /// For the runner with this status, and the verdicts of its store.
    pub fn new(status: RunnerStatus, verdicts: HealthVerdictCache) -> Self {
        Self {
            status,
            verdicts,
            verdict_metrics: Arc::default(),
        }
    }

    /// The body of one response. If the store doesn't answer, the store's metrics are missing.
    pub async fn render(&self) -> String {
        let sample = self.sample_verdict().await;
        let metrics = &self.status.metrics;

        let snapshot = MetricsSnapshot {
            recorded: metrics.snapshot(),
            slots: metrics.slots(),
            connections: metrics.http_connections(),
            databases: metrics.databases(),
            outboxes: metrics.outboxes.samples(),
            spans: self.status.spans.get().map(|spans| TraceSpanCounts {
                exported: spans.exported.load(Relaxed),
                dropped: spans.dropped.load(Relaxed),
            }),
            since_claim: self.status.claims.time_since_success(),
            verdict: sample,
        };
        snapshot.render()
    }

    async fn sample_verdict(&self) -> Arc<VerdictMetrics> {
        let Ok(verdict) = tokio::time::timeout(VERDICT_TIMEOUT, self.verdicts.latest()).await
        else {
            // The reading goes on, so that the next page has it.
            return Arc::new(VerdictMetrics {
                problems: ProblemMetrics::unknown(),
                is_store_up: true,
                store: None,
            });
        };

        let samples = Arc::clone(&self.verdict_metrics);
        // With a hundred thousand queues, sampling would block the async runtime.
        tokio::task::spawn_blocking(move || samples.lock().get_or_sample(&verdict))
            .await
            .unwrap_or_default()
    }
}

/// All values of one response.
#[derive(Debug)]
struct MetricsSnapshot {
    recorded: RecordedRunnerMetrics,
    slots: Option<RunnerSlotCounts>,
    connections: Option<HttpConnectionStats>,
    databases: Vec<DatabaseMetricsSample>,
    outboxes: Vec<OutboxTableMetrics>,
    /// `None` without a collector.
    spans: Option<TraceSpanCounts>,
    since_claim: Duration,
    verdict: Arc<VerdictMetrics>,
}

#[derive(Debug, Default)]
struct TraceSpanCounts {
    exported: u64,
    dropped: u64,
}

impl Collector for MetricsSnapshot {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut metrics = PrometheusWriter(encoder);
        self.encode_claims(&mut metrics)?;
        self.encode_jobs(&mut metrics)?;
        self.encode_handlers(&mut metrics)?;
        self.encode_slots(&mut metrics)?;
        self.encode_connections(&mut metrics)?;
        self.encode_databases(&mut metrics)?;
        self.encode_outboxes(&mut metrics)?;

        let spans = self
            .spans
            .iter()
            .flat_map(|spans| [("exported", spans.exported), ("dropped", spans.dropped)]);
        metrics.counters(
            "hourhand_trace_spans",
            "Spans that this runner has exported or dropped. It is missing unless traces are turned on",
            spans.map(|(outcome, spans)| ([("outcome", outcome)], spans)),
        )?;

        self.verdict.problems.encode(&mut metrics)?;
        let is_up = u64::from(self.verdict.is_store_up);
        metrics.gauge(
            "hourhand_store_up",
            "0 if the store returns an error or is silent for 3 s, else 1. At 0, the other metrics of the \
             store are missing",
            is_up,
        )?;
        match &self.verdict.store {
            Some(store) => encode_store(store, &mut metrics),
            None => Ok(()),
        }
    }
}

impl MetricsSnapshot {
    fn render(self) -> String {
        let mut registry = Registry::default();
        registry.register_collector(Box::new(self));

        let mut text = String::new();
        // Writing to a `String` can't fail.
        let _ = prometheus_text::encode(&mut text, &registry);
        text
    }

    /// The latency of this runner's claims and heartbeats.
    fn encode_claims(&self, metrics: &mut PrometheusWriter<'_>) -> fmt::Result {
        let RecordedRunnerMetrics {
            claim_latency,
            heartbeat_latency,
            due_together,
            ..
        } = &self.recorded;

        metrics.gauge(
            "hourhand_last_claim_age_seconds",
            "Time since the store last answered a claim of this runner. A runner makes no claims while all \
             its slots are busy",
            self.since_claim.as_secs_f64(),
        )?;
        metrics.histograms(
            "hourhand_claim_duration_seconds",
            "Time until the store answered a claim",
            [([], claim_latency)],
        )?;
        metrics.histograms(
            "hourhand_store_round_trip_seconds",
            "Time until the store answered a heartbeat",
            [([], heartbeat_latency)],
        )?;

        metrics.gauge(
            "hourhand_jobs_due_together",
            "Largest number of jobs that were due in the same millisecond, in the last one to two minutes. \
             Such jobs start one after another, so spread their due times",
            due_together.clone().peak(monotonic()),
        )
    }

    /// The start delays, durations and outcomes of jobs.
    fn encode_jobs(&self, metrics: &mut PrometheusWriter<'_>) -> fmt::Result {
        let RecordedRunnerMetrics {
            kinds, reclaimed, ..
        } = &self.recorded;

        let kinds_with_runs = || {
            kinds
                .iter()
                .filter(|(_, counts)| counts.run_duration.count() > 0)
        };
        metrics.histograms(
            "hourhand_start_delay_seconds",
            "Time from a job's due time to its start, counted when the attempt ends",
            kinds_with_runs().map(|(kind, counts)| ([("kind", kind)], &counts.start_delay)),
        )?;
        metrics.histograms(
            "hourhand_run_duration_seconds",
            "Duration of an attempt",
            kinds_with_runs().map(|(kind, counts)| ([("kind", kind)], &counts.run_duration)),
        )?;
        metrics.counters(
            "hourhand_run_cpu_seconds",
            "CPU time of handlers, counted when the attempt ends",
            kinds
                .iter()
                .map(|(kind, counts)| ([("kind", kind)], counts.cpu.cpu_us as f64 / 1e6)),
        )?;
        metrics.counters(
            "hourhand_run_core_wait_seconds",
            "Time that running handlers have waited for a core, counted when the attempt ends",
            kinds
                .iter()
                .map(|(kind, counts)| ([("kind", kind)], counts.cpu.core_wait_us as f64 / 1e6)),
        )?;

        let outcomes = kinds.iter().flat_map(|(kind, counts)| {
            let of_kind = OUTCOMES
                .into_iter()
                .chain(STEP_OUTCOMES)
                .zip(counts.outcomes);
            let of_kind = of_kind.filter(|(outcome, jobs)| *jobs > 0 || OUTCOMES.contains(outcome));
            of_kind.map(move |(outcome, jobs)| ([("kind", kind), ("outcome", outcome)], jobs))
        });
        metrics.counters(
            "hourhand_outcomes",
            "Outcomes of claimed jobs that the store has written. `conflict` means that the job runs again, \
             because state that it read has changed",
            outcomes,
        )?;
        metrics.counters(
            "hourhand_expired_jobs",
            "Jobs that this runner has cancelled, because it was too late to start them",
            kinds
                .iter()
                .map(|(kind, counts)| ([("kind", kind)], counts.expired)),
        )?;

        let reclaimed = [
            ("ready", reclaimed.ready),
            ("dead", reclaimed.dead),
            ("cancelled", reclaimed.cancelled),
        ];
        metrics.counters(
            "hourhand_reclaimed_jobs",
            "Jobs that this runner has reclaimed from lost runners. Three crashes in a row make a job `dead`",
            reclaimed.map(|(outcome, jobs)| ([("outcome", outcome)], jobs)),
        )?;
        metrics.counters(
            "hourhand_rejected_enqueues",
            "Requests to enqueue that this runner has rejected. `spooled` counts jobs from the spool that \
             the store has refused",
            self.recorded.rejected().map(|(reason, times)| ([("reason", reason)], times)),
        )
    }

    /// The HTTP connections of handlers.
    fn encode_connections(&self, metrics: &mut PrometheusWriter<'_>) -> fmt::Result {
        let Some(HttpConnectionStats {
            opened,
            reused,
            resumed,
            idle,
        }) = self.connections
        else {
            return Ok(());
        };

        for (name, help, count) in [
            (
                "hourhand_http_connections_opened",
                "Connections opened for HTTP requests of handlers. If few are reused, turn on keep-alive in the \
             servers that handlers call",
                opened,
            ),
            (
                "hourhand_http_connections_reused",
                "Requests of handlers sent on a pooled connection",
                reused,
            ),
            (
                "hourhand_http_connections_resumed",
                "Connections opened with a resumed TLS session",
                resumed,
            ),
        ] {
            metrics.counters(name, help, [([], count)])?;
        }

        metrics.gauge(
            "hourhand_http_connections_idle",
            "Connections of handlers that wait in the pool",
            idle,
        )
    }

    /// The databases of handlers.
    fn encode_databases(&self, metrics: &mut PrometheusWriter<'_>) -> fmt::Result {
        let mut gauge = |name, help, value: fn(&DatabaseMetricsSample) -> usize| {
            let samples = self.databases.iter().map(|database| {
                (
                    [("database", database.name.as_str())],
                    value(database) as u64,
                )
            });
            metrics.gauges(name, help, samples)
        };

        gauge(
            "hourhand_database_up",
            "0 while a kind of this runner waits because the database is unavailable, else 1",
            |database| database.is_up.into(),
        )?;
        gauge(
            "hourhand_database_connections_max",
            "Connections that this runner may have. It is below the setting `connections` while the server \
             refuses more",
            |database| database.usage.max,
        )?;
        gauge(
            "hourhand_database_connections_open",
            "Connections that this runner has",
            |database| database.usage.open,
        )?;
        gauge(
            "hourhand_database_connections_busy",
            "Connections in use. If all are busy while jobs are late, shorten the transactions or raise \
             `connections`",
            |database| database.usage.busy,
        )?;
        gauge(
            "hourhand_database_waiting_attempts",
            "Running attempts that wait for a connection. Jobs with `write` access are not claimed without a \
             connection, so they count as overdue instead",
            |database| database.usage.waiting,
        )
    }

    /// The outbox tables. One that cannot be read has no age and no number of refused rows.
    fn encode_outboxes(&self, metrics: &mut PrometheusWriter<'_>) -> fmt::Result {
        let all = || {
            self.outboxes
                .iter()
                .map(|outbox| ([("database", outbox.database.as_str())], &outbox.report))
        };
        metrics.gauges(
            "hourhand_outbox_up",
            "1 if this runner can read the outbox table, else 0. At 0, the age and the number of refused \
             rows are missing",
            all().map(|(labels, report)| (labels, u64::from(report.is_readable))),
        )?;

        let readable = all().filter(|(_, report)| report.is_readable);
        metrics.gauges(
            "hourhand_outbox_oldest_row_age_seconds",
            "Age of the oldest waiting row of the outbox table; 0 if none waits. It also grows while the \
             store is unavailable",
            readable.map(|(labels, report)| (labels, report.waited().as_secs_f64())),
        )?;
        metrics.gauges(
            "hourhand_outbox_refused_rows",
            "Refused rows in the outbox table, counted up to 100,000",
            all().filter_map(|(labels, report)| Some((labels, report.refused?))),
        )?;

        let drained = self.outboxes.iter().flat_map(|outbox| {
            let database = outbox.database.as_str();
            let rows = &outbox.rows;
            [
                ("sent", rows.sent),
                ("refused", rows.refused),
                ("resent", rows.resent),
            ]
            .map(|(result, rows)| ([("database", database), ("result", result)], rows))
        });
        metrics.counters(
            "hourhand_outbox_rows",
            "Rows of the outbox table that this runner has drained. `resent` counts sent rows that wait \
             again because the store has lost data",
            drained,
        )?;

        let ignored = self.outboxes.iter().flat_map(|outbox| {
            let database = outbox.database.as_str();
            let labels = OutboxRowResult::IGNORED
                .map(|result| [("database", database), ("result", result.as_str())]);
            labels.into_iter().zip(outbox.rows.ignored)
        });
        let help = "Sent rows that had no effect. `kept` counts enqueues that made no job, because the id was taken";
        metrics.counters("hourhand_outbox_ignored_rows", help, ignored)
    }

    /// The loads of modules, and the canaries.
    fn encode_handlers(&self, metrics: &mut PrometheusWriter<'_>) -> fmt::Result {
        let RecordedRunnerMetrics {
            modules_loaded,
            modules_failed,
            ..
        } = self.recorded;

        metrics.counters(
            "hourhand_handler_loads",
            "Versions of handler modules that were loaded, or failed to load",
            [
                ([("outcome", "loaded")], modules_loaded),
                ([("outcome", "failed")], modules_failed),
            ],
        )?;

        metrics.counters(
            "hourhand_canary_decisions",
            "Decisions of this runner about canaries of handlers",
            CanaryEventType::ALL
                .into_iter()
                .zip(self.recorded.canary_decisions)
                .map(|(what, times)| ([("decision", what.as_str())], times)),
        )?;
        metrics.gauges(
            "hourhand_canary_share_ratio",
            "Share of a kind's jobs that its candidate runs, 0 to 1",
            self.recorded
                .canary_shares
                .iter()
                .map(|(kind, share)| ([("kind", kind.as_str())], *share)),
        )
    }

    fn encode_slots(&self, metrics: &mut PrometheusWriter<'_>) -> fmt::Result {
        let Some(RunnerSlotCounts {
            total,
            running,
            prefetched,
        }) = self.slots
        else {
            return Ok(());
        };

        metrics.gauge(
            "hourhand_slots",
            "Jobs that this runner may run at once",
            total as u64,
        )?;
        metrics.gauge(
            "hourhand_slots_busy",
            "Jobs that run in this runner. If nearly all slots are busy, add runners or raise `concurrency`",
            running as u64,
        )?;
        metrics.gauge(
            "hourhand_prefetched_jobs",
            "Jobs that this runner has claimed a moment before they are due",
            prefetched as u64,
        )
    }
}

/// The metrics of the store, which are the same on every runner.
fn encode_store(store: &StoreMetrics, metrics: &mut PrometheusWriter<'_>) -> fmt::Result {
    let StoreMetrics {
        queues,
        others,
        runners,
        differences,
        quarantined,
    } = store;

    let shown_queues = queues
        .iter()
        .map(|(queue, sample)| (queue.as_str(), sample));
    let all: Vec<(&str, &QueueMetrics)> = shown_queues
        .chain(others.iter().map(|sample| (OTHERS, sample)))
        .collect();
    let by_queue = |value: fn(&QueueMetrics) -> u64| {
        all.iter()
            .map(move |(queue, sample)| ([("queue", *queue)], value(sample)))
    };

    let by_state = all.iter().flat_map(|(queue, sample)| {
        let jobs = STATES.into_iter().zip(sample.jobs);
        jobs.map(move |(state, jobs)| ([("queue", *queue), ("state", state)], jobs))
    });
    metrics.gauges("hourhand_jobs", "Jobs in the store", by_state)?;
    metrics.gauges(
        "hourhand_overdue_jobs",
        "Jobs that have been due for a second or longer and have not started, including those that wait \
             for a limit of their kind",
        by_queue(|sample| sample.overdue),
    )?;

    let ages = all
        .iter()
        .map(|(queue, sample)| ([("queue", *queue)], sample.oldest_due_age_ms as f64 / 1e3));
    metrics.gauges(
        "hourhand_oldest_due_age_seconds",
        "Time since the oldest overdue job was due; 0 if there is none. Jobs of a paused queue count, \
             but jobs that wait for a rate, a key or a limit in [fleet] don't. Use it for autoscaling",
        // An autoscaler needs a value before the first queue exists.
        ages.chain(all.is_empty().then_some(([("queue", OTHERS)], 0.0))),
    )?;

    metrics.gauges(
        "hourhand_unserved_queues",
        "1 if the queue has overdue jobs and no live runner serves any of its kinds",
        by_queue(|sample| sample.unserved),
    )?;
    metrics.gauges(
        "hourhand_paused_queues",
        "1 if the queue is paused",
        by_queue(|sample| sample.paused),
    )?;

    metrics.gauge(
        "hourhand_runners",
        "Runners with a heartbeat in the last 10 s",
        *runners,
    )?;
    metrics.gauges(
        "hourhand_version_differences",
        "Differences in the versions that live runners serve, as in `hourhand runner list`. Kinds that \
             differ in the same way count once",
        differences.map(|(what, count)| ([("what", what.as_str())], count)),
    )?;
    metrics.gauge(
        "hourhand_quarantined_entries",
        "Damaged index entries that the store has quarantined. Run `hourhand doctor` if there are any",
        *quarantined,
    )
}
