//! Who calls: the tokens of the API, and what each may do.
//!
//! A token is `hh_NAME_SECRET`. The store has the names with hashes of the secrets. The token `local` may do everything.
//! It is in a file that only the runner's user can read: `hourhand api` uses it.

use std::collections::BTreeSet;
use std::fmt;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_core::names::Name;
use hourhand_store::{ApiTokens, StoreError, StoredToken};
use hourhand_util::own_dir;
use http::header::AUTHORIZATION;
use http::{HeaderMap, StatusCode};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;
use tokio::time::timeout;

use crate::web::api::Problem;

/// What every token begins with.
const START: &str = "hh_";
/// The name of the token in the file.
pub(crate) const LOCAL: &str = "local";
/// The file, in the state directory.
const LOCAL_FILE: &str = "api-token";
/// Random bytes of a secret.
const SECRET_BYTES: usize = 32;
/// The list of tokens is read again after so long. A revoked token works until then.
const READ_EVERY: Duration = Duration::from_secs(1);
/// For names that it does not have, it is read sooner, but not more often than that.
const PAUSE_MIN: Duration = Duration::from_millis(100);
/// How long the request of a known token waits for a new list.
const ANSWER_WITHIN: Duration = Duration::from_millis(200);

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
    sha256: String,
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

/// The file with the token `local`.
#[derive(Debug, Clone)]
pub struct LocalToken(PathBuf);

impl LocalToken {
    /// The one in this state directory. Touches nothing.
    pub fn new(state_dir: &Path) -> Self {
        Self(state_dir.join(LOCAL_FILE))
    }

    /// Makes the file, unless it is there.
    ///
    /// # Errors
    /// When the directory cannot be made or written.
    pub fn make(&self) -> io::Result<()> {
        if self.0.try_exists()? {
            return Ok(());
        }
        if let Some(dir) = self.0.parent() {
            // Members of its group may write it where they may write the store too.
            DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
        }
        // Nobody else can read it, at no moment.
        let staged = self.0.with_file_name(format!(".{LOCAL_FILE}.{}", secret()?));
        let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&staged)?;
        let text = format!("{START}{LOCAL}_{}\n", secret()?);
        let written = file.write_all(text.as_bytes());
        // Root makes it for the user whose directory it is.
        let owner =
            self.0.parent().filter(|_| own_dir::own_user() == 0).and_then(|dir| fs::metadata(dir).ok());
        let given = owner.map_or(Ok(()), |dir| fchown(&file, Some(dir.uid()), Some(dir.gid())));
        let written = written.and(given).and_then(|()| fs::rename(&staged, &self.0));
        if written.is_err() {
            let _ = fs::remove_file(&staged);
        }
        written
    }

    /// The token, and the user whose it is.
    ///
    /// # Errors
    /// When there is no file, this user may not read it, or another user could have written it.
    pub(crate) fn read(&self) -> io::Result<(String, u32)> {
        let mut file = File::open(&self.0)?;
        let metadata = file.metadata()?;
        let us = own_dir::own_user();
        if ![us, 0].contains(&metadata.uid()) && us != 0 || metadata.mode() & 0o077 != 0 {
            return Err(io::Error::new(
                io::ErrorKind::PermissionDenied,
                "expected a file of this user that no other user can read or write: delete it, and restart the runner",
            ));
        }
        let mut text = String::new();
        file.read_to_string(&mut text)?;
        Ok((text.trim().to_owned(), metadata.uid()))
    }

    pub(crate) fn path(&self) -> &Path {
        &self.0
    }
}

/// Who sent a request, and what that allows.
#[derive(Debug, Clone)]
pub(crate) struct Caller {
    pub(crate) name: Arc<str>,
    /// The hash of its secret, in hex: another token with the same name has another one.
    pub(crate) mark: String,
    roles: Vec<Role>,
    /// The only queues; `None` for all.
    pub(crate) queues: Option<BTreeSet<Name>>,
    pub(crate) payloads: bool,
}

impl Caller {
    fn local(mark: String) -> Self {
        Self { name: LOCAL.into(), mark, roles: vec![Role::Admin], queues: None, payloads: true }
    }

