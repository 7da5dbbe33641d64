//! The names of all Redis keys of a shard. No other file builds a key name.
//! lua/README.md describes the content of each key.
//!
//! Keys are `<namespace>:{<shard>}:<name>`. The hash tag keeps a shard's keys in one slot (rule 9).
//! Names have no `:` or `{`, so two namespaces never share a key (rule 10). Only the key of the
//! tokens has no hash tag, unless the server is in a cluster.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use hourhand_core::names::Name;
use hourhand_store::checks::random_text;
use hourhand_store::{Lane, StoreError};

use crate::connection::slot::SHARD_TAGS;

mod parse;

pub(crate) use parse::{ParsedRedisKeyName, lane_of_size_counter, parse_lane};

/// The keys that every shard has, with their types. Scripts refer to them by their position in this
/// list (lua/includes/globals.lua).
const GLOBALS: [(&str, &str); 20] = [
    ("seq", "string"),
    ("jobs", "hash"),
    ("past", "hash"),
    ("running", "hash"),
    ("recalls", "hash"),
    ("ids", "hash"),
    ("memory", "zset"),
    ("lanes", "set"),
    ("paused", "set"),
    ("totals", "hash"),
    ("sizes", "hash"),
    ("sessions", "hash"),
    ("holders", "hash"),
    ("logs", "hash"),
    ("orphans", "zset"),
    ("malformed", "zset"),
    ("meta", "hash"),
    ("buckets", "zset"),
    ("holdings", "hash"),
    ("made", "zset"),
];

/// The keys of gates, with their types. Scripts get them after the keys above
/// (lua/includes/gates.lua). They have a prefix of their own, `<namespace>:keyed:{<shard>}:<name>`,
/// because a Redis user who only enqueues jobs without keys needs no permission for gates.
const GATES: [(&str, &str); 7] = [
    ("lines", "zset"),
    ("open", "zset"),
    ("gates", "hash"),
    ("holds", "hash"),
    ("places", "zset"),
    ("rests", "zset"),
    ("members", "hash"),
];

/// The positions in `GATES` of the keys that lua/enqueue.lua takes.
const ENQUEUE_GATES: [usize; 6] = [0, 1, 2, 5, 4, 6];

/// Sorted sets that exist only with several shards.
const SHARDING_KEYS: [&str; 3] = ["shards", "outbox", "reserved"];

/// The keys that lua/enqueue.lua takes, in its order.
const ENQUEUE_KEYS: [&str; 9] = [
    "seq", "jobs", "past", "running", "ids", "lanes", "totals", "meta", "logs",
];

/// The position of the key for the stored reply, right after the [`ENQUEUE_KEYS`].
pub(crate) const REPLY_KEY_INDEX: usize = ENQUEUE_KEYS.len();

/// A hash of the values that the doctor has quarantined. A whole key is quarantined by renaming it
/// to `quarantine:<name>`.
const QUARANTINE: &str = "quarantine";

/// A hash of the tokens of the HTTP API: name -> record. Its key is `<namespace>:tokens`. A Redis
/// user who may only enqueue (`~<namespace>:{0}:*`) can't add a token there.
const TOKENS: &str = "tokens";

/// Run counts: one expiring string for each minute. Their keys are
/// `<namespace>:minutes:{<shard>}:<minute>`, with the hash tag after the name.
const MINUTES: &str = "minutes";

/// Schedules: a hash of all, and an index by next wake-up time. Their keys are
/// `<namespace>:schedules:{<shard>}:all` and `:due`.
const SCHEDULES: &str = "schedules";

/// Journals of attempts: a hash of all, and their index by age. Scripts get them after the keys of
/// gates. Their keys are `<namespace>:journals:{<shard>}:all` and `:age`. This prefix needs its
/// own permission, because journals may contain credentials.
const JOURNALS: &str = "journals";
/// The position of their keys among the globals of a script.
const JOURNALS_START: usize = GLOBALS.len() + GATES.len();

/// Asks whether scripts may get a key, and may run the command in the argument, if there is one.
/// The server gives a script only keys that the user may both read and write. The flag lets it run
/// on a replica and on a full server.
const PERMISSION_PROBE: &str = "#!lua flags=no-writes
if ARGV[1] and not redis.acl_check_cmd(ARGV[1], KEYS[1], '-', '-') then
  return redis.error_reply(\"NOPERM this user has no permissions to run the '\" .. ARGV[1]:lower() .. \"' command\")
end
return 0";

/// The four due indexes of a lane: by priority, and suspects.
const DUE_INDEX_LETTERS: [char; 4] = ['h', 'n', 'l', 's'];
/// The three finished indexes of a queue: completed, cancelled, dead.
const FINISHED_INDEX_LETTERS: [char; 3] = ['c', 'x', 'd'];

/// The length of a random idempotency token or store id.
pub(crate) const RANDOM_TOKEN_LEN: usize = 20;

/// Whether the server is a node of a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ServerMode {
    /// With or without sentinels.
    Standalone,
    Cluster,
}

