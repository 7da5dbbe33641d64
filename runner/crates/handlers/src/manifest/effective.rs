//! Computes a handler's effective limits and grants from what its module requests, its manifest grants and the operator
//! allows. The smallest value applies.

use hourhand_core::backoff::Backoff;
use hourhand_core::job::MAX_ATTEMPTS_DEFAULT;
use hourhand_core::names::Name;
use hourhand_sandbox::grants::{GrantNarrower, Grants};
use hourhand_sandbox::{HandlerMetadata, JobLimits, RequestedGrants};
use hourhand_util::document::{format_duration_ms, format_size_bytes};
use hourhand_util::problems::ValidationErrors;

use crate::canary::CanaryRamp;
use crate::schedule::{Schedule, UnparsedSchedule};

use super::operator::RuntimeOperatorSettings;
use super::{
    FleetLimitSettings, Manifest, RecordingMode, RetentionOverrides, RetryOverrides, alias,
    early_reads,
};

/// The effective limits and grants of a handler.
#[derive(Debug, Clone, PartialEq)]
pub struct EffectiveHandlerSettings {
    /// The resource limits of a job.
    pub limits: JobLimits,
    /// The maximum attempts of a job that doesn't set its own.
    pub max_attempts: u32,
    /// The operator's cap on attempts. It also applies to jobs that set their own number.
    pub attempts_cap: Option<u32>,
    /// How long failed jobs wait.
    pub backoff: Backoff,
    /// Keep results over 4 KiB.
    pub keep_results: bool,
    /// Its jobs are runs, which consist of steps.
    pub has_steps: bool,
    /// The handler's grants.
    pub grants: Grants,
    /// Jobs of the kind that one runner runs at once.
    pub concurrency: Option<u32>,
    /// Jobs of the kind that are claimed for each job of a kind of weight 1.
    pub weight: u32,
    /// Limits across all runners.
    pub fleet: FleetLimitSettings,
    /// The steps by which a candidate is promoted automatically.
    pub ramp: Option<CanaryRamp>,
    /// Which attempts are recorded for replay.
    pub record: RecordingMode,
    /// How long completed and cancelled jobs are kept.
    pub retention_finished: RetentionOverrides,
    /// How long dead letters are kept.
    pub retention_dead: RetentionOverrides,
    /// The schedule of the kind, if the module declares one.
    pub schedule: Option<Schedule>,
    /// The requests of the module or the manifest that were reduced or not granted.
    pub not_granted: Vec<String>,
    /// The lines of `not_granted`, and other warnings.
    pub notes: Vec<String>,
}

/// The kinds that a module serves, with both names of each renamed kind. Jobs have the new name in the store only if
/// they were enqueued without knowledge of the alias.
///
/// # Errors
/// The manifest names a kind that the module lacks or an alias that doesn't fit, or the file name is not a valid kind.
pub fn served_kinds(
    stem: &str,
    declared: &[HandlerMetadata],
    manifest: Option<&Manifest>,
) -> Result<Vec<Name>, ValidationErrors> {
    let mut kinds = named_kinds(stem, declared, manifest)?;

    // A manifest's list is a limit, which a module can't widen by declaring an alias.
    let limit = manifest
        .and_then(|manifest| manifest.kinds.as_ref())
        .filter(|_| !declared.is_empty());

    let aliases = alias::of_kinds(&kinds, declared, manifest)?;
    for (kind, alias) in aliases.iter() {
        for name in [kind, alias] {
            if kinds.contains(name) {
                continue;
            }
            if let Some((_, location)) = limit {
                return Err(ValidationErrors::one(format!(
                    "{location}: expected both {kind} and its alias {alias}, got only one of them: add {name}"
                )));
            }
            kinds.push(name.clone());
        }
    }
    Ok(kinds)
}

/// The kinds in the manifest, else those in the module's metadata, else the one in its file name.
fn named_kinds(
    stem: &str,
    declared: &[HandlerMetadata],
    manifest: Option<&Manifest>,
) -> Result<Vec<Name>, ValidationErrors> {
    let declared_kinds = || declared.iter().map(|handler| &handler.kind);

    if let Some((kinds, location)) = manifest.and_then(|manifest| manifest.kinds.as_ref()) {
        let is_unknown = |kind: &&Name| {
            !declared.is_empty() && !declared.iter().any(|handler| handler.has_name(kind))
        };
        if let Some(unknown) = kinds.iter().find(is_unknown) {
            let available: Vec<&str> = declared_kinds().map(Name::as_str).collect();
            let available = available.join(", ");
            return Err(ValidationErrors::one(format!(
                "{location}: expected kinds that the module has handlers for ({available}), got {unknown}"
            )));
        }
        return Ok(kinds.clone());
    }

    if !declared.is_empty() {
        return Ok(declared_kinds().cloned().collect());
    }

    Name::new(stem).map(|kind| vec![kind]).map_err(|error| {
        ValidationErrors::one(format!(
            "it declares no kind, and its file name is not a valid one: {error}; name a kind in its manifest"
        ))
    })
}

