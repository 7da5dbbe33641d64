//! The keys `http` and `http_limits` in `[allow]` and `[ceiling.allow]`, the operator's private networks, and the grant
//! that follows from them.

use hourhand_util::document::{
    LocatedTomlValue, TomlTableReader, format_duration_ms, format_size_bytes,
};
use ipnet::IpNet;
use schemars::JsonSchema;
use serde::{Serialize, Serializer};

use super::origin::OriginPattern;
use crate::grants::narrowing::{GrantNarrower, intersect_grants};

/// The largest values that a manifest or the operator may set.
const REQUESTS_MAX: u32 = 100_000;
const CONNECTIONS_MAX: u32 = 64;
const BODY_BYTES_MAX: u64 = 1 << 30;
const WAIT_MS_MAX: u64 = 3_600_000;

/// Targets and limits of HTTP requests.
#[derive(Debug, Clone, PartialEq, Serialize, JsonSchema)]
#[schemars(inline)]
pub struct HttpGrant {
    /// Allowed targets.
    #[serde(serialize_with = "as_texts")]
    #[schemars(with = "Vec<String>")]
    pub allow: Vec<OriginPattern>,
    /// The entries of `allow` that reach no private network: `https://*`, and targets that the manifest, the operator or
    /// the module allows only through such an entry.
    #[serde(serialize_with = "as_texts")]
    #[schemars(with = "Vec<String>")]
    pub public_only: Vec<OriginPattern>,
    /// Private networks that may be reached. Only the operator can list them.
    #[serde(serialize_with = "as_texts")]
    #[schemars(with = "Vec<String>")]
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
    /// How long after its opening a connection may take further requests, in milliseconds. 0 gives each request its own.
    pub keep_alive_ms: u64,
}

/// The job's timeout and its memory bound an attempt anyway, and a budget that cuts it short leaves its work half done.
impl Default for HttpGrant {
    fn default() -> Self {
        Self {
            allow: Vec::new(),
            public_only: Vec::new(),
            private: Vec::new(),
            requests_max: REQUESTS_MAX,
            connections_max: 4,
            sent_bytes_max: BODY_BYTES_MAX,
            received_bytes_max: BODY_BYTES_MAX,
            timeout_ms: WAIT_MS_MAX,
            keep_alive_ms: 60_000,
        }
    }
}

impl HttpGrant {
    /// Whether requests that this entry of `allow` matches may reach the networks in `private`.
    pub fn reaches_private(&self, entry: &OriginPattern) -> bool {
        !entry.is_any_host() && !self.public_only.contains(entry)
    }
}

fn as_texts<S: Serializer>(list: &[impl ToString], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(list.iter().map(ToString::to_string))
}

/// The keys `http` and `http_limits`, as a manifest or the operator wrote them. A missing key is `None`.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct HttpAllowSettings {
    /// Targets of requests.
    pub targets: Option<Vec<OriginPattern>>,
    /// Requests of one attempt.
    pub requests: Option<u32>,
    /// Open connections of one attempt.
    pub connections: Option<u32>,
    /// Bytes of its request bodies.
    pub sent_bytes: Option<u64>,
    /// Bytes of its responses.
    pub received_bytes: Option<u64>,
    /// The longest single wait, in milliseconds.
    pub timeout_ms: Option<u64>,
    /// The longest age at which a connection takes a request, in milliseconds.
    pub keep_alive_ms: Option<u64>,
}

impl HttpAllowSettings {
    /// Reads it from `[ceiling.allow]`.
    pub fn read(allow: &TomlTableReader<'_>) -> Self {
        let targets = allow.take("http", |item| {
            item.list(Self::EXPECTED_TARGETS, Self::read_target)
        });
        Self::with_targets(allow, targets)
    }

    /// What the key `http` takes, for messages.
    pub const EXPECTED_TARGETS: &str = "a list of targets such as [\"https://api.example.com\"]";

    /// Reads a target in quotes.
    pub fn read_target(item: LocatedTomlValue<'_>) -> Option<OriginPattern> {
        item.parsed(
            "a target such as \"https://api.example.com\"",
            OriginPattern::parse,
        )
    }

    /// Reads the limits for these targets.
    pub fn with_targets(allow: &TomlTableReader<'_>, targets: Option<Vec<OriginPattern>>) -> Self {
        let limits = allow.take("http_limits", Self::read_limits);

        Self {
            targets,
            ..limits.unwrap_or_default()
        }
    }

