//! Finds the primary by asking the guides: sentinels, or the nodes of a cluster.
//!
//! Each new connection asks the guides; the primary's address is never cached. So after a failover the next connection
//! leads to the new primary. A server is used only if it also reports itself as a primary, because a guide may be out of
//! date.
//!
//! The library's own client would wait for unresponsive sentinels. This one asks the next guide while the previous request
//! is still pending. An attempt to connect goes through the list once; the caller retries.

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
use super::address::{Address, bracketed};
use super::connect::{connect, dial_primary};
use super::errors::store_error;
use super::slot::{Served, served};
use super::stream::Endpoint;
use super::traffic::{Traffic, in_time};
use super::url::RedisUrl;
use crate::format::keys::Keys;

/// The kind of guides, and which primary they are asked for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Question {
    /// Sentinels, for the primary with this master name.
    Sentinels(String),
    /// The nodes of a cluster, for the primary that serves our slot.
    Cluster,
}

/// A valid URL with several hosts.
pub(crate) struct Guides {
    /// In the order of the URL.
    pub(crate) hosts: Vec<Address>,
    pub(crate) question: Question,
    /// How to connect to the primary. Its address comes from the guides.
    pub(crate) server: ConnectionInfo,
    pub(crate) tls: bool,
    /// The URL without credentials, for messages.
    pub(crate) place: String,
}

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
    place: String,
    /// Whether the URL lists this guide. The other nodes of a cluster are discovered with CLUSTER SLOTS.
    is_in_url: bool,
    /// A cached connection that has worked before. Each request takes it out, and puts it back after the reply.
    kept: Mutex<Option<MultiplexedConnection>>,
}

/// TCP keepalive: idle time before the first probe, interval, and number of probes. A dead connection ends within ten seconds.
const ALIVE_AFTER: Duration = Duration::from_secs(5);
const ALIVE_EVERY: Duration = Duration::from_secs(1);
const ALIVE_TRIES: u32 = 5;
/// How long one guide is asked alone before the next one is asked too.
const HEAD_START: Duration = Duration::from_millis(250);
/// Once another guide has answered, the remaining guides may stay silent for this many `HEAD_START` intervals.
const QUIET_MAX: u32 = 4;
/// How long a sentinel may take to confirm the primary.
const ANSWERS_WITHIN: Duration = Duration::from_secs(1);

impl Finder {
    /// Does not connect.
    pub(crate) fn new(guides: Guides, url: &RedisUrl, shard: usize) -> Self {
        let Guides {
            hosts,
            question,
            server,
            tls,
            place: _,
        } = guides;
        let what = if question == Question::Cluster {
            "node"
        } else {
            "sentinel"
        };
        let guide = |address: Address| {
            let place = format!("{what} {}", address.host_and_port());
            Arc::new(Guide {
                address: Endpoint {
                    is_guide: true,
                    ..Endpoint::new(kept_alive(address.info), url)
                },
                place,
                is_in_url: true,
                kept: Mutex::default(),
            })
        };
        let mut url_hosts: Vec<String> = hosts
            .iter()
            .map(|host| host_of(&host.info).to_owned())
            .collect();
        url_hosts.dedup();
        let guides = Mutex::new(hosts.into_iter().map(guide).collect());
        Self {
            shard,
            url: url.clone(),
            question,
            server: kept_alive(server),
            tls,
            url_hosts,
            guides,
        }
    }

    /// Whether an old primary may accept writes for some seconds after a failover, and lose them. In a cluster, the old
    /// primary rejects them.
    pub(crate) fn may_be_behind(&self) -> bool {
        self.question != Question::Cluster
    }

