//! What the test knows of one job: from its own commands, and from the logbook.

use serde_json::Value;

pub const KINDS: [&str; 2] = ["a", "b"];
pub const QUEUES: [&str; 2] = ["p", "q"];
/// The first one goes first.
pub const PRIORITIES: [&str; 3] = ["high", "normal", "low"];
/// A delay that doesn't end while the test runs.
pub const PARKED_MS: u64 = 3_600_000;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Key {
    None,
    Ordering(String),
    Limit(String),
    AfterBatch(String),
}

/// The order of due times. Steps follow each other, because a short delay ends before the world is at rest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place {
    pub step: usize,
    pub delay_ms: u64,
    /// The order of enqueue.
    pub line: usize,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum State {
    Waiting,
    Running(Run),
    /// `completed`, `dead` or `cancelled`.
    Ended(&'static str),
    /// Deleted, purged or replaced.
    Gone,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Run {
    /// Its name in the logbook.
    pub name: String,
    /// It goes on until the test lets it end.
    pub is_held: bool,
    /// The kind had a `concurrency` at the start. A new limit doesn't count the jobs that run already.
    pub counts_for_kind: bool,
    /// The same for the key.
    pub counts_for_key: bool,
    /// The manifest had `on_dead = "hold"` at the start.
    pub holds: bool,
}

#[derive(Debug, Clone)]
pub struct Job {
    /// Unique, unlike the id. The payload has it, except that of a batch's last job, whose id it is.
    pub name: String,
    pub id: String,
    /// The id under which the store has listed it at the last look.
    pub listed_as: Option<String>,
    pub queue: &'static str,
    /// An index into [`KINDS`].
    pub kind: usize,
    /// An index into [`PRIORITIES`].
    pub priority: usize,
    pub key: Key,
    /// A runner moves it to the lane for keys, because its manifest has `from`.
    pub gets_key: bool,
    pub batch: Option<String>,
    pub payload: Value,
    pub place: Place,
    pub state: State,
    /// Starts since its enqueue or its last requeue.
    pub attempts: u32,
    /// The end that its batch counts. A requeue takes it back only while the batch is open.
    pub first_end: Option<&'static str>,
    /// The number of its last start among all starts.
    pub last_start: usize,
    /// It has its ordering key, until it ends. A dead letter may keep the key.
    pub has_key: bool,
    /// It waits, and expires no later than this, in microseconds since 1970.
    pub expires_us: Option<u64>,
    /// The same for each of its attempts.
    pub deadline_us: Option<u64>,
    /// The names of the open jobs of its id when it took that id. Claims postpone it, so its due time is unknown.
    pub follows: Vec<String>,
    /// Retention may have dropped it since the last rest: as a dead letter that holds its key, or before its requeue.
    pub may_be_gone: bool,
}

impl Job {
    pub fn waits(&self) -> bool {
        self.state == State::Waiting
    }

    pub fn run(&self) -> Option<&Run> {
        if let State::Running(run) = &self.state {
            Some(run)
        } else {
            None
        }
    }

    pub fn is_parked(&self) -> bool {
        self.waits() && self.place.delay_ms == PARKED_MS
    }

    /// It waits, and is due or will be in a moment.
    pub fn is_in_line(&self) -> bool {
        self.waits() && !self.is_parked()
    }

    pub fn holds_as_dead(&self) -> bool {
        self.has_key && self.state == State::Ended("dead")
    }

    /// Other jobs have its id, before and after it.
    pub fn is_debounced(&self) -> bool {
        self.id != self.name
    }

    /// Whether later jobs of its id wait for it. The only deadline that such jobs get is one that has passed.
    pub fn is_open(&self) -> bool {
        self.waits() && self.expires_us.is_none() || self.run().is_some()
    }

    pub fn is_followed_by(&self, later: &Self) -> bool {
        self.is_open() && later.follows.contains(&self.name)
    }

    pub fn does(&self, what: &str) -> bool {
        self.payload["does"]
            .as_str()
            .is_some_and(|does| does.contains(what))
    }

    /// Whether both have the same ordering key or limit key.
    pub fn shares_key_with(&self, other: &Self) -> bool {
        let is_same = self.queue == other.queue && self.key == other.key;
        match self.key {
            Key::Ordering(_) => is_same,
            Key::Limit(_) => is_same && self.kind == other.kind,
            Key::None | Key::AfterBatch(_) => false,
        }
    }

    /// Gives a new job an ordering key. With a customer, `from` would make it a dead letter.
    pub fn order_by(&mut self, key: Key) {
        (self.key, self.gets_key) = (key, false);
        self.payload["customer"] = Value::Null;
    }

    /// Gives a waiting job another due time. A due job that stays due keeps its place.
    pub fn move_to(&mut self, step: usize, delay_ms: u64) {
        if delay_ms > 0 || self.is_parked() {
            self.place = Place {
                step,
                delay_ms,
                ..self.place
            };
        }
    }

    pub fn end(&mut self, how: &'static str) {
        self.first_end.get_or_insert(how);
        self.state = State::Ended(how);
        (self.has_key, self.expires_us, self.may_be_gone) = (false, None, false);
    }

    pub fn remove(&mut self) {
        self.end("cancelled");
        self.state = State::Gone;
    }

    pub fn may_end_unseen(&self) -> bool {
        self.may_be_gone || self.expires_us.is_some()
    }

    /// Takes it for expired or dropped, of which no handler writes a line. False if it can be neither.
    pub fn end_unseen(&mut self) -> bool {
        match self.expires_us {
            Some(_) => self.end("cancelled"),
            None if self.may_be_gone => {
                self.end("dead");
                self.remove();
            }
            None => return false,
        }
        true
    }
}
