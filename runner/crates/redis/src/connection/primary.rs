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
use hourhand_store::{Cause, StoreError};
use parking_lot::Mutex;
use redis::aio::MultiplexedConnection;
use redis::io::tcp::socket2::TcpKeepalive;
use redis::{Cmd, ConnectionAddr, ConnectionInfo, RedisError, Value};
use tokio::time::timeout;

use super::Opened;
use super::address::{Address, Guides, Question, bracketed};
use super::connect::{connect, dial_primary};
use super::errors::store_error;
use super::slot::{Served, served};
use super::stream::Endpoint;
use super::traffic::{Traffic, in_time};
use super::url::RedisUrl;
use crate::format::keys::{Keys, ServerMode};

/// Finds one primary.
pub(crate) struct Finder {
    /// In a cluster: the shard whose primary is wanted.
    shard: usize,
    url: RedisUrl,
    question: Question,
    server: ConnectionInfo,
    tls: bool,
    /// The hosts in the URL, without their ports.
    url_hosts: Vec<String>,
    /// In the order in which they are asked. The one that answered last comes first.
    guides: Mutex<Vec<Arc<Guide>>>,
}

struct Guide {
    address: Endpoint,
    label: String,
    /// Whether the URL lists this node. The other nodes of a cluster are discovered with CLUSTER
    /// SLOTS.
    is_in_url: bool,
    /// A cached connection that has worked before. Each request takes it out, and puts it back
    /// after the reply.
    kept: Mutex<Option<MultiplexedConnection>>,
}

/// TCP keepalive: idle time before the first probe, interval, and number of probes. A dead
/// connection ends within ten seconds.
const ALIVE_AFTER: Duration = Duration::from_secs(5);
const ALIVE_EVERY: Duration = Duration::from_secs(1);
const ALIVE_TRIES: u32 = 5;
/// How long one node is asked alone before the next one is asked too.
const HEAD_START: Duration = Duration::from_millis(250);
/// Once another node has answered, the remaining nodes may stay silent for this many `HEAD_START`
/// intervals.
const QUIET_MAX: u32 = 4;
/// How long a sentinel may take to confirm the primary.
const ANSWERS_WITHIN: Duration = Duration::from_secs(1);

