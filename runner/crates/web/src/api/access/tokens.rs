//! Checks the token of a request to the API.
//!
//! A token is `hh_NAME_SECRET`. The store has the names with hashes of the secrets. The token
//! `local` has the role `admin`. It is in a file that only the runner's user can read: `hourhand
//! api` uses it.

use std::sync::Arc;
use std::time::Duration;

use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_core::hex;
use hourhand_store::{ApiTokenStore, Store, StoreError, StoredApiToken};
use http::header::AUTHORIZATION;
use http::{HeaderMap, StatusCode};
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;
use tokio::time::timeout;

use crate::api::ApiError;

mod caller;
pub(super) mod key;
mod local;
mod record;

pub(crate) use caller::ApiCaller;
pub use local::{LocalToken, LocalTokenFile};
pub use record::{
    NewApiToken, TokenRecord, TokenRights, TokenRole, check_name, is_readable_token, random_secret,
};

const TOKEN_PREFIX: &str = "hh_";
/// The name of the token in the file.
pub(crate) const LOCAL_TOKEN_NAME: &str = "local";
/// How long tokens are cached. A revoked token works until then.
const CACHE_TTL: Duration = Duration::from_secs(1);
/// An unknown token refreshes the cache early, but at most once in this time.
const REFRESH_INTERVAL_MIN: Duration = Duration::from_millis(100);
/// How often the list is read without a request.
const IDLE_REFRESH_INTERVAL: Duration = Duration::from_secs(30);
/// How long the request of a known token waits for a new list.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(200);

/// Checks tokens against the store and the local token file, and caches both.
pub(crate) struct TokenAuthenticator {
    file: LocalTokenFile,
    /// When the file was last read, and its content.
    file_cache: Mutex<Option<(Monotonic, String)>>,
    store_cache: Mutex<StoredTokenCache>,
    /// Held while the store is read, so that concurrent requests share one read.
    refresh_lock: tokio::sync::Mutex<()>,
}

/// The store's tokens as they were read last.
#[derive(Default)]
struct StoredTokenCache {
    tokens: Vec<StoredApiToken>,
    read_at: Option<Monotonic>,
    /// When the store last failed to list them, and why.
    last_failure: Option<(Monotonic, StoreError)>,
}

impl StoredTokenCache {
    /// The caller with this name and hash of a secret.
    fn find(&self, name: &str, secret_hash: &str) -> Option<ApiCaller> {
        let token = self.tokens.iter().find(|token| token.name.as_str() == name);
        let record = token.and_then(TokenRecord::parse);

        // Compare for unknown names too, so that timing doesn't reveal which names exist.
        let expected_hash = record.as_ref().map_or("", |record| record.sha256.as_str());
        if !constant_time_eq(secret_hash, expected_hash) {
            return None;
        }
        Some(ApiCaller::from_record(&token?.name, record?))
    }

    /// When the last read of the store ended, with or without success.
    fn last_tried_at(&self) -> Option<Monotonic> {
        let failed_at = self.last_failure.as_ref().map(|(at, _)| *at);
        self.read_at.max(failed_at)
    }

    fn was_tried_within(&self, age: Duration) -> bool {
        self.last_tried_at()
            .is_some_and(|at| monotonic().saturating_duration_since(at) < age)
    }
}

impl TokenAuthenticator {
    pub(crate) fn new(file: LocalTokenFile) -> Self {
        Self {
            file,
            file_cache: Mutex::default(),
            store_cache: Mutex::default(),
            refresh_lock: tokio::sync::Mutex::default(),
        }
    }

    /// Keeps reading the tokens without a request, so that the list is recent when the store fails
    /// or is slow.
    pub(crate) fn spawn_refresh_loop(self: &Arc<Self>, store: &Arc<dyn Store>) {
        let tokens = Arc::downgrade(self);
        let store = Arc::downgrade(store);

        tokio::spawn(async move {
            while let Some((tokens, store)) = tokens.upgrade().zip(store.upgrade()) {
                tokens.refresh(store, monotonic()).await;
                tokio::time::sleep(IDLE_REFRESH_INTERVAL).await;
            }
        });
    }

    /// Identifies the caller by its bearer token. Without a store, only the local token works.
    ///
    /// # Errors
    /// When there is no valid token, or the store is unavailable.
    pub(crate) async fn authenticate(
        self: &Arc<Self>,
        headers: &HeaderMap,
        store: Option<Arc<dyn ApiTokenStore>>,
    ) -> Result<ApiCaller, ApiError> {
        let (name, secret) = parse_bearer_token(headers)?;
        self.authenticate_by_hash(name, hash_secret(secret), store)
            .await
    }

    /// The caller with this name and this hash of a secret.
    ///
    /// # Errors
    /// When there is none, or the store is unavailable.
    pub(crate) async fn authenticate_by_hash(
        self: &Arc<Self>,
        name: &str,
        secret_hash: String,
        store: Option<Arc<dyn ApiTokenStore>>,
    ) -> Result<ApiCaller, ApiError> {
        let unknown =
            || unauthorized("this token is not valid: it was revoked, or belongs to another store");
        if name == LOCAL_TOKEN_NAME {
            return if self.matches_local_token(&secret_hash) {
                Ok(ApiCaller::local(secret_hash))
            } else {
                Err(unknown())
            };
        }

        let Some(store) = store else {
            return Err(ApiError::unavailable(
                "the runner starts, and cannot read its tokens yet",
            ));
        };
        self.find_stored(name, &secret_hash, store)
            .await?
            .ok_or_else(unknown)
    }

