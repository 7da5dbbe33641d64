//! An operator's edit of a job.

use bytes::Bytes;
use hourhand_core::job::{PAYLOAD_BYTES_MAX, Priority};

use crate::StoreError;

/// The event of an edit.
pub const EDITED: &str = "edited";

/// A change to the record of a job.
#[derive(Debug, Clone, Default)]
pub struct JobAmendment {
    /// `None` keeps the payload.
    pub payload: Option<Bytes>,
    /// `None` keeps the priority.
    pub priority: Option<Priority>,
    /// Pairs that replace those with their keys. They must not change the job's key, batch or id.
    pub meta: Vec<(String, String)>,
    /// Whether the same step makes the change [`JobChange::Requeue`](crate::JobChange::Requeue), unless
    /// the job is ready.
    pub requeue: bool,
}

impl JobAmendment {
    /// Checks the size of the payload.
    pub fn check(&self) -> Result<(), StoreError> {
        let bytes = self.payload.as_ref().map_or(0, Bytes::len);
        if bytes > PAYLOAD_BYTES_MAX {
            return Err(StoreError::Invalid(format!(
                "payload of {bytes} bytes: expected at most {PAYLOAD_BYTES_MAX} (1 MiB)"
            )));
        }
        Ok(())
    }
}
