//! Proxies for synchronous tests: one for each link between a process and its server.

use tokio::runtime::Runtime;

use super::proxy::Proxy;

/// Proxies and the threads that they run on.
pub struct ProxyGroup {
    _runtime: Runtime,
    proxies: Vec<Proxy>,
}

impl ProxyGroup {
    /// Starts `count` proxies for a port on the loopback address.
    pub fn to(server_port: u16, count: usize) -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .enable_all()
            .build()
            .expect("a runtime");

        let proxies = (0..count)
            .map(|_| runtime.block_on(Proxy::start(server_port)))
            .collect();
        Self {
            _runtime: runtime,
            proxies,
        }
    }

    pub fn proxy(&self, number: usize) -> &Proxy {
        &self.proxies[number]
    }

    /// Applies an action to each proxy.
    pub fn each(&self, action: impl Fn(&Proxy)) {
        self.proxies.iter().for_each(action);
    }

    /// The store URL that leads through this proxy.
    pub fn url(&self, number: usize) -> String {
        self.proxies[number].url()
    }
}
