//! The JSON of schedules: in answers, and in requests that add one.

use hourhand_core::names::Name;
use hourhand_fleet::differences::list_runners;
use hourhand_handlers::schedule::{
    MissedSlotPolicy, OverlapPolicy, SCHEDULES_FILE, ScheduleOrigin, ScheduleRecord, ScheduleTimes,
    ScheduledJobSettings, SpentSchedulePeriods, UnparsedSchedule,
};
use hourhand_input::fields::syntax_hint;
use hourhand_input::job_in;
use hourhand_util::document::format_duration_ms;
use hourhand_util::problems::truncate_middle;
use hourhand_util::schema;
use hourhand_util::units::rfc3339;
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::value::RawValue;

/// How many upcoming times the details of a schedule show.
const UPCOMING_SLOTS_SHOWN: usize = 5;

/// A schedule.
#[derive(Debug, Clone, Serialize, JsonSchema)]
#[schemars(rename = "ScheduleListed")]
pub struct ScheduleOut {
    #[schemars(with = "schema::NameSchema")]
    name: Name,
    /// The cron expression.
    cron: String,
    /// The time zone of the expression.
    tz: String,
    /// The expression in words.
    words: String,
    #[schemars(with = "schema::NameSchema")]
    kind: Name,
    #[schemars(with = "schema::NameSchema")]
    queue: Name,
    /// The payload as text; `null` if it is empty, or if the token may not read payloads.
    pub payload: Option<String>,
    /// What happens to times that passed while no runner was live.
    #[schemars(with = "String", extend("enum" = MissedSlotPolicy::ALL))]
    missed: MissedSlotPolicy,
    /// Whether a job runs while the previous one has not ended.
    #[schemars(with = "String", extend("enum" = OverlapPolicy::ALL))]
    overlap: OverlapPolicy,
    jitter_ms: u64,
    #[serde(flatten)]
    job: ScheduledJobSettings,
    /// The latest time at which the schedule fires.
    #[schemars(with = "Option<schema::TimestampSchema>")]
    until: Option<String>,
    paused: bool,
    /// `null` while the schedule is paused, and after its last time.
    #[schemars(with = "Option<schema::TimestampSchema>")]
    next_at: Option<String>,
    /// `next_at` in the schedule's time zone.
    next_local: Option<String>,
    /// The latest time whose job has ended. Triggered jobs don't count.
    last: Option<LastScheduledJobOut>,
    /// How many times were skipped because of `overlap` since the last job started, up to 100.
    left_out: usize,
    /// Who added the schedule, or the file that defines it.
    source: String,
    /// The runner whose file defines the schedule.
    runner: Option<String>,
}

/// The last slot whose job has ended.
#[derive(Debug, Clone, Serialize, JsonSchema)]
#[schemars(inline)]
struct LastScheduledJobOut {
    #[schemars(with = "schema::TimestampSchema")]
    scheduled_for: String,
    #[schemars(with = "schema::TimestampSchema")]
    ended_at: String,
    #[schemars(extend("enum" = ["completed", "cancelled", "dead"]))]
    state: String,
}

/// A time at which a schedule fires.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
#[schemars(rename = "Slot")]
pub struct ScheduleFireTimeOut {
    #[schemars(with = "schema::TimestampSchema")]
    pub at: String,
    /// `at` in the schedule's time zone.
    pub local: String,
}

/// A schedule with its next times.
#[derive(Debug, Clone, Serialize, JsonSchema)]
#[schemars(rename = "Schedule")]
pub struct ScheduleDetailsOut {
    #[serde(flatten)]
    schedule: ScheduleOut,
    pub next: Vec<ScheduleFireTimeOut>,
    /// The errors that concern this schedule.
    pub broken: Vec<BrokenSchedule>,
}

/// A page of schedules.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "Schedules")]
pub struct SchedulePageOut {
    pub items: Vec<ScheduleOut>,
    /// Pass it to get the next page, even if this one is empty; `null` on the last page.
    pub cursor: Option<String>,
    /// All broken schedules.
    pub broken: Vec<BrokenSchedule>,
}

