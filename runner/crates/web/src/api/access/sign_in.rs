//! How a browser signs in: with a link, whose code it exchanges once for a cookie.
//!
//! A cookie names a token, has its rights, and expires with it. It is signed with the token's own
//! [`key`], so every runner of the store accepts it. The token `local` and tokens of version 0.2
//! have no key in the store. Their cookies are signed with the token of this machine's user, and
//! work on this machine alone.
//!
//! A link waits in the [store](stored) if its cookie works on every runner. Other links wait in
//! this process, and so do those that the store doesn't take: an operator needs the dashboard most
//! when the store is full or unavailable.

use std::collections::HashMap;
use std::time::Duration;

use hourhand_core::clock::{Monotonic, monotonic, wall_ms};
use hourhand_core::hex;
use hourhand_store::Store;
use hourhand_store::checks::random_text;
use http::header::{COOKIE, HOST};
use http::{HeaderMap, StatusCode};
use parking_lot::Mutex;
use ring::hmac;
use schemars::JsonSchema;
use serde::Serialize;
use sha2::{Digest, Sha256};

use super::tokens::{
    ApiCaller, LOCAL_TOKEN_NAME, TokenRole, constant_time_eq, key, parse_bearer_token,
    random_secret,
};
use crate::api::call::{AuthorizedApiRequest, BufferedHttpResponse};
use crate::api::{ApiError, ApiState, RouteResult, header_text};

mod sign_out;
mod stored;

const LINK_LIFETIME: Duration = Duration::from_secs(5 * 60);
/// Characters that distinguish one loaded page from another.
const NONCE_LEN: usize = 20;
/// The length of a session's signatures.
const SIGNATURE_BYTES: usize = 16;
const ENDED: &str = "the sign-in of this browser has ended";
/// The error for a cookie whose signature this runner can't verify.
const UNVERIFIABLE_COOKIE: &str = "the sign-in of this browser has ended, or holds for another runner. Behind a load balancer, use a \
                     new token from `hourhand token add`";
/// Limits the unused links of one token. A further one evicts the oldest.
const LINKS_MAX: usize = 20;
/// How long a browser stays signed in.
pub(crate) const SESSION_LIFETIME: Duration = Duration::from_secs(7 * 24 * 3_600);

/// The unused sign-in links in this process's memory.
pub(crate) struct InMemorySignInLinks {
    /// Begins each code, to distinguish the links of this process from those of other runners.
    process_prefix: String,
    by_code: Mutex<HashMap<String, InMemorySignInLink>>,
}

struct InMemorySignInLink {
    expires_at: Monotonic,
    caller: ApiCaller,
    /// Made while the request had the token's secret.
    cookie: Option<String>,
}

/// A browser that is signed in to the dashboard.
#[derive(Debug, Clone)]
pub(crate) struct BrowserSession {
    pub(crate) caller: ApiCaller,
    /// A hash of its cookie. Only this browser has the cookie, and no page can read it.
    secret: String,
    /// When the cookie expires, in milliseconds since 1970.
    until_ms: u64,
    /// Whether the store has confirmed that it hasn't signed out.
    is_checked: bool,
    /// Every form must send this value back. It proves the session, and differs for each loaded page.
    pub(crate) form_key: String,
}

/// A link to the dashboard.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "SignInLink")]
pub(crate) struct SignInLinkOut {
    /// The link's path. Append it to the API's URL, including a proxy's prefix. The link works once.
    path: String,
    valid_seconds: u64,
    /// A hash that distinguishes the store from others on this machine.
    store: String,
}

/// A hash of the store's address, equal in all processes of this machine. A copy has another one.
pub fn store_fingerprint(store: &dyn Store) -> String {
    hex::encode(Sha256::digest(store.address()))
}

impl Default for InMemorySignInLinks {
    fn default() -> Self {
        Self {
            process_prefix: format!("{:08x}", getrandom::u32().unwrap_or_default()),
            by_code: Mutex::default(),
        }
    }
}