    /// The caller with the token in the file, if there is one.
    pub(crate) fn local_caller(&self) -> Option<ApiCaller> {
        let token = self.file.read().ok()?.token;
        let (_, secret) = token.rsplit_once('_')?;
        Some(ApiCaller::local(hash_secret(secret)))
    }

    /// The token in the file, as it was within the last second.
    pub(crate) fn local_token(&self) -> Option<String> {
        let mut local = self.file_cache.lock();
        let now = monotonic();
        let is_stale = local
            .as_ref()
            .is_none_or(|(read_at, _)| now.saturating_duration_since(*read_at) >= CACHE_TTL);
        if is_stale {
            *local = Some((now, self.file.read().unwrap_or_default().token));
        }

        let (_, token) = local.as_ref()?;
        (!token.is_empty()).then(|| token.clone())
    }

    fn matches_local_token(&self, secret_hash: &str) -> bool {
        let matches = |text: String| {
            let secret = text.rsplit_once('_').map_or("", |(_, secret)| secret);
            !secret.is_empty() && constant_time_eq(secret_hash, &hash_secret(secret))
        };

        if self.local_token().is_some_and(matches) {
            return true;
        }

        // Another runner may have recreated the file.
        *self.file_cache.lock() = None;
        self.local_token().is_some_and(matches)
    }

    /// Looks up a token of the store. While the store is unavailable, the cache stays valid.
    async fn find_stored(
        self: &Arc<Self>,
        name: &str,
        secret_hash: &str,
        store: Arc<dyn ApiTokenStore>,
    ) -> Result<Option<ApiCaller>, ApiError> {
        let (found, is_fresh) = {
            let stored = self.store_cache.lock();
            (
                stored.find(name, secret_hash),
                stored.was_tried_within(CACHE_TTL),
            )
        };
        if found.is_some() && is_fresh {
            return Ok(found);
        }

        // In a task, so that the read continues after this request has stopped waiting.
        let reading = tokio::spawn(Arc::clone(self).refresh(store, monotonic()));
        if found.is_some() {
            // A known token does not wait for a store that hangs.
            let _ = timeout(REFRESH_TIMEOUT, reading).await;
        } else {
            let _ = reading.await;
        }

        let stored = self.store_cache.lock();
        match (stored.find(name, secret_hash), &stored.last_failure) {
            // The caller is unknown, and the error can contain the address of the store.
            (None, Some(_)) => Err(ApiError::unavailable(
                "the store is unavailable, so this token can't be checked: try again",
            )),
            (found, _) => Ok(found),
        }
    }

    /// Reads the tokens again, unless another task has done so since `requested_at`.
    async fn refresh(self: Arc<Self>, store: Arc<dyn ApiTokenStore>, requested_at: Monotonic) {
        let _reading = self.refresh_lock.lock().await;
        let (is_done, is_too_soon) = {
            let stored = self.store_cache.lock();
            let is_done = stored.last_tried_at() > Some(requested_at);
            (is_done, stored.was_tried_within(REFRESH_INTERVAL_MIN))
        };
        if is_done {
            return;
        }
        if is_too_soon {
            tokio::time::sleep(REFRESH_INTERVAL_MIN).await;
        }

        let read = store.tokens().await;
        let mut stored = self.store_cache.lock();
        match read {
            Ok(tokens) => {
                *stored = StoredTokenCache {
                    tokens,
                    read_at: Some(monotonic()),
                    last_failure: None,
                }
            }
            Err(error) => stored.last_failure = Some((monotonic(), error)),
        }
    }
}

/// The name and the secret of the token of a request.
pub(crate) fn parse_bearer_token(headers: &HeaderMap) -> Result<(&str, &str), ApiError> {
    let header = headers
        .get(AUTHORIZATION)
        .and_then(|value| value.to_str().ok());
    let Some(header) = header else {
        return Err(unauthorized(
            "expected a token, as in `Authorization: Bearer hh_…`: `hourhand token add` makes one",
        ));
    };

    if let Some((scheme, token)) = header.split_once(' ')
        && scheme.eq_ignore_ascii_case("bearer")
        && let Some(token) = token.trim().strip_prefix(TOKEN_PREFIX)
        && let Some(name_and_secret) = token.rsplit_once('_')
    {
        return Ok(name_and_secret);
    }
    Err(unauthorized(
        "expected `Authorization: Bearer` and a token that begins with hh_",
    ))
}

/// The SHA-256 of a token's secret, in hex.
fn hash_secret(secret: &str) -> String {
    hex::encode(Sha256::digest(secret))
}

fn unauthorized(detail: &str) -> ApiError {
    ApiError::new(StatusCode::UNAUTHORIZED, detail)
}

/// Compares two texts in a time that does not depend on where they differ.
pub(crate) fn constant_time_eq(one: &str, other: &str) -> bool {
    one.as_bytes().ct_eq(other.as_bytes()).into()
}