/// The effective limits and grants of each of these kinds. `declared` is the metadata in the module.
///
/// # Errors
/// As [`effective_settings`], and when the manifest sets a variable that the module read during its build.
pub fn effective_settings_by_kind(
    kinds: &[Name],
    declared: &[HandlerMetadata],
    manifest: Option<&Manifest>,
    operator: &RuntimeOperatorSettings,
) -> Result<Vec<(Name, EffectiveHandlerSettings)>, ValidationErrors> {
    let aliases = alias::of_kinds(kinds, declared, manifest)?;

    let mut by_kind = Vec::new();
    for kind in kinds {
        // A renamed kind keeps its bucket of state and its schedule, which are named after it.
        let stored_kind = aliases.stored_name(kind);
        let metadata = declared.iter().find(|handler| handler.has_name(kind));
        let mut settings = effective_settings(stored_kind, metadata, manifest, operator)?;
        if kind != stored_kind {
            settings.schedule = None;
        }

        settings.grants.aliases = aliases.clone();
        by_kind.push((kind.clone(), settings));
    }

    let granted_env: Vec<_> = by_kind
        .iter()
        .flat_map(|(_, effective)| &effective.grants.env)
        .collect();
    let notes = match early_reads::check(declared, manifest, &granted_env) {
        Err(problems) if operator.allows_early_reads => problems.0,
        checked => checked?,
    };
    if let Some((_, first)) = by_kind.first_mut() {
        first.notes.extend(notes);
    }

    Ok(by_kind)
}

/// The effective limits and grants of the handler of `kind`.
///
/// # Errors
/// When the manifest names a database that is missing, or a secret that is missing or unfit for its use, or the module's schedule is invalid.
pub fn effective_settings(
    kind: &Name,
    declared: Option<&HandlerMetadata>,
    manifest: Option<&Manifest>,
    operator: &RuntimeOperatorSettings,
) -> Result<EffectiveHandlerSettings, ValidationErrors> {
    let no_manifest = Manifest::default();
    let no_requests = RequestedGrants::default();
    let configured = manifest.unwrap_or(&no_manifest);
    let mut resolver = GrantResolver {
        module_requests: declared.map_or(&no_requests, |declared| &declared.requested),
        operator,
        narrower: GrantNarrower::new(manifest.map(|manifest| manifest.file.as_str()), kind),
        problems: ValidationErrors::default(),
    };

    let schedule = declared_schedule(kind, declared)?;
    let limits = resolver.resolve_limits(declared, configured);

    // The manifest overrides the module here, even with a larger number, because a job's own number overrides both anyway.
    let attempts = configured
        .retry
        .attempts
        .or(declared.and_then(|handler| handler.max_attempts));
    let attempts_cap = operator.limits.attempts;
    let max_attempts =
        resolver
            .narrower
            .limit_u32("attempts", attempts, MAX_ATTEMPTS_DEFAULT, attempts_cap);
    let concurrency = match (configured.concurrency, operator.limits.concurrency) {
        (None, cap) => cap,
        (requested, cap) => Some(
            resolver
                .narrower
                .limit_u32("concurrency", requested, 0, cap),
        ),
    };

    let mut grants = resolver.resolve_grants(configured);
    let has_steps = declared.is_some_and(|handler| handler.steps);
    let withheld_note = if has_steps {
        withhold_from_steps(kind, &mut grants)
    } else {
        None
    };
    let not_granted = resolver.narrower.into_notes();

    let effective = EffectiveHandlerSettings {
        limits,
        max_attempts,
        attempts_cap,
        backoff: effective_backoff(declared, &configured.retry),
        keep_results: configured
            .keep_results
            .unwrap_or_else(|| declared.is_some_and(|handler| handler.keep_results)),
        has_steps,
        grants,
        concurrency,
        weight: configured.weight.unwrap_or(1),
        fleet: configured.fleet.clone(),
        ramp: configured.ramp.clone(),
        record: configured.record,
        retention_finished: configured.retention_finished,
        retention_dead: configured.retention_dead,
        schedule,
        notes: not_granted.iter().cloned().chain(withheld_note).collect(),
        not_granted,
    };

    resolver.problems.into_result(effective)
}