/// The keys of one shard of one namespace.
#[derive(Debug)]
pub(crate) struct RedisKeyNames {
    namespace: Name,
    prefix: String,
    /// The keys of `GLOBALS`, followed by the keys of `GATES` and of journals.
    globals: Vec<String>,
    /// Whether the Redis user may use gates. Each new connection finds that out. Only enqueues of
    /// jobs without keys work without that permission.
    may_use_gates: AtomicBool,
    /// The same for journals. Without that permission, a removed job leaves its journals to the
    /// next prune of another user.
    may_use_journals: AtomicBool,
    /// Whether connections accept data that needs a migration.
    pub(crate) accepts_older_layout: bool,
    /// The database number of the URL, while `meta` lacks it (connection/database.rs).
    pub(crate) database_to_store: parking_lot::Mutex<Option<i64>>,
    /// The keys that lua/enqueue.lua takes, in its order.
    enqueue: Vec<String>,
    tokens: String,
    /// The hash tag, with its braces.
    tag: String,
    shard: Option<usize>,
}

impl RedisKeyNames {
    /// `shard` is `None` for a store without shard support, which uses the keys of shard 0.
    pub(crate) fn new(namespace: &Name, mode: ServerMode, shard: Option<usize>) -> Self {
        let (bare_tag, _slot) = SHARD_TAGS[shard.unwrap_or(0)];
        let tag = format!("{{{bare_tag}}}");
        let prefix = format!("{namespace}:{tag}:");

        let mut globals = Vec::from(GLOBALS.map(|(name, _)| format!("{prefix}{name}")));
        globals.extend(GATES.map(|(name, _)| format!("{namespace}:keyed:{tag}:{name}")));
        globals.extend(["all", "age"].map(|name| format!("{namespace}:{JOURNALS}:{tag}:{name}")));

        let enqueue = ENQUEUE_KEYS.map(|name| format!("{prefix}{name}")).to_vec();
        let tokens = match mode {
            // A key without our hash tag would be on another node.
            ServerMode::Cluster => format!("{TOKENS}:{tag}"),
            ServerMode::Standalone => TOKENS.to_owned(),
        };

        Self {
            namespace: namespace.clone(),
            prefix,
            globals,
            may_use_gates: AtomicBool::new(false),
            may_use_journals: AtomicBool::new(true),
            accepts_older_layout: false,
            database_to_store: parking_lot::Mutex::default(),
            enqueue,
            tokens,
            tag,
            shard,
        }
    }

    /// Whether these are the keys of shard 0, or of a store without shards.
    pub(crate) fn is_home_shard(&self) -> bool {
        matches!(self.shard, None | Some(0))
    }

    /// The namespace, which the keys begin with.
    pub(crate) fn namespace(&self) -> &Name {
        &self.namespace
    }

    /// A key that every shard has, by name.
    pub(crate) fn global(&self, name: &str) -> &str {
        let mut keys = GLOBALS.iter().chain(&GATES);
        let index = keys.position(|(known, _)| *known == name);
        debug_assert!(index.is_some(), "no key is called {name}");
        index.map_or("", |i| &self.globals[i])
    }

    /// The global keys with these names, for scripts that need only a few.
    pub(crate) fn globals_named(&self, names: &[&str]) -> Vec<&str> {
        names.iter().map(|name| self.global(name)).collect()
    }

    /// All keys that every shard has, in the order of the scripts.
    pub(crate) fn globals(&self) -> &[String] {
        &self.globals
    }

    /// Whether the Redis user may use gates; false before the first connection.
    pub(crate) fn may_use_gates(&self) -> bool {
        self.may_use_gates.load(Relaxed)
    }

    /// A command that only a user who may use gates can run.
    pub(crate) fn gates_permission_probe(&self) -> redis::Cmd {
        redis::cmd("EVAL")
            .arg(PERMISSION_PROBE)
            .arg(1)
            .arg(self.global("lines"))
            .arg("ZLEXCOUNT")
            .clone()
    }

    /// Stores whether the server accepted [`Self::gates_permission_probe`].
    pub(crate) fn set_gates_permitted(&self, is_permitted: bool) {
        self.may_use_gates.store(is_permitted, Relaxed);
    }

