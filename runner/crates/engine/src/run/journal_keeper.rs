//! Keeps the journal of an attempt for replays, if the manifest asks for it.

use hourhand_core::effects::JOURNAL_BYTES_MAX;
use hourhand_handlers::Handler;
use hourhand_handlers::manifest::RecordingMode;
use hourhand_sandbox::{Journal, JournalError, SecretScrubber};

use super::attempt_listener::AttemptListener;
use super::ended_attempt::EndedAttempt;
use crate::shared::active_job::ActiveJob;

pub(crate) struct JournalKeeper;

impl AttemptListener for JournalKeeper {
    fn on_handler_end(&self, attempt: &mut EndedAttempt<'_>) {
        let Some(journal) = attempt.journal.as_ref() else {
            return;
        };
        let has_failed = attempt.has_failed();
        if !has_failed && !attempt.has_completed() {
            return;
        }

        let job = attempt.job;
        if let Err(reason) =
            keep_journal(job, &attempt.route.handler, journal.as_deref(), has_failed)
        {
            job.log
                .warn(&format!("no journal of this attempt is kept: {reason}"));
        }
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
