//! Opens a connection: resolves the name once, checks the address, connects to that address, and starts TLS.
//!
//! A proxy gets the checked address, so the check holds through it. Only a proxy that resolves names gets the name.

pub(crate) mod certificate;
pub(super) mod proxy;
pub(super) mod resolve;
pub(super) mod tls;

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, Weak};
use std::time::Duration;

use hourhand_core::clock::{self, Monotonic};
use hourhand_util::happy_eyeballs::{self, HEAD_START};
use ipnet::IpNet;
use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use wasmtime_wasi_http::Error;

use self::certificate::ClientCertificate;
use self::proxy::HttpProxy;
use self::resolve::{DnsResolver, SystemResolver};
use super::address;
use super::job_requests::AttemptHttpTracker;
use super::network::stream::{CountingSocket, MaybeTlsStream};
use super::origin::HttpScheme;
use super::request_error::HttpRequestError;
use super::target::{RequestTarget, TargetHost};

/// The maximum number of concurrent DNS lookups per handler. The global limit is far higher, so a handler whose names
/// never resolve delays only its own jobs.
pub(super) const LOOKUPS_OF_HANDLER_MAX: usize = 8;
/// How long the runner waits for its own lookup of a name that the proxy resolves.
const LOCAL_LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

/// All that a connection depends on. Only requests with equal routes share one, so a changed manifest applies at once.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct PooledConnectionRouteKey {
    pub(super) target: RequestTarget,
    handler: String,
    /// The private networks that it may lead to; `None` if the target is allowed only as a public host.
    private_networks: Option<Vec<IpNet>>,
    certificate: Option<ClientCertificate>,
    /// How long after its opening it may take requests.
    pub(super) keep_alive: Duration,
}

impl PooledConnectionRouteKey {
    /// The route of a job's request to an allowed target.
    ///
    /// # Errors
    /// A denial for an address that the job may not reach. It comes before any wait.
    pub(super) fn for_request(
        job: &AttemptHttpTracker,
        target: &RequestTarget,
    ) -> Result<Self, HttpRequestError> {
        let grant = job.grant();
        let certificates = &job.gateway.grants.certificates;
        let is_named = grant
            .allow
            .iter()
            .any(|entry| grant.reaches_private(entry) && target.matches(entry));
        let granted = certificates
            .iter()
            .find(|granted| granted.to.iter().any(|to| target.matches(to)));

        let route = Self {
            target: target.clone(),
            handler: job.manifest.clone(),
            private_networks: is_named.then(|| grant.private.clone()),
            certificate: granted.and_then(|granted| granted.certificate.clone()),
            keep_alive: Duration::from_millis(grant.keep_alive_ms),
        };

        if let TargetHost::Address(address) = target.host {
            allowed_addresses(&route, &[address])?;
        }
        Ok(route)
    }

    /// The denial that a mocked request would get if it were real, as far as that needs no lookup.
    pub(super) fn check_mocked(
        job: &AttemptHttpTracker,
        target: &RequestTarget,
    ) -> Result<(), HttpRequestError> {
        let route = Self::for_request(job, target)?;

        let is_localhost = match &target.host {
            TargetHost::Name(name) => name.rsplit('.').next() == Some("localhost"),
            TargetHost::Address(_) => false,
        };
        if is_localhost {
            let loopback = [Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()];
            allowed_addresses(&route, &loopback)?;
        }
        Ok(())
    }

    /// The denial for an address that it may not lead to.
    fn denial_for(&self, address: IpAddr) -> Option<HttpRequestError> {
        let purpose = address::denial_reason(
            address,
            self.private_networks.as_deref().unwrap_or_default(),
        )?;
        let network = format!("[ceiling] private = [\"{}\"]", IpNet::from(address));
        let remedy = match self.private_networks {
            Some(_) => format!("an operator can allow it in hourhand.toml: {network}"),
            None => format!(
                "a grant with {}://* allows only public addresses. A private one needs \"{}\" in each list of \
                 targets (manifest, module, [ceiling.allow] http), and in hourhand.toml: {network}",
                self.target.scheme.as_str(),
                self.target.origin()
            ),
        };

        Some(HttpRequestError::denied(format!(
            "its address {address} is not public ({purpose}); {remedy}"
        )))
    }
}

/// What all jobs share to open connections.
pub(super) struct HttpConnector {
    resolver: Arc<dyn DnsResolver>,
    /// The lookup semaphore of each handler that has lookups in progress.
    lookups: Mutex<HashMap<String, Weak<Semaphore>>>,
    tls: tls::TlsConfigCache,
    proxy: Option<HttpProxy>,
    /// Resolves the name of the proxy, which must not wait behind the lookups of handlers.
    proxy_resolver: SystemResolver,
}