impl InMemorySignInLinks {
    /// Adds a link, and returns its code.
    fn add(&self, caller: ApiCaller, cookie: Option<String>) -> std::io::Result<String> {
        let code = format!("{}-{}", self.process_prefix, random_secret()?);
        let now = monotonic();
        let mut links = self.by_code.lock();
        links.retain(|_, link| link.expires_at > now);

        let callers_links = || {
            links
                .iter()
                .filter(|(_, link)| link.caller.is_same_token(&caller))
        };
        if callers_links().count() >= LINKS_MAX
            && let Some((oldest_code, _)) = callers_links().min_by_key(|(_, link)| link.expires_at)
        {
            let oldest_code = oldest_code.clone();
            links.remove(&oldest_code);
        }

        let link = InMemorySignInLink {
            expires_at: now + LINK_LIFETIME,
            caller,
            cookie,
        };
        links.insert(code.clone(), link);
        Ok(code)
    }

    fn take(&self, code: &str) -> Option<InMemorySignInLink> {
        self.by_code
            .lock()
            .remove(code)
            .filter(|link| link.expires_at > monotonic())
    }
}

/// `POST /v1/sign-in`.
pub(crate) async fn create_link(call: AuthorizedApiRequest) -> RouteResult {
    let backend = call.store()?;
    let caller = call.caller()?;

    let cookie = token_signed_cookie(caller, &call.headers);
    let code = if let Some(cookie) = &cookie
        && let Some(code) = stored::add(&*backend.store, &caller.name, cookie).await
    {
        code
    } else {
        let code = call.api.sign_in_links.add(caller.clone(), cookie);
        code.map_err(|e| ApiError::new(StatusCode::INTERNAL_SERVER_ERROR, e.to_string()))?
    };

    let out = SignInLinkOut {
        path: sign_in_path(&code),
        valid_seconds: LINK_LIFETIME.as_secs(),
        store: store_fingerprint(&*backend.store),
    };
    BufferedHttpResponse::json(StatusCode::OK, &out)
}

fn sign_in_path(code: &str) -> String {
    format!("/sign-in?code={code}")
}

impl ApiState {
    /// The path of a link with all rights, for the user who has started this process. `None` if
    /// that user has no token.
    pub fn own_sign_in_path(&self) -> Option<String> {
        let caller = self.tokens.local_caller()?;
        let code = self.sign_in_links.add(caller, None).ok()?;
        Some(sign_in_path(&code))
    }

    /// Uses up a link's code, and returns the cookie. `None` if the code is used or expired.
    ///
    /// # Errors
    /// When the link can't be checked now.
    pub(crate) async fn exchange_code(&self, code: &str) -> Result<Option<String>, ApiError> {
        if code.starts_with(stored::PREFIX) {
            // No token can have this name, so a client with a wrong token doesn't block links.
            self.check_sign_in_rate("all links")?;
            return stored::take(&*self.store()?.store, code).await;
        }

        let Some(link) = self.sign_in_links.take(code) else {
            return Ok(None);
        };
        Ok(link
            .cookie
            .or_else(|| self.machine_signed_cookie(&link.caller)))
    }

    /// Whether this link is in the memory of another process, which alone can check it.
    pub(crate) fn is_foreign_link(&self, code: &str) -> bool {
        !code.starts_with(stored::PREFIX)
            && code
                .split_once('-')
                .is_some_and(|(prefix, _)| prefix != self.sign_in_links.process_prefix)
    }

    /// Counts a try to sign in against the rate limit of this name.
    fn check_sign_in_rate(&self, name: &str) -> Result<(), ApiError> {
        if self.rate_limiter.try_admit(name) {
            return Ok(());
        }
        Err(ApiError::new(
            StatusCode::TOO_MANY_REQUESTS,
            "too many tries: wait a second",
        ))
    }

