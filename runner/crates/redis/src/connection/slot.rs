//! The cluster slot of each shard's keys, and the node that serves it.

use redis::Value;

/// The hash tag of each shard, and its slot: CRC16 of the tag, modulo 16384. The tags are chosen so
/// that N shards land on N different nodes, for N = 2 to 6, 8 or 16 nodes with equal slot ranges.
pub(crate) const SHARD_TAGS: [(&str, u16); 16] = [
    ("0", 13907),
    ("1bj", 4657),
    ("2fy", 9719),
    ("3", 1584),
    ("4ab", 11674),
    ("5bo", 7764),
    ("6ds", 15903),
    ("7fd", 3483),
    ("8h", 8594),
    ("9m", 518),
    ("10ff", 12820),
    ("11gd", 5719),
    ("12dg", 10807),
    ("13fl", 2574),
    ("14dm", 14813),
    ("15ff", 6628),
];

/// A node's view of its cluster, from CLUSTER SLOTS.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct ClusterTopology {
    /// Host and port of the primary that serves our slot.
    pub(crate) primary: Option<(String, u16)>,
    /// Host and port of every node that serves any slot, replicas included.
    pub(crate) nodes: Vec<(String, u16)>,
}

/// Parses the reply to CLUSTER SLOTS. `own_host` is the host of the node that replied.
pub(crate) fn parse_cluster_slots(slots: Value, own_host: &str, shard: usize) -> ClusterTopology {
    let mut topology = ClusterTopology::default();
    let Value::Array(ranges) = slots else {
        return topology;
    };

    for range in ranges {
        let Value::Array(range) = range else { continue };
        let [Value::Int(first), Value::Int(last), nodes @ ..] = &*range else {
            continue;
        };
        let (_, our_slot) = SHARD_TAGS[shard];
        let has_our_slot = (*first..=*last).contains(&i64::from(our_slot));

        let nodes = nodes.iter().filter_map(|node| parse_node(node, own_host));
        for (index, node) in nodes.enumerate() {
            // The primary comes first.
            if index == 0 && has_our_slot {
                topology.primary = Some(node.clone());
            }
            if !topology.nodes.contains(&node) {
                topology.nodes.push(node);
            }
        }
    }
    topology
}

fn parse_node(node: &Value, own_host: &str) -> Option<(String, u16)> {
    let Value::Array(node) = node else {
        return None;
    };
    let [host, Value::Int(port), rest @ ..] = &**node else {
        return None;
    };

    let host = match host {
        // The node is configured to announce a host name, but has none. Its IP address is in the
        // metadata at the end.
        Value::BulkString(host) if host == b"?" => metadata_value(rest.last()?, "ip")?,
        Value::BulkString(host) if !host.is_empty() => String::from_utf8(host.clone()).ok()?,
        _ => own_host.to_owned(),
    };
    Some((host, u16::try_from(*port).ok()?))
}

/// The value of `name` in a list of alternating names and values.
fn metadata_value(list: &Value, name: &str) -> Option<String> {
    let Value::Array(list) = list else {
        return None;
    };

    let (pairs, _) = list.as_chunks();
    pairs.iter().find_map(|pair| match pair {
        [Value::BulkString(key), Value::BulkString(value)] if key == name.as_bytes() => {
            String::from_utf8(value.clone()).ok()
        }
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn topology_from(text: &str) -> ClusterTopology {
        let slots =
            redis::parse_redis_value(text.replace(' ', "\r\n").as_bytes()).expect("an answer");
        parse_cluster_slots(slots, "me", 0)
    }

    #[test]
    fn the_primary_of_our_slot_is_found_among_all_nodes() {
        let node = |host: &str, port| (host.to_owned(), port);
        let reply = "*3 *3 :0 :13906 *3 $1 a :1 $2 id *4 :13907 :13907 *3 $1 b :2 $2 id *3 $1 c :3 $2 id \
                    *3 :13908 :16383 *3 $1 a :1 $2 id ";
        let expected = [node("a", 1), node("b", 2), node("c", 3)];
        assert_eq!(
            topology_from(reply),
            ClusterTopology {
                primary: Some(expected[1].clone()),
                nodes: expected.to_vec()
            }
        );

        // A node whose own address is unknown or hidden.
        for host in ["$0 ", "$-1"] {
            let reply = format!("*1 *3 :0 :16383 *3 {host} :7 $2 id ");
            assert_eq!(
                topology_from(&reply).primary,
                Some(node("me", 7)),
                "{reply}"
            );
        }

        let nameless = "*1 *3 :0 :16383 *4 $1 ? :7 $2 id *2 $2 ip $1 i ";
        assert_eq!(
            topology_from(nameless).primary,
            Some(node("i", 7)),
            "one without the host name that it is to give"
        );

        assert_eq!(
            topology_from("*1 *3 :0 :100 *3 $1 a :1 $2 id ").primary,
            None,
            "our slot is not served"
        );
        assert_eq!(topology_from("*0 "), ClusterTopology::default());
        assert_eq!(topology_from("+OK "), ClusterTopology::default());
    }
}