/// A table or file that a runner rejects, or a schedule in the store that can't fire.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
pub struct BrokenSchedule {
    /// The name of the schedule, or `schedules.toml` for the whole file.
    pub name: String,
    pub error: String,
    /// A runner that rejects the schedule; `null` if the answering program can't use the stored schedule.
    pub runner: Option<String>,
    /// All runners that reject it with this error.
    #[serde(skip)]
    pub runners: Vec<String>,
    /// Whether an earlier version of the schedule still fires.
    pub fires: bool,
}

impl BrokenSchedule {
    /// What follows from the error, as a sentence after the name.
    pub fn consequence(&self) -> String {
        let is_whole_file = self.name == SCHEDULES_FILE;
        let fires = match (is_whole_file, self.fires) {
            (false, true) => "its earlier version still fires",
            (false, false) => "it does not fire",
            (true, true) => "the earlier versions of its schedules still fire",
            (true, false) => "none of its schedules fires",
        };

        match &self.runner {
            Some(_) => format!(
                "is rejected by {}, and {fires}",
                list_runners(&self.runners)
            ),
            None => {
                "is damaged or needs a newer Hourhand, and this version does not fire it".to_owned()
            }
        }
    }
}

impl std::fmt::Display for BrokenSchedule {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {}: {}", self.name, self.consequence(), self.error)
    }
}

/// Describes how many times a schedule has skipped; `None` for 0.
pub fn describe_skipped_slots(count: usize) -> Option<String> {
    match count {
        0 => None,
        1 => Some("1 time left out".to_owned()),
        ScheduleRecord::SKIPPED_COUNT_MAX.. => Some(format!("{count} or more times left out")),
        _ => Some(format!("{count} times left out")),
    }
}

impl ScheduleOut {
    /// The schedule as it is at `now_ms`.
    pub fn new(name: &Name, record: &ScheduleRecord, now_ms: u64) -> Self {
        let ScheduleRecord {
            schedule,
            origin,
            paused,
            last,
            ..
        } = record;

        let times = schedule.times().ok();
        let times = times.as_ref();
        let next_ms = times.and_then(|times| record.next_run_ms(times, now_ms));

        let (source, runner) = match origin {
            ScheduleOrigin::Added { by } => (by.clone(), None),
            ScheduleOrigin::Declared(declared) => {
                (declared.file.clone(), Some(declared.runner.clone()))
            }
        };
        let last = last.as_ref().map(|run| LastScheduledJobOut {
            scheduled_for: rfc3339(run.slot_ms),
            ended_at: rfc3339(run.ended_ms),
            state: run.state.clone(),
        });

        Self {
            name: name.clone(),
            cron: schedule.cron.clone(),
            tz: schedule.tz.clone(),
            words: times.map(ScheduleTimes::describe).unwrap_or_default(),
            kind: schedule.kind.clone(),
            queue: schedule.queue.clone(),
            payload: (!schedule.payload.is_empty()).then(|| schedule.payload.clone()),
            missed: schedule.missed,
            overlap: schedule.overlap,
            jitter_ms: schedule.jitter_ms,
            job: schedule.job.clone(),
            until: schedule.until_ms.map(rfc3339),
            paused: *paused,
            next_at: next_ms.map(rfc3339),
            next_local: next_ms.and_then(|ms| Some(times?.format_local(ms))),
            last,
            left_out: times.map_or(0, |times| record.count_skipped_slots(name, times, now_ms)),
            source,
            runner,
        }
    }

    /// The cells of its table row: name, kind, cron expression, time zone, the expression in words,
    /// next time, last run and source.
    pub fn table_cells(&self) -> [String; 8] {
        let kind = match self.job.describe() {
            Some(settings) => format!("{} ({settings})", self.kind),
            None => self.kind.to_string(),
        };
        let next = match (&self.next_local, self.paused) {
            (_, true) => "paused".to_owned(),
            (Some(local), _) => local.clone(),
            (None, _) => "-".to_owned(),
        };

        let last_run = self
            .last
            .as_ref()
            .map(|last| format!("{} {}", last.state, last.ended_at));
        let last = match (last_run, describe_skipped_slots(self.left_out)) {
            (Some(last_run), Some(skipped)) => format!("{last_run}, {skipped}"),
            (Some(text), None) | (None, Some(text)) => text,
            (None, None) => "-".to_owned(),
        };

        [
            self.name.to_string(),
            kind,
            self.cron.clone(),
            self.tz.clone(),
            self.words.clone(),
            next,
            last,
            self.source.clone(),
        ]
    }
}