    /// Connects to the primary and checks the layout of its data: see [`dial_primary`]. The requests to the guides are
    /// staggered: each starts a little after the previous one. So an unresponsive guide doesn't hold up the others, and a
    /// distant one can use the whole timeout. `patience` is the timeout of the whole attempt.
    ///
    /// # Errors
    /// The errors of the guides and of the servers that they named. [`StoreError::Refused`] if none of these errors is temporary.
    pub(crate) async fn open(
        &self,
        keys: &Keys,
        place: &str,
        patience: Duration,
        opening: &Arc<Traffic>,
    ) -> Result<Opened, StoreError> {
        let guides = self.guides.lock().clone();
        let mut next = guides.into_iter();
        let ask = |guide: Arc<Guide>| async move {
            let answer = self.ask(&guide, opening).await;
            (guide, answer)
        };
        let mut asked = FuturesUnordered::new();
        let mut tried: Vec<String> = Vec::new();
        let mut faults: Vec<StoreError> = Vec::new();
        let mut quiet = 0;
        loop {
            if asked.is_empty() {
                match next.next() {
                    Some(guide) => asked.push(ask(guide)),
                    None => return Err(no_primary(place, &faults)),
                }
            }
            let answer = match timeout(HEAD_START, asked.next()).await {
                Ok(Some(answer)) => answer,
                Ok(None) => continue,
                Err(_) => {
                    quiet += 1;
                    match next.next() {
                        Some(guide) => asked.push(ask(guide)),
                        // Report the errors of the other guides: they are more useful than a timeout of this one.
                        None if quiet >= QUIET_MAX && !faults.is_empty() => {
                            return Err(no_primary(place, &faults));
                        }
                        None => {}
                    }
                    continue;
                }
            };
            quiet = 0;
            let (guide, (host, port)) = match answer {
                (guide, Ok(named)) => (guide, named),
                (_, Err(fault)) => {
                    faults.push(fault);
                    continue;
                }
            };
            let server = format!("{host}:{port}");
            if tried.contains(&server) {
                continue;
            }
            // A dead server must not use all of the time: the next guide may name another.
            let half = patience / 2;
            let dialled = self.dial(host, port, keys, &server, opening);
            let dialled = in_time(monotonic() + half, || opening.alive_until(half), dialled).await;
            match dialled.unwrap_or_else(|| Err(silent(&server))) {
                Ok((address, connection, traffic)) => {
                    self.move_guide(&guide, 0);
                    return Ok(Opened {
                        connection,
                        traffic,
                        address: Arc::new(address),
                        server: Some(server),
                    });
                }
                Err(fault) => faults.push(fault),
            }
            tried.push(server);
        }
    }

    /// Whether the guide that answered last now reports a primary other than `server`. If that guide fails, the next call
    /// asks the next guide.
    pub(crate) async fn name_another_than(&self, server: &str) -> bool {
        let Some(guide) = self.guides.lock().first().cloned() else {
            return false;
        };
        let asked = timeout(ANSWERS_WITHIN, self.ask(&guide, &Arc::default())).await;
        match asked.unwrap_or_else(|_| Err(silent(&guide.place))) {
            Ok((host, port)) => format!("{host}:{port}") != server,
            Err(_) => {
                self.move_guide(&guide, usize::MAX);
                false
            }
        }
    }

    /// Moves a guide to this position in the order, or to the end if the list is shorter.
    fn move_guide(&self, guide: &Arc<Guide>, to: usize) {
        let mut guides = self.guides.lock();
        if let Some(from) = guides.iter().position(|known| Arc::ptr_eq(known, guide)) {
            let guide = guides.remove(from);
            let to = to.min(guides.len());
            guides.insert(to, guide);
        }
    }

    /// Asks one guide for the primary's address.
    async fn ask(
        &self,
        guide: &Guide,
        opening: &Arc<Traffic>,
    ) -> Result<(String, u16), StoreError> {
        let place = &guide.place;
        let kept = guide.kept.lock().take();
        let mut answer = None;
        if let Some(mut kept) = kept {
            // The kept connection may have been closed. Then a new one is opened.
            answer = self
                .question()
                .query_async(&mut kept)
                .await
                .ok()
                .map(|named| (named, kept));
        }
        let named: Result<Value, RedisError> = match answer {
            Some((named, kept)) => {
                *guide.kept.lock() = Some(kept);
                Ok(named)
            }
            None => {
                let (mut fresh, _) = connect(&guide.address, place, opening).await?;
                let named = self.question().query_async(&mut fresh).await;
                *guide.kept.lock() = named.is_ok().then_some(fresh);
                named
            }
        };
        match &self.question {
            Question::Sentinels(master) => by_sentinel(named, master, place),
            Question::Cluster => self.by_node(named, guide),
        }
    }