    fn of(name: &Name, record: StoredRecord) -> Self {
        let StoredRecord { roles, queues, payloads, sha256: mark, .. } = record;
        let is_admin = roles.contains(&Role::Admin);
        let queues = (!queues.is_empty()).then(|| queues.into_iter().collect());
        Self { name: name.as_str().into(), mark, roles, queues, payloads: payloads || is_admin }
    }

    pub(crate) fn may(&self, role: Role) -> bool {
        self.roles.iter().any(|own| *own == role || *own == Role::Admin)
    }

    /// # Errors
    /// When the token is bound to other queues.
    pub(crate) fn check_queue(&self, queue: &Name) -> Result<(), Problem> {
        match &self.queues {
            Some(queues) if !queues.contains(queue) => {
                Err(Problem::forbidden(format!("this token may not use queue {queue}")))
            }
            _ => Ok(()),
        }
    }

    /// Whether it is the same token, and not another one with the same name.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        self.name == other.name && self.mark == other.mark
    }

    /// Who it is, in the lives of jobs.
    pub(crate) fn source(&self) -> String {
        format!("http:{}", self.name)
    }
}

/// The tokens that count now.
pub(crate) struct Tokens {
    file: LocalToken,
    /// What the file had last, and when it was read.
    local: Mutex<Option<(Monotonic, String)>>,
    stored: Mutex<Stored>,
    /// Held while the store is asked.
    reading: tokio::sync::Mutex<()>,
}

/// The store's tokens as they were read last.
#[derive(Default)]
struct Stored {
    tokens: Vec<StoredToken>,
    at: Option<Monotonic>,
    /// When the store last failed to list them, and why.
    failed: Option<(Monotonic, StoreError)>,
}

impl Stored {
    /// The caller with this name and hash of a secret.
    fn find(&self, name: &str, given: &str) -> Option<Caller> {
        let token = self.tokens.iter().find(|token| token.name.as_str() == name);
        let record = token.and_then(StoredRecord::read);
        // The same work for names that do not exist.
        let is_same = is_same(given, record.as_ref().map_or("", |record| record.sha256.as_str()));
        Some(Caller::of(&token?.name, record.filter(|_| is_same)?))
    }

    /// Whether it was read, or could not be read, less than this ago.
    fn is_newer_than(&self, age: Duration) -> bool {
        let tried = self.at.max(self.failed.as_ref().map(|(at, _)| *at));
        tried.is_some_and(|at| monotonic().saturating_duration_since(at) < age)
    }
}

impl Tokens {
    pub(crate) fn new(file: LocalToken) -> Self {
        let reading = tokio::sync::Mutex::default();
        Self { file, local: Mutex::default(), stored: Mutex::default(), reading }
    }

    /// Reads the tokens before the first request, so that they are known when the store fails later.
    pub(crate) fn read_ahead(self: &Arc<Self>, store: Arc<dyn ApiTokens>) {
        tokio::spawn(Arc::clone(self).read(store, monotonic()));
    }

