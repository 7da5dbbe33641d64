//! Runs one job in the sandbox without a store, as a runner would. A handler with steps gets a sandbox for each.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hourhand_core::clock;
use hourhand_core::cpu_usage::CpuUsage;
use hourhand_core::effects::JobProgress;
use hourhand_core::job::{MAX_ATTEMPTS_MAX, NewJob};
use hourhand_core::names::{JobId, Name};
use hourhand_core::outcome::{Outcome, SandboxOutcome};
use hourhand_core::steps::Step;
use hourhand_engine::{AttemptRetrySettings, backoff_fact, decide_outcome};
use hourhand_handlers::Handler;
use hourhand_sandbox::{
    AttemptGrantsAndServices, AttemptId, GuestJob, JobLog, Sandbox, SecretScrubber, StopSignal,
    WorkflowRunHistory,
};

use super::TrialInputError;
use super::databases::{RealDatabases, TrialSqlExecutor};
use super::http_answers::{HttpMockSpec, MockHttpResponder};
use super::sql_answers::{SqlMockRule, collapse_whitespace};
use super::state::{self, HandlerStateMap, TrialHostServices};
use super::steps::{MockStepInputs, step_label};

/// The random value at which jitter is zero, so that the printed backoff has none.
const NO_JITTER: f64 = 0.5;
const TRANSACTION_LOST_MESSAGE: &str = "the trial's transaction has ended, with the writes of earlier steps: mock the statements, or use `hourhand dev`";

/// The job to run.
#[derive(Debug, Clone)]
pub struct LocalTrialJob {
    /// Its id.
    pub id: JobId,
    /// Its queue; the name of the kind if `None`.
    pub queue: Option<Name>,
    /// Number of the attempt, from 1.
    pub attempt: u32,
    /// Maximum number of attempts; the handler's setting if `None`.
    pub max_attempts: Option<u32>,
    /// Timeout in milliseconds, capped at the handler's timeout.
    pub timeout_ms: Option<u64>,
    /// Due time, in milliseconds since 1970; now if `None`.
    pub due_ms: Option<u64>,
    /// Metadata.
    pub meta: Vec<(String, String)>,
    /// Payload.
    pub payload: Bytes,
    /// The handler's state before the run.
    pub state: HandlerStateMap,
    /// Answers to its HTTP requests; the network if `None`.
    pub http_mocks: Option<Vec<HttpMockSpec>>,
    /// Answers to its statements; `None` outside of a test case.
    pub sql_mocks: Option<Vec<SqlMockRule>>,
    /// Events, and answers to its calls.
    pub step_inputs: MockStepInputs,
}

impl LocalTrialJob {
    /// Checks the job like an enqueue.
    ///
    /// # Errors
    /// When a limit is exceeded.
    pub fn validate(&self, kind: &Name) -> Result<(), TrialInputError> {
        for (index, (key, _)) in self.meta.iter().enumerate() {
            if self.meta[..index].iter().any(|(before, _)| before == key) {
                return Err(TrialInputError(format!(
                    "meta: expected each key once, got {key:?} twice"
                )));
            }
        }
        if !(1..=MAX_ATTEMPTS_MAX).contains(&self.attempt) {
            return Err(TrialInputError(format!(
                "attempt: expected 1 to {MAX_ATTEMPTS_MAX}, got {}",
                self.attempt
            )));
        }

        let job = NewJob {
            max_attempts: self.max_attempts,
            timeout_ms: self.timeout_ms,
            meta: self.meta.clone(),
            payload: self.payload.clone(),
            ..NewJob::new(kind.clone())
        };
        job.validate()
            .and(self.step_inputs.check())
            .map_err(TrialInputError)
    }
}

/// A step that a trial has taken.
#[derive(Debug, Clone)]
pub struct LabelledWorkflowStep {
    /// The text by which a test case expects it.
    pub label: String,
    pub step: Step,
}