    fn question(&self) -> Cmd {
        match &self.question {
            Question::Sentinels(master) => redis::cmd("SENTINEL")
                .arg("get-master-addr-by-name")
                .arg(master)
                .clone(),
            // CLUSTER SHARDS would work too, but older proxies and managed services support only CLUSTER SLOTS.
            Question::Cluster => redis::cmd("CLUSTER").arg("SLOTS").clone(),
        }
    }

    /// Reads the primary's address from a node's reply. The other nodes in the reply become guides too, because all nodes
    /// in the URL may be replaced while a runner is running.
    fn by_node(
        &self,
        answer: Result<Value, RedisError>,
        guide: &Guide,
    ) -> Result<(String, u16), StoreError> {
        let place = &guide.place;
        let slots = answer.map_err(|error| match error.code() {
            Some("NOPERM") => StoreError::Refused(format!(
                "{place}: this user may not ask where the jobs are: on every node, `redis-cli ACL SETUSER <user> \
                 '+cluster|slots'`"
            )),
            Some("ERR") => {
                let scheme = if self.tls { "rediss" } else { "redis" };
                StoreError::Refused(format!(
                    "{place} is no node of a cluster: begin the store's URL with {scheme} instead of {scheme}+cluster"
                ))
            }
            _ => store_error(&error, place),
        })?;
        // A node leaves out its own address if that is unknown or hidden. Then use the host that we connected to.
        let Served { primary, nodes } = served(slots, host_of(&guide.address.info), self.shard);
        let mut guides = self.guides.lock();
        // A node that was removed from the cluster answers with an empty list. Then the known nodes stay.
        if primary.is_some() {
            guides.retain(|known| {
                known.is_in_url || nodes.iter().any(|node| known.place == place_of(node))
            });
        }
        for node in nodes {
            let place = place_of(&node);
            if guides.iter().all(|known| known.place != place) {
                let address = self.server_at(node.0, node.1);
                guides.push(Arc::new(Guide {
                    address,
                    place,
                    is_in_url: false,
                    kept: Mutex::default(),
                }));
            }
        }
        match primary {
            Some((_, 0)) => Err(StoreError::Refused(format!(
                "{place} names nodes without a port for this kind of connection: for TLS, start them with `tls-cluster yes`; \
                 otherwise begin the store's URL with rediss+cluster"
            ))),
            Some(primary) => Ok(primary),
            None => Err(StoreError::NotReady(format!(
                "{place}: no node serves the slot of Hourhand's keys yet: `redis-cli --cluster check` shows what is missing"
            ))),
        }
    }

    fn server_at(&self, host: String, port: u16) -> Endpoint {
        let info = self.server.clone().set_addr(if self.tls {
            ConnectionAddr::TcpTls {
                host,
                port,
                insecure: false,
                tls_params: None,
            }
        } else {
            ConnectionAddr::Tcp(host, port)
        });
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
        place: &str,
        opening: &Arc<Traffic>,
    ) -> Result<(Endpoint, MultiplexedConnection, Arc<Traffic>), StoreError> {
        let address = self.server_at(host, port);
        let in_cluster = self.question == Question::Cluster;
        let (connection, traffic) =
            dial_primary(&address, keys, place, opening, in_cluster).await?;
        Ok((address, connection, traffic))
    }
}

