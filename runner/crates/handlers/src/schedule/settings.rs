//! The settings that a schedule gives to each of its jobs.

use std::collections::BTreeMap;

use hourhand_core::job::facts::{META_DEADLINE, META_LIMIT_KEY, META_ORDERING_KEY};
use hourhand_core::job::{NewJob, Priority};
use hourhand_util::document::format_duration_ms;
use hourhand_util::units;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The settings of a schedule's jobs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "JobSettings")]
pub struct ScheduledJobSettings {
    /// No attempt starts later than this after the scheduled time.
    pub deadline_ms: Option<u64>,
    #[schemars(with = "String", extend("enum" = Priority::ALL))]
    priority: Priority,
    max_attempts: Option<u32>,
    timeout_ms: Option<u64>,
    ordering_key: Option<String>,
    limit_key: Option<String>,
    pub(super) meta: BTreeMap<String, String>,
}

impl ScheduledJobSettings {
    pub(super) fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// Each key, and whether `new` changes its value. Metadata counts only if it loses a key.
    pub(super) fn differences(&self, new: &Self) -> [(&'static str, bool); 7] {
        [
            ("deadline", self.deadline_ms != new.deadline_ms),
            ("priority", self.priority != new.priority),
            ("max_attempts", self.max_attempts != new.max_attempts),
            ("timeout", self.timeout_ms != new.timeout_ms),
            ("ordering_key", self.ordering_key != new.ordering_key),
            ("limit_key", self.limit_key != new.limit_key),
            (
                "meta",
                self.meta.keys().any(|key| !new.meta.contains_key(key)),
            ),
        ]
    }

    /// Parses one setting. Returns whether `key` names a job setting.
    pub(super) fn set_if_known(&mut self, key: &str, text: &str) -> Result<bool, String> {
        match key {
            "deadline" => self.deadline_ms = Some(units::parse_duration_ms_rounded(text)?),
            "priority" => self.priority = text.parse()?,
            "max_attempts" => {
                self.max_attempts = Some(
                    units::parse_whole_number(text)?
                        .try_into()
                        .unwrap_or(u32::MAX),
                )
            }
            "timeout" => self.timeout_ms = Some(units::parse_duration_ms_rounded(text)?),
            "ordering_key" => self.ordering_key = Some(text.to_owned()),
            "limit_key" => self.limit_key = Some(text.to_owned()),
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Applies these settings to the job whose scheduled time is `at_ms`.
    pub(super) fn apply(&self, mut job: NewJob, at_ms: u64) -> NewJob {
        let deadline = self
            .deadline_ms
            .map(|ms| format!("@{}", at_ms.saturating_add(ms)));
        let reserved = [
            (META_DEADLINE, deadline),
            (META_ORDERING_KEY, self.ordering_key.clone()),
            (META_LIMIT_KEY, self.limit_key.clone()),
        ];

        job.meta.extend(self.meta.clone());
        for (key, value) in reserved {
            if let Some(value) = value {
                job.meta.push((key.to_owned(), value));
            }
        }

        NewJob {
            priority: self.priority,
            max_attempts: self.max_attempts,
            timeout_ms: self.timeout_ms,
            ..job
        }
    }

    /// Lists the settings that differ from the defaults, if any: `deadline 10m, priority high`.
    pub fn describe(&self) -> Option<String> {
        let priority =
            (self.priority != Priority::Normal).then(|| self.priority.as_str().to_owned());
        let max_attempts = self.max_attempts.map(|number| number.to_string());
        let settings = [
            ("deadline", self.deadline_ms.map(format_duration_ms)),
            ("priority", priority),
            ("max attempts", max_attempts),
            ("timeout", self.timeout_ms.map(format_duration_ms)),
            ("ordering key", self.ordering_key.clone()),
            ("limit key", self.limit_key.clone()),
        ];

        let settings = settings
            .into_iter()
            .filter_map(|(name, value)| Some(format!("{name} {}", value?)));
        let meta = self
            .meta
            .iter()
            .map(|(key, value)| format!("{key}={value}"));

        settings.chain(meta).reduce(|a, b| format!("{a}, {b}"))
    }
}
