//! Run handlers natively, under plain `cargo test`.
//!
//! A [`TestHost`] replaces the runner. It provides the job, the clock, state and secrets, and records
//! the handler's logs, follow-up jobs and changes to state. It refuses the calls that a runner refuses
//! under any manifest. It has no manifest, timeouts, memory limits or retries.
//!
//! ```
//! use hourhand_sdk::prelude::*;
//!
//! #[handler]
//! fn greet(ctx: &Context, name: String) -> Result<String, Failure> {
//!     match ctx.meta("language") {
//!         Some("de") => Ok(format!("Guten Tag, {name}!")),
//!         Some(other) => Err(Failure::permanent(format_args!("no greeting in {other}"))),
//!         None => Ok(format!("Hello, {name}!")),
//!     }
//! }
//!
//! // From bytes to bytes, as the runner does it:
//! let run = TestHost::new().meta("language", "de").run::<greet>(r#""Ada""#);
//! assert_eq!(run.result::<String>(), "Guten Tag, Ada!");
//!
//! // What happens to a payload of another shape:
//! let run = TestHost::new().run::<greet>("17");
//! assert!(matches!(run.outcome, Outcome::Failed(Failure::Decode(_))));
//!
//! // Or just the function, with values:
//! let greeting = TestHost::new().enter(|ctx| greet(ctx, "Bob".to_owned()));
//! assert_eq!(greeting, Ok("Hello, Bob!".to_owned()));
//! ```

pub(crate) mod async_host;
mod http;
pub(crate) mod jobs;
pub(crate) mod recorder;
mod run;
mod sql;
pub(crate) mod state;
pub(crate) mod steps;

use std::any::Any;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::time::{Duration, SystemTime};

use serde::Serialize;
use serde_json::json;

use crate::{Context, Handler};

pub use http::{Answer, SentRequest};
pub use run::{EnqueuedJob, LogLine, Outcome, Progress, TestRun};
pub use sql::{SentStatement, SqlAnswer};

use recorder::{RecordingHost, with_host};
use run::expect_json;

/// The default of [`TestHost::timeout`].
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(30);

/// Stands in for a runner. Every setting has a default: the first of 5 attempts of a job `test` that
/// was enqueued at its due time, which is now.
#[derive(Debug, Clone)]
pub struct TestHost {
    ctx: Context,
    kind: Option<String>,
    now: Option<SystemTime>,
    due_at: Option<SystemTime>,
    timeout: Duration,
    state: BTreeMap<String, Vec<u8>>,
    secrets: BTreeMap<String, String>,
    cancelled_after: Option<u32>,
    http: http::HttpMock,
    sql: sql::SqlMock,
    database_urls: BTreeMap<String, String>,
    /// The statements of the last run.
    statements: RefCell<Vec<SentStatement>>,
    /// Has the test's events and child results. Each run starts with a copy.
    initial_tracker: steps::StepTracker,
    /// The labels of the last run's steps.
    steps: RefCell<Vec<String>>,
}

impl Default for TestHost {
    fn default() -> Self {
        Self::new()
    }
}

impl TestHost {
    /// A host with the defaults.
    pub fn new() -> Self {
        let ctx = Context {
            id: "test".to_owned(),
            kind: String::new(),
            queue: String::new(),
            attempt: 1,
            max_attempts: 5,
            enqueued_at: SystemTime::UNIX_EPOCH,
            due_at: SystemTime::UNIX_EPOCH,
            deadline: SystemTime::UNIX_EPOCH,
            meta: Vec::new(),
            facts: Vec::new(),
        };

        Self {
            ctx,
            kind: None,
            now: None,
            due_at: None,
            timeout: TIMEOUT_DEFAULT,
            state: BTreeMap::new(),
            secrets: BTreeMap::new(),
            cancelled_after: None,
            http: http::HttpMock::default(),
            sql: sql::SqlMock::default(),
            database_urls: BTreeMap::new(),
            statements: RefCell::default(),
            initial_tracker: steps::StepTracker::default(),
            steps: RefCell::default(),
        }
    }

    /// Sets the job's id.
    #[must_use]
    pub fn id(mut self, id: impl Into<String>) -> Self {
        self.ctx.id = id.into();
        self
    }