impl Finder {
    /// Does not connect.
    pub(crate) fn new(parsed_url: Guides, url: &RedisUrl, shard: usize) -> Self {
        let Guides {
            hosts,
            question,
            server,
            tls,
            label: _,
        } = parsed_url;

        let role = if question == Question::Cluster {
            "node"
        } else {
            "sentinel"
        };
        let node = |address: Address| {
            let label = format!("{role} {}", address.host_and_port());
            Arc::new(Guide {
                address: Endpoint {
                    is_guide: true,
                    ..Endpoint::new(kept_alive(address.info), url)
                },
                label,
                is_in_url: true,
                kept: Mutex::default(),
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
            question,
            server: kept_alive(server),
            tls,
            url_hosts,
            guides: nodes,
        }
    }

    /// With sentinels, an old primary may accept writes for some seconds after a failover, and lose
    /// them. In a cluster, the old primary rejects them.
    pub(crate) fn may_be_behind(&self) -> bool {
        self.question != Question::Cluster
    }

    /// Connects to the primary and checks the layout of its data: see [`dial_primary`]. The
    /// requests to the nodes are staggered: each starts a little after the previous one. So an
    /// unresponsive node doesn't hold up the others, and a distant one can use the whole timeout.
    /// `time_limit` is the timeout of the whole attempt.
    ///
    /// # Errors
    /// The errors of the nodes and of the servers that they named. [`StoreError::Refused`] if none
    /// of these errors is temporary.
    pub(crate) async fn open(
        &self,
        keys: &Keys,
        label: &str,
        time_limit: Duration,
        connect_traffic: &Arc<Traffic>,
    ) -> Result<Opened, StoreError> {
        let nodes = self.guides.lock().clone();
        let mut unasked = nodes.into_iter();
        let query = |node: Arc<Guide>| async move {
            let reply = self.ask(&node, connect_traffic).await;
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
                    None => return Err(no_primary(label, &errors)),
                }
            }

            let (node, reply) = match timeout(HEAD_START, pending.next()).await {
                Ok(Some(answered)) => answered,
                Ok(None) => continue,
                Err(_) => {
                    silent_intervals += 1;
                    if let Some(node) = unasked.next() {
                        pending.push(query(node));
                    } else if silent_intervals >= QUIET_MAX && !errors.is_empty() {
                        // The errors of the other nodes are more useful than a timeout of this one.
                        return Err(no_primary(label, &errors));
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
            let connecting = self.dial(host, port, keys, &server, connect_traffic);
            let alive_until = || connect_traffic.alive_until(server_timeout);
            match in_time(monotonic() + server_timeout, alive_until, connecting).await {
                Some(Ok(opened)) => {
                    self.move_guide(&node, 0);
                    return Ok(opened);
                }
                Some(Err(error)) => errors.push(error),
                None => errors.push(silent(&server)),
            }
            tried_servers.push(server);
        }
    }

    /// Whether the node that answered last now reports a primary other than `server`. If that node
    /// fails, the next call asks the next node.
    pub(crate) async fn name_another_than(&self, server: &str) -> bool {
        let Some(node) = self.guides.lock().first().cloned() else {
            return false;
        };

        let reply = timeout(ANSWERS_WITHIN, self.ask(&node, &Arc::default())).await;
        match reply {
            Ok(Ok((host, port))) => format!("{host}:{port}") != server,
            Ok(Err(_)) | Err(_) => {
                self.move_guide(&node, usize::MAX);
                false
            }
        }
    }

    /// Moves a node to this position in the order, or to the end if the list is shorter.
    fn move_guide(&self, node: &Arc<Guide>, to: usize) {
        let mut nodes = self.guides.lock();
        if let Some(from) = nodes.iter().position(|known| Arc::ptr_eq(known, node)) {
            let node = nodes.remove(from);
            let to = to.min(nodes.len());
            nodes.insert(to, node);
        }
    }

    /// Asks one node for the primary's address.
    async fn ask(
        &self,
        node: &Guide,
        connect_traffic: &Arc<Traffic>,
    ) -> Result<(String, u16), StoreError> {
        let reply = match self.query_cached_connection(node).await {
            Some(reply) => Ok(reply),
            None => {
                let (mut connection, _) =
                    connect(&node.address, &node.label, connect_traffic).await?;
                let reply = self.question().query_async(&mut connection).await;
                *node.kept.lock() = reply.is_ok().then_some(connection);
                reply
            }
        };

        match &self.question {
            Question::Sentinels(master) => by_sentinel(reply, master, &node.label),
            Question::Cluster => self.by_node(reply, node),
        }
    }

    /// `None` if the node has no cached connection, or the query fails: the connection may have
    /// been closed.
    async fn query_cached_connection(&self, node: &Guide) -> Option<Value> {
        let mut connection = node.kept.lock().take()?;
        let reply = self.question().query_async(&mut connection).await.ok()?;

        *node.kept.lock() = Some(connection);
        Some(reply)
    }

    fn question(&self) -> Cmd {
        match &self.question {
            Question::Sentinels(master) => redis::cmd("SENTINEL")
                .arg("get-master-addr-by-name")
                .arg(master)
                .clone(),
            // CLUSTER SHARDS would work too, but older proxies and managed services support only
            // CLUSTER SLOTS.
            Question::Cluster => redis::cmd("CLUSTER").arg("SLOTS").clone(),
        }
    }

    /// Reads the primary's address from a node's reply. The other nodes in the reply are asked from
    /// now on too, because all nodes in the URL may be replaced while a runner is running.
    fn by_node(
        &self,
        reply: Result<Value, RedisError>,
        node: &Guide,
    ) -> Result<(String, u16), StoreError> {
        let label = &node.label;
        let slots = reply.map_err(|error| match error.code() {
            Some("NOPERM") => StoreError::Refused(format!(
                "{label}: this user may not ask where the jobs are: on every node, `redis-cli ACL SETUSER <user> \
                 '+cluster|slots'`"
            )),
            Some("ERR") => {
                let scheme = if self.tls { "rediss" } else { "redis" };
                StoreError::Refused(format!(
                    "{label} is no node of a cluster: begin the store's URL with {scheme} instead of {scheme}+cluster"
                ))
            }
            _ => store_error(&error, label),
        })?;

        // A node leaves out its own address if that is unknown or hidden. Then use the host that we
        // connected to.
        let topology = served(slots, host_of(&node.address.info), self.shard);
        self.update_nodes(&topology);

        match topology.primary {
            Some((_, 0)) => Err(StoreError::Refused(format!(
                "{label} names nodes without a port for this kind of connection: for TLS, start them with `tls-cluster yes`; \
                 otherwise begin the store's URL with rediss+cluster"
            ))),
            Some(primary) => Ok(primary),
            None => Err(StoreError::NotReady(format!(
                "{label}: no node serves the slot of Hourhand's keys yet: `redis-cli --cluster check` shows what is missing"
            ))),
        }
    }

    /// Adds the cluster's new nodes, and removes the discovered nodes that have left it.
    fn update_nodes(&self, topology: &Served) {
        let mut known_nodes = self.guides.lock();

        // A node that was removed from the cluster answers with an empty list. Then the known nodes
        // stay.
        if topology.primary.is_some() {
            let is_in_cluster = |known: &Guide| {
                topology
                    .nodes
                    .iter()
                    .any(|(host, port)| known.label == place_of(host, *port))
            };
            known_nodes.retain(|known| known.is_in_url || is_in_cluster(known));
        }

        for (host, port) in &topology.nodes {
            let label = place_of(host, *port);
            if known_nodes.iter().all(|known| known.label != label) {
                known_nodes.push(Arc::new(Guide {
                    address: self.server_at(host.clone(), *port),
                    label,
                    is_in_url: false,
                    kept: Mutex::default(),
                }));
            }
        }
    }

    fn server_at(&self, host: String, port: u16) -> Endpoint {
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
        let info = self.server.clone().set_addr(address);

        Endpoint {
            url_hosts: self.url_hosts.clone(),
            ..Endpoint::new(info, &self.url)
        }
    }

    async fn dial(
        &self,
        host: String,
        port: u16,
        keys: &Keys,
        host_and_port: &str,
        connect_traffic: &Arc<Traffic>,
    ) -> Result<Opened, StoreError> {
        let endpoint = self.server_at(host, port);
        let mode = match self.question {
            Question::Sentinels(_) => ServerMode::Standalone,
            Question::Cluster => ServerMode::Cluster,
        };

        let (connection, traffic) =
            dial_primary(&endpoint, keys, host_and_port, connect_traffic, mode).await?;
        Ok(Opened {
            connection,
            traffic,
            address: Arc::new(endpoint),
            server: Some(host_and_port.to_owned()),
        })
    }
}

fn by_sentinel(
    reply: Result<Value, RedisError>,
    master: &str,
    label: &str,
) -> Result<(String, u16), StoreError> {
    let address =
        reply.and_then(|address| Ok(redis::from_redis_value::<Option<(String, u16)>>(address)?));
    match address {
        Ok(Some(address)) => Ok(address),
        Ok(None) => Err(StoreError::Refused(format!(
            "{label} knows no master named {master}"
        ))),
        Err(error) if error.code() == Some("ERR") => Err(StoreError::Refused(format!(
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

fn place_of(host: &str, port: u16) -> String {
    format!("node {}:{port}", bracketed(host))
}

/// Turns on TCP keepalive, so that a connection ends soon after its server is gone. Also sets
/// TCP_NODELAY.
pub(crate) fn kept_alive(info: ConnectionInfo) -> ConnectionInfo {
    let keepalive = TcpKeepalive::new()
        .with_time(ALIVE_AFTER)
        .with_interval(ALIVE_EVERY)
        .with_retries(ALIVE_TRIES);
    let tcp = info
        .tcp_settings()
        .clone()
        .set_nodelay(true)
        .set_keepalive(keepalive);
    info.set_tcp_settings(tcp)
}

fn silent(label: &str) -> StoreError {
    StoreError::NotReady(format!("no answer from {label} in time"))
}

/// Combines the errors of all nodes and servers. The result is temporary if any of them is.
fn no_primary(label: &str, errors: &[StoreError]) -> StoreError {
    let messages: Vec<&str> = errors.iter().map(StoreError::text).collect();
    let text = format!("{label}: no primary found: {}", messages.join("; "));

    let is_temporary = errors.iter().any(StoreError::is_passing);
    let (variant, causes): (fn(String) -> StoreError, &[Cause]) = if is_temporary {
        (StoreError::NotReady, &[Cause::SlotMoving])
    } else {
        (StoreError::Refused, &[Cause::Login, Cause::Permission])
    };

    // Callers act on the cause of any one error.
    for &cause in causes {
        if errors.iter().any(|error| error.is_caused_by(cause)) {
            return StoreError::caused_by(cause, variant, &text);
        }
    }
    variant(text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::connection::cluster_address;

    #[test]
    fn a_moving_slot_and_a_missing_permission_stay_the_cause() {
        use crate::connection::errors::refusal;
        assert!(
            no_primary("p", &[silent("a"), refusal("ASK 1 b:2", "b")])
                .is_caused_by(Cause::SlotMoving)
        );
        assert!(no_primary("p", &[refusal("NOPERM no", "a")]).is_caused_by(Cause::Permission));
    }

    #[test]
    fn a_login_that_one_guide_rejects_locks_out_unless_another_may_answer_later() {
        let login = crate::connection::errors::wrong_login("a", "");
        let other = StoreError::Refused("b is not a sentinel".to_owned());
        assert!(no_primary("p", &[other.clone(), login.clone()]).is_locked_out());
        assert!(!no_primary("p", &[other]).is_locked_out());
        assert!(!no_primary("p", &[silent("b"), login]).is_locked_out());
    }

    #[test]
    fn a_node_that_knows_nobody_makes_no_other_forgotten() {
        let url = cluster_address::read("redis+cluster://old")
            .unwrap_or_else(|problem| panic!("{problem}"));
        let finder = Finder::new(url, &RedisUrl::new("redis+cluster://old", || None), 0);
        let old = finder.guides.lock()[0].clone();
        let labels = || {
            finder
                .guides
                .lock()
                .iter()
                .map(|node| node.label.clone())
                .collect::<Vec<_>>()
        };
        let read_slots = |text: &str| {
            let answer =
                redis::parse_redis_value(text.replace(' ', "\r\n").as_bytes()).expect("an answer");
            finder.by_node(Ok(answer), &old)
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
