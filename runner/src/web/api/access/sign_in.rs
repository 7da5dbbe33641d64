//! How a browser signs in: with a link, whose code it exchanges once for a cookie.
//!
//! A cookie names a token and ends with it, and has its rights. It is signed with a key that follows from the token of
//! this machine's user. So it works after a restart, and on this machine alone.

use std::collections::HashMap;
use std::time::Duration;

use hourhand_core::clock::{Monotonic, monotonic, wall_ms};
use hourhand_store::Store;
use http::header::{COOKIE, HOST};
use http::{HeaderMap, StatusCode};
use parking_lot::Mutex;
use ring::hmac;
use serde::Serialize;
use sha2::{Digest, Sha256};

use super::tokens::{Caller, Role, hex, is_same, secret};
use crate::web::api::call::{Answer, Call};
use crate::web::api::{Api, Problem};

/// How long a link works.
const LINK_FOR: Duration = Duration::from_secs(5 * 60);
/// Links of one token that wait. More push out the oldest.
const LINKS_MAX: usize = 20;
/// How long a browser stays signed in.
pub(crate) const SIGNED_IN_FOR: Duration = Duration::from_secs(7 * 24 * 3_600);

/// The links that were not used yet, by code.
#[derive(Default)]
pub(crate) struct Links(Mutex<HashMap<String, (Monotonic, Caller)>>);

/// Who looks at a page.
#[derive(Debug, Clone)]
pub(crate) struct SignedIn {
    pub(crate) caller: Caller,
    /// What every form of this browser must have.
    pub(crate) form_key: String,
}

#[derive(Serialize)]
struct LinkOut {
    path: String,
    valid_seconds: u64,
    /// What tells this store from others on this machine. It does not name it.
    store: String,
}

/// Tells a store from others, as all processes of this machine name it: a copy of a store is another one.
pub(crate) fn mark_of(store: &dyn Store) -> String {
    hex(&Sha256::digest(store.address()))
}

impl Links {
    fn add(&self, caller: Caller) -> std::io::Result<String> {
        let (code, now) = (secret()?, monotonic());
        let mut links = self.0.lock();
        links.retain(|_, (until, _)| *until > now);
        let own = || links.iter().filter(|(_, (_, other))| other.is_same(&caller));
        if own().count() >= LINKS_MAX {
            let oldest = own().min_by_key(|(_, (until, _))| *until).map(|(code, _)| code.clone());
            oldest.and_then(|code| links.remove(&code));
        }
        links.insert(code.clone(), (now + LINK_FOR, caller));
        Ok(code)
    }

    fn take(&self, code: &str) -> Option<Caller> {
        let (until, caller) = self.0.lock().remove(code)?;
        (until > monotonic()).then_some(caller)
    }
}

/// `POST /v1/sign-in`.
pub(crate) async fn link(call: Call) -> Result<Answer, Problem> {
    let store = mark_of(&*call.store()?.store);
    let path = call.api.sign_in_path(call.caller()?.clone())?;
    Answer::json(StatusCode::OK, &LinkOut { path, valid_seconds: LINK_FOR.as_secs(), store })
}

impl Api {
    /// The path that signs one browser in, once, with the rights of this caller.
    fn sign_in_path(&self, caller: Caller) -> Result<String, Problem> {
        let code = self.links.add(caller);
        let code = code.map_err(|e| Problem::new(StatusCode::INTERNAL_SERVER_ERROR, e.to_string()))?;
        Ok(format!("/sign-in?code={code}"))
    }

    /// The same with all rights, for the user who has started this process. `None` if there is no token of this user.
    pub(crate) fn own_sign_in_path(&self) -> Option<String> {
        self.sign_in_path(self.tokens.local()?).ok()
    }

    /// The value of the cookie for a code, unless that was used before, or is too old.
    pub(crate) fn exchange(&self, code: &str) -> Option<String> {
        self.cookie_of(&self.links.take(code)?)
    }