/// A finished job.
#[derive(Debug, Clone)]
pub struct LocalTrialResult {
    /// The handler.
    pub handler: Arc<Handler>,
    /// Number of the attempt.
    pub attempt: u32,
    /// The maximum number of attempts.
    pub max_attempts: u32,
    /// The outcome, with delays without jitter.
    pub outcome: Outcome,
    /// The result, even if a record would not keep it.
    pub result: Option<Bytes>,
    /// The log.
    pub log: String,
    /// Time from start to end.
    pub duration: Duration,
    /// The sum over its steps.
    pub(crate) cpu: CpuUsage,
    /// Peak memory use, in bytes.
    pub(crate) memory_bytes_peak: u64,
    /// Jobs that would have been enqueued.
    pub children: Vec<NewJob>,
    /// The state before the run.
    pub state_before: HandlerStateMap,
    /// The state after the run.
    pub state_after: HandlerStateMap,
    /// HTTP requests, if fixtures answered them.
    pub requests: Vec<String>,
    /// Its statements, each on one line.
    pub statements: Vec<String>,
    /// Its steps.
    pub steps: Vec<LabelledWorkflowStep>,
    /// Progress reports.
    pub progress: Vec<JobProgress>,
    /// The scrubber that has marked the message, the log, the requests, the statements and the progress.
    pub scrubber: SecretScrubber,
}

/// Runs the job. Each step has one attempt, which ends soon after its timeout at the latest.
///
/// # Errors
/// When an HTTP answer is wrong.
pub async fn run(
    sandbox: &Sandbox,
    handler: &Arc<Handler>,
    mut job: LocalTrialJob,
    real_databases: &RealDatabases,
) -> Result<LocalTrialResult, TrialInputError> {
    let http_responder = match &job.http_mocks {
        Some(specs) => Some(Arc::new(MockHttpResponder::new(specs)?)),
        None => None,
    };

    let mut limits = handler.limits.clone();
    if let Some(timeout_ms) = job.timeout_ms {
        limits.timeout_ms = limits.timeout_ms.min(timeout_ms);
    }
    let mut max_attempts = job.max_attempts.unwrap_or(handler.max_attempts);
    if let Some(cap) = handler.attempts_cap {
        max_attempts = max_attempts.min(cap);
    }

    let services = Arc::new(TrialHostServices::new(job.state.clone()));
    let log = Arc::new(JobLog::new(limits.log_bytes));
    let sql_executor = Arc::new(TrialSqlExecutor::new(
        real_databases,
        job.sql_mocks.clone(),
        &log,
    ));

    let now_ms = clock::wall_ms();
    let mut steps = Vec::new();
    let mut children = Vec::new();
    let mut duration = Duration::ZERO;
    let mut cpu = CpuUsage::default();
    let mut memory_bytes_peak = 0;

    // Each iteration runs one step, or the whole of a handler without steps.
    let (mut end, effects) = loop {
        let access = host_access(handler, &services, http_responder.as_ref(), &sql_executor);
        let guest_job = guest_job(handler, &job, max_attempts, now_ms, &steps);
        let started = clock::monotonic();
        let report = sandbox
            .run_with(
                &handler.module,
                guest_job,
                &limits,
                access,
                StopSignal::new(),
                Arc::clone(&log),
            )
            .await;
        duration += clock::monotonic().duration_since(started);
        cpu += report.cpu.unwrap_or_default();
        memory_bytes_peak = report.memory_bytes_peak.max(memory_bytes_peak);

        let mut end = sql_executor.finish_attempt(report.outcome).await;
        let has_failed = !matches!(end, SandboxOutcome::Completed(_));
        let effects = match report.effects {
            Some(effects) if !has_failed => effects,
            _ => Default::default(),
        };
        let Some(mut new) = report.step else {
            break (end, effects);
        };

        match &mut end {
            SandboxOutcome::Completed(_) => job
                .step_inputs
                .resolve_step(&mut new.step, effects.children.len()),
            SandboxOutcome::Failed {
                reason, message, ..
            }
            | SandboxOutcome::Permanent { reason, message } => {
                new.step
                    .end_with_caught_failure(*reason, message.clone(), job.attempt == 1);
                *message = log.scrubber().redacted(&format!("{}: {message}", new.step));
            }
            _ => break (end, effects),
        }
        steps.push(new.step);
        if has_failed && !new.catches_failure {
            break (end, effects);
        }

        let grants_to_undo: &[_] = if has_failed { &handler.grants.sql } else { &[] };
        let is_transaction_intact = sql_executor.rehearsal.end_step(grants_to_undo).await;
        if !is_transaction_intact {
            break (
                SandboxOutcome::Released(TRANSACTION_LOST_MESSAGE.to_owned()),
                effects,
            );
        }
        children.extend(effects.children);
    };

    let statements = sql_executor.roll_back().await;
    for unused in job.step_inputs.unused_warnings() {
        log.warn(&format!("mock: {unused}"));
    }

    let changed_state = effects
        .state
        .as_ref()
        .map(|effects| state::apply_changes(&job.state, effects));
    let state_after = match changed_state {
        None => job.state.clone(),
        Some(Ok(after)) => after,
        // A runner would release the job after this state conflict, and every attempt would end the same way.
        Some(Err(conflict)) => {
            end = SandboxOutcome::Released(conflict);
            job.state.clone()
        }
    };

    let mut result = None;
    if let SandboxOutcome::Completed(bytes) = &end {
        result = (!bytes.is_empty()).then(|| bytes.clone());
        children.extend(effects.children);
    }

    let policy = AttemptRetrySettings {
        number: job.attempt,
        max_attempts,
        backoff: handler.backoff,
        keep_results: handler.keep_results,
    };
    let scrubber = log.scrubber();
    let requests = http_responder
        .map(|http_responder| http_responder.requests())
        .unwrap_or_default();

    Ok(LocalTrialResult {
        handler: Arc::clone(handler),
        attempt: job.attempt,
        max_attempts,
        outcome: decide_outcome(end, policy, || NO_JITTER),
        result,
        log: log.text(),
        duration,
        cpu,
        memory_bytes_peak,
        children,
        state_before: job.state,
        state_after,
        requests: requests
            .iter()
            .map(|request| scrubber.redacted(request))
            .collect(),
        statements: statements
            .iter()
            .map(|text| collapse_whitespace(&scrubber.redacted(text)))
            .collect(),
        steps: steps
            .into_iter()
            .map(|step| LabelledWorkflowStep {
                label: scrubber.redacted(&step_label(&step)),
                step,
            })
            .collect(),
        progress: services.progress(),
        scrubber,
    })
}