    /// The value of the cookie for a token that was typed.
    pub(crate) async fn exchange_token(&self, headers: &HeaderMap) -> Result<String, ApiError> {
        let backend = self.store()?;
        let caller = self
            .tokens
            .authenticate(headers, Some(backend.store.clone()))
            .await;
        self.check_sign_in_rate(caller.as_ref().map_or("", |caller| &caller.name))?;

        let caller = caller?;
        if !caller.has_role(TokenRole::Read) {
            return Err(ApiError::forbidden(
                "the dashboard shows jobs, so it needs a token that also has the role read",
            ));
        }

        let cookie =
            token_signed_cookie(&caller, headers).or_else(|| self.machine_signed_cookie(&caller));
        cookie.ok_or_else(|| {
            ApiError::unavailable(
                "no browser can sign in: this process can't read its file api-token",
            )
        })
    }

    fn machine_signed_cookie(&self, caller: &ApiCaller) -> Option<String> {
        signed_cookie(caller, |text| self.sign_with_local_token(text))
    }

    /// Verifies the request's cookie, which has the form `NAME:EXPIRY:SECRET_HASH:SIGNATURE`.
    ///
    /// # Errors
    /// When this browser is not signed in, or the store is unavailable.
    pub(crate) async fn authenticate_browser(
        &self,
        headers: &HeaderMap,
    ) -> Result<BrowserSession, ApiError> {
        let refused = |detail: &str| ApiError::new(StatusCode::UNAUTHORIZED, detail);
        let cookie =
            session_cookie(headers).ok_or_else(|| refused("this browser is not signed in"))?;
        // Without a store there are no signatures.
        let backend = self.store()?;

        let (text, signature) = cookie.rsplit_once(':').unwrap_or_default();
        let Some((name, until_ms, secret_hash)) = parse_unexpired_cookie(text) else {
            return Err(refused(ENDED));
        };

        let is_signed_by_machine = self
            .sign_with_local_token(text)
            .is_some_and(|expected| constant_time_eq(signature, &expected));
        if name == LOCAL_TOKEN_NAME && !is_signed_by_machine {
            return Err(refused(UNVERIFIABLE_COOKIE));
        }

        let caller = self
            .tokens
            .authenticate_by_hash(name, secret_hash.to_owned(), Some(backend.store.clone()))
            .await?;
        let is_signed_by_token = || match &caller.public_key {
            Some(public_key) => key::is_valid_signature(public_key, text, signature),
            None => false,
        };
        if !is_signed_by_machine && !is_signed_by_token() {
            return Err(refused(UNVERIFIABLE_COOKIE));
        }

        let secret = hex::encode(Sha256::digest(cookie));
        let session = BrowserSession {
            caller,
            form_key: sign_for_session(&secret, "form", &random_text(NONCE_LEN)?),
            secret,
            until_ms,
            is_checked: false,
        };
        match session.has_signed_out(&backend).await? {
            Some(true) => Err(refused(ENDED)),
            Some(false) => Ok(BrowserSession {
                is_checked: true,
                ..session
            }),
            None => Ok(session),
        }
    }

    /// This machine's signature of a cookie; `None` without a token of this machine's user.
    fn sign_with_local_token(&self, text: &str) -> Option<String> {
        // Another store may be served at this address later.
        let store = store_fingerprint(&*self.store().ok()?.store);
        let key = hmac::Key::new(hmac::HMAC_SHA256, self.tokens.local_token()?.as_bytes());

        let signature = hmac::sign(&key, format!("cookie:{store}:{text}").as_bytes());
        Some(hex::encode(signature.as_ref()))
    }

