//! Makes tokens, and defines what the store keeps of each: its rights and the hash of its secret.

use std::fmt;
use std::io;

use hourhand_core::names::Name;
use hourhand_store::StoredToken;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::{LOCAL, START};

/// Random bytes of a secret.
const SECRET_BYTES: usize = 32;

/// What a token allows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Role {
    /// Enqueue jobs
    Enqueue,
    /// Look at jobs, queues, runners and metrics
    Read,
    /// Everything
    Admin,
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Enqueue => "enqueue",
            Self::Read => "read",
            Self::Admin => "admin",
        })
    }
}

/// What the store has of a token, as JSON.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoredRecord {
    pub(crate) roles: Vec<Role>,
    /// The only queues that it may use; all when empty.
    #[serde(default)]
    pub(crate) queues: Vec<Name>,
    /// Whether it may read payloads, results and logs.
    #[serde(default)]
    pub(crate) payloads: bool,
    /// Of the secret, in hex.
    pub(super) sha256: String,
    pub(crate) created_ms: u64,
    /// Who made it.
    pub(crate) created_by: String,
}

/// A token that was just made. Only this has its text.
pub(crate) struct NewToken {
    pub(crate) text: String,
    pub(crate) stored: StoredToken,
}

impl StoredRecord {
    /// Rights without a secret yet.
    pub(crate) fn new(
        (roles, queues, payloads): (Vec<Role>, Vec<Name>, bool),
        created_ms: u64,
        created_by: String,
    ) -> Self {
        Self { roles, queues, payloads, sha256: String::new(), created_ms, created_by }
    }

    /// Reads what the store has; `None` if it is damaged.
    pub(crate) fn read(token: &StoredToken) -> Option<Self> {
        serde_json::from_str(&token.record).ok()
    }
}

impl NewToken {
    /// Makes a secret for a record.
    ///
    /// # Errors
    /// When the system has no randomness.
    pub(crate) fn new(name: Name, record: StoredRecord) -> io::Result<Self> {
        let secret = secret()?;
        let record = StoredRecord { sha256: hex(&Sha256::digest(&secret)), ..record };
        let text = format!("{START}{name}_{secret}");
        Ok(Self { text, stored: StoredToken { name, record: serde_json::to_string(&record)? } })
    }
}

pub(crate) fn secret() -> io::Result<String> {
    let mut bytes = [0; SECRET_BYTES];
    getrandom::fill(&mut bytes).map_err(io::Error::other)?;
    Ok(hex(&bytes))
}

pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Whether a name can be given to a token.
///
/// # Errors
/// When it is the name of the token in the file.
pub(crate) fn check_name(name: &Name) -> Result<(), String> {
    if name.as_str() == LOCAL {
        return Err(format!(
            "{LOCAL} is the name of the token in the runner's state directory: choose another"
        ));
    }
    Ok(())
}
