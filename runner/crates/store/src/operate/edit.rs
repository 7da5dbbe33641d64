//! An operator's edit of a job.

use bytes::Bytes;
use hourhand_core::job::{PAYLOAD_BYTES_MAX, TokenBatchNameSuffix};

use crate::StoreError;

/// The event of an edit.
pub const EDITED: &str = "edited";

/// A new payload for a job.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PayloadEdit {
    /// The new payload.
    pub payload: Bytes,
    /// Whether the same step makes the change [`JobChange::Requeue`](crate::JobChange::Requeue), unless
    /// the job is ready.
    pub requeue: bool,
    /// The scope of a bound token that edits the job. The job gets it, so that its handler can
    /// reach no other batches.
    pub scope: Option<TokenBatchNameSuffix>,
}

/// A change to the record of a job.
#[derive(Debug, Clone, Default)]
pub struct JobAmendment {
    /// `None` keeps the payload.
    pub payload: Option<Bytes>,
    /// Pairs that replace those with their keys. They must not change the job's key, batch or id.
    pub meta: Vec<(String, String)>,
    /// See [`PayloadEdit::requeue`].
    pub requeue: bool,
}

impl JobAmendment {
    /// Checks the size of the payload.
    pub fn check(&self) -> Result<(), StoreError> {
        check_payload_size(self.payload.as_deref().unwrap_or_default())
    }
}

impl PayloadEdit {
    /// Checks the size of the payload.
    pub fn check(&self) -> Result<(), StoreError> {
        check_payload_size(&self.payload)
    }

    /// The pair that the scope adds to the job's metadata.
    pub fn meta_pair(&self) -> Option<(String, String)> {
        let mut meta = Vec::new();
        self.scope.as_ref()?.put(&mut meta);
        meta.pop()
    }
}

fn check_payload_size(payload: &[u8]) -> Result<(), StoreError> {
    let bytes = payload.len();
    if bytes > PAYLOAD_BYTES_MAX {
        return Err(StoreError::Invalid(format!(
            "payload of {bytes} bytes: expected at most {PAYLOAD_BYTES_MAX} (1 MiB)"
        )));
    }
    Ok(())
}
