//! Finds the primary by asking sentinels, or the nodes of a cluster. Both are called nodes here.
//!
//! Each new connection asks the nodes; the primary's address is never cached. So after a failover
//! the next connection leads to the new primary. A server is used only if it also reports itself as
//! a primary, because a node may be out of date.
//!
//! The library's own client would wait for unresponsive sentinels. This one asks the next node
//! while the previous request is still pending. An attempt to connect goes through the list once;
//! the caller retries.

use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use hourhand_core::clock::monotonic;
use hourhand_store::{StoreError, StoreErrorCause};
use parking_lot::Mutex;
use redis::aio::MultiplexedConnection;
use redis::io::tcp::socket2::TcpKeepalive;
use redis::{Cmd, ConnectionAddr, ConnectionInfo, RedisError, Value};
use tokio::time::timeout;

use super::OpenedConnection;
use super::address::{MultiHostUrl, PrimaryDiscoveryMode, ServerUrl, bracket_ipv6};
use super::connect::{connect_to_primary, connect_unchecked};
use super::errors::store_error;
use super::slot::{ClusterTopology, parse_cluster_slots};
use super::stream::ServerEndpoint;
use super::traffic::{TrafficMonitor, with_extendable_deadline};
use super::url::RedisUrl;
use crate::format::keys::{RedisKeyNames, ServerMode};

/// Finds one primary.
pub(crate) struct PrimaryFinder {
    /// In a cluster: the shard whose primary is wanted.
    shard: usize,
    url: RedisUrl,
    discovery: PrimaryDiscoveryMode,
    primary_info: ConnectionInfo,
    tls: bool,
    /// The hosts in the URL, without their ports.
    url_hosts: Vec<String>,
    /// In the order in which they are asked. The one that answered last comes first.
    nodes: Mutex<Vec<Arc<SentinelOrClusterNode>>>,
}

struct SentinelOrClusterNode {
    endpoint: ServerEndpoint,
    label: String,
    /// Whether the URL lists this node. The other nodes of a cluster are discovered with CLUSTER
    /// SLOTS.
    is_in_url: bool,
    /// A cached connection that has worked before. Each request takes it out, and puts it back
    /// after the reply.
    cached_connection: Mutex<Option<MultiplexedConnection>>,
}

/// TCP keepalive: idle time before the first probe, interval, and number of probes. A dead
/// connection ends within ten seconds.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(5);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
const KEEPALIVE_PROBES: u32 = 5;
/// How long one node is asked alone before the next one is asked too.
const HEAD_START: Duration = Duration::from_millis(250);
/// Once another node has answered, the remaining nodes may stay silent for this many `HEAD_START`
/// intervals.
const SILENT_INTERVALS_MAX: u32 = 4;
/// How long a sentinel may take to confirm the primary.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(1);

impl PrimaryFinder {
    /// Does not connect.
    pub(crate) fn new(parsed_url: MultiHostUrl, url: &RedisUrl, shard: usize) -> Self {
        let MultiHostUrl {
            hosts,
            discovery,
            primary_info,
            tls,
            label: _,
        } = parsed_url;

        let role = if discovery == PrimaryDiscoveryMode::Cluster {
            "node"
        } else {
            "sentinel"
        };
        let node = |address: ServerUrl| {
            let label = format!("{role} {}", address.host_and_port());
            Arc::new(SentinelOrClusterNode {
                endpoint: ServerEndpoint {
                    is_discovery_host: true,
                    ..ServerEndpoint::new(with_keepalive(address.info), url)
                },
                label,
                is_in_url: true,
                cached_connection: Mutex::default(),
            })
        };

        let mut url_hosts: Vec<String> = hosts
            .iter()
            .map(|host| host_of(&host.info).to_owned())
            .collect();
        url_hosts.dedup();
        let nodes = Mutex::new(hosts.into_iter().map(node).collect());

        Self {
            shard,
            url: url.clone(),
            discovery,
            primary_info: with_keepalive(primary_info),
            tls,
            url_hosts,
            nodes,
        }
    }

