//! The jobs of schedules, as runners and commands read them.

use hourhand_store::StoreError;

pub mod skipping;
pub mod slot_jobs;

/// Why a stored schedule can't be read or planned. The store itself has refused nothing.
pub fn error_reason(error: StoreError) -> String {
    match error {
        StoreError::Refused {
            message: reason, ..
        } => reason,
        other => other.to_string(),
    }
}
