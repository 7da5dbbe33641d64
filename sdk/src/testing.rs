//! Run handlers natively, under plain `cargo test`.
//!
//! A [`TestHost`] stands in for the runner: it says what the handler sees of its job and what time it
//! is, serves its state and its secrets, and keeps what it logged, enqueued and remembered. It refuses what a runner refuses under any
//! manifest. What a runner adds around it (the manifest, timeouts, memory limits, retries) is not there.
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

mod http;
pub(crate) mod jobs;
pub(crate) mod recorder;
mod reserved;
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

use recorder::{Recorder, entered};
use run::read;

/// What the job's timeout is until [`TestHost::timeout`] says otherwise.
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
    answers: http::Answers,
    databases: sql::Answers,
    /// Those of the last run.
    statements: RefCell<Vec<SentStatement>>,
    life: steps::Life,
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
            answers: http::Answers::default(),
            databases: sql::Answers::default(),
            statements: RefCell::default(),
            life: steps::Life::default(),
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

    /// Attaches a piece of meta data.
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

    /// Sets when the job was to start, which is also when it was enqueued; by default now.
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

    /// Puts a value, written as JSON, into the state that the handler finds.
    ///
    /// # Panics
    /// When it cannot be written as JSON: the test has failed.
    #[must_use]
    pub fn state<T: Serialize + ?Sized>(self, key: impl Into<String>, value: &T) -> Self {
        let key = key.into();
        let bytes =
            serde_json::to_vec(value).unwrap_or_else(|error| panic!("state {key:?}: {error}"));
        self.state_bytes(key, bytes)
    }

    /// Puts bytes into the state that the handler finds.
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
        self.answers = http::Answers::new(answers);
        self
    }

    /// Answers the handler's statements. Without this, all are denied. Grants and transactions are not there: to try
    /// those, and the statements themselves, use `hourhand handler test` with a database.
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
        self.databases = sql::Answers::new(answers);
        self
    }

    /// Sends the run an event at the time `after` from its start. A wait without an event times out.
    ///
    /// Call it again for further events, also of the same name: they count as events with different ids.
    /// The run reads each once, the oldest first. Events with the same time keep the order of the calls.
    #[must_use]
    pub fn event(mut self, name: &str, payload: impl Serialize, after: Duration) -> Self {
        self.life.events.push(steps::GivenEvent {
            name: name.to_owned(),
            after,
            json: json!(payload).to_string(),
        });
        self.life.events.sort_by_key(|event| event.after);
        self
    }

    /// Sets the results and errors of the children of the calls with this name, in order. Further children time out.
    #[must_use]
    pub fn children(mut self, call: &str, answers: &[Result<impl Serialize, &str>]) -> Self {
        for answer in answers {
            let json = answer
                .as_ref()
                .map_or_else(|why| json!({"error": why}), |it| json!({"result": it}));
            self.life.answers.push((call.to_owned(), json.to_string()));
        }
        self
    }

    /// Cancels the job: [`Context::is_cancelled`] says no so many times, and then yes.
    #[must_use]
    pub fn cancelled_after(mut self, asked: u32) -> Self {
        self.cancelled_after = Some(asked);
        self
    }
}

impl TestHost {
    /// Runs the handler `H` as a runner does: from the payload's bytes to the result's.
    /// After each step, it starts the handler from the top. A step has one attempt, and waiting only moves the clock.
    pub fn run<H: Handler>(&self, payload: impl Into<Vec<u8>>) -> TestRun {
        let (mut ctx, payload, mut enqueued) = (self.context(H::KIND), payload.into(), Vec::new());
        let (recorder, start) = (self.recorder(&ctx), ctx.deadline - self.timeout);
        recorder.life.replace(self.life.clone());
        recorder.life.borrow_mut().run = H::STEPS.then(|| ctx.id.clone());
        let outcome = loop {
            let attempt = || catch_unwind(AssertUnwindSafe(|| H::run(&ctx, payload.clone())));
            let outcome = match entered(recorder.clone(), attempt) {
                _ if recorder.has_told_cancelled() => Outcome::Cancelled,
                Ok(Ok(result)) => Outcome::Completed(result),
                Ok(Err(failure)) => Outcome::Failed(failure),
                Err(end) => end
                    .downcast()
                    .map_or_else(|panic| Outcome::Panicked(text(&*panic)), |end| *end),
            };
            if matches!(outcome, Outcome::Completed(_)) {
                enqueued.extend(recorder.jobs.borrow_mut().take());
            }
            let Some(waited) = recorder
                .life
                .borrow_mut()
                .store(outcome.clone(), ctx.attempt)
            else {
                break outcome;
            };
            (ctx.due_at, ctx.deadline) = (start + waited, start + waited + self.timeout);
            recorder.now.set(Some(ctx.due_at));
            recorder.jobs.replace(jobs::Jobs::of(&ctx, enqueued.len()));
        };
        self.steps.replace(
            recorder
                .life
                .take()
                .done
                .into_iter()
                .map(|step| step.label)
                .collect(),
        );
        self.statements.replace(recorder.statements.take());
        let completed = matches!(outcome, Outcome::Completed(_));
        TestRun {
            logs: recorder.logs.take(),
            progress: recorder.progress.take(),
            requests: recorder.requests.take(),
            enqueued,
            state: if completed {
                recorder.state.borrow_mut().take()
            } else {
                self.state.clone()
            },
            outcome,
        }
    }

    /// Calls `work` with a context, and with this host behind it.
    pub fn enter<T>(&self, work: impl FnOnce(&Context) -> T) -> T {
        let ctx = self.context("test");
        let recorder = self.recorder(&ctx);
        let returned = entered(recorder.clone(), || {
            catch_unwind(AssertUnwindSafe(|| work(&ctx)))
        });
        self.statements.replace(recorder.statements.take());
        returned.unwrap_or_else(|end| match end.downcast::<Outcome>() {
            Ok(outcome) => panic!("{outcome:?}"),
            Err(panic) => std::panic::resume_unwind(panic),
        })
    }

    /// The statements that the last [`run`](Self::run) or [`enter`](Self::enter) sent, in order, also when it did not complete.
    pub fn statements(&self) -> Vec<SentStatement> {
        self.statements.borrow().clone()
    }

    /// The steps that the last [`run`](Self::run) stored, such as `step "reserve"` and `wait for "paid"`.
    pub fn steps(&self) -> Vec<String> {
        self.steps.borrow().clone()
    }

    fn recorder(&self, ctx: &Context) -> Rc<Recorder> {
        Rc::new(Recorder::new(
            ctx,
            self.now,
            self.state.clone(),
            self.secrets.clone(),
            self.cancelled_after,
            self.answers.clone(),
            self.databases.clone(),
        ))
    }

    fn context(&self, kind: &str) -> Context {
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

fn text(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
    text.or_else(|| panic.downcast_ref().cloned())
        .unwrap_or_else(|| "a panic without a text".to_owned())
}
