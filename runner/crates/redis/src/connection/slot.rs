//! The cluster slot of each shard's keys, and the node that serves it.

use redis::Value;

/// The hash tag of each shard, and its slot: CRC16 of the tag, modulo 16384. The tags are chosen so that N shards land on N
/// different nodes, for N = 2 to 6, 8 or 16 nodes with equal slot ranges.
pub(crate) const TAGS: [(&str, u16); 16] = [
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
pub(crate) struct Served {
    /// Host and port of the primary that serves our slot.
    pub(crate) primary: Option<(String, u16)>,
    /// Host and port of every node that serves any slot, replicas included.
    pub(crate) nodes: Vec<(String, u16)>,
}

/// Reads the answer to CLUSTER SLOTS. `own` is the host of the node that answered.
pub(crate) fn served(slots: Value, own: &str, shard: usize) -> Served {
    let mut all = Served::default();
    let Value::Array(ranges) = slots else {
        return all;
    };
    for range in ranges {
        let Value::Array(range) = range else { continue };
        let [Value::Int(first), Value::Int(last), nodes @ ..] = &*range else {
            continue;
        };
        let nodes = nodes.iter().filter_map(|node| read_node(node, own));
        for (place, node) in nodes.enumerate() {
            // The primary comes first.
            if place == 0 && (*first..=*last).contains(&i64::from(TAGS[shard].1)) {
                all.primary = Some(node.clone());
            }
            if !all.nodes.contains(&node) {
                all.nodes.push(node);
            }
        }
    }
    all
}

fn read_node(node: &Value, own: &str) -> Option<(String, u16)> {
    let Value::Array(node) = node else {
        return None;
    };
    let [host, Value::Int(port), more @ ..] = &**node else {
        return None;
    };
    let host = match host {
        // The node is configured to announce a host name, but has none. Its IP address is in the metadata at the end.
        Value::BulkString(host) if host == b"?" => text_after(more.last()?, "ip")?,
        Value::BulkString(host) if !host.is_empty() => String::from_utf8(host.clone()).ok()?,
        _ => own.to_owned(),
    };
    Some((host, u16::try_from(*port).ok()?))
}

fn text_after(list: &Value, name: &str) -> Option<String> {
    let Value::Array(list) = list else {
        return None;
    };
    let pairs = list.chunks_exact(2).map(|pair| (&pair[0], &pair[1]));
    pairs
        .filter_map(|(key, value)| match (key, value) {
            (Value::BulkString(key), Value::BulkString(value)) if key == name.as_bytes() => {
                String::from_utf8(value.clone()).ok()
            }
            _ => None,
        })
        .next()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Served {
        let slots =
            redis::parse_redis_value(text.replace(' ', "\r\n").as_bytes()).expect("an answer");
        served(slots, "me", 0)
    }

    #[test]
    fn the_primary_of_our_slot_is_found_among_all_nodes() {
        let node = |host: &str, port| (host.to_owned(), port);
        let told = "*3 *3 :0 :13906 *3 $1 a :1 $2 id *4 :13907 :13907 *3 $1 b :2 $2 id *3 $1 c :3 $2 id \
                    *3 :13908 :16383 *3 $1 a :1 $2 id ";
        let wanted = [node("a", 1), node("b", 2), node("c", 3)];
        assert_eq!(
            read(told),
            Served {
                primary: Some(wanted[1].clone()),
                nodes: wanted.to_vec()
            }
        );
        // A node whose own address is unknown or hidden.
        for host in ["$0 ", "$-1"] {
            let told = format!("*1 *3 :0 :16383 *3 {host} :7 $2 id ");
            assert_eq!(read(&told).primary, Some(node("me", 7)), "{told}");
        }
        let nameless = "*1 *3 :0 :16383 *4 $1 ? :7 $2 id *2 $2 ip $1 i ";
        assert_eq!(
            read(nameless).primary,
            Some(node("i", 7)),
            "one without the host name that it is to give"
        );
        assert_eq!(
            read("*1 *3 :0 :100 *3 $1 a :1 $2 id ").primary,
            None,
            "our slot is not served"
        );
        assert_eq!(read("*0 "), Served::default());
        assert_eq!(read("+OK "), Served::default());
    }
}
