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
/// More than is written, so that the scrubber sees all of a value that lies across the cut.
const HELD_LINE_BYTES_MAX: usize = 2 * LINE_BYTES_MAX;
/// What the fields of a line count against the limit, in bytes. It bounds the number of short lines.
const FIELD_BYTES: usize = 128;

/// The fields that identify an attempt in the runner's log.
#[derive(Debug)]
pub struct AttemptLogFields {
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
    attempt: AttemptLogFields,
    /// What the attempt may still send, in bytes.
    bytes_left: AtomicUsize,
    /// Its stdout and stderr. They wait for the guest's end, because a secret can span several writes and lines.
    printed: Mutex<JobLog>,
    /// With `record_without`, its lines wait too, because the scrubber may learn a hidden value only after a line has shown it.
    /// `None` once the guest has ended.
    held: Mutex<Option<Vec<(Level, String)>>>,
}

impl LogForwarder {
    pub(super) fn new(attempt: AttemptLogFields, bytes_max: usize) -> Self {
        Self {
            attempt,
            bytes_left: AtomicUsize::new(bytes_max),
            printed: Mutex::new(JobLog::new(bytes_max)),
            held: Mutex::new(Some(Vec::new())),
        }
    }

    pub(super) fn print(&self, bytes: &[u8]) {
        self.printed.lock().print(bytes);
    }

    /// Sends what has waited for the guest's end.
    pub(super) fn flush(&self, scrubber: &SecretScrubber) {
        for (level, text) in self.held.lock().take().unwrap_or_default() {
            self.write(level, &text, scrubber);
        }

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
        if !is_wanted(level) {
            return;
        }

        let cost = message.len().min(LINE_BYTES_MAX) + FIELD_BYTES;
        let spend = |left: usize| (left > 0).then(|| left.saturating_sub(cost));
        let Ok(left) = self.bytes_left.try_update(Relaxed, Relaxed, spend) else {
            return;
        };

        self.hold_or_write(level, message, scrubber);
        if left <= cost {
            self.hold_or_write(
                level,
                "further lines are only in `hourhand job logs`",
                scrubber,
            );
        }
    }

    fn hold_or_write(&self, level: Level, message: &str, scrubber: &SecretScrubber) {
        match &mut *self.held.lock() {
            Some(held) if !scrubber.pointers().is_empty() => {
                let kept = &message[..message.floor_char_boundary(HELD_LINE_BYTES_MAX)];
                held.push((level, kept.to_owned()));
            }
            _ => self.write(level, message, scrubber),
        }
    }

    fn write(&self, level: Level, message: &str, scrubber: &SecretScrubber) {
        let mut bytes = without_colours(message.into());
        scrubber.redact_output(&mut bytes);
        let text = String::from_utf8_lossy(&bytes).into_owned();
        let text = scrubber.redact_and_truncate(text, LINE_BYTES_MAX);

        let AttemptLogFields {
            id,
            kind,
            attempt,
            trace,
        } = &self.attempt;

        // `tracing` takes only a constant as a level.
        macro_rules! write_at {
            ($level:expr) => {
                tracing::event!(target: HANDLER_LOG_TARGET, $level, id, kind, attempt, trace, "{text}")
            };
        }
        match level {
            Level::ERROR => write_at!(Level::ERROR),
            Level::WARN => write_at!(Level::WARN),
            Level::INFO => write_at!(Level::INFO),
            Level::DEBUG => write_at!(Level::DEBUG),
            Level::TRACE => write_at!(Level::TRACE),
        }
    }
}

fn is_wanted(level: Level) -> bool {
    match level {
        Level::ERROR => tracing::enabled!(target: HANDLER_LOG_TARGET, Level::ERROR),
        Level::WARN => tracing::enabled!(target: HANDLER_LOG_TARGET, Level::WARN),
        Level::INFO => tracing::enabled!(target: HANDLER_LOG_TARGET, Level::INFO),
        Level::DEBUG => tracing::enabled!(target: HANDLER_LOG_TARGET, Level::DEBUG),
        Level::TRACE => tracing::enabled!(target: HANDLER_LOG_TARGET, Level::TRACE),
    }
}
