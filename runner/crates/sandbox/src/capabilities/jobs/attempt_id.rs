//! The ids that are generated for enqueued jobs.

use std::sync::Arc;

use sha2::{Digest, Sha256};

/// The characters of generated ids.
const ALPHABET: &[u8; 36] = b"0123456789abcdefghijklmnopqrstuvwxyz";
/// Characters that identify an attempt in the ids of its jobs: 62 bits.
const ATTEMPT_CHARACTERS: usize = 12;

/// Identifies one attempt of one job. The ids of jobs that it enqueues contain it, so that a repeated write cannot enqueue
/// them twice. The default is for an attempt without a store.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AttemptId {
    /// The number of the job's record in the store.
    pub record: u64,
    /// The session of the runner.
    pub session: Arc<str>,
    /// The claim within the session.
    pub token: u64,
}

impl AttemptId {
    /// The prefix of the ids generated for this attempt's jobs.
    pub fn id_prefix(&self) -> String {
        let hash = Sha256::new()
            .chain_update(self.record.to_le_bytes())
            .chain_update(self.token.to_le_bytes())
            .chain_update(self.session.as_bytes())
            .finalize();

        let attempt: String = hash[..ATTEMPT_CHARACTERS]
            .iter()
            .map(|byte| char::from(ALPHABET[usize::from(*byte) % ALPHABET.len()]))
            .collect();
        format!("{}-{attempt}", self.record)
    }
}