    /// With sentinels, an old primary may accept writes for some seconds after a failover, and lose
    /// them. In a cluster, the old primary rejects them.
    pub(crate) fn uses_sentinels(&self) -> bool {
        self.discovery != PrimaryDiscoveryMode::Cluster
    }

    /// Connects to the primary and checks the layout of its data: see [`connect_to_primary`]. The
    /// requests to the nodes are staggered: each starts a little after the previous one. So an
    /// unresponsive node doesn't hold up the others, and a distant one can use the whole timeout.
    /// `time_limit` is the timeout of the whole attempt.
    ///
    /// # Errors
    /// The errors of the nodes and of the servers that they named. [`StoreError::Refused`] if none
    /// of these errors is temporary.
    pub(crate) async fn open(
        &self,
        keys: &RedisKeyNames,
        label: &str,
        time_limit: Duration,
        connect_traffic: &Arc<TrafficMonitor>,
    ) -> Result<OpenedConnection, StoreError> {
        let nodes = self.nodes.lock().clone();
        let mut unasked = nodes.into_iter();
        let query = |node: Arc<SentinelOrClusterNode>| async move {
            let reply = self.query_primary(&node, connect_traffic).await;
            (node, reply)
        };

        let mut pending = FuturesUnordered::new();
        let mut tried_servers: Vec<String> = Vec::new();
        let mut errors: Vec<StoreError> = Vec::new();
        let mut silent_intervals = 0;

        loop {
            if pending.is_empty() {
                match unasked.next() {
                    Some(node) => pending.push(query(node)),
                    None => return Err(no_primary_error(label, &errors)),
                }
            }

            let (node, reply) = match timeout(HEAD_START, pending.next()).await {
                Ok(Some(answered)) => answered,
                Ok(None) => continue,
                Err(_) => {
                    silent_intervals += 1;
                    if let Some(node) = unasked.next() {
                        pending.push(query(node));
                    } else if silent_intervals >= SILENT_INTERVALS_MAX && !errors.is_empty() {
                        // The errors of the other nodes are more useful than a timeout of this one.
                        return Err(no_primary_error(label, &errors));
                    }
                    continue;
                }
            };
            silent_intervals = 0;

            let (host, port) = match reply {
                Ok(primary) => primary,
                Err(error) => {
                    errors.push(error);
                    continue;
                }
            };
            let server = format!("{host}:{port}");
            if tried_servers.contains(&server) {
                continue;
            }

            // A dead server must not use all of the time: the next node may name another.
            let server_timeout = time_limit / 2;
            let connecting = self.connect_to(host, port, keys, &server, connect_traffic);
            let alive_until = || connect_traffic.alive_until(server_timeout);
            match with_extendable_deadline(monotonic() + server_timeout, alive_until, connecting)
                .await
            {
                Some(Ok(opened)) => {
                    self.move_node(&node, 0);
                    return Ok(opened);
                }
                Some(Err(error)) => errors.push(error),
                None => errors.push(no_answer_error(&server)),
            }
            tried_servers.push(server);
        }
    }

    /// Whether the node that answered last now reports a primary other than `server`. If that node
    /// fails, the next call asks the next node.
    pub(crate) async fn reports_other_primary(&self, server: &str) -> bool {
        let Some(node) = self.nodes.lock().first().cloned() else {
            return false;
        };

        let reply = timeout(CONFIRM_TIMEOUT, self.query_primary(&node, &Arc::default())).await;
        match reply {
            Ok(Ok((host, port))) => format!("{host}:{port}") != server,
            Ok(Err(_)) | Err(_) => {
                self.move_node(&node, usize::MAX);
                false
            }
        }
    }

