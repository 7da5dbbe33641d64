//! Validates a schedule as users write it, in a file, a command or a request.

use hourhand_core::names::Name;
use hourhand_util::problems::cut_short;
use hourhand_util::units;

use super::{JITTER_MS_MAX, Missed, Overlap, PAYLOAD_BYTES_MAX, Schedule, Times, named};

/// The parts of a schedule as unparsed text. `None` for a part that was not given.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Wanted {
    /// When it fires.
    pub cron: Option<String>,
    /// The time zone of `cron`. Defaults to UTC.
    pub tz: Option<String>,
    /// The kind of its jobs. Defaults to the schedule's name.
    pub kind: Option<String>,
    /// Their queue. Defaults to the kind's name.
    pub queue: Option<String>,
    /// Their payload.
    pub payload: Option<String>,
    /// `skip`, `once` or `all`.
    pub missed: Option<String>,
    /// `allow` or `skip`.
    pub overlap: Option<String>,
    /// A duration.
    pub jitter: Option<String>,
    /// A time, with an offset or in the zone, or a day.
    pub until: Option<String>,
}

/// What is wrong with a part.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Wrong {
    /// The part: `cron`.
    pub key: &'static str,
    /// What was expected.
    pub message: String,
}

impl std::fmt::Display for Wrong {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}: {}", self.key, self.message)
    }
}

impl Wanted {
    /// The names of its parts.
    pub const KEYS: [&str; 9] =
        ["cron", "tz", "kind", "queue", "payload", "missed", "overlap", "jitter", "until"];

    /// The part with this name.
    pub fn part(&mut self, key: &str) -> Option<&mut Option<String>> {
        Some(match key {
            "cron" => &mut self.cron,
            "tz" => &mut self.tz,
            "kind" => &mut self.kind,
            "queue" => &mut self.queue,
            "payload" => &mut self.payload,
            "missed" => &mut self.missed,
            "overlap" => &mut self.overlap,
            "jitter" => &mut self.jitter,
            "until" => &mut self.until,
            _ => return None,
        })
    }

    /// Validates the parts and builds the schedule called `name`.
    ///
    /// # Errors
    /// The first part that is wrong.
    pub fn read(&self, name: &Name) -> Result<Schedule, Wrong> {
        let wrong = |key| move |message: String| Wrong { key, message: cut_short(message) };
        let text = |part: &Option<String>| part.clone().unwrap_or_default();
        let named_part = |key, part: &Option<String>, otherwise: &Name| match part {
            Some(text) => Name::new(text).map_err(|error| wrong(key)(error.to_string())),
            None => Ok(otherwise.clone()),
        };
        let times = Times::parse(&text(&self.cron), self.tz.as_deref())
            .map_err(|(key, message)| wrong(key)(message))?;
        let kind = named_part("kind", &self.kind, name)?;
        let payload = text(&self.payload);
        // As the store keeps it: in JSON, a line break is two characters.
        let bytes = match payload.len() {
            0..=PAYLOAD_BYTES_MAX => serde_json::Value::from(&*payload).to_string().len(),
            more => more,
        };
        if bytes > PAYLOAD_BYTES_MAX {
            return Err(wrong("payload")(format!(
                "expected at most {PAYLOAD_BYTES_MAX} bytes as a text in JSON, got {bytes}"
            )));
        }
        let jitter_ms = match &self.jitter {
            Some(span) => units::duration_ms(span).map_err(wrong("jitter"))?,
            None => 0,
        };
        if jitter_ms > JITTER_MS_MAX {
            return Err(wrong("jitter")(format!("expected at most 24h, got {}", text(&self.jitter))));
        }
        Ok(Schedule {
            cron: times.expression().to_owned(),
            tz: times.zone().to_owned(),
            queue: named_part("queue", &self.queue, &kind)?,
            kind,
            payload,
            missed: match &self.missed {
                Some(text) => named(&Missed::ALL, Missed::as_str, text).map_err(wrong("missed"))?,
                None => Missed::default(),
            },
            overlap: match &self.overlap {
                Some(text) => named(&Overlap::ALL, Overlap::as_str, text).map_err(wrong("overlap"))?,
                None => Overlap::default(),
            },
            jitter_ms,
            until_ms: self
                .until
                .as_deref()
                .map(|text| times.end_ms(text))
                .transpose()
                .map_err(wrong("until"))?,
            scope: None,
        })
    }
}
