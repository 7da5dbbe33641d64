//! Runs one job in the sandbox without a store, with the same steps as a runner.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hourhand_core::clock;
use hourhand_core::effects::Progress;
use hourhand_core::job::{MAX_ATTEMPTS_MAX, NewJob};
use hourhand_core::names::{JobId, Name};
use hourhand_core::outcome::{Outcome, RunEnd};
use hourhand_engine::{Attempt, backoff_fact, outcome_of};
use hourhand_handlers::Handler;
use hourhand_sandbox::{GuestJob, HostAccess, JobLog, RunId, Sandbox, Scrub, StopSignal};

use super::databases::{RealDatabases, TrialDatabases};
use super::http_answers::{AnswerTable, Answers};
use super::sql_answers::{SqlAnswer, one_line};
use super::state::{self, Entries, LocalServices};

/// The random value at which jitter is zero, so that the printed backoff has none.
const NO_JITTER: f64 = 0.5;

/// The job to run.
#[derive(Debug, Clone)]
pub struct TrialJob {
    /// Its id.
    pub id: JobId,
    /// Its queue; the name of the kind if `None`.
    pub queue: Option<Name>,
    /// Number of the attempt, from 1.
    pub attempt: u32,
    /// Most attempts; the handler's setting if `None`.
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
    pub state: Entries,
    /// Answers to its HTTP requests; the network if `None`.
    pub http: Option<Vec<AnswerTable>>,
    /// Answers to its statements; `None` outside of a test case.
    pub sql: Option<Vec<SqlAnswer>>,
}

impl TrialJob {
    /// Checks the job like an enqueue.
    ///
    /// # Errors
    /// When a limit is exceeded.
    pub fn validate(&self, kind: &Name) -> Result<(), String> {
        for (at, (key, _)) in self.meta.iter().enumerate() {
            if self.meta[..at].iter().any(|(before, _)| before == key) {
                return Err(format!("meta: expected each key once, got {key:?} twice"));
            }
        }
        if !(1..=MAX_ATTEMPTS_MAX).contains(&self.attempt) {
            return Err(format!("attempt: expected 1 to {MAX_ATTEMPTS_MAX}, got {}", self.attempt));
        }
        let job = NewJob {
            max_attempts: self.max_attempts,
            timeout_ms: self.timeout_ms,
            meta: self.meta.clone(),
            payload: self.payload.clone(),
            ..NewJob::new(kind.clone())
        };
        job.validate()
    }
}

/// A finished job.
#[derive(Debug, Clone)]
pub struct Trial {
    /// The handler.
    pub handler: Arc<Handler>,
    /// Number of the attempt, and most attempts.
    pub attempt: (u32, u32),
    /// The outcome, with delays without jitter.
    pub outcome: Outcome,
    /// The result, even if a record would not keep it.
    pub result: Option<Bytes>,
    /// The log.
    pub log: String,
    /// Time from start to end.
    pub duration: Duration,
    /// Most memory that it used, in bytes.
    pub(crate) memory_bytes_peak: u64,
    /// Jobs that would have been enqueued.
    pub children: Vec<NewJob>,
    /// The state before the run.
    pub state_before: Entries,
    /// The state after the run.
    pub state_after: Entries,
    /// HTTP requests, if fixtures answered them.
    pub requests: Vec<String>,
    /// Its statements, each on one line.
    pub statements: Vec<String>,
    /// Progress reports.
    pub progress: Vec<Progress>,
    /// The scrubber that has marked the message, the log, the requests, the statements and the progress.
    pub scrub: Scrub,
}

/// Runs the job. Returns soon after its timeout at the latest.
///
/// # Errors
/// When an HTTP answer is wrong.
pub async fn run(
    sandbox: &Sandbox,
    handler: &Arc<Handler>,
    job: TrialJob,
    real: &RealDatabases,
) -> Result<Trial, String> {
    let answers = job.http.as_deref().map(Answers::new).transpose()?.map(Arc::new);
    let mut limits = handler.limits.clone();
    if let Some(timeout_ms) = job.timeout_ms {
        limits.timeout_ms = limits.timeout_ms.min(timeout_ms);
    }
    let max_attempts = job.max_attempts.unwrap_or(handler.max_attempts);
    let max_attempts = handler.attempts_cap.map_or(max_attempts, |cap| max_attempts.min(cap));
    let services = Arc::new(LocalServices::new(job.state.clone()));
    let log = Arc::new(JobLog::new(limits.log_bytes));
    let databases = Arc::new(TrialDatabases::new(real, job.sql.clone(), &log));
    let offer = offer(handler, &services, answers.as_ref(), &databases);
    let guest_job = guest_job(handler, &job, max_attempts);
    let started = clock::monotonic();
    let report = sandbox
        .run_with(&handler.module, guest_job, &limits, offer, StopSignal::new(), Arc::clone(&log))
        .await;
    let duration = clock::monotonic().duration_since(started);

    let (statements, mut end) = databases.end(report.end).await;
    let effects = report.effects.filter(|_| matches!(end, RunEnd::Completed(_))).unwrap_or_default();
    let state_after = match effects.state.as_ref().map(|effects| state::changed(&job.state, effects)) {
        None => job.state.clone(),
        Some(Ok(after)) => after,
        // A runner would release the job after this state conflict, and every attempt would end the same way.
        Some(Err(conflict)) => {
            end = RunEnd::Released(conflict);
            job.state.clone()
        }
    };
    let (result, children) = match &end {
        RunEnd::Completed(result) => {
            (Some(result.clone()).filter(|bytes| !bytes.is_empty()), effects.children)
        }
        _ => (None, Vec::new()),
    };
    let policy = Attempt {
        number: job.attempt,
        max: max_attempts,
        backoff: handler.backoff,
        keep_results: handler.keep_results,
    };
    let (scrub, requests) = (log.scrub(), answers.map(|answers| answers.requests()).unwrap_or_default());
    Ok(Trial {
        handler: Arc::clone(handler),
        attempt: (job.attempt, max_attempts),
        outcome: outcome_of(end, policy, || NO_JITTER),
        result,
        log: log.text(),
        duration,
        memory_bytes_peak: report.memory_bytes_peak,
        children,
        state_before: job.state,
        state_after,
        requests: requests.iter().map(|request| scrub.marked(request)).collect(),
        statements: statements.iter().map(|text| one_line(&scrub.marked(text))).collect(),
        progress: services.progress(),
        scrub,
    })
}

fn offer(
    handler: &Handler,
    services: &Arc<LocalServices>,
    answers: Option<&Arc<Answers>>,
    databases: &Arc<TrialDatabases>,
) -> HostAccess {
    HostAccess {
        grants: Arc::clone(&handler.grants),
        services: Some(Arc::clone(services) as Arc<dyn hourhand_sandbox::HostServices>),
        http_answers: answers.map(|answers| Arc::clone(answers) as Arc<dyn hourhand_sandbox::HttpAnswers>),
        sql: Some(Arc::<TrialDatabases>::clone(databases)),
        recorder: None,
    }
}

fn guest_job(handler: &Handler, job: &TrialJob, max_attempts: u32) -> GuestJob {
    let kind = &handler.kind;
    let now_ms = clock::wall_ms();
    let due_ms = job.due_ms.unwrap_or(now_ms);
    GuestJob {
        // Fixed, as the ids of enqueued jobs are derived from it.
        run_id: RunId { record: 1, session: Arc::from("local"), token: 1 },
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
        steps: None,
    }
}
