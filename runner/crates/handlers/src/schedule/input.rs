//! Validates a schedule as users write it, in a file, a command or a request.

use std::collections::BTreeMap;

use hourhand_core::job::{DELAY_MS_MAX, TokenBatchNameSuffix, facts};
use hourhand_core::names::Name;
use hourhand_util::problems::truncate_middle;
use hourhand_util::units;

use super::{
    JITTER_MS_MAX, MissedSlotPolicy, OverlapPolicy, PAYLOAD_BYTES_MAX, Schedule, ScheduleTimes,
    ScheduledJobSettings, parse_choice,
};

/// The parts of a schedule as unparsed text.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct UnparsedSchedule {
    /// The parts that were given, by their [key](Self::KEYS).
    pub parts: BTreeMap<&'static str, String>,
    /// The metadata of its jobs.
    pub meta: Vec<(String, String)>,
}

/// An invalid part of a schedule.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{key}: {message}")]
pub struct ScheduleFieldError {
    /// The part: `cron`.
    pub key: &'static str,
    /// What was expected.
    pub message: String,
}

impl UnparsedSchedule {
    /// The names of its parts.
    pub const KEYS: [&str; 15] = [
        "cron",
        "tz",
        "kind",
        "queue",
        "payload",
        "missed",
        "overlap",
        "jitter",
        "until",
        "deadline",
        "priority",
        "max_attempts",
        "timeout",
        "ordering_key",
        "limit_key",
    ];
    /// The job settings that a schedule rejects.
    pub const REJECTED_KEYS: [&str; 9] = [
        "id",
        "id_until",
        "on_conflict",
        "at_latest",
        "delay",
        "at",
        "expires_in",
        "batch",
        "after_batch",
    ];
    /// The error message for a key in [`REJECTED_KEYS`](Self::REJECTED_KEYS).
    pub const REJECTED_KEYS_REASON: &str = "a schedule sets the id and the due time of each job, and would keep a batch open \
        forever: leave out such settings. For an expiry, set deadline";

    /// Collects the parts that have a value.
    pub fn from_parts(parts: impl IntoIterator<Item = (&'static str, Option<String>)>) -> Self {
        let parts = parts
            .into_iter()
            .filter_map(|(key, text)| Some((key, text?)));
        Self {
            parts: parts.collect(),
            meta: Vec::new(),
        }
    }

    /// Validates the parts and builds the schedule called `name`.
    ///
    /// # Errors
    /// The first part that is wrong.
    pub fn parse(&self, name: &Name) -> Result<Schedule, ScheduleFieldError> {
        let text = |key| self.parts.get(key).map(String::as_str);
        let parse_name = |key| {
            self.parse_part(key, |text| {
                Name::new(text).map_err(|error| error.to_string())
            })
        };

        let times = ScheduleTimes::parse(text("cron").unwrap_or_default(), text("tz"))
            .map_err(|error| field_error(error.key)(error.message))?;
        let kind = parse_name("kind")?.unwrap_or_else(|| name.clone());
        let payload = text("payload").unwrap_or_default();
        check_payload_size(payload).map_err(field_error("payload"))?;

        let jitter_ms =
            self.parse_part("jitter", |text| match units::parse_duration_ms(text)? {
                ms @ ..=JITTER_MS_MAX => Ok(ms),
                _ => Err(format!("expected at most 24h, got {text}")),
            })?;
        let missed = self.parse_part("missed", |text| {
            parse_choice(&MissedSlotPolicy::ALL, MissedSlotPolicy::as_str, text)
        })?;
        let overlap = self.parse_part("overlap", |text| {
            parse_choice(&OverlapPolicy::ALL, OverlapPolicy::as_str, text)
        })?;

        let schedule = Schedule {
            cron: times.expression().to_owned(),
            tz: times.zone().to_owned(),
            queue: parse_name("queue")?.unwrap_or_else(|| kind.clone()),
            kind,
            payload: payload.to_owned(),
            missed: missed.unwrap_or_default(),
            overlap: overlap.unwrap_or_default(),
            jitter_ms: jitter_ms.unwrap_or_default(),
            // 0 is the end of a removed schedule.
            until_ms: self.parse_part("until", |text| Ok(times.parse_end_ms(text)?.max(1)))?,
            scope: None,
            job: ScheduledJobSettings::default(),
        };

        Ok(Schedule {
            job: self.parse_job_settings(name, &times, schedule.clone())?,
            ..schedule
        })
    }

    /// The keys of the options that `old` has, and that `new` loses only because these parts leave them out.
    pub fn dropped_keys(&self, old: &Schedule, new: &Schedule) -> Vec<&'static str> {
        let has_own_queue = old.queue != old.kind;
        let differences = [
            // The expression may name a zone too.
            ("tz", old.tz != new.tz && new.tz == "UTC"),
            ("kind", old.kind != new.kind),
            ("queue", old.queue != new.queue && has_own_queue),
            ("payload", old.payload != new.payload),
            ("missed", old.missed != new.missed),
            ("overlap", old.overlap != new.overlap),
            ("jitter", old.jitter_ms != new.jitter_ms),
            ("until", old.until_ms != new.until_ms),
        ];

        differences
            .into_iter()
            .chain(old.job.differences(&new.job))
            .filter(|(key, differs)| *differs && !self.parts.contains_key(key))
            .map(|(key, _)| key)
            .collect()
    }

