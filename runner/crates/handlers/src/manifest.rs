//! The manifest of a module: the file `NAME.toml` beside `NAME.wasm`. Pure, no IO.
//!
//! Three sources decide a handler's limits and grants: what its module requests, what the manifest grants, and the
//! operator's limits in `hourhand.toml` ([`operator`]). The smallest value applies. [`parse`] reads a manifest, and
//! [`effective`] combines the three.

mod alias;
mod allow;
mod databases;
pub(crate) mod early_reads;
mod effective;
mod fleet;
mod granted;
pub mod operator;
mod rollout;
mod secret;
mod target;
#[cfg(test)]
mod tests;
mod webhook;

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use hourhand_core::job::{MAX_ATTEMPTS_MAX, TIMEOUT_MS_MAX};
use hourhand_core::names::Name;
use hourhand_core::words::named;
use hourhand_sandbox::grants::{
    DirGrant, EnqueueAllowSettings, HttpAllowSettings, OriginPattern, SqlAllowSettings,
    StateAllowSettings,
};
use hourhand_sandbox::{ExceededLimitPolicy, MEMORY_BYTES};
use hourhand_store::Retention;
use hourhand_util::document;
use hourhand_util::document::{LocatedTomlValue, TomlDocument, TomlTableReader};
use hourhand_util::problems::ValidationErrors;
use hourhand_util::{secret_source, units};

use crate::canary::CanaryRamp;

pub use alias::AliasSetting;
pub(crate) use effective::declared_schedule;
pub use effective::{
    EffectiveHandlerSettings, effective_settings, effective_settings_by_kind, served_kinds,
};
pub use fleet::FleetLimitSettings;
pub use operator::{OperatorLimits, OperatorSettings, RuntimeOperatorSettings};
pub use rollout::RecordingMode;
pub use target::RequestedTarget;
pub use webhook::WebhookSettings;

/// The largest manifest, in bytes.
pub const MANIFEST_BYTES_MAX: u64 = 256 << 10;
/// The highest value of `concurrency`.
pub const CONCURRENCY_MAX: u32 = 4_096;
/// The highest value of `weight`.
pub const WEIGHT_MAX: u32 = 100;
/// The allowed range of the result size limit, in bytes.
pub const OUTPUT_BYTES: RangeInclusive<u64> = 1..=(16 << 20);
/// The allowed range of an attempt's log size limit, in bytes.
pub const LOG_BYTES: RangeInclusive<u64> = (1 << 10)..=(1 << 20);
/// The longest wait of a backoff, in milliseconds: 366 days.
const BACKOFF_MS_MAX: u64 = 366 * 86_400_000;

/// A manifest as it was written. A missing key is `None`.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Manifest {
    /// The name of the file in messages.
    pub file: String,
    /// The kinds that the module serves, and the location of the key for messages.
    pub kinds: Option<(Vec<Name>, String)>,
    /// The old names of those kinds, and the location of the key for messages.
    pub alias: Option<(AliasSetting, String)>,
    /// Timeout of an attempt, in milliseconds.
    pub timeout_ms: Option<u64>,
    /// The memory limit of a job, in bytes.
    pub memory_bytes: Option<u64>,
    /// The size limit of a job's result, in bytes.
    pub output_bytes: Option<u64>,
    /// The size limit of an attempt's log, in bytes.
    pub log_bytes: Option<u64>,
    /// What follows a failure at a limit on counts or bytes.
    pub on_limit: Option<ExceededLimitPolicy>,
    /// Jobs of each kind that one runner runs at once.
    pub concurrency: Option<u32>,
    /// Jobs of each kind that are claimed for each job of a kind of weight 1.
    pub weight: Option<u32>,
    /// Keep results over 4 KiB.
    pub keep_results: Option<bool>,
    /// How long completed and cancelled jobs are kept.
    pub retention_finished: RetentionOverrides,
    /// How long dead letters are kept.
    pub retention_dead: RetentionOverrides,
    /// When and how often failed attempts are retried.
    pub retry: RetryOverrides,
    /// Limits across all runners.
    pub fleet: FleetLimitSettings,
    /// The steps by which a candidate is promoted automatically.
    pub ramp: Option<CanaryRamp>,
    /// Which attempts are recorded for replay.
    pub record: RecordingMode,
    /// JSON pointers to the values that journals, messages and logs don't show.
    pub record_without: Vec<String>,
    /// What the handlers may reach.
    pub allow: ManifestGrants,
    /// Where its jobs are posted, if the manifest is a handler by itself.
    pub webhook: Option<WebhookSettings>,
}

/// Overrides of a [`Retention`]. `None` keeps the value of the runner's settings.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RetentionOverrides {
    /// The age in milliseconds since the end of the job; `Some(None)` for no limit.
    pub age_ms: Option<Option<u64>>,
    /// The maximum number of jobs per queue and state.
    pub count: Option<Option<u64>>,
    /// The maximum size of the records per queue and state, in bytes.
    pub bytes: Option<Option<u64>>,
}

