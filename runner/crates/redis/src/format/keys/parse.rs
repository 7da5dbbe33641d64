//! Parses the name of a Redis key into its meaning.

use hourhand_core::names::Name;
use hourhand_store::Lane;

use super::{DONE_STATES, DUE_PARTS, GATES, GLOBALS, Keys, MINUTES, OF_SHARDS, QUARANTINE};

/// The meaning of a key, by its name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum KeyName {
    /// A key that every shard has, the quarantine, the tokens or schedules; with its type.
    Global(&'static str),
    /// A due index of a lane, with its position among the lane's keys, from 1.
    Due(Lane, usize),
    /// A finished index of a lane, with its position among the lane's keys, from 5.
    Done(Lane, usize),
    /// The entries of a bucket of state.
    State(Name),
    /// The reply to a call, stored for a retry.
    Once,
    /// The counts of runs of a minute.
    Minute,
    /// A whole key in quarantine.
    Aside,
    /// An unknown key.
    Unknown,
}

impl KeyName {
    /// The Redis type that the key must have; `None` for a quarantined or unknown key.
    pub(crate) fn expected_type(&self) -> Option<&'static str> {
        match self {
            Self::Global(redis_type) => Some(redis_type),
            Self::Due(..) | Self::Done(..) => Some("zset"),
            Self::State(_) => Some("hash"),
            Self::Once | Self::Minute => Some("string"),
            Self::Aside | Self::Unknown => None,
        }
    }
}

impl Keys {
    /// The meaning of a key.
    pub(crate) fn read(&self, key: &[u8]) -> KeyName {
        if key == self.tokens().as_bytes() {
            return KeyName::Global("hash");
        }

        let index_in = |keys: &[String]| keys.iter().position(|known| key == known.as_bytes());
        // Schedules and journals each have a hash and an index.
        if let Some(index) = index_in(&self.schedules()).or_else(|| index_in(&self.journals())) {
            return KeyName::Global(["hash", "zset"][index]);
        }
        if let Some(index) = index_in(self.of_gates()) {
            let (_, redis_type) = GATES[index];
            return KeyName::Global(redis_type);
        }

        let minutes_prefix = format!("{}:{MINUTES}:{}:", self.namespace, self.tag);
        if let Some(minute) = key.strip_prefix(minutes_prefix.as_bytes())
            && !minute.is_empty()
            && minute.iter().all(u8::is_ascii_digit)
        {
            return KeyName::Minute;
        }

        self.rest(key)
            .and_then(|rest| std::str::from_utf8(rest).ok())
            .and_then(read_rest)
            .unwrap_or(KeyName::Unknown)
    }
}

/// Parses `queue:kind`, as in the set `lanes` and in wake-up signals.
pub(crate) fn listed_lane(member: &[u8]) -> Option<Lane> {
    let (queue, kind) = std::str::from_utf8(member).ok()?.split_once(':')?;
    valid_lane(queue, kind)
}

fn valid_lane(queue: &str, kind: &str) -> Option<Lane> {
    Some(Lane {
        queue: Name::new(queue).ok()?,
        kind: Name::new(kind).ok()?,
    })
}

/// The lane of a counter in `sizes`; `None` for other counters.
pub(crate) fn finished_lane(counter: &str) -> Option<Lane> {
    match read_rest(&format!("done:{counter}"))? {
        KeyName::Done(lane, _) => Some(lane),
        _ => None,
    }
}

fn read_rest(rest: &str) -> Option<KeyName> {
    if let Some((_, redis_type)) = GLOBALS.iter().find(|(known, _)| *known == rest) {
        return Some(KeyName::Global(redis_type));
    }

    // Positions count from 1, as in Lua.
    let position_of = |letter: &str, letters: &[char]| {
        let index = letters
            .iter()
            .position(|known| known.to_string() == letter)?;
        Some(index + 1)
    };
    let finished_index = |queue: &str, kind: &str, letter: &str| {
        let position = DUE_PARTS.len() + position_of(letter, &DONE_STATES)?;
        Some(KeyName::Done(valid_lane(queue, kind)?, position))
    };

    let parts: Vec<&str> = rest.split(':').collect();
    Some(match parts[..] {
        [name] if OF_SHARDS.contains(&name) => KeyName::Global("zset"),
        [QUARANTINE] => KeyName::Global("hash"),
        [QUARANTINE, ..] => KeyName::Aside,
        ["once", _] => KeyName::Once,
        ["state", bucket] => KeyName::State(Name::new(bucket).ok()?),
        ["due", queue, kind, letter] => {
            KeyName::Due(valid_lane(queue, kind)?, position_of(letter, &DUE_PARTS)?)
        }
        ["done", queue, letter] => finished_index(queue, queue, letter)?,
        ["done", queue, kind, letter] if kind != queue => finished_index(queue, kind, letter)?,
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::keys::ServerMode;

    #[test]
    fn a_name_reads_back_as_what_it_is() {
        let name = |text: &str| Name::new(text).expect("a name");
        let lane = Lane {
            queue: name("q.1"),
            kind: name("k-2"),
        };
        let keys = Keys::new(&name("a"), ServerMode::Standalone, None);

        for (key, kind) in keys.globals().iter().zip(GLOBALS.into_iter().chain(GATES)) {
            assert_eq!(keys.read(key.as_bytes()), KeyName::Global(kind.1));
        }
        for (i, key) in keys.due(&lane).iter().enumerate() {
            assert_eq!(keys.read(key.as_bytes()), KeyName::Due(lane.clone(), i + 1));
        }
        for (i, key) in keys.done(&lane).iter().enumerate() {
            assert_eq!(
                keys.read(key.as_bytes()),
                KeyName::Done(lane.clone(), i + 5)
            );
        }

        assert_eq!(keys.read(keys.once("t0").as_bytes()), KeyName::Once);
        assert_eq!(
            keys.read(keys.state(&lane.queue).as_bytes()),
            KeyName::State(lane.queue.clone())
        );
        assert_eq!(
            keys.read(keys.quarantine().as_bytes()),
            KeyName::Global("hash")
        );
        assert_eq!(keys.read(keys.tokens().as_bytes()), KeyName::Global("hash"));
        assert_eq!(
            keys.schedules().map(|key| keys.read(key.as_bytes())),
            ["hash", "zset"].map(KeyName::Global)
        );
        assert_eq!(
            keys.journals().map(|key| keys.read(key.as_bytes())),
            ["hash", "zset"].map(KeyName::Global)
        );
        assert_eq!(
            keys.read(keys.minute(29_000_000).as_bytes()),
            KeyName::Minute
        );
        assert_eq!(keys.read(&keys.aside(b"a:{0}:odd", 2)), KeyName::Aside);

        for odd in [
            "a:{0}:",
            "a:{0}:state:a b",
            "a:{0}:due:q:k:x",
            "a:{0}:due:q:k",
            "a:{0}:done:q q:c",
            "a:{0}:done:q:q:c",
            "a:{0}:job",
            "b:{0}:jobs",
            "a:minutes:{0}:",
            "a:minutes:{0}:now",
        ] {
            assert_eq!(keys.read(odd.as_bytes()), KeyName::Unknown, "{odd}");
        }
    }
}