    /// Parses the job settings. Validates a job of `sample` after each, so that an error names its
    /// key.
    fn parse_job_settings(
        &self,
        name: &Name,
        times: &ScheduleTimes,
        mut sample: Schedule,
    ) -> Result<ScheduledJobSettings, ScheduleFieldError> {
        // The metadata must leave room for a token's scope, and for a deadline of any length.
        sample.scope = Some(TokenBatchNameSuffix::new(&[0; 32]));
        let validate_job = |sample: &Schedule| match sample.job_for_slot(name, times, DELAY_MS_MAX)
        {
            Some(job) => job.validate(),
            None => Ok(()),
        };

        for (key, text) in &self.parts {
            let is_job_setting = sample
                .job
                .set_if_known(key, text)
                .map_err(field_error(key))?;
            if !is_job_setting {
                continue;
            }

            if let Some(deadline_ms) = sample.job.deadline_ms
                && (deadline_ms <= sample.jitter_ms || deadline_ms > DELAY_MS_MAX)
            {
                return Err(field_error(key)(format!(
                    "expected more than 0s and any jitter, up to 100y, got {text}"
                )));
            }
            validate_job(&sample).map_err(field_error(key))?;
        }

        for (key, value) in &self.meta {
            let is_reserved = key.starts_with(facts::PREFIX);
            if is_reserved || sample.job.meta.contains_key(key) {
                return Err(field_error("meta")(format!(
                    "expected each key once, and no reserved one, got {key:?}"
                )));
            }
            sample.job.meta.insert(key.clone(), value.clone());
        }
        if !self.meta.is_empty() {
            validate_job(&sample).map_err(field_error("meta"))?;
        }

        Ok(sample.job)
    }

    fn parse_part<T>(
        &self,
        key: &'static str,
        parse: impl Fn(&str) -> Result<T, String>,
    ) -> Result<Option<T>, ScheduleFieldError> {
        self.parts
            .get(key)
            .map(|text| parse(text).map_err(field_error(key)))
            .transpose()
    }
}

/// Checks the size of a payload as the store keeps it. In JSON, a line break is two characters.
fn check_payload_size(payload: &str) -> Result<(), String> {
    let bytes = match payload.len() {
        0..=PAYLOAD_BYTES_MAX => serde_json::Value::from(payload).to_string().len(),
        too_many => too_many,
    };

    if bytes > PAYLOAD_BYTES_MAX {
        return Err(format!(
            "expected at most {PAYLOAD_BYTES_MAX} bytes as a text in JSON, got {bytes}"
        ));
    }
    Ok(())
}

fn field_error(key: &'static str) -> impl Fn(String) -> ScheduleFieldError {
    move |message| ScheduleFieldError {
        key,
        message: truncate_middle(message),
    }
}