impl ScheduleDetailsOut {
    /// The schedule as it is at `now_ms`.
    pub fn new(name: &Name, record: &ScheduleRecord, now_ms: u64) -> Self {
        let next = match record.schedule.times() {
            Ok(times) if !record.paused => upcoming_runs(record, &times, now_ms),
            _ => Vec::new(),
        };
        Self {
            schedule: ScheduleOut::new(name, record, now_ms),
            next,
            broken: Vec::new(),
        }
    }

    /// The details for people, as pairs of a label and a text.
    pub fn labelled_lines(&self) -> Vec<(&'static str, String)> {
        let schedule = &self.schedule;
        let [name, kind, cron, tz, words, next, last, source] = schedule.table_cells();
        let fires = format!("{words} ({cron}, {tz})").trim_start().to_owned();

        let mut lines = vec![("name", name), ("fires", fires), ("kind", kind)];
        lines.push(("queue", schedule.queue.to_string()));
        if let Some(payload) = &schedule.payload {
            lines.push(("payload", payload.clone()));
        }
        lines.push(("missed", schedule.missed.as_str().to_owned()));
        lines.push(("overlap", schedule.overlap.as_str().to_owned()));
        if schedule.jitter_ms > 0 {
            lines.push(("jitter", format_duration_ms(schedule.jitter_ms)));
        }
        if let Some(until) = &schedule.until {
            lines.push(("until", until.clone()));
        }

        lines.extend([("from", source), ("last", last), ("next", next)]);
        for slot in &self.next {
            let is_shown_as_next = Some(&slot.at) == schedule.next_at.as_ref();
            if !is_shown_as_next {
                lines.push(("", slot.local.clone()));
            }
        }

        for broken in &self.broken {
            lines.push(("error", broken.to_string()));
        }
        lines
    }

    /// Removes the payload, for a caller who may not read payloads.
    pub fn without_payload(mut self) -> Self {
        self.schedule.payload = None;
        self
    }
}

/// The next slots, with the times to which jobs of other slots were moved.
fn upcoming_runs(
    record: &ScheduleRecord,
    times: &ScheduleTimes,
    now_ms: u64,
) -> Vec<ScheduleFireTimeOut> {
    let until_ms = record.schedule.until_ms;
    let mut runs = upcoming_slots(times, now_ms, UPCOMING_SLOTS_SHOWN, until_ms, &record.spent);

    let moved = record
        .postponed_runs_ms(now_ms)
        .map(|due_ms| ScheduleFireTimeOut {
            at: rfc3339(due_ms),
            local: times.format_local(due_ms),
        });
    runs.extend(moved);
    runs.sort_by(|a, b| a.at.cmp(&b.at));
    runs.truncate(UPCOMING_SLOTS_SHOWN);
    runs
}

/// The first `count` slots after `from_ms`, up to `until_ms`. Skips the `spent` slots, which get no
/// job again.
pub fn upcoming_slots(
    times: &ScheduleTimes,
    from_ms: u64,
    count: usize,
    until_ms: Option<u64>,
    spent: &SpentSchedulePeriods,
) -> Vec<ScheduleFireTimeOut> {
    let mut upcoming = Vec::new();
    let mut previous_ms = from_ms;

    while upcoming.len() < count
        && let Some(slot_ms) = spent.first_unspent_slot(previous_ms, |ms| times.slot_after(ms))
        && until_ms.is_none_or(|until_ms| slot_ms <= until_ms)
    {
        upcoming.push(ScheduleFireTimeOut {
            at: rfc3339(slot_ms),
            local: times.format_local(slot_ms),
        });
        previous_ms = slot_ms;
    }
    upcoming
}

