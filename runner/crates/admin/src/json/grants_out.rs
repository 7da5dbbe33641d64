//! The limits and grants of a handler as JSON and as text, without the values of secrets and variables.

use std::fmt;

use hourhand_handlers::manifest::FleetLimitSettings;
use hourhand_sandbox::JobLimits;
use hourhand_sandbox::grants::{
    CertificateGrant, DirGrant, EnqueueGrant, Grants, HttpGrant, SecretGrant, StateGrant,
};
use hourhand_store::{FleetLimits, ThroughputLimits};
use schemars::JsonSchema;
use serde::Serialize;

/// The limits of a handler.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(inline)]
pub struct HandlerLimitsOut {
    pub timeout_ms: u64,
    pub memory_bytes: u64,
    output_bytes: usize,
    log_bytes: usize,
    /// What follows a failure at a limit on counts or bytes: `retry` or `permanent`.
    on_limit: &'static str,
    /// Jobs of the kind that one runner runs at once; `null` without a limit of its own.
    concurrency: Option<u32>,
    weight: u32,
    /// Limits across all runners; `null` without any.
    pub fleet: Option<FleetLimitsOut>,
}

/// The limits of a kind over all runners.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(inline)]
pub struct FleetLimitsOut {
    #[serde(flatten)]
    kind: ThroughputLimitsOut,
    #[schemars(extend("enum" = ["continue", "hold"]))]
    on_dead: &'static str,
    /// The limits of each limit key.
    key: PerKeyLimitsOut,
}

/// How many jobs run at once, and how fast they start.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "RunsOut")]
struct ThroughputLimitsOut {
    concurrency: Option<u32>,
    starts_per_second: Option<f64>,
    burst: Option<u32>,
}

#[derive(Debug, Serialize, JsonSchema)]
#[schemars(inline)]
struct PerKeyLimitsOut {
    /// Where the payload has the key, as a JSON pointer.
    from: Option<String>,
    #[serde(flatten)]
    throughput: ThroughputLimitsOut,
}

impl HandlerLimitsOut {
    pub fn new(
        limits: &JobLimits,
        concurrency: Option<u32>,
        weight: u32,
        fleet: &FleetLimitSettings,
    ) -> Self {
        let JobLimits {
            timeout_ms,
            memory_bytes,
            output_bytes,
            log_bytes,
            on_limit,
        } = *limits;
        let fleet = (*fleet != FleetLimitSettings::default()).then(|| FleetLimitsOut::from(fleet));

        Self {
            timeout_ms,
            memory_bytes,
            output_bytes,
            log_bytes,
            on_limit: on_limit.as_str(),
            concurrency,
            weight,
            fleet,
        }
    }
}

impl From<&FleetLimitSettings> for FleetLimitsOut {
    fn from(fleet: &FleetLimitSettings) -> Self {
        let FleetLimits {
            kind,
            key,
            dead_keeps_key,
        } = fleet.limits;

        Self {
            kind: kind.into(),
            on_dead: if dead_keeps_key { "hold" } else { "continue" },
            key: PerKeyLimitsOut {
                from: fleet.key_from.clone(),
                throughput: key.into(),
            },
        }
    }
}

impl From<ThroughputLimits> for ThroughputLimitsOut {
    fn from(limits: ThroughputLimits) -> Self {
        Self {
            concurrency: limits.concurrency,
            starts_per_second: limits.rate.map(|rate| 1e6 / rate.interval_us as f64),
            burst: limits.rate.map(|rate| rate.burst),
        }
    }
}

/// In words: `5 at once, 100 starts a second; for each /customer/id: 2 at once`.
impl fmt::Display for FleetLimitsOut {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut parts = Vec::new();

        let kind_limits = self.kind.describe();
        if !kind_limits.is_empty() {
            parts.push(kind_limits);
        }

        let key_limits = self.key.throughput.describe();
        if !key_limits.is_empty() {
            let key = self.key.from.as_deref().unwrap_or("key");
            parts.push(format!("for each {key}: {key_limits}"));
        }

        if self.on_dead == "hold" {
            parts.push("a dead letter holds its key".to_owned());
        }
        f.write_str(&parts.join("; "))
    }
}

impl ThroughputLimitsOut {
    fn describe(&self) -> String {
        let mut parts = Vec::new();
        if let Some(max) = self.concurrency {
            parts.push(format!("{max} at once"));
        }
        if let Some(starts_per_second) = self.starts_per_second {
            parts.push(describe_rate(starts_per_second));
        }
        parts.join(", ")
    }
}

/// Formats a rate in the shortest unit of time that has a whole number of starts.
fn describe_rate(starts_per_second: f64) -> String {
    let day = 86_400.0;
    let units = [
        ("a second", 1.0),
        ("a minute", 60.0),
        ("an hour", 3_600.0),
        ("a day", day),
        ("a week", 7.0 * day),
        ("a year", 365.25 * day),
    ];
    let [.., longest_unit] = units;

    let fitting_unit = units.into_iter().find(|(_, seconds)| {
        let starts = starts_per_second * seconds;
        let is_whole = (starts - starts.round()).abs() < 0.01 && starts > 0.5;
        let is_rounding_negligible = starts >= 10_000.0;
        is_whole || is_rounding_negligible
    });

    let (unit, seconds) = fitting_unit.unwrap_or(longest_unit);
    format!("{} starts {unit}", (starts_per_second * seconds).round())
}

