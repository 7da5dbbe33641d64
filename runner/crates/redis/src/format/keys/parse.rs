//! Parses the name of a Redis key into its meaning.

use hourhand_core::names::Name;
use hourhand_store::Lane;

use super::{
    DUE_INDEX_LETTERS, FINISHED_INDEX_LETTERS, GATES, GLOBALS, MINUTES, QUARANTINE, RedisKeyNames,
    SHARDING_KEYS,
};

/// The meaning of a key, by its name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ParsedRedisKeyName {
    /// A key that every shard has, the quarantine, the tokens or schedules; with its type.
    Global(&'static str),
    /// A due index of a lane, with its position among the lane's keys, from 1.
    DueIndex(Lane, usize),
    /// A finished index of a lane, with its position among the lane's keys, from 5.
    FinishedIndex(Lane, usize),
    /// The entries of a bucket of state.
    State(Name),
    /// The reply to a call, stored for a retry.
    StoredReply,
    /// The counts of runs of a minute.
    Minute,
    /// A whole key in quarantine.
    Quarantined,
    /// An unknown key.
    Unknown,
}

impl ParsedRedisKeyName {
    /// The Redis type that the key must have; `None` for a quarantined or unknown key.
    pub(crate) fn expected_type(&self) -> Option<&'static str> {
        match self {
            Self::Global(redis_type) => Some(redis_type),
            Self::DueIndex(..) | Self::FinishedIndex(..) => Some("zset"),
            Self::State(_) => Some("hash"),
            Self::StoredReply | Self::Minute => Some("string"),
            Self::Quarantined | Self::Unknown => None,
        }
    }
}

impl RedisKeyNames {
    /// The meaning of a key.
    pub(crate) fn classify(&self, key: &[u8]) -> ParsedRedisKeyName {
        if key == self.tokens().as_bytes() {
            return ParsedRedisKeyName::Global("hash");
        }

        let index_in = |keys: &[String]| keys.iter().position(|known| key == known.as_bytes());
        // Schedules and journals each have a hash and an index.
        if let Some(index) = index_in(&self.schedules()).or_else(|| index_in(&self.journals())) {
            return ParsedRedisKeyName::Global(["hash", "zset"][index]);
        }
        if let Some(index) = index_in(self.gate_keys()) {
            let (_, redis_type) = GATES[index];
            return ParsedRedisKeyName::Global(redis_type);
        }

        let minutes_prefix = format!("{}:{MINUTES}:{}:", self.namespace, self.tag);
        if let Some(minute) = key.strip_prefix(minutes_prefix.as_bytes())
            && !minute.is_empty()
            && minute.iter().all(u8::is_ascii_digit)
        {
            return ParsedRedisKeyName::Minute;
        }

        self.strip_shard_prefix(key)
            .and_then(|rest| std::str::from_utf8(rest).ok())
            .and_then(classify_unprefixed)
            .unwrap_or(ParsedRedisKeyName::Unknown)
    }
}

/// Parses `queue:kind`, as in the set `lanes` and in wake-up signals.
pub(crate) fn parse_lane(member: &[u8]) -> Option<Lane> {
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
pub(crate) fn lane_of_size_counter(counter: &str) -> Option<Lane> {
    match classify_unprefixed(&format!("done:{counter}"))? {
        ParsedRedisKeyName::FinishedIndex(lane, _) => Some(lane),
        _ => None,
    }
}

fn classify_unprefixed(rest: &str) -> Option<ParsedRedisKeyName> {
    if let Some((_, redis_type)) = GLOBALS.iter().find(|(known, _)| *known == rest) {
        return Some(ParsedRedisKeyName::Global(redis_type));
    }

    // Positions count from 1, as in Lua.
    let position_of = |letter: &str, letters: &[char]| {
        let index = letters
            .iter()
            .position(|known| known.to_string() == letter)?;
        Some(index + 1)
    };
    let finished_index = |queue: &str, kind: &str, letter: &str| {
        let position = DUE_INDEX_LETTERS.len() + position_of(letter, &FINISHED_INDEX_LETTERS)?;
        Some(ParsedRedisKeyName::FinishedIndex(
            valid_lane(queue, kind)?,
            position,
        ))
    };

    let parts: Vec<&str> = rest.split(':').collect();
    Some(match parts[..] {
        [name] if SHARDING_KEYS.contains(&name) => ParsedRedisKeyName::Global("zset"),
        // The migration has locked earlier programs out with it: see lua/maintain/migrate.lua.
        ["dirt"] => ParsedRedisKeyName::Global("string"),
        [QUARANTINE] => ParsedRedisKeyName::Global("hash"),
        [QUARANTINE, ..] => ParsedRedisKeyName::Quarantined,
        ["once", _] => ParsedRedisKeyName::StoredReply,
        ["state", bucket] => ParsedRedisKeyName::State(Name::new(bucket).ok()?),
        ["due", queue, kind, letter] => ParsedRedisKeyName::DueIndex(
            valid_lane(queue, kind)?,
            position_of(letter, &DUE_INDEX_LETTERS)?,
        ),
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
    fn each_built_key_is_classified_as_its_kind() {
        let name = |text: &str| Name::new(text).expect("a name");
        let lane = Lane {
            queue: name("q.1"),
            kind: name("k-2"),
        };
        let keys = RedisKeyNames::new(&name("a"), ServerMode::Standalone, None);

        for (key, kind) in keys.globals().iter().zip(GLOBALS.into_iter().chain(GATES)) {
            assert_eq!(
                keys.classify(key.as_bytes()),
                ParsedRedisKeyName::Global(kind.1)
            );
        }
        for (i, key) in keys.due_indexes(&lane).iter().enumerate() {
            assert_eq!(
                keys.classify(key.as_bytes()),
                ParsedRedisKeyName::DueIndex(lane.clone(), i + 1)
            );
        }
        for (i, key) in keys.finished_indexes(&lane).iter().enumerate() {
            assert_eq!(
                keys.classify(key.as_bytes()),
                ParsedRedisKeyName::FinishedIndex(lane.clone(), i + 5)
            );
        }

        assert_eq!(
            keys.classify(keys.reply_key("t0").as_bytes()),
            ParsedRedisKeyName::StoredReply
        );
        assert_eq!(
            keys.classify(keys.state(&lane.queue).as_bytes()),
            ParsedRedisKeyName::State(lane.queue.clone())
        );
        assert_eq!(
            keys.classify(keys.quarantine().as_bytes()),
            ParsedRedisKeyName::Global("hash")
        );
        assert_eq!(
            keys.classify(keys.tokens().as_bytes()),
            ParsedRedisKeyName::Global("hash")
        );
        assert_eq!(
            keys.schedules().map(|key| keys.classify(key.as_bytes())),
            ["hash", "zset"].map(ParsedRedisKeyName::Global)
        );
        assert_eq!(
            keys.journals().map(|key| keys.classify(key.as_bytes())),
            ["hash", "zset"].map(ParsedRedisKeyName::Global)
        );
        assert_eq!(
            keys.classify(keys.minute(29_000_000).as_bytes()),
            ParsedRedisKeyName::Minute
        );
        assert_eq!(
            keys.classify(&keys.quarantined_name(b"a:{0}:odd", 2)),
            ParsedRedisKeyName::Quarantined
        );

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
            assert_eq!(
                keys.classify(odd.as_bytes()),
                ParsedRedisKeyName::Unknown,
                "{odd}"
            );
        }
    }
}