/// Parses the cron schedule in the module's metadata, if it has one.
pub(crate) fn declared_schedule(
    kind: &Name,
    declared: Option<&HandlerMetadata>,
) -> Result<Option<Schedule>, ValidationErrors> {
    let Some((cron, tz)) = declared.and_then(|handler| handler.cron.clone()) else {
        return Ok(None);
    };

    match UnparsedSchedule::from_parts([("cron", Some(cron)), ("tz", tz)]).parse(kind) {
        Ok(schedule) => Ok(Some(schedule)),
        Err(error) => Err(ValidationErrors::one(format!(
            "the schedule of {kind}: {error}"
        ))),
    }
}

/// Applies the manifest's `[retry]` to the module's backoff.
fn effective_backoff(declared: Option<&HandlerMetadata>, retry: &RetryOverrides) -> Backoff {
    let module = declared
        .and_then(|handler| handler.backoff)
        .unwrap_or_default();
    let base_ms = retry.base_ms.unwrap_or(module.base_ms);

    Backoff {
        base_ms,
        // The module's longest delay doesn't shorten what the manifest asks for.
        max_ms: retry.max_ms.unwrap_or(module.max_ms.max(base_ms)),
        jitter: retry.jitter.unwrap_or(module.jitter),
    }
}

/// Removes the grants that would let code outside of steps have effects, and returns a note if there were any. Other kinds
/// of the module may need them, so the manifest is valid.
fn withhold_from_steps(kind: &Name, grants: &mut Grants) -> Option<String> {
    const REASON: &str =
        "its code outside of steps runs many times. Write in a job of another kind";

    let had_state = grants.state.take().is_some();
    let had_writable_dir = grants.dirs.iter().any(|dir| dir.writable);
    for dir in &mut grants.dirs {
        dir.writable = false;
    }

    (had_state || had_writable_dir).then(|| {
        format!("{kind} has steps, so it gets no state and no writable directory: {REASON}")
    })
}

/// The sources of settings that are being combined, with the notes and errors collected so far.
pub(crate) struct GrantResolver<'a> {
    pub(crate) module_requests: &'a RequestedGrants,
    pub(crate) operator: &'a RuntimeOperatorSettings,
    pub(crate) narrower: GrantNarrower<'a>,
    pub(crate) problems: ValidationErrors,
}

impl GrantResolver<'_> {
    fn resolve_limits(
        &mut self,
        declared: Option<&HandlerMetadata>,
        manifest: &Manifest,
    ) -> JobLimits {
        let default = JobLimits::default();
        let ceiling = &self.operator.limits;
        let smaller = |a: Option<u64>, b: Option<u64>| a.into_iter().chain(b).min();

        let module_timeout_ms = declared.and_then(|handler| handler.timeout_ms);
        let timeout_ms = self.narrower.limit(
            "timeout",
            smaller(module_timeout_ms, manifest.timeout_ms),
            default.timeout_ms,
            ceiling.timeout_ms,
            format_duration_ms,
        );

        // Memory always has an upper bound, because the sandbox's pool cannot grow.
        let memory_max = ceiling.memory_bytes.unwrap_or(default.memory_bytes);
        let memory_bytes = self.narrower.limit(
            "memory",
            smaller(self.module_requests.memory_bytes, manifest.memory_bytes),
            default.memory_bytes,
            Some(memory_max),
            format_size_bytes,
        );

        let output_bytes = self.narrower.limit(
            "output",
            manifest.output_bytes,
            default.output_bytes as u64,
            ceiling.output_bytes,
            format_size_bytes,
        );
        let log_bytes = self.narrower.limit(
            "logs",
            manifest.log_bytes,
            default.log_bytes as u64,
            ceiling.log_bytes,
            format_size_bytes,
        );

        JobLimits {
            timeout_ms,
            memory_bytes,
            output_bytes: output_bytes as usize,
            log_bytes: log_bytes as usize,
            on_limit: manifest.on_limit.unwrap_or(JobLimits::default().on_limit),
        }
    }
}