impl RetentionOverrides {
    /// Applies these overrides to `settings`.
    pub fn apply_to(self, settings: Retention) -> Retention {
        Retention {
            age_ms: self.age_ms.unwrap_or(settings.age_ms),
            count: self.count.unwrap_or(settings.count),
            bytes: self.bytes.unwrap_or(settings.bytes),
        }
    }
}

/// A retry policy. `None` keeps the value of the module.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct RetryOverrides {
    /// The maximum attempts of jobs that don't set their own.
    pub attempts: Option<u32>,
    /// The wait before the first retry, in milliseconds.
    pub base_ms: Option<u64>,
    /// The longest wait, in milliseconds.
    pub max_ms: Option<u64>,
    /// The largest random change of a wait, as a fraction of it.
    pub jitter: Option<f64>,
}

/// The table `[allow]`.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ManifestGrants {
    /// Targets and limits of HTTP requests.
    pub http: HttpAllowSettings,
    /// The variables of the runner that hold the URLs of further targets. The handler gets these variables too.
    pub http_variables: Vec<String>,
    /// Environment variables.
    pub env: Vec<RequestedEnvVar>,
    /// Secrets of the operator.
    pub secrets: Vec<RequestedSecret>,
    /// State that outlives jobs.
    pub state: StateAllowSettings,
    /// Jobs to enqueue.
    pub enqueue: EnqueueAllowSettings,
    /// Databases.
    pub sql: SqlAllowSettings,
    /// Directories.
    pub dirs: Vec<DirGrant>,
}

/// An environment variable that the manifest requests for the guest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequestedEnvVar {
    /// Its name for the guest.
    pub name: String,
    /// Its value.
    pub value: EnvVarSource,
}

/// The source of a variable's value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EnvVarSource {
    /// The manifest contains the value.
    Literal(String),
    /// The value of this variable of the runner, if the operator allows it.
    RunnerVariable(String),
}

impl Manifest {
    /// The secrets that its handler uses, including those that sign a webhook's requests.
    pub fn secrets(&self) -> impl Iterator<Item = &RequestedSecret> {
        let signing = self.webhook.iter().flat_map(|webhook| &webhook.secrets);
        self.allow.secrets.iter().chain(signing)
    }
}

/// A header into which the runner puts a secret.
#[derive(Debug, Clone, PartialEq)]
pub struct RequestedHeader {
    /// The server that gets it.
    pub to: RequestedTarget,
    /// Its name, in lower case.
    pub header: String,
    /// Its value, with `{}` for the secret.
    pub format: String,
}

/// A secret that the manifest requests.
#[derive(Debug, Clone, PartialEq)]
pub struct RequestedSecret {
    /// Its name in the operator's settings.
    pub name: String,
    /// Whether the guest may read it.
    pub readable: bool,
    /// Headers in which the runner sends it.
    pub injections: Vec<RequestedHeader>,
    /// Targets to which the runner presents it as a client certificate.
    pub certificate_targets: Vec<OriginPattern>,
    /// The location of the key (file and line), for messages.
    pub location: String,
}

/// Parses a manifest. `file_name` appears in messages.
///
/// # Errors
/// All errors in the manifest, each with file, line and key. Values of variables are not quoted.
pub fn parse(file_name: &str, text: &str) -> Result<Manifest, ValidationErrors> {
    let table = TomlDocument::parse_table(text, file_name)?;
    let document = TomlDocument::new(file_name, text);
    let keys = document.table_reader(&table);

    let retention = keys.take("retention", read_retention).unwrap_or_default();
    let webhook = keys.take("webhook", webhook::read);
    let webhook_targets = webhook.as_ref().map(WebhookSettings::targets);
    let allow = keys
        .take("allow", |item| {
            allow::read(item, webhook_targets.as_deref())
        })
        .unwrap_or_default();
    let is_webhook = keys.contains("webhook");

    let manifest = Manifest {
        file: file_name.to_owned(),
        kinds: keys.take("kinds", |item| read_kinds(item, is_webhook)),
        alias: keys.take("alias", alias::read),
        timeout_ms: keys.take("timeout", read_timeout),
        memory_bytes: keys.take("memory", read_memory_limit),
        output_bytes: keys.take("output", read_output_limit),
        log_bytes: keys.take("logs", read_log_limit),
        concurrency: keys.take("concurrency", |item| item.whole_u32(1..=CONCURRENCY_MAX)),
        weight: keys.take("weight", |item| item.whole_u32(1..=WEIGHT_MAX)),
        keep_results: retention.keep_results,
        retention_finished: retention.finished,
        retention_dead: retention.dead,
        retry: keys.take("retry", read_retry).unwrap_or_default(),
        fleet: keys.take("fleet", fleet::read).unwrap_or_default(),
        ramp: keys.take("canary", rollout::read_ramp),
        record: keys
            .take("record", rollout::read_recording_mode)
            .unwrap_or_default(),
        record_without: keys
            .take("record_without", rollout::read_hidden_pointers)
            .unwrap_or_default(),
        on_limit: keys.take("on_limit", |item| read_limit_policy(item, is_webhook)),
        allow,
        webhook,
    };
    keys.report_unknown_keys();

    document.take_problems().into_result(manifest)
}