    /// Moves a node to this position in the order, or to the end if the list is shorter.
    fn move_node(&self, node: &Arc<SentinelOrClusterNode>, to: usize) {
        let mut nodes = self.nodes.lock();
        if let Some(from) = nodes.iter().position(|known| Arc::ptr_eq(known, node)) {
            let node = nodes.remove(from);
            let to = to.min(nodes.len());
            nodes.insert(to, node);
        }
    }

    /// Asks one node for the primary's address.
    async fn query_primary(
        &self,
        node: &SentinelOrClusterNode,
        connect_traffic: &Arc<TrafficMonitor>,
    ) -> Result<(String, u16), StoreError> {
        let reply = match self.query_cached_connection(node).await {
            Some(reply) => Ok(reply),
            None => {
                let (mut connection, _) =
                    connect_unchecked(&node.endpoint, &node.label, connect_traffic).await?;
                let reply = self.discovery_command().query_async(&mut connection).await;
                *node.cached_connection.lock() = reply.is_ok().then_some(connection);
                reply
            }
        };

        match &self.discovery {
            PrimaryDiscoveryMode::Sentinels(master) => {
                primary_from_sentinel_reply(reply, master, &node.label)
            }
            PrimaryDiscoveryMode::Cluster => self.primary_from_slots(reply, node),
        }
    }

    /// `None` if the node has no cached connection, or the query fails: the connection may have
    /// been closed.
    async fn query_cached_connection(&self, node: &SentinelOrClusterNode) -> Option<Value> {
        let mut connection = node.cached_connection.lock().take()?;
        let reply = self
            .discovery_command()
            .query_async(&mut connection)
            .await
            .ok()?;

        *node.cached_connection.lock() = Some(connection);
        Some(reply)
    }

    fn discovery_command(&self) -> Cmd {
        match &self.discovery {
            PrimaryDiscoveryMode::Sentinels(master) => redis::cmd("SENTINEL")
                .arg("get-master-addr-by-name")
                .arg(master)
                .clone(),
            // CLUSTER SHARDS would work too, but older proxies and managed services support only
            // CLUSTER SLOTS.
            PrimaryDiscoveryMode::Cluster => redis::cmd("CLUSTER").arg("SLOTS").clone(),
        }
    }

    /// Reads the primary's address from a node's reply. The other nodes in the reply are asked from
    /// now on too, because all nodes in the URL may be replaced while a runner is running.
    fn primary_from_slots(
        &self,
        reply: Result<Value, RedisError>,
        node: &SentinelOrClusterNode,
    ) -> Result<(String, u16), StoreError> {
        let label = &node.label;
        let slots = reply.map_err(|error| match error.code() {
            Some("NOPERM") => StoreError::refused(format!(
                "{label}: this user may not ask where the jobs are: on every node, `redis-cli ACL SETUSER <user> \
                 '+cluster|slots'`"
            )),
            Some("ERR") => {
                let scheme = if self.tls { "rediss" } else { "redis" };
                StoreError::refused(format!(
                    "{label} is no node of a cluster: begin the store's URL with {scheme} instead of {scheme}+cluster"
                ))
            }
            _ => store_error(&error, label),
        })?;

        // A node leaves out its own address if that is unknown or hidden. Then use the host that we
        // connected to.
        let topology = parse_cluster_slots(slots, host_of(&node.endpoint.info), self.shard);
        self.update_nodes(&topology);

        match topology.primary {
            Some((_, 0)) => Err(StoreError::refused(format!(
                "{label} names nodes without a port for this kind of connection: for TLS, start them with `tls-cluster yes`; \
                 otherwise begin the store's URL with rediss+cluster"
            ))),
            Some(primary) => Ok(primary),
            None => Err(StoreError::not_ready(format!(
                "{label}: no node serves the slot of Hourhand's keys yet: `redis-cli --cluster check` shows what is missing"
            ))),
        }
    }