    /// Finds out who calls. Without a store, only the token in the file counts.
    ///
    /// # Errors
    /// When there is no valid token, or the store cannot say.
    pub(crate) async fn caller(
        self: &Arc<Self>,
        headers: &HeaderMap,
        store: Option<Arc<dyn ApiTokens>>,
    ) -> Result<Caller, Problem> {
        let given = headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok());
        let Some(given) = given else {
            return Err(refused(
                "expected a token, as in `Authorization: Bearer hh_…`: `hourhand token add` makes one",
            ));
        };
        let text = given.split_once(' ').filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"));
        let parts = text.and_then(|(_, text)| text.trim().strip_prefix(START)?.rsplit_once('_'));
        let Some((name, secret)) = parts else {
            return Err(refused("expected `Authorization: Bearer` and a token that begins with hh_"));
        };
        self.marked(name, hex(&Sha256::digest(secret)), store).await
    }

    /// The caller with this name and this hash of a secret.
    ///
    /// # Errors
    /// When there is none, or the store is unavailable.
    pub(crate) async fn marked(
        self: &Arc<Self>,
        name: &str,
        given: String,
        store: Option<Arc<dyn ApiTokens>>,
    ) -> Result<Caller, Problem> {
        let unknown = || refused("this token is not valid: it was revoked, or belongs to another store");
        if name == LOCAL {
            return if self.is_local(&given) { Ok(Caller::local(given)) } else { Err(unknown()) };
        }
        let Some(store) = store else {
            return Err(Problem::unavailable("the runner starts, and cannot read its tokens yet"));
        };
        self.stored(name, &given, store).await?.ok_or_else(unknown)
    }

    /// The caller with the token in the file, if there is one.
    pub(crate) fn local(&self) -> Option<Caller> {
        let text = self.file.read().ok()?.0;
        Some(Caller::local(hex(&Sha256::digest(text.rsplit_once('_')?.1))))
    }

    /// The token in the file, as it was within the last second.
    pub(crate) fn own_secret(&self) -> Option<String> {
        let mut local = self.local.lock();
        let now = monotonic();
        if local.as_ref().is_none_or(|(at, _)| now.saturating_duration_since(*at) >= READ_EVERY) {
            *local = Some((now, self.file.read().unwrap_or_default().0));
        }
        local.as_ref().map(|(_, text)| text.clone()).filter(|text| !text.is_empty())
    }

    fn is_local(&self, given: &str) -> bool {
        let matches = |text: &str| {
            let secret = text.rsplit_once('_').map_or("", |(_, secret)| secret);
            !secret.is_empty() && is_same(given, &hex(&Sha256::digest(secret)))
        };
        let mut local = self.local.lock();
        let now = monotonic();
        let known = local.as_ref().filter(|(at, _)| now.saturating_duration_since(*at) < READ_EVERY);
        if !known.is_some_and(|(_, text)| matches(text)) {
            // Another runner may have made the file again.
            *local = Some((now, self.file.read().unwrap_or_default().0));
        }
        local.as_ref().is_some_and(|(_, text)| matches(text))
    }

    /// The caller with a token of the store. While that is unavailable, what was read last counts.
    async fn stored(
        self: &Arc<Self>,
        name: &str,
        given: &str,
        store: Arc<dyn ApiTokens>,
    ) -> Result<Option<Caller>, Problem> {
        let (found, is_new) = {
            let stored = self.stored.lock();
            (stored.find(name, given), stored.is_newer_than(READ_EVERY))
        };
        if found.is_some() && is_new {
            return Ok(found);
        }
        // It goes on when nobody waits for it any more.
        let reading = tokio::spawn(Arc::clone(self).read(store, monotonic()));
        if found.is_some() {
            // A known token does not wait for a store that hangs.
            let _ = timeout(ANSWER_WITHIN, reading).await;
        } else {
            let _ = reading.await;
        }
        let stored = self.stored.lock();
        match (stored.find(name, given), &stored.failed) {
            // The caller is unknown, and the error can contain the address of the store.
            (None, Some(_)) => Err(Problem::unavailable(
                "the store is unavailable, so this token can't be checked: try again",
            )),
            (found, _) => Ok(found),
        }
    }

    /// Reads the tokens again, unless somebody has done so since `asked`.
    async fn read(self: Arc<Self>, store: Arc<dyn ApiTokens>, asked: Monotonic) {
        let _reading = self.reading.lock().await;
        let (is_done, is_young) = {
            let stored = self.stored.lock();
            let tried = stored.at.max(stored.failed.as_ref().map(|(at, _)| *at));
            (tried > Some(asked), stored.is_newer_than(PAUSE_MIN))
        };
        if is_done {
            return;
        }
        if is_young {
            tokio::time::sleep(PAUSE_MIN).await;
        }
        let read = store.tokens().await;
        let mut stored = self.stored.lock();
        match read {
            Ok(tokens) => *stored = Stored { tokens, at: Some(monotonic()), failed: None },
            Err(error) => stored.failed = Some((monotonic(), error)),
        }
    }
}

fn refused(detail: &str) -> Problem {
    Problem::new(StatusCode::UNAUTHORIZED, detail)
}

/// Compares two texts in a time that does not depend on where they differ.
pub(crate) fn is_same(one: &str, other: &str) -> bool {
    one.as_bytes().ct_eq(other.as_bytes()).into()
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