fn by_sentinel(
    answer: Result<Value, RedisError>,
    master: &str,
    place: &str,
) -> Result<(String, u16), StoreError> {
    let named =
        answer.and_then(|named| Ok(redis::from_redis_value::<Option<(String, u16)>>(named)?));
    match named {
        Ok(Some(named)) => Ok(named),
        Ok(None) => Err(StoreError::Refused(format!(
            "{place} knows no master named {master}"
        ))),
        Err(error) if error.code() == Some("ERR") => Err(StoreError::Refused(format!(
            "{place} is not a sentinel (the usual port is 26379)"
        ))),
        Err(error) => Err(store_error(&error, place)),
    }
}

fn host_of(info: &ConnectionInfo) -> &str {
    match info.addr() {
        ConnectionAddr::Tcp(host, _) | ConnectionAddr::TcpTls { host, .. } => host,
        _ => "",
    }
}

fn place_of((host, port): &(String, u16)) -> String {
    format!("node {}:{port}", bracketed(host))
}

/// Turns on TCP keepalive, so that a connection ends soon after its server is gone. Also sets TCP_NODELAY.
pub(crate) fn kept_alive(info: ConnectionInfo) -> ConnectionInfo {
    let alive = TcpKeepalive::new()
        .with_time(ALIVE_AFTER)
        .with_interval(ALIVE_EVERY)
        .with_retries(ALIVE_TRIES);
    let tcp = info
        .tcp_settings()
        .clone()
        .set_nodelay(true)
        .set_keepalive(alive);
    info.set_tcp_settings(tcp)
}

fn silent(place: &str) -> StoreError {
    StoreError::NotReady(format!("no answer from {place} in time"))
}

fn no_primary(place: &str, faults: &[StoreError]) -> StoreError {
    let said: Vec<&str> = faults.iter().map(StoreError::text).collect();
    let text = format!("{place}: no primary found: {}", said.join("; "));
    // Callers act on the cause of any one fault.
    let (variant, causes): (fn(String) -> StoreError, &[Cause]) =
        match faults.iter().any(StoreError::is_passing) {
            true => (StoreError::NotReady, &[Cause::SlotMoving]),
            false => (StoreError::Refused, &[Cause::Login, Cause::Permission]),
        };
    match causes
        .iter()
        .find(|cause| faults.iter().any(|fault| fault.is_caused_by(**cause)))
    {
        Some(cause) => StoreError::caused_by(*cause, variant, &text),
        None => variant(text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
    use crate::connection::cluster_address;

    #[test]
    fn a_node_that_knows_nobody_makes_no_other_forgotten() {
        let guides = cluster_address::read("redis+cluster://old")
            .unwrap_or_else(|problem| panic!("{problem}"));
        let finder = Finder::new(guides, &RedisUrl::new("redis+cluster://old", || None), 0);
        let old = finder.guides.lock()[0].clone();
        let places = || {
            finder
                .guides
                .lock()
                .iter()
                .map(|guide| guide.place.clone())
                .collect::<Vec<_>>()
        };
        let told = |text: &str| {
            let answer =
                redis::parse_redis_value(text.replace(' ', "\r\n").as_bytes()).expect("an answer");
            finder.by_node(Ok(answer), &old)
        };
        assert_eq!(
            told("*1 *4 :0 :16383 *3 $1 a :1 $1 i *3 $1 b :2 $1 j "),
            Ok(("a".to_owned(), 1))
        );
        let known = ["node old:6379", "node a:1", "node b:2"];
        assert_eq!(places(), known);
        assert!(told("*0 ").is_err_and(|error| error.is_passing()));
        assert_eq!(places(), known);
        assert_eq!(
            told("*1 *3 :0 :16383 *3 $1 c :3 $1 k "),
            Ok(("c".to_owned(), 3))
        );
        assert_eq!(
            places(),
            ["node old:6379", "node c:3"],
            "those that are replaced are not asked any more"
        );
        let no_port = told("*1 *3 :0 :16383 *3 $1 c :0 $1 k ").expect_err("nowhere to go");
        assert!(no_port.text().contains("tls-cluster yes"), "{no_port:?}");
    }
}
