//! Steps, for a handler with `steps = true`. Each attempt starts from the top, and its first new step ends it.

use std::cell::RefCell;
use std::fmt;
use std::time::Duration;

use hourhand_jobs::__private::millis_rounded_up;
use hourhand_jobs::Job;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::host::steps::{self, Begun};
use crate::{Context, Enqueue, Failure, FailureExt, IntoPayload};

thread_local! {
    /// The idempotency key of the step that is running.
    pub(crate) static CURRENT_STEP_KEY: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Why a step has failed permanently, or why the child of a call has no result.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct StepFailed {
    /// The message of the last failure.
    pub message: String,
    /// The name of the step or the call.
    pub step: String,
    /// The reason of the last failure, such as `permanent`, `error`, `timeout` or `panic`. For a child, it is always `error`.
    pub reason: String,
    /// Whether the step's own code returned a permanent failure in the step's only attempt.
    /// Otherwise the outcome is unknown: the step's requests may have had their effect.
    pub refused: bool,
}

impl fmt::Display for StepFailed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for StepFailed {}

/// An event that [`Context::wait_for_any`] has received.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    /// One of the names that the workflow has waited for.
    pub name: String,
    json: String,
}

impl Event {
    /// The payload, read as JSON. `()` takes any payload.
    ///
    /// # Errors
    /// [`Failure::Decode`] if the payload is not a `T`.
    pub fn payload<T: DeserializeOwned>(&self) -> Result<T, Failure> {
        decode_event(&self.name, &self.json)
    }
}

/// Whether a step's permanent failure ends the workflow, or is stored and returned to the handler.
#[derive(PartialEq)]
enum OnStepFailure {
    FailRun,
    Catch,
}

/// The stored outcome of one child of a call.
#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum ChildOutcome<T> {
    Result(T),
    Error(String),
}

#[allow(
    clippy::missing_errors_doc,
    reason = "a failure ends the attempt without a return"
)]
impl Context {
    /// Runs `body` as a step, or returns its stored value. An error of `body` fails the attempt: the caller never gets it.
    pub fn step<T: Serialize + DeserializeOwned>(
        &self,
        name: &str,
        body: impl FnOnce() -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        run_step(name, OnStepFailure::FailRun, body).map_err(Failure::permanent)
    }

    /// Like [`step`](Self::step), but if the step fails permanently, the workflow continues with the
    /// inner error.
    pub fn try_step<T: Serialize + DeserializeOwned>(
        &self,
        name: &str,
        body: impl FnOnce() -> Result<T, Failure>,
    ) -> Result<Result<T, StepFailed>, Failure> {
        let message = match run_step(name, OnStepFailure::Catch, body) {
            Ok(value) => return Ok(Ok(value)),
            Err(message) => message,
        };

        // `caught` stays out of `run_step`, so that only modules with `try_step` import it.
        let (reason, refused) = steps::caught();
        Ok(Err(StepFailed {
            message,
            step: name.to_owned(),
            reason,
            refused,
        }))
    }

    /// Marks a change of the code. Returns `false` where the workflow has passed this place before the change, and `true` from then on.
    ///
    /// Each call in a loop has its own stored answer. A marker is not a step. A call inside a step
    /// fails the job permanently.
    pub fn changed(&self, name: &str) -> bool {
        steps::changed(name)
    }

    /// An idempotency key that is the same in each attempt of this step. A call outside a step
    /// fails the job permanently.
    pub fn step_key(&self) -> String {
        match CURRENT_STEP_KEY.with_borrow(Option::clone) {
            Some(key) => key,
            None => fail(Failure::permanent(
                "step_key outside a step: call it in the step's closure",
            )),
        }
    }

    /// Parks the workflow for this long.
    pub fn sleep(&self, name: &str, duration: Duration) -> Result<(), Failure> {
        steps::sleep(name, millis_rounded_up(duration));
        Ok(())
    }

    /// Parks the workflow until it has the next event of this name. `None` after the timeout. `()` takes any event.
    pub fn wait_for<T: DeserializeOwned>(
        &self,
        name: &str,
        timeout: Duration,
    ) -> Result<Option<T>, Failure> {
        let Some(json) = steps::wait(name, millis_rounded_up(timeout)) else {
            return Ok(None);
        };

        let payload = decode_event(name, &json).unwrap_or_else(|failure| fail(failure));
        Ok(Some(payload))
    }

    /// Like [`wait_for`](Self::wait_for), for 1 to 20 names. Returns the oldest unread event with one of them.
    /// The first name identifies the step.
    pub fn wait_for_any(
        &self,
        names: &[&str],
        timeout: Duration,
    ) -> Result<Option<Event>, Failure> {
        let names: Vec<String> = names.iter().map(|&name| name.to_owned()).collect();
        let received = steps::wait_any(&names, millis_rounded_up(timeout));

        Ok(received.map(|(name, json)| Event { name, json }))
    }