    /// Adds the cluster's new nodes, and removes the discovered nodes that have left it.
    fn update_nodes(&self, topology: &ClusterTopology) {
        let mut known_nodes = self.nodes.lock();

        // A node that was removed from the cluster answers with an empty list. Then the known nodes
        // stay.
        if topology.primary.is_some() {
            let is_in_cluster = |known: &SentinelOrClusterNode| {
                topology
                    .nodes
                    .iter()
                    .any(|(host, port)| known.label == node_label(host, *port))
            };
            known_nodes.retain(|known| known.is_in_url || is_in_cluster(known));
        }

        for (host, port) in &topology.nodes {
            let label = node_label(host, *port);
            if known_nodes.iter().all(|known| known.label != label) {
                known_nodes.push(Arc::new(SentinelOrClusterNode {
                    endpoint: self.endpoint_at(host.clone(), *port),
                    label,
                    is_in_url: false,
                    cached_connection: Mutex::default(),
                }));
            }
        }
    }

    fn endpoint_at(&self, host: String, port: u16) -> ServerEndpoint {
        let address = if self.tls {
            ConnectionAddr::TcpTls {
                host,
                port,
                insecure: false,
                tls_params: None,
            }
        } else {
            ConnectionAddr::Tcp(host, port)
        };
        let info = self.primary_info.clone().set_addr(address);

        ServerEndpoint {
            url_hosts: self.url_hosts.clone(),
            ..ServerEndpoint::new(info, &self.url)
        }
    }

    async fn connect_to(
        &self,
        host: String,
        port: u16,
        keys: &RedisKeyNames,
        host_and_port: &str,
        connect_traffic: &Arc<TrafficMonitor>,
    ) -> Result<OpenedConnection, StoreError> {
        let endpoint = self.endpoint_at(host, port);
        let mode = match self.discovery {
            PrimaryDiscoveryMode::Sentinels(_) => ServerMode::Standalone,
            PrimaryDiscoveryMode::Cluster => ServerMode::Cluster,
        };

        let ((connection, traffic), handshake) =
            connect_to_primary(&endpoint, keys, host_and_port, connect_traffic, mode).await?;
        Ok(OpenedConnection {
            connection,
            traffic,
            handshake,
            endpoint: Arc::new(endpoint),
            primary_address: Some(host_and_port.to_owned()),
        })
    }
}

fn primary_from_sentinel_reply(
    reply: Result<Value, RedisError>,
    master: &str,
    label: &str,
) -> Result<(String, u16), StoreError> {
    let address =
        reply.and_then(|address| Ok(redis::from_redis_value::<Option<(String, u16)>>(address)?));
    match address {
        Ok(Some(address)) => Ok(address),
        Ok(None) => Err(StoreError::refused(format!(
            "{label} knows no master named {master}"
        ))),
        Err(error) if error.code() == Some("ERR") => Err(StoreError::refused(format!(
            "{label} is not a sentinel (the usual port is 26379)"
        ))),
        Err(error) => Err(store_error(&error, label)),
    }
}

fn host_of(info: &ConnectionInfo) -> &str {
    match info.addr() {
        ConnectionAddr::Tcp(host, _) | ConnectionAddr::TcpTls { host, .. } => host,
        _ => "",
    }
}

fn node_label(host: &str, port: u16) -> String {
    format!("node {}:{port}", bracket_ipv6(host))
}

/// Turns on TCP keepalive, so that a connection ends soon after its server is gone. Also sets
/// TCP_NODELAY.
pub(crate) fn with_keepalive(info: ConnectionInfo) -> ConnectionInfo {
    let keepalive = TcpKeepalive::new()
        .with_time(KEEPALIVE_IDLE)
        .with_interval(KEEPALIVE_INTERVAL)
        .with_retries(KEEPALIVE_PROBES);
    let tcp = info
        .tcp_settings()
        .clone()
        .set_nodelay(true)
        .set_keepalive(keepalive);
    info.set_tcp_settings(tcp)
}

fn no_answer_error(label: &str) -> StoreError {
    StoreError::not_ready(format!("no answer from {label} in time"))
}