    /// The same for a token that was typed.
    pub(crate) async fn exchange_token(&self, headers: &HeaderMap) -> Result<String, Problem> {
        let opened = self.store()?;
        let caller = self.tokens.caller(headers, Some(opened.store.clone())).await;
        if !self.rate.admits(caller.as_ref().map_or("", |caller| &caller.name)) {
            return Err(Problem::new(StatusCode::TOO_MANY_REQUESTS, "too many tries: wait a second"));
        }
        let caller = caller?;
        if !caller.may(Role::Read) {
            return Err(Problem::forbidden("this token may not look at jobs: it needs the role read"));
        }
        let cookie = self.cookie_of(&caller);
        cookie.ok_or_else(|| {
            Problem::unavailable("no browser can sign in: this process can't read its file api-token")
        })
    }

    fn cookie_of(&self, caller: &Caller) -> Option<String> {
        let until_s = wall_ms() / 1_000 + SIGNED_IN_FOR.as_secs();
        let text = format!("{}:{until_s}:{}", caller.name, caller.mark);
        let signature = self.sign("cookie", &text)?;
        Some(format!("{text}:{signature}"))
    }

    /// Who sends this request, by its cookie.
    ///
    /// # Errors
    /// When this browser is not signed in, or the store is unavailable.
    pub(crate) async fn signed_in(&self, headers: &HeaderMap) -> Result<SignedIn, Problem> {
        let refused = |detail: &str| Problem::new(StatusCode::UNAUTHORIZED, detail);
        let cookie = cookie(headers).ok_or_else(|| refused("this browser is not signed in"))?;
        // Without a store there are no signatures.
        let opened = self.store()?;
        let parts = cookie.rsplit_once(':').filter(|(text, signature)| {
            self.sign("cookie", text).is_some_and(|expected| is_same(signature, &expected))
        });
        let fields = parts.and_then(|(text, _)| {
            let (rest, mark) = text.rsplit_once(':')?;
            let (name, until_s) = rest.rsplit_once(':')?;
            (until_s.parse::<u64>().ok()? > wall_ms() / 1_000).then_some((name, mark))
        });
        let (name, mark) = fields.ok_or_else(|| refused("the sign-in of this browser has ended"))?;
        let caller = self.tokens.marked(name, mark.to_owned(), Some(opened.store.clone())).await?;
        let form_key = self.sign("form", cookie).unwrap_or_default();
        Ok(SignedIn { caller, form_key })
    }

    /// The signature of a text for one purpose; `None` without a token of this machine's user.
    fn sign(&self, purpose: &str, text: &str) -> Option<String> {
        // Another store may be served at this address later.
        let store = mark_of(&*self.store().ok()?.store);
        let key = hmac::Key::new(hmac::HMAC_SHA256, self.tokens.own_secret()?.as_bytes());
        Some(hex(hmac::sign(&key, format!("{purpose}:{store}:{text}").as_bytes()).as_ref()))
    }
}

impl Api {
    /// Whether the token of this caller is still valid. While the store is unavailable, it is.
    pub(crate) async fn still_counts(&self, caller: &Caller) -> bool {
        let Ok(opened) = self.store() else { return true };
        let known = self.tokens.marked(&caller.name, caller.mark.clone(), Some(opened.store.clone())).await;
        known.err().is_none_or(|problem| problem.status != StatusCode::UNAUTHORIZED)
    }
}

impl SignedIn {
    /// # Errors
    /// When a form does not come from a page that this browser got from here.
    pub(crate) fn check_form(&self, key: Option<&str>) -> Result<(), Problem> {
        let is_own = !self.form_key.is_empty() && key.is_some_and(|key| is_same(key, &self.form_key));
        let old = "this page is too old, or comes from another site: load it again";
        if is_own { Ok(()) } else { Err(Problem::forbidden(old)) }
    }
}

/// The name of the cookie. Browsers send the cookies of one port to all ports of a machine.
pub(crate) fn cookie_name(headers: &HeaderMap) -> String {
    let host = headers.get(HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
    match host.rsplit_once(':').map(|(_, port)| port) {
        Some(port) if !port.is_empty() && port.bytes().all(|b| b.is_ascii_digit()) => {
            format!("hourhand_{port}")
        }
        _ => "hourhand".to_owned(),
    }
}

fn cookie(headers: &HeaderMap) -> Option<&str> {
    let name = cookie_name(headers);
    let all = headers.get_all(COOKIE).into_iter().filter_map(|value| value.to_str().ok());
    let mut pairs = all.flat_map(|value| value.split(';')).filter_map(|pair| pair.trim().split_once('='));
    pairs.find(|(given, _)| *given == name).map(|(_, value)| value)
}