fn host_access(
    handler: &Handler,
    services: &Arc<TrialHostServices>,
    http_responder: Option<&Arc<MockHttpResponder>>,
    sql_executor: &Arc<TrialSqlExecutor>,
) -> AttemptGrantsAndServices {
    AttemptGrantsAndServices {
        grants: Arc::clone(&handler.grants),
        services: Some(Arc::clone(services) as Arc<dyn hourhand_sandbox::HostServices>),
        http_mock: http_responder.map(|http_responder| {
            Arc::clone(http_responder) as Arc<dyn hourhand_sandbox::HttpMock>
        }),
        sql: Some(Arc::<TrialSqlExecutor>::clone(sql_executor)),
        recorder: None,
    }
}

fn guest_job(
    handler: &Handler,
    job: &LocalTrialJob,
    max_attempts: u32,
    now_ms: u64,
    done: &[Step],
) -> GuestJob {
    let aliases = &handler.grants.aliases;
    let kind = aliases.stored_name(&handler.kind);
    let due_ms = job.due_ms.unwrap_or(now_ms);

    GuestJob {
        aliases: aliases.clone(),
        weight: 1,
        // Fixed, as the ids of enqueued jobs are derived from it.
        attempt_id: AttemptId {
            record: 1,
            session: Arc::from("local"),
            token: 1 + done.len() as u64,
        },
        id: job.id.to_string(),
        kind: kind.to_string(),
        queue: job.queue.as_ref().unwrap_or(kind).to_string(),
        attempt: job.attempt,
        max_attempts,
        enqueued_ms: due_ms.min(now_ms),
        due_ms,
        meta: job.meta.clone(),
        facts: vec![backoff_fact(&handler.backoff, job.attempt, 0.0)],
        payload: job.payload.clone(),
        steps: handler.has_steps.then(|| WorkflowRunHistory {
            key: job.id.to_string(),
            done: done.into(),
            has_expired: false,
            is_retried: false,
        }),
    }
}