    /// Whether the token of this caller is still valid. While the store is unavailable, it is.
    pub(crate) async fn is_token_still_valid(&self, caller: &ApiCaller) -> bool {
        let Ok(backend) = self.store() else {
            return true;
        };

        let secret_hash = caller.secret_hash.clone();
        let lookup = self.tokens.authenticate_by_hash(
            &caller.name,
            secret_hash,
            Some(backend.store.clone()),
        );
        match lookup.await {
            Ok(_) => true,
            Err(error) => error.status != StatusCode::UNAUTHORIZED,
        }
    }
}

impl BrowserSession {
    /// # Errors
    /// When a form does not come from a page that this browser got from here.
    pub(crate) fn check_form_key(&self, sent: Option<&str>) -> Result<(), ApiError> {
        match sent.and_then(|sent| self.verify("form", sent)) {
            Some(_) => Ok(()),
            None => Err(ApiError::forbidden(
                "this page is too old, or comes from another site: load it again",
            )),
        }
    }

    /// A text with a signature that holds only for this session and purpose.
    pub(crate) fn sign(&self, purpose: &str, text: &str) -> String {
        sign_for_session(&self.secret, purpose, text)
    }

    /// The text that [`sign`](Self::sign) has signed; `None` for any other.
    pub(crate) fn verify<'a>(&self, purpose: &str, signed: &'a str) -> Option<&'a str> {
        let (_signature, text) = signed.split_once('.')?;
        constant_time_eq(signed, &self.sign(purpose, text)).then_some(text)
    }
}

fn sign_for_session(secret: &str, purpose: &str, text: &str) -> String {
    let key = hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes());
    let signature = hmac::sign(&key, format!("{purpose}:{text}").as_bytes());
    format!(
        "{}.{text}",
        hex::encode(&signature.as_ref()[..SIGNATURE_BYTES])
    )
}

/// The token's name, the expiry and the secret hash in the signed part of a cookie, unless the cookie has expired.
fn parse_unexpired_cookie(text: &str) -> Option<(&str, u64, &str)> {
    let (rest, secret_hash) = text.rsplit_once(':')?;
    let (name, until_ms) = rest.rsplit_once(':')?;
    let until_ms: u64 = until_ms.parse().ok()?;

    (until_ms > wall_ms()).then_some((name, until_ms, secret_hash))
}

/// A cookie with the signature that `sign` makes.
fn signed_cookie(caller: &ApiCaller, sign: impl Fn(&str) -> Option<String>) -> Option<String> {
    // The milliseconds also tell apart the sessions of one token.
    let until_ms = wall_ms() + SESSION_LIFETIME.as_millis() as u64;
    let text = format!("{}:{until_ms}:{}", caller.name, caller.secret_hash);
    Some(format!("{text}:{}", sign(&text)?))
}

/// A cookie for all runners, if the token in these headers has a key.
fn token_signed_cookie(caller: &ApiCaller, headers: &HeaderMap) -> Option<String> {
    let (_, secret) = parse_bearer_token(headers).ok()?;
    if caller.public_key.is_some() {
        signed_cookie(caller, |text| key::sign(secret, text))
    } else {
        None
    }
}

/// The name of the cookie. Browsers send the cookies of one port to all ports of a machine.
pub(crate) fn cookie_name(headers: &HeaderMap) -> String {
    let host = header_text(headers, HOST);
    match host.rsplit_once(':').map(|(_, port)| port) {
        Some(port) if !port.is_empty() && port.bytes().all(|b| b.is_ascii_digit()) => {
            format!("hourhand_{port}")
        }
        _ => "hourhand".to_owned(),
    }
}

fn session_cookie(headers: &HeaderMap) -> Option<&str> {
    let name = cookie_name(headers);
    let cookie_headers = headers
        .get_all(COOKIE)
        .into_iter()
        .filter_map(|value| value.to_str().ok());
    let mut pairs = cookie_headers
        .flat_map(|value| value.split(';'))
        .filter_map(|pair| pair.trim().split_once('='));
    pairs
        .find(|(given, _)| *given == name)
        .map(|(_, value)| value)
}
