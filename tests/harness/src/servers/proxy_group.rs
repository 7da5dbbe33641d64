//! Proxies for tests without a runtime of their own: one for each link between a process and its server.

use tokio::runtime::Runtime;

use super::proxy::Proxy;

/// Proxies and the threads that they run on.
pub struct ProxyGroup {
    _runtime: Runtime,
    proxies: Vec<Proxy>,
}

impl ProxyGroup {
    /// So many links to a port of the loopback address.
    pub fn to(server_port: u16, count: usize) -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .enable_all()
            .build()
            .expect("a runtime");
        let links = (0..count)
            .map(|_| runtime.block_on(Proxy::start(server_port)))
            .collect();
        Self {
            _runtime: runtime,
            proxies: links,
        }
    }

    /// One of them.
    pub fn proxy(&self, number: usize) -> &Proxy {
        &self.proxies[number]
    }

    /// Does something to each.
    pub fn each(&self, act: impl Fn(&Proxy)) {
        self.proxies.iter().for_each(act);
    }

    /// The URL of the server behind a link.
    pub fn url(&self, number: usize) -> String {
        self.proxies[number].url()
    }
}
