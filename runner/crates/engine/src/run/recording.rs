//! The journal of a run: whether it is recorded, and what it is used for afterwards.

use std::sync::Arc;

use hourhand_core::effects::JOURNAL_BYTES_MAX;
use hourhand_core::outcome::Outcome;
use hourhand_handlers::Handler;
use hourhand_handlers::manifest::RecordingMode;
use hourhand_handlers::route::HandlerVersionRoute;
use hourhand_sandbox::{GuestJob, Journal, JournalError, JournalRecorder, SecretScrubber};

use super::executor::JobExecutor;
use crate::canaries::shadows::{ShadowComparisonVersions, ShadowRun};
use crate::shared::active_job::ActiveJob;
use crate::shared::guest_job::effective_limits;

/// A recorder, if the manifest or a shadow needs a journal.
pub(super) fn start_recorder(
    route: &HandlerVersionRoute,
    guest_job: &GuestJob,
) -> Option<Arc<JournalRecorder>> {
    let is_recorded = route.shadow.is_some() || route.handler.record != RecordingMode::Off;
    if !is_recorded {
        return None;
    }

    JournalRecorder::record(&route.handler.sha256, guest_job)
}

/// Keeps the journal of a run that has completed or failed, and queues its shadow run.
pub(super) fn finish_recording(
    executor: &JobExecutor,
    job: &Arc<ActiveJob>,
    route: &HandlerVersionRoute,
    journal: Option<Result<Box<Journal>, JournalError>>,
    outcome: &Outcome,
) {
    let Some(journal) = journal else {
        return;
    };
    let has_failed = match outcome {
        Outcome::Retry { .. } | Outcome::Dead { .. } => true,
        Outcome::Completed { .. } => false,
        _ => return,
    };

    if let Err(reason) = keep_journal(job, &route.handler, journal.as_deref(), has_failed) {
        job.log
            .warn_uncounted(&format!("no journal of this attempt is kept: {reason}"));
    }

    if let Some((versions, candidate)) = route.shadow.clone() {
        let limits = effective_limits(job, &candidate);
        let services = Arc::<ActiveJob>::clone(job);
        // Without a journal, the job is counted as left out.
        let run = journal.ok().map(|journal| ShadowRun {
            journal: *journal,
            limits,
            services,
        });

        let shadow = ShadowComparisonVersions {
            versions,
            stable: Arc::clone(&route.handler),
            candidate,
        };
        executor.shadows.submit(shadow, run);
    }
}

/// Attaches the journal to its job, without secrets, if the manifest asks for it.
///
/// # Errors
/// A message for the job's log if the recording has failed or is too large.
fn keep_journal(
    job: &ActiveJob,
    handler: &Handler,
    journal: Result<&Journal, &JournalError>,
    has_failed: bool,
) -> Result<(), String> {
    let is_unwanted = handler.record == RecordingMode::Off
        || (handler.record == RecordingMode::Failures && !has_failed);
    if is_unwanted {
        return Ok(());
    }

    let journal = journal.map_err(JournalError::to_string)?;
    let [cleaned] = SecretScrubber::new(&[&handler.grants]).redact_journals([journal.clone()]);
    let bytes = cleaned.to_bytes();
    if bytes.len() > JOURNAL_BYTES_MAX {
        return Err(format!(
            "it has {} bytes, over the limit of {JOURNAL_BYTES_MAX}",
            bytes.len()
        ));
    }

    job.set_journal(bytes);
    Ok(())
}