/// The grants of a handler.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(inline)]
pub struct HandlerGrantsOut<'a> {
    http: Option<&'a HttpGrant>,
    /// Names of environment variables.
    env: Vec<&'a str>,
    secrets: Vec<SecretGrantOut<'a>>,
    /// Client certificates.
    certificates: Vec<CertificateGrantOut<'a>>,
    state: Option<&'a StateGrant>,
    enqueue: Option<&'a EnqueueGrant>,
    sql: Vec<SqlGrantOut<'a>>,
    dirs: Vec<DirGrantOut<'a>>,
}

#[derive(Debug, Serialize, JsonSchema)]
#[schemars(inline)]
struct SqlGrantOut<'a> {
    database: &'a str,
    #[schemars(extend("enum" = hourhand_sql::DatabaseAccess::ALL))]
    access: &'static str,
}

#[derive(Debug, Serialize, JsonSchema)]
#[schemars(inline)]
struct SecretGrantOut<'a> {
    name: &'a str,
    readable: bool,
    injected: Vec<SecretInjectionOut<'a>>,
}

#[derive(Debug, Serialize, JsonSchema)]
#[schemars(inline)]
struct SecretInjectionOut<'a> {
    to: String,
    header: &'a str,
}

#[derive(Debug, Serialize, JsonSchema)]
#[schemars(inline)]
struct CertificateGrantOut<'a> {
    secret: &'a str,
    /// The targets that get the certificate.
    to: Vec<String>,
}

#[derive(Debug, Serialize, JsonSchema)]
#[schemars(inline)]
struct DirGrantOut<'a> {
    host: String,
    guest: &'a str,
    writable: bool,
}

impl<'a> From<&'a Grants> for HandlerGrantsOut<'a> {
    fn from(grants: &'a Grants) -> Self {
        let allows_http = !grants.http.allow.is_empty();
        let sql = grants.sql.iter().map(|grant| SqlGrantOut {
            database: grant.name.as_str(),
            access: grant.access.as_str(),
        });

        Self {
            http: allows_http.then_some(&grants.http),
            env: grants.env.iter().map(|(name, _)| name.as_str()).collect(),
            secrets: grants.secrets.iter().map(secret_grant_out).collect(),
            certificates: grants
                .certificates
                .iter()
                .map(certificate_grant_out)
                .collect(),
            state: grants.state.as_ref(),
            enqueue: grants.enqueue.as_ref(),
            sql: sql.collect(),
            dirs: grants.dirs.iter().map(dir_grant_out).collect(),
        }
    }
}

fn secret_grant_out(grant: &SecretGrant) -> SecretGrantOut<'_> {
    let injected = grant.injections.iter().map(|injection| SecretInjectionOut {
        to: injection.to.to_string(),
        header: &injection.header,
    });
    SecretGrantOut {
        name: &grant.name,
        readable: grant.readable,
        injected: injected.collect(),
    }
}

fn certificate_grant_out(grant: &CertificateGrant) -> CertificateGrantOut<'_> {
    CertificateGrantOut {
        secret: &grant.name,
        to: grant.to.iter().map(ToString::to_string).collect(),
    }
}

fn dir_grant_out(grant: &DirGrant) -> DirGrantOut<'_> {
    DirGrantOut {
        host: grant.host.display().to_string(),
        guest: &grant.guest,
        writable: grant.writable,
    }
}

/// The grants in one line: `http https://api.example.com; state orders`. Empty without grants.
pub fn summarize_grants(grants: &Grants) -> String {
    let out = HandlerGrantsOut::from(grants);
    let http_targets = grants.http.allow.iter().map(|target| {
        if grants.http.reaches_private(target) {
            format!("{target}")
        } else {
            format!("{target} (public addresses only)")
        }
    });
    let variables = out.env.iter().map(ToString::to_string);
    let secrets = out.secrets.iter().map(|grant| grant.name.to_owned());
    let certificates = out.certificates.iter().map(|grant| grant.secret.to_owned());
    let buckets = out.state.iter().map(|grant| grant.bucket.to_string());
    let kinds = out.enqueue.map(|grant| grant.kinds.clone());
    let databases = out
        .sql
        .iter()
        .map(|grant| format!("{} ({})", grant.database, grant.access));
    let dirs = out.dirs.iter().map(|grant| grant.guest.to_owned());

    let mut parts = Vec::new();
    let mut add_part = |label: &str, items: Vec<String>| {
        if !items.is_empty() {
            parts.push(format!("{label} {}", items.join(", ")));
        }
    };
    add_part("http", http_targets.collect());
    add_part("env", variables.collect());
    add_part("secrets", secrets.collect());
    add_part("certificates", certificates.collect());
    add_part("state", buckets.collect());
    add_part("enqueue", kinds.unwrap_or_default());
    add_part("sql", databases.collect());
    add_part("dirs", dirs.collect());

    parts.join("; ")
}
