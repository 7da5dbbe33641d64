//! A Redis Cluster of a test's own: three primaries, and a replica of the one that has our slot.

use super::redis_server::RedisServer;
use crate::waiting::{PATIENCE, eventually};

/// The slot of all keys with the hash tag `{0}`.
const SLOT: &str = "13907";
/// The slots of each primary; the last has ours.
const SLOTS: [[&str; 2]; 3] = [["0", "5460"], ["5461", "10922"], ["10923", "16383"]];
/// A node that is silent for longer is replaced. The short time applies only while nodes meet, and during a failover.
const SHORT_MS: &str = "1000";
const LONG_MS: &str = "600000";
/// Keys in one step of a move.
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
        for (place, node) in nodes.iter().enumerate() {
            // Two with one epoch would have to settle which is older.
            node.ask(&["CLUSTER", "SET-CONFIG-EPOCH", &(place + 1).to_string()]);
            let (_, bus): (String, String) =
                redis::from_redis_value(node.ask(&["CONFIG", "GET", "cluster-port"]))
                    .expect("a port");
            nodes[0].ask(&[
                "CLUSTER",
                "MEET",
                "127.0.0.1",
                &node.port().to_string(),
                &bus,
            ]);
        }
        for node in &nodes {
            eventually("the nodes know each other", PATIENCE, || {
                let known = text(node, &["CLUSTER", "NODES"]);
                (known.lines().count() == 4 && !known.contains("handshake")).then_some(())
            });
        }
        let (primary, replica) = (&nodes[2], &nodes[3]);
        replica.ask(&["CLUSTER", "REPLICATE", &id(primary)]);
        eventually("the replica is in step", PATIENCE, || {
            text(replica, &["INFO", "replication"])
                .contains("master_link_status:up")
                .then_some(())
        });
        nodes.iter().for_each(RedisServer::wait_for_slots);
        let cluster = Self { nodes };
        eventually("all know the replica", PATIENCE, || {
            let know = |node: &&RedisServer| text(node, &["CLUSTER", "NODES"]).contains("slave");
            cluster.nodes.iter().all(|node| know(&node)).then_some(())
        });
        cluster.set_node_timeout(LONG_MS);
        cluster.nodes.iter().for_each(RedisServer::wait_for_slots);
        cluster
    }

    fn set_node_timeout(&self, ms: &str) {
        for node in self.nodes.iter().filter(|node| node.pid() != 0) {
            node.ask(&["CONFIG", "SET", "cluster-node-timeout", ms]);
        }
    }

    /// Names all nodes.
    pub fn url(&self) -> String {
        let hosts: Vec<String> = self
            .nodes
            .iter()
            .map(|node| format!("127.0.0.1:{}", node.port()))
            .collect();
        format!("redis+cluster://{}", hosts.join(","))
    }

    /// The primary that has our slot, by its own word.
    pub fn owner(&self) -> Option<&RedisServer> {
        self.nodes
            .iter()
            .filter(|node| node.pid() != 0)
            .find(|node| sees_as_slot_owner(node, &id(node)))
    }

    /// Kills the primary that has a replica, once that has all writes so far, and all nodes know who has our slot.
    pub fn kill_primary(&mut self) {
        let primary = id(&self.nodes[2]);
        // Nodes gossip at the pace of this timeout.
        self.set_node_timeout(SHORT_MS);
        eventually("all know who has our slot", PATIENCE, || {
            self.nodes
                .iter()
                .all(|node| sees_as_slot_owner(node, &primary))
                .then_some(())
        });

        self.nodes[2].wait_for_replicas(1);
        self.nodes[2].kill();
    }

    /// Waits until all nodes know that the replica has our slot.
    pub fn wait_for_promotion(&self) {
        let replica = id(&self.nodes[3]);
        for node in self.nodes.iter().filter(|node| node.pid() != 0) {
            eventually("the replica is promoted", PATIENCE, || {
                sees_as_slot_owner(node, &replica).then_some(())
            });
            node.wait_for_slots();
        }
        self.set_node_timeout(LONG_MS);
    }

    /// Moves our slot to a primary, key by key, as `redis-cli --cluster reshard` does.
    pub fn move_slot(&self, to: usize) {
        let (from, to) = (self.owner().expect("one has it"), &self.nodes[to]);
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

/// Whether the primary with this id has our slot, as far as `node` knows.
fn sees_as_slot_owner(node: &RedisServer, id: &str) -> bool {
    let known = text(node, &["CLUSTER", "NODES"]);
    known
        .lines()
        .any(|line| line.starts_with(id) && line.split(' ').skip(8).any(has_our_slot))
}

/// Whether a range of slots, as `CLUSTER NODES` has it, has ours. One that is moving stands in brackets.
fn has_our_slot(range: &str) -> bool {
    let (first, last) = range.split_once('-').unwrap_or((range, range));
    let number = |text: &str| text.parse::<u16>().ok();
    let ours = number(SLOT);
    number(first) <= ours && ours <= number(last) && number(first).is_some()
}

fn id(node: &RedisServer) -> String {
    text(node, &["CLUSTER", "MYID"])
}

fn text(node: &RedisServer, words: &[&str]) -> String {
    redis::from_redis_value(node.ask(words)).expect("text")
}
