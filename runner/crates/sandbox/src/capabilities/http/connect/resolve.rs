//! Resolves names to addresses.

use std::fmt;
use std::io;
use std::net::{IpAddr, ToSocketAddrs};
use std::sync::Arc;

use async_trait::async_trait;
use tokio::sync::Semaphore;

/// The maximum number of concurrent lookups of all jobs. A lookup can't be cancelled, so those of finished jobs count
/// too. `HttpConnector` limits the lookups of each handler.
const LOOKUPS_MAX: usize = 64;

/// Resolves names.
#[async_trait]
pub trait DnsResolver: Send + Sync + fmt::Debug {
    /// The addresses of a name, in the order in which they are tried.
    ///
    /// # Errors
    /// Why there are none.
    async fn resolve(&self, host: &str) -> io::Result<Vec<IpAddr>>;
}

/// The resolver of this machine, with its hosts file and DNS servers.
#[derive(Debug)]
pub(super) struct SystemResolver {
    lookups: Arc<Semaphore>,
}

impl SystemResolver {
    pub(super) fn new() -> Self {
        Self {
            lookups: Arc::new(Semaphore::new(LOOKUPS_MAX)),
        }
    }
}

#[async_trait]
impl DnsResolver for SystemResolver {
    async fn resolve(&self, host: &str) -> io::Result<Vec<IpAddr>> {
        let permit = Arc::clone(&self.lookups)
            .acquire_owned()
            .await
            .map_err(io::Error::other)?;

        let host = host.to_owned();
        let found = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            (host.as_str(), 0)
                .to_socket_addrs()
                .map(|found| found.map(|address| address.ip()).collect())
        });
        found.await.map_err(io::Error::other)?
    }
}
