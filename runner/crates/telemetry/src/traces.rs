//! Traces of attempts, for a collector of OpenTelemetry. docs/reference/alert-rules.md lists the spans and their attributes.
//!
//! A guest's thread encodes the spans of an attempt and adds them to a bounded queue. One task sends them, and nothing
//! waits for it.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use hourhand_config::RunnerSettings;
use hourhand_core::job::{Job, facts};
use hourhand_core::outcome::Outcome;
use hourhand_sandbox::{
    AttemptTrace, HttpAndSqlSpans, JobLog, RunnerHttpClient, SpanAttributeValue, TraceSpan,
};
use hourhand_store::{ClaimedJob, Settlement};
use tokio::task::JoinHandle;

use self::exporter::OtlpSpanExporter;
use self::queue::SpanQueue;
use self::settings::{TraceExportSettings, TraceSampler};

mod exporter;
mod otlp;
mod queue;
mod settings;

pub use hourhand_sandbox::TraceContext;

/// A job that is due so long after its enqueue, or later, counts as delayed. In milliseconds.
const DELAYED_FROM_MS: u64 = 1_000;
/// A job that has waited so long starts a trace of its own, in milliseconds.
const JOINS_WITHIN_MS: u64 = 5 * 60_000;
/// The most jobs in a row, each enqueued by the one before, that share a trace.
const GENERATIONS_MAX: u64 = 16;
/// The low bits of an attempt's span id are random. The bits above them hold its generation, so
/// that the count needs no room in the store.
const RANDOM_BITS: u32 = 59;
/// How long a runner that stops waits for the collector.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// How many spans a runner has exported and dropped.
#[derive(Debug, Default)]
pub struct SpanExportCounts {
    pub exported: AtomicU64,
    pub dropped: AtomicU64,
}

/// Makes the spans of attempts.
pub struct AttemptTracer {
    sampler: TraceSampler,
    queue: Arc<SpanQueue>,
}

/// The task that sends spans.
pub struct SpanExportTask {
    queue: Arc<SpanQueue>,
    task: JoinHandle<()>,
}

/// Starts to export on this runtime, if the environment names a collector. No value of a variable is an error, because the
/// variables may be meant for other programs.
pub fn start(
    runner: &RunnerSettings,
    counts: &OnceLock<Arc<SpanExportCounts>>,
) -> Option<(AttemptTracer, SpanExportTask)> {
    let variable = |name: &str| Some(std::env::var_os(name)?.to_string_lossy().into_owned());
    let (settings, problems) = TraceExportSettings::read(&variable);
    if !problems.is_empty() {
        let traces = if settings.is_some() { "on" } else { "off" };
        let problems = problems.join("; ");
        tracing::warn!(
            traces,
            problems,
            "cannot use some settings of OpenTelemetry"
        );
    }

    let settings = settings?;
    tracing::info!(
        collector = settings.url.origin().ascii_serialization(),
        "exporting traces"
    );

    let queue = Arc::new(SpanQueue::new(Arc::clone(counts.get_or_init(Arc::default))));
    let tracer = AttemptTracer {
        sampler: settings.sampler,
        queue: Arc::clone(&queue),
    };

    let client = RunnerHttpClient::new(runner.proxy.clone());
    let request_head = otlp::request_head(&resource_attributes(&settings, runner));
    let exporter = OtlpSpanExporter::new(client, settings, request_head, Arc::clone(&queue));
    let task = tokio::spawn(exporter.run());
    Some((tracer, SpanExportTask { queue, task }))
}

/// The configured attributes of the OpenTelemetry resource, with defaults for the missing ones.
fn resource_attributes(
    settings: &TraceExportSettings,
    runner: &RunnerSettings,
) -> BTreeMap<String, String> {
    let mut resource = settings.resource.clone();
    for (key, value) in [
        ("service.name", "hourhand"),
        ("service.version", env!("CARGO_PKG_VERSION")),
        ("service.instance.id", &runner.name),
        ("host.name", &runner.host),
    ] {
        resource
            .entry(key.to_owned())
            .or_insert_with(|| value.to_owned());
    }
    resource
}

impl SpanExportTask {
    /// Sends the spans that wait, for at most [`FLUSH_TIMEOUT`].
    pub async fn flush(self) {
        self.queue.close(FLUSH_TIMEOUT);
        let _ = self.task.await;
    }
}

/// The context of the program that enqueued the job.
fn creator_context(job: &Job) -> Option<TraceContext> {
    let texts = [
        job.traceparent.as_deref(),
        facts::value(&job.meta, TraceContext::NAME),
    ];
    texts.into_iter().flatten().find_map(TraceContext::parse)
}