    /// Sets the job's kind; by default that of the handler that runs.
    #[must_use]
    pub fn kind(mut self, kind: impl Into<String>) -> Self {
        self.kind = Some(kind.into());
        self
    }

    /// Sets the job's queue; by default its kind's name.
    #[must_use]
    pub fn queue(mut self, queue: impl Into<String>) -> Self {
        self.ctx.queue = queue.into();
        self
    }

    /// Sets which attempt it is, counted from 1.
    #[must_use]
    pub fn attempt(mut self, attempt: u32) -> Self {
        self.ctx.attempt = attempt;
        self
    }

    /// Sets how many attempts the job has.
    #[must_use]
    pub fn max_attempts(mut self, max_attempts: u32) -> Self {
        self.ctx.max_attempts = max_attempts;
        self
    }

    /// Sets the backoff after this attempt, for [`Context::retry_delay`]; by default 15 s.
    #[must_use]
    pub fn backoff(mut self, backoff: Duration) -> Self {
        self.ctx.facts.push((
            crate::context::BACKOFF_FACT.to_owned(),
            backoff.as_millis().to_string(),
        ));
        self
    }

    /// Attaches metadata to the job.
    #[must_use]
    pub fn meta(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.ctx.meta.push((key.into(), value.into()));
        self
    }

    /// Sets the trace context.
    #[must_use]
    pub fn traceparent(mut self, traceparent: impl Into<String>) -> Self {
        self.ctx
            .facts
            .push(("traceparent".to_owned(), traceparent.into()));
        self
    }

    /// Stops the handler's clock ([`Context::now`]) at `now`; by default it is the system's.
    #[must_use]
    pub fn now(mut self, now: SystemTime) -> Self {
        self.now = Some(now);
        self
    }

    /// Sets when the job was due and enqueued; by default now.
    #[must_use]
    pub fn due_at(mut self, due_at: SystemTime) -> Self {
        self.due_at = Some(due_at);
        self
    }

    /// Sets how far away the deadline is. Nothing stops a handler that takes longer.
    #[must_use]
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Adds a value, as JSON, to the handler's initial state.
    ///
    /// # Panics
    /// If the value cannot be written as JSON.
    #[must_use]
    pub fn state<T: Serialize + ?Sized>(self, key: impl Into<String>, value: &T) -> Self {
        let key = key.into();
        let bytes =
            serde_json::to_vec(value).unwrap_or_else(|error| panic!("state {key:?}: {error}"));
        self.state_bytes(key, bytes)
    }

    /// Adds bytes to the handler's initial state.
    #[must_use]
    pub fn state_bytes(mut self, key: impl Into<String>, value: impl Into<Vec<u8>>) -> Self {
        self.state.insert(key.into(), value.into());
        self
    }

    /// Lets the handler read a secret. All others are denied.
    #[must_use]
    pub fn secret(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.secrets.insert(name.into(), value.into());
        self
    }

    /// Answers the handler's HTTP requests. Without this, all are denied.
    ///
    /// ```
    /// use hourhand_sdk::prelude::*;
    ///
    /// #[handler]
    /// fn notify(ctx: &Context, url: String) -> Result<u16, Failure> {
    ///     Ok(ctx.http().post(&url).json("hello").send()?.error_unless_success()?.status())
    /// }
    ///
    /// let up = TestHost::new().http(|request| match request.method.as_str() {
    ///     "POST" => Answer::new(202),
    ///     _ => Answer::new(405),
    /// });
    /// let run = up.run::<notify>(r#""https://example.com/in""#);
    /// assert_eq!(run.requests[0].read::<String>(), "hello");
    ///
    /// let away = TestHost::new().http(|_| Answer::failed(HttpError::TimedOut("no answer".into())));
    /// let run = away.run::<notify>(r#""https://example.com/in""#);
    /// assert_eq!(run.outcome, Outcome::Failed(Failure::retry("no answer")));
    /// ```
    #[must_use]
    pub fn http(mut self, answers: impl Fn(&SentRequest) -> Answer + 'static) -> Self {
        self.http = http::HttpMock::new(answers);
        self
    }