    fn read_limits(item: LocatedTomlValue<'_>) -> Option<Self> {
        let keys = item.table_reader(
            "a table with requests, connections, sent, received, timeout and keep_alive",
        )?;
        let limits = Self {
            targets: None,
            requests: keys.take("requests", |item| item.whole_u32(1..=REQUESTS_MAX)),
            connections: keys.take("connections", |item| item.whole_u32(1..=CONNECTIONS_MAX)),
            sent_bytes: keys.take("sent", |item| item.size_bytes(0..=BODY_BYTES_MAX)),
            received_bytes: keys.take("received", |item| item.size_bytes(0..=BODY_BYTES_MAX)),
            timeout_ms: keys.take("timeout", |item| item.duration_ms(1..=WAIT_MS_MAX)),
            keep_alive_ms: keys.take("keep_alive", |item| item.duration_ms(0..=WAIT_MS_MAX)),
        };
        keys.report_unknown_keys();
        Some(limits)
    }

    /// The targets; none if the key is missing.
    pub fn targets(&self) -> &[OriginPattern] {
        self.targets.as_deref().unwrap_or_default()
    }

    /// What this rule of a manifest grants under the operator's `ceiling`, with the operator's `private` networks.
    /// `requested` is the module's own list.
    pub fn grant(
        &self,
        ceiling: &Self,
        private: &[IpNet],
        requested: Option<&[OriginPattern]>,
        narrower: &mut GrantNarrower<'_>,
    ) -> HttpGrant {
        let allowed = ceiling.targets.as_deref();
        let mut allow = narrower.narrow_list(
            "http",
            self.targets(),
            allowed,
            requested,
            OriginPattern::covers,
            OriginPattern::to_string,
        );

        let named = named_by_all(self.targets(), [allowed, requested]);
        let is_covered = |list: &[OriginPattern], entry: &OriginPattern| {
            list.iter().any(|other| other.covers(entry))
        };
        let public_only: Vec<OriginPattern> = allow
            .iter()
            .filter(|entry| !is_covered(&named, entry))
            .cloned()
            .collect();

        // A named target keeps its private networks, even if a wider entry for public hosts has absorbed it.
        for entry in named {
            let reaches_private = allow
                .iter()
                .any(|other| other.covers(&entry) && !public_only.contains(other));
            if !reaches_private {
                allow.push(entry);
            }
        }

        // Without a target this limit has no effect, so it isn't checked against the ceiling.
        let requests = self.requests.filter(|_| !allow.is_empty());

        let default = HttpGrant::default();
        let key = |key| format!("allow.http_limits.{key}");
        HttpGrant {
            allow,
            public_only,
            private: private.to_vec(),
            requests_max: narrower.limit_u32(
                &key("requests"),
                requests,
                default.requests_max,
                ceiling.requests,
            ),
            connections_max: narrower.limit_u32(
                &key("connections"),
                self.connections,
                default.connections_max,
                ceiling.connections,
            ),
            sent_bytes_max: narrower.limit(
                &key("sent"),
                self.sent_bytes,
                default.sent_bytes_max,
                ceiling.sent_bytes,
                format_size_bytes,
            ),
            received_bytes_max: narrower.limit(
                &key("received"),
                self.received_bytes,
                default.received_bytes_max,
                ceiling.received_bytes,
                format_size_bytes,
            ),
            timeout_ms: narrower.limit(
                &key("timeout"),
                self.timeout_ms,
                default.timeout_ms,
                ceiling.timeout_ms,
                format_duration_ms,
            ),
            keep_alive_ms: narrower.limit(
                &key("keep_alive"),
                self.keep_alive_ms,
                default.keep_alive_ms,
                ceiling.keep_alive_ms,
                format_duration_ms,
            ),
        }
    }
}

/// The targets that all lists allow without the help of `https://*`. Otherwise a module could turn its manifest's
/// `https://*` into a grant for a private server, by asking for that server.
fn named_by_all(
    granted: &[OriginPattern],
    limits: [Option<&[OriginPattern]>; 2],
) -> Vec<OriginPattern> {
    let named = |list: &[OriginPattern]| {
        list.iter()
            .filter(|entry| !entry.is_any_host())
            .cloned()
            .collect::<Vec<_>>()
    };

    let mut targets = named(granted);
    for limit in limits.into_iter().flatten() {
        targets = intersect_grants(&targets, &named(limit), OriginPattern::covers);
    }
    targets
}

/// Reads `[ceiling] private`.
pub fn private_networks(item: LocatedTomlValue<'_>) -> Option<Vec<IpNet>> {
    item.list("a list of networks such as [\"10.1.0.0/16\"]", |entry| {
        entry.parsed("a network in quotes", |text| {
            let address = || text.parse::<std::net::IpAddr>().ok().map(IpNet::from);
            let network = text.parse::<IpNet>().ok().or_else(address);
            let network = network.ok_or_else(|| {
                format!(
                    "expected a network such as 10.1.0.0/16, 127.0.0.1 or fd00::/8, got {text:?}"
                )
            })?;

            if network != network.trunc() {
                return Err(format!(
                    "expected the network {}, got {text:?}: an address within it",
                    network.trunc()
                ));
            }
            Ok(network)
        })
    })
}
