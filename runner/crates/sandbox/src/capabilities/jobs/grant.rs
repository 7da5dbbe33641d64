//! The key `enqueue` in `[allow]` and `[ceiling.allow]`, and the grant that follows from both.

use hourhand_core::effects::CHILDREN_MAX;
use hourhand_core::names::Name;
use hourhand_util::document::{LocatedTomlValue, TomlTableReader};
use schemars::JsonSchema;
use serde::Serialize;

use crate::grants::narrowing::GrantNarrower;

/// The longest chain of jobs, unless the manifest sets another. Nothing else would end jobs that enqueue each other.
const DEPTH_DEFAULT: u32 = 10;
/// The longest chain that a manifest or the operator may set.
const DEPTH_MAX: u32 = 10_000;

/// Jobs that a handler may enqueue.
#[derive(Debug, Clone, PartialEq, Serialize, JsonSchema)]
#[schemars(inline)]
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

/// The key `enqueue`, as a manifest or the operator wrote it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EnqueueAllowSettings {
    /// The kinds: names, or `prefix*`. `None` if the key is missing.
    pub kinds: Option<Vec<String>>,
    /// Jobs of one attempt.
    pub jobs: Option<u32>,
    /// The longest chain of jobs that enqueue jobs.
    pub depth: Option<u32>,
}

impl EnqueueAllowSettings {
    /// Reads it from `[allow]`.
    pub fn from_manifest(allow: &TomlTableReader<'_>) -> Self {
        allow.take("enqueue", Self::read).unwrap_or_default()
    }

    /// Reads it from `[ceiling.allow]`, where an empty list allows no jobs at all.
    pub fn from_ceiling(allow: &TomlTableReader<'_>) -> Self {
        let read = |item: LocatedTomlValue<'_>| {
            if item.is_empty_list() {
                return Some(Self {
                    kinds: Some(Vec::new()),
                    ..Self::default()
                });
            }
            Self::read(item)
        };
        allow.take("enqueue", read).unwrap_or_default()
    }

    /// A list of kinds, or a table with kinds, jobs and depth.
    fn read(item: LocatedTomlValue<'_>) -> Option<Self> {
        if !item.is_table() {
            return Some(Self {
                kinds: kind_patterns(item),
                ..Self::default()
            });
        }

        let keys = item.table_reader("a table")?;
        let rule = Self {
            kinds: keys.take("kinds", kind_patterns),
            jobs: keys.take("jobs", |item| item.whole_u32(1..=CHILDREN_MAX as u32)),
            depth: keys.take("depth", |item| item.whole_u32(1..=DEPTH_MAX)),
        };
        let has_kinds = keys.contains("kinds");
        keys.report_unknown_keys();

        if !has_kinds {
            return item.report_error(
                "expected kinds, a list such as [\"order_notify\", \"report_*\"], got none",
            );
        }
        Some(rule)
    }

    /// What this rule of a manifest grants under the operator's `ceiling`. `requested` is the module's own list.
    pub fn grant(
        &self,
        ceiling: &Self,
        requested: Option<&[String]>,
        narrower: &mut GrantNarrower<'_>,
    ) -> Option<EnqueueGrant> {
        let granted = self.kinds.as_deref().unwrap_or_default();
        let allowed = ceiling.kinds.as_deref();
        let covers = |a: &String, b: &String| kind_covers(a, b);
        let kinds = narrower.narrow_list("enqueue", granted, allowed, requested, covers, |kind| {
            format!("enqueuing {kind}")
        });
        if kinds.is_empty() {
            return None;
        }

        let jobs = narrower.limit_u32(
            "allow.enqueue.jobs",
            self.jobs,
            CHILDREN_MAX as u32,
            ceiling.jobs,
        );
        Some(EnqueueGrant {
            kinds,
            jobs_max: jobs,
            depth_max: narrower.limit_u32(
                "allow.enqueue.depth",
                self.depth,
                DEPTH_DEFAULT,
                ceiling.depth,
            ),
        })
    }
}

/// Reads a list of kinds, each a name or `prefix*`.
pub fn kind_patterns(item: LocatedTomlValue<'_>) -> Option<Vec<String>> {
    let kinds = item.list(
        "a list of kinds such as [\"order_notify\", \"report_*\"]",
        |entry| entry.parsed("a kind in quotes, or a beginning and a star", kind_pattern),
    )?;
    if kinds.is_empty() {
        return item.report_error("expected one kind or more, got an empty list");
    }
    Some(kinds)
}

/// Parses a pattern of kinds: a kind, or the beginning of one with a star. `*` alone stands for every kind.
pub(crate) fn kind_pattern(text: &str) -> Result<String, String> {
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