    /// Answers the handler's statements. Without this, all are denied. To test grants, transactions
    /// and the SQL itself, use `hourhand handler test` with a database.
    ///
    /// ```
    /// use hourhand_sdk::prelude::*;
    /// use hourhand_sdk::sql::Value;
    ///
    /// #[handler]
    /// fn expire(ctx: &Context, code: String) -> Result<u64, Failure> {
    ///     Ok(ctx.sql("shop").execute("delete from coupons where code = $1", (code,))?)
    /// }
    ///
    /// let host = TestHost::new().sql(|_| SqlAnswer::changed(1));
    /// assert_eq!(host.run::<expire>(r#""SPRING""#).result::<u64>(), 1);
    /// assert_eq!(host.statements()[0].parameters, [Value::Text("SPRING".into())]);
    /// ```
    #[must_use]
    pub fn sql(mut self, answers: impl Fn(&SentStatement) -> SqlAnswer + 'static) -> Self {
        self.sql = sql::SqlMock::new(answers);
        self
    }

    /// Lets [`Context::database_url`] return the URL of a real database. The handler's driver connects to it directly,
    /// so its statements commit at once. Async handlers then run on tokio, and their timers take real time.
    ///
    /// Tokio can't run inside itself: in an async test, use the host within `tokio::task::spawn_blocking`.
    #[cfg(feature = "postgres")]
    #[must_use]
    pub fn database_url(mut self, database: impl Into<String>, url: impl Into<String>) -> Self {
        self.database_urls.insert(database.into(), url.into());
        self
    }

    /// Sends the workflow an event at the time `after` from its start. A wait without an event times out.
    ///
    /// Call it again for further events, even of the same name: they count as events with different ids.
    /// The workflow reads each once, the oldest first. Events with the same time keep the order of the calls.
    #[must_use]
    pub fn event(mut self, name: &str, payload: impl Serialize, after: Duration) -> Self {
        let events = &mut self.initial_tracker.events;
        events.push(steps::MockEvent {
            name: name.to_owned(),
            after,
            json: json!(payload).to_string(),
        });
        events.sort_by_key(|event| event.after);
        self
    }

    /// Sets the results and errors of the children of the calls with this name, in order. Further children time out.
    #[must_use]
    pub fn children(mut self, call: &str, answers: &[Result<impl Serialize, &str>]) -> Self {
        for answer in answers {
            let json = match answer {
                Ok(result) => json!({"result": result}),
                Err(message) => json!({"error": message}),
            };
            self.initial_tracker
                .child_outcomes
                .push(steps::MockChildOutcome {
                    call: call.to_owned(),
                    json: json.to_string(),
                });
        }
        self
    }

    /// Cancels the job: [`Context::is_cancelled`] returns `false` for this many calls, then `true`.
    #[must_use]
    pub fn cancelled_after(mut self, calls: u32) -> Self {
        self.cancelled_after = Some(calls);
        self
    }
}

impl TestHost {
    /// Runs the handler `H` as a runner does: from the payload's bytes to the result's.
    /// After each step, it starts the handler from the top. A step has one attempt, and waiting only moves the clock.
    pub fn run<H: Handler>(&self, payload: impl Into<Vec<u8>>) -> TestRun {
        let mut ctx = self.new_context(H::KIND);
        let payload = payload.into();
        let started_at = ctx.deadline - self.timeout;

        let recorder = self.new_recorder(&ctx);
        recorder.tracker.replace(self.initial_tracker.clone());
        recorder.tracker.borrow_mut().run_id = H::STEPS.then(|| ctx.id.clone());
        recorder.tracker.borrow_mut().renamed = H::ALIAS.map(|alias| (alias, H::KIND));

        let mut enqueued = Vec::new();
        let outcome = loop {
            let outcome = run_attempt::<H>(&recorder, &ctx, &payload);
            if matches!(outcome, Outcome::Completed(_)) {
                enqueued.extend(recorder.jobs.borrow_mut().take());
            }

            let mut tracker = recorder.tracker.borrow_mut();
            let Some(elapsed) = tracker.store_open_step(outcome.clone(), ctx.attempt) else {
                break outcome;
            };

            ctx.due_at = started_at + elapsed;
            ctx.deadline = ctx.due_at + self.timeout;
            recorder.now.set(Some(ctx.due_at));
            recorder
                .jobs
                .replace(jobs::FollowUpJobs::new(&ctx, enqueued.len()));
        };

        let stored_steps = recorder.tracker.take().stored_steps;
        let labels = stored_steps.into_iter().map(|step| step.label).collect();
        self.steps.replace(labels);
        self.statements.replace(recorder.statements.take());

        let state = match outcome {
            Outcome::Completed(_) => recorder.state.borrow_mut().take(),
            _ => self.state.clone(),
        };
        TestRun {
            logs: recorder.logs.take(),
            progress: recorder.progress.take(),
            requests: recorder.requests.take(),
            enqueued,
            state,
            outcome,
        }
    }

