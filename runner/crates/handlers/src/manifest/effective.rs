//! Computes a handler's effective limits and grants from what its module requests, its manifest grants and the operator
//! allows. The smallest value applies.

use hourhand_core::backoff::Backoff;
use hourhand_core::job::MAX_ATTEMPTS_DEFAULT;
use hourhand_core::names::Name;
use hourhand_sandbox::grants::{Grants, Narrowing};
use hourhand_sandbox::{Asks, HandlerMetadata, Limits};
use hourhand_util::document::{units_of_bytes, units_of_ms};
use hourhand_util::problems::Problems;

use crate::canary::Ramp;
use crate::schedule::{Schedule, Wanted};

use super::operator::Operator;
use super::{Fleet, Keep, Manifest, Record, early_reads};

/// The effective limits and grants of a handler.
#[derive(Debug, Clone, PartialEq)]
pub struct Effective {
    /// The resource limits of a job.
    pub limits: Limits,
    /// The maximum attempts of a job that doesn't set its own.
    pub max_attempts: u32,
    /// The operator's cap on attempts. It also applies to jobs that set their own number.
    pub attempts_cap: Option<u32>,
    /// How long failed jobs wait.
    pub backoff: Backoff,
    /// Keep results over 4 KiB.
    pub keep_results: bool,
    /// Its jobs are runs, which consist of steps.
    pub steps: bool,
    /// The handler's grants.
    pub grants: Grants,
    /// Jobs of the kind that one runner runs at once.
    pub concurrency: Option<u32>,
    /// Jobs of the kind that are claimed for each job of a kind of weight 1.
    pub weight: u32,
    /// Limits across all runners.
    pub fleet: Fleet,
    /// The steps by which a candidate is promoted automatically.
    pub ramp: Option<Ramp>,
    /// Which attempts are recorded for replay.
    pub record: Record,
    /// How long completed and cancelled jobs are kept.
    pub retention_finished: Keep,
    /// How long dead letters are kept.
    pub retention_dead: Keep,
    /// The schedule of the kind, if the module declares one.
    pub schedule: Option<Schedule>,
    /// The requests of the module or the manifest that were reduced or not granted.
    pub not_granted: Vec<String>,
    /// Those, and other warnings.
    pub notes: Vec<String>,
}

/// The kinds that a module serves: those in its manifest, else those in its metadata, else the one in its file name.
///
/// # Errors
/// Why it cannot serve them.
pub fn kinds(
    stem: &str,
    declared: &[HandlerMetadata],
    manifest: Option<&Manifest>,
) -> Result<Vec<Name>, Problems> {
    let named = manifest.and_then(|manifest| manifest.kinds.as_ref());
    if let Some((kinds, origin)) = named {
        let unknown =
            |kind: &&Name| !declared.is_empty() && !declared.iter().any(|d| d.kind == **kind);
        return match kinds.iter().find(unknown) {
            None => Ok(kinds.clone()),
            Some(unknown) => {
                let there: Vec<&str> = declared.iter().map(|d| d.kind.as_str()).collect();
                let there = there.join(", ");
                Err(Problems::one(format!(
                    "{origin}: expected kinds that the module has handlers for ({there}), got {unknown}"
                )))
            }
        };
    }
    if !declared.is_empty() {
        return Ok(declared.iter().map(|d| d.kind.clone()).collect());
    }
    let kind = Name::new(stem);
    kind.map(|kind| vec![kind]).map_err(|error| {
        Problems::one(format!(
            "it declares no kind, and its file name is not a valid one: {error}; name a kind in its manifest"
        ))
    })
}

/// The effective limits and grants of each of these kinds. `declared` is the metadata in the module.
///
/// # Errors
/// As [`effective`], and when the manifest sets a variable that the module read during its build.
pub fn effective_of(
    kinds: &[Name],
    declared: &[HandlerMetadata],
    manifest: Option<&Manifest>,
    operator: &Operator,
) -> Result<Vec<(Name, Effective)>, Problems> {
    let of_kind = |kind: &Name| {
        let declared = declared.iter().find(|declared| declared.kind == *kind);
        Ok((kind.clone(), effective(kind, declared, manifest, operator)?))
    };
    let mut all = kinds
        .iter()
        .map(of_kind)
        .collect::<Result<Vec<_>, Problems>>()?;
    let granted: Vec<_> = all
        .iter()
        .flat_map(|(_, effective)| &effective.grants.env)
        .collect();
    let notes = match early_reads::check(declared, manifest, &granted) {
        Err(problems) if operator.allows_early_reads => problems.0,
        checked => checked?,
    };
    if let Some((_, first)) = all.first_mut() {
        first.notes.extend(notes);
    }
    Ok(all)
}

