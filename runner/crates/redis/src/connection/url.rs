//! The URL of a store, whose users and passwords can change while the store is open.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use redis::RedisConnectionInfo;

use super::address::Address;
use super::primary::Guides;
use super::{cluster_address, sentinel_address};

/// How many versions of a URL a new connection tries. A server may get a new password later than this program.
const VERSIONS_MAX: usize = 4;

/// A URL. Clones share its versions, which differ only in their logins.
#[derive(Clone)]
pub struct RedisUrl {
    pub(crate) text: Arc<str>,
    /// Only those that have worked, and that of the start. The newest comes first.
    versions: Arc<Mutex<Vec<String>>>,
    /// See [`Self::has_fallen_back`].
    has_fallen_back: Arc<AtomicBool>,
    reread: Arc<dyn Fn() -> Option<String> + Send + Sync>,
}

/// The hosts of a URL.
pub(crate) enum Hosts {
    One(Address),
    Several(Guides),
}

impl Hosts {
    /// Parses a URL. The error quotes no part of it.
    pub(crate) fn read(url: &str) -> Result<Self, &'static str> {
        // Each host gets a copy of the password, so the memory grows with the square of the length.
        if url.len() > 16 << 10 {
            Err("it is longer than 16 KiB")
        } else if sentinel_address::is_sentinel(url) {
            sentinel_address::read(url).map(Self::Several)
        } else if cluster_address::is_cluster(url) {
            cluster_address::read(url).map(Self::Several)
        } else {
            Address::read(url).map(Self::One)
        }
    }

    /// The URL without its logins.
    pub(crate) fn place(&self) -> &str {
        let (Self::One(Address { place, .. }) | Self::Several(Guides { place, .. })) = self;
        place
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
        matches!((Hosts::read(text), Hosts::read(&self.text)), (Ok(new), Ok(old)) if new.place() == old.place())
    }

    /// Lets new connections try this version first. A server must have accepted it.
    pub fn renew(&self, text: &str) {
        let mut versions = self.versions.lock();
        versions.retain(|known| known != text);
        versions.insert(0, text.to_owned());
        versions.truncate(VERSIONS_MAX);
        self.has_fallen_back.store(false, Ordering::Relaxed);
    }

    /// Whether a server has refused the newest version since [`Self::renew`], and accepted an older one.
    pub fn has_fallen_back(&self) -> bool {
        self.has_fallen_back.load(Ordering::Relaxed)
    }

    pub(crate) fn note_fallback(&self) {
        self.has_fallen_back.store(true, Ordering::Relaxed);
    }

    pub(crate) fn knows(&self, text: &str) -> bool {
        self.versions.lock().iter().any(|known| known == text)
    }

    /// The versions to try in order, each with its login. Sentinels have logins of their own.
    pub(crate) fn logins(&self, is_guide: bool) -> Vec<(String, RedisConnectionInfo)> {
        let mut versions = self.versions.lock().clone();
        // An untried version comes last: its user may be able to log in, but lack permissions.
        versions.extend(
            (self.reread)().filter(|text| self.has_place_of(text) && !versions.contains(text)),
        );
        let login = |hosts| match hosts {
            Hosts::One(address) => address.info.redis_settings().clone(),
            Hosts::Several(guides) if is_guide => guides.hosts[0].info.redis_settings().clone(),
            Hosts::Several(guides) => guides.server.redis_settings().clone(),
        };
        let mut logins: Vec<_> = versions
            .into_iter()
            .flat_map(|text| Hosts::read(&text).map(|hosts| (text, login(hosts))))
            .collect();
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