impl AttemptTracer {
    /// The trace of an attempt that begins at `now_ms`, on the store's clock. `None` if the system has no random numbers.
    ///
    /// Only a job that runs at once joins the trace of its creator. Otherwise traces would last for
    /// hours. A chain of jobs may never end, so it is cut into several traces, each sampled separately.
    pub fn begin(&self, claimed: &ClaimedJob, now_ms: u64) -> Option<Arc<AttemptTrace>> {
        let mut random = [[0; 8]; 3];
        getrandom::fill(random.as_flattened_mut()).ok()?;
        let [random_span_id, high, low] = random.map(u64::from_le_bytes);

        let creator = creator_context(&claimed.job);
        let is_follow_up = claimed.job.facts().parent().is_some();
        let generation = match creator {
            Some(creator) if is_follow_up => (creator.span_id >> RANDOM_BITS) % GENERATIONS_MAX + 1,
            _ => 0,
        };

        let enqueued_ms = claimed.job.enqueued_ms;
        let delay_ms = claimed.due_ms.saturating_sub(enqueued_ms);
        let waited_ms = now_ms.saturating_sub(enqueued_ms);
        let runs_at_once =
            claimed.attempt == 1 && delay_ms < DELAYED_FROM_MS && waited_ms < JOINS_WITHIN_MS;
        let joins_creator = runs_at_once && generation < GENERATIONS_MAX;
        let parent = if joins_creator { creator } else { None };

        let trace_id = match parent {
            Some(parent) => parent.trace_id,
            // A trace id of 0 is invalid.
            None => (u128::from(high) << 64 | u128::from(low)).max(1),
        };
        let generation_bits = if parent.is_some() {
            generation << RANDOM_BITS
        } else {
            0
        };
        let sampling_context = if is_follow_up { parent } else { creator };

        Some(Arc::new(AttemptTrace::begin(TraceContext {
            trace_id,
            span_id: generation_bits | (random_span_id % (1 << RANDOM_BITS)),
            is_sampled: self.sampler.should_sample(trace_id, sampling_context),
            is_random: parent.is_some_and(|parent| parent.is_random),
        })))
    }

    /// Queues the spans of an attempt that has ended, and adds the trace's id to its log.
    pub fn end(
        &self,
        trace: &AttemptTrace,
        claimed: &ClaimedJob,
        log: &JobLog,
        settlement: &Settlement,
    ) {
        let Settlement { outcome, run, .. } = settlement;
        let has_not_started = run.is_none() && matches!(outcome, Outcome::Released { .. });
        if !trace.context.is_sampled || has_not_started {
            return;
        }

        // An empty log stays empty, which saves the job a write to the store.
        if log.version() > 0 {
            log.add_line("INFO", &format!("trace_id={:032x}", trace.context.trace_id));
        }

        let job = &claimed.job;
        let HttpAndSqlSpans {
            spans: calls,
            left_out,
        } = trace.take_call_spans(&log.scrubber());
        let attributes = attempt_attributes(claimed, settlement, left_out);
        let error = match outcome {
            Outcome::Retry { reason, .. } | Outcome::Dead { reason, .. } => {
                Some(reason.to_string())
            }
            _ => None,
        };
        let attempt = TraceSpan {
            id: trace.context.span_id,
            name: format!("process {}", job.kind),
            start_ns: trace.start_ns,
            end_ns: trace.now_ns(),
            attributes,
            error,
        };

        let json = otlp::encode_spans(
            trace.context.trace_id,
            creator_context(job),
            &attempt,
            &calls,
        );
        self.queue.push(&json, 1 + calls.len() as u64);
    }
}

/// The attributes of an attempt's own span.
fn attempt_attributes(
    claimed: &ClaimedJob,
    settlement: &Settlement,
    calls_left_out: u64,
) -> Vec<(&'static str, SpanAttributeValue)> {
    let job = &claimed.job;
    let mut attributes = vec![
        ("messaging.system", SpanAttributeValue::text("hourhand")),
        (
            "messaging.operation.name",
            SpanAttributeValue::text("process"),
        ),
        (
            "messaging.operation.type",
            SpanAttributeValue::text("process"),
        ),
        (
            "messaging.destination.name",
            SpanAttributeValue::text(job.queue.as_str()),
        ),
        (
            "messaging.message.id",
            SpanAttributeValue::text(job.id.as_str()),
        ),
        ("hourhand.kind", SpanAttributeValue::text(job.kind.as_str())),
        (
            "hourhand.attempt",
            SpanAttributeValue::Number(claimed.attempt.into()),
        ),
        (
            "hourhand.outcome",
            SpanAttributeValue::text(settlement.outcome.as_str()),
        ),
    ];

    if let Some(run) = &settlement.run {
        attributes.push(("hourhand.handler", SpanAttributeValue::text(&*run.handler)));
        attributes.push((
            "hourhand.start_delay_us",
            SpanAttributeValue::Number(run.lateness_us),
        ));
    }
    if let Some(step) = settlement.step() {
        attributes.push(("hourhand.step", SpanAttributeValue::text(&*step.name)));
    }
    if calls_left_out > 0 {
        attributes.push((
            "hourhand.calls_left_out",
            SpanAttributeValue::Number(calls_left_out),
        ));
    }
    attributes
}