    /// A command that only a user who may use journals can run.
    pub(crate) fn journals_permission_probe(&self) -> redis::Cmd {
        redis::cmd("EVAL")
            .arg(PERMISSION_PROBE)
            .arg(1)
            .arg(&self.globals[JOURNALS_START + 1])
            .clone()
    }

    /// Stores whether the server accepted [`Self::journals_permission_probe`].
    pub(crate) fn set_journals_permitted(&self, is_permitted: bool) {
        self.may_use_journals.store(is_permitted, Relaxed);
    }

    /// The hash of journals, if the user may use it.
    pub(crate) fn permitted_journals(&self) -> Option<&str> {
        self.may_use_journals
            .load(Relaxed)
            .then(|| self.globals[JOURNALS_START].as_str())
    }

    /// Replaces the keys of journals among the globals of a script with the key `seq`, if the user
    /// may not use them.
    pub(crate) fn mask_forbidden_journals(&self, keys: &mut [&[u8]]) {
        let first_key = self.globals[JOURNALS_START].as_bytes();
        let takes_journals = keys.get(JOURNALS_START) == Some(&first_key);

        if takes_journals && self.permitted_journals().is_none() {
            let seq = keys[0];
            keys[JOURNALS_START..self.globals.len()].fill(seq);
        }
    }

    /// The keys that every shard has, without the keys of gates, for scripts that only read jobs.
    pub(crate) fn job_keys(&self) -> &[String] {
        &self.globals[..GLOBALS.len()]
    }

    /// The keys of gates.
    pub(crate) fn gate_keys(&self) -> &[String] {
        &self.globals[GLOBALS.len()..JOURNALS_START]
    }

    /// A pattern for all keys of gates.
    pub(crate) fn gates_pattern(&self) -> String {
        format!("{}:keyed:{}:*", self.namespace, self.tag)
    }

    /// The keys for lua/enqueue.lua, with an empty slot at [`REPLY_KEY_INDEX`] for the key of the stored
    /// reply. `keyed` adds the keys of gates.
    pub(crate) fn for_enqueue(&self, keyed: bool) -> Vec<String> {
        let mut keys = self.enqueue.clone();
        keys.push(String::new());
        if keyed {
            keys.extend(ENQUEUE_GATES.map(|index| self.gate_keys()[index].clone()));
        }
        keys
    }

    /// A lane's due indexes: high, normal, low, suspects.
    pub(crate) fn due_indexes(&self, lane: &Lane) -> [String; 4] {
        // A claim needs up to 256 of these keys, so only their stem is formatted.
        let stem = self.due_index(lane, "");
        DUE_INDEX_LETTERS.map(|letter| {
            let mut key = String::with_capacity(stem.len() + 1);
            key.push_str(&stem);
            key.push(letter);
            key
        })
    }

    /// A lane's due indexes without that of suspects: high, normal, low.
    pub(crate) fn priority_indexes(&self, lane: &Lane) -> [String; 3] {
        let [by_priority @ .., _suspects] = self.due_indexes(lane);
        by_priority
    }

    /// One due index of a lane, by its letter.
    pub(crate) fn due_index(&self, lane: &Lane, letter: impl std::fmt::Display) -> String {
        format!("{}due:{}:{}:{letter}", self.prefix, lane.queue, lane.kind)
    }

    /// A lane's finished indexes: completed, cancelled, dead. See [`finished_index_name`].
    pub(crate) fn finished_indexes(&self, lane: &Lane) -> [String; 3] {
        let name = finished_index_name(lane);
        FINISHED_INDEX_LETTERS.map(|state| self.finished_index(&name, state))
    }

    /// The first of a lane's [`Self::finished_indexes`].
    pub(crate) fn completed_index(&self, lane: &Lane) -> String {
        let [completed, ..] = FINISHED_INDEX_LETTERS;
        self.finished_index(&finished_index_name(lane), completed)
    }

    fn finished_index(&self, name: &str, state: char) -> String {
        format!("{}done:{name}:{state}", self.prefix)
    }

    /// The finished index whose bytes this field of `sizes` counts.
    pub(crate) fn finished_index_counted_by(&self, counter: &str) -> String {
        format!("{}done:{counter}", self.prefix)
    }

    /// A bucket's entries: key -> version, value.
    pub(crate) fn state(&self, bucket: &Name) -> String {
        self.state_named(bucket.as_str())
    }

