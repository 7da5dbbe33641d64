//! Checks the token of a request to the API.
//!
//! A token is `hh_NAME_SECRET`. The store has the names with hashes of the secrets. The token `local` has the role `admin`.
//! It is in a file that only the runner's user can read: `hourhand api` uses it.

use std::sync::Arc;
use std::time::Duration;

use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_core::hex;
use hourhand_store::{ApiTokens, Store, StoreError, StoredToken};
use http::header::AUTHORIZATION;
use http::{HeaderMap, StatusCode};
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;
use tokio::time::timeout;

use crate::api::Problem;

mod caller;
pub(super) mod key;
mod local;
mod record;

pub(crate) use caller::Caller;
pub use local::LocalToken;
pub use record::{NewToken, Rights, Role, StoredRecord, check_name, is_readable_token, secret};

/// What every token begins with.
const START: &str = "hh_";
/// The name of the token in the file.
pub(crate) const LOCAL: &str = "local";
/// The list of tokens is read again after so long. A revoked token works until then.
const READ_EVERY: Duration = Duration::from_secs(1);
/// For names that it does not have, it is read sooner, but not more often than that.
const PAUSE_MIN: Duration = Duration::from_millis(100);
/// How often the list is read without a request.
const READ_IDLE_EVERY: Duration = Duration::from_secs(30);
/// How long the request of a known token waits for a new list.
const ANSWER_WITHIN: Duration = Duration::from_millis(200);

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
        let is_same = is_same(
            given,
            record.as_ref().map_or("", |record| record.sha256.as_str()),
        );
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
        Self {
            file,
            local: Mutex::default(),
            stored: Mutex::default(),
            reading,
        }
    }

    /// Keeps reading the tokens without a request, so that the list is recent when the store fails or is slow.
    pub(crate) fn read_ahead(self: &Arc<Self>, store: &Arc<dyn Store>) {
        let (tokens, store) = (Arc::downgrade(self), Arc::downgrade(store));
        tokio::spawn(async move {
            while let Some((tokens, store)) = tokens.upgrade().zip(store.upgrade()) {
                tokens.read(store, monotonic()).await;
                tokio::time::sleep(READ_IDLE_EVERY).await;
            }
        });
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
        let (name, secret) = bearer(headers)?;
        self.marked(name, hex::encode(Sha256::digest(secret)), store)
            .await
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
        let unknown =
            || refused("this token is not valid: it was revoked, or belongs to another store");
        if name == LOCAL {
            return if self.is_local(&given) {
                Ok(Caller::local(given))
            } else {
                Err(unknown())
            };
        }
        let Some(store) = store else {
            return Err(Problem::unavailable(
                "the runner starts, and cannot read its tokens yet",
            ));
        };
        self.stored(name, &given, store).await?.ok_or_else(unknown)
    }

    /// The caller with the token in the file, if there is one.
    pub(crate) fn local(&self) -> Option<Caller> {
        let text = self.file.read().ok()?.0;
        Some(Caller::local(hex::encode(Sha256::digest(
            text.rsplit_once('_')?.1,
        ))))
    }

    /// The token in the file, as it was within the last second.
    pub(crate) fn own_secret(&self) -> Option<String> {
        let mut local = self.local.lock();
        let now = monotonic();
        if local
            .as_ref()
            .is_none_or(|(at, _)| now.saturating_duration_since(*at) >= READ_EVERY)
        {
            *local = Some((now, self.file.read().unwrap_or_default().0));
        }
        local
            .as_ref()
            .map(|(_, text)| text.clone())
            .filter(|text| !text.is_empty())
    }

    fn is_local(&self, given: &str) -> bool {
        let matches = |text: &str| {
            let secret = text.rsplit_once('_').map_or("", |(_, secret)| secret);
            !secret.is_empty() && is_same(given, &hex::encode(Sha256::digest(secret)))
        };
        let mut local = self.local.lock();
        let now = monotonic();
        let known = local
            .as_ref()
            .filter(|(at, _)| now.saturating_duration_since(*at) < READ_EVERY);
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
            Ok(tokens) => {
                *stored = Stored {
                    tokens,
                    at: Some(monotonic()),
                    failed: None,
                }
            }
            Err(error) => stored.failed = Some((monotonic(), error)),
        }
    }
}

/// The name and the secret of the token of a request.
pub(super) fn bearer(headers: &HeaderMap) -> Result<(&str, &str), Problem> {
    let given = headers
        .get(AUTHORIZATION)
        .and_then(|value| value.to_str().ok());
    let Some(given) = given else {
        return Err(refused(
            "expected a token, as in `Authorization: Bearer hh_…`: `hourhand token add` makes one",
        ));
    };
    let text = given
        .split_once(' ')
        .filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"));
    let parts = text.and_then(|(_, text)| text.trim().strip_prefix(START)?.rsplit_once('_'));
    parts
        .ok_or_else(|| refused("expected `Authorization: Bearer` and a token that begins with hh_"))
}

fn refused(detail: &str) -> Problem {
    Problem::new(StatusCode::UNAUTHORIZED, detail)
}

/// Compares two texts in a time that does not depend on where they differ.
pub(crate) fn is_same(one: &str, other: &str) -> bool {
    one.as_bytes().ct_eq(other.as_bytes()).into()
}
