//! The interface `host` of `wit/job.wit`: the functions that every handler may call.

use std::convert::Infallible;
use std::sync::Arc;

use hourhand_core::effects::{JobProgress, PROGRESS_BYTES_MAX};
use hourhand_core::outcome::{MESSAGE_BYTES_MAX, capped};
use wasmtime::Result;

use super::gateway::{LiveServices, ReplayServices, ReplayableCall};
use super::linkers::{HostFunctionName, HostLinkers};
use crate::attempt::bindings::hourhand::job::host::{self, Level};
use crate::attempt::bindings::hourhand::job::types::Refusal;
use crate::attempt::direct::variant;
use crate::attempt::guest::{GuestInstanceData, GuestPanicReport};
use crate::journal::JournalRecorder;

/// The longest path in a panic report, in bytes.
const FILE_BYTES_MAX: usize = 512;
/// The longest name that a message quotes, in bytes.
pub(super) const NAME_SHOWN_BYTES: usize = 100;

variant!(host::Level {
    Error,
    Warn,
    Info,
    Debug,
    Trace
});

pub(super) fn link(linkers: &mut HostLinkers) -> Result<()> {
    // Log lines and panic reports are not counted: they never stop a guest.
    linkers.add_sync("host", "log", log)?;
    linkers.add_sync("host", "report-panic", report_panic)?;
    linkers.add_sync("host", "is-cancelled", is_cancelled)?;
    linkers.add("host", "progress", report_progress)?;
    linkers.add("host", "secret", read_secret)
}

fn log(guest: &mut GuestInstanceData, (level, message): (Level, String)) -> Result<()> {
    let level = match level {
        Level::Error => "ERROR",
        Level::Warn => "WARN",
        Level::Info => "INFO",
        Level::Debug => "DEBUG",
        Level::Trace => "TRACE",
    };
    guest.log.add_line(level, &message);
    Ok(())
}

fn report_panic(
    guest: &mut GuestInstanceData,
    (message, file, line): (String, String, u32),
) -> Result<()> {
    let message = capped(message, MESSAGE_BYTES_MAX);
    guest.panic = Some(GuestPanicReport {
        message,
        file: capped(file, FILE_BYTES_MAX),
        line,
    });
    Ok(())
}

fn is_cancelled(guest: &mut GuestInstanceData, (): ()) -> Result<(bool,)> {
    guest.capabilities.admit_call(HostFunctionName {
        interface: "host",
        function: "is-cancelled",
    })?;
    Ok((guest.stop.answer_is_cancelled(),))
}

async fn report_progress(guest: &mut GuestInstanceData, (percent, message): (u8, String)) {
    let message = guest
        .log
        .scrubber()
        .redact_and_truncate(message, PROGRESS_BYTES_MAX);
    // The text goes to terminals.
    let message = message
        .chars()
        .map(|c| if c.is_control() { ' ' } else { c })
        .collect();
    let progress = JobProgress {
        percent: percent.min(100),
        message,
    };

    let gateway = &guest.capabilities.gateway;
    let Ok(()) = gateway.call(&mut ReportProgressCall, progress).await;
}

async fn read_secret(guest: &mut GuestInstanceData, (name,): (String,)) -> Result<String, Refusal> {
    let secrets = &guest.capabilities.gateway.grants.secrets;
    let granted = secrets
        .iter()
        .find(|secret| secret.name == name && secret.readable);

    match granted {
        Some(secret) => Ok(secret.value.0.clone()),
        None => Err(Refusal::Denied(format!(
            "reading the secret {0:?} needs {1}: [allow] secrets = [{0:?}]",
            capped(name, NAME_SHOWN_BYTES),
            guest.manifest_file()
        ))),
    }
}

/// Passes progress to the runner. It has no limit of its own and no answer, so journals don't have it.
struct ReportProgressCall;

impl ReplayableCall for ReportProgressCall {
    type Request = JobProgress;
    type Answer = ();
    type Error = Infallible;

    fn admit(&mut self, _: &JobProgress) -> Result<(), Infallible> {
        Ok(())
    }

    fn record_request(
        &mut self,
        _: &JobProgress,
        _: &Arc<JournalRecorder>,
    ) -> Result<(), Infallible> {
        Ok(())
    }

    async fn call_live(
        &mut self,
        progress: JobProgress,
        live: &LiveServices,
    ) -> Result<(), Infallible> {
        if let Some(services) = &live.services {
            services.progress(progress);
        }
        Ok(())
    }

    fn record_answer(&mut self, (): &(), _: &JournalRecorder) {}

    async fn replay(&mut self, _: JobProgress, _: &ReplayServices) -> Result<(), Infallible> {
        Ok(())
    }
}
