//! The URL of a store, whose users and passwords can change while the store is open.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use redis::RedisConnectionInfo;

use super::address::{MultiHostUrl, ServerUrl};
use super::{cluster_address, sentinel_address};

/// How many versions of a URL a new connection tries. A server may get a new password later than
/// this program.
const VERSIONS_MAX: usize = 4;
/// Each host gets a copy of the password, so the memory grows with the square of the URL's length.
const URL_BYTES_MAX: usize = 16 << 10;

/// A URL. Clones share its versions, which differ only in their logins.
#[derive(Clone)]
pub struct RedisUrl {
    pub(crate) text: Arc<str>,
    /// The initial URL, and the later versions that a server has accepted. The newest comes first.
    versions: Arc<Mutex<Vec<String>>>,
    /// See [`Self::has_fallen_back`].
    has_fallen_back: Arc<AtomicBool>,
    reread: Arc<dyn Fn() -> Option<String> + Send + Sync>,
}

/// The hosts of a URL.
pub(crate) enum ParsedRedisUrl {
    SingleHost(ServerUrl),
    MultiHost(MultiHostUrl),
}

impl ParsedRedisUrl {
    /// Parses a URL. The error quotes no part of it.
    pub(crate) fn parse(url: &str) -> Result<Self, &'static str> {
        if url.len() > URL_BYTES_MAX {
            Err("it is longer than 16 KiB")
        } else if sentinel_address::is_sentinel(url) {
            sentinel_address::parse(url).map(Self::MultiHost)
        } else if cluster_address::is_cluster(url) {
            cluster_address::parse(url).map(Self::MultiHost)
        } else {
            ServerUrl::parse(url).map(Self::SingleHost)
        }
    }

    /// The URL without its logins.
    pub(crate) fn label(&self) -> &str {
        let (Self::SingleHost(ServerUrl { label, .. })
        | Self::MultiHost(MultiHostUrl { label, .. })) = self;
        label
    }
}

impl RedisUrl {
    /// Each new connection calls `reread` for a newer version of `text`.
    pub fn new(text: &str, reread: impl Fn() -> Option<String> + Send + Sync + 'static) -> Self {
        Self {
            text: text.into(),
            versions: Arc::new(Mutex::new(vec![text.to_owned()])),
            has_fallen_back: Arc::default(),
            reread: Arc::new(reread),
        }
    }

    /// Whether `text` differs at most in its logins.
    pub fn has_place_of(&self, text: &str) -> bool {
        match (
            ParsedRedisUrl::parse(text),
            ParsedRedisUrl::parse(&self.text),
        ) {
            (Ok(new), Ok(old)) => new.label() == old.label(),
            _ => false,
        }
    }

    /// Lets new connections try this version first. A server must have accepted it.
    pub fn renew(&self, text: &str) {
        let mut versions = self.versions.lock();
        versions.retain(|known| known != text);
        versions.insert(0, text.to_owned());
        versions.truncate(VERSIONS_MAX);
        self.has_fallen_back.store(false, Ordering::Relaxed);
    }

    /// Whether a server has refused the newest version since [`Self::renew`], and accepted an older
    /// one.
    pub fn has_fallen_back(&self) -> bool {
        self.has_fallen_back.load(Ordering::Relaxed)
    }

    pub(crate) fn record_fallback(&self) {
        self.has_fallen_back.store(true, Ordering::Relaxed);
    }

    pub(crate) fn has_version(&self, text: &str) -> bool {
        self.versions.lock().iter().any(|known| known == text)
    }

    /// The versions to try in order, each with its login. Sentinels have logins of their own.
    pub(crate) fn logins(&self, is_discovery_host: bool) -> Vec<(String, RedisConnectionInfo)> {
        let mut versions = self.versions.lock().clone();
        // An untried version comes last: its user may be able to log in, but lack permissions.
        if let Some(text) = (self.reread)()
            && self.has_place_of(&text)
            && !versions.contains(&text)
        {
            versions.push(text);
        }

        let mut logins = Vec::new();
        for text in versions {
            let Ok(parsed) = ParsedRedisUrl::parse(&text) else {
                continue;
            };
            let info = match &parsed {
                ParsedRedisUrl::SingleHost(server) => &server.info,
                ParsedRedisUrl::MultiHost(url) if is_discovery_host => &url.hosts[0].info,
                ParsedRedisUrl::MultiHost(url) => &url.primary_info,
            };
            logins.push((text, info.redis_settings().clone()));
        }

        // The handshake does not show that a password is missing.
        logins.sort_by_key(|(_, login)| login.password().is_none());
        logins
    }
}

impl PartialEq for RedisUrl {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

impl Eq for RedisUrl {}