    /// Like `state`, for a bucket name that may be invalid.
    pub(crate) fn state_named(&self, bucket: &str) -> String {
        format!("{}state:{bucket}", self.prefix)
    }

    /// The key that stores a call's reply for a retry.
    pub(crate) fn reply_key(&self, token: &str) -> String {
        format!("{}once:{token}", self.prefix)
    }

    /// A [reply key](Self::reply_key) with a new random token.
    pub(crate) fn random_reply_key(&self) -> Result<String, StoreError> {
        Ok(self.reply_key(&random_text(RANDOM_TOKEN_LEN)?))
    }

    /// The shard's number; `None` for a store without shard support.
    pub(crate) fn shard(&self) -> Option<usize> {
        self.shard
    }

    /// The keys of the map, the outbox and the reserved ids.
    pub(crate) fn sharding_keys(&self) -> [String; 3] {
        SHARDING_KEYS.map(|name| format!("{}{name}", self.prefix))
    }

    /// The key of the tokens.
    pub(crate) fn tokens(&self) -> String {
        format!("{}:{}", self.namespace, self.tokens)
    }

    /// The keys of schedules: a hash of all, and their index by next wake-up time.
    pub(crate) fn schedules(&self) -> [String; 2] {
        ["all", "due"].map(|name| format!("{}:{SCHEDULES}:{}:{name}", self.namespace, self.tag))
    }

    /// A pattern for the keys of schedules.
    pub(crate) fn schedules_pattern(&self) -> String {
        format!("{}:{SCHEDULES}:{}:*", self.namespace, self.tag)
    }

    /// The keys of journals: a hash of all, and their index by age.
    pub(crate) fn journals(&self) -> [String; 2] {
        [0, 1].map(|index| self.globals[JOURNALS_START + index].clone())
    }

    /// A pattern for the keys of journals.
    pub(crate) fn journals_pattern(&self) -> String {
        format!("{}:{JOURNALS}:{}:*", self.namespace, self.tag)
    }

    /// The key of a minute's counts of runs.
    pub(crate) fn minute(&self, minute: u64) -> String {
        format!("{}:{MINUTES}:{}:{minute}", self.namespace, self.tag)
    }

    /// A pattern for the keys of all minutes.
    pub(crate) fn minutes_pattern(&self) -> String {
        format!("{}:{MINUTES}:{}:*", self.namespace, self.tag)
    }

    /// The key of the quarantine.
    pub(crate) fn quarantine(&self) -> String {
        format!("{}{QUARANTINE}", self.prefix)
    }

    /// The name that a whole key gets in quarantine. The caller increments `suffix` while the name
    /// is taken.
    pub(crate) fn quarantined_name(&self, key: &[u8], suffix: usize) -> Vec<u8> {
        let mut new_name = format!("{}{QUARANTINE}:", self.prefix).into_bytes();
        new_name.extend_from_slice(self.strip_shard_prefix(key).unwrap_or(key));
        if suffix > 0 {
            new_name.extend_from_slice(format!(":{suffix}").as_bytes());
        }
        new_name
    }

    /// A key without the shard's prefix; `None` for the key of another program.
    pub(crate) fn strip_shard_prefix<'a>(&self, key: &'a [u8]) -> Option<&'a [u8]> {
        key.strip_prefix(self.prefix.as_bytes())
    }

    /// A pattern for all keys with the shard's prefix, and no others. Names contain no glob
    /// characters.
    pub(crate) fn pattern(&self) -> String {
        format!("{}*", self.prefix)
    }

    /// The channel of wake-ups.
    pub(crate) fn wake_channel(&self) -> String {
        format!("{}wake", self.prefix)
    }
}

/// The name of a lane's finished indexes and their counters: the queue alone if the kind has the
/// same name, otherwise both.
pub(crate) fn finished_index_name(lane: &Lane) -> String {
    if lane.kind == lane.queue {
        lane.queue.to_string()
    } else {
        format!("{}:{}", lane.queue, lane.kind)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_of_two_namespaces_do_not_collide() {
        let name = |text: &str| Name::new(text).expect("a name");
        let lane = Lane {
            queue: name("b.c"),
            kind: name("d"),
        };
        let one = RedisKeyNames::new(&name("a"), ServerMode::Standalone, None);
        let two = RedisKeyNames::new(&name("a.b"), ServerMode::Standalone, None);
        assert_eq!(one.due_indexes(&lane)[0], "a:{0}:due:b.c:d:h");
        assert_eq!(two.due_indexes(&lane)[3], "a.b:{0}:due:b.c:d:s");
        assert_eq!(one.global("seq"), "a:{0}:seq");
    }
}
