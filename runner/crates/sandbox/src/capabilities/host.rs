//! The interface `host` of `wit/job.wit`: the functions that every handler may call.

use std::convert::Infallible;
use std::sync::Arc;

use hourhand_core::effects::{PROGRESS_BYTES_MAX, Progress};
use hourhand_core::outcome::{MESSAGE_BYTES_MAX, capped};
use wasmtime::Result;

use super::linkers::{HostFunctionName, Linkers};
use super::outside::{Call, Live, Replay};
use crate::attempt::bindings::hourhand::job::host::{self, Level};
use crate::attempt::bindings::hourhand::job::types::Refusal;
use crate::attempt::direct::variant;
use crate::attempt::guest::{GuestState, PanicReport};
use crate::journal::Recorder;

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

pub(super) fn link(linkers: &mut Linkers) -> Result<()> {
    // Log lines and panic reports are not counted: they never stop a guest.
    linkers.add_sync("host", "log", log)?;
    linkers.add_sync("host", "report-panic", report_panic)?;
    linkers.add_sync("host", "is-cancelled", is_cancelled)?;
    linkers.add("host", "progress", progress)?;
    linkers.add("host", "secret", secret)
}

fn log(guest: &mut GuestState, (level, message): (Level, String)) -> Result<()> {
    let level = match level {
        Level::Error => "ERROR",
        Level::Warn => "WARN",
        Level::Info => "INFO",
        Level::Debug => "DEBUG",
        Level::Trace => "TRACE",
    };
    guest.log.line(level, &message);
    Ok(())
}

fn report_panic(
    guest: &mut GuestState,
    (message, file, line): (String, String, u32),
) -> Result<()> {
    let message = capped(message, MESSAGE_BYTES_MAX);
    guest.panic = Some(PanicReport {
        message,
        file: capped(file, FILE_BYTES_MAX),
        line,
    });
    Ok(())
}

fn is_cancelled(guest: &mut GuestState, (): ()) -> Result<(bool,)> {
    guest.capabilities.admit_call(HostFunctionName {
        interface: "host",
        function: "is-cancelled",
    })?;
    Ok((guest.stop.is_cancelled_asks_the_guest(),))
}

async fn progress(guest: &mut GuestState, (percent, message): (u8, String)) {
    let message = guest.log.scrub().message(message, PROGRESS_BYTES_MAX);
    // The text goes to terminals.
    let message = message
        .chars()
        .map(|c| if c.is_control() { ' ' } else { c })
        .collect();
    let progress = Progress {
        percent: percent.min(100),
        message,
    };

    let gateway = &guest.capabilities.outside;
    let Ok(()) = gateway.call(&mut ReportProgress, progress).await;
}

async fn secret(guest: &mut GuestState, (name,): (String,)) -> Result<String, Refusal> {
    let secrets = &guest.capabilities.outside.grants.secrets;
    let granted = secrets
        .iter()
        .find(|secret| secret.name == name && secret.readable);

    match granted {
        Some(secret) => Ok(secret.value.0.clone()),
        None => Err(Refusal::Denied(format!(
            "reading the secret {0:?} needs {1}: [allow] secrets = [{0:?}]",
            capped(name, NAME_SHOWN_BYTES),
            guest.manifest()
        ))),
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
