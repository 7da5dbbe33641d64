//! Steps, for a handler with `steps = true`. Each attempt starts from the top, and its first new step ends it.

use std::cell::RefCell;
use std::fmt;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::host::steps::{self, Begun};
use crate::spans::whole_milliseconds;
use crate::{Context, Enqueue, Failure, FailureExt, IntoPayload};

thread_local! {
    /// The key of the open step.
    pub(crate) static KEY: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Why a step has failed for good, or why the child of a call has no result.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct StepFailed {
    /// The message of the last failure.
    pub message: String,
}

impl fmt::Display for StepFailed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for StepFailed {}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Answer<T> {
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
        run(name, false, body).or_permanent()
    }

    /// Like [`step`](Self::step), but if the step fails for good, the run goes on with the inner error.
    pub fn try_step<T: Serialize + DeserializeOwned>(
        &self,
        name: &str,
        body: impl FnOnce() -> Result<T, Failure>,
    ) -> Result<Result<T, StepFailed>, Failure> {
        Ok(run(name, true, body))
    }

    /// An idempotency key that is the same in each attempt of this step. Outside a step, the job fails for good.
    pub fn step_key(&self) -> String {
        let outside = || {
            fail(Failure::permanent(
                "step_key outside a step: call it in the step's closure",
            ))
        };
        KEY.with_borrow(Option::clone).unwrap_or_else(outside)
    }

    /// Parks the run for this long.
    pub fn sleep(&self, name: &str, duration: Duration) -> Result<(), Failure> {
        steps::sleep(name, whole_milliseconds(duration));
        Ok(())
    }

    /// Parks the run until it has the event of this name. `None` after the timeout. `()` takes any event.
    pub fn wait_for<T: DeserializeOwned>(
        &self,
        name: &str,
        timeout: Duration,
    ) -> Result<Option<T>, Failure> {
        Ok(steps::wait(name, whole_milliseconds(timeout)).map(|json| {
            let unit = serde_json::from_str("null")
                .ok()
                .filter(|_| size_of::<T>() == 0);
            unit.unwrap_or_else(|| stored(name, &json))
        }))
    }

    /// Enqueues a job of `kind` for each payload, and parks the run until all have ended. Returns their results in order.
    pub fn call<T: DeserializeOwned>(
        &self,
        name: &str,
        kind: &str,
        payloads: impl IntoIterator<Item: IntoPayload>,
        timeout: Duration,
    ) -> Result<Vec<Result<T, StepFailed>>, Failure> {
        self.call_jobs(
            name,
            payloads
                .into_iter()
                .map(|payload| self.enqueue(kind, payload)),
            timeout,
        )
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
            .map(Enqueue::for_host)
            .collect::<Result<Vec<_>, _>>()
            .or_permanent()?;
        let answers: Vec<_> = stored(name, &steps::call(name, &jobs, whole_milliseconds(timeout)));
        Ok(Vec::from_iter(answers.into_iter().map(
            |answer| match answer {
                Answer::Result(value) => Ok(value),
                Answer::Error(message) => Err(StepFailed { message }),
            },
        )))
    }
}

fn run<T: Serialize + DeserializeOwned>(
    name: &str,
    catches: bool,
    body: impl FnOnce() -> Result<T, Failure>,
) -> Result<T, StepFailed> {
    match steps::begin(name, catches) {
        Begun::Value(json) => return Ok(stored(name, &json)),
        Begun::Failed(message) => return Err(StepFailed { message }),
        Begun::Run(key) => KEY.set(Some(key)),
    }
    match serde_json::to_string(&body().unwrap_or_else(|failure| fail(failure))) {
        Ok(json) => steps::end(&json),
        Err(error) => steps::end(&format!("cannot store it: {error}")),
    }
    unreachable!("the host has ended the attempt")
}

fn stored<T: DeserializeOwned>(name: &str, json: &str) -> T {
    let unreadable = |error| {
        fail(Failure::Decode(format!(
            "the stored value of {name:?}: {error}"
        )))
    };
    serde_json::from_str(json).unwrap_or_else(unreadable)
}

fn fail(failure: Failure) -> ! {
    #[cfg(target_family = "wasm")]
    let failure = &crate::guest::lowered(failure);
    steps::fail(failure);
    unreachable!("the host has ended the attempt")
}
