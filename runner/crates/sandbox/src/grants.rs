//! What a handler may reach beyond its own memory: what its manifest grants, within the operator's limits. Pure, no IO.
//!
//! The default grants nothing. `handlers/manifest` makes grants, and the sandbox checks them.

use std::fmt;
use std::path::PathBuf;

use hourhand_core::names::Name;
use ipnet::IpNet;

pub use crate::capabilities::http::origin::{Origin, Scheme};

/// All grants of one handler.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Grants {
    /// Targets and limits of HTTP requests.
    pub http: HttpGrant,
    /// Environment variables that the guest sees.
    pub env: Vec<(String, String)>,
    /// Secrets that the handler may use.
    pub secrets: Vec<SecretGrant>,
    /// State that outlives its jobs; `None` without a grant.
    pub state: Option<StateGrant>,
    /// Jobs that the handler may enqueue; `None` without a grant.
    pub enqueue: Option<EnqueueGrant>,
    /// Directories that the guest sees.
    pub dirs: Vec<DirGrant>,
}

/// Targets and limits of HTTP requests.
#[derive(Debug, Clone, PartialEq)]
pub struct HttpGrant {
    /// Allowed targets.
    pub allow: Vec<Origin>,
    /// Private networks that may be reached. Only the operator can list them.
    pub private: Vec<IpNet>,
    /// The maximum number of requests per attempt.
    pub requests_max: u32,
    /// The maximum number of open connections per attempt. A response keeps its connection until its body is fully read or dropped.
    pub connections_max: u32,
    /// The maximum size of all request bodies of one attempt, in bytes.
    pub sent_bytes_max: u64,
    /// The maximum size of all responses of one attempt, in bytes: bodies and header fields, plus 64 bytes per field.
    pub received_bytes_max: u64,
    /// The longest wait for a connection, for the first byte, and between two bytes, in milliseconds. The job's timeout
    /// applies too.
    pub timeout_ms: u64,
}

impl Default for HttpGrant {
    fn default() -> Self {
        Self {
            allow: Vec::new(),
            private: Vec::new(),
            requests_max: 100,
            connections_max: 4,
            sent_bytes_max: 16 << 20,
            received_bytes_max: 16 << 20,
            timeout_ms: 30_000,
        }
    }
}

/// A text that is never printed.
#[derive(Clone, PartialEq, Eq)]
pub struct SecretText(pub String);

impl SecretText {
    /// The placeholder that replaces the named secret in journals.
    pub fn stand_in(name: &str) -> Self {
        Self(format!("(secret {name})"))
    }
}

impl fmt::Debug for SecretText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("***")
    }
}

/// A secret that a handler may use.
#[derive(Debug, Clone, PartialEq)]
pub struct SecretGrant {
    /// Its name in the operator's settings.
    pub name: String,
    /// The secret.
    pub value: SecretText,
    /// Whether the guest may read it (`ctx.secret`).
    pub readable: bool,
    /// Headers in which the runner sends it. The guest does not see them.
    pub injections: Vec<Injection>,
}

/// A secret that the runner adds as a header to requests to one target.
#[derive(Debug, Clone, PartialEq)]
pub struct Injection {
    /// The target.
    pub to: Origin,
    /// The name of the header, in lower case. A header of the guest with this name is replaced.
    pub header: String,
    /// The value of the header, with `{}` for the secret.
    pub format: String,
}

/// State that outlives a handler's jobs.
#[derive(Debug, Clone, PartialEq)]
pub struct StateGrant {
    /// The bucket: named like the kind, unless the manifest names another one, which handlers may share.
    pub bucket: Name,
    /// The maximum number of entries in the bucket.
    pub entries_max: u64,
    /// The maximum size of the bucket's keys and values, in bytes.
    pub bytes_max: u64,
}

/// Jobs that a handler may enqueue.
#[derive(Debug, Clone, PartialEq)]
pub struct EnqueueGrant {
    /// The allowed kinds: exact names, or `prefix*`.
    pub kinds: Vec<String>,
    /// The maximum number of jobs that one attempt may enqueue.
    pub jobs_max: u32,
    /// The longest chain of jobs that enqueue jobs. A job that was not enqueued by a job has depth 0, the jobs that it
    /// enqueues have depth 1.
    pub depth_max: u32,
}

impl EnqueueGrant {
    /// Whether jobs of this kind may be enqueued.
    pub fn allows(&self, kind: &str) -> bool {
        self.kinds.iter().any(|pattern| kind_covers(pattern, kind))
    }
}

/// Parses a kind pattern: a kind, or a prefix followed by `*`. `*` alone matches every kind.
pub fn kind_pattern(text: &str) -> Result<String, String> {
    match Name::new(text.strip_suffix('*').unwrap_or(text)) {
        Err(error) if text != "*" => Err(format!("{error}; a star may stand at its end")),
        _ => Ok(text.to_owned()),
    }
}

/// Whether `pattern` matches every kind that `other` matches.
pub fn kind_covers(pattern: &str, other: &str) -> bool {
    match pattern.strip_suffix('*') {
        Some(prefix) => other.starts_with(prefix),
        None => pattern == other,
    }
}

/// The intersection of two grant lists: the narrower entry of each pair, without duplicates. `covers` returns whether
/// its first argument grants everything that its second does.
pub fn common<T: Clone + PartialEq>(a: &[T], b: &[T], covers: fn(&T, &T) -> bool) -> Vec<T> {
    let mut all: Vec<T> = Vec::new();
    for (a, b) in a.iter().flat_map(|a| b.iter().map(move |b| (a, b))) {
        let narrower = if covers(b, a) { Some(a) } else { Some(b).filter(|b| covers(a, b)) };
        all.extend(narrower.filter(|narrower| !all.contains(narrower)).cloned());
    }
    all
}

/// A directory that a handler sees.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DirGrant {
    /// Its path on this machine.
    pub host: PathBuf,
    /// Its absolute path for the guest.
    pub guest: String,
    /// Whether the guest may write there.
    pub writable: bool,
}