/// A schedule to add or change. The API also accepts unambiguous values of other types, such as 0 as `jitter`.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "NewSchedule")]
pub struct ScheduleIn {
    #[schemars(with = "schema::NameSchema")]
    name: String,
    /// When the schedule fires, such as `0 2 * * *`, `@daily`, `@every 30s`, or a time.
    #[schemars(required)]
    cron: Option<String>,
    /// The time zone of `cron`, such as `Europe/Berlin`. The default is UTC.
    tz: Option<String>,
    /// The kind of its jobs. The default is `name`.
    kind: Option<String>,
    /// The queue of its jobs. The default is the name of their kind.
    queue: Option<String>,
    /// The handler gets the text of this JSON, byte for byte.
    // `null` is a value, as for jobs.
    #[serde(default, deserialize_with = "deserialize_null_as_value")]
    payload: Option<Box<RawValue>>,
    /// In place of `payload`: the payload as text, as answers have it.
    payload_text: Option<String>,
    /// What to do about times that passed while no runner was live. The default is `once`.
    #[schemars(extend("enum" = MissedSlotPolicy::ALL))]
    missed: Option<String>,
    /// Whether to run a job while the previous one has not ended. The default is `allow`.
    #[schemars(extend("enum" = OverlapPolicy::ALL))]
    overlap: Option<String>,
    /// Each job starts up to this much later.
    #[schemars(with = "Option<schema::DurationSchema>")]
    jitter: Option<String>,
    /// The latest time at which the schedule fires.
    until: Option<String>,
    /// No attempt of a job starts later than this after its scheduled time.
    #[schemars(with = "Option<schema::DurationSchema>")]
    deadline: Option<String>,
    /// The priority of its jobs. This and the following keys are those of a new job.
    priority: Option<String>,
    max_attempts: Option<u32>,
    #[schemars(with = "Option<schema::DurationSchema>")]
    timeout: Option<String>,
    ordering_key: Option<String>,
    limit_key: Option<String>,
    #[schemars(with = "Option<std::collections::BTreeMap<String, String>>")]
    meta: Option<Box<RawValue>>,
}

fn deserialize_null_as_value<'de, D: Deserializer<'de>>(
    value: D,
) -> Result<Option<Box<RawValue>>, D::Error> {
    Deserialize::deserialize(value).map(Some)
}

/// Parses a schedule in a request. The payload is any JSON: its text is passed to the handler.
///
/// # Errors
/// When it is not such an object. Its parts are checked by [`UnparsedSchedule::parse`].
pub fn parse_schedule_request(
    text: &[u8],
) -> Result<(Name, UnparsedSchedule), job_in::JobInputError> {
    // serde's error would quote the whole string, at up to six times its size.
    if text.trim_ascii_start().starts_with(b"\"") {
        return Err("expected a schedule as one JSON object, got a text"
            .to_owned()
            .into());
    }

    let given: ScheduleIn =
        serde_json::from_slice(text).map_err(|error| describe_json_error(&error, text))?;
    let name = Name::new(&given.name).map_err(|error| format!("name: {error}"))?;
    if given.payload.is_some() && given.payload_text.is_some() {
        return Err(
            "payload_text: expected either payload or payload_text, got both"
                .to_owned()
                .into(),
        );
    }

    let payload_json = given.payload.map(|payload| payload.get().to_owned());
    let max_attempts = given.max_attempts.map(|number| number.to_string());
    let mut schedule = UnparsedSchedule::from_parts([
        ("payload", given.payload_text.or(payload_json)),
        ("max_attempts", max_attempts),
        ("cron", given.cron),
        ("tz", given.tz),
        ("kind", given.kind),
        ("queue", given.queue),
        ("missed", given.missed),
        ("overlap", given.overlap),
        ("jitter", given.jitter),
        ("until", given.until),
        ("deadline", given.deadline),
        ("priority", given.priority),
        ("timeout", given.timeout),
        ("ordering_key", given.ordering_key),
        ("limit_key", given.limit_key),
    ]);

    if let Some(meta) = given.meta {
        // A schedule's metadata follows the same rules as a job's.
        let dummy_job = format!(r#"{{"kind":"any","meta":{meta}}}"#);
        schedule.meta = job_in::parse(dummy_job.as_bytes(), 0, "")?.meta;
    }
    Ok((name, schedule))
}

fn describe_json_error(error: &serde_json::Error, text: &[u8]) -> String {
    let error = truncate_middle(error.to_string());
    let refused_key = UnparsedSchedule::REJECTED_KEYS
        .iter()
        .find(|key| error.starts_with(&format!("unknown field `{key}`")));

    match refused_key {
        Some(key) => format!("{key}: {}", UnparsedSchedule::REJECTED_KEYS_REASON),
        None => format!(
            "expected a schedule as one JSON object: {error}{}",
            syntax_hint(text)
        ),
    }
}