    /// Calls `work` with a context whose calls go to this host.
    pub fn enter<T>(&self, work: impl FnOnce(&Context) -> T) -> T {
        let ctx = self.new_context("test");
        let recorder = self.new_recorder(&ctx);
        let returned = with_host(recorder.clone(), || {
            catch_unwind(AssertUnwindSafe(|| work(&ctx)))
        });
        self.statements.replace(recorder.statements.take());

        // A call such as `step` ends the attempt by unwinding with an `Outcome`.
        returned.unwrap_or_else(|unwound| match unwound.downcast::<Outcome>() {
            Ok(outcome) => panic!("{outcome:?}"),
            Err(panic) => std::panic::resume_unwind(panic),
        })
    }

    /// The statements that the last [`run`](Self::run) or [`enter`](Self::enter) sent, in order, even if it did not complete.
    pub fn statements(&self) -> Vec<SentStatement> {
        self.statements.borrow().clone()
    }

    /// The steps that the last [`run`](Self::run) stored, such as `step "reserve"` and `wait for "paid"`.
    pub fn steps(&self) -> Vec<String> {
        self.steps.borrow().clone()
    }

    fn new_recorder(&self, ctx: &Context) -> Rc<RecordingHost> {
        let mut host = RecordingHost::new(
            ctx,
            self.now,
            self.state.clone(),
            self.secrets.clone(),
            self.cancelled_after,
            self.http.clone(),
            self.sql.clone(),
        );
        host.database_urls.clone_from(&self.database_urls);
        Rc::new(host)
    }

    fn new_context(&self, kind: &str) -> Context {
        let mut ctx = self.ctx.clone();
        ctx.kind = self.kind.clone().unwrap_or_else(|| kind.to_owned());
        if ctx.queue.is_empty() {
            ctx.queue.clone_from(&ctx.kind);
        }

        #[allow(
            clippy::disallowed_methods,
            reason = "a test host without a set time has the system's"
        )]
        let now = self.now.unwrap_or_else(SystemTime::now);
        ctx.due_at = self.due_at.unwrap_or(now);
        ctx.enqueued_at = ctx.due_at;
        ctx.deadline = now + self.timeout;
        ctx
    }
}

/// Calls the handler once, and converts its return value or its panic to an outcome.
fn run_attempt<H: Handler>(recorder: &Rc<RecordingHost>, ctx: &Context, payload: &[u8]) -> Outcome {
    let attempt = || match H::run(ctx, payload.to_vec()) {
        Ok(result) => Outcome::Completed(result),
        Err(failure) => Outcome::Failed(failure),
    };
    let returned = with_host(recorder.clone(), || catch_unwind(AssertUnwindSafe(attempt)));
    if recorder.has_reported_cancellation() {
        return Outcome::Cancelled;
    }

    // A step ends the attempt by unwinding with an `Outcome`. Anything else is a real panic.
    returned.unwrap_or_else(|unwound| match unwound.downcast::<Outcome>() {
        Ok(outcome) => *outcome,
        Err(panic) => Outcome::Panicked(panic_message(&*panic)),
    })
}

fn panic_message(panic: &(dyn Any + Send)) -> String {
    if let Some(&message) = panic.downcast_ref::<&str>() {
        message.to_owned()
    } else if let Some(message) = panic.downcast_ref::<String>() {
        message.clone()
    } else {
        "a panic without a text".to_owned()
    }
}