/// The effective limits and grants of the handler of `kind`.
///
/// # Errors
/// When the manifest names a database that is missing, or a secret that is missing or unfit for its use, or the module's schedule is invalid.
pub fn effective(
    kind: &Name,
    declared: Option<&HandlerMetadata>,
    manifest: Option<&Manifest>,
    operator: &Operator,
) -> Result<Effective, Problems> {
    let (no_manifest, no_asks) = (Manifest::default(), Asks::default());
    let written = manifest.unwrap_or(&no_manifest);
    let mut layers = Layers {
        asks: declared.map_or(&no_asks, |declared| &declared.asks),
        operator,
        narrowing: Narrowing::new(manifest.map(|manifest| manifest.file.as_str()), kind),
        problems: Problems::default(),
    };
    let schedule = match declared.and_then(|declared| declared.cron.clone()) {
        Some((cron, tz)) => {
            let read = Wanted::of([("cron", Some(cron)), ("tz", tz)]).read(kind);
            Some(read.map_err(|wrong| Problems::one(format!("the schedule of {kind}: {wrong}")))?)
        }
        None => None,
    };
    let limits = layers.limits(declared, written);
    // The manifest overrides the module here, even with a larger number, because a job's own number overrides both anyway.
    let attempts = written
        .retry
        .attempts
        .or(declared.and_then(|d| d.max_attempts));
    let attempts_cap = operator.limits.attempts;
    let max_attempts =
        layers
            .narrowing
            .count("attempts", attempts, MAX_ATTEMPTS_DEFAULT, attempts_cap);
    let concurrency = match (written.concurrency, operator.limits.concurrency) {
        (None, cap) => cap,
        (asked, cap) => Some(layers.narrowing.count("concurrency", asked, 0, cap)),
    };
    let module = declared.and_then(|d| d.backoff).unwrap_or_default();
    let base_ms = written.retry.base_ms.unwrap_or(module.base_ms);
    let (mut grants, steps) = (layers.grants(written), declared.is_some_and(|d| d.steps));
    let withheld = steps
        .then(|| withhold_from_steps(kind, &mut grants))
        .flatten();
    let not_granted = layers.narrowing.into_notes();
    let effective = Effective {
        limits,
        max_attempts,
        attempts_cap,
        backoff: Backoff {
            base_ms,
            // The module's longest delay doesn't shorten what the manifest asks for.
            max_ms: written.retry.max_ms.unwrap_or(module.max_ms.max(base_ms)),
            jitter: written.retry.jitter.unwrap_or(module.jitter),
        },
        keep_results: written
            .results
            .unwrap_or_else(|| declared.is_some_and(|d| d.keep_results)),
        steps,
        grants,
        concurrency,
        weight: written.weight.unwrap_or(1),
        fleet: written.fleet.clone(),
        ramp: written.ramp.clone(),
        record: written.record,
        retention_finished: written.retention_finished,
        retention_dead: written.retention_dead,
        schedule,
        notes: not_granted.iter().cloned().chain(withheld).collect(),
        not_granted,
    };
    layers.problems.or(effective)
}

/// Removes the grants that would let code outside of steps have effects, and returns a note if there were any. Other kinds
/// of the module may need them, so the manifest is valid.
fn withhold_from_steps(kind: &Name, grants: &mut Grants) -> Option<String> {
    const WHY: &str = "its code outside of steps runs many times. Write in a job of another kind";
    let had_any = grants.state.take().is_some() || grants.dirs.iter().any(|dir| dir.writable);
    grants.dirs.iter_mut().for_each(|dir| dir.writable = false);
    had_any
        .then(|| format!("{kind} has steps, so it gets no state and no writable directory: {WHY}"))
}

/// The sources of settings that are being combined, with the notes and errors collected so far.
pub(crate) struct Layers<'a> {
    pub(crate) asks: &'a Asks,
    pub(crate) operator: &'a Operator,
    pub(crate) narrowing: Narrowing<'a>,
    pub(crate) problems: Problems,
}

impl Layers<'_> {
    fn limits(&mut self, declared: Option<&HandlerMetadata>, written: &Manifest) -> Limits {
        let (default, most) = (Limits::default(), &self.operator.limits);
        let memory_max = Some(most.memory_bytes.unwrap_or(default.memory_bytes));
        let smaller = |a: Option<u64>, b: Option<u64>| a.into_iter().chain(b).min();
        let timeout = smaller(declared.and_then(|d| d.timeout_ms), written.timeout_ms);
        let memory = smaller(self.asks.memory_bytes, written.memory_bytes);
        let (output, log) = (default.output_bytes as u64, default.log_bytes as u64);
        let (narrowing, bytes) = (&mut self.narrowing, units_of_bytes);
        Limits {
            timeout_ms: narrowing.limit(
                "timeout",
                timeout,
                default.timeout_ms,
                most.timeout_ms,
                units_of_ms,
            ),
            memory_bytes: narrowing.limit(
                "memory",
                memory,
                default.memory_bytes,
                memory_max,
                bytes,
            ),
            output_bytes: narrowing.limit(
                "output",
                written.output_bytes,
                output,
                most.output_bytes,
                bytes,
            ) as usize,
            log_bytes: narrowing.limit("logs", written.log_bytes, log, most.log_bytes, bytes)
                as usize,
        }
    }
}