fn read_kinds(item: LocatedTomlValue<'_>, is_webhook: bool) -> Option<(Vec<Name>, String)> {
    let kinds = item.list("a list of kinds", |kind| {
        kind.parsed("a kind in quotes", |text| {
            crate::patterns::parse(text, is_webhook)
        })
    })?;
    if kinds.is_empty() {
        return item.report_error("expected one kind or more, got an empty list");
    }

    let mut seen = BTreeSet::new();
    if let Some(duplicate) = kinds.iter().find(|kind| !seen.insert(*kind)) {
        return item.report_error(&format!("{duplicate} is there more than once"));
    }

    Some((kinds, item.origin()))
}

/// The keys of `required` that the table lacks.
fn missing_keys(keys: &TomlTableReader<'_>, required: &[&'static str]) -> Vec<&'static str> {
    required
        .iter()
        .copied()
        .filter(|key| !keys.contains(key))
        .collect()
}

fn is_printable_ascii(byte: u8) -> bool {
    (b' '..=b'~').contains(&byte)
}

/// Reads the name of an environment variable.
fn read_variable_name(item: LocatedTomlValue<'_>) -> Option<String> {
    let text = item.text("the name of a variable in quotes")?;
    secret_source::parse_variable_name(&item, text)
}

pub(crate) fn read_timeout(item: LocatedTomlValue<'_>) -> Option<u64> {
    item.duration_ms(1..=TIMEOUT_MS_MAX)
}

pub(crate) fn read_memory_limit(item: LocatedTomlValue<'_>) -> Option<u64> {
    item.size_bytes(MEMORY_BYTES)
}

pub(crate) fn read_output_limit(item: LocatedTomlValue<'_>) -> Option<u64> {
    item.size_bytes(OUTPUT_BYTES)
}

pub(crate) fn read_log_limit(item: LocatedTomlValue<'_>) -> Option<u64> {
    item.size_bytes(LOG_BYTES)
}

fn read_limit_policy(item: LocatedTomlValue<'_>, is_webhook: bool) -> Option<ExceededLimitPolicy> {
    const EXPECTED: &str = "\"permanent\" or \"retry\"";

    if is_webhook {
        return item.report_error(
            "a webhook's response decides whether its job is retried: remove this key",
        );
    }
    item.parsed(EXPECTED, |text| {
        named(&ExceededLimitPolicy::ALL, ExceededLimitPolicy::as_str, text)
            .ok_or_else(|| format!("expected {EXPECTED}, got {text:?}"))
    })
}

#[derive(Default)]
struct RetentionSection {
    finished: RetentionOverrides,
    dead: RetentionOverrides,
    keep_results: Option<bool>,
}

fn read_retention(item: LocatedTomlValue<'_>) -> Option<RetentionSection> {
    let keys = item.table_reader("a table, as in [retention]")?;
    let age = |key| keys.take(key, |item| item.limit(units::parse_duration_ms));
    let count = |key| keys.take(key, |item| item.limit(units::parse_whole_number));
    let bytes = |key| keys.take(key, |item| item.limit(units::parse_size_bytes));

    let retention = RetentionSection {
        finished: RetentionOverrides {
            age_ms: age("completed_age"),
            count: count("completed_count"),
            bytes: bytes("completed_bytes"),
        },
        dead: RetentionOverrides {
            age_ms: age("dead_age"),
            count: count("dead_count"),
            bytes: bytes("dead_bytes"),
        },
        keep_results: keys.take("results", |item| item.boolean()),
    };
    keys.report_unknown_keys();

    Some(retention)
}

fn read_retry(item: LocatedTomlValue<'_>) -> Option<RetryOverrides> {
    let keys = item.table_reader("a table, as in [retry]")?;
    let delay_ms = |key| keys.take(key, |item| item.duration_ms(0..=BACKOFF_MS_MAX));

    let retry = RetryOverrides {
        attempts: keys.take("attempts", |item| item.whole_u32(1..=MAX_ATTEMPTS_MAX)),
        base_ms: delay_ms("base"),
        max_ms: delay_ms("max"),
        jitter: keys.take("jitter", |item| item.fraction()),
    };
    keys.report_unknown_keys();

    if let (Some(base), Some(max)) = (retry.base_ms, retry.max_ms)
        && base > max
    {
        let base = document::format_duration_ms(base);
        let max = document::format_duration_ms(max);
        return item.report_error(&format!(
            "expected base not to be longer than max, got {base} and {max}"
        ));
    }

    Some(retry)
}