/// Combines the errors of all nodes and servers. The result is temporary if any of them is.
fn no_primary_error(label: &str, errors: &[StoreError]) -> StoreError {
    // A primary has answered, and its error has the remedy.
    let is_older = |error: &&StoreError| error.is_caused_by(StoreErrorCause::OlderFormat);
    if let Some(older) = errors.iter().find(is_older) {
        return older.clone();
    }

    let messages: Vec<&str> = errors.iter().map(StoreError::text).collect();
    let text = format!("{label}: no primary found: {}", messages.join("; "));

    let is_temporary = errors.iter().any(StoreError::is_passing);
    let causes: &[StoreErrorCause] = if is_temporary {
        &[StoreErrorCause::SlotMoving]
    } else {
        &[StoreErrorCause::Login, StoreErrorCause::Permission]
    };

    // Callers act on the cause of any one error.
    for &cause in causes {
        if errors.iter().any(|error| error.is_caused_by(cause)) {
            return StoreError::caused_by(cause, text);
        }
    }

    if is_temporary {
        StoreError::not_ready(text)
    } else {
        StoreError::refused(text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::connection::cluster_address;

    #[test]
    fn a_moving_slot_and_a_missing_permission_stay_the_cause() {
        use crate::connection::errors::error_from_line;
        assert!(
            no_primary_error(
                "p",
                &[no_answer_error("a"), error_from_line("ASK 1 b:2", "b")]
            )
            .is_caused_by(StoreErrorCause::SlotMoving)
        );
        assert!(
            no_primary_error("p", &[error_from_line("NOPERM no", "a")])
                .is_caused_by(StoreErrorCause::Permission)
        );
    }

    #[test]
    fn rejected_login_locks_out_unless_another_node_may_answer_later() {
        let login = crate::connection::errors::login_error("a", "");
        let other = StoreError::refused("b is not a sentinel".to_owned());
        assert!(no_primary_error("p", &[other.clone(), login.clone()]).is_locked_out());
        assert!(!no_primary_error("p", &[other]).is_locked_out());
        assert!(!no_primary_error("p", &[no_answer_error("b"), login]).is_locked_out());
    }

    #[test]
    fn empty_slots_reply_keeps_the_known_nodes() {
        let url = cluster_address::parse("redis+cluster://old")
            .unwrap_or_else(|problem| panic!("{problem}"));
        let finder = PrimaryFinder::new(url, &RedisUrl::new("redis+cluster://old", || None), 0);
        let old = finder.nodes.lock()[0].clone();
        let labels = || {
            finder
                .nodes
                .lock()
                .iter()
                .map(|node| node.label.clone())
                .collect::<Vec<_>>()
        };
        let read_slots = |text: &str| {
            let answer =
                redis::parse_redis_value(text.replace(' ', "\r\n").as_bytes()).expect("an answer");
            finder.primary_from_slots(Ok(answer), &old)
        };

        assert_eq!(
            read_slots("*1 *4 :0 :16383 *3 $1 a :1 $1 i *3 $1 b :2 $1 j "),
            Ok(("a".to_owned(), 1))
        );
        let known = ["node old:6379", "node a:1", "node b:2"];
        assert_eq!(labels(), known);

        assert!(read_slots("*0 ").is_err_and(|error| error.is_passing()));
        assert_eq!(labels(), known);

        assert_eq!(
            read_slots("*1 *3 :0 :16383 *3 $1 c :3 $1 k "),
            Ok(("c".to_owned(), 3))
        );
        assert_eq!(
            labels(),
            ["node old:6379", "node c:3"],
            "those that are replaced are not asked any more"
        );

        let no_port = read_slots("*1 *3 :0 :16383 *3 $1 c :0 $1 k ").expect_err("nowhere to go");
        assert!(no_port.text().contains("tls-cluster yes"), "{no_port:?}");
    }
}
