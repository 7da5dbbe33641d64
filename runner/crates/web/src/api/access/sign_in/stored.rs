//! Sign-in links that wait in the store, so that any runner can take them.
//!
//! The store has a hash of each code, and the cookie encrypted with the code. So a reader of the
//! store can't sign in.

use std::collections::BTreeSet;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use hourhand_core::hex;
use hourhand_store::records::own::{self, SignInLinkKey};
use hourhand_store::{QueueSelection, Store, StoreError};
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use tokio::sync::Mutex;
use tokio::time::timeout;

use super::{LINK_LIFETIME, LINKS_MAX};
use crate::api::ApiError;
use crate::api::access::tokens::random_secret;

/// Begins each code that is kept in the store.
pub(super) const PREFIX: &str = "store-";
/// How long a request waits for the store.
const STORE_TIMEOUT: Duration = Duration::from_secs(5);

/// Held while a link is added. Otherwise each request of a burst would delete the same old links.
static ADDING: Mutex<()> = Mutex::const_new(());

#[derive(Default, Serialize, Deserialize)]
struct SignInLinkRecord {
    /// The name of the token.
    token: String,
    /// By the store's clock.
    until_ms: u64,
    /// Encrypted, in base64.
    cookie: String,
}

/// Stores a link for this cookie, and returns its code. `None` if the store is full or unavailable.
pub(super) async fn add(store: &dyn Store, token: &str, cookie: &str) -> Option<String> {
    let code = PREFIX.to_owned() + &random_secret().ok()?;
    let write = async {
        let _adding = ADDING.lock().await;
        let now_ms = store.counts_of(QueueSelection::None).await.ok()?.now_ms;
        let until_ms = now_ms + LINK_LIFETIME.as_secs() * 1_000;

        let record = SignInLinkRecord {
            token: token.to_owned(),
            until_ms,
            cookie: encrypt(&code, cookie)?,
        };
        let json = serde_json::to_vec(&record).ok()?;
        own::write(store, SignInLinkKey(&hash(&code)), &json)
            .await
            .ok()?;

        // After the write, so that the last of several runners sees all their links.
        prune(store, token, now_ms).await.ok()
    };

    timeout(STORE_TIMEOUT, write).await.ok()??;
    Some(code)
}

/// Deletes all expired links, and the oldest of a token that has too many.
async fn prune(store: &dyn Store, token: &str, now_ms: u64) -> Result<(), StoreError> {
    let mut links_by_expiry = BTreeSet::new();
    for (key, value) in own::read_all::<SignInLinkKey<'_>>(store).await? {
        let record: SignInLinkRecord = serde_json::from_slice(&value).unwrap_or_default();
        if record.until_ms <= now_ms {
            own::delete(store, SignInLinkKey(&key)).await?;
        } else if record.token == token {
            links_by_expiry.insert((record.until_ms, key));
        }
    }

    for (_, key) in links_by_expiry.iter().rev().skip(LINKS_MAX) {
        own::delete(store, SignInLinkKey(key)).await?;
    }
    Ok(())
}

/// Uses a link up, and returns its cookie. `None` if it was used before, or is too old.
///
/// # Errors
/// When the store is unavailable.
pub(super) async fn take(store: &dyn Store, code: &str) -> Result<Option<String>, ApiError> {
    let take = async {
        let now_ms = store.counts_of(QueueSelection::None).await?.now_ms;
        let value = own::take(store, SignInLinkKey(&hash(code))).await?;
        let record =
            value.and_then(|value| serde_json::from_slice::<SignInLinkRecord>(&value).ok());
        Ok::<_, StoreError>(record.filter(|record| record.until_ms > now_ms))
    };

    match timeout(STORE_TIMEOUT, take).await {
        Ok(Ok(record)) => Ok(record.and_then(|record| decrypt(code, &record.cookie))),
        // The caller is unknown, and the error can contain the address of the store.
        _ => Err(ApiError::unavailable(
            "the store is unavailable, so this link can't be checked: paste a token, or make a new link",
        )),
    }
}

fn hash(code: &str) -> String {
    hex::encode(Sha256::digest(code))
}

/// Each code encrypts one text, so the nonce can be fixed.
fn cipher(code: &str) -> Option<(LessSafeKey, Nonce)> {
    // The prefix keeps the key apart from the hash, which the store has.
    let key_bytes = Sha256::digest(format!("hourhand link:{code}"));
    let key = UnboundKey::new(&CHACHA20_POLY1305, &key_bytes).ok()?;
    let nonce = Nonce::assume_unique_for_key([0; NONCE_LEN]);
    Some((LessSafeKey::new(key), nonce))
}

fn encrypt(code: &str, cookie: &str) -> Option<String> {
    let (key, nonce) = cipher(code)?;
    let mut bytes = cookie.as_bytes().to_vec();
    key.seal_in_place_append_tag(nonce, Aad::empty(), &mut bytes)
        .ok()?;
    Some(BASE64.encode(bytes))
}

fn decrypt(code: &str, encrypted: &str) -> Option<String> {
    let (key, nonce) = cipher(code)?;
    let mut bytes = BASE64.decode(encrypted).ok()?;
    let plaintext = key.open_in_place(nonce, Aad::empty(), &mut bytes).ok()?;
    String::from_utf8(plaintext.to_vec()).ok()
}
