//! Lets commands that wait for a job or a deploy keep polling while the store is briefly unavailable.

use std::fmt::Display;
use std::time::Duration;

use hourhand_core::clock::{self, Monotonic};
use hourhand_core::throttled::Throttled;
use hourhand_store::StoreError;

use crate::print::output::{note, plain};

/// How long a command waits for an unavailable store.
const OUTAGE_MAX: Duration = Duration::from_secs(60);

/// Tracks how long the store has been unavailable to a polling command.
pub struct Outage {
    answered: Monotonic,
    noted: Throttled,
}

impl Default for Outage {
    /// Starts as if the store had just answered.
    fn default() -> Self {
        Self {
            answered: clock::monotonic(),
            noted: Throttled::new(),
        }
    }
}

impl Outage {
    /// Returns the store's answer, or `None` while the store is unavailable: the caller then retries after a pause.
    ///
    /// # Errors
    /// When the error is not transient, or the outage lasts over a minute.
    pub(crate) fn bridge<T>(
        &mut self,
        answer: Result<T, StoreError>,
    ) -> Result<Option<T>, StoreError> {
        self.bridge_if(answer, StoreError::is_passing)
    }

    /// Like [`Self::bridge`], for any type of error.
    ///
    /// # Errors
    /// When the error is not transient, or the outage lasts over a minute.
    pub fn bridge_if<T, E: Display>(
        &mut self,
        answer: Result<T, E>,
        is_transient: impl Fn(&E) -> bool,
    ) -> Result<Option<T>, E> {
        let now = clock::monotonic();
        match answer {
            Ok(answer) => {
                self.answered = now;
                Ok(Some(answer))
            }
            Err(error)
                if is_transient(&error) && now.duration_since(self.answered) < OUTAGE_MAX =>
            {
                if self.noted.admit(now).is_some() {
                    note(&format!("waiting: {}", plain(&error.to_string())));
                }
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }
}
