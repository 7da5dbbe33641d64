//! Makes tokens, and defines what the store keeps of each: its rights and the hash of its secret.

use std::io;

use hourhand_admin::operate::exit::ActionError;
use hourhand_core::names::Name;
use hourhand_core::{hex, spelled};
use hourhand_store::StoredApiToken;
use serde::{Deserialize, Serialize};

use super::{LOCAL_TOKEN_NAME, TOKEN_PREFIX, hash_secret, key};

/// Random bytes of a secret.
pub(super) const SECRET_BYTES: usize = 32;

spelled! {
    /// What a token allows. A runner rejects a token with a role that it doesn't know.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
    pub enum TokenRole: Serialize, Deserialize {
        /// Enqueue jobs
        Enqueue = "enqueue",
        /// Cancel and reschedule jobs
        Cancel = "cancel",
        /// Wait for jobs, and see their results and errors
        Result = "result",
        /// Look at jobs, queues, runners and metrics
        Read = "read",
        /// Everything but deploying
        Admin = "admin",
        /// Deploy handlers to the runners that take them from the store, and roll back
        Deploy = "deploy",
    }
}

/// What a token may do, and with which jobs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenRights {
    pub roles: Vec<TokenRole>,
    /// The only queues that it may use; all when empty.
    #[serde(default)]
    pub queues: Vec<Name>,
    /// The only kinds that it may use; all when empty. A token with kinds has queues too.
    #[serde(default)]
    pub kinds: Vec<Name>,
    /// Whether it was made with `--payloads`.
    #[serde(default)]
    pub payloads: bool,
}

impl TokenRights {
    /// Whether it may read payloads, results and logs.
    pub fn reads_payloads(&self) -> bool {
        self.payloads || self.roles.contains(&TokenRole::Admin)
    }
}

/// A token's record in the store, as JSON.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenRecord {
    #[serde(flatten)]
    pub rights: TokenRights,
    /// The hash of the secret, in hex.
    pub(super) sha256: String,
    /// Checks the cookies of its sign-ins. A token of version 0.2 has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) public_key: Option<String>,
    pub created_ms: u64,
    /// The user who created the token.
    pub created_by: String,
}

/// The stored forms of a record. Runners without support for kinds would ignore that bound, so a
/// record with kinds has a form that they can't parse.
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum TokenRecordFormat {
    Plain(TokenRecord),
    WithKinds { with_kinds: TokenRecord },
}

/// A newly created token. Its secret text exists only here.
pub struct NewApiToken {
    pub text: String,
    pub stored: StoredApiToken,
}

impl TokenRecord {
    /// Rights without a secret yet.
    pub fn new(rights: TokenRights, created_ms: u64, created_by: String) -> Self {
        Self {
            rights,
            sha256: String::new(),
            public_key: None,
            created_ms,
            created_by,
        }
    }

    /// Parses a stored token's record; `None` if it is damaged.
    pub fn parse(token: &StoredApiToken) -> Option<Self> {
        let (TokenRecordFormat::Plain(record)
        | TokenRecordFormat::WithKinds { with_kinds: record }) =
            serde_json::from_str(&token.record).ok()?;
        Some(record)
    }
}

/// Whether this version can read the record of a token. For the fuzzer.
pub fn is_readable_token(token: &StoredApiToken) -> bool {
    TokenRecord::parse(token).is_some()
}

impl NewApiToken {
    /// Makes a secret for a record.
    ///
    /// # Errors
    /// When the system has no randomness.
    pub fn new(name: Name, record: TokenRecord) -> io::Result<Self> {
        let secret = random_secret()?;
        let record = TokenRecord {
            sha256: hash_secret(&secret),
            public_key: key::public_key(&secret),
            ..record
        };
        let text = format!("{TOKEN_PREFIX}{name}_{secret}");

        let has_kinds = !record.rights.kinds.is_empty();
        let written = if has_kinds {
            TokenRecordFormat::WithKinds { with_kinds: record }
        } else {
            TokenRecordFormat::Plain(record)
        };
        let stored = StoredApiToken {
            name,
            record: serde_json::to_string(&written)?,
        };
        Ok(Self { text, stored })
    }
}

/// A new random secret, in hex.
pub fn random_secret() -> io::Result<String> {
    let mut bytes = [0; SECRET_BYTES];
    getrandom::fill(&mut bytes).map_err(io::Error::other)?;
    Ok(hex::encode(bytes))
}

/// Whether a name can be given to a token.
///
/// # Errors
/// When it is the name of the token in the file.
pub fn check_name(name: &Name) -> Result<(), ActionError> {
    if name.as_str() == LOCAL_TOKEN_NAME {
        return Err(ActionError::usage(format!(
            "{LOCAL_TOKEN_NAME} is the name of the token in the runner's state directory: choose another"
        )));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_runner_that_knows_no_kinds_cannot_read_a_token_that_has_some() {
        let name: Name = "mail".parse().expect("a name");
        for kinds in [Vec::new(), vec![name.clone()]] {
            let rights = TokenRights {
                roles: vec![TokenRole::Enqueue],
                queues: vec![name.clone()],
                kinds,
                payloads: false,
            };
            let token = NewApiToken::new(
                name.clone(),
                TokenRecord::new(rights.clone(), 1, String::new()),
            );
            let stored = token.expect("a token").stored;

            let json: serde_json::Value = serde_json::from_str(&stored.record).expect("JSON");
            assert_eq!(
                json.get("sha256").is_some(),
                rights.kinds.is_empty(),
                "{json}"
            );
            assert_eq!(
                TokenRecord::parse(&stored).map(|record| record.rights),
                Some(rights)
            );
        }
    }
}