impl HttpConnector {
    /// `None` uses the resolver of this machine.
    pub(super) fn new(resolver: Option<Arc<dyn DnsResolver>>, proxy: Option<HttpProxy>) -> Self {
        let resolver = resolver.unwrap_or_else(|| Arc::new(SystemResolver::new()));
        Self {
            resolver,
            lookups: Mutex::default(),
            tls: tls::TlsConfigCache::default(),
            proxy,
            proxy_resolver: SystemResolver::new(),
        }
    }

    /// Opens a connection. The lookup, the connect and the TLS handshake share `timeout`.
    pub(super) async fn open(
        &self,
        route: &PooledConnectionRouteKey,
        timeout: Duration,
    ) -> Result<MaybeTlsStream, HttpRequestError> {
        let deadline = clock::monotonic() + timeout;
        let opened = async {
            let config = match route.target.scheme {
                HttpScheme::Https => Some(self.tls.for_route(route).await?),
                HttpScheme::Http => None,
            };
            let socket = CountingSocket::new(self.connect(route, deadline, timeout).await?);
            Ok(match config {
                Some(config) => {
                    MaybeTlsStream::Tls(tls::handshake(config, &route.target, socket).await?)
                }
                None => MaybeTlsStream::Plain(socket),
            })
        };

        tokio::time::timeout_at(deadline.into(), opened)
            .await
            .unwrap_or_else(|_| Err(connect_timeout_error(timeout)))
    }

    /// Connects to a checked address, or through a proxy that resolves the name.
    async fn connect(
        &self,
        route: &PooledConnectionRouteKey,
        deadline: Monotonic,
        timeout: Duration,
    ) -> Result<TcpStream, HttpRequestError> {
        let mut proxy = self.proxy.as_ref();
        let addresses = match &route.target.host {
            TargetHost::Address(address) => vec![*address],
            TargetHost::Name(name) => {
                proxy = proxy.filter(|proxy| !proxy.bypass.has_name(name));
                match proxy.filter(|proxy| proxy.resolves_names) {
                    None => self
                        .resolve(&route.handler, name)
                        .await
                        .map_err(|error| dns_error(&error, proxy))?,
                    Some(proxy) => {
                        let addresses = self.check_name_locally(route, name, timeout).await?;
                        let bypasses_proxy = addresses
                            .iter()
                            .any(|address| proxy.bypass.has_address(*address));
                        if !bypasses_proxy {
                            let destination = format!("{name}:{}", route.target.port);
                            return self.tunnel(proxy, &destination, deadline).await;
                        }
                        addresses
                    }
                }
            }
        };

        let allowed = allowed_addresses(route, &addresses)?;
        first_that_connects(allowed, |address| async move {
            match proxy.filter(|proxy| !proxy.bypass.has_address(address.ip())) {
                Some(proxy) => self.tunnel(proxy, &address.to_string(), deadline).await,
                None => connect_directly(address, deadline, timeout).await,
            }
        })
        .await
    }

    /// The addresses that this machine finds for a name that the proxy resolves. It may have no DNS for the outside, so a
    /// failed lookup finds none.
    ///
    /// # Errors
    /// A denial if any of them is refused, because the proxy may choose any.
    async fn check_name_locally(
        &self,
        route: &PooledConnectionRouteKey,
        name: &str,
        timeout: Duration,
    ) -> Result<Vec<IpAddr>, HttpRequestError> {
        let lookup_timeout = LOCAL_LOOKUP_TIMEOUT.min(timeout / 2);
        let lookup = self.resolve(&route.handler, name);
        let Ok(Ok(addresses)) = tokio::time::timeout(lookup_timeout, lookup).await else {
            return Ok(Vec::new());
        };

        let addresses: Vec<IpAddr> = addresses.into_iter().map(address::canonical).collect();
        match addresses
            .iter()
            .find_map(|address| route.denial_for(*address))
        {
            Some(denial) => Err(denial),
            None => Ok(addresses),
        }
    }