    /// Enqueues a job of `kind` for each payload, and parks the workflow until all have ended. Returns their results in order.
    pub fn call<T: DeserializeOwned>(
        &self,
        name: &str,
        kind: &str,
        payloads: impl IntoIterator<Item: IntoPayload>,
        timeout: Duration,
    ) -> Result<Vec<Result<T, StepFailed>>, Failure> {
        let jobs = payloads
            .into_iter()
            .map(|payload| self.enqueue(kind, payload));
        self.call_jobs(name, jobs, timeout)
    }

    /// Like [`call`](Self::call), for a type that has its kind, so a wrong payload doesn't compile.
    ///
    /// ```
    /// use hourhand_jobs::Job;
    /// use hourhand_sdk::prelude::*;
    ///
    /// #[derive(Serialize, Job)]
    /// #[job(kind = "label_print")]
    /// struct PrintLabel(u64);
    ///
    /// #[handler(steps = true)]
    /// fn ship(ctx: &Context, parcels: Vec<u64>) -> Result<usize, Failure> {
    ///     let jobs = parcels.into_iter().map(PrintLabel);
    ///     let labels = ctx.call_typed::<String>("labels", jobs, hours(1))?;
    ///     Ok(labels.iter().flatten().count())
    /// }
    ///
    /// let run = TestHost::new().children("labels", &[Ok("A7"), Err("no paper")]).run::<ship>("[1, 2]");
    /// assert_eq!(run.result::<usize>(), 1);
    /// assert_eq!(run.enqueued[1].kind, "label_print");
    /// ```
    pub fn call_typed<T: DeserializeOwned>(
        &self,
        name: &str,
        jobs: impl IntoIterator<Item: Job + Serialize>,
        timeout: Duration,
    ) -> Result<Vec<Result<T, StepFailed>>, Failure> {
        let jobs = jobs.into_iter().map(|job| self.enqueue_typed(&job));
        self.call_jobs(name, jobs, timeout)
    }

    /// Like [`call`](Self::call), for jobs with settings of their own: `ctx.enqueue(kind, payload).queue("slow")`.
    pub fn call_jobs<T: DeserializeOwned>(
        &self,
        name: &str,
        jobs: impl IntoIterator<Item = Enqueue>,
        timeout: Duration,
    ) -> Result<Vec<Result<T, StepFailed>>, Failure> {
        let jobs = jobs
            .into_iter()
            .map(Enqueue::into_host_job)
            .collect::<Result<Vec<_>, _>>()
            .or_permanent()?;

        let json = steps::call(name, &jobs, millis_rounded_up(timeout));
        let outcomes: Vec<ChildOutcome<T>> = decode_or_fail(name, &json);

        let results = outcomes.into_iter().map(|outcome| match outcome {
            ChildOutcome::Result(value) => Ok(value),
            ChildOutcome::Error(message) => Err(StepFailed {
                message,
                step: name.to_owned(),
                reason: "error".to_owned(),
                refused: false,
            }),
        });
        Ok(results.collect())
    }
}

/// Returns the value or the failure message of a stored step. For a new step, runs `body` and
/// never returns, because the host ends the attempt.
fn run_step<T: Serialize + DeserializeOwned>(
    name: &str,
    on_failure: OnStepFailure,
    body: impl FnOnce() -> Result<T, Failure>,
) -> Result<T, String> {
    let catches = on_failure == OnStepFailure::Catch;
    match steps::begin(name, catches) {
        Begun::Value(json) => return Ok(decode_or_fail(name, &json)),
        Begun::Failed(message) => return Err(message),
        Begun::Run(key) => CURRENT_STEP_KEY.set(Some(key)),
    }

    let value = body().unwrap_or_else(|failure| fail(failure));
    match serde_json::to_string(&value) {
        Ok(json) => steps::end(&json),
        // The host rejects this text as invalid JSON, and fails the run with it.
        Err(error) => steps::end(&format!("cannot store it: {error}")),
    }
    unreachable!("the host has ended the attempt")
}

fn decode_or_fail<T: DeserializeOwned>(name: &str, json: &str) -> T {
    decode(name, json).unwrap_or_else(|failure| fail(failure))
}

fn decode<T: DeserializeOwned>(name: &str, json: &str) -> Result<T, Failure> {
    serde_json::from_str(json)
        .map_err(|error| Failure::Decode(format!("the stored value of {name:?}: {error}")))
}

/// Like [`decode`], but `()` and unit structs take any payload.
fn decode_event<T: DeserializeOwned>(name: &str, json: &str) -> Result<T, Failure> {
    if size_of::<T>() == 0
        && let Ok(unit) = serde_json::from_str("null")
    {
        return Ok(unit);
    }
    decode(name, json)
}

/// Fails the job permanently, because a value would be changed or lost. The handler can't ignore this, and no retry helps.
pub(crate) fn refuse_value(message: impl Into<String>) -> ! {
    fail(Failure::permanent(message.into()))
}

fn fail(failure: Failure) -> ! {
    #[cfg(target_family = "wasm")]
    let failure = &crate::guest::to_wit_failure(failure);
    steps::fail(failure);
    unreachable!("the host has ended the attempt")
}
