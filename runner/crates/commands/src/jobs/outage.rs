//! Lets commands that wait for a job or a deploy keep polling while the store is briefly unavailable.

use std::fmt::Display;
use std::time::Duration;

use hourhand_core::clock::{self, Monotonic};
use hourhand_core::throttled::LogThrottle;
use hourhand_store::StoreError;

use crate::print::output::{escape_line, print_note};

/// How long a command waits for an unavailable store.
const OUTAGE_MAX: Duration = Duration::from_secs(60);

/// Tracks how long the store has been unavailable to a polling command.
pub struct StoreOutageTracker {
    last_answer_at: Monotonic,
    note_throttle: LogThrottle,
}

impl Default for StoreOutageTracker {
    /// Starts as if the store had just answered.
    fn default() -> Self {
        Self {
            last_answer_at: clock::monotonic(),
            note_throttle: LogThrottle::new(),
        }
    }
}

impl StoreOutageTracker {
    /// Returns the store's answer, or `None` while the store is unavailable: the caller then retries after a pause.
    ///
    /// # Errors
    /// When the error is not transient, or the outage lasts over a minute.
    pub(crate) fn tolerate<T>(
        &mut self,
        answer: Result<T, StoreError>,
    ) -> Result<Option<T>, StoreError> {
        self.tolerate_if(answer, StoreError::is_passing)
    }

    /// Like [`Self::tolerate`], for any type of error.
    ///
    /// # Errors
    /// When the error is not transient, or the outage lasts over a minute.
    pub fn tolerate_if<T, E: Display>(
        &mut self,
        answer: Result<T, E>,
        is_transient: impl Fn(&E) -> bool,
    ) -> Result<Option<T>, E> {
        let now = clock::monotonic();
        match answer {
            Ok(answer) => {
                self.last_answer_at = now;
                Ok(Some(answer))
            }
            Err(error)
                if is_transient(&error) && now.duration_since(self.last_answer_at) < OUTAGE_MAX =>
            {
                if self.note_throttle.admit(now).is_some() {
                    print_note(&format!("waiting: {}", escape_line(&error.to_string())));
                }
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }
}