    /// Connects through the proxy. The operator has chosen the proxy's own address, so that needs no grant.
    async fn tunnel(
        &self,
        proxy: &HttpProxy,
        destination: &str,
        deadline: Monotonic,
    ) -> Result<TcpStream, HttpRequestError> {
        let timeout = deadline.saturating_duration_since(clock::monotonic());
        let unreachable = |reason: &str| proxy.error(&format!("is not reachable: {reason}"));
        let opened = async {
            let addresses = match &proxy.host {
                TargetHost::Address(address) => vec![*address],
                TargetHost::Name(name) => self
                    .proxy_resolver
                    .resolve(name)
                    .await
                    .map_err(|error| unreachable(&error.to_string()))?,
            };

            let addresses: Vec<_> = addresses
                .into_iter()
                .map(|ip| SocketAddr::new(ip, proxy.port))
                .collect();

            let stream = first_that_connects(addresses, |address| {
                connect_directly(address, deadline, timeout)
            });
            let mut stream = stream.await.map_err(|error| unreachable(&error.reason))?;
            proxy.open_tunnel(&mut stream, destination).await?;
            Ok(stream)
        };

        tokio::time::timeout_at(deadline.into(), opened)
            .await
            .unwrap_or_else(|_| {
                let reason =
                    format!("the proxy {proxy} made no connection to {destination} in time");
                Err(HttpRequestError::new(Error::ConnectionTimeout, &reason))
            })
    }

    /// Resolves a name.
    ///
    /// # Errors
    /// Why it has no addresses.
    async fn resolve(&self, handler: &str, name: &str) -> io::Result<Vec<IpAddr>> {
        let permit = self
            .lookup_semaphore(handler)
            .acquire_owned()
            .await
            .map_err(io::Error::other)?;
        let resolver = Arc::clone(&self.resolver);
        let name = name.to_owned();

        // A lookup can't be cancelled. It outlives its request and holds its permit until it ends.
        let lookup = tokio::spawn(async move {
            let found = resolver.resolve(&name).await;
            drop(permit);
            found
        });
        lookup.await.map_err(io::Error::other)?
    }

    fn lookup_semaphore(&self, handler: &str) -> Arc<Semaphore> {
        let mut semaphores = self.lookups.lock();
        if let Some(semaphore) = semaphores.get(handler).and_then(Weak::upgrade) {
            return semaphore;
        }

        semaphores.retain(|_, semaphore| semaphore.strong_count() > 0);
        let semaphore = Arc::new(Semaphore::new(LOOKUPS_OF_HANDLER_MAX));
        semaphores.insert(handler.to_owned(), Arc::downgrade(&semaphore));
        semaphore
    }
}

async fn first_that_connects<F: Future<Output = Result<TcpStream, HttpRequestError>>>(
    addresses: Vec<SocketAddr>,
    connect: impl Fn(SocketAddr) -> F,
) -> Result<TcpStream, HttpRequestError> {
    let no_address =
        || HttpRequestError::new(Error::DestinationNotFound, "the name has no address");
    happy_eyeballs::connect_first(addresses, HEAD_START, connect)
        .await
        .map_err(|last_error| last_error.unwrap_or_else(no_address))
}

/// Connects without a proxy. `timeout` only appears in the error message.
async fn connect_directly(
    address: SocketAddr,
    deadline: Monotonic,
    timeout: Duration,
) -> Result<TcpStream, HttpRequestError> {
    let connected = tokio::time::timeout_at(deadline.into(), TcpStream::connect(address)).await;
    connected
        .map_err(|_| connect_timeout_error(timeout))?
        .map_err(|error| HttpRequestError::from_connect_error(&error))
}

/// The addresses that the route may lead to.
///
/// # Errors
/// A denial if all are refused.
fn allowed_addresses(
    route: &PooledConnectionRouteKey,
    addresses: &[IpAddr],
) -> Result<Vec<SocketAddr>, HttpRequestError> {
    let mut first_denial = None;
    let mut allowed = Vec::new();
    for address in addresses.iter().copied().map(address::canonical) {
        match route.denial_for(address) {
            None => allowed.push(SocketAddr::new(address, route.target.port)),
            denial => first_denial = first_denial.or(denial),
        }
    }

    match first_denial {
        Some(denial) if allowed.is_empty() => Err(denial),
        _ => Ok(allowed),
    }
}

fn dns_error(error: &io::Error, proxy: Option<&HttpProxy>) -> HttpRequestError {
    let code = Error::DnsError {
        rcode: Some("name not resolved".to_owned()),
        info_code: None,
    };
    let remedy = match proxy {
        Some(_) => "; if only the proxy can resolve it, set proxy_resolves = \"on\"",
        None => "",
    };
    HttpRequestError::new(code, &format!("the name does not resolve: {error}{remedy}"))
}

fn connect_timeout_error(timeout: Duration) -> HttpRequestError {
    HttpRequestError::new(
        Error::ConnectionTimeout,
        &format!("no connection within {} ms", timeout.as_millis()),
    )
}
