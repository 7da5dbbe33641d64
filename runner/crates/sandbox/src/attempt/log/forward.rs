//! Copies the log of an attempt to the runner's own log, from the level that the `handler_log` setting names.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use hourhand_core::HANDLER_LOG_TARGET;
use parking_lot::Mutex;
use tracing::Level;

use super::JobLog;
use crate::SecretScrubber;
use crate::scrub::colours::without_colours;

const LINE_BYTES_MAX: usize = 8 << 10;
/// What the fields of a line count against the limit, in bytes. It bounds the number of short lines.
const FIELD_BYTES: usize = 128;

/// The fields that identify an attempt in the runner's log.
#[derive(Debug)]
pub struct ForwardedAttempt {
    /// The job's id.
    pub id: String,
    /// Its kind.
    pub kind: String,
    /// The number of the attempt.
    pub attempt: u32,
    /// The job's `traceparent`.
    pub trace: Option<String>,
}

#[derive(Debug)]
pub(super) struct LogForwarder {
    attempt: ForwardedAttempt,
    /// What the attempt may still send, in bytes.
    bytes_left: AtomicUsize,
    /// Its stdout and stderr. They wait for the guest's end, because a secret can span several writes and lines.
    printed: Mutex<JobLog>,
}

impl LogForwarder {
    pub(super) fn new(attempt: ForwardedAttempt, bytes_max: usize) -> Self {
        Self {
            attempt,
            bytes_left: AtomicUsize::new(bytes_max),
            printed: Mutex::new(JobLog::new(bytes_max)),
        }
    }

    pub(super) fn print(&self, bytes: &[u8]) {
        self.printed.lock().print(bytes);
    }

    /// Sends what the guest has printed.
    pub(super) fn flush(&self, scrubber: &SecretScrubber) {
        let mut buffer = self.printed.lock();
        let empty = JobLog::new(buffer.bytes_max);
        let printed = std::mem::replace(&mut *buffer, empty);

        printed.set_scrubber(scrubber.clone());
        printed.mark_ended();
        for line in printed.text().lines() {
            self.send(Level::INFO, line, scrubber);
        }
    }

    pub(super) fn send(&self, level: Level, message: &str, scrubber: &SecretScrubber) {
        macro_rules! send_at {
            ($level:expr) => {
                if tracing::enabled!(target: HANDLER_LOG_TARGET, $level)
                    && let Some(text) = self.admit(message, scrubber)
                {
                    let ForwardedAttempt { id, kind, attempt, trace } = &self.attempt;
                    tracing::event!(target: HANDLER_LOG_TARGET, $level, id, kind, attempt, trace, "{text}");
                }
            };
        }

        match level {
            Level::ERROR => send_at!(Level::ERROR),
            Level::WARN => send_at!(Level::WARN),
            Level::INFO => send_at!(Level::INFO),
            Level::DEBUG => send_at!(Level::DEBUG),
            Level::TRACE => send_at!(Level::TRACE),
        }
    }

    /// The scrubbed text of a line; `None` once the attempt has used up its limit.
    fn admit(&self, message: &str, scrubber: &SecretScrubber) -> Option<String> {
        let cost = message.len().min(LINE_BYTES_MAX) + FIELD_BYTES;
        let spend = |left: usize| (left > 0).then(|| left.saturating_sub(cost));
        let left = self.bytes_left.try_update(Relaxed, Relaxed, spend).ok()?;

        let mut bytes = without_colours(message.into());
        scrubber.redact_output(&mut bytes);
        let text = String::from_utf8_lossy(&bytes).into_owned();
        let mut text = scrubber.redact_and_truncate(text, LINE_BYTES_MAX);
        if left <= cost {
            text += " (further lines are only in `hourhand job logs`)";
        }
        Some(text)
    }
}
