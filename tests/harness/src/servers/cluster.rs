//! A test's Redis Cluster: three primaries, and a replica of the one that has our slot.

use super::redis_server::RedisServer;
use crate::waiting::eventually;

/// The slot of all keys with the hash tag `{0}`.
const SLOT: &str = "13907";
/// The slots of each primary; the last has ours.
const SLOTS: [[&str; 2]; 3] = [["0", "5460"], ["5461", "10922"], ["10923", "16383"]];
/// A node that is silent for longer is replaced. The short time applies only while nodes meet, and during a failover.
const SHORT_MS: &str = "1000";
const LONG_MS: &str = "600000";
const KEYS_PER_MIGRATION: &str = "10";

/// A running cluster.
pub struct Cluster {
    /// Three primaries, of which the last has our slot, and its replica.
    pub nodes: Vec<RedisServer>,
}

impl Cluster {
    pub fn start() -> Self {
        let start = |_| {
            RedisServer::start_with(&[
                "--cluster-enabled",
                "yes",
                "--cluster-node-timeout",
                SHORT_MS,
                "--repl-diskless-sync-delay",
                "0",
                "--cluster-port",
                "",
            ])
        };
        let nodes: Vec<RedisServer> = (0..4).map(start).collect();

        for (node, [first, last]) in nodes.iter().zip(SLOTS) {
            node.ask(&["CLUSTER", "ADDSLOTSRANGE", first, last]);
        }

        for (index, node) in nodes.iter().enumerate() {
            // Distinct epochs save the nodes from resolving a collision.
            node.ask(&["CLUSTER", "SET-CONFIG-EPOCH", &(index + 1).to_string()]);
            let (_, bus_port): (String, String) =
                redis::from_redis_value(node.ask(&["CONFIG", "GET", "cluster-port"]))
                    .expect("a port");
            nodes[0].ask(&[
                "CLUSTER",
                "MEET",
                "127.0.0.1",
                &node.port().to_string(),
                &bus_port,
            ]);
        }

        for node in &nodes {
            eventually("the nodes know each other", || {
                let known = text(node, &["CLUSTER", "NODES"]);
                (known.lines().count() == 4 && !known.contains("handshake")).then_some(())
            });
        }

        let primary = &nodes[2];
        let replica = &nodes[3];
        replica.ask(&["CLUSTER", "REPLICATE", &id(primary)]);
        eventually("the replica is in step", || {
            text(replica, &["INFO", "replication"])
                .contains("master_link_status:up")
                .then_some(())
        });
        nodes.iter().for_each(RedisServer::wait_for_slots);

        let cluster = Self { nodes };
        eventually("all know the replica", || {
            let lists_replica = |node| text(node, &["CLUSTER", "NODES"]).contains("slave");
            cluster.nodes.iter().all(lists_replica).then_some(())
        });

        cluster.set_node_timeout(LONG_MS);
        cluster.nodes.iter().for_each(RedisServer::wait_for_slots);
        cluster
    }

    fn running_nodes(&self) -> impl Iterator<Item = &RedisServer> {
        self.nodes.iter().filter(|node| node.pid() != 0)
    }

    fn set_node_timeout(&self, ms: &str) {
        for node in self.running_nodes() {
            node.ask(&["CONFIG", "SET", "cluster-node-timeout", ms]);
        }
    }

    /// A store URL that lists all nodes.
    pub fn url(&self) -> String {
        let hosts: Vec<String> = self
            .nodes
            .iter()
            .map(|node| format!("127.0.0.1:{}", node.port()))
            .collect();
        format!("redis+cluster://{}", hosts.join(","))
    }

    /// The primary that reports itself as the owner of our slot.
    pub fn owner(&self) -> Option<&RedisServer> {
        self.running_nodes()
            .find(|node| sees_as_slot_owner(node, &id(node)))
    }

    /// Kills the primary of our slot, once all nodes agree on the owner and its replica has all writes.
    pub fn kill_primary(&mut self) {
        let primary = id(&self.nodes[2]);
        // Nodes gossip at the pace of this timeout.
        self.set_node_timeout(SHORT_MS);
        eventually("all know who has our slot", || {
            self.nodes
                .iter()
                .all(|node| sees_as_slot_owner(node, &primary))
                .then_some(())
        });

        self.nodes[2].wait_for_replicas(1);
        self.nodes[2].kill();
    }

    /// Waits until all nodes list the replica as the owner of our slot.
    pub fn wait_for_promotion(&self) {
        let replica = id(&self.nodes[3]);
        for node in self.running_nodes() {
            eventually("the replica is promoted", || {
                sees_as_slot_owner(node, &replica).then_some(())
            });
            node.wait_for_slots();
        }
        self.set_node_timeout(LONG_MS);
    }

    /// Moves our slot to a primary, key by key, as `redis-cli --cluster reshard` does.
    pub fn move_slot(&self, to: usize) {
        let from = self.owner().expect("the slot has an owner");
        let to = &self.nodes[to];
        to.ask(&["CLUSTER", "SETSLOT", SLOT, "IMPORTING", &id(from)]);
        from.ask(&["CLUSTER", "SETSLOT", SLOT, "MIGRATING", &id(to)]);

        let port = to.port().to_string();
        loop {
            let keys: Vec<Vec<u8>> = redis::from_redis_value(from.ask(&[
                "CLUSTER",
                "GETKEYSINSLOT",
                SLOT,
                KEYS_PER_MIGRATION,
            ]))
            .expect("keys");
            if keys.is_empty() {
                break;
            }

            let mut migrate = redis::cmd("MIGRATE");
            migrate
                .arg("127.0.0.1")
                .arg(&port)
                .arg("")
                .arg(0)
                .arg(60_000)
                .arg("KEYS")
                .arg(keys);
            let _: redis::Value = migrate.query(&mut from.client()).expect("moved");
        }

        for node in [to, from] {
            node.ask(&["CLUSTER", "SETSLOT", SLOT, "NODE", &id(to)]);
        }
    }
}

/// Whether `node` lists the primary with this id as the owner of our slot.
fn sees_as_slot_owner(node: &RedisServer, id: &str) -> bool {
    let known = text(node, &["CLUSTER", "NODES"]);
    known
        .lines()
        .any(|line| line.starts_with(id) && line.split(' ').skip(8).any(has_our_slot))
}

/// Whether a slot range from `CLUSTER NODES` includes ours. A migrating slot is in brackets, and doesn't count.
fn has_our_slot(range: &str) -> bool {
    let (first, last) = range.split_once('-').unwrap_or((range, range));
    let slot: u16 = SLOT.parse().expect("a slot");

    match (first.parse::<u16>(), last.parse::<u16>()) {
        (Ok(first), Ok(last)) => (first..=last).contains(&slot),
        _ => false,
    }
}

fn id(node: &RedisServer) -> String {
    text(node, &["CLUSTER", "MYID"])
}

fn text(node: &RedisServer, words: &[&str]) -> String {
    redis::from_redis_value(node.ask(words)).expect("text")
}
