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
    /// One of the names that the run has waited for.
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
        run(name, false, body).map_err(Failure::permanent)
    }

    /// Like [`step`](Self::step), but if the step fails for good, the run goes on with the inner error.
    pub fn try_step<T: Serialize + DeserializeOwned>(
        &self,
        name: &str,
        body: impl FnOnce() -> Result<T, Failure>,
    ) -> Result<Result<T, StepFailed>, Failure> {
        // `caught` stays out of `run`, so that only modules with `try_step` import it.
        Ok(run(name, true, body).map_err(|message| {
            let (reason, refused) = steps::caught();
            StepFailed {
                message,
                step: name.to_owned(),
                reason,
                refused,
            }
        }))
    }

    /// Marks a change of the code. Returns `false` where the run has passed this place before the change, and `true` from then on.
    ///
    /// Each call in a loop has its own, lasting answer. A marker is not a step. Inside a step, the job fails for good.
    pub fn changed(&self, name: &str) -> bool {
        steps::changed(name)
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

    /// Parks the run until it has the next event of this name. `None` after the timeout. `()` takes any event.
    pub fn wait_for<T: DeserializeOwned>(
        &self,
        name: &str,
        timeout: Duration,
    ) -> Result<Option<T>, Failure> {
        let Some(json) = steps::wait(name, whole_milliseconds(timeout)) else {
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
        let received = steps::wait_any(&names, whole_milliseconds(timeout));

        Ok(received.map(|(name, json)| Event { name, json }))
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
                Answer::Error(message) => Err(StepFailed {
                    message,
                    step: name.to_owned(),
                    reason: "error".to_owned(),
                    refused: false,
                }),
            },
        )))
    }
}

/// Runs a new step. For a stored step, returns its value or the message of its failure.
fn run<T: Serialize + DeserializeOwned>(
    name: &str,
    catches: bool,
    body: impl FnOnce() -> Result<T, Failure>,
) -> Result<T, String> {
    match steps::begin(name, catches) {
        Begun::Value(json) => return Ok(stored(name, &json)),
        Begun::Failed(message) => return Err(message),
        Begun::Run(key) => KEY.set(Some(key)),
    }
    match serde_json::to_string(&body().unwrap_or_else(|failure| fail(failure))) {
        Ok(json) => steps::end(&json),
        Err(error) => steps::end(&format!("cannot store it: {error}")),
    }
    unreachable!("the host has ended the attempt")
}

fn stored<T: DeserializeOwned>(name: &str, json: &str) -> T {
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

fn fail(failure: Failure) -> ! {
    #[cfg(target_family = "wasm")]
    let failure = &crate::guest::lowered(failure);
    steps::fail(failure);
    unreachable!("the host has ended the attempt")
}
