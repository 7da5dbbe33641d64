//! The functions that a guest may call: those of `wit/job.wit`.
//!
//! Every call but those of the log is counted, and every argument is limited. Jobs and state that the guest writes are
//! kept until it completes.

use std::convert::Infallible;
use std::sync::Arc;

use futures_util::FutureExt;
use hourhand_core::effects::{PROGRESS_BYTES_MAX, Progress};
use hourhand_core::names::Name;
use hourhand_core::outcome::{MESSAGE_BYTES_MAX, capped};
use wasmtime::Result as Trapping;

use super::outside::{Call, Live, Outside, Replay};
use crate::journal::Recorder;

use crate::attempt::bindings::hourhand::job::types::Refusal;
use crate::attempt::bindings::hourhand::job::{host, jobs, state, types};
use crate::attempt::guest::{GuestState, PanicReport};
use crate::capabilities::jobs::not_granted;
use crate::capabilities::state::StateBuffer;

/// The longest path in a panic report, in bytes.
const FILE_BYTES_MAX: usize = 512;
/// The longest name that a message quotes, in bytes.
const NAME_SHOWN_BYTES: usize = 100;

/// Host calls of one attempt, without those of the log. One more stops it with reason `denied`.
pub const HOST_CALLS_MAX: u64 = 10_000_000;

/// The guest has made too many host calls.
#[derive(Debug, thiserror::Error)]
#[error("more than {HOST_CALLS_MAX} host calls in one attempt")]
pub(crate) struct TooManyCalls;

impl types::Host for GuestState {}

impl host::Host for GuestState {
    fn log(&mut self, level: host::Level, message: String) {
        let level = match level {
            host::Level::Error => "ERROR",
            host::Level::Warn => "WARN",
            host::Level::Info => "INFO",
            host::Level::Debug => "DEBUG",
            host::Level::Trace => "TRACE",
        };
        self.log.line(level, &message);
    }

    fn report_panic(&mut self, message: String, file: String, line: u32) {
        let message = capped(message, MESSAGE_BYTES_MAX);
        self.panic = Some(PanicReport { message, file: capped(file, FILE_BYTES_MAX), line });
    }

    fn progress(&mut self, percent: u8, message: String) -> Trapping<()> {
        self.count_call()?;
        // The text goes to terminals.
        let message = message.chars().map(|c| if c.is_control() { ' ' } else { c });
        let message = capped(message.take(PROGRESS_BYTES_MAX + 1).collect(), PROGRESS_BYTES_MAX);
        let progress = Progress { percent: percent.min(100), message };
        self.outside.call(&mut ReportProgress, progress).now_or_never();
        Ok(())
    }

    fn is_cancelled(&mut self) -> Trapping<bool> {
        self.count_call()?;
        Ok(self.stop.is_cancelled_asks_the_guest())
    }

    fn secret(&mut self, name: String) -> Trapping<Result<String, Refusal>> {
        self.count_call()?;
        let granted =
            self.outside.grants.secrets.iter().find(|secret| secret.name == name && secret.readable);
        let answer = match granted {
            Some(secret) => Ok(secret.value.0.clone()),
            None => Err(Refusal::Denied(format!(
                "reading the secret {0:?} needs {1}: [allow] secrets = [{0:?}]",
                capped(name, NAME_SHOWN_BYTES),
                self.manifest()
            ))),
        };
        Ok(self.noted(answer))
    }
}

impl jobs::Host for GuestState {
    fn enqueue(&mut self, job: jobs::NewJob) -> Trapping<Result<String, Refusal>> {
        self.count_call()?;
        self.usage.count_soon();
        let manifest = self.manifest();
        let answer = match (&mut self.enqueued_jobs, &self.outside.grants.enqueue) {
            (Some(enqueued_jobs), Some(grant)) => enqueued_jobs.add(job, grant, &manifest),
            _ => Err(Name::new(&job.kind).map_or_else(
                |error| Refusal::Invalid(error.to_string()),
                |kind| not_granted(&kind, None, &manifest),
            )),
        };
        Ok(self.noted(answer))
    }
}

impl state::Host for GuestState {
    async fn get(&mut self, key: String) -> Trapping<Result<Option<Vec<u8>>, Refusal>> {
        self.count_call()?;
        self.usage.count_soon();
        let answer = match self.bucket() {
            Ok((bucket, outside)) => bucket.get(&key, outside).await,
            Err(refusal) => Err(refusal),
        };
        Ok(self.noted(answer))
    }

    async fn set(&mut self, key: String, value: Vec<u8>) -> Trapping<Result<(), Refusal>> {
        self.count_call()?;
        self.usage.count_soon();
        let answer = match self.bucket() {
            Ok((bucket, outside)) => bucket.set(&key, value, outside).await,
            Err(refusal) => Err(refusal),
        };
        Ok(self.noted(answer))
    }

    async fn delete(&mut self, key: String) -> Trapping<Result<(), Refusal>> {
        self.count_call()?;
        self.usage.count_soon();
        let answer = match self.bucket() {
            Ok((bucket, outside)) => bucket.delete(&key, outside).await,
            Err(refusal) => Err(refusal),
        };
        Ok(self.noted(answer))
    }

    async fn increment(&mut self, key: String, by: i64) -> Trapping<Result<i64, Refusal>> {
        self.count_call()?;
        self.usage.count_soon();
        let answer = match self.bucket() {
            Ok((bucket, outside)) => bucket.increment(&key, by, outside).await,
            Err(refusal) => Err(refusal),
        };
        Ok(self.noted(answer))
    }
}

impl GuestState {
    fn count_call(&mut self) -> Trapping<()> {
        self.calls += 1;
        if self.calls > HOST_CALLS_MAX { Err(TooManyCalls.into()) } else { Ok(()) }
    }

    /// Records a denial or an exceeded limit. If the attempt later fails, the refusal is reported as the cause.
    fn noted<T>(&mut self, answer: Result<T, Refusal>) -> Result<T, Refusal> {
        if let Err(Refusal::Denied(text) | Refusal::Limit(text)) = &answer {
            self.denial = Some(text.clone());
        }
        answer
    }

    fn bucket(&mut self) -> Result<(&mut StateBuffer, &Outside), Refusal> {
        let Some(grant) = &self.outside.grants.state else {
            return Err(Refusal::Denied(format!("state needs {}: [allow] state = true", self.manifest())));
        };
        let bucket = self.state_buffer.get_or_insert_with(|| Box::new(StateBuffer::new(grant.clone())));
        Ok((bucket, &self.outside))
    }
}

/// Passes progress to the runner. It has no limit of its own and no answer, so journals don't have it.
struct ReportProgress;

impl Call for ReportProgress {
    type Request = Progress;
    type Answer = ();
    type Error = Infallible;

    fn admit(&mut self, _: &Progress) -> Result<(), Infallible> {
        Ok(())
    }

    fn record_request(&mut self, _: &Progress, _: &Arc<Recorder>) -> Result<(), Infallible> {
        Ok(())
    }

    async fn live(&mut self, progress: Progress, live: &Live) -> Result<(), Infallible> {
        if let Some(services) = &live.services {
            services.progress(progress);
        }
        Ok(())
    }

    fn record_answer(&mut self, (): &(), _: &Recorder) {}

    async fn replay(&mut self, _: Progress, _: &Replay) -> Result<(), Infallible> {
        Ok(())
    }
}
